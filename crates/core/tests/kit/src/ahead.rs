//! Test helpers for a shard whose leader answers ahead.

use bytes::Bytes;
use onceward_core::{
    command::{Command, Reply},
    format::{Format, RaiseFormat},
    limits::{AnswerAheadCommand, AppliedRowsReader, CheckMode, PolicySpec},
    rows::{ReadRows, RowsError},
};

use super::{MemoryRows, Shard, decision, token_bucket};

pub const SECOND: u64 = 1_000_000;

/// Returns a token bucket that refills one token a second, holds 80, and has an advance of 10.
pub fn standard_bucket() -> PolicySpec {
    token_bucket("1/s", 80)
}

impl Shard {
    /// Returns a shard of format 2 in its first term, with the policy `api`.
    pub fn with_leader(spec: PolicySpec) -> Shard {
        let mut shard = Shard { term: 1, now: 600 * SECOND, ..Shard::data() };
        shard.policy("api", spec);
        shard
    }

    /// Returns a shard with the policy `api` that has been upgraded to the newest format and opened.
    pub fn opened(spec: PolicySpec) -> Shard {
        Shard::opened_at(Format::NEWEST, spec)
    }

    pub fn opened_at(format: Format, spec: PolicySpec) -> Shard {
        let mut shard = Shard::with_leader(spec);
        shard.apply(RaiseFormat { to: format }.into());
        shard.ahead(AnswerAheadCommand::Open);
        shard
    }

    pub fn ahead(&mut self, command: AnswerAheadCommand) {
        assert_eq!(self.apply(Command::AnswerAhead(command)), Reply::AnswerAhead);
    }

    /// Applies the first entry of another leader.
    pub fn change_leader(&mut self) {
        self.term += 1;
        self.apply_all(Vec::new());
    }

    /// Changes the leader, waits until the previous leader's lease has ended, and opens the shard.
    pub fn crash_and_recover(&mut self) {
        self.change_leader();
        self.now += 2 * SECOND;
        self.ahead(AnswerAheadCommand::Open);
    }

    /// Returns the tokens that a key of `api` has left according to the stored rows.
    pub fn tokens(&mut self, key: &str) -> u64 {
        decision(self.check_as(CheckMode::Peek, &[("api", key, 0)], None)).results[0].remaining
    }
}

impl AppliedRowsReader for MemoryRows {
    fn get_cached(&self, key: &[u8]) -> Option<Option<Bytes>> {
        Some(self.state.get(key).cloned())
    }

    fn read(&self, read: &mut dyn FnMut(&dyn ReadRows) -> Result<(), RowsError>) -> Result<(), RowsError> {
        read(self)
    }
}
