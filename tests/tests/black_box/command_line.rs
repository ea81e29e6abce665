//! Tests of the CLI commands for plans, quotas, slots, gates and webhooks.

use std::{
    io::Write,
    process::{Child, Command, Stdio},
};

use onceward_tests::{
    cluster::Cluster,
    node::binary,
    receiver::{Behaviour, Receiver},
};
use serde_json::{Value, json};

use crate::{WAIT_MAX, fixed, until};

/// Runs commands against all nodes of a cluster.
struct Shell {
    urls: String,
}

impl Shell {
    fn of(cluster: &Cluster) -> Shell {
        Shell { urls: cluster.apis().iter().map(|api| api.url.as_str()).collect::<Vec<_>>().join(",") }
    }

    /// Spawns the CLI with the arguments in `line`, which are separated by spaces.
    fn start(&self, line: &str) -> Child {
        let mut command = Command::new(binary());
        command.args(line.split(' ')).env("ONCEWARD_URL", &self.urls);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    }

    /// Returns the exit status, and all that the command prints.
    fn run(&self, line: &str, input: &str) -> (i32, String) {
        let mut process = self.start(line);
        // A command that fails may not read all of its input.
        let _ = process.stdin.take().unwrap().write_all(input.as_bytes());
        finish(process)
    }

    /// Runs a command with `input` on its stdin, and asserts its exit status and some parts of its output, in which
    /// several spaces count as one. Returns the exact output.
    #[track_caller]
    fn expect_with_input(&self, input: &str, line: &str, status: i32, parts: &[&str]) -> String {
        let (actual, text) = self.run(line, input);
        let words = text.split(' ').filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ");
        assert!(actual == status && parts.iter().all(|part| words.contains(part)), "{line}: status {actual}\n{text}");
        text
    }

    #[track_caller]
    fn expect(&self, line: &str, status: i32, parts: &[&str]) -> String {
        self.expect_with_input("", line, status, parts)
    }

    #[track_caller]
    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.expect(&format!("{line} --json"), 0, &[])).unwrap()
    }
}

fn finish(process: Child) -> (i32, String) {
    let output = process.wait_with_output().unwrap();
    (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn policy_set_keeps_the_fields_that_it_does_not_mention() {
    let cluster = Cluster::builder().nodes(1).data_shards(1).start().await;
    let shell = Shell::of(&cluster);
    let policies = [
        ("rate 5/s --plan pro=50/s:500 --plan unpaid=deny", "plans pro: 50/s, burst 500; unpaid: denied"),
        (
            "monthly 10/month --algorithm calendar --plan pro=99/month --time-zone europe/berlin --notify-at 80,100",
            "rate 10/month\nplans pro: 99/month\ntime zone Europe/Berlin\nnotify at 80 %, 100 %",
        ),
        ("slots --algorithm concurrency --limit 1 --plan pro=5 --override big=9", "limit 1 at once\nplans pro: 5 at"),
        ("tokens --algorithm calendar --default deny --plan pro=2000/week", "default keys without a plan are denied"),
    ];
    for (arguments, shown) in policies {
        shell.expect(&format!("policy set {arguments}"), 0, &[shown]);
        let name = arguments.split(' ').next().unwrap();
        let mut expected = shell.json(&format!("policy get {name}"));
        shell.expect(&format!("policy set {name} --exempt probe"), 0, &[]);
        let changed = shell.json(&format!("policy get {name}"));
        (expected["exempt"], expected["revision"]) = (json!(["probe"]), changed["revision"].clone());
        assert_eq!(changed, expected);
    }
    shell.expect("policy list", 0, &["slots concurrency 1 at once – deny 1 1 pro", "tokens calendar denied"]);
    shell.expect("policy set monthly --time-zone Berlin", 3, &["time_zone must be the name of a time zone"]);
    shell.expect("policy set tokens 5/week --default deny", 2, &[]);

    let changed = shell.json("policy set monthly --no-notify --remove-plan pro --plan max=7/month");
    assert_eq!((&changed["notify_at"], &changed["plans"]), (&Value::Null, &json!({ "max": { "rate": "7/month" } })));
    assert_eq!(shell.json("policy set tokens 5/week")["default"], Value::Null);
    shell.expect("policy set rate --default deny", 0, &["without a plan are denied"]);
    // Another algorithm comes with its own defaults.
    shell.expect(
        "policy set api 9/d --timeout 2s --burst 3 --override big=99/d",
        0,
        &["if unavailable local\ntimeout 2 seconds\nescrow auto"],
    );
    let calendar = "policy set api --algorithm calendar --time-zone Asia/Tokyo --notify-at 50 --keep-periods 0";
    shell.expect(calendar, 0, &["rate 9/day", "if unavailable deny\ntimeout 2 seconds\nescrow off", "big: 99/day\n"]);
    shell.expect(
        "policy set api --algorithm token-bucket",
        0,
        &["if unavailable local\ntimeout 2 seconds\nescrow auto"],
    );
    shell.expect("policy set api --algorithm concurrency --limit 2 --override big=4", 0, &["big: 4 at once"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn cli_assigns_a_plan_then_reserves_and_settles() {
    let cluster = Cluster::builder().nodes(1).data_shards(2).start().await;
    let shell = Shell::of(&cluster);
    // These periods don't end while the test runs.
    let anchor = yesterday();
    for (name, mut policy) in [
        (
            "rate",
            json!({ "rate": "1/d", "plans": { "pro": { "rate": "1/d", "burst": 50 }, "free": { "rate": "2/d" } } }),
        ),
        ("tokens", json!({ "algorithm": "calendar", "default": "deny", "plans": { "pro": { "rate": "1000/month" } } })),
        ("slots", json!({ "algorithm": "concurrency", "limit": 1, "plans": { "pro": { "limit": 2 } } })),
        ("login", json!({ "rate": "5/d" })),
    ] {
        policy["timeout_ms"] = json!(2000);
        cluster.api(1).put_until_in_force(&format!("/v1/policies/{name}"), &policy).await;
    }
    shell.expect("limit check tokens ann", 1, &["refused: the policy tokens blocks ann"]);
    shell.expect("limit assign ann --plan por", 3, &["no policy has the plan \"por\"; they have free, pro"]);
    shell.expect("limit assign ann --plan pro --anchor 3/1/2026", 3, &["the anchor must be like"]);
    shell.expect("limit assign ann --plan free --policy rate --policy slots", 3, &["slots has no plan \"free\""]);
    shell.expect("limit usage ann", 0, &["rate – 1 0", "tokens – denied"]);
    let assigned = shell.expect(&format!("limit assign ann --plan PRO --anchor {anchor}"), 0, &[&anchor]);
    assert_eq!(
        assigned.lines().map(|line| line.split(':').next().unwrap()).collect::<Vec<_>>(),
        ["rate", "slots", "tokens"]
    );

    let check =
        |id: &str, cost| format!("limit check tokens ann --cost {cost} --and slots --lease 1h --request-id {id}");
    shell.expect(
        &check("r1", 600),
        0,
        &["tokens: allowed: 400 of 1000 left on the plan pro, 600 reserved, renewed in"],
    );
    shell.expect(&check("r2", 600), 1, &["leases are in the way", "takes nothing"]);
    shell.expect(&check("r3", 1001), 1, &["the cost is above the limit"]);
    shell.expect("limit usage ann", 0, &["login – 5 0 0 0 5", "slots pro 2 1 ", "tokens pro 1000 0 600 0 400 in"]);
    shell.expect("limit extend slots ann --request-id r1 --lease 2h", 0, &["extended: 1 of 2 left"]);
    let settle = "limit settle slots ann --and tokens=1200 --request-id r1";
    shell.expect(
        settle,
        0,
        &["slots: settled: 2 of 2 left", "tokens: settled: 0 of 1000 left on the plan pro, 200 in debt"],
    );
    shell.expect("limit settle tokens ann --cost 5 --request-id r1", 3, &["was settled at a cost of 1200"]);
    shell.expect("limit settle tokens ann --request-id r2", 3, &["has no lease"]);
    shell.expect("limit check slots ann --lease 1h", 2, &["--request-id"]);
    let usage = &shell.json("limit usage ann --policy tokens")["usage"][0];
    assert!(usage["debt"] == 200 && usage["period"]["start"].as_str().unwrap().starts_with(&anchor), "{usage}");

    shell.expect("limit check rate bob --plan free", 0, &["1 of 2 left on the plan free"]);
    shell.expect("limit peek rate cy --plan pro", 0, &["50 of 50 left"]);
    assert_eq!(shell.json("limit usage cy --plan free")["usage"].as_array().unwrap().len(), 1);
    shell.expect(
        "limit assign ann --plan free",
        0,
        &["rate: ann has the plan free", "no plan free in slots, tokens, so"],
    );
    assert_eq!(shell.json("limit usage ann --policy tokens")["usage"][0]["plan"], Value::Null);
    shell.expect("limit assign ann --no-plan --no-anchor", 0, &["tokens: ann has no anchor and no plan"]);
    assert_eq!(shell.expect("limit assignments tokens", 0, &[]), "key,plan,anchor\n");
}

/// Returns the date of yesterday.
fn yesterday() -> String {
    (jiff::Timestamp::now() - jiff::SignedDuration::from_hours(24)).strftime("%F").to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn import_reports_what_it_stored_and_accepts_the_output_of_list() {
    let cluster = Cluster::builder().nodes(1).data_shards(2).start().await;
    let shell = Shell::of(&cluster);
    let calendar =
        |name: &str| format!("policy set {name} 1/day --algorithm calendar --plan pro=9/day --plan free=2/day");
    shell.expect(&calendar("daily"), 0, &[]);
    shell.expect("policy set rate 1/s --plan pro=9/s --plan free=2/s", 0, &[]);
    let file = cluster.dir().join("customers.csv");
    let rows = [
        "\u{feff}Plan;Key;Anchor;Owner",
        "free;ann;2026-01-31;Sales",
        "pro;\" a;\"\"b\"\"\r\nc\"",
        "pro;\x1b[2J\u{9b}",
        "pro;ann",
        ";bob;2026-02-01T10:00:00Z",
    ];
    std::fs::write(&file, rows.join("\r\n")).unwrap();
    let import = format!("limit import {}", file.display());
    shell.expect(&format!("{import} --dry-run"), 0, &["would store 5 assignments"]);
    assert_eq!(shell.expect("limit assignments daily --json", 0, &[]), "");
    shell.expect("audit --section services", 0, &["dry_run"]);
    shell.expect(&import, 0, &["stored 5 assignments: 5 in daily, 4 in rate", "\"Owner\" is ignored"]);
    let listed = shell.expect("limit assignments daily --json", 0, &[]);
    assert!(!listed.contains(['\x1b', '\u{9b}']), "{listed:?}");
    let expected = [
        json!({ "key": "\x1b[2J\u{9b}", "plan": "pro" }),
        json!({ "key": " a;\"b\"\r\nc", "plan": "pro" }),
        json!({ "key": "ann", "plan": "pro", "anchor": "2026-01-31T00:00:00.000Z" }),
        json!({ "key": "bob", "anchor": "2026-02-01T10:00:00.000Z" }),
    ];
    assert_eq!(listed.lines().map(|line| serde_json::from_str(line).unwrap()).collect::<Vec<Value>>(), expected);
    for (copy, list) in [("of-json", listed.clone()), ("of-csv", shell.expect("limit assignments daily", 0, &[]))] {
        shell.expect(&calendar(copy), 0, &[]);
        shell.expect_with_input(
            &list,
            &format!("limit import - --policy {copy}"),
            0,
            &[&format!("assignments: 4 in {copy}\n")],
        );
        assert_eq!(shell.expect(&format!("limit assignments {copy} --json"), 0, &[]), listed);
    }

    let keys = |policy: &str| shell.expect(&format!("limit assignments {policy}"), 0, &[]).matches("\nkey-").count();
    let good: String = (1..=1_500).map(|n| format!("key-{n},pro\n")).collect();
    let parts = ["standard input, line 1501: no policy has the plan \"\\u{1b}[2J\"", "Nothing was stored"];
    shell.expect_with_input(&format!("{good}key-a,\x1b[2J\nkey-b,pro\n"), "limit import -", 3, &parts);
    // Only a node knows the valid range of anchors.
    let parts = ["line 1501: for daily, the anchor must be", "Nothing was stored"];
    shell.expect_with_input(&format!("{good}key-0,pro,1969-01-01\n"), "limit import -", 3, &parts);
    std::fs::write(&file, format!("{good}key-1,pro,31/01/2026\nkey-2,pro,04/03/2026\n")).unwrap();
    shell.expect(&import, 3, &["line 1502: ", "--date-order", "Nothing was stored"]);
    shell.expect(
        &format!("{import} --date-order month-first"),
        3,
        &["line 1501: ", "doesn't fit", "Nothing was stored"],
    );
    assert_eq!((keys("daily"), keys("rate")), (0, 0));
    shell.expect(&format!("{import} --date-order day-first"), 0, &["stored 1502"]);
    shell.expect("limit assignments daily", 0, &["key-1,pro,2026-01-31T", "key-2,pro,2026-03-04T"]);
    assert_eq!((keys("daily"), keys("rate")), (1_500, 1_500));
    shell.expect_with_input(&good.replace("pro", "-"), "limit import - --policy rate", 0, &["stored 1500"]);
    assert_eq!((keys("daily"), keys("rate")), (1_500, 0));
    // In JSON, these keys are six times as long, so a batch has fewer of them.
    let long: String = (0..400).map(|n| format!("{n:\u{1}>512},pro\n")).collect();
    shell.expect_with_input(&long, "limit import - --policy rate", 0, &["stored 400"]);
    shell.expect("limit import -", 3, &["standard input is empty", "Nothing was stored"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn import_accepts_spreadsheet_csv_and_export_escapes_formulas() {
    let cluster = Cluster::builder().nodes(1).data_shards(1).start().await;
    let shell = Shell::of(&cluster);
    for name in ["daily", "copy"] {
        shell.expect(&format!("policy set {name} 1/day --algorithm calendar --plan pro=9/day"), 0, &[]);
    }
    let import = "limit import - --policy daily";
    shell.expect_with_input(
        "Customer,Tier,Anchor\na,pro,2026/03/15\nb,pro,2026-3-15\nc,pro,2026.3.5 9:30\n",
        import,
        0,
        &["stored 3"],
    );
    let anchors = ["a,pro,2026-03-15T00:00", "b,pro,2026-03-15T00:00", "c,pro,2026-03-05T09:30"];
    shell.expect("limit assignments daily", 0, &anchors);
    shell.expect_with_input("Kunde,Tarif\nd,pro\n", import, 3, &["line 1: ", "If this line is a header"]);
    shell.expect_with_input("1.23457E+11,pro\n", import, 3, &["line 1: a spreadsheet has rounded"]);
    let parts = ["line 2: for daily, the anchor must be", "Nothing was stored"];
    shell.expect_with_input("d,pro\ne,pro,1969-01-01\n", &format!("{import} --dry-run"), 3, &parts);

    let keys = ["=1+1", "'=1+1", "+4930123", "-1", "@SUM(A1)", "\t=1", "'quoted", "1.5E+11"];
    shell.expect_with_input(
        &keys.map(|key| json!({ "key": key, "plan": "pro" }).to_string()).join("\n"),
        import,
        0,
        &[],
    );
    let list = shell.expect("limit assignments daily", 0, &["\n'=1+1,pro", "\n'quoted,pro"]);
    let is_formula = |line: &str| line.trim_start_matches(['"', '\t']).starts_with(['=', '+', '-', '@']);
    assert!(!list.lines().any(is_formula), "{list}");
    shell.expect_with_input(&list, "limit import - --policy copy", 0, &["stored 11"]);
    let [original, copy] =
        ["daily", "copy"].map(|name| shell.expect(&format!("limit assignments {name} --json"), 0, &[]));
    assert_eq!(copy, original);
}

#[tokio::test(flavor = "multi_thread")]
async fn cli_escapes_control_characters_and_preserves_number_precision() {
    let cluster = Cluster::builder().nodes(1).data_shards(1).set("webhooks.allow_private", vec!["127.0.0.0/8"]);
    let cluster = cluster.start().await;
    let (shell, api, receiver) = (Shell::of(&cluster), cluster.api(1), Receiver::start().await);
    let key = "a\u{9b}2J\nescrow\tforged\u{202e}";
    for line in [format!("policy set api 1/s --exempt {key}"), "policy get api".to_owned()] {
        let (text, json) = (shell.expect(&line, 0, &[]), shell.expect(&format!("{line} --json"), 0, &[]));
        assert!(!(text.clone() + &json).contains(['\u{9b}', '\u{202e}']), "{text:?} {json:?}");
        assert_eq!(text.lines().filter(|line| line.starts_with("escrow")).count(), 1, "{text}");
        assert_eq!(serde_json::from_str::<Value>(&json).unwrap()["exempt"], json!([key]));
    }
    shell.expect("key begin jobs $(date)'s", 0, &[r"key complete jobs '$(date)'\''s' --fencing-token"]);

    api.create_app("shop").await;
    api.create_endpoint("shop", &receiver, "/", json!({})).await;
    let payload = r#"{"z":123456789012345678901,"amount":10.10}"#;
    shell.expect(&format!("message send shop paid {payload}"), 0, &[]);
    shell.expect_with_input(&format!("\u{feff}{payload}\r\n"), "message send shop paid -", 0, &[]);
    assert!(receiver.wait("/", 2, WAIT_MAX).await.iter().all(|delivery| delivery.text() == payload));
    let begin = json!({ "account": "shop", "key": "k", "fingerprint": "-" });
    let token = &api.try_json("POST", "/v1/idempotency/begin", &begin).await.unwrap().json()["token"];
    let message = format!(r#"{{"eventType":"paid","payload":{payload}}}"#);
    shell.expect(&format!("key complete shop k --fencing-token {token} --message {message}"), 0, &[]);
    assert_eq!(receiver.wait("/", 3, WAIT_MAX).await[2].text(), r#"{"amount":10.10,"z":123456789012345678901}"#);
}

#[tokio::test(flavor = "multi_thread")]
async fn cli_options_accept_printed_values_and_lists_show_what_needs_attention() {
    let cluster = Cluster::builder().nodes(1).data_shards(3).set("webhooks.allow_private", vec!["127.0.0.0/8"]);
    let cluster = cluster.start().await;
    let (shell, api) = (Shell::of(&cluster), cluster.api(1));
    shell.expect(
        "policy set api 9/s --algorithm sliding_window --timeout 1.5s",
        0,
        &["sliding_window", "1 second 500 milliseconds"],
    );
    shell.expect("policy set api --timeout 2000", 2, &["from 10ms to 2s, and a number without a unit means seconds"]);
    shell.expect("policy set daily 9/day --algorithm calendar --notify-at 80%", 0, &["notify at 80 %"]);
    shell.expect("key begin jobs running --lease 60s --wait 500ms", 0, &["started"]);
    shell.expect("key list jobs --state in_progress", 0, &["running in progress"]);

    shell.expect("key list", 0, &["no key is indeterminate"]);
    for account in ["ann", "bob", "cy"] {
        let begin =
            json!({ "account": account, "key": "k", "fingerprint": "f", "lease_ms": 1_000, "on_lease_expiry": "hold" });
        api.try_json("POST", "/v1/idempotency/begin", &begin).await.unwrap().expect_status(201);
    }
    until("all three are listed", WAIT_MAX, async || shell.json("key list")["data"].as_array().unwrap().len() == 3)
        .await;
    shell.expect("key list --state indeterminate", 0, &["\nann k ", "\nbob k ", "\ncy k "]);
    shell.expect("key list --state completed", 3, &["without an account"]);

    shell.expect("endpoint add ann http://127.0.0.1:9/", 0, &[]);
    api.create_app("bob").await;
    let first = shell.expect("application list --limit 1", 0, &["--after"]);
    let second =
        shell.expect(&format!("application list --after {}", first.trim().rsplit(' ').next().unwrap()), 0, &[]);
    assert!(["\nann ", "\nbob "].iter().all(|account| first.contains(account) != second.contains(account)));
    let id = shell.json("endpoint list ann")["data"][0]["id"].as_str().unwrap().to_owned();
    for command in ["disable", "enable"] {
        shell.expect(&format!("endpoint {command} ann {id}"), 0, &[]);
        shell.expect("endpoint list ann", 0, &[&format!(" {command}d ")]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn import_stores_nothing_until_its_input_ends_and_survives_a_node_failure() {
    let mut cluster = Cluster::builder().data_shards(3).start().await;
    let shell = Shell::of(&cluster);
    until("the policy is stored", WAIT_MAX, async || shell.run("policy set api 1/s --plan pro=9/s", "").0 == 0).await;
    let rows = |from: u32, to: u32| (from..to).map(|n| format!("{n:05},pro,\n")).collect::<String>();
    let mut import = shell.start("limit import -");
    let mut input = import.stdin.take().unwrap();
    // This is more than a pipe holds, so the import has called node 1 and is reading when the write returns.
    input.write_all(rows(0, 10_500).as_bytes()).unwrap();
    assert!(!shell.expect("limit assignments api", 0, &[]).contains("pro"));
    cluster.kill(1);
    drop(input);
    let said = "stored 10500 assignments: 10500 in api\n10000 checked rows so far\n10000 assignments so far\n";
    assert_eq!(finish(import), (0, said.to_owned()));
    let expected = format!("key,plan,anchor\n{}", rows(0, 10_500));
    until("all are listed", WAIT_MAX, async || shell.run("limit assignments api", "").1 == expected).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gate_is_put_shown_explained_and_deleted() {
    let cluster = Cluster::builder().nodes(1).data_shards(1).with_gates().start().await;
    let shell = Shell::of(&cluster);
    cluster.api(1).put_until_in_force("/v1/policies/api", &fixed(2)).await;
    shell.expect("gate list", 0, &["onceward gate put"]);
    let limits = [json!({ "policy": "api", "key": "{account}", "cost": 2 })];
    let routes =
        json!([{ "path": "/health", "exempt": true }, { "path": "/orders", "methods": ["POST"], "limits": limits }]);
    let gate = json!({ "upstream": "http://127.0.0.1:1", "account": "{header.x-api-key|hash}", "routes": routes });
    shell.expect_with_input(
        &format!("\u{feff}{gate:#}"),
        "gate put shop",
        0,
        &["/health all – exempt", "/orders POST – api for {account}, cost 2"],
    );
    shell.expect_with_input("{\n\"upstream\": ,", "gate put shop -", 3, &["standard input is not JSON", "line 2"]);
    shell.expect_with_input(
        &gate.to_string().replacen('{', "{\"routes\": [],", 1),
        "gate put shop",
        3,
        &["routes", "appears twice"],
    );
    let (stored, file) = (shell.json("gate get shop"), cluster.dir().join("shop.json"));
    std::fs::write(&file, stored.to_string()).unwrap();
    assert_eq!(shell.json(&format!("gate put shop {}", file.display()))["routes"], stored["routes"]);
    shell.expect("gate list", 0, &["shop * http://127.0.0.1:1 2"]);

    let order = "gate explain shop https://api.example.com/orders?page=2 -X post --header x-api-key:ann";
    shell.expect(order, 0, &["route /orders", "outcome the API gets the request"]);
    shell.expect(&format!("limit check api {}", shell.json(order)["account"].as_str().unwrap()), 0, &[]);
    shell.expect(order, 1, &["outcome 429: "]);
    shell.expect("gate explain shop /orders --method POST", 1, &["outcome 401: "]);
    shell.expect("gate delete shop", 0, &["deleted the gate shop"]);
    shell.expect("gate get shop", 3, &["there is no gate", "onceward gate list"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn cli_manages_event_types_and_resends_failed_messages() {
    let builder = Cluster::builder().nodes(1).data_shards(1).set("webhooks.allow_private", vec!["127.0.0.0/8"]);
    let cluster = builder.set("webhooks.retry_schedule_ms", Vec::<i64>::new()).start().await;
    let (shell, api, receiver) = (Shell::of(&cluster), cluster.api(1), Receiver::start().await);
    let schema = r#"{"type":"object","properties":{"z":{},"a":{}}}"#;
    shell.expect_with_input(schema, "event-type create order.paid Paid --group orders --schema - --validate", 0, &[]);
    let stored = api.webhooks_get("/event-type/order.paid").await.body;
    assert!(stored.contains(&format!("{{\"1\":{schema}}},\"validatePayloads\":true")), "{stored}");
    shell.expect("event-type create order.paid", 3, &["exists already"]);
    shell.expect("event-type list", 0, &["order.paid orders active Paid"]);
    let document = "openapi: 3.1.0\r\nwebhooks:\r\n  order.lost:\r\n    post:\r\n      description: Lost\r\n";
    let parts = ["would write 1 event type: order.lost", "would archive 1 event type: order.paid"];
    shell.expect_with_input(document, "event-type import - --replace-all --dry-run", 0, &parts);
    shell.expect_with_input(document, "event-type import -", 0, &["wrote 1 event type: order.lost"]);
    shell.expect("event-type list --limit 1", 0, &["order.lost – active Lost", "--after"]);
    shell.expect("event-type archive order.lost", 0, &[]);
    assert!(!shell.expect("event-type list", 0, &["order.paid"]).contains("order.lost"));
    shell.expect("event-type list --archived", 0, &["order.lost – archived"]);

    shell.expect("portal link shop", 3, &["--create"]);
    shell.expect("portal link shop --expiry 5min", 2, &["from 1h to 7d"]);
    let link = shell.expect("portal link shop --create --expiry 2h", 0, &[&format!("{}/portal#", api.url)]);
    let token = link.trim().split_once('#').unwrap().1;
    receiver.behave("/down", Behaviour::Answer(500));
    let up = api.create_endpoint("shop", &receiver, "/up", json!({})).await.id;
    let down = api.create_endpoint("shop", &receiver, "/down", json!({})).await.id;
    shell.expect(&format!("endpoint list shop --token {token}"), 0, &[&up]);

    let has_ended = async |message: &str, statuses: [u8; 2]| {
        let deliveries = api.webhooks_get(&format!("/app/shop/msg/{message}/endpoint")).await.json();
        let status = |id: &str| deliveries["data"].as_array()?.iter().find(|it| it["id"] == id)?["status"].as_u64();
        [status(&up), status(&down)] == statuses.map(|status| Some(status.into()))
    };
    for message in ["m1", "m2", "m3"] {
        shell.expect(&format!("message send shop order.paid --event-id {message}"), 0, &[]);
        until("one endpoint gets it, and one fails", WAIT_MAX, async || has_ended(message, [0, 2]).await).await;
    }
    receiver.behave("/down", Behaviour::Answer(200));
    assert_eq!(shell.expect("message resend shop m1", 0, &[]), format!("{down}: queued m1 again\n"));
    until("it arrives", WAIT_MAX, async || has_ended("m1", [0, 0]).await).await;
    shell.expect("message resend shop m1", 1, &["--endpoint"]);
    shell.expect("message resend-failed shop --since 2d --until 1d", 0, &[&format!("{down}: queued 0 messages")]);
    let parts = [format!("{up}: queued 0 messages"), format!("{down}: queued 2 messages")];
    shell.expect("message resend-failed shop --since 1h", 0, &[&parts[0], &parts[1]]);
    until("they arrive", WAIT_MAX, async || has_ended("m2", [0, 0]).await && has_ended("m3", [0, 0]).await).await;
    let before = receiver.count("/up");
    shell.expect(&format!("message resend shop m1 --endpoint {up}"), 0, &[]);
    receiver.wait("/up", before + 1, WAIT_MAX).await;
    // The token of a customer can't read jobs.
    shell.expect(&format!("message resend-failed shop --since 1h --token {token}"), 0, &[&down]);
    shell.expect("message resend-failed shop --since 15d", 3, &["at most 14 days ago"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_event_type_keeps_the_fields_that_the_command_does_not_mention() {
    let cluster = Cluster::builder().nodes(1).data_shards(1).start().await;
    let (shell, api) = (Shell::of(&cluster), cluster.api(1));
    let mut expected = json!({
        "name": "paid", "description": "Paid", "deprecated": true, "groupName": "orders",
        "featureFlag": "beta", "validatePayloads": true, "schemas": { "1": { "title": "a" }, "2": { "title": "b" } }
    });
    api.webhooks("POST", "/event-type", &expected).await.expect_status(201);
    expected["archived"] = false.into();
    for (arguments, field, value, says) in [
        ("", "/name", json!("paid"), "restored"),
        (" Settled", "/description", json!("Settled"), "restored"),
        (" --group bills", "/groupName", json!("bills"), "restored"),
        (" --schema -", "/schemas/1", json!({ "title": "c" }), "use version 2"),
    ] {
        shell.expect("event-type archive paid", 0, &[]);
        shell.expect_with_input(&value.to_string(), &format!("event-type create paid{arguments}"), 0, &[says]);
        *expected.pointer_mut(field).unwrap() = value;
        let stored = api.webhooks_get("/event-type/paid").await.json();
        assert!(expected.as_object().unwrap().iter().all(|(name, value)| stored[name] == *value), "{stored}");
    }
    shell.expect(&format!("event-type create long {}", "ü".repeat(81)), 0, &["created"]);
    shell.expect("event-type list", 0, &["ü…"]);
}
