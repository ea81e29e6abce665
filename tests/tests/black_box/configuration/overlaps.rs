//! Tests that `apply` reports no success if another run has changed the cluster in the middle of it.

use std::sync::Arc;

use axum::{
    Router,
    body::Bytes,
    http::{Method, StatusCode, Uri},
};
use tokio::{net::TcpListener, task::block_in_place};

use super::*;

fn file(first: &str) -> String {
    format!("policies:\n  first: {first}\n  second: {{rate: 1/s}}\n")
}

/// Runs `apply` with the policy `theirs` in the middle of one with the policy `ours`.
async fn assert_overlap_is_reported(ours: &str, theirs: &'static str) {
    let cluster = start().await;
    let (api, other) = (cluster.api(1), Arc::new(Shell::new(&cluster)));
    // This proxy holds up the second write of one run until another run has ended.
    let forward = async move |method: Method, uri: Uri, body: Bytes| {
        if method == Method::PUT && uri.path().ends_with("/second") {
            block_in_place(|| other.with(&file(theirs), "apply", 0));
        }
        let json = [("content-type", "application/json")];
        let response = api.send(method.as_str(), &uri.to_string(), &json, body.to_vec()).await.unwrap();
        (StatusCode::from_u16(response.status).unwrap(), response.headers, response.body)
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let delayed = Shell { url: format!("http://{}", listener.local_addr().unwrap()), ..Shell::new(&cluster) };
    tokio::spawn(async { axum::serve(listener, Router::new().fallback(forward)).await });

    delayed.write("onceward.yaml", &file(ours));
    let (out, error) = delayed.run("apply", 3);
    assert!(!out.contains("Applied") && error.contains("somebody else has changed the cluster"), "{out}{error}");
    assert!(delayed.run("apply --prune", 0).0.ends_with("Applied 1 change.\n"));
    assert_eq!(delayed.run("diff", 0).0, NO_DIFFERENCE);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn apply_fails_if_an_overlapping_run_leaves_a_mix_of_both_files() {
    assert_overlap_is_reported("{rate: 1/s}", "{rate: 2/s}").await;
    // To undo this one would lose periods, so the node refuses even to compare.
    let theirs = "{algorithm: calendar, rate: 9/month, keep_periods: 6}";
    assert_overlap_is_reported("{algorithm: calendar, rate: 9/month, keep_periods: 3}", theirs).await;
}
