//! Endpoints: the URLs that receive messages, with their filters, headers and secrets.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use serde::{Deserialize, Serialize};

use super::{
    operational::{self, DisableTrigger, EndpointDetails, OperationalEvent},
    options::{self, EndpointOptions, OptionsPatch, OptionsRefusal},
    removable,
    secret::Secret,
};
use crate::{
    codec::keys,
    id::{AppId, CreationContext, EndpointId},
    names::{AppRef, EndpointRef, Name},
    replay,
    rows::RowsError,
    sealed::SealedSecret,
    time::ShardTime,
    webhooks::{
        bounds::{
            ENDPOINTS_MAX, HEADER_BYTES_MAX, HEADERS_MAX, OPERATIONAL_ENDPOINTS_MAX, PREVIOUS_SECRETS_MAX,
            RETENTION_DAYS_DEFAULT,
        },
        command::{ActionResult, WebhookRefusal, WebhookReply},
        deliveries::{dispatch::EndpointKey, ordering::DeliveryOrder},
        endpoints::secret_path::{has_sealed_path, split_sealed},
        rows::{EndpointRow, EndpointState, PreviousSecret},
        transaction::{StoredApp, StoredEndpoint, WebhookTx, find_endpoint_id_by_uid},
    },
};

/// How long a deleted endpoint is still shown in the deliveries of its messages.
const DELETED_RETENTION_US: u64 = RETENTION_DAYS_DEFAULT * 86_400 * 1_000_000;

/// The part of an endpoint that callers set. The node that received the request has already validated the URL.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointSpec {
    /// The URL, with any password masked. It is empty for a polled endpoint.
    pub url: String,
    /// The URL's password, which the API never shows, or its [secret path](EndpointSpec::sealed_path). A command omits
    /// it if the URL has none, or to keep the stored one.
    pub password: Option<SealedSecret>,
    pub description: String,
    /// The maximum messages per second to this endpoint.
    pub rate_limit: Option<u32>,
    pub disabled: bool,
    /// The event types and groups that the endpoint subscribes to, or `None` for all types.
    pub event_types: Option<BTreeSet<Name>>,
    /// The endpoint only gets messages on one of these channels, or all messages if this is `None`.
    pub channels: Option<BTreeSet<String>>,
    pub metadata: BTreeMap<String, String>,
    pub ordering: DeliveryOrder,
    /// The delays between attempts in seconds, or `None` for the cluster's default schedule.
    pub retry_schedule_s: Option<Vec<u32>>,
    /// Whether the receiver polls for its messages, instead of having them sent. It can't be changed after creation.
    pub polled: bool,
    #[serde(default, skip_serializing_if = "crate::codec::is_default")]
    pub options: EndpointOptions,
}

impl EndpointSpec {
    /// Returns whether the endpoint subscribes to a message of this type on these channels.
    pub(crate) fn matches(&self, event_type: &Name, channels: &[String]) -> bool {
        self.subscribes_to(event_type.as_str())
            && self.channels.as_ref().is_none_or(|wanted| channels.iter().any(|channel| wanted.contains(channel)))
    }

    pub fn subscribes_to(&self, event_type: &str) -> bool {
        self.event_types.as_ref().is_none_or(|wanted| wanted.iter().any(|it| it.includes_type(event_type)))
    }

    fn has_mask_without_password(&self) -> bool {
        self.password.is_none() && self.has_masked_password()
    }

    pub fn has_masked_password(&self) -> bool {
        password_range(&self.url).is_some_and(|at| &self.url[at] == PASSWORD_MASK)
    }
}

/// A partial update of an endpoint. `None` leaves a field unchanged, and `Some(None)` removes its value.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointPatch {
    /// The new uid. Unlike an application's uid, an endpoint's may change.
    #[serde(with = "removable")]
    pub uid: Option<Option<Name>>,
    pub url: Option<String>,
    /// The password of the new URL.
    pub password: Option<SealedSecret>,
    pub description: Option<String>,
    #[serde(with = "removable")]
    pub rate_limit: Option<Option<u32>>,
    pub disabled: Option<bool>,
    #[serde(with = "removable")]
    pub event_types: Option<Option<BTreeSet<Name>>>,
    #[serde(with = "removable")]
    pub channels: Option<Option<BTreeSet<String>>>,
    pub metadata: Option<BTreeMap<String, String>>,
    pub ordering: Option<DeliveryOrder>,
    #[serde(with = "removable")]
    pub retry_schedule_s: Option<Option<Vec<u32>>>,
    #[serde(default, skip_serializing_if = "crate::codec::is_default")]
    pub options: OptionsPatch,
}

/// The mask that is shown instead of a password.
const PASSWORD_MASK: &str = "****";

/// Splits a URL into its masked form and its password. The password is `None` if the URL has none, or is already
/// masked.
pub fn split_password(url: &str) -> (Cow<'_, str>, Option<&str>) {
    let Some(at) = password_range(url) else { return (Cow::Borrowed(url), None) };
    match &url[at.clone()] {
        PASSWORD_MASK => (Cow::Borrowed(url), None),
        password => (Cow::Owned(format!("{}{PASSWORD_MASK}{}", &url[..at.start], &url[at.end..])), Some(password)),
    }
}

/// Puts what was sealed back into a stored URL: its password, its path, or both.
pub fn unmask_password(url: &str, unsealed: &str) -> String {
    let (password, path) = split_sealed(unsealed);
    let mut url = if has_sealed_path(url) { format!("{}{path}", origin(url)) } else { url.to_owned() };
    if let Some(at) = password_range(&url) {
        url.replace_range(at, password);
    }
    url
}

/// Returns the byte range of the password in a URL.
fn password_range(url: &str) -> Option<Range<usize>> {
    let Range { start, end } = credentials_range(url)?;
    Some(start + url[start..end].find(':')? + 1..end)
}

/// Returns the byte range of the user name and password in a URL.
fn credentials_range(url: &str) -> Option<Range<usize>> {
    let start = url.find("://").map_or(0, |at| at + 3);
    let end = url[start..].find(['/', '?', '#']).map_or(url.len(), |at| start + at);
    Some(start..start + url[start..end].rfind('@')?)
}

/// Returns the scheme, host and port of a URL, with its credentials if it has any.
pub fn origin(url: &str) -> &str {
    let start = url.find("://").map_or(0, |at| at + 3);
    url[start..].find(['/', '?', '#']).map_or(url, |at| &url[..start + at])
}

/// Returns whether a URL has a user name or a password. Deliveries send them in the `Authorization` header.
pub fn has_credentials(url: &str) -> bool {
    credentials_range(url).is_some_and(|at| !at.is_empty())
}

/// Returns whether one of these header names is `Authorization`.
pub fn has_authorization_header<'n>(names: impl IntoIterator<Item = &'n String>) -> bool {
    names.into_iter().any(|name| name.eq_ignore_ascii_case("authorization"))
}

/// Refuses the combination of credentials in the URL and an `Authorization` header. Only requests that set one of the
/// two are checked, so an endpoint that was stored with both can still be changed in other ways.
fn reject_conflicting_credentials<'n>(
    tx: &WebhookTx<'_>,
    url: &str,
    headers: impl IntoIterator<Item = &'n String>,
) -> ActionResult<()> {
    if has_credentials(url) && has_authorization_header(headers) && !replay::allows_two_credentials(tx)? {
        return Err(WebhookRefusal::TwoCredentials.into());
    }
    Ok(())
}

/// An endpoint as the API shows it. It never contains the signing secret, and the password in its URL is masked.
/// A secret path is still sealed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointView {
    pub id: EndpointId,
    pub uid: Option<Name>,
    pub spec: EndpointSpec,
    /// The wall-clock time of creation. This and the update time are only for display.
    pub created_wall_ms: u64,
    pub updated_wall_ms: u64,
}

/// The custom headers of an endpoint. Names are stored as given, and compared case-insensitively.
pub type Headers = BTreeMap<String, SealedSecret>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateEndpoint {
    pub app: AppRef,
    pub uid: Option<Name>,
    pub spec: EndpointSpec,
    pub headers: Headers,
    /// The caller's secret, or one that the receiving node generated.
    pub secret: Secret,
    /// The retention of the operational event that reports this change.
    pub retention_us: u64,
}

/// Replaces an endpoint's spec, or creates the endpoint if the path has a new uid.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutEndpoint {
    pub app: AppRef,
    pub endpoint: EndpointRef,
    pub uid: Option<Name>,
    pub spec: EndpointSpec,
    /// The signing secret, which is only used if the endpoint is created.
    pub secret: Secret,
    /// The retention of the operational event that reports this change.
    pub retention_us: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PatchEndpoint {
    pub app: AppRef,
    pub endpoint: EndpointRef,
    pub patch: EndpointPatch,
    /// The retention of the operational event that reports this change.
    pub retention_us: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteEndpoint {
    pub app: AppRef,
    pub endpoint: EndpointRef,
    /// The retention of the operational event that reports this change.
    pub retention_us: u64,
}

/// An action that replaces all custom headers of an endpoint. With `patch`, it only sets the headers that have a value,
/// and removes those without one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetHeaders {
    pub app: AppRef,
    pub endpoint: EndpointRef,
    pub patch: bool,
    pub headers: BTreeMap<String, Option<SealedSecret>>,
}

/// An action that gives an endpoint a new signing secret. Deliveries are also signed with the previous secrets until
/// their grace period ends.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RotateSecret {
    pub app: AppRef,
    pub endpoint: EndpointRef,
    pub secret: Secret,
    pub grace_us: u64,
    /// The retention of the operational event that reports this change.
    pub retention_us: u64,
}

impl CreateEndpoint {
    pub(crate) fn apply(&self, tx: &mut WebhookTx<'_>, creation: CreationContext) -> ActionResult {
        let app = tx.find_endpoint_owner(&self.app)?.ok_or(WebhookRefusal::NoApp)?;
        let row = new_row(creation, self.uid.clone(), self.spec.clone(), self.headers.clone(), self.secret.clone());
        create(tx, creation, app, row, self.retention_us)
    }
}

impl PutEndpoint {
    pub(crate) fn apply(&self, tx: &mut WebhookTx<'_>, creation: CreationContext) -> ActionResult {
        let app = tx.find_endpoint_owner(&self.app)?.ok_or(WebhookRefusal::NoApp)?;
        let Some(found) = tx.find_endpoint(app.id, &self.endpoint)? else {
            let EndpointRef::Uid(path) = &self.endpoint else { return Err(WebhookRefusal::NoEndpoint.into()) };
            if Name::parse_uid(path.as_str()).is_err() {
                return Err(WebhookRefusal::NoEndpoint.into());
            }
            let uid = self.uid.as_ref().unwrap_or(path).clone();
            let row = new_row(creation, Some(uid), self.spec.clone(), Headers::new(), self.secret.clone());
            return create(tx, creation, app, row, self.retention_us);
        };
        // If the path names the endpoint by uid, keep that uid, so that a retry finds the same endpoint.
        let named_by = match &self.endpoint {
            EndpointRef::Uid(uid) => Some(uid.clone()),
            EndpointRef::Id(_) => None,
        };
        let uid = self.uid.clone().or(named_by);
        update(tx, creation, found, uid, self.spec.clone(), self.retention_us)
    }
}

impl PatchEndpoint {
    pub(crate) fn apply(&self, tx: &mut WebhookTx<'_>, creation: CreationContext) -> ActionResult {
        let found = find(tx, &self.app, &self.endpoint)?;
        let patch = self.patch.clone();
        let uid = patch.uid.unwrap_or_else(|| found.row.uid.clone());
        let before = found.row.spec.clone();
        let spec = EndpointSpec {
            url: patch.url.unwrap_or(before.url),
            password: patch.password,
            description: patch.description.unwrap_or(before.description),
            rate_limit: patch.rate_limit.unwrap_or(before.rate_limit),
            disabled: patch.disabled.unwrap_or(before.disabled),
            event_types: patch.event_types.unwrap_or(before.event_types),
            channels: patch.channels.unwrap_or(before.channels),
            metadata: patch.metadata.unwrap_or(before.metadata),
            ordering: patch.ordering.unwrap_or(before.ordering),
            retry_schedule_s: patch.retry_schedule_s.unwrap_or(before.retry_schedule_s),
            polled: before.polled,
            options: patch.options.apply_to(before.options.without_secret()),
        };
        update(tx, creation, found, uid, spec, self.retention_us)
    }
}

impl DeleteEndpoint {
    /// Deletes the endpoint. Its pending deliveries are removed later in batches, and its attempts stay listed under
    /// their messages.
    pub(crate) fn apply(&self, tx: &mut WebhookTx<'_>, creation: CreationContext) -> ActionResult {
        let mut app = tx.find_endpoint_owner(&self.app)?.ok_or(WebhookRefusal::NoApp)?;
        let found = tx.find_endpoint(app.id, &self.endpoint)?.ok_or(WebhookRefusal::NoEndpoint)?;
        if let Some(uid) = &found.row.uid {
            tx.delete(keys::endpoint_uid(app.id, uid.as_str()));
        }
        tx.delete(keys::endpoint(found.key));
        tx.delete(keys::endpoint_state(found.key));
        if app.id != AppId::OPERATIONAL {
            let row = keys::deleted_endpoint(found.key);
            tx.schedule_expiry(&row, tx.now.plus_us(DELETED_RETENTION_US));
            tx.put(row, &found.row.view(found.key.endpoint));
        }
        tx.endpoint_cache.invalidate(app.id);
        tx.notify_dispatcher(found.key);
        tx.start_endpoint_deletion(found.key)?;
        app.row.endpoints = app.row.endpoints.saturating_sub(1);
        tx.put(keys::app(app.id), &app.row);
        operational::bump_revision_if_operational(tx, app.id)?;
        publish_endpoint_event(tx, creation, &found, self.retention_us, OperationalEvent::EndpointDeleted)?;
        Ok(WebhookReply::Done)
    }
}

impl SetHeaders {
    pub(crate) fn apply(&self, tx: &mut WebhookTx<'_>, creation: CreationContext) -> ActionResult {
        let mut found = find(tx, &self.app, &self.endpoint)?;
        let set = self.headers.iter().filter(|(_, value)| value.is_some()).map(|(name, _)| name);
        if found.row.spec.options.oauth.is_some() && has_authorization_header(set.clone()) {
            return Err(WebhookRefusal::Options(OptionsRefusal::OtherCredentials).into());
        }
        reject_conflicting_credentials(tx, &found.row.spec.url, set)?;
        let mut headers = if self.patch { found.row.headers } else { Headers::new() };
        for (name, value) in &self.headers {
            headers.retain(|known, _| !known.eq_ignore_ascii_case(name));
            if let Some(value) = value {
                headers.insert(name.clone(), value.clone());
            }
        }
        let bytes = headers.iter().map(|(name, value)| name.len() + value.value_len()).sum::<usize>();
        if headers.len() > HEADERS_MAX || bytes > HEADER_BYTES_MAX {
            return Err(WebhookRefusal::HeadersTooLarge.into());
        }
        found.row.headers = headers;
        found.row.updated_wall_ms = creation.wall_ms;
        store(tx, &found)?;
        Ok(WebhookReply::Done)
    }
}

impl RotateSecret {
    pub(crate) fn apply(&self, tx: &mut WebhookTx<'_>, creation: CreationContext) -> ActionResult {
        let mut found = find(tx, &self.app, &self.endpoint)?;
        if found.row.secret == self.secret {
            return Ok(WebhookReply::Done);
        }
        let now = tx.now;
        let replaced = PreviousSecret { secret: found.row.secret, ends_at: now.plus_us(self.grace_us) };
        let former = std::iter::once(replaced).chain(found.row.previous_secrets);
        let former: Vec<_> = former.filter(|former| now < former.ends_at && former.secret != self.secret).collect();
        if former.len() > PREVIOUS_SECRETS_MAX {
            return Err(WebhookRefusal::TooManySecrets.into());
        }
        found.row.previous_secrets = former;
        found.row.secret = self.secret.clone();
        found.row.updated_wall_ms = creation.wall_ms;
        store(tx, &found)?;
        publish_endpoint_event(tx, creation, &found, self.retention_us, OperationalEvent::EndpointUpdated)?;
        Ok(WebhookReply::Done)
    }
}

fn find(tx: &WebhookTx<'_>, app: &AppRef, endpoint: &EndpointRef) -> ActionResult<StoredEndpoint> {
    let app = tx.find_endpoint_owner(app)?.ok_or(WebhookRefusal::NoApp)?;
    Ok(tx.find_endpoint(app.id, endpoint)?.ok_or(WebhookRefusal::NoEndpoint)?)
}

fn new_row(
    creation: CreationContext,
    uid: Option<Name>,
    spec: EndpointSpec,
    headers: Headers,
    secret: Secret,
) -> EndpointRow {
    let (created_wall_ms, updated_wall_ms) = (creation.wall_ms, creation.wall_ms);
    EndpointRow { uid, spec, headers, secret, previous_secrets: Vec::new(), created_wall_ms, updated_wall_ms }
}

/// Publishes an operational event about an endpoint. Changes to the operational endpoints themselves are not reported.
fn publish_endpoint_event(
    tx: &mut WebhookTx<'_>,
    creation: CreationContext,
    found: &StoredEndpoint,
    retention_us: u64,
    notice: impl FnOnce(EndpointDetails) -> OperationalEvent,
) -> Result<(), RowsError> {
    if found.key.app == AppId::OPERATIONAL {
        return Ok(());
    }
    notice(EndpointDetails::read(tx.rows, found.key, found.row.uid.as_ref())?).publish(tx, creation, retention_us)
}

fn create(
    tx: &mut WebhookTx<'_>,
    creation: CreationContext,
    mut app: StoredApp,
    mut row: EndpointRow,
    retention_us: u64,
) -> ActionResult {
    if row.spec.has_mask_without_password() {
        return Err(WebhookRefusal::PasswordHidden.into());
    }
    reject_conflicting_credentials(tx, &row.spec.url, row.headers.keys())?;
    options::validate_and_fill_secrets(tx, app.id, (&mut row.spec, &row.headers), None)?;
    let max = if app.id == AppId::OPERATIONAL { OPERATIONAL_ENDPOINTS_MAX } else { ENDPOINTS_MAX };
    if app.row.endpoints >= max {
        return Err(WebhookRefusal::TooMany { max: u64::from(max) }.into());
    }
    if let Some(uid) = &row.uid
        && find_endpoint_id_by_uid(tx.rows, app.id, uid)?.is_some()
    {
        return Err(WebhookRefusal::Taken.into());
    }
    let key = EndpointKey { app: app.id, endpoint: EndpointId(tx.next_id(creation.nonce)?) };
    if let Some(uid) = &row.uid {
        tx.put(keys::endpoint_uid(app.id, uid.as_str()), &key.endpoint);
    }
    app.row.endpoints += 1;
    tx.put(keys::app(app.id), &app.row);
    let endpoint = row.view(key.endpoint);
    let made = StoredEndpoint { key, row };
    store(tx, &made)?;
    publish_endpoint_event(tx, creation, &made, retention_us, OperationalEvent::EndpointCreated)?;
    Ok(WebhookReply::Endpoint { endpoint, created: true })
}

fn update(
    tx: &mut WebhookTx<'_>,
    creation: CreationContext,
    mut found: StoredEndpoint,
    uid: Option<Name>,
    mut spec: EndpointSpec,
    retention_us: u64,
) -> ActionResult {
    spec.polled = found.row.spec.polled;
    if spec.polled {
        (spec.url, spec.password) = (String::new(), None);
    }
    // A client may send back the masked URL, and then the stored password is kept. A different URL must not inherit it.
    if spec.password.is_none() && spec.url == found.row.spec.url {
        spec.password = found.row.spec.password.clone();
    }
    if spec.has_mask_without_password() {
        return Err(WebhookRefusal::PasswordHidden.into());
    }
    if spec.url != found.row.spec.url {
        reject_conflicting_credentials(tx, &spec.url, found.row.headers.keys())?;
    }
    options::validate_and_fill_secrets(tx, found.key.app, (&mut spec, &found.row.headers), Some(&found.row.spec))?;
    if uid != found.row.uid {
        if let Some(uid) = &uid {
            if find_endpoint_id_by_uid(tx.rows, found.key.app, uid)?.is_some() {
                return Err(WebhookRefusal::Taken.into());
            }
            tx.put(keys::endpoint_uid(found.key.app, uid.as_str()), &found.key.endpoint);
        }
        if let Some(former) = &found.row.uid {
            tx.delete(keys::endpoint_uid(found.key.app, former.as_str()));
        }
    }
    if found.row.spec.disabled && !spec.disabled {
        // Re-enabling an endpoint clears its history of failures.
        let state = tx.endpoint_state(found.key)?;
        tx.put(keys::endpoint_state(found.key), &EndpointState { failing: None, ..state });
    }
    let was_disabled = found.row.spec.disabled;
    found.row.uid = uid;
    found.row.spec = spec;
    found.row.updated_wall_ms = creation.wall_ms;
    store(tx, &found)?;
    publish_endpoint_event(tx, creation, &found, retention_us, OperationalEvent::EndpointUpdated)?;
    if found.row.spec.disabled != was_disabled {
        publish_endpoint_event(tx, creation, &found, retention_us, |about| match was_disabled {
            true => OperationalEvent::EndpointEnabled(about),
            false => OperationalEvent::EndpointDisabled { about, fail_since: None, trigger: DisableTrigger::Manual },
        })?;
    }
    Ok(WebhookReply::Endpoint { endpoint: found.row.view(found.key.endpoint), created: false })
}

fn store(tx: &mut WebhookTx<'_>, found: &StoredEndpoint) -> Result<(), RowsError> {
    tx.put_endpoint(found.key, &found.row);
    operational::bump_revision_if_operational(tx, found.key.app)
}

impl EndpointRow {
    /// Returns the secrets that currently sign the endpoint's messages, newest first.
    pub(crate) fn valid_secrets(&self, now: ShardTime) -> Vec<Secret> {
        let former = self.previous_secrets.iter().filter(|former| now < former.ends_at).map(|former| &former.secret);
        std::iter::once(&self.secret).chain(former).cloned().collect()
    }

    pub(crate) fn view(&self, id: EndpointId) -> EndpointView {
        let spec = self.spec.clone();
        EndpointView {
            id,
            uid: self.uid.clone(),
            spec: EndpointSpec {
                password: spec.sealed_path().cloned(),
                options: spec.options.without_secret(),
                ..spec
            },
            created_wall_ms: self.created_wall_ms,
            updated_wall_ms: self.updated_wall_ms,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_password_is_masked_and_can_be_restored() {
        for (url, shown, password) in [
            ("https://a.example/x", "https://a.example/x", None),
            ("https://u:p@a.example", "https://u:****@a.example", Some("p")),
            ("https://u:p@q@a.example:1/x?y=b:c@d", "https://u:****@a.example:1/x?y=b:c@d", Some("p@q")),
            ("https://:p@a.example?z", "https://:****@a.example?z", Some("p")),
            ("https://u:@a.example", "https://u:****@a.example", Some("")),
            ("https://u@a.example/b:c@d", "https://u@a.example/b:c@d", None),
            ("https://u:****@a.example", "https://u:****@a.example", None),
        ] {
            let (hidden, taken) = split_password(url);
            assert_eq!((hidden.as_ref(), taken), (shown, password));
            assert!(taken.is_none_or(|taken| unmask_password(&hidden, taken) == url));
        }
    }
}
