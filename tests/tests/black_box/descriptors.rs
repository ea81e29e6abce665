//! Tests that storage can still open its files, however many connections clients and receivers hold.

use std::{fs, time::Duration};

use onceward_tests::{
    cluster::Cluster,
    receiver::{Behaviour, Receiver},
};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;
use tokio::net::TcpSocket;

use crate::{WAIT_MAX, until};

const LIMIT: usize = 1_024;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_clients_and_hanging_receivers_cannot_exhaust_file_descriptors_for_storage() {
    let own = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: own.maximum, ..own }).unwrap();
    let builder = Cluster::builder().nodes(1).data_shards(2).set("storage.memtable_bytes", 8 << 20);
    let loopback = vec!["127.0.0.0/8".to_owned()];
    let builder = builder.set("webhooks.allow_private", loopback.clone()).set("http.trusted_proxies", loopback);
    let mut cluster = builder.set("webhooks.timeout_ms", 120_000).prepare();
    cluster.node(1).set_command_prefix(vec!["prlimit".to_owned(), format!("--nofile={LIMIT}")]);
    cluster.node(1).init();
    cluster.start(1);
    cluster.wait_ready(1).await;

    let (receiver, api) = (Receiver::start().await, cluster.api(1));
    receiver.behave_by_default(Behaviour::Hang);
    api.create_app("large").await;
    for app in (0..8).map(|app| format!("app-{app}")) {
        api.create_app(&app).await;
        for endpoint in 0..100 {
            api.create_endpoint(&app, &receiver, &format!("/{app}/{endpoint}"), json!({})).await;
        }
        api.publish(&app, "t", &json!({})).await;
    }
    until("deliveries hang", WAIT_MAX, async || receiver.received() >= 16).await;
    let mut idle = Vec::new();
    for _ in 0..600 {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 2], 0).into()).unwrap();
        idle.push(socket.connect(api.url.trim_start_matches("http://").parse().unwrap()).await.unwrap());
    }

    // The connection of `api` is not evicted, because its address has fewer connections than the other.
    let (descriptors, mut most) = (format!("/proc/{}/fd", cluster.node(1).pid()), 0);
    let payload = json!({ "text": "x".repeat(240_000) });
    for _ in 0..200 {
        api.publish("large", "t", &payload).await;
        most = most.max(fs::read_dir(&descriptors).unwrap().count());
    }
    assert!(most <= LIMIT * 7 / 8, "{most} descriptors were open");
    drop(idle);
    cluster.node(1).wait_log(0, "the limit of open files is too low for the settings", Duration::ZERO).await;
    cluster.wait_ready(1).await;
}
