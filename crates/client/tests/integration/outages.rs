//! Tests that the rate-limit layer fails open if no node responds, and for no other reason.

use std::{
    env,
    fs::File,
    process::Command,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    thread,
    time::Duration,
};

use axum::{Router, http::StatusCode};
use futures::future::{join, join_all};
use onceward_client::middleware::RateLimit;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpSocket},
};

use crate::{
    WAIT_MAX, app, client, eventually, limit,
    log::CapturedLog,
    mock::{DEAD_URL, MockMode, MockNode},
    ping, serve, status,
};

/// A short timeout for nodes that never respond, so that a test needn't wait long for them.
const SHORT_TIMEOUT: Duration = Duration::from_millis(100);

#[tokio::test]
async fn overloaded_node_does_not_make_the_layer_fail_open() {
    let node = MockNode::start(MockMode::Overloaded);
    let app = app(limit(&client(&[DEAD_URL, &node.url])).timeout(WAIT_MAX));
    for refused in join_all((0..50).map(|_| ping(&app, "ann"))).await {
        assert_eq!((refused.status().as_u16(), refused.headers()["retry-after"].as_bytes()), (503, &b"1"[..]));
    }
}

#[tokio::test]
async fn timeout_on_a_node_that_responds_to_other_calls_does_not_fail_open() {
    let node = MockNode::start(MockMode::Healthy);
    assert_eq!(status(&app(limit(&client(&[&node.url]))), "slow").await, 503);
}

#[tokio::test]
async fn stalled_application_runtime_does_not_make_the_layer_fail_open() {
    let node = MockNode::start(MockMode::Healthy);
    let app = app(limit(&client(&[&node.url])));
    let keys: Vec<_> = (0..20).map(|n| format!("empty-{n}")).collect();
    let stall = async { thread::sleep(Duration::from_secs(2)) };
    let (statuses, ()) = join(join_all(keys.iter().map(|key| status(&app, key))), stall).await;
    assert_eq!(statuses, [429; 20]);
}

/// Starts a node that denies this many requests on each connection, and closes the connection at the next one.
async fn node_that_closes(answers: usize) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let body = r#"{"results": [{"allowed": false}]}"#;
    let refusal = format!("HTTP/1.1 429 Refused\r\nonceward-node: 1\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    tokio::spawn(async move {
        loop {
            let ((mut stream, _), refusal) = (listener.accept().await.unwrap(), refusal.clone());
            tokio::spawn(async move {
                let (mut request, mut left) = (Vec::new(), answers);
                while stream.read_buf(&mut request).await.is_ok_and(|read| read > 0) && left > 0 {
                    if request.ends_with(b"}") || (request.starts_with(b"GET") && request.ends_with(b"\r\n\r\n")) {
                        let _ = stream.write_all(refusal.as_bytes()).await;
                        (request, left) = (Vec::new(), left - 1);
                    }
                }
            });
        }
    });
    url
}

#[tokio::test]
async fn pooled_connection_closed_by_the_node_does_not_make_the_layer_fail_open() {
    let own = reqwest::Client::builder().no_proxy().build().unwrap();
    let url = node_that_closes(2).await;
    for onceward in [client(&[&url]), client(&[&url]).with_http(own)] {
        let app = app(limit(&onceward).timeout(WAIT_MAX));
        for _ in 0..6 {
            assert_eq!(status(&app, "ann").await, 429);
        }
    }
}

#[tokio::test]
async fn running_out_of_file_descriptors_does_not_make_the_layer_fail_open() {
    const NAME: &str = "outages::running_out_of_file_descriptors_does_not_make_the_layer_fail_open";
    if env::var_os("FEW_DESCRIPTORS").is_none() {
        let mut alone = Command::new("sh");
        alone.args(["-c", r#"ulimit -n 64 && exec "$0" --exact "$1""#]).arg(env::current_exe().unwrap()).arg(NAME);
        let said = String::from_utf8(alone.env("FEW_DESCRIPTORS", "1").output().unwrap().stdout).unwrap();
        assert!(said.contains("1 passed"), "{said}");
        return;
    }
    let node = MockNode::start(MockMode::Healthy);
    let apps = [node.url.clone(), node.url.replace("127.0.0.1", "localhost")].map(|url| app(limit(&client(&[&url]))));
    let files: Vec<_> = std::iter::from_fn(|| File::open("/dev/null").ok()).collect();
    for app in &apps {
        assert_eq!(status(app, "empty").await, 503);
    }
    drop(files);
    for app in &apps {
        assert_eq!(status(app, "empty").await, 429);
    }
}

#[tokio::test]
async fn layer_fails_open_if_every_node_is_dead_frozen_or_down_behind_a_proxy() {
    let (frozen, gone, broken) =
        (MockNode::start(MockMode::Frozen), MockNode::start(MockMode::Gone), node_that_closes(0).await);
    for urls in
        [&[DEAD_URL][..], &[&frozen.url], &[&gone.url], &[&broken], &[&frozen.url, DEAD_URL, &gone.url, &broken]]
    {
        let limit = limit(&client(urls)).timeout(SHORT_TIMEOUT);
        let (open, closed) = (app(limit.clone()), app(limit.fail_open(false)));
        assert_eq!(join_all((0..200).map(|_| status(&open, "empty"))).await, [200; 200], "{urls:?}");
        assert_eq!(status(&closed, "ann").await, 503, "{urls:?}");
    }
}

#[tokio::test]
async fn hook_is_called_for_each_request_that_fails_open_and_for_no_other() {
    let (node, calls) = (MockNode::start(MockMode::Healthy), Arc::new(Mutex::new(Vec::new())));
    let hook = calls.clone();
    let onceward = client(&[&node.url]).with_on_fail_open(move |policies| {
        hook.lock().unwrap().push(policies.join(" "));
        panic!("a broken hook");
    });
    let (open, closed) = (app(limit(&onceward).and("1/s")), app(limit(&onceward).fail_open(false)));
    assert_eq!([status(&closed, "ann").await, status(&closed, "unchecked").await], [200; 2]);
    node.set(MockMode::Gone);
    assert_eq!([status(&open, "ann").await, status(&closed, "ann").await, status(&open, "bob").await], [200, 503, 200]);
    assert_eq!(*calls.lock().unwrap(), ["api", "api 1/s", "api 1/s"]);
}

#[tokio::test]
async fn in_an_outage_a_layer_follows_the_last_result_of_its_policy_unless_fail_open_is_set() {
    let node = MockNode::start(MockMode::Healthy);
    let (onceward, other) = (client(&[&node.url]), client(&[&node.url]));
    for (policy, key) in
        [("used-up", "empty-closed"), ("paid", "ann-closed"), ("eased", "ann-closed"), ("eased", "ann")]
    {
        other.check(policy, key).await.unwrap();
    }
    node.set(MockMode::Gone);
    let layer = |policy| RateLimit::new(&onceward, policy).key(|_| Some("ann".to_owned()));
    for (index, (layer, expected)) in [
        (layer("used-up"), 503),
        (layer("1/s").and("eased").and("paid"), 503),
        (layer("paid").fail_open(true), 200),
        (layer("eased"), 200),
        (layer("eased").fail_open(false), 503),
        (layer("unheard"), 200),
    ]
    .into_iter()
    .enumerate()
    {
        assert_eq!(status(&app(layer.timeout(WAIT_MAX)), "ann").await, expected, "layer {index}");
    }
}

#[tokio::test]
async fn check_is_repeated_if_a_node_has_lost_or_waited_for_a_leader_but_not_if_it_denies_at_once() {
    const DENIED: &str = r#"{"results": [{"allowed": false, "degraded": "denied"}]}"#;
    for (wait_ms, code, refusal, expected) in [(600, 503, DENIED, 200), (0, 504, "{}", 200), (0, 503, DENIED, 503)] {
        let checks = Arc::new(AtomicUsize::new(0));
        let node = Router::new().route("/livez", axum::routing::get(async || [("onceward-node", "1")])).fallback(
            async move || {
                if checks.fetch_add(1, Relaxed) > 0 {
                    return (StatusCode::OK, [("onceward-node", "1")], r#"{"results": [{"allowed": true}]}"#);
                }
                tokio::time::sleep(Duration::from_millis(wait_ms)).await;
                (StatusCode::from_u16(code).unwrap(), [("onceward-node", "1")], refusal)
            },
        );
        let layer = limit(&client(&[&serve(node).await]));
        let layer = if wait_ms == 0 { layer.timeout(WAIT_MAX) } else { layer };
        assert_eq!(status(&app(layer), "ann").await, expected, "{refusal} after {wait_ms} ms");
    }
}

#[tokio::test]
async fn the_first_request_after_an_outage_is_checked() {
    // The port refuses connections until the socket listens.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let app = app(limit(&client(&[&format!("http://{}", socket.local_addr().unwrap())])).timeout(WAIT_MAX));
    assert_eq!(status(&app, "empty").await, 200);
    let _node = MockNode::on(socket.listen(128).unwrap().into_std().unwrap(), MockMode::Healthy);
    assert_eq!(status(&app, "empty").await, 429);
}

#[tokio::test]
async fn checks_are_retried_on_the_next_node_if_a_node_dies_during_a_batch() {
    let (first, second) = (MockNode::start(MockMode::Frozen), MockNode::start(MockMode::Healthy));
    let app = app(limit(&client(&[&first.url, &second.url])).timeout(WAIT_MAX));
    let keys: Vec<_> = (0..500).map(|n| format!("empty-{n}")).collect();
    let kill = async {
        eventually("a batch arrives", async || first.calls().iter().any(|call| call.keys.len() > 1)).await;
        drop(first);
    };
    assert_eq!(join(join_all(keys.iter().map(|key| status(&app, key))), kill).await.0, [429; 500]);
}

#[tokio::test]
async fn checks_skip_a_frozen_node_until_it_responds_again() {
    let node = MockNode::start(MockMode::Frozen);
    let onceward = client(&[&node.url]);
    let (hasty, patient) = (app(limit(&onceward).timeout(SHORT_TIMEOUT)), app(limit(&onceward).timeout(WAIT_MAX)));
    assert_eq!((status(&hasty, "empty-1").await, status(&hasty, "empty-2").await), (200, 200));
    // The node has been silent for less than this layer's timeout, so the layer still calls it.
    let thaw = async {
        eventually("the patient limit asks", async || node.checks_of("empty-3") > 0).await;
        node.set(MockMode::Healthy);
    };
    assert_eq!(join(status(&patient, "empty-3"), thaw).await.0, 429);
    assert_eq!(node.checks_of("empty-2"), 0);
    eventually("the hasty limit holds again", async || status(&hasty, "empty-4").await == 429).await;
}

#[tokio::test]
async fn checks_avoid_a_frozen_node_that_leads_their_key() {
    let (leader, other) = (MockNode::start(MockMode::Healthy), MockNode::start(MockMode::Overloaded));
    let app = app(limit(&client(&[&leader.url, &other.url])));
    assert_eq!(status(&app, "ann").await, 200);
    leader.set(MockMode::Frozen);
    for _ in 0..3 {
        assert_eq!(status(&app, "ann").await, 503);
    }
    assert_eq!(leader.checks_of("ann"), 2);
}

#[tokio::test]
async fn outage_is_logged_with_its_nodes_and_reason_but_not_for_each_request() {
    const ONLY_HERE: &str = "127.0.0.1:2";
    let log = CapturedLog::default();
    let writer = log.clone();
    tracing_subscriber::fmt().with_writer(move || writer.clone()).init();
    let app = app(limit(&client(&[&format!("http://ann:secret@{ONLY_HERE}")])));
    assert_eq!(join_all((0..100).map(|_| status(&app, "ann"))).await, [200; 100]);
    let log = String::from_utf8(log.0.lock().unwrap().clone()).unwrap();
    let lines: Vec<_> = log.lines().filter(|line| line.contains(&format!("{ONLY_HERE}:"))).collect();
    assert!((1..20).contains(&lines.len()) && lines[0].contains("refused") && !log.contains("secret"), "{log}");
}
