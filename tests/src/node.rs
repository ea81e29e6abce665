//! One node: its files, its process, and what can be done to it from outside.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Output, Stdio},
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process};

use crate::{client::ApiClient, config::NodeAddress};

/// How long a graceful shutdown may take. It includes handing over leaderships and finishing requests in flight, and
/// deadlines limit both.
const STOP_MAX: Duration = Duration::from_secs(20);

pub struct Node {
    pub id: u16,
    pub api: ApiClient,
    pub peer_port: u16,
    pub config_file: PathBuf,
    pub data_dir: PathBuf,
    log_file: PathBuf,
    environment: BTreeMap<String, String>,
    /// The program to run instead of [`binary`].
    program: Option<PathBuf>,
    /// The beginning of a command line that runs the program elsewhere, for example in a namespace. It may be empty.
    prefix: Vec<String>,
    child: Option<Child>,
}

/// The binary under test: `$ONCEWARD_BIN`, or the one next to the running test or bench.
pub fn binary() -> PathBuf {
    if let Some(path) = std::env::var_os("ONCEWARD_BIN") {
        return path.into();
    }
    built_program("onceward").unwrap_or_else(|advice| panic!("{advice}"))
}

/// Finds a program of the same build as the running one. Cargo keeps tests in directories below those programs.
pub fn built_program(name: &str) -> Result<PathBuf, String> {
    let own = std::env::current_exe().expect("the running program has a path");
    own.ancestors().skip(1).map(|dir| dir.join(name)).find(|path| path.is_file()).ok_or_else(|| {
        format!("there is no `{name}` near {}: build it first, or set ONCEWARD_BIN to its path", own.display())
    })
}

impl Node {
    /// A node with its files in `dir`. The caller writes the config file.
    pub fn new(address: &NodeAddress, api: ApiClient, dir: PathBuf) -> Node {
        fs::create_dir_all(&dir).expect("a writable directory for the node");
        Node {
            id: address.id,
            api,
            peer_port: address.peer.port(),
            config_file: dir.join("node.toml"),
            data_dir: dir.join("data"),
            log_file: dir.join("log"),
            environment: BTreeMap::new(),
            program: None,
            prefix: Vec::new(),
            child: None,
        }
    }

    /// Runs another program instead of [`binary`].
    pub fn program(&mut self, program: PathBuf) {
        self.program = Some(program);
    }

    /// Runs the program through another one, which gets the command line after `prefix` and must exec it.
    pub fn set_command_prefix(&mut self, prefix: Vec<String>) {
        self.prefix = prefix;
    }

    /// Sets an environment variable from the next start on.
    pub fn env(&mut self, name: &str, value: &str) {
        self.environment.insert(name.to_owned(), value.to_owned());
    }

    /// Undoes [`Node::env`] from the next start on.
    pub fn remove_env(&mut self, name: &str) {
        self.environment.remove(name);
    }

    /// Founds the cluster. Only this command gets a key, so that a test with API tokens can choose its own, or have none.
    pub fn init(&self) {
        let key = "--set=webhooks.keys=[{ id = 1, secret = \"this key encrypts nothing at all\" }]";
        let output = self.command("init").arg(key).output().expect("the binary can be run");
        assert!(output.status.success(), "init of node {} failed: {output:?}", self.id);
    }

    /// Runs another command of the binary until it ends.
    pub fn run(arguments: &[&str]) -> Output {
        Command::new(binary()).args(arguments).output().expect("the binary can be run")
    }

    pub fn start(&mut self) {
        assert!(!self.is_running(), "node {} runs already", self.id);
        let log = File::options().create(true).append(true).open(&self.log_file).expect("a writable log file");
        let mut command = self.command("start");
        command.envs(&self.environment).stdin(Stdio::null());
        command.stdout(log.try_clone().expect("another handle of an open file")).stderr(log);
        self.child = Some(command.spawn().expect("the binary can be run"));
    }

    fn command(&self, name: &str) -> Command {
        let program = self.program.clone().unwrap_or_else(binary);
        let mut command = match self.prefix.split_first() {
            Some((first, rest)) => {
                let mut command = Command::new(first);
                command.args(rest).arg(program);
                command
            }
            None => Command::new(program),
        };
        command.arg(name).arg("--config").arg(&self.config_file);
        command
    }

    /// The process id. Panics if the process does not run.
    pub fn pid(&self) -> u32 {
        self.child.as_ref().unwrap_or_else(|| panic!("node {} does not run", self.id)).id()
    }

    pub fn is_running(&mut self) -> bool {
        match &mut self.child {
            Some(child) => child.try_wait().expect("the child is ours").is_none(),
            None => false,
        }
    }

    /// Sends SIGKILL, and returns when the process is gone.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().expect("the child is ours");
            child.wait().expect("the child is ours");
        }
    }

    /// Sends SIGTERM. Panics unless the process ends with status 0 in time.
    pub async fn stop(&mut self) {
        self.terminate();
        let status = self.wait_exit(STOP_MAX).await;
        assert!(status.success(), "node {} ended with {status} after SIGTERM", self.id);
        let log = self.log();
        let last = log.lines().last().unwrap_or_default();
        assert!(ends_with_closing(&log), "node {} ended before its store was closed: {last}", self.id);
    }

    /// Waits until the process ends by itself.
    pub async fn wait_exit(&mut self, at_most: Duration) -> ExitStatus {
        let status = self.exit_within(at_most).await;
        status.unwrap_or_else(|| panic!("node {} still runs after {at_most:?}", self.id))
    }

    /// How the process ended by itself. `None` if it still runs after this time.
    pub async fn exit_within(&mut self, at_most: Duration) -> Option<ExitStatus> {
        let deadline = Instant::now() + at_most;
        let child = self.child.as_mut().unwrap_or_else(|| panic!("node {} does not run", self.id));
        loop {
            if let Some(status) = child.try_wait().expect("the child is ours") {
                self.child = None;
                return Some(status);
            }
            if Instant::now() >= deadline {
                return None;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Returns the exit status if the process has exited. It is returned only once.
    pub fn take_exit(&mut self) -> Option<ExitStatus> {
        let status = self.child.as_mut()?.try_wait().expect("the child is ours")?;
        self.child = None;
        Some(status)
    }

    /// Sends SIGTERM, and doesn't wait.
    pub fn terminate(&self) {
        self.signal(Signal::TERM);
    }

    /// Sends SIGSTOP, and waits for its effect. On a busy machine, the other threads run on until one has taken the
    /// signal.
    pub fn pause(&self) {
        self.signal(Signal::STOP);
        let runs = |thread: fs::DirEntry| {
            let stat = fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
            stat.rsplit_once(") ").is_some_and(|(_, state)| state.starts_with(['R', 'S']))
        };
        let (threads, begun) = (format!("/proc/{}/task", self.pid()), Instant::now());
        while fs::read_dir(&threads).is_ok_and(|threads| threads.flatten().any(runs)) && begun.elapsed() < STOP_MAX {
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Sends SIGCONT.
    pub fn resume(&self) {
        self.signal(Signal::CONT);
    }

    pub fn signal(&self, signal: Signal) {
        let pid = Pid::from_raw(self.pid() as i32).expect("process ids are positive");
        kill_process(pid, signal).expect("the child is ours");
    }

    /// Deletes the data directory of a node that does not run.
    pub fn wipe(&mut self) {
        assert!(!self.is_running(), "node {} still runs", self.id);
        fs::remove_dir_all(&self.data_dir).expect("the data directory can be deleted");
    }

    pub fn log_file(&self) -> &Path {
        &self.log_file
    }

    pub fn log(&self) -> String {
        fs::read(&self.log_file).map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).unwrap_or_default()
    }

    /// Waits until the log contains `text` after its first `skip` bytes. Upper and lower case don't matter.
    pub async fn wait_log(&self, skip: usize, text: &str, at_most: Duration) {
        let deadline = Instant::now() + at_most;
        while !self.log()[skip..].to_lowercase().contains(&text.to_lowercase()) {
            assert!(Instant::now() < deadline, "the log of node {} does not say {text:?}", self.id);
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(child) = &mut self.child {
            // SIGKILL also ends a paused process. An error means that it is gone.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Whether closing the store is the latest event in the log. A thread that is interrupted may write its line after
/// later ones, so the time at the start of each line decides.
fn ends_with_closing(log: &str) -> bool {
    let is_closing = |line: &&str| line.contains("closing the data directory");
    let mut written_later = log.lines().rev().take_while(|line| !is_closing(line));
    let time = |line: &str| line.split(' ').next().and_then(|time| time.parse::<jiff::Timestamp>().ok());
    log.lines()
        .rfind(is_closing)
        .is_some_and(|closing| written_later.all(|line| time(line).is_some_and(|at| Some(at) < time(closing))))
}

#[test]
fn clean_shutdown_allows_only_older_log_lines_after_the_store_closes() {
    let closing = "2026-01-01T00:00:02Z  INFO closing the data directory\n";
    for (after, is_closed) in [
        ("", true),
        ("2026-01-01T00:00:01Z ERROR late", true),
        ("2026-01-01T00:00:03Z  INFO on", false),
        (" 0:", false),
    ] {
        assert_eq!(ends_with_closing(&format!("{closing}{after}")), is_closed, "{after}");
    }
    assert!(!ends_with_closing("2026-01-01T00:00:01Z  INFO stopping"));
}
