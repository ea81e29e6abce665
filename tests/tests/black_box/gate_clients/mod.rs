//! Tests that real clients work through a gate: the official SDKs of Stripe, OpenAI and Anthropic, those of webhook
//! providers, Chromium, and WebSockets. The cases and their mock upstreams are in `tests/sdk/gates`.

use std::{os::unix::process::ExitStatusExt, process::Stdio, time::Duration};

use onceward_tests::{cluster::Cluster, node::binary, wall_clocks::WallClocks};
use tokio::{
    process::Command,
    time::{sleep, timeout},
};

use crate::{
    WAIT_MAX,
    plans::quotas::offset_s,
    scripts::{JAVASCRIPT, PYTHON, SCRIPT_MAX, installed},
    until,
};

/// Starts a cluster with one data shard, so that one node leads all buckets and keys.
async fn cluster() -> Cluster {
    Cluster::builder().data_shards(1).with_gates().start().await
}

/// Runs a script of `tests/sdk/gates`, whose first gate is on the node `first`.
async fn run(name: &str, cluster: &mut Cluster, first: u16) {
    run_with(name, cluster, first, &[]).await;
}

fn run_with(
    name: &str,
    cluster: &mut Cluster,
    first: u16,
    variables: &[(&str, &str)],
) -> impl Future<Output = ()> + use<> {
    let mut gates: Vec<String> = cluster.gates().into_iter().map(|gate| gate.url).collect();
    gates.rotate_left(usize::from(first) - 1);
    let mut script = Command::new("node");
    script.arg(format!("sdk/gates/{name}.mjs")).arg(installed(JAVASCRIPT)).arg(cluster.api(first).url);
    script.env("GATES", gates.join(" ")).env("FIRST_NODE_PID", cluster.node(first).pid().to_string());
    script.envs(variables.iter().copied()).env("PROGRAM", binary()).stdin(Stdio::null()).kill_on_drop(true);
    let name = name.to_owned();
    async move {
        let output = timeout(SCRIPT_MAX, script.output()).await.expect("the script ends").unwrap();
        let printed = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{name}: {}\n{printed}", output.status);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_official_sdks_of_openai_anthropic_and_stripe_work_with_only_their_address_changed() {
    require!(JAVASCRIPT);
    let mut cluster = cluster().await;
    run("openai", &mut cluster, 1).await;
    run("usage", &mut cluster, 1).await;
    // The script kills this node, so the retry depends on what the followers have.
    let leader = cluster.leader_of_shard(1).await;
    run("stripe", &mut cluster, leader).await;
    assert_eq!(cluster.node(leader).wait_exit(WAIT_MAX).await.signal(), Some(9));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_official_sdks_of_providers_sign_incoming_webhooks_and_verify_forwarded_ones() {
    require!(PYTHON, JAVASCRIPT);
    let mut cluster = cluster().await;
    run("providers", &mut cluster, 1).await;
    run("stripe_guide", &mut cluster, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_official_sdks_accept_signatures_in_bodies_public_keys_and_challenges() {
    require!(PYTHON, JAVASCRIPT);
    let builder = Cluster::builder().data_shards(1).with_gates().set("webhooks.allow_private", vec!["127.0.0.0/8"]);
    run("standards", &mut builder.start().await, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn paid_api_guide_exports_the_usage_of_the_official_sdk() {
    require!(JAVASCRIPT, "faketime");
    let clocks = WallClocks::new();
    (1..=3).for_each(|node| clocks.set(node, offset_s(0) + 3_600));
    let mut cluster = clocks.builder().data_shards(2).with_gates().start().await;
    let files = [1, 2, 3].map(|node| clocks.file(node).display().to_string()).join(" ");
    run_with("paid_guide", &mut cluster, 1, &[("CLOCKS", &files)]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn paid_api_guide_settles_frees_or_refuses_each_call_of_the_official_sdks() {
    require!(JAVASCRIPT);
    run("paid_calls", &mut cluster().await, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn web_pages_read_what_cors_allows_them_and_websockets_pass() {
    require!(JAVASCRIPT, "chromium");
    let mut cluster = cluster().await;
    run("websocket", &mut cluster, 1).await;
    run("cors", &mut cluster, 1).await;
    cluster.assert_equal_state().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_export_matches_the_upstreams_own_ledger_under_injected_faults() {
    require!(JAVASCRIPT);
    let mut cluster = Cluster::builder().data_shards(3).with_gates().set("gates.stop_timeout_ms", 100).start().await;
    let calm = cluster.dir().join("calm");
    let script = run_with("books", &mut cluster, 1, &[("CALM", calm.to_str().unwrap())]);
    let nemesis = async {
        until("the gate is there", WAIT_MAX, async || cluster.api(1).get("/v1/gates/api").await.status == 200).await;
        let draw = |below: u64| jiff::Timestamp::now().subsec_microsecond() as u64 % below;
        for round in 0..4 {
            sleep(Duration::from_millis(3_000 + draw(2_000))).await;
            let victim = 2 + draw(2) as u16;
            match round {
                // The majority is gone for longer than a lease lasts.
                0 => {
                    (2..=3).for_each(|node| cluster.node(node).pause());
                    sleep(Duration::from_secs(18)).await;
                    (2..=3).for_each(|node| cluster.node(node).resume());
                    continue;
                }
                1 => cluster.node(victim).stop().await,
                _ => cluster.kill(victim),
            }
            cluster.start(victim);
            cluster.wait_all_ready().await;
        }
        std::fs::write(&calm, "").unwrap();
    };
    tokio::join!(script, nemesis);
}
