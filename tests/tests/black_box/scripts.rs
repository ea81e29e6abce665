//! Programs in other languages, which `scripts/test --all` installs and the tests run against a cluster.

use std::{ffi::OsString, process::Stdio, time::Duration};

use onceward_tests::cluster::Cluster;
use tokio::process::Command;

/// This only ends a program that hangs. Scripts wait themselves for what should happen, and say what doesn't. A whole
/// suite of tests takes more than five minutes on a slow machine that is busy.
pub const SCRIPT_MAX: Duration = Duration::from_secs(15 * 60);

/// Where `scripts/test --all` has installed something.
pub fn installed(variable: &str) -> OsString {
    std::env::var_os(variable).unwrap_or_else(|| panic!("{variable} is not set; scripts/test --all sets it"))
}

/// Runs a script that gets the URLs of the nodes.
pub async fn works(mut script: Command, cluster: &mut Cluster) {
    script.args(cluster.apis().into_iter().map(|api| api.url));
    script.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let output = tokio::time::timeout(SCRIPT_MAX, script.output()).await.expect("the script ends").unwrap();
    let said = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{}\n{said}", output.status);
    cluster.assert_equal_state().await;
}
