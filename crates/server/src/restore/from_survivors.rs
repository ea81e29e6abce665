//! `onceward recover`: creates a new cluster from the surviving data directories of an old one.

use std::{collections::BTreeSet, path::PathBuf, process::ExitCode, sync::Arc};

use clap::Args;
use onceward_cli::{EXIT_NO, output::format_table};
use onceward_core::{cluster::NodeId, restore::RestoreRecord};
use onceward_services::instant::Instant;
use onceward_settings::Settings;
use onceward_shard::{OldDirectory, Restoration, RestoreError, RowLossSeverity, ShardSurvivors, Survivors};
use onceward_storage::{
    RestoreDir, StorageError, Store, StoreOptions, open_undamaged_tables, open_working_copy, quarantine,
};

use super::{
    UnknownKeysArgs, begin_restore, check_secrets, checked_restore_time_ms, claim_data_dir, cluster_id, finish_restore,
    to_process_error,
};
use crate::{
    cli::{SettingsArgs, load_settings},
    process::ProcessError,
};

/// Use it only if most nodes are lost or damaged. It fills an empty data directory, and leaves the old ones as they are.
/// Without --confirm it only says what may be missing, and the exit status is 1.
#[derive(Args)]
pub struct RecoverArgs {
    /// The data directory of a stopped node of the old cluster, or a copy of it. Repeat it for all that are left.
    #[arg(long, value_name = "DIR", required = true)]
    from: Vec<PathBuf>,
    /// The id of the old cluster. It confirms that no node of that cluster will run again.
    #[arg(long, value_name = "CLUSTER_ID", value_parser = cluster_id)]
    confirm: Option<u128>,
    /// Continues even if no directory has a replica of some shards. Those begin empty, or with the idempotency keys
    /// that are left in damaged files.
    #[arg(long)]
    accept_lost_shards: bool,
    #[command(flatten)]
    unknown_keys: UnknownKeysArgs,
    #[command(flatten)]
    settings: SettingsArgs,
}

pub fn recover(args: RecoverArgs) -> Result<ExitCode, ProcessError> {
    let RecoverArgs { from, confirm, accept_lost_shards, unknown_keys, settings } = args;
    let settings = load_settings(settings);
    if from.iter().any(|old| {
        old.canonicalize().is_ok_and(|old| settings.node.data_dir.canonicalize().is_ok_and(|new| new == old))
    }) {
        return Err(to_process_error(
            "--from names node.data_dir, but the new cluster needs an empty one: move the old directory aside first",
        ));
    }
    let dir = claim_data_dir(&settings.node.data_dir)?;
    let stand_in = |number: usize| dir.scratch_dir().join(format!("{number}-stand-in"));
    // The original directories are never written, and are opened through stand-ins in the scratch directory. Errors
    // name the files of the stand-ins, so translate them to the paths that the operator knows.
    let for_operator = |text: String| {
        if text.contains("No space left on device") {
            return format!("the disk of node.data_dir ({}) is full: {text}", settings.node.data_dir.display());
        }
        let originals = from.iter().enumerate();
        originals.fold(text, |text, (number, old)| {
            text.replace(&*stand_in(number).to_string_lossy(), &old.to_string_lossy())
        })
    };
    let (mut directories, mut locks, mut damage) = (Vec::new(), Vec::new(), Vec::new());
    for (number, old) in from.iter().enumerate() {
        for quarantined in quarantine::directories(old) {
            let [old, quarantined] = [old, &quarantined].map(|dir| dir.display());
            eprintln!(
                "{old} began to heal itself. If it didn't finish, name its former files instead: --from {quarantined}"
            );
        }
        let (name, options) =
            (old.display().to_string(), StoreOptions { accepts_loss: true, ..StoreOptions::default() });
        let (store, lock) = match open_working_copy(old, &stand_in(number), &options) {
            Ok(opened) => opened,
            Err(error @ StorageError::Corrupt { .. }) => {
                damage.push(format!("{name} can't be read: {}.", RestoreError::from(error)));
                continue;
            }
            Err(error) => return Err(to_process_error(for_operator(format!("--from {name}: {error}")))),
        };
        directories.push(OldDirectory { name, loss: store.loss().cloned(), store: Arc::new(store) });
        locks.push((number, lock));
    }
    let survivors =
        Survivors::read(directories, damage).map_err(|error| to_process_error(for_operator(error.to_string())))?;
    survivors.damage.iter().for_each(|sentence| eprintln!("{}", for_operator(sentence.clone())));
    eprintln!("{}", format_report(&survivors));
    check_lost_shards(&survivors, accept_lost_shards)?;
    match confirm {
        Some(id) if id == survivors.cluster_id => {}
        Some(id) => {
            return Err(to_process_error(format!(
                "the directories are of the cluster {:032x}, not {id:032x}",
                survivors.cluster_id
            )));
        }
        None => {
            let id = survivors.cluster_id;
            eprintln!(
                "Nothing was changed. If no node of the old cluster will run again, repeat this with --confirm {id:032x}"
            );
            return Ok(ExitCode::from(EXIT_NO));
        }
    }
    let has_holes = survivors
        .shards
        .iter()
        .any(|shard| shard.newer_keys.or(shard.best).is_some_and(|best| best.lost_rows != RowLossSeverity::None));
    let mut sound_tables: Vec<Arc<dyn Store>> = Vec::new();
    for number in locks.iter().map(|(number, _)| *number).filter(|_| has_holes) {
        match open_undamaged_tables(&stand_in(number), &dir.scratch_dir().join(format!("{number}-tables"))) {
            Ok(store) => sound_tables.push(Arc::new(store)),
            Err(error) => eprintln!("The sound table files of {} can't be read alone: {error}", from[number].display()),
        }
    }
    let (restoration, restored) = load_best_replicas(survivors, sound_tables, &dir, &settings)?;
    finish_restore(
        restoration,
        dir,
        &settings,
        RestoreRecord { doubts_keys: unknown_keys.doubt_unknown_keys, ..restored },
    )
}

/// Loads the best replica of each shard, and closes the stand-ins through which the old directories were opened.
fn load_best_replicas(
    survivors: Survivors,
    sound_tables: Vec<Arc<dyn Store>>,
    dir: &RestoreDir,
    settings: &Settings,
) -> Result<(Restoration, RestoreRecord), ProcessError> {
    let written_ms = |shard: &ShardSurvivors| shard.best.and_then(|best| best.wall_ms).unwrap_or(0);
    let restored_wall_ms = checked_restore_time_ms(survivors.shards.iter().map(written_ms).max().unwrap_or(0))?;
    let restoration = begin_restore(dir, settings, survivors.data_shards)?;
    for shard in restoration.shards() {
        survivors
            .load_best_replica(shard, &restoration, &sound_tables)
            .map_err(|error| to_process_error(format!("shard {shard}: {error}")))?;
        check_secrets(&restoration, shard, settings)?;
        eprintln!("shard {shard} of {} is loaded", survivors.data_shards);
    }
    let nodes: BTreeSet<NodeId> = survivors.shards.iter().filter_map(|shard| Some(shard.best?.node)).collect();
    let lossy = survivors.shards.iter().filter(|shard| !shard.is_complete);
    let lost_from_ms = |shard: &ShardSurvivors| {
        shard.best.filter(|it| it.lost_rows == RowLossSeverity::None).map_or(0, |_| written_ms(shard))
    };
    let restored = RestoreRecord {
        source: format!("the replicas of the old {}", format_nodes(&nodes)),
        previous_cluster_id: survivors.cluster_id,
        lost_from_wall_ms: lossy.map(lost_from_ms).min().unwrap_or(restored_wall_ms),
        restored_wall_ms,
        indeterminate: 0,
        holds_deliveries: true,
        doubts_keys: false,
    };
    Ok((restoration, restored))
}

fn check_lost_shards(survivors: &Survivors, accepts_lost: bool) -> Result<(), ProcessError> {
    if survivors.shards[0].best.is_none() {
        return Err(to_process_error(
            "no directory has the system shard: add another with --from, or restore a backup",
        ));
    }
    let lost = survivors
        .shards
        .iter()
        .filter(|shard| shard.best.is_none_or(|best| best.lost_rows == RowLossSeverity::LimitsAndWebhooks))
        .count();
    if lost > 0 && !accepts_lost {
        return Err(to_process_error(format!(
            "no directory has {lost} of the shards. Add a directory of their missing voters with --from, or restore a backup, or let \
             those shards begin with what is left, with --accept-lost-shards"
        )));
    }
    Ok(())
}

fn format_report(survivors: &Survivors) -> String {
    let row = |(id, shard): (usize, &ShardSurvivors)| {
        let may_lack = match shard.best {
            None => "everything".to_owned(),
            Some(best) if best.lost_rows == RowLossSeverity::SomeKeys => {
                "some idempotency keys, and its last entries".to_owned()
            }
            Some(best) if best.lost_rows == RowLossSeverity::LimitsAndWebhooks => {
                "all limits and webhooks, and some idempotency keys".to_owned()
            }
            Some(_) if shard.is_complete => "nothing".to_owned(),
            Some(best) => {
                let since = best.wall_ms.map(|ms| format!(", from about {} on", Instant::from_wall_ms(ms)));
                format!("what came after entry {}{}", best.index, since.unwrap_or_default())
            }
        };
        let best = shard.best.map(|best| format!("node {}, entry {} of term {}", best.node, best.index, best.term));
        [id.to_string(), best.unwrap_or_else(|| "none".to_owned()), format_nodes(&shard.missing), may_lack]
    };
    let shards = format_table(
        ["SHARD", "BEST REPLICA", "MISSING VOTERS", "MAY LACK"],
        survivors.shards.iter().enumerate().map(row),
    );
    format!(
        "This is left of the cluster {:032x}. Shard 0 has the policies, gates and event types.\n{shards}",
        survivors.cluster_id
    )
}

fn format_nodes(nodes: &BTreeSet<NodeId>) -> String {
    let list = nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ");
    match nodes.len() {
        0 => "none".to_owned(),
        1 => format!("node {list}"),
        _ => format!("nodes {list}"),
    }
}
