//! Tests of the audit log: what it records, what it never contains, and what happens to an event that can't be
//! replicated.

use std::{collections::BTreeSet, time::Duration};

use onceward_tests::{
    client::{ApiClient, ApiResponse},
    cluster::Cluster,
};
use serde_json::{Value, json};
use tokio::{io::AsyncWriteExt, net::TcpStream, time::sleep};

use crate::{WAIT_MAX, command, until};

/// The operations that are not audited although their method is not GET.
const DATA_TRAFFIC: [&str; 19] = [
    "/v1/idempotency-batch",
    "/v1/limits/check",
    "/v1/limits/batch",
    "/v1/limits/refund",
    "/v1/limits/reset",
    "/v1/limits/extend",
    "/v1/limits/settle",
    "/v1/idempotency/begin",
    "/v1/idempotency/complete",
    "/v1/idempotency/abandon",
    "/v1/idempotency/extend",
    "/v1/gates/{gate}/explain",
    "/v1/gates/{gate}/account",
    "/v1/configuration/diff",
    "/v1/messages",
    "/api/v1/app/{app_id}/msg",
    "/api/v1/app/{app_id}/msg/batch",
    "/api/v1/app/{app_id}/endpoint/{endpoint_id}/send-example",
    "/api/v1/app/{app_id}/poller/{endpoint_id}/consumer/{consumer_id}/commit",
];

const OPERATOR: &str = "the-secret-of-operator";
const SIGNING_SECRET: &str = "whsec_bm9ib2R5IG1heSByZWFkIHRoaXMgc2VjcmV0";
const ODD: &str = "a\"\n\u{1b}[2J\u{9b}\u{2028}\u{202e}<b>😀";

fn lines(text: &str) -> Vec<Value> {
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Returns an event that has all fields of `wanted`.
async fn find(api: &ApiClient, wanted: &Value) -> Option<Value> {
    let page = call(api, OPERATOR, "GET", "/v1/audit", "", "").await;
    let fits = |event: &Value| wanted.as_object().unwrap().iter().all(|(name, value)| event[name] == *value);
    lines(&page.body).into_iter().find(fits)
}

/// Waits for an event with all fields of `wanted`, because a busy node may replicate it after it has responded.
async fn logged(api: &ApiClient, wanted: Value) -> Value {
    let mut found = None;
    until(&format!("the audit log has {wanted}"), WAIT_MAX, async || {
        found = find(api, &wanted).await;
        found.is_some()
    })
    .await;
    found.unwrap()
}

/// Sends a request as if through a proxy, as a program or as a browser. Retries while a shard has no leader.
async fn call(api: &ApiClient, token: &str, method: &str, path: &str, body: &str, id: &str) -> ApiResponse {
    let credentials = match path.split('/').nth(1).unwrap() {
        pages @ ("console" | "portal") => ("cookie", format!("onceward-{pages}={token}")),
        _ => ("authorization", format!("Bearer {token}")),
    };
    let headers = [
        (credentials.0, credentials.1.as_str()),
        ("content-type", "application/json"),
        ("x-forwarded-for", "192.0.2.7"),
        ("x-request-id", id),
        ("idempotency-key", if id.is_empty() { "none" } else { id }),
    ];
    let mut answer = None;
    until(&format!("{method} {path} is served"), WAIT_MAX, async || {
        answer.insert(api.send(method, path, &headers, body.as_bytes().to_vec()).await.unwrap()).status < 500
    })
    .await;
    answer.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_and_secret_reads_are_audited_with_their_caller_and_without_the_secret() {
    let tokens = [
        json!({ "name": "operator", "secret": OPERATOR, "role": "admin" }),
        json!({ "name": "monitor", "secret": "the-secret-of-monitor", "rights": ["metrics"] }),
        json!({ "name": "tenant", "secret": "the-secret-of-tenant", "rights": ["webhooks"], "account": "shop" }),
    ];
    let cluster = Cluster::builder()
        .nodes(1)
        .data_shards(1)
        .set("auth.tokens", tokens.map(|token| toml::Value::try_from(token).unwrap()).to_vec())
        .set("http.trusted_proxies", vec!["127.0.0.0/8".to_owned()])
        .set("webhooks.allow_private", vec!["127.0.0.0/8".to_owned()])
        .start()
        .await;
    let api = cluster.api(1);
    // Makes a call, and waits for its event.
    let recorded = async |token: &str, method: &str, path: &str, body: &str, mut wanted: Value| {
        let without_query = path.split('?').next().unwrap();
        let id = format!("{method}{without_query}");
        let answer = call(&api, token, method, path, body, &id).await;
        (wanted["request_id"], wanted["method"]) = (id.into(), method.into());
        (wanted["path"], wanted["client"]) = (without_query.into(), "192.0.2.7".into());
        (answer, logged(&api, wanted).await)
    };

    let by_operator = |section| json!({ "token": "operator", "account": null, "section": section, "outcome": "done" });
    recorded(OPERATOR, "PUT", "/v1/policies/api", r#"{"rate":"5/s"}"#, by_operator("cluster")).await;
    recorded(OPERATOR, "DELETE", "/v1/limits/api/ann", "", by_operator("services")).await;
    let settle =
        json!({ "account": "shop", "key": "k", "response": { "status": 200, "body": "the-secret-of-a-body" } });
    let wanted = json!({ "outcome": "refused", "status": 404, "about": { "account": "shop", "key": "k" } });
    recorded(OPERATOR, "POST", "/v1/idempotency/settle", &settle.to_string(), wanted).await;
    recorded(OPERATOR, "POST", "/api/v1/event-type", "{}", json!({ "outcome": "refused", "status": 422 })).await;
    let app = r#"{"name":"Shop","uid":"shop"}"#;
    let (made, event) =
        recorded(OPERATOR, "POST", "/api/v1/app?x=the-secret-of-a-query", app, by_operator("services")).await;
    assert_eq!(event["about"], json!({ "uid": "shop", "application": made.json()["id"] }));

    let (tenant, by_tenant) =
        ("the-secret-of-tenant", json!({ "token": "tenant", "account": "shop", "section": "tenants" }));
    let by_tenant = |status: u16| {
        let mut wanted = by_tenant.clone();
        wanted["status"] = status.into();
        wanted
    };
    let url = api.url.replace("//", "//ann:the-secret-of-a-url@");
    let endpoint =
        json!({ "url": url, "uid": "main", "secret": SIGNING_SECRET, "headers": { "a": "the-secret-of-a-header" } });
    let (made, event) =
        recorded(tenant, "POST", "/api/v1/app/shop/endpoint", &endpoint.to_string(), by_tenant(201)).await;
    assert_eq!(event["about"]["endpoint"], made.json()["id"]);
    let (read, _) = recorded(tenant, "GET", "/api/v1/app/shop/endpoint/main/secret", "", by_tenant(200)).await;
    assert!(read.body.contains(SIGNING_SECRET));
    recorded(tenant, "DELETE", "/api/v1/app/another", "", by_tenant(403)).await;
    recorded(tenant, "DELETE", "/v1/policies/api", "", by_tenant(403)).await;

    let (link, event) = recorded(tenant, "POST", "/api/v1/auth/app-portal-access/shop", "{}", by_tenant(200)).await;
    let customer = link.json()["token"].as_str().unwrap().to_owned();
    assert!(event["about"]["link"].is_string(), "{event}");
    let by_customer = json!({ "token": null, "link": event["about"]["link"], "account": "shop", "outcome": "done" });
    recorded(&customer, "GET", "/api/v1/app/shop/endpoint/main/headers", "", by_customer.clone()).await;
    recorded(&customer, "GET", "/portal/endpoint/main", "", by_customer.clone()).await;
    recorded(&customer, "POST", "/portal/endpoint/main/rotate", "", by_customer).await;

    // The page shows the form again, with the status 200.
    recorded(OPERATOR, "POST", "/console/policy/api", "rate=often", json!({ "token": "operator", "status": 400 }))
        .await;
    let odd: String = ODD.bytes().map(|byte| format!("%{byte:02x}")).collect();
    let form = format!("account={odd}&key={}", "ü".repeat(300));
    let wanted = json!({ "about": { "account": ODD, "key": "ü".repeat(256) + "…" } });
    recorded(OPERATOR, "POST", "/console/keys/free", &form, wanted).await;
    let (monitor, wanted) =
        ("the-secret-of-monitor", json!({ "token": "monitor", "section": "forbidden", "status": 403 }));
    recorded(monitor, "POST", "/console/policy/api/fill", "key=ann", wanted).await;

    // A token without the permissions tries every operation.
    let document = call(&api, OPERATOR, "GET", "/openapi.json", "", "").await.json();
    let mut expected = BTreeSet::new();
    for (path, operations) in document["paths"].as_object().unwrap() {
        for method in operations.as_object().unwrap().keys().map(|method| method.to_uppercase()) {
            let (id, target) = (format!("all:{method}{path}"), path.replace(['{', '}'], ""));
            call(&api, monitor, &method, &target, "", &id).await;
            call(&api, "the-secret-of-nobody", "DELETE", "/v1/policies/api", "", "all:stranger").await;
            let is_audited = match method.as_str() {
                "GET" => ["/secret", "/headers", "/backup/shards/{shard}"].iter().any(|end| path.ends_with(end)),
                _ => !DATA_TRAFFIC.contains(&path.as_str()),
            };
            expected.extend(is_audited.then_some(id));
        }
    }
    // The export takes more than one page.
    for key in 0..250 {
        call(&api, OPERATOR, "DELETE", &format!("/v1/limits/api/{key}"), "", &format!("all:{key}")).await;
        expected.insert(format!("all:{key}"));
    }
    let export = |more: &[&str]| command(&cluster, 1, &[&["audit", "--token", OPERATOR], more].concat());
    let ids = |text: &str| -> BTreeSet<String> {
        let ended = lines(text).into_iter().filter(|event| event["outcome"] != "started");
        ended
            .map(|event| event["request_id"].as_str().unwrap().to_owned())
            .filter(|id| id.starts_with("all:"))
            .collect()
    };
    let mut text = String::new();
    until("all events are exported", WAIT_MAX, async || {
        let (status, printed) = export(&[]);
        text = printed;
        status == 0 && ids(&text).is_superset(&expected)
    })
    .await;
    assert_eq!(ids(&text), expected);
    assert!(text.bytes().all(|byte| matches!(byte, b' '..=b'~' | b'\n')), "{text}");
    for secret in ["the-secret-of", &SIGNING_SECRET[6..], customer.split_once('.').unwrap().1] {
        assert!(!text.contains(secret), "{secret}");
    }
    let events = lines(&text);
    assert!(events.is_sorted_by(|one, next| one["number"].as_u64() < next["number"].as_u64()));
    assert!(events.iter().all(|event| event["outcome"] != "started"), "an outcome replaces its start");
    let of_tenants: Vec<Value> = events.into_iter().filter(|event| event["section"] == "tenants").collect();
    let (_, later) = export(&["--section", "tenants", "--after", &of_tenants[0]["number"].to_string()]);
    assert_eq!(lines(&later), of_tenants[1..]);

    for wrong in ["after=-1", "after=1&after=2", "limit=0", "limit=251", "section=all", "before=1"] {
        call(&api, OPERATOR, "GET", &format!("/v1/audit?{wrong}"), "", "").await.expect_status(400);
    }
    assert_eq!(lines(&call(&api, OPERATOR, "GET", "/v1/audit?limit=2", "", "").await.body).len(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_nodes_calls_are_audited_and_calls_continue_without_a_system_shard_quorum() {
    let builder = Cluster::builder().nodes(5).data_shards(4);
    let mut cluster = builder.set("webhooks.allow_private", vec!["127.0.0.0/8".to_owned()]).start().await;
    let killed = cluster.voters(0)[..2].to_vec();
    let survives = |account: &String| {
        cluster.voters(cluster.shard_of_account(account)).iter().filter(|node| killed.contains(node)).count() < 2
    };
    let account = (0..).map(|n| format!("shop-{n}")).find(survives).unwrap();
    let alive = cluster.voters(0)[2];
    let api = cluster.api(alive);
    let (app, endpoint) = (json!({ "name": "Shop" }), json!({ "url": api.url, "secret": SIGNING_SECRET }));
    let path = format!("/api/v1/app/{account}/endpoint/main");
    call(&api, "", "PUT", &format!("/api/v1/app/{account}"), &app.to_string(), "").await;
    assert!(call(&api, "", "PUT", &path, &endpoint.to_string(), "").await.status < 300);
    let secret = call(&api, "", "GET", &format!("{path}/secret"), "", "").await.expect_status(200).body;

    // The node is waiting for the bodies of these requests when it is killed. Each times out after a while, so new ones
    // follow.
    let head = "PUT /v1/policies/api HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: 9\r\n\r\n";
    let (doomed, mut streams) = (cluster.api(killed[0]), Vec::new());
    let started = json!({ "path": "/v1/policies/api", "outcome": "started", "node": killed[0], "token": null });
    until("a call has started", WAIT_MAX, async || {
        let mut stream = TcpStream::connect(doomed.url.trim_start_matches("http://")).await.unwrap();
        stream.write_all(head.as_bytes()).await.unwrap();
        streams.push(stream);
        sleep(Duration::from_millis(200)).await;
        find(&api, &started).await.is_some()
    })
    .await;
    cluster.kill_together(&killed);

    let read = call(&api, "", "GET", &format!("{path}/secret"), "", "in-the-outage").await.expect_status(200);
    assert_eq!(read.body, secret);
    let log = cluster.node(alive).log();
    let is_its =
        |line: &str| ["audit event", "in-the-outage", "outcome=\"done\""].iter().all(|word| line.contains(word));
    assert!(log.lines().any(is_its), "the log had it before the secret was sent: {log}");
    let changed = call(&api, "", "PATCH", &path, r#"{"disabled":true}"#, "changed").await.expect_status(200);
    assert_eq!(changed.json()["disabled"], true);

    killed.iter().for_each(|node| cluster.start(*node));
    logged(&api, json!({ "request_id": "in-the-outage", "outcome": "done" })).await;
    logged(&api, json!({ "request_id": "changed", "outcome": "done" })).await;
    logged(&api, started).await;
}
