//! Tests the proxy recipes of docs/edge against forged headers, bad paths, browsers and failing nodes. The real proxies
//! run with the files from their pages, all at once in front of one cluster, so that their waiting times overlap.

/// Returns a message as the error unless the condition holds.
macro_rules! ensure {
    ($condition:expr, $($message:tt)+) => {
        let holds: bool = $condition;
        if !holds {
            return Err(format!($($message)+));
        }
    };
}

mod cases;
mod outages;
mod recipes;
mod upstream;
mod wire;

use std::{cell::RefCell, net::Ipv4Addr, sync::Arc};

use futures::future::join_all;
use onceward_tests::{client::ApiClient, cluster::Cluster, config::TOKEN, loopback::rerun_in_namespace};
use outages::LongCalls;
use recipes::{Proxy, RECIPES};
use serde_json::{Value, json};
use upstream::Upstream;

use crate::{WAIT_MAX, fixed, scripts::have, until};

/// The origin of the web page that may call the API.
const ORIGIN: &str = "http://localhost:8080";
const PROXY_TOKEN: &str = "the-token-of-the-proxies";

/// The proxies and their upstream. Failures are collected, so that one run shows those of all recipes.
struct ProxyFixture {
    proxies: Vec<Proxy>,
    upstream: Arc<Upstream>,
    /// A client of node 1 with all permissions.
    admin: ApiClient,
    failures: RefCell<Vec<String>>,
}

impl ProxyFixture {
    async fn start(cluster: &Cluster) -> ProxyFixture {
        let admin = ApiClient::with_token(cluster.api(1).url, TOKEN, Ipv4Addr::LOCALHOST.into());
        put_gates(&admin).await;
        let upstream = Upstream::start().await;
        let mut proxies = Vec::new();
        for (number, recipe) in (1..).zip(RECIPES) {
            if have(&[recipe.0]) {
                proxies.push(Proxy::start(cluster, number, recipe));
            }
        }
        for proxy in &proxies {
            let serves = async || proxy.fetch("GET /files/a", &[]).await.is_ok_and(|response| response.status() == 200);
            until(&format!("{} serves", proxy.name), WAIT_MAX, serves).await;
        }
        ProxyFixture { proxies, upstream, admin, failures: RefCell::default() }
    }

    fn record<T>(&self, proxy: &Proxy, case: &str, outcome: Result<T, String>) -> Option<T> {
        outcome.map_err(|error| self.failures.borrow_mut().push(format!("{}: {case}: {error}", proxy.name))).ok()
    }

    async fn for_all(&self, case: &str, check: impl AsyncFn(&Proxy) -> Result<(), String>) {
        join_all(self.proxies.iter().map(async |proxy| self.record(proxy, case, check(proxy).await))).await;
    }

    async fn use_identify(&self) {
        let identify = json!({ "url": format!("http://{}/identify", upstream::ADDRESS) });
        self.admin.put_until_in_force("/v1/gates/api", &gate_with("identify", identify)).await;
    }

    fn assert_no_failures(&self) {
        let mut failures = self.failures.take();
        failures.extend(self.upstream.repeated_posts().iter().map(|id| format!("{id}: the API got this POST twice")));
        failures.sort();
        assert!(failures.is_empty(), "\n{}", failures.join("\n"));
    }
}

async fn start_cluster() -> Cluster {
    let tokens = json!([
        { "name": "admin", "secret": TOKEN, "role": "admin" },
        { "name": "proxies", "secret": PROXY_TOKEN, "rights": ["limits"] },
    ]);
    let builder = Cluster::builder().data_shards(1).with_gates().set("http.trusted_proxies", vec!["127.0.0.1"]);
    builder.set("auth.tokens", toml::Value::try_from(tokens).unwrap()).set("http.drain_ms", 60_000).start().await
}

/// Returns the gate that the recipes use. `field` and `value` configure how it identifies callers.
fn gate_with(field: &str, value: Value) -> Value {
    let limit = |policy: &str, key: &str| json!({ "policy": policy, "key": key });
    json!({ "upstream": format!("http://{}", upstream::ADDRESS), field: value, "cors_origins": [ORIGIN], "routes": [
        { "path": "/login", "methods": ["POST"], "anonymous": true, "limits": [limit("once", "{client}")] },
        { "path": "/once", "anonymous": true, "limits": [limit("once", "{header.x-api-key|hash}"), limit("plenty", "{client}")] },
        { "path": "/orders", "methods": ["PUT"], "limits": [limit("plenty", "{account}")] },
        { "path": "/own-cors", "anonymous": true, "limits": [limit("plenty", "{client}")] },
        { "path": "/files/**", "anonymous": true, "limits": [limit("plenty", "{client}")], "timeout_ms": 3_600_000 },
    ]})
}

async fn put_gates(admin: &ApiClient) {
    admin.put_policy("once", fixed(1)).await.expect_status(201);
    // This policy never refuses, not even while the nodes elect a leader.
    admin.put_policy("plenty", json!({ "rate": "1000000/s", "on_unavailable": "allow" })).await.expect_status(201);
    let upstream = format!("http://{}", upstream::ADDRESS);
    let routes = json!([{ "path": "/payments", "idempotency": { "on_lease_expiry": "hold" } }]);
    let keys = json!({ "upstream": upstream, "hosts": ["keys.example"], "account": "{header.api_key|hash}", "routes": routes });
    for (name, gate) in [("api", gate_with("account", json!("{header.x-user}"))), ("keys", keys)] {
        admin.try_json("PUT", &format!("/v1/gates/{name}"), &gate).await.unwrap().expect_status(201);
    }
}

#[tokio::test]
async fn every_proxy_recipe_resists_forged_headers_and_bad_paths() {
    require!("nginx");
    if rerun_in_namespace() {
        return;
    }
    let cluster = start_cluster().await;
    let site = ProxyFixture::start(&cluster).await;
    join_all(site.proxies.iter().map(|proxy| cases::run(&site, proxy))).await;
    if have(&["chromium"]) {
        cases::run_in_browser(&site).await;
    }
    site.use_identify().await;
    site.for_all("identify", async |proxy| cases::the_upstream_learns_the_account(&site, proxy).await).await;
    site.assert_no_failures();
}

#[tokio::test]
async fn every_proxy_recipe_survives_killed_stopped_and_frozen_nodes() {
    require!("nginx");
    if rerun_in_namespace() {
        return;
    }
    let mut cluster = start_cluster().await;
    let site = ProxyFixture::start(&cluster).await;
    let mut long_calls = Vec::new();
    for proxy in &site.proxies {
        let opened = LongCalls::open(&site, proxy).await;
        long_calls.extend(site.record(proxy, "opening long calls", opened).map(|calls| (proxy, calls)));
    }
    site.use_identify().await;
    outages::a_node_dies(&site, &mut cluster).await;
    outages::a_node_stops(&site, &mut cluster).await;
    // A node that resumes processes old requests, which would confuse the count by which requests are placed on it. So
    // this comes last.
    outages::a_node_freezes(&site, &mut cluster).await;
    join_all(long_calls.into_iter().map(|(proxy, calls)| calls.finish(&site, proxy))).await;
    outages::all_nodes_die(&site, &mut cluster).await;
    site.assert_no_failures();
}
