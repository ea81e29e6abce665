//! What a write of a gate means for the events that wait: which secrets it rotates, and which it splits off.
//!
//! Only a write sees the routes before and after it. So it decides, and each route stores the result.

use std::collections::BTreeSet;

use onceward_core::{
    format::Capability,
    gates::{Pattern, ReceiveSpec, RouteSpec, bounds::RETIRED_MAX},
};

use super::{body::Reader, receive::Secrets};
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
                spec.succession.substitutes = edit.substitutes(own, &spec.succession.retired);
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
}

/// A stored route, and a written one that gets some or all of its events.
#[derive(Clone, Copy)]
struct Link<'r> {
    from: &'r Route,
    to: &'r Route,
    /// Whether `to` serves all handlers of `from`, so that a secret which it lacks was rotated.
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
                    false => has_inbox && is_new && with_path.is_none() && keeps_all && from.path.may_move_to(&to.path),
                };
                let is_heir = has_inbox || with_inbox.is_none() && from.spec.signed_by == to.spec.signed_by;
                links.push(Link { from, to, is_whole: serves_all && is_heir });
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

    /// Returns a route's [`Succession::substitutes`](onceward_core::gates::Succession::substitutes).
    fn substitutes(&self, route: &Route, retired: &[(u32, usize)]) -> Vec<(u32, Vec<u32>)> {
        let changes = Vec::from_iter(self.links_to(route).map(|link| self.change(link)));
        let before = || changes.iter().map(|change| &change.link.from.secrets);
        let known =
            before().flat_map(|it| it.present.iter().copied()).chain(before().flat_map(Fingerprints::remembered));
        let lost = known.filter(|secret| !route.has(*secret) && retired.iter().all(|(other, _)| other != secret));
        let entry = |secret: u32| {
            let sets = changes.iter().filter_map(|change| change.substitutes(secret));
            let all = sets.reduce(|all, more| &all | &more)?;
            let is_default = route.has(secret) && route.secrets.present.iter().all(|it| all.contains(it));
            (!is_default).then(|| (secret, if all.len() <= RETIRED_MAX { Vec::from_iter(all) } else { Vec::new() }))
        };
        let secrets = route.secrets.present.iter().copied().chain(unique(lost).into_iter().take(RETIRED_MAX));
        secrets.filter_map(entry).collect()
    }

    fn change(&self, link @ Link { from, to, .. }: Link<'r>) -> Change<'r> {
        let is_old = |secret| self.links_to(to).any(|link| link.from.has(secret));
        let old = to.secrets.present.iter().copied().filter(|secret| is_old(*secret));
        let explained = Vec::from_iter(old.flat_map(|secret| to.secrets.line(secret)));
        let added = to.secrets.present.iter().copied().filter(|secret| !explained.contains(secret)).collect();

        let mut given = Vec::new();
        for other in self.written.iter().filter(|other| link.is_whole && other.path != to.path) {
            let had = |secret| self.links_to(other).any(|link| link.from.path != from.path && link.from.has(secret));
            let secrets = from.secrets.present.iter().filter(|secret| other.has(**secret) && !had(**secret));
            given.extend(secrets.map(|secret| (*secret, other)));
        }
        Change { link, added, given }
    }
}

/// What happens to the secrets along a link.
struct Change<'r> {
    link: Link<'r>,
    /// The new secrets that are not successors of old ones.
    added: Vec<u32>,
    /// The secrets that a further route gets, each with that route.
    given: Vec<(u32, &'r Route)>,
}

impl Change<'_> {
    fn takers(&self, secret: u32) -> impl Iterator<Item = &Route> {
        self.given.iter().filter(move |(given, _)| *given == secret).map(|(_, route)| *route)
    }

    fn is_rotated(&self, secret: u32) -> bool {
        let Link { from, to, is_whole } = self.link;
        is_whole && from.has(secret) && !to.has(secret) && self.takers(secret).next().is_none()
    }

    /// Returns the secrets that may replace one after the write, or `None` if the link says nothing of it.
    fn substitutes(&self, secret: u32) -> Option<BTreeSet<u32>> {
        let Link { from, to, is_whole } = self.link;
        let with_successors = |secret: &u32| to.secrets.line(*secret);
        if to.has(secret) {
            let before = from.secrets.candidates(secret).filter(|_| from.has(secret))?;
            // A route that is given the secret shows which others belong to it.
            let belongs = |it: &&u32| to.has(**it) && self.takers(secret).all(|to| **it != secret && to.has(**it));
            return Some(before.iter().filter(belongs).chain(&self.added).flat_map(with_successors).collect());
        }
        let last = from.secrets.line(secret).last()?;
        let before = from.secrets.candidates(last)?;
        let is_split_off = match from.has(last) {
            true => !to.has(last) && !self.is_rotated(last),
            false => before.is_empty(),
        };
        if is_split_off {
            return Some(BTreeSet::new());
        }
        let is_over = |it: u32| self.is_rotated(it) || !to.has(it) && from.secrets.line(it).any(|next| to.has(next));
        let (kept, added) = (before.iter().filter(|it| !is_over(**it)), self.added.iter().filter(|_| is_whole));
        let after = BTreeSet::from_iter(kept.chain(added).flat_map(with_successors));
        // Merged routes may go on with the secret of one of them.
        let takes_any = after.is_empty() && !before.is_empty() && from.spec.inbox == to.spec.inbox;
        Some(if takes_any { to.secrets.present.iter().copied().collect() } else { after })
    }
}
