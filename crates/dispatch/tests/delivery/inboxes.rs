//! Tests of inbox events during outages of their upstream, with the real retry schedule in simulated time.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicU16, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::future::BoxFuture;
use hyper::Response;
use onceward_core::{
    command::Command,
    format::{Format, RaiseFormat},
    webhooks::{QualifiedInboxName, list_inboxes, recent_failed_responses},
};
use onceward_core_kit::webhooks::receiving;
use onceward_dispatch::{
    DispatchConfig, DispatchService, ForwardError, InboxEvent, InboxForwarder, InboxLimits, ShardFeed,
};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::kit::{FakeShard, dispatch};

const RATE: u32 = 500;

/// A mock upstream that responds with `status`, except to events whose bodies begin with `poison`, `crash` or `hang`.
/// With the status 0, it is unreachable.
#[derive(Debug, Default)]
struct MockUpstream {
    status: AtomicU16,
    calls: Mutex<Vec<(Instant, Bytes, u16)>>,
}

fn lost(why: String) -> ForwardError {
    ForwardError { why, was_sent: true }
}

impl InboxForwarder for MockUpstream {
    fn limits(&self, _: &QualifiedInboxName) -> Option<InboxLimits> {
        Some(InboxLimits { rate: Some(RATE), concurrency: 32, gate_revision: 1 })
    }

    fn forward<'a>(
        &'a self,
        _: &'a QualifiedInboxName,
        event: InboxEvent,
    ) -> BoxFuture<'a, Result<Response<Bytes>, ForwardError>> {
        Box::pin(async move {
            let body = event.request.body;
            if body.starts_with(b"hang") {
                sleep(Duration::from_secs(60)).await;
                return Err(lost("no answer".to_owned()));
            }
            let status = if body.starts_with(b"poison") { 500 } else { self.status.load(Relaxed) };
            if status == 0 {
                return Err(ForwardError::unsent("connection refused"));
            }
            self.calls.lock().push((Instant::now(), body.clone(), if body.starts_with(b"crash") { 0 } else { status }));
            if body.starts_with(b"crash") {
                // The wall clock doesn't advance in simulated time, so only this text distinguishes a new probe from a
                // retried report.
                return Err(lost(format!("crash {}", self.calls.lock().len())));
            }
            Ok(Response::builder().status(status).body(Bytes::new()).unwrap())
        })
    }
}

struct InboxFixture {
    shard: Arc<FakeShard>,
    app: Arc<MockUpstream>,
    dispatch: DispatchService,
}

impl InboxFixture {
    async fn start(status: u16) -> InboxFixture {
        let (shard, app) =
            (FakeShard::leading(), Arc::new(MockUpstream { status: status.into(), ..MockUpstream::default() }));
        shard.apply(RaiseFormat { to: Format::NEWEST }.into());
        let config = DispatchConfig { upstreams: Some(app.clone()), ..DispatchConfig::default() };
        InboxFixture { dispatch: dispatch(&shard, config).await, shard, app }
    }

    fn receive(&self, name: &str, count: usize) {
        for id in (0..count).map(|number| format!("{name}-{number}")) {
            self.shard.act(receiving(&id, &id));
        }
    }

    /// Advances simulated time, and runs the shard's background jobs meanwhile.
    async fn advance(&self, seconds: u64) {
        for _ in 0..seconds * 20 {
            sleep(Duration::from_millis(50)).await;
            self.shard.apply(Command::RunBackgroundBatch);
        }
    }

    /// Returns the times at which the upstream accepted events, and asserts that it accepted none twice.
    fn accepted(&self) -> Vec<Instant> {
        let calls = self.app.calls.lock();
        let accepted = calls.iter().filter(|(.., status)| *status == 200);
        let (times, bodies): (Vec<Instant>, BTreeSet<&Bytes>) = accepted.map(|(at, body, _)| (*at, body)).unzip();
        assert_eq!(times.len(), bodies.len());
        times
    }
}

#[tokio::test(start_paused = true)]
async fn backlog_drains_at_the_route_rate_after_an_outage_even_under_a_new_leader() {
    let site = InboxFixture::start(500).await;
    site.receive("event", 1_500);
    sleep(Duration::from_secs(1_800)).await;
    let backlog = site.dispatch.stats().backlogs.remove(0);
    assert!(backlog.events == 1_500 && (1_790..=1_800).contains(&backlog.oldest_s), "{backlog:?}");
    site.shard.term.send_replace(Some(2));
    site.app.status.store(200, Relaxed);
    site.advance(30).await;
    let accepted = site.accepted();
    assert_eq!(accepted.len(), 1_500);
    assert!(accepted.windows(RATE as usize + 1).all(|run| run[RATE as usize] - run[0] >= Duration::from_secs(1)));
    assert_eq!(site.dispatch.stats().backlogs[0].oldest_s, 0);
}

#[tokio::test(start_paused = true)]
async fn success_retries_the_backlog_at_once_and_does_so_again_after_a_second_outage() {
    let site = InboxFixture::start(503).await;
    site.receive("event", 1_500);
    sleep(Duration::from_secs(1_807)).await;
    site.app.status.store(200, Relaxed);
    site.receive("new", 1);
    site.advance(1).await;
    assert!((100..1_400).contains(&site.accepted().len()), "{}", site.accepted().len());
    site.app.status.store(503, Relaxed);
    site.advance(10).await;
    site.app.status.store(200, Relaxed);
    site.advance(30).await;
    assert_eq!(site.accepted().len(), 1_501);
}

#[tokio::test(start_paused = true)]
async fn poison_event_keeps_its_retry_schedule_and_gets_few_extra_attempts() {
    let site = InboxFixture::start(200).await;
    site.receive("poison", 1);
    for number in 0..720 {
        site.receive(&number.to_string(), 1);
        site.advance(1).await;
        sleep(Duration::from_secs(19)).await;
    }
    // The schedule has 16 attempts in these four hours, and 21 in all.
    let attempts = site.app.calls.lock().len() - 720;
    assert!((22..3 * 16).contains(&attempts), "{attempts}");
    assert_eq!(site.shard.pending(), 1);
}

#[tokio::test(start_paused = true)]
async fn event_that_crashes_the_upstream_is_rarely_probed_and_each_attempt_is_listed() {
    let site = InboxFixture::start(502).await;
    site.receive("crash", 1);
    sleep(Duration::from_secs(4 * 3_600)).await;
    // The schedule has 16 attempts in these four hours.
    let runs = site.app.calls.lock().len();
    assert!((20..2 * 16).contains(&runs), "{runs}");
    let mut listed = Vec::new();
    let reading = site.shard.read(&mut |rows| {
        listed = recent_failed_responses(rows, list_inboxes(rows)?[0].1, usize::MAX)?;
        Ok(())
    });
    assert_eq!((reading.is_ok(), listed.len()), (true, runs));

    site.app.status.store(0, Relaxed);
    site.receive("event", 1);
    sleep(Duration::from_secs(4 * 3_600)).await;
    site.app.status.store(200, Relaxed);
    site.advance(35).await;
    assert_eq!(site.accepted().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn idle_inbox_detects_recovery_from_502_within_minutes() {
    let site = InboxFixture::start(502).await;
    site.receive("event", 1);
    sleep(Duration::from_secs(4 * 3_600)).await;
    site.app.status.store(200, Relaxed);
    site.advance(260).await;
    assert_eq!(site.accepted().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn hanging_events_do_not_delay_others_while_below_the_concurrency_limit() {
    let site = InboxFixture::start(200).await;
    site.receive("hang", 31);
    for number in 1..=10 {
        sleep(Duration::from_secs(20)).await;
        site.receive(&number.to_string(), 1);
        site.advance(1).await;
        assert_eq!(site.accepted().len(), number);
    }
}
