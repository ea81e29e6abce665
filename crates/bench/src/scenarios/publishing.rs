//! The applications and publishers that the webhook scenarios use.

use std::time::{Duration, Instant, SystemTime};

use onceward_tests::providers::stripe;
use reqwest::Method;
use serde_json::{Value, json};

use super::{
    receiver::{DeliveryTracker, NUMBER_PREFIX},
    report,
};
use crate::{
    bodies,
    connection::{Connection, post_request},
    idempotency::{random_text, run_id},
    systems::onceward::TargetCluster,
};

/// The most deliveries that may be outstanding while the sustained rate is measured. Publishing faster would only build
/// a backlog.
pub const OUTSTANDING_MAX: usize = 1_000;
/// The size of a payload, not counting its message number.
pub const PAYLOAD_BYTES: usize = 200;
/// Nodes close idle connections, so one that was not used for this long is opened again.
const IDLE_MAX: Duration = Duration::from_secs(20);
pub const SECRET: &str = "whsec_bench";

/// How a publisher chooses the node for a message.
#[derive(Clone, Copy, PartialEq)]
pub enum PublishRoute {
    /// The leader of the application's shard, as the client libraries do.
    Leader,
    /// Each node in turn, as a load balancer does.
    AnyNode,
    /// The gate of each node in turn. The message arrives as a webhook from Stripe.
    AnyGate,
}

/// The webhook applications that messages are published to, round-robin.
pub struct WebhookApps {
    run: u64,
    pub count: u32,
    payload: String,
    /// If set, each message has an event id and an invoice of this many bytes instead of the default payload.
    pub invoice_bytes: Option<usize>,
    /// The index of the node that leads each application's shard.
    pub leaders: Vec<usize>,
}

/// A publisher's connections, one to each node.
pub struct Publisher {
    /// Each connection with the time of its last use.
    connections: Vec<(Connection, Instant)>,
    addresses: Vec<String>,
    through: PublishRoute,
}

impl WebhookApps {
    pub fn app_name(&self, turn: usize) -> String {
        format!("bench-{:x}-{}", self.run, turn as u32 % self.count)
    }

    /// Creates `count` applications with `endpoints` endpoints each.
    pub async fn create(target: &TargetCluster, count: u32, endpoints: u32, url: &str) -> WebhookApps {
        let payload = random_text(1, PAYLOAD_BYTES, b"0123456789abcdefghijklmnopqrstuvwxyz");
        let mut apps = WebhookApps { run: run_id(), count, payload, invoice_bytes: None, leaders: Vec::new() };
        for turn in 0..count as usize {
            let app = apps.app_name(turn);
            send_setup_request(target, Method::POST, "/app", &json!({ "name": app, "uid": app })).await;
            for copy in 0..endpoints {
                let body = json!({ "url": format!("{url}{copy}") });
                send_setup_request(target, Method::POST, &format!("/app/{app}/endpoint"), &body).await;
            }
            apps.leaders.push(leader_index(target, &app).await);
        }
        apps
    }

    fn publish_request(&self, number: usize, through: PublishRoute) -> Vec<u8> {
        let (content, event_id) = match self.invoice_bytes {
            Some(bytes) => (bodies::plain_invoice(number as u32, bytes), format!(",\"eventId\":\"evt_{number}\"")),
            None => (format!("\"{}\"", self.payload), String::new()),
        };
        let payload = format!("{NUMBER_PREFIX}{number:09}\",\"text\":{content}}}");
        if through == PublishRoute::AnyGate {
            let event = format!("{{\"id\":\"evt_{number}\",\"type\":\"bench\",\"data\":{payload}}}");
            let now_s = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
            let (host, signature) = (self.app_name(number), stripe(SECRET, now_s, event.as_bytes()));
            let headers = format!("host: {host}\r\nstripe-signature: {signature}\r\ncontent-type: application/json");
            return format!("POST /0 HTTP/1.1\r\n{headers}\r\ncontent-length: {}\r\n\r\n{event}", event.len())
                .into_bytes();
        }
        let path = format!("/api/v1/app/{}/msg", self.app_name(number));
        post_request(&path, &format!("{{\"eventType\":\"bench\"{event_id},\"payload\":{payload}}}"))
    }
}

/// Returns the index of the node that leads this application's shard.
async fn leader_index(target: &TargetCluster, app: &str) -> usize {
    for (index, api) in target.apis.iter().enumerate() {
        let response = api.webhooks_get(&format!("/app/{app}")).await.expect_status(200);
        if response.header("onceward-leader").is_none() {
            return index;
        }
    }
    0
}

async fn connect(address: &str) -> (Connection, Instant) {
    (Connection::open(address).await.expect("every node listens"), Instant::now())
}

impl Publisher {
    pub async fn open(target: &TargetCluster, through: PublishRoute) -> Publisher {
        let addresses = match (through, target.local_cluster()) {
            (PublishRoute::AnyGate, Some(cluster)) => {
                cluster.gates().iter().map(|gate| gate.url.trim_start_matches("http://").to_owned()).collect()
            }
            _ => target.addresses.clone(),
        };
        let mut connections = Vec::new();
        for address in &addresses {
            connections.push(connect(address).await);
        }
        Publisher { connections, addresses, through }
    }

    /// Publishes the next message, and returns whether it was accepted.
    pub async fn publish(&mut self, apps: &WebhookApps, tracker: &DeliveryTracker) -> bool {
        let number = tracker.record_publish();
        let index = match self.through {
            PublishRoute::Leader => apps.leaders[number % apps.leaders.len()],
            PublishRoute::AnyNode | PublishRoute::AnyGate => number % self.connections.len(),
        };
        if self.connections[index].1.elapsed() > IDLE_MAX {
            self.connections[index] = connect(&self.addresses[index]).await;
        }
        let (connection, used) = &mut self.connections[index];
        *used = Instant::now();
        let accepted = matches!(connection.call(&apps.publish_request(number, self.through)).await, Ok(200 | 202));
        if !accepted {
            tracker.cancel_publish(number);
        }
        accepted
    }
}

/// Sends a setup request to the webhooks API, and panics if it fails.
pub async fn send_setup_request(target: &TargetCluster, method: Method, path: &str, body: &Value) {
    let response = target.client.request(method, &format!("/api/v1{path}"), Some(body)).await;
    response.and_then(|response| response.expect(&[200, 201, 202])).unwrap_or_else(|error| panic!("{path}: {error}"));
}

/// Waits until no delivery is outstanding, or until their number stops falling. New messages may be published and
/// delivered meanwhile.
pub async fn wait_for_deliveries(tracker: &DeliveryTracker) {
    const SILENCE_MAX: Duration = Duration::from_secs(10);
    while tracker.outstanding() > 0 {
        let before = tracker.outstanding();
        let gets_less = async {
            while tracker.outstanding() >= before {
                tracker.progress().await;
            }
        };
        if tokio::time::timeout(SILENCE_MAX, gets_less).await.is_err() {
            return report::print_result("never delivered", tracker.outstanding());
        }
    }
}
