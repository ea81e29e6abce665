//! The application of `tests/clients/README.md` in axum.

use std::{
    collections::HashMap, convert::Infallible, net::SocketAddr, panic::AssertUnwindSafe, thread, time::Duration,
};

use axum::{
    Extension, Json, Router,
    body::{Body, Bytes},
    extract::{Query, Request, State},
    http::{StatusCode, Uri, request::Parts},
    middleware::{Next, from_fn},
    response::{IntoResponse, Response},
    routing::{get, post},
};
use futures::{FutureExt, StreamExt, stream};
use onceward_client::{
    Cost, Onceward,
    middleware::{Attempt, Idempotency, RateLimit},
};
use onceward_tests::client::ApiClient;
use serde_json::{Value, json};
use tokio::{
    net::{TcpListener, TcpSocket},
    runtime::Builder,
    sync::oneshot,
};

fn header(head: &Parts, name: &str) -> Option<String> {
    Some(head.headers.get(name)?.to_str().ok()?.to_owned())
}

fn user(head: &Parts) -> Option<String> {
    header(head, "x-user")
}

/// Serves on one thread of its own, which `/stall` can block. It stops when the sender is dropped.
pub fn start(port: u16, nodes: Vec<String>, bank: String) -> oneshot::Sender<()> {
    let (runtime, (stop, stopped)) = (Builder::new_current_thread().enable_all().build().unwrap(), oneshot::channel());
    {
        let _entered = runtime.enter();
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_reuseaddr(true).unwrap();
        socket.bind(([127, 0, 0, 1], port).into()).unwrap();
        runtime.spawn(serve(socket.listen(1_024).unwrap(), nodes, bank));
    }
    thread::spawn(move || runtime.block_on(stopped));
    stop
}

async fn serve(listener: TcpListener, nodes: Vec<String>, bank: String) {
    let onceward = Onceward::new(nodes).unwrap();
    let with_defaults = |name: &'static str, policy| {
        let is_chosen = move |head: &Parts| head.headers.get("x-limit").is_some_and(|chosen| chosen == name);
        RateLimit::new(&onceward, policy).when(is_chosen)
    };
    let limit = |name, policy| with_defaults(name, policy).timeout(Duration::from_secs(5));
    let leased = |limit: RateLimit| limit.key(user).lease(Duration::from_secs(3_600)).timeout(Duration::from_secs(30));
    let paid = limit("paid", "requests").slots("slots").reserve("tokens", |_| 100).plan(|head| header(head, "x-plan"));
    let idempotency = Idempotency::new(&onceward, user).lease(Duration::from_secs(3)).wait(Duration::from_millis(200));
    let app = Router::new()
        .route("/ping", get(async || ()))
        .route("/stall", get(async || thread::sleep(Duration::from_secs(2))))
        .route("/{path}", post(pay))
        .layer(with_defaults("hourly", "1000/hour").key(user))
        .layer(with_defaults("secondly", "100/s").key(user))
        .layer(with_defaults("scarce", "scarce").key(user))
        .layer(limit("user", "3 per hour").and("100/day").key(user))
        .layer(limit("address", "2/hour").scope("axum"))
        .layer(limit("closed", "1000/s").fail_open(false))
        .layer(limit("strict", "strict"))
        .layer(limit("missing", "missing"))
        .layer(leased(limit("login", "login").counts([401])))
        .layer(leased(paid.clone()))
        .layer(idempotency.max_body_bytes(10_000))
        .layer(leased(paid).when(|head| head.headers.contains_key("x-outer")))
        .layer(from_fn(async |request: Request, next: Next| {
            AssertUnwindSafe(next.run(request)).catch_unwind().await.map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)
        }))
        .with_state(ApiClient::new(bank));
    axum::serve(listener, app.into_make_service_with_connect_info::<SocketAddr>()).await.unwrap();
}

async fn pay(
    State(bank): State<ApiClient>,
    Query(query): Query<HashMap<String, String>>,
    attempt: Option<Extension<Attempt>>,
    Extension(cost): Extension<Cost>,
    uri: Uri,
    body: Bytes,
) -> Response {
    let amount = match uri.path() {
        "/payments" => serde_json::from_slice::<Value>(&body).unwrap()["amount"].clone(),
        _ => body.len().into(),
    };
    let charge = bank.get(&format!("/{}", query["order"])).await.json();
    let receipt =
        json!({ "charge": charge, "amount": amount, "token": attempt.as_ref().map(|attempt| attempt.token()) });
    if let Some(amount) = query.get("cost") {
        cost.set(amount.parse().unwrap()).unwrap();
    }
    if query.contains_key("crash") {
        std::panic::resume_unwind(Box::new("the handler crashes"));
    }
    let status = query.get("status").map_or(StatusCode::CREATED, |status| status.parse().unwrap());
    let head = (status, [("location", "/payments/1"), ("set-cookie", "session=1")]);
    if let Some(rest) = query.get("rest") {
        return (head.0, head.1, streamed(bank, rest.clone(), cost)).into_response();
    }
    let Some(size) = query.get("size") else { return (head.0, head.1, Json(receipt)).into_response() };
    let chunk = Ok::<_, Infallible>(vec![255_u8; size.parse::<usize>().unwrap() / 2]);
    let length = query.get("length").map(|_| [("content-length", size.as_str())]);
    (head.0, head.1, length, Body::from_stream(stream::iter([chunk.clone(), chunk]))).into_response()
}

fn streamed(bank: ApiClient, rest: String, cost: Cost) -> Body {
    if rest == "endless" {
        let tick = |chunk| async move {
            tokio::time::sleep(Duration::from_millis(50)).await;
            Ok::<_, Infallible>(chunk)
        };
        return Body::from_stream(stream::repeat("more").then(tick));
    }
    let last = async move {
        bank.get(&format!("/{rest}")).await;
        cost.set(40).map(|()| "last")
    };
    Body::from_stream(stream::iter([Ok("first")]).chain(stream::once(last)))
}
