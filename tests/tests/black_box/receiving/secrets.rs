//! The secrets of routes are never shown, are encrypted, can be rotated, and are in backups.

use std::{fs, path::Path};

use onceward_tests::node::Node;

use super::*;

const NEW: &str = "whsec_the-second-secret-of-the-route";

fn keys(ids: &[u8]) -> toml::Value {
    let keys = ids.iter().map(|id| json!({ "id": id, "secret": id.to_string().repeat(32) }));
    toml::Value::try_from(keys.collect::<Value>()).unwrap()
}

/// Returns whether the text contains a route's secret, in plain text or in base64.
fn is_revealing(text: &str) -> bool {
    text.contains("secret-of-the-route") || text.contains("c2VjcmV0LW9mLXRoZS1yb3V0")
}

fn has_secret(path: &Path) -> bool {
    match fs::read_dir(path) {
        Ok(entries) => entries.map(|entry| entry.unwrap().path()).any(|path| has_secret(&path)),
        Err(_) => is_revealing(&String::from_utf8_lossy(&fs::read(path).unwrap_or_default())),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn route_secret_is_never_shown_and_writing_back_its_mask_keeps_it_during_rotation() {
    let (cluster, app) = (builder().set("webhooks.keys", keys(&[1])).start().await, Receiver::start().await);
    let (api, gate) = (cluster.api(2), &cluster.gates()[2]);
    let with = async |secrets: Value| {
        put_routes(&cluster, &app, json!([route("/hooks", json!({ "secrets": secrets }))])).await
    };
    let stored = with(json!([format!("\u{feff}{SECRET}\r\n")])).await.expect_status(201).json();
    let again = api.try_json("PUT", "/v1/gates/api", &read(&api, "/v1/gates/api").await).await.unwrap();
    assert_eq!(again.expect_status(200).json(), stored);
    assert!(with(json!(["****00000000"])).await.expect_status(400).body.contains("write the secret itself"));

    let rotating = with(json!([NEW, stored["routes"][0]["receive"]["secrets"][0]])).await.expect_status(200).json();
    for (id, secret) in [("1", SECRET), ("2", NEW)] {
        send(gate, "/hooks", secret, event(id)).await.expect_status(200);
    }
    for got in app.wait("/hooks", 2, WAIT_MAX).await {
        assert_eq!(
            [SECRET, NEW].map(|secret| signed_at(&got, secret).is_some()),
            ["1", "2"].map(|id| id_of(&got) == id)
        );
    }
    let explained =
        api.try_json("POST", "/v1/gates/api/explain", &json!({ "method": "POST", "path": "/hooks" })).await.unwrap();
    assert!(explained.body.contains("stores it in the inbox hooks"), "{explained:?}");
    let mut shown =
        vec![rotating.to_string(), explained.body, command(&cluster, 1, &["gate", "get", "api", "--json"]).1];
    for path in ["/v1/gates", "/v1/audit", "/console/gates", "/console/inbox/api/hooks"] {
        shown.push(api.get(path).await.expect_status(200).body);
    }
    assert!(shown.iter().all(|text| !text.contains("secret-of-the-route")) && !has_secret(cluster.dir()));

    let masks = &rotating["routes"][0]["receive"]["secrets"];
    assert_ne!(masks[0], masks[1]);
    wait_until_no_event_waits(&cluster).await;
    with(json!([masks[0]])).await.expect_status(200);
    send(gate, "/hooks", SECRET, event("3")).await.expect_status(401);
    send(gate, "/hooks", NEW, event("3")).await.expect_status(200);

    wait_until_no_event_waits(&cluster).await;
    let as_token = async |secret: &Value| {
        let receive = json!({ "provider": "telegram", "secrets": [secret] });
        put_routes(&cluster, &app, json!([{ "path": "/hooks", "receive": receive }])).await
    };
    assert!(as_token(&masks[0]).await.expect_status(400).body.contains("clear text"));
    let stored = as_token(&json!("a-token-of-the-route")).await.expect_status(200).json();
    as_token(&stored["routes"][0]["receive"]["secrets"][0]).await.expect_status(200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn route_secret_is_reencrypted_and_backed_up_with_event_ids_and_waiting_events() {
    let builder = || builder().nodes(1).set("storage.min_free_bytes", 0);
    let (mut old, mut app) = (builder().start().await, Receiver::start().await);
    put_routes(&old, &app, json!([route("/hooks", json!({}))])).await.expect_status(201);
    app.stop().await;
    send(&old.gates()[0], "/hooks", SECRET, event("1")).await.expect_status(200);
    for ids in [&[1][..], &[2, 1]] {
        crate::growing::restart_with(&mut old, 1, "webhooks.keys", keys(ids));
        old.wait_ready(1).await;
        wait_for_output(&old, &["reencrypt"], "1 value").await;
    }
    let place = tempfile::tempdir().unwrap();
    let backups = place.path().to_str().unwrap();
    let (status, said) = command(&old, 1, &["backup", "--to", backups]);
    assert_eq!(status, 0, "{said}");
    old.kill(1);

    let mut new = builder().prepare();
    let other_secret = toml::Value::try_from(json!([{ "id": 2, "secret": "x".repeat(32) }])).unwrap();
    for (keys, status, words) in
        [(keys(&[1]), 3, "the key 2"), (other_secret, 3, "a secret of the gate api"), (keys(&[2]), 0, "")]
    {
        new.set(1, "webhooks.keys", keys);
        let output = Node::run(&["restore", "--from", backups, "--config", new.node(1).config_file.to_str().unwrap()]);
        assert!(
            output.status.code() == Some(status) && String::from_utf8_lossy(&output.stderr).contains(words),
            "{output:?}"
        );
    }
    new.start(1);
    new.wait_ready(1).await;
    app.listen().await;
    assert_eq!(send(&new.gates()[0], "/hooks", SECRET, event("1")).await.header("onceward-duplicate"), Some("true"));
    assert_eq!(inbox(&new.api(1), "hooks").await["stored"], 1);
    assert_eq!(command(&new, 1, &["restored", "release-deliveries"]).0, 0);
    assert!(signed_at(&app.wait("/hooks", 1, WAIT_MAX).await[0], SECRET).is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn provider_token_reaches_the_app_after_a_crash_but_is_never_stored_shown_or_logged() {
    /// Basic credentials with the name `user` and the secret as the password.
    const BASIC: &str = "Basic dXNlcjp3aHNlY190aGUtZmlyc3Qtc2VjcmV0LW9mLXRoZS1yb3V0ZQ==";
    let builder = builder().set("webhooks.keys", keys(&[1])).set("log.level", "debug");
    let (mut cluster, app) = (builder.start().await, Receiver::start().await);
    let query = format!("/query?a=%7e+&t={SECRET}&z");
    let places = [
        ("header", json!({ "header": "X-Proof" }), SECRET, "/header", ("x-proof", SECRET)),
        ("basic", json!("basic"), &format!("user:{SECRET}"), "/basic", ("authorization", BASIC)),
        ("query", json!({ "query": "t" }), SECRET, &query, ("x-signature-ed25519", "of the provider")),
    ];
    let routes = places.iter().map(|(name, token, secret, ..)| {
        json!({ "path": format!("/{name}"), "receive": { "scheme": { "token": token }, "secrets": [secret] } })
    });
    put_routes(&cluster, &app, routes.collect()).await.expect_status(201);
    let gate = &cluster.gates()[0];
    for (name, _, _, target, header) in &places {
        let echo = format!("can't take {target} with {header:?}").into_bytes();
        app.behave(target, Behaviour::AnswerWith { status: 500, headers: Vec::new(), body: echo });
        let without = gate.send("POST", &format!("/{name}?t=guess"), &[], event("1")).await.unwrap().expect_status(401);
        assert_eq!(without.header("www-authenticate").is_some_and(|it| it.starts_with("Basic")), *name == "basic");
        gate.send("POST", target, &[*header, ("x-original-uri", target)], event("1")).await.unwrap().expect_status(200);
        let id = inbox(&cluster.api(1), name).await["app_id"].as_str().unwrap().to_owned();
        let events = read(&cluster.api(1), &format!("/api/v1/app/{id}/msg")).await;
        let attempts = wait_for_output(
            &cluster,
            &["message", "attempts", &id, events["data"][0]["id"].as_str().unwrap(), "--json"],
            "can't take",
        )
        .await;
        assert!(!is_revealing(&format!("{events}{attempts}")), "{events}{attempts}");
    }
    cluster.kill_all();
    assert!(!has_secret(cluster.dir()));
    places.iter().for_each(|(_, _, _, target, _)| app.behave(target, Behaviour::Answer(200)));
    cluster.start_all();
    for (_, _, _, target, (header, value)) in &places {
        let is_accepted = |got: &Delivery| got.status == 200 && got.header(header) == *value;
        until(target, WAIT_MAX, async || app.deliveries(target).iter().any(is_accepted)).await;
    }
}
