//! What a write of a gate means for the events that wait: which secrets it rotates, and which it splits off.
//!
//! Only a write sees the routes before and after it. So it decides, and each route stores the result.

use std::collections::BTreeSet;

use onceward_core::{
    format::Capability,
    gates::{Candidates, Pattern, ReceiveSpec, RouteSpec, bounds::RETIRED_MAX},
};

use super::{
    body::Reader,
    receive::{Secrets, inbox_of},
};
use crate::gates::receiving::{Fingerprints, unique};

impl Reader<'_> {
    /// Gives each route what it remembers of the secrets of the stored routes that it comes from.
    pub(super) fn remember_secrets(&self, routes: &mut [RouteSpec]) {
        let Secrets { vault, stored, masks, format } = self.secrets;
        let Some((stored, key)) = stored.zip(masks.0).filter(|_| format.has(Capability::SubscriberSecrets)) else {
            return;
        };
        let receiving = |routes: &[RouteSpec]| -> Vec<Route> {
            let read = |route: &RouteSpec| {
                let spec = route.receive.as_deref()?;
                let secrets = Fingerprints::of(spec, vault, key)?;
                Some(Route { path: route.path.clone(), spec: spec.clone(), secrets })
            };
            routes.iter().filter_map(read).collect()
        };
        let (stored, written) = (receiving(&stored.routes), receiving(routes));
        let edit = Edit::between(&stored, &written);
        for route in routes {
            if let Some((own, spec)) = written.iter().find(|own| own.path == route.path).zip(route.receive.as_mut()) {
                spec.succession.retired = edit.retired(own);
                spec.succession.candidates = edit.candidates(own, &spec.succession.retired);
            }
        }
    }
}

/// A route that receives. No two of a gate have the same path.
struct Route {
    path: Pattern,
    spec: ReceiveSpec,
    secrets: Fingerprints,
}

impl Route {
    fn has(&self, secret: u32) -> bool {
        self.secrets.present.contains(&secret)
    }

    fn has_default_inbox(&self) -> bool {
        self.spec.inbox.as_str() == inbox_of(self.path.as_str())
    }
}

/// A stored route, and a written one that gets some or all of its events.
#[derive(Clone, Copy)]
struct Link<'r> {
    from: &'r Route,
    to: &'r Route,
    /// Whether `to` has the inbox and all handlers of `from`, so that a secret which it lacks was rotated.
    is_whole: bool,
}

struct Edit<'r> {
    written: &'r [Route],
    links: Vec<Link<'r>>,
}

/// Returns the route of `others` that has this path. Another spelling counts unless a gate has both.
fn counterpart<'r>(path: &Pattern, siblings: &[Route], others: &'r [Route]) -> Option<&'r Route> {
    let is_spelling = |route: &&Route| route.path.is_spelling_of(path);
    let is_unique = [siblings, others].iter().all(|routes| routes.iter().filter(is_spelling).count() == 1);
    others.iter().find(|other| other.path == *path || is_unique && is_spelling(other))
}

impl<'r> Edit<'r> {
    fn between(stored: &'r [Route], written: &'r [Route]) -> Edit<'r> {
        let covers = |wide: &Route, narrow: &Route| match wide.path.is_spelling_of(&narrow.path) {
            true => wide.path.covers(&narrow.path),
            false => wide.path.covers_a_spelling_of(&narrow.path),
        };
        let new = Vec::from_iter(written.iter().map(|to| counterpart(&to.path, written, stored).is_none()));
        let mut links = Vec::new();
        for from in stored {
            let with_path = counterpart(&from.path, stored, written);
            let with_inbox = written.iter().find(|to| to.spec.inbox == from.spec.inbox);
            for (to, &is_new) in written.iter().zip(&new) {
                let [has_path, has_inbox] = [with_path, with_inbox].map(|it| it.is_some_and(|it| it.path == to.path));
                let is_merged = with_path.is_none() && covers(to, from);
                if !(has_path || has_inbox || is_merged || is_new && covers(from, to)) {
                    continue;
                }
                // One of several secrets that goes without a replacement may be that of a handler which stays behind,
                // or which gets a new route.
                let keeps_all = from.secrets.subscribers() <= to.secrets.subscribers();
                let adds_route = new.iter().filter(|is_new| **is_new).count() > usize::from(is_new);
                let serves_all = match has_path || is_new && is_merged {
                    true => from.path == to.path || keeps_all || !adds_route,
                    false => with_path.is_none() && keeps_all && from.path.may_move_to(&to.path),
                };
                // A wildcard's name is a part of the default inbox's.
                let is_renamed = has_path && with_inbox.is_none() && from.has_default_inbox() && to.has_default_inbox();
                links.push(Link { from, to, is_whole: serves_all && (has_inbox || is_renamed) });
            }
        }
        Edit { written, links }
    }

    fn links_to(&self, route: &Route) -> impl Iterator<Item = Link<'r>> {
        self.links.iter().copied().filter(|link| link.to.path == route.path)
    }

    /// Returns the secrets that a route lacks, and that led to one of its own. A secret that had different successors
    /// has none.
    fn retired(&self, route: &Route) -> Vec<(u32, usize)> {
        let (own, mut found) = (&route.secrets, Vec::<(u32, usize)>::new());
        for before in self.links_to(route).map(|link| &link.from.secrets) {
            for &(secret, _) in before.successors.iter().filter(|(secret, _)| !route.has(*secret)) {
                let pair = before.line(secret).find_map(|next| own.number_of(next)).map(|next| (secret, next));
                found.extend(pair.filter(|pair| !found.contains(pair)));
            }
        }
        let is_certain = |(secret, _): &(u32, usize)| found.iter().filter(|(other, _)| other == secret).count() == 1;
        found.iter().copied().filter(is_certain).take(RETIRED_MAX).collect()
    }

    /// Returns a route's [`Succession::candidates`](onceward_core::gates::Succession::candidates).
    fn candidates(&self, route: &Route, retired: &[(u32, usize)]) -> Vec<(u32, Candidates)> {
        let changes = Vec::from_iter(self.links_to(route).map(|link| self.change(link)));
        let before = || changes.iter().map(|change| &change.link.from.secrets);
        let known =
            before().flat_map(|it| it.present.iter().copied()).chain(before().flat_map(Fingerprints::remembered));
        let lost = known.filter(|secret| !route.has(*secret) && retired.iter().all(|(other, _)| other != secret));
        let entry = |secret: u32| {
            let along = if route.has(secret) { Change::candidates_of_kept } else { Change::candidates_of_lost };
            let all = changes.iter().filter_map(|change| along(change, secret)).reduce(Candidates::merge)?;
            Some((secret, if all.secrets().count() <= RETIRED_MAX { all } else { Candidates::InDoubt }))
        };
        let present = &route.secrets.present;
        let kept = present.iter().copied().filter_map(entry);
        let restricted = kept.filter(|(_, list)| *list != Candidates::Open(present.iter().copied().collect()));
        let (split_off, rotated): (Vec<_>, Vec<_>) =
            unique(lost).into_iter().filter_map(entry).partition(|(_, list)| list.is_empty());
        restricted.chain([split_off, rotated].into_iter().flat_map(|it| it.into_iter().take(RETIRED_MAX))).collect()
    }

    /// Returns the new secrets of a route that are not successors of old ones.
    fn added(&self, route: &Route) -> Vec<u32> {
        let present = || route.secrets.present.iter().copied();
        let old = present().filter(|secret| self.links_to(route).any(|link| link.from.has(*secret)));
        let with_successors = Vec::from_iter(old.flat_map(|secret| route.secrets.line(secret)));
        present().filter(|secret| !with_successors.contains(secret)).collect()
    }

    fn change(&self, link @ Link { from, to, .. }: Link<'r>) -> Change<'r> {
        let mut change = Change {
            link,
            added: self.added(to),
            divides: !link.is_whole,
            added_to_parts: Vec::new(),
            given: Vec::new(),
        };
        for other in self.written.iter().filter(|other| other.path != to.path) {
            let had = |secret| self.links_to(other).any(|link| link.from.path != from.path && link.from.has(secret));
            let secrets = from.secrets.present.iter().filter(|secret| other.has(**secret) && !had(**secret));
            change.given.extend(secrets.map(|secret| (*secret, other)));
            if self.links_to(other).any(|link| link.from.path == from.path) {
                change.divides = true;
                change.added_to_parts.extend(self.added(other));
            }
        }
        change
    }
}

/// What happens to the secrets along a link.
struct Change<'r> {
    link: Link<'r>,
    added: Vec<u32>,
    /// Whether the written route may have only some of the handlers.
    divides: bool,
    /// The new secrets of the routes that take some of the paths.
    added_to_parts: Vec<u32>,
    /// The secrets that a further route gets, each with that route.
    given: Vec<(u32, &'r Route)>,
}

impl Change<'_> {
    fn takers(&self, secret: u32) -> impl Iterator<Item = &Route> {
        self.given.iter().filter(move |(given, _)| *given == secret).map(|(_, route)| *route)
    }

    /// Returns whether the write removes a secret of the stored route, and it may be another handler's.
    fn splits_off(&self, secret: u32) -> bool {
        let Link { from, to, is_whole } = self.link;
        let has_no_candidate = self.added.is_empty() && from.secrets.candidates(secret).is_some_and(|it| it.is_empty());
        !from.secrets.line(secret).any(|it| to.has(it))
            && (!is_whole || has_no_candidate || self.takers(secret).next().is_some())
    }

    /// Returns these candidates, the added secrets, and the successors of both.
    fn with_added(&self, candidates: impl Iterator<Item = u32>) -> BTreeSet<u32> {
        candidates.chain(self.added.iter().copied()).flat_map(|secret| self.link.to.secrets.line(secret)).collect()
    }

    /// Returns `None` if the stored route has neither the secret nor a predecessor of it.
    fn candidates_of_kept(&self, secret: u32) -> Option<Candidates> {
        let Link { from, to, is_whole } = self.link;
        let leads_to_it = |it: &u32| to.secrets.line(*it).any(|next| next == secret);
        let known = if from.has(secret) { secret } else { from.secrets.present.iter().copied().find(leads_to_it)? };
        // A route that is given the secret shows which others are of the same subscriber.
        let goes_with_it = |other| !is_whole || self.takers(secret).all(|taker| other != secret && taker.has(other));
        let before = from.secrets.candidates(known)?;
        Some(Candidates::Open(self.with_added(before.secrets().filter(|it| to.has(*it) && goes_with_it(*it)))))
    }

    /// Returns `None` if the stored route doesn't know the secret.
    fn candidates_of_lost(&self, secret: u32) -> Option<Candidates> {
        let Link { from, to, .. } = self.link;
        let last = from.secrets.line(secret).last()?;
        let before = match from.secrets.candidates(last)? {
            _ if to.has(last) => return Some(Candidates::Open([last].into())),
            Candidates::Open(before) => before,
            settled => return Some(settled),
        };
        let is_removed_now = from.has(last);
        if is_removed_now && self.splits_off(last) {
            let is_taken = before.is_empty() || self.takers(last).next().is_some();
            return Some(if is_taken { Candidates::SplitOff } else { Candidates::InDoubt });
        }
        // A candidate that has left stays in the list, so that an older secret doesn't take its place.
        let has_left = |it: &u32| !to.has(*it) && (!from.has(*it) || self.splits_off(*it));
        if self.divides && !is_removed_now && before.iter().any(has_left) {
            return Some(Candidates::Closed(before));
        }
        let mut after = self.with_added(before.iter().copied().filter(|it| to.has(*it) || has_left(it)));
        if is_removed_now || before.iter().any(|it| !to.has(*it)) {
            after.extend(&self.added_to_parts);
        }
        // Merged routes may go on with the secret of one of them.
        if after.is_empty() {
            after.extend(&to.secrets.present);
        }
        Some(if self.divides && after.iter().any(has_left) {
            Candidates::Closed(after)
        } else {
            Candidates::Open(after)
        })
    }
}
