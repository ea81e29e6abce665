//! Tests that an edit changes only the fields that the user has changed, whether it comes from a command, a form or an
//! SDK.

use std::{collections::BTreeSet, io::Write, process::Stdio};

use futures::{StreamExt, stream};
use onceward_tests::{cluster::Cluster, node::binary};
use serde_json::{Value, json};
use tokio::process::Command;

use crate::{
    command,
    scripts::{JAVASCRIPT, assert_script_passes, installed},
};

const POLICY: &str = "/v1/policies/api";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_form_or_an_sdk_that_saves_a_resource_unchanged_changes_nothing() {
    require!(JAVASCRIPT, "chromium");
    let builder = Cluster::builder().data_shards(1);
    let mut cluster = builder.set("webhooks.allow_private", vec!["127.0.0.0/8".to_owned()]).start().await;
    let mut script = Command::new("node");
    script.arg("sdk/edits.mjs").arg(installed(JAVASCRIPT));
    assert_script_passes(script, &mut cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn successful_policy_edits_are_never_lost_to_concurrent_edits_or_a_crash() {
    let mut cluster = Cluster::builder().data_shards(1).start().await;
    let urls = Vec::from_iter(cluster.apis().into_iter().map(|api| api.url));
    let deny = async |number: usize| {
        let key = format!("key-{number}");
        let arguments = ["policy", "set", "api", "1/s", "--deny", &key, "--url", &urls[number % urls.len()]];
        Command::new(binary()).args(arguments).output().await.unwrap().status.success().then_some(key)
    };
    let mut denied = Vec::from_iter(stream::iter(0..16).map(deny).buffer_unordered(8).collect::<Vec<_>>().await);
    assert!(denied.iter().all(Option::is_some), "{denied:?}");
    let mut running = stream::iter(16..32).map(deny).buffer_unordered(8);
    denied.extend(running.next().await);
    cluster.kill(1);
    denied.extend(running.collect::<Vec<_>>().await);
    cluster.start(1);
    cluster.wait_all_ready().await;

    let stored = cluster.api(1).get(POLICY).await.expect_status(200).json();
    let lost = Vec::from_iter(denied.into_iter().flatten().filter(|key| stored["overrides"][key] != "deny"));
    assert!(lost.is_empty(), "{lost:?}");
    cluster.assert_equal_state().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_with_a_stale_etag_changes_nothing() {
    let cluster = Cluster::builder().nodes(1).data_shards(1).start().await;
    let api = cluster.api(1);
    let send = async |method, condition: (&str, &str), rate: &str| {
        let body = json!({ "rate": rate }).to_string().into_bytes();
        api.send(method, POLICY, &[condition, ("content-type", "application/json")], body).await.unwrap()
    };
    send("PUT", ("if-match", "*"), "1/s").await.expect_status(412);
    let created = send("PUT", ("if-none-match", "*"), "1/s").await.expect_status(201);
    let first = ("if-match", created.header("etag").unwrap());
    assert_eq!(api.get(POLICY).await.header("etag"), Some(first.1));
    send("PUT", ("if-none-match", "*"), "2/s").await.expect_status(412);
    let changed = send("PUT", first, "2/s").await.expect_status(200);
    send("PUT", first, "2/s").await.expect_status(200);
    assert_eq!(send("PUT", first, "3/s").await.expect_status(412).json()["code"], "precondition_failed");
    send("PUT", ("if-match", "first"), "3/s").await.expect_status(400);
    send("DELETE", first, "").await.expect_status(412);
    assert_eq!(api.get(POLICY).await.json()["rate"], "2/s");
    send("DELETE", ("if-match", changed.header("etag").unwrap()), "").await.expect_status(204);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cli_asks_for_confirmation_at_a_terminal_before_an_edit_discards_counts() {
    require!("script");
    let cluster = Cluster::builder().nodes(1).data_shards(1).start().await;
    let api = cluster.api(1);
    let typed = |options: &str, reply: &str| {
        let line = format!("'{}' policy set api {options} --url {}", binary().display(), api.url);
        let mut terminal = std::process::Command::new("script");
        terminal.args(["--quiet", "--return", "--command", &line, "/dev/null"]);
        let mut terminal = terminal.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        writeln!(terminal.stdin.take().unwrap(), "{reply}").unwrap();
        let output = terminal.wait_with_output().unwrap();
        (output.status.code().unwrap(), String::from_utf8_lossy(&output.stdout).contains("This loses"))
    };
    let quota = json!({ "algorithm": "calendar", "rate": "5/day", "keep_periods": 3 });
    api.put_policy("api", quota).await.expect_status(201);
    for (options, reply, outcome, (field, value)) in [
        ("--keep-periods 4", "no", (0, false), ("keep_periods", json!(4))),
        ("--keep-periods 0", "no", (1, true), ("keep_periods", json!(4))),
        ("--keep-periods 0", "yes", (0, true), ("keep_periods", json!(0))),
        ("--algorithm token-bucket", "", (1, true), ("algorithm", json!("calendar"))),
    ] {
        assert_eq!((typed(options, reply), &api.get(POLICY).await.json()[field]), (outcome, &value), "{options}");
    }
    assert_eq!(command(&cluster, 1, &["policy", "set", "api", "--algorithm", "token-bucket"]).0, 0);
    assert_eq!(typed("--algorithm sliding-window", "no"), (0, false));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn endpoint_add_works_with_a_node_url_and_endpoint_list_shows_all_pages() {
    let builder = Cluster::builder().nodes(1).data_shards(1);
    let cluster = builder.set("webhooks.allow_private", vec!["127.0.0.0/8".to_owned()]).start().await;
    let (status, said) = command(&cluster, 1, &["endpoint", "add", "shop", "http://127.0.0.1:9/0"]);
    assert_eq!(status, 0, "{said}");
    let (api, url) = (cluster.api(1), |number: usize| format!("http://127.0.0.1:9/{number}"));
    let add = async |number| {
        api.webhooks("POST", "/app/shop/endpoint", &json!({ "url": url(number) })).await.expect_status(201);
    };
    stream::iter(1..260).for_each_concurrent(16, add).await;

    let table = command(&cluster, 1, &["endpoint", "list", "shop"]).1;
    let listed = BTreeSet::from_iter(table.lines().skip(1).map(|row| row.split_whitespace().nth(1).unwrap().into()));
    assert_eq!(listed, BTreeSet::<String>::from_iter((0..260).map(url)));
    let page: Value = serde_json::from_str(&command(&cluster, 1, &["endpoint", "list", "shop", "--json"]).1).unwrap();
    assert_eq!((page["data"].as_array().unwrap().len(), &page["done"]), (260, &json!(true)));
}
