//! Tests that `apply` continues when a node dies, and can be rerun after it is killed, while checks keep their counts.

use std::{
    process::Stdio,
    sync::atomic::{AtomicBool, Ordering},
};

use futures::future::{join, join_all};

use super::*;
use crate::{WAIT_MAX, until};

const POLICIES: usize = 150;
const QUOTA: usize = 300;

fn file(burst: usize) -> String {
    let quota =
        format!("policies:\n  quota: {{rate: 1/365d, burst: {QUOTA}, on_unavailable: deny, timeout_ms: {burst}}}\n");
    (0..POLICIES).fold(quota, |text, number| format!("{text}  r{number:03}: {{rate: 1/s, burst: {burst}}}\n"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_apply_can_continue_and_loses_no_count() {
    let mut cluster = start().await;
    let (shell, api, is_over) = (Shell::new(&cluster), cluster.api(3), AtomicBool::new(false));
    let has = async |name: &str, burst: usize| {
        api.try_get(&format!("/v1/policies/{name}")).await.is_ok_and(|answer| answer.json()["burst"] == burst)
    };
    let begin = |burst| {
        shell.write("onceward.yaml", &file(burst));
        tokio::process::Command::from(shell.command("apply")).stdout(Stdio::null()).kill_on_drop(true).spawn().unwrap()
    };
    let runs = async {
        let mut killed = begin(1_000);
        until("it has begun", WAIT_MAX, async || has("r001", 1_000).await).await;
        killed.kill().await.unwrap();
        assert!(begin(1_000).wait().await.unwrap().success());

        // The command calls node 1 first.
        let mut run = begin(2_000);
        until("it has begun again", WAIT_MAX, async || has("r001", 2_000).await).await;
        cluster.kill(1);
        assert!(run.wait().await.unwrap().success());
        is_over.store(true, Ordering::Relaxed);
    };
    let flood = join_all((0..8).map(async |_| {
        let (check, mut admitted) = (json!({ "checks": [{ "policy": "quota", "key": "ann" }] }), 0);
        while !is_over.load(Ordering::Relaxed) {
            let answer = api.try_json("POST", "/v1/limits/check", &check).await;
            admitted += usize::from(answer.is_ok_and(|answer| answer.status == 200));
        }
        admitted
    }));
    let admitted: usize = join(runs, flood).await.1.into_iter().sum();
    assert!((1..=QUOTA).contains(&admitted), "{admitted}");
    assert_eq!(shell.run("diff --prune", 0).0, NO_DIFFERENCE);
    cluster.start(1);
    cluster.wait_all_ready().await;
    cluster.assert_equal_data().await;
}
