//! The receivers of a run, to which all endpoints lead. Each request is recorded, together with whether its signature
//! was valid. Now and then a receiver fails, hangs, answers slowly or restarts for a few seconds.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use onceward_checkers::history::{Delivery, Record, UpstreamCall};
use onceward_tests::{
    client::{ApiClient, ApiResponse},
    receiver::{self, Behaviour, Receiver},
    rng::SeededRng,
};
use reqwest::header::{HeaderMap, HeaderName, HeaderValue};
use serde_json::Value;
use tokio::{sync::Mutex, task::JoinSet};
use tokio_util::sync::CancellationToken;

use crate::{
    message::{digest, event_id},
    recorder::Recorder,
    wire::{ReceiverUrls, events, parse_notification},
};

/// The number of receivers. There are several, so that one can be down while others work.
const RECEIVERS: usize = 3;
/// Deliveries are recorded within this time.
const POLL: Duration = Duration::from_millis(250);
/// How long the upstream takes for a request: long enough that nodes die meanwhile.
const UPSTREAM_LATENCY: Duration = Duration::from_millis(50);
/// The longest time for which a receiver misbehaves. It is much shorter than the schedule of retries in these runs.
const MISBEHAVIOR_MS_MAX: u64 = 2_500;

/// The mock servers of a run: webhook receivers and the upstreams of gates. Clones share them.
#[derive(Clone)]
pub struct Receivers {
    receivers: Arc<Mutex<Vec<Receiver>>>,
    urls: Vec<String>,
    /// The upstream of the gates. It never misbehaves.
    api: Arc<Receiver>,
    /// The upstream of the gate that receives webhooks.
    app: Arc<Receiver>,
    pub app_state: Arc<parking_lot::Mutex<events::MockUpstream>>,
    /// The receiver of threshold notifications. It never misbehaves either.
    operator: Arc<Receiver>,
    /// Endpoints, by application and name, whose messages are read by [`Receivers::consume`].
    polled: Arc<parking_lot::Mutex<Vec<(String, String)>>>,
}

impl Receivers {
    /// Listens on an address of this machine.
    pub async fn start(host: IpAddr) -> Receivers {
        let mut receivers = Vec::new();
        for _ in 0..RECEIVERS {
            receivers.push(Receiver::start_on(host).await);
        }
        let urls = receivers.iter().map(|receiver| receiver.url("")).collect();
        let api = Receiver::start_on(host).await;
        api.behave_by_default(Behaviour::Count(UPSTREAM_LATENCY));
        let (api, operator) = (Arc::new(api), Arc::new(Receiver::start_on(host).await));
        let app = Arc::new(Receiver::start_on(host).await);
        let app_state = Arc::<parking_lot::Mutex<events::MockUpstream>>::default();
        let state = app_state.clone();
        app.set_status_fn(move |got| state.lock().status(got));
        Receivers {
            receivers: Arc::new(Mutex::new(receivers)),
            urls,
            api,
            app,
            app_state,
            operator,
            polled: Arc::default(),
        }
    }

    pub fn upstream_url(&self) -> String {
        self.api.url("")
    }

    pub fn app_url(&self) -> String {
        self.app.url("")
    }

    pub fn targets(&self) -> ReceiverUrls {
        ReceiverUrls { receivers: self.urls.clone(), thresholds: self.operator.url("/thresholds") }
    }

    /// Adds an endpoint to those that [`Receivers::consume`] polls.
    pub fn add_polled_endpoint(&self, app: &str, endpoint: &str) {
        self.polled.lock().push((app.to_owned(), endpoint.to_owned()));
    }

    /// Polls the messages of polled endpoints through random nodes, until it is stopped and has read everything. Now
    /// and then it acts like a consumer that crashes before it has processed what it has read. Returns a sentence for
    /// each response that the API's contract doesn't allow.
    pub async fn consume(
        self,
        nodes: Vec<ApiClient>,
        recorder: Recorder,
        seed: u64,
        stop: CancellationToken,
    ) -> BTreeSet<String> {
        /// How often the last messages are asked for. Everything has healed by then.
        const LAST_TRIES: usize = 100;
        const WAIT_MAX: Duration = Duration::from_secs(3);
        let mut rng = SeededRng::new(seed, "consumer");
        let mut secrets = Secrets { nodes: nodes.clone(), known: BTreeMap::new() };
        let (mut last_tries, mut unexpected) = (0, BTreeSet::new());
        loop {
            let over = stop.is_cancelled();
            let mut is_all = true;
            let polled = self.polled.lock().clone();
            for (app, endpoint) in polled {
                let node = rng.pick(&nodes).clone();
                let path = format!("/api/v1/app/{app}/poller/{endpoint}/consumer/one");
                let dies = !over && rng.chance(30);
                let answer = tokio::time::timeout(WAIT_MAX, node.try_get(&format!("{path}?limit=20"))).await;
                let answer = answer.ok().and_then(Result::ok);
                unexpected.extend(not_allowed(&path, answer.as_ref()));
                let Some((read, reached, done)) = answer.and_then(page) else {
                    is_all = false;
                    continue;
                };
                is_all &= done;
                for message in &read {
                    let path = format!("/{app}/{endpoint}");
                    let delivery = received(message, path, if dies { 0 } else { 200 });
                    recorder.record(Record::Delivery(secrets.verify(&delivery, &recorder).await));
                }
                if !read.is_empty() && !dies {
                    let commit = serde_json::json!({ "offset": reached }).to_string().into_bytes();
                    let headers = [("content-type", "application/json")];
                    // Without an answer, the same messages come again.
                    let commit_path = format!("{path}/commit");
                    let sent = node.send("POST", &commit_path, &headers, commit);
                    let answer = tokio::time::timeout(WAIT_MAX, sent).await.ok().and_then(Result::ok);
                    unexpected.extend(not_allowed(&commit_path, answer.as_ref()));
                }
            }
            last_tries += usize::from(over);
            if over && (is_all || last_tries > LAST_TRIES) {
                return unexpected;
            }
            tokio::select! { () = tokio::time::sleep(POLL) => {}, () = stop.cancelled() => {} }
        }
    }

    /// Makes an endpoint respond to all further requests with 500.
    pub async fn fail_permanently(&self, app: &str, endpoint: &str) {
        let receiver = self.targets().receiver(endpoint);
        self.receivers.lock().await[receiver].behave(&format!("/{app}/{endpoint}"), Behaviour::Answer(500));
    }

    /// Records deliveries until it is stopped, and then the last ones. The secrets of endpoints are read from `nodes`.
    pub async fn record(self, nodes: Vec<ApiClient>, recorder: Recorder, stop: CancellationToken) {
        let mut seen = vec![BTreeMap::new(); RECEIVERS];
        let (mut calls, mut thresholds, mut handed) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        let mut secrets = Secrets { nodes, known: BTreeMap::new() };
        loop {
            let over = stop.is_cancelled();
            let mut news = Vec::new();
            for (receiver, seen) in self.receivers.lock().await.iter().zip(&mut seen) {
                news.extend(receiver.new_deliveries(seen));
            }
            for delivery in &news {
                let record = secrets.verify(delivery, &recorder).await;
                recorder.record(Record::Delivery(record));
            }
            for call in self.api.new_deliveries(&mut calls) {
                let key = call.path.trim_start_matches('/').to_owned();
                recorder.record(Record::ApiCall(UpstreamCall { at_us: recorder.at_us(call.at), key }));
            }
            for got in self.app.new_deliveries(&mut handed) {
                recorder.record(Record::HandOver(events::forwarded_event(recorder.at_us(got.at), &got)));
            }
            for told in self.operator.new_deliveries(&mut thresholds) {
                recorder.record(parse_notification(recorder.at_us(told.at), told.id(), &told.body));
            }
            if over {
                return;
            }
            tokio::select! { () = tokio::time::sleep(POLL) => {}, () = stop.cancelled() => {} }
        }
    }

    /// Makes one receiver or endpoint after the other misbehave for a while, until it is stopped. At the end all of
    /// them work again.
    pub async fn misbehave(self, endpoints: Vec<(String, String)>, seed: u64, stop: CancellationToken) {
        let mut rng = SeededRng::new(seed, "receivers");
        while !stop.is_cancelled() {
            let trouble = Duration::from_millis(rng.between(500, MISBEHAVIOR_MS_MAX));
            if rng.chance(30) {
                let which = usize::try_from(rng.below(RECEIVERS as u64)).expect("few receivers");
                self.receivers.lock().await[which].stop().await;
                wait(trouble, &stop).await;
                self.receivers.lock().await[which].listen().await;
            } else {
                let (app, endpoint) = rng.pick(&endpoints);
                let which = self.targets().receiver(endpoint);
                let behaviour = random_misbehavior(&mut rng);
                let path = format!("/{app}/{endpoint}");
                self.receivers.lock().await[which].behave(&path, behaviour);
                wait(trouble, &stop).await;
                self.receivers.lock().await[which].behave(&path, Behaviour::Answer(200));
            }
            wait(Duration::from_millis(rng.between(200, 2_000)), &stop).await;
        }
    }
}

/// Parses a page of polled messages into the messages, the sequence number that they reach, and whether there are no
/// more. `None` if the response is an error.
fn page(answer: ApiResponse) -> Option<(Vec<Value>, u64, bool)> {
    let page = (answer.status == 200).then(|| answer.json())?;
    let reached = page["iterator"].as_str()?.parse().ok()?;
    Some((page["data"].as_array()?.clone(), reached, page["done"].as_bool()?))
}

/// Describes a response that the consumer must not get. Its endpoints exist throughout the run, so its only valid
/// errors are 503 and 504.
fn not_allowed(path: &str, answer: Option<&ApiResponse>) -> Option<String> {
    let ApiResponse { status, body, .. } = answer.filter(|answer| ![200, 204, 503, 504].contains(&answer.status))?;
    Some(format!("{path} was answered with {status}: {body}"))
}

/// Converts a polled message into the request that a receiver would have got.
fn received(message: &Value, path: String, status: u16) -> receiver::Delivery {
    let mut headers = HeaderMap::new();
    for (name, value) in message["headers"].as_object().into_iter().flatten() {
        if let (Ok(name), Some(Ok(value))) = (HeaderName::try_from(name), value.as_str().map(HeaderValue::from_str)) {
            headers.insert(name, value);
        }
    }
    let body = message["body"].as_str().unwrap_or_default().as_bytes().to_vec();
    receiver::Delivery { at: std::time::Instant::now(), path, headers, body, status }
}

fn random_misbehavior(rng: &mut SeededRng) -> Behaviour {
    match rng.below(6) {
        0 | 1 => Behaviour::Answer(500),
        2 => Behaviour::Hang,
        3 => Behaviour::Slow(Duration::from_millis(rng.between(100, 900)), 200),
        4 => Behaviour::DripHead,
        _ => Behaviour::Reset,
    }
}

async fn wait(pause: Duration, stop: &CancellationToken) {
    tokio::select! { () = tokio::time::sleep(pause) => {}, () = stop.cancelled() => {} }
}

/// The signing secrets of endpoints, read from the cluster.
struct Secrets {
    nodes: Vec<ApiClient>,
    known: BTreeMap<String, String>,
}

impl Secrets {
    async fn verify(&mut self, delivery: &receiver::Delivery, recorder: &Recorder) -> Delivery {
        let header = |name: &str| {
            let value = delivery.headers.get(name).and_then(|value| value.to_str().ok());
            value.unwrap_or_default().to_owned()
        };
        let path = delivery.path.trim_start_matches('/');
        let (app, endpoint) = path.split_once('/').unwrap_or((path, ""));
        let signed = match self.of(&delivery.path, app, endpoint).await {
            Some(secret) => delivery.is_signed_at_any_time_with(&secret),
            None => false,
        };
        Delivery {
            at_us: recorder.at_us(delivery.at),
            app: app.to_owned(),
            endpoint: endpoint.to_owned(),
            message_id: header("webhook-id"),
            event_id: event_id(&delivery.body).unwrap_or_default(),
            sequence: header("onceward-sequence").parse().unwrap_or_default(),
            digest: digest(&delivery.body),
            signed,
            answered: (delivery.status != 0).then_some(delivery.status),
        }
    }

    /// Returns an endpoint's signing secret, querying all nodes until one responds. `None` if the endpoint doesn't
    /// exist, or if no node responds for a long time.
    async fn of(&mut self, path: &str, app: &str, endpoint: &str) -> Option<String> {
        /// If a cluster can't be read for longer, a missing secret is the smaller problem.
        const TRIES: u32 = 300;
        if let Some(secret) = self.known.get(path) {
            return Some(secret.clone());
        }
        for _ in 0..TRIES {
            let mut asked = JoinSet::new();
            for node in self.nodes.clone() {
                let path = format!("/api/v1/app/{app}/endpoint/{endpoint}/secret");
                asked.spawn(async move { tokio::time::timeout(Duration::from_secs(3), node.try_get(&path)).await });
            }
            while let Some(answer) = asked.join_next().await {
                let Ok(Ok(Ok(answer))) = answer else { continue };
                if answer.status == 404 {
                    return None;
                }
                if answer.status == 200
                    && let Some(secret) = answer.json()["key"].as_str()
                {
                    self.known.insert(path.to_owned(), secret.to_owned());
                    return Some(secret.to_owned());
                }
            }
            tokio::time::sleep(POLL).await;
        }
        None
    }
}
