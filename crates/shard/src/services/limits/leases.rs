//! Extends and settles leases, which reserve a slot or an estimated cost for a running call. Each shard handles its
//! items independently and idempotently, so this needs no two-phase commit.

use std::collections::BTreeMap;

use futures::future::join_all;
use onceward_core::{
    cluster::ShardId,
    limits::{LeaseCommand, LeaseOutcome, LimitRefusal},
};
use tokio::time::Instant;

use super::{DATE_RETRIES_MAX, LimitService, back_off_if_time_left, date, locator::BucketLocator};
use crate::protocol::outcome::ServiceError;

impl LimitService {
    /// Extends or settles a lease on the shards of all its items, and returns their outcomes in the order of the items.
    pub(crate) async fn extend_or_settle_lease(
        &self,
        command: &LeaseCommand,
        deadline: Instant,
    ) -> Result<Vec<LeaseOutcome>, ServiceError> {
        let mut locator = BucketLocator::new(&self.router, self.policies.load());
        let mut outcomes = self.lease_on_located_shards(command, &mut locator, deadline).await?;
        let is_unknown = |outcome: &LeaseOutcome| match outcome {
            LeaseOutcome::Done(counter) => counter.exempt,
            LeaseOutcome::NoLease | LeaseOutcome::Refused(LimitRefusal::PolicyNotFound { .. }) => true,
            _ => false,
        };
        let unknown = command.items.iter().zip(&mut outcomes).filter(|(_, outcome)| is_unknown(outcome));
        let (items, outcomes_of_items): (Vec<_>, Vec<_>) =
            unknown.filter(|(item, _)| locator.shard_under_deleted_policy(&item.policy, &item.key).is_some()).unzip();
        if !items.is_empty() {
            let again = LeaseCommand { items: items.into_iter().cloned().collect(), ..command.clone() };
            let found = self.lease_on_located_shards(&again, &mut locator.with_opposite_placement(), deadline).await;
            let found = found.map_err(|error| if command.items.len() == 1 { error } else { ServiceError::Unknown })?;
            for (outcome, found) in outcomes_of_items.into_iter().zip(found) {
                if !is_unknown(&found) && !matches!(found, LeaseOutcome::Refused(LimitRefusal::Misplaced { .. })) {
                    *outcome = found;
                }
            }
        }
        Ok(outcomes)
    }

    async fn lease_on_located_shards(
        &self,
        command: &LeaseCommand,
        locator: &mut BucketLocator<'_>,
        deadline: Instant,
    ) -> Result<Vec<LeaseOutcome>, ServiceError> {
        let (mut outcomes, mut open) = (BTreeMap::new(), (0..command.items.len()).collect::<Vec<_>>());
        let mut error = None;
        let mut dates = 0..DATE_RETRIES_MAX;
        while !open.is_empty() {
            let mut parts: BTreeMap<ShardId, Vec<usize>> = BTreeMap::new();
            for at in open.drain(..) {
                parts.entry(locator.shard(&command.items[at].policy, &command.items[at].key)).or_default().push(at);
            }
            let reply = join_all(parts.iter().map(|(&shard, positions)| {
                let items = positions.iter().map(|&at| command.items[at].clone()).collect();
                self.router.submit_idempotent(
                    shard,
                    LeaseCommand { request_id: command.request_id.clone(), items, by_tenant: command.by_tenant },
                    deadline,
                )
            }))
            .await;
            let (mut may_retry, may_set_date) = (BTreeMap::new(), !dates.is_empty());
            let mut has_backed_off = None;
            for ((shard, positions), (reply, _)) in parts.into_iter().zip(reply) {
                let reply = reply.into_result().map_err(|why| error = Some(why)).unwrap_or_default();
                for (at, outcome) in positions.into_iter().zip(reply) {
                    let is_open = match &outcome {
                        LeaseOutcome::Refused(LimitRefusal::Misplaced { policy }) => {
                            *may_retry.entry(policy.clone()).or_insert_with(|| locator.switch_placement(policy))
                        }
                        LeaseOutcome::Refused(LimitRefusal::NoDate { time_zone }) if may_set_date => {
                            dates.next();
                            date::set_shard_date(&self.router, shard, time_zone, deadline).await
                        }
                        LeaseOutcome::Refused(LimitRefusal::DebtWaits) => match has_backed_off {
                            Some(has_time) => has_time,
                            None => *has_backed_off.insert(back_off_if_time_left(deadline).await),
                        },
                        _ => false,
                    };
                    open.extend(is_open.then_some(at));
                    outcomes.insert(at, outcome);
                }
            }
        }
        match error {
            None => Ok(outcomes.into_values().collect()),
            Some(error) if command.items.len() == 1 => Err(error),
            // One shard has failed, but others may have applied their items. So the request as a whole has an unknown
            // outcome.
            Some(_) => Err(ServiceError::Unknown),
        }
    }
}
