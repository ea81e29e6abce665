//! Sends the requests of a rule, and compares their results with the table.

use std::{convert::Infallible, time::Duration};

use axum::body::Bytes;
use base64::{Engine, engine::general_purpose::STANDARD};
use futures::stream;
use http_body_util::StreamBody;
use hyper::body::Frame;
use onceward_tests::{client::ApiClient, cluster::Cluster};
use reqwest::{Body, RequestBuilder};
use serde_json::{Map, Value, json};
use tokio::time::{Instant, sleep};

use super::{servers, table::Step};
use crate::clients::apps::{App, AppResponse};

/// How long a refund or a settlement may follow its response.
const SETTLED_MAX: Duration = Duration::from_secs(20);

macro_rules! ensure {
    ($condition:expr, $($message:tt)+) => {
        if !$condition {
            return Err(format!($($message)+));
        }
    };
}

/// One rule's caller of one application. It has a user name and addresses of its own.
pub struct Caller<'a> {
    app: &'a App,
    node: ApiClient,
    port: u16,
    setup: &'a str,
    user: String,
    numbers: [u8; 2],
    /// The last response of the handler, which a replay must equal.
    handled: Option<AppResponse>,
}

impl<'a> Caller<'a> {
    pub fn new(app: &'a App, cluster: &Cluster, setup: &'a str, numbers: [u8; 2]) -> Caller<'a> {
        let gate_port = || cluster.gates()[0].url.rsplit(':').next().unwrap().parse().unwrap();
        let port = if app.name == "gate" { gate_port() } else { app.port };
        let user = format!("{}-{}", app.name, numbers[1]);
        Caller { app, node: cluster.api(1), port, setup, user, numbers, handled: None }
    }

    /// Takes the steps up to the first that goes wrong.
    pub async fn take_all(&mut self, steps: &[Map<String, Value>]) -> Result<(), String> {
        let [app, rule] = self.numbers;
        let placeholders = [
            ("{user}", self.user.clone()),
            ("{ipv4}", format!("198.18.{app}.{rule}")),
            ("{ipv6}", format!("2001:db8:{:x}", u16::from_be_bytes(self.numbers))),
        ];
        for (number, written) in (1..).zip(steps) {
            let step = Step::new(written, &servers::labels(self.app.name), &placeholders);
            for _ in 0..step.times.unwrap_or(1) {
                self.take(&step).await.map_err(|fault| format!("step {number}: {fault:.400}"))?;
            }
        }
        Ok(())
    }

    async fn take(&mut self, step: &Step) -> Result<(), String> {
        let runs_before = self.app.bank.charges(&self.user);
        let response = self.request(step).send().await.map_err(|error| format!("{error:?}"))?;
        let (status, headers) = (response.status().as_u16(), response.headers().clone());
        let body = response.bytes().await.map_err(|error| format!("{error:?}"))?.into();
        let response = AppResponse { status, headers, body };
        let runs = self.app.bank.charges(&self.user) - runs_before;
        let got = format!("{status} after {runs} runs, {:.200}", String::from_utf8_lossy(&response.body));

        let is_replay = response.headers.contains_key("idempotent-replayed");
        let is_expected = match &step.gets {
            Value::Number(expected) => {
                let is_whole = step.handler.get("size").is_none_or(|size| size == response.body.len());
                runs == 1 && expected.as_u64() == Some(status.into()) && !is_replay && is_whole
            }
            replay if replay == "replay" => {
                let is_equal = |first: &AppResponse| (first.status, &first.body) == (status, &response.body);
                runs == 0 && is_replay && self.handled.as_ref().is_some_and(is_equal)
            }
            refusal => runs == 0 && matches(refusal.as_str().unwrap(), &format!("{status} {}", response.code())),
        };
        ensure!(is_expected, "expected {}, got {got}", step.gets);
        check_content(step, &response)?;
        if runs == 1 {
            self.handled = Some(response);
        }
        self.check_cluster(step).await
    }

    fn request(&self, step: &Step) -> RequestBuilder {
        let method = step.method.as_deref().unwrap_or("POST").parse().unwrap();
        let has_body = !reqwest::Method::is_safe(&method);
        let target = format!("/{}/{}", self.setup, step.path.as_deref().unwrap_or("x"));
        let mut headers = Map::from_iter([
            ("host".into(), self.setup.into()),
            ("content-type".into(), "application/json".into()),
            ("x-user".into(), if step.user.is_null() { json!(self.user) } else { step.user.clone() }),
            ("x-order".into(), json!(self.user)),
            ("x-handler".into(), STANDARD.encode(script(&step.handler).to_string()).into()),
            ("idempotency-key".into(), step.key.clone()),
        ]);
        headers.extend(step.headers.clone());
        let mut request = self.app.request_to(self.port, method, &target);
        for (name, values) in &headers {
            let values = values.as_array().map_or(std::slice::from_ref(values), Vec::as_slice);
            for value in values.iter().filter_map(Value::as_str) {
                request = request.header(name, to_latin1(value));
            }
        }
        let body = Bytes::from(step.body.clone().unwrap_or_else(|| r#"{"amount": 42}"#.into()));
        match (has_body, step.chunked) {
            (false, _) => request,
            (true, false) => request.body(body),
            (true, true) => {
                request.body(Body::wrap(StreamBody::new(stream::iter([Ok::<_, Infallible>(Frame::data(body))]))))
            }
        }
    }

    async fn check_cluster(&self, step: &Step) -> Result<(), String> {
        if let Some(expected) = step.events {
            let messages = self.node.get(&format!("/api/v1/app/{}/msg", self.user)).await.json();
            let events = messages["data"].as_array().map_or(0, Vec::len);
            ensure!(events == expected, "expected {expected} events, got {events}");
        }
        for (key, &expected) in &step.invoiced {
            let path = format!("/v1/policies/visits/periods?period={}", jiff::Timestamp::now().strftime("%Y-%m"));
            let periods = self.node.get(&path).await.expect_status(200).body;
            ensure!(periods.contains(&format!("{key:?}")) == expected, "expected {expected} for {key} in {periods}");
        }
        let end = Instant::now() + SETTLED_MAX;
        for (policy, &expected) in &step.used {
            loop {
                let usage = self.node.get(&format!("/v1/limits/{policy}/{}", self.user)).await.json();
                let used = usage["limit"].as_u64().zip(usage["remaining"].as_u64()).map(|(all, left)| all - left);
                if used == Some(expected) && (policy == "slots" || usage["reserved"].as_u64().unwrap_or(0) == 0) {
                    break;
                }
                ensure!(Instant::now() < end, "expected {expected} used of {policy}, got {usage}");
                sleep(Duration::from_millis(50)).await;
            }
        }
        Ok(())
    }
}

/// Returns what the handler is to do, with the defaults.
fn script(handler: &Map<String, Value>) -> Value {
    let mut script = json!({ "status": 201, "headers": [] });
    script.as_object_mut().unwrap().extend(handler.clone());
    script
}

fn check_content(step: &Step, response: &AppResponse) -> Result<(), String> {
    for (name, expected) in &step.has {
        let values: Vec<_> = response.headers.get_all(name).iter().map(|value| from_latin1(value.as_bytes())).collect();
        let is_expected = match (expected, &values[..]) {
            (None, []) => true,
            (Some(expected), [value]) => matches(expected, value),
            _ => false,
        };
        ensure!(is_expected, "expected the header {name}: {expected:?}, got {values:?}");
    }
    let json = response.json();
    for (name, expected) in &step.json {
        let texts = expected.as_str().zip(json[name].as_str());
        let is_expected = texts.map_or(json[name] == *expected, |(expected, text)| matches(expected, text));
        ensure!(is_expected, "expected the field {name}: {expected}, got {json}");
    }
    if !response.code().is_empty() {
        let kind = response.header("content-type").unwrap_or_default();
        ensure!(kind == "application/problem+json", "expected a problem's media type, got {kind}");
    }
    if let Some(wait_ms) = json["retry_after_ms"].as_u64() {
        let (expected, header) = (wait_ms.div_ceil(1_000).max(1).to_string(), response.header("retry-after"));
        ensure!(header == Some(&expected), "expected Retry-After {expected}, got {header:?}");
    }
    Ok(())
}

/// Returns whether the text fits a pattern in which `…` stands for any text.
fn matches(pattern: &str, text: &str) -> bool {
    let Some((start, rest)) = pattern.split_once('…') else { return pattern == text };
    text.strip_prefix(start)
        .is_some_and(|text| (0..=text.len()).filter_map(|at| text.get(at..)).any(|end| matches(rest, end)))
}

/// In the table, each character of a header stands for one byte.
pub fn to_latin1(text: &str) -> Vec<u8> {
    text.chars().map(|char| u8::try_from(char).unwrap()).collect()
}

fn from_latin1(bytes: &[u8]) -> String {
    bytes.iter().copied().map(char::from).collect()
}
