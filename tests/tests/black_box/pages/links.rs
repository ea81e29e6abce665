//! No link or redirect of the console leads to a page that its token can't open.

use std::collections::BTreeSet;

use onceward_tests::{
    client::ApiClient,
    config::TOKEN,
    receiver::{Behaviour, Receiver},
};
use serde_json::{Value, json};

use super::deliveries::cluster;
use crate::WAIT_MAX;

const OPTIONAL: [&str; 5] = ["limits", "policies", "gates", "keys", "webhooks"];

/// Returns each permission that opens the console alone, with each other one, and with each pair of others.
fn permission_sets() -> BTreeSet<BTreeSet<&'static str>> {
    let with_others =
        |first| OPTIONAL.into_iter().flat_map(move |one| OPTIONAL.map(|other| [first, one, other].into()));
    let alone = [["cluster"].into(), ["support"].into()];
    ["cluster", "support"].into_iter().flat_map(with_others).chain(alone).collect()
}

/// Opens each page that a link leads to from the start or after a form, and returns how many there are.
async fn crawl(api: &ApiClient, secret: &str, permissions: &BTreeSet<&str>) -> usize {
    let cookie = format!("onceward-console={secret}");
    let headers = [("cookie", cookie.as_str()), ("content-type", "application/x-www-form-urlencoded")];
    let mut open = vec![("/console".to_owned(), "", "the start".to_owned())];
    for (permission, path, form) in [
        ("policies", "/console/bans", "policy=api&typed_key=eve&for=1h&back="),
        ("gates", "/console/gates", "gate=shop&method=GET&path=/"),
    ] {
        open.extend(permissions.contains(permission).then(|| (path.to_owned(), form, "a form".to_owned())));
    }
    let mut seen = BTreeSet::new();
    while let Some((path, form, from)) = open.pop() {
        let page = api.send(if form.is_empty() { "GET" } else { "POST" }, &path, &headers, form.into()).await.unwrap();
        assert_eq!(page.status, 200, "with {permissions:?}, {from} leads to {path}");
        let links = page.body.split("href=\"").skip(1).map(|rest| rest.split(['"', '#']).next().unwrap());
        for link in links.filter(|link| link.starts_with("/console") && !link.contains("/assets/")) {
            if seen.insert(link.to_owned()) {
                open.push((link.replace("&amp;", "&"), "", path.clone()));
            }
        }
    }
    seen.len()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_link_and_redirect_opens_with_the_token_that_was_shown_it() {
    let (sets, secret) = (permission_sets(), |number: usize| format!("the-secret-of-token-{number}"));
    let token = |(number, rights)| json!({ "name": format!("t{number}"), "secret": secret(number), "rights": rights });
    let admin = json!({ "name": "admin", "secret": TOKEN, "role": "admin" });
    let tokens = toml::Value::try_from(Value::from_iter(sets.iter().enumerate().map(token).chain([admin]))).unwrap();
    let cluster = cluster().nodes(1).with_gates().set("auth.tokens", tokens).start().await;
    let (anybody, receiver) = (ApiClient::new(cluster.api(1).url), Receiver::start().await);
    let api = ApiClient::with_token(cluster.api(1).url, TOKEN, [127, 0, 0, 1].into());
    let policy =
        json!({ "rate": "1/h", "ban_ms": 3_600_000, "timeout_ms": 2_000, "plans": { "pro": { "rate": "1/h" } } });
    api.put_policy_until_in_force("api", policy).await;
    api.try_json("PUT", "/v1/limits/api/ann", &json!({ "plan": "pro" })).await.unwrap().expect_status(200);
    api.check("api", "ann").await.expect_status(200);
    api.check("api", "ann").await.expect_status(429);
    let key = json!({ "account": "ann", "key": "k", "fingerprint": "f" });
    api.try_json("POST", "/v1/idempotency/begin", &key).await.unwrap();
    let routes = json!([
        { "path": "/hooks", "receive": { "provider": "stripe", "secrets": ["whsec_a"] } },
        { "path": "/**", "limits": [{ "policy": "api", "key": "{client}" }] },
    ]);
    api.put_until_in_force("/v1/gates/shop", &json!({ "upstream": receiver.url(""), "routes": routes })).await;
    api.create_app("ann").await;
    receiver.behave("/", Behaviour::Answer(500));
    api.create_endpoint("ann", &receiver, "/", json!({})).await;
    api.wait_attempts("ann", &api.publish("ann", "a", &json!({})).await.id, 1, WAIT_MAX).await;
    for (number, permissions) in sets.iter().enumerate() {
        assert!(crawl(&anybody, &secret(number), permissions).await >= 3, "{permissions:?}");
    }
}
