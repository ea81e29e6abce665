//! The demo of `scripts/edge`: a gate adds limits, idempotency keys and webhooks to a small API, without any change to
//! that API.

use std::{
    path::PathBuf,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use anyhow::{Context, Result, bail, ensure};
use futures::future::join_all;
use reqwest::{
    Method,
    header::{HeaderMap, HeaderName, HeaderValue},
};
use serde_json::{Value, json};
use standardwebhooks::Webhook;

use crate::{cluster::DemoCluster, heading};

/// How long an outage or a delivery may take.
const WAIT_MAX: Duration = Duration::from_secs(20);

/// A client for the upstream API and its gates.
struct GateClient {
    http: reqwest::Client,
    api: String,
    gates: Vec<String>,
    /// The API key of a customer who is new in each run.
    customer: String,
}

struct GateResponse {
    status: u16,
    replayed: bool,
    retry_after: Option<String>,
    body: String,
}

impl GateClient {
    async fn post(&self, gate: usize, path: &str, key: Option<&str>, body: &str) -> Result<GateResponse> {
        let url = format!("{}{path}", self.gates[gate % self.gates.len()]);
        let mut request = self.http.post(url).header("x-api-key", &self.customer).body(body.to_owned());
        if let Some(key) = key {
            request = request.header("idempotency-key", key);
        }
        let response = request.send().await?;
        let header = |name| response.headers().get(name).and_then(|value| value.to_str().ok()).map(str::to_owned);
        Ok(GateResponse {
            status: response.status().as_u16(),
            replayed: header("idempotent-replayed").is_some(),
            retry_after: header("retry-after"),
            body: response.text().await?,
        })
    }

    /// Returns the requests that the upstream has received.
    async fn seen(&self) -> Result<Value> {
        Ok(self.http.get(format!("{}/seen", self.api)).send().await?.json().await?)
    }

    async fn count(&self, what: &str) -> Result<u64> {
        Ok(self.seen().await?["counts"][what].as_u64().unwrap_or(0))
    }
}

pub async fn run_story(urls: &[String], script: PathBuf, api: &str) -> Result<()> {
    let began = Instant::now();
    let mut cluster = DemoCluster::connect(urls, Some(script)).await?;
    let run = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis();
    let gates = cluster.urls().iter().map(|url| gate_url(url)).collect::<Result<Vec<_>>>()?;
    let http = reqwest::Client::builder().no_proxy().timeout(Duration::from_secs(10)).build()?;
    let shop = GateClient { http, api: api.to_owned(), gates, customer: format!("customer-{run:x}") };
    println!("The API is at {api}. Its gates are at {}.", shop.gates.join(", "));

    cluster.put_policy("edge-login", json!({ "rate": "5/h", "burst": 5, "escrow": "off" })).await?;
    let gate = json!({
        "upstream": api,
        "account": "{header.x-api-key|hash}",
        "routes": [
            {"path": "/health", "exempt": true},
            {"path": "/login", "limits": [{"policy": "edge-login", "key": "{header.x-api-key|hash}"}, {"policy": "edge-client", "key": "{client}"}]},
            {"path": "/payments", "idempotency": {"required": true, "events": ["payment.created"]}},
        ],
    });
    cluster.put_policy("edge-client", json!({ "rate": "1000/s" })).await?;
    let stored = cluster.call(Method::PUT, "/v1/gates/edge", gate).await?;
    ensure!(matches!(stored.status, 200 | 201), "the gate was not stored: {}", stored.body);

    show_limits(&shop).await?;
    let account = account(&cluster, &shop).await?;
    let secret = subscribe(&cluster, &shop, &account).await?;
    let paid = pay_once(&shop).await?;
    wait_for_event(&shop, &secret, &paid).await?;
    lose_a_node(&mut cluster, &shop, &paid).await?;
    println!("\nEverything was as promised, in {:.0} s.", began.elapsed().as_secs_f64());
    Ok(())
}

/// Returns the URL of a node's gate, whose port is 200 higher. See `cluster/local`.
fn gate_url(url: &str) -> Result<String> {
    let (host, port) = url.rsplit_once(':').context("a node without a port")?;
    Ok(format!("{host}:{}", port.parse::<u16>()? + 200))
}

async fn show_limits(shop: &GateClient) -> Result<()> {
    heading("Limits: five logins pass, and the others never reach the API");
    let before = shop.count("logins").await?;
    let responses = join_all((0..8).map(|n| shop.post(n, "/login", None, ""))).await;
    let responses = responses.into_iter().collect::<Result<Vec<GateResponse>>>()?;
    let (passed, refused): (Vec<&GateResponse>, Vec<&GateResponse>) =
        responses.iter().partition(|answer| answer.status == 200);
    let wait = refused.first().and_then(|answer| answer.retry_after.as_deref()).unwrap_or("no");
    println!(
        "  8 at once, through all gates: {} × 200, {} × 429 with Retry-After: {wait}",
        passed.len(),
        refused.len()
    );
    ensure!(passed.len() == 5 && refused.iter().all(|answer| answer.status == 429), "five should have passed");
    ensure!(shop.count("logins").await? - before == 5, "the API should have seen five logins");
    Ok(())
}

async fn pay_once(shop: &GateClient) -> Result<String> {
    heading("Payments: however often a request comes, it is made once");
    let before = shop.count("payments").await?;
    let first = shop.post(0, "/payments", Some("order-1"), "{\"order\": 1}").await?;
    let retry = shop.post(1, "/payments", Some("order-1"), "{\"order\": 1}").await?;
    println!("  order-1: {} {}", first.status, first.body);
    println!("  the same again, through another gate: {} {}, a replay: {}", retry.status, retry.body, retry.replayed);
    ensure!(first.status == 201 && retry.replayed && retry.body == first.body, "the retry should get the same answer");

    let together = join_all((0..8).map(|n| shop.post(n, "/payments", Some("order-2"), "{\"order\": 2}"))).await;
    let together = together.into_iter().collect::<Result<Vec<GateResponse>>>()?;
    println!("  order-2, eight times at once: {} × {} {}", together.len(), together[0].status, together[0].body);
    ensure!(
        together.iter().all(|answer| answer.status == 201 && answer.body == together[0].body),
        "one answer for all"
    );

    let hurried =
        tokio::time::timeout(Duration::from_millis(300), shop.post(0, "/payments", Some("order-3"), "{\"order\": 3}"));
    ensure!(hurried.await.is_err(), "the client should have hung up");
    let late = shop.post(1, "/payments", Some("order-3"), "{\"order\": 3}").await?;
    println!("  order-3: the client hangs up during the call, and its retry gets {} {}", late.status, late.body);
    ensure!(late.status == 201 && late.replayed, "the retry should get the answer of the first call");

    let changed = shop.post(2, "/payments", Some("order-1"), "{\"order\": 1000}").await?;
    println!("  order-1 with another body: {}", changed.status);
    ensure!(changed.status == 422, "a changed request must not get the answer of another one");
    let made = shop.count("payments").await? - before;
    println!("  the API made {made} payments");
    ensure!(made == 3, "three orders are three payments");
    Ok(first.body)
}

/// Returns the name of the customer's account, to which the events are published.
async fn account(cluster: &DemoCluster, shop: &GateClient) -> Result<String> {
    let request = json!({"method": "POST", "path": "/payments", "headers": {"x-api-key": shop.customer}});
    let explained = cluster.call(Method::POST, "/v1/gates/edge/explain", request).await?;
    Ok(explained.body["account"].as_str().with_context(|| format!("no account: {}", explained.body))?.to_owned())
}

async fn subscribe(cluster: &DemoCluster, shop: &GateClient, account: &str) -> Result<String> {
    let app = cluster.webhooks(Method::POST, "/app", json!({ "name": account, "uid": account })).await?;
    ensure!(app.status == 201, "no application: {}", app.body);
    let endpoint = json!({ "url": format!("{}/hook", shop.api) });
    let endpoint = cluster.webhooks(Method::POST, &format!("/app/{account}/endpoint"), endpoint).await?;
    let id = endpoint.body["id"].as_str().with_context(|| format!("no endpoint: {}", endpoint.body))?;
    let secret = cluster.webhooks(Method::GET, &format!("/app/{account}/endpoint/{id}/secret"), Value::Null).await?;
    Ok(secret.body["key"].as_str().context("no secret")?.to_owned())
}

async fn wait_for_event(shop: &GateClient, secret: &str, paid: &str) -> Result<()> {
    heading("Webhooks: the API announced each payment in its answer");
    let webhook = Webhook::new(secret)?;
    let began = Instant::now();
    while began.elapsed() < WAIT_MAX {
        let seen = shop.seen().await?;
        let hooks = seen["hooks"].as_array().context("no list")?;
        if let Some(hook) = hooks.iter().find(|hook| hook["body"] == paid) {
            let headers = hook["headers"].as_object().context("no headers")?.iter();
            let headers = headers.map(|(name, value)| {
                Ok((
                    HeaderName::from_bytes(name.as_bytes())?,
                    HeaderValue::from_str(value.as_str().unwrap_or_default())?,
                ))
            });
            let headers = headers.collect::<Result<HeaderMap>>()?;
            webhook.verify(paid.as_bytes(), &headers).context("the signature is wrong")?;
            println!("  payment.created arrived, and its signature is right: {paid}");
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    bail!("the event did not arrive")
}

async fn lose_a_node(cluster: &mut DemoCluster, shop: &GateClient, paid: &str) -> Result<()> {
    heading("Node 3 is killed with -9. A client that knows all three goes on");
    cluster.kill(3)?;
    // Start the rotation with the dead node.
    let (began, mut turn) = (Instant::now(), 1);
    for (key, body, expected) in [("order-1", "{\"order\": 1}", Some(paid)), ("order-4", "{\"order\": 4}", None)] {
        let answer = loop {
            ensure!(began.elapsed() < WAIT_MAX, "no gate answers");
            turn += 1;
            match shop.post(turn, "/payments", Some(key), body).await {
                Ok(answer) if answer.status != 503 && answer.retry_after.is_none() => break answer,
                _ => tokio::time::sleep(Duration::from_millis(100)).await,
            }
        };
        println!("  {key}: {} {}, a replay: {}", answer.status, answer.body, answer.replayed);
        ensure!(
            answer.status == 201 && expected.is_none_or(|paid| answer.body == paid),
            "the answer should be the same"
        );
    }
    cluster.restart_killed_node()
}
