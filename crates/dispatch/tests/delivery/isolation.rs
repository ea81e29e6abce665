//! Tests that misbehaving endpoints don't affect others, and that rate limits hold.

use std::{sync::Arc, time::Duration};

use onceward_core::webhooks::{AppPatch, PatchApp, WebhookAction};
use onceward_dispatch::DispatchConfig;
use tokio::time::{Instant, sleep, sleep_until};

use crate::kit::{
    CapturedRequest, FakeShard, MockResponse, TestReceiver, acme, config, dispatch, dispatch_over, ok, until,
};

/// One slow endpoint must not delay all others.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn healthy_endpoint_is_not_delayed_by_fifty_slow_or_failing_ones() {
    let drip =
        MockResponse::Drip(b"HTTP/1.1 200 OK\r\ncontent-length: 9000\r\n\r\n".to_vec(), Duration::from_millis(50));
    let mut bad = Vec::new();
    for answer in [MockResponse::Hang, drip, MockResponse::Reset, ok(500), ok(302)].iter().cycle().take(50) {
        bad.push(TestReceiver::always(answer.clone()).await);
    }
    let healthy = TestReceiver::always(ok(200)).await;
    let shard = FakeShard::leading();
    for receiver in bad.iter().chain([&healthy]) {
        shard.endpoint(&receiver.url());
    }
    let dispatch =
        dispatch(&shard, DispatchConfig { in_flight_max: 64, timeout: Duration::from_secs(15), ..config() }).await;
    let (began, mut published) = (Instant::now(), Vec::new());
    for number in 0..300_u32 {
        sleep_until(began + Duration::from_millis(10) * number).await;
        published.push(Instant::now());
        shard.publish(&healthy.url(), "{}");
        if number % 50 == 0 {
            for receiver in &bad {
                shard.publish(&receiver.url(), "{}");
            }
        }
    }
    until("the healthy one has all", || healthy.received().len() == 300).await;
    let mut lags: Vec<Duration> = healthy
        .received()
        .iter()
        .map(|one| one.at - published[one.headers["onceward-sequence"].parse::<usize>().unwrap() - 1])
        .collect();
    lags.sort_unstable();
    // The bound allows for a busy machine. A delivery that waited for one of the bad endpoints would take 15 s.
    assert!(lags[297] < Duration::from_millis(250), "p99 {:?}", lags[297]);
    let stats = dispatch.stats();
    assert!(stats.in_flight >= 20, "those that hang did hang: {}", stats.in_flight);
    assert!(stats.in_flight <= 48 + 2, "three quarters of 64, and what the healthy one has: {}", stats.in_flight);
}

/// Payloads of hanging endpoints must not use up the budget that all attempts of a node share.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_payloads_to_hanging_endpoints_do_not_delay_an_app_on_another_shard() {
    let (slow, healthy) = (TestReceiver::always(MockResponse::Hang).await, TestReceiver::always(ok(200)).await);
    let (hostile, normal) = (FakeShard::leading(), FakeShard::leading());
    for _ in 0..99 {
        hostile.endpoint(&slow.url());
    }
    normal.endpoint(&healthy.url());
    let config = DispatchConfig { timeout: Duration::from_secs(60), ..config() };
    let dispatch = dispatch_over(vec![hostile.clone(), normal.clone()], config, Arc::default()).await;
    let large = format!("\"{}\"", "x".repeat(250 << 10));
    for _ in 0..6 {
        hostile.publish(&slow.url(), &large);
    }
    until("each has one in flight, or the budget is used up", || dispatch.stats().in_flight >= 90).await;
    for _ in 0..20 {
        normal.publish(&healthy.url(), &large);
    }
    until("all arrive", || normal.pending() == 0).await;
    assert!(dispatch.stats().in_flight <= 99, "{}", dispatch.stats().in_flight);
}

/// A failing endpoint is limited to a few attempts, like a circuit breaker, and gets full concurrency again once it
/// responds.
#[tokio::test]
async fn hanging_endpoint_gets_few_concurrent_attempts_until_it_responds() {
    let receiver = TestReceiver::start(|number, _| if number < 8 { MockResponse::Hang } else { ok(200) }).await;
    let shard = FakeShard::leading();
    shard.endpoint(&receiver.url());
    let dispatch = dispatch(&shard, config()).await;
    for _ in 0..200 {
        shard.publish(&receiver.url(), "{}");
    }
    let mut most = 0;
    until("eight attempts have hung", || {
        // Read the attempts in flight before the receiver's count, because more start as soon as the ninth gets its
        // response.
        let in_flight = dispatch.stats().in_flight;
        let all_hang = receiver.received().len() <= 8;
        most = most.max(if all_hang { in_flight } else { 0 });
        !all_hang
    })
    .await;
    assert!(most <= 4, "{most}");
    until("all is delivered", || shard.pending() == 0).await;
}

/// Returns the time between the first and the last arrival. Messages that were admitted in different seconds arrive
/// apart, whatever their latency.
fn spread(received: &[CapturedRequest]) -> Duration {
    let times = || received.iter().map(|one| one.at);
    times().max().unwrap() - times().min().unwrap()
}

/// The throttle of an endpoint must be applied, not only accepted.
#[tokio::test]
async fn endpoint_rate_limit_holds_across_a_leader_change() {
    let receiver = TestReceiver::always(ok(200)).await;
    let shard = FakeShard::leading();
    shard.endpoint_with(&receiver.url(), Some(10));
    let first = dispatch(&shard, config()).await;
    for _ in 0..30 {
        shard.publish(&receiver.url(), "{}");
    }
    until("the first came", || receiver.received().len() >= 10).await;
    first.stop().await;
    let _second = dispatch(&shard, config()).await;
    until("all is delivered", || shard.pending() == 0).await;
    let received = receiver.received();
    assert_eq!(received.len(), 30);
    assert!(spread(&received) > Duration::from_millis(1_700), "{:?}", spread(&received));
}

#[tokio::test]
async fn app_rate_limit_is_shared_by_its_endpoints_and_does_not_delay_an_idle_app() {
    let (one, other) = (TestReceiver::always(ok(200)).await, TestReceiver::always(ok(200)).await);
    let shard = FakeShard::leading();
    let patch = AppPatch { rate_limit: Some(Some(10)), ..AppPatch::default() };
    shard.act(WebhookAction::PatchApp(PatchApp { app: acme(), patch }));
    shard.endpoint(&one.url());
    shard.endpoint(&other.url());
    let _dispatch = dispatch(&shard, config()).await;
    sleep(Duration::from_millis(1_100)).await;
    let began = Instant::now();
    for _ in 0..10 {
        shard.publish(&one.url(), "{}");
        shard.publish(&other.url(), "{}");
    }
    until("the first came", || !one.received().is_empty()).await;
    assert!(began.elapsed() < Duration::from_millis(500), "{:?}", began.elapsed());
    until("all is delivered", || shard.pending() == 0).await;
    let received: Vec<CapturedRequest> = one.received().into_iter().chain(other.received()).collect();
    assert_eq!(received.len(), 20);
    assert!(spread(&received) > Duration::from_millis(700), "{:?}", spread(&received));
}
