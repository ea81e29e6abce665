//! A cluster that many cases share. Each case has its own gates, hosts and upstreams, so they can run at the same time.

use std::{fs, path::PathBuf};

use futures::future::LocalBoxFuture;
use onceward_tests::{
    client::{ApiClient, ApiResponse},
    cluster::{Builder, Cluster},
};
use serde_json::{Value, json};

use super::{
    WAIT_MAX,
    upstream::{Ca, Upstream},
    wire::{HttpMessage, RawConnection, head},
};
use crate::{fixed, until};

/// The header that names the account.
pub const ANN: &str = "x-api-key: ann";

pub type Case<'s> = (&'static str, LocalBoxFuture<'s, ()>);

/// Calls each function with the site, and pairs the future with the function's name.
macro_rules! cases {
    ($site:ident: $($case:ident),+ $(,)?) => {
        vec![$((stringify!($case), futures::FutureExt::boxed_local($case($site)))),+]
    };
}
pub(super) use cases;

pub struct GateCluster {
    pub cluster: Cluster,
    /// A private CA that the nodes trust through `gates.ca`.
    pub ca: Ca,
    log_file: PathBuf,
}

impl GateCluster {
    /// Starts three nodes with the policy `many`, whose buckets never run out.
    pub async fn start(builder: Builder) -> GateCluster {
        let mut cluster = builder.set("gates.upstreams", vec!["http://127.0.0.1:*", "https://127.0.0.1:*"]).prepare();
        let (ca, file) = (Ca::new("private"), cluster.dir().join("ca.pem"));
        fs::write(&file, Ca::new("unused").pem() + &ca.pem()).unwrap();
        for node in cluster.ids() {
            cluster.set(node, "gates.ca", file.to_str().unwrap());
        }
        cluster.node(1).init();
        cluster.start_all();
        cluster.wait_all_ready().await;
        cluster.wait_linked().await;
        let site = GateCluster { log_file: cluster.node(1).log_file().to_owned(), cluster, ca };
        site.policy("many", fixed(1_000_000)).await;
        site
    }

    pub async fn policy(&self, name: &str, policy: Value) {
        self.cluster.api(1).put_policy(name, policy).await.expect_status(201);
    }

    /// Stores a gate in front of a new upstream.
    pub async fn gate(&self, name: &str, spec: Value) -> TestGate {
        let gate = self.draft(name).await;
        gate.put(spec).await.expect_status(201);
        gate
    }

    /// A gate that is not stored yet.
    pub async fn draft(&self, name: &str) -> TestGate {
        let (api, ports) = (self.cluster.api(1), self.cluster.gates());
        TestGate { name: name.to_owned(), upstream: Upstream::start().await, api, ports }
    }

    /// Waits until node 1 has logged a warning with all these words.
    pub async fn wait_warning(&self, words: &[&str]) {
        let fits = |line: &str| line.contains("WARN") && words.iter().all(|word| line.contains(word));
        let is_logged = async || fs::read_to_string(&self.log_file).unwrap().lines().any(fits);
        until(&format!("a warning with {words:?}"), WAIT_MAX, is_logged).await;
    }
}

pub struct TestGate {
    pub name: String,
    pub upstream: Upstream,
    pub api: ApiClient,
    ports: Vec<ApiClient>,
}

impl TestGate {
    pub fn host(&self) -> String {
        format!("{}.test", self.name)
    }

    /// Sends a PUT of the gate. `spec` overrides the defaults, which are its own host and upstream, one exempt
    /// route, and accounts by API key if a route reads them.
    pub async fn put(&self, spec: Value) -> ApiResponse {
        self.put_exactly(&self.full_spec(spec)).await
    }

    /// Repeats the PUT until the gate is in force everywhere.
    pub async fn settle(&self, spec: Value) {
        self.api.put_until_in_force(&format!("/v1/gates/{}", self.name), &self.full_spec(spec)).await;
    }

    pub fn full_spec(&self, spec: Value) -> Value {
        let mut whole = json!({"hosts": [self.host()], "routes": [exempt("/**")]});
        if ["{account", "idempotency"].iter().any(|word| spec["routes"].to_string().contains(word)) {
            whole["account"] = "{header.x-api-key|hash}".into();
        }
        if spec.get("upstreams").is_none() {
            whole["upstream"] = self.upstream.url.clone().into();
        }
        merged(whole, spec)
    }

    pub async fn put_exactly(&self, spec: &Value) -> ApiResponse {
        self.api.try_json("PUT", &format!("/v1/gates/{}", self.name), spec).await.unwrap()
    }

    /// Expects that a PUT gets 400, and that the detail has all these words.
    pub async fn refuses(&self, spec: Value, words: &[&str]) {
        let answer = self.put(spec.clone()).await;
        let says = |word: &&str| answer.json()["detail"].as_str().unwrap().contains(word);
        assert!(answer.status == 400 && words.iter().all(says), "expected {words:?} for {spec}: {answer:?}");
    }

    /// Returns the gate as GET shows it, and asserts that writing it back changes nothing.
    pub async fn stored(&self) -> Value {
        let stored = self.api.get(&format!("/v1/gates/{}", self.name)).await.expect_status(200).json();
        assert_eq!(self.put_exactly(&stored).await.expect_status(200).json(), stored);
        stored
    }

    pub async fn explain(&self, request: Value) -> Value {
        let path = format!("/v1/gates/{}/explain", self.name);
        self.api.try_json("POST", &path, &request).await.unwrap().expect_status(200).json()
    }

    /// Sends a request like `GET /a` to a node. It adds the version, the host and the length, unless they are given.
    pub async fn open(&self, node: usize, request: &str, headers: &[&str], body: &str) -> RawConnection {
        let has = |name: &str| headers.iter().any(|header| header.starts_with(name));
        let (host, length) = (format!("host: {}", self.host()), format!("content-length: {}", body.len()));
        let mut all = headers.to_vec();
        all.extend((!has("host:")).then_some(host.as_str()));
        all.extend((!body.is_empty() && !has("transfer-encoding:")).then_some(length.as_str()));
        let version = if request.contains(" HTTP/") { "" } else { " HTTP/1.1" };
        let mut wire = RawConnection::connect(&self.ports[node - 1].url).await;
        wire.write(&(head(&format!("{request}{version}"), &all) + body)).await;
        wire
    }

    /// Sends a request to node 1.
    pub async fn send(&self, request: &str, headers: &[&str], body: &str) -> HttpMessage {
        self.send_to(1, request, headers, body).await
    }

    /// Sends a request to node 2, and repeats it for as long as the response is `in_progress`.
    pub async fn retry(&self, request: &str, headers: &[&str], body: &str) -> HttpMessage {
        let mut last = None;
        until("the first request ends", WAIT_MAX, async || {
            let answer = last.insert(self.send_to(2, request, headers, body).await);
            answer.status() != 409 || answer.json()["code"] != "in_progress"
        })
        .await;
        last.unwrap()
    }

    pub async fn send_to(&self, node: usize, request: &str, headers: &[&str], body: &str) -> HttpMessage {
        let mut wire = self.open(node, request, headers, body).await;
        let answer = if request.starts_with("HEAD ") { wire.head().await } else { wire.message().await };
        answer.unwrap_or_else(|error| panic!("{error}: no answer to {request} {headers:?}"))
    }

    /// Sends the forward-auth request that `proxy` would send for a request like `GET /a`.
    pub async fn forward_auth(&self, proxy: &str, request: &str, headers: &[&str]) -> HttpMessage {
        let (method, uri) = request.split_once(' ').unwrap();
        let prefix = if proxy == "nginx" { "x-original" } else { "x-forwarded" };
        let own = ["host: localhost", &format!("{prefix}-method: {method}"), &format!("{prefix}-uri: {uri}")];
        let line = format!("GET /v1/gates/{}/auth/{proxy} HTTP/1.1", self.name);
        let mut wire = RawConnection::connect(&self.api.url).await;
        wire.write(&head(&line, &[&own, headers].concat())).await;
        wire.message().await.unwrap()
    }

    /// A header with an idempotency key that no other gate's case uses. Keys belong to an account, which all cases
    /// share.
    pub fn key(&self, key: &str) -> String {
        format!("idempotency-key: {}-{key}", self.name)
    }
}

/// Merges two JSON objects. The members of `more` win.
pub fn merged(mut object: Value, more: Value) -> Value {
    object.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    object
}

pub fn exempt(path: &str) -> Value {
    json!({"path": path, "exempt": true})
}

pub fn limited(path: &str, policy: &str, key: &str) -> Value {
    json!({"path": path, "limits": [{"policy": policy, "key": key}]})
}

/// Returns a route whose limit is keyed by a value that the client chooses. Such a route needs a second limit, by
/// address.
pub fn limited_by_part(path: &str, policy: &str, key: &str) -> Value {
    json!({"path": path, "limits": [{"policy": policy, "key": key}, {"policy": "many", "key": "{client}"}]})
}

pub fn keyed(path: &str) -> Value {
    keyed_with(path, json!({}))
}

pub fn keyed_with(path: &str, idempotency: Value) -> Value {
    json!({"path": path, "idempotency": idempotency})
}
