//! The client for Go, and the programs of `tests/clients/go`. All of them run with the race detector.

use std::{
    env,
    path::{Path, PathBuf},
};

use onceward_tests::{cluster::Cluster, node::binary};
use tokio::process::Command;

use super::{ROOT, succeeds, urls};
use crate::scripts::GO;

/// The environment variable that makes a Go program exit at its first data race.
pub const HALT_ON_RACE: (&str, &str) = ("GORACE", "halt_on_error=1");

/// Returns a `go` command for a directory of the repository. Its child processes find the same Go, and the node binary
/// under test.
fn go(directory: &str) -> Command {
    let (node, path) = (binary().parent().unwrap().to_owned(), env::var_os("PATH").unwrap());
    let mut go = Command::new(format!("{ROOT}/scripts/with-go"));
    go.env("PATH", env::join_paths([node].into_iter().chain(env::split_paths(&path))).unwrap());
    go.arg("go").current_dir(format!("{ROOT}/{directory}"));
    go
}

/// Builds one of the programs in a directory, and returns its path.
pub async fn build(name: &str, directory: &Path) -> PathBuf {
    let program = directory.join(name);
    succeeds(go("tests/clients/go").args(["build", "-race", "-o"]).arg(&program).arg(format!("./{name}"))).await;
    program
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_client_for_go_passes_its_tests_and_does_what_its_readme_says() {
    require!(GO);
    let cluster = Cluster::builder().start().await;
    for directory in ["clients/go", "tests/clients/go"] {
        let mut test = go(directory);
        succeeds(test.args(["test", "-race", "-count=1", "./..."]).env("ONCEWARD_NODES", urls(&cluster).join(" ")))
            .await;
    }
}
