//! A hand-written model of a format 2 leader. It admits up to the advance stored in a row that was recently written in
//! its term, and logs those admissions with `Spend`.

use onceward_core::{
    codec::keys,
    command::{Command, EntryBatch},
    limits::{Bucket, CheckCommand, LeadershipProof},
    replay::{LegacyHold, ROW_ADVANCE_AGE_US, SpendCommand},
    time::ShardTime,
};

use crate::{
    policies::{BUCKETS, bucket_of, item},
    replica::Replica,
};

#[derive(Default)]
pub struct Format2Memory {
    buckets: [Spends; BUCKETS.len()],
    /// Whether the entry in flight changes policies.
    changes_policies: bool,
    /// When the policies last changed. Rows written no later than this belong to earlier policies.
    changed_at: ShardTime,
}

#[derive(Default)]
struct Spends {
    /// The tokens admitted from memory that are not applied yet.
    spent: u64,
    /// The part of `spent` that is in the entry in flight.
    sent: u64,
    /// The total cost of the checks and holds in the entry in flight.
    undecided: u64,
}

impl Format2Memory {
    pub fn admit(&mut self, bucket: usize, cost: u64, leading: LeadershipProof, replica: &mut Replica) -> bool {
        let ((policy, key), spends) = (BUCKETS[bucket], &mut self.buckets[bucket]);
        let row = replica.fields::<Bucket>(&keys::bucket(policy, key));
        if self.changes_policies || row["advance"]["term"].as_u64() != Some(leading.term) {
            return false;
        }
        let (advance, written_at) =
            (row["advance"]["tokens"].as_u64().unwrap(), ShardTime(row["as_of"].as_u64().unwrap()));
        let all = spends.spent + cost;
        let is_admitted = all <= advance
            && written_at > self.changed_at
            && leading.now < written_at.plus_us(ROW_ADVANCE_AGE_US)
            && replica
                .peek(item(bucket, 0), None, leading.now)
                .is_some_and(|found| !found.exempt && all + spends.undecided <= found.remaining);
        if is_admitted {
            spends.spent = all;
        }
        is_admitted
    }

    pub fn has_unlogged(&self) -> bool {
        self.buckets.iter().any(|spends| spends.spent > 0)
    }

    pub fn begin_entry(&mut self, commands: &mut Vec<Command>) {
        for command in &*commands {
            self.changes_policies |= matches!(command, Command::CopyPolicies(_));
            if let Command::Check(CheckCommand { items, .. }) | Command::LegacyHold(LegacyHold { items, .. }) = command
            {
                items.iter().for_each(|item| self.buckets[bucket_of(&item.policy, &item.key)].undecided += item.cost);
            }
        }
        let mut items = Vec::new();
        for (bucket, spends) in self.buckets.iter_mut().enumerate().filter(|(_, spends)| spends.spent > 0) {
            spends.sent = spends.spent;
            items.push(item(bucket, spends.sent));
        }
        commands.insert(0, Command::Spend(SpendCommand { items }));
    }

    /// Ends the entry in flight, which was `applied`, or refused if that is `None`.
    pub fn end_entry(&mut self, applied: Option<&EntryBatch>) {
        for spends in &mut self.buckets {
            *spends = Spends { spent: spends.spent - applied.map_or(0, |_| spends.sent), ..Spends::default() };
        }
        if std::mem::take(&mut self.changes_policies)
            && let Some(batch) = applied
        {
            self.changed_at = batch.stamp;
        }
    }
}
