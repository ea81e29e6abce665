//! `onceward apply`, `diff` and `export`: the configuration of a cluster as files.
//!
//! - `files`, `references`, `envoy_domain`: read the files
//! - `comparison`: has a node validate them, and reports the differences
//! - `apply_change`: makes the changes
//! - `export`: writes a file
//!
//! No state is kept between runs. Each run compares the files with the cluster again, so it continues where an
//! interrupted run stopped.

mod apply_change;
mod coercion;
mod comparison;
mod envoy_domain;
pub mod export;
mod files;
mod folders;
mod references;
mod section;

use std::{path::PathBuf, process::ExitCode};

use clap::Args;
use comparison::{ConfigurationDiff, EntryChange};
pub use files::Configuration;

use crate::{
    EXIT_NO,
    client::Client,
    error::CliError,
    input::ask_confirmation,
    output::{pluralize, print},
    target::ClusterOptions,
};

const NO_DIFFERENCE: &str = "The cluster has this configuration already.";

#[derive(Args)]
pub struct FileArgs {
    /// A file in YAML or JSON, a folder of such files, or - for the standard input. Can be repeated.
    #[arg(long = "file", short = 'f', value_name = "PATH", default_value = "onceward.yaml")]
    files: Vec<PathBuf>,
    #[command(flatten)]
    flags: RunFlags,
    #[command(flatten)]
    target: ClusterOptions,
}

#[derive(Args, Clone, Copy, Default)]
pub struct RunFlags {
    /// Also deletes entries that the files don't list, in the sections that they contain.
    #[arg(long)]
    prune: bool,
    /// Allows changes that probably lose events or bill wrongly, such as removing a plan that keys have.
    #[arg(long)]
    force: bool,
}

pub async fn diff(FileArgs { files, flags, target }: FileArgs) -> Result<ExitCode, CliError> {
    let configuration = Configuration::read(&files, flags)?;
    let comparison = ConfigurationDiff::fetch(&target.connect().await?, &configuration, flags, true).await?;
    comparison.print(&configuration, print)?;
    if comparison.changes.is_empty() {
        print(NO_DIFFERENCE)?;
        return Ok(ExitCode::SUCCESS);
    }
    Ok(ExitCode::from(EXIT_NO))
}

pub async fn run_apply(FileArgs { files, flags, target }: FileArgs) -> Result<ExitCode, CliError> {
    let configuration = Configuration::read(&files, flags)?;
    apply(&target.connect().await?, &configuration, flags, print).await
}

/// Makes the changes, and reports them with `print`.
pub async fn apply(
    client: &Client,
    configuration: &Configuration,
    flags: RunFlags,
    print: fn(&str) -> Result<(), CliError>,
) -> Result<ExitCode, CliError> {
    let comparison = ConfigurationDiff::fetch(client, configuration, flags, false).await?;
    comparison.print(configuration, print)?;
    let changes = &comparison.changes;
    if changes.is_empty() {
        print(NO_DIFFERENCE)?;
        return Ok(ExitCode::SUCCESS);
    }
    if changes.iter().any(EntryChange::is_deletion) && !ask_confirmation("Type yes to delete this:") {
        print("Nothing was changed.")?;
        return Ok(ExitCode::from(EXIT_NO));
    }
    let all = pluralize(changes.len() as u64, "change");
    for (made, change) in changes.iter().enumerate() {
        apply_change::apply_change(client, change, configuration, flags.force).await.map_err(|failure| {
            let failure =
                CliError::new(configuration.secrets.redact(&failure.to_string())).with_location(change.title());
            failure
                .with_progress_note(format_args!("This run has made {made} of {all}. The next one goes on from there."))
        })?;
    }
    // Runs that overlap can leave a mix of their files, which the last one to end must not call a success.
    let failure = match ConfigurationDiff::cluster_matches(client, configuration, flags).await {
        Ok(true) => return print(&format!("Applied {all}.")).map(|()| ExitCode::SUCCESS),
        Ok(false) => CliError::new("somebody else has changed the cluster meanwhile, so it differs from the files")
            .with_advice("run `onceward diff` once they have finished"),
        Err(failure) => failure,
    };
    Err(failure.with_progress_note(format_args!("This run has made its {all}.")))
}
