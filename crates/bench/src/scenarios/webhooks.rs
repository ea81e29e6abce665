//! The scenarios of webhooks.

use std::{
    cell::Cell,
    rc::Rc,
    time::{Duration, Instant, SystemTime},
};

use anyhow::Context;
use hdrhistogram::Histogram;
use jiff::Timestamp;
use onceward_tests::{process_stats::disk_bytes, providers::stripe};
use reqwest::Method;
use serde_json::{Value, json};
use tokio::{
    sync::Notify,
    task::{JoinSet, LocalSet},
};

use super::{
    receiver::{self, Board, NUMBER_MARK},
    report,
};
use crate::{
    connection::{Connection, post},
    idempotency::{noise, run_id},
    measuring::{SETTLE, WARM_UP, wait},
    options::Options,
    rounds::results::median,
    systems::{onceward::Target, running::Running},
    usage::resident_mib,
};

/// Messages a second, and their way.
const STEADY: [(u32, Through); 3] = [(40, Through::Leader), (200, Through::Leader), (40, Through::AnyNode)];
/// How many deliveries may be outstanding at the sustained maximum. Messages that are published faster are not
/// sustained.
const OUTSTANDING_MAX: usize = 1_000;
/// The size of a payload without its number.
const PAYLOAD_BYTES: usize = 200;
/// Nodes close idle connections, so one that was not used for this long is opened again.
const IDLE_MAX: Duration = Duration::from_secs(20);
const DAY: Duration = Duration::from_secs(86_400);
/// How many endpoints a message goes to if it goes to several.
const COPIES: u32 = 10;
const SECRET: &str = "whsec_bench";

/// Which node a message is sent to.
#[derive(Clone, Copy, PartialEq)]
enum Through {
    /// The leader of its application's shard, as the clients do.
    Leader,
    /// Each node in turn, as a load balancer does.
    AnyNode,
    /// The gates of each node in turn. The message comes as a webhook from Stripe.
    AnyGate,
}

/// The applications that get messages in turn.
struct Apps {
    run: u64,
    count: u32,
    payload: String,
    /// The place of each application's leader among the nodes.
    leaders: Vec<usize>,
}

/// A publisher's connections, one to each node.
struct Publisher {
    /// Each with the time of its last use.
    connections: Vec<(Connection, Instant)>,
    addresses: Vec<String>,
    through: Through,
}

impl Apps {
    fn path(&self, turn: usize) -> String {
        format!("bench-{:x}-{}", self.run, turn as u32 % self.count)
    }

    /// Creates the applications, each with this many endpoints.
    async fn make(target: &Target, count: u32, endpoints: u32, url: &str) -> Apps {
        let payload = noise(1, PAYLOAD_BYTES, b"0123456789abcdefghijklmnopqrstuvwxyz");
        let mut apps = Apps { run: run_id(), count, payload, leaders: Vec::new() };
        for turn in 0..count as usize {
            let app = apps.path(turn);
            call(target, Method::POST, "/app", &json!({ "name": app, "uid": app })).await;
            for copy in 0..endpoints {
                let body = json!({ "url": format!("{url}{copy}") });
                call(target, Method::POST, &format!("/app/{app}/endpoint"), &body).await;
            }
            apps.leaders.push(leader(target, &app).await);
        }
        apps
    }

    fn message(&self, number: usize, through: Through) -> Vec<u8> {
        let payload = format!("{NUMBER_MARK}{number:09}\",\"text\":\"{}\"}}", self.payload);
        if through == Through::AnyGate {
            let event = format!("{{\"id\":\"evt_{number}\",\"type\":\"bench\",\"data\":{payload}}}");
            let now_s = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
            let (host, signature) = (self.path(number), stripe(SECRET, now_s, event.as_bytes()));
            let headers = format!("host: {host}\r\nstripe-signature: {signature}\r\ncontent-type: application/json");
            return format!("POST /0 HTTP/1.1\r\n{headers}\r\ncontent-length: {}\r\n\r\n{event}", event.len())
                .into_bytes();
        }
        let path = format!("/api/v1/app/{}/msg", self.path(number));
        post(&path, &format!("{{\"eventType\":\"bench\",\"payload\":{payload}}}"))
    }
}

/// The place of the node that leads the shard of this application.
async fn leader(target: &Target, app: &str) -> usize {
    for (place, api) in target.apis.iter().enumerate() {
        let answer = api.webhooks_get(&format!("/app/{app}")).await.expect_status(200);
        if answer.header("onceward-leader").is_none() {
            return place;
        }
    }
    0
}

async fn connect(address: &str) -> (Connection, Instant) {
    (Connection::open(address).await.expect("every node listens"), Instant::now())
}

impl Publisher {
    async fn open(target: &Target, through: Through) -> Publisher {
        let addresses = match (through, target.own()) {
            (Through::AnyGate, Some(cluster)) => {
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

    /// Returns whether the message was accepted.
    async fn publish(&mut self, apps: &Apps, board: &Board) -> bool {
        let number = board.publish();
        let place = match self.through {
            Through::Leader => apps.leaders[number % apps.leaders.len()],
            Through::AnyNode | Through::AnyGate => number % self.connections.len(),
        };
        if self.connections[place].1.elapsed() > IDLE_MAX {
            self.connections[place] = connect(&self.addresses[place]).await;
        }
        let (connection, used) = &mut self.connections[place];
        *used = Instant::now();
        let accepted = matches!(connection.call(&apps.message(number, self.through)).await, Ok(200 | 202));
        if !accepted {
            board.withdraw(number);
        }
        accepted
    }
}

/// Changes something, without which there is nothing to measure.
async fn call(target: &Target, method: Method, path: &str, body: &Value) {
    let answer = target.client.request(method, &format!("/api/v1{path}"), Some(body)).await;
    answer.and_then(|answer| answer.expect(&[200, 201, 202])).unwrap_or_else(|error| panic!("{path}: {error}"));
}

pub async fn webhooks(target: &Target, options: &Options, connections: usize) {
    report::heading("webhooks", &format!("{} endpoints, payloads of {PAYLOAD_BYTES} bytes", options.endpoints));
    let local = LocalSet::new();
    local
        .run_until(async {
            let board = Rc::new(Board::new(1));
            let url = receiver::listen(board.clone()).await.expect("a port on loopback");
            let apps = Rc::new(Apps::make(target, options.endpoints, 1, &url).await);
            for (rate, through) in STEADY {
                let latency_us = at_rate(target, &apps, &board, rate, through, wait(options.length())).await;
                let detour = if through == Through::AnyNode { ", any node" } else { "" };
                report::latency(&format!("at {rate}/s{detour}: p50 / p99 / max ms"), &latency_us);
            }
            sustained(target, options, connections, &apps, &board, Through::Leader).await;

            report::line("each message to", format!("{COPIES} endpoints"));
            let board = Rc::new(Board::new(COPIES));
            let url = receiver::listen(board.clone()).await.expect("a port on loopback");
            let apps = Rc::new(Apps::make(target, options.endpoints, COPIES, &url).await);
            sustained(target, options, connections, &apps, &board, Through::Leader).await;
        })
        .await;
}

/// Both kinds go to each node in turn, because a provider doesn't know the leaders.
pub async fn received(target: &Target, options: &Options, connections: usize) -> anyhow::Result<()> {
    target.own().context("it needs a cluster of its own, without --url")?;
    report::heading("webhooks-received", &format!("{} endpoints and as many inboxes", options.endpoints));
    let measuring = async {
        let board = Rc::new(Board::new(1));
        let url = receiver::listen(board.clone()).await?;
        let apps = Rc::new(Apps::make(target, options.endpoints, 1, &url).await);
        for name in (0..apps.count as usize).map(|turn| apps.path(turn)) {
            let route = json!({ "path": "/0", "receive": { "provider": "stripe", "secrets": [SECRET] } });
            let gate = json!({ "upstream": url, "hosts": [name], "routes": [route] });
            target.client.request(Method::PUT, &format!("/v1/gates/{name}"), Some(&gate)).await?.expect(&[201])?;
        }
        let mut ways = [("published", Through::AnyNode, Vec::new()), ("received", Through::AnyGate, Vec::new())];
        for round in 0..usize::from(options.rounds()) {
            for turn in [round, round + 1] {
                let (name, through, rates) = &mut ways[turn % 2];
                report::line(&format!("round {}", round + 1), &name);
                rates.push(sustained(target, options, connections, &apps, &board, *through).await);
            }
        }
        let [published, received] = ways.map(|(.., rates)| median(&rates, |per_s| *per_s));
        report::line("medians: published/s, received/s", format!("{published:.0}, {received:.0}"));
        report::line("received over published", format!("{:.2}", received / published.max(1.0)));
        Ok(())
    };
    LocalSet::new().run_until(measuring).await
}

/// Publishes messages at a steady rate, however long the answers take. After warming up, it measures them while
/// `meanwhile` runs. Returns their latency in µs.
async fn at_rate(
    target: &Target,
    apps: &Rc<Apps>,
    board: &Rc<Board>,
    rate: u32,
    through: Through,
    meanwhile: impl Future<Output = ()>,
) -> Histogram<u64> {
    const PUBLISHERS: usize = 32;
    let (ticks, refused) = (Rc::new(Cell::new(0_u32)), Rc::<Cell<u64>>::default());
    let began = Instant::now();
    let stop = Rc::<Cell<bool>>::default();
    let mut publishers = JoinSet::new();
    for _ in 0..PUBLISHERS {
        let (apps, board, ticks, refused) = (apps.clone(), board.clone(), ticks.clone(), refused.clone());
        let stop = stop.clone();
        let mut publisher = Publisher::open(target, through).await;
        publishers.spawn_local(async move {
            loop {
                let at = Duration::from_secs(1) * ticks.replace(ticks.get() + 1) / rate;
                tokio::time::sleep(at.saturating_sub(began.elapsed())).await;
                if stop.get() {
                    return;
                }
                refused.set(refused.get() + u64::from(!publisher.publish(&apps, &board).await));
            }
        });
    }
    tokio::time::sleep(WARM_UP).await;
    board.measure(true);
    meanwhile.await;
    stop.set(true);
    publishers.join_all().await;
    drain(board).await;
    board.measure(false);
    if refused.get() > 0 {
        report::line("publishes that were not accepted", refused.get());
    }
    board.take_latency_us()
}

/// Publishes as many messages as are delivered, and no more. Returns how many that are in a second.
async fn sustained(
    target: &Target,
    options: &Options,
    connections: usize,
    apps: &Rc<Apps>,
    board: &Rc<Board>,
    through: Through,
) -> f64 {
    let (stop, refused) = (Rc::<Cell<bool>>::default(), Rc::<Cell<u64>>::default());
    let mut publishers = JoinSet::new();
    for _ in 0..connections {
        let (apps, board, stop, refused) = (apps.clone(), board.clone(), stop.clone(), refused.clone());
        let mut publisher = Publisher::open(target, through).await;
        publishers.spawn_local(async move {
            while !stop.get() {
                if board.outstanding() >= OUTSTANDING_MAX {
                    board.progress().await;
                } else if !publisher.publish(&apps, &board).await {
                    refused.set(refused.get() + 1);
                }
            }
        });
    }
    tokio::time::sleep(WARM_UP).await;
    let (before, delivered_before) = (target.meter().read().await, board.delivered());
    board.measure(true);
    wait(options.length()).await;
    board.measure(false);
    let (spent, delivered) = (before.until(&target.meter().read().await), board.delivered() - delivered_before);
    let latency_us = board.take_latency_us();
    stop.set(true);
    board.wake_all();
    publishers.join_all().await;
    drain(board).await;
    let per_s = delivered as f64 / spent.elapsed.as_secs_f64();
    report::line("sustained: published and delivered/s", format!("{per_s:.0}"));
    report::latency(&format!("with {OUTSTANDING_MAX} outstanding: p50 / p99 / max ms"), &latency_us);
    report::spent("delivery", delivered, &spent);
    report::line("refused, delivered twice", format!("{}, {}", refused.get(), board.repeated()));
    report::resident(resident_mib(target));
    per_s
}

/// Waits until nothing is outstanding, or until it gets no less. New messages may come and go meanwhile.
async fn drain(board: &Board) {
    const SILENCE_MAX: Duration = Duration::from_secs(10);
    while board.outstanding() > 0 {
        let before = board.outstanding();
        let gets_less = async {
            while board.outstanding() >= before {
                board.progress().await;
            }
        };
        if tokio::time::timeout(SILENCE_MAX, gets_less).await.is_err() {
            return report::line("never delivered", board.outstanding());
        }
    }
}

pub async fn pending(target: &Target, options: &Options, connections: usize) {
    let messages = options.pending.div_ceil(COPIES);
    let deliveries = u64::from(messages) * u64::from(COPIES);
    report::heading("webhooks-pending", &format!("{deliveries} deliveries to endpoints that never answer"));
    let local = LocalSet::new();
    local
        .run_until(async {
            let url = receiver::listen_dead().await.expect("a port on loopback");
            let apps = Rc::new(Apps::make(target, options.endpoints, COPIES, &url).await);
            let (disk_before, board, began) = (disk(target), Rc::new(Board::new(1)), Instant::now());
            report::resident(resident_mib(target));
            publish_all(target, connections, &apps, &board, messages as usize).await;
            let took = began.elapsed().as_secs_f64();
            report::line("made in", format!("{took:.1} s, {:.0} deliveries/s", deliveries as f64 / took));
            report::resident(resident_mib(target));
            tokio::time::sleep(SETTLE).await;
            let disk_each = (disk(target).saturating_sub(disk_before)) as f64 / deliveries as f64;
            report::line("disk a delivery, all nodes, with the log", format!("{disk_each:.0} bytes"));
            report::resident(resident_mib(target));
        })
        .await;
}

/// A job sends what came while an endpoint was disabled, while new messages are published to it and to others.
pub async fn replay(target: &Target, options: &Options, connections: usize) {
    const LIVE_PER_S: u32 = 40;
    const SAME_PER_S: u32 = 7;
    let messages = options.pending as usize;
    report::heading("webhooks-replay", &format!("{messages} messages that came while an endpoint was disabled"));
    let local = LocalSet::new();
    local
        .run_until(async {
            let (live, missed) = (Rc::new(Board::new(1)), Rc::new(Board::new(1)));
            let url = receiver::listen(live.clone()).await.expect("a port on loopback");
            let apps = Rc::new(Apps::make(target, options.endpoints, 1, &url).await);
            let url = receiver::listen(missed.clone()).await.expect("a port on loopback");
            let late = Rc::new(Apps::make(target, 1, 1, &url).await);
            let endpoints = format!("/app/{}/endpoint", late.path(0));
            let listed = target.apis[0].webhooks_get(&endpoints).await.expect_status(200).json();
            let endpoint = format!("{endpoints}/{}", listed["data"][0]["id"].as_str().expect("an id"));
            call(target, Method::PATCH, &endpoint, &json!({ "disabled": true })).await;
            publish_all(target, connections, &late, &missed, messages).await;
            call(target, Method::PATCH, &endpoint, &json!({ "disabled": false })).await;
            report::resident(resident_mib(target));
            let _expiring = let_keys_expire(target, &late, options.expiring).await;
            // The disks are still busy with what was published. Beside that, the replay would look harmless.
            tokio::time::sleep(SETTLE).await;
            let before_us = at_rate(target, &apps, &live, LIVE_PER_S, Through::Leader, wait(options.length())).await;

            let since = json!({ "since": (Timestamp::now() - DAY).to_string() });
            let ended = Notify::new();
            let replaying = async {
                let before = target.meter().read().await;
                call(target, Method::POST, &format!("{endpoint}/recover"), &since).await;
                drain(&missed).await;
                ended.notify_one();
                let spent = before.until(&target.meter().read().await);
                let (sent, took) = (messages.saturating_sub(missed.outstanding()), spent.elapsed.as_secs_f64());
                report::line("replayed", format!("in {took:.1} s, {:.0}/s", sent as f64 / took));
                report::spent("message", sent as u64, &spent);
            };
            let (same_us, during_us) = tokio::join!(
                at_rate(target, &late, &missed, SAME_PER_S, Through::Leader, replaying),
                at_rate(target, &apps, &live, LIVE_PER_S, Through::Leader, ended.notified()),
            );
            report::latency("others before: p50 / p99 / max ms", &before_us);
            report::latency("others meanwhile: p50 / p99 / max ms", &during_us);
            let [before, during] = [before_us, during_us].map(|latency_us| latency_us.value_at_quantile(0.99) as f64);
            report::line("their p99, meanwhile over before", format!("{:.1}", during / before));
            report::latency("same endpoint: p50 / p99 / max ms", &same_us);
            report::resident(resident_mib(target));
        })
        .await;
}

/// Begins short-lived idempotency keys in the account of the first application, until the tasks are dropped.
async fn let_keys_expire(target: &Target, apps: &Apps, per_s: u32) -> JoinSet<()> {
    let (mut tasks, callers) = (JoinSet::new(), per_s.min(32));
    for caller in 0..callers {
        let mut connection = Connection::open(&target.addresses[apps.leaders[0]]).await.expect("every node listens");
        let mut ticks = tokio::time::interval(Duration::from_secs(callers.into()) / per_s);
        let mut body = json!({ "account": apps.path(0), "fingerprint": "f", "lease_ms": 1_000, "ttl_ms": 1_000 });
        tasks.spawn_local(async move {
            for number in 0_u64.. {
                ticks.tick().await;
                body["key"] = format!("{caller}-{number}").into();
                let answer = connection.call(&post("/v1/idempotency/begin", &body.to_string())).await;
                if !matches!(answer, Ok(201)) {
                    return report::line("a key was not begun", format!("{answer:?}"));
                }
            }
        });
    }
    tasks
}

/// Publishes this many messages as fast as possible.
async fn publish_all(target: &Target, connections: usize, apps: &Rc<Apps>, board: &Rc<Board>, messages: usize) {
    let mut publishers = JoinSet::new();
    for _ in 0..connections {
        let (apps, board) = (apps.clone(), board.clone());
        let mut publisher = Publisher::open(target, Through::Leader).await;
        publishers.spawn_local(async move {
            while board.outstanding() < messages {
                publisher.publish(&apps, &board).await;
            }
        });
    }
    publishers.join_all().await;
}

fn disk(target: &Target) -> u64 {
    let own = target.own();
    own.map_or(0, |cluster| cluster.ids().map(|id| disk_bytes(&cluster.dir().join(id.to_string()))).sum())
}
