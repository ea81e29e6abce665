//! Extends and settles leases. Each shard does its part by itself, and a command may be repeated, so nothing has to be held.

use std::collections::BTreeMap;

use futures::future::join_all;
use onceward_core::{
    cluster::ShardId,
    limits::{LeaseCommand, LeaseOutcome, Refusal},
};
use tokio::time::Instant;

use super::{DATES_MAX, Limits, date, placing::Placing};
use crate::routing::outcome::ServiceError;

impl Limits {
    /// Returns an outcome for each item.
    pub(crate) async fn lease(
        &self,
        asked: &LeaseCommand,
        deadline: Instant,
    ) -> Result<Vec<LeaseOutcome>, ServiceError> {
        let mut placing = Placing::new(&self.router, self.policies.load());
        let (mut outcomes, mut open) = (BTreeMap::new(), (0..asked.items.len()).collect::<Vec<_>>());
        let mut error = None;
        for round in 0..=DATES_MAX {
            let mut parts: BTreeMap<ShardId, Vec<usize>> = BTreeMap::new();
            for at in open.drain(..) {
                parts.entry(placing.shard(&asked.items[at].policy, &asked.items[at].key)).or_default().push(at);
            }
            let reply = join_all(parts.iter().map(|(&shard, places)| {
                let items = places.iter().map(|&at| asked.items[at].clone()).collect();
                self.router.submit_until_known(
                    shard,
                    LeaseCommand { request_id: asked.request_id.clone(), items },
                    deadline,
                )
            }))
            .await;
            let mut may_go_on = BTreeMap::new();
            for ((shard, places), (reply, _)) in parts.into_iter().zip(reply) {
                let reply = reply.into_result().map_err(|why| error = Some(why)).unwrap_or_default();
                for (at, outcome) in places.into_iter().zip(reply) {
                    let is_open = match &outcome {
                        LeaseOutcome::Refused(Refusal::Misplaced { policy }) => {
                            *may_go_on.entry(policy.clone()).or_insert_with(|| placing.correct(policy))
                        }
                        LeaseOutcome::Refused(Refusal::NoDate { time_zone }) if round < DATES_MAX => {
                            date::set(&self.router, shard, time_zone, deadline).await
                        }
                        _ => false,
                    };
                    open.extend(is_open.then_some(at));
                    outcomes.insert(at, outcome);
                }
            }
            if open.is_empty() {
                break;
            }
        }
        match error {
            None => Ok(outcomes.into_values().collect()),
            Some(error) if asked.items.len() == 1 => Err(error),
            // Other shards may have done their parts.
            Some(_) => Err(ServiceError::Unknown),
        }
    }
}
