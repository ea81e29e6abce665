//! Parses and serializes the options of an endpoint: its filter, its template or preset, its OAuth client and its
//! second signature.

use bytes::Bytes;
use onceward_core::webhooks::{
    EndpointOptions, Filter, OAuth, OptionsPatch, OptionsRefusal, Preset, SealedSecret, SecretPurpose, Template,
    bounds::{APP_FILTER_TERMS_MAX, OAUTH_TEXT_BYTES_MAX},
    has_credentials,
};
use onceward_http::{
    json::{BoundedList, Field, Object, RawObject, Validator, object, truncate_for_error},
    problem::{Code, Problem, RequestPart},
};
use serde::Serialize;
use serde_json::{Value, value::RawValue};
use tokio::time::Instant;
use utoipa::ToSchema;

use super::{
    endpoint::{check_url_allowed, parse_url},
    fields::{BodyKind, parse_removable},
    problems::invalid_field_problem,
    second_signature::{self, SecondSignatureBody, SecondSignatureOut},
};
use crate::Services;

const SCOPES_MAX: usize = 32;
const TOKEN_URL: &str = "oauth.tokenUrl";

/// The client credentials grant of OAuth 2.
#[derive(ToSchema)]
#[schema(as = EndpointOAuthIn)]
pub struct OAuthBody {
    /// It must be an address that webhooks may reach.
    #[schema(value_type = String, format = "uri", rename = "tokenUrl")]
    token_url: Field<String>,
    #[schema(value_type = String, max_length = 2048, rename = "clientId")]
    client_id: Field<String>,
    /// It is never shown. Omit it to keep the stored one, unless `tokenUrl` or the origin of `url` changes.
    #[schema(value_type = String, required = false, max_length = 2048, rename = "clientSecret")]
    client_secret: Field<String>,
    /// Where the id and the secret are sent: `basic` (default) or `body`.
    #[schema(value_type = String, required = false, rename = "clientAuth")]
    client_auth: Field<String>,
    #[schema(value_type = Vec<String>, required = false, max_items = 32)]
    scopes: Field<BoundedList<String, SCOPES_MAX>>,
    #[schema(value_type = String, required = false, max_length = 2048)]
    audience: Field<String>,
    /// The API that the token is for, like `https://api.example.com` (RFC 8707).
    #[schema(value_type = String, required = false, max_length = 2048)]
    resource: Field<String>,
}

object!(OAuthBody {
    token_url: "tokenUrl",
    client_id: "clientId",
    client_secret: "clientSecret",
    client_auth: "clientAuth",
    scopes,
    audience,
    resource,
});

/// The fields of an endpoint's request body that hold its options.
pub(super) struct OptionsIn {
    pub filter: Field<RawObject>,
    pub template: Field<Box<RawValue>>,
    pub preset: Field<String>,
    pub oauth: Field<Object<OAuthBody>>,
    pub second_signature: Field<Object<SecondSignatureBody>>,
}

/// Parses the options. An OAuth client secret stays in plaintext until [`check_and_encrypt_oauth`] encrypts it.
pub(super) fn parse_options(
    validator: &mut Validator,
    OptionsIn { filter, template, preset, oauth, second_signature }: OptionsIn,
) -> OptionsPatch {
    OptionsPatch {
        filter: parse_removable(filter, |field| {
            let filter = validator.required(field, || "filter".to_owned(), "an object")?;
            let parsed = Filter::parse(filter.text()).and_then(|_| check_portable_json(filter.text()));
            parsed.map_err(|why| validator.reject("filter", why)).ok().map(|()| filter.text().to_owned())
        }),
        template: parse_removable(template, |field| {
            let template = validator.required(field, || "template".to_owned(), "an object or a list")?;
            let parsed = Template::parse(template.get()).and_then(|_| check_portable_json(template.get()));
            parsed.map_err(|why| validator.reject("template", why)).ok().map(|()| template.get().to_owned())
        }),
        preset: parse_removable(preset, |field| {
            parse_choice(validator, field, "preset", &Preset::ALL.map(|it| (it.name(), it)))
        }),
        oauth: parse_removable(oauth, |field| {
            let body = validator.required(field, || "oauth".to_owned(), "an object")?;
            let body = validator.object_allowing_nulls(body, "oauth.");
            parse_oauth_client(validator, body).map(Box::new)
        }),
        second_signature: parse_removable(second_signature, |field| {
            let body = validator.required(field, || second_signature::FIELD.to_owned(), "an object")?;
            let body = validator.object_allowing_nulls(body, "secondSignature.");
            second_signature::parse_second_signature(validator, body).map(Box::new)
        }),
    }
}

/// Checks that any JSON parser can read this text. A customer's JSON is embedded in the endpoint's JSON, which the
/// webhook sender's own programs must be able to parse.
fn check_portable_json(json: &str) -> Result<(), String> {
    serde_json::from_str::<Value>(json)
        .map(drop)
        .map_err(|error| format!("must be JSON that any program can read: {error}"))
}

fn parse_oauth_client(validator: &mut Validator, body: OAuthBody) -> Option<OAuth> {
    const _: () = assert!(OAUTH_TEXT_BYTES_MAX == 2_048);
    let token_url = parse_url(validator, body.token_url, TOKEN_URL, BodyKind::Whole);
    if token_url.as_deref().is_some_and(has_credentials) {
        validator.reject(TOKEN_URL, "must have no user or password; give them as clientId and clientSecret");
    }
    let mut text = |field: Field<String>, name: &str| {
        validator.text(
            field.accept_integer(),
            || format!("oauth.{name}"),
            OAUTH_TEXT_BYTES_MAX,
            "a text of 1 to 2048 bytes",
        )
    };
    let client_id = text(body.client_id, "clientId");
    let secret = BodyKind::Whole.parse_optional(body.client_secret, |field| text(field, "clientSecret"));
    let audience = BodyKind::Whole.parse_optional(body.audience, |field| text(field, "audience"));
    let resource = BodyKind::Whole.parse_optional(body.resource, |field| text(field, "resource"));
    let auth_methods = [("basic", false), ("body", true)];
    let in_body = BodyKind::Whole
        .parse_optional(body.client_auth, |field| parse_choice(validator, field, "oauth.clientAuth", &auth_methods));
    let scopes = BodyKind::Whole.parse_optional(body.scopes, |field| parse_scopes(validator, field));
    Some(OAuth {
        token_url: token_url?,
        client_id: client_id?,
        client_secret: secret.map(|secret| SealedSecret::Clear(Bytes::from(secret))),
        authenticates_in_body: in_body.unwrap_or_default(),
        scopes: scopes.unwrap_or_default(),
        audience,
        resource,
    })
}

fn parse_scopes(validator: &mut Validator, field: Field<BoundedList<String, SCOPES_MAX>>) -> Option<Vec<String>> {
    const ALLOWED: &str = "a list of up to 32 scopes without spaces, with 2048 bytes in all";
    let scope = |field| match field {
        Field::<String>::Given(it) if !it.is_empty() && it.bytes().all(|byte| byte.is_ascii_graphic()) => Some(it),
        _ => None,
    };
    let all = validator.required(field, || "oauth.scopes".to_owned(), ALLOWED)?.into_vec_if_within_limit();
    let all = all.and_then(|all| all.into_iter().map(scope).collect::<Option<Vec<_>>>());
    let all = all.filter(|all| all.concat().len() <= OAUTH_TEXT_BYTES_MAX);
    if all.is_none() {
        validator.reject("oauth.scopes", format!("must be {ALLOWED}"));
    }
    all
}

fn parse_choice<T: Copy>(
    validator: &mut Validator,
    field: Field<String>,
    path: &str,
    choices: &[(&str, T)],
) -> Option<T> {
    let allowed = Vec::from_iter(choices.iter().map(|(name, _)| format!("{name:?}"))).join(" or ");
    let text = validator.required(field, || path.to_owned(), &allowed)?;
    let found = choices.iter().find(|(name, _)| *name == text);
    if found.is_none() {
        validator.reject(path, format!("must be {allowed}, not {:?}", truncate_for_error(&text)));
    }
    found.map(|(_, choice)| *choice)
}

/// Checks the token URL with the URL guard, and encrypts the client secret.
pub(super) async fn check_and_encrypt_oauth(
    services: &Services,
    oauth: Option<&mut OAuth>,
    deadline: Instant,
) -> Result<(), Problem> {
    let Some(oauth) = oauth else { return Ok(()) };
    if let Some(SealedSecret::Clear(secret)) = &oauth.client_secret {
        oauth.client_secret = Some(services.vault.seal(SecretPurpose::ClientSecret, secret));
    }
    check_url_allowed(services, &oauth.token_url, TOKEN_URL, deadline).await
}

pub fn options_problem(refusal: OptionsRefusal) -> Problem {
    let (field, message) = match refusal {
        OptionsRefusal::TemplateAndPreset => ("template", "can't stand beside a preset; set one of them to null"),
        OptionsRefusal::Polled => {
            ("polling", "sends no requests, so the endpoint can have no template, preset, oauth or secondSignature")
        }
        OptionsRefusal::NeedsClientSecret => (
            "oauth.clientSecret",
            "is needed for a new client, and again whenever the token URL or the origin of the endpoint's URL changes",
        ),
        OptionsRefusal::NeedsSignatureSecret => {
            ("secondSignature.secret", "is needed for a new signature, and whenever its provider or scheme changes")
        }
        OptionsRefusal::OtherCredentials => {
            ("oauth", "can't stand beside credentials in the URL or an Authorization header; only one can be sent")
        }
        OptionsRefusal::TooManyTerms => {
            let what = format!("at most {APP_FILTER_TERMS_MAX} members, operators and list values");
            return Problem::new(Code::LimitReached, format!("the filters of an application may have {what} in all"));
        }
    };
    invalid_field_problem(RequestPart::Body, field, message)
}

/// The options that an endpoint lacks are omitted.
#[derive(Serialize, ToSchema)]
#[schema(as = EndpointOptionsOut)]
pub struct OptionsOut {
    #[schema(value_type = Option<Object>)]
    #[serde(skip_serializing_if = "Option::is_none")]
    filter: Option<Box<RawValue>>,
    #[schema(value_type = Option<serde_json::Value>)]
    #[serde(skip_serializing_if = "Option::is_none")]
    template: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    preset: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    oauth: Option<OAuthOut>,
    #[serde(rename = "secondSignature", skip_serializing_if = "Option::is_none")]
    second_signature: Option<SecondSignatureOut>,
}

#[derive(Serialize, ToSchema)]
#[schema(as = EndpointOAuthOut)]
#[serde(rename_all = "camelCase")]
pub struct OAuthOut {
    token_url: String,
    client_id: String,
    client_auth: &'static str,
    scopes: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    audience: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    resource: Option<String>,
}

impl From<EndpointOptions> for OptionsOut {
    fn from(EndpointOptions { filter, template, preset, oauth, second_signature }: EndpointOptions) -> OptionsOut {
        let [filter, template] = [filter, template].map(|text| RawValue::from_string(text?).ok());
        let oauth = oauth.map(|it| OAuthOut {
            token_url: it.token_url,
            client_id: it.client_id,
            client_auth: if it.authenticates_in_body { "body" } else { "basic" },
            scopes: it.scopes,
            audience: it.audience,
            resource: it.resource,
        });
        let second_signature = second_signature.map(|it| SecondSignatureOut::from(*it));
        OptionsOut { filter, template, preset: preset.map(Preset::name), oauth, second_signature }
    }
}
