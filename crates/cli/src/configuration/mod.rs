//! `onceward apply`, `diff` and `export`: the configuration of a cluster as files.
//!
//! - `files`, `references`, `envoy_domain`: read the files
//! - `comparison`: has a node validate them, and reports the differences
//! - `apply_change`: makes the changes
//! - `export`: writes a file
//!
//! No state is kept between runs. Each run compares the files with the cluster again, so it continues where an
//! interrupted run stopped.

mod calls;
mod comparison;
mod domain;
pub mod export;
mod files;
mod folders;
mod references;
mod section;
mod types;

use std::{path::PathBuf, process::ExitCode};

use clap::Args;
use comparison::Comparison;
pub use files::Configuration;

use crate::{
    EXIT_NO,
    client::Client,
    failure::Failure,
    input::is_confirmed,
    output::{counted, print},
    target::Target,
};

const NO_DIFFERENCE: &str = "The cluster has this configuration already.";

#[derive(Args)]
pub struct FileArgs {
    /// A file in YAML or JSON, a folder of such files, or - for the standard input. Can be repeated.
    #[arg(long = "file", short = 'f', value_name = "PATH", default_value = "onceward.yaml")]
    files: Vec<PathBuf>,
    /// Also deletes entries that the files don't list, in the sections that they contain.
    #[arg(long)]
    prune: bool,
    #[command(flatten)]
    target: Target,
}

pub async fn diff(FileArgs { files, prune, target }: FileArgs) -> Result<ExitCode, Failure> {
    let configuration = Configuration::read(&files, prune)?;
    let comparison = Comparison::fetch(&target.reached().await?, &configuration, prune, true).await?;
    comparison.print(&configuration)?;
    if comparison.changes.is_empty() {
        print(NO_DIFFERENCE)?;
        return Ok(ExitCode::SUCCESS);
    }
    Ok(ExitCode::from(EXIT_NO))
}

pub async fn run_apply(FileArgs { files, prune, target }: FileArgs) -> Result<ExitCode, Failure> {
    let configuration = Configuration::read(&files, prune)?;
    apply(&target.reached().await?, &configuration, prune).await
}

pub async fn apply(client: &Client, configuration: &Configuration, prune: bool) -> Result<ExitCode, Failure> {
    let comparison = Comparison::fetch(client, configuration, prune, false).await?;
    comparison.print(configuration)?;
    let changes = &comparison.changes;
    if changes.is_empty() {
        print(NO_DIFFERENCE)?;
        return Ok(ExitCode::SUCCESS);
    }
    if changes.iter().any(comparison::Change::deletes) && !is_confirmed("Type yes to delete this:") {
        print("Nothing was changed.")?;
        return Ok(ExitCode::from(EXIT_NO));
    }
    let all = counted(changes.len() as u64, "change");
    for (made, change) in changes.iter().enumerate() {
        calls::make(client, change, configuration).await.map_err(|failure| {
            let failure = Failure::new(configuration.secrets.hide(&failure.to_string())).at(change.title());
            failure.after(format_args!("This run has made {made} of {all}. The next one goes on from there."))
        })?;
    }
    print(&format!("Applied {all}."))?;
    Ok(ExitCode::SUCCESS)
}
