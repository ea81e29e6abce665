//! Tests of applications with default options that reach the cluster only through a real HAProxy.

use std::{collections::BTreeSet, fs, path::PathBuf, process::Stdio};

use futures::future::join_all;
use onceward_tests::{client::ApiClient, cluster::Cluster, ports::free_port};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::UnixStream,
    process::{Child, Command},
};

use super::{
    ROOT,
    apps::{App, send},
    eventually, javascript_project, urls,
};
use crate::scripts::{GO, JAVASCRIPT, PYTHON};

/// The number of keys. Each gets too few requests for the middleware to refuse it locally.
const KEYS: usize = 50;

struct HaProxy {
    url: String,
    socket: PathBuf,
    _process: Child,
}

impl HaProxy {
    /// Starts HAProxy without health checks, so that a frozen node keeps getting its share of the requests.
    async fn start(cluster: &Cluster) -> HaProxy {
        let (port, socket, file) = (free_port(), cluster.dir().join("haproxy"), cluster.dir().join("haproxy.cfg"));
        let mut settings = format!(
            "global\n maxconn 2000\n stats socket {} level admin\n set-var proc.shed int(0)\n\
             listen onceward\n mode http\n bind 127.0.0.1:{port}\n balance roundrobin\n retries 0\n\
             timeout connect 5s\n timeout client 60s\n timeout server 60s\n\
             http-request deny deny_status 503 if {{ rand(100),sub(proc.shed) lt 0 }}\n",
            socket.display()
        );
        for (number, url) in urls(cluster).iter().enumerate() {
            settings += &format!(" server node-{number} {}\n", url.trim_start_matches("http://"));
        }
        fs::write(&file, settings).unwrap();
        let mut command = Command::new("haproxy");
        let process = command.args(["-db", "-f"]).arg(file).stdin(Stdio::null()).kill_on_drop(true).spawn().unwrap();
        let api = ApiClient::new(format!("http://127.0.0.1:{port}"));
        eventually("HAProxy listens", async || api.try_get("/livez").await.ok()).await;
        HaProxy { url: api.url, socket, _process: process }
    }

    async fn shed(&self, percent: u8) {
        let (mut stream, mut answer) = (UnixStream::connect(&self.socket).await.unwrap(), String::new());
        let order = format!("experimental-mode on; set var proc.shed int({percent})\n");
        stream.write_all(order.as_bytes()).await.unwrap();
        stream.read_to_string(&mut answer).await.unwrap();
        assert_eq!(answer.trim(), "");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn behind_haproxy_a_flood_is_admitted_only_if_all_nodes_are_down() {
    require!(PYTHON, JAVASCRIPT, GO, "haproxy");
    let mut cluster = Cluster::builder().start().await;
    let proxy = HaProxy::start(&cluster).await;
    // No node admits a blocked key, so only the middleware can let a request pass. It does so in an outage under
    // `allow`. Under the default, its own 429 would hide that it has mistaken a flood for an outage.
    let blocked = Value::from_iter((0..KEYS).map(|key| (key.to_string(), "deny")));
    let policy = json!({ "rate": "1/h", "overrides": blocked, "on_unavailable": "allow" });
    cluster.api(1).put_policy_until_in_force("scarce", policy).await;
    let javascript = javascript_project(ROOT.as_ref()).await;
    let start = |name| App::start(name, &cluster, vec![proxy.url.clone()], javascript.path());
    let apps = join_all(["flask", "fastapi", "express", "axum", "go"].map(start)).await;
    let floods_get = async |what: &str, allowed: &[&[u16]]| {
        let got = join_all(apps.iter().map(async |app| (app.name, flood(app).await))).await;
        assert!(got.iter().all(|(_, statuses)| allowed.contains(&statuses.as_slice())), "{what}: {got:?}");
    };

    proxy.shed(60).await;
    floods_get("while the proxy sheds load", &[&[429], &[429, 503]]).await;
    proxy.shed(0).await;
    cluster.node(1).pause();
    floods_get("while a node is frozen", &[&[429], &[429, 503]]).await;
    (1..=3).for_each(|node| cluster.kill(node));
    floods_get("while all nodes are down", &[&[200]]).await;
}

/// Sends many requests at once, and then some one by one. Returns the statuses that occur.
async fn flood(app: &App) -> Vec<u16> {
    let status = async |number: usize| send(app.ping("scarce").header("x-user", number % KEYS)).await.status;
    let mut statuses = BTreeSet::from_iter(join_all((0..4 * KEYS).map(status)).await);
    for number in 0..20 {
        statuses.insert(status(number).await);
    }
    statuses.into_iter().collect()
}
