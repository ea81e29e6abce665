//! The `receipts` scenario: the cost of a receipt, compared with the same app using a plain table of idempotency keys.

use std::path::Path;

use onceward_tests::{cluster::Cluster, ports::free_port};
use rustix::process::Signal;

use super::{
    edge::{MeasuredRequestPath, measure_in_rounds},
    report,
};
use crate::{
    connection::Protocol,
    keys::KEY_PLACEHOLDER,
    options::Options,
    rounds::{ratio::Ratio, results::median},
    systems::{
        apps::{APPS, dependencies_path},
        postgres,
        process::WorkDir,
        running_system::RunningSystem,
    },
};

pub async fn receipts(options: &Options, connections: usize) -> anyhow::Result<()> {
    let (database, cluster) = (postgres::start_standalone().await?, Cluster::builder().start().await);
    let (home, port) = (WorkDir::new()?, free_port().to_string());
    let mut server = home.command(Path::new("node"));
    server
        .args([&format!("{APPS}/payments_app.mjs"), &port, &dependencies_path("javascript")?])
        .env("NODE_ENV", "production");
    server.args(database.addresses()).args(cluster.apis().into_iter().map(|api| api.url));
    let (address, mut app) = (format!("127.0.0.1:{port}"), home.start("app", &mut server, Signal::TERM)?);
    app.wait_ready(&address, &Protocol::HTTP, b"GET / HTTP/1.1\r\nhost: localhost\r\n\r\n").await?;
    let kinds = [
        ("a table of keys", "table"),
        ("a table with a fingerprint, a response and an outbox", "outbox"),
        ("a receipt", "receipt"),
        ("a receipt and an event", "event"),
    ];
    let mut request_paths = kinds.map(|(name, path)| {
        let request =
            format!("POST /{path} HTTP/1.1\r\nhost: localhost\r\nidempotency-key: {path}{KEY_PLACEHOLDER}\r\n\r\n");
        MeasuredRequestPath {
            name,
            addresses: vec![address.clone()],
            request: request.into_bytes(),
            rounds: Vec::new(),
        }
    });
    report::print_heading("receipts", &format!("{connections} connections, medians of {} rounds", options.rounds()));
    measure_in_rounds(&mut request_paths, options, connections).await?;
    println!(
        "\n| with | payments/s | p50 in ms | payments/s over a table of keys | over one with an outbox |\n|---|---|---|---|---|"
    );
    for request_path in &request_paths {
        let (per_s, p50) = (request_path.requests_per_s(), median(&request_path.rounds, |round| round.p50_ms));
        let [plain, with_outbox] =
            [0, 1].map(|table| Ratio::from_throughput(&request_path.rounds, &request_paths[table].rounds));
        println!("| {} | {per_s:.0} | {p50:.1} | {plain} | {with_outbox} |", request_path.name);
    }
    Ok(())
}
