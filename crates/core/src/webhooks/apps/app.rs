//! Webhook applications, which own endpoints and messages. Each application is an account, whose name is the
//! application's uid, or its id if it has no uid. A uid may look like an id, unless an application has that id.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    codec::keys,
    id::{AppId, CreationContext},
    names::{AppRef, Name},
    rows::RowsError,
    webhooks::{
        command::{ActionResult, WebhookRefusal, WebhookReply},
        deliveries::dispatch::EndpointKey,
        endpoints::removable,
        rows::AppRow,
        transaction::{StoredApp, WebhookTx},
    },
};

/// The part of an application that callers set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppSpec {
    pub name: String,
    /// The maximum messages per second to all of the application's endpoints together.
    pub rate_limit: Option<u32>,
    pub metadata: BTreeMap<String, String>,
}

/// A partial update of an application. `None` leaves a field unchanged.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppPatch {
    pub name: Option<String>,
    /// The new rate limit. `Some(None)` removes the limit.
    #[serde(with = "removable")]
    pub rate_limit: Option<Option<u32>>,
    pub metadata: Option<BTreeMap<String, String>>,
    /// If given, it must equal the current uid, because a uid can't be changed.
    #[serde(with = "removable")]
    pub uid: Option<Option<Name>>,
}

/// An application as the API shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppView {
    pub id: AppId,
    pub uid: Option<Name>,
    pub spec: AppSpec,
    /// The wall-clock time of creation. This and the update time are only for display.
    pub created_wall_ms: u64,
    pub updated_wall_ms: u64,
}

impl AppView {
    /// Returns the name of the application's account.
    pub fn account(&self) -> String {
        self.uid.as_ref().map_or_else(|| self.id.to_string(), |uid| uid.as_str().to_owned())
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateApp {
    pub uid: Option<Name>,
    pub spec: AppSpec,
    /// If there is an application with this uid, return it instead of an error.
    pub get_if_exists: bool,
}

/// Replaces an application's spec, or creates the application if the path has a new uid.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutApp {
    pub app: AppRef,
    /// The uid from the request body.
    pub uid: Option<Name>,
    pub spec: AppSpec,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PatchApp {
    pub app: AppRef,
    pub patch: AppPatch,
}

impl CreateApp {
    pub(crate) fn apply(&self, tx: &mut WebhookTx<'_>, creation: CreationContext) -> ActionResult {
        if let Some(uid) = &self.uid
            && let Some(found) = tx.find_app(&uid.clone().into())?
        {
            return match self.get_if_exists && found.belongs_to(uid.as_str()) {
                true => Ok(WebhookReply::App { app: found.view(), created: false }),
                false => Err(WebhookRefusal::Taken.into()),
            };
        }
        created_reply(create(tx, creation, self.uid.clone(), self.spec.clone())?)
    }
}

impl PutApp {
    pub(crate) fn apply(&self, tx: &mut WebhookTx<'_>, creation: CreationContext) -> ActionResult {
        let Some(found) = tx.find_app(&self.app)? else {
            return match (&self.app, &self.uid) {
                (AppRef::Uid(uid), Some(given)) if given != uid => Err(WebhookRefusal::UidFixed.into()),
                (AppRef::Uid(uid), _) if Name::parse_app_uid(uid.as_str()).is_ok() => {
                    created_reply(create(tx, creation, Some(uid.clone()), self.spec.clone())?)
                }
                // A name in the path that looks like an id is taken as a uid only if the body gives the same uid.
                (AppRef::Id(id), Some(uid)) if AppId::parse(uid.as_str()) == Some(*id) => {
                    created_reply(create(tx, creation, Some(uid.clone()), self.spec.clone())?)
                }
                _ => Err(WebhookRefusal::NoApp.into()),
            };
        };
        if self.uid.is_some() && self.uid != found.row.uid {
            return Err(WebhookRefusal::UidFixed.into());
        }
        let row = AppRow { spec: self.spec.clone(), updated_wall_ms: creation.wall_ms, ..found.row };
        update(tx, StoredApp { id: found.id, row })
    }
}

impl PatchApp {
    pub(crate) fn apply(&self, tx: &mut WebhookTx<'_>, creation: CreationContext) -> ActionResult {
        let StoredApp { id, mut row } = tx.find_app(&self.app)?.ok_or(WebhookRefusal::NoApp)?;
        let AppPatch { name, rate_limit, metadata, uid } = self.patch.clone();
        if uid.is_some_and(|uid| uid != row.uid) {
            return Err(WebhookRefusal::UidFixed.into());
        }
        row.spec.name = name.unwrap_or(row.spec.name);
        row.spec.rate_limit = rate_limit.unwrap_or(row.spec.rate_limit);
        row.spec.metadata = metadata.unwrap_or(row.spec.metadata);
        row.updated_wall_ms = creation.wall_ms;
        update(tx, StoredApp { id, row })
    }
}

/// Deletes an application and its endpoints immediately, and its other rows later in batches. Without endpoints, no new
/// outcomes are recorded. The account's idempotency keys are kept.
pub(crate) fn delete(tx: &mut WebhookTx<'_>, app: &AppRef) -> ActionResult {
    let found = tx.find_app(app)?.ok_or(WebhookRefusal::NoApp)?;
    if let Some(uid) = &found.row.uid {
        tx.delete(keys::app_uid(uid.as_str()));
    }
    if let Some(inbox) = &found.row.inbox {
        tx.delete(keys::inbox(inbox.as_str()));
    }
    tx.delete(keys::app(found.id));
    for cached in tx.endpoint_cache.get_or_load(tx.rows, found.id)?.iter() {
        let endpoint = EndpointKey { app: found.id, endpoint: cached.id };
        tx.delete(keys::endpoint(endpoint));
        tx.notify_dispatcher(endpoint);
    }
    tx.endpoint_cache.invalidate(found.id);
    tx.start_app_deletion(found.id)?;
    Ok(WebhookReply::Done)
}

/// Creates an application. The caller must have checked that the uid is not in use.
pub(crate) fn create(
    tx: &mut WebhookTx<'_>,
    creation: CreationContext,
    uid: Option<Name>,
    spec: AppSpec,
) -> Result<StoredApp, RowsError> {
    let id = AppId(tx.next_id(creation.nonce)?);
    if let Some(uid) = &uid {
        tx.put(keys::app_uid(uid.as_str()), &id);
    }
    let (created_wall_ms, updated_wall_ms) = (creation.wall_ms, creation.wall_ms);
    let row = AppRow { uid, spec, created_wall_ms, updated_wall_ms, endpoints: 0, inbox: None };
    tx.put(keys::app(id), &row);
    Ok(StoredApp { id, row })
}

fn created_reply(app: StoredApp) -> ActionResult {
    Ok(WebhookReply::App { app: app.view(), created: true })
}

fn update(tx: &mut WebhookTx<'_>, app: StoredApp) -> ActionResult {
    tx.put(keys::app(app.id), &app.row);
    // The application's rate limit applies to its endpoints, so their dispatchers must see the change.
    let cached_endpoints = tx.endpoint_cache.get_or_load(tx.rows, app.id)?;
    cached_endpoints.iter().for_each(|known| tx.notify_dispatcher(EndpointKey { app: app.id, endpoint: known.id }));
    Ok(WebhookReply::App { app: app.view(), created: false })
}
