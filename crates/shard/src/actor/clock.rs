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
                body: Bytes::new(),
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
    ClockReading { log_term, living: group.shard_clock(), guess: group.clock_guess() }
}

/// The stamp to continue from. A majority must have logs that have reached the leader's term, because the clock of a
/// replica that lags may have missed that the shard ran slow. A living clock of this majority never runs fast, so it
/// beats every guess. Otherwise the smallest guess wins, even that of a replica that lags: it can only make the clock
/// slower.
fn agree(leader: ClockReading, others: &[ClockReading], voters: usize) -> Option<ShardTime> {
    let readings = || iter::once(&leader).chain(others).filter(|reading| reading.log_term.is_some());
    let level = || readings().filter(|reading| reading.log_term == leader.log_term);
    if level().count() <= voters / 2 {
        return None;
    }
    let least_living = level().filter_map(|reading| reading.living).min();
    least_living.or_else(|| readings().map(|reading| reading.guess).min())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn guess(us: u64) -> ClockReading {
        ClockReading { log_term: Some(7), living: None, guess: ShardTime(us) }
    }

    fn living(us: u64) -> ClockReading {
        ClockReading { living: Some(ShardTime(us)), ..guess(0) }
    }

    #[test]
    fn a_wall_clock_set_forward_does_not_lead_the_majority() {
        assert_eq!(agree(guess(3_600_000_000), &[guess(5)], 3), Some(ShardTime(5)));
    }

    #[test]
    fn a_living_clock_beats_every_guess() {
        assert_eq!(agree(guess(5), &[living(70)], 3), Some(ShardTime(70)));
    }

    #[test]
    fn one_that_lags_behind_the_leaders_log_does_not_count() {
        let an_hour = ShardTime(3_600_000_000);
        let lagging = ClockReading { log_term: Some(6), living: Some(an_hour), guess: an_hour };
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
