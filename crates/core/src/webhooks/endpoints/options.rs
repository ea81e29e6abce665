//! Options that adapt an endpoint to its receiver: a payload filter, a custom body, OAuth 2, and a second signature.

use bytes::Bytes;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{
    endpoint::{EndpointSpec, Headers, has_authorization_header, has_credentials, origin},
    filter::Filter,
    preset::Preset,
    removable,
    template::Template,
};
use crate::{
    format::Format,
    gates::SignedBy,
    id::{AppId, MessageId},
    names::Name,
    replay::PastCapability,
    sealed::SealedSecret,
    webhooks::{
        bounds::APP_FILTER_TERMS_MAX,
        command::{ActionResult, WebhookRefusal},
        transaction::WebhookTx,
    },
};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointOptions {
    /// The JSON text of a [`Filter`].
    pub filter: Option<String>,
    /// The JSON text of a [`Template`].
    pub template: Option<String>,
    pub preset: Option<Preset>,
    pub oauth: Option<Box<OAuth>>,
    /// A signature in addition to the standard one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub second_signature: Option<Box<SecondSignature>>,
}

/// A partial update of an endpoint's options. `None` leaves an option unchanged, and `Some(None)` removes it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OptionsPatch {
    #[serde(with = "removable")]
    pub filter: Option<Option<String>>,
    #[serde(with = "removable")]
    pub template: Option<Option<String>>,
    #[serde(with = "removable")]
    pub preset: Option<Option<Preset>>,
    #[serde(with = "removable")]
    pub oauth: Option<Option<Box<OAuth>>>,
    /// The new second signature.
    #[serde(default, with = "removable", skip_serializing_if = "Option::is_none")]
    pub second_signature: Option<Option<Box<SecondSignature>>>,
}

/// The OAuth client with which deliveries get their access token, by the client credentials grant of RFC 6749.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OAuth {
    pub token_url: String,
    pub client_id: String,
    /// The client secret, which the API never shows. A command omits it to keep the stored one.
    pub client_secret: Option<SealedSecret>,
    /// Whether the client id and secret are sent in the request body, instead of as Basic authentication.
    pub authenticates_in_body: bool,
    pub scopes: Vec<String>,
    pub audience: Option<String>,
    /// The API that the token is for (RFC 8707).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resource: Option<String>,
}

/// A signature that deliveries carry in addition to the standard one, for receivers that still verify the scheme of a
/// previous sender.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecondSignature {
    pub signed_by: SignedBy,
    /// The signing secret, which the API never shows. A command omits it to keep the stored one.
    pub secret: Option<SealedSecret>,
}

/// Why an endpoint's options were refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum OptionsRefusal {
    TemplateAndPreset,
    /// A polled endpoint gets no requests, so it can't have a custom body, OAuth or a second signature.
    Polled,
    /// The client secret must be given, because the OAuth client is new, or its token URL or the receiver's origin has
    /// changed.
    NeedsClientSecret,
    /// OAuth can't be combined with credentials in the URL or in an `Authorization` header.
    OtherCredentials,
    /// The application's filters would have more than [`APP_FILTER_TERMS_MAX`] terms.
    TooManyTerms,
    /// The secret must be given, because the second signature is new or its scheme has changed.
    NeedsSignatureSecret,
}

/// The metadata of a message that a custom body can include, besides the payload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MessageMetadata {
    pub id: MessageId,
    pub event_type: Name,
    pub wall_ms: u64,
    pub is_test: bool,
}

impl MessageMetadata {
    /// Returns the time of publication as an RFC 3339 timestamp.
    pub(crate) fn rfc3339_time(&self) -> String {
        let at = i64::try_from(self.wall_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
        format!("{:.3}", at.unwrap_or_default())
    }
}

fn required_format(oauth: Option<&OAuth>, names_second_signature: bool) -> Format {
    match names_second_signature || oauth.is_some_and(|oauth| oauth.resource.is_some()) {
        true => PastCapability::SecondSignatures.format(),
        false => PastCapability::EndpointOptions.format(),
    }
}

impl OptionsPatch {
    pub fn apply_to(self, before: EndpointOptions) -> EndpointOptions {
        EndpointOptions {
            filter: self.filter.unwrap_or(before.filter),
            template: self.template.unwrap_or(before.template),
            preset: self.preset.unwrap_or(before.preset),
            oauth: self.oauth.unwrap_or(before.oauth),
            second_signature: self.second_signature.unwrap_or(before.second_signature),
        }
    }

    /// Returns the format that the cluster must have before these changes are sent.
    pub(crate) fn required_format(&self) -> Format {
        required_format(self.oauth.as_ref().and_then(Option::as_deref), self.second_signature.is_some())
    }
}

impl EndpointOptions {
    /// Returns whether deliveries have a body from a template or a preset, instead of the raw payload.
    pub fn has_custom_body(&self) -> bool {
        self.template.is_some() || self.preset.is_some()
    }

    /// Builds the body of a delivery. An error message is meant to follow "the template".
    pub fn render_body(&self, event: &MessageMetadata, payload: &Bytes) -> Result<Bytes, String> {
        let text = || str::from_utf8(payload).unwrap_or_default();
        Ok(match (&self.template, self.preset) {
            (Some(template), _) => Template::parse(template)?.render(event, text())?.into(),
            (None, Some(preset)) => preset.render(event, text()).into(),
            (None, None) => payload.clone(),
        })
    }

    /// Returns the format that the cluster must have before these options are sent.
    pub(crate) fn required_format(&self) -> Format {
        required_format(self.oauth.as_deref(), self.second_signature.is_some())
    }

    pub(crate) fn parsed_filter(&self) -> Option<Filter> {
        Filter::parse(self.filter.as_ref()?).ok()
    }

    pub(crate) fn without_secret(mut self) -> EndpointOptions {
        self.oauth.iter_mut().for_each(|oauth| oauth.client_secret = None);
        self.second_signature.iter_mut().for_each(|signature| signature.secret = None);
        self
    }
}

/// Validates the options of an endpoint that is new, or that replaces `before`. An omitted client secret is filled in
/// from `before`, unless a different server would then get the secret or its tokens.
pub(crate) fn validate_and_fill_secrets(
    tx: &mut WebhookTx<'_>,
    app: AppId,
    (spec, headers): (&mut EndpointSpec, &Headers),
    before: Option<&EndpointSpec>,
) -> ActionResult<()> {
    let refuse = |why| Err(WebhookRefusal::Options(why).into());
    let EndpointSpec { options, url, polled, .. } = spec;
    if options.template.is_some() && options.preset.is_some() {
        return refuse(OptionsRefusal::TemplateAndPreset);
    }
    if *polled && (options.has_custom_body() || options.oauth.is_some() || options.second_signature.is_some()) {
        return refuse(OptionsRefusal::Polled);
    }
    if let Some(oauth) = &mut options.oauth {
        if has_credentials(url) || has_authorization_header(headers.keys()) {
            return refuse(OptionsRefusal::OtherCredentials);
        }
        let stored = before.filter(|it| origin(&it.url) == origin(url)).and_then(|it| it.options.oauth.as_ref());
        let kept = stored.filter(|it| it.token_url == oauth.token_url).and_then(|it| it.client_secret.clone());
        oauth.client_secret = oauth.client_secret.take().or(kept);
        if oauth.client_secret.is_none() {
            return refuse(OptionsRefusal::NeedsClientSecret);
        }
    }
    if let Some(signature) = &mut options.second_signature {
        // Keep the stored secret only for the same scheme, because another scheme may interpret it differently.
        let stored = before.and_then(|it| it.options.second_signature.as_ref());
        let kept = stored.filter(|it| it.signed_by == signature.signed_by).and_then(|it| it.secret.clone());
        signature.secret = signature.secret.take().or(kept);
        if signature.secret.is_none() {
            return refuse(OptionsRefusal::NeedsSignatureSecret);
        }
    }
    let terms = |options: &EndpointOptions| options.parsed_filter().map_or(0, |filter| filter.terms());
    let added = terms(options).saturating_sub(before.map_or(0, |it| terms(&it.options)));
    if added > 0 {
        let cached_endpoints = tx.endpoint_cache.get_or_load(tx.rows, app)?;
        if cached_endpoints.iter().flat_map(|it| &it.filter).map(Filter::terms).sum::<usize>() + added
            > APP_FILTER_TERMS_MAX
        {
            return refuse(OptionsRefusal::TooManyTerms);
        }
    }
    Ok(())
}
