//! Classifies what a gate edit does to each webhook secret, between a stored route and a written route that inherits
//! its events.

use std::collections::BTreeSet;

use onceward_core::gates::SuccessorCandidates;

use super::{EditedRoute, InboxRoute, RouteLink};

pub(super) struct SecretChanges<'r> {
    pub link: RouteLink<'r>,
    pub own: &'r EditedRoute<'r>,
    pub all: &'r [EditedRoute<'r>],
}

impl SecretChanges<'_> {
    fn other_routes(&self) -> impl Iterator<Item = &EditedRoute<'_>> {
        self.all.iter().filter(|other| other.route.number != self.link.to.number)
    }

    /// Returns the other written routes that inherit some of the stored route's events.
    fn other_inheriting_routes(&self) -> impl Iterator<Item = &EditedRoute<'_>> {
        self.other_routes().filter(|other| other.links.contains_key(&self.link.from.number))
    }

    /// Returns the other written routes that newly get this secret in the edit.
    fn routes_gaining_secret(&self, secret: u32) -> impl Iterator<Item = &InboxRoute> {
        let had_it = move |link: &RouteLink| link.from.number != self.link.from.number && link.from.has_secret(secret);
        self.other_routes()
            .filter(move |it| it.route.has_secret(secret) && !it.links.values().any(had_it))
            .map(|it| it.route)
    }

    /// Returns whether the edit removes a secret of the stored route in a way that is not a rotation, because the
    /// secret may belong to another handler.
    fn is_removed_without_rotation(&self, secret: u32) -> bool {
        let RouteLink { from, to, inherits_all: is_whole } = self.link;
        let has_no_candidate =
            self.own.added.is_empty() && from.secrets.candidates(secret).is_some_and(|it| it.is_empty());
        !from.secrets.successor_chain(secret).any(|it| to.has_secret(it))
            && (!is_whole || has_no_candidate || self.routes_gaining_secret(secret).next().is_some())
    }

    /// Returns whether the edit only replaces a route's single secret, and the route keeps its path, inbox, provider
    /// and all its events.
    pub(super) fn replaces_only_secret(&self) -> bool {
        let RouteLink { from, to, .. } = self.link;
        let ([old], [new]) = (&from.secrets.present[..], &to.secrets.present[..]) else { return false };
        let is_same =
            (&from.path, &from.spec.inbox, &from.spec.signed_by) == (&to.path, &to.spec.inbox, &to.spec.signed_by);
        is_same
            && old != new
            && self.other_inheriting_routes().next().is_none()
            && !self.is_removed_without_rotation(*old)
    }

    /// Returns `candidates` together with the route's added secrets, and the successors of both.
    fn with_added_secrets(&self, candidates: impl Iterator<Item = u32>) -> BTreeSet<u32> {
        candidates
            .chain(self.own.added.iter().copied())
            .flat_map(|secret| self.link.to.secrets.successor_chain(secret))
            .collect()
    }

    /// Returns the secrets that may later replace one that the route still has. Returns `None` if the stored route has
    /// neither that secret nor a predecessor of it.
    pub(super) fn candidates_for_kept_secret(&self, secret: u32) -> Option<SuccessorCandidates> {
        let RouteLink { from, to, inherits_all: is_whole } = self.link;
        let leads_to_it = |it: &u32| to.secrets.successor_chain(*it).any(|next| next == secret);
        let known =
            if from.has_secret(secret) { secret } else { from.secrets.present.iter().copied().find(leads_to_it)? };
        // If another route is given the secret, only those that it gets too belong to the same subscriber.
        let goes_with_it = |other| {
            !is_whole || self.routes_gaining_secret(known).all(|taker| other != known && taker.has_secret(other))
        };
        let before = from.secrets.candidates(known)?;
        Some(SuccessorCandidates::Open(
            self.with_added_secrets(before.secrets().filter(|it| to.has_secret(*it) && goes_with_it(*it))),
        ))
    }

    /// Returns the secrets that may sign in place of one that the route no longer has. Returns `None` if the stored
    /// route doesn't know that secret.
    pub(super) fn candidates_for_removed_secret(&self, secret: u32) -> Option<SuccessorCandidates> {
        let RouteLink { from, to, inherits_all: is_whole } = self.link;
        let last = from.secrets.successor_chain(secret).last()?;
        let is_taken = || self.routes_gaining_secret(last).next().is_some();
        let before = match from.secrets.candidates(last)? {
            _ if to.has_secret(last) => return Some(SuccessorCandidates::Open([last].into())),
            SuccessorCandidates::Open(before) => before,
            SuccessorCandidates::InDoubt(_) if is_taken() => return Some(SuccessorCandidates::SplitOff),
            SuccessorCandidates::InDoubt(hash) if hash == to.path_and_inbox_hash() => {
                return Some(SuccessorCandidates::Open(to.secrets.present.iter().copied().collect()));
            }
            settled => return Some(settled),
        };
        let is_removed_now = from.has_secret(last);
        if is_removed_now && self.is_removed_without_rotation(last) {
            return Some(if before.is_empty() || is_taken() {
                SuccessorCandidates::SplitOff
            } else {
                SuccessorCandidates::InDoubt(from.path_and_inbox_hash())
            });
        }
        // A candidate that has moved away stays in the list, so that an older secret isn't used in its place.
        let has_left =
            |it: &u32| !to.has_secret(*it) && (!from.has_secret(*it) || self.is_removed_without_rotation(*it));
        let divides = !is_whole || self.other_inheriting_routes().next().is_some();
        // If a candidate is being rotated, the added secrets replace that candidate, which has its own entry.
        let rotates_one = before.iter().any(|it| !to.has_secret(*it) && !has_left(it));
        if (divides || rotates_one) && !is_removed_now && before.iter().any(has_left) {
            return Some(SuccessorCandidates::Closed(before));
        }
        let mut after = self.with_added_secrets(before.iter().copied().filter(|it| to.has_secret(*it) || has_left(it)));
        if is_removed_now || before.iter().any(|it| !to.has_secret(*it)) {
            after.extend(self.other_inheriting_routes().flat_map(|part| &part.added));
        }
        // After routes are merged, the secret of one of them may serve all.
        if after.is_empty() {
            after.extend(&to.secrets.present);
        }
        Some(if divides && after.iter().any(has_left) {
            SuccessorCandidates::Closed(after)
        } else {
            SuccessorCandidates::Open(after)
        })
    }
}
