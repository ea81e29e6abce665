//! `onceward dev`: runs a cluster on this machine for as long as the command runs.

mod exposed;
mod keyboard;
mod ports;
mod settings;

use std::{
    convert::Infallible,
    env, fs,
    fs::File,
    io,
    net::UdpSocket,
    path::PathBuf,
    process::{ExitCode, ExitStatus, Stdio},
    time::Duration,
};

use clap::Args;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::{
    process::{Child, Command},
    signal::unix::{SignalKind, signal},
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use self::{
    exposed::ExposedAccess,
    ports::{any_first_ports, first_ports_in_block, reserve_first_free, reserve_ports},
    settings::SettingOverride,
};
use crate::{
    DEBUG_BUILD_WARNING,
    client::{ApiRequest, Client},
    configuration::{self, Configuration, RunFlags},
    dev_state::StateFileGuard,
    error::CliError,
    local,
    output::{print, print_notice},
    target::parse_node_url,
};

/// How long to wait for the nodes to be ready. They need a second or two, even on a slow machine.
const READY_MAX: Duration = Duration::from_secs(60);
const READY_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long nodes may take to shut down gracefully before they are killed.
const STOP_MAX: Duration = Duration::from_secs(10);
/// The delay before a killed node is restarted, so that the user can watch how the others react.
const RESTART_DELAY: Duration = Duration::from_secs(1);
/// The value of `--port` that leaves the choice to the command.
const ANY_PORT: u16 = 0;
/// How many of the last log lines are shown when a node exits.
const LOG_LINES: usize = 10;

/// Runs a cluster on this machine until Ctrl-C. It needs no configuration and no root.
#[derive(Args)]
pub struct DevArgs {
    /// 1, 3 or 5. Default: 3, or as many as the cluster in --data has.
    #[arg(long, value_name = "N", value_parser = local::nodes)]
    nodes: Option<u16>,
    /// Keeps the data in DIR. The next `onceward dev` with the same DIR continues with it. Default: a temporary
    /// directory that is deleted at the end.
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// The HTTP port of the first node. The others have the next ones. Default: 4001, or higher if that is in use.
    /// 0 chooses any free ports, as for a test. The first line of the output ends with the nodes' URLs.
    #[arg(long, value_parser = parse_port)]
    port: Option<u16>,
    /// Applies this file or folder, as `onceward apply` does, once the nodes are ready. Can be repeated.
    #[arg(long, value_name = "PATH")]
    apply: Vec<PathBuf>,
    /// Gives all nodes a setting for this run, e.g. --set webhooks.ca=ca.pem. Can be repeated. Variables like
    /// ONCEWARD_SECTION__NAME are ignored.
    #[arg(long, value_name = "KEY=VALUE", value_parser = SettingOverride::parse)]
    set: Vec<SettingOverride>,
    /// Listens on all IPv4 addresses, so that a container's published ports reach the nodes. Calls then need a token:
    /// ONCEWARD_TOKEN, or else one that is made and printed.
    #[arg(long)]
    expose: bool,
    /// Leaves a killed node down until you press Enter, so that you can see what a lost majority does.
    #[arg(long)]
    no_restart: bool,
}

fn parse_port(text: &str) -> Result<u16, String> {
    let port = text.parse().ok().filter(|port| *port == ANY_PORT || local::FIRST_PORTS.contains(&i64::from(*port)));
    port.ok_or_else(|| format!("a port is 0, or {} to {}", local::FIRST_PORTS.start(), local::FIRST_PORTS.end()))
}

/// The cluster's directory and ports.
struct ClusterLocation {
    dir: PathBuf,
    /// The guard that deletes the directory on exit, if it is temporary.
    temporary: Option<TempDir>,
    ports: Vec<u16>,
    /// A UDP socket that keeps another `onceward dev` from choosing the same ports before the nodes bind them.
    _reservation: UdpSocket,
    /// Whether the cluster has already been bootstrapped.
    bootstrapped: bool,
}

pub async fn run(args: DevArgs) -> Result<ExitCode, CliError> {
    let mut stop = StopSignals::new()?;
    let configuration =
        (!args.apply.is_empty()).then(|| Configuration::read(&args.apply, RunFlags::default())).transpose()?;
    let (is_exposed, restarts, settings) = (args.expose, !args.no_restart, args.set.clone());
    if is_exposed && settings.iter().any(SettingOverride::is_api_token_setting) {
        let failure = CliError::new("--expose replaces auth.tokens with one token");
        return Err(failure.with_advice("Choose that with ONCEWARD_TOKEN, or leave out --expose."));
    }
    settings::ignored_env_var_warnings(&settings)
        .iter()
        .for_each(|warning| print_notice(&format!("warning: {warning}")));
    let location = ClusterLocation::choose(args)?;
    let exposed = is_exposed.then(|| ExposedAccess::new(&location.dir)).transpose()?;
    let mut nodes = NodeProcesses::new(&location, exposed, settings)?;
    let outcome = tokio::select! {
        Err(failure) = serve(&location, &mut nodes, configuration.as_ref(), restarts) => Err(failure),
        () = stop.wait_for_signal() => Ok(ExitCode::SUCCESS),
    };
    nodes.stop().await;
    if let Some(dir) = location.temporary {
        dir.close().map_err(|error| CliError::new(format!("cannot delete the temporary data: {error}")))?;
    }
    outcome
}

/// Listeners for the signals that stop the command.
struct StopSignals([tokio::signal::unix::Signal; 3]);

impl StopSignals {
    fn new() -> Result<StopSignals, CliError> {
        let listen = |kind| signal(kind).map_err(|error| CliError::new(format!("cannot handle signals: {error}")));
        Ok(StopSignals([
            listen(SignalKind::interrupt())?,
            listen(SignalKind::terminate())?,
            listen(SignalKind::hangup())?,
        ]))
    }

    async fn wait_for_signal(&mut self) {
        let [interrupted, terminated, hung_up] = &mut self.0;
        tokio::select! {
            _ = interrupted.recv() => {}
            _ = terminated.recv() => {}
            _ = hung_up.recv() => {}
        }
    }
}

impl ClusterLocation {
    fn choose(args: DevArgs) -> Result<ClusterLocation, CliError> {
        let Some(dir) = args.data else {
            let temporary = tempfile::Builder::new().prefix("onceward-dev-").tempdir();
            let temporary =
                temporary.map_err(|error| CliError::new(format!("cannot make a temporary directory: {error}")))?;
            let dir = temporary.path().to_owned();
            return ClusterLocation::new(dir, Some(temporary), args.nodes, args.port);
        };
        let ports = local::read_ports(&dir)?;
        let Some(first) = ports.first().copied() else {
            return ClusterLocation::new(dir, None, args.nodes, args.port);
        };
        let shown = dir.display();
        let nodes = ports.len();
        let other = args.nodes.is_some_and(|asked| usize::from(asked) != nodes)
            || args.port.is_some_and(|port| ![first, ANY_PORT].contains(&port));
        if other {
            let failure = CliError::new(format!("the cluster in {shown} has {nodes} nodes, from port {first}"));
            return Err(failure.with_advice("Leave out --nodes and --port, or choose another --data."));
        }
        let reservation = reserve_ports(nodes as u16, first).map_err(|port| {
            CliError::new(format!("the cluster in {shown} needs port {port}, but another program uses it"))
        })?;
        let bootstrapped = dir.join("node-1").exists();
        Ok(ClusterLocation { dir, temporary: None, ports, _reservation: reservation, bootstrapped })
    }

    /// Chooses the ports for a new cluster, and writes its settings to `dir`.
    fn new(
        dir: PathBuf,
        temporary: Option<TempDir>,
        nodes: Option<u16>,
        port: Option<u16>,
    ) -> Result<ClusterLocation, CliError> {
        let nodes = nodes.unwrap_or(3);
        let (first, reservation) = match port {
            None => reserve_first_free(nodes, first_ports_in_block(local::PORT).collect())?,
            Some(ANY_PORT) => reserve_first_free(nodes, any_first_ports())?,
            Some(port) => match reserve_ports(nodes, port) {
                Ok(reservation) => (port, reservation),
                Err(taken) => return Err(CliError::new(format!("another program uses port {taken}"))),
            },
        };
        local::write(&dir, nodes, first)?;
        let ports = local::http_ports(nodes, first).collect();
        Ok(ClusterLocation { dir, temporary, ports, _reservation: reservation, bootstrapped: false })
    }

    fn urls(&self) -> Vec<String> {
        self.ports.iter().map(|port| format!("http://127.0.0.1:{port}")).collect()
    }
}

/// The child processes that run the nodes.
struct NodeProcesses {
    program: PathBuf,
    dir: PathBuf,
    ports: Vec<u16>,
    exposed: Option<ExposedAccess>,
    settings: Vec<SettingOverride>,
    /// A task for each process, which returns the node's id and exit status.
    running: JoinSet<(u16, io::Result<ExitStatus>)>,
    pids: Vec<(u16, Pid)>,
}

impl NodeProcesses {
    fn new(
        location: &ClusterLocation,
        exposed: Option<ExposedAccess>,
        settings: Vec<SettingOverride>,
    ) -> Result<NodeProcesses, CliError> {
        let program =
            env::current_exe().map_err(|error| CliError::new(format!("cannot find this program: {error}")))?;
        Ok(NodeProcesses {
            program,
            dir: location.dir.clone(),
            ports: location.ports.clone(),
            exposed,
            settings,
            running: JoinSet::new(),
            pids: Vec::new(),
        })
    }

    fn command(&self, node: u16, args: &[&str]) -> Result<Command, CliError> {
        let error = |error: io::Error| CliError::new(format!("{}: {error}", self.log_path(node).display()));
        let log = File::options().create(true).append(true).open(self.log_path(node)).map_err(error)?;
        let mut command = Command::new(&self.program);
        command.args(args).arg("--config").arg(local::settings_file(&self.dir, node));
        command.arg("--set=backup.warn_if_none=false");
        command.args(self.settings.iter().map(SettingOverride::to_cli_argument));
        // Don't pass on `ONCEWARD_*` variables, which may be meant for another node.
        for (name, _) in env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"ONCEWARD_")) {
            command.env_remove(name);
        }
        command.stdin(Stdio::null()).stdout(log.try_clone().map_err(error)?).stderr(log);
        // Use a separate process group, so that Ctrl-C reaches only this process, which then stops the nodes
        // gracefully.
        command.process_group(0).kill_on_drop(true);
        Ok(command)
    }

    async fn bootstrap(&self) -> Result<(), CliError> {
        // `init` encrypts nothing, and asks for a key only because a cluster with API tokens is usually a real one.
        let key = "--set=webhooks.keys=[{ id = 1, secret = \"this key encrypts nothing at all\" }]";
        let bootstrapped = self.command(1, &["init"])?.arg(key).status().await;
        match bootstrapped {
            Ok(status) if status.success() => Ok(()),
            _ => Err(self.exit_error(1, "the cluster could not be founded")),
        }
    }

    fn start(&mut self, node: u16) -> Result<(), CliError> {
        let parent = std::process::id().to_string();
        let options =
            self.exposed.iter().flat_map(|exposed| exposed.start_arguments(self.ports[usize::from(node) - 1]));
        let spawned = self.command(node, &["start", "--parent", &parent])?.args(options).spawn();
        let mut process: Child =
            spawned.map_err(|error| CliError::new(format!("cannot start node {node}: {error}")))?;
        let pid = process.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        self.pids.extend(pid.map(|pid| (node, pid)));
        self.running.spawn(async move { (node, process.wait().await) });
        Ok(())
    }

    /// Waits until a node exits, and returns its id and exit status.
    async fn wait_for_exit(&mut self) -> (u16, Option<ExitStatus>) {
        let (node, status) = match self.running.join_next().await {
            Some(Ok((node, status))) => (node, status.ok()),
            Some(Err(_)) => (0, None),
            None => std::future::pending().await,
        };
        self.pids.retain(|(ended, _)| *ended != node);
        (node, status)
    }

    /// Waits until a node is killed or stopped by a signal, and returns its id. Returns an error if a node fails
    /// instead.
    async fn wait_for_killed_node(&mut self) -> Result<u16, CliError> {
        match self.wait_for_exit().await {
            (node, Some(status)) if status.code().is_none_or(|code| code == 0) => Ok(node),
            (node, _) => Err(self.exit_error(node, &format!("node {node} has ended"))),
        }
    }

    fn restart(&mut self, node: u16) -> Result<(), CliError> {
        self.start(node)?;
        self.pids.last().map_or(Ok(()), |process| print(&self.describe_node(process)))
    }

    fn describe_node(&self, &(node, pid): &(u16, Pid)) -> String {
        let port = self.ports[usize::from(node) - 1];
        format!("  Node {node}: API port {port}, gate port {}, process {pid}", port + local::GATE_PORT_OFFSET)
    }

    async fn stop(&mut self) {
        for (_, pid) in &self.pids {
            // The node may have exited already.
            let _ = kill_process(*pid, Signal::TERM);
        }
        let all = async { while self.running.join_next().await.is_some() {} };
        // A process that is still running after the timeout is killed when it is dropped.
        let _ = timeout(STOP_MAX, all).await;
        self.running.shutdown().await;
    }

    fn log_path(&self, node: u16) -> PathBuf {
        self.dir.join(format!("node-{node}.log"))
    }

    /// Builds an error that includes the last lines of a node's log, because the log may be deleted soon.
    fn exit_error(&self, node: u16, what: &str) -> CliError {
        let log = fs::read_to_string(self.log_path(node)).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        let last = lines[lines.len().saturating_sub(LOG_LINES)..].join("\n");
        CliError::new(format!("{what}. The last lines of its log:\n{last}"))
    }
}

/// Runs the cluster until it fails.
async fn serve(
    location: &ClusterLocation,
    nodes: &mut NodeProcesses,
    configuration: Option<&Configuration>,
    restarts: bool,
) -> Result<Infallible, CliError> {
    if !location.bootstrapped {
        nodes.bootstrap().await?;
    }
    for node in (1..).take(location.ports.len()) {
        nodes.start(node)?;
    }
    let (urls, token) = (location.urls(), nodes.exposed.as_ref().map(|exposed| exposed.token.clone()));
    let own_token =
        env::var("ONCEWARD_TOKEN").ok().filter(|_| nodes.settings.iter().any(SettingOverride::is_api_token_setting));
    let (client, settings) = (client_for_url(&urls[0], token.clone().or(own_token))?, nodes.settings.clone());
    let ready = async {
        for url in &urls {
            wait_ready(url).await?;
        }
        settings::check_shard_count(&settings, &client).await?;
        if let Some(configuration) = configuration {
            // Programs read the URLs from the first line of standard output.
            let print = |text: &str| {
                print_notice(text);
                Ok(())
            };
            // If the user declines a deletion, the cluster runs with what it has.
            let _status = configuration::apply(&client, configuration, RunFlags::default(), print).await?;
        }
        Ok::<(), CliError>(())
    };
    tokio::select! {
        ready = ready => ready?,
        (node, _) = nodes.wait_for_exit() => return Err(nodes.exit_error(node, &format!("node {node} has ended"))),
    }
    let _state_file = StateFileGuard::write(urls.clone(), token)?;
    print(&welcome_message(&urls, nodes, location.temporary.is_some()))?;
    if restarts { restart_killed_nodes(nodes).await } else { restart_on_enter(nodes).await }
}

async fn restart_killed_nodes(nodes: &mut NodeProcesses) -> Result<Infallible, CliError> {
    loop {
        let node = nodes.wait_for_killed_node().await?;
        print(&format!("Node {node} was killed. It starts again."))?;
        sleep(RESTART_DELAY).await;
        nodes.restart(node)?;
    }
}

async fn restart_on_enter(nodes: &mut NodeProcesses) -> Result<Infallible, CliError> {
    let mut presses = keyboard::enter_presses();
    let mut down = Vec::new();
    loop {
        tokio::select! {
            node = nodes.wait_for_killed_node() => {
                let node = node?;
                let next = if presses.is_closed() { "It stays down" } else { "Press Enter to start it again" };
                print(&format!("Node {node} was killed. {next}."))?;
                down.push(node);
            }
            Some(()) = presses.recv() => down.drain(..).try_for_each(|node| nodes.restart(node))?,
        }
    }
}

fn client_for_url(url: &str, token: Option<String>) -> Result<Client, CliError> {
    Client::new(vec![parse_node_url(url).map_err(CliError::new)?], token, None)
}

async fn wait_ready(url: &str) -> Result<(), CliError> {
    let client = client_for_url(url, None)?;
    let end = Instant::now() + READY_MAX;
    while !client.send(&ApiRequest::get(&["readyz"])).await.is_ok_and(|response| response.is_success()) {
        if Instant::now() > end {
            return Err(CliError::new(format!("{url} is not ready after {READY_MAX:?}")));
        }
        sleep(READY_POLL_INTERVAL).await;
    }
    Ok(())
}

fn welcome_message(urls: &[String], nodes: &NodeProcesses, temporary: bool) -> String {
    let (dir, exposed) = (nodes.dir.display(), nodes.exposed.as_ref());
    let processes: String = nodes.pids.iter().map(|process| nodes.describe_node(process) + "\n").collect();
    let needs_token = exposed.is_some() || nodes.settings.iter().any(SettingOverride::is_api_token_setting);
    let (first, last) = (&urls[0], &urls[urls.len() - 1]);
    let nodes = if urls.len() == 1 { "node is" } else { "nodes are" };
    let end = if temporary {
        format!("Ctrl-C stops the nodes and deletes their data. Their logs are in {dir}.")
    } else {
        format!("Ctrl-C stops the nodes. Their data and logs are in {dir}.")
    };
    let notice = exposed.map(ExposedAccess::token_notice).unwrap_or_default();
    let curl = if needs_token { r#"curl --oauth2-bearer "$ONCEWARD_TOKEN""# } else { "curl" };
    let warning = DEBUG_BUILD_WARNING.map(|warning| format!("{warning}\n")).unwrap_or_default();
    format!(
        r#"{} {nodes} ready: {}

  Open the console:  {first}/console
  Try the API:       {first}/docs

{processes}
{notice}Try it in another terminal:
  onceward policy set api 10/min --burst 2
  onceward limit check api alice      # the third time, it is refused

The same over HTTP, with any node:
  {curl} -X PUT {first}/v1/policies/api -H 'content-type: application/json' -d '{{"rate": "10/min", "burst": 2}}'
  {curl} -i {last}/v1/limits/check -H 'content-type: application/json' -d '{{"checks": [{{"policy": "api", "key": "alice"}}]}}'

{warning}{end}"#,
        urls.len(),
        urls.join(" "),
    )
}
