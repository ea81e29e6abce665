//! Test helpers for idempotency keys. Most tests need only one key, `k` of the account `acme`.

use bytes::Bytes;
use onceward_core::{
    codec::keys,
    command::{Command, Reply},
    idempotency::*,
    query::{Answer, Query, answer},
};

use super::Shard;

pub const LEASE_US: u64 = 30_000_000;
pub const TTL_US: u64 = 86_400_000_000;
/// The wall-clock time at which a shard's clock is zero.
const WALL_MS: u64 = 1_700_000_000_000;

pub fn account(name: &str) -> Account {
    Account::parse(name).expect("an account")
}

pub fn key(text: &str) -> Key {
    Key::parse(text).expect("a key")
}

pub fn record_row(owner: &str, name: &str) -> Bytes {
    keys::record(owner, name)
}

pub fn given(attempt: &str) -> AttemptId {
    AttemptId::Given(attempt.to_owned())
}

/// Returns a fixed response with this body.
pub fn response(body: &str) -> Response {
    let headers = vec![("content-type".to_owned(), HeaderValues::One("text/plain".to_owned()))];
    Response { status: 201, headers, body: Body::Text(body.to_owned()) }
}

impl Shard {
    pub fn wall_ms(&self) -> u64 {
        WALL_MS.saturating_add(self.now / 1_000)
    }

    /// Returns a `begin` of the key `k`, with default options.
    pub fn begin_command(&self, attempt: &str) -> BeginCommand {
        BeginCommand {
            account: account("acme"),
            key: key("k"),
            fingerprint: "f".to_owned(),
            ttl_us: TTL_US,
            lease_us: LEASE_US,
            on_lease_expiry: OnLeaseExpiry::Takeover,
            attempt: given(attempt),
            wall_ms: self.wall_ms(),
            request: None,
        }
    }

    pub fn holding(&self, attempt: &str) -> BeginCommand {
        BeginCommand { on_lease_expiry: OnLeaseExpiry::Hold, ..self.begin_command(attempt) }
    }

    pub fn begin(&mut self, command: BeginCommand) -> BeginReply {
        match self.apply(Command::Begin(command)) {
            Reply::Begin(reply) => reply,
            other => panic!("{other:?}"),
        }
    }

    /// Applies a `begin` that must start an attempt, and returns its fencing token.
    pub fn start(&mut self, command: BeginCommand) -> u64 {
        match self.begin(command) {
            BeginReply::Started { token, .. } => token,
            other => panic!("{other:?}"),
        }
    }

    pub fn complete(&mut self, token: u64, response: impl Into<StoredResponse>) -> CompleteReply {
        let (account, key, wall_ms) = (account("acme"), key("k"), self.wall_ms());
        match self.apply(Command::Complete(CompleteCommand {
            account,
            key,
            token,
            response: response.into(),
            wall_ms,
            publishing: Default::default(),
            trace: None,
        })) {
            Reply::Complete(reply) => reply,
            other => panic!("{other:?}"),
        }
    }

    /// Returns the reply expected for a completion at the current time.
    pub fn completed_now(&self) -> CompleteReply {
        let completed_wall_ms = self.wall_ms();
        CompleteReply::Completed {
            completed_wall_ms,
            expires_wall_ms: completed_wall_ms + TTL_US / 1_000,
            messages: Vec::new(),
        }
    }

    pub fn abandon(&mut self, token: u64) -> AbandonReply {
        match self.apply(Command::Abandon(AbandonCommand {
            account: account("acme"),
            key: key("k"),
            token,
            retires: false,
        })) {
            Reply::Abandon(reply) => reply,
            other => panic!("{other:?}"),
        }
    }

    pub fn extend(&mut self, token: u64, lease_us: u64) -> ExtendReply {
        let (account, key, wall_ms) = (account("acme"), key("k"), self.wall_ms());
        match self.apply(Command::Extend(ExtendCommand { account, key, token, lease_us, wall_ms })) {
            Reply::Extend(reply) => reply,
            other => panic!("{other:?}"),
        }
    }

    pub fn delete(&mut self) -> DeleteRecordReply {
        match self.apply(Command::DeleteRecord(DeleteRecordCommand {
            account: account("acme"),
            key: key("k"),
            only_indeterminate: false,
        })) {
            Reply::DeleteRecord(reply) => reply,
            other => panic!("{other:?}"),
        }
    }

    pub fn settle_record(&mut self, response: Response) -> SettleRecordReply {
        let (account, key, wall_ms) = (account("acme"), key("k"), self.wall_ms());
        match self.apply(Command::SettleRecord(SettleRecordCommand {
            account,
            key,
            response,
            wall_ms,
            publishing: Default::default(),
        })) {
            Reply::SettleRecord(reply) => reply,
            other => panic!("{other:?}"),
        }
    }

    pub fn run_query(&self, query: Query) -> Answer {
        answer(self.id, &self.rows, &query).expect("memory rows are sound")
    }

    pub fn record(&self) -> Option<RecordView> {
        match self.run_query(Query::Record { account: account("acme"), key: key("k") }) {
            Answer::Record(record) => record,
            other => panic!("{other:?}"),
        }
    }

    pub fn state(&self) -> Option<RecordState> {
        self.record().map(|record| record.state)
    }

    pub fn replay(&self, fingerprint: &str) -> Option<Replay> {
        let fingerprint = fingerprint.to_owned();
        match self.run_query(Query::Replay { account: account("acme"), key: key("k"), fingerprint, bytes_max: None }) {
            Answer::Replay(replay) => replay,
            other => panic!("{other:?}"),
        }
    }

    pub fn has_moved_on(&self, token: u64) -> bool {
        has_attempt_ended(&self.rows, &account("acme"), &key("k"), token).expect("memory rows are sound")
    }

    /// Returns one page of records, and the key after which the next page begins.
    pub fn page(
        &self,
        owner: &str,
        state: Option<RecordState>,
        after: Option<&str>,
        limit: u32,
    ) -> (Vec<RecordSummary>, Option<Key>) {
        let query = Query::Records { account: account(owner), state, after: after.map(key), limit };
        match self.run_query(query) {
            Answer::Records(page) => (page.records, page.next),
            other => panic!("{other:?}"),
        }
    }

    /// Returns the records of all pages.
    pub fn list(&self, owner: &str, state: Option<RecordState>, limit: u32) -> Vec<RecordSummary> {
        let (mut all, mut next) = self.page(owner, state, None, limit);
        while let Some(after) = next {
            // Pass the cursor key in the form that callers write.
            let (records, behind) = self.page(owner, state, Some(&after.to_string()), limit);
            assert!(records.len() <= limit as usize);
            all.extend(records);
            next = behind;
        }
        all
    }
}
