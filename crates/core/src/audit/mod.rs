//! The audit log: rows of the system shard that record who changed the configuration or read a secret.
//!
//! Events are numbered in the order in which they are stored. Each belongs to an [`AuditSection`] of bounded size, and
//! evicts only older events of its own section. The event with a request's result replaces the event that recorded the
//! start of that request.

mod event;

pub use event::{Actor, AuditEvent, AuditOutcome};
use serde::{Deserialize, Serialize};

use crate::{
    cluster::NodeId,
    codec::{self, keys},
    format::Format,
    restore_record::RestoreRecord,
    rows::{ReadRows, Row, Rows, RowsError, Table, corruption_error, decode, read},
};

/// A section keeps at most this many events.
pub const SECTION_EVENTS_MAX: u64 = 25_000;
/// A section keeps at most this many bytes, because every node has a copy. A typical event takes 200 bytes.
pub const SECTION_BYTES_MAX: u64 = 8 << 20;
pub const PAGE_MAX: u32 = 250;
/// How many of a section's newest events are searched for a duplicate when an event is resent.
const RESENT_SEARCH_MAX: usize = 256;

/// A partition of the audit log with its own size limit. Its discriminant is part of its row keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuditSection {
    /// Actions of operators: on policies, gates, nodes and backups.
    Cluster = 0,
    /// Routine actions of backend services, such as creating applications.
    Services = 1,
    /// All requests from customers, and from API tokens that are bound to an account.
    Tenants = 2,
    /// Requests from other API tokens that lacked the required permission.
    Forbidden = 3,
}

impl AuditSection {
    pub const ALL: [AuditSection; 4] =
        [AuditSection::Cluster, AuditSection::Services, AuditSection::Tenants, AuditSection::Forbidden];

    pub const fn as_str(self) -> &'static str {
        match self {
            AuditSection::Cluster => "cluster",
            AuditSection::Services => "services",
            AuditSection::Tenants => "tenants",
            AuditSection::Forbidden => "forbidden",
        }
    }

    pub fn parse(text: &str) -> Option<AuditSection> {
        AuditSection::ALL.into_iter().find(|section| section.as_str() == text)
    }

    fn key(self, number: u64) -> bytes::Bytes {
        keys::audit_event(self as u8, number)
    }

    /// Returns at most `limit` rows of this section, starting just after or before the cursor `from`.
    fn scan(self, rows: &dyn ReadRows, from: AuditCursor, limit: usize) -> Result<Vec<Row>, RowsError> {
        let prefix = &self.key(0)[..2];
        match from {
            AuditCursor::After(number) => rows.scan(Table::State, prefix, Some(&self.key(number)), limit),
            AuditCursor::Before(number) => rows.scan_back(Table::State, prefix, Some(&self.key(number)), limit),
        }
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct AuditHead {
    last_number: u64,
    sections: [SectionTotals; AuditSection::ALL.len()],
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct SectionTotals {
    events: u64,
    bytes: u64,
    /// All events up to this number have been evicted, so scans can skip their tombstones.
    dropped_through: u64,
}

impl SectionTotals {
    fn remove(&mut self, rows: &mut dyn Rows, (key, value): Row) {
        self.events = self.events.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(value.len() as u64);
        rows.delete(Table::State, key);
    }
}

/// A command that appends an event to the audit log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditCommand {
    pub section: AuditSection,
    pub event: Box<AuditEvent>,
    /// The number of the event that recorded the start of this request, and that the new event replaces.
    pub replaces: Option<u64>,
    /// Whether this is a retry, so that an earlier copy of the command may already have been applied.
    pub is_resent: bool,
}

/// The number of the stored event, or `None` if an old entry is replayed on a shard without an audit log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditReply(pub Option<u64>);

impl AuditCommand {
    pub(crate) fn apply(&self, rows: &mut dyn Rows) -> Result<AuditReply, RowsError> {
        if Format::load(rows)?.lacks_audit_log() {
            return Ok(AuditReply(None));
        }
        let (section, value) = (self.section, codec::encode(&self.event));
        if self.is_resent {
            let newest = section.scan(rows, AuditCursor::NEWEST, RESENT_SEARCH_MAX)?;
            if let Some((key, _)) = newest.iter().find(|(_, stored)| *stored == value) {
                return Ok(AuditReply(Some(event_number_from_key(key)?)));
            }
        }
        let mut head: AuditHead = read(rows, &keys::AUDIT_HEAD)?.unwrap_or_default();
        let totals = &mut head.sections[section as usize];
        if let Some(key) = self.replaces.map(|number| section.key(number))
            && let Some(started) = rows.get(Table::State, &key)?
        {
            totals.remove(rows, (key, started));
        }
        totals.events = totals.events.saturating_add(1);
        totals.bytes = totals.bytes.saturating_add(value.len() as u64);
        while totals.events > SECTION_EVENTS_MAX || totals.bytes > SECTION_BYTES_MAX {
            let Some(oldest) = section.scan(rows, AuditCursor::After(totals.dropped_through), 1)?.pop() else { break };
            totals.dropped_through = event_number_from_key(&oldest.0)?;
            totals.remove(rows, oldest);
        }
        head.last_number = head.last_number.saturating_add(1);
        rows.put(Table::State, section.key(head.last_number), value);
        rows.put(Table::State, keys::AUDIT_HEAD.clone(), codec::encode(&head));
        Ok(AuditReply(Some(head.last_number)))
    }
}

/// Appends an event for a restore. The event numbers jump ahead, so that a reader whose cursor is from the old cluster
/// misses no new events.
pub fn record_restore(rows: &mut dyn Rows, node: NodeId, restored: &RestoreRecord) -> Result<(), RowsError> {
    let head: AuditHead = read(rows, &keys::AUDIT_HEAD)?.unwrap_or_default();
    let head = AuditHead { last_number: head.last_number.max(restored.token_and_sequence_floor()), ..head };
    rows.put(Table::State, keys::AUDIT_HEAD.clone(), codec::encode(&head));
    let event = Box::new(AuditEvent {
        wall_ms: restored.restored_wall_ms,
        node,
        request_id: String::new(),
        actor: Actor::Anybody,
        client: String::new(),
        method: "RESTORE".to_owned(),
        path: String::new(),
        about: vec![("source".to_owned(), restored.source.clone())],
        status: Some(200),
    });
    AuditCommand { section: AuditSection::Cluster, event, replaces: None, is_resent: false }.apply(rows).map(drop)
}

fn event_number_from_key(key: &[u8]) -> Result<u64, RowsError> {
    let number = key.get(2..).and_then(|bytes| bytes.try_into().ok()).map(u64::from_be_bytes);
    number.ok_or_else(|| corruption_error(Table::State, key, "this is not the key of an audit event"))
}

/// A query for one page of the audit log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditQuery {
    /// The section to list, or `None` for all sections.
    pub section: Option<AuditSection>,
    pub from: AuditCursor,
    pub limit: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuditCursor {
    /// Lists the events after this number, oldest first.
    After(u64),
    /// Lists the events before this number, newest first.
    Before(u64),
}

impl AuditCursor {
    pub const NEWEST: AuditCursor = AuditCursor::Before(u64::MAX);
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditPage(pub Vec<AuditEntry>);

/// An audit event with its number and section.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEntry {
    pub number: u64,
    pub section: AuditSection,
    pub event: AuditEvent,
}

impl AuditQuery {
    pub(crate) fn answer(&self, rows: &dyn ReadRows) -> Result<AuditPage, RowsError> {
        let limit = self.limit.min(PAGE_MAX) as usize;
        let mut entries = Vec::new();
        for section in
            AuditSection::ALL.into_iter().filter(|section| self.section.is_none_or(|wanted| wanted == *section))
        {
            for (key, value) in section.scan(rows, self.from, limit)? {
                entries.push(AuditEntry {
                    number: event_number_from_key(&key)?,
                    section,
                    event: decode(&key, &value)?,
                });
            }
        }
        entries.sort_by_key(|entry| entry.number);
        if matches!(self.from, AuditCursor::Before(_)) {
            entries.reverse();
        }
        entries.truncate(limit);
        Ok(AuditPage(entries))
    }
}
