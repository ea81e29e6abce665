//! The route of a request, and the other routes whose handlers an API may run for it.

use std::{iter, ptr};

use super::{
    CostSource, GateSpec, KeyTemplate, KeyedSpec, LimitSpec, Part, PathError, RouteSpec, Spelling,
    guess::{FORMATS_OF_PARAMETERS, GuessedPath},
    key::Slot,
    path::RequestPath,
};

/// Says whether the policy with this name is a shadow.
pub trait Shadows: Sync {
    fn is_shadow(&self, policy: &str) -> bool;
}

/// A route that fits a request.
pub struct Found<'g, 'r> {
    pub(super) gate: &'g GateSpec,
    pub route: &'g RouteSpec,
    pub(super) path: RequestPath<'r>,
    guessed_paths: Vec<GuessedPath>,
    pub(super) guesses: Vec<Guess<'g>>,
    /// Whether the parts of its keys have further readings.
    pub(super) guesses_values: bool,
    pub(super) has_other_method: bool,
    /// The other methods that its headers name.
    pub overrides: Vec<String>,
    /// Without this, all limits are enforced.
    pub shadows: Option<&'r dyn Shadows>,
    /// The plan gets the whole body in a form that it can read. Otherwise it leaves out the shadows that need the body.
    pub has_body_for_shadows: bool,
}

/// Another reading of a request. It adds the limits of its route, and honours a key.
#[derive(Debug)]
pub(super) struct Guess<'g> {
    pub route: &'g RouteSpec,
    pub method: String,
    /// The index in [`Found::guessed_paths`]. `None` for the request's own path.
    path: Option<usize>,
    /// See [`GuessedPath::is_weak`].
    pub is_weak: bool,
}

impl GateSpec {
    /// Finds the first route that fits.
    pub fn find<'r>(&self, method: &str, path: &'r str) -> Result<Option<Found<'_, 'r>>, PathError> {
        let path = RequestPath::read(path, self.paths)?;
        // Another spelling of an exempt path may be another path to the API.
        let fits = |route: &RouteSpec| match self.paths == Spelling::Exact || route.exempt {
            true => route.path.fits_exactly(&path),
            false => route.path.fits(&path),
        };
        let Some(route) = self.first(method, fits) else { return Ok(None) };
        let mut found = Found { guesses_values: !self.options.never_guesses, ..Found::literal(self, route, path) };
        if found.may_guess() {
            let segments: Vec<&str> = found.path.segments.iter().map(AsRef::as_ref).collect();
            found.guessed_paths = self.guess_paths(&route.path, &segments);
            found.guesses = (0..found.guessed_paths.len()).filter_map(|at| found.guess(method, Some(at))).collect();
            // Django takes `post` for `POST`.
            if method.contains(char::is_lowercase) {
                found.add_method(&method.to_uppercase());
            }
        }
        Ok(Some(found))
    }
}

impl<'g, 'r> Found<'g, 'r> {
    fn literal(gate: &'g GateSpec, route: &'g RouteSpec, path: RequestPath<'r>) -> Found<'g, 'r> {
        Found {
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
        }
    }

    /// Returns the request as its own route alone reads it. A refusal that this would not get comes from a guess.
    pub fn without_guesses(&self) -> Found<'g, 'r> {
        Found { shadows: self.shadows, ..Found::literal(self.gate, self.route, self.path.clone()) }
    }

    fn may_guess(&self) -> bool {
        self.gate.paths != Spelling::Exact && !self.gate.options.never_guesses && self.route.receive.is_none()
    }

    fn paths(&self) -> impl Iterator<Item = Option<usize>> + use<> {
        iter::once(None).chain((0..self.guessed_paths.len()).map(Some))
    }

    fn fits(&self, route: &RouteSpec, path: Option<usize>) -> bool {
        path.map_or_else(|| route.path.fits(&self.path), |at| route.path.fits_plain(&self.guessed_paths[at].segments))
    }

    fn guess(&self, method: &str, path: Option<usize>) -> Option<Guess<'g>> {
        let route = self.gate.first(method, |route| self.fits(route, path))?;
        let is_weak = path.is_some_and(|at| self.guessed_paths[at].is_weak);
        (!route.exempt && route.receive.is_none()).then(|| Guess { route, method: method.to_owned(), path, is_weak })
    }

    /// Returns the methods that the routes of this path name.
    fn named_methods(&self) -> impl Iterator<Item = &'g str> {
        let named = self.gate.routes.iter().filter(|route| !route.methods.is_empty());
        named.filter(|it| self.paths().any(|path| self.fits(it, path))).flat_map(|it| &it.methods).map(String::as_str)
    }

    /// Returns whether another method has a route that asks for more, or could clear a key without a login.
    pub fn depends_on_method(&self) -> bool {
        let is_of_route = |slot: &Slot| matches!(slot.part, Part::Route | Part::Path(_) | Part::Method);
        let is_new = |limit: &LimitSpec| {
            (limit.key.slots().any(is_of_route) || !self.route.limits.contains(limit)) && !self.is_shadow(limit)
        };
        let asks_more = |Guess { route, .. }: Guess<'_>| {
            self.routes().all(|known| !ptr::eq(known, route))
                && (route.limits.iter().any(is_new) || (route.idempotency.is_some() && self.idempotency().is_none()))
        };
        let adds_route = |method| self.paths().filter_map(|path| self.guess(method, path)).any(asks_more);
        let resets = |limit: &LimitSpec| !limit.options.resets.is_empty();
        // The empty method stands for all that no route names.
        self.may_guess() && (self.limits().any(resets) || self.named_methods().chain([""]).any(adds_route))
    }

    /// Returns whether another method has other keys on the same route.
    pub fn counts_by_method(&self) -> bool {
        self.may_guess() && self.limits().any(|limit| limit.key.has(&Part::Method))
    }

    /// Notes that the API may take the request for one with this method.
    pub fn add_method(&mut self, method: &str) {
        self.has_other_method = true;
        for path in self.paths() {
            self.guesses.extend(self.guess(method, path));
        }
    }

    /// Notes a method that a header names. Returns false unless it has the same route in every reading.
    pub fn add_override(&mut self, method: &str) -> bool {
        let Ok(Some(other)) = self.gate.find(method, self.path.raw) else { return false };
        let is_same =
            self.route.receive.is_none() && self.routes().map(ptr::from_ref).eq(other.routes().map(ptr::from_ref));
        if is_same {
            self.has_other_method = true;
            self.overrides.push(method.to_owned());
        }
        is_same
    }

    /// Returns a named segment of the path, as the request's own route or a guess reads it.
    pub(super) fn segment(&self, guess: Option<&Guess<'_>>, name: &str) -> Option<&str> {
        let at = guess.map_or(self.route, |guess| guess.route).path.position(name)?;
        let Some(path) = guess.and_then(|guess| guess.path) else { return Some(self.path.segments.get(at)?) };
        let segments = &self.guessed_paths[path].segments;
        let (stem, last) = (segments.get(at)?, self.path.segments.last()?);
        let suffix = last.strip_prefix(stem.as_str()).and_then(|rest| rest.strip_prefix('.'));
        let is_cut_in_name =
            at + 1 == segments.len() && suffix.is_some_and(|suffix| !FORMATS_OF_PARAMETERS.contains(&suffix));
        Some(if is_cut_in_name { last } else { stem })
    }

    fn routes(&self) -> impl Iterator<Item = &'g RouteSpec> {
        iter::once(self.route).chain(self.guesses.iter().map(|guess| guess.route))
    }

    pub fn is_shadow(&self, limit: &LimitSpec) -> bool {
        self.shadows.is_some_and(|shadows| shadows.is_shadow(limit.policy.as_str()))
    }

    /// Returns the enforced limits. Only they decide how much of a request is read, and whether it is refused for that.
    pub fn limits(&self) -> impl Iterator<Item = &'g LimitSpec> {
        self.routes().flat_map(|route| &route.limits).filter(|limit| !self.is_shadow(limit))
    }

    pub fn shadows_read_body(&self) -> bool {
        self.route.limits.iter().any(|limit| limit.reads_body() && self.is_shadow(limit))
    }

    pub fn idempotency(&self) -> Option<&'g KeyedSpec> {
        self.routes().find_map(|route| route.idempotency.as_ref())
    }

    pub fn requires_key(&self) -> bool {
        self.route.idempotency.as_ref().is_some_and(|keyed| keyed.required)
    }

    pub fn needs_account(&self) -> bool {
        self.routes().any(RouteSpec::needs_account)
    }

    /// Those of shadows are among them, so that no edit of a policy opens a route to callers without credentials.
    fn templates(&self) -> impl Iterator<Item = &'g KeyTemplate> {
        self.routes().flat_map(|route| &route.limits).flat_map(LimitSpec::templates)
    }

    fn slots(&self) -> impl Iterator<Item = &'g Slot> {
        let account = self.gate.account.iter().filter(|_| self.needs_account());
        account.chain(self.templates()).flat_map(KeyTemplate::slots)
    }

    /// Whether the plan depends on the request's body.
    pub fn reads_body(&self) -> bool {
        self.refuses_background()
            || self.limits().any(LimitSpec::reads_body)
            || (self.needs_account() && self.gate.account.iter().any(KeyTemplate::reads_body))
    }

    /// The names of the parameters in its keys. Many frameworks also look for them in the body.
    pub fn parameters(&self) -> impl Iterator<Item = &'g str> {
        let limits = self.limits().filter(|_| self.guesses_values);
        let parts = limits.flat_map(|limit| limit.key.slots()).map(|slot| &slot.part);
        parts.filter_map(|part| if let Part::Query(name) = part { Some(name.as_str()) } else { None })
    }

    /// Whether the plan depends on the request's token.
    pub fn reads_claims(&self) -> bool {
        self.slots().any(|slot| matches!(slot.part, Part::Claim(_)))
    }

    pub fn refuses_background(&self) -> bool {
        self.limits().any(|limit| limit.options.tokens.background == Some(false))
    }

    /// The names of the headers that say who calls, or that are parts of this route's keys and plans.
    pub fn headers(&self) -> impl Iterator<Item = &str> {
        let credential = self.gate.options.identify.iter().map(|identify| &identify.credential);
        self.gate.account.iter().chain(credential).chain(self.templates()).flat_map(KeyTemplate::headers)
    }

    /// Returns whether the gate asks for the usage of a stream. OpenAI's other streams always have it, and refuse the
    /// option.
    pub fn asks_for_usage(&self) -> bool {
        let name = self.path.segments.last().and_then(|last| last.split('.').next());
        let is_completion = name.is_some_and(|name| name.eq_ignore_ascii_case("completions"));
        let mut limits = self.limits().filter(|limit| limit.options.settle == Some(CostSource::OpenAi));
        limits.any(|limit| limit.options.tokens.include_usage.unwrap_or(is_completion))
    }

    /// Returns the segments of the path that the route leaves open.
    pub fn open_segments(&self) -> impl Iterator<Item = &str> {
        self.route.path.open_segments(self.path.raw).map(|(_, segment)| segment)
    }
}

impl LimitSpec {
    pub(super) fn reads_body(&self) -> bool {
        self.templates().any(KeyTemplate::reads_body)
    }
}

impl KeyTemplate {
    fn reads_body(&self) -> bool {
        self.slots().any(|slot| matches!(slot.part, Part::Body(_)))
    }
}
