//! The `edge` scenario, which measures the overhead of a gate. It calls an upstream directly, through nginx, and
//! through gates with more and more features. All of them run at once, and are measured in turn over several rounds.

use std::{fs, path::PathBuf};

use anyhow::{Context, ensure};
use onceward_tests::{cluster::Cluster, ports::free_port};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::{
    envoy::{self, GrpcRateLimitRequests},
    report,
};
use crate::{
    connection::Protocol,
    generator::{Load, RequestGenerator},
    keys::{KEY_PLACEHOLDER, KEYS_MAX},
    measurement::{RandomKeyRequests, WARM_UP, lazy_sleep, measure},
    open_loop,
    options::Options,
    rounds::{
        ratio::Ratio,
        results::{Sample, median},
    },
    systems::{
        nothing,
        process::{Process, WorkDir, find_program},
        running_system::{RunningSystem, UNREACHABLE_LIMIT},
    },
    usage::ResourceMeter,
};

const NGINX: &str = "nginx";

/// One way of reaching the upstream, and its samples.
struct MeasuredRequestPath {
    name: &'static str,
    addresses: Vec<String>,
    /// The request template. It is empty if the load calls the Envoy rate limit service directly.
    request: Vec<u8>,
    rounds: Vec<Sample>,
}

pub async fn edge(options: &Options, connections: usize) -> anyhow::Result<()> {
    let api = nothing::start().await?;
    let url = format!("http://{}", api.addresses()[0]);
    let asked = [free_port(), free_port(), free_port()];
    let mut builder = Cluster::builder().with_gates();
    for (node, port) in (1..).zip(asked) {
        builder = builder.env(node, "ONCEWARD_ENVOY__LISTEN", &format!("127.0.0.1:{port}"));
    }
    let cluster = builder.start().await;
    let gates: Vec<String> =
        cluster.gates().into_iter().map(|gate| gate.url.trim_start_matches("http://").to_owned()).collect();
    let warm = |nth| cluster.key_on(1, "ample", nth);
    let limit = |key: String| json!({"policy": "ample", "key": key});
    let keyed = json!({"on_lease_expiry": "hold"});
    // The routes `one` and `three` have all their keys on one shard. The two keys of `apart` are on different shards.
    for (host, route) in [
        ("plain", json!({"path": "/**", "exempt": true})),
        ("one", json!({"path": "/**", "limits": [limit(warm(0))]})),
        ("three", json!({"path": "/**", "limits": [limit(warm(0)), limit(warm(1)), limit(warm(2))]})),
        ("apart", json!({"path": "/**", "limits": [limit(warm(0)), limit(cluster.key_on(2, "ample", 0))]})),
        ("keyed", json!({"path": "/**", "idempotency": keyed})),
    ] {
        put_gate(&cluster, host, &url, route).await?;
    }
    let path = format!("/v1/envoy/domains/{}", envoy::DOMAIN);
    let stored = cluster.api(1).send("PUT", &path, &[], envoy::LIMITS.into()).await;
    ensure!(stored.as_ref().is_ok_and(|stored| stored.status == 201), "the limits could not be written: {stored:?}");
    let nginx = Nginx::start(&api.addresses()[0]).await?;
    let proxy = envoy::EnvoyProcess::start(
        &api.addresses()[0],
        &asked,
        &request_path("", Vec::new(), "a", envoy::LIMITED_HEADER).request,
    )
    .await?;

    let mut request_paths = vec![request_path("the API itself", api.addresses(), "plain", "")];
    match &nginx {
        Some(nginx) => request_paths.push(request_path(NGINX, vec![nginx.address.clone()], "plain", "")),
        None => eprintln!("nginx is left out. To compare it too: apt-get install nginx-light"),
    }
    let key = format!("x-api-key: a\r\nidempotency-key: {KEY_PLACEHOLDER}\r\n");
    for (name, host, headers) in [
        ("a gate", "plain", ""),
        ("a gate, one limit", "one", ""),
        ("a gate, three limits on one shard", "three", ""),
        ("a gate, two limits on two shards", "apart", ""),
        ("a gate, idempotency keys", "keyed", key.as_str()),
    ] {
        request_paths.push(request_path(name, gates.clone(), host, headers));
    }
    match &proxy {
        Some(proxy) => {
            for (name, headers) in [("Envoy", ""), ("Envoy, one limit of Onceward", envoy::LIMITED_HEADER)] {
                request_paths.push(request_path(name, vec![proxy.address.clone()], "a", headers));
            }
        }
        None => eprintln!("Envoy is left out: it is not installed"),
    }
    let nodes = asked.map(|port| format!("127.0.0.1:{port}")).to_vec();
    request_paths.push(MeasuredRequestPath {
        name: "questions as Envoy asks them",
        addresses: nodes,
        request: Vec::new(),
        rounds: Vec::new(),
    });
    let rounds = options.rounds();
    report::print_heading("edge", &format!("{connections} connections, medians of {rounds} rounds"));
    measure_in_rounds(&mut request_paths, options, connections).await?;
    print_table(&request_paths);
    let questions = request_paths.last().context("there are several ways")?;
    let half = (questions.requests_per_s() / 2.0) as u32;
    let addresses = &questions.addresses;
    let requests = (0..connections).map(|_| GrpcRateLimitRequests::new()).collect();
    let measured =
        open_loop::measure(addresses, requests, half.max(1), WARM_UP, options.measurement_duration()).await?;
    let p99 = measured.map(|measured| measured.latency_ms_at(0.99));
    let p99 = p99.map_or("more than a second".to_owned(), |ms| format!("{ms:.1} ms"));
    println!("\nOf {half} questions/s, half as many as possible, 99 % are answered within {p99}.");
    Ok(())
}

async fn measure_in_rounds(
    request_paths: &mut [MeasuredRequestPath],
    options: &Options,
    connections: usize,
) -> anyhow::Result<()> {
    for round in 0..options.rounds() {
        let first = usize::from(round) % request_paths.len();
        for at in 0..request_paths.len() {
            let place = (first + at) % request_paths.len();
            let way = &mut request_paths[place];
            way.rounds.push(way.measure(options, connections, u32::from(round)).await?);
        }
    }
    Ok(())
}

async fn put_gate(cluster: &Cluster, host: &str, upstream: &str, route: Value) -> anyhow::Result<()> {
    let policy = json!({"rate": "1000000/s", "burst": 1_000_000_000, "on_unavailable": "deny", "timeout_ms": 2000});
    let written = cluster.api(1).put_policy("ample", policy).await;
    ensure!(matches!(written.status, 200 | 201), "the policy could not be written: {}", written.body);
    let account = route.get("idempotency").map(|_| "{header.x-api-key|hash}");
    let gate = json!({"upstream": upstream, "hosts": [host], "account": account, "routes": [route]});
    let stored = cluster.api(1).try_json("PUT", &format!("/v1/gates/{host}"), &gate).await;
    let stored = stored.map_err(|error| anyhow::anyhow!("{error:?}"))?;
    ensure!(stored.status == 201, "the gate could not be written: {}", stored.body);
    Ok(())
}

fn request_path(name: &'static str, addresses: Vec<String>, host: &str, headers: &str) -> MeasuredRequestPath {
    let body = "{}";
    let request = format!(
        "POST /{} HTTP/1.1\r\nhost: {host}\r\ncontent-type: application/json\r\ncontent-length: {}\r\n{headers}\r\n{body}",
        UNREACHABLE_LIMIT.name,
        body.len()
    );
    MeasuredRequestPath { name, addresses, request: request.into_bytes(), rounds: Vec::new() }
}

impl MeasuredRequestPath {
    /// Measures one round. If the request template has an idempotency key, each request gets a new one.
    async fn measure(&self, options: &Options, connections: usize, round: u32) -> anyhow::Result<Sample> {
        let requests = (0..connections).map(|n| -> Box<dyn RequestGenerator> {
            if self.request.is_empty() {
                return Box::new(GrpcRateLimitRequests::new());
            }
            let mut numbers = (round * (KEYS_MAX / u32::from(options.rounds())) + n as u32..).step_by(connections);
            let next = move |keys: &mut [u32]| keys.fill(numbers.next().expect("the numbers never end"));
            Box::new(RandomKeyRequests::new(Protocol::HTTP, self.request.clone(), next))
        });
        let load = Load::start(&self.addresses, requests);
        let (measured, spent) =
            measure(load, &ResourceMeter::default(), options.warm_up(), lazy_sleep(options.measurement_duration()))
                .await;
        ensure!(measured.statuses.keys().eq([&200]), "{}: answers by status: {}", self.name, measured.status_summary());
        Ok(Sample::from_throughput(&measured, &spent))
    }

    fn requests_per_s(&self) -> f64 {
        median(&self.rounds, |round| round.per_s)
    }
}

fn print_table(request_paths: &[MeasuredRequestPath]) {
    println!(
        "\n| behind | requests/s | p50 / p99 in ms | requests/s over the API alone | over nginx |\n|---|---|---|---|---|"
    );
    let nginx = request_paths.iter().find(|way| way.name == NGINX);
    for way in request_paths {
        let (per_s, p50, p99) =
            (way.requests_per_s(), median(&way.rounds, |it| it.p50_ms), median(&way.rounds, |it| it.p99_ms));
        let over_nginx =
            nginx.map_or("–".to_owned(), |nginx| Ratio::from_throughput(&way.rounds, &nginx.rounds).to_string());
        let over_alone = Ratio::from_throughput(&way.rounds, &request_paths[0].rounds);
        println!("| {} | {per_s:.0} | {p50:.2} / {p99:.1} | {over_alone} | {over_nginx} |", way.name);
    }
}

/// An nginx process that runs as a plain reverse proxy, with keep-alive connections to the upstream.
struct Nginx {
    address: String,
    _process: Process,
    _home: WorkDir,
}

impl Nginx {
    /// Starts nginx. Returns `None` if it is not installed.
    async fn start(api: &str) -> anyhow::Result<Option<Nginx>> {
        let Some(program) = find_program("nginx", &[PathBuf::from("/usr/sbin")]) else { return Ok(None) };
        let home = WorkDir::new()?;
        let address = format!("127.0.0.1:{}", free_port());
        let dir = home.path("");
        let dir = dir.to_str().context("a path without letters of its own")?;
        let text = format!(
            "daemon off; worker_processes auto; pid {dir}pid; error_log {dir}errors;\n\
             events {{ worker_connections 4096; }}\n\
             http {{\n  access_log off; client_body_temp_path {dir}body; proxy_temp_path {dir}proxy;\n  \
             fastcgi_temp_path {dir}f; uwsgi_temp_path {dir}u; scgi_temp_path {dir}s;\n  \
             upstream api {{ server {api}; keepalive 512; }}\n  \
             server {{ listen {address}; keepalive_requests 1000000000;\n    location / {{ proxy_pass http://api; \
             proxy_http_version 1.1; proxy_set_header Connection \"\"; }} }}\n}}\n"
        );
        fs::write(home.path("nginx.conf"), text)?;
        let mut command = home.command(&program);
        command.arg("-e").arg(home.path("errors")).arg("-c").arg(home.path("nginx.conf"));
        let mut process = home.start("nginx", &mut command, Signal::TERM)?;
        process.wait_ready(&address, &Protocol::HTTP, &request_path("", Vec::new(), "localhost", "").request).await?;
        Ok(Some(Nginx { address, _process: process, _home: home }))
    }
}
