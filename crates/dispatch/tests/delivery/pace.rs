//! Receivers that push back with 429, in simulated time and with the default retry schedule. The control is the same
//! receiver answering 503.

use std::{
    collections::BTreeMap,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use futures::future::BoxFuture;
use onceward_core::{
    command::Command,
    format::{Format, RaiseFormat},
    seams::Entropy,
    webhooks::{
        DeliveryOrder, EndpointId, EndpointPatch, EndpointRef, MessageId, MessageRef, OptionsPatch, Preset, Resend,
        WebhookAction,
    },
};
use onceward_dispatch::{
    AttemptResponse, DispatchConfig, DispatchService, ShardFeed, TokenRequest, WebhookClient, WebhookRequest,
};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::kit::{FakeShard, SystemClock, acme};

const URL: &str = "https://receiver.example/";
const MINUTE: Duration = Duration::from_secs(60);

type StatusRule = Box<dyn FnMut(f64, u64) -> u16 + Send>;

/// A mock receiver. Its rule maps the seconds since the start and the number of the message to a status.
struct MockReceiver {
    rule: Mutex<StatusRule>,
    retry_after_s: Option<u64>,
    latency: Duration,
    began: Instant,
    /// The time, the message's number and the status of each request.
    requests: Mutex<Vec<(f64, u64, u16)>>,
}

impl WebhookClient for MockReceiver {
    fn post<'p>(&'p self, post: &'p WebhookRequest<'_>) -> BoxFuture<'p, AttemptResponse> {
        Box::pin(async move {
            let at_s = self.began.elapsed().as_secs_f64();
            let number = str::from_utf8(&post.body).unwrap().parse().unwrap_or_default();
            let status = self.rule.lock()(at_s, number);
            self.requests.lock().push((at_s, number, status));
            // With equal response times, concurrent attempts would stay in step for ever.
            sleep(self.latency.mul_f64(1.0 + (hash((number, at_s.to_bits())) % 100) as f64 / 500.0)).await;
            let retry_after = self.retry_after_s.filter(|_| status != 200).map(Duration::from_secs);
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

fn hash(pair: (u64, u64)) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(pair)
}

fn refuse_if(mut is_refused: impl FnMut(f64, u64) -> bool + Send + 'static) -> StatusRule {
    Box::new(move |at_s, number| if is_refused(at_s, number) { 429 } else { 200 })
}

fn refuse_at_random(percent: u64, seed: u64) -> StatusRule {
    let mut requests = 0;
    refuse_if(move |_, _| {
        requests += 1;
        hash((seed, requests)) % 100 < percent
    })
}

/// Limits a tenant who has this share of the messages to one a second.
fn limit_a_tenant(percent: u64, seed: u64) -> StatusRule {
    let mut limit = token_bucket(1.0, 1.0);
    Box::new(move |at_s, number| if hash((seed, number)) % 100 < percent { limit(at_s, number) } else { 200 })
}

fn seeds() -> Range<u64> {
    0..if std::env::var_os("ONCEWARD_LONG").is_some() { 12 } else { 1 }
}

struct SeededEntropy(u64, AtomicU64);

impl Entropy for SeededEntropy {
    fn nonce(&self) -> u128 {
        let half = || u128::from(hash((!self.0, self.1.fetch_add(1, Relaxed))));
        half() << 64 | half()
    }
}

struct Setup {
    mock: Arc<MockReceiver>,
    shards: Vec<Arc<FakeShard>>,
    nodes: Vec<DispatchService>,
    endpoint: EndpointId,
    /// When each message was published, by its number.
    published_s: Vec<f64>,
}

/// The receiver's `Retry-After` in seconds, and its response time in milliseconds.
type Manner = (Option<u64>, u64);

impl Setup {
    async fn new(rule: StatusRule, manner: Manner, seed: u64) -> Setup {
        Setup::on_nodes(&[1], rule, manner, seed).await
    }

    /// Starts one node per element of `shards_of_nodes`, leading that many shards. All shards have the same endpoint,
    /// as with an operational endpoint.
    async fn on_nodes(shards_of_nodes: &[usize], rule: StatusRule, manner: Manner, seed: u64) -> Setup {
        let (rule, latency, began) = (Mutex::new(rule), Duration::from_millis(manner.1), Instant::now());
        let mock = Arc::new(MockReceiver { rule, retry_after_s: manner.0, latency, began, requests: Mutex::default() });
        let shards = Vec::from_iter((0..shards_of_nodes.iter().sum()).map(|_| FakeShard::leading()));
        shards.iter().for_each(|shard| drop(shard.apply(Command::RaiseFormat(RaiseFormat { to: Format::NEWEST }))));
        let endpoints = Vec::from_iter(shards.iter().map(|shard| shard.endpoint(URL)));
        assert!(endpoints.iter().all(|id| *id == endpoints[0]));
        let (mut nodes, mut feeds) = (Vec::new(), shards.iter().map(|shard| shard.clone() as Arc<dyn ShardFeed>));
        let entropy = Arc::new(SeededEntropy(seed, AtomicU64::new(0)));
        for count in shards_of_nodes {
            let (config, feeds) = (DispatchConfig::default(), feeds.by_ref().take(*count).collect());
            let node =
                DispatchService::start_with_client(config, feeds, mock.clone(), Arc::new(SystemClock), entropy.clone());
            nodes.push(node.await.unwrap());
        }
        Setup { mock, shards, nodes, endpoint: endpoints[0], published_s: Vec::new() }
    }

    fn publish(&mut self, count: usize) -> Vec<MessageId> {
        let publish = |_| {
            let number = self.published_s.len();
            self.published_s.push(self.mock.began.elapsed().as_secs_f64());
            self.shards[number % self.shards.len()].publish(URL, &number.to_string())
        };
        (0..count).map(publish).collect()
    }

    async fn publish_evenly(&mut self, per_second: f64, count: usize) {
        for _ in 0..count {
            self.publish(1);
            sleep(Duration::from_secs_f64(1.0 / per_second)).await;
        }
    }

    fn times_of(&self, status: u16) -> Vec<f64> {
        self.mock.requests.lock().iter().filter(|it| it.2 == status).map(|it| it.0).collect()
    }

    fn accepted(&self) -> usize {
        self.times_of(200).len()
    }

    /// Returns the longest time that a message has waited for its first attempt, in seconds.
    fn longest_wait(&self) -> f64 {
        let first: BTreeMap<u64, f64> = self.mock.requests.lock().iter().rev().map(|it| (it.1, it.0)).collect();
        let now_s = self.mock.began.elapsed().as_secs_f64();
        let waits = (0..).zip(&self.published_s).map(|(number, at_s)| first.get(&number).unwrap_or(&now_s) - at_s);
        waits.fold(0.0, f64::max)
    }

    fn patch(&self, patch: EndpointPatch) {
        self.shards[0].patch(self.endpoint, patch);
    }

    fn set_preset(&self, preset: Preset) {
        let options = OptionsPatch { preset: Some(Some(preset)), ..OptionsPatch::default() };
        self.patch(EndpointPatch { options, ..EndpointPatch::default() });
    }

    fn set_schedule(&self, delays_s: &[u32]) {
        self.patch(EndpointPatch { retry_schedule_s: Some(Some(delays_s.into())), ..EndpointPatch::default() });
    }

    fn resend(&self, message: MessageId) {
        let (message, endpoint) = (MessageRef::Id(message), EndpointRef::Id(self.endpoint));
        self.shards[0].act(WebhookAction::Resend(Resend { app: acme(), message, endpoint }));
    }
}

/// Publishes ten messages a second for eight minutes, to the receiver and to its control.
async fn assert_keeps_up_with_control(rule: fn(u64) -> StatusRule) {
    for seed in seeds() {
        let accepted_with = async |refusal: u16| {
            let mut rule = rule(seed);
            let rule = Box::new(move |at_s, number| if rule(at_s, number) == 200 { 200 } else { refusal });
            let mut setup = Setup::new(rule, ([None, Some(1), Some(30)][seed as usize % 3], 20), seed).await;
            setup.publish_evenly(10.0, 4_800).await;
            setup.nodes[0].stop().await;
            (setup.accepted(), setup.longest_wait())
        };
        let ((control, _), (accepted, wait_s)) = (accepted_with(503).await, accepted_with(429).await);
        println!("seed {seed}: {accepted} accepted, {control} in the control, longest wait {wait_s:.2} s");
        assert!(accepted * 100 >= control * 98 && wait_s < 1.0, "seed {seed}: {accepted} of {control}, {wait_s} s");
    }
}

#[tokio::test(start_paused = true)]
async fn receiver_that_refuses_at_random_accepts_as_much_as_its_control() {
    assert_keeps_up_with_control(|seed| refuse_at_random(10, seed)).await;
    assert_keeps_up_with_control(|seed| refuse_at_random(25, seed)).await;
    assert_keeps_up_with_control(|seed| refuse_at_random(80, seed)).await;
}

#[tokio::test(start_paused = true)]
async fn receiver_that_limits_one_tenant_accepts_as_much_as_its_control() {
    assert_keeps_up_with_control(|seed| limit_a_tenant(30, seed)).await;
    assert_keeps_up_with_control(|seed| limit_a_tenant(90, seed)).await;
}

#[tokio::test(start_paused = true)]
async fn receiver_that_refuses_a_run_for_good_accepts_as_much_as_its_control() {
    assert_keeps_up_with_control(|_| refuse_if(|_, number| (50..150).contains(&number))).await;
    assert_keeps_up_with_control(|_| refuse_if(|_, number| (50..2_050).contains(&number))).await;
}

#[tokio::test(start_paused = true)]
async fn receiver_limited_to_1_per_second_gets_190_of_200_in_five_minutes_and_800_requests() {
    let manners = [None, Some(1), Some(2), Some(5)].into_iter().flat_map(|it| [(it, 2), (it, 300)]);
    for (manner, seed) in manners.flat_map(|it| seeds().map(move |seed| (it, seed))) {
        for shards in [&[1][..], &[8], &[3, 3, 2]] {
            let mut setup = Setup::on_nodes(shards, token_bucket(1.0, 5.0), manner, seed).await;
            setup.publish(200);
            sleep(5 * MINUTE).await;
            let (accepted, requests) = (setup.accepted(), setup.mock.requests.lock().len());
            println!("{shards:?}, {manner:?}, seed {seed}: {accepted} accepted in {requests} requests");
            // Each node that sends to an operational endpoint has its own pace.
            assert!(
                accepted >= 190 && requests <= 800 * shards.len(),
                "{shards:?}, {manner:?}: {accepted}, {requests}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn receiver_limited_to_100_per_second_gets_at_least_50_per_second() {
    let rules: [fn() -> StatusRule; 3] =
        [|| token_bucket(100.0, 100.0), || token_bucket(100.0, 5.0), || fixed_window(100, 1.0)];
    for (kind, rule) in rules.into_iter().enumerate() {
        for manner in [(None, 2), (Some(1), 100)] {
            let mut setup = Setup::new(rule(), manner, 0).await;
            setup.publish(5_000);
            sleep(MINUTE).await;
            println!("receiver {kind}, {manner:?}: {}", setup.accepted());
            assert!(setup.accepted() >= 50 * 60, "receiver {kind}, {manner:?}: {}", setup.accepted());
            setup.nodes[0].stop().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn fifo_receiver_that_takes_twice_its_traffic_catches_up_in_two_minutes() {
    let receivers: [(fn() -> StatusRule, _); 6] = [
        (|| token_bucket(20.0, 20.0), None),
        (|| token_bucket(20.0, 20.0), Some(1)),
        (|| token_bucket(20.0, 5.0), None),
        (|| token_bucket(20.0, 1.0), None),
        (|| fixed_window(20, 1.0), None),
        (|| fixed_window(20, 1.0), Some(1)),
    ];
    for (kind, (rule, retry_after_s)) in receivers.into_iter().enumerate() {
        for seed in seeds() {
            let mut setup = Setup::new(rule(), (retry_after_s, 1 + seed % 3 * 5), seed).await;
            setup.patch(EndpointPatch { ordering: Some(DeliveryOrder::Fifo), ..EndpointPatch::default() });
            setup.publish(300);
            setup.publish_evenly(10.0, 1_200).await;
            let accepted = Vec::from_iter(setup.mock.requests.lock().iter().filter(|it| it.2 == 200).map(|it| it.1));
            assert!(accepted.len() >= 1_495, "receiver {kind}, seed {seed}: {}", accepted.len());
            assert!(accepted.iter().copied().eq(0..accepted.len() as u64));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn receiver_that_counts_refused_requests_accepts_as_much_as_its_control() {
    fn sliding_window(count: usize, length_s: f64, block_s: f64) -> StatusRule {
        let (mut requests, mut blocked_until_s) = (Vec::<f64>::new(), 0.0);
        refuse_if(move |at_s, _| {
            requests.retain(|then_s| at_s - then_s < length_s);
            requests.push(at_s);
            let is_refused = requests.len() > count || at_s < blocked_until_s;
            blocked_until_s = if is_refused { at_s + block_s } else { blocked_until_s };
            is_refused
        })
    }
    let receivers = [(10, 60.0, 0.0, None), (10, 60.0, 0.0, Some(60)), (5, 1.0, 4.0, Some(4)), (5, 1.0, 4.0, None)];
    for ((count, length_s, block_s, retry_after_s), seed) in
        receivers.into_iter().flat_map(|it| seeds().map(move |seed| (it, seed)))
    {
        let accepted_with = async |refusal: u16| {
            let mut rule = sliding_window(count, length_s, block_s);
            let rule = Box::new(move |at_s, number| if rule(at_s, number) == 200 { 200 } else { refusal });
            let mut setup = Setup::new(rule, (retry_after_s, 20), seed).await;
            setup.publish(4 * count);
            sleep(7 * MINUTE).await;
            setup.accepted()
        };
        let (control, accepted) = (accepted_with(503).await, accepted_with(429).await);
        assert!(accepted >= control, "{count}, {retry_after_s:?}, seed {seed}: {accepted} of {control}");
    }
}

#[tokio::test(start_paused = true)]
async fn receiver_with_a_limit_per_minute_has_it_used_in_each_minute() {
    for retry_after_s in [None, Some(20)] {
        let mut setup = Setup::new(fixed_window(60, 60.0), (retry_after_s, 20), 0).await;
        setup.publish(240);
        sleep(4 * MINUTE).await;
        assert_eq!(setup.accepted(), 240, "{retry_after_s:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn lockout_that_each_request_renews_ends_by_the_third_scheduled_retry() {
    let mut locked_until_s = 1.0;
    let rule = refuse_if(move |at_s, _| {
        let is_locked = at_s < locked_until_s;
        locked_until_s = if is_locked { at_s + 600.0 } else { 0.0 };
        is_locked
    });
    let mut setup = Setup::new(rule, (None, 20), 0).await;
    setup.publish(40);
    sleep(45 * MINUTE).await;
    assert_eq!(setup.accepted(), 40);
}

#[tokio::test(start_paused = true)]
async fn early_retry_that_fails_otherwise_leaves_the_schedule_alone() {
    let mut statuses = [429, 503, 200].into_iter();
    let mut setup = Setup::new(Box::new(move |_, _| statuses.next().unwrap()), (None, 20), 0).await;
    setup.set_schedule(&[10]);
    setup.publish(1);
    sleep(MINUTE).await;
    assert!(setup.times_of(503)[0] < 1.0 && (8.0..13.0).contains(&setup.times_of(200)[0]));
}

#[tokio::test(start_paused = true)]
async fn no_message_comes_again_before_its_retry_after() {
    for retry_after_s in [1, 4, 7, 400] {
        let mut setup = Setup::new(refuse_if(|_, _| true), (Some(retry_after_s), 20), 0).await;
        setup.publish(1);
        sleep(120 * MINUTE).await;
        let times = setup.times_of(429);
        assert!((10..30).contains(&times.len()), "{retry_after_s} s: {times:?}");
        assert!(times.windows(2).all(|two| two[1] - two[0] >= retry_after_s as f64), "{retry_after_s} s: {times:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn short_schedule_loses_nothing_to_a_receivers_limit_even_if_the_leader_changes() {
    for schedule in [&[][..], &[1, 1]] {
        let mut setup = Setup::new(token_bucket(1.0, 5.0), (Some(1), 20), 0).await;
        setup.set_schedule(schedule);
        setup.publish(200);
        sleep(MINUTE).await;
        setup.shards[0].term.send_replace(Some(2));
        sleep(9 * MINUTE).await;
        assert_eq!((setup.accepted(), setup.shards[0].pending()), (200, 0), "{schedule:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn new_leader_goes_on_with_early_retries_and_keeps_their_waits() {
    for (ordering, retry_after_s) in
        [(DeliveryOrder::BestEffort, 1), (DeliveryOrder::Fifo, 1), (DeliveryOrder::Fifo, 4)]
    {
        let mut setup = Setup::new(token_bucket(1.0, 1.0), (Some(retry_after_s), 20), 0).await;
        setup.set_schedule(&[3_600]);
        setup.patch(EndpointPatch { ordering: Some(ordering), ..EndpointPatch::default() });
        setup.publish(60);
        for term in 2..40 {
            sleep(Duration::from_millis(7_300)).await;
            setup.shards[0].term.send_replace(Some(term));
        }
        assert_eq!(setup.shards[0].pending(), 0, "{ordering:?}, {retry_after_s} s");
    }
    let mut setup = Setup::new(refuse_if(|at_s, _| at_s < 10.0), (Some(100), 20), 0).await;
    setup.set_schedule(&[3_600]);
    setup.publish(100);
    sleep(MINUTE).await;
    setup.shards[0].term.send_replace(Some(2));
    sleep(2 * MINUTE).await;
    assert!(setup.accepted() == 100 && (100.0..103.0).contains(&setup.times_of(200)[0]), "{:?}", setup.times_of(200));
}

#[tokio::test(start_paused = true)]
async fn redeliveries_are_not_lost_to_a_receivers_limit() {
    let mut limit = token_bucket(1.0, 5.0);
    let rule = Box::new(move |at_s, number| if at_s < 7_000.0 { 500 } else { limit(at_s, number) });
    let mut setup = Setup::new(rule, (None, 20), 0).await;
    setup.set_schedule(&[]);
    let exhausted = setup.publish(200);
    sleep(120 * MINUTE).await;
    exhausted.into_iter().for_each(|message| setup.resend(message));
    sleep(5 * MINUTE).await;
    assert_eq!((setup.accepted(), setup.shards[0].pending()), (200, 0));
}

#[tokio::test(start_paused = true)]
async fn message_that_always_gets_429_is_exhausted_after_an_hour_with_each_attempt_recorded() {
    let mut setup = Setup::new(refuse_if(|_, _| true), (None, 20), 0).await;
    setup.set_schedule(&[1]);
    let message = setup.publish(1)[0];
    for _ in ["published", "resent"] {
        sleep(59 * MINUTE).await;
        assert_eq!(setup.shards[0].pending(), 1);
        sleep(8 * MINUTE).await;
        assert_eq!(setup.shards[0].pending(), 0);
        assert_eq!(setup.shards[0].attempts(message).len(), setup.times_of(429).len());
        setup.resend(message);
    }
    assert!(setup.times_of(429).len() < 60, "{:?}", setup.times_of(429));
}

#[tokio::test(start_paused = true)]
async fn resend_waits_for_the_running_attempt_and_both_are_recorded() {
    let mut statuses = [200, 409].into_iter();
    let mut setup = Setup::new(Box::new(move |_, _| statuses.next().unwrap()), (None, 10_000), 0).await;
    let message = setup.publish(1)[0];
    sleep(Duration::from_secs(1)).await;
    setup.resend(message);
    sleep(10 * MINUTE).await;
    assert!(setup.times_of(409)[0] >= 10.0);
    let recorded = Vec::from_iter(setup.shards[0].attempts(message).iter().map(|it| it.response.status_code));
    assert_eq!((recorded, setup.shards[0].pending()), (vec![200, 409], 0));
}

#[tokio::test(start_paused = true)]
async fn endpoint_is_listed_as_slowed_only_while_its_receiver_refuses() {
    let mut setup = Setup::new(refuse_if(|at_s, _| at_s < 100.0), (None, 20), 0).await;
    setup.publish(20);
    sleep(MINUTE).await;
    assert_eq!(setup.nodes[0].slowed_endpoints().len(), 1);
    sleep(3 * MINUTE).await;
    assert!(setup.accepted() == 20 && setup.nodes[0].slowed_endpoints().is_empty());
}

#[tokio::test(start_paused = true)]
async fn chat_gets_its_services_rate_unless_the_endpoint_has_its_own() {
    let rates = [(Preset::Slack, None, 1), (Preset::Discord, None, 2), (Preset::Teams, None, 4)];
    for (preset, own, per_second) in rates.into_iter().chain([(Preset::Slack, Some(9), 9)]) {
        let mut setup = Setup::new(refuse_if(|_, _| false), (None, 20), 0).await;
        setup.set_preset(preset);
        setup.patch(EndpointPatch { rate_limit: Some(own), ..EndpointPatch::default() });
        setup.publish(1_000);
        sleep(MINUTE).await;
        assert!((45 * per_second..=60 * per_second).contains(&setup.accepted()), "{preset:?}: {}", setup.accepted());
    }
}

#[tokio::test(start_paused = true)]
async fn only_discord_is_retried_within_a_minute_and_disabled_by_404() {
    for preset in Preset::ALL.map(Some).into_iter().chain([None]) {
        let is_discord = preset == Some(Preset::Discord);
        for (status, requests) in [(429, 1 + usize::from(is_discord)), (404, 1)] {
            let mut setup = Setup::new(Box::new(move |_, _| status), (Some(2_000), 20), 0).await;
            preset.into_iter().for_each(|preset| setup.set_preset(preset));
            setup.publish(1);
            sleep(2 * MINUTE).await;
            assert_eq!(setup.times_of(status).len(), requests, "{preset:?}");
            assert_eq!(setup.shards[0].is_disabled(setup.endpoint), is_discord && status == 404);
        }
    }
}
