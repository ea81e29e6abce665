//! The catalogue of event types on the system shard, which documents them for users. Messages may have types that are
//! not in it.

use serde::{Deserialize, Serialize};

use crate::{
    codec::keys::{self, Kind},
    id::CreationContext,
    names::Name,
    paging::CountingReader,
    rows::{ReadRows, RowsError, Table, corruption_error, decode, read},
    webhooks::{
        bounds::{EVENT_TYPES_MAX, PAGE_BYTES_MAX},
        command::{ActionResult, WebhookRefusal, WebhookReply},
        endpoints::removable,
        queries::query::ListPage,
        rows::{EventTypeRow, EventTypeTotalsRow},
        transaction::WebhookTx,
    },
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventTypeSpec {
    pub description: String,
    pub archived: bool,
    pub deprecated: bool,
    pub feature_flag: Option<Name>,
    pub group_name: Option<Name>,
    /// The event type's JSON schemas, as the JSON text that was received.
    pub schemas: Option<String>,
    /// Whether messages of this type must match the newest schema.
    pub validates: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventTypePatch {
    pub description: Option<String>,
    pub archived: Option<bool>,
    pub deprecated: Option<bool>,
    #[serde(with = "removable")]
    pub feature_flag: Option<Option<Name>>,
    #[serde(with = "removable")]
    pub group_name: Option<Option<Name>>,
    #[serde(with = "removable")]
    pub schemas: Option<Option<String>>,
    pub validates: Option<bool>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventTypeView {
    pub name: Name,
    pub spec: EventTypeSpec,
    /// The wall-clock time of creation. This and the update time are only for display.
    pub created_wall_ms: u64,
    pub updated_wall_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventTypeChange {
    /// Creates an event type. An archived one of the same name is restored with the new spec.
    Create {
        name: Name,
        spec: EventTypeSpec,
    },
    Put {
        name: Name,
        spec: EventTypeSpec,
    },
    Patch {
        name: Name,
        patch: EventTypePatch,
    },
    /// Archives an event type, or removes it permanently if `expunge` is set.
    Delete {
        name: Name,
        expunge: bool,
    },
}

impl EventTypeChange {
    pub(crate) fn apply(&self, tx: &mut WebhookTx<'_>, creation: CreationContext) -> ActionResult {
        match self {
            EventTypeChange::Create { name, spec } => match find(tx.rows, name)? {
                Some(row) if !row.spec.archived => Err(WebhookRefusal::Taken.into()),
                before => store(tx, creation, name, before, spec.clone(), true),
            },
            EventTypeChange::Put { name, spec } => {
                let before = find(tx.rows, name)?;
                let created = before.is_none();
                store(tx, creation, name, before, spec.clone(), created)
            }
            EventTypeChange::Patch { name, patch } => {
                let before = find(tx.rows, name)?.ok_or(WebhookRefusal::NoEventType)?;
                let spec = patch.clone().apply(before.spec.clone());
                store(tx, creation, name, Some(before), spec, false)
            }
            EventTypeChange::Delete { name, expunge } => {
                let before = find(tx.rows, name)?.ok_or(WebhookRefusal::NoEventType)?;
                if *expunge {
                    tx.delete(keys::event_type(name.as_str()));
                    let all = read_totals(tx.rows)?;
                    store_with_next_revision(tx, EventTypeTotalsRow { number: all.number.saturating_sub(1), ..all });
                } else {
                    let spec = EventTypeSpec { archived: true, ..before.spec.clone() };
                    store(tx, creation, name, Some(before), spec, false)?;
                }
                Ok(WebhookReply::Done)
            }
        }
    }
}

impl EventTypePatch {
    fn apply(self, before: EventTypeSpec) -> EventTypeSpec {
        EventTypeSpec {
            description: self.description.unwrap_or(before.description),
            archived: self.archived.unwrap_or(before.archived),
            deprecated: self.deprecated.unwrap_or(before.deprecated),
            feature_flag: self.feature_flag.unwrap_or(before.feature_flag),
            group_name: self.group_name.unwrap_or(before.group_name),
            schemas: self.schemas.unwrap_or(before.schemas),
            validates: self.validates.unwrap_or(before.validates),
        }
    }
}

fn find(rows: &(impl ReadRows + ?Sized), name: &Name) -> Result<Option<EventTypeRow>, RowsError> {
    read(rows, &keys::event_type(name.as_str()))
}

fn read_totals(rows: &(impl ReadRows + ?Sized)) -> Result<EventTypeTotalsRow, RowsError> {
    Ok(read(rows, &keys::EVENT_TYPES)?.unwrap_or_default())
}

fn store_with_next_revision(tx: &mut WebhookTx<'_>, all: EventTypeTotalsRow) {
    tx.put(keys::EVENT_TYPES.clone(), &EventTypeTotalsRow { revision: all.revision.saturating_add(1), ..all });
}

/// Returns those of `names` that are not in the catalogue. Archived event types count as present.
pub(crate) fn find_unknown_names(rows: &dyn ReadRows, names: &[Name]) -> Result<Vec<Name>, RowsError> {
    let mut unknown = Vec::new();
    for name in names {
        let exists = match name.group_prefix() {
            Some(prefix) => !rows.scan(Table::State, &keys::event_type(prefix), None, 1)?.is_empty(),
            None => rows.get(Table::State, &keys::event_type(name.as_str()))?.is_some(),
        };
        if !exists {
            unknown.push(name.clone());
        }
    }
    Ok(unknown)
}

/// The event types whose messages must match a schema.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EventTypesWithSchema {
    /// The catalogue's revision, which increases with every change to an event type.
    pub revision: u64,
    /// The name of each event type, with its [`EventTypeSpec::schemas`].
    pub types: Vec<(Name, String)>,
}

/// Reads from the system shard the event types whose messages must match a schema. Returns `None` if nothing has
/// changed since the revision `known`.
pub fn read_types_with_schema_if_changed(
    rows: &dyn ReadRows,
    known: Option<u64>,
) -> Result<Option<EventTypesWithSchema>, RowsError> {
    let EventTypeTotalsRow { revision, .. } = read_totals(rows)?;
    if known == Some(revision) {
        return Ok(None);
    }
    let (mut types, mut from) = (Vec::new(), None);
    loop {
        let chunk = rows.scan(Table::State, &Kind::EventType.prefix(), from.as_deref(), CHUNK_ROWS)?;
        let is_end = chunk.len() < CHUNK_ROWS;
        for (key, value) in chunk {
            let row: EventTypeRow = decode(&key, &value)?;
            if let Some(schemas) = row.spec.schemas.filter(|_| row.spec.validates) {
                types.push((name_from_row_key(&key)?, schemas));
            }
            from = Some(key);
        }
        if is_end {
            return Ok(Some(EventTypesWithSchema { revision, types }));
        }
    }
}

fn name_from_row_key(key: &[u8]) -> Result<Name, RowsError> {
    let name = key.get(1..).and_then(|name| str::from_utf8(name).ok()).and_then(|name| Name::parse(name).ok());
    name.ok_or_else(|| corruption_error(Table::State, key, "not an event type's key"))
}

fn store(
    tx: &mut WebhookTx<'_>,
    creation: CreationContext,
    name: &Name,
    before: Option<EventTypeRow>,
    spec: EventTypeSpec,
    created: bool,
) -> ActionResult {
    let all = read_totals(tx.rows)?;
    let number = all.number.saturating_add(u64::from(before.is_none()));
    if number > EVENT_TYPES_MAX {
        return Err(WebhookRefusal::TooMany { max: EVENT_TYPES_MAX }.into());
    }
    store_with_next_revision(tx, EventTypeTotalsRow { number, ..all });
    let created_wall_ms = before.map_or(creation.wall_ms, |before| before.created_wall_ms);
    let row = EventTypeRow { spec, created_wall_ms, updated_wall_ms: creation.wall_ms };
    tx.put(keys::event_type(name.as_str()), &row);
    Ok(WebhookReply::EventType { event_type: row.view(name.clone()), created })
}

impl EventTypeRow {
    fn view(self, name: Name) -> EventTypeView {
        let EventTypeRow { spec, created_wall_ms, updated_wall_ms } = self;
        EventTypeView { name, spec, created_wall_ms, updated_wall_ms }
    }
}

pub(crate) fn get(rows: &dyn ReadRows, name: &Name) -> Result<Option<EventTypeView>, RowsError> {
    Ok(find(rows, name)?.map(|row| row.view(name.clone())))
}

/// The number of rows that one scan reads. With the largest schemas, that is a megabyte.
const CHUNK_ROWS: usize = 16;

/// Returns a page of event types in name order, after the cursor, or before it if `backwards` is set.
pub(crate) fn list(
    rows: &CountingReader<'_>,
    cursor: Option<&Name>,
    backwards: bool,
    descending: bool,
    include_archived: bool,
    limit: u32,
) -> Result<ListPage<EventTypeView, Name>, RowsError> {
    let prefix = Kind::EventType.prefix();
    let mut from = cursor.map(|name| keys::event_type(name.as_str()));
    let mut items: Vec<EventTypeView> = Vec::new();
    let (mut bytes, mut last, mut done) = (0, None, false);
    'chunks: while !done && (last.is_none() || !rows.is_budget_exhausted()) {
        let chunk = if backwards == descending {
            rows.scan(Table::State, &prefix, from.as_deref(), CHUNK_ROWS)?
        } else {
            rows.scan_back(Table::State, &prefix, from.as_deref(), CHUNK_ROWS)?
        };
        done = chunk.len() < CHUNK_ROWS;
        for (key, value) in chunk {
            let row: EventTypeRow = decode(&key, &value)?;
            let name = name_from_row_key(&key)?;
            if include_archived || !row.spec.archived {
                bytes += value.len();
                if items.len() >= limit as usize || (bytes > PAGE_BYTES_MAX && !items.is_empty()) {
                    done = false;
                    break 'chunks;
                }
                items.push(row.view(name.clone()));
            }
            last = Some(name);
            from = Some(key);
        }
    }
    if backwards {
        items.reverse();
    }
    Ok(ListPage { items, done, cursor: last })
}
