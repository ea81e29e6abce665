//! Tests of `onceward apply`, `diff` and `export`, as a person or a pipeline runs them.

mod deploys;
mod mistakes;
mod outages;
mod overlaps;
mod slips;

use std::{fs, process::Command};

use onceward_tests::{cluster::Cluster, config::TOKEN, node::binary};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::scripts::{PYTHON, installed};

const SHOP: &str = include_str!("shop.yaml");
const STRIPE_SECRET: &str = "whsec_of-stripe-4711";
const OPS_SECRET: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";
const OPS_TOKEN: &str = "token-of-ops-4711";
const NO_DIFFERENCE: &str = "The cluster has this configuration already.\n";

/// A working directory and environment variables in which to run commands.
struct Shell {
    dir: TempDir,
    url: String,
    variables: Vec<(String, String)>,
}

impl Shell {
    fn new(cluster: &Cluster) -> Shell {
        let url = cluster.apis().iter().map(|api| api.url.as_str()).collect::<Vec<_>>().join(",");
        let mut shell = Shell { dir: tempfile::tempdir().unwrap(), url, variables: Vec::new() };
        shell.set("ONCEWARD_TOKEN", TOKEN).set("STRIPE_SECRET", STRIPE_SECRET).set("OPS_SECRET", OPS_SECRET);
        shell.write("ops.token", &format!("{OPS_TOKEN}\r\n"));
        shell
    }

    fn set(&mut self, name: &str, value: &str) -> &mut Shell {
        self.variables.push((name.to_owned(), value.to_owned()));
        self
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.dir.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(binary());
        command
            .args(line.split(' '))
            .current_dir(&self.dir)
            .env("ONCEWARD_URL", &self.url)
            .envs(self.variables.clone());
        command
    }

    /// Runs a command, and returns its standard output and standard error. Asserts that neither contains a secret.
    #[track_caller]
    fn run(&self, line: &str, status: i32) -> (String, String) {
        let output = self.command(line).output().unwrap();
        let [out, error] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
        assert_eq!(output.status.code(), Some(status), "{line}:\n{out}{error}");
        for secret in ["4711", &OPS_SECRET[6..16]] {
            assert!(!out.contains(secret) && !error.contains(secret), "{line} has printed a secret:\n{out}{error}");
        }
        (out, error)
    }

    /// Writes `file` as the configuration, runs a command, and returns its standard output.
    #[track_caller]
    fn with(&self, file: &str, line: &str, status: i32) -> String {
        self.write("onceward.yaml", file);
        self.run(line, status).0
    }
}

/// Starts a cluster. Nothing is sent to the URLs in the configuration files, because no event of their types happens.
async fn start() -> Cluster {
    let key = json!([{ "id": 1, "secret": "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=" }]);
    let builder = Cluster::builder().data_shards(2).with_gates().set("webhooks.allow_private", vec!["127.0.0.0/8"]);
    builder.set("webhooks.keys", toml::Value::try_from(key).unwrap()).start().await
}

/// Returns all that the cluster has stored, with the revisions and the times of the last changes.
async fn stored(cluster: &Cluster) -> Vec<Value> {
    let mut all = Vec::new();
    for path in
        ["/v1/policies", "/v1/gates", "/v1/envoy/domains", "/api/v1/event-type", "/api/v1/operational-webhook/endpoint"]
    {
        all.push(cluster.api(1).get(path).await.expect_status(200).json());
    }
    all
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_is_applied_edited_exported_and_pruned() {
    let cluster = start().await;
    let (mut shell, api) = (Shell::new(&cluster), cluster.api(2));
    let created = "create policy api\ncreate policy monthly\ncreate policy slots\ncreate event type order.paid\n\
                   create gate shop\ncreate Envoy domain edge\ncreate operational endpoint ops\n";
    assert_eq!(shell.with(SHOP, "diff", 1), created);
    assert_eq!(shell.run("apply", 0).0, format!("{created}Applied 7 changes.\n"));
    let first = stored(&cluster).await;
    assert_eq!([shell.run("apply", 0).0, shell.run("diff --prune", 0).0], [NO_DIFFERENCE; 2]);
    assert_eq!(stored(&cluster).await, first);
    assert_eq!(first[1]["gates"][0]["routes"][1]["limits"][0]["key"], "{account}");
    assert_eq!(first[3]["data"][0]["description"], "An order of ${amount} was paid.");
    assert!(api.get("/v1/envoy/domains/edge").await.body.contains("value: 1.10\n"));
    let ops = "/api/v1/operational-webhook/endpoint/ops";
    assert_eq!(api.get(&format!("{ops}/headers")).await.json()["headers"]["X-Token"], format!("Bearer {OPS_TOKEN}"));

    // A different spelling is not a difference, but a different secret is.
    assert_eq!(shell.with(&SHOP.replace("10/min", "10 per minute"), "diff", 0), NO_DIFFERENCE);
    let rotated = OPS_SECRET.replace("LaSw", "LaSx");
    shell.set("STRIPE_SECRET", "whsec_new-4711").set("OPS_SECRET", &rotated).write("ops.token", "new-4711");
    let edited = SHOP.replace("burst: 2", "burst: 3");
    let updated = "update policy api\n  burst: 2 -> 3\nupdate gate shop\n  routes[0].receive.secrets[0] changes\n\
                   update operational endpoint ops\n  headers[\"X-Token\"] changes\n  secret changes\nApplied 3 changes.\n";
    assert_eq!(shell.with(&edited, "apply", 0), updated);
    assert_eq!(shell.run("diff", 0).0, NO_DIFFERENCE);
    assert_eq!(api.get(&format!("{ops}/secret")).await.json()["key"], rotated);

    // An endpoint that was made by hand has no uid.
    let by_hand = json!({ "url": "http://127.0.0.1:9/other", "eventTypes": ["endpoint.blocked"], "secret": rotated });
    let id =
        api.webhooks("POST", "/operational-webhook/endpoint", &by_hand).await.expect_status(201).json()["id"].take();
    let variable = format!("ENDPOINT_{}_SECRET", id.as_str().unwrap().to_uppercase());
    let (exported, note) = shell.run("export", 0);
    let variables = [
        ("GATE_SHOP_HOOKS_STRIPE_SECRET", "whsec_new-4711"),
        (&variable, &rotated),
        ("ENDPOINT_OPS_SECRET", &rotated),
        ("ENDPOINT_OPS_X_TOKEN", "Bearer new-4711"),
    ];
    let empty = start().await;
    let mut other = Shell::new(&empty);
    for (name, value) in variables {
        assert!(note.contains(name), "{note}");
        shell.set(name, value);
        other.set(name, value);
    }
    assert_eq!(shell.with(&exported, "diff --prune", 0), NO_DIFFERENCE);
    other.with(&exported, "apply", 0);
    assert_eq!(other.run("diff --prune", 0).0, NO_DIFFERENCE);
    assert_eq!(other.run("export", 0).0, exported);
    assert_eq!(other.with(&shell.run("export --json", 0).0, "diff --prune", 0), NO_DIFFERENCE);

    // Without --prune nothing is deleted, and with it only in the sections of the file.
    let kept = "policies:\n  api: {rate: 10/min, burst: 3, exempt: ['internal:*'], overrides: {17: deny}}\ngates: {}\n";
    let before = stored(&cluster).await;
    shell.write("onceward.yaml", kept);
    assert!(shell.run("apply", 0).1.contains("--prune would delete them: gate shop, policy monthly, policy slots"));
    assert_eq!(stored(&cluster).await, before);
    let pruned = shell.run("apply --prune", 0).0;
    let lost = "delete policy monthly\n  This loses each key's credits, its count in this period and its closed periods (up to 12)";
    assert!(pruned.starts_with("delete gate shop\n") && pruned.contains(lost), "{pruned}");
    let after = stored(&cluster).await;
    assert_eq!((&after[0]["policies"], &after[1]["gates"]), (&json!([before[0]["policies"][0]]), &json!([])));
    assert_eq!(after[2..], before[2..]);
    shell.with("event_types: {}\nenvoy_domains: {}\noperational_endpoints: {}\n", "apply --prune", 0);
    let after = stored(&cluster).await;
    assert_eq!([&after[2]["domains"], &after[3]["data"], &after[4]["data"]], [&json!([]); 3]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn host_can_move_between_gates_and_all_gate_commands_use_yaml() {
    let cluster = start().await;
    let shell = Shell::new(&cluster);
    let gate = |host: &str| {
        format!("{{upstream: 'http://127.0.0.1:9', hosts: [{host}], routes: [{{path: /**, exempt: true}}]}}")
    };
    let gates = |all: &[(&str, &str)]| {
        all.iter().fold("gates:\n".to_owned(), |text, (name, host)| format!("{text}  {name}: {}\n", gate(host)))
    };
    shell.with(&gates(&[("b", "one.example"), ("c", "two.example"), ("d", "other.example")]), "apply", 0);
    let moved = shell.with(&gates(&[("a", "one.example"), ("b", "two.example")]), "apply --prune", 0);
    let steps: Vec<&str> = moved.lines().filter(|line| !line.starts_with(' ')).collect();
    assert_eq!(steps, ["delete gate c", "update gate b", "create gate a", "delete gate d", "Applied 4 changes."]);

    let api = cluster.api(1);
    api.put_policy_until_in_force("api", json!({ "rate": "1/s" })).await;
    let yaml =
        "upstream: http://127.0.0.1:9\nroutes:\n  - path: /**\n    limits:\n      - {policy: api, key: {client}}\n";
    shell.write("gate.yaml", yaml);
    assert!(shell.run("gate put yaml gate.yaml", 0).0.contains("api for {client}"));
    let put = async |text: &str| {
        api.send("PUT", "/v1/gates/yaml", &[("content-type", "application/yaml")], text.into()).await.unwrap()
    };
    let answer = put(&yaml.replace("{client}", "{route}")).await;
    assert_eq!(answer.json()["routes"][0]["limits"][0]["key"], "{route}", "{answer:?}");
    assert!(put("routes: [").await.expect_status(400).body.contains("line 1"));
    for depth in [130, 100_000] {
        put(&format!("routes: {}{}", "[".repeat(depth), "]".repeat(depth))).await.expect_status(400);
        put(&format!("routes:\n{}a", "- ".repeat(depth))).await.expect_status(400);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn config_file_sets_shadows_and_bans_and_applying_it_keeps_a_key_banned() {
    let cluster = Cluster::builder().nodes(1).data_shards(1).start().await;
    let (shell, api) = (Shell::new(&cluster), cluster.api(1));
    let file = "policies: {new: {rate: 1/s, shadow: true}, login: {rate: 5/min, ban_ms: 900000, timeout_ms: 2000}}";
    shell.with(file, "apply", 0);
    assert_eq!(api.get("/v1/policies/new").await.json()["shadow"], true);
    assert_eq!(api.get("/v1/policies/login").await.json()["ban_ms"], 900_000);
    shell.run("limit ban login eve --for 1d", 0);
    assert_eq!(shell.with(&shell.run("export", 0).0, "apply --prune", 0), NO_DIFFERENCE);
    let without = "policies: {new: {rate: 1/s}, login: {rate: 5/min, timeout_ms: 2000}}";
    assert!(shell.with(without, "apply", 0).ends_with("Applied 2 changes.\n"));
    assert_eq!(api.check("login", "eve").await.json()["reason"], "banned");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn config_file_sets_the_options_of_an_operational_endpoint() {
    let cluster = start().await;
    let mut shell = Shell::new(&cluster);
    let file = r#"
operational_endpoints:
  ops:
    url: http://127.0.0.1:9/
    filter: {data: {limit: "5", key: 7}}
    template: {text: "{event.type}"}
    oauth: {tokenUrl: "http://127.0.0.1:9/token", clientId: 12, clientSecret: "${CLIENT_SECRET}"}
"#;
    shell.set("CLIENT_SECRET", "first-4711").with(file, "apply", 0);
    assert_eq!(shell.with(file, "apply", 0), NO_DIFFERENCE);
    let stored = cluster.api(1).get("/api/v1/operational-webhook/endpoint/ops").await.json();
    assert_eq!(stored["filter"], json!({ "data": { "limit": "5", "key": 7 } }));
    assert!(shell.set("CLIENT_SECRET", "second-4711").with(file, "apply", 0).contains("oauth.clientSecret"));
    assert!(shell.run("export", 0).0.contains("OPS_CLIENT_SECRET"));

    let (chat, url) =
        ("operational_endpoints: {ops: {url: '${URL}', preset: slack}}", "http://127.0.0.1:9/T0/password");
    let applied = shell.set("URL", url).with(chat, "apply", 0);
    let (exported, note) = shell.run("export", 0);
    assert!(![applied, exported.clone()].concat().contains("password") && note.contains("ENDPOINT_OPS_URL"), "{note}");
    let secret = cluster.api(1).get("/api/v1/operational-webhook/endpoint/ops/secret").await.json();
    shell.set("ENDPOINT_OPS_URL", url).set("ENDPOINT_OPS_SECRET", secret["key"].as_str().unwrap());
    assert_eq!(shell.with(&exported, "apply --prune", 0), NO_DIFFERENCE);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_schema_accepts_a_file_and_finds_a_misspelled_field() {
    require!(PYTHON);
    let cluster = Cluster::builder().nodes(1).data_shards(1).start().await;
    let check = r#"
import json, sys, jsonschema_rs, yaml
validator = jsonschema_rs.validator_for(json.loads(sys.argv[1]))
print([validator.is_valid(json.loads(json.dumps(yaml.safe_load(text)))) for text in sys.argv[2:]])"#;
    let quoted = SHOP.replace("key: {account}", "key: '{account}'");
    let wrong =
        [("burst", "brust"), ("on_lease_expiry", "on_expiry"), ("eventTypes", "event_types"), ("gates", "gate")];
    let mut python = Command::new(installed(PYTHON));
    python.args(["-c", check, &cluster.api(1).get("/v1/configuration/schema").await.body, &quoted]);
    let output = python.args(wrong.map(|(right, wrong)| quoted.replace(right, wrong))).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "[True, False, False, False, False]\n", "{output:?}");
}
