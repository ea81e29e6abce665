//! A small API that calls no function of Onceward. `scripts/edge` puts it behind a gate.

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
const WORK: Duration = Duration::from_millis(800);

/// What came in.
#[derive(Default)]
struct Seen {
    counts: BTreeMap<&'static str, u64>,
    /// The webhooks, with their headers.
    hooks: Vec<Value>,
}

type Shared = Arc<Mutex<Seen>>;

pub async fn serve(listen: SocketAddr) -> Result<()> {
    let router = Router::new()
        .route("/health", get(async || "fine\n"))
        .route("/identify", post(identify))
        .route("/login", post(login))
        .route("/payments", post(pay))
        .route("/hook", post(hook))
        .route("/seen", get(seen))
        .with_state(Shared::default());
    let listener = tokio::net::TcpListener::bind(listen).await?;
    println!("the API listens on http://{}", listener.local_addr()?);
    Ok(axum::serve(listener, router).await?)
}

fn count(shared: &Shared, what: &'static str) -> u64 {
    let mut seen = shared.lock();
    let count = seen.counts.entry(what).or_default();
    *count += 1;
    *count
}

/// Tells a gate whose API key this is.
async fn identify(Json(question): Json<Value>) -> Result<Json<Value>, StatusCode> {
    let is_known = question["credential"] == "sk-ann";
    is_known.then(|| Json(json!({ "account": "ann", "plan": "pro" }))).ok_or(StatusCode::UNAUTHORIZED)
}

async fn login(State(shared): State<Shared>) -> impl IntoResponse {
    count(&shared, "logins");
    "welcome\n"
}

/// Charges a card, as it were. With the header, the gate publishes the answer as an event.
async fn pay(State(shared): State<Shared>, body: String) -> impl IntoResponse {
    let number = count(&shared, "payments");
    tokio::time::sleep(WORK).await;
    let order = serde_json::from_str::<Value>(&body).unwrap_or_default();
    (StatusCode::CREATED, [("onceward-event", "payment.created")], Json(json!({ "payment": number, "order": order })))
}

async fn hook(State(shared): State<Shared>, headers: HeaderMap, body: String) {
    let headers: BTreeMap<&str, &str> =
        headers.iter().filter_map(|(name, value)| Some((name.as_str(), value.to_str().ok()?))).collect();
    shared.lock().hooks.push(json!({ "headers": headers, "body": body }));
}

async fn seen(State(shared): State<Shared>) -> Json<Value> {
    let seen = shared.lock();
    Json(json!({ "counts": seen.counts, "hooks": seen.hooks }))
}
