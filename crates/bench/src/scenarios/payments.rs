//! The `payments` scenario: a payment in Express that is limited, keyed, written to PostgreSQL and announced by a signed
//! webhook. It compares each way of using Onceward with the usual stack: express-rate-limit on Redis, a table of keys,
//! an outbox and a worker. A job counts when its webhook has arrived.

use std::{
    cell::Cell,
    path::Path,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::ensure;
use onceward_tests::{client::ApiClient, cluster::Cluster, ports::free_port};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::{receiver, report};
use crate::{
    connection::Protocol,
    generator::Load,
    idempotency::next_number,
    keys::KEY_PLACEHOLDER,
    measurement::{RandomKeyRequests, lazy_sleep},
    options::Options,
    rounds::{ratio::Ratio, results::median},
    systems::{
        apps::{APPS, dependencies_path},
        postgres,
        process::WorkDir,
        redis,
        running_system::RunningSystem,
    },
    usage::ResourceMeter,
};

const ACCOUNTS: u32 = 100;
/// How long the last webhooks of a round may take.
const DRAIN_MAX: Duration = Duration::from_secs(120);

/// Each way's name, its path in the app, and the place of the way that it is compared with.
const WAYS: [(&str, &str, usize); 6] = [
    ("the usual stack", "usual", 0),
    ("a gate", "gate", 0),
    ("middleware", "middleware", 0),
    ("middleware with a receipt", "receipt", 0),
    ("the usual stack without keys", "usual-unkeyed", 4),
    ("an event in the app's transaction, without a key", "outbox", 4),
];

/// One round of one way.
struct Round {
    jobs_per_s: f64,
    /// For each job, the CPU time in the database, in the app, and in the nodes or else in the worker and Redis.
    cpu_us: [f64; 3],
    entries: f64,
}

struct Stack {
    app: ApiClient,
    gates: Vec<ApiClient>,
    /// The database, the app, the nodes, and the worker with Redis.
    meters: [ResourceMeter; 4],
    delivered: Arc<AtomicU64>,
    numbers: Rc<Cell<u32>>,
}

pub async fn payments(options: &Options, connections: usize) -> anyhow::Result<()> {
    let (database, redis) = (postgres::start_standalone().await?, redis::start_in_memory().await?);
    let builder = Cluster::builder().with_gates().set("http.trusted_proxies", vec!["127.0.0.0/8"]);
    let cluster = builder.set("webhooks.allow_private", vec!["127.0.0.0/8"]).start().await;
    let delivered = Arc::default();
    let receiver = receiver::listen_counting(Arc::clone(&delivered)).await?;
    let (home, port, packages) = (WorkDir::new()?, free_port().to_string(), dependencies_path("javascript")?);
    let mut server = home.command(Path::new("node"));
    server.env("NODE_ENV", "production").args([&format!("{APPS}/payments_app.mjs"), &port, &packages]);
    server.args(database.addresses()).args(redis.addresses()).args(cluster.apis().into_iter().map(|api| api.url));
    let (address, mut app) = (format!("127.0.0.1:{port}"), home.start("app", &mut server, Signal::TERM)?);
    app.wait_ready(&address, &Protocol::HTTP, b"GET / HTTP/1.1\r\nhost: localhost\r\n\r\n").await?;
    let mut worker = home.command(Path::new("node"));
    worker.args([&format!("{APPS}/payments_worker.mjs"), &packages]).args(database.addresses()).arg(&receiver);
    let worker = home.start("worker", &mut worker, Signal::TERM)?;
    configure(&cluster.api(1), &address, &receiver).await?;

    let nodes = ResourceMeter { nodes: cluster.apis(), ..ResourceMeter::for_processes(cluster.pids()) };
    let usual = ResourceMeter::for_processes(redis.meter().pids.into_iter().chain([worker.pid()]));
    let stack = Stack {
        app: ApiClient::new(format!("http://{address}")),
        gates: cluster.gates(),
        meters: [database.meter(), ResourceMeter::for_processes([app.pid()]), nodes, usual],
        delivered,
        numbers: Rc::default(),
    };
    let heading = format!("{connections} connections, {ACCOUNTS} accounts, medians of {} rounds", options.rounds());
    report::print_heading("payments", &heading);
    for (_, path, _) in WAYS {
        stack.run(path, connections, options.warm_up()).await?;
    }
    let mut rounds = WAYS.map(|_| Vec::new());
    for round in 0..usize::from(options.rounds()) {
        for place in (0..WAYS.len()).map(|at| (round + at) % WAYS.len()) {
            rounds[place].push(stack.run(WAYS[place].1, connections, options.measurement_duration()).await?);
        }
    }
    print_table(&rounds);
    Ok(())
}

/// Gives each account an endpoint, and puts a gate before the app.
async fn configure(api: &ApiClient, app: &str, receiver: &str) -> anyhow::Result<()> {
    let post = async |path: String, body: Value| {
        let stored = api.try_json("POST", &path, &body).await;
        ensure!(stored.as_ref().is_ok_and(|stored| stored.status == 201), "{path}: {stored:?}");
        Ok(())
    };
    for account in (0..ACCOUNTS).map(|number| format!("k{number:09}")) {
        post("/api/v1/app".to_owned(), json!({"name": account, "uid": account})).await?;
        post(format!("/api/v1/app/{account}/endpoint"), json!({"url": receiver})).await?;
    }
    api.put_policy_until_in_force(
        "ample",
        json!({"rate": "1000000/minute", "on_unavailable": "deny", "timeout_ms": 2000}),
    )
    .await;
    let idempotency = json!({"required": true, "events": ["payment.created"]});
    let routes =
        json!([{"path": "/gate", "limits": [{"policy": "ample", "key": "{account}"}], "idempotency": idempotency}]);
    let gate = json!({"upstream": format!("http://{app}"), "account": "{header.x-user}", "routes": routes});
    api.put_until_in_force("/v1/gates/shop", &gate).await;
    Ok(())
}

impl Stack {
    /// Pays for `length`, and then waits for the last webhook.
    async fn run(&self, path: &str, connections: usize, length: Duration) -> anyhow::Result<Round> {
        let entrances = if path == "gate" { &self.gates[..] } else { std::slice::from_ref(&self.app) };
        let addresses: Vec<_> = entrances.iter().map(|it| it.url.trim_start_matches("http://").to_owned()).collect();
        let request = format!(
            "POST /{path} HTTP/1.1\r\nhost: shop\r\nx-user: {KEY_PLACEHOLDER}\r\nidempotency-key: {KEY_PLACEHOLDER}\r\n\
             content-type: application/json\r\ncontent-length: 13\r\n\r\n{{\"amount\":42}}"
        );
        let requests = (0..connections).map(|_| {
            let numbers = self.numbers.clone();
            RandomKeyRequests::new(Protocol::HTTP, request.clone().into_bytes(), move |slots| {
                let number = next_number(&numbers);
                slots.copy_from_slice(&[number % ACCOUNTS, number]);
            })
        });
        let [database, app, nodes, usual] = &self.meters;
        let read = async || [database.read().await, app.read().await, nodes.read().await, usual.read().await];
        let (paid_before, before, began) = (self.paid().await, read().await, Instant::now());
        let load = Load::start(&addresses, requests);
        load.begin_measuring();
        load.drive_until(lazy_sleep(length)).await;
        load.wait_for_first_result().await;
        let measured = load.stop().await;
        ensure!(measured.statuses.keys().eq([&200]), "{path}: responses by status: {}", measured.status_summary());
        let paid = self.paid().await;
        while self.delivered.load(Ordering::Relaxed) < paid {
            ensure!(began.elapsed() < length + DRAIN_MAX, "{path}: some payments have no webhook");
            lazy_sleep(Duration::from_millis(2)).await;
        }
        let (jobs, elapsed, after) = ((paid - paid_before) as f64, began.elapsed(), read().await);
        let [database, app, nodes, usual] = [0, 1, 2, 3].map(|at| before[at].usage_until(&after[at]));
        let (entries, rest) = if path.starts_with("usual") { (0.0, usual) } else { (nodes.entries, nodes) };
        let cpu_us = [database, app, rest].map(|used| used.cpu_us / jobs);
        Ok(Round { jobs_per_s: jobs / elapsed.as_secs_f64(), cpu_us, entries: entries / jobs })
    }

    async fn paid(&self) -> u64 {
        self.app.get("/").await.parse()
    }
}

fn print_table(rounds: &[Vec<Round>]) {
    println!(
        "\n| way | jobs/s | over the usual stack | µs in database / app / nodes or worker | log entries |\n|---|---|---|---|---|"
    );
    for ((name, _, peer), own) in WAYS.iter().zip(rounds) {
        let ratios = own.iter().zip(&rounds[*peer]).map(|(own, peer)| own.jobs_per_s / peer.jobs_per_s);
        let [database, app, rest] = [0, 1, 2].map(|at| median(own, |round| round.cpu_us[at]));
        let (per_s, entries) = (median(own, |round| round.jobs_per_s), median(own, |round| round.entries));
        let ratio = Ratio::from_rounds(ratios.collect());
        println!("| {name} | {per_s:.0} | {ratio} | {database:.0} / {app:.0} / {rest:.0} | {entries:.2} |");
    }
}
