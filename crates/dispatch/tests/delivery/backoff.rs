//! Receivers that push back with 429, in simulated time and with the default retry schedule.

use std::{
    collections::BTreeMap,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    sync::Arc,
    time::Duration,
};

use futures::future::BoxFuture;
use onceward_core::{
    command::Command,
    format::{Format, RaiseFormat},
    webhooks::{EndpointId, EndpointPatch, OptionsPatch, Preset},
};
use onceward_dispatch::{
    AttemptResponse, DispatchConfig, DispatchService, ShardFeed, TokenRequest, WebhookClient, WebhookRequest,
};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::kit::{CountingEntropy, FakeShard, SystemClock};

const URL: &str = "https://receiver.example/";
const MINUTE: Duration = Duration::from_secs(60);

type StatusRule = Box<dyn FnMut(f64, &[u8]) -> u16 + Send>;

/// A mock receiver. Its rule maps the seconds since the start and the request body to a status.
struct MockReceiver {
    rule: Mutex<StatusRule>,
    retry_after_s: Option<u64>,
    latency: Duration,
    began: Instant,
    /// The time, the body and the status of each request.
    requests: Mutex<Vec<(f64, String, u16)>>,
}

impl WebhookClient for MockReceiver {
    fn post<'p>(&'p self, post: &'p WebhookRequest<'_>) -> BoxFuture<'p, AttemptResponse> {
        Box::pin(async move {
            let at_s = self.began.elapsed().as_secs_f64();
            let status = self.rule.lock()(at_s, &post.body);
            self.requests.lock().push((at_s, String::from_utf8_lossy(&post.body).into_owned(), status));
            sleep(self.latency).await;
            let retry_after = self.retry_after_s.filter(|_| status == 429).map(Duration::from_secs);
            AttemptResponse { status, retry_after, ..AttemptResponse::default() }
        })
    }

    fn request_token<'r>(&'r self, _: &'r TokenRequest<'_>) -> BoxFuture<'r, AttemptResponse> {
        unreachable!("no endpoint has OAuth")
    }
}

fn token_bucket(per_second: f64, burst: f64) -> StatusRule {
    let (mut tokens, mut last_s) = (burst, 0.0);
    Box::new(move |at_s, _| {
        (tokens, last_s) = (burst.min(tokens + (at_s - last_s) * per_second), at_s);
        let is_taken = tokens >= 1.0;
        tokens -= f64::from(u8::from(is_taken));
        if is_taken { 200 } else { 429 }
    })
}

fn fixed_window(count: u32, length_s: f64) -> StatusRule {
    let mut counts = BTreeMap::<u64, u32>::new();
    Box::new(move |at_s, _| {
        let taken = counts.entry((at_s / length_s) as u64).or_default();
        *taken += 1;
        if *taken <= count { 200 } else { 429 }
    })
}

fn refuse_null(_: f64, body: &[u8]) -> u16 {
    if body == b"null" { 429 } else { 200 }
}

/// Returns a number below 100 that looks random.
fn percentile_of(number: usize) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(number) % 100
}

fn longest(waits: &[f64]) -> f64 {
    waits.iter().copied().fold(0.0, f64::max)
}

struct Setup {
    mock: Arc<MockReceiver>,
    shards: Vec<Arc<FakeShard>>,
    nodes: Vec<DispatchService>,
    endpoint: EndpointId,
}

impl Setup {
    /// Starts one node per element of `shards_of_nodes`, leading that many shards. All shards have the same endpoint,
    /// as with an operational endpoint.
    async fn new(shards_of_nodes: &[usize], rule: StatusRule, retry_after_s: Option<u64>, latency_ms: u64) -> Setup {
        let (rule, latency, began) = (Mutex::new(rule), Duration::from_millis(latency_ms), Instant::now());
        let mock = Arc::new(MockReceiver { rule, retry_after_s, latency, began, requests: Mutex::default() });
        let shards = Vec::from_iter((0..shards_of_nodes.iter().sum()).map(|_| FakeShard::leading()));
        let endpoints = Vec::from_iter(shards.iter().map(|shard| shard.endpoint(URL)));
        assert!(endpoints.iter().all(|id| *id == endpoints[0]));
        let (mut nodes, mut feeds) = (Vec::new(), shards.iter().map(|shard| shard.clone() as Arc<dyn ShardFeed>));
        for count in shards_of_nodes {
            let (feeds, entropy) = (feeds.by_ref().take(*count).collect(), Arc::<CountingEntropy>::default());
            let node = DispatchService::start_with_client(
                DispatchConfig::default(),
                feeds,
                mock.clone(),
                Arc::new(SystemClock),
                entropy,
            );
            nodes.push(node.await.unwrap());
        }
        Setup { mock, shards, nodes, endpoint: endpoints[0] }
    }

    fn publish(&self, count: usize) {
        for shard in self.shards.iter().cycle().take(count) {
            shard.publish(URL, "{}");
        }
    }

    /// Publishes `count` messages at an even rate. Returns the delay in seconds until each was accepted, except for
    /// those with the body `null`.
    async fn waits(&self, per_second: f64, count: usize, is_null: impl Fn(usize) -> bool) -> Vec<f64> {
        for number in 1..=count {
            sleep(Duration::from_secs_f64(1.0 / per_second)).await;
            let now_s = self.mock.began.elapsed().as_secs_f64().to_string();
            self.shards[0].publish(URL, if is_null(number) { "null" } else { &now_s });
        }
        sleep(2 * MINUTE).await;
        let requests = self.mock.requests.lock();
        let accepted = requests.iter().filter(|(_, _, status)| *status == 200);
        accepted.filter_map(|(at_s, body, _)| Some(at_s - body.parse::<f64>().ok()?)).collect()
    }

    fn times_of(&self, status: u16) -> Vec<f64> {
        self.mock.requests.lock().iter().filter(|it| it.2 == status).map(|it| it.0).collect()
    }

    fn set_preset(&self, preset: Preset) {
        self.shards[0].apply(Command::RaiseFormat(RaiseFormat { to: Format::NEWEST }));
        let options = OptionsPatch { preset: Some(Some(preset)), ..OptionsPatch::default() };
        self.shards[0].patch(self.endpoint, EndpointPatch { options, ..EndpointPatch::default() });
    }
}

#[tokio::test(start_paused = true)]
async fn receiver_limited_to_1_per_second_gets_190_of_200_in_five_minutes_from_1_or_3_nodes() {
    for shards in [&[1][..], &[8], &[3, 3, 2]] {
        for (retry_after_s, latency_ms) in
            [None, Some(1), Some(2), Some(5)].into_iter().flat_map(|it| [(it, 2), (it, 300)])
        {
            let setup = Setup::new(shards, token_bucket(1.0, 5.0), retry_after_s, latency_ms).await;
            setup.publish(200);
            sleep(5 * MINUTE).await;
            let (taken, refused) = (setup.times_of(200).len(), setup.times_of(429).len());
            assert!(taken >= 190, "{shards:?}, {retry_after_s:?}, {latency_ms} ms: {taken} taken, {refused} refused");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn receiver_limited_to_100_per_second_gets_at_least_50_per_second() {
    let rules: [fn() -> StatusRule; 3] =
        [|| token_bucket(100.0, 100.0), || token_bucket(100.0, 5.0), || fixed_window(100, 1.0)];
    for (kind, rule) in rules.into_iter().enumerate() {
        for (retry_after_s, latency_ms) in [(None, 2), (Some(1), 100)] {
            let setup = Setup::new(&[1], rule(), retry_after_s, latency_ms).await;
            setup.publish(5_000);
            sleep(MINUTE).await;
            let taken = setup.times_of(200).len();
            assert!(taken >= 50 * 60, "receiver {kind}, {retry_after_s:?}: {taken}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn message_that_always_gets_429_delays_others_once_for_at_most_a_minute() {
    for retry_after_s in [None, Some(20), Some(60), Some(3_600)] {
        let setup = Setup::new(&[1], Box::new(refuse_null), retry_after_s, 20).await;
        setup.shards[0].publish(URL, "null");
        let waits = setup.waits(1.0, 800, |_| false).await;
        let (longest, later) = (longest(&waits), longest(&waits[61..]));
        assert!(waits.len() == 800 && longest <= 60.0 && later < 1.0, "{retry_after_s:?}: {longest} s, {later} s");
    }
}

#[tokio::test(start_paused = true)]
async fn a_burst_behind_a_message_that_always_gets_429_arrives_within_a_minute() {
    for (delay_s, retry_after_s) in [(0, None), (1, None), (7, None), (20, None), (1, Some(60))] {
        let setup = Setup::new(&[1], Box::new(refuse_null), retry_after_s, 20).await;
        setup.shards[0].publish(URL, "null");
        sleep(Duration::from_secs(delay_s)).await;
        setup.publish(1_000);
        sleep(MINUTE).await;
        assert_eq!(setup.times_of(200).len(), 1_000, "{delay_s} s later");
    }
}

#[tokio::test(start_paused = true)]
async fn receiver_that_always_rejects_some_messages_gets_the_rest_after_one_pause() {
    type IsRefused = fn(usize) -> bool;
    let patterns: [(&str, IsRefused); 5] = [
        ("every 5th", |number| number % 5 == 0),
        ("every 20th", |number| number % 20 == 0),
        ("every 90th", |number| number % 90 == 0),
        ("a random tenth", |number| percentile_of(number) < 10),
        ("a random 30 %", |number| percentile_of(number) < 30),
    ];
    for ((name, is_null), pause_s) in patterns.into_iter().flat_map(|it| [(it, 1), (it, 60)]) {
        let setup = Setup::new(&[1], Box::new(refuse_null), Some(pause_s), 20).await;
        let waits = setup.waits(2.0, 1_400, is_null).await;
        assert_eq!(waits.len(), (1..=1_400).filter(|number| !is_null(*number)).count(), "{name}");
        assert!(longest(&waits) <= pause_s as f64, "{name}, {pause_s} s: {}", longest(&waits));
    }
}

#[tokio::test(start_paused = true)]
async fn rate_recovers_after_an_overload_even_if_some_messages_still_get_429() {
    let rule = Box::new(|at_s, body: &[u8]| if at_s < 20.0 { 429 } else { refuse_null(at_s, body) });
    let setup = Setup::new(&[1], rule, None, 20).await;
    let waits = setup.waits(2.0, 1_800, |number| number % 10 == 0).await;
    assert!(waits.len() == 1_620 && longest(&waits[1_000..]) <= 5.0, "{}, {}", waits.len(), longest(&waits[1_000..]));
}

#[tokio::test(start_paused = true)]
async fn steady_traffic_above_a_receivers_limit_is_slowed_too() {
    for per_second in [1.2, 1.5, 2.1, 3.3] {
        let setup = Setup::new(&[1], token_bucket(1.0, 5.0), Some(1), 20).await;
        setup.waits(per_second, 400, |_| false).await;
        let (taken, refused) = (setup.times_of(200).len(), setup.times_of(429).len());
        assert!(refused * 5 < taken, "{per_second} a second: {taken} taken, {refused} refused");
    }
}

#[tokio::test(start_paused = true)]
async fn changing_the_endpoint_url_ends_its_429_pause() {
    let setup = Setup::new(&[1], Box::new(refuse_null), Some(60), 20).await;
    setup.shards[0].publish(URL, "null");
    sleep(Duration::from_secs(1)).await;
    setup.publish(1);
    sleep(Duration::from_secs(5)).await;
    assert!(setup.times_of(200).is_empty());
    setup.shards[0].patch(setup.endpoint, EndpointPatch { url: Some(format!("{URL}new")), ..EndpointPatch::default() });
    sleep(Duration::from_secs(2)).await;
    assert!(setup.times_of(200).len() == 1 && setup.nodes[0].slowed_endpoints().is_empty());
}

#[tokio::test(start_paused = true)]
async fn nothing_is_sent_during_a_pause_and_the_limit_ends_after_the_last_429() {
    let setup = Setup::new(&[2], Box::new(|at_s, _| if at_s < 200.0 { 429 } else { 200 }), Some(60), 20).await;
    setup.publish(6);
    sleep(MINUTE / 2).await;
    assert_eq!(setup.nodes[0].slowed_endpoints()[0].paused_ms / 1_000, 30);
    setup.publish(1_000);
    sleep(12 * MINUTE).await;
    let later = Vec::from_iter(setup.times_of(429).into_iter().filter(|at_s| *at_s > 1.0).map(|at_s| at_s as u64));
    assert_eq!(later, [60, 120, 180]);
    assert!(setup.times_of(200).len() >= 1_000 && setup.nodes[0].slowed_endpoints().is_empty());
}

#[tokio::test(start_paused = true)]
async fn chat_endpoint_is_retried_within_a_minute_and_only_discord_is_disabled_by_404() {
    for (preset, requests) in [(None, 1), (Some(Preset::Discord), 2)] {
        let setup = Setup::new(&[1], Box::new(|_, _| 429), Some(2_000), 20).await;
        preset.into_iter().for_each(|preset| setup.set_preset(preset));
        setup.publish(1);
        sleep(2 * MINUTE).await;
        assert_eq!(setup.times_of(429).len(), requests);
    }
    for preset in Preset::ALL {
        let setup = Setup::new(&[1], Box::new(|_, _| 404), None, 20).await;
        setup.set_preset(preset);
        setup.publish(1);
        sleep(MINUTE).await;
        assert_eq!(setup.shards[0].is_disabled(setup.endpoint), preset == Preset::Discord);
    }
}
