//! The reads that the dispatcher needs: which endpoints have due deliveries, which deliveries those are, and where to
//! send them.

use bytes::Bytes;

use super::outcome::{AttemptStatus, ReceiverResponse};
use crate::{
    codec::keys::{self, Kind},
    id::{AppId, DeliveryAttemptId, EndpointId, Id, MessageId},
    restore_record::RestoreRecord,
    rows::{ReadRows, RowsError, Table, corruption_error, decode, read},
    sealed::SealedSecret,
    time::ShardTime,
    trace::TraceContext,
    webhooks::{
        endpoints::{
            endpoint::{EndpointSpec, Headers},
            options::{EndpointOptions, MessageMetadata},
            preset::Preset,
            secret::Secret,
        },
        messages::payload,
        restore::{SequenceGap, sequence_gap_before},
        rows::{AppRow, AttemptRow, DeliveryRow, EndpointRow, EndpointState, ExtraAttempts, MessageRow},
    },
};

/// The application id and endpoint id that identify an endpoint within its shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
pub struct EndpointKey {
    pub app: AppId,
    pub endpoint: EndpointId,
}

impl EndpointKey {
    /// Parses the key of an endpoint's row.
    pub(crate) fn from_row_key(key: &[u8]) -> Result<EndpointKey, RowsError> {
        match keys::parse_ids(key).collect::<Vec<_>>()[..] {
            [app, endpoint] => Ok(EndpointKey { app: AppId(app), endpoint: EndpointId(endpoint) }),
            _ => Err(corruption_error(Table::State, key, "not an endpoint's key")),
        }
    }
}

/// An entry of the due index: a message and the time at which its delivery is due. An endpoint's deliveries are sorted
/// in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DueIndexEntry {
    pub at: ShardTime,
    pub message: MessageId,
}

impl DueIndexEntry {
    /// Returns a bound that sorts before all deliveries that are due at this time.
    pub fn lower_bound_at(at: ShardTime) -> DueIndexEntry {
        DueIndexEntry { at, message: MessageId(Id::ZERO) }
    }

    /// Returns whether the delivery became due when its message was published, unlike a retry or a redelivery.
    pub fn is_initial_delivery(&self) -> bool {
        self.at == self.message.0.created_at()
    }
}

/// A due delivery and the size of its payload, which is known without reading the payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DueDelivery {
    pub item: DueIndexEntry,
    pub payload_bytes: u32,
}

/// The current configuration for sending to an endpoint: its URL, credentials, secrets and limits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeliveryTarget {
    /// The endpoint's URL, with any password masked, and without a secret path.
    pub url: String,
    pub password: Option<SealedSecret>,
    pub headers: Headers,
    /// The valid signing secrets, newest first. There is always at least one.
    pub secrets: Vec<Secret>,
    pub rate_limit: Option<u32>,
    pub app_rate_limit: Option<u32>,
    pub disabled: bool,
    /// See [`crate::webhooks::EndpointSpec::retry_schedule_s`].
    pub retry_schedule_s: Option<Vec<u32>>,
    pub options: EndpointOptions,
    /// When the endpoint was last edited, by the wall clock. It changes with each edit.
    pub updated_wall_ms: u64,
}

/// A delivery that is still pending.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingDelivery {
    /// The delivery's sequence number. It is `None` for operational messages, because each shard sends its own.
    pub sequence: Option<u64>,
    /// The latest gap that a restore left in the sequence numbers before `sequence`.
    pub skipped: Option<SequenceGap>,
    pub tries: u16,
    /// How many attempts of the retry schedule were made. It is `None` if this is an extra attempt, for which the next
    /// scheduled retry is already set.
    pub scheduled_tries: Option<u16>,
    /// See [`crate::webhooks::DeliveryOutcome::asked`].
    pub resends_requested: Option<u16>,
    /// Whether this is a resend of a delivery that had succeeded or failed for good. It gets no retries.
    pub is_single_resend: bool,
    /// When a 429 first postponed the delivery.
    pub postponed_since: Option<ShardTime>,
    /// Whether the delivery is the head of an ordering queue, so that the next message waits until its outcome is
    /// recorded.
    pub is_ordered: bool,
    pub payload: Bytes,
    /// The trace context of the request that published the message, if it was traced.
    pub trace: Option<TraceContext>,
}

/// Returns at most `limit` endpoints with pending deliveries, starting after `after`, each with the due time of its
/// first delivery. It reads one row per endpoint. Disabled endpoints are included, and so are deleted ones whose rows
/// have not been removed yet.
pub fn pending_endpoints(
    rows: &dyn ReadRows,
    after: Option<EndpointKey>,
    limit: usize,
) -> Result<Vec<(EndpointKey, ShardTime)>, RowsError> {
    let prefix = Kind::Due.prefix();
    let mut found = Vec::new();
    let mut after = after.map(keys::pending_deliveries_end);
    while found.len() < limit {
        let Some((row, _)) = rows.scan(Table::State, &prefix, after.as_deref(), 1)?.into_iter().next() else { break };
        let (endpoint, item) = parse_due_key(&row)?;
        found.push((endpoint, item.at));
        after = Some(keys::pending_deliveries_end(endpoint));
    }
    Ok(found)
}

/// Returns at most `limit` of an endpoint's deliveries that are due by `until`, starting after `after`. Also returns
/// when the next one is due, if that is known to be later than `until`.
pub fn due_deliveries(
    rows: &dyn ReadRows,
    endpoint: EndpointKey,
    until: ShardTime,
    after: Option<DueIndexEntry>,
    limit: usize,
) -> Result<(Vec<DueDelivery>, Option<ShardTime>), RowsError> {
    let after = after.map(|item| keys::delivery_due(endpoint, item));
    let mut found = Vec::new();
    for (row, value) in
        rows.scan(Table::State, &keys::pending_deliveries_prefix(endpoint), after.as_deref(), limit.saturating_add(1))?
    {
        let (_, item) = parse_due_key(&row)?;
        if item.at > until {
            return Ok((found, Some(item.at)));
        }
        if found.len() == limit {
            break;
        }
        found.push(DueDelivery { item, payload_bytes: decode(&row, &value)? });
    }
    Ok((found, None))
}

fn parse_due_key(row: &[u8]) -> Result<(EndpointKey, DueIndexEntry), RowsError> {
    keys::parse_delivery_due(row).ok_or_else(|| corruption_error(Table::State, row, "not a due delivery's key"))
}

/// Returns the configuration for sending to an endpoint. Returns `None` if the endpoint is deleted or polled, or while
/// deliveries are paused after a restore.
pub fn read_delivery_target(
    rows: &dyn ReadRows,
    endpoint: EndpointKey,
    now: ShardTime,
) -> Result<Option<DeliveryTarget>, RowsError> {
    if RestoreRecord::load(rows)?.is_some_and(|restored| restored.holds_deliveries) {
        return Ok(None);
    }
    let row: Option<EndpointRow> = read(rows, &keys::endpoint(endpoint))?;
    let Some(row) = row.filter(|row| !row.spec.polled) else { return Ok(None) };
    let app: Option<AppRow> = match endpoint.app {
        AppId::OPERATIONAL => None,
        app => match read(rows, &keys::app(app))? {
            None => return Ok(None),
            found => found,
        },
    };
    let secrets = row.valid_secrets(now);
    let EndpointSpec { url, password, rate_limit, disabled, retry_schedule_s, options, .. } = row.spec;
    Ok(Some(DeliveryTarget {
        url,
        password,
        headers: row.headers,
        secrets,
        rate_limit: rate_limit.or(options.preset.map(Preset::rate_limit)),
        app_rate_limit: app.and_then(|app| app.spec.rate_limit),
        disabled,
        retry_schedule_s,
        options,
        updated_wall_ms: row.updated_wall_ms,
    }))
}

/// Returns whether a redelivery job is running for the endpoint.
pub fn has_running_jobs(rows: &dyn ReadRows, endpoint: EndpointKey) -> Result<bool, RowsError> {
    let state: Option<EndpointState> = read(rows, &keys::endpoint_state(endpoint))?;
    Ok(state.is_some_and(|state| !state.jobs.is_empty()))
}

/// Returns whether the endpoint represents the upstream of an inbox.
pub fn is_inbox_endpoint(rows: &dyn ReadRows, endpoint: EndpointKey) -> Result<bool, RowsError> {
    Ok(read::<EndpointRow>(rows, &keys::endpoint(endpoint))?.is_some_and(|row| row.spec.is_inbox()))
}

/// Reads a delivery with its payload. Returns `None` if it is no longer due for an attempt.
pub fn pending_delivery(
    rows: &dyn ReadRows,
    endpoint: EndpointKey,
    message: MessageId,
) -> Result<Option<PendingDelivery>, RowsError> {
    let Some(delivery) = read::<DeliveryRow>(rows, &keys::delivery(endpoint, message))? else { return Ok(None) };
    if delivery.due.is_none() {
        return Ok(None);
    }
    let gone = || corruption_error(Table::State, &keys::payload(endpoint.app, message), "pinned, and gone");
    let payload = payload::read(rows, endpoint.app, message)?.ok_or_else(gone)?;
    let ExtraAttempts { tries: resent, scheduled, .. } = delivery.resends;
    Ok(Some(PendingDelivery {
        sequence: (endpoint.app != AppId::OPERATIONAL).then_some(delivery.sequence),
        skipped: sequence_gap_before(rows, endpoint, delivery.sequence)?,
        tries: delivery.tries,
        scheduled_tries: scheduled.is_none().then(|| delivery.tries.saturating_sub(resent)),
        resends_requested: delivery.status_before_resend.map(|_| delivery.requested),
        is_single_resend: delivery.final_status_before_resend().is_some(),
        postponed_since: delivery.postponed.map(|postponed| postponed.since),
        is_ordered: delivery.queue_position.is_some(),
        payload,
        trace: delivery.trace,
    }))
}

/// Returns the metadata of a message, for a delivery's headers and for a template, a preset or a second signature.
pub fn read_message_metadata(
    rows: &dyn ReadRows,
    app: AppId,
    id: MessageId,
) -> Result<Option<MessageMetadata>, RowsError> {
    let message: Option<MessageRow> = read(rows, &keys::message(app, id))?;
    Ok(message.map(|it| MessageMetadata {
        id,
        is_test: it.is_test(),
        event_type: it.event_type,
        wall_ms: it.created_wall_ms,
    }))
}

/// Returns at most `limit` endpoints of the shard, starting after `after`.
pub fn endpoints_after(
    rows: &dyn ReadRows,
    after: Option<EndpointKey>,
    limit: usize,
) -> Result<Vec<EndpointKey>, RowsError> {
    let found = rows.scan(Table::State, &Kind::Endpoint.prefix(), after.map(keys::endpoint).as_deref(), limit)?;
    found.iter().map(|(key, _)| EndpointKey::from_row_key(key)).collect()
}

/// Returns the response to the last attempt of a delivery, and when it was recorded.
pub fn last_response(
    rows: &dyn ReadRows,
    endpoint: EndpointKey,
    message: MessageId,
) -> Result<Option<(ShardTime, ReceiverResponse)>, RowsError> {
    let (prefix, mut before) = (keys::message_attempts_prefix(endpoint.app, message), None::<Bytes>);
    while let Some((key, value)) = rows.scan_back(Table::State, &prefix, before.as_deref(), 1)?.pop() {
        let attempt: AttemptRow = decode(&key, &value)?;
        if attempt.endpoint == endpoint.endpoint {
            return Ok(keys::parse_trailing_id(&key).map(|id| (id.created_at(), attempt.response)));
        }
        before = Some(key);
    }
    Ok(None)
}

/// Returns the responses to an endpoint's most recent attempts, newest first. It stops at the first success, or at an
/// attempt to a different URL.
pub fn recent_failed_responses(
    rows: &dyn ReadRows,
    endpoint: EndpointKey,
    limit: usize,
) -> Result<Vec<ReceiverResponse>, RowsError> {
    let (mut failures, mut before) = (Vec::<ReceiverResponse>::new(), None::<Bytes>);
    while failures.len() < limit
        && let Some((key, value)) =
            rows.scan_back(Table::State, &keys::endpoint_attempts_prefix(endpoint), before.as_deref(), 1)?.pop()
    {
        let id =
            keys::parse_trailing_id(&key).ok_or_else(|| corruption_error(Table::State, &key, "names no attempt"))?;
        let row = keys::attempt(endpoint.app, decode(&key, &value)?, DeliveryAttemptId(id));
        let continues_failure_streak = |attempt: &AttemptRow| {
            attempt.status != AttemptStatus::Succeeded
                && failures.last().is_none_or(|it| it.url == attempt.response.url)
        };
        let Some(attempt) = read(rows, &row)?.filter(continues_failure_streak) else { break };
        failures.push(attempt.response);
        before = Some(key);
    }
    Ok(failures)
}
