//! Tests that nothing which nodes send each other can be read on the network. Each node runs in a network namespace,
//! and is reached through a proxy that records all bytes.

use std::{process::Command, sync::Arc};

use memchr::memmem;
use onceward_tests::{
    cluster::Cluster,
    config::{SECRET, TOKEN},
    links::{Namespaces, Network, NetworkKind, namespaces::PEER_PORT},
    node::binary,
    prerequisites::skip,
};
use parking_lot::Mutex;
use serde_json::json;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{
        TcpListener, TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
};

use crate::{WAIT_MAX, until};

/// The bytes of one direction of one connection.
struct Recording {
    /// How many messages the sender has in the handshake.
    handshake_messages: usize,
    bytes: Vec<u8>,
}

impl Recording {
    /// Returns how many TLS records follow the handshake, or `None` if anything else does.
    fn tls_records(&self) -> Option<usize> {
        let mut rest = self.bytes.get(8..).unwrap_or_default();
        for _ in 0..self.handshake_messages {
            let Some((length, body)) = rest.split_first_chunk() else { return Some(0) };
            rest = body.get(u32::from_be_bytes(*length) as usize..).unwrap_or_default();
        }
        let mut records = 0;
        while let Some((head, body)) = rest.split_first_chunk() {
            let [20..=23, 3, _, high, low] = *head else { return None };
            rest = body.get(usize::from(u16::from_be_bytes([high, low]))..).unwrap_or_default();
            records += 1;
        }
        Some(records)
    }
}

type Recordings = Arc<Mutex<Vec<Recording>>>;

async fn copy(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, handshake_messages: usize, recordings: Recordings) {
    let index = {
        let mut recordings = recordings.lock();
        recordings.push(Recording { handshake_messages, bytes: Vec::new() });
        recordings.len() - 1
    };
    let mut buffer = vec![0; 1 << 16];
    while let Ok(length @ 1..) = from.read(&mut buffer).await {
        recordings.lock()[index].bytes.extend_from_slice(&buffer[..length]);
        if to.write_all(&buffer[..length]).await.is_err() {
            return;
        }
    }
}

async fn proxy(listener: TcpListener, target: String, recordings: Recordings) {
    while let Ok((dialler, _)) = listener.accept().await {
        let Ok(node) = TcpStream::connect(&target).await else { continue };
        let [(from_dialler, to_dialler), (from_node, to_node)] = [dialler, node].map(|stream| {
            stream.set_nodelay(true).ok();
            stream.into_split()
        });
        tokio::spawn(copy(from_dialler, to_node, 3, recordings.clone()));
        tokio::spawn(copy(from_node, to_dialler, 2, recordings.clone()));
    }
}

struct RecordedCluster {
    cluster: Cluster,
    recordings: Recordings,
}

impl RecordedCluster {
    /// Returns `None` if this process can't make namespaces.
    async fn start() -> Option<RecordedCluster> {
        if let Some(why) = Namespaces::unavailable() {
            skip(&format!("it needs root and the tools of scripts/setup: {why}"));
            return None;
        }
        let builder = Cluster::builder().data_shards(1).network(NetworkKind::Namespaces);
        let (mut cluster, recordings, mut nodes) = (builder.prepare(), Recordings::default(), Vec::new());
        for id in cluster.ids() {
            let http_address = cluster.api(id).url.replace("http://", "");
            let Network::Namespaces(namespaces) = cluster.network() else { unreachable!() };
            let listener = TcpListener::bind((namespaces.observers_address(), 0)).await.unwrap();
            let peer_address = listener.local_addr().unwrap().to_string();
            nodes.push(json!({ "id": id, "http_address": http_address, "peer_address": peer_address }));
            tokio::spawn(proxy(listener, format!("{}:{PEER_PORT}", namespaces.node_address(id)), recordings.clone()));
        }
        cluster.ids().for_each(|id| cluster.set(id, "cluster.nodes", toml::Value::try_from(&nodes).unwrap()));
        cluster.node(1).init();
        cluster.start_all();
        let recorded = RecordedCluster { cluster, recordings };
        recorded.wait_healthy().await;
        Some(recorded)
    }

    fn succeeds(&self, node: u16, arguments: &[&str]) -> bool {
        let mut command = Command::new(binary());
        command.args(arguments).args(["--url", &self.cluster.api(node).url]).env("ONCEWARD_TOKEN", TOKEN);
        command.output().unwrap().status.success()
    }

    async fn wait_healthy(&self) {
        until("all nodes reach each other", WAIT_MAX, async || (1..=3).all(|node| self.succeeds(node, &["status"])))
            .await;
    }

    /// Kills a node, and starts it with these settings.
    async fn restart(&mut self, node: u16, settings: &[(&str, toml::Value)]) {
        self.cluster.kill(node);
        settings.iter().for_each(|(name, value)| self.cluster.set(node, name, value.clone()));
        self.cluster.start(node);
        self.wait_healthy().await;
    }

    /// Stores a response that contains `name`, and replays it through each node. Returns whether a proxy has seen it.
    async fn leaks(&self, name: &str) -> bool {
        let marker = format!("the stored response of {name}");
        let begin =
            json!({ "account": "shop", "key": name, "fingerprint": "f", "attempt_id": "the-only-attempt-of-this-key" });
        let call = async |node, path, body, status| {
            let mut response = None;
            until(path, WAIT_MAX, async || {
                response = self.cluster.api(node).try_json("POST", path, body).await.ok();
                response.as_ref().is_some_and(|response| response.status < 500)
            })
            .await;
            response.unwrap().expect_status(status).json()
        };
        let token = call(1, "/v1/idempotency/begin", &begin, 201).await["token"].clone();
        let response = json!({ "status": 201, "body": marker });
        let complete = json!({ "account": "shop", "key": name, "token": token, "response": response });
        call(2, "/v1/idempotency/complete", &complete, 200).await;
        let retry = json!({ "account": "shop", "key": name, "fingerprint": "f" });
        for node in 1..=3 {
            assert_eq!(call(node, "/v1/idempotency/begin", &retry, 200).await["response"]["body"], marker);
        }
        self.recordings.lock().iter().any(|recording| memmem::find(&recording.bytes, marker.as_bytes()).is_some())
    }

    /// Asserts that the recordings have nothing but handshakes and TLS records.
    fn assert_only_tls(&self) {
        let records: Option<usize> = self.recordings.lock().iter().map(Recording::tls_records).sum();
        assert!(records.expect("a connection has carried clear text") > 0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn links_stay_encrypted_through_kills_a_replacement_backups_and_a_rotation() {
    const NEXT: &str = "the next secret of these nodes";
    const UNUSED: &str = "a secret that no node proves";
    let Some(mut nodes) = RecordedCluster::start().await else { return };
    assert!(!nodes.leaks("a new cluster").await);

    nodes.cluster.kill(3);
    nodes.cluster.node(3).wipe();
    nodes.cluster.start(3);
    until("node 3 is replaced", WAIT_MAX, async || nodes.succeeds(1, &["replace", "3"])).await;
    nodes.wait_healthy().await;
    for node in 1..=3 {
        let place = nodes.cluster.dir().join(format!("backups-{node}"));
        assert!(nodes.succeeds(node, &["backup", "--to", place.to_str().unwrap()]));
    }

    for (step, (secret, accepted)) in [(SECRET, NEXT), (NEXT, SECRET), (NEXT, UNUSED)].into_iter().enumerate() {
        for node in 1..=3 {
            nodes.restart(node, &[("peers.secret", secret.into()), ("peers.accepted_secret", accepted.into())]).await;
            assert!(!nodes.leaks(&format!("step {step} on node {node}")).await);
        }
    }
    let metrics = nodes.cluster.api(1).get("/metrics").await.expect_status(200).body;
    assert!(!metrics.contains("onceward_certificate_expiry_timestamp_seconds{"));

    nodes.cluster.kill(3);
    nodes.cluster.set(3, "peers.secret", SECRET);
    nodes.cluster.start(3);
    nodes.cluster.node(3).wait_log(0, "the peer secrets of the two nodes differ", WAIT_MAX).await;
    nodes.assert_only_tls();
}
