//! Tests of the client and its layers against mock nodes. The black-box tests run them against a real cluster.

#![allow(clippy::unwrap_used)]

mod batches;
mod bills;
mod buckets;
mod fallback;
mod keys;
mod layers;
mod log;
mod mock;
mod options;
mod outages;
mod proxies;
mod results;
mod tokens;
mod warnings;
mod work;

use std::time::{Duration, Instant};

use axum::{Router, body::Body, extract::Request, http::request::Parts, response::Response, routing::get};
use onceward_client::{Onceward, middleware::RateLimit};
use tower::ServiceExt;

/// How long a test waits for something that must eventually happen.
const WAIT_MAX: Duration = Duration::from_secs(100);

fn client(urls: &[&str]) -> Onceward {
    Onceward::new(urls.iter().copied()).unwrap().with_deadline(WAIT_MAX)
}

/// Serves a router until the test's runtime ends, and returns its URL.
async fn serve(router: Router) -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, router).into_future());
    url
}

fn header(head: &Parts, name: &str) -> Option<String> {
    Some(head.headers.get(name)?.to_str().ok()?.to_owned())
}

/// Returns a rate-limit layer with default options, whose key is the header `x-user`.
fn limit(onceward: &Onceward) -> RateLimit {
    RateLimit::new(onceward, "api").key(|head| header(head, "x-user"))
}

fn app(limit: RateLimit) -> Router {
    Router::new().route("/", get(async || ())).layer(limit).with_state(())
}

async fn ping(app: &Router, user: &str) -> Response {
    app.clone().oneshot(Request::get("/").header("x-user", user).body(Body::empty()).unwrap()).await.unwrap()
}

async fn status(app: &Router, user: &str) -> u16 {
    ping(app, user).await.status().as_u16()
}

async fn eventually(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let end = Instant::now() + WAIT_MAX;
    while !holds().await {
        assert!(Instant::now() < end, "this never happened: {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
