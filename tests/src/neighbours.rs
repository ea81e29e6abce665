//! A noisy-neighbour test with two accounts on one shard: a normal one, whose responses are all checked, and a hostile
//! one that abuses each mechanism.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr},
    sync::{
        Arc, LazyLock,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::{
    io::AsyncWriteExt,
    net::{TcpSocket, TcpStream},
    task::JoinSet,
    time::{MissedTickBehavior, interval},
};

use crate::{
    client::{ApiClient, ApiResponse, NoResponse},
    cluster::{Builder, Cluster},
    config::TOKEN,
    receiver::{Behaviour, Receiver},
    webhooks::AcceptedMessage,
};

const NORMAL: &str = "shop";
const NORMAL_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
const HOSTILE_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 66));
/// How many connections a node accepts. It is few, so that the hostile account can use all of them and a test still has
/// open files left.
const CONNECTIONS_MAX: usize = 128;

/// How often the normal account uses a bucket before it takes the next one: exactly as often as the bucket allows.
const LOGINS: usize = 10;
/// How many orders the normal account gets per second.
const ORDERS_PER_S: u32 = 20;
/// How long a message may take to its receiver.
const ARRIVAL_MAX: Duration = Duration::from_secs(30);

/// How many stored attempts the hostile account has, so that a filter that matches none has much to scan.
const STORED_ATTEMPTS: usize = 1_000;
/// How many endpoints of the hostile account respond slowly.
const SLOW_ENDPOINTS: usize = 90;
const SLOW: Duration = Duration::from_secs(5);
/// How many applications have a receiver that hangs.
const HANGING_APPS: usize = 250;
/// The size of one of the hostile account's messages: almost the longest payload.
const PAYLOAD_BYTES: usize = 250 << 10;
/// The number of endpoints with the largest filter that together reach an application's limit of filter terms.
const FILTERED_ENDPOINTS: usize = 20;
/// How many calls the hostile account makes at once.
const AT_ONCE: usize = 64;

/// The kinds of attacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Attack {
    /// Checks that combine the normal account's bucket with an own one that is used up.
    DeniedChecks,
    /// Lists with filters that match nothing.
    EmptyFilters,
    /// Bodies of megabytes that are refused in the end.
    HugeBodies,
    /// Large messages to many endpoints that answer late.
    SlowEndpoints,
    /// Guessed tokens from the normal account's own address.
    WrongTokens,
    /// Connections without a request, more than a node accepts.
    IdleSockets,
    /// Connections from two addresses with half a request, more than a node accepts.
    SlowCallers,
    /// Messages to the endpoints of many applications, which all begin to hang.
    HangingReceivers,
    /// Messages to endpoints with the costliest filters and templates.
    CostlyEndpoints,
}

impl Attack {
    pub const ALL: [Attack; 9] = [
        Attack::DeniedChecks,
        Attack::EmptyFilters,
        Attack::HugeBodies,
        Attack::SlowEndpoints,
        Attack::WrongTokens,
        Attack::IdleSockets,
        Attack::SlowCallers,
        Attack::CostlyEndpoints,
        Attack::HangingReceivers,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Attack::DeniedChecks => "denied combined checks",
            Attack::EmptyFilters => "filters that match nothing",
            Attack::HugeBodies => "huge bodies",
            Attack::SlowEndpoints => "fan-out to slow endpoints",
            Attack::WrongTokens => "wrong tokens",
            Attack::IdleSockets => "idle sockets",
            Attack::SlowCallers => "slow callers",
            Attack::HangingReceivers => "hanging receivers",
            Attack::CostlyEndpoints => "costliest filters and templates",
        }
    }

    /// How many requests to send per second.
    pub fn rate(self) -> u32 {
        match self {
            Attack::DeniedChecks | Attack::WrongTokens => 300,
            Attack::EmptyFilters => 100,
            Attack::HugeBodies => 20,
            Attack::SlowEndpoints => 3,
            Attack::CostlyEndpoints => 10,
            Attack::HangingReceivers => 125,
            Attack::IdleSockets | Attack::SlowCallers => 400,
        }
    }
}

/// A cluster for both accounts.
pub fn cluster() -> Builder {
    let token = [("name", "admin"), ("secret", TOKEN), ("role", "admin")];
    let token = token.into_iter().map(|(name, value)| (name.to_owned(), toml::Value::from(value))).collect();
    Cluster::builder()
        .set("webhooks.allow_private", toml::Value::Array(vec!["127.0.0.0/8".into()]))
        .set("auth.tokens", toml::Value::Array(vec![toml::Value::Table(token)]))
        .set("http.max_connections", CONNECTIONS_MAX as i64)
}

fn clients(cluster: &Cluster, from: IpAddr) -> Vec<ApiClient> {
    cluster.apis().into_iter().map(|api| ApiClient::with_token(api.url, TOKEN, from)).collect()
}

/// The bucket for an order of the normal account.
fn bucket(order: usize) -> String {
    format!("{NORMAL}-{}", order / LOGINS)
}

/// An account that works steadily, like a customer.
pub struct NormalAccount {
    apis: Vec<ApiClient>,
    receiver: Receiver,
    secret: String,
    orders: Arc<AtomicUsize>,
}

/// A call of the normal account.
#[derive(Debug)]
pub struct TimedCall {
    pub what: &'static str,
    pub took: Duration,
    /// The response, if it was not the expected one.
    pub wrong: Option<String>,
}

/// The results of a number of orders.
#[derive(Debug, Default)]
pub struct OrderResults {
    pub calls: Vec<TimedCall>,
    /// Each message with the time at which it was sent.
    pub messages: Vec<(AcceptedMessage, Instant)>,
}

impl OrderResults {
    pub fn wrong(&self) -> impl Iterator<Item = &TimedCall> {
        self.calls.iter().filter(|call| call.wrong.is_some())
    }

    async fn call(
        &mut self,
        what: &'static str,
        answer: impl Future<Output = Result<ApiResponse, NoResponse>>,
        is_right: impl FnOnce(&ApiResponse) -> bool,
    ) -> Option<ApiResponse> {
        let began = Instant::now();
        let answer = answer.await;
        let took = began.elapsed();
        let right = answer.as_ref().is_ok_and(is_right);
        // A busy machine can't guarantee a response in time, so a 504 is not wrong. A refusal would have another cause.
        let late = answer.as_ref().is_ok_and(|answer| answer.status == 504);
        self.calls.push(TimedCall { what, took, wrong: (!right && !late).then(|| format!("{answer:?}")) });
        answer.ok().filter(|_| right)
    }
}

impl NormalAccount {
    pub async fn set_up(cluster: &Cluster) -> NormalAccount {
        let (apis, receiver) = (clients(cluster, NORMAL_ADDRESS), Receiver::start().await);
        let logins = json!({ "rate": "1/d", "burst": LOGINS, "on_unavailable": "deny", "timeout_ms": 2000 });
        apis[0].put_policy("logins", logins).await.expect_status(201);
        apis[0].create_app(NORMAL).await;
        let secret = apis[0].create_endpoint(NORMAL, &receiver, "/", json!({})).await.secret;
        NormalAccount { apis, receiver, secret, orders: Arc::default() }
    }

    /// Makes orders at a steady rate, however long the answers take.
    pub async fn work(&self, length: Duration) -> OrderResults {
        let (mut ticks, began) = (interval(Duration::from_secs(1) / ORDERS_PER_S), Instant::now());
        let mut orders = JoinSet::new();
        while began.elapsed() < length {
            ticks.tick().await;
            let number = self.orders.fetch_add(1, Ordering::SeqCst);
            orders.spawn(order(self.apis[number % self.apis.len()].clone(), number));
        }
        let mut all = OrderResults::default();
        for one in orders.join_all().await {
            all.calls.extend(one.calls);
            all.messages.extend(one.messages);
        }
        all
    }

    /// How long each message took from its publish to its receiver. `None` if it did not arrive.
    pub async fn arrivals(&self, orders: &OrderResults) -> Vec<Option<Duration>> {
        let deadline = Instant::now() + ARRIVAL_MAX;
        loop {
            let mut arrived = BTreeMap::new();
            for delivery in self.receiver.deliveries("/") {
                assert!(delivery.is_signed_with(&self.secret), "{delivery:?}");
                arrived.entry(delivery.id().to_owned()).or_insert(delivery.at);
            }
            let took =
                |(message, sent): &(AcceptedMessage, Instant)| Some(arrived.get(&message.id)?.duration_since(*sent));
            let took: Vec<_> = orders.messages.iter().map(took).collect();
            if took.iter().all(Option::is_some) || Instant::now() >= deadline {
                return took;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

/// One order: a login that the limit allows, and a payment that is made once and published as a message.
async fn order(api: ApiClient, number: usize) -> OrderResults {
    let mut orders = OrderResults::default();
    let check = json!({ "checks": [{ "policy": "logins", "key": bucket(number) }] });
    let is_decided = |answer: &ApiResponse| answer.status == 200 && answer.result().degraded.is_none();
    orders.call("check", api.try_check(&check), is_decided).await;

    // Use a new connection, like an orchestrator, or a customer who comes for the first time.
    let once = [("connection", "close")];
    let key = format!("order-{number}");
    let begin = json!({ "account": NORMAL, "key": key, "fingerprint": "f" });
    let started = api.try_json("POST", "/v1/idempotency/begin", &begin);
    if let Some(started) = orders.call("begin", started, |answer| answer.status == 201).await {
        let payload = json!({ "order": number });
        let complete = json!({
            "account": NORMAL, "key": key, "token": started.json()["token"],
            "response": { "status": 200, "headers": {}, "body": key },
            "messages": [{ "eventType": "order", "payload": payload }],
        });
        let sent = Instant::now();
        let completed = api.try_json("POST", "/v1/idempotency/complete", &complete);
        if let Some(completed) = orders.call("complete", completed, |answer| answer.status == 200).await {
            let id = completed.json()["messages"][0]["id"].as_str().unwrap_or_default().to_owned();
            let message = AcceptedMessage { id, event_type: "order".to_owned(), payload: payload.to_string() };
            orders.messages.push((message, sent));
            let is_replay = |answer: &ApiResponse| answer.status == 200 && answer.json()["response"]["body"] == *key;
            orders.call("replay", api.try_json("POST", "/v1/idempotency/begin", &begin), is_replay).await;
        }
        let path = format!("/v1/idempotency/{NORMAL}/{key}");
        orders.call("read", api.send("GET", &path, &once, Vec::new()), |answer| answer.status == 200).await;
    }
    orders.call("livez", api.send("GET", "/livez", &once, Vec::new()), |answer| answer.status == 200).await;
    orders
}

/// The hostile account.
#[derive(Clone)]
pub struct HostileAccount(Arc<AttackState>);

struct AttackState {
    apis: Vec<ApiClient>,
    /// Clients with wrong tokens, at the normal account's address.
    guessers: Vec<ApiClient>,
    receiver: Receiver,
    /// Applications on the normal account's shard: `read` has stored attempts at `endpoint`, and `slow` has slow
    /// endpoints.
    read: String,
    endpoint: String,
    slow: String,
    /// Two more applications with the same number of endpoints. Only those of `costly` have filters and templates.
    plain: String,
    costly: String,
    hanging: Vec<String>,
    payload: String,
    huge: Vec<u8>,
    /// How many orders the normal account has had so far.
    orders: Arc<AtomicUsize>,
    sockets: Mutex<Vec<TcpStream>>,
}

impl HostileAccount {
    pub async fn set_up(cluster: &Cluster, normal: &NormalAccount) -> HostileAccount {
        let (apis, receiver) = (clients(cluster, HOSTILE_ADDRESS), Receiver::start().await);
        let api = &apis[0];
        let used_up = json!({ "rate": "1/d", "burst": 1, "on_unavailable": "deny", "timeout_ms": 2000 });
        api.put_policy("addresses", used_up).await.expect_status(201);
        api.check("addresses", "mallory").await.expect_status(200);
        let plenty = json!({ "rate": "1/d", "burst": 1_000_000_000, "on_unavailable": "deny", "timeout_ms": 2000 });
        api.put_policy("plenty", plenty).await.expect_status(201);

        let shard = cluster.shard_of_account(NORMAL);
        let mut names = (0..).map(|n| format!("mallory-{n}")).filter(|name| cluster.shard_of_account(name) == shard);
        let mut name = || names.next().expect("endless");
        let (read, slow) = (name(), name());
        api.create_app(&read).await;
        let endpoint = api.create_endpoint(&read, &receiver, "/read", json!({})).await.id;
        let mut publishes = JoinSet::new();
        for n in 0..STORED_ATTEMPTS {
            if publishes.len() >= AT_ONCE {
                publishes.join_next().await;
            }
            let (api, read) = (apis[n % apis.len()].clone(), read.clone());
            publishes.spawn(async move { drop(api.publish(&read, "e", &json!({ "n": n })).await) });
        }
        publishes.join_all().await;
        receiver.wait("/read", STORED_ATTEMPTS, ARRIVAL_MAX).await;

        api.create_app(&slow).await;
        receiver.behave("/slow", Behaviour::Slow(SLOW, 200));
        for _ in 0..SLOW_ENDPOINTS {
            let body = json!({ "url": receiver.url("/slow") });
            api.webhooks("POST", &format!("/app/{slow}/endpoint"), &body).await.expect_status(201);
        }

        let (plain, costly) = (name(), name());
        for (app, mut body) in [(&plain, json!({})), (&costly, costliest_options())] {
            api.create_app(app).await;
            body["url"] = receiver.url("/quick").into();
            for _ in 0..FILTERED_ENDPOINTS {
                api.webhooks("POST", &format!("/app/{app}/endpoint"), &body).await.expect_status(201);
            }
        }

        let hanging = Vec::from_iter((0..HANGING_APPS).map(|_| name()));
        receiver.behave("/hangs", Behaviour::Hang);
        for app in &hanging {
            api.create_app(app).await;
            api.create_endpoint(app, &receiver, "/hangs", json!({})).await;
        }

        let guessers = apis
            .iter()
            .map(|api| ApiClient::with_token(api.url.clone(), "a-guess-of-a-token", NORMAL_ADDRESS))
            .collect();
        let huge = format!(
            r#"{{"account":"{read}","key":"k","token":1,"response":{{"status":200,"headers":{{}},"body":""}},"messages":[1{}]}}"#,
            ",1".repeat(1_200_000)
        );
        HostileAccount(Arc::new(AttackState {
            apis,
            guessers,
            receiver,
            read,
            endpoint,
            slow,
            plain,
            costly,
            hanging,
            payload: "x".repeat(PAYLOAD_BYTES),
            huge: huge.into_bytes(),
            orders: normal.orders.clone(),
            sockets: Mutex::default(),
        }))
    }

    /// Runs an attack for this long. Returns how often each status was returned, where 0 stands for no response.
    pub async fn attack(&self, attack: Attack, length: Duration) -> BTreeMap<u16, usize> {
        let done =
            self.send_at_rate(attack.rate(), length, |tools, number| tools.send_attack_request(attack, number)).await;
        self.0.sockets.lock().clear();
        done
    }

    /// Sends as many requests as this attack for this long, but harmless ones.
    pub async fn send_harmless_load(&self, attack: Attack, length: Duration) -> BTreeMap<u16, usize> {
        self.send_at_rate(attack.rate(), length, |tools, number| async move {
            if attack == Attack::CostlyEndpoints {
                return status(tools.api(number).try_publish(&tools.plain, &DEEP_MESSAGE).await);
            }
            let check = json!({ "checks": [{ "policy": "plenty", "key": format!("mallory-{}", number % 100) }] });
            status(tools.api(number).try_check(&check).await)
        })
        .await
    }

    /// Returns how many deliveries the slow endpoints have got so far.
    pub fn slow_deliveries(&self) -> usize {
        self.0.receiver.count("/slow")
    }

    async fn send_at_rate<F: Future<Output = u16> + Send + 'static>(
        &self,
        rate: u32,
        length: Duration,
        call: impl Fn(Arc<AttackState>, usize) -> F,
    ) -> BTreeMap<u16, usize> {
        let (mut ticks, began) = (interval(Duration::from_secs(1) / rate), Instant::now());
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let (mut calls, mut statuses) = (JoinSet::new(), BTreeMap::new());
        let mut note = |status: u16| *statuses.entry(status).or_default() += 1;
        for number in 0.. {
            ticks.tick().await;
            if began.elapsed() >= length {
                break;
            }
            if calls.len() >= AT_ONCE {
                calls.join_next().await.into_iter().flatten().for_each(&mut note);
            }
            calls.spawn(call(self.0.clone(), number));
        }
        calls.join_all().await.into_iter().for_each(&mut note);
        statuses
    }
}

impl AttackState {
    fn api(&self, number: usize) -> &ApiClient {
        &self.apis[number % self.apis.len()]
    }

    async fn send_attack_request(self: Arc<Self>, attack: Attack, number: usize) -> u16 {
        let api = self.api(number);
        match attack {
            Attack::DeniedChecks => {
                let owners = bucket(self.orders.load(Ordering::SeqCst));
                status(api.try_check(&json!({ "checks": [
                    { "policy": "logins", "key": owners, "cost": LOGINS / 2 }, { "policy": "addresses", "key": "mallory" },
                ] })).await)
            }
            Attack::EmptyFilters => {
                let AttackState { read, endpoint, .. } = &*self;
                let path = match number % 3 {
                    0 => format!("/api/v1/app/{read}/msg?tag=none&limit=250"),
                    1 => format!("/api/v1/app/{read}/attempt/endpoint/{endpoint}?event_types=none&limit=250"),
                    _ => format!("/api/v1/app/{read}/attempt/endpoint/{endpoint}?tag=none&limit=250"),
                };
                status(api.try_get(&path).await)
            }
            Attack::HugeBodies => {
                let headers = [("content-type", "application/json")];
                status(api.send("POST", "/v1/idempotency/complete", &headers, self.huge.clone()).await)
            }
            Attack::SlowEndpoints => {
                let message: Value = json!({ "eventType": "e", "payload": { "text": self.payload } });
                status(api.try_publish(&self.slow, &message.to_string()).await)
            }
            Attack::CostlyEndpoints => status(api.try_publish(&self.costly, &DEEP_MESSAGE).await),
            Attack::WrongTokens => status(self.guessers[number % self.guessers.len()].try_get("/v1/policies").await),
            Attack::HangingReceivers => {
                let message =
                    json!({ "account": self.hanging[number % HANGING_APPS], "eventType": "e", "payload": {} });
                status(api.try_json("POST", "/v1/messages", &json!({ "messages": vec![message; 4] })).await)
            }
            Attack::IdleSockets | Attack::SlowCallers => {
                let (host, bytes) = match attack {
                    Attack::SlowCallers => (66 + (number % 2) as u8, &b"POST /v1/limits/check HTTP/1.1\r\nhost:"[..]),
                    _ => (66, &b""[..]),
                };
                if self.sockets.lock().len() < self.apis.len() * (CONNECTIONS_MAX + 32)
                    && let Some(socket) = slow_socket(&api.url, host, bytes).await
                {
                    self.sockets.lock().push(socket);
                }
                0
            }
        }
    }
}

/// Wraps a value into so many objects with the member `a`.
fn nested(value: Value, depth: usize) -> Value {
    (0..depth).fold(value, |value, _| json!({ "a": value }))
}

/// A payload of 10 KB, all of it as deep as a filter and a template can reach.
static DEEP_MESSAGE: LazyLock<String> = LazyLock::new(|| {
    let members = Value::from_iter((0..1_000).map(|n| (format!("m{n}"), n)));
    json!({ "eventType": "e", "payload": nested(members, 7) }).to_string()
});

/// The filter has 100 terms, which all have to be judged. The template has 100 placeholders and nearly 16 KiB.
fn costliest_options() -> Value {
    let filter = nested((0..93).map(|n| (format!("m{n}"), n)).collect(), 7);
    let placeholders = (0..99).map(|n| format!("{}{{payload.a.a.a.a.a.a.a.m{n}}}", "x".repeat(125)));
    json!({ "filter": filter, "template": Vec::from_iter(placeholders.chain(["={payload}".to_owned()])) })
}

/// Connects from 127.0.0.`host`, and sends only these bytes.
async fn slow_socket(url: &str, host: u8, bytes: &[u8]) -> Option<TcpStream> {
    let socket = TcpSocket::new_v4().ok()?;
    socket.bind(([127, 0, 0, host], 0).into()).ok()?;
    let mut stream = socket.connect(url.strip_prefix("http://")?.parse().ok()?).await.ok()?;
    stream.write_all(bytes).await.ok().map(|()| stream)
}

fn status(answer: Result<ApiResponse, NoResponse>) -> u16 {
    answer.map_or(0, |answer| answer.status)
}
