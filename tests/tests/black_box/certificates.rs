//! Tests of rotating certificates and the peer secret while the cluster serves.

use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
};

use onceward_tests::{cluster::Cluster, config::SECRET, node::Node, ports::free_port};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, date_time_ymd};
use rustix::process::Signal;

use crate::{WAIT_MAX, command, until};

pub type TestCa = CertifiedIssuer<'static, KeyPair>;

pub fn test_ca() -> TestCa {
    let mut parameters = CertificateParams::default();
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(parameters, KeyPair::generate().unwrap()).unwrap()
}

/// Writes a node's certificate, key and CA files into `dir`. Returns the certificate, and when it expires.
pub fn issue(dir: &Path, node: u16, authority: &TestCa, year: i32) -> (String, f64) {
    let mut parameters = CertificateParams::new([format!("node-{node}.onceward"), "127.0.0.1".to_owned()]).unwrap();
    parameters.not_after = date_time_ymd(year, 1, 1);
    let key = KeyPair::generate().unwrap();
    let certificate = parameters.signed_by(&key, authority).unwrap().pem();
    for (name, text) in [("cert", &certificate), ("key", &key.serialize_pem()), ("ca", &authority.pem())] {
        fs::write(dir.join(format!("{node}.{name}")), text).unwrap();
    }
    (certificate, parameters.not_after.unix_timestamp() as f64)
}

fn serves_certificate(address: &str, certificate: &str) -> bool {
    let output = Command::new("openssl").args(["s_client", "-connect", address]).stdin(Stdio::null()).output().unwrap();
    String::from_utf8_lossy(&output.stdout).contains(certificate.trim())
}

fn file(cluster: &Cluster, node: u16, name: &str) -> String {
    cluster.dir().join(format!("{node}.{name}")).to_str().unwrap().to_owned()
}

async fn wait_healthy(cluster: &Cluster) {
    until("all nodes reach each other", WAIT_MAX, async || {
        (1..=3).all(|node| command(cluster, node, &["status"]).0 == 0)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_listener_reloads_a_renewed_certificate_and_keeps_the_old_one_if_files_are_invalid() {
    require!("openssl");
    let mut cluster = Cluster::builder().nodes(1).data_shards(1).prepare();
    let (authority, dir) = (test_ca(), cluster.dir().to_owned());
    let (first, _) = issue(&dir, 1, &authority, 2_100);
    let tls = serde_json::json!({ "cert": file(&cluster, 1, "cert"), "key": file(&cluster, 1, "key") });
    let tls = toml::Value::try_from(tls).unwrap();
    let mut addresses = vec![cluster.api(1).url.replace("http://", "")];
    for section in ["gates", "envoy"] {
        addresses.push(format!("127.0.0.1:{}", free_port()));
        cluster.set(1, &format!("{section}.listen"), addresses.last().unwrap().clone());
    }
    cluster.set(1, "http.tls", tls.clone());
    cluster.set(1, "envoy.tls", tls.clone());
    cluster.set(1, "gates.tls", vec![tls]);
    cluster.start(1);
    let all_show = |certificate: &str| addresses.iter().all(|address| serves_certificate(address, certificate));
    until("the first certificate", WAIT_MAX, async || all_show(&first)).await;

    let (renewed, _) = issue(&dir, 1, &authority, 2_101);
    until("the renewed certificate", WAIT_MAX, async || all_show(&renewed)).await;

    let said = cluster.node(1).log().len();
    fs::write(file(&cluster, 1, "key"), KeyPair::generate().unwrap().serialize_pem()).unwrap();
    let node = cluster.node(1);
    let refusals = |node: &Node| node.log()[said..].matches("the certificate is not reloaded").count();
    until("the key is refused on each port", WAIT_MAX, async || refusals(node) == 3).await;
    assert!(all_show(&renewed));
    // The files are unchanged, so only the signal makes the node read them again.
    node.signal(Signal::HUP);
    until("SIGHUP reads the files", WAIT_MAX, async || refusals(node) == 6).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cli_trusts_a_node_only_with_the_ca_that_signed_its_certificate() {
    let mut cluster = Cluster::builder().nodes(1).data_shards(1).prepare();
    (1..=2).for_each(|node| drop(issue(cluster.dir(), node, &test_ca(), 2_100)));
    let tls = serde_json::json!({ "cert": file(&cluster, 1, "cert"), "key": file(&cluster, 1, "key") });
    cluster.set(1, "http.tls", toml::Value::try_from(tls).unwrap());
    cluster.node(1).init();
    cluster.start(1);
    let url = cluster.api(1).url.replace("http://", "https://");
    let status = |options: &[&str]| Node::run(&[&["status", "--url", &url], options].concat());
    let (own, other) = (file(&cluster, 1, "ca"), file(&cluster, 2, "ca"));
    until("the node answers", WAIT_MAX, async || status(&["--ca", &own]).status.success()).await;

    for options in [&[][..], &["--ca", &other]] {
        let output = status(options);
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && said.contains("invalid peer certificate"), "{options:?}: {said}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_restarted_after_certificate_renewal_rejoins_the_cluster() {
    let mut cluster = Cluster::builder().data_shards(1).set("peers.security", "mtls").prepare();
    let (first, dir) = (test_ca(), cluster.dir().to_owned());
    for node in 1..=3 {
        issue(&dir, node, &first, 2_100);
        for name in ["cert", "key", "ca"] {
            cluster.set(node, &format!("peers.{name}"), file(&cluster, node, name));
        }
    }
    cluster.node(1).init();
    cluster.start_all();
    cluster.wait_all_ready().await;

    let second = test_ca();
    for node in 1..=3 {
        let (_, expires) = issue(&dir, node, &second, 2_101);
        let gauge = "onceward_certificate_expiry_timestamp_seconds{setting=\"peers.cert\"}";
        until("the gauge follows", WAIT_MAX, async || cluster.api(node).metric(gauge).await == expires).await;
    }
    cluster.kill(2);
    cluster.start(2);
    wait_healthy(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_secret_can_be_rotated_with_a_rolling_restart() {
    const NEXT: &str = "the next secret of these nodes";
    const UNUSED: &str = "a secret that no node proves";
    let mut cluster = Cluster::builder().data_shards(1).start().await;
    for (secret, accepted) in [(SECRET, NEXT), (NEXT, SECRET), (NEXT, UNUSED)] {
        for node in 1..=3 {
            cluster.kill(node);
            cluster.set(node, "peers.secret", secret);
            cluster.set(node, "peers.accepted_secret", accepted);
            cluster.start(node);
            wait_healthy(&cluster).await;
        }
    }
    cluster.kill(3);
    cluster.set(3, "peers.secret", SECRET);
    cluster.start(3);
    cluster.node(3).wait_log(0, "the peer secrets of the two nodes differ", WAIT_MAX).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gates_and_the_command_line_trust_the_cas_that_the_environment_names() {
    let mut server = Cluster::builder().nodes(1).data_shards(1).prepare();
    issue(server.dir(), 1, &test_ca(), 2_100);
    issue(server.dir(), 2, &test_ca(), 2_100);
    let tls = serde_json::json!({ "cert": file(&server, 1, "cert"), "key": file(&server, 1, "key") });
    server.set(1, "http.tls", toml::Value::try_from(tls).unwrap());
    server.start(1);
    server.node(1).wait_log(0, "the node has started", WAIT_MAX).await;
    let url = server.api(1).url.replace("http:", "https:");
    let (right, wrong, no_ca) = (file(&server, 1, "ca"), file(&server, 2, "ca"), file(&server, 1, "key"));

    let is_trusted = |variable: &str, arguments: &[&str]| {
        let mut status = Command::new(onceward_tests::node::binary());
        let output = status.args(["status", "--url", &url]).args(arguments).env("SSL_CERT_FILE", variable).output();
        String::from_utf8(output.unwrap().stdout).unwrap().contains("not a member")
    };
    assert!(is_trusted(&right, &[]));
    assert!(!is_trusted(&wrong, &[]) && !is_trusted(&right, &["--ca", &wrong]));

    let builder = Cluster::builder().data_shards(1).with_gates().set("gates.upstreams", vec![url.clone()]);
    let builder = builder.env(1, "SSL_CERT_FILE", &right);
    let mut cluster = builder.env(2, "SSL_CERT_FILE", &wrong).env(3, "SSL_CERT_FILE", &no_ca).start().await;
    let gate = serde_json::json!({ "upstream": url, "routes": [{ "path": "/**", "exempt": true }] });
    cluster.api(1).put_until_in_force("/v1/gates/api", &gate).await;
    for (gate, status) in cluster.gates().iter().zip([200, 503, 503]) {
        gate.get("/livez").await.expect_status(status);
    }
    cluster.node(3).wait_log(0, "SSL_CERT_FILE: there is no certificate in it", WAIT_MAX).await;
}
