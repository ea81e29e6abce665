//! A route never loses the ids of its events unnoticed, whatever way the edits take.

use super::*;

const OTHER: &str = "whsec_another-secret";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_providers_retry_is_a_duplicate_after_any_edits_that_are_not_refused() {
    let (mut cluster, app) = (builder().start().await, Receiver::start().await);
    let (at, none) = (|path| Some(json!([route(path, json!({}))])), Some(json!([{ "path": "/**", "exempt": true }])));
    // Each story has the writes after the event, where `None` deletes the gate, and then the path and the secret.
    let stories = [
        (vec![at("/b"), none.clone()], "/b", SECRET),
        (vec![at("/b"), None], "/b", SECRET),
        (vec![none.clone()], "/b", SECRET),
        (vec![], "/b", OTHER),
    ];
    for (number, (writes, path, secret)) in stories.into_iter().enumerate() {
        let id = format!("evt_{number}");
        assert!(put_routes(&cluster, &app, json!([route("/a", json!({ "inbox": "a" }))])).await.status < 300);
        assert!(!is_duplicate(&cluster, "/a", &id).await);
        wait_until_no_event_waits(&cluster).await;
        for write in writes {
            match write {
                Some(routes) => drop(put_routes(&cluster, &app, routes).await.expect_status(200)),
                None => assert_eq!(command(&cluster, 1, &["gate", "delete", "api"]).0, 0),
            }
        }
        cluster.kill_all();
        cluster.start_all();
        cluster.wait_all_ready().await;
        let unnamed = json!([route(path, json!({ "secrets": [secret] }))]);
        let (status, said) = apply(&cluster, &app, "api", &unnamed);
        assert!(status == 3 && said.contains(r#"set receive.inbox to "a""#), "{number}: {said}");
        put_routes(&cluster, &app, unnamed.clone()).await.expect_status(409);

        for routes in [json!([route(path, json!({ "secrets": [secret], "inbox": "a" }))]), unnamed] {
            let (status, said) = apply(&cluster, &app, "api", &routes);
            assert_eq!(status, 0, "{number}: {said}");
        }
        let again = send(&cluster.gates()[2], path, secret, event(&id)).await.expect_status(200);
        assert_eq!(again.header("onceward-duplicate"), Some("true"), "{number}");
    }
    assert_eq!(app.count("/b"), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_route_must_name_its_inbox_only_if_another_may_have_its_ids() {
    let (cluster, app) = (builder().nodes(1).start().await, Receiver::start().await);
    let (wide, plain) = (route("/h/{name}", json!({})), |path| route(path, json!({})));
    let named = |path, inbox| route(path, json!({ "inbox": inbox }));
    put_routes(&cluster, &app, json!([wide, plain("/unused")])).await.expect_status(201);
    assert!(!is_duplicate(&cluster, "/h/t", "1").await);
    wait_until_no_event_waits(&cluster).await;
    let other = route("/other", json!({ "secrets": [OTHER] }));
    let split = [named("/h/t", "h-name"), named("/h/u", "h-u")];
    for (routes, status) in [
        (json!([wide, other]), 200),
        (json!([plain("/h/t"), wide]), 409),
        (json!([plain("/h/t"), plain("/h/u")]), 409),
        (json!([named("/h/{name}", "renamed")]), 409),
        (json!(split), 200),
        (json!([named("/h/{name}", "h-u")]), 409),
        (json!([other, plain("/h/u")]), 409),
        (json!([route("/github", json!({ "provider": "github" })), plain("/h/u")]), 200),
        // By now, only its events say that the inbox h-name was for Stripe.
        (json!([route("/octocat", json!({ "provider": "github", "secrets": [OTHER] })), plain("/h/u")]), 200),
        (json!([route("/lab", json!({ "provider": "gitlab-token", "secrets": [OTHER] })), plain("/h/u")]), 200),
        (json!([route("/chat", json!({ "provider": "slack", "secrets": [OTHER] })), plain("/h/u")]), 200),
    ] {
        let answer = put_routes(&cluster, &app, routes.clone()).await;
        assert!(answer.status == status, "{routes}: {answer:?}");
    }
    let id = inbox(&cluster.api(1), "h-name").await["app_id"].take();
    let discard = format!("/api/v1/app/{}", id.as_str().unwrap());
    cluster.api(1).send("DELETE", &discard, &[], Vec::new()).await.unwrap().expect_status(204);
    put_routes(&cluster, &app, json!([other, plain("/h/u")])).await.expect_status(200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn neither_a_second_path_nor_another_name_for_the_gate_leaves_ids_behind_unnoticed() {
    let (cluster, app) = (builder().start().await, Receiver::start().await);
    let (old, new) = (route("/old", json!({})), route("/new", json!({})));
    put_routes(&cluster, &app, json!([old])).await.expect_status(201);
    assert!(!is_duplicate(&cluster, "/old", "1").await);
    wait_until_no_event_waits(&cluster).await;
    for (gate, routes, remedy) in [
        ("api", json!([old, new]), "change the path of the route /old instead"),
        ("shop", json!([old]), "Keep that name"),
    ] {
        let (status, said) = apply(&cluster, &app, gate, &routes);
        assert!(status == 3 && said.contains(remedy), "{said}");
    }
    assert_eq!(apply(&cluster, &app, "api", &json!([new])).0, 0);
    assert!(is_duplicate(&cluster, "/new", "1").await);
}
