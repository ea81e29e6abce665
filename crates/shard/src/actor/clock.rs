//! Recovers the shard clock of a leader that restarted. It has received no entry yet, so it asks the other replicas.

use std::{collections::BTreeSet, iter, time::Duration};

use bytes::Bytes;
use futures::{FutureExt, StreamExt, stream::FuturesUnordered};
use onceward_consensus::Group;
use onceward_core::{
    cluster::{NodeId, ShardId},
    time::ShardTime,
};
use onceward_transport::{Lane, Request};
use tokio::time::sleep;
use tracing::{info, warn};

use crate::{
    context::MemberContext,
    protocol::wire::{self, ClockReading, Method},
};

const ASK_TIMEOUT: Duration = Duration::from_millis(300);
/// Without a majority the leader loses its lease soon; until then it asks again after this pause.
const ASK_PAUSE: Duration = Duration::from_millis(100);
/// Guesses from right wall clocks differ by less than this.
const GUESSES_APART_MAX_US: u64 = 5_000_000;

/// Sets the group's clock once a majority of the shard's voters, this one included, has reported theirs. Without a
/// majority it returns and sets nothing; the next flush tries again.
pub(crate) async fn recover(group: &Group, shard: ShardId, context: &MemberContext) {
    let sets = group.voter_sets();
    let voters: BTreeSet<NodeId> = sets.iter().flatten().map(|voter| voter.node).collect();
    let own = reading(group);
    let mut others = Vec::new();
    let mut asked: FuturesUnordered<_> = voters
        .iter()
        .filter(|node| **node != context.me.node)
        .map(|node| {
            let request = Request {
                lane: Lane::Control,
                method: Method::Clock.code(),
                shard,
                body: wire::encode(&true),
                timeout: ASK_TIMEOUT,
            };
            context.links.call(*node, request).map(move |answer| (*node, answer))
        })
        .collect();
    while let Some((node, answer)) = asked.next().await {
        if let Some(reading) = answer.ok().and_then(|body| wire::decode::<ClockReading>(&body).ok()) {
            others.push((node, reading));
        }
    }
    // While the members change, each set of voters needs its majority.
    let agreed = sets.iter().map(|set| {
        let of_set = others.iter().filter(|(node, _)| set.iter().any(|voter| voter.node == *node));
        // The leader's own reading counts, so one more is needed in a set without it.
        let size = if set.contains(&group.me()) { set.len() } else { set.len() + 2 };
        agree(own, &of_set.map(|(_, reading)| *reading).collect::<Vec<_>>(), size)
    });
    match agreed.min().flatten() {
        Some(stamp) => {
            info!(%shard, stamp_us = stamp.0, replicas = others.len() + 1, "recovered the shard clock");
            group.adopt_clock(stamp);
        }
        None => {
            warn!(%shard, "no majority to recover the shard clock from");
            sleep(ASK_PAUSE).await;
        }
    }
}

/// This replica's own reading.
pub(crate) fn reading(group: &Group) -> ClockReading {
    // The term first: then the clocks know of its last entry at least.
    let log_term = group.last_log_term();
    ClockReading { log_term, living: group.shard_clock(), guess: group.clock_guess(), downtime: group.downtime() }
}

/// Encodes a reading for the leader that sent this request. The request of an older release is empty.
pub(crate) fn answer(reading: ClockReading, request: &Bytes) -> Bytes {
    let reads_downtime = wire::decode(request).unwrap_or(false);
    wire::encode(&ClockReading { downtime: reading.downtime.filter(|_| reads_downtime), ..reading })
}

/// The stamp to continue from. A majority must have logs that have reached the leader's term, because the clock of a
/// replica that lags may have missed that the shard ran slow. A living clock of this majority never runs fast, so it
/// beats every earlier guess. Otherwise the smallest guess wins, even that of a replica that lags: it can only make the
/// clock slower.
///
/// A living clock that old entries have just started lacks the time since then. A later guess beats it if the leader's
/// uptime bounds that guess, or if no other guess contradicts the leader's.
///
/// A guess is too late if the wall clock is ahead now, but also if it was behind when the pair was stored. So each pair
/// also makes a guess with each other wall clock. Then one right clock before the downtime and one after it are enough.
fn agree(leader: ClockReading, others: &[ClockReading], voters: usize) -> Option<ShardTime> {
    let readings = || iter::once(&leader).chain(others).filter(|reading| reading.log_term.is_some());
    let level = || readings().filter(|reading| reading.log_term == leader.log_term);
    if level().count() <= voters / 2 {
        return None;
    }
    let least_living = level().filter_map(|reading| reading.living).min();
    let downtimes = || readings().filter_map(|reading| reading.downtime);
    let crossed =
        downtimes().flat_map(|one| downtimes().map(move |other| one.since.guess(other.until_ms, ShardTime::ZERO)));
    let guess = readings().map(|reading| reading.guess).chain(crossed).min()?;
    let is_confirmed = leader.downtime.is_none() || leader.guess.since_us(guess) <= GUESSES_APART_MAX_US;
    Some(match least_living {
        Some(living) if is_confirmed => living.max(guess),
        Some(living) => living,
        None => guess,
    })
}

#[cfg(test)]
mod tests {
    use onceward_core::time::{ClockPair, Downtime};

    use super::*;

    fn guess(us: u64) -> ClockReading {
        ClockReading { log_term: Some(7), living: None, guess: ShardTime(us), downtime: None }
    }

    /// A replica that stored the stamp 0 when its wall clock showed `from_ms`.
    fn rebooted(from_ms: u64, until_ms: u64) -> ClockReading {
        let downtime = Downtime { since: ClockPair { stamp: ShardTime::ZERO, wall_ms: from_ms }, until_ms };
        ClockReading { downtime: Some(downtime), ..guess((until_ms - from_ms) * 1_000) }
    }

    fn living(us: u64) -> ClockReading {
        ClockReading { living: Some(ShardTime(us)), ..guess(0) }
    }

    #[test]
    fn a_wall_clock_set_forward_does_not_lead_the_majority() {
        assert_eq!(agree(guess(3_600_000_000), &[guess(5)], 3), Some(ShardTime(5)));
    }

    #[test]
    fn one_wall_clock_that_was_behind_and_another_that_is_ahead_add_only_the_time_that_passed() {
        let (was_behind, is_ahead) = (rebooted(0, 5_002), rebooted(5_000, 9_000));
        assert_eq!(agree(was_behind, &[is_ahead], 3), Some(ShardTime(2_000)));
        assert_eq!(agree(is_ahead, &[was_behind], 3), Some(ShardTime(2_000)));
    }

    #[test]
    fn an_older_leader_gets_a_reading_that_it_can_decode() {
        let reading = rebooted(0, 7);
        let older: (Option<u64>, Option<ShardTime>, ShardTime) = wire::decode(&answer(reading, &Bytes::new())).unwrap();
        assert_eq!(older, (Some(7), None, ShardTime(7_000)));
        assert_eq!(wire::decode::<ClockReading>(&answer(reading, &wire::encode(&true))).unwrap(), reading);
    }

    #[test]
    fn a_living_clock_beats_every_guess() {
        assert_eq!(agree(guess(5), &[living(70)], 3), Some(ShardTime(70)));
    }

    #[test]
    fn a_clock_that_old_entries_have_started_gives_way_only_to_a_confirmed_guess() {
        let caught_up = ClockReading { living: Some(ShardTime(70)), ..rebooted(0, 20_000) };
        assert_eq!(agree(guess(19_000_000), &[caught_up], 3), Some(ShardTime(19_000_000)));
        assert_eq!(agree(rebooted(0, 20_100), &[caught_up], 3), Some(ShardTime(20_000_000)));
        assert_eq!(agree(rebooted(0, 3_600_000), &[caught_up], 3), Some(ShardTime(70)));
    }

    #[test]
    fn one_that_lags_behind_the_leaders_log_does_not_count() {
        let an_hour = ShardTime(3_600_000_000);
        let lagging = ClockReading { log_term: Some(6), living: Some(an_hour), ..guess(an_hour.0) };
        assert_eq!(agree(guess(5), &[lagging], 3), None);
        assert_eq!(agree(guess(5), &[lagging, guess(6)], 3), Some(ShardTime(5)));
    }

    #[test]
    fn the_guess_of_one_that_lags_counts_if_it_is_the_smallest_unless_it_has_nothing() {
        let (fast, slow) = (guess(3_600_000_000), ClockReading { log_term: Some(6), ..guess(5) });
        assert_eq!(agree(fast, &[fast, slow], 3), Some(ShardTime(5)));
        let empty = ClockReading { log_term: None, ..guess(0) };
        assert_eq!(agree(guess(7), &[guess(8), empty], 3), Some(ShardTime(7)));
    }

    #[test]
    fn alone_is_a_majority_only_of_one() {
        assert_eq!(agree(guess(5), &[], 1), Some(ShardTime(5)));
        assert_eq!(agree(guess(5), &[], 3), None);
    }
}
