//! `onceward-demo` shows what Onceward does, on a running cluster. Every step prints the request and the response, and
//! fails if the response is not the guaranteed one. Each run uses new keys.

mod api;
mod cluster;
mod edge;
mod limits;
mod payments;
mod receiver;
mod shop;
mod story;
mod webhooks;

use std::{net::SocketAddr, path::PathBuf, process::ExitCode};

use anyhow::{Context, Result};
use clap::{Parser, Subcommand};
use tokio::signal::unix::{SignalKind, signal};

#[derive(Debug, Parser)]
#[command(name = "scripts/demo", version, about = "Shows what Onceward does on the running cluster")]
struct Options {
    /// The address of a node; may be repeated
    #[arg(long, default_values_t = [4001, 4002, 4003].map(|port| format!("http://127.0.0.1:{port}")))]
    url: Vec<String>,
    /// The script that kills and starts nodes; without it, the demo doesn't kill a leader
    #[arg(long)]
    cluster_script: Option<PathBuf>,
    /// The payments service; the default is the one next to this program
    #[arg(long)]
    payments: Option<PathBuf>,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Puts an API behind a gate and shows what that gives it
    Edge {
        /// The URL of the API, which `api` serves
        #[arg(long)]
        api: String,
    },
    /// Serves a small API
    Api {
        #[arg(long)]
        listen: SocketAddr,
    },
}

#[tokio::main]
async fn main() -> ExitCode {
    let options = Options::parse();
    let result = tokio::select! {
        result = run_demo(options) => result,
        // Dropping the demo's future stops everything that it started, and restarts a node that it killed.
        () = interrupted() => Err(anyhow::anyhow!("the demo was interrupted")),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("\nThe demo failed: {error:#}");
            ExitCode::FAILURE
        }
    }
}

async fn run_demo(options: Options) -> Result<()> {
    match options.command {
        Some(Command::Api { listen }) => return api::serve(listen).await,
        Some(Command::Edge { api }) => {
            let script = options.cluster_script.context("--cluster-script is missing")?;
            return edge::run_story(&options.url, script, &api).await;
        }
        None => {}
    }
    let payments = match options.payments {
        Some(path) => path,
        None => std::env::current_exe()?.with_file_name("onceward-payments"),
    };
    story::run_story(&options.url, options.cluster_script, payments).await
}

async fn interrupted() {
    let (Ok(mut terminate), Ok(mut hang_up)) = (signal(SignalKind::terminate()), signal(SignalKind::hangup())) else {
        return std::future::pending().await;
    };
    tokio::select! {
        _ = terminate.recv() => {}
        _ = hang_up.recv() => {}
        _ = tokio::signal::ctrl_c() => {}
    }
}

fn heading(text: &str) {
    println!("\n{text}");
}
