//! Tests that a receiving route that could not work as written is rejected, with the reason.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_receiving_route_is_rejected_with_a_hint_at_what_is_allowed() {
    let (cluster, app) = (builder().nodes(1).start().await, Receiver::start().await);
    let with = |name: &str, value: Value| {
        let mut route = route("/hooks", json!({}));
        route[name] = value;
        json!([route])
    };
    let receive = |more: Value| json!([route("/hooks", more)]);
    let following = |pairs: &[[&str; 2]]| {
        let named = Value::from_iter(pairs.iter().map(|[old, new]| json!({ "secret": old, "successor": new })));
        receive(json!({ "secrets": ["a", "b", "c"], "successors": named }))
    };
    for (routes, field, words) in [
        (following(&[["a", SECRET]]), "receive.successors[0].successor", "one of the route's secrets"),
        (following(&[["a", "b"], ["a", "c"]]), "receive.successors[1]", "a second successor"),
        (following(&[["a", "b"], ["b", "a"]]), "receive.successors[0]", "lead back"),
        (receive(json!({ "provider": "strip" })), "receive.provider", "must be one of adyen, github, gitlab-token"),
        (receive(json!({ "scheme": {} })), "receive", "provider or scheme, and not both"),
        (receive(json!({ "secrets": [] })), "receive.secrets", "1 to 8 entries"),
        (receive(json!({ "secrets": vec!["a"; 9] })), "receive.secrets", "at most 8"),
        (receive(json!({ "provider": "postmark" })), "receive.secrets[0]", "a user and a password"),
        (receive(json!({ "secrets": [" "] })), "receive.secrets[0]", "1 to 512 bytes"),
        (receive(json!({ "secret": SECRET })), "receive.secret", "secrets"),
        (receive(json!({ "provider": "svix" })), "receive.secrets[0]", "must be base64"),
        (receive(json!({ "provider": "svix", "secrets": ["whpk_YQ=="] })), "receive.secrets[0]", "is a public key"),
        (receive(json!({ "provider": "Twilio" })), "receive.public_url", "the URL that the provider signs"),
        (receive(json!({ "provider": "twilio", "public_url": "example.com" })), "receive.public_url", "https://api"),
        (receive(json!({ "provider": "meta" })), "receive.verify_token", "Meta's handshake"),
        (receive(json!({ "verify_token": "a" })), "receive.verify_token", "leave it out"),
        (receive(json!({ "concurrency": 33 })), "receive.concurrency", "1 to 32"),
        (receive(json!({ "rate_limit": 0 })), "receive.rate_limit", "1 to 1000000"),
        (receive(json!({ "ordering_key": "{account}" })), "receive.ordering_key", "like {body.customer}"),
        (receive(json!({ "inbox": "a/b" })), "receive.inbox", ""),
        (with("methods", json!(["PUT"])), "methods", "POST"),
        (with("exempt", json!(true)), "exempt", "not allowed for any other"),
        (with("limits", json!([{ "policy": "p", "key": "{client}" }])), "receive", "its rate_limit"),
        (json!([route("/a/b", json!({})), route("/a-b", json!({}))]), "receive.inbox", "an earlier route"),
    ] {
        let refused = put_routes(&cluster, &app, routes).await.expect_status(400);
        let is_said = |error: &Value| {
            error["field"].as_str().unwrap().ends_with(field) && error["message"].as_str().unwrap().contains(words)
        };
        assert!(refused.json()["errors"].as_array().unwrap().iter().any(is_said), "{field}: {}", refused.body);
        assert!(!refused.body.contains(SECRET), "{}", refused.body);
    }
    cluster.api(1).get("/v1/gates/api/inboxes").await.expect_status(404);
}
