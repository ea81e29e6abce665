//! The audit log tells what happened, and finds it again.

use std::collections::BTreeMap;

use futures::future::join_all;
use onceward_tests::{
    client::{ApiClient, ApiResponse},
    cluster::Cluster,
};
use serde_json::{Value, json};

use crate::{WAIT_MAX, until};

async fn start() -> Cluster {
    let token = |name: &str, more: (&str, Value)| json!({ "name": name, "secret": secret(name), more.0: more.1 });
    let mut tenant = token("tenant", ("rights", json!(["webhooks"])));
    tenant["account"] = "shop".into();
    let tokens = [
        token("admin", ("role", json!("admin"))),
        token("auditor", ("rights", json!(["cluster"]))),
        token("helper", ("rights", json!(["support"]))),
        token("monitor", ("rights", json!(["metrics"]))),
        tenant,
    ];
    let tokens = tokens.map(|token| toml::Value::try_from(token).unwrap()).to_vec();
    Cluster::builder().nodes(1).data_shards(1).set("auth.tokens", tokens).start().await
}

fn secret(token: &str) -> String {
    format!("the-secret-of-the-{token}")
}

/// Calls the API, or a page as a browser that has signed in.
async fn call(api: &ApiClient, token: &str, method: &str, path: &str, body: &str) -> ApiResponse {
    let (cookie, bearer) = (format!("onceward-console={}", secret(token)), format!("Bearer {}", secret(token)));
    let headers = match path.starts_with("/console") {
        true => [("cookie", cookie.as_str()), ("content-type", "application/x-www-form-urlencoded")],
        false => [("authorization", bearer.as_str()), ("content-type", "application/json")],
    };
    api.send(method, path, &headers, body.into()).await.unwrap()
}

/// Returns the text of each row of the audit log's page, without its time.
async fn rows(api: &ApiClient, token: &str, section: &str, text: &str) -> Vec<String> {
    let text: String = text.bytes().map(|byte| format!("%{byte:02x}")).collect();
    let page = call(api, token, "GET", &format!("/console/audit?section={section}&q={text}"), "")
        .await
        .expect_status(200)
        .body;
    let without_tags = |row: &str| {
        let texts =
            row.split('<').filter_map(|part| part.split_once('>')).flat_map(|(_, text)| text.split_whitespace());
        Vec::from_iter(texts).join(" ").replace("&quot;", "\"")
    };
    let cells = page.split("<tr>").skip(2).map(|row| row.split("</tr>").next().unwrap().split_once("</td>").unwrap().1);
    cells.map(without_tags).collect()
}

/// Waits until the log has this many events with an outcome, because a busy node may replicate one after its response.
async fn events(api: &ApiClient, count: usize) -> Vec<Value> {
    let mut all: Vec<Value> = Vec::new();
    until(&format!("the audit log has {count} events"), WAIT_MAX, async || {
        let lines = call(api, "admin", "GET", "/v1/audit", "").await.body;
        all = lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        all.len() >= count && all.iter().all(|event| event["outcome"] != "started")
    })
    .await;
    assert_eq!(all.len(), count, "{all:#?}");
    all
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_call_that_has_changed_something_is_listed_as_done() {
    let cluster = start().await;
    let api = cluster.api(1);
    let policy = json!({ "rate": "5/s", "plans": { "pro": { "rate": "9/s" } } }).to_string();
    call(&api, "admin", "PUT", "/v1/policies/api", &policy).await.expect_status(201);
    events(&api, 1).await;
    let (edit, form) = ("/console/policy/api", "algorithm=token_bucket&rate=6/s");
    call(&api, "admin", "POST", &format!("{edit}/preview"), form).await;
    let import = json!({ "dryRun": true, "spec": { "openapi": "3.1.0", "webhooks": {} } }).to_string();
    let calls = [
        ("POST", edit, format!("{form}&plan_name=&plan_limit="), "Refused, 409"),
        ("POST", edit, format!("{form}&original=[]"), "Refused, 409"),
        ("PUT", "/v1/policies/api", policy, "Nothing changed"),
        ("POST", "/api/v1/event-type/import/openapi", import, "Nothing changed"),
        ("POST", edit, form.to_owned(), "Done"),
    ];
    for (at, (method, path, body, outcome)) in calls.iter().enumerate() {
        assert_eq!(call(&api, "admin", "GET", "/v1/policies/api", "").await.json()["rate"], "5/s");
        call(&api, "admin", method, path, body).await;
        events(&api, at + 2).await;
        let newest = rows(&api, "admin", "", "").await.remove(0);
        assert!(newest.ends_with(outcome), "{body}: {newest}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_edit_of_a_policy_says_what_it_has_changed_even_among_concurrent_edits() {
    let cluster = start().await;
    let api = cluster.api(1);
    let put = async |name: &str, policy: Value| {
        let stored = call(&api, "admin", "PUT", &format!("/v1/policies/{name}"), &policy.to_string()).await;
        assert!(stored.status < 300, "{stored:?}");
        stored.json()
    };
    put("api", json!({ "rate": "5/s", "burst": 9, "exempt": ["a", "b"], "plans": { "pro": "deny" } })).await;
    assert_eq!(events(&api, 1).await[0]["about"], json!({ "changed": "the policy is new" }));
    let plans = json!({ "pro": { "rate": "7/s" } });
    put("api", json!({ "rate": "6/s", "burst": 9, "exempt": ["b", "c"], "plans": plans, "shadow": true })).await;
    let expected = json!({
        "changed_rate": "from 5/s to 6/s",
        "changed_shadow": "from none to true",
        "changed_exempt": "2 entries: removed \"a\"; added \"c\"",
        "changed_plans": "\"pro\" from (deny) to (rate 7/s, burst 7)",
    });
    assert_eq!(events(&api, 2).await[1]["about"], expected);
    let form = "algorithm=token_bucket&rate=6/s&burst=9&exempt=b%0Ac&deny=eve";
    call(&api, "admin", "POST", "/console/policy/api", form).await.expect_status(200);
    assert_eq!(events(&api, 3).await[2]["about"], json!({ "changed_overrides": "added \"eve\" (deny)" }));
    let found = rows(&api, "admin", "", "eve").await;
    assert!(found[0].contains("Edits a policy. Policy api Changed overrides added \"eve\" (deny)"), "{found:?}");

    // All writes succeed. Each event names the rate that its write has really replaced, or none.
    let rate = |amount: usize| json!({ "rate": format!("{amount}/s"), "burst": 1 });
    let mut written = vec![put("busy", rate(1)).await];
    written.extend(join_all((2..=40).map(|amount| put("busy", rate(amount)))).await);
    let by_revision = written.iter().map(|it| (it["revision"].as_u64(), it["rate"].as_str().unwrap()));
    let in_order = Vec::from_iter(BTreeMap::from_iter(by_revision).into_values());
    let all = events(&api, 43).await;
    for pair in in_order.windows(2) {
        let change = format!("from {} to {}", pair[0], pair[1]);
        let is_result = |text: &str| text.starts_with("amid") && text.contains(&format!("\"rate\":\"{}\"", pair[1]));
        let tells = |about: &Value| about["changed_rate"] == change || about["changed"].as_str().is_some_and(is_result);
        assert!(all.iter().any(|event| tells(&event["about"])), "{change}: {all:#?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_search_finds_all_words_of_a_row_and_a_part_of_a_customers_name() {
    let cluster = start().await;
    let api = cluster.api(1);
    let app = call(&api, "admin", "POST", "/api/v1/app", r#"{"name":"Müller & Söhne","uid":"a"}"#).await.json();
    let by_id = format!("/api/v1/app/{}", app["id"].as_str().unwrap());
    for (token, method, path, body) in [
        ("admin", "PUT", "/v1/policies/api", r#"{"rate":"5/s"}"#),
        ("admin", "PATCH", &by_id, r#"{"metadata":{}}"#),
        ("admin", "DELETE", "/v1/limits/api/a:exports", ""),
        ("admin", "DELETE", "/v1/limits/api/an%20other%E2%80%AE", ""),
        ("tenant", "DELETE", "/v1/policies/api", ""),
    ] {
        call(&api, token, method, path, body).await;
    }
    events(&api, 6).await;
    for row in rows(&api, "auditor", "", "").await {
        let words = Vec::from_iter(row.split(' '));
        for text in words.windows(2).map(|pair| pair.join("  ").to_uppercase()).chain([row.clone()]) {
            assert!(rows(&api, "auditor", "", &text).await.contains(&row), "{text:?} in {row:?}");
        }
    }
    assert_eq!(rows(&api, "auditor", "", "refused").await.len(), 1);
    assert_eq!(rows(&api, "auditor", "", "refused tenant").await.len(), 1);
    let found = rows(&api, "admin", "", " MÜLL ").await;
    assert!(found.len() == 3 && found.iter().all(|row| row.contains("Customer Müller")), "{found:#?}");
    assert!(rows(&api, "auditor", "", "Müller").await.is_empty(), "this token may not see names");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_tab_forbidden_has_every_403_of_the_log() {
    let cluster = start().await;
    let api = cluster.api(1);
    call(&api, "admin", "PUT", "/v1/policies/quota", r#"{"algorithm":"calendar","rate":"5/day"}"#).await;
    let forbidden = [
        ("monitor", "DELETE", "/v1/policies/quota"),
        ("tenant", "DELETE", "/v1/policies/quota"),
        ("helper", "DELETE", "/v1/limits/quota/ann"),
        ("auditor", "POST", "/console/policy/quota"),
    ];
    for (token, method, path) in forbidden {
        call(&api, token, method, path, "").await.expect_status(403);
    }
    events(&api, 5).await;
    let listed = rows(&api, "admin", "forbidden", "").await;
    assert!(listed.len() == forbidden.len() && listed.iter().all(|row| row.ends_with("Refused, 403")), "{listed:#?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sign_ins_are_listed_and_strangers_add_no_events() {
    let cluster = start().await;
    let api = cluster.api(1);
    call(&api, "admin", "POST", "/api/v1/app", r#"{"name":"Shop","uid":"shop"}"#).await;
    let link = call(&api, "admin", "POST", "/api/v1/auth/app-portal-access/shop", "{}").await.json();
    let sign_in = async |pages: &str, token: &str| {
        let (path, form) = (format!("/{pages}/session"), [("content-type", "application/x-www-form-urlencoded")]);
        api.send("POST", &path, &form, format!("token={token}").into()).await.unwrap();
    };
    sign_in("portal", link["token"].as_str().unwrap()).await;
    sign_in("console", &secret("helper")).await;
    sign_in("console", &secret("monitor")).await;
    for number in 0..50 {
        sign_in(["console", "portal"][number % 2], &format!("wrong-{number}")).await;
    }
    let all = events(&api, 5).await;
    assert!(!json!(all).to_string().contains("the-secret-of"), "{all:#?}");
    for (section, start, end) in [
        ("tenants", "Customer Account shop", "Signs in to the portal. POST /portal/session Done"),
        ("cluster", "Token helper", "Signs in to the console. POST /console/session Done"),
        ("forbidden", "Token monitor", "Signs in to the console. POST /console/session Refused, 403"),
    ] {
        let listed = rows(&api, "admin", section, "signs in").await;
        assert!(listed.len() == 1 && listed[0].starts_with(start) && listed[0].ends_with(end), "{listed:#?}");
    }
}
