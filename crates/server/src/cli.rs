//! The command line: the commands that run a node, and the client commands of [`onceward_cli`], which call one.

use std::{
    io::{self, Write},
    net::SocketAddr,
    os::unix::process::CommandExt,
    path::PathBuf,
    process::ExitCode,
    time::Duration,
};

use clap::{Args, CommandFactory, Parser, Subcommand};
use clap_complete::Shell;
use onceward_cli::local::LocalArgs;
use onceward_core::cluster::NodeId;
use onceward_settings as settings;
use onceward_settings::{Secret, SettingOverride, Settings, SettingsSources};
use onceward_shard::{BootstrapError, InitializedCluster, OsEntropy, init_cluster};
use onceward_storage::{RocksStore, StorageError, StoreOptions};
use onceward_tasks::{os, stderr};
use rustix::{
    fs::Mode,
    process::{Pid, getppid, umask},
};

use crate::{backup, logging, node, process, process::ProcessError, restore};

/// Rate limits, idempotency keys and webhooks on a cluster of equal nodes. To try it: onceward dev
#[derive(Parser)]
#[command(name = "onceward", version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    #[command(flatten)]
    Client(onceward_cli::Command),
    /// Runs a node until SIGTERM.
    Start(StartArgs),
    /// Bootstraps a cluster and prints its id. Run it on one node, while that node is stopped. It is safe to retry.
    ///
    /// It fixes cluster.data_shards for good. Set that to 3 for three small nodes that mostly hold idempotency keys, and
    /// will stay so: keys are then faster than with the default of 8.
    Init(SettingsArgs),
    /// Takes an online backup, and prints its id. It also lists and verifies backups.
    Backup(backup::command::BackupArgs),
    /// Creates the first data directory of a new cluster from a backup.
    Restore(restore::RestoreArgs),
    /// Creates a new cluster from the surviving data directories, after the majority is permanently lost.
    Recover(restore::RecoverArgs),
    /// Checks settings, and writes those of a cluster on this machine.
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Prints a shell completion script.
    Completion { shell: Shell },
}

#[derive(Subcommand)]
enum ConfigCommand {
    /// Prints the settings in effect without secrets, or what is wrong with them.
    Check(SettingsArgs),
    /// Writes the settings of a cluster whose nodes all run on this machine.
    Local(LocalArgs),
}

#[derive(Args)]
struct StartArgs {
    #[command(flatten)]
    settings: SettingsArgs,
    /// Stops the node when this process, which must be its parent, exits.
    #[arg(long, hide = true, value_name = "PID")]
    parent: Option<i32>,
}

/// Flags override ONCEWARD_SECTION__NAME variables, which override the file.
#[derive(Args)]
pub(crate) struct SettingsArgs {
    /// The settings as TOML. cluster/onceward.example.toml documents all of them.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Sets one setting, e.g. --set http.max_in_flight=1000. Can be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = key_value)]
    set: Vec<SettingOverride>,
    /// Sets node.id
    #[arg(long, value_name = "N")]
    node_id: Option<u16>,
    /// Sets node.data_dir
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,
    /// Sets http.listen
    #[arg(long, value_name = "ADDRESS")]
    http_listen: Option<SocketAddr>,
    /// Sets peers.listen
    #[arg(long, value_name = "ADDRESS")]
    peer_listen: Option<SocketAddr>,
    /// Sets log.level
    #[arg(long, value_name = "LEVEL")]
    log_level: Option<String>,
    /// Sets log.format
    #[arg(long, value_name = "FORMAT")]
    log_format: Option<String>,
}

fn key_value(text: &str) -> Result<SettingOverride, String> {
    let (name, value) = text.split_once('=').ok_or("it must be KEY=VALUE, e.g. http.listen=127.0.0.1:4001")?;
    Ok(SettingOverride { name: name.trim().to_owned(), value: value.to_owned() })
}

impl SettingsArgs {
    fn sources(self) -> SettingsSources {
        let flags = [
            ("node.id", self.node_id.map(|id| id.to_string())),
            ("node.data_dir", self.data_dir),
            ("http.listen", self.http_listen.map(|address| address.to_string())),
            ("peers.listen", self.peer_listen.map(|address| address.to_string())),
            ("log.level", self.log_level),
            ("log.format", self.log_format),
        ];
        let flags = flags
            .into_iter()
            .filter_map(|(name, value)| Some(SettingOverride { name: name.to_owned(), value: value? }));
        let overrides = self.set.into_iter().chain(flags).collect();
        SettingsSources::from_process(self.config, overrides)
    }
}

/// The exit code for an invalid command line or invalid settings. clap uses the same one.
pub const EXIT_USAGE: u8 = 2;

/// How long the process waits at exit for its tasks to end and the store to close. Only a hanging disk takes this long.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs the command line. Exit codes: 0 success, 1 a negative result (a denied check, for example), 2 invalid usage or
/// settings, 3 the node cannot start or the command failed, 4 a fatal error while running.
pub fn run() -> ExitCode {
    // Make new files readable only by their owner, because data directories contain signing secrets.
    umask(Mode::RWXG | Mode::RWXO);
    let outcome = match Cli::parse().command {
        Command::Client(command) => run_client_command(command),
        Command::Start(StartArgs { settings, parent }) => with_settings(settings, |sources, settings| {
            parent.map_or(Ok(()), stop_with_parent)?;
            run_node(sources, settings)
        }),
        Command::Init(args) => with_settings(args, init),
        Command::Backup(args) => backup::command::run(args),
        Command::Restore(args) => restore::restore(args),
        Command::Recover(args) => restore::recover(args),
        Command::Config(ConfigCommand::Check(args)) => with_settings(args, |_, settings| {
            print!("{}", settings::effective_toml(&settings));
            settings.warnings().iter().for_each(|warning| eprintln!("onceward: warning: {warning}"));
            Ok(())
        }),
        Command::Config(ConfigCommand::Local(args)) => {
            args.write().map(|()| ExitCode::SUCCESS).map_err(|failure| ProcessError::Start(failure.to_string()))
        }
        Command::Completion { shell } => {
            clap_complete::generate(shell, &mut Cli::command(), "onceward", &mut io::stdout());
            Ok(ExitCode::SUCCESS)
        }
    };
    outcome.unwrap_or_else(|failure| ExitCode::from(report_failure(failure)))
}

/// Prints a failure and returns its exit code.
fn report_failure(failure: ProcessError) -> u8 {
    // Ignore write errors, because standard error may be a file on the disk that is full.
    let _ = writeln!(io::stderr(), "onceward: {failure}");
    failure.exit_code()
}

fn run_client_command(command: onceward_cli::Command) -> Result<ExitCode, ProcessError> {
    build_runtime()?.block_on(onceward_cli::run(command)).map_err(|failure| ProcessError::Start(failure.to_string()))
}

/// Makes this process stop, as on SIGTERM, when its parent exits or is killed.
fn stop_with_parent(parent: i32) -> Result<(), ProcessError> {
    let error =
        |error: &dyn std::fmt::Display| ProcessError::Start(format!("cannot watch the process {parent}: {error}"));
    os::terminate_with_parent().map_err(|e| error(&e))?;
    // The parent may have exited before the kernel was told to watch it.
    if getppid() == Pid::from_raw(parent) { Ok(()) } else { Err(error(&"it is not the parent")) }
}

fn with_settings(
    args: SettingsArgs,
    act: impl FnOnce(SettingsSources, Settings) -> Result<(), ProcessError>,
) -> Result<ExitCode, ProcessError> {
    let sources = args.sources();
    let settings = load_or_exit(&sources);
    act(sources, settings).map(|()| ExitCode::SUCCESS)
}

pub(crate) fn load_settings(args: SettingsArgs) -> Settings {
    load_or_exit(&args.sources())
}

pub(crate) fn load_settings_file(config: PathBuf) -> Settings {
    load_or_exit(&SettingsSources::from_process(Some(config), Vec::new()))
}

/// Loads the settings, and exits the process if they are invalid.
fn load_or_exit(sources: &SettingsSources) -> Settings {
    settings::load(sources).unwrap_or_else(|error| {
        eprintln!("onceward: settings:\n{error}");
        std::process::exit(i32::from(EXIT_USAGE));
    })
}

pub(crate) fn build_runtime() -> Result<tokio::runtime::Runtime, ProcessError> {
    // A debug build needs more stack to validate a deeply nested payload.
    let stack_bytes = if cfg!(debug_assertions) { 16 << 20 } else { 2 << 20 };
    let runtime = tokio::runtime::Builder::new_multi_thread().thread_stack_size(stack_bytes).enable_all().build();
    runtime.map_err(|error| ProcessError::Start(format!("cannot start threads: {error}")))
}

/// Runs a node, and exits the process when it stops.
fn run_node(sources: SettingsSources, settings: Settings) -> Result<(), ProcessError> {
    logging::start(&settings.log);
    let runtime = build_runtime()?;
    let outcome = runtime.block_on(process::run(sources, settings));
    // Usually, the last task to end closes the store.
    runtime.shutdown_timeout(CLOSE_TIMEOUT);
    let outcome =
        outcome.and_then(|stopped| if stopped == process::StopReason::ToHeal { Err(reexec_process()) } else { Ok(()) });
    if let Err(failure) = &outcome {
        stderr::write(format!("onceward: {failure}\n"));
    }
    stderr::flush();
    // After a failure, another thread may still be using or closing the store. A normal exit would destroy RocksDB's
    // global locks under that thread, and the process would abort. So call `_exit`, which runs no destructors.
    signal_hook::low_level::exit(outcome.map_or_else(|failure| failure.exit_code(), |()| 0).into())
}

/// Re-executes the program in this process, so that a node can heal without a supervisor. It returns only if that
/// fails.
fn reexec_process() -> ProcessError {
    stderr::flush();
    let error = match std::env::current_exe() {
        Ok(program) => std::process::Command::new(program).args(std::env::args_os().skip(1)).exec(),
        Err(error) => error,
    };
    ProcessError::Fatal(format!(
        "start the node again, so that it heals itself. It could not do that by itself: {error}"
    ))
}

fn init(_sources: SettingsSources, settings: Settings) -> Result<(), ProcessError> {
    let options =
        StoreOptions { accepts_loss: settings.node.accept_old_copy, ..node::store_options(&settings.storage) };
    let (dir, data_shards) = (&settings.node.data_dir, settings.cluster.data_shards);
    let bootstrapped = RocksStore::open(dir, &options).map(|store| {
        init_cluster(NodeId(settings.node.id), &store, data_shards, objection_to_new_cluster(&settings), &OsEntropy)
    });
    let InitializedCluster { cluster_id, data_shards, is_new } = match bootstrapped {
        // `init` may run before every start, so it must not fail and keep a node from healing.
        Err(error @ StorageError::Corrupt { .. })
        | Ok(Err(BootstrapError::Storage(error @ StorageError::Corrupt { .. })))
            if settings.cluster.self_healing =>
        {
            eprintln!("onceward: the data directory is left as it is, because a start may heal it: {error}");
            return Ok(());
        }
        Err(error) => return Err(ProcessError::Start(error.to_string())),
        Ok(bootstrapped) => bootstrapped.map_err(|error| ProcessError::Start(format!("{}: {error}", dir.display())))?,
    };
    if !is_new {
        eprintln!("onceward: the data directory already belongs to this cluster, which has {data_shards} data shards");
    }
    println!("{cluster_id:032x}");
    Ok(())
}

/// Returns why a new cluster with these settings would not keep its secrets.
fn objection_to_new_cluster(Settings { peers, auth, webhooks, .. }: &Settings) -> Option<&'static str> {
    const EXAMPLE: &str = include_str!("../../../cluster/onceward.example.toml");
    let is_example = |secret: &Option<Secret>| {
        secret.as_ref().is_some_and(|secret| EXAMPLE.contains(&format!("secret = \"{}\"", secret.reveal())))
    };
    let mut secrets =
        [&peers.secret, &peers.accepted_secret].into_iter().chain(webhooks.keys.iter().map(|key| &key.secret));
    if secrets.any(is_example) {
        Some(
            "peers or webhooks.keys has a secret of the example file, which everybody knows; make one with: openssl rand -base64 32",
        )
    } else if !auth.tokens.is_empty() && webhooks.keys.is_empty() {
        Some(
            "a cluster with API tokens needs webhooks.keys, or its disks and backups would have its secrets in clear text; add \
             [[webhooks.keys]] with id = 1 and a secret from: openssl rand -base64 32",
        )
    } else {
        None
    }
}

/// An optimised build skips clap's assertions, and would then fail at run time on a command with two arguments of the
/// same name.
#[test]
fn no_command_has_conflicting_argument_names() {
    Cli::command().debug_assert();
}
