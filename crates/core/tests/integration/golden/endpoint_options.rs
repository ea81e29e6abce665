//! Golden tests for the endpoint options and delivery counts that formats 7 and 8 add.

use onceward_core::{
    codec::keys::{self, Kind},
    command::Command,
    format::{Format, RaiseFormat},
    gates::SignedBy,
    webhooks::*,
};

use super::{assert_golden, bytes_of};
use crate::kit::{Shard, round_trip, webhooks::*};

#[test]
fn format_7_has_the_options_of_endpoints_and_counts_their_deliveries() {
    let oauth = OAuth {
        token_url: "https://login.example/token".to_owned(),
        client_id: "shop".to_owned(),
        client_secret: Some(sealed("secret")),
        authenticates_in_body: true,
        scopes: vec!["events".to_owned()],
        audience: Some("api".to_owned()),
        resource: None,
    };
    let (filter, template) = (Some(r#"{"a":1}"#.to_owned()), Some(r#"["{payload}"]"#.to_owned()));
    let options =
        EndpointOptions { filter, template, preset: None, oauth: Some(Box::new(oauth)), second_signature: None };
    let mut shard = Shard::with_acme();
    shard.apply(RaiseFormat { to: Format::SEVEN }.into());
    let key = shard.endpoint(EndpointSpec { options, ..catch_all_endpoint() });
    shard.publish(message(r#"{"a":1}"#));

    let (app, endpoint) = (acme(), EndpointRef::Id(key.endpoint));
    let query = WebhookQuery::ClientSecret { app: acme(), endpoint: endpoint.clone() };
    let options = OptionsPatch { filter: Some(None), preset: Some(Some(Preset::Teams)), ..Default::default() };
    let patch = EndpointPatch { options, ..Default::default() };
    let action = WebhookAction::PatchEndpoint(PatchEndpoint { app, endpoint, patch, retention_us: 1 });
    let command = round_trip(Command::Webhook(Box::new(shard.webhook(action.clone()))));
    let mut lines = vec![
        ("Command", bytes_of(&command)),
        ("Refusal", bytes_of(&shard.refused(action))),
        ("Presets", bytes_of(&Preset::ALL)),
        ("Use", bytes_of(&SecretPurpose::ClientSecret)),
        ("WebhookQuery", bytes_of(&query)),
        ("WebhookAnswer", bytes_of(&shard.query_webhooks(query))),
    ];
    for (row, value) in &shard.rows.state {
        if matches!(Kind::from_key(row), Some(Kind::Endpoint | Kind::DeliveryCounts | Kind::FirstCounted)) {
            lines.extend([("key", row.clone()), ("row", value.clone())]);
        }
    }
    let lines = Vec::from_iter(lines.into_iter().map(|(name, it)| (name.to_owned(), it)));
    assert_golden("format-7/endpoint_options.hex", &lines);
}

#[test]
fn format_8_adds_second_signatures_and_oauth_resources() {
    let oauth = OAuth {
        token_url: "https://login.example/token".to_owned(),
        client_id: "shop".to_owned(),
        client_secret: Some(sealed("secret")),
        authenticates_in_body: false,
        scopes: Vec::new(),
        audience: None,
        resource: Some("https://api.example".to_owned()),
    };
    let signature =
        |provider, secret| Some(Box::new(SecondSignature { signed_by: SignedBy::provider(provider), secret }));
    let mut shard = Shard::with_acme();
    shard.apply(RaiseFormat { to: Format::EIGHT }.into());
    let key = shard.endpoint(catch_all_endpoint());
    let mut lines = vec![("Use", bytes_of(&SecretPurpose::SecondSignature))];
    for options in [
        OptionsPatch { oauth: Some(Some(Box::new(oauth))), ..Default::default() },
        OptionsPatch { second_signature: Some(signature("stripe", Some(sealed("old")))), ..Default::default() },
        OptionsPatch { second_signature: Some(signature("github", None)), ..Default::default() },
        OptionsPatch { second_signature: Some(None), ..Default::default() },
    ] {
        let (endpoint, patch) = (EndpointRef::Id(key.endpoint), EndpointPatch { options, ..Default::default() });
        let action = WebhookAction::PatchEndpoint(PatchEndpoint { app: acme(), endpoint, patch, retention_us: 1 });
        let command = round_trip(Command::Webhook(Box::new(shard.webhook(action))));
        lines.extend([("Command", bytes_of(&command)), ("Reply", bytes_of(&shard.apply(command)))]);
        lines.push(("row", shard.rows.state[&keys::endpoint(key)].clone()));
    }
    let lines = Vec::from_iter(lines.into_iter().map(|(name, it)| (name.to_owned(), it)));
    assert_golden("format-8/endpoint_options.hex", &lines);
}
