//! An in-memory fake of a cluster, for testing services that use Onceward.

mod keys;
mod limits;
mod policies;
mod validation;

use std::{
    collections::{HashMap, HashSet},
    fmt,
    mem::take,
    net::Ipv4Addr,
    sync::{Arc, Mutex},
};

use axum::{
    Json, Router,
    body::Bytes,
    extract::{DefaultBodyLimit, Query, State},
    http::{HeaderMap, Method, StatusCode, Uri, header::CONTENT_TYPE},
    response::{IntoResponse, Response},
};
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};
use tokio::{net::TcpListener, task::AbortHandle};

use self::{keys::FakeKeys, limits::FakeLimits, policies::FakePolicies};
use crate::{calls::RAW_CONTENT_TYPE, lock};

/// A fake cluster that handles limits, idempotency keys and messages like a node, except that its buckets don't refill.
/// If it accepts a request that a real node would reject, it warns on standard error. It stops when it is dropped.
pub struct FakeCluster {
    /// The URL to pass to [`crate::Onceward::new`].
    pub url: String,
    state: Arc<Mutex<FakeState>>,
    serving: AbortHandle,
}

#[derive(Default)]
struct FakeState {
    policies: FakePolicies,
    apps: HashSet<String>,
    limits: FakeLimits,
    keys: FakeKeys,
    messages: Vec<(String, Value)>,
}

/// The status and JSON body of a response.
type FakeResponse = (u16, Value);

impl fmt::Debug for FakeCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FakeCluster").field("url", &self.url).finish_non_exhaustive()
    }
}

impl FakeCluster {
    pub async fn start() -> std::io::Result<FakeCluster> {
        let state = Arc::<Mutex<FakeState>>::default();
        let routes =
            Router::new().fallback(handle_request).layer(DefaultBodyLimit::disable()).with_state(state.clone());
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let url = format!("http://{}", listener.local_addr()?);
        let serving = tokio::spawn(async move { axum::serve(listener, routes).await }).abort_handle();
        Ok(FakeCluster { url, state, serving })
    }

    /// Gives each key of the policy this many tokens. A policy without a limit admits everything.
    pub fn limit(&self, policy: &str, tokens: u64) {
        lock(&self.state).policies.specs.entry(policy.to_owned()).or_default()["burst"] = tokens.into();
    }

    /// Fills all buckets, and forgets leases, assignments, idempotency keys and messages. The limits, policies and
    /// applications stay.
    pub fn reset(&self) {
        let mut state = lock(&self.state);
        *state = FakeState { policies: take(&mut state.policies), apps: take(&mut state.apps), ..FakeState::default() };
        state.policies.assignments.clear();
    }

    /// The messages that were published, each with its application.
    pub fn messages(&self) -> Vec<(String, Value)> {
        lock(&self.state).messages.clone()
    }
}

impl Drop for FakeCluster {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

async fn handle_request(
    State(state): State<Arc<Mutex<FakeState>>>,
    Query(query): Query<HashMap<String, String>>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    if headers.get(CONTENT_TYPE).is_some_and(|it| it == RAW_CONTENT_TYPE) {
        return StatusCode::UNSUPPORTED_MEDIA_TYPE.into_response();
    }
    let decoded: Vec<_> =
        uri.path().split('/').skip(1).map(|part| percent_decode_str(part).decode_utf8_lossy()).collect();
    let path: Vec<&str> = decoded.iter().map(AsRef::as_ref).collect();
    let body = serde_json::from_slice(&body).ok().filter(Value::is_object).unwrap_or_else(|| json!(query));
    let mut state = lock(&state);
    let mistake = validation::find_broken_rule(&state, method.as_str(), &path, &body);
    let (status, body) = state.handle_request(method.as_str(), &path, &body);
    let mut headers = vec![(crate::FAKE_HEADER, 1)];
    if let Some(mistake) = mistake {
        eprintln!("onceward: a real node would refuse {method} {uri}: {mistake}");
        headers.push(("onceward-warning", 1));
    }
    let enforced = array_or_empty(&body["results"]).iter().filter(|it| it["shadow"] != true);
    if let Some(reported) = enforced.min_by_key(|it| (it["allowed"] == true, u64_or_zero(&it["remaining"]))) {
        headers.extend([
            ("ratelimit-limit", u64_or_zero(&reported["limit"])),
            ("ratelimit-remaining", u64_or_zero(&reported["remaining"])),
        ]);
        let wait_s = u64_or_zero(&reported["retry_after_ms"]).div_ceil(1_000);
        headers.extend((wait_s > 0).then_some(("retry-after", wait_s)));
    }
    (StatusCode::from_u16(status).unwrap_or_default(), axum::response::AppendHeaders(headers), Json(body))
        .into_response()
}

impl FakeState {
    fn handle_request(&mut self, method: &str, path: &[&str], body: &Value) -> FakeResponse {
        let FakeState { policies, limits, keys, .. } = self;
        let bucket =
            |policy, key| policies.resolve_bucket(&json!({ "policy": policy, "key": key, "plan": body["plan"] }));
        match (method, path) {
            ("POST", ["v1", "limits", "check"]) => limits.handle_limit_call(policies, body, None),
            ("POST", ["v1", "limits", call @ ("extend" | "settle")]) => {
                limits.handle_limit_call(policies, body, Some(*call == "settle"))
            }
            ("POST", ["v1", "limits", "refund"]) => limits.refund(&policies.resolve_bucket(body), body),
            ("POST", ["v1", "limits", "reset"]) => limits.reset(&policies.resolve_bucket(body)),
            ("DELETE", ["v1", "limits", policy, key]) => limits.reset(&bucket(policy, key)),
            ("GET", ["v1", "limits", policy, key]) => (200, limits.usage(&bucket(policy, key))),
            ("POST", ["v1", "policies", policy, "assignments"]) => {
                policies.assign(policy, array_or_empty(&body["assignments"]))
            }
            ("PUT", ["v1", "policies", policy]) => limits.put_policy(policies, policy, body),
            ("POST", ["v1", "idempotency", "begin"]) => keys.begin(body),
            ("POST", ["v1", "idempotency", "abandon"]) if body["token"].is_null() => keys.abandon_attempt(body),
            ("POST", ["v1", "idempotency", call @ ("extend" | "abandon" | "complete")]) => {
                let (reply, messages) = keys.handle_attempt_call(call, body);
                for message in messages {
                    self.publish(str_or_empty(&body["account"]), message);
                }
                reply
            }
            ("DELETE", ["v1", "idempotency", account, key]) => keys.delete(account, key),
            ("POST", ["api", "v1", "app"]) => {
                let id = body["uid"].as_str().unwrap_or(str_or_empty(&body["name"]));
                (if self.apps.insert(id.to_owned()) { 201 } else { 200 }, json!({ "id": id }))
            }
            ("POST", ["api", "v1", "app", app, "msg"]) => self.publish(app, body),
            _ => problem_response(404, "not_found", "the fake cluster doesn't know this call"),
        }
    }

    fn publish(&mut self, app: &str, message: &Value) -> FakeResponse {
        let mut message = message.clone();
        if message.as_object_mut().and_then(|members| members.remove("application")).is_some_and(|it| it["uid"] == app)
        {
            self.apps.insert(app.to_owned());
        }
        let id = &message["eventId"];
        let found =
            self.messages.iter().position(|(owner, state)| owner == app && !id.is_null() && state["eventId"] == *id);
        let index = found.unwrap_or_else(|| {
            self.messages.push((app.to_owned(), message.clone()));
            self.messages.len() - 1
        });
        if self.messages[index].1 != message {
            return problem_response(409, "conflict", "another message has this eventId");
        }
        (202, json!({ "id": format!("msg_{}", index + 1) }))
    }
}

fn problem_response(status: u16, code: &str, detail: &str) -> FakeResponse {
    (status, json!({ "status": status, "code": code, "detail": detail }))
}

fn str_or_empty(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn u64_or_zero(value: &Value) -> u64 {
    value.as_u64().unwrap_or_default()
}

fn array_or_empty(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Limit, Onceward};

    #[tokio::test]
    async fn a_service_can_be_tested_without_a_cluster() {
        let cluster = FakeCluster::start().await.unwrap();
        cluster.limit("api", 1);
        let onceward = Onceward::new([cluster.url.as_str()]).unwrap();
        assert!(onceward.check("api", "alice").await.unwrap().allowed);
        assert!(!onceward.check("api", "alice").await.unwrap().allowed);
        let several = [Limit::new("5 per minute", "alice").cost(4), Limit::new("api", "bob")];
        assert_eq!(onceward.check_all(&several, None).await.unwrap().results[0].remaining, 1);
        assert!(!onceward.check_all(&several[..1], None).await.unwrap().allowed);
        for n in [1, 2] {
            let work = async || Ok::<_, &str>(n);
            assert_eq!(onceward.once("alice", "k", work).await.unwrap(), 1);
            onceward.publish("alice", "order.paid", "order-1", &json!({})).await.unwrap();
        }
        assert_eq!(cluster.messages().len(), 1);

        onceward.put_policy("exports", &json!({ "algorithm": "concurrency", "limit": 1 })).await.unwrap();
        let limits = [Limit::new("exports", "alice"), Limit::new("9/h", "alice").cost(5)];
        for remaining in [4, 2] {
            let reservation = onceward.reserve(&limits, std::time::Duration::from_secs(30)).await.unwrap();
            assert_eq!(reservation.decision().results[1].remaining, remaining);
            assert!(!onceward.check("exports", "alice").await.unwrap().allowed);
            reservation.cost().set(2).unwrap();
            reservation.settle().await.unwrap();
        }
    }
}
