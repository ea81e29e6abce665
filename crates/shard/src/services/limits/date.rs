//! Tells shards the date, by the wall clocks of a majority of their voters. A change of a quota or its first check in a term does that, and
//! the leader keeps it up from then on.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt, future::join_all, stream::FuturesUnordered};
use onceward_core::{
    cluster::{NodeId, ShardId},
    faults::{self, Fault},
    format::Capability,
    limits::{CopyPolicies, Meter, PolicyChange, SetDate, ShardDate},
};
use tokio::time::{Instant, sleep, timeout_at};

use crate::{
    actor::shard_actor::Shard,
    membership::formats,
    routing::{router::Router, wire},
    surroundings::{Surroundings, draw_nonce},
    zones,
};

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The date is set anew if it is this far from the clocks.
const OFF_MS_MAX: u64 = 100;
/// It is also set this often, which renews the offsets of the zones.
const AGE_US_MAX: u64 = 3_600_000_000;
/// Once a majority has answered, the others have this long. Without them, a clock that is behind would decide.
const GRACE: Duration = Duration::from_millis(100);

/// What the wall clocks of some nodes have at least reached.
struct Clocks(BTreeMap<NodeId, u64>);

impl Clocks {
    async fn read(surroundings: &Surroundings, nodes: BTreeSet<NodeId>, mut deadline: Instant) -> Clocks {
        let read = |node| async move {
            let wall_ms = match node == surroundings.me.node {
                true => surroundings.clock.wall_ms(),
                false => wire::probe(surroundings.links.as_ref(), node).await?.wall_ms,
            };
            Some((node, wall_ms, Instant::now()))
        };
        let (mut asked, mut answers) = (nodes.iter().copied().map(read).collect::<FuturesUnordered<_>>(), Vec::new());
        while let Ok(Some(answer)) = timeout_at(deadline, asked.next()).await {
            answers.extend(answer);
            if answers.len() > nodes.len() / 2 {
                deadline = deadline.min(Instant::now() + GRACE);
            }
        }
        let now = |(node, wall_ms, at): (NodeId, u64, Instant)| {
            (node, wall_ms.saturating_add(at.elapsed().as_millis() as u64))
        };
        Clocks(answers.into_iter().map(now).collect())
    }

    /// Returns the latest time that the clocks of a majority have reached.
    fn of_majority(&self, voters: &[NodeId]) -> Option<u64> {
        let mut readings: Vec<u64> = voters.iter().filter_map(|voter| self.0.get(voter).copied()).collect();
        readings.sort_unstable();
        let ahead = if faults::active(Fault::DateByOneClock) { 0 } else { voters.len() / 2 };
        readings.into_iter().nth_back(ahead)
    }
}

/// Gives a shard the date and a zone, and returns whether that has worked.
pub(super) async fn set(router: &Router, shard: ShardId, zone: &str, deadline: Instant) -> bool {
    set_with_zones(router, shard, &[zone.to_owned()], deadline).await
}

/// A shard notes the date at which it gets an edit of a quota. This sets it before, and returns whether the copy may follow.
pub(crate) async fn set_for_edits(router: &Router, shard: ShardId, copy: &CopyPolicies, deadline: Instant) -> bool {
    let zone = |change: &PolicyChange| match &change.policy.as_ref()?.spec.options.meter {
        Meter::Quota(calendar) => Some(calendar.time_zone.clone()),
        Meter::Rate | Meter::Slots => None,
    };
    let zones = Vec::from_iter(copy.changes.iter().filter_map(zone).collect::<BTreeSet<_>>());
    zones.is_empty()
        || !formats::of_cluster(router).has(Capability::DatedQuotas)
        || set_with_zones(router, shard, &zones, deadline).await
}

async fn set_with_zones(router: &Router, shard: ShardId, zones: &[String], deadline: Instant) -> bool {
    let voters = router.surroundings.layout().voters(shard);
    let clocks = Clocks::read(&router.surroundings, voters.iter().copied().collect(), deadline).await;
    let Some(wall_ms) = clocks.of_majority(&voters) else { return false };
    submit(router, shard, wall_ms, zones, deadline).await
}

async fn submit(router: &Router, shard: ShardId, wall_ms: u64, zones: &[String], deadline: Instant) -> bool {
    let zones = zones.iter().filter_map(|name| zones::offsets(name, wall_ms)).collect();
    let (nonce, retention_us) = (draw_nonce(&router.surroundings), router.surroundings.tuning.retention_us);
    router.submit(shard, SetDate { wall_ms, zones, nonce, retention_us }, deadline).await.applied().is_some()
}

/// Keeps the dates of the shards that this node leads. It sends nothing while none of them has a date.
pub(crate) async fn keep(router: Arc<Router>) {
    loop {
        sleep(LOOK_EVERY).await;
        let layout = router.surroundings.layout();
        let dated: Vec<_> = router.local_shards().filter(|shard| date_if_led(shard).is_some()).collect();
        let voters = dated.iter().flat_map(|shard| layout.voters(shard.id)).collect();
        let clocks = Clocks::read(&router.surroundings, voters, Instant::now() + LOOK_EVERY).await;
        join_all(dated.iter().map(|shard| correct(&router, shard, clocks.of_majority(&layout.voters(shard.id))))).await;
    }
}

fn date_if_led(shard: &Shard) -> Option<ShardDate> {
    shard.leads().ok()?;
    shard.group.read(|rows| ShardDate::of(rows)).ok()?
}

async fn correct(router: &Router, shard: &Shard, wall_ms: Option<u64>) -> Option<bool> {
    let (wall_ms, date, now) = (wall_ms?, date_if_led(shard)?, shard.clock_now()?);
    let is_right = date.expected_ms(now).abs_diff(wall_ms) <= OFF_MS_MAX && now.since_us(date.set_at) < AGE_US_MAX;
    if is_right && date.term == shard.group.leadership().borrow().term {
        return None;
    }
    let zones: Vec<String> = shard.group.read(ShardDate::zones).ok()?.into_iter().map(|zone| zone.name).collect();
    Some(submit(router, shard.id, wall_ms, &zones, Instant::now() + LOOK_EVERY).await)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_clock_neither_leads_the_date_nor_holds_it_back() {
        let date = |readings: &[u64]| {
            Clocks((1..).map(NodeId).zip(readings.iter().copied()).collect()).of_majority(&[1, 2, 3].map(NodeId))
        };
        assert_eq!([date(&[50, 51, 900]), date(&[1, 50, 51]), date(&[900, 50])], [Some(51), Some(50), Some(50)]);
        assert_eq!(date(&[900]), None);
    }
}
