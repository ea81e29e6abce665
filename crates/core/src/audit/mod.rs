//! The audit log: rows of the system shard that say who changed the configuration or read a secret.
//!
//! Events are numbered in the order in which they are stored. Each lies in a [`Section`], and pushes only older events
//! of its own section out. The event that says how a call ended replaces the one that says that it started.

mod event;

pub use event::{Actor, Event, Outcome};
use serde::{Deserialize, Serialize};

use crate::{
    cluster::NodeId,
    codec::{self, keys},
    format::Format,
    restored::Restored,
    rows::{ReadRows, Row, Rows, RowsError, Table, corrupt, decode, read},
};

/// A section keeps at most this many events.
pub const SECTION_EVENTS_MAX: u64 = 25_000;
/// A section keeps at most this many bytes, because every node has a copy. A usual event has 200.
pub const SECTION_BYTES_MAX: u64 = 8 << 20;
pub const PAGE_MAX: u32 = 250;
/// An event that is sent again is looked for among this many of the newest in its section.
const RESENT_SEARCH_MAX: usize = 256;

/// The number of a section is a part of its keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Section {
    /// It has the work of operators: policies, gates, nodes and backups.
    Cluster = 0,
    /// It has what programs do all day, such as creating applications.
    Services = 1,
    /// It has all calls of customers, and of tokens that are bound to an account.
    Tenants = 2,
    /// It has the calls of other tokens that lack the right.
    Forbidden = 3,
}

impl Section {
    pub const ALL: [Section; 4] = [Section::Cluster, Section::Services, Section::Tenants, Section::Forbidden];

    pub const fn as_str(self) -> &'static str {
        match self {
            Section::Cluster => "cluster",
            Section::Services => "services",
            Section::Tenants => "tenants",
            Section::Forbidden => "forbidden",
        }
    }

    pub fn parse(text: &str) -> Option<Section> {
        Section::ALL.into_iter().find(|section| section.as_str() == text)
    }

    fn key(self, number: u64) -> bytes::Bytes {
        keys::audit_event(self as u8, number)
    }

    /// Returns at most `limit` rows, beginning next to the number that `from` names.
    fn scan(self, rows: &dyn ReadRows, from: Cursor, limit: usize) -> Result<Vec<Row>, RowsError> {
        let prefix = &self.key(0)[..2];
        match from {
            Cursor::After(number) => rows.scan(Table::State, prefix, Some(&self.key(number)), limit),
            Cursor::Before(number) => rows.scan_back(Table::State, prefix, Some(&self.key(number)), limit),
        }
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Head {
    last_number: u64,
    sections: [Totals; Section::ALL.len()],
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Totals {
    events: u64,
    bytes: u64,
    /// The section has no events up to this number, so a scan need not step over their deleted rows.
    dropped_through: u64,
}

impl Totals {
    fn remove(&mut self, rows: &mut dyn Rows, (key, value): Row) {
        self.events = self.events.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(value.len() as u64);
        rows.delete(Table::State, key);
    }
}

/// Appends an event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditCommand {
    pub section: Section,
    pub event: Box<Event>,
    /// The number of the event that says that this call has started.
    pub replaces: Option<u64>,
    /// An earlier copy of this command may have been applied.
    pub is_resent: bool,
}

/// The number of the event. `None`: the shard's format has no audit log yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditReply(pub Option<u64>);

impl AuditCommand {
    pub(crate) fn apply(&self, rows: &mut dyn Rows) -> Result<AuditReply, RowsError> {
        if Format::of(rows)?.lacks_audit_log() {
            return Ok(AuditReply(None));
        }
        let (section, value) = (self.section, codec::encode(&self.event));
        if self.is_resent {
            let newest = section.scan(rows, Cursor::NEWEST, RESENT_SEARCH_MAX)?;
            if let Some((key, _)) = newest.iter().find(|(_, stored)| *stored == value) {
                return Ok(AuditReply(Some(number_in(key)?)));
            }
        }
        let mut head: Head = read(rows, &keys::AUDIT_HEAD)?.unwrap_or_default();
        let totals = &mut head.sections[section as usize];
        if let Some(key) = self.replaces.map(|number| section.key(number))
            && let Some(started) = rows.get(Table::State, &key)?
        {
            totals.remove(rows, (key, started));
        }
        totals.events = totals.events.saturating_add(1);
        totals.bytes = totals.bytes.saturating_add(value.len() as u64);
        while totals.events > SECTION_EVENTS_MAX || totals.bytes > SECTION_BYTES_MAX {
            let Some(oldest) = section.scan(rows, Cursor::After(totals.dropped_through), 1)?.pop() else { break };
            totals.dropped_through = number_in(&oldest.0)?;
            totals.remove(rows, oldest);
        }
        head.last_number = head.last_number.saturating_add(1);
        rows.put(Table::State, section.key(head.last_number), value);
        rows.put(Table::State, keys::AUDIT_HEAD.clone(), codec::encode(&head));
        Ok(AuditReply(Some(head.last_number)))
    }
}

/// Records a restore. The numbers jump, so that a reader who goes on behind an event of the old cluster misses none.
pub fn note_restore(rows: &mut dyn Rows, node: NodeId, restored: &Restored) -> Result<(), RowsError> {
    let head: Head = read(rows, &keys::AUDIT_HEAD)?.unwrap_or_default();
    let head = Head { last_number: head.last_number.max(restored.floor()), ..head };
    rows.put(Table::State, keys::AUDIT_HEAD.clone(), codec::encode(&head));
    let event = Box::new(Event {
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
    AuditCommand { section: Section::Cluster, event, replaces: None, is_resent: false }.apply(rows).map(drop)
}

fn number_in(key: &[u8]) -> Result<u64, RowsError> {
    let number = key.get(2..).and_then(|bytes| bytes.try_into().ok()).map(u64::from_be_bytes);
    number.ok_or_else(|| corrupt(Table::State, key, "this is not the key of an audit event"))
}

/// Asks for a page of events.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditQuery {
    /// `None` asks for all sections.
    pub section: Option<Section>,
    pub from: Cursor,
    pub limit: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cursor {
    /// The page has greater numbers, the oldest event first.
    After(u64),
    /// The page has smaller numbers, the newest event first.
    Before(u64),
}

impl Cursor {
    pub const NEWEST: Cursor = Cursor::Before(u64::MAX);
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditPage(pub Vec<Entry>);

/// An event, with its place in the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub number: u64,
    pub section: Section,
    pub event: Event,
}

impl AuditQuery {
    pub(crate) fn answer(&self, rows: &dyn ReadRows) -> Result<AuditPage, RowsError> {
        let limit = self.limit.min(PAGE_MAX) as usize;
        let mut entries = Vec::new();
        for section in Section::ALL.into_iter().filter(|section| self.section.is_none_or(|asked| asked == *section)) {
            for (key, value) in section.scan(rows, self.from, limit)? {
                entries.push(Entry { number: number_in(&key)?, section, event: decode(&key, &value)? });
            }
        }
        entries.sort_by_key(|entry| entry.number);
        if matches!(self.from, Cursor::Before(_)) {
            entries.reverse();
        }
        entries.truncate(limit);
        Ok(AuditPage(entries))
    }
}
