//! Backward compatibility tests: nothing that the last release offered to programs has been removed, narrowed or made
//! required. `tests/releases/interfaces` has its record, and the program that compares against it.

use std::process::Command;

use onceward_tests::node::binary;

use crate::scripts::{JAVASCRIPT, PYTHON};

const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/releases/interfaces");
const RELEASE: &str = "f55ba8cf";

#[test]
fn openapi_document_is_backward_compatible_with_the_last_release() {
    require!("python3");
    compare("openapi");
}

#[test]
fn the_settings_of_the_last_release_are_accepted() {
    require!("python3");
    compare("settings");
}

#[test]
fn command_line_is_backward_compatible_with_the_last_release() {
    require!("python3");
    compare("command-line");
}

#[test]
fn the_metrics_of_the_last_release_keep_their_names_types_and_labels() {
    require!("python3");
    compare("metrics");
}

#[test]
fn python_and_javascript_clients_keep_the_exports_of_the_last_release() {
    require!(PYTHON, JAVASCRIPT);
    let printed = succeeds(python().args(["clients.py", "compare", "../../../clients"]));
    assert!(printed.contains(RELEASE), "{printed}");
}

#[test]
fn compatibility_checks_detect_each_kind_of_breaking_change() {
    require!("python3");
    let printed = succeeds(python().args(["-m", "unittest", "test_comparisons"]).env("ONCEWARD_BIN", program()));
    assert!(!printed.contains("Ran 0 tests"), "{printed}");
}

fn compare(part: &str) {
    let printed = succeeds(python().args(["interfaces.py", "compare"]).arg(program()).arg(part));
    assert!(printed.contains(RELEASE), "the record of {RELEASE} was not found:\n{printed}");
}

fn program() -> std::path::PathBuf {
    binary().canonicalize().unwrap()
}

/// Returns a Python command. Any version from 3.11 on works, because only the standard library is used.
fn python() -> Command {
    let mut command = Command::new(std::env::var_os(PYTHON).unwrap_or_else(|| "python3".into()));
    command.arg("-B").current_dir(DIRECTORY);
    command
}

/// Runs a command that must succeed, and returns all that it printed.
fn succeeds(command: &mut Command) -> String {
    let output = command.output().expect("Python is installed");
    let printed = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "see tests/releases/interfaces/README.md:\n{printed}");
    printed.into_owned()
}
