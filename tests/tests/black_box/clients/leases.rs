//! The cases that the application of every framework must pass for plans, slots, and costs that are known only after
//! the request.

use std::future::pending;

use futures::future::join;
use onceward_tests::client::ApiClient;
use reqwest::{Method, RequestBuilder, Response};
use serde_json::{Value, json};
use tokio::sync::Notify;

use super::{
    apps::{App, AppResponse, send},
    eventually,
};

/// Stores the policies for these cases. Their buckets refill one token a day, and no check is decided without its
/// shard.
pub async fn put_policies(node: &ApiClient) {
    let bucket = |burst: u64| json!({ "rate": "1/day", "burst": burst, "plans": { "pro": { "rate": "1/day", "burst": 9_000 } } });
    let slots = json!({ "algorithm": "concurrency", "limit": 1, "plans": { "pro": { "limit": 2 } } });
    for (name, mut policy) in
        [("requests", bucket(50)), ("tokens", bucket(5_000)), ("login", bucket(2)), ("slots", slots)]
    {
        (policy["on_unavailable"], policy["timeout_ms"]) = (json!("deny"), json!(2_000));
        node.put_policy(name, policy).await.expect_status(201);
    }
}

pub async fn run_all(app: &App, node: ApiClient) {
    run(app, &node, "sequence", slot_is_freed_before_the_response_however_the_handler_ends).await;
    run(app, &node, "busy", refusal_by_the_concurrency_limit_consumes_no_tokens).await;
    run(app, &node, "plan", a_request_may_name_its_plan).await;
    run(app, &node, "stream", a_stream_keeps_its_slot_until_it_ends).await;
    run(app, &node, "left", a_client_that_hangs_up_pays_the_cost_or_else_the_estimate).await;
    run(app, &node, "keyed", idempotent_call_keeps_its_slot_after_a_disconnect_and_is_charged_once).await;
    run(app, &node, "login", login_limit_reserves_for_each_attempt_but_charges_only_failures).await;
}

/// Runs a case, and restarts it with a new user if a shard doesn't respond in time.
async fn run(app: &App, node: &ApiClient, name: &str, case: impl AsyncFn(&User<'_>)) {
    for round in 0..10 {
        let user = User { app, node, name: format!("{}-{name}-{round}", app.name), outage: Notify::new() };
        tokio::select! {
            () = case(&user) => return,
            () = user.outage.notified() => app.bank.release_all(),
        }
    }
    panic!("{}: each round of {name} got 503", app.name);
}

struct User<'a> {
    app: &'a App,
    node: &'a ApiClient,
    /// The user's name, which is also the id of their order.
    name: String,
    outage: Notify,
}

impl User<'_> {
    fn post(&self, query: &str) -> RequestBuilder {
        let request = self.app.post(&format!("/payments?order={}{query}", self.name));
        request.header("x-user", &self.name).body(r#"{"amount": 42}"#)
    }

    fn paid(&self, query: &str) -> RequestBuilder {
        self.post(query).header("x-limit", "paid")
    }

    async fn send(&self, request: RequestBuilder) -> AppResponse {
        let reply = send(request).await;
        let is_misconfigured = String::from_utf8_lossy(&reply.body).contains("its owner finds the reason");
        self.unless(matches!(reply.status, 503 | 504) && !is_misconfigured, reply).await
    }

    /// Sends a request, and returns the response before its body is read.
    async fn open(&self, request: RequestBuilder) -> Response {
        let response = request.send().await.unwrap();
        self.unless(response.status() == 503, response).await
    }

    async fn unless<T>(&self, is_outage: bool, value: T) -> T {
        if is_outage {
            self.outage.notify_one();
            pending::<()>().await;
        }
        value
    }

    async fn usage(&self, policy: &str) -> Value {
        let path = format!("/v1/limits/{policy}/{}", self.name);
        eventually(&path, async || Some(self.node.get(&path).await.json()).filter(|usage| usage["used"].is_u64())).await
    }

    /// Returns the slots in use, the tokens consumed, and how many of those are only reserved.
    async fn state(&self) -> Value {
        let (slots, tokens) = (self.usage("slots").await, self.usage("tokens").await);
        let gone = tokens["limit"].as_u64().unwrap() - tokens["remaining"].as_u64().unwrap();
        json!([slots["used"], gone, tokens["reserved"]])
    }

    async fn expect(&self, state: [u64; 3]) {
        assert_eq!(self.state().await, json!(state), "{}", self.name);
    }

    async fn wait_for(&self, state: [u64; 3]) {
        let what = format!("{} has {state:?}", self.name);
        eventually(&what, async || (self.state().await == json!(state)).then_some(())).await;
    }
}

async fn slot_is_freed_before_the_response_however_the_handler_ends(user: &User<'_>) {
    let ping = |method| user.app.request(method, "/ping").header("x-limit", "paid").header("x-user", &user.name);
    let mut spent = 0;
    for (request, status, cost) in [
        (user.paid("&cost=7"), 201, 7),
        (user.paid("&cost=250"), 201, 250),
        (user.paid("&size=100000"), 201, 100),
        (user.paid("&size=100000&length=1&cost=0"), 201, 0),
        (user.paid("&cost=3&crash=1"), 500, 3),
        (ping(Method::GET), 200, 100),
        (ping(Method::HEAD), 200, 100),
        (user.post("").header("x-outer", "paid").header("x-limit", "missing"), 503, 0),
        (user.post("").header("x-outer", "paid").header("idempotency-key", ""), 400, 0),
    ] {
        let told = format!("{}: {request:?}", user.name);
        assert_eq!(user.send(request).await.status, status, "{told}");
        spent += cost;
        user.expect([0, spent, 0]).await;
    }
    assert_eq!(user.usage("requests").await["remaining"], 50 - 9, "{}", user.name);
}

async fn refusal_by_the_concurrency_limit_consumes_no_tokens(user: &User<'_>) {
    user.app.bank.hold(&user.name);
    let (first, ()) = join(user.send(user.paid("&cost=30")), async {
        user.app.wait_for_charge(&user.name).await;
        user.app.expect(&user.send(user.paid("")).await, 429, "rate_limited");
        user.expect([1, 100, 100]).await;
        user.app.bank.release(&user.name);
    })
    .await;
    user.app.expect(&first, 201, "");
    user.expect([0, 30, 0]).await;
    assert_eq!(user.usage("requests").await["remaining"], 49, "{}", user.name);
}

async fn a_request_may_name_its_plan(user: &User<'_>) {
    let reply = user.send(user.paid("").header("x-plan", "pro")).await;
    let policies = reply.header("ratelimit-policy").unwrap_or_default();
    assert!(policies.contains(r#""tokens";q=9000"#) && policies.contains(r#""slots";q=2"#), "{}: {reply:?}", user.name);
    user.app.expect(&user.send(user.paid("").header("x-plan", "gold")).await, 503, "unavailable");
}

async fn a_stream_keeps_its_slot_until_it_ends(user: &User<'_>) {
    let rest = format!("{}-rest", user.name);
    user.app.bank.hold(&rest);
    let mut response = user.open(user.paid(&format!("&rest={rest}"))).await;
    assert_eq!(response.chunk().await.unwrap().unwrap(), "first", "{}", user.name);
    user.expect([1, 100, 100]).await;
    user.app.bank.release(&rest);
    assert_eq!(response.text().await.unwrap(), "last", "{}", user.name);
    user.expect([0, 40, 0]).await;
}

async fn a_client_that_hangs_up_pays_the_cost_or_else_the_estimate(user: &User<'_>) {
    for (cost, spent) in [("&cost=5", 5), ("&cost=150", 155), ("", 255)] {
        let mut response = user.open(user.paid(&format!("&rest=endless{cost}"))).await;
        assert!(response.status() == 201 && response.chunk().await.unwrap().is_some(), "{}", user.name);
        drop(response);
        user.wait_for([0, spent, 0]).await;
    }
}

async fn idempotent_call_keeps_its_slot_after_a_disconnect_and_is_charged_once(user: &User<'_>) {
    let request = || user.post("&cost=150").header("x-outer", "paid").header("idempotency-key", "k");
    user.app.bank.hold(&user.name);
    tokio::select! {
        reply = user.send(request()) => panic!("{}: {reply:?}", user.name),
        () = user.app.wait_for_charge(&user.name) => {}
    }
    // A renewal of the key shows that the application has run since the client disconnected.
    let path = format!("/v1/idempotency/{}/k", user.name);
    let key = async || user.node.get(&path).await.json();
    let lease_end = async || key().await["lease_expires_at"].take();
    let before = lease_end().await;
    eventually(&format!("{path} is renewed"), async || (lease_end().await != before).then_some(())).await;
    user.expect([1, 100, 100]).await;
    user.app.bank.release(&user.name);
    user.wait_for([0, 150, 0]).await;
    eventually(&format!("{path} is completed"), async || (key().await["state"] == "completed").then_some(())).await;
    for _ in 0..2 {
        assert_eq!(user.send(request()).await.header("idempotent-replayed"), Some("true"), "{}", user.name);
    }
    user.expect([0, 150, 0]).await;
}

async fn login_limit_reserves_for_each_attempt_but_charges_only_failures(user: &User<'_>) {
    let login = |status: u16| user.send(user.post(&format!("&status={status}")).header("x-limit", "login"));
    user.app.bank.hold(&user.name);
    join(login(200), async {
        user.app.wait_for_charge(&user.name).await;
        assert_eq!(user.usage("login").await["remaining"], 1, "{}", user.name);
        user.app.bank.release(&user.name);
    })
    .await;
    for (asked, status) in [(401, 401), (200, 200), (200, 200), (401, 401), (200, 429)] {
        assert_eq!(login(asked).await.status, status, "{}", user.name);
    }
}
