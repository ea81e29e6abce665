//! Keeps two rate-limit layers from sharing a bucket by accident.
//!
//! The nodes know a bucket only by its rate and key. No name for a layer would be the same in all processes and
//! releases of an app, so only one layer for the same nodes may have a given inline rate without a scope. Layers with
//! `resets` have buckets apart from the others, so there may be one of each kind.

use std::{
    panic::Location,
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread::{self, ThreadId},
};

use tokio::task;

use super::policies::parse_rate;
use crate::{Onceward, limits::is_inline_rate, lock, transport::Transport};

/// The inline rates of the layers that have no scope. All clients with the same nodes share them.
pub(crate) struct RateClaims {
    nodes: Vec<String>,
    claims: Mutex<Vec<(Buckets, Weak<LayerIdentity>)>>,
    /// Whether a layer has seen a request, so that the app's first set-up is over.
    is_serving: AtomicBool,
}

/// The buckets of one inline rate.
#[derive(PartialEq)]
struct Buckets {
    /// A number of tokens, and their window in milliseconds.
    rate: (u128, u128),
    has_resets: bool,
}

/// What a layer shares with its unchanged clones.
pub(super) struct LayerIdentity {
    pub created_at: &'static Location<'static>,
    creator: Creator,
    client: Weak<Transport>,
    is_after_set_up: bool,
    has_claimed: AtomicBool,
}

/// The task that has built a layer, which may move to another thread at each `await`, or the thread outside of a task.
#[derive(Clone, Copy, PartialEq)]
enum Creator {
    Task(task::Id),
    Thread(ThreadId),
}

impl LayerIdentity {
    pub(super) fn new(onceward: &Onceward, created_at: &'static Location<'static>) -> Arc<LayerIdentity> {
        Arc::new(LayerIdentity {
            created_at,
            creator: task::try_id().map_or_else(|| Creator::Thread(thread::current().id()), Creator::Task),
            client: Arc::downgrade(&onceward.transport),
            is_after_set_up: onceward.rate_claims.is_serving.load(Relaxed),
            has_claimed: AtomicBool::new(false),
        })
    }

    /// Returns whether the code that built `earlier` has run again, as for another test, worker or request. A function
    /// that builds a layer for each route does that too, but in one task and before any request.
    fn repeats(&self, earlier: &LayerIdentity) -> bool {
        self.created_at == earlier.created_at
            && (self.creator != earlier.creator || self.is_after_set_up || earlier.is_after_set_up)
    }

    /// Returns whether each layer has a thread and a client of its own, as those of two tests have.
    fn is_of_another_app(&self, earlier: &LayerIdentity) -> bool {
        matches!((self.creator, earlier.creator), (Creator::Thread(own), Creator::Thread(other)) if own != other)
            && !self.client.ptr_eq(&earlier.client)
    }
}

impl RateClaims {
    pub(crate) fn of_cluster(mut nodes: Vec<&str>) -> Arc<RateClaims> {
        static CLUSTERS: Mutex<Vec<Weak<RateClaims>>> = Mutex::new(Vec::new());
        nodes.sort_unstable();
        let mut clusters = lock(&CLUSTERS);
        clusters.retain(|claims| claims.strong_count() > 0);
        if let Some(claims) = clusters.iter().filter_map(Weak::upgrade).find(|claims| claims.nodes == nodes) {
            return claims;
        }
        let nodes = nodes.into_iter().map(str::to_owned).collect();
        let claims = Arc::new(RateClaims { nodes, claims: Mutex::default(), is_serving: AtomicBool::new(false) });
        clusters.push(Arc::downgrade(&claims));
        claims
    }

    pub(super) fn record_request(&self) {
        if !self.is_serving.load(Relaxed) {
            self.is_serving.store(true, Relaxed);
        }
    }

    /// Claims the inline rates among `names` until the layer is dropped. Panics if another layer has one of them.
    pub(super) fn claim(&self, layer: &Arc<LayerIdentity>, names: &[&String], has_resets: bool) {
        // A router may apply a layer again for each connection.
        if layer.has_claimed.load(Relaxed) {
            return;
        }
        let mut claims = lock(&self.claims);
        claims.retain(|(_, holder)| holder.strong_count() > 0);
        for (name, rate) in
            names.iter().filter(|name| is_inline_rate(name)).filter_map(|name| Some((name, parse_rate(name)?)))
        {
            let buckets = Buckets { rate, has_resets };
            let mut holders = claims.iter().filter(|claim| claim.0 == buckets).filter_map(|claim| claim.1.upgrade());
            if let Some(other) = holders
                .find(|other| !Arc::ptr_eq(other, layer) && !layer.repeats(other) && !layer.is_of_another_app(other))
            {
                panic!(
                    "the limits at {} and {} both have the rate {name}, and would count each other's requests: give \
                     one of them a scope, like .scope(\"login\"). To share a bucket, give both the same scope, or \
                     apply unchanged clones of one layer",
                    other.created_at, layer.created_at
                );
            }
            claims.push((buckets, Arc::downgrade(layer)));
        }
        layer.has_claimed.store(true, Relaxed);
    }
}
