//! Operational endpoints, which receive events about Onceward itself: when an endpoint is created, changed, deleted,
//! disabled or enabled, when attempts fail or succeed again, when a gate's event is refused, and when a quota reaches a
//! threshold or closes a period.
//!
//! They are written on the system shard and copied into every data shard, so that each event commits in the same log
//! entry as its cause.

use serde::{Deserialize, Serialize};

use super::{
    endpoint::{EndpointSpec, Headers},
    secret::Secret,
};
use crate::{
    codec::keys,
    gates::GateName,
    id::{AppId, CreationContext, EndpointId},
    limits::{LimitEvent, LimitNotice, PeriodCharges},
    names::Name,
    replay::{self, conversion},
    rows::{ReadRows, RowsError, read, read_clock},
    time::ShardTime,
    webhooks::{
        deliveries::dispatch::EndpointKey,
        messages::{endpoint_cache::EndpointCache, message::NewMessage},
        rows::{AppRow, EndpointRow, PreviousSecret},
        transaction::WebhookTx,
    },
};

/// A command that copies all operational endpoints, as of one revision of the system shard, to a data shard. It is
/// ignored unless the data shard's copy is older.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyOperationalEndpoints {
    pub revision: u64,
    /// The endpoints, sorted by id.
    pub endpoints: Vec<OperationalEndpoint>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperationalEndpoint {
    pub id: EndpointId,
    pub uid: Option<Name>,
    pub spec: EndpointSpec,
    pub headers: Headers,
    pub secret: Secret,
    /// The previous secrets, each with the microseconds for which it is still valid. That is a duration because each
    /// shard has its own clock.
    pub previous_secrets: Vec<(Secret, u64)>,
    pub created_wall_ms: u64,
    pub updated_wall_ms: u64,
}

impl CopyOperationalEndpoints {
    /// Stores the copy, and returns the shard's revision of the operational endpoints afterwards.
    pub(crate) fn apply(&self, tx: &mut WebhookTx<'_>) -> Result<u64, RowsError> {
        let copied = revision(tx.rows)?;
        if self.revision <= copied {
            return Ok(copied);
        }
        let app = AppId::OPERATIONAL;
        let before = tx.endpoint_cache.get_or_load(tx.rows, app)?;
        for gone in before.iter().filter(|known| self.endpoints.iter().all(|endpoint| endpoint.id != known.id)) {
            let key = EndpointKey { app, endpoint: gone.id };
            tx.delete(keys::endpoint(key));
            tx.delete(keys::endpoint_state(key));
            tx.notify_dispatcher(key);
            tx.start_endpoint_deletion(key)?;
        }
        for endpoint in &self.endpoints {
            let row = endpoint.to_row(tx.now);
            tx.put_endpoint(EndpointKey { app, endpoint: endpoint.id }, &row);
        }
        tx.endpoint_cache.invalidate(app);
        tx.put(keys::OPERATIONAL_REVISION.clone(), &self.revision);
        Ok(self.revision)
    }
}

impl OperationalEndpoint {
    fn from_row(id: EndpointId, row: EndpointRow, now: ShardTime) -> OperationalEndpoint {
        let with_time_left =
            |previous_secrets: PreviousSecret| (previous_secrets.secret, previous_secrets.ends_at.since_us(now));
        OperationalEndpoint {
            id,
            uid: row.uid,
            spec: row.spec,
            headers: row.headers,
            secret: row.secret,
            previous_secrets: row
                .previous_secrets
                .into_iter()
                .map(with_time_left)
                .filter(|(_, left_us)| *left_us > 0)
                .collect(),
            created_wall_ms: row.created_wall_ms,
            updated_wall_ms: row.updated_wall_ms,
        }
    }

    fn to_row(&self, now: ShardTime) -> EndpointRow {
        let previous_secrets = self.previous_secrets.iter().cloned();
        EndpointRow {
            uid: self.uid.clone(),
            spec: self.spec.clone(),
            headers: self.headers.clone(),
            secret: self.secret.clone(),
            previous_secrets: previous_secrets
                .map(|(secret, left_us)| PreviousSecret { secret, ends_at: now.plus_us(left_us) })
                .collect(),
            created_wall_ms: self.created_wall_ms,
            updated_wall_ms: self.updated_wall_ms,
        }
    }
}

/// Returns the revision of the operational endpoints on this shard.
pub(crate) fn revision(rows: &(impl ReadRows + ?Sized)) -> Result<u64, RowsError> {
    Ok(read(rows, &keys::OPERATIONAL_REVISION)?.unwrap_or(0))
}

/// Reads all operational endpoints from the system shard, as a command that copies them to a data shard.
pub(crate) fn read_all_as_copy_command(rows: &dyn ReadRows) -> Result<CopyOperationalEndpoints, RowsError> {
    let now = read_clock(rows)?;
    let endpoints = EndpointCache::default().get_or_load(rows, AppId::OPERATIONAL)?;
    let endpoints = endpoints.iter().map(|known| OperationalEndpoint::from_row(known.id, known.row.clone(), now));
    Ok(CopyOperationalEndpoints { revision: revision(rows)?, endpoints: endpoints.collect() })
}

/// Increments the revision of the operational endpoints, if the changed application `app` is the operational one.
pub(crate) fn bump_revision_if_operational(tx: &mut WebhookTx<'_>, app: AppId) -> Result<(), RowsError> {
    if app == AppId::OPERATIONAL {
        let next = revision(tx.rows)?.saturating_add(1);
        tx.put(keys::OPERATIONAL_REVISION.clone(), &next);
    }
    Ok(())
}

/// The event types of all operational events.
pub const OPERATIONAL_TYPES: [&str; 15] = [
    "endpoint.blocked",
    "endpoint.created",
    "endpoint.deleted",
    "endpoint.disabled",
    "endpoint.enabled",
    "endpoint.updated",
    "gate.event.refused",
    "limit.credits.exhausted",
    "limit.credits.low",
    "limit.overage.capped",
    "limit.period.closed",
    "limit.threshold.reached",
    "message.attempt.exhausted",
    "message.attempt.failing",
    "message.attempt.recovered",
];

/// An event for the operational endpoints, in Svix's format.
#[derive(Debug, Serialize)]
#[serde(tag = "type", content = "data")]
pub(crate) enum OperationalEvent {
    #[serde(rename = "endpoint.disabled", rename_all = "camelCase")]
    EndpointDisabled {
        #[serde(flatten)]
        about: EndpointDetails,
        /// When the endpoint began failing, or `None` if it was disabled manually.
        #[serde(skip_serializing_if = "Option::is_none")]
        fail_since: Option<String>,
        trigger: DisableTrigger,
    },
    #[serde(rename = "endpoint.enabled")]
    EndpointEnabled(EndpointDetails),
    #[serde(rename = "endpoint.created")]
    EndpointCreated(EndpointDetails),
    /// An endpoint's settings or secret have changed.
    #[serde(rename = "endpoint.updated")]
    EndpointUpdated(EndpointDetails),
    #[serde(rename = "endpoint.deleted")]
    EndpointDeleted(EndpointDetails),
    /// Several attempts of a delivery have failed, and it will be retried.
    #[serde(rename = "message.attempt.failing")]
    AttemptFailing(AttemptDetails),
    #[serde(rename = "message.attempt.exhausted")]
    AttemptExhausted(AttemptDetails),
    /// A delivery succeeded after it had been reported by [`OperationalEvent::AttemptFailing`].
    #[serde(rename = "message.attempt.recovered")]
    AttemptRecovered(AttemptDetails),
    /// This message has exhausted its retries, and is blocking the messages behind it in its ordering queue.
    #[serde(rename = "endpoint.blocked", rename_all = "camelCase")]
    QueueBlocked {
        #[serde(flatten)]
        about: EndpointDetails,
        msg_id: String,
        msg_event_id: Option<Name>,
        ordering_key: Option<String>,
    },
    #[serde(rename = "gate.event.refused", rename_all = "camelCase")]
    GateEventRefused {
        gate: GateName,
        account: String,
        event_type: String,
        reason: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        key: Option<String>,
        /// The body of the response, if that is JSON.
        #[serde(skip_serializing_if = "Option::is_none")]
        payload: Option<Box<serde_json::value::RawValue>>,
    },
    #[serde(rename = "limit.threshold.reached", rename_all = "camelCase")]
    ThresholdReached {
        policy: String,
        key: String,
        plan: Option<String>,
        threshold: u8,
        limit: u64,
        used: u64,
        period_start: String,
        period_end: String,
    },
    #[serde(rename = "limit.period.closed", rename_all = "camelCase")]
    PeriodClosed {
        policy: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        policy_id: Option<u64>,
        key: String,
        plan: Option<String>,
        limit: u64,
        charged: u64,
        prepaid: u64,
        overage: u64,
        #[serde(skip_serializing_if = "Option::is_none")]
        carried_debt: Option<u64>,
        period_start: String,
        period_end: String,
    },
    #[serde(rename = "limit.credits.low")]
    CreditsLow { policy: String, key: String, credits: u64, threshold: u64 },
    #[serde(rename = "limit.credits.exhausted")]
    CreditsExhausted { policy: String, key: String, credits: u64 },
    #[serde(rename = "limit.overage.capped", rename_all = "camelCase")]
    OverageCapped {
        policy: String,
        key: String,
        plan: Option<String>,
        cap: u64,
        overage: u64,
        period_start: String,
        period_end: String,
    },
}

/// Whether an endpoint was disabled manually or automatically.
#[derive(Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum DisableTrigger {
    Manual,
    Automatic,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct EndpointDetails {
    app_id: String,
    app_uid: Option<Name>,
    endpoint_id: String,
    endpoint_uid: Option<Name>,
}

impl EndpointDetails {
    pub(crate) fn read(
        rows: &(impl ReadRows + ?Sized),
        endpoint: EndpointKey,
        uid: Option<&Name>,
    ) -> Result<EndpointDetails, RowsError> {
        let app: Option<AppRow> = read(rows, &keys::app(endpoint.app))?;
        Ok(EndpointDetails {
            app_id: endpoint.app.to_string(),
            app_uid: app.and_then(|app| app.uid),
            endpoint_id: endpoint.endpoint.to_string(),
            endpoint_uid: uid.cloned(),
        })
    }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct AttemptDetails {
    #[serde(flatten)]
    pub endpoint: EndpointDetails,
    pub msg_id: String,
    pub msg_event_id: Option<Name>,
    pub last_attempt: LastAttempt,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct LastAttempt {
    pub id: String,
    pub response_status_code: u16,
    pub timestamp: String,
}

impl OperationalEvent {
    fn event_type(&self) -> &'static str {
        match self {
            OperationalEvent::EndpointDisabled { .. } => "endpoint.disabled",
            OperationalEvent::EndpointEnabled(_) => "endpoint.enabled",
            OperationalEvent::EndpointCreated(_) => "endpoint.created",
            OperationalEvent::EndpointUpdated(_) => "endpoint.updated",
            OperationalEvent::EndpointDeleted(_) => "endpoint.deleted",
            OperationalEvent::AttemptFailing(_) => "message.attempt.failing",
            OperationalEvent::AttemptExhausted(_) => "message.attempt.exhausted",
            OperationalEvent::AttemptRecovered(_) => "message.attempt.recovered",
            OperationalEvent::QueueBlocked { .. } => "endpoint.blocked",
            OperationalEvent::GateEventRefused { .. } => "gate.event.refused",
            OperationalEvent::ThresholdReached { .. } => "limit.threshold.reached",
            OperationalEvent::PeriodClosed { .. } => "limit.period.closed",
            OperationalEvent::CreditsLow { .. } => "limit.credits.low",
            OperationalEvent::CreditsExhausted { .. } => "limit.credits.exhausted",
            OperationalEvent::OverageCapped { .. } => "limit.overage.capped",
        }
    }

    /// Publishes the event to the operational endpoints that subscribe to it, if there are any.
    pub(crate) fn publish(
        &self,
        tx: &mut WebhookTx<'_>,
        creation: CreationContext,
        retention_us: u64,
    ) -> Result<(), RowsError> {
        let event_type = Name::parse(self.event_type()).expect("the names above keep to the pattern");
        let subscribers = tx.endpoint_cache.get_or_load(tx.rows, AppId::OPERATIONAL)?;
        let has_recipient = match conversion::is_applying_converted_entry(tx.rows)? {
            true => conversion::OPERATIONAL_EVENT_TYPES.contains(&self.event_type()) && !subscribers.is_empty(),
            false => subscribers.iter().any(|subscriber| subscriber.row.spec.matches(&event_type, &[])),
        };
        if !has_recipient {
            return Ok(());
        }
        let message = NewMessage {
            event_type,
            event_id: None,
            channels: Vec::new(),
            tags: Vec::new(),
            payload: serde_json::to_vec(self).expect("strings and numbers are JSON").into(),
            payload_retention_us: None,
            ordering_key: None,
            plain_digest: None,
        };
        message.store_and_fan_out(tx, AppId::OPERATIONAL, creation, retention_us, None).map(drop)
    }
}

impl LimitNotice {
    pub(crate) fn publish(self, tx: &mut WebhookTx<'_>) -> Result<(), RowsError> {
        let LimitNotice { policy, key, event, creation, retention_us } = self;
        let notice = match event {
            LimitEvent::ThresholdReached { plan, threshold, limit, used, period } => {
                let (period_start, period_end) = (rfc3339(period.start_ms), rfc3339(period.end_ms));
                OperationalEvent::ThresholdReached {
                    policy,
                    key,
                    plan,
                    threshold,
                    limit,
                    used,
                    period_start,
                    period_end,
                }
            }
            LimitEvent::PeriodClosed(
                PeriodCharges { start_ms, end_ms, plan, limit, charged, prepaid, overage, carried_debt, .. },
                policy_id,
            ) => {
                let (period_start, period_end) = (rfc3339(start_ms), rfc3339(end_ms));
                let carried_debt = (!replay::omits_carried_debt(tx)?).then_some(carried_debt);
                OperationalEvent::PeriodClosed {
                    policy,
                    policy_id,
                    key,
                    plan,
                    limit,
                    charged,
                    prepaid,
                    overage,
                    carried_debt,
                    period_start,
                    period_end,
                }
            }
            LimitEvent::CreditsLow { credits, threshold } => {
                OperationalEvent::CreditsLow { policy, key, credits, threshold }
            }
            LimitEvent::CreditsExhausted { credits } => OperationalEvent::CreditsExhausted { policy, key, credits },
            LimitEvent::OverageCapped { plan, cap, overage, period } => {
                let (period_start, period_end) = (rfc3339(period.start_ms), rfc3339(period.end_ms));
                OperationalEvent::OverageCapped { policy, key, plan, cap, overage, period_start, period_end }
            }
        };
        notice.publish(tx, creation, retention_us)
    }
}

/// Formats Unix milliseconds as an RFC 3339 timestamp.
pub(crate) fn rfc3339(wall_ms: u64) -> String {
    crate::time::utc_from_unix_ms(wall_ms).map(|at| format!("{at}Z")).unwrap_or_default()
}
