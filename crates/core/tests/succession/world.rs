//! Simulates Raft and the passing of time for one shard.
//!
//! Only the newest leader renews its lease and extends the log. A previous leader answers until its lease ends. Its
//! entry in flight is lost, or committed at a later election.

use onceward_core::{
    codec::keys,
    command::Command,
    format::{Format, RaiseFormat},
    limits::{bounds::*, *},
    placement::ShardIdAndCount,
    time::ShardTime,
};

use crate::{
    callers::Callers,
    dice::SeededRng,
    format2::Format2Memory,
    judge::judge,
    leader::{Clock, EntryStage, Leader},
    log::Log,
    plan::{SECOND_US, ScheduleParams},
    plans::PlanMode,
    policies::{BUCKETS, Policies, item},
    replica::Replica,
    story::{Coverage, CoverageCase, History, Moment},
};

const TICKS: usize = 250;

pub struct World {
    pub dice: SeededRng,
    pub plan: ScheduleParams,
    pub now_us: u64,
    pub log: Log,
    /// All leaders, with the newest last.
    pub leaders: Vec<Leader>,
    pub callers: Callers,
    pub story: History,
    /// For each bucket, the plan that callers name now and the one that they named before.
    pub named: [[Option<&'static str>; 2]; BUCKETS.len()],
    policies: Policies,
    moments: u64,
    stalled_until_us: u64,
    /// Whether the nodes still run a build of format 2. That ends with the first leader of this build.
    has_old_nodes: bool,
}

impl World {
    pub fn new(seed: u64, plans: PlanMode) -> World {
        let mut dice = SeededRng::new(seed);
        let plan = ScheduleParams::draw(plans, &mut dice);
        let policies = Policies::new(plan.reshapes, plans, &mut dice);
        let mut world = World {
            dice,
            plan,
            now_us: SECOND_US,
            log: Log::new(plan),
            leaders: Vec::new(),
            callers: Callers::default(),
            story: History::default(),
            named: std::array::from_fn(|bucket| [plans.named(bucket); 2]),
            policies,
            moments: 0,
            stalled_until_us: 0,
            has_old_nodes: plan.begins_at_format2,
        };
        world.elect();
        world.send_upkeep();
        world.flush();
        world
    }

    /// Runs the schedule, and returns its first violation.
    pub fn run(mut self, tally: &mut Coverage) -> Result<(), String> {
        for _ in 0..TICKS {
            self.pass_time();
            self.retry_waiting_checks();
            self.move_entries();
            self.administer();
            self.change_leaders();
            self.move_entries();
            self.call();
            self.move_entries();
        }
        self.close();
        let debits = &self.log.replica.fields::<LeaderChangeHistory>(&keys::LEADER_HISTORY)["debits"];
        tally.add(CoverageCase::Debit, debits["due"].as_array().map_or(0, Vec::len) as u64);
        tally.add(CoverageCase::ForgottenDebit, (debits["forgotten"].as_u64() > Some(0)).into());
        tally.add_all(&self.story.tally);
        let mut stories = self.story.events.iter_mut();
        let verdict = stories.try_for_each(|events| judge(events, self.plan.calm_flight_us, tally));
        verdict.and(self.story.flaw.map_or(Ok(()), Err)).map_err(|flaw| format!("{flaw}\n{:?}", self.plan))
    }

    pub fn moment(&mut self) -> Moment {
        self.moments += 1;
        Moment { number: self.moments, at_us: self.now_us }
    }

    pub fn newest(&mut self) -> &mut Leader {
        self.leaders.last_mut().unwrap()
    }

    fn pass_time(&mut self) {
        let ScheduleParams { tick_us, is_regular, .. } = self.plan;
        // After four debits a shard stays closed for two minutes, in which little can go wrong.
        let pauses = if self.newest().memory.is_closed() && !self.has_old_nodes { 15 } else { 50 };
        let step_us = match self.dice.one_in(pauses) {
            true => SECOND_US * self.dice.pick(&[2, 5, 15, 29, 33, 61, 120, 120]),
            false if is_regular => tick_us,
            false => self.dice.below(2 * tick_us),
        };
        let then_us = self.now_us + step_us;
        self.settle_holds(then_us);
        if let Some(flight_us) = self.plan.calm_flight_us
            && self.newest().flight.as_ref().is_some_and(|(entry, _)| then_us > entry.made.at_us + flight_us)
        {
            self.finish_entry();
        }
        self.now_us = then_us;
        let newest = self.newest().term;
        self.leaders.retain(|leader| leader.term == newest || then_us < leader.renewed_at_us + 2 * PREVIOUS_LEADER_US);
        if !self.dice.one_in(3) {
            let sent_at_us = then_us.saturating_sub(self.dice.pick(&[0, 0, 0, tick_us, 4 * tick_us]));
            let leader = self.newest();
            leader.renewed_at_us = leader.renewed_at_us.max(sent_at_us);
        }
        if self.dice.one_in(self.plan.stalls) {
            self.stalled_until_us = then_us + self.dice.below(20 * tick_us);
        }
    }

    fn move_entries(&mut self) {
        let newest = self.leaders.len() - 1;
        for at in 0..=newest {
            while !self.leaders[at].is_down && !self.dice.one_in(3) {
                let (made, is_stalled) = (self.moment(), self.now_us < self.stalled_until_us);
                let leader = &mut self.leaders[at];
                match leader.flight {
                    None if leader.wants_entry(self.now_us) || self.dice.one_in(30) => {
                        // A cache miss can leave a cached level too low, which may cost admissions. So a schedule
                        // without faults has none.
                        leader.begin_entry(made, !self.plan.is_calm() && self.dice.one_in(self.plan.cache_misses));
                    }
                    Some((_, EntryStage::Sent)) if self.dice.one_in(self.plan.losses) => {
                        leader.refuse_entry();
                        self.story.count(CoverageCase::RefusedEntry);
                    }
                    Some((_, EntryStage::Sent)) if at != newest => break,
                    Some(_) if !is_stalled => leader.advance_entry(&mut self.log, &mut self.story),
                    _ => break,
                }
            }
        }
    }

    /// Takes the newest leader's entry in flight through all its stages.
    fn finish_entry(&mut self) {
        let leader = self.leaders.last_mut().unwrap();
        while leader.flight.is_some() {
            leader.advance_entry(&mut self.log, &mut self.story);
        }
    }

    /// Commits and applies the entries that the newest leader wants now. A few are always enough.
    fn flush(&mut self) {
        self.finish_entry();
        for _ in 0..5 {
            let made = self.moment();
            if !self.newest().wants_entry(made.at_us) {
                return;
            }
            self.newest().begin_entry(made, false);
            self.finish_entry();
        }
        self.story.require(false, "a leader makes entries without end");
    }

    fn administer(&mut self) {
        if self.dice.one_in(self.plan.changes) {
            self.policies.change_anything(&mut self.dice);
        }
        if self.dice.one_in(self.plan.expiries) {
            let limit = self.dice.pick(&[1, 100, 100]);
            self.newest().queue.push(Command::Expire { up_to: ShardTime(u64::MAX), limit });
        }
        if self.dice.one_in(40) {
            let leader = self.newest();
            leader.replica = Replica::open(std::mem::take(&mut leader.replica.rows));
        }
        if self.dice.one_in(2) {
            self.send_upkeep();
        }
        if self.dice.one_in(self.plan.change_storms) {
            self.change_storm();
        }
    }

    /// Queues the commands that nodes resend until they are applied: the format upgrade and the policy copies.
    fn send_upkeep(&mut self) {
        let is_upgradable = !self.has_old_nodes && Format::load(&self.log.replica.rows).unwrap() < Format::NEWEST;
        let upgrade = is_upgradable.then_some(Command::RaiseFormat(RaiseFormat { to: Format::NEWEST }));
        let copy = self.policies.copy(self.log.synced_revision);
        self.newest().queue.extend(upgrade.into_iter().chain(copy));
    }

    fn change_leaders(&mut self) {
        let (now_us, is_calm) = (self.now_us, self.plan.is_calm());
        if self.dice.one_in(self.plan.crash_storms) && !self.has_old_nodes {
            self.crash_storm();
        }
        if self.dice.one_in(self.plan.crashes) {
            return self.lose_leader();
        }
        let Some(since_us) = self.newest().closing_since_us else {
            let since_us = self.dice.one_in(self.plan.hand_overs).then_some(now_us);
            return self.newest().set_closing(since_us);
        };
        if self.dice.one_in(5) {
            self.story.count(CoverageCase::AbortedClosing);
            self.newest().set_closing(None);
        } else if self.newest().memory.is_closed() || !is_calm && now_us >= since_us + SECOND_US {
            // The node stops closing when the handover is done, but its lease may last longer.
            self.newest().set_closing(None);
            self.newest().is_down = is_calm;
            self.elect();
        }
    }

    /// The newest leader crashes, or is cut off.
    fn lose_leader(&mut self) {
        let former = self.leaders.len() - 1;
        if self.newest().format2.is_some() && !self.dice.one_in(4) {
            // A format 2 leader has an advance only in the rows that it has written.
            let check = |bucket| Command::Check(CheckCommand { items: vec![item(bucket, 1)], request_id: None });
            self.newest().queue.extend((0..BUCKETS.len()).map(check));
            self.flush();
        }
        self.newest().is_down = !self.plan.is_sneaky && self.dice.one_in(3);
        self.elect();
        if self.dice.one_in(2) {
            (0..BUCKETS.len()).for_each(|bucket| self.use_advance(former, bucket));
        }
    }

    fn elect(&mut self) {
        for leader in &mut self.leaders {
            if matches!(&leader.flight, Some((entry, EntryStage::Sent)) if entry.index == self.log.length)
                && self.dice.one_in(2)
            {
                leader.advance_entry(&mut self.log, &mut self.story);
                self.story.count(CoverageCase::InheritedEntry);
            }
        }
        // The successor's clock goes on from the last stamp, but it may have received that late.
        let passed_us = self.now_us - self.log.made_at_us;
        let lag_us = if !self.plan.is_calm() && self.dice.one_in(4) { self.dice.below(passed_us + 1) } else { 0 };
        let per_mille = if self.plan.has_drift { self.dice.pick(&[990, 997, 1_000]) } else { 1_000 };
        let clock = Clock { stamp: self.log.stamp.plus_us(passed_us - lag_us), set_at_us: self.now_us, per_mille };
        let mut memory = LeaderBuckets::with_capacity(7, ShardIdAndCount::default(), self.plan.room);
        // A node that has led before may lead again.
        if let Some(former) = self.leaders.last_mut().filter(|former| former.is_down && self.dice.one_in(2)) {
            std::mem::swap(&mut memory, &mut former.memory);
        }
        let term = self.leaders.last().map_or(1, |former| former.term + 1);
        let mut leader = Leader::new(term, clock, &self.log, memory);
        if self.has_old_nodes && (term == 1 || self.dice.one_in(3)) {
            leader.format2 = Some(Format2Memory::default());
        }
        self.leaders.push(leader);
        if self.has_old_nodes && self.newest().format2.is_none() {
            self.has_old_nodes = false;
            self.send_upkeep();
        }
    }

    /// Crashes more leaders than the shard remembers. Each uses up its advance and logs nothing.
    fn crash_storm(&mut self) {
        self.plan.crash_storms = 0;
        self.send_upkeep();
        for _ in 0..DEBITS_MAX + 30 {
            self.now_us += RECENT_DEBITS_US / RECENT_DEBITS_MAX as u64 + 2 * SECOND_US;
            self.flush();
            self.leaders.drain(..self.leaders.len() - 1);
            self.leaders[0].renewed_at_us = self.now_us;
            self.elect();
            self.flush();
            (0..BUCKETS.len()).for_each(|bucket| self.use_advance(0, bucket));
        }
    }

    /// Changes a policy's limit more often than the shard remembers.
    fn change_storm(&mut self) {
        let mut applied = 0;
        for _ in 0..LIMIT_CHANGES_MAX + 2 {
            let before = self.log.synced_revision;
            self.policies.change_limit("api", &mut self.dice);
            self.send_upkeep();
            self.flush();
            applied += usize::from(self.log.synced_revision > before);
        }
        self.story.tally.add(CoverageCase::ForgottenTerms, (applied > LIMIT_CHANGES_MAX).into());
    }

    /// Checks that, after any schedule, an undisturbed leader flushes everything and closes its shard.
    fn close(&mut self) {
        self.settle_holds(u64::MAX);
        self.finish_entry();
        self.now_us += 2 * HOLD_LEASE_US;
        let made = self.moment();
        self.newest().set_closing(Some(made.at_us));
        self.newest().begin_entry(made, false);
        self.flush();
        let memory = &self.leaders.last().unwrap().memory;
        self.story.require(memory.is_closed() && !memory.has_unlogged_tokens(), "a leader can't close its shard");
    }
}
