//! Inboxes store the events that gate routes receive from providers such as Stripe.
//!
//! An inbox is an application with one endpoint, and its events are messages. The first event creates both. The
//! endpoint's URL only names the inbox: the upstream, the secrets and the limits stay in the gate's configuration,
//! where each attempt reads their current values.

use std::{collections::BTreeMap, fmt};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    codec::keys::{self, Kind},
    gates::{GateName, InboxName},
    id::{AppId, CreationContext, EndpointId, MessageId, Nonce},
    names::AppRef,
    rows::{ReadRows, RowsError, Table, decode, read},
    sealed::SealedSecret,
    webhooks::{
        apps::app::AppSpec,
        bounds::{INBOXES_LISTED_MAX, SECRET_BYTES_MIN, WAITING_COUNTED_MAX},
        command::{ActionResult, WebhookAction, WebhookRefusal},
        deliveries::{dispatch::EndpointKey, ordering::DeliveryOrder},
        endpoints::{
            endpoint::{EndpointSpec, Headers},
            secret::{Secret, SecretKind},
        },
        rows::{AppRow, EndpointRow, EndpointState, QueuedMessageRow},
        transaction::{WebhookTx, find_app_by_id},
    },
};

/// The URL prefix that marks an inbox's endpoint. No other endpoint's URL can begin with it.
const URL_SCHEME: &str = "inbox:";

/// The full name of an inbox, in the form `gate/name`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct QualifiedInboxName(String);

impl QualifiedInboxName {
    pub fn new(gate: &GateName, name: &InboxName) -> QualifiedInboxName {
        QualifiedInboxName(format!("{gate}/{name}"))
    }

    /// Returns the inbox whose endpoint has this URL.
    pub fn from_url(url: &str) -> Option<QualifiedInboxName> {
        url.strip_prefix(URL_SCHEME).map(|name| QualifiedInboxName(name.to_owned()))
    }

    fn from_row_key(key: &[u8]) -> QualifiedInboxName {
        QualifiedInboxName(String::from_utf8_lossy(keys::parse_name(key)).into_owned())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the gate's name, and the inbox's name within that gate.
    pub fn gate_and_inbox_names(&self) -> (&str, &str) {
        self.0.split_once('/').unwrap_or_default()
    }
}

impl fmt::Display for QualifiedInboxName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// How often a provider has sent the same event, and when it last did.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DuplicateArrivals {
    pub duplicates: u32,
    /// The wall-clock time of the last arrival, only for display.
    pub last_wall_ms: u64,
    /// The nonce of the last arrival's command, so that a node's retry of that command isn't counted as a duplicate.
    pub last_nonce: Nonce,
}

/// An inbox as the API shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InboxView {
    pub inbox: QualifiedInboxName,
    pub endpoint: EndpointKey,
    /// The total number of events that the inbox has ever stored.
    pub stored: u64,
    /// The number of events that are waiting for an attempt. Of those in the due index, at most [`WAITING_COUNTED_MAX`]
    /// are counted.
    pub waiting: u64,
}

pub(crate) fn create(
    tx: &mut WebhookTx<'_>,
    inbox: &QualifiedInboxName,
    CreationContext { nonce, wall_ms, .. }: CreationContext,
) -> Result<EndpointKey, RowsError> {
    let key = EndpointKey { app: AppId(tx.next_id(nonce)?), endpoint: EndpointId(tx.next_id(nonce)?) };
    let (created_wall_ms, updated_wall_ms) = (wall_ms, wall_ms);
    let spec = AppSpec { name: inbox.to_string(), rate_limit: None, metadata: BTreeMap::new() };
    let app = AppRow { uid: None, spec, created_wall_ms, updated_wall_ms, endpoints: 1, inbox: Some(inbox.clone()) };
    let spec = EndpointSpec {
        url: format!("{URL_SCHEME}{inbox}"),
        password: None,
        description: String::new(),
        rate_limit: None,
        disabled: false,
        event_types: None,
        channels: None,
        metadata: BTreeMap::new(),
        ordering: DeliveryOrder::FifoByKey,
        retry_schedule_s: None,
        polled: false,
        options: Default::default(),
    };
    // Every endpoint must have a secret, but an inbox never signs with this one.
    let unused = SealedSecret::Clear(Bytes::from_static(&[0; SECRET_BYTES_MIN]));
    let secret = Secret::new(SecretKind::Hmac, unused).expect("it has an allowed length");
    let (headers, former) = (Headers::new(), Vec::new());
    tx.put(keys::inbox(inbox.as_str()), &key);
    tx.put(keys::app(key.app), &app);
    tx.put_endpoint(
        key,
        &EndpointRow { uid: None, spec, headers, secret, previous_secrets: former, created_wall_ms, updated_wall_ms },
    );
    Ok(key)
}

impl EndpointSpec {
    pub(crate) fn is_inbox(&self) -> bool {
        self.url.starts_with(URL_SCHEME)
    }
}

/// Refuses any action on an inbox's application, except those that concern its events or delete it.
pub(crate) fn check_action_allowed(tx: &WebhookTx<'_>, action: &WebhookAction) -> ActionResult<()> {
    let is_allowed = matches!(
        action,
        WebhookAction::Resend(_)
            | WebhookAction::Skip(_)
            | WebhookAction::StartJob(_)
            | WebhookAction::ExpungeMessage(_)
            | WebhookAction::ExpungeAttempt(_)
            | WebhookAction::DeleteApp { .. }
    );
    match action.app() {
        Some(AppRef::Id(id))
            if !is_allowed && find_app_by_id(tx.rows, *id)?.is_some_and(|app| app.row.inbox.is_some()) =>
        {
            Err(WebhookRefusal::BelongsToInbox.into())
        }
        _ => Ok(()),
    }
}

/// Returns the inboxes of a gate that are on this shard.
pub(crate) fn list_for_gate(rows: &dyn ReadRows, gate: &GateName) -> Result<Vec<InboxView>, RowsError> {
    let view = |(key, value): (Bytes, Bytes)| {
        let endpoint: EndpointKey = decode(&key, &value)?;
        let state: EndpointState = read(rows, &keys::endpoint_state(endpoint))?.unwrap_or_default();
        let due = rows.scan(Table::State, &keys::pending_deliveries_prefix(endpoint), None, WAITING_COUNTED_MAX)?.len()
            as u64;
        let inbox = QualifiedInboxName::from_row_key(&key);
        let skipped: u64 = state.skipped.iter().map(|gap| gap.last - gap.first + 1).sum();
        Ok(InboxView { inbox, endpoint, stored: state.sequence - skipped, waiting: due.saturating_add(state.queued) })
    };
    rows.scan(Table::State, &keys::inbox(&format!("{gate}/")), None, INBOXES_LISTED_MAX)?
        .into_iter()
        .map(view)
        .collect()
}

/// Returns all inboxes of this shard.
pub fn list_inboxes(rows: &dyn ReadRows) -> Result<Vec<(QualifiedInboxName, EndpointKey)>, RowsError> {
    let found = rows.scan(Table::State, &Kind::Inbox.prefix(), None, usize::MAX)?;
    found.iter().map(|(key, value)| Ok((QualifiedInboxName::from_row_key(key), decode(key, value)?))).collect()
}

/// Returns the next batch of events that are due or queued, or an empty one at the end. `cursor` starts as `None`, and
/// each call advances it.
pub fn waiting_events(
    rows: &dyn ReadRows,
    endpoint: EndpointKey,
    cursor: &mut Option<Bytes>,
) -> Result<Vec<MessageId>, RowsError> {
    let prefixes = [Kind::Due, Kind::Queued].map(|kind| keys::endpoint_rows_prefix(kind, endpoint));
    let is_reached = |prefix: &Bytes| cursor.as_ref().is_some_and(|row| row.starts_with(prefix));
    for prefix in &prefixes[prefixes.iter().position(is_reached).unwrap_or(0)..] {
        let after = cursor.as_deref().filter(|row| row.starts_with(prefix));
        let found = rows.scan(Table::State, prefix, after, WAITING_COUNTED_MAX)?;
        let Some((last, _)) = found.last() else { continue };
        *cursor = Some(last.clone());
        let message = |(key, value): &(Bytes, Bytes)| match keys::parse_delivery_due(key) {
            Some((_, item)) => Ok(item.message),
            None => decode(key, value).map(|queued: QueuedMessageRow| queued.message),
        };
        return found.iter().map(message).collect();
    }
    Ok(Vec::new())
}
