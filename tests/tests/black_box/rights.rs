//! Tests of API tokens: what each permission allows, what a token bound to an account may access, and how tokens expire
//! and are reloaded.

use std::{cell::Cell, collections::BTreeSet, time::Duration};

use futures::future::join_all;
use onceward_tests::{
    client::{ApiClient, ApiResponse},
    cluster::Cluster,
    config::TOKEN,
};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::{WAIT_MAX, fixed, until};

const PERMISSIONS: [&str; 11] =
    ["limits", "keys", "publish", "webhooks", "policies", "gates", "cluster", "metrics", "backups", "diff", "support"];

/// The authorization that an operation requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RequiredAuth {
    Nothing,
    /// Any token.
    Token,
    /// A permission, which a token that is bound to an account may also have.
    Permission(&'static str),
    /// A permission for something that concerns all accounts.
    Unbound(&'static str),
    /// One of these permissions or roles, for all accounts.
    OneOf(&'static [&'static str]),
}
use RequiredAuth::{Nothing, OneOf, Permission, Token, Unbound};

/// Every operation with its required authorization, as in the table of the API contract. The requests are for the
/// account `acme`.
const OPERATIONS: &[(&str, &str, RequiredAuth)] = &[
    ("GET", "/livez", Nothing),
    ("GET", "/readyz", Nothing),
    ("GET", "/metrics", Permission("metrics")),
    ("GET", "/openapi.json", Token),
    ("GET", "/v1/cluster", Unbound("cluster")),
    ("POST", "/v1/cluster/nodes/{id}/replace", Unbound("cluster")),
    ("DELETE", "/v1/cluster/nodes/{id}/replace", Unbound("cluster")),
    ("POST", "/v1/cluster/nodes/{id}/join", Unbound("cluster")),
    ("POST", "/v1/cluster/nodes/{id}/drain", Unbound("cluster")),
    ("POST", "/v1/cluster/drain", Unbound("cluster")),
    ("PUT", "/v1/cluster/replicas", Unbound("cluster")),
    ("POST", "/v1/cluster/upgrade/finish", Unbound("cluster")),
    ("POST", "/v1/cluster/date", Unbound("cluster")),
    ("POST", "/v1/cluster/reencrypt", Unbound("cluster")),
    ("GET", "/v1/cluster/backup", Unbound("backups")),
    ("GET", "/v1/cluster/backup/shards/{shard}", Unbound("backups")),
    ("PUT", "/v1/cluster/backup/last", Unbound("backups")),
    ("GET", "/v1/cluster/restored", Unbound("cluster")),
    ("POST", "/v1/cluster/restored/release-deliveries", Unbound("cluster")),
    ("POST", "/v1/cluster/restored/trust-unknown-keys", Unbound("cluster")),
    ("GET", "/v1/audit", Unbound("cluster")),
    ("GET", "/v1/configuration/schema", Nothing),
    ("POST", "/v1/configuration/diff", OneOf(&["policies", "gates", "webhooks", "cluster"])),
    ("PUT", "/v1/configuration/owners/{section}/{name}", Unbound("gates")),
    ("GET", "/v1/gates", Unbound("gates")),
    ("GET", "/v1/gates/{gate}", Unbound("gates")),
    ("PUT", "/v1/gates/{gate}", Unbound("gates")),
    ("DELETE", "/v1/gates/{gate}", Unbound("gates")),
    ("POST", "/v1/gates/{gate}/explain", Unbound("gates")),
    ("POST", "/v1/gates/{gate}/account", OneOf(&["limits", "gates", "service"])),
    ("GET", "/v1/gates/{gate}/inboxes", Unbound("gates")),
    ("GET", "/v1/gates/{gate}/auth/{proxy}", Permission("limits")),
    ("GET", "/v1/envoy/domains", OneOf(&["limits", "policies", "service"])),
    ("GET", "/v1/envoy/domains/{domain}", OneOf(&["limits", "policies", "service"])),
    ("PUT", "/v1/envoy/domains/{domain}", Unbound("policies")),
    ("DELETE", "/v1/envoy/domains/{domain}", Unbound("policies")),
    ("GET", "/v1/policies", OneOf(&["limits", "policies", "service"])),
    ("GET", "/v1/policies/{policy}", OneOf(&["limits", "policies", "service"])),
    ("PUT", "/v1/policies/{policy}", Unbound("policies")),
    ("DELETE", "/v1/policies/{policy}", Unbound("policies")),
    ("GET", "/v1/policies/{policy}/deleted", OneOf(&["limits", "policies", "service"])),
    ("DELETE", "/v1/policies/{policy}/deleted", Unbound("policies")),
    ("DELETE", "/v1/policies/{policy}/deleted/{id}", Unbound("policies")),
    ("POST", "/v1/policies/{policy}/deleted/{id}/restore", Unbound("policies")),
    ("POST", "/v1/limits/check", Permission("limits")),
    ("POST", "/v1/limits/batch", Permission("limits")),
    ("POST", "/v1/limits/refund", Permission("limits")),
    ("POST", "/v1/limits/extend", Permission("limits")),
    ("POST", "/v1/limits/reset", Unbound("limits")),
    ("POST", "/v1/limits/settle", Permission("limits")),
    ("GET", "/v1/limits/{policy}/{key}", Permission("limits")),
    ("PUT", "/v1/limits/{policy}/{key}", Unbound("policies")),
    ("DELETE", "/v1/limits/{policy}/{key}", OneOf(&["policies", "support"])),
    ("PUT", "/v1/limits/{policy}/{key}/ban", Unbound("policies")),
    ("GET", "/v1/bans", OneOf(&["policies", "support"])),
    ("GET", "/v1/refusals", Unbound("support")),
    ("GET", "/v1/limits/{policy}/{key}/periods", Permission("limits")),
    ("POST", "/v1/limits/{policy}/{key}/credits", Unbound("policies")),
    ("GET", "/v1/limits/{policy}/{key}/credits", Permission("limits")),
    ("DELETE", "/v1/limits/{policy}/{key}/credits/{id}", Unbound("policies")),
    ("GET", "/v1/policies/{policy}/periods", Unbound("limits")),
    ("GET", "/v1/policies/{policy}/assignments", Unbound("limits")),
    ("POST", "/v1/policies/{policy}/assignments", Unbound("policies")),
    ("POST", "/v1/idempotency/begin", Permission("keys")),
    ("POST", "/v1/idempotency/complete", Permission("keys")),
    ("POST", "/v1/idempotency-batch", Permission("keys")),
    ("POST", "/v1/idempotency/abandon", Permission("keys")),
    ("POST", "/v1/idempotency/extend", Permission("keys")),
    ("POST", "/v1/idempotency/settle", Unbound("policies")),
    ("GET", "/v1/idempotency", Unbound("keys")),
    ("GET", "/v1/idempotency/{account}", Permission("keys")),
    ("GET", "/v1/idempotency/{account}/{key}", Permission("keys")),
    ("DELETE", "/v1/idempotency/{account}/{key}", Unbound("policies")),
    ("POST", "/v1/idempotency/{account}/{key}/release", Unbound("policies")),
    ("GET", "/api/v1/health", Nothing),
    ("GET", "/api/v1/health/ping", Nothing),
    ("GET", "/api/v1/app", Unbound("webhooks")),
    ("POST", "/api/v1/app", Permission("webhooks")),
    ("GET", "/api/v1/app/{app_id}", Permission("webhooks")),
    ("PUT", "/api/v1/app/{app_id}", Permission("webhooks")),
    ("PATCH", "/api/v1/app/{app_id}", Permission("webhooks")),
    ("DELETE", "/api/v1/app/{app_id}", Permission("webhooks")),
    ("GET", "/api/v1/app/{app_id}/endpoint", Permission("webhooks")),
    ("POST", "/api/v1/app/{app_id}/endpoint", Permission("webhooks")),
    ("GET", "/api/v1/app/{app_id}/endpoint/{endpoint_id}", Permission("webhooks")),
    ("PUT", "/api/v1/app/{app_id}/endpoint/{endpoint_id}", Permission("webhooks")),
    ("PATCH", "/api/v1/app/{app_id}/endpoint/{endpoint_id}", Permission("webhooks")),
    ("DELETE", "/api/v1/app/{app_id}/endpoint/{endpoint_id}", Permission("webhooks")),
    ("GET", "/api/v1/app/{app_id}/endpoint/{endpoint_id}/secret", Permission("webhooks")),
    ("POST", "/api/v1/app/{app_id}/endpoint/{endpoint_id}/secret/rotate", Permission("webhooks")),
    ("GET", "/api/v1/app/{app_id}/endpoint/{endpoint_id}/headers", Permission("webhooks")),
    ("PUT", "/api/v1/app/{app_id}/endpoint/{endpoint_id}/headers", Permission("webhooks")),
    ("PATCH", "/api/v1/app/{app_id}/endpoint/{endpoint_id}/headers", Permission("webhooks")),
    ("GET", "/api/v1/app/{app_id}/endpoint/{endpoint_id}/msg", Permission("publish")),
    ("GET", "/api/v1/app/{app_id}/endpoint/{endpoint_id}/stats", Permission("publish")),
    ("POST", "/api/v1/app/{app_id}/endpoint/{endpoint_id}/send-example", Permission("webhooks")),
    ("POST", "/api/v1/app/{app_id}/endpoint/{endpoint_id}/recover", Permission("webhooks")),
    ("POST", "/api/v1/app/{app_id}/endpoint/{endpoint_id}/replay-missing", Permission("webhooks")),
    ("POST", "/api/v1/app/{app_id}/endpoint/{endpoint_id}/wake", Permission("webhooks")),
    ("POST", "/api/v1/app/{app_id}/endpoint/{endpoint_id}/bulk-replay", Permission("webhooks")),
    ("POST", "/api/v1/auth/app-portal-access/{app_id}", Permission("webhooks")),
    ("POST", "/api/v1/auth/dashboard-access/{app_id}", Permission("webhooks")),
    ("POST", "/api/v1/auth/logout", Token),
    ("GET", "/api/v1/app/{app_id}/msg", Permission("publish")),
    ("DELETE", "/api/v1/app/{app_id}/msg/{msg_id}/content", Permission("webhooks")),
    ("DELETE", "/api/v1/app/{app_id}/msg/{msg_id}/attempt/{attempt_id}/content", Permission("webhooks")),
    ("POST", "/api/v1/app/{app_id}/msg/{msg_id}/endpoint/{endpoint_id}/resend", Permission("webhooks")),
    ("POST", "/api/v1/app/{app_id}/msg/{msg_id}/endpoint/{endpoint_id}/skip", Permission("webhooks")),
    ("GET", "/api/v1/app/{app_id}/poller/{endpoint_id}", Permission("publish")),
    ("GET", "/api/v1/app/{app_id}/poller/{endpoint_id}/consumer/{consumer_id}", Permission("publish")),
    ("POST", "/api/v1/app/{app_id}/poller/{endpoint_id}/consumer/{consumer_id}/commit", Permission("publish")),
    ("POST", "/api/v1/app/{app_id}/poller/{endpoint_id}/consumer/{consumer_id}/seek", Permission("publish")),
    ("GET", "/api/v1/background-task", Unbound("webhooks")),
    ("GET", "/api/v1/background-task/{task_id}", Unbound("webhooks")),
    ("POST", "/api/v1/background-task/{task_id}/cancel", Unbound("webhooks")),
    ("POST", "/api/v1/background-task/{task_id}/resume", Unbound("webhooks")),
    ("POST", "/api/v1/event-type/import/openapi", Unbound("webhooks")),
    ("POST", "/api/v1/app/{app_id}/msg", Permission("publish")),
    ("POST", "/api/v1/app/{app_id}/msg/batch", Permission("publish")),
    ("POST", "/v1/messages", Permission("publish")),
    ("GET", "/api/v1/app/{app_id}/msg/{msg_id}", Permission("publish")),
    ("GET", "/api/v1/app/{app_id}/msg/{msg_id}/endpoint", Permission("publish")),
    ("GET", "/api/v1/app/{app_id}/msg/{msg_id}/attempt/{attempt_id}", Permission("publish")),
    ("GET", "/api/v1/app/{app_id}/attempt/msg/{msg_id}", Permission("publish")),
    ("GET", "/api/v1/app/{app_id}/attempt/endpoint/{endpoint_id}", Permission("publish")),
    ("GET", "/api/v1/event-type", Permission("webhooks")),
    ("POST", "/api/v1/event-type", Unbound("webhooks")),
    ("GET", "/api/v1/event-type/{event_type_name}", Permission("webhooks")),
    ("PUT", "/api/v1/event-type/{event_type_name}", Unbound("webhooks")),
    ("PATCH", "/api/v1/event-type/{event_type_name}", Unbound("webhooks")),
    ("DELETE", "/api/v1/event-type/{event_type_name}", Unbound("webhooks")),
    ("GET", "/api/v1/operational-webhook/endpoint", Unbound("cluster")),
    ("POST", "/api/v1/operational-webhook/endpoint", Unbound("cluster")),
    ("GET", "/api/v1/operational-webhook/endpoint/{endpoint_id}", Unbound("cluster")),
    ("PUT", "/api/v1/operational-webhook/endpoint/{endpoint_id}", Unbound("cluster")),
    ("PATCH", "/api/v1/operational-webhook/endpoint/{endpoint_id}", Unbound("cluster")),
    ("DELETE", "/api/v1/operational-webhook/endpoint/{endpoint_id}", Unbound("cluster")),
    ("GET", "/api/v1/operational-webhook/endpoint/{endpoint_id}/secret", Unbound("cluster")),
    ("POST", "/api/v1/operational-webhook/endpoint/{endpoint_id}/secret/rotate", Unbound("cluster")),
    ("GET", "/api/v1/operational-webhook/endpoint/{endpoint_id}/headers", Unbound("cluster")),
    ("PUT", "/api/v1/operational-webhook/endpoint/{endpoint_id}/headers", Unbound("cluster")),
    ("PATCH", "/api/v1/operational-webhook/endpoint/{endpoint_id}/headers", Unbound("cluster")),
];

/// The operations that a customer may use with a portal token, for one application.
const CUSTOMER_OPERATIONS: &[(&str, &str)] = &[
    ("GET", "/api/v1/app/{app_id}"),
    ("GET", "/api/v1/app/{app_id}/endpoint"),
    ("POST", "/api/v1/app/{app_id}/endpoint"),
    ("GET", "/api/v1/app/{app_id}/endpoint/{endpoint_id}"),
    ("PUT", "/api/v1/app/{app_id}/endpoint/{endpoint_id}"),
    ("PATCH", "/api/v1/app/{app_id}/endpoint/{endpoint_id}"),
    ("DELETE", "/api/v1/app/{app_id}/endpoint/{endpoint_id}"),
    ("GET", "/api/v1/app/{app_id}/endpoint/{endpoint_id}/secret"),
    ("POST", "/api/v1/app/{app_id}/endpoint/{endpoint_id}/secret/rotate"),
    ("GET", "/api/v1/app/{app_id}/endpoint/{endpoint_id}/headers"),
    ("PUT", "/api/v1/app/{app_id}/endpoint/{endpoint_id}/headers"),
    ("PATCH", "/api/v1/app/{app_id}/endpoint/{endpoint_id}/headers"),
    ("GET", "/api/v1/app/{app_id}/endpoint/{endpoint_id}/msg"),
    ("GET", "/api/v1/app/{app_id}/endpoint/{endpoint_id}/stats"),
    ("POST", "/api/v1/app/{app_id}/endpoint/{endpoint_id}/recover"),
    ("POST", "/api/v1/app/{app_id}/endpoint/{endpoint_id}/replay-missing"),
    ("POST", "/api/v1/app/{app_id}/endpoint/{endpoint_id}/wake"),
    ("POST", "/api/v1/app/{app_id}/endpoint/{endpoint_id}/bulk-replay"),
    ("POST", "/api/v1/app/{app_id}/msg/{msg_id}/endpoint/{endpoint_id}/resend"),
    ("POST", "/api/v1/app/{app_id}/msg/{msg_id}/endpoint/{endpoint_id}/skip"),
    ("GET", "/api/v1/app/{app_id}/poller/{endpoint_id}"),
    ("GET", "/api/v1/app/{app_id}/poller/{endpoint_id}/consumer/{consumer_id}"),
    ("POST", "/api/v1/app/{app_id}/poller/{endpoint_id}/consumer/{consumer_id}/commit"),
    ("POST", "/api/v1/app/{app_id}/poller/{endpoint_id}/consumer/{consumer_id}/seek"),
    ("GET", "/api/v1/app/{app_id}/msg"),
    ("GET", "/api/v1/app/{app_id}/msg/{msg_id}"),
    ("GET", "/api/v1/app/{app_id}/msg/{msg_id}/endpoint"),
    ("GET", "/api/v1/app/{app_id}/msg/{msg_id}/attempt/{attempt_id}"),
    ("GET", "/api/v1/app/{app_id}/attempt/msg/{msg_id}"),
    ("GET", "/api/v1/app/{app_id}/attempt/endpoint/{endpoint_id}"),
    ("GET", "/api/v1/event-type"),
    ("GET", "/api/v1/event-type/{event_type_name}"),
];

fn secret(name: &str) -> String {
    format!("secret-of-{name}-0123456789")
}

/// A token of `[[auth.tokens]]`. Its secret is [`secret`] of its name, unless `more` has one.
fn token(name: &str, more: Value) -> toml::Value {
    let mut token = json!({ "name": name });
    if more.get("secret_sha256").is_none() {
        token["secret"] = secret(name).into();
    }
    token.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    toml::Value::try_from(token).unwrap()
}

/// Returns a path of the table with its parameters filled in, and a body that names the account.
fn request(method: &str, path: &str, account: &str) -> (String, Vec<u8>) {
    let target = path
        .replace("{app_id}", account)
        .replace("{account}", account)
        .replace("{key}", account)
        .replace("{policy}", "api")
        .replace("{gate}", "one")
        .replace("{section}/{name}", "gates/one")
        .replace("{proxy}", "nginx")
        // This shard and this node don't exist.
        .replace("{shard}", "9")
        .replace("{id}", "9")
        .replace("{endpoint_id}", "one")
        .replace("{consumer_id}", "one")
        .replace("{msg_id}", "one")
        .replace("{event_type_name}", "one")
        .replace("{task_id}", "qtask_0000000000000000000000000Ab")
        .replace("{attempt_id}", "atmpt_0000000000000000000000000Ab");
    let body = match path {
        "/v1/limits/check" => json!({ "checks": [{ "policy": "api", "key": account }] }),
        "/v1/limits/refund" => json!({ "policy": "api", "key": account, "cost": 1, "request_id": "r" }),
        "/v1/limits/extend" => {
            json!({ "request_id": "r", "lease_ms": 1000, "checks": [{ "policy": "api", "key": account }] })
        }
        "/v1/limits/settle" => json!({ "request_id": "r", "checks": [{ "policy": "api", "key": account }] }),
        "/api/v1/app" => json!({ "name": account, "uid": account }),
        // Each line of a batch has its own status.
        "/v1/idempotency-batch" => json!({}),
        _ if path.starts_with("/v1/idempotency") => json!({ "account": account }),
        _ => json!({}),
    };
    (target, if method == "GET" { Vec::new() } else { body.to_string().into_bytes() })
}

async fn call(api: &ApiClient, name: &str, method: &str, target: &str, body: Vec<u8>) -> ApiResponse {
    let authorization = format!("Bearer {}", secret(name));
    let mut headers = vec![("content-type", "application/json")];
    // A proxy forwards its clients' `Authorization`, so it authenticates itself with another header.
    let asks_a_gate = target.starts_with("/v1/gates/") && target.contains("/auth/");
    let header = if asks_a_gate { "onceward-authorization" } else { "authorization" };
    if !name.is_empty() {
        headers.push((header, &authorization));
    }
    api.send(method, target, &headers, body).await.unwrap()
}

async fn post(api: &ApiClient, name: &str, target: &str, body: Value) -> ApiResponse {
    call(api, name, "POST", target, body.to_string().into_bytes()).await
}

#[track_caller]
fn expect(answer: &ApiResponse, what: &str, status: u16, code: &str) {
    assert_eq!((answer.status, answer.json()["code"].as_str()), (status, Some(code)), "{what}: {answer:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_operation_requires_its_permission_and_bound_tokens_reach_only_their_account() {
    let mut tokens: Vec<toml::Value> =
        PERMISSIONS.iter().map(|right| token(right, json!({ "rights": [right] }))).collect();
    tokens.push(token("admin", json!({ "role": "admin" })));
    tokens.push(token("service", json!({ "role": "service" })));
    let bound = ["limits", "keys", "publish", "webhooks", "metrics"];
    tokens.push(token("acme", json!({ "rights": bound, "account": "acme" })));
    let cluster = Cluster::builder().nodes(1).data_shards(2).set("auth.tokens", tokens).start().await;
    let api = cluster.api(1);

    let document = call(&api, "gates", "GET", "/openapi.json", Vec::new()).await.expect_status(200).json();
    let described = document["paths"].as_object().unwrap().iter().flat_map(|(path, item)| {
        item.as_object().unwrap().keys().map(move |method| (method.to_uppercase(), path.clone()))
    });
    let tabled = OPERATIONS.iter().map(|(method, path, _)| (method.to_string(), path.to_string()));
    assert_eq!(described.collect::<BTreeSet<_>>(), tabled.collect::<BTreeSet<_>>());

    for (method, path, asks) in OPERATIONS {
        let (target, body) = request(method, path, "acme");
        let needed = match asks {
            Permission(right) | Unbound(right) => Some(*right),
            Nothing | Token | OneOf(_) => None,
        };
        let nobody = call(&api, "", method, &target, body.clone()).await;
        match asks {
            Nothing => assert!(nobody.status < 300, "{method} {path}: {nobody:?}"),
            _ => expect(&nobody, path, 401, "unauthorized"),
        }
        let of_service = ["limits", "keys", "publish"];
        for name in PERMISSIONS.iter().chain(&["admin", "service", "acme"]) {
            let allowed = match (*name, needed) {
                ("admin", _) => true,
                ("support", _) if (*method, *path) == ("GET", "/v1/limits/{policy}/{key}") => true,
                (name, None) => !matches!(asks, OneOf(rights) if !rights.contains(&name)),
                ("service", Some(right)) => of_service.contains(&right),
                ("acme", Some(right)) => bound.contains(&right) && !matches!(asks, Unbound(_)),
                (name, Some(right)) => name == right,
            };
            let what = format!("{method} {path} by {name}");
            let answer = call(&api, name, method, &target, body.clone()).await;
            match allowed {
                true => assert!(!matches!(answer.status, 401 | 403 | 405 | 500..), "{what}: {answer:?}"),
                false => expect(&answer, &what, 403, "forbidden"),
            }
        }
        // The same request for another account.
        let (foreign, foreign_body) = request(method, path, "other");
        if (foreign.as_str(), &foreign_body) != (target.as_str(), &body) {
            let answer = call(&api, "acme", method, &foreign, foreign_body).await;
            expect(&answer, &format!("{method} {foreign} by acme"), 403, "forbidden");
        }
    }

    // A completion with messages needs a second permission.
    post(&api, "admin", "/api/v1/app", json!({ "name": "acme", "uid": "acme" })).await.expect_status(201);
    let begin = json!({ "account": "acme", "key": "k", "fingerprint": "f" });
    let held = post(&api, "keys", "/v1/idempotency/begin", begin).await.expect_status(201).json();
    let message = json!({ "eventType": "t", "payload": {} });
    let complete = json!({
        "account": "acme", "key": "k", "token": held["token"], "response": { "status": 200 }, "messages": [message]
    });
    let refused = post(&api, "keys", "/v1/idempotency/complete", complete.clone()).await;
    expect(&refused, "complete with messages", 403, "forbidden");
    assert!(refused.body.contains("publish"), "{refused:?}");
    post(&api, "service", "/v1/idempotency/complete", complete).await.expect_status(200);
    let with_app = |application| json!({ "eventType": "t", "payload": {}, "application": application });
    let limited = with_app(json!({ "name": "new", "uid": "new", "rateLimit": 1 }));
    let refused = post(&api, "publish", "/api/v1/app/new/msg", limited).await;
    expect(&refused, "a message that configures its application", 403, "forbidden");
    let empty = with_app(json!({ "name": "new", "uid": "new" }));
    post(&api, "publish", "/api/v1/app/new/msg", empty).await.expect_status(202);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_customer_manages_the_endpoints_of_one_application_and_nothing_else() {
    let tokens = vec![token("admin", json!({ "role": "admin" }))];
    let cluster = Cluster::builder().nodes(1).data_shards(2).set("auth.tokens", tokens).start().await;
    let api = cluster.api(1);
    for uid in ["acme", "other"] {
        post(&api, "admin", "/api/v1/app", json!({ "name": uid, "uid": uid })).await.expect_status(201);
    }
    let access = "/api/v1/auth/app-portal-access/acme";
    let link = async || post(&api, "admin", access, json!({})).await.expect_status(200).json();
    let customer = link().await["token"].as_str().unwrap().to_owned();
    let as_customer = async |method: &str, target: &str, body: Vec<u8>, token: &str| {
        let authorization = format!("Bearer {token}");
        let headers = [("authorization", authorization.as_str()), ("content-type", "application/json")];
        api.send(method, target, &headers, body).await.unwrap()
    };
    for (method, path, asks) in OPERATIONS {
        if matches!(asks, Nothing | Token) || path.contains("/auth/{proxy}") {
            continue;
        }
        let (target, body) = request(method, path, "acme");
        let answer = as_customer(method, &target, body, &customer).await;
        let what = format!("{method} {path} by a customer");
        match CUSTOMER_OPERATIONS.contains(&(method, path)) {
            true => assert!(!matches!(answer.status, 401 | 403 | 405 | 500..), "{what}: {answer:?}"),
            false => expect(&answer, &what, 403, "forbidden"),
        }
        let (foreign, body) = request(method, path, "other");
        if foreign != target {
            expect(&as_customer(method, &foreign, body, &customer).await, &what, 403, "forbidden");
        }
    }

    // A proxy's client may send anything as `Authorization`. The proxy authenticates itself with another header.
    let (of_client, of_proxy) = (format!("Bearer {customer}"), format!("Bearer {}", secret("admin")));
    let headers = [("authorization", of_client.as_str()), ("onceward-authorization", of_proxy.as_str())];
    let asked = api.send("GET", "/v1/gates/none/auth/nginx", &headers, Vec::new()).await.unwrap();
    assert!(!matches!(asked.status, 401 | 403), "{asked:?}");

    let flagged = json!({ "name": "beta.used", "description": "Used", "featureFlag": "beta" });
    post(&api, "admin", "/api/v1/event-type", flagged).await.expect_status(201);
    let flags = json!({ "featureFlags": ["beta"], "expiry": 3_600 });
    let sees_more = post(&api, "admin", access, flags).await.expect_status(200).json();
    for (token, status) in [(customer.as_str(), 404), (sees_more["token"].as_str().unwrap(), 200)] {
        as_customer("GET", "/api/v1/event-type/beta.used", Vec::new(), token).await.expect_status(status);
    }

    as_customer("POST", "/api/v1/auth/logout", Vec::new(), &customer).await.expect_status(204);
    let wrong = [customer.clone(), format!("{customer}x"), customer.replace("appsk_", "appsk_x"), "appsk_".to_owned()];
    for token in wrong {
        let answer = as_customer("GET", "/api/v1/app/acme", Vec::new(), &token).await;
        expect(&answer, &token, 401, "unauthorized");
    }
    expect(&post(&api, "admin", "/api/v1/auth/logout", json!({})).await, "another token", 400, "invalid_request");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn account_bound_token_can_consume_only_its_own_accounts_buckets() {
    let tokens = vec![
        token("admin", json!({ "role": "admin" })),
        token("a", json!({ "role": "service", "account": "a" })),
        token("a:b", json!({ "role": "service", "account": "a:b" })),
    ];
    let cluster = Cluster::builder().nodes(1).data_shards(2).set("auth.tokens", tokens).start().await;
    let api = cluster.api(1);
    call(&api, "admin", "PUT", "/v1/policies/api", fixed(10).to_string().into_bytes()).await.expect_status(201);
    let check = async |name: &str, keys: &[&str]| {
        let checks: Vec<Value> = keys.iter().map(|key| json!({ "policy": "api", "key": key })).collect();
        post(&api, name, "/v1/limits/check", json!({ "checks": checks, "request_id": "r" })).await
    };
    for (name, key) in [("a", "a"), ("a", "a:b"), ("a", "a:"), ("a:b", "a%3Ab"), ("a:b", "a%3Ab:login")] {
        check(name, &[key]).await.expect_status(200);
    }
    let refund = |key: &str| json!({ "policy": "api", "key": key, "cost": 1, "request_id": "r" });
    post(&api, "a", "/v1/limits/refund", refund("a")).await.expect_status(200);
    check("admin", &["victim"]).await.expect_status(200);
    for (name, key) in [("a", "victim"), ("a", "ab"), ("a", "a%3Ab"), ("a:b", "a"), ("a:b", "a:b"), ("a:b", "a:b:c")] {
        expect(&check(name, &[key]).await, key, 403, "forbidden");
        expect(&post(&api, name, "/v1/limits/refund", refund(key)).await, key, 403, "forbidden");
    }
    let chosen = json!({ "checks": [{ "policy": "api", "key": "a", "plan": "pro" }] });
    expect(&post(&api, "a", "/v1/limits/check", chosen).await, "a plan of its choice", 403, "forbidden");
    expect(&check("a", &["a:x", "victim"]).await, "one of two", 403, "forbidden");
    for (key, left) in [("a:x", 10), ("victim", 9)] {
        let peek = json!({ "mode": "peek", "checks": [{ "policy": "api", "key": key, "cost": 0 }] });
        assert_eq!(post(&api, "admin", "/v1/limits/check", peek).await.result().remaining, left, "{key}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bound_token_settles_extends_and_refunds_only_what_it_took_itself() {
    let tokens =
        vec![token("admin", json!({ "role": "admin" })), token("a", json!({ "role": "service", "account": "a" }))];
    let mut cluster = Cluster::builder().data_shards(2).set("auth.tokens", tokens).start().await;
    let api = cluster.api(1);
    let answered = async |name, operation: &str, body: Value| {
        let mut status = 0;
        let target = format!("/v1/limits/{operation}");
        until(operation, WAIT_MAX, async || {
            status = post(&api, name, &target, body.clone()).await.status;
            status < 500
        })
        .await;
        status
    };
    let policy = json!({ "rate": "1000/d", "timeout_ms": 2_000, "on_unavailable": "deny" });
    call(&api, "admin", "PUT", "/v1/policies/api", policy.to_string().into_bytes()).await.expect_status(201);
    // With this many keys, both shards have some.
    let checks: Vec<Value> = (0..16).map(|n| json!({ "policy": "api", "key": format!("a:{n}") })).collect();
    for name in ["admin", "a"] {
        assert_eq!(
            answered(name, "check", json!({ "checks": checks, "request_id": name, "lease_ms": 600_000 })).await,
            200
        );
    }
    // The tenant has guessed the ids that the service is about to use.
    for name in ["a", "admin"] {
        let leased = json!({ "checks": checks, "request_id": "guessed", "lease_ms": 600_000 });
        assert_eq!(answered(name, "check", leased).await, 200);
        assert_eq!(answered(name, "check", json!({ "checks": checks, "request_id": "plain" })).await, 200);
    }
    for check in &checks {
        let refund = json!({ "policy": "api", "key": check["key"], "cost": 1, "request_id": "plain" });
        assert_eq!(answered("a", "refund", refund).await, 404);
    }
    cluster.kill_all();
    cluster.start_all();
    cluster.wait_all_ready().await;
    for check in &checks {
        let free = json!({ "checks": [{ "policy": "api", "key": check["key"], "cost": 0 }], "request_id": "guessed" });
        assert_eq!([answered("a", "settle", free.clone()).await, answered("admin", "settle", free).await], [404, 200]);
    }
    for (holder, caller, status) in [("admin", "a", 404), ("a", "a", 200), ("a", "admin", 200), ("admin", "admin", 200)]
    {
        let id = format!("{holder} {caller}");
        assert_eq!(answered(holder, "check", json!({ "checks": checks, "request_id": id })).await, 200);
        for check in &checks {
            let refund = json!({ "policy": "api", "key": check["key"], "cost": 1, "request_id": id });
            assert_eq!(answered(caller, "refund", refund).await, status, "{id}");
            let extension = json!({ "checks": [check], "request_id": holder, "lease_ms": 1_000 });
            assert_eq!(answered(caller, "extend", extension).await, status, "{id}");
        }
    }
    let free = json!({ "checks": [{ "policy": "api", "key": "a:0", "cost": 0 }], "request_id": "admin" });
    assert_eq!([answered("a", "settle", free.clone()).await, answered("admin", "settle", free).await], [404, 200]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tenant_that_floods_with_a_services_request_ids_gets_no_free_calls() {
    let tokens =
        vec![token("admin", json!({ "role": "admin" })), token("a", json!({ "role": "service", "account": "a" }))];
    let mut cluster = Cluster::builder().data_shards(2).set("auth.tokens", tokens).start().await;
    let api = cluster.api(1);
    let answered = async |name, method, target: &str, body: Value| {
        let mut answer = None;
        until(target, WAIT_MAX, async || {
            let body = if body.is_null() { Vec::new() } else { body.to_string().into_bytes() };
            answer.insert(call(&api, name, method, target, body).await).status < 500
        })
        .await;
        answer.unwrap()
    };
    let set_limit = async |limit: u64| {
        let policy = json!({ "algorithm": "calendar", "rate": format!("{limit}/month"), "on_unavailable": "deny" });
        assert!(answered("admin", "PUT", "/v1/policies/api", policy).await.status < 300);
    };
    set_limit(1_000_000).await;
    let keys =
        [1, 2].map(|shard| (0..).map(|n| format!("a:{n}")).find(|key| cluster.shard_of("api", key) == shard).unwrap());
    let items = |cost: u64| keys.each_ref().map(|key| json!({ "policy": "api", "key": key, "cost": cost }));
    // The calls with an odd number have a lease.
    let check = async |name, number: u64| {
        let mut body = json!({ "checks": items(1), "request_id": number.to_string() });
        if number % 2 == 1 {
            body["lease_ms"] = 600_000.into();
        }
        answered(name, "POST", "/v1/limits/check", body).await.status == 200
    };
    let settle = async |name, number: u64, checks: &[Value]| {
        answered(name, "POST", "/v1/limits/settle", json!({ "checks": checks, "request_id": number.to_string() })).await
    };
    let (running, paid) = (Cell::new(Some(0)), Cell::new(0));
    let tenant = async |_| {
        while let Some(number) = running.get() {
            check("a", number).await;
            for item in items(0) {
                let refund =
                    json!({ "policy": "api", "key": item["key"], "cost": 1, "request_id": number.to_string() });
                match number % 2 {
                    0 => answered("a", "POST", "/v1/limits/refund", refund).await,
                    _ => settle("a", number, &[item]).await,
                };
            }
        }
    };
    let service = async {
        for number in 0..200 {
            running.set(Some(number));
            match number {
                60 => cluster.kill(2),
                100 => set_limit(2_000_000).await,
                140 => cluster.start(2),
                _ => tokio::time::sleep(Duration::from_millis(number % 15)).await,
            }
            let is_admitted = check("admin", number).await;
            if number % 2 == 1 {
                let settled = settle("admin", number, &items(is_admitted.into())).await;
                assert!(!is_admitted || settled.status == 200, "{number}: {settled:?}");
            }
            paid.set(paid.get() + u64::from(is_admitted));
        }
        running.set(None);
    };
    tokio::join!(join_all((0..32).map(tenant)), service);
    assert!(paid.get() >= 100, "a check without a lease was refused");
    for key in &keys {
        let usage = answered("admin", "GET", &format!("/v1/limits/api/{key}"), Value::Null).await.json();
        assert!(usage["used"].as_u64().unwrap() >= paid.get(), "{paid:?} calls were admitted: {usage}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn account_bound_token_sees_only_its_own_plan() {
    let tokens =
        vec![token("admin", json!({ "role": "admin" })), token("a", json!({ "role": "service", "account": "a" }))];
    let cluster = Cluster::builder().nodes(1).data_shards(1).set("auth.tokens", tokens).start().await;
    let api = cluster.api(1);
    let plans = json!({ "pro": { "rate": "700/d" }, "unannounced": { "rate": "900/d" } });
    let policy = json!({ "rate": "10/d", "timeout_ms": 2_000, "plans": plans });
    call(&api, "admin", "PUT", "/v1/policies/api", policy.to_string().into_bytes()).await.expect_status(201);
    call(&api, "admin", "PUT", "/v1/limits/api/a", br#"{"plan":"pro"}"#.to_vec()).await.expect_status(200);
    let under = async |name, plan| call(&api, name, "GET", &format!("/v1/limits/api/a?plan={plan}"), Vec::new()).await;
    assert_eq!(under("admin", "unannounced").await.expect_status(200).json()["limit"], 900);
    assert_eq!(under("a", "pro").await.expect_status(200).json()["limit"], 700);
    let (existing, missing) = (under("a", "unannounced").await, under("a", "x").await);
    expect(&existing, "a plan of others", 403, "forbidden");
    assert_eq!((missing.status, &missing.json()["detail"]), (403, &existing.json()["detail"]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn api_tokens_can_be_configured_by_hash_expire_and_are_reloaded_on_sighup() {
    let admin = || token("admin", json!({ "role": "admin" }));
    // The hash of "a-token-known-by-its-hash".
    let hash = "ebbd2281d10cf82816f5a357e212be18f5718d1748fc5bd50cdf47df2c9bb0db";
    let hashed = token("hashed", json!({ "rights": ["limits"], "secret_sha256": hash }));
    let guest = |expires_at: &str| token("guest", json!({ "rights": ["limits"], "expires_at": expires_at }));
    let tokens = vec![admin(), hashed, guest("2999-01-01T00:00:00Z")];
    let mut cluster = Cluster::builder().nodes(1).data_shards(1).set("auth.tokens", tokens).start().await;
    let api = cluster.api(1);
    let policies = async |secret: &str| {
        let authorization = format!("Bearer {secret}");
        api.send("GET", "/v1/policies", &[("authorization", &authorization)], Vec::new()).await.unwrap()
    };
    policies("a-token-known-by-its-hash").await.expect_status(200);
    policies(hash).await.expect_status(401);
    policies(&secret("guest")).await.expect_status(200);

    cluster.set(1, "auth.tokens", vec![admin(), guest("2026-01-01T00:00:00Z")]);
    cluster.node(1).signal(Signal::HUP);
    cluster.node(1).wait_log(0, "tokens reloaded", Duration::from_secs(20)).await;
    let expired = policies(&secret("guest")).await;
    expect(&expired, "an expired token", 401, "unauthorized");
    assert!(expired.body.contains("expired"), "{expired:?}");
    policies("a-token-known-by-its-hash").await.expect_status(401);
    policies(&secret("admin")).await.expect_status(200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_call_with_a_wrong_token_counts_as_rejected_also_when_it_is_throttled() {
    let admin = json!([{ "name": "admin", "secret": TOKEN, "role": "admin" }]);
    let builder = Cluster::builder().nodes(1).data_shards(1);
    let cluster = builder.set("auth.tokens", toml::Value::try_from(admin).unwrap()).start().await;
    let [stranger, api] = ["a-token-that-has-expired", TOKEN]
        .map(|it| ApiClient::with_token(cluster.api(1).url, it, [127, 0, 0, 1].into()));
    api.put_policy_until_in_force("api", fixed(1)).await;
    let mut calls = 1;
    while stranger.check("api", "ann").await.status == 401 {
        calls += 1;
    }
    api.check("api", "ann").await.expect_status(200);
    api.check("api", "ann").await.expect_status(429);
    let counted = format!("rejected_requests_total{{method=\"POST\",path=\"/v1/limits/check\"}} {calls}\n");
    assert!(api.get("/metrics").await.body.contains(&counted), "{counted}");
}
