//! Tests of billing from a month's charges to its export, with kills and edits in between.

use std::collections::BTreeMap;

use onceward_tests::{node::Node, receiver::Receiver, wall_clocks::WallClocks};

use super::{quotas::offset_s, *};
use crate::command;

const IDLE_KEYS: usize = 1_500;
const JANUARY: &str = "2032-01-01T00:00:00Z,2032-02-01T00:00:00Z";

pub fn tokens(allowance: u64) -> Value {
    let plans =
        json!({ "pro": { "rate": format!("{allowance}/month"), "overage": 50 }, "prepaid": { "rate": "0/month" } });
    strict(json!({ "algorithm": "calendar", "rate": "10/month", "keep_periods": 2, "plans": plans }))
}

/// Returns the sorted lines of an export, unless it fails.
fn export(api: &ApiClient, options: &[&str]) -> Option<Vec<String>> {
    let output =
        Node::run(&[&["limit", "export", "tokens", "--period", "2032-01", "--url", &api.url], options].concat());
    let mut lines: Vec<String> = String::from_utf8(output.stdout).unwrap().lines().map(str::to_owned).collect();
    lines.sort();
    eprint!("{}", String::from_utf8_lossy(&output.stderr));
    output.status.success().then_some(lines)
}

/// Returns whether a command succeeds, and all that it prints.
pub fn run(api: &ApiClient, line: &str) -> (bool, String) {
    let output = Node::run(&line.split(' ').chain(["--url", &api.url]).collect::<Vec<_>>());
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

/// Returns the data of each operational message, without duplicates.
fn operational_events(receiver: &Receiver) -> Vec<Value> {
    let data = |text: &str| serde_json::from_str::<Value>(text).unwrap()["data"].take();
    let by_id: BTreeMap<_, _> =
        receiver.deliveries("/ops").iter().map(|it| (it.id().to_owned(), data(it.text()))).collect();
    by_id.into_values().collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_month_is_closed_once_for_each_key_and_its_export_never_changes() {
    require!("faketime");
    let (clocks, receiver) = (WallClocks::new(), Receiver::start().await);
    let set_day = |days| (1..=3).for_each(|node| clocks.set(node, offset_s(days)));
    set_day(0);
    let mut cluster = clocks.builder().data_shards(2).set("webhooks.allow_private", vec!["127.0.0.0/8"]).start().await;
    let api = cluster.api(1);
    let watch = json!({ "url": receiver.url("/ops"), "filterTypes": ["limit.period.closed"] });
    api.webhooks("POST", "/operational-webhook/endpoint", &watch).await.expect_status(201);
    api.put_policy_until_in_force("tokens", tokens(100)).await;
    let spend = async |key, cost| check(&api, json!([item("tokens", key, cost)])).await.status;

    reserve(&api, "long", 600_000, json!([item("tokens", "=cy", 9)])).await.expect_status(200);
    for (key, plan) in [("ann", "pro"), ("bob", "prepaid")] {
        assign(&api, "tokens", key, json!({ "plan": plan })).await;
    }
    assert_eq!(spend("bob", 1).await, 429);
    for key in ["ann", "ann", "bob"] {
        let (code, said) = command(&cluster, 2, &["limit", "credit", "tokens", key, "30", "--id", "pi_1"]);
        assert!(code == 0 && said.contains("has 30 now"), "{said}");
    }
    assert_eq!([spend("ann", 181).await, spend("ann", 150).await, spend("bob", 12).await], [429, 200, 200]);
    for key in 0..IDLE_KEYS {
        check(&api, json!([item("tokens", &format!("idle-{key}"), 3)])).await.expect_status(200);
    }
    api.put_policy_until_in_force("tokens", tokens(200)).await;
    assert_eq!(export(&api, &["--final"]), None, "the month is not over");
    assert!(export(&api, &[]).unwrap().contains(&format!("ann,{JANUARY},pro,100,150,30,20,false,0")));

    // The nodes die while they close periods.
    set_day(13);
    until("the first period is closed", 3 * WAIT_MAX, async || receiver.count("/ops") > 0).await;
    restart(&mut cluster).await;
    until("all others are closed", 4 * WAIT_MAX, async || receiver.distinct("/ops") >= IDLE_KEYS + 2).await;
    assert_eq!(export(&api, &["--final"]), None, "a reservation is open");
    settle(&api, "long", json!([item("tokens", "=cy", 4)])).await.expect_status(200);
    until("all are final", WAIT_MAX, async || export(&api, &["--final"]).is_some()).await;
    let mut expected: Vec<_> = (0..IDLE_KEYS).map(|key| format!("idle-{key},{JANUARY},,10,3,0,0,true,0")).collect();
    expected.extend([
        "key,start,end,plan,limit,charged,prepaid,overage,final,carried_debt".to_owned(),
        format!("ann,{JANUARY},pro,100,150,30,20,true,0"),
        format!("bob,{JANUARY},prepaid,0,12,12,0,true,0"),
        format!("'=cy,{JANUARY},,10,4,0,0,true,0"),
    ]);
    expected.sort();

    assert_eq!([spend("bob", 19).await, spend("bob", 18).await, spend("ann", 7).await], [429, 200, 200]);
    api.put_policy_until_in_force("tokens", tokens(5)).await;
    restart(&mut cluster).await;
    assert_eq!(export(&cluster.api(3), &["--final"]).unwrap(), expected);
    let lines = export(&api, &["--json"]).unwrap();
    let counts = |it: &Value| json!([it["key"], it["charged"], it["prepaid"], it["overage"]]).to_string();
    let mut exported: Vec<_> = lines.iter().map(|line| counts(&serde_json::from_str(line).unwrap())).collect();
    until("all are told", WAIT_MAX, async || receiver.distinct("/ops") >= exported.len()).await;
    let mut told: Vec<_> = operational_events(&receiver).iter().map(counts).collect();
    exported.sort();
    told.sort();
    assert_eq!(told, exported);
    let history = command(&cluster, 1, &["limit", "history", "tokens", "bob"]).1;
    let rows: Vec<_> = history.lines().skip(1).map(|row| row.split_whitespace().skip(4).collect::<Vec<_>>()).collect();
    assert_eq!(rows, [["18", "18", "0", "false", "0"], ["12", "12", "0", "true", "0"]], "{history}");
    cluster.assert_equal_data().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn final_export_of_an_idle_month_survives_a_restart_with_clocks_set_back() {
    require!("faketime");
    let clocks = WallClocks::new();
    let set_before_february = |seconds| (1..=3).for_each(|node| clocks.set(node, offset_s(12) - seconds));
    set_before_february(600);
    let mut cluster = clocks.builder().data_shards(1).start().await;
    let api = cluster.api(1);
    api.put_policy_until_in_force("tokens", tokens(100)).await;

    set_before_february(4);
    until("January is over", WAIT_MAX, async || export(&api, &["--final"]).is_some()).await;
    cluster.kill_all();
    set_before_february(600);
    cluster.start_all();
    cluster.wait_all_ready().await;
    check(&api, json!([item("tokens", "ann", 1)])).await.expect_status(200);
    assert_eq!(usage(&api, "tokens", "ann", &["period"]).await[0]["start"], "2032-02-01T00:00:00.000Z");
    assert_eq!(export(&api, &["--final"]).map(|lines| lines.len()), Some(1), "it has only its header");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_policy_is_restored_with_all_its_data_after_a_kill_of_all_nodes() {
    require!("faketime");
    let clocks = WallClocks::new();
    let set_day = |days| (1..=3).for_each(|node| clocks.set(node, offset_s(days)));
    set_day(0);
    let mut cluster = clocks.builder().data_shards(2).start().await;
    let (api, keys) = (cluster.api(1), ["ann", "bob", "cy", "di", "ed"]);
    let run = |line: &str| run(&api, line);
    let says = |line: &str, words: &str| {
        let (succeeds, said) = run(line);
        assert!(succeeds && said.contains(words), "{line}: {said}");
    };
    let books = async || {
        let mut all = Vec::new();
        for key in keys {
            all.push(usage(&api, "tokens", key, &["plan", "used", "remaining", "billing", "assignment"]).await);
            for list in ["periods", "credits"] {
                let answer = call(&api, "GET", &format!("/v1/limits/tokens/{key}/{list}"), Value::Null).await;
                all.push(answer.expect_status(200).json());
            }
        }
        all
    };
    api.put_policy_until_in_force("tokens", tokens(100)).await;
    for key in keys {
        assign(&api, "tokens", key, json!({ "plan": "pro" })).await;
        says(&format!("limit credit tokens {key} 30 --id pi_1 --expires 2033-01-01"), "has 30 now");
        reserve(&api, key, 60_000, json!([item("tokens", key, 150)])).await.expect_status(200);
        settle(&api, key, json!([item("tokens", key, 110)])).await.expect_status(200);
    }
    says("limit revoke tokens ed --id pi_1", "took back 20 credits; ed has 0 now");
    set_day(13);
    until("January is final", WAIT_MAX, async || export(&api, &["--final"]).is_some()).await;
    let priced = json!([{ "policy": "tokens", "key": "ann", "cost": 160, "cost_if_expired": 107 }]);
    reserve(&api, "lost", 100, priced).await.expect_status(200);
    until("it has expired", WAIT_MAX, async || usage(&api, "tokens", "ann", &["used"]).await == json!([107])).await;
    let before = (books().await, export(&api, &["--final"]));
    assert_eq!(before.0[2]["data"][0]["left"], 13);

    says("policy delete tokens", "onceward policy restore tokens");
    restart(&mut cluster).await;
    check(&api, json!([item("tokens", "ann", 1)])).await.expect_status(404);
    api.put_policy_until_in_force("tokens?force=true", tokens(5)).await;
    check(&api, json!([item("tokens", "ann", 3)])).await.expect_status(200);
    assert_eq!(usage(&api, "tokens", "ann", &["plan", "used"]).await, json!([null, 3]));
    says("policy restore tokens", "not merged");
    restart(&mut cluster).await;
    api.put_policy_until_in_force("tokens", tokens(100)).await;
    assert!(!run("policy restore tokens").0, "a second run doesn't undo the first");
    // No list is complete while the closing task reviews the restored policy.
    until("the review is done", WAIT_MAX, async || export(&api, &["--final"]).is_some()).await;
    assert_eq!((books().await, export(&api, &["--final"])), before);
    cluster.assert_equal_data().await;

    says("policy delete tokens --purge", "deleted");
    says("policy set tokens 1/s --force", "starts empty");
    says("policy delete tokens --purge", "deleted");
    let (succeeds, said) = run("policy delete tokens --purge");
    assert!(!succeeds && said.contains("--id"), "a second run reaches no earlier policy: {said}");
    let id = &api.get("/v1/policies/tokens/deleted").await.json()["deleted"][0]["id"];
    says(&format!("policy delete tokens --purge --id {id}"), "deleted");
    assert!(run("policy restore tokens").1.contains("no deleted policy"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn export_is_final_only_if_it_has_every_charge_made_under_the_policys_name() {
    require!("faketime");
    let clocks = WallClocks::new();
    let set_day = |days| (1..=3).for_each(|node| clocks.set(node, offset_s(days)));
    set_day(0);
    let mut cluster = clocks.builder().data_shards(2).start().await;
    let api = cluster.api(1);
    api.put_policy_until_in_force("tokens", tokens(1_000)).await;
    assign(&api, "tokens", "ann", json!({ "plan": "pro" })).await;
    reserve(&api, "r", 600_000, json!([item("tokens", "ann", 900)])).await.expect_status(200);
    api.put_policy_until_in_force(
        "tokens?force=true",
        strict(json!({ "algorithm": "calendar", "rate": "10/month", "keep_periods": 0 })),
    )
    .await;
    api.put_policy_until_in_force("tokens", tokens(1_000)).await;
    assert!(run(&api, "policy delete tokens").0);
    restart(&mut cluster).await;
    settle(&api, "r", json!([item("tokens", "ann", 700)])).await.expect_status(200);
    set_day(13);
    let january = "limit export tokens --period 2032-01 --final";
    let commands = |said: &str| -> Vec<String> {
        said.lines().filter_map(|line| line.trim().strip_prefix("onceward ")).map(str::to_owned).collect()
    };
    let of_deleted = commands(&run(&api, january).1).remove(0);
    until("January is final", WAIT_MAX, async || run(&api, &of_deleted).0).await;

    api.put_policy_until_in_force("tokens?force=true", tokens(1_000)).await;
    restart(&mut cluster).await;
    let (succeeds, said) = run(&api, january);
    let parts: Vec<_> = commands(&said).iter().map(|command| run(&api, command)).collect();
    let has_ann = |said: &str| said.contains(&format!("ann,{JANUARY},pro,1000,700,0,0,true,0"));
    assert!(
        !succeeds && parts.iter().map(|(succeeds, said)| (*succeeds, has_ann(said))).eq([(true, true), (true, false)])
    );
    assert!(run(&api, "limit export tokens --period 2031-12 --final").0, "nothing was charged in December");

    let id = of_deleted.rsplit(' ').next().unwrap();
    assert!(run(&api, &format!("policy delete tokens --purge --id {id}")).0);
    let (succeeds, said) = run(&api, january);
    assert!(!succeeds && said.contains("--accept-purged"), "{said}");
    assert!(run(&api, &format!("{january} --accept-purged")).0);
    cluster.assert_equal_data().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn month_with_discarded_periods_is_not_exported_as_final() {
    require!("faketime");
    let clocks = WallClocks::new();
    let set_day = |days| (1..=3).for_each(|node| clocks.set(node, offset_s(days)));
    set_day(0);
    let cluster = clocks.builder().data_shards(1).start().await;
    let api = cluster.api(1);
    api.put_policy_until_in_force(
        "tokens",
        strict(json!({ "algorithm": "calendar", "rate": "9/day", "keep_periods": 5 })),
    )
    .await;
    api.check_items(&[crate::item("tokens", "ann", 7)], "enforce").await.expect_status(200);
    set_day(14);
    until("the period is gone", WAIT_MAX, async || export(&api, &["--json"]) == Some(Vec::new())).await;
    let output = Node::run(&["limit", "export", "tokens", "--period", "2032-01", "--final", "--url", &api.url]);
    assert!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains("keep_periods"), "{output:?}");
}
