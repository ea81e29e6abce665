//! `onceward replace`: asks a serving node to let a node that lost its disk come back.

use std::process::ExitCode;

use clap::Args;
use hyper::Method;

use crate::{client::ApiRequest, failure::Failure, output::print, target::Target};

/// The token needs the right `cluster`.
#[derive(Args)]
pub struct ReplaceArgs {
    /// The node that lost its disk.
    #[arg(value_name = "NODE_ID", value_parser = clap::value_parser!(u16).range(1..))]
    node: u16,
    #[command(flatten)]
    target: Target,
}

pub async fn run(ReplaceArgs { node, target }: ReplaceArgs) -> Result<ExitCode, Failure> {
    let question = ApiRequest::new(Method::POST, &["v1", "cluster", "nodes", &node.to_string(), "replace"], None);
    let answer = target.client()?.ask(&question).await?.succeeded()?;
    print(&format!("node {node} can come back: start it with an empty data directory. {}", answer.text))?;
    Ok(ExitCode::SUCCESS)
}
