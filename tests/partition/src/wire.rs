//! Turns the calls of a history into HTTP requests, and HTTP responses into outcomes. Only the API's contract decides
//! the class of an outcome. Any response that it does not allow is [`CallOutcome::Unexpected`].

pub mod batches;
pub mod events;
mod meters;

use std::{
    net::IpAddr,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use futures::future::BoxFuture;
use onceward_checkers::history::{
    Algorithm, CallOutcome, ClientCall, Item, ItemResult, Message, Mode, ORDERED, Override, PolicyLimit, Reply,
    parse_rate,
};
use onceward_tests::{
    client::{ApiClient, ApiResponse, NoResponse},
    config::TOKEN,
};
use serde_json::{Value, json};

use self::batches::{Batch, BatchResponse};
pub use self::meters::parse_notification;
use crate::{
    message::{EVENT_TYPE, digest, payload},
    recorder::Recorder,
    workload::polling,
};

/// The client's timeout. It is longer than the product's own deadline of 2 s, so a node that is silent for this long is
/// frozen or cut off.
const WAIT_MAX: Duration = Duration::from_secs(3);

/// The short deadline that some calls get. It is enough for a write on a healthy cluster, and too short on a slow one.
const SHORT_DEADLINE_MS: &str = "20";
const SHORT_DEADLINE_EVERY: u64 = 12;

/// The URLs that webhook endpoints point to.
#[derive(Debug, Clone)]
pub struct ReceiverUrls {
    /// The base URLs of receivers, like `http://127.0.0.1:4000`.
    pub receivers: Vec<String>,
    /// The URL of the operational endpoint that is notified of thresholds.
    pub thresholds: String,
}

impl ReceiverUrls {
    /// The receiver of an endpoint, chosen by the endpoint's name.
    pub fn receiver(&self, endpoint: &str) -> usize {
        endpoint.bytes().map(usize::from).sum::<usize>() % self.receivers.len()
    }

    fn url(&self, app: &str, endpoint: &str) -> String {
        format!("{}/{app}/{endpoint}", self.receivers[self.receiver(endpoint)])
    }
}

/// A connection to one node.
pub trait NodeAccess: Send + Sync {
    /// Makes the call, and returns its outcome.
    fn perform<'c>(&'c self, targets: &'c ReceiverUrls, call: &'c ClientCall) -> BoxFuture<'c, CallOutcome>;

    /// Sends a batch. If no answer begins, the error is the outcome of all its calls.
    fn send_batch<'c>(
        &'c self,
        batch: Batch,
        recorder: &'c Recorder,
    ) -> BoxFuture<'c, Result<BatchResponse, CallOutcome>>;
}

/// Calls a node over HTTP.
pub struct HttpAccess {
    api: ApiClient,
    /// The client for the node's gates.
    gate: ApiClient,
    batches: reqwest::Client,
    /// The access token, if the node wants one.
    token: Option<&'static str>,
    /// One call in this many gets a short deadline, so that some deadlines pass before a write is handed to the log,
    /// and some after it.
    short_deadline_every: u64,
    calls: AtomicU64,
}

impl HttpAccess {
    pub fn with_short_deadlines(api: ApiClient, gate: ApiClient, host: IpAddr) -> HttpAccess {
        HttpAccess { short_deadline_every: SHORT_DEADLINE_EVERY, ..HttpAccess::new(api, gate, host) }
    }

    /// Batches are sent from the address `host`.
    pub fn new(api: ApiClient, gate: ApiClient, host: IpAddr) -> HttpAccess {
        let batches = reqwest::Client::builder().no_proxy().local_address(host).timeout(WAIT_MAX).build();
        let batches = batches.expect("a client without TLS needs nothing from the system");
        let token = (!host.is_loopback()).then_some(TOKEN);
        HttpAccess { api, gate, batches, token, short_deadline_every: u64::MAX, calls: AtomicU64::new(0) }
    }

    async fn send(&self, targets: &ReceiverUrls, call: &ClientCall) -> Result<ApiResponse, NoResponse> {
        if let ClientCall::Receive { event_id, copy, forged } = call {
            return events::send(&self.gate, event_id, *copy, *forged).await;
        }
        let (method, path, body) = request(targets, call);
        let body = body.map(|body| body.to_string().into_bytes()).unwrap_or_default();
        let mut headers = vec![("content-type", "application/json")];
        // An operational endpoint is copied to the shards until the deadline, and the answer doesn't say if all have
        // it.
        if self.next_has_short_deadline() && *call != ClientCall::WatchThresholds {
            headers.push(("onceward-timeout-ms", SHORT_DEADLINE_MS));
        }
        let mut api = &self.api;
        if let ClientCall::Pay { key } = call {
            api = &self.gate;
            headers.extend([("x-api-key", "a customer"), ("idempotency-key", key.as_str())]);
        }
        api.send(method, &path, &headers, body).await
    }

    /// Counts a call, and returns whether it gets the short deadline.
    fn next_has_short_deadline(&self) -> bool {
        (self.calls.fetch_add(1, Ordering::Relaxed) + 1).is_multiple_of(self.short_deadline_every)
    }
}

impl NodeAccess for HttpAccess {
    fn perform<'c>(&'c self, targets: &'c ReceiverUrls, call: &'c ClientCall) -> BoxFuture<'c, CallOutcome> {
        Box::pin(async move {
            match tokio::time::timeout(WAIT_MAX, self.send(targets, call)).await {
                Ok(Ok(answer)) => {
                    let decided =
                        matches!(call, ClientCall::Receive { .. }).then(|| events::gate_outcome(&answer)).flatten();
                    decided.unwrap_or_else(|| outcome(call, answer.status, &answer.body))
                }
                Ok(Err(NoResponse::NotSent(_))) => CallOutcome::Refused,
                Ok(Err(NoResponse::Lost(_))) | Err(_) => CallOutcome::Unknown,
            }
        })
    }

    fn send_batch<'c>(
        &'c self,
        batch: Batch,
        recorder: &'c Recorder,
    ) -> BoxFuture<'c, Result<BatchResponse, CallOutcome>> {
        Box::pin(async move {
            let url = format!("{}{}", self.api.url, batch.path);
            let mut request = self.batches.post(url).header("content-type", "application/json").body(batch.body);
            if let Some(token) = self.token {
                request = request.bearer_auth(token);
            }
            if self.next_has_short_deadline() {
                request = request.header("onceward-timeout-ms", SHORT_DEADLINE_MS);
            }
            match request.send().await {
                Ok(response) => Ok(BatchResponse::read(response, recorder).await),
                Err(error) if error.is_connect() => Err(CallOutcome::Refused),
                Err(_) => Err(CallOutcome::Unknown),
            }
        })
    }
}

/// The call as HTTP: method, path and JSON.
pub fn request(targets: &ReceiverUrls, call: &ClientCall) -> (&'static str, String, Option<Value>) {
    let post = |path: &str, body: Value| ("POST", path.to_owned(), Some(body));
    match call {
        ClientCall::Check { items, mode, request_id } => {
            post("/v1/limits/check", check(items, *mode, request_id.as_deref()))
        }
        ClientCall::Refund { policy, key, cost, request_id } => {
            post("/v1/limits/refund", json!({ "policy": policy, "key": key, "cost": cost, "request_id": request_id }))
        }
        ClientCall::Reset { policy, key } => ("DELETE", format!("/v1/limits/{policy}/{key}"), None),
        ClientCall::Ban { policy, key, ban_ms } => {
            ("PUT", format!("/v1/limits/{policy}/{key}/ban"), Some(json!({ "ban_ms": ban_ms })))
        }
        // The workloads remove plans and reuse names on purpose.
        ClientCall::PutPolicy { policy, terms } => {
            ("PUT", format!("/v1/policies/{policy}?force=true"), Some(policy_body(terms)))
        }
        ClientCall::GetPolicy { policy } => ("GET", format!("/v1/policies/{policy}"), None),
        ClientCall::DeletePolicy { policy } => ("DELETE", format!("/v1/policies/{policy}"), None),
        ClientCall::PutMeter { policy, meter } => {
            ("PUT", format!("/v1/policies/{policy}?force=true"), Some(meters::policy(meter)))
        }
        ClientCall::WatchThresholds => {
            let body = json!({ "url": targets.thresholds, "uid": "thresholds", "filterTypes": ["limit.threshold.reached", "limit.period.closed"] });
            ("PUT", "/api/v1/operational-webhook/endpoint/thresholds".to_owned(), Some(body))
        }
        ClientCall::Assign { policy, key, plan } => {
            ("PUT", format!("/v1/limits/{policy}/{key}"), Some(json!({ "plan": plan })))
        }
        ClientCall::Spend { items, request_id, lease_ms } => {
            post("/v1/limits/check", meters::check(items, request_id.as_deref(), *lease_ms))
        }
        ClientCall::ExtendLeases { items, request_id, lease_ms } => {
            post("/v1/limits/extend", meters::leases(items, request_id, Some(*lease_ms)))
        }
        ClientCall::Settle { items, request_id } => post("/v1/limits/settle", meters::leases(items, request_id, None)),
        ClientCall::GetUsage { policy, key } => ("GET", format!("/v1/limits/{policy}/{key}"), None),
        ClientCall::GetPeriods { policy, key } => ("GET", format!("/v1/limits/{policy}/{key}/periods"), None),
        ClientCall::AddCredits { policy, key, id, amount } => {
            post(&format!("/v1/limits/{policy}/{key}/credits"), json!({ "id": id, "amount": amount }))
        }
        ClientCall::Begin { account, key, fingerprint, attempt_id, lease_ms, ttl_ms, hold } => post(
            "/v1/idempotency/begin",
            json!({
                "account": account, "key": key, "fingerprint": fingerprint, "attempt_id": attempt_id,
                "lease_ms": lease_ms, "ttl_ms": ttl_ms, "on_lease_expiry": if *hold { "hold" } else { "takeover" },
            }),
        ),
        ClientCall::Complete { account, key, token, body, messages } => {
            let response = json!({ "status": 201, "headers": {}, "body": body });
            let messages: Vec<Value> = messages.iter().map(message_in).collect();
            let call = json!({
                "account": account, "key": key, "token": token, "response": response, "messages": messages,
            });
            post("/v1/idempotency/complete", call)
        }
        ClientCall::Abandon { account, key, token } => {
            post("/v1/idempotency/abandon", json!({ "account": account, "key": key, "token": token }))
        }
        ClientCall::Extend { account, key, token, lease_ms } => post(
            "/v1/idempotency/extend",
            json!({ "account": account, "key": key, "token": token, "lease_ms": lease_ms }),
        ),
        ClientCall::DeleteRecord { account, key } => ("DELETE", format!("/v1/idempotency/{account}/{key}"), None),
        ClientCall::GetRecord { account, key } => ("GET", format!("/v1/idempotency/{account}/{key}"), None),
        ClientCall::Pay { key } => post(&format!("/{key}"), json!({})),
        ClientCall::Receive { .. } => unreachable!("an event is no call of the API"),
        ClientCall::CreateApp { app } => post("/api/v1/app?get_if_exists=true", json!({ "name": app, "uid": app })),
        ClientCall::PutEndpoint { app, endpoint, description, disabled } => {
            let is_polled = endpoint.starts_with(polling::ENDPOINT);
            let url = (!is_polled).then(|| targets.url(app, endpoint));
            let ordering = if endpoint.starts_with(ORDERED) { "fifo" } else { "best_effort" };
            let body = json!({
                "url": url, "uid": endpoint, "description": description, "disabled": disabled, "ordering": ordering,
                "polling": is_polled,
            });
            ("PUT", format!("/api/v1/app/{app}/endpoint/{endpoint}"), Some(body))
        }
        ClientCall::GetEndpoint { app, endpoint } => ("GET", format!("/api/v1/app/{app}/endpoint/{endpoint}"), None),
        ClientCall::DeleteEndpoint { app, endpoint } => {
            ("DELETE", format!("/api/v1/app/{app}/endpoint/{endpoint}"), None)
        }
        ClientCall::Recover { app, endpoint } => {
            // Everything that failed, or came while the endpoint was disabled.
            let failed = json!({ "since": "1970-01-01T00:00:00Z", "status": 2 });
            post(&format!("/api/v1/app/{app}/endpoint/{endpoint}/bulk-replay"), failed)
        }
        ClientCall::Resend { app, endpoint, event_id } => {
            ("POST", format!("/api/v1/app/{app}/msg/{event_id}/endpoint/{endpoint}/resend"), None)
        }
        ClientCall::GetBlocker { app, endpoint, iterator } => {
            let page = iterator.as_ref().map(|iterator| format!("&iterator={iterator}")).unwrap_or_default();
            ("GET", format!("/api/v1/app/{app}/endpoint/{endpoint}/msg?status=2&with_content=false{page}"), None)
        }
        ClientCall::Publish { app, message } => post(&format!("/api/v1/app/{app}/msg"), message_in(message)),
        ClientCall::GetMessage { app, event_id } => ("GET", format!("/api/v1/app/{app}/msg/{event_id}"), None),
        ClientCall::GetDelivery { app, event_id, .. } => {
            ("GET", format!("/api/v1/app/{app}/msg/{event_id}/endpoint?limit=250"), None)
        }
        ClientCall::GetAttempts { app, endpoint, event_id } => {
            let which = format!("endpoint_id={endpoint}&with_content=false&limit=250");
            ("GET", format!("/api/v1/app/{app}/attempt/msg/{event_id}?{which}"), None)
        }
    }
}

fn check(items: &[Item], mode: Mode, request_id: Option<&str>) -> Value {
    let item = |item: &Item| match item.rate() {
        Some(rate) => json!({ "rate": rate, "key": item.key, "cost": item.cost }),
        None => json!({ "policy": item.policy, "key": item.key, "cost": item.cost }),
    };
    let checks: Vec<Value> = items.iter().map(item).collect();
    let mode = match mode {
        Mode::Enforce => "enforce",
        Mode::Peek => "peek",
        Mode::Shadow => "shadow",
    };
    let mut body = json!({ "checks": checks, "mode": mode });
    if let Some(request_id) = request_id {
        body["request_id"] = request_id.into();
    }
    body
}

fn policy_body(terms: &PolicyLimit) -> Value {
    let rate = |amount: u64, window_us: u64| format!("{amount}/{}ms", window_us / 1_000);
    let mut body = json!({
        "rate": rate(terms.amount, terms.window_us), "on_unavailable": terms.on_unavailable,
        "escrow": if terms.escrow { "auto" } else { "off" },
    });
    match terms.algorithm {
        Algorithm::TokenBucket => {
            body["algorithm"] = "token_bucket".into();
            body["burst"] = terms.burst.into();
        }
        Algorithm::SlidingWindow => body["algorithm"] = "sliding_window".into(),
    }
    if let Some(ban_ms) = terms.ban_ms {
        body["ban_ms"] = ban_ms.into();
    }
    for (key, own) in &terms.overrides {
        body["overrides"][key] = json!({ "rate": rate(own.amount, own.window_us), "burst": own.burst });
    }
    body
}

fn message_in(message: &Message) -> Value {
    let payload: Value = serde_json::from_str(&payload(message)).expect("it is JSON");
    json!({ "eventType": EVENT_TYPE, "eventId": message.event_id, "payload": payload })
}

/// The outcome that an answer to the call means.
pub fn outcome(call: &ClientCall, status: u16, body: &str) -> CallOutcome {
    match status {
        503 => return CallOutcome::Refused,
        504 => return CallOutcome::Unknown,
        _ => {}
    }
    let parsed = serde_json::from_str(body).unwrap_or(Value::Null);
    match reply(call, status, &parsed) {
        Some(reply) => CallOutcome::Answered { reply },
        None => CallOutcome::Unexpected { status, body: body.to_owned() },
    }
}

/// The reply, if the contract allows this answer to the call.
fn reply(call: &ClientCall, status: u16, body: &Value) -> Option<Reply> {
    match call {
        ClientCall::Check { .. }
        | ClientCall::Refund { .. }
        | ClientCall::Reset { .. }
        | ClientCall::Ban { .. }
        | ClientCall::PutPolicy { .. }
        | ClientCall::GetPolicy { .. }
        | ClientCall::DeletePolicy { .. } => limits_reply(call, status, body),
        ClientCall::PutMeter { .. }
        | ClientCall::WatchThresholds
        | ClientCall::Assign { .. }
        | ClientCall::Spend { .. }
        | ClientCall::ExtendLeases { .. }
        | ClientCall::Settle { .. }
        | ClientCall::GetPeriods { .. }
        | ClientCall::AddCredits { .. }
        | ClientCall::GetUsage { .. } => meters::reply(call, status, body),
        ClientCall::Begin { .. }
        | ClientCall::Complete { .. }
        | ClientCall::Abandon { .. }
        | ClientCall::Extend { .. }
        | ClientCall::DeleteRecord { .. }
        | ClientCall::GetRecord { .. }
        | ClientCall::Pay { .. } => idempotency_reply(call, status, body),
        _ => webhooks_reply(call, status, body),
    }
}

fn limits_reply(call: &ClientCall, status: u16, body: &Value) -> Option<Reply> {
    match (call, status) {
        (ClientCall::Check { .. }, 200 | 429) => checked(body),
        (ClientCall::Check { .. } | ClientCall::Refund { .. }, 422) => Some(Reply::Mismatch),
        (ClientCall::Refund { .. }, 200) => Some(Reply::Refunded),
        (ClientCall::Reset { .. }, 204) => Some(Reply::Reset),
        (ClientCall::Ban { .. }, 200) => Some(Reply::Banned),
        (ClientCall::PutPolicy { .. }, 200..=202) | (ClientCall::GetPolicy { .. }, 200) => {
            let revision = body["revision"].as_u64()?;
            Some(Reply::Policy { terms: parse_limit(body)?, revision, pending: status == 202 })
        }
        (ClientCall::DeletePolicy { .. }, 202 | 204) => Some(Reply::Deleted),
        (_, 404) if !matches!(call, ClientCall::PutPolicy { .. }) => Some(Reply::NotFound),
        _ => None,
    }
}

fn checked(body: &Value) -> Option<Reply> {
    let result = |result: &Value| {
        Some(ItemResult {
            allowed: result["allowed"].as_bool()?,
            limit: result["limit"].as_u64()?,
            remaining: result["remaining"].as_u64()?,
            retry_after_ms: result["retry_after_ms"].as_u64(),
            degraded: !result["degraded"].is_null(),
            banned: result["reason"] == "banned",
        })
    };
    let results = body["results"].as_array()?.iter().map(result).collect::<Option<Vec<_>>>()?;
    Some(Reply::Checked { allowed: body["allowed"].as_bool()?, results })
}

fn parse_limit(body: &Value) -> Option<PolicyLimit> {
    let (amount, window_us) = rate(body)?;
    let algorithm = match body["algorithm"].as_str()? {
        "token_bucket" => Algorithm::TokenBucket,
        "sliding_window" => Algorithm::SlidingWindow,
        _ => return None,
    };
    let burst = match algorithm {
        Algorithm::TokenBucket => body["burst"].as_u64()?,
        Algorithm::SlidingWindow => amount,
    };
    let on_unavailable = body["on_unavailable"].as_str()?.to_owned();
    let escrow = body["escrow"] == "auto";
    let own = |(key, body): (&String, &Value)| {
        let (amount, window_us) = rate(body)?;
        Some((key.clone(), Override { amount, window_us, burst: body["burst"].as_u64()? }))
    };
    let overrides = body["overrides"].as_object().into_iter().flatten().map(own).collect::<Option<_>>()?;
    let ban_ms = body["ban_ms"].as_u64().filter(|ms| *ms > 0);
    Some(PolicyLimit { algorithm, amount, window_us, burst, on_unavailable, escrow, overrides, ban_ms })
}

/// Reads the amount and the window of a policy or an override.
fn rate(body: &Value) -> Option<(u64, u64)> {
    parse_rate(body["rate"].as_str()?)
}

fn idempotency_reply(call: &ClientCall, status: u16, body: &Value) -> Option<Reply> {
    let code = body["code"].as_str().unwrap_or_default();
    match (call, status) {
        (ClientCall::Begin { .. }, 201) => Some(Reply::Started { token: body["token"].as_u64()? }),
        (ClientCall::Begin { .. }, 200) => {
            let status = u16::try_from(body["response"]["status"].as_u64()?).ok()?;
            Some(Reply::Replayed { status, body: body["response"]["body"].as_str()?.to_owned() })
        }
        (ClientCall::Begin { .. }, 422) => Some(Reply::FingerprintMismatch),
        (ClientCall::Pay { .. }, 200) => Some(Reply::Paid { calls: body.as_u64()? }),
        (ClientCall::Begin { .. } | ClientCall::Pay { .. }, 409) => match code {
            "in_progress" => Some(Reply::InProgress),
            "indeterminate" => Some(Reply::Indeterminate),
            _ => None,
        },
        (ClientCall::Complete { .. }, 200) => {
            let ids = body["messages"].as_array()?.iter().map(|message| Some(message["id"].as_str()?.to_owned()));
            Some(Reply::Completed { messages: ids.collect::<Option<Vec<_>>>()? })
        }
        (ClientCall::Complete { messages, .. }, 404) if !messages.is_empty() => {
            Some(Reply::MessageRefused { code: code.to_owned() })
        }
        (ClientCall::Complete { .. } | ClientCall::Abandon { .. } | ClientCall::Extend { .. }, 409) => {
            match (call, code) {
                (_, "fenced") => Some(Reply::Fenced),
                (_, "already_completed") => Some(Reply::AlreadyCompleted),
                (ClientCall::Complete { .. }, "conflict") => Some(Reply::MessageRefused { code: code.to_owned() }),
                _ => None,
            }
        }
        (ClientCall::Abandon { .. }, 200) => Some(Reply::Abandoned),
        (ClientCall::Extend { .. }, 200) => Some(Reply::Extended),
        (ClientCall::GetRecord { .. }, 200) => {
            let body_text = body["response"]["body"].as_str().map(str::to_owned);
            Some(Reply::Record { state: body["state"].as_str()?.to_owned(), body: body_text })
        }
        (ClientCall::DeleteRecord { .. }, 204) => Some(Reply::Deleted),
        (ClientCall::GetRecord { .. } | ClientCall::DeleteRecord { .. }, 404) => Some(Reply::NotFound),
        _ => None,
    }
}

fn webhooks_reply(call: &ClientCall, status: u16, body: &Value) -> Option<Reply> {
    match (call, status) {
        (ClientCall::CreateApp { .. }, 200 | 201) => Some(Reply::AppCreated),
        (ClientCall::PutEndpoint { .. }, 200 | 201) | (ClientCall::GetEndpoint { .. }, 200) => Some(Reply::Endpoint {
            description: body["description"].as_str()?.to_owned(),
            disabled: body["disabled"].as_bool()?,
        }),
        (ClientCall::DeleteEndpoint { .. }, 204) => Some(Reply::Deleted),
        (ClientCall::Recover { .. }, 202) => Some(Reply::Recovering),
        (ClientCall::Resend { .. }, 202) => Some(Reply::Resending),
        (ClientCall::GetBlocker { .. }, 200) => {
            let event_id = match body["data"].as_array()?.iter().find(|failed| failed["blocking"] == true) {
                Some(blocker) => Some(blocker["eventId"].as_str()?.to_owned()),
                None => None,
            };
            let is_last = event_id.is_some() || body["done"].as_bool()?;
            let next = if is_last { None } else { Some(body["iterator"].as_str()?.to_owned()) };
            Some(Reply::Blocker { event_id, next })
        }
        (ClientCall::Publish { .. }, 202) => Some(Reply::Message { id: body["id"].as_str()?.to_owned(), digest: None }),
        (ClientCall::Publish { .. }, 409) => Some(Reply::Conflict),
        (ClientCall::GetMessage { .. }, 200) => {
            let payload = digest(body.get("payload")?.to_string().as_bytes());
            Some(Reply::Message { id: body["id"].as_str()?.to_owned(), digest: Some(payload) })
        }
        (ClientCall::GetDelivery { endpoint, .. }, 200) => {
            let of_endpoint = body["data"].as_array()?.iter().find(|found| found["uid"] == endpoint.as_str());
            match of_endpoint {
                Some(found) => Some(Reply::DeliveryStatus { status: u8::try_from(found["status"].as_u64()?).ok()? }),
                None => Some(Reply::NotFound),
            }
        }
        (ClientCall::GetAttempts { .. }, 200) => Some(Reply::Attempts { count: body["data"].as_array()?.len() as u64 }),
        (ClientCall::CreateApp { .. }, _) => None,
        (_, 404) => Some(Reply::NotFound),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn complete() -> ClientCall {
        let messages = vec![crate::message::message("shop", "e")];
        ClientCall::Complete { account: "shop".into(), key: "k".into(), token: 7, body: "b".into(), messages }
    }

    #[test]
    fn responses_map_to_outcomes_as_the_api_contract_says() {
        let answered = |reply| CallOutcome::Answered { reply };
        let unexpected = |status, body: &str| CallOutcome::Unexpected { status, body: body.into() };
        let policy = ClientCall::GetPolicy { policy: "p".into() };
        let stored = r#"{"revision":3,"algorithm":"token_bucket","rate":"5/15min","burst":9,"on_unavailable":"deny","escrow":"auto",
            "overrides":{"k":{"rate":"2/s","burst":7}}}"#;
        let mut terms = PolicyLimit::bucket(5, 900_000_000, 9).with_escrow();
        terms.overrides.insert("k".into(), Override { amount: 2, window_us: 1_000_000, burst: 7 });
        for (call, status, body, expected) in [
            (&policy, 200, stored, answered(Reply::Policy { terms, revision: 3, pending: false })),
            (&policy, 404, "{}", answered(Reply::NotFound)),
            (&policy, 503, "", CallOutcome::Refused),
            (&policy, 504, "", CallOutcome::Unknown),
            (&policy, 200, "{}", unexpected(200, "{}")),
            (&policy, 500, "", unexpected(500, "")),
            (&complete(), 409, r#"{"code":"fenced"}"#, answered(Reply::Fenced)),
            (&complete(), 404, r#"{"code":"not_found"}"#, answered(Reply::MessageRefused { code: "not_found".into() })),
            (&complete(), 409, r#"{"code":"in_progress"}"#, unexpected(409, r#"{"code":"in_progress"}"#)),
        ] {
            assert_eq!(outcome(call, status, body), expected, "{call:?} answered {status} {body}");
        }
    }

    #[test]
    fn paging_for_a_blocking_message_stops_when_found_or_at_the_last_page() {
        let call = ClientCall::GetBlocker { app: "shop".into(), endpoint: ORDERED.into(), iterator: None };
        for (blocking, done, event_id, next) in
            [(true, false, Some("e"), None), (false, false, None, Some("msg_1")), (false, true, None, None)]
        {
            let page = json!({ "data": [{ "eventId": "e", "blocking": blocking }], "iterator": "msg_1", "done": done });
            let reply = Reply::Blocker { event_id: event_id.map(str::to_owned), next: next.map(str::to_owned) };
            assert_eq!(outcome(&call, 200, &page.to_string()), CallOutcome::Answered { reply });
        }
    }

    #[test]
    fn a_message_that_is_read_has_the_digest_that_it_was_published_with() {
        let targets = ReceiverUrls { receivers: vec!["http://127.0.0.1:1".into()], thresholds: String::new() };
        let (_, _, body) = request(&targets, &complete());
        let body = body.unwrap();
        let published = &body["messages"][0];
        let read = json!({ "id": "msg_1", "payload": published["payload"] }).to_string();
        let call = ClientCall::GetMessage { app: "shop".into(), event_id: "e".into() };
        let ClientCall::Complete { messages, .. } = complete() else { unreachable!("it is one") };
        let expected = Reply::Message { id: "msg_1".into(), digest: Some(messages[0].digest.clone()) };
        assert_eq!(outcome(&call, 200, &read), CallOutcome::Answered { reply: expected });
    }
}
