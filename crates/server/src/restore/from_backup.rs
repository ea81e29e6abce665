//! `onceward restore` and `onceward backup verify`.

use std::{
    env, fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    process::ExitCode,
};

use clap::Args;
use onceward_backup::{Backup, Location};
use onceward_core::restore::RestoreRecord;
use onceward_settings::Settings;
use onceward_shard::{OsEntropy, Restoration};
use onceward_storage::RestoreDir;

use super::{
    UnknownKeysArgs, begin_restore, cancel_on_stop_signal, check_secrets, checked_restore_time_ms, claim_data_dir,
    cluster_id, finish_restore, loader::load_shards, restore_target, to_process_error,
};
use crate::{
    cli::{SettingsArgs, build_runtime, load_settings},
    process::ProcessError,
};

const COPY_PREFIX: &str = "onceward-verify-";

/// Run it on one node, whose data directory must be empty. It prints the id of the new cluster. If it is interrupted,
/// repeat it.
#[derive(Args)]
pub struct RestoreArgs {
    #[command(flatten)]
    source: BackupSourceArgs,
    #[command(flatten)]
    unknown_keys: UnknownKeysArgs,
    /// Does nothing, and succeeds, if the data directory is not empty.
    #[arg(long)]
    if_empty: bool,
    #[command(flatten)]
    settings: SettingsArgs,
}

/// It opens no port, sends no webhook and doesn't touch node.data_dir. The settings give it webhooks.keys and the way
/// to S3.
#[derive(Args)]
pub struct VerifyArgs {
    #[command(flatten)]
    source: BackupSourceArgs,
    /// The directory for the temporary restored copy. Default: TMPDIR, or else /tmp.
    #[arg(long, value_name = "DIR")]
    temp_dir: Option<PathBuf>,
    /// Doesn't check that webhooks.keys decrypts the secrets in the backup.
    #[arg(long)]
    skip_keys: bool,
    #[command(flatten)]
    settings: SettingsArgs,
}

#[derive(Args)]
struct BackupSourceArgs {
    /// A directory, or s3://BUCKET/PREFIX.
    #[arg(long, value_name = "PLACE")]
    from: String,
    /// An id from `onceward backup list`. Default: the newest backup.
    #[arg(long, value_name = "ID")]
    backup: Option<String>,
    /// Takes only a backup of this cluster.
    #[arg(long, value_name = "ID", value_parser = cluster_id)]
    cluster_id: Option<u128>,
}

pub fn restore(args: RestoreArgs) -> Result<ExitCode, ProcessError> {
    let settings = load_settings(args.settings);
    let data_dir = &settings.node.data_dir;
    let dir = match args.if_empty {
        true => RestoreDir::claim(data_dir).map_err(to_process_error)?,
        false => Some(claim_data_dir(data_dir)?),
    };
    let Some(dir) = dir else {
        eprintln!("onceward: the data directory {} is not empty, so nothing is restored", data_dir.display());
        return Ok(ExitCode::SUCCESS);
    };
    let (restoration, restored) = block_on_until_stopped(load_backup(&args.source, &dir, &settings, true))?;
    finish_restore(
        restoration,
        dir,
        &settings,
        RestoreRecord { doubts_keys: args.unknown_keys.doubt_unknown_keys, ..restored },
    )
}

pub fn verify(args: VerifyArgs) -> Result<ExitCode, ProcessError> {
    let settings = load_settings(args.settings);
    let parent = args.temp_dir.unwrap_or_else(env::temp_dir);
    remove_stale_verify_dirs(&parent);
    let temporary = tempfile::Builder::new().prefix(COPY_PREFIX).tempdir_in(&parent);
    let temporary = temporary.map_err(|error| to_process_error(format!("--temp-dir {}: {error}", parent.display())))?;
    // The directory is never marked as finished, so no node can start on the copy even if this process is killed.
    let dir = claim_data_dir(temporary.path())?;
    let (restoration, restored) = block_on_until_stopped(load_backup(&args.source, &dir, &settings, !args.skip_keys))?;
    let (_, restored) =
        restoration.finish(&restore_target(&settings), restored, &OsEntropy).map_err(to_process_error)?;
    let keys = if args.skip_keys { "Its keys were not checked." } else { "All its secrets can be read." };
    println!("Verified {}: it can be restored, and the hashes of all shards match. {keys}", restored.source);
    Ok(ExitCode::SUCCESS)
}

/// Removes the temporary copies that this user's killed `verify` commands have left behind. A running command holds the
/// lock on its directory, so its copy stays.
fn remove_stale_verify_dirs(parent: &Path) {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let is_own = |it: fs::Metadata| it.is_dir() && it.uid() == rustix::process::geteuid().as_raw();
        if entry.file_name().to_string_lossy().starts_with(COPY_PREFIX) && entry.metadata().is_ok_and(is_own) {
            RestoreDir::remove_if_interrupted(&entry.path());
        }
    }
}

fn block_on_until_stopped<T>(work: impl Future<Output = Result<T, ProcessError>>) -> Result<T, ProcessError> {
    let runtime = build_runtime()?;
    let done = runtime.block_on(cancel_on_stop_signal(work));
    // Don't wait for blocking tasks, because a read may hang forever.
    runtime.shutdown_background();
    done
}

/// Chooses the backup, and loads it into the directory.
async fn load_backup(
    source: &BackupSourceArgs,
    dir: &RestoreDir,
    settings: &Settings,
    checks_keys: bool,
) -> Result<(Restoration, RestoreRecord), ProcessError> {
    let location =
        Location::open(&source.from, &crate::backup::s3_config(&settings.backup)).map_err(to_process_error)?;
    let of_cluster = source.cluster_id.map(|id| format!("{id:032x}"));
    let backup =
        location.select_backup(source.backup.as_deref(), of_cluster.as_deref()).await.map_err(to_process_error)?;
    let manifest = &backup.manifest;
    let former_cluster_id =
        cluster_id(&manifest.cluster_id).map_err(|why| to_process_error(format!("the backup is damaged: {why}")))?;
    restore_target(settings).check_format_supported(manifest.format).map_err(to_process_error)?;
    if checks_keys {
        check_encryption_keys_present(&backup, settings)?;
    }
    let restored = RestoreRecord {
        source: format!("the backup {}", manifest.id),
        previous_cluster_id: former_cluster_id,
        lost_from_wall_ms: manifest.began_ms,
        restored_wall_ms: checked_restore_time_ms(manifest.ended_ms)?,
        indeterminate: 0,
        holds_deliveries: true,
        doubts_keys: false,
    };

    let restoration = begin_restore(dir, settings, manifest.data_shards)?;
    load_shards(&backup, &restoration)?;
    for shard in restoration.shards().filter(|_| checks_keys) {
        check_secrets(&restoration, shard, settings)?;
    }
    // Take the restore time again, because the old cluster may have kept serving while the rows were loaded.
    Ok((restoration, RestoreRecord { restored_wall_ms: checked_restore_time_ms(manifest.ended_ms)?, ..restored }))
}

fn check_encryption_keys_present(backup: &Backup, settings: &Settings) -> Result<(), ProcessError> {
    let lacking = backup.manifest.key_ids.iter().filter(|id| settings.webhooks.keys.iter().all(|key| key.id != **id));
    let lacking: Vec<String> = lacking.map(u32::to_string).collect();
    if lacking.is_empty() {
        return Ok(());
    }
    Err(to_process_error(format!(
        "the backup has secrets that were encrypted with the key {}, which webhooks.keys lacks: use the old cluster's keys",
        lacking.join(" and the key ")
    )))
}
