//! Carries out the orders of `tests/clients/scenarios` with the client for Rust.

use std::{convert::Infallible, io::stdin, time::Duration};

use axum::{Router, body::Body, extract::Request};
use futures::future::join_all;
use onceward_client::{Decision, Error, Onceward, middleware::RateLimit};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::timeout;
use tower::ServiceExt;

#[derive(Deserialize)]
struct Order {
    nodes: Vec<String>,
    action: String,
    keys: Vec<String>,
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let mut known = None;
    for line in stdin().lines() {
        let order: Order = serde_json::from_str(&line.unwrap()).unwrap();
        let (onceward, app) = &*known.get_or_insert_with(|| {
            let onceward = client(&order);
            let limit = RateLimit::new(&onceward, "1/hour").key(|head| Some(head.uri.to_string()));
            (onceward, Router::new().fallback(async || ()).layer(limit))
        });
        println!("results: {}", json!(join_all(order.keys.iter().map(|key| act(onceward, app, &order, key))).await));
    }
}

fn client(order: &Order) -> Onceward {
    Onceward::new(&order.nodes).unwrap().with_deadline(Duration::from_secs(30)).with_token(Some("secret\n".to_owned()))
}

async fn act(onceward: &Onceward, app: &Router, order: &Order, key: &str) -> Value {
    let told = |decided: Result<Decision, Error>| json!(if decided.unwrap().allowed { "allowed" } else { "denied" });
    match order.action.as_str() {
        "request" => {
            let request = Request::get(format!("/{key}")).body(Body::empty()).unwrap();
            json!(app.clone().oneshot(request).await.unwrap().status().as_u16())
        }
        "hasty check" => {
            timeout(Duration::from_millis(500), onceward.check("api", key)).await.map_or(json!("gave up"), told)
        }
        "check with a new client" => told(client(order).check("api", key).await),
        "once" => {
            let result = onceward.once("ann", key, async || Ok::<_, Infallible>(json!("done"))).await;
            result.unwrap_or_else(|error| json!(error.to_string()))
        }
        "close" => {
            onceward.close();
            json!("closed")
        }
        other => panic!("there is no action {other}"),
    }
}
