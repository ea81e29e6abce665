//! Runs third-party servers as child processes. They are found where their packages install them, listen only on
//! loopback, and keep their files in a temporary directory. Both are cleaned up on drop.

use std::{
    fs::{self, File},
    os::unix::{fs::chown, process::CommandExt},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context, bail, ensure};
use rustix::process::{Pid, Signal, getuid, kill_process};
use tempfile::TempDir;

use crate::connection::{Connection, Protocol};

/// How long to wait for a server to be ready. It is generous, because a standby first copies its primary and the
/// machine may be busy.
const READY_MAX: Duration = Duration::from_secs(60);
/// A process that is still running this long after the stop signal is killed.
const STOP_MAX: Duration = Duration::from_secs(10);
/// How many of the last log lines are shown when a process fails.
const LOG_LINES_SHOWN: usize = 10;

/// Looks for a program in the directories `more`, then on the `PATH`, then in cargo's `bin` directory.
pub fn find_program(program: &str, more: &[PathBuf]) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let cargo = std::env::var_os("CARGO_HOME").map(PathBuf::from);
    let cargo = cargo.or_else(|| Some(PathBuf::from(std::env::var_os("HOME")?).join(".cargo")));
    let cargo = cargo.into_iter().map(|home| home.join("bin"));
    let directories = more.iter().cloned().chain(std::env::split_paths(&path)).chain(cargo);
    directories.map(|directory| directory.join(program)).find(|file| file.is_file())
}

/// Returns the version number that a program prints for `--version`.
pub fn version(program: &Path) -> Option<String> {
    let output = Command::new(program).arg("--version").output().ok()?;
    parse_version(&String::from_utf8_lossy(&output.stdout)).map(str::to_owned)
}

fn parse_version(text: &str) -> Option<&str> {
    let numbers = text.split_whitespace().map(|word| word.trim_start_matches(|char: char| !char.is_ascii_digit()));
    numbers.into_iter().find(|number| number.contains('.'))
}

/// The temporary directory in which a system under test keeps its files and runs its processes.
pub struct WorkDir {
    dir: TempDir,
    /// The uid and gid to run the processes as, if they differ from ours.
    owner: Option<(u32, u32)>,
}

impl WorkDir {
    pub fn new() -> anyhow::Result<WorkDir> {
        let dir = tempfile::Builder::new().prefix("onceward-bench-").tempdir()?;
        Ok(WorkDir { dir, owner: None })
    }

    /// Creates a directory for programs that refuse to run as root. If we are root, they run as `user`.
    pub fn for_user(user: &str) -> anyhow::Result<WorkDir> {
        let mut home = WorkDir::new()?;
        if getuid().is_root() {
            let owner = parse_uid_and_gid(&fs::read_to_string("/etc/passwd")?, user);
            let owner = owner.with_context(|| format!("there is no user {user:?} to run as instead of root"))?;
            chown(home.dir.path(), Some(owner.0), Some(owner.1))?;
            home.owner = Some(owner);
        }
        Ok(home)
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn command(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        if let Some((user, group)) = self.owner {
            command.uid(user).gid(group);
        }
        command.current_dir(self.dir.path()).stdin(Stdio::null());
        command
    }

    /// Runs a command to completion, and returns an error if it fails.
    pub fn run(&self, command: &mut Command) -> anyhow::Result<()> {
        let output = command.output().with_context(|| format!("{command:?}"))?;
        ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }

    /// Starts a server that logs to `<name>.log`. `stop` is the signal that makes it exit at once.
    pub fn start(&self, name: &str, command: &mut Command, stop: Signal) -> anyhow::Result<Process> {
        let log = self.path(&format!("{name}.log"));
        let out = File::create(&log)?;
        command.stdout(out.try_clone()?).stderr(out);
        let child = command.spawn().with_context(|| format!("{command:?}"))?;
        Ok(Process { child, log, stop })
    }
}

/// Looks up a user's uid and gid in the text of `/etc/passwd`.
fn parse_uid_and_gid(passwd: &str, user: &str) -> Option<(u32, u32)> {
    let mut fields = passwd.lines().map(|line| line.split(':')).find(|fields| fields.clone().next() == Some(user))?;
    Some((fields.nth(2)?.parse().ok()?, fields.next()?.parse().ok()?))
}

/// A child process that is stopped when dropped.
pub struct Process {
    child: Child,
    log: PathBuf,
    stop: Signal,
}

impl Process {
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    pub fn log_tail(&self) -> String {
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join("\n")
    }

    /// Waits until the server answers `request` with 200.
    pub async fn wait_ready(&mut self, address: &str, protocol: &Protocol, request: &[u8]) -> anyhow::Result<()> {
        let deadline = Instant::now() + READY_MAX;
        loop {
            if let Ok(mut connection) = Connection::open_with(address, protocol).await
                && let Ok(200) = connection.call(request).await
            {
                return Ok(());
            }
            let ended = self.child.try_wait()?;
            if ended.is_some() || Instant::now() >= deadline {
                bail!("the server did not get ready ({ended:?}):\n{}", self.log_tail());
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let Some(pid) = Pid::from_raw(self.child.id() as i32) else { return };
        let deadline = Instant::now() + STOP_MAX;
        while let Ok(None) = self.child.try_wait() {
            if Instant::now() >= deadline {
                eprintln!("process {} is killed: it does not stop", self.child.id());
                let _ = self.child.kill();
                let _ = self.child.wait();
                return;
            }
            // Keep sending the signal, because a process that has only just started may miss the first one.
            let _ = kill_process(pid, self.stop);
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

/// Returns the CPU time of a process and its children, including those that have exited.
pub fn cpu_time_with_children(pid: u32) -> Duration {
    let cpu_ticks =
        |pid: u32| fs::read_to_string(format!("/proc/{pid}/stat")).ok().and_then(|stat| parse_cpu_ticks(&stat));
    let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
    let children = children.split_whitespace().filter_map(|pid| pid.parse().ok());
    let ticks: u64 = std::iter::once(pid).chain(children).filter_map(cpu_ticks).sum();
    Duration::from_secs_f64(ticks as f64 / rustix::param::clock_ticks_per_second() as f64)
}

/// Returns the user and system time in clock ticks from `/proc/<pid>/stat`, including that of exited children.
fn parse_cpu_ticks(stat: &str) -> Option<u64> {
    // The second field is the command in parentheses, and may contain anything. The times are fields 14 to 17.
    let after_command = &stat[stat.rfind(')')? + 2..];
    after_command.split(' ').skip(11).take(4).map(|field| field.parse::<u64>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwd_lookup_matches_the_whole_user_name() {
        let passwd = "postgres-old:x:1:2::/:/bin/sh\npostgres:x:106:113:,,,:/var/lib/postgresql:/bin/bash\n";
        assert_eq!(parse_uid_and_gid(passwd, "postgres"), Some((106, 113)));
        assert_eq!(parse_uid_and_gid(passwd, "post"), None);
    }

    #[test]
    fn version_is_parsed_from_the_output_of_each_program() {
        assert_eq!(parse_version("Redis server v=7.0.15 sha=00000000:0 malloc=jemalloc-5.3.0 bits=64"), Some("7.0.15"));
        assert_eq!(parse_version("postgres (PostgreSQL) 15.18 (Debian 15.18-0+deb12u1)"), Some("15.18"));
        assert_eq!(parse_version("throttlecrab-server 0.4.40"), Some("0.4.40"));
    }

    #[test]
    fn cpu_time_includes_exited_children() {
        let stat = "7 (a (strange) name) S 1 7 7 0 -1 4194560 1 2 3 4 100 20 3 4 20 0 1 0 55";
        assert_eq!(parse_cpu_ticks(stat), Some(127));
    }

    #[test]
    fn drop_stops_the_process_and_removes_its_directory() {
        let home = WorkDir::new().unwrap();
        let dir = home.path("");
        let process = home.start("sleep", home.command(Path::new("sleep")).arg("600"), Signal::TERM).unwrap();
        let proc = PathBuf::from(format!("/proc/{}", process.pid()));
        assert!(proc.exists());
        drop((process, home));
        assert!(!proc.exists());
        assert!(!dir.exists());
    }
}
