//! Test fixtures: well-behaved and misbehaving receivers, a scripted DNS resolver, and a clock.

mod receiver;
mod shard;

use std::{
    collections::VecDeque,
    io,
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, SystemTime},
};

use futures::future::BoxFuture;
use onceward_core::seams::{Clock, Entropy};
use onceward_dispatch::{DispatchConfig, DispatchService, HttpSender, Resolve, ShardFeed, SsrfGuard, TransportConfig};
use parking_lot::Mutex;
pub use receiver::{CapturedRequest, MockResponse, TestReceiver, ok};
pub use shard::{FakeShard, ReportFault, acme, secret};
use tokio::time::{Instant, sleep};

pub struct SystemClock;

impl Clock for SystemClock {
    fn monotonic_us(&self) -> u64 {
        self.wall_ms() * 1_000
    }

    fn wall_ms(&self) -> u64 {
        SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64
    }
}

/// A DNS resolver that returns its scripted results in order, and then repeats the last one.
#[derive(Clone, Default)]
pub struct ScriptedResolver {
    answers: Arc<Mutex<VecDeque<Vec<IpAddr>>>>,
    pub lookups: Arc<AtomicUsize>,
}

impl ScriptedResolver {
    pub fn of(answers: &[&[&str]]) -> ScriptedResolver {
        let parse = |answer: &&[&str]| answer.iter().map(|address| address.parse().unwrap()).collect();
        let resolver = ScriptedResolver::default();
        *resolver.answers.lock() = answers.iter().map(parse).collect();
        resolver
    }
}

impl Resolve for ScriptedResolver {
    fn lookup(&self, _: &str) -> BoxFuture<'static, io::Result<Vec<IpAddr>>> {
        self.lookups.fetch_add(1, Relaxed);
        let mut answers = self.answers.lock();
        let answer = if answers.len() > 1 { answers.pop_front() } else { answers.front().cloned() };
        Box::pin(async move { answer.ok_or_else(|| io::Error::other("no such name")) })
    }
}

pub fn guard(allow: &[&str]) -> SsrfGuard {
    SsrfGuard { allow: allow.iter().map(|range| range.parse().unwrap()).collect(), https_only: false }
}

/// A sender that may reach loopback addresses.
pub fn sender(timeout: Duration) -> HttpSender {
    sender_with(&["127.0.0.0/8"], timeout, ScriptedResolver::default())
}

pub fn sender_with(allow: &[&str], timeout: Duration, resolver: ScriptedResolver) -> HttpSender {
    HttpSender::new(guard(allow), timeout, &TransportConfig::default(), Box::new(resolver), Arc::new(SystemClock))
        .unwrap()
}

/// A deterministic source of distinct nonces. It panics on the next `panics` calls.
#[derive(Default)]
pub struct CountingEntropy {
    count: AtomicUsize,
    pub panics: AtomicUsize,
}

impl Entropy for CountingEntropy {
    fn nonce(&self) -> u128 {
        let panics = self.panics.try_update(Relaxed, Relaxed, |left| left.checked_sub(1));
        assert!(panics.is_err(), "asked to by a test");
        self.count.fetch_add(1, Relaxed) as u128 * 0x9e37_79b9_7f4a_7c15
    }
}

/// Returns a configuration with short retry delays, whose SSRF guard allows loopback addresses.
pub fn config() -> DispatchConfig {
    DispatchConfig {
        schedule: vec![Duration::from_millis(100), Duration::from_millis(200)],
        timeout: Duration::from_millis(400),
        guard: guard(&["127.0.0.0/8"]),
        ..DispatchConfig::default()
    }
}

pub async fn dispatch(shard: &Arc<FakeShard>, config: DispatchConfig) -> DispatchService {
    dispatch_with(shard, config, Arc::<CountingEntropy>::default()).await
}

pub async fn dispatch_with(
    shard: &Arc<FakeShard>,
    config: DispatchConfig,
    entropy: Arc<CountingEntropy>,
) -> DispatchService {
    dispatch_over(vec![shard.clone()], config, entropy).await
}

pub async fn dispatch_over(
    shards: Vec<Arc<FakeShard>>,
    config: DispatchConfig,
    entropy: Arc<CountingEntropy>,
) -> DispatchService {
    let feeds = shards.into_iter().map(|shard| shard as Arc<dyn ShardFeed>).collect();
    DispatchService::start(config, feeds, Box::new(ScriptedResolver::default()), Arc::new(SystemClock), entropy)
        .await
        .unwrap()
}

/// Waits until `done` is true, for at most ten seconds.
pub async fn until(what: &str, mut done: impl FnMut() -> bool) {
    let began = Instant::now();
    while !done() {
        assert!(began.elapsed() < Duration::from_secs(10), "not within 10 s: {what}");
        sleep(Duration::from_millis(2)).await;
    }
}
