//! What every recipe must do while node 1 dies, stops and freezes, and when no node is left.

use std::time::Duration;

use futures::future::join_all;
use onceward_tests::cluster::Cluster;
use tokio::time::{Instant, sleep, sleep_until};

use super::{
    ProxyFixture,
    recipes::{Mode, Proxy},
    wire::{SILENCE_MAX, SentRequest},
};

/// A request that took less than this was not sent to a frozen node. The recipes wait 4 s for such a node, or 2 s once
/// its queue of connections is full.
const NOT_HELD: Duration = Duration::from_millis(1_900);
/// A silence longer than the minute after which proxies end an idle request by default.
const LONG_SILENCE: Duration = Duration::from_secs(63);
/// The time in which HAProxy's health check fails often enough to mark a node as down.
const HEALTH_CHECKS: Duration = Duration::from_secs(5);

/// Sends a request until it reaches the upstream through node 1, or through another node if `on_node_1` is false. No
/// other request may run meanwhile, because the count of node 1's checks shows where it went.
async fn send_via_node(
    site: &ProxyFixture,
    proxy: &Proxy,
    on_node_1: bool,
    line: &str,
    headers: &[&str],
) -> Result<SentRequest, String> {
    let deadline = Instant::now() + SILENCE_MAX;
    loop {
        let checks = site.admin.metric("onceward_checks_total").await;
        let call = proxy.send(line, headers).await?;
        site.upstream.wait_received(&call.id).await?;
        if (site.admin.metric("onceward_checks_total").await > checks) == on_node_1 {
            return Ok(call);
        }
        site.upstream.release(&call.id);
        ensure!(Instant::now() < deadline, "the proxy {} uses node 1", if on_node_1 { "never" } else { "only" });
        sleep(Duration::from_millis(100)).await;
    }
}

/// Makes the upstream hold a POST from each proxy that came through node 1. After an outage, that also shows that the
/// proxy uses the node again.
async fn hold_posts(site: &ProxyFixture) -> Vec<(&Proxy, SentRequest)> {
    let mut held = Vec::new();
    for proxy in &site.proxies {
        let call = send_via_node(site, proxy, true, "POST /files/held", &[]).await;
        held.extend(site.record(proxy, "a POST through node 1", call).map(|call| (proxy, call)));
    }
    held
}

/// Releases a held request, which must get 200 unless it was cut off.
async fn finish(site: &ProxyFixture, call: &mut SentRequest, is_cut_off: bool) -> Result<(), String> {
    site.upstream.release(&call.id);
    let status = call.response().await?.status();
    ensure!(if is_cut_off { matches!(status, 0 | 502) } else { status == 200 }, "the status is {status}");
    Ok(())
}

/// Sends enough requests at once that each node gets some of each kind, and returns those with a wrong status. Some
/// must be refused, which shows that the proxy doesn't just let everything pass.
async fn round(proxy: &Proxy) -> Result<Vec<(&'static str, u16)>, String> {
    let requests = [[("GET /files/a", 200); 4], [("POST /files/a", 200); 4], [("PUT /orders", 401); 4]].concat();
    let responses = join_all(requests.iter().map(|(line, _)| proxy.fetch(line, &[]))).await;
    let mut wrong = Vec::new();
    for ((line, expected), response) in requests.into_iter().zip(responses) {
        let status = response?.status();
        wrong.extend((status != expected).then_some((line, status)));
    }
    Ok(wrong)
}

async fn no_request_fails(proxy: &Proxy) -> Result<(), String> {
    let wrong = round(proxy).await?;
    ensure!(wrong.is_empty(), "requests got {wrong:?}");
    Ok(())
}

async fn no_get_fails(proxy: &Proxy) -> Result<(), String> {
    let wrong = round(proxy).await?;
    ensure!(!wrong.iter().any(|(line, _)| line.starts_with("GET")), "requests got {wrong:?}");
    Ok(())
}

/// Waits for a round in which no request runs into the timeout. A slow machine only needs more rounds, but a proxy that
/// keeps using the frozen node never has one.
async fn avoids_the_node(proxy: &Proxy) -> Result<(), String> {
    let deadline = Instant::now() + SILENCE_MAX;
    loop {
        let started = Instant::now();
        if round(proxy).await?.is_empty() && started.elapsed() < NOT_HELD {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "requests keep failing, or waiting for the node");
    }
}

pub async fn a_node_dies(site: &ProxyFixture, cluster: &mut Cluster) {
    let held = hold_posts(site).await;
    cluster.kill(1);
    site.for_all("a dead node", no_request_fails).await;
    for (proxy, mut call) in held {
        site.record(proxy, "a POST on a node that dies", finish(site, &mut call, proxy.mode == Mode::Gate).await);
    }
    cluster.start(1);
    cluster.wait_ready(1).await;
}

/// Stops node 1 gracefully. It keeps draining for longer than this step takes.
pub async fn a_node_stops(site: &ProxyFixture, cluster: &mut Cluster) {
    let held = hold_posts(site).await;
    cluster.node(1).terminate();
    site.for_all("a stopping node", no_request_fails).await;
    sleep(HEALTH_CHECKS).await;
    for (proxy, mut call) in held {
        site.record(proxy, "a POST on a node that stops", finish(site, &mut call, false).await);
    }
    cluster.kill(1);
    cluster.start(1);
    cluster.wait_ready(1).await;
}

pub async fn a_node_freezes(site: &ProxyFixture, cluster: &mut Cluster) {
    let held = hold_posts(site).await;
    // HAProxy aborts the requests that wait for the node. The other proxies send no new ones there, but can't abort
    // those in flight.
    let ends_requests = |proxy: &Proxy| proxy.program == "haproxy";
    cluster.node(1).pause();
    join_all(site.proxies.iter().map(async |proxy| {
        let outcome = if ends_requests(proxy) { no_get_fails(proxy).await } else { no_request_fails(proxy).await };
        site.record(proxy, "a frozen node", outcome);
        site.record(proxy, "avoiding a frozen node", avoids_the_node(proxy).await);
    }))
    .await;
    cluster.node(1).resume();
    for (proxy, mut call) in held {
        site.record(proxy, "a POST on a node that freezes", finish(site, &mut call, ends_requests(proxy)).await);
    }
}

pub async fn all_nodes_die(site: &ProxyFixture, cluster: &mut Cluster) {
    cluster.kill_all();
    site.for_all("no node", async |proxy: &Proxy| {
        let status = proxy.fetch("POST /files/a", &[]).await?.status();
        ensure!(matches!(status, 502..=504), "the status is {status}");
        Ok(())
    })
    .await;
}

/// Three long-lived calls: a slow response, a stream and a WebSocket. They stay silent during the outages, on nodes
/// that stay healthy.
pub struct LongCalls {
    slow: SentRequest,
    stream: SentRequest,
    socket: SentRequest,
    opened: Instant,
}

impl LongCalls {
    pub async fn open(site: &ProxyFixture, proxy: &Proxy) -> Result<LongCalls, String> {
        let open = async |line: &str, headers: &[&str]| match proxy.mode {
            Mode::Gate => send_via_node(site, proxy, false, line, headers).await,
            Mode::ForwardAuth => {
                let call = proxy.send(line, headers).await?;
                site.upstream.wait_received(&call.id).await.map(|()| call)
            }
        };
        let slow = open("POST /files/held", &[]).await?;
        let mut stream = open("GET /files/stream", &[]).await?;
        stream.receive("data: first").await?;
        let handshake = ["connection: upgrade", "upgrade: websocket", "sec-websocket-key: AAAAAAAAAAAAAAAAAAAAAA=="];
        let mut socket = open("GET /files/socket", &handshake).await?;
        let status = socket.response().await?.status();
        ensure!(status == 101, "the WebSocket got {status}");
        Ok(LongCalls { slow, stream, socket, opened: Instant::now() })
    }

    pub async fn finish(mut self, site: &ProxyFixture, proxy: &Proxy) {
        sleep_until(self.opened + LONG_SILENCE).await;
        site.record(proxy, "a slow answer", finish(site, &mut self.slow, false).await);
        site.upstream.release(&self.stream.id);
        site.record(proxy, "a stream", self.stream.receive("data: last").await);
        let echo = self.socket.write("still there").await.and(self.socket.receive("still there").await);
        site.record(proxy, "a WebSocket", echo);
    }
}
