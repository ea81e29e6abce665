//! Tests of several rate-limit layers in one app: which of them share a bucket, and whose headers a response gets.

use std::thread;

use axum::{Json, Router, extract::Request, http::StatusCode, routing::get};
use onceward_client::{Onceward, middleware::RateLimit, testing::FakeCluster};
use serde_json::{Value, json};

use crate::{WAIT_MAX, app, client, mock::DEAD_URL, options::panic_message, ping, serve, status};

#[test]
fn second_layer_with_an_equal_rate_needs_a_scope() {
    let onceward = client(&["127.0.0.2:1", "127.0.0.3:1"]);
    let limit = |rate| RateLimit::new(&onceward, rate);
    let first = limit("5/15min");
    let _app = app(first.clone());
    for (index, (second, is_refused)) in [
        (limit("5/15min"), true),
        (limit("1/s; 5 per 900 seconds"), true),
        (limit("api").reserve("5/15m", |_| 1), true),
        (first.clone().key(|_| None), true),
        (RateLimit::new(&onceward.clone().with_deadline(WAIT_MAX), "5/15min"), true),
        (RateLimit::new(&client(&["http://127.0.0.3:1", "127.0.0.2:1"]), "5/15min"), true),
        (first.clone(), false),
        (first.clone().key(|_| None).resets([302]), false),
        (limit("5/15min").scope("login"), false),
        (limit("5/15min").scope(""), false),
        (limit("5/16min"), false),
        (RateLimit::new(&client(&[DEAD_URL]), "5/15min"), false),
    ]
    .into_iter()
    .enumerate()
    {
        let message = panic_message(|| app(second));
        assert_eq!(message.map(|message| message.contains("scope")), is_refused.then_some(true), "layer {index}");
    }
}

fn login(onceward: &Onceward, policy: &str) -> RateLimit {
    RateLimit::new(onceward, policy).key(|_| Some("ann".to_owned())).resets([200]).timeout(WAIT_MAX)
}

#[tokio::test]
async fn a_login_clears_its_own_rates_and_its_stored_policies_but_no_rate_of_another_layer() {
    let cluster = FakeCluster::start().await.unwrap();
    let onceward = client(&[&cluster.url]);
    onceward.put_policy("guesses", &json!({ "rate": "9/day" })).await.unwrap();
    let login = app(login(&onceward, "5/15min").and("guesses"));
    let codes =
        app(RateLimit::new(&client(&[&cluster.url]), "5/15min").key(|_| Some("ann".to_owned())).timeout(WAIT_MAX));
    let mut guesses = 0;
    for _ in 0..20 {
        guesses += u32::from(status(&codes, "ann").await == 200);
        assert!(onceward.check("guesses", "ann").await.unwrap().allowed);
        assert_eq!(status(&login, "ann").await, 200);
    }
    assert_eq!(guesses, 5);
}

#[test]
fn two_logins_from_one_function_are_refused_even_if_their_task_moves_to_another_thread() {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let (built, has_built) = tokio::sync::oneshot::channel();
    let (resume, resumed) = tokio::sync::oneshot::channel();
    let set_up = runtime.spawn(async move {
        let onceward = client(&["127.0.0.4:1"]);
        let _first = app(login(&onceward, "5/15min"));
        built.send(()).unwrap();
        resumed.await.unwrap();
        panic_message(|| app(login(&onceward, "5/15min")))
    });
    thread::scope(|scope| scope.spawn(|| runtime.block_on(has_built)).join().unwrap().unwrap());
    resume.send(()).unwrap();
    assert!(runtime.block_on(set_up).unwrap().is_some_and(|message| message.contains("scope")));
}

#[test]
fn each_test_can_build_an_app_with_a_client_of_its_own() {
    let tests: [fn(&Onceward) -> RateLimit; 5] = [
        |onceward| login(onceward, "5/15min"),
        |onceward| login(onceward, "5/15min"),
        |onceward| RateLimit::new(onceward, "5/15min").key(|_| None).resets([302]),
        |onceward| RateLimit::new(onceward, "5/15min"),
        |onceward| RateLimit::new(onceward, "5/15min"),
    ];
    let _apps = tests.map(|layer| thread::spawn(move || app(layer(&client(&["127.0.0.5:1"])))).join().unwrap());
}

#[tokio::test]
async fn an_app_can_be_built_again_with_the_same_client() {
    fn build(onceward: &Onceward) -> Router {
        let limit = RateLimit::new(onceward, "2/hour").key(|_| Some("ann".to_owned())).timeout(WAIT_MAX);
        Router::new().route("/", get(async || ()).route_layer(limit.clone())).route_layer(limit.scope("outer"))
    }
    let cluster = FakeCluster::start().await.unwrap();
    let onceward = client(&[&cluster.url]);
    drop(build(&onceward).with_state::<()>(()));
    let first = build(&onceward).with_state(());
    let of_thread = thread::scope(|scope| scope.spawn(|| build(&onceward).with_state(())).join().unwrap());
    assert_eq!((status(&first, "ann").await, status(&of_thread, "ann").await), (200, 200));
    assert_eq!(status(&build(&onceward), "ann").await, 429);
}

#[tokio::test]
async fn headers_show_the_nearest_or_the_refusing_limit_and_list_all_policies() {
    // A policy's name is what it has left, and 7 refuses.
    let node = async |request: Request| {
        let body: Value =
            serde_json::from_slice(&axum::body::to_bytes(request.into_body(), 999).await.unwrap()).unwrap();
        let left = body["checks"][0]["policy"].as_str().unwrap().to_owned();
        let names = ["ratelimit", "ratelimit-policy", "ratelimit-limit", "ratelimit-remaining", "ratelimit-reset"];
        let status = if left == "7" { StatusCode::TOO_MANY_REQUESTS } else { StatusCode::OK };
        (status, names.map(|name| (name, left.clone())), Json(json!({ "results": [{ "allowed": left != "7" }] })))
    };
    let onceward = client(&[&serve(Router::new().route("/v1/limits/check", axum::routing::post(node))).await]);
    let layer = |left| RateLimit::new(&onceward, left).key(|_| Some("ann".to_owned())).timeout(WAIT_MAX);
    for (inner, outer, shown) in [("1", "10", "1"), ("10", "2", "2"), ("7", "2", "7")] {
        let response = ping(&app(layer(inner)).layer(layer(outer)), "ann").await;
        let all = |name| response.headers().get_all(name).iter().map(|it| it.to_str().unwrap()).collect::<Vec<_>>();
        assert_eq!(["ratelimit-limit", "ratelimit-remaining", "ratelimit-reset"].map(all), [[shown]; 3]);
        assert_eq!(["ratelimit", "ratelimit-policy"].map(all), [[&format!("{inner}, {outer}")]; 2]);
    }
}
