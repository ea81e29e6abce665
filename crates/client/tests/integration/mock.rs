//! A mock node that a test controls. It has its own thread, so that it keeps running while the test's runtime is
//! blocked.
//!
//! The prefix of a check's key selects the response: `empty` gets 429, `unknown` gets 404, `slow` waits for
//! [`MockNode::release`], and `flaky` gets 503 from a node in [`MockMode::Flaky`]. Every other key is admitted. If a key
//! ends in `closed`, its result says that the policy fails closed.

use std::{
    convert::Infallible,
    net::SocketAddr,
    sync::{Arc, Mutex},
    thread,
};

use axum::{
    Router,
    body::{Body, Bytes},
    extract::{ConnectInfo, DefaultBodyLimit, State},
    http::{HeaderMap, StatusCode, Uri},
    response::{IntoResponse, Response},
};
use futures::{StreamExt, stream::FuturesUnordered};
use serde_json::{Value, json};
use tokio::{
    net::TcpListener,
    runtime::Builder,
    sync::{oneshot, watch},
};

/// A URL on which nothing listens.
pub const DEAD_URL: &str = "http://127.0.0.1:1";
const FROM_NODE: [(&str, &str); 1] = [("onceward-node", "1")];

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum MockMode {
    Healthy,
    Flaky,
    /// The node responds to everything with 503.
    Overloaded,
    /// The node doesn't respond until its mode changes.
    Frozen,
    /// The node is down, and a proxy in front of it responds to everything with 502.
    Gone,
    /// The node rejects a batch of more than this many checks with this status.
    RefusesBatches(usize, u16),
    /// The node cuts off a batch response after its first line.
    BreaksOff,
}

#[derive(Debug, Clone)]
pub struct RecordedCall {
    pub path: String,
    pub keys: Vec<String>,
    pub bytes: usize,
    pub token: Option<String>,
    pub peer: SocketAddr,
}

#[derive(Clone)]
struct MockState {
    mode: watch::Sender<MockMode>,
    is_released: watch::Sender<bool>,
    calls: Arc<Mutex<Vec<RecordedCall>>>,
}

/// A running mock node, which stops when it is dropped.
pub struct MockNode {
    pub url: String,
    shared: MockState,
    _stop: oneshot::Sender<()>,
}

impl MockNode {
    pub fn start(mode: MockMode) -> MockNode {
        MockNode::on(std::net::TcpListener::bind("127.0.0.1:0").unwrap(), mode)
    }

    pub fn on(listener: std::net::TcpListener, mode: MockMode) -> MockNode {
        listener.set_nonblocking(true).unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let shared =
            MockState { mode: watch::Sender::new(mode), is_released: Default::default(), calls: Arc::default() };
        let routes =
            Router::new().fallback(handle_request).layer(DefaultBodyLimit::disable()).with_state(shared.clone());
        let (runtime, (stop, stopped)) =
            (Builder::new_current_thread().enable_all().build().unwrap(), oneshot::channel());
        runtime.spawn(async {
            let routes = routes.into_make_service_with_connect_info::<SocketAddr>();
            axum::serve(TcpListener::from_std(listener).unwrap(), routes).await
        });
        thread::spawn(move || runtime.block_on(stopped));
        MockNode { url, shared, _stop: stop }
    }

    pub fn set(&self, mode: MockMode) {
        self.shared.mode.send_replace(mode);
    }

    pub fn release(&self) {
        self.shared.is_released.send_replace(true);
    }

    /// Returns the recorded calls that had a body.
    pub fn calls(&self) -> Vec<RecordedCall> {
        self.shared.calls.lock().unwrap().clone()
    }

    /// Returns how many checks of this key have arrived.
    pub fn checks_of(&self, key: &str) -> usize {
        self.calls().iter().flat_map(|call| &call.keys).filter(|known| *known == key).count()
    }
}

async fn handle_request(
    State(shared): State<MockState>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    uri: Uri,
    headers: HeaderMap,
    bytes: Bytes,
) -> Response {
    let body: Value = serde_json::from_slice(&bytes).unwrap_or_default();
    let requests = body["requests"].as_array().map_or(std::slice::from_ref(&body), Vec::as_slice);
    let keys: Vec<_> =
        requests.iter().filter_map(|check| Some(check["checks"][0]["key"].as_str()?.to_owned())).collect();
    if !bytes.is_empty() {
        let token = headers.get("authorization").map(|token| token.to_str().unwrap().to_owned());
        let call = RecordedCall { path: uri.path().to_owned(), keys: keys.clone(), bytes: bytes.len(), token, peer };
        shared.calls.lock().unwrap().push(call);
    }
    let mode = *shared.mode.subscribe().wait_for(|mode| *mode != MockMode::Frozen).await.unwrap();
    let status = |status: u16| StatusCode::from_u16(status).unwrap();
    match (mode, uri.path()) {
        (MockMode::Gone, _) => status(502).into_response(),
        (MockMode::Overloaded, _) => (status(503), FROM_NODE).into_response(),
        (MockMode::RefusesBatches(most, refusal), "/v1/limits/batch") if keys.len() > most => {
            (status(refusal), FROM_NODE).into_response()
        }
        (_, "/v1/limits/batch") => {
            let lines = keys.into_iter().enumerate().map(|(index, key)| decide(shared.clone(), mode, index, key));
            let lines =
                lines.collect::<FuturesUnordered<_>>().take(if mode == MockMode::BreaksOff { 1 } else { 1_000 });
            // Each line arrives in two chunks.
            let halves = lines.map(|line| line.to_string()).flat_map(|line| {
                futures::stream::iter([line[..9].to_owned(), format!("{}\n", &line[9..])].map(Ok::<_, Infallible>))
            });
            (FROM_NODE, Body::from_stream(halves)).into_response()
        }
        (_, "/v1/limits/check") => {
            let line = decide(shared, mode, 0, keys[0].clone()).await;
            let limit = [("ratelimit-limit", line["headers"]["ratelimit-limit"].as_str().unwrap())];
            (status(line["status"].as_u64().unwrap() as u16), FROM_NODE, limit, line.to_string()).into_response()
        }
        _ => FROM_NODE.into_response(),
    }
}

/// Builds the result of one check. Its limit is the length of the key, so that a test can tell which check a result
/// belongs to.
async fn decide(shared: MockState, mode: MockMode, index: usize, key: String) -> Value {
    if key.starts_with("slow") {
        shared.is_released.subscribe().wait_for(|is_released| *is_released).await.unwrap();
    }
    let mut line = json!({ "index": index, "status": 200, "headers": { "ratelimit-limit": key.len().to_string() } });
    if key.starts_with("unknown") {
        (line["status"], line["code"]) = (json!(404), json!("not_found"));
    } else if key.starts_with("flaky") && mode == MockMode::Flaky {
        line["status"] = json!(503);
    } else {
        let allowed = !key.starts_with("empty");
        let wait_ms = if key.ends_with("no-wait") { 0 } else { 60_000 };
        let degraded = key.ends_with("degraded").then_some("local").or((key == "unchecked").then_some("allowed"));
        line["status"] = json!(if allowed { 200 } else { 429 });
        line["results"] =
            json!([{ "allowed": allowed, "limit": key.len(), "retry_after_ms": wait_ms, "degraded": degraded }]);
        if key.ends_with("closed") {
            line["results"][0]["on_unavailable"] = json!("deny");
        }
    }
    line
}
