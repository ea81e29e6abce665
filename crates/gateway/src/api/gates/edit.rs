//! Works out how an edit of a gate affects waiting webhook events: which secrets it rotates, and which it moves away to
//! another route or handler.
//!
//! Only the write sees the routes both before and after the edit. So it decides, and each route stores the result.

mod secret_changes;

use std::collections::BTreeMap;

use onceward_core::{
    format::Capability,
    gates::{GateSpec, PathPattern, ReceiveSpec, RouteSpec, SuccessorCandidates, bounds::RETIRED_SECRETS_MAX},
    sha256::Sha256,
};
use secret_changes::SecretChanges;

use super::{body::GateParser, receive::SecretContext};
use crate::proxy::receiving::{SecretFingerprints, inboxes::default_inbox_name};

impl GateParser<'_> {
    /// Fills in each written route's history of removed secrets, from the stored routes whose events it inherits.
    pub(super) fn inherit_secret_history(&self, routes: &mut [RouteSpec]) {
        let Some(stored) = self.secrets.stored else { return };
        let (stored, written) = (self.secrets.inbox_routes(&stored.routes), self.secrets.inbox_routes(routes));
        let written = link_routes(&stored, &written);
        for own in &written {
            let succession = &mut routes[own.route.number].receive.as_mut().expect("it receives").succession;
            succession.retired = own.retired_secrets(|from| &from.secrets.successors);
            succession.candidates = own.successor_candidates(&written, &succession.retired);
            let is_lost = |(secret, _): &(u32, usize)| succession.candidates.iter().any(|(lost, _)| lost == secret);
            succession
                .retired
                .extend(own.implied_successors(&written).into_iter().filter(is_lost).take(RETIRED_SECRETS_MAX));
        }
    }
}

/// Returns warnings about routes that gain or lose a secret without an entry in `successors` that links it to another.
pub(super) fn unlinked_secret_warnings(secrets: SecretContext<'_>, before: &GateSpec, after: &GateSpec) -> Vec<String> {
    let (stored, written) = (secrets.inbox_routes(&before.routes), secrets.inbox_routes(&after.routes));
    let warn = |to: &InboxRoute| {
        let from = find_route_by_path(&to.path, &written, &stored)?;
        let last = |secret: &u32| to.secrets.subscriber_of(*secret);
        let lacks_link = |of: &InboxRoute, other: &InboxRoute| {
            of.secrets.present.iter().any(|secret| other.secrets.present.iter().all(|it| last(it) != last(secret)))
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
    /// Returns the routes that receive webhooks. The list is empty while the cluster's format doesn't support
    /// successors.
    fn inbox_routes(self, routes: &[RouteSpec]) -> Vec<InboxRoute> {
        let key = self.masks.0.filter(|_| self.format.supports(Capability::SubscriberSecrets));
        let read = |(number, route): (usize, &RouteSpec)| {
            let spec = route.receive.as_deref()?;
            let secrets = SecretFingerprints::from_spec(spec, self.vault, key?)?;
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
    secrets: SecretFingerprints<'static>,
}

impl InboxRoute {
    fn has_secret(&self, secret: u32) -> bool {
        self.secrets.present.contains(&secret)
    }

    /// Returns a hash of the route's path and inbox.
    fn path_and_inbox_hash(&self) -> u64 {
        let hash = Sha256::hash_parts([self.spec.inbox.as_str(), self.path.as_str()].map(str::as_bytes));
        u64::from_be_bytes(*hash.first_chunk().expect("it has 32 bytes"))
    }

    fn has_default_inbox(&self) -> bool {
        self.spec.inbox.as_str() == default_inbox_name(self.path.as_str())
    }
}

/// A stored route, and a newly written route that inherits some or all of its events.
#[derive(Clone, Copy)]
struct RouteLink<'r> {
    from: &'r InboxRoute,
    to: &'r InboxRoute,
    /// Whether `to` keeps the inbox and all handlers of `from`. If so, a secret that `to` lacks was rotated rather than
    /// moved away.
    inherits_all: bool,
}

/// A route as newly written, with its links to the stored routes whose events it inherits.
struct EditedRoute<'r> {
    route: &'r InboxRoute,
    /// The links, by the index of the stored route.
    links: BTreeMap<usize, RouteLink<'r>>,
    /// The fingerprints of the route's new secrets that are not successors of old ones.
    added: Vec<u32>,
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

/// Finds, for each written route, the stored routes whose events it inherits.
fn link_routes<'r>(stored: &'r [InboxRoute], written: &'r [InboxRoute]) -> Vec<EditedRoute<'r>> {
    let covers = |wide: &InboxRoute, narrow: &InboxRoute| match wide.path.eq_ignoring_spelling(&narrow.path) {
        true => wide.path.covers(&narrow.path),
        false => wide.path.covers_ignoring_spelling(&narrow.path),
    };
    let new = Vec::from_iter(written.iter().map(|to| find_route_by_path(&to.path, written, stored).is_none()));
    let mut links = Vec::new();
    for from in stored {
        let with_path = find_route_by_path(&from.path, stored, written);
        let with_inbox = written.iter().find(|to| to.spec.inbox == from.spec.inbox);
        for (to, &is_new) in written.iter().zip(&new) {
            let [has_path, has_inbox] = [with_path, with_inbox].map(|it| it.is_some_and(|it| it.path == to.path));
            let is_merged = with_path.is_none() && covers(to, from);
            if !(has_path || has_inbox || is_merged || is_new && covers(from, to)) {
                continue;
            }
            // If one of several secrets is removed without a replacement, it may belong to a handler that stays at the
            // old path or gets a new route.
            let keeps_all = from.secrets.subscriber_count() <= to.secrets.subscriber_count();
            let adds_route = new.iter().filter(|is_new| **is_new).count() > usize::from(is_new);
            let serves_all = match has_path || is_new && is_merged {
                true => from.path == to.path || keeps_all || !adds_route,
                false => with_path.is_none() && keeps_all && from.path.is_literal_or_has_same_wildcards(&to.path),
            };
            // The default inbox name contains the names of the path's wildcards, so renaming a wildcard renames the
            // inbox.
            let is_renamed = has_path && with_inbox.is_none() && from.has_default_inbox() && to.has_default_inbox();
            links.push(RouteLink { from, to, inherits_all: serves_all && (has_inbox || is_renamed) });
        }
    }
    written.iter().map(|route| EditedRoute::new(route, &links)).collect()
}

impl<'r> EditedRoute<'r> {
    fn new(route: &'r InboxRoute, links: &[RouteLink<'r>]) -> EditedRoute<'r> {
        let own = links.iter().filter(|link| link.to.number == route.number);
        let links = BTreeMap::from_iter(own.map(|link| (link.from.number, *link)));
        let present = || route.secrets.present.iter().copied();
        let old = present().filter(|secret| links.values().any(|link| link.from.has_secret(*secret)));
        let with_successors = Vec::from_iter(old.flat_map(|secret| route.secrets.successor_chain(secret)));
        EditedRoute { route, links, added: present().filter(|secret| !with_successors.contains(secret)).collect() }
    }

    /// Returns the removed secrets whose successor is not named but implied, because the route's only secret was
    /// replaced.
    fn implied_successors(&self, all: &[EditedRoute<'r>]) -> Vec<(u32, usize)> {
        match Vec::from_iter(self.links.values().copied())[..] {
            [link @ RouteLink { from, .. }] if (SecretChanges { link, own: self, all }).replaces_only_secret() => {
                let earlier = from.secrets.implied.iter().chain(&from.secrets.successors).map(|(secret, _)| *secret);
                let previous = from.secrets.present.iter().copied().chain(earlier);
                previous.filter(|secret| !self.route.has_secret(*secret)).map(|secret| (secret, 0)).collect()
            }
            _ => self.retired_secrets(|from| &from.secrets.implied),
        }
    }

    /// Returns the removed secrets that lead to one of this route's secrets through the stored routes' successor
    /// `pairs`, each with that secret's index. A secret with conflicting successors is left out.
    fn retired_secrets(&self, pairs: fn(&InboxRoute) -> &[(u32, u32)]) -> Vec<(u32, usize)> {
        let (own, mut found) = (&self.route.secrets, Vec::<(u32, usize)>::new());
        for from in self.links.values().map(|link| link.from) {
            for &(secret, next) in pairs(from).iter().filter(|(secret, _)| !self.route.has_secret(*secret)) {
                let pair =
                    from.secrets.successor_chain(next).find_map(|next| own.index_of(next)).map(|next| (secret, next));
                found.extend(pair.filter(|pair| !found.contains(pair)));
            }
        }
        let is_certain = |(secret, _): &(u32, usize)| found.iter().filter(|(other, _)| other == secret).count() == 1;
        found.iter().copied().filter(is_certain).take(RETIRED_SECRETS_MAX).collect()
    }

    /// Computes the route's [`Succession::candidates`](onceward_core::gates::Succession::candidates): the secrets that
    /// may sign in place of one that is removed without a successor.
    fn successor_candidates(
        &self,
        all: &[EditedRoute<'r>],
        retired: &[(u32, usize)],
    ) -> Vec<(u32, SuccessorCandidates)> {
        let changes = Vec::from_iter(self.links.values().map(|link| SecretChanges { link: *link, own: self, all }));
        let present = &self.route.secrets.present;
        let restricted = present.iter().filter_map(|secret| {
            let list = changes
                .iter()
                .filter_map(|it| it.candidates_for_kept_secret(*secret))
                .reduce(SuccessorCandidates::merge)?;
            (list != SuccessorCandidates::Open(present.iter().copied().collect())).then_some((*secret, list))
        });

        // The removed secrets, to be sorted with the most recently removed first.
        let mut lost = BTreeMap::<u32, (usize, SuccessorCandidates)>::new();
        let is_lost = |secret: u32| !self.route.has_secret(secret) && retired.iter().all(|(other, _)| *other != secret);
        for change in &changes {
            for (age, secret) in change.link.from.secrets.known_secrets().enumerate().filter(|(_, it)| is_lost(*it)) {
                let Some(list) = change.candidates_for_removed_secret(secret) else { continue };
                let entry = match lost.remove(&secret) {
                    Some((other_age, other)) => (age.min(other_age), other.merge(list)),
                    None => (age, list),
                };
                lost.insert(secret, entry);
            }
        }
        let mut lost = Vec::from_iter(lost);
        lost.sort_by_key(|(_, (age, _))| *age);
        let bounded = |list: SuccessorCandidates| {
            if list.secrets().count() > RETIRED_SECRETS_MAX { SuccessorCandidates::SplitOff } else { list }
        };
        let (split_off, rotated): (Vec<_>, Vec<_>) =
            lost.into_iter().map(|(secret, (_, list))| (secret, bounded(list))).partition(|(_, list)| list.is_empty());
        restricted
            .chain([split_off, rotated].into_iter().flat_map(|it| it.into_iter().take(RETIRED_SECRETS_MAX)))
            .collect()
    }
}
