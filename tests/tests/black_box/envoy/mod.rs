//! Tests with a real Envoy that calls a cluster. The examples in `examples.yaml` are used unchanged.

mod configuration;
mod months;
mod page;
mod requests;

use std::{
    fs,
    path::Path,
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use onceward_tests::{
    client::{ApiClient, ApiResponse},
    cluster::{Builder, Cluster},
    envoy,
    ports::free_port,
    receiver::Receiver,
};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
    time::sleep,
};

use crate::{
    attempts::{same, until_undisturbed},
    disturbances::Watch,
};

const WAIT_MAX: Duration = Duration::from_secs(30);

/// One request: its headers, the number of hits that it counts as, and the expected status. Where a window is short,
/// the refused request has more hits than the limit, so that it doesn't matter how late it comes.
type Step = (&'static [(&'static str, &'static str)], u32, u16);

/// An example: its domain, the keys of the descriptors that Envoy builds from headers of the same name, and its
/// requests.
type Example = (&'static str, &'static [&'static [&'static str]], &'static [Step]);

const EXAMPLES: [Example; 16] = [
    (
        "mongo_cps",
        &[&["database"]],
        &[
            (&[("database", "users")], 500, 200),
            (&[("database", "users")], 501, 429),
            (&[("database", "default")], 500, 200),
            (&[("database", "other")], 501, 200),
        ],
    ),
    (
        "messaging",
        &[&["message_type", "to_number"], &["to_number"]],
        &[
            (&[("message_type", "marketing"), ("to_number", "2061111111")], 5, 200),
            (&[("message_type", "marketing"), ("to_number", "2061111111")], 1, 429),
            (&[("message_type", "marketing"), ("to_number", "2062222222")], 5, 200),
            (&[("to_number", "2063333333")], 100, 200),
            (&[("to_number", "2063333333")], 1, 429),
        ],
    ),
    (
        "edge_proxy_per_ip",
        &[&["remote_address"]],
        &[
            (&[("remote_address", "50.0.0.1")], 10, 200),
            (&[("remote_address", "50.0.0.1")], 11, 429),
            (&[("remote_address", "50.0.0.5")], 1, 429),
        ],
    ),
    // Its limit has one level, and the descriptor has two.
    ("example4", &[&["key", "subkey"]], &[(&[("key", "value"), ("subkey", "subvalue")], 301, 200)]),
    (
        "example4",
        &[&["key", "subkey"]],
        &[
            (&[("key", "value"), ("subkey", "subvalue")], 300, 200),
            (&[("key", "value"), ("subkey", "subvalue")], 301, 429),
        ],
    ),
    (
        "internal",
        &[&["ldap"], &["azure"]],
        &[(&[("ldap", "x")], 1_000_000, 200), (&[("azure", "x")], 100, 200), (&[("azure", "x")], 101, 429)],
    ),
    (
        "example6",
        &[&["service", "user"]],
        &[
            (&[("service", "auth-service"), ("user", "user-a")], 11, 200),
            (&[("service", "auth-service"), ("user", "user-b")], 20, 200),
            (&[("service", "auth-service"), ("user", "user-b")], 21, 429),
        ],
    ),
    (
        "example7",
        &[&["key_1", "user"], &["key_2", "user"]],
        &[
            (&[("key_1", "value_1"), ("key_2", "value_2"), ("user", "bkthomps")], 10, 200),
            (&[("key_1", "value_1"), ("key_2", "value_2"), ("user", "bkthomps")], 11, 429),
            (&[("key_1", "value_1"), ("user", "bkthomps")], 5, 200),
            (&[("key_1", "value_1"), ("user", "bkthomps")], 6, 429),
        ],
    ),
    (
        "example8",
        &[&["key1"]],
        &[
            (&[("key1", "unspecified_value")], 10, 200),
            (&[("key1", "unspecified_value2")], 11, 429),
            (&[("key1", "value1")], 20, 200),
            (&[("key1", "value1")], 21, 429),
        ],
    ),
    (
        "example9",
        &[&["key1"]],
        &[(&[("key1", "value1")], 20, 200), (&[("key1", "valueXYZ")], 21, 429), (&[("key1", "other")], 21, 200)],
    ),
    ("example9", &[&["path"]], &[(&[("path", "/api/123/action")], 21, 429), (&[("path", "/api/123/other")], 21, 200)]),
    (
        "example9",
        &[&["route"]],
        &[(&[("route", "/api/v1/resource/123/action")], 21, 429), (&[("route", "/api/v1/resource/123")], 21, 200)],
    ),
    (
        "example10",
        &[&["route", "http_method", "subject_id"]],
        &[
            (&[("route", "api"), ("http_method", "GET"), ("subject_id", "123")], 60, 200),
            (&[("route", "api"), ("http_method", "GET"), ("subject_id", "123")], 61, 429),
            (&[("route", "web"), ("http_method", "POST"), ("subject_id", "456")], 60, 200),
        ],
    ),
    (
        "example10_wildcard",
        &[&["user", "action", "resource"]],
        &[
            (&[("user", "alice"), ("action", "readfile"), ("resource", "documents")], 101, 429),
            (&[("user", "alice"), ("action", "writefile"), ("resource", "documents")], 101, 200),
        ],
    ),
    (
        "example11",
        &[&["files"], &["files_no_share"]],
        &[
            (&[("files", "files/a.pdf")], 5, 200),
            (&[("files", "files/b.csv")], 5, 200),
            (&[("files", "files/c.txt")], 1, 429),
            (&[("files_no_share", "files_no_share/a.pdf")], 10, 200),
            (&[("files_no_share", "files_no_share/a.pdf")], 1, 429),
            (&[("files_no_share", "files_no_share/b.csv")], 10, 200),
        ],
    ),
    (
        "example11_metrics",
        &[&["route", "method"]],
        &[(&[("route", "api/v1"), ("method", "GET")], 60, 200), (&[("route", "api/v2"), ("method", "GET")], 61, 429)],
    ),
];

pub struct Envoy {
    process: Child,
    port: u16,
    client: ApiClient,
}

impl Drop for Envoy {
    fn drop(&mut self) {
        // Envoy may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Returns the header name for a descriptor key. It avoids `_`, which proxies handle badly.
fn header(key: &str) -> String {
    format!("x-{}", key.replace('_', "-"))
}

/// Returns the Envoy route for a domain. Its descriptors are built from headers, and `x-hits` says how many hits a
/// request counts as.
fn route(number: usize, (domain, descriptors, _): &Example) -> Value {
    let limits = descriptors.iter().map(|keys| {
        let header = |key: &&str| json!({"request_headers": {"header_name": header(key), "descriptor_key": key}});
        let actions: Vec<Value> = keys.iter().map(header).collect();
        json!({"actions": actions, "hits_addend": {"format": "%REQ(x-hits)%"}})
    });
    envoy::route(&format!("/{number}"), domain, limits.collect())
}

fn port_of(api: &Receiver) -> u16 {
    api.url("").rsplit(':').next().unwrap().parse().unwrap()
}

/// Gives each node a listener for Envoys.
pub fn listening(builder: Builder, ports: &[u16]) -> Builder {
    let listen =
        |builder: Builder, (node, port)| builder.env(node, "ONCEWARD_ENVOY__LISTEN", &format!("127.0.0.1:{port}"));
    (1..).zip(ports).fold(builder.nodes(ports.len() as u16), listen)
}

pub async fn put_domain(cluster: &Cluster, domain: &str, text: &str) -> ApiResponse {
    cluster.api(1).send("PUT", &format!("/v1/envoy/domains/{domain}"), &[], text.into()).await.unwrap()
}

impl Envoy {
    /// Starts an Envoy in front of the upstream, which calls the nodes at these ports. Without a response from them, it
    /// refuses with 500.
    pub async fn start(dir: &Path, api: &Receiver, nodes: &[u16], mut routes: Vec<Value>) -> Envoy {
        let port = free_port();
        routes.push(json!({"match": {"path": "/health"}, "route": {"cluster": "api"}}));
        let mut settings: Value = serde_json::from_str(&envoy::settings(port, port_of(api), nodes, routes)).unwrap();
        let listener = &mut settings["static_resources"]["listeners"][0];
        let manager = &mut listener["filter_chains"][0]["filters"][0]["typed_config"];
        manager["max_request_headers_kb"] = json!(1_024);
        let filter = &mut manager["http_filters"][0]["typed_config"];
        filter["enable_x_ratelimit_headers"] = json!("DRAFT_VERSION_03");
        filter["timeout"] = json!("20s");
        Envoy::run(&dir.join("envoy.json"), &settings.to_string(), port).await
    }

    /// Writes the settings into the file, starts Envoy, and waits until `/health` at the port reaches the upstream.
    async fn run(file: &Path, settings: &str, port: u16) -> Envoy {
        fs::write(file, settings).unwrap();
        let log = file.with_extension("log");
        let mut command = Command::new("envoy");
        command.args(["--disable-hot-restart", "--concurrency", "1", "--log-level", "warn", "-c"]).arg(file);
        let process = command.stdout(Stdio::null()).stderr(fs::File::create(&log).unwrap()).spawn().unwrap();
        let mut envoy = Envoy { process, port, client: ApiClient::new(format!("http://127.0.0.1:{port}")) };
        let deadline = Instant::now() + WAIT_MAX;
        while !envoy.client.send("POST", "/health", &[], Vec::new()).await.is_ok_and(|answer| answer.status == 200) {
            let is_starting = Instant::now() < deadline && envoy.process.try_wait().unwrap().is_none();
            assert!(is_starting, "{}", fs::read_to_string(&log).unwrap());
            sleep(Duration::from_millis(50)).await;
        }
        envoy
    }

    /// Sends a target and a header as they are, and returns the status.
    pub async fn send(&self, target: &str, name: &str, value: &[u8]) -> u16 {
        let head = format!("POST {target} HTTP/1.1\r\nhost: api\r\ncontent-length: 0\r\n{name}: ");
        let mut stream = TcpStream::connect(("127.0.0.1", self.port)).await.unwrap();
        stream.write_all(&[head.as_bytes(), value, b"\r\n\r\n"].concat()).await.unwrap();
        let mut line = String::new();
        BufReader::new(stream).read_line(&mut line).await.unwrap();
        line.split(' ').nth(1).unwrap_or_else(|| panic!("no answer to {target}")).parse().unwrap()
    }

    async fn ask(&self, number: usize, headers: &[(&str, &str)], hits: u32) -> Option<u16> {
        let names: Vec<String> = headers.iter().map(|(key, _)| header(key)).collect();
        let mut sent: Vec<(&str, &str)> =
            names.iter().zip(headers).map(|(name, (_, value))| (name.as_str(), *value)).collect();
        let hits = hits.to_string();
        sent.push(("x-hits", &hits));
        let answer = self.client.send("POST", &format!("/{number}"), &sent, Vec::new()).await.ok()?;
        // Clients learn when to come back, unless that is never.
        let has_wait = answer.header("retry-after").is_some();
        assert!(answer.status == 429 || !has_wait, "{answer:?}");
        Some(answer.status)
    }
}

#[tokio::test]
async fn envoy_gets_the_responses_documented_for_its_own_rate_limit_service() {
    require!("envoy");
    let api = Receiver::start().await;
    let configurations: Vec<&str> = include_str!("examples.yaml").split("---\n").collect();
    assert_eq!(configurations.len(), EXAMPLES.len());
    // The examples use up whole limits. After an election every bucket lacks its advance, so each attempt has its own
    // cluster.
    let (mut cluster, proxy) = until_undisturbed("the examples", async |_| {
        let ports = [free_port(), free_port(), free_port()];
        let cluster = listening(Cluster::builder().data_shards(3), &ports).start().await;
        cluster.wait_linked().await;
        let watch = Watch::begin(&cluster.apis()).await;
        let routes = EXAMPLES.iter().enumerate().map(|(number, example)| route(number, example)).collect();
        let proxy = Envoy::start(cluster.dir(), &api, &ports, routes).await;
        for (number, ((domain, _, steps), text)) in EXAMPLES.iter().zip(&configurations).enumerate() {
            let stored = put_domain(&cluster, domain, text).await;
            assert!(matches!(stored.status, 200 | 201), "{stored:?}");
            for (headers, hits, status) in *steps {
                let answered = proxy.ask(number, headers, *hits).await;
                let outcome = same(answered, Some(*status));
                watch.judge(outcome.map_err(|error| format!("{domain} {headers:?} {hits}: {error}"))).await?;
            }
        }
        Ok((cluster, proxy))
    })
    .await;

    // A limit is still enforced, whichever node is gone.
    let number = EXAMPLES.iter().position(|(domain, ..)| *domain == "messaging").unwrap();
    let spent = [("to_number", "2063333333")];
    cluster.kill(3);
    let (deadline, mut in_a_row) = (Instant::now() + WAIT_MAX, 0);
    while in_a_row < 20 {
        assert!(Instant::now() < deadline, "Envoy still asks the node that is gone");
        in_a_row = if proxy.ask(number, &spent, 1).await == Some(429) { in_a_row + 1 } else { 0 };
    }
}
