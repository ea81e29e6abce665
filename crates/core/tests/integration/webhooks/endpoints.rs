//! Tests of endpoints: their maximum number, their secrets and their headers.

use onceward_core::{
    codec::keys::Kind,
    webhooks::{bounds::*, *},
};

use super::{HOUR_US, expire_all};
use crate::kit::{Shard, webhooks::*};

#[test]
fn endpoints_are_limited_to_1000_per_application_and_10_operational_ones() {
    for (mut shard, app, max) in
        [(Shard::with_acme(), acme(), ENDPOINTS_MAX), (Shard::system(), AppRef::Operational, OPERATIONAL_ENDPOINTS_MAX)]
    {
        let endpoints: Vec<_> = (0..max).map(|_| shard.endpoint_of(app.clone(), None, catch_all_endpoint())).collect();
        let one_more = creating(app.clone(), None, catch_all_endpoint());
        assert_eq!(shard.refused(one_more.clone()), WebhookRefusal::TooMany { max: u64::from(max) });
        let endpoint = EndpointRef::Id(endpoints[0].endpoint);
        let delete = DeleteEndpoint { app, endpoint, retention_us: 1 };
        assert_eq!(shard.act(WebhookAction::DeleteEndpoint(delete)), WebhookReply::Done);
        assert!(matches!(shard.act(one_more), WebhookReply::Endpoint { .. }));
    }
}

#[test]
fn new_secret_signs_at_once_and_the_old_one_until_its_grace_period_ends() {
    let mut shard = Shard::with_acme();
    let endpoint = shard.endpoint(catch_all_endpoint());
    assert_eq!(shard.secrets_of(endpoint), [secret(1)]);
    assert_eq!(shard.rotate(endpoint, secret(2), HOUR_US), WebhookReply::Done);
    assert_eq!(shard.secrets_of(endpoint), [secret(2), secret(1)], "the newest first");
    assert_eq!(shard.rotate(endpoint, secret(2), HOUR_US), WebhookReply::Done, "the same again is no rotation");
    assert_eq!(shard.secrets_of(endpoint), [secret(2), secret(1)]);
    shard.now += HOUR_US - 1;
    assert_eq!(shard.secrets_of(endpoint).len(), 2);
    shard.now += 1;
    assert_eq!(shard.secrets_of(endpoint), [secret(2)]);
    let WebhookAnswer::Secret(told) =
        shard.query_webhooks(WebhookQuery::Secret { app: acme(), endpoint: EndpointRef::Id(endpoint.endpoint) })
    else {
        panic!("no secret")
    };
    assert_eq!(told, secret(2));

    // Rotating back to a previous secret makes it the newest, and removes it from the previous ones.
    shard.rotate(endpoint, secret(3), HOUR_US);
    shard.rotate(endpoint, secret(2), HOUR_US);
    assert_eq!(shard.secrets_of(endpoint), [secret(2), secret(3)]);
    shard.rotate(endpoint, secret(4), 0);
    assert_eq!(shard.secrets_of(endpoint), [secret(4), secret(3)], "without grace it is over at once");
    shard.now += HOUR_US;
    for n in 0..PREVIOUS_SECRETS_MAX as u8 {
        assert_eq!(shard.rotate(endpoint, secret(10 + n), HOUR_US), WebhookReply::Done);
    }
    assert_eq!(shard.secrets_of(endpoint).len(), 1 + PREVIOUS_SECRETS_MAX);
    let rows = shard.rows.clone();
    let too_many = WebhookReply::Refused(WebhookRefusal::TooManySecrets);
    assert_eq!(shard.rotate(endpoint, secret(20), HOUR_US), too_many);
    assert_eq!(shard.rows, rows);
    shard.now += HOUR_US;
    assert_eq!(shard.rotate(endpoint, secret(20), HOUR_US), WebhookReply::Done);
}

#[test]
fn a_secret_is_never_printed() {
    let mut shard = Shard::with_acme();
    let endpoint = shard.endpoint(catch_all_endpoint());
    let printed = format!("{:?} {:?}", shard.target_of(endpoint), creating(acme(), None, catch_all_endpoint()));
    assert!(printed.contains("Sealed(…)") && !printed.contains("1, 1, 1") && !printed.contains("\\x01"), "{printed}");
}

#[test]
fn headers_are_replaced_or_patched_whatever_their_case() {
    let mut shard = Shard::with_acme();
    let endpoint = shard.endpoint(catch_all_endpoint());
    let set = |patch: bool, headers: &[(&str, Option<&str>)]| {
        let headers = headers.iter().map(|(name, value)| ((*name).to_owned(), value.map(sealed))).collect();
        let endpoint = EndpointRef::Id(endpoint.endpoint);
        WebhookAction::SetHeaders(SetHeaders { app: acme(), endpoint, patch, headers })
    };
    let target_headers = |shard: &Shard| shard.target_of(endpoint).unwrap().headers;
    let headers = |all: &[(&str, &str)]| -> Headers {
        all.iter().map(|(name, value)| ((*name).to_owned(), sealed(value))).collect()
    };
    shard.act(set(false, &[("X-One", Some("1")), ("x-two", Some("2"))]));
    assert_eq!(target_headers(&shard), headers(&[("X-One", "1"), ("x-two", "2")]));
    shard.act(set(true, &[("x-one", Some("one")), ("X-Three", Some("3")), ("X-TWO", None), ("x-none", None)]));
    assert_eq!(target_headers(&shard), headers(&[("x-one", "one"), ("X-Three", "3")]));
    let long = "v".repeat(HEADER_BYTES_MAX);
    assert_eq!(shard.refused(set(true, &[("x-long", Some(&long))])), WebhookRefusal::HeadersTooLarge);
    let names: Vec<String> = (0..=HEADERS_MAX).map(|n| format!("x-{n}")).collect();
    let many: Vec<_> = names.iter().map(|name| (name.as_str(), Some("v"))).collect();
    assert_eq!(shard.refused(set(false, &many)), WebhookRefusal::HeadersTooLarge);
    assert_eq!(shard.act(set(false, &many[1..])), WebhookReply::Done);
    assert_eq!(target_headers(&shard).len(), HEADERS_MAX);
    shard.act(set(false, &[]));
    assert_eq!(target_headers(&shard), headers(&[]));
}

#[test]
fn put_by_uid_keeps_an_endpoints_uid_and_put_by_id_takes_it_from_the_request() {
    let mut shard = Shard::with_acme();
    let put = |shard: &mut Shard, endpoint: EndpointRef| {
        let (app, spec, secret) = (acme(), catch_all_endpoint(), secret(1));
        match shard.act(WebhookAction::PutEndpoint(PutEndpoint {
            app,
            endpoint,
            uid: None,
            spec,
            secret,
            retention_us: RETENTION_US,
        })) {
            WebhookReply::Endpoint { endpoint, created } => (endpoint.id, endpoint.uid, created),
            other => panic!("{other:?}"),
        }
    };
    let by_uid = || EndpointRef::Uid(name("hook"));
    let (id, uid, created) = put(&mut shard, by_uid());
    assert_eq!((uid, created), (Some(name("hook")), true));
    assert_eq!(put(&mut shard, by_uid()), (id, Some(name("hook")), false), "the same call again meets the same one");
    assert_eq!(put(&mut shard, EndpointRef::Id(id)), (id, None, false));
}

#[test]
fn pending_deliveries_of_a_disabled_endpoint_show_no_next_attempt() {
    let mut shard = Shard::with_acme();
    let endpoint = shard.endpoint(catch_all_endpoint());
    let message = shard.publish(message("{}"));
    let next = |shard: &Shard| {
        let message = MessageRef::Id(message);
        match shard.query_webhooks(WebhookQuery::Deliveries { app: acme(), message, page: full_page() }) {
            WebhookAnswer::Deliveries(page) => (page.items[0].status, page.items[0].next_attempt_wall_ms.is_some()),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(next(&shard), (DeliveryStatus::Pending, true));
    shard.set_disabled(endpoint, true);
    assert_eq!(next(&shard), (DeliveryStatus::Pending, false));
    shard.set_disabled(endpoint, false);
    assert_eq!(next(&shard), (DeliveryStatus::Pending, true));
}

#[test]
fn masked_url_password_is_kept_for_the_same_url_and_never_moves_to_another() {
    let mut shard = Shard::with_acme();
    let (url, other) = ("https://ann:****@receiver.example/hook", "https://ann:****@other.example/hook");
    let with = |url: &str, password: Option<&str>| EndpointSpec {
        url: url.to_owned(),
        password: password.map(sealed),
        ..catch_all_endpoint()
    };
    assert_eq!(shard.refused(creating(acme(), None, with(url, None))), WebhookRefusal::PasswordHidden);
    let endpoint = shard.endpoint(with(url, Some("secret")));
    assert_eq!(shard.view_of(endpoint).spec, with(url, None));
    let patch = |url: &str, password: Option<&str>| EndpointPatch {
        url: Some(url.to_owned()),
        password: password.map(sealed),
        ..EndpointPatch::default()
    };
    let password = |shard: &Shard| shard.target_of(endpoint).unwrap().password;
    shard.patch(endpoint, patch(url, None));
    shard.set_disabled(endpoint, true);
    assert_eq!(password(&shard), Some(sealed("secret")));
    let stolen = WebhookAction::PatchEndpoint(PatchEndpoint {
        app: acme(),
        endpoint: EndpointRef::Id(endpoint.endpoint),
        patch: patch(other, None),
        retention_us: RETENTION_US,
    });
    assert_eq!(shard.refused(stolen), WebhookRefusal::PasswordHidden);
    shard.patch(endpoint, patch(other, Some("new")));
    assert_eq!(password(&shard), Some(sealed("new")));
    shard.patch(endpoint, patch("https://receiver.example", None));
    assert_eq!(password(&shard), None);
}

#[test]
fn deliveries_still_show_a_deleted_endpoint_until_it_expires() {
    let mut shard = Shard::with_acme();
    let endpoint = shard.endpoint(catch_all_endpoint());
    let id = shard.publish(message("{}"));
    let view = shard.view_of(endpoint);
    shard.delete_endpoint(endpoint);
    assert_eq!(shard.deliveries_of(id)[0].endpoint, Some(view));
    shard.now += 91 * DAY_US;
    expire_all(&mut shard);
    assert_eq!(shard.rows_of(Kind::DeletedEndpoint), 0);
}

#[test]
fn operational_endpoints_get_an_event_for_each_manual_endpoint_change() {
    let mut shard = Shard::with_acme();
    let watching = endpoint_subscribed_to(&["endpoint.created", "endpoint.updated", "endpoint.deleted"], &[]);
    let watching = OperationalEndpoint { spec: watching, ..operational(operational_ids(1)[0]) };
    assert_eq!(shard.copy_operational(1, vec![watching]), 1);
    let endpoint = shard.endpoint(catch_all_endpoint());
    shard.set_disabled(endpoint, true);
    shard.rotate(endpoint, secret(2), HOUR_US);
    shard.delete_endpoint(endpoint);
    let told: Vec<_> = shard.notices().into_iter().map(|told| told["type"].clone()).collect();
    assert_eq!(told, ["endpoint.created", "endpoint.updated", "endpoint.updated", "endpoint.deleted"]);
}

#[test]
fn an_endpoint_that_was_stored_with_two_credentials_stays_usable_but_gets_no_new_ones() {
    let mut shard = Shard::with_acme();
    let endpoint =
        shard.endpoint(EndpointSpec { url: "https://ann@receiver.example/".to_owned(), ..catch_all_endpoint() });
    let named = EndpointRef::Id(endpoint.endpoint);
    let set = |name: &str| {
        let headers = [(name.to_owned(), Some(sealed("x")))].into();
        WebhookAction::SetHeaders(SetHeaders { app: acme(), endpoint: named.clone(), patch: true, headers })
    };
    assert_eq!(shard.act(set("Authorization")), WebhookReply::Done);
    shard.upgrade_to_format_3();
    shard.set_disabled(endpoint, true);
    assert_eq!(shard.act(set("x-other")), WebhookReply::Done);
    assert_eq!(shard.refused(set("authorization")), WebhookRefusal::TwoCredentials);
    let patch = EndpointPatch { url: Some("https://bob@receiver.example/".to_owned()), ..EndpointPatch::default() };
    let moved = PatchEndpoint { app: acme(), endpoint: named, patch, retention_us: RETENTION_US };
    assert_eq!(shard.refused(WebhookAction::PatchEndpoint(moved)), WebhookRefusal::TwoCredentials);
}
