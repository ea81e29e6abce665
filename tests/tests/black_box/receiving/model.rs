//! Randomized test that each delivery that the provider made reaches the handler that it was sent to, with a signature
//! that this handler accepts, and that a replayed copy does not.
//!
//! In each random scenario, a provider sends events to three subscribers, a third party replays recorded requests,
//! secrets are rotated, the route is renamed and split, and the app is down now and then.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use futures::future::join_all;
use onceward_tests::{
    providers::{GITHUB_ID, GITHUB_SIGNATURE, github, paddle, standard},
    rng::SeededRng,
};

use super::*;

const STORIES: u64 = 16;
/// The number of steps in a scenario. All nodes are killed after the first half.
const STEPS: usize = 40;
const PROVIDERS: [&str; 4] = ["stripe", "svix", "paddle", "github"];
/// The handler of each subscriber. The first two have one URL.
const HANDLERS: [&str; 3] = ["test", "test", "deploy"];

type Headers = Vec<(&'static str, String)>;

#[derive(Debug, Clone, Copy)]
enum Routes {
    /// `/hooks/{name}`, with this name.
    Open(&'static str),
    /// A route for each handler. That of `deploy` has the inbox of `/hooks/{name}`.
    Split,
}

/// A secret and its successors. Each rotation has three steps: the app gets the new secret and the gate names it as the
/// successor, the provider signs with it, and the gate loses the old one.
#[derive(Debug, Clone, Copy)]
struct SecretChain {
    number: usize,
    steps: usize,
}

impl SecretChain {
    fn secret(self, generation: usize) -> String {
        format!("whsec_{:016}{generation:016}", self.number)
    }

    fn of_app(self) -> String {
        self.secret(self.steps.div_ceil(3))
    }

    fn of_provider(self) -> String {
        self.secret((self.steps + 1) / 3)
    }

    fn oldest_of_gate(self) -> String {
        self.secret(self.steps / 3)
    }
}

/// The secrets that the provider and the app share, and whether the app is down.
struct SharedSecrets {
    provider: &'static str,
    lines: [SecretChain; 3],
    /// For each subscriber, the index of its secret in `lines`. Two handlers may share one.
    line_of: [usize; 3],
    is_down: bool,
}

impl SharedSecrets {
    fn line(&self, subscriber: usize) -> SecretChain {
        self.lines[self.line_of[subscriber]]
    }

    fn sign(&self, secret: &str, id: &str, at_s: u64, body: &[u8]) -> Headers {
        match self.provider {
            "stripe" => vec![("stripe-signature", stripe(secret, at_s, body))],
            "paddle" => vec![("paddle-signature", paddle(secret, at_s, body))],
            "github" => vec![(GITHUB_ID, id.to_owned()), (GITHUB_SIGNATURE, github(secret, body))],
            _ => vec![
                ("webhook-id", id.to_owned()),
                ("webhook-timestamp", at_s.to_string()),
                ("webhook-signature", standard(secret, id, at_s, body)),
            ],
        }
    }

    fn is_signed_with(&self, secret: &str, got: &Delivery) -> bool {
        let header = |name| got.headers.get(name).map(|value| value.to_str().unwrap());
        let timed = ["stripe-signature", "paddle-signature", "webhook-timestamp"].into_iter().find_map(header);
        let at_s = timed.and_then(|text| text.split(['=', ',', ';']).find_map(|part| part.parse().ok()));
        let expected = self.sign(secret, &id_of(got), at_s.unwrap_or_default(), &got.body);
        expected.iter().all(|(name, value)| header(name) == Some(value))
    }

    fn status(&self, got: &Delivery) -> u16 {
        match self.is_signed_with(&self.line(subscriber_of(got)).of_app(), got) {
            _ if self.is_down => 500,
            true => 200,
            false => 401,
        }
    }
}

/// Returns the subscriber that a request was for, from a member of the body that the gate doesn't read.
fn subscriber_of(got: &Delivery) -> usize {
    serde_json::from_slice::<Value>(&got.body).unwrap()["for"].as_u64().unwrap() as usize
}

#[derive(Clone)]
struct Request {
    subscriber: usize,
    id: String,
    secret: String,
    target: String,
    headers: Headers,
    body: Vec<u8>,
}

struct DeliveryScenario {
    name: String,
    draw: SeededRng,
    site: Arc<Mutex<SharedSecrets>>,
    app: Receiver,
    routes: Routes,
    recorded: Vec<Request>,
    /// The inboxes that each delivery has reached. Each inbox deduplicates ids separately.
    inboxes: BTreeMap<(usize, String), BTreeSet<String>>,
    trace: Vec<String>,
}

impl DeliveryScenario {
    async fn begin(cluster: &Cluster, seed: u64) -> DeliveryScenario {
        let mut draw = SeededRng::new(seed, "story");
        let site = Arc::new(Mutex::new(SharedSecrets {
            provider: PROVIDERS[seed as usize % PROVIDERS.len()],
            lines: [0, 1, 2].map(|number| SecretChain { number, steps: 0 }),
            line_of: [0, 1, *draw.pick(&[0, 2])],
            is_down: false,
        }));
        let (app, judge) = (Receiver::start().await, site.clone());
        app.set_status_fn(move |got| judge.lock().unwrap().status(got));
        let (name, routes) = (format!("story-{seed}"), Routes::Open("name"));
        let (recorded, inboxes, trace) = Default::default();
        let story = DeliveryScenario { name, draw, site, app, routes, recorded, inboxes, trace };
        story.write_gate(cluster).await;
        story
    }

    fn inbox_of(&self, handler: &str) -> String {
        match self.routes {
            Routes::Open(name) => format!("hooks-{name}"),
            Routes::Split if handler == "deploy" => "hooks-name".to_owned(),
            Routes::Split => format!("hooks-{handler}"),
        }
    }

    fn route(&self, segment: &str, subscribers: &[usize]) -> Value {
        let site = self.site.lock().unwrap();
        let rotations = subscribers.iter().map(|it| (site.line(*it).oldest_of_gate(), site.line(*it).of_app()));
        let rotations: BTreeSet<_> = rotations.collect();
        let secrets: BTreeSet<_> = rotations.iter().flat_map(|(old, new)| [old, new]).collect();
        let mut receive = json!({ "provider": site.provider, "secrets": secrets, "inbox": self.inbox_of(segment) });
        if secrets.len() > rotations.len() {
            let running = rotations.iter().filter(|(old, new)| old != new);
            receive["successors"] = running.map(|(old, new)| json!({ "secret": old, "successor": new })).collect();
        }
        json!({ "path": format!("/hooks/{segment}"), "receive": receive })
    }

    async fn write_gate(&self, cluster: &Cluster) {
        let routes = match self.routes {
            Routes::Open(name) => vec![self.route(&format!("{{{name}}}"), &[0, 1, 2])],
            Routes::Split => vec![self.route("deploy", &[2]), self.route("test", &[0, 1])],
        };
        let gate =
            json!({ "upstream": self.app.url(""), "hosts": [format!("*.{}.test", self.name)], "routes": routes });
        put_on_all_nodes(cluster, &self.name, &gate).await;
    }

    /// Returns a new delivery, or a retry or a replay of one.
    fn delivery(&mut self) -> Request {
        let (subscriber, id) = (self.draw.below(3) as usize, format!("evt_{}", self.draw.below(5)));
        let body = json!({ "id": id, "event_id": id, "notification_id": self.draw.letters(8), "for": subscriber });
        let (site, body) = (self.site.lock().unwrap(), body.to_string().into_bytes());
        let secret = site.line(subscriber).of_provider();
        let mut headers = site.sign(&secret, &id, now_s(), &body);
        headers.push(("host", format!("www.{}.test", self.name)));
        Request { subscriber, id, secret, target: format!("/hooks/{}", HANDLERS[subscriber]), headers, body }
    }

    /// Returns a recorded request with a change that its signature doesn't cover.
    fn copy(&mut self) -> Request {
        let (mut copy, word) = (self.draw.pick(&self.recorded).clone(), self.draw.letters(4));
        match self.draw.below(4) {
            0 => copy.target += &format!("?{word}"),
            1 => copy.target = copy.target.replace('e', "%65"),
            2 => copy.headers.last_mut().unwrap().1 = format!("{word}.{}.test", self.name),
            _ => copy.headers.push(("x-gitlab-event", word)),
        }
        copy
    }

    async fn send(&mut self, cluster: &Cluster, Request { subscriber, id, secret, target, headers, body }: Request) {
        let (gate, mut status) = (self.draw.pick(&cluster.gates()).clone(), 0);
        let headers = Vec::from_iter(headers.iter().map(|(name, value)| (*name, value.as_str())));
        until("the request is answered", WAIT_MAX, async || {
            status = gate.send("POST", &target, &headers, body.clone()).await.map_or(500, |answer| answer.status);
            status < 500
        })
        .await;
        let is_removed = secret < self.site.lock().unwrap().line(subscriber).oldest_of_gate();
        assert_eq!(status, if is_removed { 401 } else { 200 }, "{}: {:#?}", self.name, self.trace);
        if !is_removed {
            let inbox = self.inbox_of(HANDLERS[subscriber]);
            self.inboxes.entry((subscriber, id)).or_default().insert(inbox);
        }
    }

    async fn step(&mut self, cluster: &Cluster) {
        match self.draw.below(10) {
            0..3 if !self.recorded.is_empty() => {
                let copy = self.copy();
                self.trace.push(format!("a copy of {} for {} to {}", copy.id, copy.subscriber, copy.target));
                self.send(cluster, copy).await;
            }
            0..6 => {
                let delivery = self.delivery();
                self.trace.push(format!("{} for {}", delivery.id, delivery.subscriber));
                self.recorded.push(delivery.clone());
                self.send(cluster, delivery).await;
            }
            6..8 => {
                let line = self.draw.below(3) as usize;
                self.site.lock().unwrap().lines[line].steps += 1;
                self.trace.push(format!("a step in the rotation of the secret {line}"));
                self.write_gate(cluster).await;
            }
            8 => {
                self.routes = *self.draw.pick(&[Routes::Open("name"), Routes::Open("id"), Routes::Split]);
                self.trace.push(format!("{:?}", self.routes));
                self.write_gate(cluster).await;
            }
            _ => {
                let is_down = self.draw.chance(70);
                self.site.lock().unwrap().is_down = is_down;
                self.trace.push(format!("the app is down: {is_down}"));
            }
        }
    }

    /// Returns the violations so far, and whether the inboxes have nothing left to send.
    async fn judge(&self, cluster: &Cluster) -> (Vec<String>, bool) {
        let inboxes = read(&cluster.api(1), &format!("/v1/gates/{}/inboxes", self.name)).await;
        let is_over = inboxes["inboxes"].as_array().unwrap().iter().all(|inbox| inbox["waiting"] == 0);
        // The app calls its callback under its own lock, so read the app before locking `site`.
        let all = self.app.new_deliveries(&mut BTreeMap::new());
        let (site, mut wrong) = (self.site.lock().unwrap(), Vec::new());
        let mut accepted = BTreeMap::<_, BTreeSet<String>>::new();
        for got in all {
            let (subscriber, id) = (subscriber_of(&got), id_of(&got));
            let (line, path) = (site.line(subscriber), got.path.split('?').next().unwrap().replace("%65", "e"));
            if path != format!("/hooks/{}", HANDLERS[subscriber]) {
                wrong.push(format!("{id} for {subscriber} went to {path}"));
            } else if !(0..=line.steps).any(|generation| site.is_signed_with(&line.secret(generation), &got)) {
                wrong.push(format!("{id} for {subscriber} had the signature of another subscriber"));
            } else if got.status == 200 {
                // An attempt that was cut off is repeated with the same message id.
                accepted.entry((subscriber, id)).or_default().insert(got.header("onceward-message-id").to_owned());
            }
        }
        for (delivery @ (subscriber, id), inboxes) in &self.inboxes {
            let times = accepted.get(delivery).map_or(0, BTreeSet::len);
            if times > inboxes.len() || (times == 0 && is_over) {
                wrong.push(format!("{id} for {subscriber} was accepted {times} times, from {inboxes:?}"));
            }
        }
        (wrong, is_over)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_webhook_reaches_its_handler_correctly_signed_and_no_replayed_copy_does() {
    let mut cluster = builder().start().await;
    let mut stories = join_all((0..STORIES).map(|seed| DeliveryScenario::begin(&cluster, seed))).await;
    for step in 0..STEPS {
        if step == STEPS / 2 {
            cluster.kill_all();
            cluster.start_all();
            cluster.wait_all_ready().await;
            join_all(stories.iter().map(|story| story.write_gate(&cluster))).await;
        }
        join_all(stories.iter_mut().map(|story| story.step(&cluster))).await;
    }
    stories.iter().for_each(|story| story.site.lock().unwrap().is_down = false);
    for story in &stories {
        let trace = format!("{} of {}: {:#?}", story.name, story.site.lock().unwrap().provider, story.trace);
        until(&format!("no event waits in {trace}"), WAIT_MAX, async || {
            let (wrong, is_over) = story.judge(&cluster).await;
            assert!(wrong.is_empty(), "{wrong:#?} in {trace}");
            is_over
        })
        .await;
    }
    cluster.assert_equal_state().await;
}
