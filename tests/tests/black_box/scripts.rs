//! The tools that `scripts/setup` installs, and scripts in other languages that the tests run against a cluster.

use std::{env, ffi::OsString, process::Stdio, time::Duration};

use onceward_tests::{cluster::Cluster, prerequisites::skip};
use tokio::process::Command;

/// The timeout for a script, meant only to end one that hangs. Scripts have their own waits and report their own
/// failures. A whole suite of tests takes more than five minutes on a slow machine that is busy.
pub const SCRIPT_MAX: Duration = Duration::from_secs(15 * 60);

/// The variable that names a Python with the packages of `tests/sdk`.
pub const PYTHON: &str = "ONCEWARD_SDK_PYTHON";
/// The variable that names the directory with the `node_modules` of `tests/sdk`.
pub const JAVASCRIPT: &str = "ONCEWARD_SDK_JAVASCRIPT";
/// The variable that names the go command of Go 1.22 or newer.
pub const GO: &str = "ONCEWARD_GO";

/// Skips the rest of a test unless the machine has these tools.
macro_rules! require {
    ($($tool:expr),+) => {
        if !$crate::scripts::can_run("it", &[$($tool),+]) {
            return;
        }
    };
}

/// Returns whether the machine has the tools for one step of a test. If not, it reports the step as skipped.
pub fn have(tools: &[&str]) -> bool {
    can_run("a step", tools)
}

/// Returns whether each tool is a program on the path or a variable that is set. If not, it reports a skip.
pub fn can_run(what: &str, tools: &[&str]) -> bool {
    let is_on_path = |tool| env::split_paths(&env::var_os("PATH").unwrap()).any(|dir| dir.join(tool).exists());
    let missing: Vec<_> =
        tools.iter().copied().filter(|tool| env::var_os(tool).is_none() && !is_on_path(*tool)).collect();
    if !missing.is_empty() {
        skip(&format!("{what} needs {}: run scripts/setup", missing.join(", ")));
    }
    missing.is_empty()
}

/// Returns the path in a variable that the test has required.
pub fn installed(variable: &str) -> OsString {
    env::var_os(variable).unwrap_or_else(|| panic!("{variable} is not set: run scripts/setup"))
}

/// Runs a script with the URLs of the nodes as arguments, and asserts that it succeeds.
pub async fn assert_script_passes(mut script: Command, cluster: &mut Cluster) {
    script.args(cluster.apis().into_iter().map(|api| api.url));
    script.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let output = tokio::time::timeout(SCRIPT_MAX, script.output()).await.expect("the script ends").unwrap();
    let said = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{}\n{said}", output.status);
    cluster.assert_equal_state().await;
}
