//! The table's application in axum. Without its layers, it is the upstream of the gates.

use std::{net::SocketAddr, panic::AssertUnwindSafe, time::Duration};

use axum::{
    Json, Router,
    body::to_bytes,
    extract::{Request, State},
    http::{HeaderName, HeaderValue, StatusCode, request::Parts},
    middleware::{Next, from_fn},
    response::{IntoResponse, Response},
    routing::{MethodRouter, any},
};
use base64::{Engine, engine::general_purpose::STANDARD};
use futures::FutureExt;
use onceward_client::{
    Cost, Onceward,
    middleware::{Attempt, Idempotency, RateLimit},
};
use onceward_tests::client::ApiClient;
use serde_json::{Value, from_value, json};
use tokio::net::TcpListener;

use super::{steps::to_latin1, table::Table};
use crate::clients::apps::App;

pub async fn serve(app: App, table: &Table, nodes: Option<Vec<String>>) -> App {
    let onceward = nodes.map(|nodes| Onceward::new(nodes).unwrap().with_proxies("1").unwrap());
    let mut routes = Router::new();
    for (name, setup) in &table.setups {
        let mut route = any(handle);
        if let Some(onceward) = &onceward {
            route = setup.layers.iter().rev().fold(route, |route, layer| with_layer(route, onceward, layer));
        }
        routes = routes.route(&format!("/{name}/{{rest}}"), route);
    }
    let routes =
        routes.with_state(ApiClient::new(app.bank.url.clone())).layer(from_fn(async |request: Request, next: Next| {
            AssertUnwindSafe(next.run(request)).catch_unwind().await.map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)
        }));
    let listener = TcpListener::bind(("127.0.0.1", app.port)).await.unwrap();
    tokio::spawn(
        async move { axum::serve(listener, routes.into_make_service_with_connect_info::<SocketAddr>()).await },
    );
    app
}

fn header(head: &Parts, name: &str) -> Option<String> {
    Some(head.headers.get(name)?.to_str().ok()?.to_owned())
}

fn with_layer(route: MethodRouter<ApiClient>, onceward: &Onceward, layer: &Value) -> MethodRouter<ApiClient> {
    let user = |head: &Parts| header(head, "x-user");
    let statuses = |value: &Value| from_value::<Vec<u16>>(value.clone()).unwrap();
    if let Some(options) = layer["keys"].as_object() {
        return route.layer(options.iter().fold(Idempotency::new(onceward, user), |keys, (name, value)| {
            match name.as_str() {
                "required" => keys.required(value == true),
                "key_header" => keys.key_header(value.as_str().unwrap()),
                "frees" => keys.frees(statuses(value)),
                "fingerprint" => keys.fingerprint(|_, body| body.get(..4).map(Vec::from)),
                "max_body_bytes" => keys.max_body_bytes(from_value(value.clone()).unwrap()),
                _ => panic!("there is no option {name}"),
            }
        }));
    }
    let empty = RateLimit::empty(onceward).timeout(Duration::from_secs(30));
    route.layer(layer.as_object().unwrap().iter().fold(empty, |limit, (name, value)| match name.as_str() {
        "limit" => value.as_array().unwrap().iter().fold(limit, |limit, policy| limit.and(policy.as_str().unwrap())),
        "key" if value == "user" => limit.key(user),
        "key" => {
            let onceward = onceward.clone();
            limit.key(move |head| Some(format!("{} {}", user(head)?, onceward.client_address(head)?)))
        }
        "cost" => limit.cost(|head| header(head, "x-cost").unwrap().parse().unwrap()),
        "plan" => limit.plan(|head| header(head, "x-plan")),
        "refusal" => limit.refusal(|_, _| Json(json!({ "wait": true }))),
        "counts" => limit.counts(statuses(value)),
        "resets" => limit.resets(statuses(value)),
        "scope" => limit.scope(value.as_str().unwrap()),
        "slots" => limit.slots(value.as_str().unwrap()),
        "reserve" => value.as_object().unwrap().iter().fold(limit, |limit, (policy, estimate)| {
            let estimate = estimate.as_u64().unwrap();
            limit.reserve(policy, move |_| estimate)
        }),
        "fail_open" => limit.fail_open(value == true),
        _ => panic!("there is no option {name}"),
    }))
}

/// Does what the header `x-handler` says. Behind a gate, it reports its cost and its event in headers.
async fn handle(State(bank): State<ApiClient>, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let script: Value = serde_json::from_slice(&STANDARD.decode(&head.headers["x-handler"]).unwrap()).unwrap();
    let length = to_bytes(body, usize::MAX).await.unwrap().len();
    let run = bank.get(&format!("/{}", header(&head, "x-order").unwrap())).await.json();
    let result = json!({ "run": run, "length": length, "encoding": header(&head, "accept-encoding") });
    let mut headers: Vec<(String, String)> = from_value(script["headers"].clone()).unwrap();
    headers.extend(script["padding"].as_u64().map(|bytes| ("x-padding".into(), "x".repeat(bytes as usize))));
    let attempt = head.extensions.get::<Attempt>();
    let crash = || std::panic::resume_unwind(Box::new("the handler crashes"));
    match (script["event"].as_str(), attempt) {
        (Some(event), Some(attempt)) => attempt.publish(event, &result).unwrap_or_else(|_| crash()),
        (Some(event), None) => headers.push(("onceward-event".into(), event.into())),
        (None, _) => {}
    }
    match (script["cost"].as_u64(), head.extensions.get::<Cost>()) {
        (Some(amount), Some(cost)) => cost.set(amount).unwrap(),
        (Some(amount), None) => headers.push(("onceward-cost".into(), amount.to_string())),
        (None, _) => {}
    }
    if script["release"] == true {
        attempt.unwrap().release();
    }
    if script["crash"] == true {
        crash();
    }
    let mut response = match script["size"].as_u64() {
        Some(size) => vec![255_u8; size as usize].into_response(),
        None => Json(result).into_response(),
    };
    *response.status_mut() = script["status"].to_string().parse().unwrap();
    for (name, value) in headers {
        let (name, value) = (HeaderName::try_from(name).unwrap(), HeaderValue::try_from(to_latin1(&value)).unwrap());
        response.headers_mut().append(name, value);
    }
    response
}
