//! Matches a request to its route, and to the other routes whose handlers the upstream's framework may run for it.

use std::{iter, ptr};

use super::{
    CostEstimate, CostSource, GateSpec, IdempotencySpec, KeyPart, KeyTemplate, LimitSpec, PathError, PathMatching,
    PathPattern, RouteSpec,
    guess::{GuessedPath, PARAMETER_FORMAT_SUFFIXES},
    key::KeyPlaceholder,
    path::RequestPath,
};

/// A lookup of whether a policy is a shadow, which counts requests but never denies them.
pub trait ShadowLookup: Sync {
    fn is_shadow(&self, policy: &str) -> bool;
}

/// The route that matches a request, with the guesses of how else the upstream may interpret the request.
pub struct RouteMatch<'g, 'r> {
    pub(super) gate: &'g GateSpec,
    pub route: &'g RouteSpec,
    pub(super) path: RequestPath<'r>,
    guessed_paths: Vec<GuessedPath>,
    pub(super) guesses: Vec<GuessedRoute<'g>>,
    /// Whether the gate also counts the other values that frameworks may read for the parts of its keys.
    pub(super) guesses_values: bool,
    pub(super) has_other_method: bool,
    /// The other methods that the request's method-override headers name.
    pub overrides: Vec<String>,
    /// The lookup of shadow policies. With `None`, all limits are enforced.
    pub shadows: Option<&'r dyn ShadowLookup>,
    /// Whether the whole body is available in a readable form. If not, the plan skips the shadow limits that need the
    /// body.
    pub has_body_for_shadows: bool,
    /// If the body is streamed instead of buffered: the fields in its start, by their dotted paths.
    pub early_fields: Option<Vec<(String, String)>>,
    method: MethodKind,
}

/// What a request's method means for idempotency keys, on a route that lists no methods.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MethodKind {
    /// It changes nothing, so its key is ignored.
    Safe,
    /// POST or PATCH, which must have a key if the route requires one.
    Unrepeatable,
    Other,
}

impl MethodKind {
    fn from_name(method: &str) -> MethodKind {
        match method {
            "GET" | "HEAD" | "OPTIONS" | "TRACE" => MethodKind::Safe,
            _ if ["POST", "PATCH"].iter().any(|it| method.eq_ignore_ascii_case(it)) => MethodKind::Unrepeatable,
            _ => MethodKind::Other,
        }
    }
}

/// Another way in which the upstream may route a request. The limits and the idempotency of that route apply too.
#[derive(Debug)]
pub(super) struct GuessedRoute<'g> {
    pub route: &'g RouteSpec,
    pub method: String,
    /// The index in [`RouteMatch::guessed_paths`], or `None` for the request's own path.
    path: Option<usize>,
    /// Whether an ordinary request for another handler can look like this. See [`GuessedPath::is_weak`].
    pub is_weak: bool,
}

impl GateSpec {
    /// Finds the first route that matches the method and the path.
    pub fn match_route<'r>(&self, method: &str, path: &'r str) -> Result<Option<RouteMatch<'_, 'r>>, PathError> {
        let path = RequestPath::parse(path, self.paths)?;
        // An exempt route must match exactly, because the upstream may treat another spelling as a different path.
        let fits = |route: &RouteSpec| match self.paths == PathMatching::Exact || route.exempt {
            true => route.path.matches_exactly(&path),
            false => route.path.matches(&path),
        };
        let Some(route) = self.first_route(method, fits) else { return Ok(None) };
        let mut found = RouteMatch {
            guesses_values: !self.options.never_guesses,
            ..RouteMatch::new_unguessed(self, route, path, MethodKind::from_name(method))
        };
        if found.may_guess() {
            let segments: Vec<&str> = found.path.segments.iter().map(AsRef::as_ref).collect();
            found.guessed_paths = self.guess_paths(&route.path, &segments);
            found.guesses =
                (0..found.guessed_paths.len()).filter_map(|at| found.guess_route(method, Some(at))).collect();
            // Django treats `post` as `POST`.
            if method.contains(char::is_lowercase) {
                found.add_guessed_method(&method.to_uppercase());
            }
        }
        Ok(Some(found))
    }
}

impl<'g, 'r> RouteMatch<'g, 'r> {
    fn new_unguessed(
        gate: &'g GateSpec,
        route: &'g RouteSpec,
        path: RequestPath<'r>,
        method: MethodKind,
    ) -> RouteMatch<'g, 'r> {
        RouteMatch {
            gate,
            route,
            path,
            guessed_paths: Vec::new(),
            guesses: Vec::new(),
            guesses_values: false,
            has_other_method: false,
            overrides: Vec::new(),
            shadows: None,
            has_body_for_shadows: false,
            early_fields: None,
            method,
        }
    }

    /// Returns the match with only the request's own route. If a request is refused and this match would not be, a
    /// guess is the cause.
    pub fn without_guesses(&self) -> RouteMatch<'g, 'r> {
        RouteMatch {
            shadows: self.shadows,
            ..RouteMatch::new_unguessed(self.gate, self.route, self.path.clone(), self.method)
        }
    }

    fn may_guess(&self) -> bool {
        self.gate.paths != PathMatching::Exact && !self.gate.options.never_guesses && self.route.receive.is_none()
    }

    fn candidate_path_indexes(&self) -> impl Iterator<Item = Option<usize>> + use<> {
        iter::once(None).chain((0..self.guessed_paths.len()).map(Some))
    }

    fn path_matches(&self, route: &RouteSpec, path: Option<usize>) -> bool {
        path.map_or_else(
            || route.path.matches(&self.path),
            |at| route.path.matches_normalized(&self.guessed_paths[at].segments),
        )
    }

    fn guess_route(&self, method: &str, path: Option<usize>) -> Option<GuessedRoute<'g>> {
        let route = self.gate.first_route(method, |route| self.path_matches(route, path))?;
        let is_weak = path.is_some_and(|at| self.guessed_paths[at].is_weak);
        (!route.exempt && route.receive.is_none()).then(|| GuessedRoute {
            route,
            method: method.to_owned(),
            path,
            is_weak,
        })
    }

    /// Returns the methods that are listed by the routes that match this path or a guessed one.
    fn listed_methods(&self) -> impl Iterator<Item = &'g str> {
        let named = self.gate.routes.iter().filter(|route| !route.methods.is_empty());
        named
            .filter(|it| self.candidate_path_indexes().any(|path| self.path_matches(it, path)))
            .flat_map(|it| &it.methods)
            .map(String::as_str)
    }

    /// Returns whether a method override would matter: another method's route adds a limit or idempotency, or a limit
    /// with `resets` could be cleared without a successful login.
    pub fn depends_on_method(&self) -> bool {
        let is_of_route =
            |slot: &KeyPlaceholder| matches!(slot.part, KeyPart::Route | KeyPart::Path(_) | KeyPart::Method);
        let is_new = |limit: &LimitSpec| {
            (limit.key.placeholders().any(is_of_route) || !self.route.limits.contains(limit)) && !self.is_shadow(limit)
        };
        let is_stricter = |GuessedRoute { route, .. }: GuessedRoute<'_>| {
            self.routes().all(|known| !ptr::eq(known, route))
                && (route.limits.iter().any(is_new) || (route.idempotency.is_some() && self.idempotency().is_none()))
        };
        let adds_route =
            |method| self.candidate_path_indexes().filter_map(|path| self.guess_route(method, path)).any(is_stricter);
        let resets = |limit: &LimitSpec| !limit.options.resets.is_empty();
        // The empty method stands for all methods that no route lists.
        self.may_guess() && (self.enforced_limits().any(resets) || self.listed_methods().chain([""]).any(adds_route))
    }

    /// Returns whether a limit has the method in its key, so that a method override would count against another key.
    pub fn has_method_in_limit_key(&self) -> bool {
        self.may_guess() && self.enforced_limits().any(|limit| limit.key.uses_part(&KeyPart::Method))
    }

    /// Records that the upstream may treat the request as having this method, and adds that method's routes as guesses.
    pub fn add_guessed_method(&mut self, method: &str) {
        self.has_other_method = true;
        for path in self.candidate_path_indexes() {
            self.guesses.extend(self.guess_route(method, path));
        }
    }

    /// Records a method from a method-override header. Returns false, and records nothing, unless that method leads to
    /// the same routes, guesses included.
    pub fn try_add_method_override(&mut self, method: &str) -> bool {
        let Ok(Some(other)) = self.gate.match_route(method, self.path.raw) else { return false };
        let is_same =
            self.route.receive.is_none() && self.routes().map(ptr::from_ref).eq(other.routes().map(ptr::from_ref));
        if is_same {
            self.has_other_method = true;
            self.overrides.push(method.to_owned());
        }
        is_same
    }

    /// Returns the value of a path parameter, under the request's own route or under a guess.
    pub(super) fn path_parameter(&self, guess: Option<&GuessedRoute<'_>>, name: &str) -> Option<&str> {
        let at = guess.map_or(self.route, |guess| guess.route).path.parameter_index(name)?;
        let Some(path) = guess.and_then(|guess| guess.path) else { return Some(self.path.segments.get(at)?) };
        let segments = &self.guessed_paths[path].segments;
        let (stem, last) = (segments.get(at)?, self.path.segments.last()?);
        let suffix = last.strip_prefix(stem.as_str()).and_then(|rest| rest.strip_prefix('.'));
        let is_cut_in_name =
            at + 1 == segments.len() && suffix.is_some_and(|suffix| !PARAMETER_FORMAT_SUFFIXES.contains(&suffix));
        Some(if is_cut_in_name { last } else { stem })
    }

    pub(super) fn routes(&self) -> impl Iterator<Item = &'g RouteSpec> {
        iter::once(self.route).chain(self.guesses.iter().map(|guess| guess.route))
    }

    pub fn is_shadow(&self, limit: &LimitSpec) -> bool {
        self.shadows.is_some_and(|shadows| shadows.is_shadow(limit.policy.as_str()))
    }

    /// Returns the enforced limits, without shadows. Only these decide how much of a request is read, and whether an
    /// unreadable request is refused.
    pub fn enforced_limits(&self) -> impl Iterator<Item = &'g LimitSpec> {
        self.routes().flat_map(|route| &route.limits).filter(|limit| !self.is_shadow(limit))
    }

    pub fn shadows_read_body(&self) -> bool {
        self.route.limits.iter().any(|limit| limit.reads_body() && self.is_shadow(limit))
    }

    pub fn idempotency(&self) -> Option<&'g IdempotencySpec> {
        let mut routes = self.routes().filter(|route| self.method != MethodKind::Safe || !route.methods.is_empty());
        routes.find_map(|route| route.idempotency.as_ref())
    }

    pub fn requires_idempotency_key(&self) -> bool {
        (self.method == MethodKind::Unrepeatable || !self.route.methods.is_empty())
            && self.route.idempotency.as_ref().is_some_and(|keyed| keyed.required)
    }

    /// Returns whether the response may publish an event. That takes an idempotency key, so the gate makes one up if
    /// the request's method requires none.
    pub fn always_has_idempotency_key(&self) -> bool {
        self.method != MethodKind::Safe
            && self.route.idempotency.as_ref().is_some_and(|keyed| keyed.required && !keyed.events.is_empty())
    }

    /// Returns whether the upstream may take the request's path for this one.
    pub fn may_mean_path(&self, path: &PathPattern) -> bool {
        path.matches(&self.path) || self.guessed_paths.iter().any(|guess| path.matches_normalized(&guess.segments))
    }

    /// Returns the templates of all limits, shadows included.
    fn templates(&self) -> impl Iterator<Item = &'g KeyTemplate> {
        self.routes().flat_map(|route| &route.limits).flat_map(LimitSpec::templates)
    }

    /// Returns whether the request's body is needed to plan its checks. Its start may do.
    pub fn reads_body(&self) -> bool {
        self.refuses_background_requests() || self.enforced_limits().any(LimitSpec::reads_body)
    }

    /// Returns whether a limit has a part of the body in its key, which takes the whole body.
    pub fn reads_whole_body(&self) -> bool {
        self.enforced_limits().any(|limit| limit.key.reads_body())
    }

    /// Returns the names of the fields in the body from which limits take their estimates.
    pub fn estimate_field_names(&self) -> impl Iterator<Item = &'g str> {
        self.enforced_limits()
            .filter_map(|limit| limit.options.estimate_from_body())
            .flat_map(CostEstimate::field_names)
    }

    /// Returns the names of the query parameters in the limits' keys. Many frameworks also look for them in the body.
    pub fn query_parameter_names(&self) -> impl Iterator<Item = &'g str> {
        let limits = self.enforced_limits().filter(|_| self.guesses_values);
        let parts = limits.flat_map(|limit| limit.key.placeholders()).map(|slot| &slot.part);
        parts.filter_map(|part| if let KeyPart::Query(name) = part { Some(name.as_str()) } else { None })
    }

    pub fn refuses_background_requests(&self) -> bool {
        self.enforced_limits().any(|limit| limit.options.tokens.background == Some(false))
    }

    /// Returns the names of the headers that identify the caller, or that the route's limits read.
    pub fn header_names_read(&self) -> impl Iterator<Item = &str> {
        let credential = self.gate.options.identify.iter().map(|identify| &identify.credential);
        self.gate.account.iter().chain(credential).chain(self.templates()).flat_map(KeyTemplate::headers)
    }

    /// Returns whether the gate asks OpenAI to include the usage in a stream. By default it does so only for
    /// completions: OpenAI's other streams always include it, and reject the option.
    pub fn requests_stream_usage(&self) -> bool {
        let name = self.path.segments.last().and_then(|last| last.split('.').next());
        let is_completion = name.is_some_and(|name| name.eq_ignore_ascii_case("completions"));
        let mut limits = self.enforced_limits().filter(|limit| limit.options.settle == Some(CostSource::OpenAi));
        limits.any(|limit| limit.options.tokens.include_usage.unwrap_or(is_completion))
    }

    /// Returns the segments of the path that the route's wildcards match.
    pub fn wildcard_segments(&self) -> impl Iterator<Item = &str> {
        self.route.path.wildcard_segments(self.path.raw).map(|(_, segment)| segment)
    }
}

impl LimitSpec {
    pub(super) fn reads_body(&self) -> bool {
        self.templates().any(KeyTemplate::reads_body)
    }
}

impl KeyTemplate {
    fn reads_body(&self) -> bool {
        self.placeholders().any(|slot| matches!(slot.part, KeyPart::Body(_)))
    }
}
