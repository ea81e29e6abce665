//! A simulated leader, with its own clock, lease, replica and memory, and at most one entry in flight. It never learns
//! that it has a successor.

use onceward_core::{
    command::{Command, EntryBatch},
    format::{Format, RaiseFormat},
    limits::{AppliedLimitChanges, LeaderBuckets, LeadershipProof},
    time::ShardTime,
};

use crate::{
    format2::Format2Memory,
    log::{Entry, Log},
    replica::{Cache, Replica},
    story::{History, Moment},
};

/// A leader's clock. It shows `stamp` at the true time `set_at_us`, and runs at `per_mille` thousandths of the true
/// rate.
#[derive(Clone, Copy)]
pub struct Clock {
    pub stamp: ShardTime,
    pub set_at_us: u64,
    pub per_mille: u64,
}

pub enum EntryStage {
    Sent,
    Committed,
    /// The entry is applied to the leader's rows, but its memory has not been notified yet.
    Applied(AppliedLimitChanges),
}

pub struct Leader {
    pub term: u64,
    pub clock: Clock,
    pub renewed_at_us: u64,
    pub is_down: bool,
    /// Whether an entry of this leader's term has been applied.
    pub has_begun: bool,
    pub closing_since_us: Option<u64>,
    pub replica: Replica,
    pub memory: LeaderBuckets,
    /// The memory of a format 2 leader, which doesn't use `memory`.
    pub format2: Option<Format2Memory>,
    pub queue: Vec<Command>,
    pub flight: Option<(Entry, EntryStage)>,
    next_index: usize,
}

impl Clock {
    pub fn read(self, at_us: u64) -> ShardTime {
        self.stamp.plus_us((at_us - self.set_at_us) * self.per_mille / 1_000)
    }
}

impl Leader {
    pub fn new(term: u64, clock: Clock, log: &Log, mut memory: LeaderBuckets) -> Leader {
        memory.enter_term(term);
        memory.set_closing(false);
        Leader {
            term,
            clock,
            renewed_at_us: clock.set_at_us,
            is_down: false,
            has_begun: false,
            closing_since_us: None,
            replica: Replica::open(log.replica.rows.clone()),
            memory,
            format2: None,
            queue: Vec::new(),
            flight: None,
            next_index: log.length,
        }
    }

    pub fn leading(&self, now_us: u64, lease_us: u64) -> Option<LeadershipProof> {
        let (now, renewed) = (self.clock.read(now_us), self.clock.read(self.renewed_at_us));
        (!self.is_down && now.since_us(renewed) < lease_us).then_some(LeadershipProof { term: self.term, now, renewed })
    }

    pub fn set_closing(&mut self, since_us: Option<u64>) {
        self.closing_since_us = since_us;
        self.memory.set_closing(since_us.is_some());
    }

    pub fn sends(&self, is_meant: impl Fn(&Command) -> bool) -> bool {
        self.flight.as_ref().is_some_and(|(entry, _)| entry.batch.commands.iter().any(is_meant))
    }

    pub fn wants_entry(&self, now_us: u64) -> bool {
        !self.has_begun
            || !self.queue.is_empty()
            || self.format2.as_ref().is_some_and(Format2Memory::has_unlogged)
            || self.memory.next_entry_deadline().is_some_and(|due| due <= self.clock.read(now_us))
    }

    pub fn begin_entry(&mut self, made: Moment, is_cold: bool) {
        let (mut commands, mut stamp) = (std::mem::take(&mut self.queue), self.clock.read(made.at_us));
        match &mut self.format2 {
            Some(memory) => memory.begin_entry(&mut commands),
            None if Format::load(&self.replica.rows).unwrap() < Format::FLOOR => {
                self.queue = std::mem::replace(&mut commands, vec![RaiseFormat { to: Format::FLOOR }.into()]);
            }
            None => {
                let cache = Cache { rows: &self.replica.rows, is_cold };
                stamp = self.memory.prepare_entry(&mut commands, self.term, stamp, &cache);
            }
        }
        let batch = EntryBatch { stamp, commands, term: self.term };
        self.flight = Some((Entry { batch, made, index: self.next_index }, EntryStage::Sent));
    }

    pub fn refuse_entry(&mut self) {
        self.flight = None;
        match &mut self.format2 {
            Some(memory) => memory.end_entry(None),
            None => self.memory.on_entry_refused(self.term),
        }
    }

    /// Takes the entry in flight one stage further.
    pub fn advance_entry(&mut self, log: &mut Log, story: &mut History) {
        let Some((entry, stage)) = self.flight.take() else { return };
        let next = match stage {
            EntryStage::Sent => {
                assert_eq!(entry.index, log.length);
                log.commit(&entry, story);
                EntryStage::Committed
            }
            EntryStage::Committed => {
                let (replies, applied) = self.replica.apply(&entry.batch);
                self.next_index += 1;
                if self.next_index == log.length {
                    story.require(replies == log.replies && self.replica.rows == log.replica.rows, "replicas differ");
                }
                EntryStage::Applied(applied)
            }
            EntryStage::Applied(applied) => {
                self.has_begun = true;
                return match &mut self.format2 {
                    Some(memory) => memory.end_entry(Some(&entry.batch)),
                    None => self.memory.on_entry_applied(self.term, applied),
                };
            }
        };
        self.flight = Some((entry, next));
    }
}
