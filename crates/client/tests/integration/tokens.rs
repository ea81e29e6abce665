//! Tests of an API token that comes from a file or a function.

use std::{
    assert_matches, fs,
    future::{pending, ready},
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use onceward_client::{Error, Onceward, testing::FakeCluster};

use crate::{
    app, client, eventually, limit,
    log::CapturedLog,
    mock::{DEAD_URL, MockMode, MockNode},
    options::panic_message,
    status,
};

async fn sent_token(onceward: &Onceward, node: &MockNode) -> String {
    onceward.check("api", "ann").await.unwrap();
    node.calls().pop().unwrap().token.unwrap()
}

#[tokio::test]
async fn file_rotates_the_token_and_a_broken_one_keeps_the_last() {
    let (node, directory) = (MockNode::start(MockMode::Healthy), tempfile::tempdir().unwrap());
    let (path, next) = (directory.path().join("token"), directory.path().join("next"));
    fs::write(&path, "\u{feff}first-secret\r\n").unwrap();
    let onceward = client(&[&node.url]).with_token_file(&path).unwrap().with_token(None);
    assert_eq!(sent_token(&onceward, &node).await, "Bearer first-secret");

    let (log, _guard) = CapturedLog::for_this_thread();
    fs::write(&path, "broken\nsecret").unwrap();
    eventually("the broken file is logged", async || {
        assert_eq!(sent_token(&onceward, &node).await, "Bearer first-secret");
        !log.lines_with("keeps its last token").is_empty()
    })
    .await;
    assert_eq!(log.lines_with("secret"), [""; 0]);

    fs::write(&next, "second-secret").unwrap();
    fs::rename(next, path).unwrap();
    eventually("the token rotates", async || sent_token(&onceward, &node).await == "Bearer second-secret").await;
}

#[test]
fn file_without_a_token_and_a_second_source_are_errors() {
    let (file, new) = (tempfile::NamedTempFile::new().unwrap(), || client(&[DEAD_URL]));
    let function = || ready(Ok::<_, Error>("token".to_owned()));
    let mut results = vec![new().with_token_file(&file), new().with_token_file(file.path().join("missing"))];
    fs::write(&file, "token").unwrap();
    let of_file = new().with_token_file(&file).unwrap();
    results.push(new().with_token(Some("token".to_owned())).with_token_file(&file));
    results.push(of_file.clone().with_token_fn(function));
    for result in results {
        assert_matches!(result, Err(Error::Refused { code, .. }) if code == "invalid_token");
    }
    assert!(panic_message(|| of_file.with_token(Some("token".to_owned()))).unwrap().contains("only one"));
}

#[tokio::test]
async fn function_gives_the_token_of_each_call() {
    let (node, calls) = (MockNode::start(MockMode::Healthy), AtomicUsize::new(0));
    let token = move || ready(Ok::<_, Error>(format!("{}\n", calls.fetch_add(1, Relaxed))));
    let onceward = client(&[&node.url]).with_token_fn(token).unwrap();
    assert_eq!([sent_token(&onceward, &node).await, sent_token(&onceward, &node).await], ["Bearer 0", "Bearer 1"]);
}

#[tokio::test]
async fn function_without_a_token_fails_the_call_and_is_no_outage() {
    for given in [Err("the vault is sealed"), Ok(""), Ok("broken\nsecret")] {
        let onceward = client(&[DEAD_URL]).with_token_fn(move || ready(given.map(str::to_owned))).unwrap();
        let error = onceward.check("api", "ann").await.unwrap_err().to_string();
        assert!(error.contains("invalid_token") && !error.contains("secret"), "{error}");
        assert_eq!(status(&app(limit(&onceward).fail_open(true)), "ann").await, 503);
    }
    let hangs = client(&[DEAD_URL]).with_token_fn(pending::<Result<String, Error>>).unwrap();
    assert_eq!(status(&app(limit(&hangs.with_deadline(Duration::from_millis(10)))), "ann").await, 503);
}

#[tokio::test]
async fn finished_work_is_stored_although_the_function_fails_now_and_then() {
    let (cluster, calls) = (FakeCluster::start().await.unwrap(), AtomicUsize::new(0));
    let token = move || ready(if calls.fetch_add(1, Relaxed) % 2 == 0 { Err("busy") } else { Ok("token".to_owned()) });
    let onceward = client(&[&cluster.url]).with_token_fn(token).unwrap();
    for run in [1, 2] {
        assert_eq!(onceward.once("ann", "order", async || Ok::<_, Error>(run)).await.unwrap(), 1);
    }
}
