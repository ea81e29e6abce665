//! Works out what the routes of a written gate inherit from the stored ones: their inboxes, and the successors of
//! removed secrets.
//!
//! Only the write sees the routes both before and after the edit. So it decides, and each route stores the result.

use onceward_core::{
    gates::{GateSpec, PathPattern, ReceiveSpec, RouteSpec, bounds::RETIRED_SECRETS_MAX},
    webhooks::InboxName,
};

use super::{body::GateParser, receive::SecretContext};
use crate::receiving::signer::SecretFingerprints;

impl GateParser<'_> {
    /// Gives each route that names no inbox that of the stored route which it continues.
    pub(super) fn inherit_inboxes(&self, routes: &mut [RouteSpec]) {
        let Some(stored) = self.secrets.stored else { return };
        let (stored, written) = (self.secrets.inbox_routes(&stored.routes), self.secrets.inbox_routes(routes));
        let (unnamed, named): (Vec<_>, Vec<_>) =
            written.iter().partition(|route| self.paths_without_inbox.contains(&route.path));
        let is_free = |from: &&InboxRoute| named.iter().all(|it| it.spec.inbox != from.spec.inbox);
        let moved = |to: &InboxRoute| find_moved(to, &written, &stored);
        let has_moved =
            |from: &InboxRoute| unnamed.iter().filter_map(|to| moved(to)).any(|it| it.number == from.number);
        let inherited = |to: &InboxRoute| {
            let from =
                moved(to).or_else(|| find_route_by_path(&to.path, &written, &stored).filter(|it| !has_moved(it)));
            from.filter(is_free).map(|from| from.spec.inbox.clone())
        };
        let inherited = Vec::from_iter(unnamed.iter().map(|to| inherited(to)));
        let is_used = |name: &InboxName| stored.iter().chain(&written).any(|it| it.spec.inbox == *name);
        for (to, own) in unnamed.iter().zip(&inherited) {
            let inbox = &mut routes[to.number].receive.as_mut().expect("it receives").inbox;
            if let Some(own) = own {
                *inbox = own.clone();
            } else if inherited.iter().flatten().any(|taken| taken == inbox) {
                // A route that has moved away from this path has taken its default inbox along.
                let numbered = (2..).map(|number| InboxName::parse(&format!("{:.59}-{number}", inbox.as_str())));
                *inbox = numbered.flatten().find(|name| !is_used(name)).expect("a gate has few inboxes");
            }
        }
    }
}

/// Returns warnings about routes that gain or lose a secret without an entry in `successors` that links it to another.
pub(super) fn unlinked_secret_warnings(secrets: SecretContext<'_>, before: &GateSpec, after: &GateSpec) -> Vec<String> {
    let (stored, written) = (secrets.inbox_routes(&before.routes), secrets.inbox_routes(&after.routes));
    let warn = |to: &InboxRoute| {
        let from = find_route_by_path(&to.path, &written, &stored)?;
        let last = |secret: &u32| to.secrets.subscriber_of(*secret);
        let lacks_link = |route: &InboxRoute, other: &InboxRoute| {
            route.secrets.present.iter().any(|secret| other.secrets.present.iter().all(|it| last(it) != last(secret)))
        };
        let what = match (lacks_link(to, from), lacks_link(from, to)) {
            (true, _) => "gets a secret that succeeds no other, so it counts as another subscriber, with its own order",
            (false, true) => "loses a secret that has no successor, so its subscriber's ids and order end with it",
            (false, false) => return None,
        };
        Some(format!("the route {} {what}; to rotate a secret, list both and name them in successors", to.path))
    };
    written.iter().filter_map(warn).collect()
}

impl SecretContext<'_> {
    /// Fills in each written route's removed secrets, from the stored routes whose events it inherits.
    pub(super) fn inherit_secret_history(self, routes: &mut [RouteSpec]) {
        let Some(stored) = self.stored else { return };
        let (stored, written) = (self.inbox_routes(&stored.routes), self.inbox_routes(routes));
        for to in &written {
            let succession = &mut routes[to.number].receive.as_mut().expect("it receives").succession;
            (succession.retired, succession.replaced) = retired_secrets(to, &written, &stored);
        }
    }

    /// Returns the routes that receive webhooks.
    fn inbox_routes(self, routes: &[RouteSpec]) -> Vec<InboxRoute> {
        let read = |(number, route): (usize, &RouteSpec)| {
            let spec = route.receive.as_deref()?;
            let secrets = SecretFingerprints::from_spec(spec, self.vault, self.masks.0?)?;
            Some(InboxRoute { number, path: route.path.clone(), spec: spec.clone(), secrets })
        };
        routes.iter().enumerate().filter_map(read).collect()
    }
}

/// A route that receives webhooks, with the fingerprints of its secrets.
struct InboxRoute {
    /// The route's index in its gate.
    number: usize,
    path: PathPattern,
    spec: ReceiveSpec,
    secrets: SecretFingerprints,
}

impl InboxRoute {
    fn has_secret(&self, secret: u32) -> bool {
        self.secrets.present.contains(&secret)
    }

    fn shares_secret(&self, other: &InboxRoute) -> bool {
        self.spec.signed_by == other.spec.signed_by && self.secrets.present.iter().any(|it| other.has_secret(*it))
    }
}

/// Returns the route in `others` that has this path. A different spelling of the path also matches, unless either list
/// has several spellings of it.
fn find_route_by_path<'r>(
    path: &PathPattern,
    siblings: &[InboxRoute],
    others: &'r [InboxRoute],
) -> Option<&'r InboxRoute> {
    let is_spelling = |route: &&InboxRoute| route.path.eq_ignoring_spelling(path);
    let is_unique = [siblings, others].iter().all(|routes| routes.iter().filter(is_spelling).count() == 1);
    others.iter().find(|other| other.path == *path || is_unique && is_spelling(other))
}

/// Returns the stored route that has moved to the path of `to`: the two share their provider and a secret, and neither
/// shares them with the other gate's route at its own path. There is none if either shares them with another such
/// route, as in a split or a merge. A move from a path that is gone to a new one wins over other moves.
fn find_moved<'r>(to: &InboxRoute, written: &[InboxRoute], stored: &'r [InboxRoute]) -> Option<&'r InboxRoute> {
    [true, false].into_iter().find_map(|is_any_route_enough| {
        let stays = |route: &InboxRoute, siblings: &[InboxRoute], others: &[InboxRoute]| {
            let at_path = find_route_by_path(&route.path, siblings, others);
            at_path.is_some_and(|other| is_any_route_enough || other.shares_secret(route))
        };
        let may_have_moved = |from: &InboxRoute, to: &InboxRoute| {
            from.shares_secret(to) && !stays(from, stored, written) && !stays(to, written, stored)
        };
        let [from] = Vec::from_iter(stored.iter().filter(|from| may_have_moved(from, to)))[..] else { return None };
        (written.iter().filter(|to| may_have_moved(from, to)).count() == 1).then_some(from)
    })
}

/// Returns whether the written route `to` gets events of the stored route `from`: it has its path or its inbox, or a
/// merge or a split gives it some of its paths.
fn inherits_events(from: &InboxRoute, to: &InboxRoute, written: &[InboxRoute], stored: &[InboxRoute]) -> bool {
    let covers = |wide: &InboxRoute, narrow: &InboxRoute| match wide.path.eq_ignoring_spelling(&narrow.path) {
        true => wide.path.covers(&narrow.path),
        false => wide.path.covers_ignoring_spelling(&narrow.path),
    };
    let has_path = match find_route_by_path(&from.path, stored, written) {
        Some(with_path) => with_path.number == to.number,
        None => covers(to, from),
    };
    let is_split_off = find_route_by_path(&to.path, written, stored).is_none() && covers(from, to);
    has_path || is_split_off || to.spec.inbox == from.spec.inbox
}

/// Returns the only secret of `from` and that of `to`, if the write replaces one by the other. It doesn't if the new
/// secret may belong to another handler: it comes from another route, or the old secret or the old path goes to one.
fn implied_successor(
    from: &InboxRoute,
    to: &InboxRoute,
    written: &[InboxRoute],
    stored: &[InboxRoute],
) -> Option<(u32, u32)> {
    let (&[old], &[new]) = (&from.secrets.present[..], &to.secrets.present[..]) else { return None };
    let keeps_handlers = match find_route_by_path(&from.path, stored, written) {
        Some(with_path) => with_path.number == to.number,
        None => from.path.is_literal_or_has_same_wildcards(&to.path),
    };
    let gains_old = |other: &InboxRoute| {
        let had_it = |it: &InboxRoute| it.number != from.number && it.has_secret(old);
        other.has_secret(old) && !stored.iter().any(|it| had_it(it) && inherits_events(it, other, written, stored))
    };
    // Routes that share a secret may rotate it one by one.
    let owns_new = |other: &InboxRoute| other.has_secret(new) && other.secrets.subscriber_of(old) != Some(new);
    let is_same = (&from.spec.inbox, &from.spec.signed_by) == (&to.spec.inbox, &to.spec.signed_by);
    (is_same && keeps_handlers && !written.iter().any(gains_old) && !stored.iter().any(owns_new)).then_some((old, new))
}

/// Returns the removed secrets whose successors lead to a secret of `to`, each with that secret's index, and the most
/// recently removed first. A secret with conflicting successors is left out. Also returns those of them for which a step
/// on the way was only implied.
fn retired_secrets(to: &InboxRoute, written: &[InboxRoute], stored: &[InboxRoute]) -> (Vec<(u32, usize)>, Vec<u32>) {
    let (mut found, mut replaced) = (Vec::<(u32, usize)>::new(), Vec::new());
    for from in stored.iter().filter(|from| inherits_events(from, to, written, stored)) {
        let implied = implied_successor(from, to, written, stored);
        let history = SecretFingerprints {
            present: from.secrets.present.clone(),
            successors: implied.into_iter().chain(from.secrets.successors.iter().copied()).collect(),
            replaced: implied.map(|(old, _)| old).into_iter().chain(from.secrets.replaced.iter().copied()).collect(),
        };
        for &(secret, next) in history.successors.iter().filter(|(secret, _)| !to.has_secret(*secret)) {
            let index = history.successor_chain(next).find_map(|next| to.secrets.index_of(next));
            found.extend(index.map(|index| (secret, index)).filter(|pair| !found.contains(pair)));
            let mut steps = history.successor_chain(secret).take_while(|step| !to.has_secret(*step));
            replaced.extend(steps.any(|step| history.replaced.contains(&step)).then_some(secret));
        }
    }
    let is_certain = |(secret, _): &(u32, usize)| found.iter().filter(|(other, _)| other == secret).count() == 1;
    let retired = Vec::from_iter(found.iter().copied().filter(is_certain).take(RETIRED_SECRETS_MAX));
    let replaced = retired.iter().map(|(secret, _)| *secret).filter(|secret| replaced.contains(secret)).collect();
    (retired, replaced)
}
