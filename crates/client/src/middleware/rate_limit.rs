//! The layer that checks limits before a request reaches its handler.

use std::{
    fmt,
    panic::Location,
    sync::{Arc, Once},
    time::{Duration, Instant},
};

use axum::{
    extract::Request,
    http::{StatusCode, request::Parts},
    response::{IntoResponse, Response},
};
use tracing::warn;

use super::{
    Attempt, InnerService, RequestFn,
    admission::{Admission, request_admissions, waive_charges},
    call_inner,
    checker::{Admitted, LimitChecker, Verdict},
    fallback, is_valid_status_code, limit_headers, policies,
    problem::Problem,
    rate_claims::{LayerIdentity, how_to_scope},
};
use crate::{Cost, Decision, Limit, Onceward, limits::is_inline_rate, multipart::digest, reservation::COST_MAX};

/// The longest key of a bucket. A longer one is replaced by its hash.
const KEY_BYTES_MAX: usize = 512;
const LEASE_DEFAULT: Duration = Duration::from_secs(30);
const CHECKS_MAX: usize = 16;

/// A function that builds the response to a denied request.
type DenialResponseFn = Arc<dyn Fn(&Parts, &Decision) -> Response + Send + Sync>;

/// A layer that responds with 429 to requests over a limit, and adds the `RateLimit` headers to all responses.
///
/// Invalid options cause a panic, at the latest when the layer is applied to a service. So does a second layer of the
/// same client with an equal rate and no [`scope`](RateLimit::scope). An unchanged clone is no second layer.
#[derive(Clone)]
pub struct RateLimit {
    pub(super) checker: Arc<LimitChecker>,
    identity: Arc<LayerIdentity>,
    policies: Vec<String>,
    key: Option<RequestFn<Option<String>>>,
    cost: Option<RequestFn<u64>>,
    when: RequestFn<bool>,
    scope: Option<String>,
    pub(super) fail_open: Option<bool>,
    pub(super) timeout: Duration,
    plan: Option<RequestFn<Option<String>>>,
    pub(super) slots: Vec<String>,
    /// The policies whose cost is only known after the request, each with its estimator.
    pub(super) reserves: Vec<(String, RequestFn<u64>)>,
    pub(super) counts: Option<Vec<u16>>,
    resets: Option<Vec<u16>>,
    lease: Option<Duration>,
    refusal: DenialResponseFn,
    /// Makes sure that the setup warning is logged only once, although a router applies the layer to each of its
    /// routes.
    warning: Arc<Once>,
    reset_warning: Arc<Once>,
}

impl fmt::Debug for RateLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RateLimit")
            .field("policies", &self.policies)
            .field("scope", &self.scope)
            .finish_non_exhaustive()
    }
}

impl RateLimit {
    /// Creates the layer. `policy` is the name of a stored policy, a rate like `100/minute`, or several rates like `200
    /// per day; 50 per hour`. Each client address has its own bucket, which needs
    /// `into_make_service_with_connect_info::<SocketAddr>()`.
    #[track_caller]
    pub fn new(onceward: &Onceward, policy: impl Into<String>) -> RateLimit {
        RateLimit::empty(onceward).and(policy)
    }

    /// Creates a layer without a rate, for use with [`RateLimit::slots`] and [`RateLimit::reserve`].
    #[track_caller]
    pub fn empty(onceward: &Onceward) -> RateLimit {
        RateLimit {
            checker: Arc::new(LimitChecker::new(onceward)),
            identity: onceward.rate_claims.new_identity(Location::caller()),
            policies: Vec::new(),
            key: None,
            cost: None,
            when: Arc::new(|_| true),
            scope: None,
            fail_open: None,
            timeout: Duration::from_secs(1),
            plan: None,
            slots: Vec::new(),
            reserves: Vec::new(),
            counts: None,
            resets: None,
            lease: None,
            refusal: Arc::new(|_, decision| Problem::too_many_requests(decision).into_response()),
            warning: Arc::new(Once::new()),
            reset_warning: Arc::new(Once::new()),
        }
    }

    /// Adds another policy or rate to the same check. A request takes tokens from all of them or from none.
    #[track_caller]
    pub fn and(mut self, policy: impl Into<String>) -> RateLimit {
        self.policies.extend(policies::parse_list(&policy.into()));
        self.changed()
    }

    /// Sets the function that returns a request's rate-limit key. If it returns `None`, the key is the client's
    /// address, as from [`Onceward::client_address`], and a request whose address is unknown gets 503.
    pub fn key(self, key: impl Fn(&Parts) -> Option<String> + Send + Sync + 'static) -> RateLimit {
        RateLimit { key: Some(Arc::new(key)), ..self.changed() }
    }

    /// Sets the function that returns how many tokens a request takes from the policies of `new` and `and`. If it
    /// returns 0, they are not checked.
    pub fn cost(self, cost: impl Fn(&Parts) -> u64 + Send + Sync + 'static) -> RateLimit {
        RateLimit { cost: Some(Arc::new(cost)), ..self.changed() }
    }

    /// Chooses the requests that are limited.
    pub fn when(self, when: impl Fn(&Parts) -> bool + Send + Sync + 'static) -> RateLimit {
        RateLimit { when: Arc::new(when), ..self.changed() }
    }

    /// Sets a prefix for each key, also under stored policies. Layers with the same rate, key and scope share a bucket.
    pub fn scope(self, scope: impl Into<String>) -> RateLimit {
        RateLimit { scope: Some(scope.into()), ..self.changed() }
    }

    /// Sets whether all requests pass when no node responds, or all get 503.
    ///
    /// By default, this process then enforces the rates by itself. Requests get 503 if the last result for one of the
    /// policies had `on_unavailable: deny`, or if a policy in `slots` or `reserve` has had no result yet.
    pub fn fail_open(self, fail_open: bool) -> RateLimit {
        RateLimit { fail_open: Some(fail_open), ..self.changed() }
    }

    /// Sets how long to wait for each node. Default: 1 s.
    #[track_caller]
    pub fn timeout(self, timeout: Duration) -> RateLimit {
        assert!(timeout >= Duration::from_millis(1), "timeout must be at least 1 ms");
        RateLimit { timeout, ..self.changed() }
    }

    /// Gives a 429 a body and headers of your own. The status, `Retry-After` and the `RateLimit` headers stay.
    pub fn refusal<R: IntoResponse>(
        self,
        refusal: impl Fn(&Parts, &Decision) -> R + Send + Sync + 'static,
    ) -> RateLimit {
        RateLimit { refusal: Arc::new(move |head, decision| refusal(head, decision).into_response()), ..self.changed() }
    }

    /// Sets the function that returns a request's plan, which each stored policy of this layer must have. If it returns
    /// `None`, the key's assigned plan applies.
    pub fn plan(self, plan: impl Fn(&Parts) -> Option<String> + Send + Sync + 'static) -> RateLimit {
        RateLimit { plan: Some(Arc::new(plan)), ..self.changed() }
    }

    /// Makes each request hold one slot of this policy until its response ends.
    #[track_caller]
    pub fn slots(mut self, policy: impl Into<String>) -> RateLimit {
        self.slots.push(policies::assert_valid_policy(policy.into()));
        self.changed()
    }

    /// Makes each request reserve an estimated cost under this policy. Its handler takes `Extension<Cost>`, and sets
    /// the real cost. If it sets none, a response with 2xx or 101 costs the estimate, and any other costs nothing.
    #[track_caller]
    pub fn reserve(
        mut self,
        policy: impl Into<String>,
        estimate: impl Fn(&Parts) -> u64 + Send + Sync + 'static,
    ) -> RateLimit {
        self.reserves.push((policies::assert_valid_policy(policy.into()), Arc::new(estimate)));
        self.changed()
    }

    /// Charges tokens only for responses with these statuses. Every request takes its tokens first, and any other
    /// status refunds them. By default, a rate counts all statuses, and a quota all but 401, 429 and 5xx.
    pub fn counts(self, statuses: impl IntoIterator<Item = u16>) -> RateLimit {
        RateLimit { counts: Some(statuses.into_iter().collect()), ..self.changed() }
    }

    /// Resets the key after a response with one of these statuses, such as a successful login. All other statuses
    /// count.
    ///
    /// It needs a [`key`](RateLimit::key), and never resets a client's address or a quota. With an inline rate, it
    /// also needs a [`scope`](RateLimit::scope).
    pub fn resets(self, statuses: impl IntoIterator<Item = u16>) -> RateLimit {
        RateLimit { resets: Some(statuses.into_iter().collect()), ..self.changed() }
    }

    /// Sets how long slots and estimates stay held after this process dies. Default: 30 s.
    pub fn lease(self, lease: Duration) -> RateLimit {
        RateLimit { lease: Some(lease), ..self.changed() }
    }

    /// Makes this a layer of its own, which has other options than the clones that it has had.
    fn changed(self) -> RateLimit {
        RateLimit { identity: self.checker.onceward.rate_claims.new_identity(self.identity.created_at), ..self }
    }

    pub(super) fn assert_valid_config(&self) {
        let reserved = self.reserves.iter().map(|(policy, _)| policy);
        let names: Vec<&String> = self.policies.iter().chain(&self.slots).chain(reserved).collect();
        let has_leases = names.len() > self.policies.len() || self.counts.is_some();
        let repeats = has_leases && (1..names.len()).any(|at| names[..at].contains(&names[at]));
        assert!(
            (1..=CHECKS_MAX).contains(&names.len()) && !repeats,
            "name 1 to {CHECKS_MAX} policies, each of them once"
        );
        assert!(
            !self.slots.iter().any(|name| is_inline_rate(name)),
            "slots needs a policy with the algorithm concurrency"
        );
        assert!(self.plan.is_none() || !names.iter().all(|name| is_inline_rate(name)), "plan needs a stored policy");
        assert!(self.cost.is_none() || !self.policies.is_empty(), "cost needs a policy from `new` or `and`");
        if let Some(statuses) = &self.counts {
            let are_statuses = !statuses.is_empty() && statuses.iter().all(is_valid_status_code);
            assert!(are_statuses, "counts must be a list of statuses, like [401, 403]");
            assert!(names.len() > self.slots.len(), "counts needs more than slots, which are freed with every status");
        }
        if let Some(statuses) = &self.resets {
            assert!(
                !statuses.is_empty() && statuses.iter().all(is_valid_status_code),
                "resets must be a list of statuses, like [302]"
            );
            assert!(self.key.is_some() && !has_leases, "resets needs a key, and no counts, slots or reserve");
            assert!(
                self.scope.is_some() || !names.iter().any(|name| is_inline_rate(name)),
                "resets would also clear the buckets of other limits with an equal rate: {}",
                how_to_scope(&names)
            );
        }
        if let Some(lease) = self.lease {
            assert!((100..=86_400_000).contains(&lease.as_millis()), "lease must be 100 ms to 24 hours");
            assert!(has_leases, "lease needs slots, reserve or counts");
        }
        if self.scope.is_none() {
            self.checker.onceward.rate_claims.claim(&self.identity, &names);
        }
        if self.scope.is_some() && self.key.is_none() && !names.iter().all(|name| is_inline_rate(name)) {
            self.warning.call_once(|| {
                warn!(
                    ?names,
                    "with a scope, the keys of a limit are no addresses, so no exempt address or range of its policies \
                     matches: leave out the scope, and give each app its own policy"
                );
            });
        }
    }

    pub(super) async fn handle_request(self: Arc<Self>, request: Request, next: InnerService) -> Response {
        let (mut head, body) = request.into_parts();
        for (policy, _) in &self.reserves {
            head.extensions.get_or_insert_default::<Cost>().register_policy(policy);
        }
        self.checker.onceward.rate_claims.record_request();
        let Admitted { decision, charges, taken } = match self.check_limits(&head).await {
            Ok(Verdict::Refused(decision)) => {
                notify_outer_layers_of_rejection(&head);
                let mut response = (self.refusal)(&head, &decision);
                *response.status_mut() = StatusCode::TOO_MANY_REQUESTS;
                response.headers_mut().extend(decision.headers);
                return response;
            }
            Ok(Verdict::Admitted(admitted)) => admitted,
            Err(problem) => {
                notify_outer_layers_of_rejection(&head);
                return problem.into_response();
            }
        };
        let resets = self.resets.as_ref().filter(|_| decision.is_some() || taken.is_some());
        let resettable = resets.and_then(|_| self.custom_key(&head)).and_then(|_| self.request_key(&head).ok());
        let mut response = match charges {
            None => call_inner(next, Request::from_parts(head, body)).await,
            Some(charges) => {
                let cost = head.extensions.get::<Cost>().cloned().unwrap_or_default();
                Admission::new(self.clone(), charges, cost).run_handler(next, Request::from_parts(head, body)).await
            }
        };
        let status = response.status().as_u16();
        if let Some(taken) = taken.filter(|_| self.counts.as_ref().is_some_and(|counts| !counts.contains(&status))) {
            taken.give_back(Instant::now());
        }
        if resets.is_some_and(|statuses| statuses.contains(&status)) {
            if let Some((key, _)) = resettable {
                // A count may be left from an outage even if the nodes are back.
                for policy in &self.policies {
                    fallback::reset(self.checker.onceward.known_policies, &Limit::new(policy, &key));
                }
                if decision.is_some() {
                    self.checker.reset(&self.policies, &key, self.timeout).await;
                }
            } else {
                self.reset_warning.call_once(|| {
                    warn!(
                        "resets has cleared nothing, because key has returned nothing: put the limit behind whatever \
                         key needs, or leave such requests out with `when`"
                    );
                });
            }
        }
        if let Some(decision) = decision {
            limit_headers::merge(&mut response, decision.headers);
        }
        response
    }

    /// Returns the policies to check for a request, each with its cost and whether that is a reservation.
    fn policy_costs(&self, head: &Parts) -> Vec<(&str, u64, bool)> {
        if !(self.when)(head) {
            return Vec::new();
        }
        let cost = self.cost.as_ref().map_or(1, |cost| cost(head));
        let policies =
            self.policies.iter().filter(|_| cost > 0).map(|name| (name.as_str(), cost, self.counts.is_some()));
        let slots = self.slots.iter().map(|name| (name.as_str(), 1, true));
        // Reserve at least 1, because without a reservation the real cost couldn't be settled.
        let reserves = self.reserves.iter().map(|(name, estimate)| (name.as_str(), estimate(head).max(1), true));
        policies.chain(slots).chain(reserves).collect()
    }

    /// Returns whether a policy is in `slots` or `reserve`.
    pub(super) fn holds(&self, policy: &str) -> bool {
        self.slots.iter().chain(self.reserves.iter().map(|(name, _)| name)).any(|name| name == policy)
    }

    async fn check_limits(&self, head: &Parts) -> Result<Verdict, Problem> {
        let costs = self.policy_costs(head);
        if costs.is_empty() {
            return Ok(Verdict::Admitted(Admitted::default()));
        }
        let (key, is_scoped_address) = self.request_key(head)?;
        let plan = self.plan.as_ref().and_then(|plan| plan(head)).filter(|plan| !plan.is_empty());
        let mut limits = Vec::with_capacity(costs.len());
        for (policy, cost, reserve) in costs {
            let plan = plan.as_deref().filter(|_| !is_inline_rate(policy));
            // A node takes a greater cost for a mistake, but it is only one more that can never fit.
            let limit = Limit::new(policy, &key).cost(cost.min(COST_MAX)).plan(plan).reserve(reserve);
            limits.push(Limit { anonymous: is_scoped_address && !is_inline_rate(policy), ..limit });
        }
        let lease = limits.iter().any(|limit| limit.reserve).then(|| self.lease.unwrap_or(LEASE_DEFAULT));
        self.checker.check(self, &limits, lease).await
    }

    fn custom_key(&self, head: &Parts) -> Option<String> {
        self.key.as_ref()?(head).filter(|key| !key.is_empty())
    }

    fn default_key(&self, head: &Parts) -> Result<String, Problem> {
        self.checker.onceward.proxies.client_key(head).map_err(|advice| {
            self.checker.report_misconfigured(advice);
            Problem::unavailable(advice)
        })
    }

    /// Also returns whether the key is an address behind a scope.
    fn request_key(&self, head: &Parts) -> Result<(String, bool), Problem> {
        let custom = self.custom_key(head);
        let is_scoped_address = custom.is_none() && self.scope.is_some();
        let key = custom.map_or_else(|| self.default_key(head), Ok)?;
        let key = self.scope.as_ref().map_or_else(|| key.clone(), |scope| format!("{scope}:{key}"));
        Ok((if key.len() > KEY_BYTES_MAX { digest(&[key.as_bytes()]) } else { key }, is_scoped_address))
    }
}

/// Notifies the outer layers that the request won't reach its handler.
fn notify_outer_layers_of_rejection(head: &Parts) {
    waive_charges(&request_admissions(&head.extensions));
    head.extensions.get::<Attempt>().inspect(|attempt| attempt.release());
}
