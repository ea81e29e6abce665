//! Unpacks an archive of `tests/releases/data` into a cluster, and compares its responses with the recorded ones.

use std::{
    fs,
    path::Path,
    process::Command,
    time::{SystemTime, UNIX_EPOCH},
};

use onceward_tests::{
    client::ApiClient,
    cluster::{Builder, Cluster},
    wall_clocks::WallClocks,
};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{WAIT_MAX, until};

/// These fields count down, or add a countdown to the node's clock, so they depend on the moment of the call.
const COUNTDOWNS: [&str; 5] = ["reset_after_ms", "retry_after_ms", "reset_ms", "banned_for_ms", "ends_at"];

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct RecordedExpectations {
    made_unix_s: i64,
    pub cluster_id: String,
    nodes: Option<u16>,
    data_shards: Option<u16>,
    /// The newest fencing token of the account `shop`, before any load.
    pub token: u64,
    pub former_secret: String,
    /// The key that encrypts the secrets of endpoints, if the release had one.
    key: Option<String>,
    /// The recorded requests and responses. Some requests change something, so they are sent once and in this order.
    pub answers: Vec<Exchange>,
}

#[derive(Deserialize)]
pub struct Exchange {
    /// Method and path, and perhaps a body and an idempotency key.
    pub request: Vec<Value>,
    answer: (u16, Value),
}

pub struct ReleaseFixture {
    pub cluster: Cluster,
    pub clocks: WallClocks,
    pub expected: RecordedExpectations,
}

impl RecordedExpectations {
    pub fn keys(&self) -> toml::Value {
        toml::Value::try_from(self.key.iter().map(|key| json!({ "id": 1, "secret": key })).collect::<Vec<_>>()).unwrap()
    }
}

impl ReleaseFixture {
    pub fn unpack(name: &str) -> ReleaseFixture {
        ReleaseFixture::unpack_with(name, |builder| builder)
    }

    pub fn unpack_with(name: &str, configure: impl FnOnce(Builder) -> Builder) -> ReleaseFixture {
        let (clocks, unpacked) = (WallClocks::new(), tempfile::tempdir().unwrap());
        let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("releases/data/{name}.tar.gz"));
        let tar = Command::new("tar").args(["--no-same-owner", "-xzf"]).arg(archive).current_dir(&unpacked).status();
        assert!(tar.unwrap().success());
        let expected: RecordedExpectations =
            serde_json::from_slice(&fs::read(unpacked.path().join("expected.json")).unwrap()).unwrap();
        let builder = clocks.builder_of(expected.nodes.unwrap_or(3)).data_shards(expected.data_shards.unwrap_or(2));
        let builder = builder.with_gates().set("webhooks.allow_private", vec!["127.0.0.0/8".to_owned()]);
        let mut cluster = configure(builder.set("webhooks.keys", expected.keys())).prepare();
        if name.ends_with("backup") {
            fs::rename(unpacked.path().join("backup"), cluster.dir().join("backup")).unwrap();
        } else {
            for node in cluster.ids() {
                fs::rename(unpacked.path().join(node.to_string()), &cluster.node(node).data_dir).unwrap();
            }
        }
        let stored = ReleaseFixture { cluster, clocks, expected };
        stored.set_clocks(60);
        stored
    }

    pub fn set_clocks(&self, seconds_later: i64) {
        let now_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() as i64;
        self.cluster.ids().for_each(|node| self.clocks.set(node, self.expected.made_unix_s + seconds_later - now_s));
    }

    /// Starts all nodes, and waits until they serve at the format to which they upgrade by themselves.
    pub async fn start(&mut self) {
        self.cluster.start_all();
        self.cluster.wait_all_ready().await;
        self.cluster.wait_linked().await;
        self.wait_format(9).await;
    }

    /// Returns a time that is within a few minutes of the nodes' wall clocks while a short test runs.
    pub fn now_s(&self) -> u64 {
        self.expected.made_unix_s as u64 + 60
    }

    pub async fn assert_answers(&self, api: &ApiClient) {
        assert!(self.expected.answers.len() > 25);
        for Exchange { request, answer: (status, body) } in &self.expected.answers {
            let text = |at: usize| request.get(at).and_then(Value::as_str);
            let mut headers = vec![("content-type", "application/json")];
            headers.extend(text(3).map(|key| ("idempotency-key", key)));
            let sent = request.get(2).map(|body| body.to_string().into_bytes()).unwrap_or_default();
            let answer = api.send(text(0).unwrap(), text(1).unwrap(), &headers, sent).await.unwrap();
            assert_eq!(answer.status, *status, "{request:?}: {answer:?}");
            if *status != 404 {
                let found = match answer.header("content-type") {
                    Some("application/x-ndjson") => {
                        answer.body.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()).collect()
                    }
                    _ => answer.json(),
                };
                assert_contains(&found, body, &format!("{request:?}"));
            }
        }
    }

    pub async fn wait_format(&self, format: u64) {
        for api in self.cluster.apis() {
            until("all shards are upgraded", WAIT_MAX, async || {
                let status = api.get("/v1/cluster").await.json();
                // Among more than three nodes, each lacks some shards.
                let is_held = |shard: &&Value| self.cluster.ids().count() <= 3 || !shard["term"].is_null();
                status["shards"].as_array().unwrap().iter().filter(is_held).all(|shard| shard["format"] == format)
            })
            .await;
        }
    }
}

/// Asserts that `found` contains `expected`. Later builds may add fields to a response.
fn assert_contains(found: &Value, expected: &Value, place: &str) {
    match (found, expected) {
        (_, Value::Object(fields)) => {
            // A gate's warnings and the detail text of a refusal are not stored. They are for people, and may change.
            let is_prose = |name: &str| name == "warnings" || (name == "detail" && expected["code"] == "rate_limited");
            for (name, value) in
                fields.iter().filter(|(name, _)| !COUNTDOWNS.contains(&name.as_str()) && !is_prose(name))
            {
                assert_contains(&found[name], value, &format!("{place}.{name}"));
            }
        }
        (Value::Array(found), Value::Array(expected)) if found.len() == expected.len() => {
            found.iter().zip(expected).for_each(|(found, expected)| assert_contains(found, expected, place));
        }
        // An attempt shows only the origin of its URL.
        (_, Value::String(url)) if place.contains("/attempt") && place.ends_with(".url") => {
            assert_eq!(*found, onceward_core::webhooks::public_url(url), "{place}");
        }
        _ => assert_eq!(found, expected, "{place}"),
    }
}
