//! Gives shards the calendar date, which quotas need for their days, weeks and months.
//!
//! A shard's own clock only measures durations, so the date comes through the log. It is the time that a majority of
//! the shard's voters have reached on their wall clocks, so one wrong clock can't move it. It is set when a quota is
//! changed, or first checked in a Raft term, and the leader then keeps it current. If the wall clocks leap far ahead or
//! fall behind it, an operator has to confirm the new date.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt, future::join_all, stream::FuturesUnordered};
use onceward_core::{
    cluster::{NodeId, ShardId},
    faults::{self, Fault},
    limits::{CopyPolicies, PolicyChange, SetDate, ShardDate},
};
use tokio::time::{Instant, sleep, timeout_at};
use tracing::{info, warn};

use crate::{
    actor::shard_actor::Shard,
    context::{MemberContext, random_nonce},
    problems::WrongDate,
    protocol::{
        outcome::{NotApplied, ServiceError},
        wire,
    },
    routing::router::Router,
    services::policies,
    time_zones,
};

const POLL_EVERY: Duration = Duration::from_secs(1);
/// The leader corrects a shard's date when it differs from the wall clocks by more than this.
const DRIFT_MS_MAX: u64 = 100;
/// The leader logs a shard's date whenever it reaches a multiple of this, as each time zone's midnight is. So a day ends
/// in the log of an idle shard too. That also refreshes the UTC offsets of its time zones.
const LOG_EVERY_MS: u64 = 900_000;
/// How far the date that an operator confirms may be from the wall clocks. It is read as noon in UTC, and they may mean
/// that day in any time zone.
const CONFIRMED_OFF_MS_MAX: u64 = 26 * 3_600_000;
/// After a majority has reported its wall clocks, the wait for the remaining nodes. Without their readings, the slowest
/// clock of that majority would set the date.
const GRACE: Duration = Duration::from_millis(100);

/// The wall clocks of some nodes, in milliseconds. Each is a lower bound, because its reply took time to arrive.
struct WallClocks(BTreeMap<NodeId, u64>);

impl WallClocks {
    async fn read(context: &MemberContext, nodes: BTreeSet<NodeId>, mut deadline: Instant) -> WallClocks {
        let read = |node| async move {
            let wall_ms = match node == context.me.node {
                true => context.clock.wall_ms(),
                false => wire::probe(context.links.as_ref(), node).await?.wall_ms,
            };
            Some((node, wall_ms, Instant::now()))
        };
        let (mut requests, mut readings) =
            (nodes.iter().copied().map(read).collect::<FuturesUnordered<_>>(), Vec::new());
        while let Ok(Some(answer)) = timeout_at(deadline, requests.next()).await {
            readings.extend(answer);
            if readings.len() > nodes.len() / 2 {
                deadline = deadline.min(Instant::now() + GRACE);
            }
        }
        let now = |(node, wall_ms, at): (NodeId, u64, Instant)| {
            (node, wall_ms.saturating_add(at.elapsed().as_millis() as u64))
        };
        WallClocks(readings.into_iter().map(now).collect())
    }

    /// Returns the latest time that a majority of the voters' wall clocks have reached, which is their median if all
    /// replied. Returns `None` without a majority of readings.
    fn majority_time(&self, voters: &[NodeId]) -> Option<u64> {
        let mut readings: Vec<u64> = voters.iter().filter_map(|voter| self.0.get(voter).copied()).collect();
        readings.sort_unstable();
        let ahead = if faults::active(Fault::DateByOneClock) { 0 } else { voters.len() / 2 };
        readings.into_iter().nth_back(ahead)
    }
}

/// Logs the current date and a time zone's offsets on a shard. Returns whether that was applied.
pub(super) async fn set_shard_date(router: &Router, shard: ShardId, zone: &str, deadline: Instant) -> bool {
    set_with_zones(router, shard, &[zone.to_owned()], deadline).await
}

/// Tells a shard the current calendar date before it receives changed quota policies, because it must know in which
/// period each change takes effect. Returns false if that has failed, and the changes must wait.
pub(crate) async fn set_before_policy_change(
    router: &Router,
    shard: ShardId,
    copy: &CopyPolicies,
    deadline: Instant,
) -> bool {
    let zone = |change: &PolicyChange| Some(change.policy.as_ref()?.spec.kind.calendar()?.time_zone.clone());
    let zones = Vec::from_iter(copy.changes.iter().filter_map(zone).collect::<BTreeSet<_>>());
    zones.is_empty() || set_with_zones(router, shard, &zones, deadline).await
}

async fn set_with_zones(router: &Router, shard: ShardId, zones: &[String], deadline: Instant) -> bool {
    let voters = router.context.layout().voters(shard);
    let clocks = WallClocks::read(&router.context, voters.iter().copied().collect(), deadline).await;
    let Some(wall_ms) = clocks.majority_time(&voters) else { return false };
    submit_set_date(router, shard, set_date_command(router, wall_ms, zones), deadline).await
}

fn set_date_command(router: &Router, wall_ms: u64, zones: &[String]) -> SetDate {
    let zones = zones.iter().filter_map(|name| time_zones::utc_offsets_around(name, wall_ms)).collect();
    let (nonce, retention_us) = (random_nonce(&router.context), router.context.tuning.retention_us);
    SetDate { wall_ms, zones, nonce, retention_us, is_ordered: false }
}

async fn submit_set_date(router: &Router, shard: ShardId, setting: SetDate, deadline: Instant) -> bool {
    router.submit(shard, setting, deadline).await.into_reply().is_some()
}

/// Sets the date of all data shards from the wall clocks, however large the jump, after an operator has confirmed that
/// today is `confirmed_ms`. Returns the clocks' time. If that is more than [`CONFIRMED_OFF_MS_MAX`] from
/// `confirmed_ms`, nothing is changed, and the time is returned as the inner `Err`.
pub(crate) async fn set_operator_confirmed_date(
    router: &Router,
    confirmed_ms: u64,
    deadline: Instant,
) -> Result<Result<u64, u64>, ServiceError> {
    let (context, layout) = (&router.context, router.context.layout());
    let policies = policies::list(router, deadline).await?;
    let zones = policies.iter().filter_map(|policy| Some(policy.spec.kind.calendar()?.time_zone.clone()));
    let zones = Vec::from_iter(zones.collect::<BTreeSet<_>>());
    let clocks = WallClocks::read(context, layout.nodes.keys().copied().collect(), deadline).await;
    let shards = context.manifest.shards().filter(|shard| !shard.is_system());
    let dates: Option<Vec<_>> =
        shards.map(|shard| Some((shard, clocks.majority_time(&layout.voters(shard))?))).collect();
    let dates = dates.ok_or(NotApplied::NoQuorum)?;
    let furthest_ms = dates.iter().map(|(_, wall_ms)| *wall_ms).max_by_key(|wall_ms| wall_ms.abs_diff(confirmed_ms));
    let furthest_ms = furthest_ms.expect("a cluster has data shards");
    if furthest_ms.abs_diff(confirmed_ms) > CONFIRMED_OFF_MS_MAX {
        return Ok(Err(furthest_ms));
    }
    let ordered = |wall_ms| SetDate { is_ordered: true, ..set_date_command(router, wall_ms, &zones) };
    let done =
        join_all(dates.into_iter().map(|(shard, wall_ms)| submit_set_date(router, shard, ordered(wall_ms), deadline)));
    if done.await.contains(&false) { Err(ServiceError::Unknown) } else { Ok(Ok(furthest_ms)) }
}

/// Runs forever. It keeps the dates of the shards that this node leads in step with the wall clocks, and warns if any
/// local replica's date looks wrong. It sends nothing while no local replica has a date.
pub(crate) async fn keep_in_sync(router: Arc<Router>) {
    loop {
        sleep(POLL_EVERY).await;
        let layout = router.context.layout();
        let dated: Vec<_> = router.local_shards().filter(|shard| date_of(shard).is_some()).collect();
        let voters = dated.iter().flat_map(|shard| layout.voters(shard.id)).collect();
        let clocks = WallClocks::read(&router.context, voters, Instant::now() + POLL_EVERY).await;
        let wall_ms = |shard: &Shard| clocks.majority_time(&layout.voters(shard.id));
        let wrong = dated.iter().find_map(|shard| detect_wrong_date(shard, wall_ms(shard)?));
        match (std::mem::replace(&mut *router.context.stats.wrong_date.lock(), wrong), wrong) {
            (None, Some(wrong)) => warn!("{wrong}"),
            (Some(_), None) => info!("the date of quotas is no longer known to be wrong"),
            _ => {}
        }
        join_all(dated.iter().map(|shard| correct_date_if_needed(&router, shard, wall_ms(shard)))).await;
    }
}

fn date_of(shard: &Shard) -> Option<ShardDate> {
    shard.group.read(|rows| ShardDate::load(rows)).ok()?
}

async fn correct_date_if_needed(router: &Router, shard: &Shard, wall_ms: Option<u64>) -> Option<bool> {
    shard.check_leader().ok()?;
    let (wall_ms, date, now) = (wall_ms?, date_of(shard)?, shard.clock_now()?);
    let wall_ms = if date.is_too_far_from(wall_ms, now) { date.now_ms(now) } else { wall_ms };
    let is_logged =
        date.expected_wall_ms(date.set_at) % LOG_EVERY_MS + now.since_us(date.set_at) / 1_000 < LOG_EVERY_MS;
    let is_right = date.expected_wall_ms(now).abs_diff(wall_ms) <= DRIFT_MS_MAX && is_logged;
    if is_right && date.term == shard.group.leadership().borrow().term {
        return None;
    }
    let zones: Vec<String> = shard.group.read(ShardDate::load_zones).ok()?.into_iter().map(|zone| zone.name).collect();
    Some(
        submit_set_date(router, shard.id, set_date_command(router, wall_ms, &zones), Instant::now() + POLL_EVERY).await,
    )
}

fn detect_wrong_date(shard: &Shard, wall_ms: u64) -> Option<WrongDate> {
    let (date, now) = (date_of(shard)?, shard.clock_now()?);
    let is_wrong = date.is_too_far_from(wall_ms, now) || date.is_ahead_of(wall_ms, now);
    is_wrong.then(|| WrongDate { date_ms: date.now_ms(now), wall_ms })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_wrong_wall_clock_cannot_advance_or_hold_back_the_date() {
        let date = |readings: &[u64]| {
            WallClocks((1..).map(NodeId).zip(readings.iter().copied()).collect()).majority_time(&[1, 2, 3].map(NodeId))
        };
        assert_eq!([date(&[50, 51, 900]), date(&[1, 50, 51]), date(&[900, 50])], [Some(51), Some(50), Some(50)]);
        assert_eq!(date(&[900]), None);
    }
}
