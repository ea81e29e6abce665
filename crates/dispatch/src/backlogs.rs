//! Counts the events that wait in the inboxes of the shards that this node leads, for metrics and the console.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use onceward_core::{
    rows::RowsError,
    webhooks::{self, QualifiedInboxName},
};
use serde::{Deserialize, Serialize};
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep},
};

use crate::{
    attempt::DispatchContext,
    feed::{ShardFeed, read},
};

const COUNT_EVERY: Duration = Duration::from_secs(5);
/// The delay before the next count is at least this many times as long as the last count took.
const PAUSE_FACTOR: u32 = 50;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InboxBacklog {
    pub inbox: QualifiedInboxName,
    pub events: u64,
    /// The age of the oldest waiting event, in seconds, or 0 if there is none.
    pub oldest_s: u64,
}

/// Periodically counts the waiting events of each inbox. It holds only weak references, so it doesn't keep shards alive
/// and returns once the dispatchers are dropped.
pub(crate) async fn count_periodically(node: Weak<DispatchContext>, feeds: Vec<Weak<dyn ShardFeed>>) {
    let mut pause = COUNT_EVERY;
    loop {
        sleep(pause).await;
        let Some(node) = node.upgrade() else { return };
        let led: Vec<Arc<dyn ShardFeed>> =
            feeds.iter().filter_map(Weak::upgrade).filter(|feed| feed.is_leader()).collect();
        let began = Instant::now();
        // Errors are ignored: a replica that is being moved can't be read, and the next leader will do the counting.
        let counting =
            spawn_blocking(move || led.iter().flat_map(|feed| count_backlogs(&**feed).unwrap_or_default()).collect());
        let counted = counting.await.unwrap_or_default();
        *node.stats.backlogs.lock() = counted;
        pause = COUNT_EVERY.max(began.elapsed() * PAUSE_FACTOR);
    }
}

fn count_backlogs(feed: &dyn ShardFeed) -> Result<Vec<InboxBacklog>, RowsError> {
    let Some(now) = feed.now() else { return Ok(Vec::new()) };
    let count = |(inbox, endpoint)| {
        let (mut backlog, mut reached) = (InboxBacklog { inbox, events: 0, oldest_s: 0 }, None);
        loop {
            let page = read(feed, |rows| webhooks::waiting_events(rows, endpoint, &mut reached))?;
            let Some(oldest) = page.iter().min() else { return Ok(backlog) };
            backlog.events += page.len() as u64;
            backlog.oldest_s = backlog.oldest_s.max(now.since_us(oldest.0.created_at()) / 1_000_000);
        }
    };
    read(feed, webhooks::list_inboxes)?.into_iter().map(count).collect()
}
