//! Randomized test that the way routes are written changes neither whether a waiting event arrives nor whose secret
//! signs it.
//!
//! In each random scenario, the app is down while secrets are rotated and the routes are respelled, moved, split and
//! merged.

use futures::future::join_all;
use onceward_tests::rng::SeededRng;

use super::*;

const STORIES: u64 = 60;
/// The number of steps in a scenario. All nodes are killed after the first half.
const STEPS: usize = 20;
/// The handler of each subscriber.
const HANDLERS: [&str; 3] = ["test", "test", "deploy"];

/// The last segment and the subscribers of each route. `None` is a wildcard.
type RouteLayout = &'static [(Option<&'static str>, &'static [usize])];
const LAYOUTS: [RouteLayout; 3] = [
    &[(None, &[0, 1, 2])],
    &[(Some("test"), &[0, 1]), (Some("deploy"), &[2])],
    &[(Some("test"), &[0, 1]), (None, &[2])],
];

#[derive(Debug, Clone, Copy, PartialEq)]
enum Rotation {
    Over,
    /// The routes have the new secret and the one that it succeeds.
    Running,
}

#[derive(Debug)]
struct Routes {
    layout: RouteLayout,
    /// The first segment of the paths. The app's handlers move with it.
    mount: &'static str,
    is_upper_case: bool,
    slash: &'static str,
    wildcard: &'static str,
    generations: [usize; 3],
    rotations: [Rotation; 3],
    /// Whether an unrelated route has the first subscriber's secrets, too.
    is_shared: bool,
}

fn secret(subscriber: usize, generation: usize) -> String {
    format!("whsec_{subscriber}_{generation}")
}

impl Routes {
    fn newest(&self, subscriber: usize) -> String {
        secret(subscriber, self.generations[subscriber])
    }

    fn path(&self, mount: &str, segment: &str) -> String {
        format!("/{}/{segment}{}", if self.is_upper_case { mount.to_uppercase() } else { mount.to_owned() }, self.slash)
    }

    fn route(&self, path: &str, subscribers: &[usize], inbox: Option<String>) -> Value {
        let (mut secrets, mut successors) = (Vec::new(), Vec::new());
        for &subscriber in subscribers {
            let new = self.newest(subscriber);
            if self.rotations[subscriber] == Rotation::Running {
                let old = secret(subscriber, self.generations[subscriber] - 1);
                successors.push(json!({ "secret": old, "successor": new }));
                secrets.push(old);
            }
            secrets.push(new);
        }
        route(path, json!({ "inbox": inbox, "secrets": secrets, "successors": successors }))
    }

    fn to_json(&self, names_inboxes: bool) -> Value {
        let routes = self.layout.iter().rev().enumerate().rev().map(|(at, (segment, subscribers))| {
            let path = self.path(self.mount, segment.unwrap_or(self.wildcard));
            self.route(&path, subscribers, names_inboxes.then(|| format!("inbox-{at}")))
        });
        routes.chain(self.is_shared.then(|| self.route(&self.path("other", self.wildcard), &[0], None))).collect()
    }
}

struct EditScenario {
    name: String,
    draw: SeededRng,
    app: Receiver,
    /// Whether the scenario moves its routes. If not, it splits and merges them. It never does both, because events
    /// follow a move only with their inbox.
    moves: bool,
    names_inboxes: bool,
    paths: &'static str,
    routes: Routes,
    /// The subscriber and the handler of each event. Its index is its id.
    sent: Vec<(usize, &'static str)>,
    trace: Vec<String>,
}

impl EditScenario {
    async fn begin(cluster: &Cluster, seed: u64) -> EditScenario {
        let (mut draw, app) = (SeededRng::new(seed, "edits"), Receiver::start().await);
        app.behave_by_default(Behaviour::Answer(500));
        let routes = Routes {
            layout: draw.pick::<RouteLayout>(&LAYOUTS),
            mount: "hooks",
            is_upper_case: false,
            slash: "",
            wildcard: "{name}",
            generations: [0; 3],
            rotations: [Rotation::Over; 3],
            is_shared: draw.chance(30),
        };
        let (name, moves) = (format!("story-{seed}"), draw.chance(40));
        let (names_inboxes, paths) = (draw.chance(50), if moves && draw.chance(50) { "exact" } else { "any" });
        let mut story =
            EditScenario { name, draw, app, moves, names_inboxes, paths, routes, sent: vec![], trace: vec![] };
        story.write_gate(cluster).await;
        story.send(cluster, 0, HANDLERS[0]).await;
        story
    }

    async fn write_gate(&mut self, cluster: &Cluster) {
        let (routes, host) = (self.routes.to_json(self.names_inboxes), format!("{}.test", self.name));
        self.trace.push(format!("{:?}", self.routes));
        let gate = json!({ "upstream": self.app.url(""), "hosts": [host], "paths": self.paths, "routes": routes });
        put_on_all_nodes(cluster, &self.name, &gate).await;
    }

    async fn send(&mut self, cluster: &Cluster, subscriber: usize, handler: &'static str) {
        let (path, body) = (self.routes.path(self.routes.mount, handler), event(&self.sent.len().to_string()));
        let signature = stripe(&self.routes.newest(subscriber), now_s(), &body);
        let (gate, host) = (self.draw.pick(&cluster.gates()).clone(), format!("{}.test", self.name));
        until("the event is stored", WAIT_MAX, async || {
            let headers = [("stripe-signature", &*signature), ("host", &host)];
            let answer = gate.send("POST", &path, &headers, body.clone()).await;
            answer.ok().filter(|it| it.status < 500).map(|it| it.expect_status(200)).is_some()
        })
        .await;
        self.trace.push(format!("the event {} from {subscriber} to {path}", self.sent.len()));
        self.sent.push((subscriber, handler));
    }

    async fn step(&mut self, cluster: &Cluster) {
        let (draw, routes) = (&mut self.draw, &mut self.routes);
        let rotated = *draw.pick(&[0, 0, 0, 1, 2]);
        match draw.below(10) {
            0..2 => {
                let subscriber = draw.below(3) as usize;
                // A route for all handlers also lets a subscriber send to another subscriber's handler.
                let handler = if routes.layout.len() == 1 { *draw.pick(&HANDLERS) } else { HANDLERS[subscriber] };
                return self.send(cluster, subscriber, handler).await;
            }
            2..6 if routes.rotations[rotated] == Rotation::Over => {
                routes.generations[rotated] += 1;
                routes.rotations[rotated] = Rotation::Running;
                if self.moves {
                    routes.mount = *draw.pick(&["hooks", "v2"]);
                }
            }
            2..6 => routes.rotations[rotated] = Rotation::Over,
            6..9 if self.moves => routes.mount = *draw.pick(&["hooks", "v2", "v3"]),
            6..9 => routes.layout = *draw.pick(&LAYOUTS),
            _ => routes.is_shared ^= true,
        }
        if draw.chance(50) {
            (routes.is_upper_case, routes.slash) = (draw.chance(50), *draw.pick(&["", "/"]));
            routes.wildcard = *draw.pick(&["{name}", "{id}", "*"]);
        }
        self.write_gate(cluster).await;
    }

    /// Checks all attempts so far. Returns whether each subscriber's handler has all its events.
    fn check_attempts(&self, trace: &str) -> bool {
        let (newest, mut arrived) = (self.routes.generations, BTreeSet::new());
        for got in self.app.new_deliveries(&mut Default::default()) {
            let id: usize = id_of(&got).parse().unwrap();
            let ((subscriber, handler), path) = (self.sent[id], got.path.trim_end_matches('/').to_lowercase());
            let has = |subscriber, generation| signed_at(&got, &secret(subscriber, generation)).is_some();
            let signers = Vec::from_iter((0..3).filter(|it| (0..=newest[*it]).any(|generation| has(*it, generation))));
            assert_eq!((path.rsplit('/').next(), signers), (Some(handler), vec![subscriber]), "{id} in {trace}");
            if has(subscriber, newest[subscriber]) && path == format!("/{}/{handler}", self.routes.mount) {
                arrived.insert(id);
            }
        }
        self.sent.iter().enumerate().all(|(id, (it, handler))| HANDLERS[*it] != *handler || arrived.contains(&id))
    }
}

/// Gives each waiting event of a gate an attempt, however long its backoff has become.
async fn wake(api: &ApiClient, gate: &str) {
    for inbox in read(api, &format!("/v1/gates/{gate}/inboxes")).await["inboxes"].as_array().unwrap() {
        if let Some((app, endpoint)) = inbox["app_id"].as_str().zip(inbox["endpoint_id"].as_str()) {
            let _ = api.send("POST", &format!("/api/v1/app/{app}/endpoint/{endpoint}/wake"), &[], Vec::new()).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_event_gets_its_subscribers_new_secret_however_the_routes_are_written() {
    let mut cluster = builder().start().await;
    let mut stories = join_all((0..STORIES).map(|seed| EditScenario::begin(&cluster, seed))).await;
    for step in 0..STEPS {
        if step == STEPS / 2 {
            cluster.kill_all();
            cluster.start_all();
            cluster.wait_all_ready().await;
            join_all(stories.iter_mut().map(|story| story.write_gate(&cluster))).await;
        }
        join_all(stories.iter_mut().map(|story| story.step(&cluster))).await;
    }
    stories.iter_mut().for_each(|story| story.routes.rotations = [Rotation::Over; 3]);
    join_all(stories.iter_mut().map(|story| story.write_gate(&cluster))).await;
    for EditScenario { name, app, routes, .. } in &stories {
        // An attempt may have begun before the last edit.
        let (mount, secrets) = (format!("/{}/", routes.mount), [0, 1, 2].map(|it| routes.newest(it)));
        app.set_status_fn(move |got| {
            let is_signed = secrets.iter().any(|secret| signed_at(got, secret).is_some());
            if is_signed && got.path.to_lowercase().starts_with(&mount) { 200 } else { 400 }
        });
        wake(&cluster.api(1), name).await;
    }
    for story @ EditScenario { name, paths, names_inboxes, trace, .. } in &stories {
        let trace = format!("{name}, paths: {paths}, named inboxes: {names_inboxes}: {trace:#?}");
        until(&format!("all events arrive in {trace}"), WAIT_MAX, async || story.check_attempts(&trace)).await;
    }
    cluster.assert_equal_state().await;
}
