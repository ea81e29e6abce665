//! Answers webhook queries from a shard's rows. Lists are sorted by id, which is the order of creation.

use std::ops::Range;

use bytes::Bytes;

use super::{
    query::{
        AttemptFilter, DeliveryView, EndpointMessageView, ListPage, MessageFilter, MissingObject, PageRequest,
        WebhookAnswer, WebhookQuery,
    },
    seek::{self, ALL_IDS},
};
use crate::{
    cluster::ShardId,
    codec::keys::{self, Kind},
    early_exit::EarlyExit,
    id::{AppId, DeliveryAttemptId, EndpointId, Id, JobId, MessageId},
    names::{AppRef, EndpointRef, MessageRef},
    paging::CountingReader,
    rows::{ReadRows, RowsError, Table, corruption_error, decode, read},
    webhooks::{
        apps::{event_type, portal},
        background::job::JobRow,
        bounds::PAGE_BYTES_MAX,
        deliveries::{
            counts,
            dispatch::EndpointKey,
            ordering,
            outcome::{AttemptStatus, AttemptView, DeliveryStatus},
            polling::{self, public_status},
        },
        endpoints::{
            endpoint::{EndpointView, origin},
            operational,
            secret_path::{mask_secret_path, public_url},
        },
        messages::{message::MessageView, payload},
        receiving::{inbox, received_request::ReceivedRequest},
        rows::{AttemptRow, DeliveryRow, EndpointRow, MessageRow},
        transaction::{self, StoredApp, StoredEndpoint, find_endpoint, find_endpoint_owner},
    },
};

/// The result of a read: its value, the kind of object that was not found, or a storage error.
type ReadResult<T> = Result<T, EarlyExit<MissingObject>>;

impl From<MissingObject> for EarlyExit<MissingObject> {
    fn from(missing: MissingObject) -> Self {
        EarlyExit::Refused(missing)
    }
}

pub(crate) fn answer(rows: &dyn ReadRows, query: &WebhookQuery) -> Result<WebhookAnswer, RowsError> {
    run_query(&CountingReader::new(rows), query).or_else(|exit| Ok(WebhookAnswer::NotFound(exit.into_refusal()?)))
}

impl WebhookQuery {
    /// Returns the application that the query refers to, if any.
    pub fn app(&self) -> Option<&AppRef> {
        Some(match self {
            WebhookQuery::App { app }
            | WebhookQuery::Endpoint { app, .. }
            | WebhookQuery::Endpoints { app, .. }
            | WebhookQuery::Secret { app, .. }
            | WebhookQuery::Headers { app, .. }
            | WebhookQuery::ClientSecret { app, .. }
            | WebhookQuery::BlockingMessages { app, .. }
            | WebhookQuery::Message { app, .. }
            | WebhookQuery::Messages { app, .. }
            | WebhookQuery::AttemptsOfMessage { app, .. }
            | WebhookQuery::AttemptsOfEndpoint { app, .. }
            | WebhookQuery::Attempt { app, .. }
            | WebhookQuery::Deliveries { app, .. }
            | WebhookQuery::MessagesOfEndpoint { app, .. }
            | WebhookQuery::Tally { app, .. }
            | WebhookQuery::Poll { app, .. } => app,
            WebhookQuery::Apps { .. }
            | WebhookQuery::Inboxes { .. }
            | WebhookQuery::Job { .. }
            | WebhookQuery::Jobs { .. }
            | WebhookQuery::PortalToken { .. }
            | WebhookQuery::EventType { .. }
            | WebhookQuery::EventTypes { .. }
            | WebhookQuery::UnknownEventTypes { .. }
            | WebhookQuery::OperationalEndpoints
            | WebhookQuery::OperationalRevision => return None,
        })
    }

    /// Returns whether the query may read many rows.
    pub fn is_list(&self) -> bool {
        match self {
            WebhookQuery::Apps { .. }
            | WebhookQuery::Inboxes { .. }
            | WebhookQuery::Endpoints { .. }
            | WebhookQuery::Messages { .. }
            | WebhookQuery::AttemptsOfMessage { .. }
            | WebhookQuery::AttemptsOfEndpoint { .. }
            | WebhookQuery::Deliveries { .. }
            | WebhookQuery::MessagesOfEndpoint { .. }
            | WebhookQuery::Tally { .. }
            | WebhookQuery::Poll { .. }
            | WebhookQuery::Jobs { .. }
            | WebhookQuery::EventTypes { .. }
            | WebhookQuery::BlockingMessages { .. }
            | WebhookQuery::OperationalEndpoints => true,
            WebhookQuery::App { .. }
            | WebhookQuery::Endpoint { .. }
            | WebhookQuery::Secret { .. }
            | WebhookQuery::Headers { .. }
            | WebhookQuery::ClientSecret { .. }
            | WebhookQuery::Message { .. }
            | WebhookQuery::Attempt { .. }
            | WebhookQuery::Job { .. }
            | WebhookQuery::PortalToken { .. }
            | WebhookQuery::EventType { .. }
            | WebhookQuery::UnknownEventTypes { .. }
            | WebhookQuery::OperationalRevision => false,
        }
    }

    /// Returns whether this kind of shard, system or data, can answer the query.
    pub(crate) fn is_allowed_on_shard(&self, shard: ShardId) -> bool {
        match self {
            WebhookQuery::OperationalRevision => true,
            WebhookQuery::EventType { .. }
            | WebhookQuery::EventTypes { .. }
            | WebhookQuery::UnknownEventTypes { .. }
            | WebhookQuery::OperationalEndpoints => shard.is_system(),
            WebhookQuery::Apps { .. }
            | WebhookQuery::Inboxes { .. }
            | WebhookQuery::Job { .. }
            | WebhookQuery::Jobs { .. }
            | WebhookQuery::PortalToken { .. } => !shard.is_system(),
            WebhookQuery::App { app }
            | WebhookQuery::Endpoint { app, .. }
            | WebhookQuery::Endpoints { app, .. }
            | WebhookQuery::Secret { app, .. }
            | WebhookQuery::Headers { app, .. }
            | WebhookQuery::ClientSecret { app, .. }
            | WebhookQuery::BlockingMessages { app, .. }
            | WebhookQuery::Message { app, .. }
            | WebhookQuery::Messages { app, .. }
            | WebhookQuery::AttemptsOfMessage { app, .. }
            | WebhookQuery::AttemptsOfEndpoint { app, .. }
            | WebhookQuery::Attempt { app, .. }
            | WebhookQuery::Deliveries { app, .. }
            | WebhookQuery::MessagesOfEndpoint { app, .. }
            | WebhookQuery::Tally { app, .. }
            | WebhookQuery::Poll { app, .. } => (*app == AppRef::Operational) == shard.is_system(),
        }
    }
}

fn run_query(rows: &CountingReader<'_>, query: &WebhookQuery) -> ReadResult<WebhookAnswer> {
    let owner = |app| -> ReadResult<StoredApp> { Ok(find_endpoint_owner(rows, app)?.ok_or(MissingObject::App)?) };
    let endpoint_row = |app, endpoint| -> ReadResult<StoredEndpoint> {
        Ok(find_endpoint(rows, owner(app)?.id, endpoint)?.ok_or(MissingObject::Endpoint)?)
    };
    Ok(match query {
        WebhookQuery::App { app } => WebhookAnswer::App(owner(app)?.view()),
        WebhookQuery::Apps { page } => WebhookAnswer::Apps(list_apps(rows, page)?),
        WebhookQuery::Endpoint { app, endpoint } => {
            let found = endpoint_row(app, endpoint)?;
            WebhookAnswer::Endpoint(found.row.view(found.key.endpoint))
        }
        WebhookQuery::Endpoints { app, page } => WebhookAnswer::Endpoints(list_endpoints(rows, owner(app)?.id, page)?),
        WebhookQuery::Secret { app, endpoint } => WebhookAnswer::Secret(endpoint_row(app, endpoint)?.row.secret),
        WebhookQuery::Headers { app, endpoint } => WebhookAnswer::Headers(endpoint_row(app, endpoint)?.row.headers),
        WebhookQuery::ClientSecret { app, endpoint } => WebhookAnswer::ClientSecret(
            endpoint_row(app, endpoint)?.row.spec.options.oauth.and_then(|it| it.client_secret),
        ),
        WebhookQuery::Message { app, message, with_payload } => {
            WebhookAnswer::Message(message_view(rows, owner(app)?.id, message, *with_payload)?)
        }
        WebhookQuery::Messages { app, filter, with_payload, page } => {
            WebhookAnswer::Messages(list_messages(rows, owner(app)?.id, filter, *with_payload, page)?)
        }
        WebhookQuery::AttemptsOfMessage { app, message, filter, page } => {
            WebhookAnswer::Attempts(list_message_attempts(rows, owner(app)?.id, message, filter, page)?)
        }
        WebhookQuery::AttemptsOfEndpoint { app, endpoint, filter, page } => {
            WebhookAnswer::Attempts(list_endpoint_attempts(rows, owner(app)?.id, endpoint, filter, page)?)
        }
        WebhookQuery::Attempt { app, message, attempt } => {
            WebhookAnswer::Attempt(get_attempt(rows, owner(app)?.id, message, *attempt)?)
        }
        WebhookQuery::Deliveries { app, message, page } => {
            WebhookAnswer::Deliveries(list_deliveries(rows, owner(app)?.id, message, page)?)
        }
        WebhookQuery::MessagesOfEndpoint { app, endpoint, filter, status, with_payload, page } => {
            let endpoint = endpoint_row(app, endpoint)?;
            WebhookAnswer::MessagesOfEndpoint(list_endpoint_messages(
                rows,
                &endpoint,
                filter,
                *status,
                *with_payload,
                page,
            )?)
        }
        WebhookQuery::Tally { app, endpoint, since_wall_ms, until_wall_ms, before } => {
            let endpoint = endpoint_row(app, endpoint)?.key;
            WebhookAnswer::Tally(counts::tally(rows, endpoint, *since_wall_ms..*until_wall_ms, *before)?)
        }
        WebhookQuery::Poll { app, endpoint, from, filter, limit } => {
            let StoredEndpoint { key, row } = endpoint_row(app, endpoint)?;
            if !row.spec.polled {
                return Err(MissingObject::PolledEndpoint.into());
            }
            WebhookAnswer::Polled(polling::poll(rows, key, row, from, filter, *limit)?)
        }
        WebhookQuery::Job { job } => {
            let found: Option<JobRow> = read(rows, &keys::job(*job))?;
            WebhookAnswer::Job(found.ok_or(MissingObject::Job)?.view(*job))
        }
        WebhookQuery::Jobs { page: wanted } => {
            let read = |id, key: &[u8], value: &Bytes| Ok(Some((decode::<JobRow>(key, value)?.view(JobId(id)), 0)));
            WebhookAnswer::Jobs(read_page(rows, &Kind::Job.prefix(), wanted, read)?)
        }
        WebhookQuery::PortalToken { token } => {
            WebhookAnswer::PortalToken(portal::get(rows, *token)?.ok_or(MissingObject::PortalToken)?)
        }
        WebhookQuery::EventType { name } => {
            WebhookAnswer::EventType(event_type::get(rows, name)?.ok_or(MissingObject::EventType)?)
        }
        WebhookQuery::EventTypes { cursor, backwards, descending, include_archived, limit } => {
            let listed = event_type::list(rows, cursor.as_ref(), *backwards, *descending, *include_archived, *limit)?;
            WebhookAnswer::EventTypes(listed)
        }
        WebhookQuery::UnknownEventTypes { names } => {
            WebhookAnswer::UnknownEventTypes(event_type::find_unknown_names(rows, names)?)
        }
        WebhookQuery::BlockingMessages { app, endpoint } => {
            WebhookAnswer::BlockingMessages(ordering::blocking_messages(rows, endpoint_row(app, endpoint)?.key)?)
        }
        WebhookQuery::Inboxes { gate } => WebhookAnswer::Inboxes(inbox::list_for_gate(rows, gate)?),
        WebhookQuery::OperationalEndpoints => {
            WebhookAnswer::OperationalEndpoints(operational::read_all_as_copy_command(rows)?)
        }
        WebhookQuery::OperationalRevision => WebhookAnswer::OperationalRevision(operational::revision(rows)?),
    })
}

fn read_page<T>(
    rows: &CountingReader<'_>,
    prefix: &[u8],
    page: &PageRequest,
    item: impl FnMut(Id, &[u8], &Bytes) -> Result<Option<(T, usize)>, RowsError>,
) -> Result<ListPage<T>, RowsError> {
    read_page_in_id_range(rows, prefix, ALL_IDS, page, item)
}

/// Reads a page of the rows that begin with `prefix` and end with an id in `ids`. `item` converts a row into an item
/// and the bytes that the item has beyond the row's own, or returns `None` to skip the row.
pub(crate) fn read_page_in_id_range<T>(
    rows: &CountingReader<'_>,
    prefix: &[u8],
    ids: Range<Id>,
    page: &PageRequest,
    mut item: impl FnMut(Id, &[u8], &Bytes) -> Result<Option<(T, usize)>, RowsError>,
) -> Result<ListPage<T>, RowsError> {
    const CHUNK_ROWS: usize = 128;
    let ascends = page.backwards == page.descending;
    let from = match ascends {
        true => page.cursor.max(Some(ids.start).filter(|start| *start != ALL_IDS.start)),
        false => Some(page.cursor.map_or(ids.end, |cursor| cursor.min(ids.end))),
    };
    let mut from = from.map(|id| [prefix, id.bytes()].concat());
    let (mut items, mut bytes) = (Vec::new(), 0);
    let (mut last, mut done) = (None, false);
    'chunks: while !done && (last.is_none() || !rows.is_budget_exhausted()) {
        let chunk = if ascends {
            rows.scan(Table::State, prefix, from.as_deref(), CHUNK_ROWS)?
        } else {
            rows.scan_back(Table::State, prefix, from.as_deref(), CHUNK_ROWS)?
        };
        done = chunk.len() < CHUNK_ROWS;
        for (key, value) in chunk {
            let id = key.get(prefix.len()..).and_then(Id::from_slice);
            let id = id.ok_or_else(|| corruption_error(Table::State, &key, "does not end with an id"))?;
            if !ids.contains(&id) || items.len() >= page.limit as usize || bytes > PAGE_BYTES_MAX {
                done = !ids.contains(&id);
                break 'chunks;
            }
            if let Some((item, more_bytes)) = item(id, &key, &value)? {
                items.push(item);
                bytes += value.len() + more_bytes;
            }
            last = Some(id);
            from = Some(key.to_vec());
        }
    }
    if page.backwards {
        items.reverse();
    }
    Ok(ListPage { items, done, cursor: last })
}

fn list_apps(rows: &CountingReader<'_>, wanted: &PageRequest) -> Result<ListPage<crate::webhooks::AppView>, RowsError> {
    read_page(rows, &Kind::App.prefix(), wanted, |id, key, value| {
        let app = StoredApp { id: AppId(id), row: decode(key, value)? };
        Ok(app.row.inbox.is_none().then(|| (app.view(), 0)))
    })
}

fn list_endpoints(
    rows: &CountingReader<'_>,
    app: AppId,
    wanted: &PageRequest,
) -> Result<ListPage<EndpointView>, RowsError> {
    read_page(rows, &keys::app_rows_prefix(Kind::Endpoint, app), wanted, |id, key, value| {
        Ok(Some((decode::<EndpointRow>(key, value)?.view(EndpointId(id)), 0)))
    })
}

fn find_message(rows: &dyn ReadRows, app: AppId, message: &MessageRef) -> ReadResult<(MessageId, MessageRow)> {
    Ok(transaction::find_message(rows, app, message)?.ok_or(MissingObject::Message)?)
}

/// Reads a message's payload as JSON. For an inbox, that is a JSON view of the received request.
fn read_payload_as_json(
    rows: &dyn ReadRows,
    app: AppId,
    id: MessageId,
    message: &MessageRow,
) -> Result<Option<Bytes>, RowsError> {
    let Some(plain) = payload::read(rows, app, id)? else { return Ok(None) };
    Ok(Some(match message.arrivals {
        Some(_) => decode::<ReceivedRequest>(&keys::payload(app, id), &plain)?.to_json(),
        None => plain,
    }))
}

fn message_view(rows: &dyn ReadRows, app: AppId, message: &MessageRef, with_payload: bool) -> ReadResult<MessageView> {
    let (id, row) = find_message(rows, app, message)?;
    let payload = if with_payload { read_payload_as_json(rows, app, id, &row)? } else { None };
    Ok(MessageView { payload, ..row.view(id) })
}

fn list_messages(
    rows: &CountingReader<'_>,
    app: AppId,
    filter: &MessageFilter,
    with_payload: bool,
    wanted: &PageRequest,
) -> Result<ListPage<MessageView>, RowsError> {
    let ids = seek::message_id_range(rows, app, filter)?;
    read_page_in_id_range(rows, &keys::app_rows_prefix(Kind::Message, app), ids, wanted, |id, key, value| {
        let row: MessageRow = decode(key, value)?;
        if !filter.matches(&row) {
            return Ok(None);
        }
        let id = MessageId(id);
        let payload = if with_payload { read_payload_as_json(rows, app, id, &row)? } else { None };
        let bytes = payload.as_ref().map_or(0, Bytes::len);
        Ok(Some((MessageView { payload, ..row.view(id) }, bytes)))
    })
}

/// Lists the messages that an endpoint matched, with their delivery status.
fn list_endpoint_messages(
    rows: &CountingReader<'_>,
    endpoint: &StoredEndpoint,
    filter: &MessageFilter,
    status: Option<DeliveryStatus>,
    with_payload: bool,
    wanted: &PageRequest,
) -> Result<ListPage<EndpointMessageView>, RowsError> {
    let app = endpoint.key.app;
    let ids = seek::message_id_range(rows, app, filter)?;
    read_page_in_id_range(rows, &keys::app_rows_prefix(Kind::Message, app), ids, wanted, |id, key, value| {
        let (id, row): (_, MessageRow) = (MessageId(id), decode(key, value)?);
        if !filter.matches(&row) {
            return Ok(None);
        }
        let Some(delivery) = read::<DeliveryRow>(rows, &keys::delivery(endpoint.key, id))? else { return Ok(None) };
        let shown = public_status(rows, endpoint.key, &delivery)?;
        let is_wanted = match status {
            Some(DeliveryStatus::Failed) => matches!(shown, DeliveryStatus::Failed | DeliveryStatus::Withheld),
            status => status.is_none_or(|status| shown == status),
        };
        if !is_wanted {
            return Ok(None);
        }
        let payload = if with_payload { read_payload_as_json(rows, app, id, &row)? } else { None };
        let bytes = payload.as_ref().map_or(0, Bytes::len);
        let message = MessageView { payload, ..row.view(id) };
        let next_attempt_wall_ms = delivery.due.filter(|_| !endpoint.row.spec.disabled).map(|due| due.wall_ms);
        let (blocks, skipped) = (delivery.blocks(), delivery.skipped);
        Ok(Some((EndpointMessageView { message, status: shown, next_attempt_wall_ms, blocks, skipped }, bytes)))
    })
}

impl MessageFilter {
    pub(crate) fn matches(&self, message: &MessageRow) -> bool {
        self.event_types
            .as_ref()
            .is_none_or(|types| types.iter().any(|it| it.includes_type(message.event_type.as_str())))
            && self.channel.as_ref().is_none_or(|channel| message.channels.contains(channel))
            && self.tag.as_ref().is_none_or(|tag| message.tags.contains(tag))
            && self.matches_time(message.created_wall_ms)
    }

    fn matches_time(&self, wall_ms: u64) -> bool {
        self.before_wall_ms.is_none_or(|before| wall_ms < before)
            && self.after_wall_ms.is_none_or(|after| wall_ms >= after)
    }

    fn has_message_conditions(&self) -> bool {
        self.event_types.is_some() || self.channel.is_some() || self.tag.is_some()
    }
}

fn list_message_attempts(
    rows: &CountingReader<'_>,
    app: AppId,
    message: &MessageRef,
    filter: &AttemptFilter,
    wanted: &PageRequest,
) -> ReadResult<ListPage<AttemptView>> {
    let (message, _) = find_message(rows, app, message)?;
    let endpoint = match &filter.endpoint {
        None => None,
        Some(name) => Some(find_endpoint(rows, app, name)?.ok_or(MissingObject::Endpoint)?.key.endpoint),
    };
    Ok(read_page(rows, &keys::message_attempts_prefix(app, message), wanted, |id, key, value| {
        let row: AttemptRow = decode(key, value)?;
        let is_wanted =
            endpoint.is_none_or(|endpoint| row.endpoint == endpoint) && filter.matches(rows, app, message, &row)?;
        is_wanted.then(|| Ok((row.view(message, id), 0))).transpose()
    })?)
}

fn list_endpoint_attempts(
    rows: &CountingReader<'_>,
    app: AppId,
    endpoint: &EndpointRef,
    filter: &AttemptFilter,
    wanted: &PageRequest,
) -> ReadResult<ListPage<AttemptView>> {
    let found = find_endpoint(rows, app, endpoint)?.ok_or(MissingObject::Endpoint)?;
    let EndpointKey { app, .. } = found.key;
    let ids = seek::attempt_id_range(rows, found.key, &filter.message)?;
    Ok(read_page_in_id_range(rows, &keys::endpoint_attempts_prefix(found.key), ids, wanted, |id, key, value| {
        let message: MessageId = decode(key, value)?;
        let row = keys::attempt(app, message, DeliveryAttemptId(id));
        let Some(attempt) = rows.get(Table::State, &row)? else { return Ok(None) };
        let bytes = attempt.len();
        let attempt: AttemptRow = decode(&row, &attempt)?;
        let is_wanted = filter.matches(rows, app, message, &attempt)?;
        Ok(is_wanted.then(|| (attempt.view(message, id), bytes)))
    })?)
}

impl AttemptFilter {
    fn matches(
        &self,
        rows: &dyn ReadRows,
        app: AppId,
        message: MessageId,
        attempt: &AttemptRow,
    ) -> Result<bool, RowsError> {
        let class = attempt.response.status_code / 100;
        let matches_status = |status: AttemptStatus| match status {
            AttemptStatus::Failed => attempt.status != AttemptStatus::Succeeded,
            status => attempt.status == status,
        };
        let matches_attempt = self.status.is_none_or(matches_status)
            && self.status_code_class.is_none_or(|wanted| u16::from(wanted) == class)
            && self.message.matches_time(attempt.response.started_wall_ms);
        if !matches_attempt || !self.message.has_message_conditions() {
            return Ok(matches_attempt);
        }
        let untimed = MessageFilter { before_wall_ms: None, after_wall_ms: None, ..self.message.clone() };
        Ok(read::<MessageRow>(rows, &keys::message(app, message))?.is_some_and(|message| untimed.matches(&message)))
    }
}

impl AttemptRow {
    /// An attempt has its URL's origin and a fragment of four digits. One of an earlier release may have the whole URL.
    fn view(self, message: MessageId, id: Id) -> AttemptView {
        let AttemptRow { endpoint, status, is_resend, response: mut answer } = self;
        let public = public_url(&answer.url);
        if !answer
            .url
            .strip_prefix(&public)
            .is_some_and(|rest| rest.is_empty() || (rest.len() == 5 && rest.starts_with('#')))
        {
            mask_secret_path(&mut answer.body, &answer.url[origin(&answer.url).len()..]);
            answer.url = public;
        }
        AttemptView { id: DeliveryAttemptId(id), endpoint, message, status, is_resend, response: answer }
    }
}

fn get_attempt(
    rows: &dyn ReadRows,
    app: AppId,
    message: &MessageRef,
    attempt: DeliveryAttemptId,
) -> ReadResult<AttemptView> {
    let (message, _) = find_message(rows, app, message)?;
    let row: Option<AttemptRow> = read(rows, &keys::attempt(app, message, attempt))?;
    Ok(row.ok_or(MissingObject::Attempt)?.view(message, attempt.0))
}

fn list_deliveries(
    rows: &CountingReader<'_>,
    app: AppId,
    message: &MessageRef,
    wanted: &PageRequest,
) -> ReadResult<ListPage<DeliveryView>> {
    let (message, _) = find_message(rows, app, message)?;
    Ok(read_page(rows, &keys::deliveries_prefix(app, message), wanted, |id, key, value| {
        let delivery: DeliveryRow = decode(key, value)?;
        let endpoint_id = EndpointId(id);
        let key = EndpointKey { app, endpoint: endpoint_id };
        let endpoint: Option<EndpointRow> = read(rows, &keys::endpoint(key))?;
        let delivery = if endpoint.is_some() { delivery } else { delivery.into_cancelled() };
        let is_enabled = endpoint.as_ref().is_some_and(|row| !row.spec.disabled);
        let endpoint = match endpoint {
            Some(row) => Some(row.view(endpoint_id)),
            None => read(rows, &keys::deleted_endpoint(key))?,
        };
        let view = DeliveryView {
            endpoint,
            endpoint_id,
            status: public_status(rows, key, &delivery)?,
            blocks: delivery.blocks(),
            skipped: delivery.skipped,
            next_attempt_wall_ms: delivery.due.filter(|_| is_enabled).map(|due| due.wall_ms),
        };
        Ok(Some((view, 0)))
    })?)
}
