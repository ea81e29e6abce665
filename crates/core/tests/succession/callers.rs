//! Simulated callers, which send checks to every leader that is up, including previous ones. Each bucket has a traffic
//! pattern that changes now and then.

use onceward_core::{
    cluster::ShardId,
    command::Command,
    limits::{bounds::HOLD_LEASE_US, *},
    replay::{EndLegacyHold, LegacyHold},
};

use crate::{
    log::is_admitted_elsewhere,
    plan::SECOND_US,
    plans::LEASE_US,
    policies::{BUCKETS, bucket_of, item},
    replica::Cache,
    story::{CoverageCase, Event, counted_costs},
    world::World,
};

/// A leader drops further checks while this many commands wait.
const QUEUE_MAX: usize = 24;
/// Without faults, a hold in memory is settled within this time.
const SETTLE_US: u64 = 400_000;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum TrafficPattern {
    #[default]
    Idle,
    /// Occasionally requests a whole advance.
    Rare,
    /// Requests about as many tokens as are refilled.
    Trickle,
    Busy,
    /// Requests all tokens that the rows have, and a few more.
    Greedy,
    /// Calls only previous leaders, and requests the advance of each.
    Sneaky,
    /// Sends checks over several shards, which take holds, and other checks that compete with them.
    Holding,
    /// Takes holds that are all released, because another shard denies their checks.
    Flooding,
}

#[derive(Default)]
pub struct Callers {
    patterns: [TrafficPattern; BUCKETS.len()],
    holds: u128,
    settlements: Vec<Settlement>,
    waiting: Vec<WaitingCheck>,
}

/// A message that ends a hold in a leader's memory.
struct Settlement {
    term: u64,
    id: HoldId,
    costs: Vec<(usize, u64)>,
    due_us: u64,
}

/// A check that has to wait for holds.
struct WaitingCheck {
    term: u64,
    items: Vec<CheckItem>,
    since_us: u64,
}

impl World {
    pub fn call(&mut self) {
        for bucket in 0..BUCKETS.len() {
            self.change_pattern(bucket);
            let mut order: Vec<usize> = (0..self.leaders.len()).collect();
            if self.dice.one_in(2) {
                order.reverse();
            }
            order.into_iter().for_each(|at| self.call_leader(at, bucket));
            if self.dice.one_in(6) {
                self.peek(bucket);
            }
        }
        if self.dice.one_in(self.plan.gifts) {
            self.give();
        }
        if self.dice.one_in(self.plan.switches) {
            self.switch_plan();
        }
        self.settle_leases();
        let delays = if self.plan.losses > 0 { 10 } else { 2 };
        let ended = self.log.holds.keys().filter(|_| self.dice.one_in(delays));
        let leader = self.leaders.last_mut().unwrap();
        let is_old = leader.format2.is_some();
        // The holds of an old leader that it doesn't end itself expire.
        leader.queue.extend(ended.map(|&id: &HoldId| match (1, is_admitted_elsewhere(id)) {
            (attempt, spent) if is_old => Command::from(EndLegacyHold { id, attempt, spent }),
            (attempt, is_admitted) => EndHold { id, attempt, is_admitted }.into(),
        }));
    }

    fn change_pattern(&mut self, bucket: usize) {
        use TrafficPattern::*;
        let mood = &mut self.callers.patterns[bucket];
        let ticks = match mood {
            Greedy => 5,
            Sneaky => 40,
            _ => 15,
        };
        if self.dice.one_in(ticks) {
            *mood = match self.plan.is_sneaky {
                true => self.dice.pick(&[Sneaky, Sneaky, Greedy, Greedy, Busy]),
                false if self.dice.one_in(self.plan.idleness) => Idle,
                false => {
                    self.dice.pick(&[Rare, Trickle, Trickle, Busy, Greedy, Greedy, Greedy, Holding, Holding, Flooding])
                }
            };
        }
    }

    fn call_leader(&mut self, at: usize, bucket: usize) {
        let is_former = at + 1 < self.leaders.len();
        if self.leaders[at].is_down || is_former && self.leaders[at].leading(self.now_us, self.plan.lease_us).is_none()
        {
            return;
        }
        let mood = self.callers.patterns[bucket];
        match mood {
            TrafficPattern::Rare if self.dice.one_in(8) => self.use_advance(at, bucket),
            TrafficPattern::Sneaky | TrafficPattern::Greedy if is_former => self.use_advance(at, bucket),
            TrafficPattern::Idle | TrafficPattern::Rare | TrafficPattern::Sneaky => {}
            TrafficPattern::Trickle => {
                let terms = self.log.rules[bucket].and_then(|rule| rule.terms);
                if terms.is_none_or(|terms| self.dice.below(terms.window_us()) < terms.amount() * self.plan.tick_us) {
                    self.check(at, vec![self.item(at, bucket, 1)]);
                }
            }
            TrafficPattern::Busy => {
                for _ in 0..self.dice.below(4) {
                    let items = self.small_items(at, bucket);
                    self.check(at, items);
                }
            }
            TrafficPattern::Greedy => self.take_all(at, bucket),
            TrafficPattern::Holding => {
                let is_admitted = !self.dice.one_in(3);
                self.hold(at, bucket, is_admitted);
            }
            TrafficPattern::Flooding => self.hold(at, bucket, false),
        }
        if matches!(mood, TrafficPattern::Trickle | TrafficPattern::Holding | TrafficPattern::Flooding)
            && self.dice.one_in(8)
        {
            self.take_all(at, bucket);
        }
    }

    /// Returns an item on this bucket, and sometimes a second one on any bucket.
    fn small_items(&mut self, at: usize, bucket: usize) -> Vec<CheckItem> {
        let first = (bucket, self.dice.pick(&[1, 1, 1, 2, 3]));
        let second = self.dice.one_in(6).then(|| (self.dice.index(BUCKETS.len()), 1));
        [first].into_iter().chain(second).map(|(bucket, cost)| self.item(at, bucket, cost)).collect()
    }

    fn advance(&self, bucket: usize) -> u64 {
        self.log.rules[bucket].and_then(|rule| rule.terms).map_or(0, |terms| terms.advance_tokens())
    }

    /// Takes all tokens that a leader admits from memory, with decreasing costs.
    pub fn use_advance(&mut self, at: usize, bucket: usize) {
        let mut cost = self.advance(bucket).max(1);
        for _ in 0..12 {
            if self.answer(at, &[self.item(at, bucket, cost)], self.now_us) != Some(true) {
                if cost == 1 {
                    return;
                }
                cost /= 2;
            }
        }
    }

    fn take_all(&mut self, at: usize, bucket: usize) {
        let (advance, looked, leader) = (self.advance(bucket), self.item(at, bucket, 0), &mut self.leaders[at]);
        let memory = self.dice.one_in(2).then_some(&leader.memory);
        let left =
            leader.replica.peek(looked, memory, leader.clock.read(self.now_us)).map_or(0, |found| found.remaining);
        let most = left.saturating_sub(self.dice.pick(&[0, 0, 0, 1, advance]));
        for cost in [most, 1, 1].into_iter().filter(|&cost| cost > 0) {
            self.check(at, vec![self.item(at, bucket, cost)]);
        }
    }

    fn check(&mut self, at: usize, mut items: Vec<CheckItem>) {
        let mut request_id = (items.len() == 1 && self.dice.one_in(15)).then(|| format!("r{}", self.dice.below(4)));
        if items.len() == 1 && self.dice.one_in(self.plan.leases) {
            (items[0].options.lease_us, request_id) = (Some(LEASE_US), Some(self.moment().number.to_string()));
        }
        if request_id.is_some() || self.answer(at, &items, self.now_us).is_none() {
            self.enqueue(at, Command::Check(CheckCommand { items, request_id }));
        }
    }

    fn enqueue(&mut self, at: usize, command: Command) {
        if self.leaders[at].queue.len() < QUEUE_MAX {
            self.leaders[at].queue.push(command);
        }
    }

    /// Sends a check to a leader's memory, and returns whether it is admitted, or `None` if it has to go through the
    /// log.
    fn answer(&mut self, at: usize, items: &[CheckItem], since_us: u64) -> Option<bool> {
        let (moment, is_former) = (self.moment(), at + 1 < self.leaders.len());
        let leader = &mut self.leaders[at];
        let leading = leader.leading(self.now_us, self.plan.lease_us)?;
        if let Some(memory) = &mut leader.format2 {
            let [CheckItem { policy, key, cost, .. }] = items else { return None };
            let bucket = bucket_of(policy, key);
            memory.admit(bucket, *cost, leading, &mut leader.replica).then_some(())?;
            self.story.record(bucket, moment, Event::AdmittedAhead(*cost));
            self.story.tally.add(CoverageCase::AdmittedByFormerFormat2Leader, is_former.into());
            return Some(true);
        }
        let cache = Cache { rows: &leader.replica.rows, is_cold: self.dice.one_in(self.plan.cache_misses) };
        let size = leader.memory.bucket_count();
        let reply = leader.memory.decide_from_memory(items, CheckMode::Enforce, leading, &cache);
        self.story.tally.add(CoverageCase::Eviction, (leader.memory.bucket_count() < size).into());
        self.story.require(
            leader.memory.bucket_count() <= self.plan.room,
            "the memory has more buckets than it has room for",
        );
        let CheckReply::Decided(decision) = reply? else {
            // Only a policy change or a hold in the log can overtake a waiting check.
            let is_first = self.plan.is_calm() && self.plan.changes == 0 && !self.plan.holds_in_log && items.len() == 1;
            self.story.require(!is_first || self.now_us <= since_us + SETTLE_US, "new holds starve a check");
            self.story.count(CoverageCase::WaitForHolds);
            self.callers.waiting.push(WaitingCheck { term: leader.term, items: items.to_vec(), since_us });
            return Some(false);
        };
        // A denial may be ordered before a reset or refund in the entry in flight.
        if decision.allowed || !leader.sends(gives_back) {
            self.story.record_decision(items, &decision, moment, Event::AdmittedAhead);
        }
        let seen = if is_former { CoverageCase::AdmittedByFormerLeader } else { CoverageCase::AdmittedFromMemory };
        self.story.tally.add(seen, decision.allowed.into());
        let has_plan = decision.results[0].usage.as_ref().is_some_and(|usage| usage.plan.is_some());
        self.story.tally.add(CoverageCase::AdmittedFromMemoryUnderPlan, (decision.allowed && has_plan).into());
        Some(decision.allowed)
    }

    /// Retries the checks that wait for holds.
    pub fn retry_waiting_checks(&mut self) {
        for WaitingCheck { term, items, since_us } in
            std::mem::take(&mut self.callers.waiting).into_iter().take(QUEUE_MAX)
        {
            if let Some(at) = self.leader_of(term)
                && self.answer(at, &items, since_us).is_none()
            {
                self.enqueue(at, Command::Check(CheckCommand { items, request_id: None }));
            }
        }
    }

    fn leader_of(&self, term: u64) -> Option<usize> {
        self.leaders.iter().position(|leader| leader.term == term && !leader.is_down)
    }

    /// Requests this shard's part of a check over several shards: in memory first, and then in the log.
    fn hold(&mut self, at: usize, bucket: usize, is_admitted: bool) {
        self.callers.holds += 2;
        let id = HoldId(self.callers.holds + u128::from(!is_admitted));
        let (items, moment) = (self.small_items(at, bucket), self.moment());
        let leader = &mut self.leaders[at];
        let cache = Cache { rows: &leader.replica.rows, is_cold: self.dice.one_in(self.plan.cache_misses) };
        let leading = leader.leading(self.now_us, self.plan.lease_us);
        // Only a caller that continues to the log peeks first. A flooding caller is denied by another shard, so its
        // peek never finds capacity there.
        let has_looked = self.plan.holds_in_log && is_admitted && self.callers.holds.is_multiple_of(4);
        let others = if has_looked { OtherShardsStatus::HadCapacity } else { OtherShardsStatus::Unknown };
        match leading.map_or(MemoryHoldReply::NeedsLog, |leading| {
            leader.memory.reserve_hold(id, &items, others, leading, &cache)
        }) {
            MemoryHoldReply::Held { taken, .. } => {
                let decision = Decision { allowed: true, results: taken };
                if is_admitted {
                    self.story.record_decision(&items, &decision, moment, Event::Promised);
                }
                self.story.count(CoverageCase::HoldInMemory);
                let delay_us = if self.dice.one_in(self.plan.losses) { 2 * HOLD_LEASE_US } else { SETTLE_US };
                let (costs, due_us) = (counted_costs(&items, &decision), self.now_us + self.dice.below(delay_us));
                self.callers.settlements.push(Settlement { term: leader.term, id, costs, due_us });
            }
            MemoryHoldReply::Denied(decision) if !leader.sends(gives_back) => {
                self.story.record_decision(&items, &decision, moment, Event::Promised);
            }
            MemoryHoldReply::NeedsLog if self.plan.holds_in_log => {
                let (attempt, request_id) = (1, None);
                let hold = if leader.format2.is_none() {
                    HoldCommand { id, attempt, decider: ShardId(2), items, request_id }.into()
                } else {
                    let lease_us = self.dice.pick(&[SECOND_US, HOLD_LEASE_US]);
                    LegacyHold { id, attempt, items, request_id, lease_us }.into()
                };
                self.enqueue(at, hold);
            }
            _ => {}
        }
    }

    /// Delivers the settlements that are due by `until_us`. Those that come too late find their holds expired.
    pub fn settle_holds(&mut self, until_us: u64) {
        let due: Vec<Settlement> =
            self.callers.settlements.extract_if(.., |message| message.due_us <= until_us).collect();
        for Settlement { term, id, costs, .. } in due {
            let Some(at) = self.leader_of(term).filter(|_| !self.dice.one_in(4 * self.plan.losses)) else { continue };
            let (moment, spent) = (self.moment(), is_admitted_elsewhere(id));
            let leader = &mut self.leaders[at];
            if leader.memory.settle_hold(id, spent, leader.clock.read(self.now_us)) && spent {
                costs.into_iter().for_each(|(bucket, cost)| self.story.record(bucket, moment, Event::Charged(cost)));
            }
        }
    }

    /// Peeks at the newest leader, from its memory or else with a query on its rows.
    fn peek(&mut self, bucket: usize) {
        let (moment, peeked) = (self.moment(), [self.item(self.leaders.len() - 1, bucket, 1)]);
        let leader = self.leaders.last_mut().unwrap();
        let cache = Cache { rows: &leader.replica.rows, is_cold: self.dice.one_in(self.plan.cache_misses) };
        let leading = leader.leading(self.now_us, self.plan.lease_us);
        let found = match leading
            .and_then(|leading| leader.memory.decide_from_memory(&peeked, CheckMode::Peek, leading, &cache))
        {
            Some(CheckReply::Decided(mut decision)) => decision.results.pop(),
            _ => leader.replica.peek(
                CheckItem { cost: 0, ..peeked[0].clone() },
                Some(&leader.memory),
                leader.clock.read(self.now_us),
            ),
        };
        // The level is certain only while no hold and no command is undecided.
        let mut held =
            self.callers.settlements.iter().map(|message| &message.costs).chain(self.log.holds.values()).flatten();
        let is_certain = leader.has_begun
            && !leader.sends(|command| !matches!(command, Command::AnswerAhead(_) | Command::Expire { .. }))
            && !held.any(|(other, _)| *other == bucket);
        if let Some(found) = found.filter(|found| is_certain && !found.exempt) {
            self.story.record(bucket, moment, Event::Peeked(found.remaining));
        }
    }

    fn give(&mut self) {
        let CheckItem { policy, key, cost, .. } = item(self.dice.index(BUCKETS.len()), 1 + self.dice.below(8));
        let admission = self.log.admissions.iter().nth(self.dice.index(self.log.admissions.len().max(1)));
        let command = match (self.dice.below(4), admission) {
            (0, _) => Command::Reset(ResetCommand { policy, key, only_rates: false }),
            (1, _) | (_, None) => Command::GiveBack(GiveBackCommand { policy, key, cost }),
            (_, Some(((bucket, id), admission))) => {
                let CheckItem { policy, key, cost, .. } = item(*bucket, admission.cost);
                Command::Refund(RefundCommand { policy, key, cost, request_id: id.clone(), by_tenant: false })
            }
        };
        self.newest().queue.push(command);
    }
}

fn gives_back(command: &Command) -> bool {
    matches!(command, Command::Reset(_) | Command::Refund(_) | Command::GiveBack(_))
}
