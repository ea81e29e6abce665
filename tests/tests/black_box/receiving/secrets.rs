//! The secrets of routes are never shown, are encrypted, can be rotated, and are in backups.

use std::{fs, path::Path};

use onceward_tests::node::Node;

use super::*;

const NEW: &str = "whsec_the-second-secret-of-the-route";

fn keys(ids: &[u8]) -> toml::Value {
    let keys = ids.iter().map(|id| json!({ "id": id, "secret": id.to_string().repeat(32) }));
    toml::Value::try_from(keys.collect::<Value>()).unwrap()
}

fn has_secret(path: &Path) -> bool {
    match fs::read_dir(path) {
        Ok(entries) => entries.map(|entry| entry.unwrap().path()).any(|path| has_secret(&path)),
        Err(_) => String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).contains("secret-of-the-route"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_secret_is_shown_nowhere_and_its_mask_keeps_it_through_a_rotation() {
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
        assert!(signed_at(&got, SECRET).and(signed_at(&got, NEW)).is_some(), "{got:?}");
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
    with(json!([masks[0]])).await.expect_status(200);
    send(gate, "/hooks", SECRET, event("3")).await.expect_status(401);
    send(gate, "/hooks", NEW, event("3")).await.expect_status(200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_secret_is_reencrypted_and_a_backup_has_it_with_the_ids_and_the_waiting_events() {
    let builder = || builder().nodes(1).set("storage.min_free_bytes", 0);
    let (mut old, mut app) = (builder().start().await, Receiver::start().await);
    put_routes(&old, &app, json!([route("/hooks", json!({}))])).await.expect_status(201);
    app.stop().await;
    send(&old.gates()[0], "/hooks", SECRET, event("1")).await.expect_status(200);
    for ids in [&[1][..], &[2, 1]] {
        crate::growing::restart_with(&mut old, 1, "webhooks.keys", keys(ids));
        old.wait_ready(1).await;
        says(&old, &["reencrypt"], "1 value").await;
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
