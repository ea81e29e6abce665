//! An endpoint can't get both credentials in its URL and an `Authorization` header.

use onceward_tests::client::ApiClient;
use serde_json::{Value, json};

use super::cluster;

const PLAIN: &str = "http://127.0.0.1:9/";

/// Tries each call that could bring the two together, for an application and for operational endpoints.
async fn assert_both_credentials_are_refused(api: &ApiClient) {
    api.create_app("pair").await;
    let (header, refusal) = (json!({"authoriZation": "Bearer x"}), "both credentials in its URL and an Authorization");
    let owners = ["/app/pair/endpoint", "/operational-webhook/endpoint"];
    let urls = ["http://ann:secret@127.0.0.1:9/", "http://ann@127.0.0.1:9/"];
    for (base, url) in owners.into_iter().flat_map(|base| urls.map(|url| (base, url))) {
        let call = async |method: &str, path: &str, body: Value, status: u16| {
            let answer = api.webhooks(method, &format!("{base}{path}"), &body).await.expect_status(status);
            assert!(status != 422 || answer.body.contains(refusal), "{answer:?}");
        };
        let (both, headers) = (json!({"url": url, "headers": header}), json!({"headers": header}));
        call("POST", "", both.clone(), 422).await;
        call("PUT", "/one", both.clone(), 422).await;
        call("POST", "", json!({"url": url, "uid": "one"}), 201).await;
        call("PATCH", "/one", both, 422).await;
        for method in ["PUT", "PATCH"] {
            call(method, "/one/headers", headers.clone(), 422).await;
            call(method, "/one/headers", json!({"headers": {"x-other": "1"}}), 204).await;
        }
        call("PATCH", "/one", json!({"url": PLAIN}), 200).await;
        call("PATCH", "/one/headers", headers, 204).await;
        for method in ["PUT", "PATCH"] {
            call(method, "/one", json!({"url": url}), 422).await;
            call(method, "/one", json!({"url": format!("{PLAIN}ann@example.com")}), 200).await;
        }
        call("PATCH", "/one/headers", json!({"headers": {"Authorization": null}}), 204).await;
        call("PATCH", "/one", json!({"url": url}), 200).await;
        call("DELETE", "/one", Value::Null, 204).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn url_credentials_plus_authorization_header_are_refused_even_from_concurrent_calls() {
    let cluster = cluster().nodes(1).data_shards(1).start().await;
    let api = cluster.api(1);
    assert_both_credentials_are_refused(&api).await;
    let (url, headers) = (json!({"url": "http://a:b@127.0.0.1:9/"}), json!({"headers": {"Authorization": "x"}}));
    for number in 0..20 {
        let path = format!("/app/pair/endpoint/e{number}");
        api.webhooks("PUT", &path, &json!({"url": PLAIN})).await.expect_status(201);
        let of_headers = format!("{path}/headers");
        let answers = tokio::join!(api.webhooks("PATCH", &path, &url), api.webhooks("PUT", &of_headers, &headers));
        assert!(matches!((answers.0.status, answers.1.status), (200, 422) | (422, 204)), "{answers:?}");
    }
}
