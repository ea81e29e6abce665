//! The transaction through which one command reads and writes a shard's webhook rows, at the time of its log entry.

use bytes::Bytes;
use serde::Serialize;

use super::{
    apps::app::{AppSpec, AppView},
    deliveries::dispatch::EndpointKey,
    messages::endpoint_cache::EndpointCache,
    rows::{AppRow, DeliveryRow, EndpointRow, EndpointState, EventIdRow, LastId, MessageRow},
};
use crate::{
    cluster::ShardId,
    codec::{self, keys},
    format::Format,
    id::{AppId, EndpointId, Id, MessageId, Nonce},
    names::{AppRef, EndpointRef, MessageRef, Name},
    rows::{ReadRows, Rows, RowsError, Table, read},
    time::ShardTime,
};

pub(crate) struct WebhookTx<'a> {
    pub(crate) rows: &'a mut dyn Rows,
    pub(super) now: ShardTime,
    shard: ShardId,
    /// Collects the keys of the state rows of endpoints that the dispatcher must check again.
    changed_keys: &'a mut Vec<Bytes>,
    pub(super) endpoint_cache: &'a mut EndpointCache,
    /// The approximate number of rows written or deleted.
    changes: usize,
    /// The total size of the rows that were read in order to remove them.
    read_bytes: usize,
    /// The cached value of the row [`keys::FIRST_COUNTED`], once it has been read.
    pub(super) first_counted: Option<MessageId>,
}

/// An application and its id.
pub(super) struct StoredApp {
    pub id: AppId,
    pub row: AppRow,
}

/// An endpoint and its key.
pub(super) struct StoredEndpoint {
    pub key: EndpointKey,
    pub row: EndpointRow,
}

impl StoredApp {
    /// Returns whether this application belongs to the account.
    pub(super) fn belongs_to(&self, account: &str) -> bool {
        match &self.row.uid {
            Some(uid) => uid.as_str() == account,
            None => self.row.inbox.is_none() && AppId::parse(account) == Some(self.id),
        }
    }

    pub(super) fn view(&self) -> AppView {
        AppView {
            id: self.id,
            uid: self.row.uid.clone(),
            spec: self.row.spec.clone(),
            created_wall_ms: self.row.created_wall_ms,
            updated_wall_ms: self.row.updated_wall_ms,
        }
    }
}

impl<'a> WebhookTx<'a> {
    pub(crate) fn new(
        rows: &'a mut dyn Rows,
        now: ShardTime,
        shard: ShardId,
        changed_keys: &'a mut Vec<Bytes>,
        endpoint_cache: &'a mut EndpointCache,
    ) -> WebhookTx<'a> {
        WebhookTx { rows, now, shard, changed_keys, endpoint_cache, changes: 0, read_bytes: 0, first_counted: None }
    }

    pub(crate) fn as_rows(&self) -> &dyn Rows {
        self.rows
    }

    pub(crate) fn format(&self) -> Result<Format, RowsError> {
        Format::load(self.rows)
    }

    pub(super) fn is_system_shard(&self) -> bool {
        self.shard.is_system()
    }

    /// Generates an id that is greater than all earlier ones of this shard.
    pub(super) fn next_id(&mut self, nonce: Nonce) -> Result<Id, RowsError> {
        let last: LastId = read(self.rows, &keys::IDS)?.unwrap_or_default();
        let counter = if last.at == self.now { last.counter.saturating_add(1) } else { 0 };
        self.put(keys::IDS.clone(), &LastId { at: self.now, counter });
        Ok(Id::new(self.now, counter, self.shard, nonce))
    }

    pub(super) fn put(&mut self, key: Bytes, row: &(impl Serialize + ?Sized)) {
        self.changes += 1;
        self.rows.put(Table::State, key, codec::encode(row));
    }

    pub(super) fn count_read(&mut self, value: &[u8]) {
        self.read_bytes += value.len();
    }

    /// Returns the work done so far: about the number of changed rows, plus the KiB read.
    pub(crate) fn work_done(&self) -> usize {
        self.changes + self.read_bytes / 1_024
    }

    pub(super) fn delete(&mut self, key: Bytes) {
        self.changes += 1;
        self.rows.delete(Table::State, key);
    }

    /// Schedules a row in the expiry table. The time is moved into the future if necessary, or the running `Expire`
    /// command would find the same row again and again.
    pub(super) fn schedule_expiry(&mut self, row: &[u8], due: ShardTime) {
        self.rows.put(Table::Expiry, keys::expiry_entry(due.max(self.now.plus_us(1)), row), Bytes::new());
    }

    /// Records that the dispatcher must check this endpoint again.
    pub(super) fn notify_dispatcher(&mut self, endpoint: EndpointKey) {
        self.changed_keys.push(keys::endpoint_state(endpoint));
    }

    /// Returns the id of an account's application, if it has one.
    pub(crate) fn find_app_id_by_account(&self, account: &str) -> Result<Option<AppId>, RowsError> {
        find_app_id_by_account(self.rows, account)
    }

    pub(super) fn find_app(&self, app: &AppRef) -> Result<Option<StoredApp>, RowsError> {
        find_app(self.rows, app)
    }

    pub(super) fn find_endpoint_owner(&self, app: &AppRef) -> Result<Option<StoredApp>, RowsError> {
        find_endpoint_owner(self.rows, app)
    }

    pub(super) fn find_endpoint(&self, app: AppId, name: &EndpointRef) -> Result<Option<StoredEndpoint>, RowsError> {
        find_endpoint(self.rows, app, name)
    }

    /// Writes an endpoint's row, and reports the change to the dispatcher.
    pub(super) fn put_endpoint(&mut self, endpoint: EndpointKey, row: &EndpointRow) {
        self.put(keys::endpoint(endpoint), row);
        self.endpoint_cache.invalidate(endpoint.app);
        self.notify_dispatcher(endpoint);
    }

    pub(super) fn endpoint_state(&self, endpoint: EndpointKey) -> Result<EndpointState, RowsError> {
        Ok(read(self.rows, &keys::endpoint_state(endpoint))?.unwrap_or_default())
    }

    pub(super) fn delivery(&self, endpoint: EndpointKey, message: MessageId) -> Result<Option<DeliveryRow>, RowsError> {
        read(self.rows, &keys::delivery(endpoint, message))
    }
}

/// Looks up the owner of endpoints: an application, or the cluster itself for operational endpoints.
pub(super) fn find_endpoint_owner(
    rows: &(impl ReadRows + ?Sized),
    app: &AppRef,
) -> Result<Option<StoredApp>, RowsError> {
    match app {
        AppRef::Operational => {
            let row = read(rows, &keys::app(AppId::OPERATIONAL))?.unwrap_or_else(operational_app_row);
            Ok(Some(StoredApp { id: AppId::OPERATIONAL, row }))
        }
        _ => find_app(rows, app),
    }
}

pub(super) fn find_app(rows: &(impl ReadRows + ?Sized), app: &AppRef) -> Result<Option<StoredApp>, RowsError> {
    let by_uid = |uid: &str| read(rows, &keys::app_uid(uid))?.map_or(Ok(None), |id| find_app_by_id(rows, id));
    match app {
        AppRef::Id(id) => match find_app_by_id(rows, *id)? {
            None => by_uid(&id.to_string()),
            found => Ok(found),
        },
        AppRef::Uid(uid) => by_uid(uid.as_str()),
        AppRef::Operational => Ok(None),
    }
}

pub(super) fn find_app_by_id(rows: &(impl ReadRows + ?Sized), id: AppId) -> Result<Option<StoredApp>, RowsError> {
    if id == AppId::OPERATIONAL {
        return Ok(None);
    }
    Ok(read(rows, &keys::app(id))?.map(|row| StoredApp { id, row }))
}

/// Returns the id of an application, if it exists. A uid's index row is removed together with its application, so the
/// application's own row need not be read.
pub(super) fn find_app_id(rows: &(impl ReadRows + ?Sized), app: &AppRef) -> Result<Option<AppId>, RowsError> {
    match app {
        AppRef::Uid(uid) => read(rows, &keys::app_uid(uid.as_str())),
        AppRef::Id(_) | AppRef::Operational => Ok(find_app(rows, app)?.map(|app| app.id)),
    }
}

/// Returns the initial row of the built-in application that owns the operational endpoints. The row only serves to
/// count them.
fn operational_app_row() -> AppRow {
    let spec = AppSpec { name: String::new(), rate_limit: None, metadata: Default::default() };
    AppRow { uid: None, spec, created_wall_ms: 0, updated_wall_ms: 0, endpoints: 0, inbox: None }
}

/// Returns the application of an account: the one whose uid is the account name, or the one with that id if it has no
/// uid.
fn find_app_id_by_account(rows: &(impl ReadRows + ?Sized), account: &str) -> Result<Option<AppId>, RowsError> {
    let Ok(app) = AppRef::parse(account) else { return Ok(None) };
    Ok(find_app(rows, &app)?.filter(|found| found.belongs_to(account)).map(|found| found.id))
}

pub(super) fn find_endpoint(
    rows: &(impl ReadRows + ?Sized),
    app: AppId,
    name: &EndpointRef,
) -> Result<Option<StoredEndpoint>, RowsError> {
    let endpoint = match name {
        EndpointRef::Id(id) => *id,
        EndpointRef::Uid(uid) => match find_endpoint_id_by_uid(rows, app, uid)? {
            Some(id) => id,
            None => return Ok(None),
        },
    };
    let key = EndpointKey { app, endpoint };
    Ok(read(rows, &keys::endpoint(key))?.map(|row| StoredEndpoint { key, row }))
}

/// Looks up a message by id or event id. An event id may look like a message id, for example if the event came from
/// another cluster. The message with that id then has precedence.
pub(super) fn find_message(
    rows: &(impl ReadRows + ?Sized),
    app: AppId,
    message: &MessageRef,
) -> Result<Option<(MessageId, MessageRow)>, RowsError> {
    let by_id = |id| Ok(read(rows, &keys::message(app, id))?.map(|row| (id, row)));
    let by_event_id = |event_id: &str| match read::<EventIdRow>(rows, &keys::event_id(app, event_id))? {
        Some(known) => by_id(known.message),
        None => Ok(None),
    };
    match message {
        MessageRef::EventId(event_id) => by_event_id(event_id.as_str()),
        MessageRef::Id(id) => match by_id(*id)? {
            None => by_event_id(&id.to_string()),
            found => Ok(found),
        },
    }
}

pub(super) fn find_endpoint_id_by_uid(
    rows: &(impl ReadRows + ?Sized),
    app: AppId,
    uid: &Name,
) -> Result<Option<EndpointId>, RowsError> {
    read(rows, &keys::endpoint_uid(app, uid.as_str()))
}
