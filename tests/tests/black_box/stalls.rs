//! Tests that a node is not blocked by the reader of its log output, or by its first name server.

use std::{fs, net::UdpSocket, process::Command};

use onceward_tests::{cluster::Cluster, loopback::rerun_in_namespace};

use crate::{WAIT_MAX, command, fixed, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_a_blocked_stderr_still_serves_and_stops() {
    let mut cluster = Cluster::builder().data_shards(1).start().await;
    let pipe = cluster.dir().join("pipe").display().to_string();
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    cluster.kill(1);
    cluster.set(1, "log.level", "trace");
    cluster.node(1).set_command_prefix(["sh", "-c", r#"exec "$@" 2<>"$0""#, &pipe].map(str::to_owned).to_vec());
    cluster.start(1);
    cluster.wait_ready(1).await;
    let api = cluster.api(1);
    until("lines are dropped", WAIT_MAX, async || api.metric("onceward_stderr_lines_dropped_total").await > 0.0).await;
    api.put_policy_until_in_force("api", fixed(1_000)).await;
    cluster.kill(3);
    cluster.wait_serving_through(&[1, 2], "api").await;
    until("the node is named", WAIT_MAX, async || {
        command(&cluster, 2, &["status"]).1.contains("Node 1 can't write its log")
    })
    .await;
    cluster.node(1).terminate();
    assert!(cluster.node(1).wait_exit(WAIT_MAX).await.success());
}

/// Answers every DNS query for an IPv4 address with 127.0.0.1.
fn resolve_all(socket: &UdpSocket) {
    let mut buffer = [0; 512];
    while let Ok((length, client)) = socket.recv_from(&mut buffer) {
        let (mut answer, is_ipv4) = (buffer[..length].to_vec(), buffer[length - 3] == 1);
        (answer[2], answer[3], answer[7]) = (0x81, 0x80, u8::from(is_ipv4));
        answer.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4, 127, 0, 0, 1].into_iter().filter(|_| is_ipv4));
        drop(socket.send_to(&answer, client));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_first_name_server_is_down_rejoins() {
    if rerun_in_namespace() {
        return;
    }
    let [_silent, second] = ["127.0.0.2:53", "127.0.0.3:53"].map(|address| UdpSocket::bind(address).unwrap());
    std::thread::spawn(move || resolve_all(&second));
    let mut cluster = Cluster::builder().data_shards(1).start().await;
    let resolvers = cluster.dir().join("resolv.conf").display().to_string();
    fs::write(&resolvers, "nameserver 127.0.0.2\nnameserver 127.0.0.3\n").unwrap();
    cluster.kill(1);
    let node = cluster.node(1);
    let settings = fs::read_to_string(&node.config_file).unwrap();
    let by_name = settings.replace("peer_address = \"127.0.0.1", "peer_address = \"nodes.test");
    assert_ne!(by_name, settings);
    fs::write(&node.config_file, by_name).unwrap();
    let script = r#"mount --bind "$0" /etc/resolv.conf && exec "$@""#;
    node.set_command_prefix(["unshare", "--mount", "sh", "-c", script, &resolvers].map(str::to_owned).to_vec());
    node.start();
    until("node 1 reaches the others", WAIT_MAX, async || command(&cluster, 1, &["status"]).0 == 0).await;
}
