//! The state file in which `onceward dev` records its cluster, so that other commands find the nodes on any port.

use std::{env, fs, path::PathBuf, process};

use rustix::process::{Pid, test_kill_process};
use serde::{Deserialize, Serialize};

use crate::error::CliError;

#[derive(Serialize, Deserialize)]
pub struct DevCluster {
    pid: i32,
    pub urls: Vec<String>,
    /// The API token, if the cluster runs with `--expose`.
    pub token: Option<String>,
}

/// A guard for the state file that this process wrote. Dropping it deletes the file.
pub struct StateFileGuard {
    pid: i32,
}

/// Returns the path `$XDG_STATE_HOME/onceward/dev.json`, or `None` if there is no home directory.
fn state_file_path() -> Option<PathBuf> {
    let home = || Some(PathBuf::from(env::var_os("HOME")?).join(".local/state"));
    let state = env::var_os("XDG_STATE_HOME").filter(|dir| !dir.is_empty()).map(PathBuf::from).or_else(home)?;
    Some(state.join("onceward/dev.json"))
}

fn read() -> Option<DevCluster> {
    serde_json::from_slice(&fs::read(state_file_path()?).ok()?).ok()
}

/// Returns the cluster of the most recently started `onceward dev`, if that is still running.
pub fn running_cluster() -> Option<DevCluster> {
    let runs = |recorded: &DevCluster| Pid::from_raw(recorded.pid).is_some_and(|pid| test_kill_process(pid).is_ok());
    read().filter(runs)
}

impl StateFileGuard {
    /// Writes the state file with the URLs of this process's nodes.
    pub fn write(urls: Vec<String>, token: Option<String>) -> Result<StateFileGuard, CliError> {
        let running = DevCluster { pid: process::id().cast_signed(), urls, token };
        if let Some(file) = state_file_path() {
            let error = |error: &dyn std::fmt::Display| CliError::new(format!("{}: {error}", file.display()));
            fs::create_dir_all(file.parent().expect("it is in a directory")).map_err(|e| error(&e))?;
            fs::write(&file, serde_json::to_vec(&running).map_err(|e| error(&e))?).map_err(|e| error(&e))?;
        }
        Ok(StateFileGuard { pid: running.pid })
    }
}

impl Drop for StateFileGuard {
    fn drop(&mut self) {
        // A cluster that was started later may have replaced the file with its own.
        if read().is_some_and(|running| running.pid == self.pid)
            && let Some(file) = state_file_path()
        {
            // Ignore errors, because the file is disregarded once its process has exited.
            let _ = fs::remove_file(file);
        }
    }
}
