//! A small upstream API that knows nothing about Onceward. `scripts/edge` puts it behind a gate.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};

use anyhow::Result;
use axum::{
    Json, Router,
    extract::State,
    http::{HeaderMap, StatusCode},
    response::IntoResponse,
    routing::{get, post},
};
use parking_lot::Mutex;
use serde_json::{Value, json};

/// How long a payment takes.
const PAYMENT_DURATION: Duration = Duration::from_millis(800);

/// The requests that the API has received.
#[derive(Default)]
struct ReceivedRequests {
    counts: BTreeMap<&'static str, u64>,
    /// The received webhooks, with their headers.
    hooks: Vec<Value>,
}

type SharedState = Arc<Mutex<ReceivedRequests>>;

pub async fn serve(listen: SocketAddr) -> Result<()> {
    let router = Router::new()
        .route("/health", get(async || "fine\n"))
        .route("/identify", post(identify))
        .route("/login", post(login))
        .route("/payments", post(pay))
        .route("/hook", post(hook))
        .route("/seen", get(seen))
        .with_state(SharedState::default());
    let listener = tokio::net::TcpListener::bind(listen).await?;
    println!("the API listens on http://{}", listener.local_addr()?);
    Ok(axum::serve(listener, router).await?)
}

fn count(shared: &SharedState, what: &'static str) -> u64 {
    let mut seen = shared.lock();
    let count = seen.counts.entry(what).or_default();
    *count += 1;
    *count
}

/// Returns the account and the plan of an API key, for a gate's `identify` call.
async fn identify(Json(request): Json<Value>) -> Result<Json<Value>, StatusCode> {
    let is_known = request["credential"] == "sk-ann";
    is_known.then(|| Json(json!({ "account": "ann", "plan": "pro" }))).ok_or(StatusCode::UNAUTHORIZED)
}

async fn login(State(shared): State<SharedState>) -> impl IntoResponse {
    count(&shared, "logins");
    "welcome\n"
}

/// Pretends to charge a card. The header `onceward-event` makes the gate publish the response as an event.
async fn pay(State(shared): State<SharedState>, body: String) -> impl IntoResponse {
    let number = count(&shared, "payments");
    tokio::time::sleep(PAYMENT_DURATION).await;
    let order = serde_json::from_str::<Value>(&body).unwrap_or_default();
    (StatusCode::CREATED, [("onceward-event", "payment.created")], Json(json!({ "payment": number, "order": order })))
}

async fn hook(State(shared): State<SharedState>, headers: HeaderMap, body: String) {
    let headers: BTreeMap<&str, &str> =
        headers.iter().filter_map(|(name, value)| Some((name.as_str(), value.to_str().ok()?))).collect();
    shared.lock().hooks.push(json!({ "headers": headers, "body": body }));
}

async fn seen(State(shared): State<SharedState>) -> Json<Value> {
    let seen = shared.lock();
    Json(json!({ "counts": seen.counts, "hooks": seen.hooks }))
}
