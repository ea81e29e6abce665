//! The offline commands that create a new cluster: [`restore`] from a backup, and [`recover`] from the surviving data
//! directories of an old cluster. [`verify`] does a trial restore.

mod from_backup;
mod from_survivors;
mod loader;

use std::{fmt::Display, path::Path, process::ExitCode, sync::Arc};

use clap::{ArgAction, Args};
pub use from_backup::{RestoreArgs, VerifyArgs, restore, verify};
pub use from_survivors::{RecoverArgs, recover};
use onceward_core::{
    cluster::{NodeId, ShardId},
    format::Format,
    restore::RestoreRecord,
};
use onceward_dispatch::SecretPurpose;
use onceward_services::instant::Instant;
use onceward_settings::Settings;
use onceward_shard::{OsEntropy, PeerConfig, Restoration, RestoreTarget};
use onceward_storage::{RestoreDir, Store};

use crate::{
    node,
    process::{ProcessError, StopSignals},
};

/// How far this machine's clock may be behind the clocks of the old cluster.
const CLOCK_BEHIND_MAX_MS: u64 = 300_000;

#[derive(Args)]
struct UnknownKeysArgs {
    /// Makes every idempotency key without a record indeterminate, until `onceward restored trust-unknown-keys`. With
    /// `=false`, for drills, a key whose record is lost runs again.
    #[arg(
        long, value_name = "BOOL", action = ArgAction::Set, num_args = 0..=1, require_equals = true,
        default_value_t = true, default_missing_value = "true"
    )]
    doubt_unknown_keys: bool,
}

fn to_process_error(error: impl Display) -> ProcessError {
    ProcessError::Start(error.to_string())
}

/// Runs `work`, and turns a stop signal into an error, so that the work's files are cleaned up.
async fn cancel_on_stop_signal<T>(work: impl Future<Output = Result<T, ProcessError>>) -> Result<T, ProcessError> {
    let mut signals = StopSignals::new().map_err(to_process_error)?;
    tokio::select! {
        done = work => done,
        () = signals.next() => Err(to_process_error("the command was stopped")),
    }
}

/// Parses a cluster id as `init` and `status` print it.
fn cluster_id(text: &str) -> Result<u128, String> {
    let id = u128::from_str_radix(text, 16).ok().filter(|_| text.len() == 32);
    id.ok_or_else(|| "a cluster's id has 32 hexadecimal digits".to_owned())
}

fn claim_data_dir(dir: &Path) -> Result<RestoreDir, ProcessError> {
    RestoreDir::claim(dir).map_err(to_process_error)?.ok_or_else(|| {
        to_process_error(format!(
            "the data directory {} is not empty, and nothing in it is overwritten: move it away, or name another with --data-dir",
            dir.display()
        ))
    })
}

fn begin_restore(dir: &RestoreDir, settings: &Settings, data_shards: u16) -> Result<Restoration, ProcessError> {
    let store = dir.open(&node::store_options(&settings.storage)).map_err(to_process_error)?;
    store.upgrade_format(restore_target(settings).format).map_err(to_process_error)?;
    Restoration::begin(Arc::new(store), data_shards, settings.storage.min_free_bytes).map_err(to_process_error)
}

/// Returns the time of the restore. Fencing tokens continue from it, so this fails if the clock is obviously wrong.
fn checked_restore_time_ms(old_cluster_ms: u64) -> Result<u64, ProcessError> {
    let now_ms = node::clock().wall_ms();
    if now_ms.saturating_add(CLOCK_BEHIND_MAX_MS) < old_cluster_ms || now_ms > RestoreRecord::WALL_MS_MAX {
        let (now, then) = (Instant::from_wall_ms(now_ms), Instant::from_wall_ms(old_cluster_ms));
        return Err(to_process_error(format!(
            "this machine's clock says {now}, and the data is from {then}. Fencing tokens go on from the time of the restore, so \
             set the clock first"
        )));
    }
    Ok(now_ms)
}

/// Checks that every confidential value in a loaded shard can be decrypted. That also detects a wrong key with the
/// right id.
fn check_secrets(restoration: &Restoration, shard: ShardId, settings: &Settings) -> Result<(), ProcessError> {
    let (vault, mut after) = (settings.webhooks.build_vault(), None);
    for gate in if shard.is_system() { restoration.gates().map_err(to_process_error)? } else { Vec::new() } {
        if let Some(why) = gate.spec.secrets().find_map(|secret| vault.open(SecretPurpose::Receiving, secret).err()) {
            return Err(to_process_error(format!(
                "webhooks.keys can't decrypt a secret of the gate {}: {why}",
                gate.name
            )));
        }
    }
    loop {
        let page = restoration.endpoint_secrets_page(shard, after).map_err(to_process_error)?;
        for (endpoint, values) in &page.endpoints {
            if let Some(why) = values.iter().find_map(|(purpose, value)| vault.open(*purpose, value).err()) {
                let endpoint = endpoint.endpoint;
                return Err(to_process_error(format!(
                    "webhooks.keys can't decrypt a secret of the endpoint {endpoint}: {why}"
                )));
            }
        }
        let Some((last, _)) = page.endpoints.last() else { return Ok(()) };
        after = Some(*last);
    }
}

fn restore_target(settings: &Settings) -> RestoreTarget {
    let peers = settings
        .nodes()
        .into_iter()
        .map(|node| (NodeId(node.id), PeerConfig { peer_address: node.peer_address, http_address: node.http_address }));
    RestoreTarget {
        node: NodeId(settings.node.id),
        peers: peers.collect(),
        replicas: settings.cluster.replicas as u8,
        format: settings.node.max_format.map_or(Format::NEWEST, Format),
    }
}

/// Turns the directory into the data directory of the new cluster's first node. Prints the cluster id, and the
/// operator's next steps.
fn finish_restore(
    restoration: Restoration,
    dir: RestoreDir,
    settings: &Settings,
    restored: RestoreRecord,
) -> Result<ExitCode, ProcessError> {
    let cluster = restore_target(settings);
    let (cluster_id, restored) = restoration.finish(&cluster, restored, &OsEntropy).map_err(to_process_error)?;
    dir.finish().map_err(to_process_error)?;
    eprintln!(
        "{} is node {} of a new cluster, made from {}.",
        settings.node.data_dir.display(),
        cluster.node,
        restored.source
    );
    if restored.lost_from_wall_ms == 0 {
        eprintln!("What the old cluster did at any time may be missing.");
    } else if restored.lost_from_wall_ms < restored.restored_wall_ms {
        eprintln!(
            "What the old cluster did from {} on may be missing.",
            Instant::from_wall_ms(restored.lost_from_wall_ms)
        );
    }
    eprintln!("Idempotency keys that had no outcome, and are indeterminate now: {}.", restored.indeterminate);
    eprintln!(
        "{}",
        match restored.doubts_keys {
            true => "Keys without a record are indeterminate, too, until `onceward restored trust-unknown-keys`.",
            false => "A key that was begun in the lost time runs again, because of --doubt-unknown-keys=false.",
        }
    );
    eprintln!("No webhook is sent until `onceward restored release-deliveries`.");
    let others = if cluster.peers.len() > 1 { ", and the other nodes with empty data directories" } else { "" };
    eprintln!("Make sure that no node of the old cluster runs. Then start this node{others}.");
    println!("{cluster_id:032x}");
    Ok(ExitCode::SUCCESS)
}
