//! The `receipts` scenario: the cost of a receipt, compared with the same app using a plain table of idempotency keys.

use std::path::Path;

use onceward_tests::{cluster::Cluster, ports::free_port};
use rustix::process::Signal;

use super::{
    edge::{Way, measure_in_rounds},
    report,
};
use crate::{
    connection::Protocol,
    keys::KEY_SLOT,
    options::Options,
    rounds::{ratio::Ratio, results::median},
    systems::{
        apps::{APPS, installed},
        postgres,
        process::Home,
        running::Running,
    },
};

pub async fn receipts(options: &Options, connections: usize) -> anyhow::Result<()> {
    let (database, cluster) = (postgres::alone().await?, Cluster::builder().start().await);
    let (home, port) = (Home::new()?, free_port().to_string());
    let mut server = home.command(Path::new("node"));
    server.args([&format!("{APPS}/payments_app.mjs"), &port, &installed("javascript")?]).env("NODE_ENV", "production");
    server.args(database.addresses()).args(cluster.apis().into_iter().map(|api| api.url));
    let (address, mut app) = (format!("127.0.0.1:{port}"), home.start("app", &mut server, Signal::TERM)?);
    app.wait_ready(&address, &Protocol::HTTP, b"GET / HTTP/1.1\r\nhost: localhost\r\n\r\n").await?;
    let kinds = [
        ("a table of keys", "table"),
        ("a table with a fingerprint, a response and an outbox", "outbox"),
        ("a receipt", "receipt"),
        ("a receipt and an event", "event"),
    ];
    let mut ways = kinds.map(|(name, path)| {
        let request = format!("POST /{path} HTTP/1.1\r\nhost: localhost\r\nidempotency-key: {path}{KEY_SLOT}\r\n\r\n");
        Way { name, addresses: vec![address.clone()], request: request.into_bytes(), rounds: Vec::new() }
    });
    report::heading("receipts", &format!("{connections} connections, medians of {} rounds", options.rounds()));
    measure_in_rounds(&mut ways, options, connections).await?;
    println!(
        "\n| with | payments/s | p50 in ms | payments/s over a table of keys | over one with an outbox |\n|---|---|---|---|---|"
    );
    for way in &ways {
        let (per_s, p50) = (way.per_s(), median(&way.rounds, |round| round.p50_ms));
        let [plain, with_outbox] = [0, 1].map(|table| Ratio::of(&way.rounds, &ways[table].rounds));
        println!("| {} | {per_s:.0} | {p50:.1} | {plain} | {with_outbox} |", way.name);
    }
    Ok(())
}
