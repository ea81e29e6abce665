//! The layer that checks limits before a request reaches its handler.

use std::{
    net::{IpAddr, Ipv6Addr, SocketAddr},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use axum::{
    extract::{ConnectInfo, Request},
    http::{StatusCode, request::Parts},
    response::{IntoResponse, Response},
};
use tracing::{error, warn};

use super::{
    Attempt, Next, OfRequest,
    admission::{Admission, admissions, waive},
    problem::Problem,
    run,
};
use crate::{
    Answer, Cost, Decision, Limit, Onceward,
    calls::Call,
    leases::Lease,
    limits::{CHECK, check_body, is_rate},
    multipart::digest,
};

/// The longest key of a bucket. A longer one is replaced by its hash.
const KEY_BYTES_MAX: usize = 512;
/// While no node answers, one request asks again after this time, and the others don't wait for the nodes.
const PROBE_AFTER: Duration = Duration::from_secs(1);
/// How long a lease is renewed. After that, the slot of a response that never ends is free again.
const RENEW_MAX: Duration = Duration::from_secs(3_600);
const LEASE_DEFAULT: Duration = Duration::from_secs(30);
const CHECKS_MAX: usize = 16;

/// Answers 429 to requests over a limit, and adds the `RateLimit` headers to all responses.
///
/// A mistake in its options is a panic when it is put around a service.
#[derive(Clone)]
pub struct RateLimit {
    onceward: Onceward,
    policies: Vec<String>,
    key: OfRequest<Option<String>>,
    cost: Option<OfRequest<u64>>,
    when: OfRequest<bool>,
    scope: Option<String>,
    fail_open: bool,
    pub(super) timeout: Duration,
    plan: Option<OfRequest<Option<String>>>,
    pub(super) slots: Vec<String>,
    /// The policies whose cost is known afterwards, with their estimates.
    pub(super) reserves: Vec<(String, OfRequest<u64>)>,
    pub(super) counts: Option<Vec<u16>>,
    lease: Option<Duration>,
    probe_at: Arc<Mutex<Option<Instant>>>,
}

impl RateLimit {
    /// `policy` is the name of a stored policy, or a rate like `100/minute`. Each client address has its own bucket, which
    /// needs `into_make_service_with_connect_info::<SocketAddr>()`.
    pub fn new(onceward: &Onceward, policy: impl Into<String>) -> RateLimit {
        RateLimit::empty(onceward).and(policy)
    }

    /// A layer that has only what [`RateLimit::slots`] and [`RateLimit::reserve`] add.
    pub fn empty(onceward: &Onceward) -> RateLimit {
        RateLimit {
            onceward: onceward.clone(),
            policies: Vec::new(),
            key: Arc::new(|_| None),
            cost: None,
            when: Arc::new(|_| true),
            scope: None,
            fail_open: true,
            timeout: Duration::from_secs(1),
            plan: None,
            slots: Vec::new(),
            reserves: Vec::new(),
            counts: None,
            lease: None,
            probe_at: Arc::default(),
        }
    }

    /// A further policy or rate in the same check: a request takes tokens from all or from none.
    pub fn and(mut self, policy: impl Into<String>) -> RateLimit {
        self.policies.push(policy.into());
        self
    }

    /// Names the bucket of a request. For `None`, it is the client's address.
    pub fn key(self, key: impl Fn(&Parts) -> Option<String> + Send + Sync + 'static) -> RateLimit {
        RateLimit { key: Arc::new(key), ..self }
    }

    /// The tokens that a request takes from the policies of `new` and `and`. With 0, they are not checked.
    pub fn cost(self, cost: impl Fn(&Parts) -> u64 + Send + Sync + 'static) -> RateLimit {
        RateLimit { cost: Some(Arc::new(cost)), ..self }
    }

    /// Chooses the requests that are limited.
    pub fn when(self, when: impl Fn(&Parts) -> bool + Send + Sync + 'static) -> RateLimit {
        RateLimit { when: Arc::new(when), ..self }
    }

    /// Stands before each key. Limits with the same rate and key share a bucket unless their scopes differ.
    pub fn scope(self, scope: impl Into<String>) -> RateLimit {
        RateLimit { scope: Some(scope.into()), ..self }
    }

    /// Whether requests pass when no node answers, which is the default. Otherwise they get 503.
    pub fn fail_open(self, fail_open: bool) -> RateLimit {
        RateLimit { fail_open, ..self }
    }

    /// How long to wait for each node. Default: 1 s.
    pub fn timeout(self, timeout: Duration) -> RateLimit {
        RateLimit { timeout, ..self }
    }

    /// Names the plan of a request, which each stored policy of this layer must have. For `None`, it is the assigned one.
    pub fn plan(self, plan: impl Fn(&Parts) -> Option<String> + Send + Sync + 'static) -> RateLimit {
        RateLimit { plan: Some(Arc::new(plan)), ..self }
    }

    /// A request holds one slot of this policy until its response ends.
    pub fn slots(mut self, policy: impl Into<String>) -> RateLimit {
        self.slots.push(policy.into());
        self
    }

    /// A request reserves an estimate under this policy. Its handler takes `Extension<Cost>`, and sets the real cost.
    pub fn reserve(
        mut self,
        policy: impl Into<String>,
        estimate: impl Fn(&Parts) -> u64 + Send + Sync + 'static,
    ) -> RateLimit {
        self.reserves.push((policy.into(), Arc::new(estimate)));
        self
    }

    /// Only responses with these statuses cost tokens. Each request takes them first, and the others give them back.
    pub fn counts(self, statuses: impl IntoIterator<Item = u16>) -> RateLimit {
        RateLimit { counts: Some(statuses.into_iter().collect()), ..self }
    }

    /// How long slots and estimates stay held after this process dies. Default: 30 s.
    pub fn lease(self, lease: Duration) -> RateLimit {
        RateLimit { lease: Some(lease), ..self }
    }

    pub(super) fn check_setup(&self) {
        let reserved = self.reserves.iter().map(|(policy, _)| policy);
        let names: Vec<&String> = self.policies.iter().chain(&self.slots).chain(reserved).collect();
        let has_leases = names.len() > self.policies.len() || self.counts.is_some();
        let repeats = has_leases && (1..names.len()).any(|at| names[..at].contains(&names[at]));
        assert!(
            (1..=CHECKS_MAX).contains(&names.len()) && !repeats,
            "name 1 to {CHECKS_MAX} policies, each of them once"
        );
        assert!(!self.slots.iter().any(|name| is_rate(name)), "slots needs a policy with the algorithm concurrency");
        assert!(self.plan.is_none() || !names.iter().all(|name| is_rate(name)), "plan needs a stored policy");
        assert!(self.cost.is_none() || !self.policies.is_empty(), "cost needs a policy from `new` or `and`");
        if let Some(statuses) = &self.counts {
            let are_statuses = !statuses.is_empty() && statuses.iter().all(|status| (100..600).contains(status));
            assert!(are_statuses, "counts must be a list of statuses, like [401, 403]");
            assert!(names.len() > self.slots.len(), "counts needs more than slots, which are freed with every status");
        }
        if let Some(lease) = self.lease {
            assert!((100..=86_400_000).contains(&lease.as_millis()), "lease must be 100 ms to 24 hours");
            assert!(has_leases, "lease needs slots, reserve or counts");
        }
    }

    pub(super) async fn answer(self: Arc<Self>, request: Request, next: Next) -> Response {
        let (mut head, body) = request.into_parts();
        for (policy, _) in &self.reserves {
            head.extensions.get_or_insert_default::<Cost>().expect(policy);
        }
        let mut lease = None;
        let (decision, problem) = match self.decide(&head, &mut lease).await {
            Ok(Some(decision)) if !decision.allowed => {
                let problem = refusal(&decision);
                (Some(decision), Some(problem))
            }
            Ok(decision) => (decision, None),
            Err(problem) => (None, Some(problem)),
        };
        let mut response = match (problem, lease) {
            (None, None) => run(next, Request::from_parts(head, body)).await,
            (None, Some(lease)) => {
                let cost = head.extensions.get::<Cost>().cloned().unwrap_or_default();
                Admission::new(self, lease, cost).run(next, Request::from_parts(head, body)).await
            }
            (Some(problem), _) => {
                waive(&admissions(&head.extensions));
                head.extensions.get::<Attempt>().inspect(|attempt| attempt.release());
                problem.into_response()
            }
        };
        // The headers of a limit further inside count more.
        if let Some(decision) = decision.filter(|_| !response.headers().contains_key("ratelimit-limit")) {
            response.headers_mut().extend(decision.headers);
        }
        response
    }

    /// The policies of a request, each with its cost and whether that is reserved.
    fn costs(&self, head: &Parts) -> Vec<(&str, u64, bool)> {
        if !(self.when)(head) {
            return Vec::new();
        }
        let cost = self.cost.as_ref().map_or(1, |cost| cost(head));
        let policies =
            self.policies.iter().filter(|_| cost > 0).map(|name| (name.as_str(), cost, self.counts.is_some()));
        let slots = self.slots.iter().map(|name| (name.as_str(), 1, true));
        // Without a reservation, the real cost could not be settled.
        let reserves = self.reserves.iter().map(|(name, estimate)| (name.as_str(), estimate(head).max(1), true));
        policies.chain(slots).chain(reserves).collect()
    }

    /// `None` if the request passes without a decision. An admission with something to settle sets `lease`.
    async fn decide(&self, head: &Parts, lease: &mut Option<Lease>) -> Result<Option<Decision>, Problem> {
        let costs = self.costs(head);
        if costs.is_empty() {
            return Ok(None);
        }
        let key = self.key_of(head)?;
        let plan = self.plan.as_ref().and_then(|plan| plan(head)).filter(|plan| !plan.is_empty());
        let mut limits = Vec::with_capacity(costs.len());
        for (policy, cost, reserve) in costs {
            let plan = plan.as_deref().filter(|_| !is_rate(policy));
            limits.push(Limit::new(policy, &key).cost(cost).plan(plan).reserve(reserve));
        }
        let answer = if limits.iter().any(|limit| limit.reserve) {
            let (asked, about, body) = Lease::new(&self.onceward, &limits, self.lease.unwrap_or(LEASE_DEFAULT));
            let call = Call::post(&about, CHECK, &body);
            let answer = self.ask(&call).await;
            *lease = asked.admitted(&call, answer.as_ref(), RENEW_MAX);
            answer
        } else {
            let (about, body) = check_body(&limits, None, None);
            self.ask(&Call::post(&about, CHECK, &body)).await
        };
        let Some(answer) = answer else {
            return if self.fail_open { Ok(None) } else { Err(Problem::unavailable("the limit can't be checked now")) };
        };
        match answer.decision() {
            Some(_) if answer.status == 503 => {
                Err(Problem::unavailable("a policy denies while its shard is unavailable"))
            }
            Some(decision) => Ok(Some(decision)),
            None => Err(misconfigured(&answer.refused().to_string())),
        }
    }

    fn key_of(&self, head: &Parts) -> Result<String, Problem> {
        let client = || head.extensions.get::<ConnectInfo<SocketAddr>>().map(|client| address_key(client.ip()));
        let key = (self.key)(head).filter(|key| !key.is_empty()).or_else(client).ok_or_else(|| {
            misconfigured("the request has no key: serve with into_make_service_with_connect_info::<SocketAddr>()")
        })?;
        let key = self.scope.as_ref().map_or_else(|| key.clone(), |scope| format!("{scope}:{key}"));
        Ok(if key.len() > KEY_BYTES_MAX { digest(&[key.as_bytes()]) } else { key })
    }

    /// Asks each node at most once. `None` if none of them decides.
    async fn ask(&self, call: &Call<'_>) -> Option<Answer> {
        let nodes = self.onceward.nodes.len();
        if let Some(probe_at) = self.probe_at().as_mut() {
            if Instant::now() < *probe_at {
                return None;
            }
            *probe_at = Instant::now() + self.timeout * nodes as u32 + PROBE_AFTER;
        }
        let (first, mut is_silent, mut denial) = (self.onceward.first_node(call), true, None);
        for node in first..first + nodes {
            let Ok(answer) = self.onceward.try_node(node, call, self.timeout).await else { continue };
            (is_silent, *self.probe_at()) = (false, None);
            if answer.status < 500 {
                return Some(answer);
            }
            // A policy that denies without a quorum. Another node may still reach one.
            denial = Some(answer).filter(|answer| answer.decision().is_some()).or(denial);
        }
        if is_silent {
            *self.probe_at() = Some(Instant::now() + PROBE_AFTER);
        }
        if denial.is_none() {
            warn!(fail_open = self.fail_open, "no node of Onceward decides about a limit");
        }
        denial
    }

    fn probe_at(&self) -> MutexGuard<'_, Option<Instant>> {
        self.probe_at.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn refusal(decision: &Decision) -> Problem {
    let retry_after_ms = decision.retry_after.map(|wait| wait.as_millis() as u64);
    let advice = retry_after_ms.map_or("asking again does not help".to_owned(), |ms| format!("ask again in {ms} ms"));
    let detail = format!("too many requests; {advice}");
    Problem { retry_after_ms, ..Problem::new(StatusCode::TOO_MANY_REQUESTS, "rate_limited", detail) }
}

/// A limit that can never be checked must not let everything pass.
fn misconfigured(reason: &str) -> Problem {
    error!(reason, "a limit can't be checked");
    Problem::unavailable("this API has a limit that can't be checked; its owner finds the reason in the log")
}

/// One customer has all addresses of an IPv6 /64.
fn address_key(address: IpAddr) -> String {
    match address.to_canonical() {
        IpAddr::V4(address) => address.to_string(),
        IpAddr::V6(address) => format!("{}/64", Ipv6Addr::from_bits(address.to_bits() >> 64 << 64)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_has_one_key_for_all_its_addresses() {
        let key = |address: &str| address_key(address.parse().unwrap());
        assert_eq!(key("2001:db8:1:2:3:4:5:6"), "2001:db8:1:2::/64");
        assert_eq!(key("::ffff:192.0.2.7"), "192.0.2.7");
    }
}
