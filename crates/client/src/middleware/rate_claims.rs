//! Keeps two rate-limit layers from sharing a bucket by accident.
//!
//! The nodes know a bucket only by its rate and key. No name for a layer would be the same in all processes and
//! releases of an app, so only one layer of a client may have a given inline rate without a scope.

use std::{
    panic::Location,
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread::{self, ThreadId},
};

use super::policies::parse_rate;
use crate::{limits::is_inline_rate, lock};

/// A number of tokens, and their window in milliseconds.
type Rate = (u128, u128);

/// The inline rates of a client's layers that have no scope.
#[derive(Default)]
pub(crate) struct RateClaims {
    claims: Mutex<Vec<(Rate, Weak<LayerIdentity>)>>,
    /// Whether a layer has seen a request, so that the app's first set-up is over.
    is_serving: AtomicBool,
}

/// What a layer shares with its unchanged clones.
pub(super) struct LayerIdentity {
    pub created_at: &'static Location<'static>,
    thread: ThreadId,
    is_after_set_up: bool,
    has_claimed: AtomicBool,
}

impl LayerIdentity {
    /// Returns whether the code that built `earlier` has run again, as for another test, worker or request. A function
    /// that builds a layer for each route does that too, but on one thread and before any request.
    fn repeats(&self, earlier: &LayerIdentity) -> bool {
        self.created_at == earlier.created_at
            && (self.thread != earlier.thread || self.is_after_set_up || earlier.is_after_set_up)
    }
}

impl RateClaims {
    pub(super) fn new_identity(&self, created_at: &'static Location<'static>) -> Arc<LayerIdentity> {
        let (thread, is_after_set_up) = (thread::current().id(), self.is_serving.load(Relaxed));
        Arc::new(LayerIdentity { created_at, thread, is_after_set_up, has_claimed: AtomicBool::new(false) })
    }

    pub(super) fn record_request(&self) {
        if !self.is_serving.load(Relaxed) {
            self.is_serving.store(true, Relaxed);
        }
    }

    /// Claims the inline rates among `names` until the layer is dropped. Panics if another layer has one of them.
    pub(super) fn claim(&self, layer: &Arc<LayerIdentity>, names: &[&String]) {
        // A router may apply a layer again for each connection.
        if layer.has_claimed.load(Relaxed) {
            return;
        }
        let mut claims = lock(&self.claims);
        claims.retain(|(_, holder)| holder.strong_count() > 0);
        for (name, rate) in
            names.iter().filter(|name| is_inline_rate(name)).filter_map(|name| Some((name, parse_rate(name)?)))
        {
            let mut holders = claims.iter().filter(|claim| claim.0 == rate).filter_map(|claim| claim.1.upgrade());
            if let Some(other) = holders.find(|other| !Arc::ptr_eq(other, layer) && !layer.repeats(other)) {
                let remedy = how_to_scope(names);
                panic!(
                    "the limits at {} and {} both have the rate {name}, and would count each other's requests. For the \
                     second one, {remedy}. To share a bucket, apply unchanged clones of one layer in both places",
                    other.created_at, layer.created_at
                );
            }
            claims.push((rate, Arc::downgrade(layer)));
        }
        layer.has_claimed.store(true, Relaxed);
    }
}

/// Returns advice on how to give a scope to the inline rates among a layer's `names`.
pub(super) fn how_to_scope(names: &[&String]) -> &'static str {
    if names.iter().all(|name| is_inline_rate(name)) {
        "add a scope, like .scope(\"login\")"
    } else {
        // A scope on this layer would split a quota and its bill.
        "move the rate into a layer of its own with a scope, because a scope also changes the keys of stored policies"
    }
}
