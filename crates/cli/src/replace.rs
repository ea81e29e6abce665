//! `onceward replace`: allows a node that lost its disk to rejoin the cluster. The request goes to a node that is still
//! serving.

use std::process::ExitCode;

use clap::Args;
use hyper::Method;

use crate::{client::ApiRequest, error::CliError, output::print, target::ClusterOptions};

/// The token needs the permission `cluster`. It is refused unless the other nodes that are up are a majority in each
/// shard.
#[derive(Args)]
pub struct ReplaceArgs {
    /// The node that lost its disk.
    #[arg(value_name = "NODE_ID", value_parser = clap::value_parser!(u16).range(1..))]
    node: u16,
    /// Takes the replacement back, unless the node has come back empty already. It doesn't stop self-healing.
    #[arg(long)]
    cancel: bool,
    #[command(flatten)]
    target: ClusterOptions,
}

pub async fn run(ReplaceArgs { node, cancel, target }: ReplaceArgs) -> Result<ExitCode, CliError> {
    let (method, done) = match cancel {
        true => (Method::DELETE, "no longer awaits a replacement"),
        false => (Method::POST, "can come back: start it with an empty data directory"),
    };
    let request = ApiRequest::new(method, &["v1", "cluster", "nodes", &node.to_string(), "replace"], None);
    let response = target.client()?.send(&request).await?.error_for_status()?;
    print(&format!("node {node} {done}. {}", response.text))?;
    Ok(ExitCode::SUCCESS)
}
