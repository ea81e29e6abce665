//! `onceward-payments` is a small payments service. Clients can safely retry its `POST /payments` as often as they
//! like.
//!
//! It is an example, written as a user of Onceward would write it: it uses only the HTTP API of Onceward, and keeps its
//! payments in its own SQLite file. Read [`attempt`] first, then `RECIPE.md` in the directory of this crate.

mod api;
mod attempt;
mod demo;
mod event;
mod fingerprint;
mod idempotency_key;
mod ledger;
mod problem;
mod response;

use std::{net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use anyhow::{Context, Result};
use clap::Parser;
use onceward_client::Onceward;
use tokio::{
    net::TcpListener,
    signal::unix::{SignalKind, signal},
};

use crate::{
    attempt::{CallSettings, Service},
    demo::Rehearsal,
    ledger::Ledger,
};

#[derive(Debug, Parser)]
#[command(name = "onceward-payments", version, about = "A payments service that pays once, however often it is asked")]
struct Options {
    /// The address to listen on; with port 0 the system chooses a port, which the first line of the output shows
    #[arg(long, default_value = "127.0.0.1:4080")]
    listen: SocketAddr,
    /// The SQLite file; created if it does not exist
    #[arg(long, default_value = "payments.sqlite")]
    database: PathBuf,
    /// The address of an Onceward node; repeat this for every node
    #[arg(long, default_values_t = [4001, 4002, 4003].map(|port| format!("http://127.0.0.1:{port}")))]
    onceward: Vec<String>,
    /// The token of this service for Onceward
    #[arg(long, env = "ONCEWARD_TOKEN", hide_env_values = true)]
    onceward_token: Option<String>,
    /// How long one step (limit, begin, complete) may ask nodes before it gives up
    #[arg(long, default_value_t = 5_000)]
    deadline_ms: u64,
    /// The rate limit policy for payments
    #[arg(long, default_value = "payments")]
    policy: String,
    /// After this time an attempt counts as dead, and another one may take over its key
    #[arg(long, default_value_t = 30_000)]
    lease_ms: u64,
    /// How long a completed key is remembered
    #[arg(long, default_value_t = 86_400_000)]
    ttl_ms: u64,
    /// Allows the following options and the header X-Demo-Pause: STEP=MS, for tests and demonstrations
    #[arg(long)]
    demo: bool,
    /// How long every attempt works before it pays
    #[arg(long, requires = "demo", default_value_t = 0)]
    work_ms: u64,
    /// The step at which every attempt aborts the process
    #[arg(long, requires = "demo", value_name = "STEP")]
    crash_at: Option<demo::Step>,
}

#[tokio::main]
async fn main() -> Result<()> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_target(false).init();
    let options = Options::parse();
    let ledger = Ledger::open(&options.database)
        .with_context(|| format!("the database {} cannot be opened", options.database.display()))?;
    let service = Service {
        onceward: Onceward::new(options.onceward)?
            .with_token(options.onceward_token)
            .with_deadline(Duration::from_millis(options.deadline_ms)),
        ledger: Arc::new(ledger),
        settings: CallSettings { policy: options.policy, lease_ms: options.lease_ms, ttl_ms: options.ttl_ms },
        rehearsal: options
            .demo
            .then_some(Rehearsal { crash_at: options.crash_at, work: Duration::from_millis(options.work_ms) }),
    };
    let listener =
        TcpListener::bind(options.listen).await.with_context(|| format!("cannot listen on {}", options.listen))?;
    println!("listening on http://{}", listener.local_addr()?);
    axum::serve(listener, api::routes(Arc::new(service))).with_graceful_shutdown(terminated()).await?;
    Ok(())
}

/// Waits for a signal to stop. Requests in flight get their responses before the process exits. Any that don't are in
/// the same state as if the process had been killed.
async fn terminated() {
    let Ok(mut terminate) = signal(SignalKind::terminate()) else { return std::future::pending().await };
    tokio::select! {
        _ = terminate.recv() => {}
        _ = tokio::signal::ctrl_c() => {}
    }
}
