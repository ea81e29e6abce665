//! Starts the metered application of `tests/clients/README.md`: in each framework, and without middleware behind a gate.

use std::{collections::HashMap, convert::Infallible, panic::AssertUnwindSafe, path::Path, time::Duration};

use axum::{
    Extension, Json, Router,
    body::Body,
    extract::{Query, Request, State},
    http::{StatusCode, request::Parts},
    middleware::{Next, from_fn},
    response::{IntoResponse, Response},
    routing::post,
};
use futures::{FutureExt, StreamExt, stream};
use onceward_client::{
    Cost, Onceward,
    middleware::{Idempotency, RateLimit},
};
use onceward_tests::{client::ApiClient, cluster::Cluster};
use serde_json::json;
use tokio::{net::TcpListener, process::Command, time::sleep};

use crate::clients::{
    apps::{App, GUNICORN_WITH_THREADS, UVICORN},
    go, node, python,
};

/// The route of `plain-gate` has no `tokens`, and so nothing to settle.
pub const NAMES: [&str; 12] = [
    "gate",
    "plain-gate",
    "fastapi",
    "flask",
    "django",
    "django-asgi",
    "express",
    "fastify",
    "hono",
    "fetch",
    "go",
    "axum",
];
const ESTIMATE: u64 = 4_000;

/// Starts an application that calls the nodes over links that can fail. The port of a gate is that of its upstream.
pub async fn start(name: &'static str, cluster: &Cluster, javascript: &Path) -> App {
    let app = App::new(name).await;
    let nodes: Vec<_> = cluster.clients().into_iter().map(|api| api.url).collect();
    let in_python =
        |server: &str| python(cluster, server.replace("PORT", &app.port.to_string()).split(' ').chain(["bills:app"]));
    let routes = Router::new().route("/chat", post(chat)).with_state(ApiClient::new(app.bank.url.clone()));
    let command = match name {
        "fastapi" | "django-asgi" => in_python(UVICORN),
        "flask" | "django" => in_python(GUNICORN_WITH_THREADS),
        "go" => Command::new(go::build("bills", cluster.dir()).await),
        "axum" => return serve(app, with_layers(routes, nodes)).await,
        "gate" | "plain-gate" => {
            put_gate(cluster, &app).await;
            return serve(app, routes).await;
        }
        _ => node(cluster, javascript, ["apps/bills.mjs"]),
    };
    app.run(command, cluster, &nodes).await
}

pub fn is_gate(app: &App) -> bool {
    app.name.ends_with("gate")
}

pub fn applies(app: &App, policy: &str) -> bool {
    (app.name, policy) != ("plain-gate", "tokens")
}

async fn put_gate(cluster: &Cluster, app: &App) {
    let mut limits = vec![
        json!({ "policy": "calls", "key": "{account}" }),
        json!({ "policy": "requests", "key": "{account}" }),
        json!({ "policy": "tokens", "key": "{account}", "cost": ESTIMATE, "settle": "openai" }),
        json!({ "policy": "users", "key": "{client}" }),
        json!({ "policy": "orders", "key": "{account}" }),
    ];
    limits.retain(|limit| applies(app, limit["policy"].as_str().unwrap()));
    let gate = json!({
        "hosts": [app.name],
        "upstream": format!("http://127.0.0.1:{}", app.port),
        "account": "{header.x-team}",
        "routes": [{ "path": "/chat", "limits": limits, "idempotency": {} }],
    });
    cluster.api(1).put_until_in_force(&format!("/v1/gates/{}", app.name), &gate).await;
}

fn with_layers(routes: Router, nodes: Vec<String>) -> Router {
    let onceward = Onceward::new(nodes).unwrap();
    let header = |name: &'static str| move |head: &Parts| Some(head.headers.get(name)?.to_str().ok()?.to_owned());
    routes
        .layer(RateLimit::new(&onceward, "orders").key(header("x-team")))
        .layer(Idempotency::new(&onceward, header("x-team")))
        .layer(RateLimit::new(&onceward, "users").key(header("x-user")))
        .layer(RateLimit::new(&onceward, "requests").reserve("tokens", |_| ESTIMATE).key(header("x-team")))
        .layer(RateLimit::new(&onceward, "calls").key(header("x-team")))
}

async fn serve(app: App, routes: Router) -> App {
    let routes = routes.layer(from_fn(async |request: Request, next: Next| {
        AssertUnwindSafe(next.run(request)).catch_unwind().await.map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)
    }));
    let listener = TcpListener::bind(("127.0.0.1", app.port)).await.unwrap();
    tokio::spawn(async move { axum::serve(listener, routes).await });
    app
}

/// Reports its cost to the middleware if there is any, and to a gate as OpenAI does.
async fn chat(
    State(bank): State<ApiClient>,
    Query(query): Query<HashMap<String, String>>,
    cost: Option<Extension<Cost>>,
) -> Response {
    let tokens = query.get("cost").map(|tokens| tokens.parse::<u64>().unwrap());
    bank.get(&format!("/{}:{}", query["team"], tokens.unwrap_or(0))).await;
    if let (Some(cost), Some(tokens)) = (cost, tokens) {
        cost.set(tokens).unwrap();
    }
    let body = tokens.map_or(json!({}), |tokens| json!({ "usage": { "total_tokens": tokens } }));
    match query["then"].as_str() {
        "crash" => std::panic::resume_unwind(Box::new("the handler crashes")),
        "stream" => {
            let comments = stream::iter(0..10).then(|_| sleep(Duration::from_millis(50))).map(|()| ":\n\n".to_owned());
            let events = stream::iter([format!("data: {body}\n\ndata: [DONE]\n\n")]).chain(comments);
            let events = Body::from_stream(events.map(Ok::<_, Infallible>));
            ([("content-type", "text/event-stream")], events).into_response()
        }
        status => (status.parse::<StatusCode>().unwrap(), Json(body)).into_response(),
    }
}
