//! Events that a gate's upstream announces in its response to a request, and that are published as webhook messages.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::message::NewMessage;
use crate::{
    early_exit::EarlyExit,
    format::{Capability, Format},
    gates::GateName,
    id::{AppId, CreationContext},
    idempotency::{Body, CompleteCommand, StoredResponse},
    names::Name,
    replay,
    rows::RowsError,
    webhooks::{
        apps::app::{self, AppSpec},
        command::WebhookRefusal,
        endpoints::operational::OperationalEvent,
        transaction::WebhookTx,
    },
};

/// An upstream's event, which is published in the log entry that completes the request's idempotency key. If it can't
/// be published, that is reported to the operational endpoints, and the key is still completed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GateEvent {
    pub gate: GateName,
    /// The event type exactly as the upstream gave it, which may be invalid.
    pub event_type: String,
    /// The message to publish, or the reason why the gate found the event invalid.
    pub message: Result<NewMessage, String>,
}

impl GateEvent {
    /// Returns the total length of the event's strings. Its message is not included, as callers count that with the
    /// other messages.
    pub(crate) fn strings_len(&self) -> usize {
        self.gate.as_str().len() + self.event_type.len() + self.message.as_ref().map_or_else(String::len, |_| 0)
    }

    /// Publishes the event to the account's application, which is created if there is none.
    pub(crate) fn publish(
        &self,
        tx: &mut WebhookTx<'_>,
        completion: &CompleteCommand,
        creation: CreationContext,
    ) -> Result<(), RowsError> {
        let (account, retention_us) = (completion.account.as_str(), completion.publishing.retention_us);
        let Err(exit) = self.try_to_publish(tx, account, creation, retention_us) else { return Ok(()) };
        let reported = Format::load(tx.rows)?.supports(Capability::PayloadsOfRefusedEvents).then_some(completion);
        let notice = OperationalEvent::GateEventRefused {
            gate: self.gate.clone(),
            account: account.to_owned(),
            event_type: self.event_type.clone(),
            reason: exit.into_refusal()?,
            key: reported.map(|completion| completion.key.to_string()),
            payload: reported.and_then(|completion| json_body(&completion.response)),
        };
        notice.publish(tx, creation, retention_us)
    }

    fn try_to_publish(
        &self,
        tx: &mut WebhookTx<'_>,
        account: &str,
        creation: CreationContext,
        retention_us: u64,
    ) -> Result<(), EarlyExit<String>> {
        let message = self.message.as_ref().map_err(|why| EarlyExit::Refused(why.clone()))?;
        let app = match tx.find_app_id_by_account(account)? {
            Some(app) => app,
            None => create_app(tx, account, creation)?,
        };
        match message.publish(tx, app, creation, retention_us, None) {
            Ok(_) => Ok(()),
            Err(exit) => Err(EarlyExit::Refused(match exit.into_refusal()? {
                WebhookRefusal::EventIdTaken => "its event id was published with other content".to_owned(),
                other => format!("it can't be published: {other:?}"),
            })),
        }
    }
}

fn json_body(response: &StoredResponse) -> Option<Box<RawValue>> {
    let Body::Text(text) = response.clone().to_uncompressed().ok()?.body else { return None };
    RawValue::from_string(text).ok()
}

/// Creates the application of an account that has none.
fn create_app(tx: &mut WebhookTx<'_>, account: &str, creation: CreationContext) -> Result<AppId, EarlyExit<String>> {
    let refused = |why: String| EarlyExit::Refused(format!("the account can't have an application: its name {why}"));
    let uid = match replay::restricts_uids(tx)? {
        false => Name::parse_app_uid(account).map_err(|error| refused(error.to_string()))?,
        true => Name::parse_uid(account).map_err(|error| refused(error.to_string()))?,
    };
    if tx.find_app(&uid.clone().into())?.is_some() {
        return Err(refused("is the id of another account's application".to_owned()));
    }
    let spec = AppSpec { name: account.to_owned(), rate_limit: None, metadata: BTreeMap::new() };
    Ok(app::create(tx, creation, Some(uid), spec)?.id)
}
