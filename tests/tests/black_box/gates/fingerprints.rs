//! Tests of which requests with the same idempotency key count as the same request, and which responses free the key.

use serde_json::json;

use super::{
    site::{ANN, Case, GateCluster, cases, keyed, keyed_with},
    wire::response,
};

pub fn cases(site: &GateCluster) -> Vec<Case<'_>> {
    cases![site:
        gate_never_replays_another_gates_response,
        host_is_in_the_fingerprint_only_if_a_wildcard_matched_it,
        multipart_boundary_is_not_part_of_the_fingerprint,
        upstream_status_listed_in_frees_releases_the_key,
    ]
}

/// The content type and the body of a form with one file.
fn form(boundary: &str, file: &str) -> (String, String) {
    let part = format!("content-disposition: form-data; name=\"file\"; filename=\"a.txt\"\r\n\r\n{file}");
    let body = format!("--{boundary}\r\n{part}\r\n--{boundary}--\r\n");
    (format!("content-type: multipart/form-data; boundary={boundary}"), body)
}

async fn gate_never_replays_another_gates_response(site: &GateCluster) {
    let spec = json!({"routes": [keyed("/pay")]});
    let (live, sandbox) = (site.gate("live", spec.clone()).await, site.gate("sandbox", spec.clone()).await);
    let headers = [ANN, &live.key("k")];
    live.send("POST /pay", &headers, "1").await.expect_status(200);
    sandbox.retry("POST /pay", &headers, "1").await.expect_problem(422, "fingerprint_mismatch");
    assert_eq!(sandbox.upstream.count("/pay"), 0);
    // The name identifies a gate, so its records survive a move to another upstream.
    live.put(json!({"upstream": sandbox.upstream.url, "routes": spec["routes"]})).await.expect_status(200);
    live.retry("POST /pay", &headers, "1").await.expect_replay("1");
}

async fn host_is_in_the_fingerprint_only_if_a_wildcard_matched_it(site: &GateCluster) {
    let hosts = ["*.tenants.test", "old.names.test", "new.names.test"];
    let gate = site.gate("tenants", json!({"hosts": hosts, "routes": [keyed("/pay")]})).await;
    let pay = async |host: &str, key: &str| {
        gate.retry("POST /pay", &[&format!("host: {host}"), ANN, &gate.key(key)], "").await
    };
    pay("a.tenants.test", "k").await.expect_status(200);
    pay("b.tenants.test", "k").await.expect_problem(422, "fingerprint_mismatch");
    pay("A.tenants.test:4202", "k").await.expect_replay("1");
    pay("old.names.test", "l").await.expect_status(200);
    pay("new.names.test", "l").await.expect_replay("2");
}

async fn multipart_boundary_is_not_part_of_the_fingerprint(site: &GateCluster) {
    let gate = site.gate("forms", json!({"routes": [keyed("/files")]})).await;
    let upload = async |key: &str, (content_type, body): (String, String)| {
        gate.retry("POST /files", &[ANN, &gate.key(key), &content_type], &body).await
    };
    upload("k", form("first", "text")).await.expect_status(200);
    assert_eq!(gate.upstream.last("/files").text(), form("first", "text").1);
    upload("k", form("----a-longer-one", "text")).await.expect_replay("1");
    let quoted = "content-type: Multipart/Form-Data; charset=utf-8; Boundary=\"a b\"".to_owned();
    upload("k", (quoted, form("a b", "text").1)).await.expect_replay("1");
    // A short boundary also occurs in the part's own text.
    upload("k", form("t", "text")).await.expect_replay("1");
    upload("k", form("first", "other text")).await.expect_problem(422, "fingerprint_mismatch");

    // These files differ, although each of them only repeats its boundary.
    upload("l", form("one", "pay --one")).await.expect_status(200);
    upload("l", form("two", "pay --two")).await.expect_problem(422, "fingerprint_mismatch");
    let plain = |boundary: &str| (format!("content-type: text/plain; boundary={boundary}"), form(boundary, "text").1);
    upload("m", plain("one")).await.expect_status(200);
    upload("m", plain("two")).await.expect_problem(422, "fingerprint_mismatch");
}

async fn upstream_status_listed_in_frees_releases_the_key(site: &GateCluster) {
    let routes = [keyed("/usual"), keyed_with("/listed", json!({"frees": [503]}))];
    let gate = site.gate("frees", json!({"routes": routes})).await;
    assert_eq!(gate.stored().await["routes"][0]["idempotency"]["frees"], json!([401, 429]));
    for (path, status, first, retry) in [
        ("/usual", 429, 429, 201),
        ("/usual", 401, 401, 201),
        ("/usual", 503, 504, 409),
        ("/usual", 307, 307, 201),
        ("/listed", 308, 308, 201),
        ("/usual", 303, 303, 303),
        ("/listed", 503, 503, 201),
        ("/listed", 429, 429, 429),
    ] {
        let (request, headers) = (format!("POST {path}"), [ANN, &gate.key(&format!("{path}{status}"))]);
        gate.upstream.answer(path, response(status, &["retry-after: 7"], "later"));
        let answer = gate.send(&request, &headers, "").await.expect_status(first);
        assert!(first != status || (answer.text() == "later" && answer.header("retry-after") == "7"), "{answer:?}");
        gate.upstream.answer(path, response(201, &[], "paid"));
        assert_eq!(gate.retry(&request, &headers, "").await.status(), retry, "after {status} at {path}");
    }
    for status in [502, 504] {
        let routes = [keyed_with("/", json!({"frees": [status]}))];
        gate.refuses(json!({"routes": routes}), &["routes[0].idempotency.frees"]).await;
    }
}
