//! Tests of several rate-limit layers in one app: which of them share a bucket, and whose headers a response gets.

use std::thread;

use axum::{Router, routing::get};
use onceward_client::{Onceward, middleware::RateLimit, testing::FakeCluster};

use crate::{WAIT_MAX, app, client, mock::DEAD_URL, options::panic_message, status};

#[test]
fn second_layer_with_an_equal_rate_needs_a_scope() {
    let onceward = client(&[DEAD_URL]);
    let limit = |rate| RateLimit::new(&onceward, rate);
    let first = limit("5/15min");
    let _app = app(first.clone());
    for (index, (second, is_refused)) in [
        (limit("5/15min"), true),
        (limit("1/s; 5 per 900 seconds"), true),
        (limit("api").reserve("5/15m", |_| 1), true),
        (first.clone().key(|_| None), true),
        (RateLimit::new(&onceward.clone().with_deadline(WAIT_MAX), "5/15min"), true),
        (first.clone(), false),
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

#[test]
fn a_rate_with_resets_needs_a_scope() {
    let login = |policy| RateLimit::new(&client(&[DEAD_URL]), policy).key(|_| None).resets([302]);
    assert!(panic_message(|| app(login("5/15min"))).is_some_and(|message| message.contains("add a scope")));
    for layer in [login("5/15min").scope("login"), login("5/15min").scope(""), login("guesses")] {
        assert_eq!(panic_message(|| app(layer)), None);
    }
}

#[test]
fn no_refusal_suggests_a_scope_for_a_layer_with_a_stored_policy() {
    let onceward = client(&[DEAD_URL]);
    let limit = |rate| RateLimit::new(&onceward, rate);
    let _app = app(limit("5/15min"));
    for layer in [
        limit("5/15min").and("monthly"),
        limit("5/15min").slots("exports"),
        limit("5/15min").reserve("monthly", |_| 1),
        limit("6/15min").and("guesses").key(|_| None).resets([302]),
    ] {
        let message = panic_message(|| app(layer)).expect("the layer is refused");
        assert!(message.contains("a layer of its own") && !message.contains("add a scope"), "{message}");
    }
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
