//! Compares the `operational_endpoints` section of a configuration. Each entry is named by its endpoint's uid.

use std::collections::BTreeMap;

use onceward_core::webhooks::{
    AppRef, EndpointOptions, EndpointRef, EndpointSpec, EndpointView, Headers, ListPage, Name, PageRequest,
    WebhookQuery, bounds::OPERATIONAL_ENDPOINTS_MAX, has_credentials,
};
use onceward_http::{json::RawObject, problem::Problem};
use onceward_services::{
    Services,
    bounds::WEBHOOKS_BODY_BYTES_MAX,
    webhooks::{
        confidential::{decrypt_client_secret, decrypt_header, decrypt_secret_path, decrypt_signing_key},
        endpoint::{self, ParsedEndpoint, effect},
        options::OptionsOut,
        request::{ResourceOwner, run_query},
    },
};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::{
    fields::{changed_fields, secret_placeholder},
    report::{Change, DiffReport, Section, SectionEntries, check_size},
};

const SECTION: Section = Section::OperationalEndpoints;
const OWNER: AppRef = AppRef::Operational;
pub const FIELDS: [&str; 13] = [
    "url",
    "description",
    "eventTypes",
    "secret",
    "headers",
    "disabled",
    "throttleRate",
    "retryScheduleSeconds",
    "metadata",
    "filter",
    "template",
    "preset",
    "oauth",
];

/// Adds this section's changes to `report`, and returns the endpoints as they will be after those changes.
pub async fn compare(
    report: &mut DiffReport,
    services: &Services,
    listed: SectionEntries<RawObject>,
    deadline: impl Fn() -> Instant,
) -> Result<Vec<EndpointSpec>, Problem> {
    let page = PageRequest { cursor: None, backwards: false, descending: false, limit: OPERATIONAL_ENDPOINTS_MAX };
    let found: ListPage<EndpointView> =
        run_query(services, WebhookQuery::Endpoints { app: OWNER, page }, deadline()).await?;
    let stored: BTreeMap<_, _> = found.items.into_iter().map(|endpoint| (entry_name(&endpoint), endpoint)).collect();
    let mut after = Vec::new();
    for (name, endpoint) in stored.iter().filter(|(name, _)| !listed.contains_key(*name)) {
        let (id, loses) = (Some(endpoint.id.to_string()), Some("the events that it has not got yet".to_owned()));
        report.record_unlisted_deletion(Change { id, loses, ..Change::delete(SECTION, name) });
        after.extend((!report.prunes || !report.owners.may_prune(SECTION, name)).then(|| endpoint.spec.clone()));
    }
    report.check_capacity(SECTION, stored.len(), listed.keys().filter(|name| !stored.contains_key(*name)).count());
    for (name, entry) in listed {
        let (at, Some(entry)) = (SECTION.entry_path(&name), entry) else { continue };
        let entry = report.reject_unknown_fields(&at, &entry, &FIELDS);
        let Some(mut wanted) = report.ok_or_record_errors(&at, parse_entry(&name, &entry))? else { continue };
        if has_credentials(&wanted.spec.url) {
            // The API never returns a stored password, so the diff couldn't detect that it has changed.
            report.record_error(&at, "url", "must have no user or password; send them in the header Authorization");
            continue;
        }
        let EndpointOptions { template, preset, oauth, .. } = &wanted.spec.options;
        if template.is_some() && preset.is_some() {
            report.record_error(&at, "template", "can't stand beside a preset");
        }
        if oauth.as_ref().is_some_and(|oauth| oauth.client_secret.is_none()) {
            report.record_error(&at, "oauth.clientSecret", "is missing");
        }
        report.ok_or_record_errors(
            &at,
            endpoint::check_and_encrypt(services, &ResourceOwner(OWNER), (&mut wanted.spec, None), deadline()).await,
        )?;
        let before = stored.get(&name).map(|endpoint| &endpoint.spec);
        report
            .ok_or_record_errors(&at, effect::check_spec(services, &OWNER, &wanted.spec, before, deadline()).await)?;
        report.warn(&at, endpoint::warnings_for_spec(services, &OWNER, &wanted.spec, deadline()).await);
        let (mut fields, id) = (None, stored.get(&name).map(|endpoint| endpoint.id.to_string()));
        if let Some(endpoint) = stored.get(&name) {
            let before = load_settings(services, endpoint, wanted.secret.is_some(), deadline()).await?;
            fields = Some(changed_fields(
                &comparable_settings(services, &before)?,
                &comparable_settings(services, &wanted)?,
            ));
        }
        report.writes.extend(Change::create_or_update(SECTION, &name, fields).map(|change| Change { id, ..change }));
        after.push(wanted.spec);
    }
    Ok(after)
}

/// Returns the endpoint's entry name: its uid, or else its id. The id is written with a hyphen, because an entry name
/// must be a valid uid, and a uid must not look like an id.
fn entry_name(endpoint: &EndpointView) -> String {
    endpoint.uid.as_ref().map_or_else(|| endpoint.id.to_string().replace('_', "-"), |uid| uid.as_str().to_owned())
}

fn parse_entry(name: &str, entry: &str) -> Result<ParsedEndpoint, Problem> {
    Name::parse_uid(name).map_err(|error| Problem::invalid(format!("the name {error}")))?;
    endpoint::parse(check_size(entry, WEBHOOKS_BODY_BYTES_MAX)?)
}

/// Loads and decrypts the settings of a stored endpoint for comparison. The signing secret is read only if
/// `with_secret` is set, because an entry that omits it keeps the stored one.
async fn load_settings(
    services: &Services,
    stored: &EndpointView,
    with_secret: bool,
    deadline: Instant,
) -> Result<ParsedEndpoint, Problem> {
    let endpoint = EndpointRef::Id(stored.id);
    let sealed: Headers =
        run_query(services, WebhookQuery::Headers { app: OWNER, endpoint: endpoint.clone() }, deadline).await?;
    let headers = sealed.into_iter().map(|(name, value)| Ok((name, decrypt_header(services, &value)?)));
    let headers = headers.collect::<Result<_, Problem>>()?;
    let secret = match with_secret {
        true => Some(decrypt_signing_key(
            services,
            &run_query(services, WebhookQuery::Secret { app: OWNER, endpoint }, deadline).await?,
        )?),
        false => None,
    };
    let mut spec = stored.spec.clone();
    if let Some(oauth) = &mut spec.options.oauth {
        let query = WebhookQuery::ClientSecret { app: OWNER, endpoint: EndpointRef::Id(stored.id) };
        oauth.client_secret = run_query(services, query, deadline).await?;
    }
    Ok(ParsedEndpoint { uid: None, spec, headers, secret })
}

fn comparable_settings(
    services: &Services,
    ParsedEndpoint { spec, headers, secret: key, .. }: &ParsedEndpoint,
) -> Result<Value, Problem> {
    let mut spec = spec.clone();
    decrypt_secret_path(services, &mut spec);
    let mut options = serde_json::to_value(OptionsOut::from(spec.options.clone())).unwrap_or_default();
    if let Some(sealed) = spec.options.oauth.as_ref().and_then(|oauth| oauth.client_secret.as_ref()) {
        options["oauth"]["clientSecret"] = secret_placeholder(&decrypt_client_secret(services, sealed)?);
    }
    Ok(json!({
        // A URL's path may be a secret.
        "url": secret_placeholder(spec.url.as_bytes()),
        "description": spec.description,
        "eventTypes": spec.event_types.as_ref().map(|types| types.iter().map(Name::as_str).collect::<Value>()),
        "secret": key.as_ref().map(|key| secret_placeholder(&key.key)),
        "headers": headers.iter().map(|(name, value)| (name.clone(), secret_placeholder(value.as_bytes()))).collect::<Value>(),
        "disabled": spec.disabled,
        "throttleRate": spec.rate_limit,
        "retryScheduleSeconds": spec.retry_schedule_s,
        "metadata": spec.metadata,
        "filter": options["filter"],
        "template": options["template"],
        "preset": options["preset"],
        "oauth": options["oauth"],
    }))
}
