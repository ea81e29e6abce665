//! The reference model of idempotency keys, written from the API contract. Records expire immediately, without a
//! background sweep. The model shares only the types of commands and replies with the crate.

use std::collections::BTreeMap;

use onceward_core::idempotency::*;

/// An account and a key.
pub type AccountAndKey = (String, String);

#[derive(Debug, Clone, PartialEq)]
pub struct Record {
    pub token: u64,
    fingerprint: String,
    created_wall_ms: u64,
    ttl_us: u64,
    attempt: AttemptId,
    hold: bool,
    pub stage: Stage,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Stage {
    Working {
        lease_end: u64,
        lease_end_wall_ms: u64,
    },
    /// The lease of a key in `hold` mode has expired. `noted` is true once the shard has certainly committed that.
    Indeterminate {
        lease_end_wall_ms: u64,
        noted: bool,
    },
    Done {
        end: u64,
        wall_ms: u64,
        response: Response,
    },
}

#[derive(Debug, Default)]
pub struct Reference {
    pub now: u64,
    pub tokens: u64,
    pub records: BTreeMap<AccountAndKey, Record>,
}

fn name(account: &Account, key: &Key) -> AccountAndKey {
    (account.as_str().to_owned(), key.as_str().to_owned())
}

/// Returns whether two responses are equal, ignoring the order of their header names.
fn is_same_content(one: &Response, other: &Response) -> bool {
    let sorted = |response: &Response| {
        let mut headers = response.headers.clone();
        headers.sort_by(|a, b| a.0.cmp(&b.0));
        headers
    };
    one.status == other.status && one.body == other.body && sorted(one) == sorted(other)
}

impl Record {
    /// Returns the instants at which the record's lease or the record itself expires.
    pub fn expiry_instants(&self) -> Vec<u64> {
        match self.stage {
            Stage::Working { lease_end, .. } if self.hold => vec![lease_end],
            Stage::Working { lease_end, .. } => vec![lease_end, lease_end + self.ttl_us],
            Stage::Indeterminate { .. } => vec![],
            Stage::Done { end, .. } => vec![end],
        }
    }

    pub fn is_live(&self, now: u64) -> bool {
        matches!(self.stage, Stage::Working { lease_end, .. } if now < lease_end)
    }

    pub fn state(&self) -> RecordState {
        match self.stage {
            Stage::Working { .. } => RecordState::InProgress,
            Stage::Indeterminate { .. } => RecordState::Indeterminate,
            Stage::Done { .. } => RecordState::Completed,
        }
    }

    pub fn view(&self) -> RecordView {
        let mut view = RecordView {
            state: self.state(),
            created_wall_ms: self.created_wall_ms,
            lease_expires_wall_ms: None,
            completed_wall_ms: None,
            expires_wall_ms: None,
            response: None,
        };
        match &self.stage {
            Stage::Working { lease_end_wall_ms, .. } | Stage::Indeterminate { lease_end_wall_ms, .. } => {
                view.lease_expires_wall_ms = Some(*lease_end_wall_ms);
            }
            Stage::Done { wall_ms, response, .. } => {
                view.completed_wall_ms = Some(*wall_ms);
                view.expires_wall_ms = Some(wall_ms + self.ttl_us / 1_000);
                view.response = Some(response.clone());
            }
        }
        view
    }

    pub fn replay(&self, fingerprint: &str) -> Option<Replay> {
        match &self.stage {
            Stage::Done { wall_ms, response, .. } if self.fingerprint == fingerprint => {
                Some(Replay { response: response.clone(), completed_wall_ms: *wall_ms })
            }
            _ => None,
        }
    }
}

impl Reference {
    /// Advances the clock to `stamp`, unless it is already later.
    pub fn advance_to(&mut self, stamp: u64) {
        self.now = self.now.max(stamp);
        let now = self.now;
        self.records.retain(|_, record| match record.stage {
            Stage::Working { lease_end, .. } if !record.hold => now < lease_end + record.ttl_us,
            Stage::Done { end, .. } => now < end,
            _ => true,
        });
        for record in self.records.values_mut() {
            if let Stage::Working { lease_end, lease_end_wall_ms } = record.stage
                && record.hold
                && lease_end <= now
            {
                record.stage = Stage::Indeterminate { lease_end_wall_ms, noted: false };
            }
        }
    }

    /// Marks all indeterminate records as committed. Called after expiry has processed everything that was due.
    pub fn mark_indeterminate_committed(&mut self) {
        for record in self.records.values_mut() {
            if let Stage::Indeterminate { noted, .. } = &mut record.stage {
                *noted = true;
            }
        }
    }

    pub fn begin(&mut self, begin: &BeginCommand) -> BeginReply {
        let now = self.now;
        let name = name(&begin.account, &begin.key);
        let mut created_wall_ms = begin.wall_ms;
        if let Some(record) = self.records.get_mut(&name) {
            if record.fingerprint != begin.fingerprint {
                return BeginReply::FingerprintMismatch;
            }
            created_wall_ms = record.created_wall_ms;
            match &mut record.stage {
                Stage::Done { .. } => return BeginReply::Completed,
                Stage::Indeterminate { noted, .. } => {
                    *noted = true;
                    return BeginReply::Indeterminate;
                }
                Stage::Working { lease_end, lease_end_wall_ms } if now < *lease_end => {
                    let (token, remaining_us) = (record.token, *lease_end - now);
                    return if record.attempt == begin.attempt {
                        let lease = Lease { expires_wall_ms: *lease_end_wall_ms, remaining_us };
                        BeginReply::Started { token, lease }
                    } else {
                        BeginReply::InProgress { token, lease_remaining_us: remaining_us }
                    };
                }
                Stage::Working { lease_end_wall_ms, .. } if begin.on_lease_expiry == OnLeaseExpiry::Hold => {
                    record.stage = Stage::Indeterminate { lease_end_wall_ms: *lease_end_wall_ms, noted: true };
                    return BeginReply::Indeterminate;
                }
                Stage::Working { .. } => {}
            }
        }
        self.tokens += 1;
        let lease_end_wall_ms = begin.wall_ms + begin.lease_us / 1_000;
        let record = Record {
            token: self.tokens,
            fingerprint: begin.fingerprint.clone(),
            created_wall_ms,
            ttl_us: begin.ttl_us,
            attempt: begin.attempt.clone(),
            hold: begin.on_lease_expiry == OnLeaseExpiry::Hold,
            stage: Stage::Working { lease_end: now + begin.lease_us, lease_end_wall_ms },
        };
        self.records.insert(name, record);
        let lease = Lease { expires_wall_ms: lease_end_wall_ms, remaining_us: begin.lease_us };
        BeginReply::Started { token: self.tokens, lease }
    }

    /// Returns the record, if `token` is its newest token.
    fn owned(&mut self, account: &Account, key: &Key, token: u64) -> Option<&mut Record> {
        self.records.get_mut(&name(account, key)).filter(|record| record.token == token)
    }

    pub fn complete(&mut self, complete: &CompleteCommand) -> CompleteReply {
        let (now, given) = (self.now, complete.response.clone().to_uncompressed().unwrap());
        let Some(record) = self.owned(&complete.account, &complete.key, complete.token) else {
            return CompleteReply::Fenced;
        };
        if let Stage::Done { response, .. } = &record.stage {
            if !is_same_content(response, &given) {
                return CompleteReply::AlreadyCompleted;
            }
        } else {
            let (end, wall_ms) = (now + record.ttl_us, complete.wall_ms);
            record.stage = Stage::Done { end, wall_ms, response: given };
        }
        let Stage::Done { wall_ms, .. } = record.stage else { unreachable!("it is now") };
        CompleteReply::Completed {
            completed_wall_ms: wall_ms,
            expires_wall_ms: wall_ms + record.ttl_us / 1_000,
            messages: Vec::new(),
        }
    }

    pub fn abandon(&mut self, abandon: &AbandonCommand) -> AbandonReply {
        match self.owned(&abandon.account, &abandon.key, abandon.token) {
            None => AbandonReply::Fenced,
            Some(Record { stage: Stage::Done { .. }, .. }) => AbandonReply::AlreadyCompleted,
            Some(_) => {
                self.records.remove(&name(&abandon.account, &abandon.key));
                AbandonReply::Abandoned
            }
        }
    }

    pub fn extend(&mut self, extend: &ExtendCommand) -> ExtendReply {
        let now = self.now;
        let Some(record) = self.owned(&extend.account, &extend.key, extend.token) else { return ExtendReply::Fenced };
        if matches!(record.stage, Stage::Done { .. }) {
            return ExtendReply::AlreadyCompleted;
        }
        let lease_end_wall_ms = extend.wall_ms + extend.lease_us / 1_000;
        record.stage = Stage::Working { lease_end: now + extend.lease_us, lease_end_wall_ms };
        ExtendReply::Extended(Lease { expires_wall_ms: lease_end_wall_ms, remaining_us: extend.lease_us })
    }

    pub fn settle(&mut self, settle: &SettleRecordCommand) -> SettleRecordReply {
        let now = self.now;
        let Some(record) = self.records.get_mut(&name(&settle.account, &settle.key)) else {
            return SettleRecordReply::NotFound;
        };
        match &record.stage {
            Stage::Working { lease_end, .. } => {
                return SettleRecordReply::InProgress { lease_remaining_us: lease_end.saturating_sub(now) };
            }
            Stage::Done { response, .. } if !is_same_content(response, &settle.response) => {
                return SettleRecordReply::AlreadyCompleted;
            }
            Stage::Done { .. } => {}
            Stage::Indeterminate { .. } => {
                let (end, wall_ms) = (now + record.ttl_us, settle.wall_ms);
                record.stage = Stage::Done { end, wall_ms, response: settle.response.clone() };
            }
        }
        let Stage::Done { wall_ms, .. } = record.stage else { unreachable!("it is now") };
        SettleRecordReply::Completed {
            completed_wall_ms: wall_ms,
            expires_wall_ms: wall_ms + record.ttl_us / 1_000,
            messages: Vec::new(),
        }
    }

    pub fn delete(&mut self, delete: &DeleteRecordCommand) -> DeleteRecordReply {
        let name = name(&delete.account, &delete.key);
        match self.records.get(&name).map(Record::state) {
            None => DeleteRecordReply::NotFound,
            Some(state) if delete.only_indeterminate && state != RecordState::Indeterminate => {
                DeleteRecordReply::NotIndeterminate(state)
            }
            Some(_) => {
                self.records.remove(&name);
                DeleteRecordReply::Deleted
            }
        }
    }
}
