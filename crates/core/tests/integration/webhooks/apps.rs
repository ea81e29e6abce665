//! Tests of applications: their ids and uids, and the shards that they are on.

use onceward_core::{
    cluster::{Generation, Manifest, NodeEntry, NodeId, ShardId},
    command::*,
    idempotency::{BeginCommand, CompleteCommand, CompleteReply, Outbox},
    machine::ShardStateMachine,
    webhooks::*,
};

use super::HOUR_US;
use crate::kit::{
    Shard,
    idempotency::{account, key, response},
    webhooks::*,
};

fn manifest() -> Manifest {
    let node = NodeEntry {
        id: NodeId(1),
        generation: Generation(0),
        incarnation: 0,
        http_address: String::new(),
        peer_address: String::new(),
    };
    Manifest { cluster_id: 1, data_shards: 8, nodes: vec![node], format: Default::default() }
}

#[test]
fn application_ids_sort_by_age_and_encode_their_shard() {
    let mut shard = Shard::data();
    let mut last = String::new();
    for entry in 0..4 {
        let create = |_| {
            let create = CreateApp { uid: None, spec: app_spec("Acme"), get_if_exists: false };
            Command::Webhook(Box::new(shard.webhook(WebhookAction::CreateApp(create))))
        };
        let commands = (0..3).map(create).collect();
        for reply in shard.apply_all(commands) {
            let Reply::Webhook(reply) = reply else { panic!("{reply:?}") };
            let WebhookReply::App { app, created: true } = *reply else { panic!("{reply:?}") };
            let text = app.id.to_string();
            assert!(text > last, "{text} behind {last}");
            assert_eq!((AppId::parse(&text), app.id.shard()), (Some(app.id), shard.id));
            // The id encodes its shard, even when it is used as an account name.
            assert_eq!(manifest().app_shard(&AppRef::Id(app.id)), Some(shard.id));
            assert_eq!(manifest().account_shard(&app.account()), shard.id);
            last = text;
        }
        // The clock stands still for the second entry, and has advanced for the third.
        shard.now += entry % 2;
        shard = shard.reopened();
    }
    let elsewhere = Manifest { data_shards: 8, ..manifest() };
    let far =
        Shard { id: ShardId(9), machine: ShardStateMachine::new(ShardId(9)), ..Shard::data() }.create_app(None).id;
    assert_eq!(elsewhere.app_shard(&AppRef::Id(far)), None, "no shard of this cluster made it");
    assert_eq!(manifest().app_shard(&acme()), Some(manifest().account_shard("acme")));
}

#[test]
fn applications_account_is_its_uid_or_else_its_id() {
    let mut shard = Shard::data();
    let named = shard.app("acme");
    let unnamed = shard.create_app(None);
    assert_eq!(named.account(), "acme");
    assert_eq!(unnamed.account(), unnamed.id.to_string());
    for (owner, is_account) in [("acme".to_owned(), true), (unnamed.account(), true), (named.id.to_string(), false)] {
        let (owner, key) = (account(&owner), key("k"));
        let token = shard.start(BeginCommand { account: owner.clone(), ..shard.begin_command("1") });
        let publishing =
            Outbox { messages: vec![message("{}")], retention_us: RETENTION_US, nonce: NONCE, event: None };
        let (response, wall_ms) = (response("ok"), shard.wall_ms());
        let complete =
            CompleteCommand { account: owner, key, token, response: response.into(), wall_ms, publishing, trace: None };
        let reply = shard.apply(Command::Complete(complete));
        let is_completed = matches!(reply, Reply::Complete(CompleteReply::Completed { .. }));
        assert_eq!(is_completed, is_account, "{reply:?}");
    }
}

#[test]
fn application_uid_cannot_change_after_creation() {
    let mut shard = Shard::data();
    let named = AppRef::Id(shard.app("acme").id);
    let unnamed = AppRef::Id(shard.create_app(None).id);
    let put = |app: &AppRef, uid: Option<&str>| {
        WebhookAction::PutApp(PutApp { app: app.clone(), uid: uid.map(name), spec: app_spec("New") })
    };
    let patch = |app: &AppRef, uid: Option<&str>| {
        WebhookAction::PatchApp(PatchApp {
            app: app.clone(),
            patch: AppPatch { uid: Some(uid.map(name)), ..AppPatch::default() },
        })
    };
    for action in [
        put(&named, Some("other")),
        put(&unnamed, Some("other")),
        patch(&named, Some("other")),
        patch(&named, None),
        patch(&unnamed, Some("other")),
        put(&AppRef::Uid(name("other")), Some("another")),
    ] {
        assert_eq!(shard.refused(action), WebhookRefusal::UidFixed);
    }
    // Repeating the current uid is not a change, and a body without a uid keeps it.
    for action in [put(&named, Some("acme")), patch(&named, Some("acme")), patch(&unnamed, None), put(&named, None)] {
        assert!(matches!(shard.act(action), WebhookReply::App { created: false, .. }));
    }
    let WebhookAnswer::App(app) = shard.query_webhooks(WebhookQuery::App { app: acme() }) else { panic!("no app") };
    assert_eq!((app.uid, app.spec.name.as_str()), (Some(name("acme")), "New"));
}

#[test]
fn creating_an_application_twice_fails_unless_get_if_exists_is_set() {
    let mut shard = Shard::data();
    let first = shard.app("acme");
    let again = |get_if_exists| {
        WebhookAction::CreateApp(CreateApp { uid: Some(name("acme")), spec: app_spec("Other"), get_if_exists })
    };
    assert_eq!(shard.refused(again(false)), WebhookRefusal::Taken);
    assert_eq!(shard.act(again(true)), WebhookReply::App { app: first.clone(), created: false });
    assert_eq!(shard.act(WebhookAction::DeleteApp { app: acme() }), WebhookReply::Done);
    let WebhookReply::App { app, created: true } = shard.act(again(true)) else { panic!("not made anew") };
    assert!(app.id > first.id);
}

#[test]
fn put_creates_a_missing_object_by_uid_but_never_by_id() {
    let mut shard = Shard::data();
    let put = |app: &str| {
        WebhookAction::PutApp(PutApp { app: AppRef::parse(app).unwrap(), uid: None, spec: app_spec("Acme") })
    };
    assert!(matches!(shard.act(put("acme")), WebhookReply::App { created: true, .. }));
    let app_id = shard.app_id();
    let other_id = shard.endpoint(catch_all_endpoint()).endpoint;
    let gone = shard.create_app(None).id;
    shard.act(WebhookAction::DeleteApp { app: AppRef::Id(gone) });
    assert_eq!(shard.refused(put(&gone.to_string())), WebhookRefusal::NoApp);
    assert_eq!(Name::parse_uid(&app_id.to_string()), Err(NameError::IsId));
    // An id of another kind of object is treated as a uid. Like other unusual account names, it needs format 3.
    let accounts = [other_id.to_string(), "auth0|123".to_owned()];
    accounts.iter().for_each(|account| assert_eq!(shard.refused(put(account)), WebhookRefusal::FormatTooOld));
    shard.upgrade_to_format_3();
    for account in accounts {
        let WebhookReply::App { app, created: true } = shard.act(put(&account)) else { panic!("{account}") };
        assert_eq!(app.account(), account);
    }

    let put = |endpoint: &str, uid: Option<&str>| {
        let endpoint = EndpointRef::parse(endpoint).unwrap();
        let (uid, spec, secret) = (uid.map(name), catch_all_endpoint(), secret(2));
        WebhookAction::PutEndpoint(PutEndpoint { app: acme(), endpoint, uid, spec, secret, retention_us: RETENTION_US })
    };
    let WebhookReply::Endpoint { endpoint, created: true } = shard.act(put("hook", None)) else { panic!("not made") };
    assert_eq!(endpoint.uid, Some(name("hook")));
    assert_eq!(shard.refused(put(&app_id.to_string(), None)), WebhookRefusal::NoEndpoint);
    shard.delete_endpoint(EndpointKey { app: app_id, endpoint: other_id });
    assert_eq!(shard.refused(put(&other_id.to_string(), None)), WebhookRefusal::NoEndpoint);

    // Unlike an application's, an endpoint's uid may change, but not to one that is taken.
    let WebhookReply::Endpoint { endpoint: renamed, created: false } = shard.act(put("hook", Some("new"))) else {
        panic!("made")
    };
    assert_eq!((renamed.id, renamed.uid), (endpoint.id, Some(name("new"))));
    let key = EndpointKey { app: app_id, endpoint: endpoint.id };
    assert_eq!(shard.secrets_of(key), [secret(2)], "a put of one that is there keeps its secret");
    assert!(matches!(shard.act(put("hook", None)), WebhookReply::Endpoint { created: true, .. }), "free again");
    assert_eq!(shard.refused(put("hook", Some("new"))), WebhookRefusal::Taken);
    assert_eq!(shard.refused(creating(acme(), Some("new"), catch_all_endpoint())), WebhookRefusal::Taken);
}

#[test]
fn a_changed_rate_limit_of_an_application_reaches_all_of_its_endpoints() {
    let mut shard = Shard::with_acme();
    let endpoints = [(); 2].map(|()| shard.endpoint(catch_all_endpoint()));
    shard.machine.take_changed_keys();
    let patch = AppPatch { rate_limit: Some(Some(1)), ..AppPatch::default() };
    shard.act(WebhookAction::PatchApp(PatchApp { app: acme(), patch }));
    let told = shard.machine.take_changed_keys();
    assert_eq!(told, endpoints.map(onceward_core::codec::keys::endpoint_state), "their dispatcher looks again");
}

#[test]
fn portal_token_grants_access_to_its_application_until_it_expires_or_is_revoked() {
    let mut shard = Shard::with_acme();
    let create = |app: AppRef| {
        WebhookAction::CreatePortalToken(CreatePortalToken {
            app,
            hash: [3; 32],
            ttl_us: HOUR_US,
            feature_flags: vec![],
        })
    };
    assert_eq!(shard.refused(create(AppRef::Uid(name("nobody")))), WebhookRefusal::NoApp);
    let make = |shard: &mut Shard| match shard.act(create(acme())) {
        WebhookReply::PortalToken(token) => token,
        other => panic!("{other:?}"),
    };
    let opens = |shard: &Shard, token| match shard.query_webhooks(WebhookQuery::PortalToken { token }) {
        WebhookAnswer::PortalToken(found) => Some((found.app.id, found.hash)),
        WebhookAnswer::NotFound(MissingObject::PortalToken) => None,
        other => panic!("{other:?}"),
    };
    let (one, other) = (make(&mut shard), make(&mut shard));
    assert_eq!(opens(&shard, one), Some((shard.app_id(), [3; 32])));
    for _ in 0..2 {
        assert_eq!(shard.act(WebhookAction::DeletePortalToken { token: one }), WebhookReply::Done);
    }
    assert_eq!((opens(&shard, one).is_some(), opens(&shard, other).is_some()), (false, true));
    shard.now += HOUR_US;
    shard.expire();
    assert_eq!(opens(&shard, other), None);
    let last = make(&mut shard);
    shard.act(WebhookAction::DeleteApp { app: acme() });
    assert_eq!(opens(&shard, last), None, "its application is gone");
}
