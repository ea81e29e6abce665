//! The client for Go, and the programs of `tests/clients/go`. All of them run with the race detector.

use std::{
    env,
    path::{Path, PathBuf},
};

use onceward_tests::{cluster::Cluster, node::binary};
use tokio::process::Command;

use super::{ROOT, succeeds, urls};
use crate::scripts::{GO, installed};

/// The environment variable that makes a Go program exit at its first data race.
pub const HALT_ON_RACE: (&str, &str) = ("GORACE", "halt_on_error=1");

/// Returns a `go` command for a directory of the repository. Its child processes find the same Go, and the node binary
/// under test.
fn go(directory: &str) -> Command {
    let (program, node, path) = (PathBuf::from(installed(GO)), binary(), env::var_os("PATH").unwrap());
    let own = [&program, &node].map(|program| program.parent().unwrap().to_owned());
    let mut go = Command::new(&program);
    go.env("PATH", env::join_paths(own.into_iter().chain(env::split_paths(&path))).unwrap());
    // The race detector needs a C compiler.
    go.envs([("CGO_ENABLED", "1"), ("CC", "cc"), ("GOPROXY", "off"), ("GOTOOLCHAIN", "local")]);
    go.env("GOFLAGS", "-buildvcs=false").current_dir(format!("{ROOT}/{directory}"));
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
    for directory in ["clients/go", "tests/clients/go/readme"] {
        let mut test = go(directory);
        succeeds(test.args(["test", "-race", "-count=1", "./..."]).env("ONCEWARD_NODES", urls(&cluster).join(" ")))
            .await;
    }
}
