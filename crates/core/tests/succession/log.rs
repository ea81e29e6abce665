//! The simulated Raft log of committed entries. Its replica applies every entry, and the replies are recorded in the
//! history.

use std::collections::BTreeMap;

use onceward_core::{
    codec,
    command::{Command, EntryBatch, Reply},
    limits::{bounds::ADMITTED_ID_US, *},
    replay::LegacyHold,
    time::ShardTime,
};

use crate::{
    plan::ScheduleParams,
    policies::{BUCKETS, bucket_of},
    replica::{Replica, Tables},
    story::{CoverageCase, Event, History, KeyRule, Moment, counted_costs},
};

#[derive(Clone)]
pub struct Entry {
    pub batch: EntryBatch,
    pub made: Moment,
    /// The entry can be committed only while the log has this length.
    pub index: usize,
}

/// The admission of a `request_id` on a bucket.
pub struct Admission {
    pub cost: u64,
    stamp: ShardTime,
    at_us: u64,
    is_refunded: bool,
}

pub struct Log {
    pub replica: Replica,
    pub length: usize,
    /// The stamp of the last entry. The next two fields also describe that entry.
    pub stamp: ShardTime,
    pub made_at_us: u64,
    pub replies: Vec<Reply>,
    pub synced_revision: u64,
    pub rules: [Option<KeyRule>; BUCKETS.len()],
    pub admissions: BTreeMap<(usize, String), Admission>,
    /// The holds that were granted and have not ended.
    pub holds: BTreeMap<HoldId, Vec<(usize, u64)>>,
    /// The unsettled leases, each with its bucket and its estimate.
    pub leases: BTreeMap<String, (usize, u64)>,
    plan: ScheduleParams,
}

/// Simulates the other shards of a check, which admit it if the hold's id is even.
pub fn is_admitted_elsewhere(id: HoldId) -> bool {
    id.0.is_multiple_of(2)
}

impl Log {
    pub fn new(plan: ScheduleParams) -> Log {
        Log {
            replica: Replica::open(Tables::default()),
            length: 0,
            stamp: ShardTime::ZERO,
            made_at_us: 0,
            replies: Vec::new(),
            synced_revision: 0,
            rules: Default::default(),
            admissions: BTreeMap::new(),
            holds: BTreeMap::new(),
            leases: BTreeMap::new(),
            plan,
        }
    }

    pub fn commit(&mut self, entry: &Entry, story: &mut History) {
        story.require(entry.batch.stamp >= self.stamp, "a stamp is earlier than the one before");
        (self.length, self.stamp, self.made_at_us) = (self.length + 1, entry.batch.stamp, entry.made.at_us);
        self.admissions.retain(|_, admission| self.stamp.since_us(admission.stamp) < ADMITTED_ID_US);
        let received: EntryBatch = codec::decode(&codec::encode(&entry.batch)).unwrap();
        let (replies, _) = self.replica.apply(&received);
        for (command, reply) in received.commands.iter().zip(&replies) {
            match (command, reply) {
                (Command::Lease(lease), Reply::Lease(outcomes)) => {
                    self.record_settlement(lease, &outcomes[0], entry.made, story)
                }
                _ => self.record_reply(command, reply, entry.made, story),
            }
        }
        self.replies = replies;
    }

    fn record_reply(&mut self, command: &Command, reply: &Reply, made: Moment, story: &mut History) {
        match (command, reply) {
            (Command::Check(check), Reply::Check(CheckReply::Decided(decision))) => {
                self.record_check(check, decision, made, story)
            }
            (
                Command::LegacyHold(LegacyHold { id, items, .. }) | Command::Hold(HoldCommand { id, items, .. }),
                Reply::Hold(HoldReply::Decided(decision)),
            ) => {
                if !decision.allowed || is_admitted_elsewhere(*id) {
                    story.record_decision(items, decision, made, Event::Promised);
                }
                if decision.allowed {
                    story.count(CoverageCase::HoldInLog);
                    self.holds.insert(*id, counted_costs(items, decision));
                }
            }
            (Command::EndHold(end), _) => {
                let costs = self.holds.remove(&end.id).filter(|_| end.is_admitted).unwrap_or_default();
                costs.into_iter().for_each(|(bucket, cost)| story.record(bucket, made, Event::Charged(cost)));
            }
            (Command::Refund(refund), &Reply::Refund(RefundReply::Refunded { credited, .. })) => {
                let bucket = bucket_of(&refund.policy, &refund.key);
                let admission = self.admissions.get_mut(&(bucket, refund.request_id.clone()));
                if let Some(admission) = admission.filter(|admission| !admission.is_refunded) {
                    admission.is_refunded = true;
                    story.count(CoverageCase::Refund);
                    story.record(bucket, made, Event::Returned { tokens: credited, taken_at_us: admission.at_us });
                }
            }
            (Command::GiveBack(credit), &Reply::Refund(RefundReply::Refunded { credited, .. })) => {
                let event = Event::Returned { tokens: credited, taken_at_us: made.at_us };
                story.record(bucket_of(&credit.policy, &credit.key), made, event);
            }
            (Command::Reset(reset), _) => {
                // The leases lose their estimates. The row may be deleted now, and a later settlement would not find
                // the plan that was named.
                self.leases.retain(|_, (bucket, _)| *bucket != bucket_of(&reset.policy, &reset.key));
                story.record(bucket_of(&reset.policy, &reset.key), made, Event::Reset);
            }
            (_, Reply::Assign(None)) => story.count(CoverageCase::Assignment),
            (Command::CopyPolicies(copy), _) if copy.changes.is_empty() => story.count(CoverageCase::DeferredChange),
            (Command::CopyPolicies(copy), &Reply::CopyPolicies { synced_revision }) => {
                let before = std::mem::replace(&mut self.synced_revision, synced_revision);
                let is_new = |change: &&PolicyChange| before < change.revision && before < synced_revision;
                copy.changes.iter().filter(is_new).for_each(|change| self.record_policy_change(change, made, story));
            }
            (_, &Reply::Expire { removed }) => story.tally.add(CoverageCase::Expiry, removed.into()),
            (Command::AnswerAhead(AnswerAheadCommand::Close), _) => story.count(CoverageCase::Close),
            _ => {}
        }
    }

    /// Records a check in the history. A check with a `request_id` always has one item.
    fn record_check(&mut self, check: &CheckCommand, decision: &Decision, made: Moment, story: &mut History) {
        if let Some(id) = check.request_id.clone().filter(|_| !decision.results[0].exempt) {
            let CheckItem { policy, key, cost, options } = &check.items[0];
            let name = (bucket_of(policy, key), id);
            if let Some(admission) = self.admissions.get(&name).filter(|admission| !admission.is_refunded) {
                story.require(decision.allowed && admission.cost == *cost, "a repeated request_id got another answer");
                return story.count(CoverageCase::RepeatedId);
            }
            if decision.allowed && options.lease_us.is_some() {
                self.leases.insert(name.1, (name.0, *cost));
                return story.record_decision(&check.items, decision, made, Event::Reserved);
            } else if decision.allowed {
                let admission = Admission { cost: *cost, stamp: self.stamp, at_us: made.at_us, is_refunded: false };
                self.admissions.insert(name, admission);
            }
        }
        story.tally.add(CoverageCase::AdmittedByLog, decision.allowed.into());
        story.record_decision(&check.items, decision, made, Event::Admitted);
    }

    fn record_settlement(&mut self, lease: &LeaseCommand, outcome: &LeaseOutcome, made: Moment, story: &mut History) {
        if *outcome == LeaseOutcome::Refused(LimitRefusal::DebtWaits) {
            return story.count(CoverageCase::WaitingDebt);
        }
        let Some((bucket, estimate)) = self.leases.remove(&lease.request_id) else { return };
        let LeaseAction::Settle { cost: Some(cost) } = lease.items[0].action else { unreachable!("callers settle") };
        story.record(bucket, made, Event::Released(estimate));
        let is_counted = matches!(outcome, LeaseOutcome::Done(result) if !result.exempt)
            && self.rules[bucket].is_some_and(|rule| rule.terms.is_some());
        if is_counted && cost > estimate {
            story.record(bucket, made, Event::Overshot(cost - estimate));
        }
    }

    fn record_policy_change(&mut self, change: &PolicyChange, made: Moment, story: &mut History) {
        for (bucket, _) in BUCKETS.iter().enumerate().filter(|(_, (policy, _))| *policy == change.name) {
            let rule = change.policy.as_ref().map(|policy| KeyRule::of(policy, bucket, self.plan.plans));
            if rule.map(|rule| rule.created_revision) != self.rules[bucket].map(|rule| rule.created_revision) {
                self.admissions.retain(|(other, _), _| *other != bucket);
            }
            self.rules[bucket] = rule;
            story.record(bucket, made, Event::Ruled(rule));
        }
    }
}
