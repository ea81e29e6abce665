//! Signing secrets, headers and passwords are encrypted wherever a node keeps them.

use std::{collections::BTreeSet, fs, path::Path};

use memchr::memmem;
use onceward_tests::{
    client::ApiClient,
    cluster::Cluster,
    config::TOKEN,
    receiver::{Behaviour, Receiver},
};
use serde_json::json;

use super::{SOON, cluster};
use crate::command;

/// The secrets to search for: a signing key as its bytes and in base64, the value of a header, a password, and the
/// secret in a chat's URL.
const CONFIDENTIAL: [&str; 5] =
    ["raw-signing-key-24-bytes", "cmF3LXNpZ25pbmcta2V5LTI0LWJ5dGVz", "value-of-a-header", "a-password-in-a-url", CHAT];
const CHAT: &str = "Zq8xK2vLm4TnB7wRy1";

/// Adds to `found` each secret of `CONFIDENTIAL` that occurs in a file below `dir`.
fn search(dir: &Path, found: &mut BTreeSet<&'static str>) {
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            search(&path, found);
        } else if let Ok(bytes) = fs::read(&path) {
            let is_there = |text: &str| memmem::find(&bytes, text.as_bytes()).is_some();
            found.extend(CONFIDENTIAL.into_iter().filter(|text| is_there(text)));
        }
    }
}

fn keys(ids: &[i64]) -> toml::Value {
    let key = |id: &i64| {
        toml::toml! { secret = "a key of this test, with more than 32 bytes" }
            .into_iter()
            .chain([("id".to_owned(), toml::Value::Integer(*id))])
    };
    toml::Value::Array(ids.iter().map(|id| toml::Value::Table(key(id).collect())).collect())
}

async fn deliver(cluster: &Cluster, receiver: &Receiver, count: usize) {
    cluster.api(2).publish("shop", "t", &json!({ "n": count })).await;
    let came = receiver.wait("/", count, SOON).await;
    let last = &came[count - 1];
    assert_eq!(
        (last.header("x-token"), last.header("authorization")),
        (CONFIDENTIAL[2], "Basic YW5uOmEtcGFzc3dvcmQtaW4tYS11cmw=")
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_file_contains_a_plaintext_secret_when_encryption_keys_are_set() {
    for ids in [&[][..], &[1]] {
        let mut cluster = cluster().set("webhooks.keys", keys(ids)).start().await;
        let (receiver, api) = (Receiver::start().await, cluster.api(1));
        api.create_app("shop").await;
        let url = receiver.url("/").replace("http://", "http://ann:a-password-in-a-url@");
        let more = json!({ "secret": format!("whsec_{}", CONFIDENTIAL[1]), "headers": { "x-token": CONFIDENTIAL[2] } });
        let endpoint = api.create_endpoint_at("shop", &url, "/", more).await;
        assert_eq!(cluster.api(3).secret("shop", &endpoint.id).await, format!("whsec_{}", CONFIDENTIAL[1]));
        deliver(&cluster, &receiver, 1).await;

        // A new key is added on all nodes, and then it encrypts.
        if !ids.is_empty() {
            cluster.kill_all();
            (1..=3).for_each(|node| cluster.set(node, "webhooks.keys", keys(&[2, 1])));
            cluster.start_all();
            cluster.wait_all_ready().await;
            deliver(&cluster, &receiver, 2).await;
        }
        cluster.stop_all().await;
        let mut found = BTreeSet::new();
        search(cluster.dir(), &mut found);
        match ids {
            // Without keys, the search must find the plaintext secrets.
            [] => assert!(found.contains(CONFIDENTIAL[0]) && found.contains(CONFIDENTIAL[3]), "{found:?}"),
            _ => assert!(found.is_empty(), "{found:?}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_path_of_any_url_is_sealed_and_shown_only_to_who_may_read_the_endpoint() {
    let service = "a-token-of-this-test-with-the-role-service";
    let tokens =
        json!([{"name": "a", "secret": TOKEN, "role": "admin"}, {"name": "s", "secret": service, "role": "service"}]);
    let builder = cluster().nodes(1).set("webhooks.keys", keys(&[1]));
    let mut cluster = builder.set("auth.tokens", toml::Value::try_from(tokens).unwrap()).start().await;
    let [admin, service] =
        [TOKEN, service].map(|token| ApiClient::with_token(cluster.api(1).url, token, [127, 0, 0, 1].into()));
    let receiver = Receiver::start().await;
    for (number, (given, shown)) in
        [("", ""), ("ann@", "ann@"), ("ann:a-password-in-a-url@", "ann:****@")].iter().enumerate()
    {
        let (app, secret) = (format!("app{number}"), format!("/{number}?code={CHAT}"));
        let url = |credentials, rest: &str| receiver.url(rest).replace("//", &format!("//{credentials}"));
        admin.create_app(&app).await;
        let id = admin.create_endpoint_at(&app, &url(given, &secret), &secret, json!({})).await.id;
        let endpoint = format!("/app/{app}/endpoint/{id}");
        // What a GET shows can be written back.
        for (method, body) in [("PUT", json!({"url": url(shown, &secret)})), ("PATCH", json!({"description": "a"}))] {
            assert_eq!(
                admin.webhooks(method, &endpoint, &body).await.expect_status(200).json()["url"],
                url(shown, &secret)
            );
        }
        let message = service.publish(&app, "t", &json!({})).await.id;
        assert_eq!(service.wait_attempts(&app, &message, 1, SOON).await[0]["url"], receiver.url(""));
        let came = receiver.wait(&secret, 1, SOON).await;
        assert_eq!(came[0].headers.get("authorization").map(|it| it.len()), [None, Some(14), Some(38)][number]);
        for (api, expected) in [(&service, receiver.url("")), (&admin, url(shown, &secret))] {
            assert_eq!(
                api.webhooks_get(&format!("/app/{app}/msg/{message}/endpoint")).await.json()["data"][0]["url"],
                expected
            );
        }
        let without_path = admin.webhooks("PATCH", &endpoint, &json!({"url": url(given, "")})).await;
        assert_eq!(without_path.expect_status(200).json()["url"], url(shown, "/"));
    }
    cluster.stop_all().await;
    let mut found = BTreeSet::new();
    search(cluster.dir(), &mut found);
    assert!(found.is_empty(), "{found:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_reencrypt_no_value_is_plaintext_and_none_needs_an_old_key() {
    async fn restart_with(cluster: &mut Cluster, ids: &[i64]) {
        cluster.kill_all();
        (1..=3).for_each(|node| cluster.set(node, "webhooks.keys", keys(ids)));
        cluster.start_all();
        cluster.wait_all_ready().await;
    }
    let mut cluster = cluster().data_shards(2).start().await;
    let (receiver, api) = (Receiver::start().await, cluster.api(1));
    api.create_app("shop").await;
    let url = receiver.url("/").replace("http://", "http://ann:a-password-in-a-url@");
    let endpoint =
        api.create_endpoint_at("shop", &url, "/", json!({ "headers": { "x-token": CONFIDENTIAL[2] } })).await;
    let former = api.secret("shop", &endpoint.id).await;
    api.webhooks("POST", &format!("/app/shop/endpoint/{}/secret/rotate", endpoint.id), &json!({}))
        .await
        .expect_status(200);
    // These are more than one page.
    api.create_app("many").await;
    for _ in 0..260 {
        api.create_endpoint("many", &receiver, "/many", json!({})).await;
    }
    let operational = json!({ "url": receiver.url("/operations") });
    api.webhooks("POST", "/operational-webhook/endpoint", &operational).await.expect_status(201);
    assert!(command(&cluster, 1, &["reencrypt"]).1.contains("set webhooks.keys"));

    restart_with(&mut cluster, &[1]).await;
    assert_eq!(command(&cluster, 2, &["reencrypt"]).0, 0);
    restart_with(&mut cluster, &[2]).await;
    // The operational endpoint is on each of the three shards. Each endpoint has a secret and a path.
    let (code, said) = command(&cluster, 2, &["reencrypt"]);
    assert!(code == 1 && said.contains(&format!("decrypts {} others", 4 + 2 * (260 + 3))), "{said}");
    restart_with(&mut cluster, &[2, 1]).await;
    assert_eq!(command(&cluster, 3, &["reencrypt"]).0, 0);
    restart_with(&mut cluster, &[2]).await;
    let (code, said) = command(&cluster, 1, &["reencrypt"]);
    assert!(code == 0 && said.starts_with("0 values"), "{said}");

    deliver(&cluster, &receiver, 1).await;
    let came = &receiver.deliveries("/")[0];
    assert!(came.is_signed_with(&former) && came.is_signed_with(&api.secret("shop", &endpoint.id).await));
    api.create_endpoint("shop", &receiver, "/another", json!({})).await;
    receiver.wait("/operations", 1, SOON).await;
    cluster.assert_equal_state().await;
}

/// Publishes a message, and checks that it reaches these paths, and that no list of its attempts has a chat's secret.
async fn deliver_to_chats(cluster: &Cluster, receiver: &Receiver, paths: &[String]) -> String {
    let (api, before) = (cluster.api(2), Vec::from_iter(paths.iter().map(|path| receiver.count(path))));
    let message = api.publish("shop", "t", &json!({})).await.id;
    for (path, before) in paths.iter().zip(before) {
        receiver.wait(path, before + 1, SOON).await;
    }
    api.wait_attempts("shop", &message, paths.len(), SOON).await;
    message
}

async fn assert_secret_is_not_shown(cluster: &Cluster, message: &str) {
    let api = cluster.api(3);
    let attempt = api.attempts("shop", message).await.remove(0);
    let (attempt, endpoint) = (attempt["id"].as_str().unwrap(), attempt["endpointId"].as_str().unwrap());
    for path in [
        format!("attempt/msg/{message}"),
        format!("attempt/endpoint/{endpoint}"),
        format!("msg/{message}/attempt/{attempt}"),
        format!("msg/{message}/endpoint"),
    ] {
        let shown = api.webhooks_get(&format!("/app/shop/{path}")).await.expect_status(200).body;
        assert!(shown.contains("http://127.0.0.1") && !shown.contains(CHAT), "{path}: {shown}");
    }
    let (code, listed) = command(cluster, 1, &["endpoint", "list", "shop"]);
    assert!(code == 0 && listed.contains("http://127.0.0.1") && !listed.contains(CHAT), "{listed}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn url_of_a_chat_is_in_no_file_and_no_attempt_however_it_is_written() {
    let mut cluster = cluster().data_shards(1).set("webhooks.keys", keys(&[1])).start().await;
    let (receiver, api) = (Receiver::start().await, cluster.api(1));
    api.create_app("shop").await;
    let paths = ["post", "put", "patch", "read"].map(|name| format!("/{name}/{CHAT}"));
    let echo = format!("Cannot POST {}", paths[0]).into_bytes();
    receiver.behave(&paths[0], Behaviour::AnswerWith { status: 200, headers: Vec::new(), body: echo });
    let chat = |uid: &str, path: &str| json!({ "uid": uid, "url": receiver.url(path), "preset": "teams" });
    let template = json!({ "url": receiver.url(&paths[1]), "template": { "text": "{event.type}" } });
    for (method, path, body) in [
        ("POST", "", chat("post", &paths[0])),
        ("PUT", "/put", template),
        ("POST", "", chat("patch", "/other")),
        ("PATCH", "/patch", json!({ "url": receiver.url(&paths[2]) })),
        ("PATCH", "/patch", json!({ "preset": null })),
        ("PATCH", "/patch", json!({ "template": { "text": "{event.id}" } })),
        ("POST", "", chat("read", &paths[3])),
    ] {
        assert!(api.webhooks(method, &format!("/app/shop/endpoint{path}"), &body).await.status < 300);
    }
    let read = cluster.api(3).webhooks_get("/app/shop/endpoint/read").await.json();
    assert_eq!(read["url"], receiver.url(&paths[3]));
    api.webhooks("PUT", "/app/shop/endpoint/read", &read).await.expect_status(200);
    cluster.kill_all();
    cluster.start_all();
    cluster.wait_all_ready().await;
    assert_secret_is_not_shown(&cluster, &deliver_to_chats(&cluster, &receiver, &paths).await).await;
    cluster.stop_all().await;
    let mut found = BTreeSet::new();
    search(cluster.dir(), &mut found);
    assert!(found.is_empty(), "{found:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn url_that_becomes_a_chats_is_hidden_in_old_attempts() {
    let mut cluster = cluster().data_shards(1).set("webhooks.keys", keys(&[1])).start().await;
    let (receiver, api, paths) = (Receiver::start().await, cluster.api(1), [format!("/{CHAT}")]);
    api.create_app("shop").await;
    api.create_endpoint("shop", &receiver, &paths[0], json!({ "uid": "chat" })).await;
    let echo = format!("Cannot POST {}", paths[0]).into_bytes();
    receiver.behave(&paths[0], Behaviour::AnswerWith { status: 200, headers: Vec::new(), body: echo });
    let message = deliver_to_chats(&cluster, &receiver, &paths).await;
    api.webhooks("PATCH", "/app/shop/endpoint/chat", &json!({ "preset": "teams" })).await.expect_status(200);
    assert_secret_is_not_shown(&cluster, &message).await;
    assert_eq!(api.webhooks_get("/app/shop/endpoint/chat").await.json()["url"], receiver.url(&paths[0]));
    assert_secret_is_not_shown(&cluster, &deliver_to_chats(&cluster, &receiver, &paths).await).await;
    cluster.assert_equal_state().await;
}
