//! `onceward backup` and `onceward backup list`.

use std::{
    io::{self, Write},
    path::PathBuf,
    process::ExitCode,
    sync::Mutex,
    time::{Duration, Instant},
};

use clap::{Args, Subcommand};
use onceward_backup::{BackupJob, BackupProgress, CatalogEntry, Error, Location, S3Config, take_backup};
use onceward_cli::{
    output::{format_table, print},
    target::ClusterOptions,
};
use serde_json::{Value, json};

use super::{RETRY_TIMEOUT, clear_text_warning, remote::RemoteSource};
use crate::{
    cli::{build_runtime, load_settings_file},
    process::{ProcessError, StopSignals},
    restore,
};

/// The minimum interval between messages about retries and about the progress within a shard.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct BackupArgs {
    #[command(subcommand)]
    command: Option<BackupCommand>,
    /// A directory, or s3://BUCKET/PREFIX. The backup gets a folder of its own there. For S3, set AWS_ACCESS_KEY_ID,
    /// AWS_SECRET_ACCESS_KEY, and AWS_REGION or AWS_ENDPOINT_URL.
    #[arg(long, value_name = "PLACE", required = true)]
    to: Option<String>,
    /// Prints the manifest as JSON, instead of the id.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    store: StoreArgs,
    #[command(flatten)]
    target: ClusterOptions,
}

#[derive(Args)]
struct StoreArgs {
    /// A node's settings file, whose `backup` section configures S3 access.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
}

impl StoreArgs {
    fn open(self, location: &str) -> Result<Location, Error> {
        Location::open(
            location,
            &self.config.map_or_else(S3Config::from_env, |file| super::s3_config(&load_settings_file(file).backup)),
        )
    }
}

#[derive(Subcommand)]
enum BackupCommand {
    /// Lists the backups in a directory or bucket, oldest first. It reads their manifests and the sizes of their files.
    List {
        /// A directory, or s3://BUCKET/PREFIX.
        #[arg(long, value_name = "PLACE")]
        from: String,
        /// Prints the manifests as JSON.
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        store: StoreArgs,
    },
    /// Restores a backup to a temporary directory and compares its hashes. It delivers nothing.
    Verify(Box<restore::VerifyArgs>),
}

fn to_process_error(error: impl ToString) -> ProcessError {
    ProcessError::Start(error.to_string())
}

pub(crate) fn run(BackupArgs { command, to, json, store, target }: BackupArgs) -> Result<ExitCode, ProcessError> {
    let text = match command {
        Some(BackupCommand::Verify(args)) => return restore::verify(*args),
        Some(BackupCommand::List { from, json, store }) => {
            build_runtime()?.block_on(list(store, &from, json)).map_err(to_process_error)?
        }
        None => build_runtime()?.block_on(back_up(store, &to.unwrap_or_default(), json, target))?,
    };
    print(&text).map(|()| ExitCode::SUCCESS).map_err(to_process_error)
}

/// Prints a line to standard error. Write errors are ignored, because it may be a file on the disk that is full.
fn print_status(line: &str) {
    let _ = writeln!(io::stderr(), "{line}");
}

async fn back_up(store: StoreArgs, to: &str, json: bool, target: ClusterOptions) -> Result<String, ProcessError> {
    let location = store.open(to).map_err(to_process_error)?;
    let source = RemoteSource::new(target.client().map_err(to_process_error)?);
    let printed_at = Mutex::new(Instant::now());
    let progress = |progress: BackupProgress<'_>| {
        let Ok(mut printed_at) = printed_at.lock() else { return };
        print_status(&match progress {
            BackupProgress::Stored { file, done, all } => {
                format!("{done}/{all}: shard {} has {} rows in {}", file.shard, file.rows, format_size(file.bytes))
            }
            _ if printed_at.elapsed() < PROGRESS_INTERVAL => return,
            BackupProgress::Copying { shard, bytes } => format!("shard {shard}: {} so far", format_size(bytes)),
            BackupProgress::Retrying(error) => format!("trying again: {error}"),
        });
        *printed_at = Instant::now();
    };
    let mut signals = StopSignals::new().map_err(to_process_error)?;
    let plan = BackupJob {
        source: &source,
        location: &location,
        scheduled: false,
        retry_for: RETRY_TIMEOUT,
        progress: &progress,
    };
    let manifest = take_backup(&plan, signals.next()).await.map_err(to_process_error)?;
    let (location, began) = (location.display_path(&manifest.id), manifest.began_rfc3339());
    print_status(&format!("{location} has everything from before {began}, in {}.", format_size(manifest.bytes())));
    if !manifest.key_ids.is_empty() {
        let ids: Vec<String> = manifest.key_ids.iter().map(u32::to_string).collect();
        print_status(&format!("A restore needs these webhooks.keys, which are not in the backup: {}.", ids.join(", ")));
    }
    if let Some(warning) = clear_text_warning(&manifest) {
        print_status(&format!("onceward: warning: {warning}"));
    }
    Ok(if json { json!(manifest).to_string() } else { manifest.id })
}

async fn list(store: StoreArgs, from: &str, json: bool) -> Result<String, Error> {
    let (location, mut listed) = (store.open(from)?, Vec::new());
    for backup in location.list().await? {
        let soundness = match &backup.manifest {
            Ok(manifest) => location.check_file_sizes(&backup.folder, manifest).await,
            Err(error) => Err(error.clone()),
        };
        let state = match &soundness {
            Ok(()) => "complete",
            Err(Error::Incomplete { .. }) => "incomplete",
            Err(Error::Damaged { .. }) => "damaged",
            Err(Error::Refused(_)) => "too_new",
            Err(Error::Store { .. } | Error::Unavailable(_)) => "unreadable",
        };
        if let Some(error) = soundness.err().filter(|_| !backup.is_incomplete()) {
            print_status(&format!("onceward: warning: {error}"));
        }
        listed.push((backup, state));
    }
    if json {
        let entry = |(it, state): &(CatalogEntry, _)| json!({ "id": it.id(), "state": state, "manifest": it.manifest.as_ref().ok() });
        return Ok(listed.iter().map(entry).collect::<Value>().to_string());
    }
    let rows = listed.iter().map(|(it, state)| {
        let [began, size, taken] = it.manifest.as_ref().map_or_else(
            |_| Default::default(),
            |it| {
                [
                    it.began_rfc3339(),
                    format_size(it.bytes()),
                    if it.scheduled { "schedule" } else { "command" }.to_owned(),
                ]
            },
        );
        [it.id().to_owned(), (*state).to_owned(), began, size, taken]
    });
    Ok(format_table(["ID", "STATE", "BEGAN", "SIZE", "TAKEN BY"], rows))
}

fn format_size(bytes: u64) -> String {
    match bytes {
        0..1_000_000 => format!("{} kB", bytes.div_ceil(1_000)),
        1_000_000..1_000_000_000 => format!("{:.1} MB", bytes as f64 / 1e6),
        _ => format!("{:.2} GB", bytes as f64 / 1e9),
    }
}
