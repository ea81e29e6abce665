//! Tests that deliveries can carry a signature in the scheme of the endpoint's previous sender, beside the standard
//! one.

use std::process::Stdio;

use onceward_tests::receiver::Receiver;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::Command,
};

use super::{SOON, cluster};
use crate::{
    WAIT_MAX, command,
    scripts::{JAVASCRIPT, installed},
};

const ENDPOINT: &str = "/app/shop/endpoint/e";
const SECRET: &str = "whsec_the former secret é";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_libraries_of_stripe_and_github_verify_deliveries_after_a_crash() {
    require!(JAVASCRIPT);
    let mut script = Command::new("node");
    script.arg("sdk/former_signatures.mjs").arg(installed(JAVASCRIPT)).stdout(Stdio::piped()).kill_on_drop(true);
    let mut server = script.spawn().unwrap();
    let url = BufReader::new(server.stdout.take().unwrap()).lines().next_line().await.unwrap().unwrap();
    let key = json!([{ "id": 1, "secret": "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=" }]);
    let mut cluster = cluster().data_shards(1).set("webhooks.keys", toml::Value::try_from(key).unwrap()).start().await;
    let api = cluster.api(1);
    for (provider, secret, more) in [
        ("stripe", SECRET, &[][..]),
        ("github", SECRET, &["--template", r#"{"wrapped": "{payload}"}"#]),
        ("stripe", "another", &[]),
    ] {
        let mut add = Command::new(onceward_tests::node::binary());
        add.args(["endpoint", "add", "shop", &format!("{url}/{provider}"), "--second-signature", provider]).args(more);
        let added = add.args(["--url", &api.url]).env("ONCEWARD_SIGNATURE_SECRET", secret).output().await.unwrap();
        assert!(added.status.success(), "{added:?}");
    }
    cluster.kill_all();
    cluster.start_all();
    cluster.wait_all_ready().await;
    let message = api.publish("shop", "order.paid", &json!({ "note": "naïve \"☃\"" })).await;
    let mut attempts = api.wait_attempts("shop", &message.id, 3, WAIT_MAX).await;
    attempts.sort_by_key(|it| it["endpointId"].to_string());
    attempts.dedup_by_key(|it| it["endpointId"].clone());
    assert_eq!(Vec::from_iter(attempts.iter().map(|it| &it["responseStatusCode"])), [204, 204, 400], "{attempts:?}");
    assert!(!api.webhooks_get("/app/shop/endpoint").await.body.contains("former secret"));
    cluster.assert_equal_state().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn second_signature_is_unchanged_by_portal_tokens_and_sdk_updates() {
    let cluster = cluster().nodes(1).data_shards(1).start().await;
    let (api, receiver) = (cluster.api(1), Receiver::start().await);
    api.create_app("shop").await;
    let scheme = json!({ "signature_header": "X-ACME-Sig", "signature_prefix": "sha256=" });
    let more = json!({ "uid": "e", "secondSignature": { "scheme": scheme, "secret": "key" } });
    let endpoint = api.create_endpoint("shop", &receiver, "/", more).await;
    let link = api.webhooks("POST", "/auth/app-portal-access/shop", &json!({})).await.json();
    let portal = ("authorization", format!("Bearer {}", link["token"].as_str().unwrap()));
    let sdk = ("user-agent", "svix-libs/1.99.1/python".to_owned());
    let call = async |(name, value): &(&str, String), method: &str, path: &str, body: Value| {
        let headers = [("content-type", "application/json"), (*name, value.as_str())];
        api.send(method, &format!("/api/v1{path}"), &headers, body.to_string().into_bytes()).await.unwrap()
    };
    let plain = json!({ "url": receiver.url("/") });
    for (method, path) in [("GET", ENDPOINT), ("GET", "/app/shop/endpoint"), ("PUT", ENDPOINT), ("PATCH", ENDPOINT)] {
        assert!(!call(&portal, method, path, plain.clone()).await.expect_status(200).body.contains("ACME"));
    }
    for (method, path) in [("POST", "/app/shop/endpoint"), ("PUT", ENDPOINT), ("PATCH", ENDPOINT)] {
        call(&portal, method, path, json!({ "url": receiver.url("/"), "secondSignature": null }))
            .await
            .expect_status(403);
    }
    let own = json!({ "headers": { "x-acme-sig": "forged" } });
    call(&portal, "PUT", &format!("{ENDPOINT}/headers"), own).await.expect_status(204);
    api.webhooks("PUT", ENDPOINT, &plain).await.expect_status(200);
    let shown = call(&sdk, "PUT", ENDPOINT, plain).await.expect_status(200).json();
    assert_eq!(shown["secondSignature"], json!({ "scheme": scheme }));
    api.webhooks("PUT", ENDPOINT, &shown).await.expect_status(200);

    api.publish("shop", "e", &json!({})).await;
    let delivery = receiver.wait("/", 1, SOON).await.remove(0);
    // Computed with `printf '{}' | openssl dgst -sha256 -hmac key`.
    let expected = "sha256=a777724d943eb48dc69bca8a4a6d57a04db3f9ec7e1de4e581e860265bdf3032";
    assert_eq!(Vec::from_iter(delivery.headers.get_all("x-acme-sig")), [expected]);
    assert!(delivery.is_signed_with(&endpoint.secret));
    assert_eq!(command(&cluster, 1, &["endpoint", "set", "shop", "e", "--remove", "second-signature"]).0, 0);
    api.publish("shop", "e", &json!({})).await;
    assert_eq!(receiver.wait("/", 2, SOON).await[1].header("x-acme-sig"), "forged");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_second_signature_settings_are_rejected() {
    let cluster =
        cluster().nodes(1).data_shards(1).set("webhooks.header_prefixes", vec!["acme", "webhook"]).start().await;
    let api = cluster.api(1);
    api.create_app("shop").await;
    let stripe = json!({ "url": "http://127.0.0.1:9/", "secondSignature": { "provider": "stripe", "secret": "s" } });
    api.webhooks("PUT", ENDPOINT, &stripe).await.expect_status(201);
    api.webhooks("POST", "/operational-webhook/endpoint", &stripe).await.expect_status(422);
    let of_scheme = |scheme: Value| json!({ "scheme": scheme, "secret": "s" });
    for (signature, words) in [
        (json!({ "provider": "github" }), "is needed"),
        (json!({ "provider": "github", "secret": "s\n" }), "line end"),
        (json!({ "provider": "svix", "secret": "c2VjcmV0" }), "would replace webhook-signature"),
        (json!({ "provider": "twilio", "secret": "s" }), "signs a form"),
        (json!({ "provider": "telegram", "secret": "s" }), "endpoint's headers"),
        (json!({ "secret": "s" }), "provider or scheme"),
        (of_scheme(json!({ "signature_header": "Acme-Signature" })), "would replace acme-signature"),
        (of_scheme(json!({ "signature_header": "Authorization" })), "would replace"),
        (of_scheme(json!({ "signature_header": "x-sig", "event_type": "{header.Host}" })), "would replace host"),
        (of_scheme(json!({ "signature_header": "x-sig", "key": "hex" })), "hexadecimal"),
        (of_scheme(json!({ "signature_header": "x-sig", "handshake": "meta" })), "only a receiver"),
    ] {
        let refusal = api.webhooks("PATCH", ENDPOINT, &json!({ "secondSignature": signature })).await;
        assert!(refusal.status == 422 && refusal.body.contains(words), "{signature}: {refusal:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn second_signature_can_have_the_headers_that_deliveries_do_not_use() {
    let cluster = cluster().nodes(1).data_shards(1).set("webhooks.header_prefixes", vec!["svix"]).start().await;
    let (api, receiver) = (cluster.api(1), Receiver::start().await);
    api.create_app("shop").await;
    let scheme = json!({ "signature_header": "Webhook-Signature", "event_type": "{header.Webhook-Event}" });
    let more = json!({ "uid": "e", "secondSignature": { "scheme": scheme, "secret": "key" } });
    api.create_endpoint("shop", &receiver, "/", more).await;
    api.publish("shop", "paid", &json!({})).await;
    let delivery = &receiver.wait("/", 1, WAIT_MAX).await[0];
    // From `printf '{}' | openssl dgst -sha256 -hmac key`.
    assert_eq!(
        delivery.header("webhook-signature"),
        "a777724d943eb48dc69bca8a4a6d57a04db3f9ec7e1de4e581e860265bdf3032"
    );
    assert!(delivery.header("webhook-event") == "paid" && delivery.header("svix-signature").starts_with("v1,"));
    let taken = json!({ "secondSignature": { "scheme": { "signature_header": "Svix-Signature" }, "secret": "key" } });
    assert!(api.webhooks("PATCH", ENDPOINT, &taken).await.expect_status(422).body.contains("header_prefixes"));
}
