//! Tests of the HTTP layer: how connections end, which requests are malformed, who may make requests, and that a node
//! always reports its health, whatever its clients do.

use std::{
    collections::BTreeSet,
    net::IpAddr,
    time::{Duration, Instant},
};

use onceward_tests::{
    client::{ApiClient, ApiResponse, ClusterStatus},
    cluster::Cluster,
    node::Node,
};
use serde_json::json;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpSocket, TcpStream},
    task::JoinSet,
    time::timeout,
};
use toml::{Table, Value};

use crate::fixed;

/// The timeout for anything that these tests wait for.
const WAIT_MAX: Duration = Duration::from_secs(30);

const CHECK: &str = r#"{"checks": [{"policy": "p", "key": "k"}]}"#;

/// A body size that exceeds the buffers of both sockets.
const LARGE: usize = 16 << 20;

/// Connects from 127.0.0.`host`.
async fn connect(api: &ApiClient, host: u8) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, host], 0).into()).unwrap();
    socket.connect(api.url.strip_prefix("http://").unwrap().parse().unwrap()).await.unwrap()
}

/// Sends the whole request before it reads. Returns the status and the text of the response.
async fn exchange(api: &ApiClient, request: &str) -> (u16, String) {
    let mut stream = connect(api, 1).await;
    timeout(WAIT_MAX, stream.write_all(request.as_bytes())).await.expect("the node reads on").expect("all is taken");
    let mut answer = String::new();
    timeout(WAIT_MAX, stream.read_to_string(&mut answer)).await.expect("the node hangs up").expect("an answer");
    (answer.split(' ').nth(1).unwrap().parse().unwrap(), answer)
}

fn token(name: &str, role: &str) -> Value {
    let fields = [("name", name.to_owned()), ("secret", format!("the-token-of-{name}")), ("role", role.to_owned())];
    Value::Table(fields.into_iter().map(|(name, value)| (name.to_owned(), value.into())).collect::<Table>())
}

fn as_client(api: &ApiClient, token: &str, host: u8) -> ApiClient {
    ApiClient::with_token(api.url.clone(), token, IpAddr::from([127, 0, 0, host]))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_errors_are_explained_even_to_a_client_that_sends_everything_before_reading() {
    let cluster = Cluster::builder().nodes(1).start().await;
    let api = cluster.api(1);
    api.put_policy("p", fixed(10)).await.expect_status(201);
    let post = |version: &str, headers: &str, length: usize, body: &str| {
        format!(
            "POST /v1/limits/check HTTP/{version}\r\nconnection: close\r\ncontent-type: application/json\r\n\
             content-length: {length}\r\n{headers}\r\n{body}"
        )
    };
    let small = |version: &str, headers: &str| post(version, headers, CHECK.len(), CHECK);
    let spaces = " ".repeat(LARGE);
    let marked = format!("\u{feff}{CHECK}");
    for (request, status, says) in [
        (small("1.1", "host: localhost\r\n"), 200, "allowed"),
        (small("1.0", ""), 200, "allowed"),
        (small("1.1", ""), 400, "Host header is missing"),
        (small("1.1", "host: localhost\r\nhost: localhost\r\n"), 400, "more than one Host"),
        (small("1.1", "host: localhost\r\ncontent-encoding: gzip\r\n"), 415, "gzip"),
        (post("1.1", "host: localhost\r\n", marked.len(), &marked), 400, "byte-order mark"),
        // These come from a web page that reached the node through a browser.
        (small("1.1", "host: evil.example\r\n"), 403, "Host must be"),
        (small("1.1", "host: localhost\r\nsec-fetch-site: cross-site\r\n"), 403, "web page"),
        (small("1.1", "host: localhost\r\norigin: https://evil.example\r\n"), 403, "web page"),
        // These are refused while the client is still sending.
        (post("1.1", "host: localhost\r\n", LARGE, &spaces), 413, "too_large"),
        (post("1.1", "host: evil.example\r\n", LARGE, &spaces), 403, "Host must be"),
        (post("1.1", "", LARGE, &spaces), 400, "Host header is missing"),
    ] {
        let shown = &request[..request.len().min(250)];
        let (got, answer) = exchange(&api, &request).await;
        assert!(got == status && answer.contains(says), "want {status} {says:?} for {shown}\ngot {answer}");
    }
    assert_eq!(api.remaining("p", "k").await, 8, "what was refused counted nothing");
}

/// Clients switch to the node that a response names as leader. If a read through another node didn't name it, they
/// would stay on that node.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn responses_from_any_node_name_the_shards_leader() {
    let cluster = Cluster::builder().start().await;
    let apis = cluster.apis();
    let about = |answer: ApiResponse| {
        let own = answer.header("onceward-node").expect("every answer names its node").to_owned();
        (answer.header("onceward-leader").map_or(own.clone(), str::to_owned), own)
    };
    let app = json!({ "name": "shop", "uid": "shop" });
    let (leader, _) = about(apis[0].webhooks("POST", "/app", &app).await.expect_status(201));
    let mut nodes = BTreeSet::new();
    for api in &apis {
        let (named, own) = about(api.webhooks_get("/app/shop").await.expect_status(200));
        assert_eq!(named, leader, "as node {own} says");
        nodes.insert(own);
    }
    assert!(nodes.len() == apis.len() && nodes.contains(&leader), "{leader} of {nodes:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn token_guessing_from_an_address_never_blocks_a_valid_token() {
    let tokens = vec![token("admin", "admin"), token("orders", "service")];
    let cluster = Cluster::builder().nodes(1).set("auth.tokens", Value::Array(tokens));
    let cluster = cluster.set("http.trusted_proxies", Value::Array(vec!["127.0.0.3".into()])).start().await;
    let check = async |token: &str| -> ApiResponse {
        let body = json!({ "checks": [{ "policy": "p", "key": "k" }] });
        as_client(&cluster.api(1), token, 1).try_check(&body).await.expect("an answer")
    };
    let admin = as_client(&cluster.api(1), "the-token-of-admin", 2);
    admin.put_policy("p", fixed(10)).await.expect_status(201);
    let guessing = as_client(&cluster.api(1), "the-token-of-nobody", 1);
    // An address earns another try each second, so any single guess may get 401.
    let mut slowed = 0;
    for _ in 0..150 {
        for answer in [guessing.get("/v1/policies").await, check("the-token-of-nobody").await] {
            assert_eq!(answer.status, if answer.header("retry-after").is_some() { 429 } else { 401 });
            slowed += u32::from(answer.status == 429);
        }
    }
    assert!(slowed > 150, "only {slowed} of 300 wrong tokens were slowed");
    check("the-token-of-orders").await.expect_status(200);

    // Only a trusted proxy may attribute wrong tokens to another address. A few clients may share a counter.
    for (host, name, expected) in [(1, "x-forwarded-for", 429), (3, "x-forwarded-for", 401), (3, "forwarded", 401)] {
        let proxy = as_client(&cluster.api(1), "the-token-of-nobody", host);
        let mut statuses = Vec::new();
        for client in 1..=9 {
            let client =
                if name == "forwarded" { format!("for=192.0.2.{client}") } else { format!("192.0.2.{client}") };
            statuses.push(proxy.send("GET", "/v1/policies", &[(name, &client)], Vec::new()).await.unwrap().status);
        }
        assert!(statuses.iter().filter(|status| **status == expected).count() > 4, "{host} {name}: {statuses:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn state_hashes_are_for_operators_only_and_concurrent_requests_share_them() {
    let tokens = vec![token("admin", "admin"), token("orders", "service")];
    let cluster = Cluster::builder().nodes(1).set("auth.tokens", Value::Array(tokens)).start().await;
    let hashes = |token: &str| {
        let api = as_client(&cluster.api(1), token, 1);
        async move { api.get("/v1/cluster?state_hash=true").await }
    };
    hashes("the-token-of-orders").await.expect_status(403);
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        let mut requests = JoinSet::new();
        (0..50).for_each(|_| drop(requests.spawn(hashes("the-token-of-admin"))));
        let answers = requests.join_all().await;
        let statuses = answers.into_iter().map(|answer| answer.expect_status(200).parse::<ClusterStatus>());
        // A hash that takes too long is left out, and is returned by a later request.
        if statuses.into_iter().all(|status| status.shards.iter().all(|shard| shard.state_hash.is_some())) {
            return;
        }
        assert!(Instant::now() < deadline, "the hashes never come");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn too_many_idle_connections_from_one_address_block_neither_others_nor_health_checks() {
    let mut cluster = Cluster::builder().nodes(1).start().await;
    // This allows half as many connections as open files, and a quarter of those from one address.
    cluster.node(1).stop().await;
    cluster.node(1).set_command_prefix(["sh", "-c", "ulimit -n 800; exec \"$@\"", "sh"].map(str::to_owned).to_vec());
    cluster.node(1).start();
    cluster.wait_ready(1).await;
    let api = cluster.api(1);
    let mut idle = Vec::new();
    for _ in 0..600 {
        idle.push(connect(&api, 2).await);
    }
    for path in ["/livez", "/readyz", "/metrics"] {
        as_client(&api, "none", 2).get(path).await.expect_status(200);
    }
    as_client(&api, "none", 3).get("/v1/policies").await.expect_status(200);
    let is_served = async || as_client(&api, "none", 2).get("/v1/policies").await.status == 200;
    crate::until("its own silent connections make room", WAIT_MAX, is_served).await;
}

#[test]
fn default_idle_timeout_is_longer_than_that_of_load_balancers() {
    let output = Node::run(&["config", "check"]);
    let settings: Table = String::from_utf8(output.stdout).unwrap().parse().unwrap();
    assert_eq!(settings["http"]["idle_timeout_ms"].as_integer(), Some(75_000));
}
