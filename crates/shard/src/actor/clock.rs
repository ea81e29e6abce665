//! Recovers a shard's clock on a leader that has restarted.
//!
//! The shard clock measures durations. It may run slow, but never fast, or buckets would refill and leases would end
//! early. A replica normally takes it from the leader's log entries. A restarted leader has received none, so it asks
//! the other replicas for their readings.

use std::{collections::BTreeSet, iter, time::Duration};

use bytes::Bytes;
use futures::{FutureExt, StreamExt, stream::FuturesUnordered};
use onceward_consensus::Group;
use onceward_core::{
    cluster::{NodeId, ShardId},
    time::ShardTime,
};
use onceward_transport::{Request, TrafficClass};
use tokio::time::sleep;
use tracing::{info, warn};

use crate::{
    context::MemberContext,
    protocol::wire::{self, ClockReading, Method},
};

const REQUEST_TIMEOUT: Duration = Duration::from_millis(300);
/// The backoff before the leader requests the clocks again, if too few replicas have responded.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
/// Two estimates of the shard time count as agreeing if they differ by at most this much, which correct wall clocks do.
const ESTIMATE_TOLERANCE_US: u64 = 5_000_000;

/// Asks the shard's other voters for their clocks, and starts this leader's clock if a majority's readings are in.
/// Otherwise it changes nothing, and the actor tries again.
pub(crate) async fn recover(group: &Group, shard: ShardId, context: &MemberContext) {
    let sets = group.voter_sets();
    let voters: BTreeSet<NodeId> = sets.iter().flatten().map(|voter| voter.node).collect();
    let own = local_clock_reading(group);
    let mut others = Vec::new();
    let mut requests: FuturesUnordered<_> = voters
        .iter()
        .filter(|node| **node != context.me.node)
        .map(|node| {
            let request = Request {
                class: TrafficClass::Control,
                method: Method::Clock.code(),
                shard,
                body: Bytes::new(),
                timeout: REQUEST_TIMEOUT,
            };
            context.links.call(*node, request).map(move |answer| (*node, answer))
        })
        .collect();
    while let Some((node, answer)) = requests.next().await {
        if let Some(reading) = answer.ok().and_then(|body| wire::decode::<ClockReading>(&body).ok()) {
            others.push((node, reading));
        }
    }
    // During a membership change, both the old and the new voters need a majority.
    let agreed = sets.iter().map(|set| {
        let of_set = others.iter().filter(|(node, _)| set.iter().any(|voter| voter.node == *node));
        // `choose_recovered_time` always counts the leader's own reading. In a set without the leader, raise the majority by one
        // to make up for that.
        let size = if set.contains(&group.me()) { set.len() } else { set.len() + 2 };
        choose_recovered_time(own, &of_set.map(|(_, reading)| *reading).collect::<Vec<_>>(), size)
    });
    match agreed.min().flatten() {
        Some(stamp) => {
            info!(%shard, stamp_us = stamp.0, replicas = others.len() + 1, "recovered the shard clock");
            group.start_shard_clock(stamp);
        }
        None => {
            warn!(%shard, "no majority to recover the shard clock from");
            sleep(RETRY_BACKOFF).await;
        }
    }
}

/// Returns what this replica knows of the shard's time: its running clock if it has one, and an estimate from stored
/// times.
pub(crate) fn local_clock_reading(group: &Group) -> ClockReading {
    // Read the term first, so that the clocks read afterwards reflect at least that term's last entry.
    let log_term = group.last_log_term();
    ClockReading {
        log_term,
        living: group.shard_clock(),
        guess: group.estimate_shard_time(),
        downtime: group.assumed_downtime(),
    }
}

/// Chooses the shard time to continue from, such that it is not ahead of the time that has really passed. Returns
/// `None` without readings from a majority whose logs have reached the leader's term. A replica that lags may not know
/// that the clock has run slow since.
///
/// A reading has a *running* clock (`living`) if its process has received entries since it started. It always has an
/// estimate (`guess`), which comes from a stored pair of shard time and wall clock unless the running clock is current.
/// The rules are:
///
/// - The smallest running clock of that majority is safe, because a running clock is never fast.
/// - Without one, the smallest estimate wins. That includes lagging replicas, which can only make the result slower.
/// - A clock that was just started from old entries lacks the time since they were written. If the smallest estimate is
///   later, it replaces that clock, provided that it agrees with the leader's own or the leader's uptime limits it.
///
/// An estimate is too late if the wall clock is ahead now, or was behind when the pair was stored. So each stored pair
/// is also combined with every other replica's wall clock. Then it is enough that one wall clock was right before the
/// downtime, and one is right after it.
fn choose_recovered_time(leader: ClockReading, others: &[ClockReading], voters: usize) -> Option<ShardTime> {
    let readings = || iter::once(&leader).chain(others).filter(|reading| reading.log_term.is_some());
    let up_to_date = || readings().filter(|reading| reading.log_term == leader.log_term);
    if up_to_date().count() <= voters / 2 {
        return None;
    }
    let least_living = up_to_date().filter_map(|reading| reading.living).min();
    let downtimes = || readings().filter_map(|reading| reading.downtime);
    let combined = downtimes()
        .flat_map(|one| downtimes().map(move |other| one.since.estimate_shard_time(other.until_ms, ShardTime::ZERO)));
    let guess = readings().map(|reading| reading.guess).chain(combined).min()?;
    let is_confirmed = leader.downtime.is_none() || leader.guess.since_us(guess) <= ESTIMATE_TOLERANCE_US;
    Some(match least_living {
        Some(living) if is_confirmed => living.max(guess),
        Some(living) => living,
        None => guess,
    })
}

#[cfg(test)]
mod tests {
    use onceward_core::time::{Downtime, ShardAndWallTime};

    use super::*;

    fn guess(us: u64) -> ClockReading {
        ClockReading { log_term: Some(7), living: None, guess: ShardTime(us), downtime: None }
    }

    /// Returns the reading of a replica whose machine has rebooted. It stored the shard time 0 at the wall-clock time
    /// `from_ms`, and its wall clock now shows `until_ms`.
    fn rebooted(from_ms: u64, until_ms: u64) -> ClockReading {
        let downtime = Downtime { since: ShardAndWallTime { stamp: ShardTime::ZERO, wall_ms: from_ms }, until_ms };
        ClockReading { downtime: Some(downtime), ..guess((until_ms - from_ms) * 1_000) }
    }

    fn living(us: u64) -> ClockReading {
        ClockReading { living: Some(ShardTime(us)), ..guess(0) }
    }

    #[test]
    fn wall_clock_that_was_set_forward_does_not_advance_the_recovered_time() {
        assert_eq!(choose_recovered_time(guess(3_600_000_000), &[guess(5)], 3), Some(ShardTime(5)));
    }

    #[test]
    fn recovered_time_is_right_if_one_wall_clock_was_behind_and_another_is_ahead() {
        let (was_behind, is_ahead) = (rebooted(0, 5_002), rebooted(5_000, 9_000));
        assert_eq!(choose_recovered_time(was_behind, &[is_ahead], 3), Some(ShardTime(2_000)));
        assert_eq!(choose_recovered_time(is_ahead, &[was_behind], 3), Some(ShardTime(2_000)));
    }

    #[test]
    fn running_clock_is_preferred_to_earlier_estimates() {
        assert_eq!(choose_recovered_time(guess(5), &[living(70)], 3), Some(ShardTime(70)));
    }

    #[test]
    fn clock_started_from_old_entries_is_overridden_only_by_a_confirmed_estimate() {
        let caught_up = ClockReading { living: Some(ShardTime(70)), ..rebooted(0, 20_000) };
        assert_eq!(choose_recovered_time(guess(19_000_000), &[caught_up], 3), Some(ShardTime(19_000_000)));
        assert_eq!(choose_recovered_time(rebooted(0, 20_100), &[caught_up], 3), Some(ShardTime(20_000_000)));
        assert_eq!(choose_recovered_time(rebooted(0, 3_600_000), &[caught_up], 3), Some(ShardTime(70)));
    }

    #[test]
    fn lagging_replica_does_not_count_toward_the_majority_for_clock_recovery() {
        let an_hour = ShardTime(3_600_000_000);
        let lagging = ClockReading { log_term: Some(6), living: Some(an_hour), ..guess(an_hour.0) };
        assert_eq!(choose_recovered_time(guess(5), &[lagging], 3), None);
        assert_eq!(choose_recovered_time(guess(5), &[lagging, guess(6)], 3), Some(ShardTime(5)));
    }

    #[test]
    fn smallest_estimate_wins_even_from_a_lagging_replica_unless_its_log_is_empty() {
        let (fast, slow) = (guess(3_600_000_000), ClockReading { log_term: Some(6), ..guess(5) });
        assert_eq!(choose_recovered_time(fast, &[fast, slow], 3), Some(ShardTime(5)));
        let empty = ClockReading { log_term: None, ..guess(0) };
        assert_eq!(choose_recovered_time(guess(7), &[guess(8), empty], 3), Some(ShardTime(7)));
    }

    #[test]
    fn leader_recovers_the_clock_alone_only_if_it_is_the_only_voter() {
        assert_eq!(choose_recovered_time(guess(5), &[], 1), Some(ShardTime(5)));
        assert_eq!(choose_recovered_time(guess(5), &[], 3), None);
    }
}
