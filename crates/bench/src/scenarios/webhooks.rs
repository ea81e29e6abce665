//! The webhook scenarios.

use std::{
    cell::Cell,
    rc::Rc,
    time::{Duration, Instant},
};

use anyhow::Context;
use hdrhistogram::Histogram;
use jiff::Timestamp;
use onceward_tests::process_stats::disk_bytes;
use reqwest::Method;
use serde_json::json;
use tokio::{
    sync::Notify,
    task::{JoinSet, LocalSet},
};

use super::{
    publishing::{
        OUTSTANDING_MAX, PAYLOAD_BYTES, PublishRoute, Publisher, SECRET, WebhookApps, send_setup_request,
        wait_for_deliveries,
    },
    receiver::{self, DeliveryTracker},
    report,
};
use crate::{
    connection::{Connection, post_request},
    measurement::{SETTLE_TIME, WARM_UP, lazy_sleep},
    options::Options,
    rounds::{ratio::Ratio, results::median},
    systems::{onceward::TargetCluster, running_system::RunningSystem},
    usage::resident_mib,
};

/// The steady loads to measure: messages per second, and how they are routed.
const STEADY_LOADS: [(u32, PublishRoute); 3] =
    [(40, PublishRoute::Leader), (200, PublishRoute::Leader), (40, PublishRoute::AnyNode)];
const DAY: Duration = Duration::from_secs(86_400);
/// The number of endpoints that each message goes to in the fan-out measurements.
const FAN_OUT: u32 = 10;

pub async fn webhooks(target: &TargetCluster, options: &Options, connections: usize) {
    report::print_heading("webhooks", &format!("{} endpoints, payloads of {PAYLOAD_BYTES} bytes", options.endpoints));
    let local = LocalSet::new();
    local
        .run_until(async {
            let tracker = Rc::new(DeliveryTracker::new(1));
            let url = receiver::listen(tracker.clone()).await.expect("a port on loopback");
            let apps = Rc::new(WebhookApps::create(target, options.endpoints, 1, &url).await);
            for (rate, through) in STEADY_LOADS {
                let latency_us =
                    publish_at_rate(target, &apps, &tracker, rate, through, lazy_sleep(options.measurement_duration()))
                        .await;
                let detour = if through == PublishRoute::AnyNode { ", any node" } else { "" };
                report::print_latency(&format!("at {rate}/s{detour}: p50 / p99 / max ms"), &latency_us);
            }
            measure_sustained_delivery_rate(target, options, connections, &apps, &tracker, PublishRoute::Leader).await;

            report::print_result("each message to", format!("{FAN_OUT} endpoints"));
            let tracker = Rc::new(DeliveryTracker::new(FAN_OUT));
            let url = receiver::listen(tracker.clone()).await.expect("a port on loopback");
            let apps = Rc::new(WebhookApps::create(target, options.endpoints, FAN_OUT, &url).await);
            measure_sustained_delivery_rate(target, options, connections, &apps, &tracker, PublishRoute::Leader).await;
        })
        .await;
}

/// Compares webhooks received by gates with published messages. Both go to each node in turn, because a provider
/// doesn't know the leaders.
pub async fn compare_received_with_published(
    target: &TargetCluster,
    options: &Options,
    connections: usize,
) -> anyhow::Result<()> {
    target.local_cluster().context("it needs a cluster of its own, without --url")?;
    report::print_heading("webhooks-received", &format!("{} endpoints and as many inboxes", options.endpoints));
    let measuring = async {
        let tracker = Rc::new(DeliveryTracker::new(1));
        let url = receiver::listen(tracker.clone()).await?;
        let apps = Rc::new(WebhookApps::create(target, options.endpoints, 1, &url).await);
        for name in (0..apps.count as usize).map(|turn| apps.app_name(turn)) {
            let route = json!({ "path": "/0", "receive": { "provider": "stripe", "secrets": [SECRET] } });
            let gate = json!({ "upstream": url, "hosts": [name], "routes": [route] });
            target.client.request(Method::PUT, &format!("/v1/gates/{name}"), Some(&gate)).await?.expect(&[201])?;
        }
        let mut ways =
            [("published", PublishRoute::AnyNode, Vec::new()), ("received", PublishRoute::AnyGate, Vec::new())];
        for round in 0..usize::from(options.rounds()) {
            for turn in [round, round + 1] {
                let (name, through, rates) = &mut ways[turn % 2];
                report::print_result(&format!("round {}", round + 1), &name);
                rates.push(
                    measure_sustained_delivery_rate(target, options, connections, &apps, &tracker, *through).await,
                );
            }
        }
        let [published, received] = ways.map(|(.., rates)| rates);
        let ratios = received.iter().zip(&published).map(|(received, published)| received / published.max(1.0));
        let ratio = Ratio::from_rounds(ratios.collect());
        let [published, received] = [published, received].map(|rates| median(&rates, |per_s| *per_s));
        report::print_result("medians: published/s, received/s", format!("{published:.0}, {received:.0}"));
        report::print_result("received over published", ratio);
        Ok(())
    };
    LocalSet::new().run_until(measuring).await
}

/// Publishes messages at a steady rate, however long the responses take. After a warm-up, it measures them while
/// `meanwhile` runs. Returns their delivery latency in µs.
async fn publish_at_rate(
    target: &TargetCluster,
    apps: &Rc<WebhookApps>,
    tracker: &Rc<DeliveryTracker>,
    rate: u32,
    through: PublishRoute,
    meanwhile: impl Future<Output = ()>,
) -> Histogram<u64> {
    const PUBLISHERS: usize = 32;
    let (ticks, refused) = (Rc::new(Cell::new(0_u32)), Rc::<Cell<u64>>::default());
    let began = Instant::now();
    let stop = Rc::<Cell<bool>>::default();
    let mut publishers = JoinSet::new();
    for _ in 0..PUBLISHERS {
        let (apps, tracker, ticks, refused) = (apps.clone(), tracker.clone(), ticks.clone(), refused.clone());
        let stop = stop.clone();
        let mut publisher = Publisher::open(target, through).await;
        publishers.spawn_local(async move {
            loop {
                let at = Duration::from_secs(1) * ticks.replace(ticks.get() + 1) / rate;
                tokio::time::sleep(at.saturating_sub(began.elapsed())).await;
                if stop.get() {
                    return;
                }
                refused.set(refused.get() + u64::from(!publisher.publish(&apps, &tracker).await));
            }
        });
    }
    tokio::time::sleep(WARM_UP).await;
    tracker.set_measuring(true);
    meanwhile.await;
    stop.set(true);
    publishers.join_all().await;
    wait_for_deliveries(tracker).await;
    tracker.set_measuring(false);
    if refused.get() > 0 {
        report::print_result("publishes that were not accepted", refused.get());
    }
    tracker.take_latency_us()
}

/// Publishes messages as fast as they are delivered, and no faster. Returns the deliveries per second.
async fn measure_sustained_delivery_rate(
    target: &TargetCluster,
    options: &Options,
    connections: usize,
    apps: &Rc<WebhookApps>,
    tracker: &Rc<DeliveryTracker>,
    through: PublishRoute,
) -> f64 {
    let (stop, refused) = (Rc::<Cell<bool>>::default(), Rc::<Cell<u64>>::default());
    let mut publishers = JoinSet::new();
    for _ in 0..connections {
        let (apps, tracker, stop, refused) = (apps.clone(), tracker.clone(), stop.clone(), refused.clone());
        let mut publisher = Publisher::open(target, through).await;
        publishers.spawn_local(async move {
            while !stop.get() {
                if tracker.outstanding() >= OUTSTANDING_MAX {
                    tracker.progress().await;
                } else if !publisher.publish(&apps, &tracker).await {
                    refused.set(refused.get() + 1);
                }
            }
        });
    }
    tokio::time::sleep(WARM_UP).await;
    let (before, delivered_before) = (target.meter().read().await, tracker.delivered());
    tracker.set_measuring(true);
    lazy_sleep(options.measurement_duration()).await;
    tracker.set_measuring(false);
    let (spent, delivered) = (before.usage_until(&target.meter().read().await), tracker.delivered() - delivered_before);
    let latency_us = tracker.take_latency_us();
    stop.set(true);
    tracker.wake_all();
    publishers.join_all().await;
    wait_for_deliveries(tracker).await;
    let per_s = delivered as f64 / spent.elapsed.as_secs_f64();
    report::print_result("sustained: published and delivered/s", format!("{per_s:.0}"));
    report::print_latency(&format!("with {OUTSTANDING_MAX} outstanding: p50 / p99 / max ms"), &latency_us);
    report::print_resource_usage("delivery", delivered, &spent);
    report::print_result("refused, delivered twice", format!("{}, {}", refused.get(), tracker.duplicates()));
    report::print_resident_memory(resident_mib(target));
    per_s
}

pub async fn run_pending_deliveries(target: &TargetCluster, options: &Options, connections: usize) {
    let messages = options.pending.div_ceil(FAN_OUT);
    let deliveries = u64::from(messages) * u64::from(FAN_OUT);
    report::print_heading("webhooks-pending", &format!("{deliveries} deliveries to endpoints that never answer"));
    let local = LocalSet::new();
    local
        .run_until(async {
            let url = receiver::listen_unresponsive().await.expect("a port on loopback");
            let apps = Rc::new(WebhookApps::create(target, options.endpoints, FAN_OUT, &url).await);
            let (disk_before, tracker, began) =
                (cluster_disk_bytes(target), Rc::new(DeliveryTracker::new(1)), Instant::now());
            report::print_resident_memory(resident_mib(target));
            publish_all(target, connections, &apps, &tracker, messages as usize).await;
            let took = began.elapsed().as_secs_f64();
            report::print_result("made in", format!("{took:.1} s, {:.0} deliveries/s", deliveries as f64 / took));
            report::print_resident_memory(resident_mib(target));
            tokio::time::sleep(SETTLE_TIME).await;
            let disk_each = (cluster_disk_bytes(target).saturating_sub(disk_before)) as f64 / deliveries as f64;
            report::print_result("disk a delivery, all nodes, with the log", format!("{disk_each:.0} bytes"));
            report::print_resident_memory(resident_mib(target));
        })
        .await;
}

/// Measures a job that redelivers the messages that a disabled endpoint missed, while new messages are published to it
/// and to other endpoints.
pub async fn run_redelivery_job(target: &TargetCluster, options: &Options, connections: usize) {
    const LIVE_PER_S: u32 = 40;
    const SAME_PER_S: u32 = 7;
    let messages = options.pending as usize;
    report::print_heading("webhooks-replay", &format!("{messages} messages that came while an endpoint was disabled"));
    let local = LocalSet::new();
    local
        .run_until(async {
            let (live, missed) = (Rc::new(DeliveryTracker::new(1)), Rc::new(DeliveryTracker::new(1)));
            let url = receiver::listen(live.clone()).await.expect("a port on loopback");
            let apps = Rc::new(WebhookApps::create(target, options.endpoints, 1, &url).await);
            let url = receiver::listen(missed.clone()).await.expect("a port on loopback");
            let late = Rc::new(WebhookApps::create(target, 1, 1, &url).await);
            let endpoints = format!("/app/{}/endpoint", late.app_name(0));
            let listed = target.apis[0].webhooks_get(&endpoints).await.expect_status(200).json();
            let endpoint = format!("{endpoints}/{}", listed["data"][0]["id"].as_str().expect("an id"));
            send_setup_request(target, Method::PATCH, &endpoint, &json!({ "disabled": true })).await;
            publish_all(target, connections, &late, &missed, messages).await;
            send_setup_request(target, Method::PATCH, &endpoint, &json!({ "disabled": false })).await;
            report::print_resident_memory(resident_mib(target));
            let _expiring = spawn_expiring_keys(target, &late, options.expiring).await;
            // Wait until the disks are no longer busy with the published messages. Otherwise the baseline would be
            // slow, and the replay would look harmless.
            tokio::time::sleep(SETTLE_TIME).await;
            let before_us = publish_at_rate(
                target,
                &apps,
                &live,
                LIVE_PER_S,
                PublishRoute::Leader,
                lazy_sleep(options.measurement_duration()),
            )
            .await;

            let since = json!({ "since": (Timestamp::now() - DAY).to_string() });
            let ended = Notify::new();
            let replaying = async {
                let before = target.meter().read().await;
                send_setup_request(target, Method::POST, &format!("{endpoint}/recover"), &since).await;
                wait_for_deliveries(&missed).await;
                ended.notify_one();
                let spent = before.usage_until(&target.meter().read().await);
                let (sent, took) = (messages.saturating_sub(missed.outstanding()), spent.elapsed.as_secs_f64());
                report::print_result("replayed", format!("in {took:.1} s, {:.0}/s", sent as f64 / took));
                report::print_resource_usage("message", sent as u64, &spent);
            };
            let (same_us, during_us) = tokio::join!(
                publish_at_rate(target, &late, &missed, SAME_PER_S, PublishRoute::Leader, replaying),
                publish_at_rate(target, &apps, &live, LIVE_PER_S, PublishRoute::Leader, ended.notified()),
            );
            report::print_latency("others before: p50 / p99 / max ms", &before_us);
            report::print_latency("others meanwhile: p50 / p99 / max ms", &during_us);
            let [before, during] = [before_us, during_us].map(|latency_us| latency_us.value_at_quantile(0.99) as f64);
            report::print_result("their p99, meanwhile over before", format!("{:.1}", during / before));
            report::print_latency("same endpoint: p50 / p99 / max ms", &same_us);
            report::print_resident_memory(resident_mib(target));
        })
        .await;
}

/// Keeps beginning short-lived idempotency keys in the first application's account, until the returned tasks are
/// dropped.
async fn spawn_expiring_keys(target: &TargetCluster, apps: &WebhookApps, per_s: u32) -> JoinSet<()> {
    let (mut tasks, callers) = (JoinSet::new(), per_s.min(32));
    for caller in 0..callers {
        let mut connection = Connection::open(&target.addresses[apps.leaders[0]]).await.expect("every node listens");
        let mut ticks = tokio::time::interval(Duration::from_secs(callers.into()) / per_s);
        let mut body = json!({
            "account": apps.app_name(0), "fingerprint": "f", "lease_ms": 1_000, "ttl_ms": 1_000, "on_lease_expiry": "takeover",
        });
        tasks.spawn_local(async move {
            for number in 0_u64.. {
                ticks.tick().await;
                body["key"] = format!("{caller}-{number}").into();
                let response = connection.call(&post_request("/v1/idempotency/begin", &body.to_string())).await;
                if !matches!(response, Ok(201)) {
                    return report::print_result("a key was not begun", format!("{response:?}"));
                }
            }
        });
    }
    tasks
}

/// Publishes this many messages as fast as possible.
async fn publish_all(
    target: &TargetCluster,
    connections: usize,
    apps: &Rc<WebhookApps>,
    tracker: &Rc<DeliveryTracker>,
    messages: usize,
) {
    let mut publishers = JoinSet::new();
    for _ in 0..connections {
        let (apps, tracker) = (apps.clone(), tracker.clone());
        let mut publisher = Publisher::open(target, PublishRoute::Leader).await;
        publishers.spawn_local(async move {
            while tracker.outstanding() < messages {
                publisher.publish(&apps, &tracker).await;
            }
        });
    }
    publishers.join_all().await;
}

fn cluster_disk_bytes(target: &TargetCluster) -> u64 {
    let own = target.local_cluster();
    own.map_or(0, |cluster| cluster.ids().map(|id| disk_bytes(&cluster.dir().join(id.to_string()))).sum())
}
