//! What a test does if the machine lacks a tool or a right that it needs.
//!
//! The tests of `onceward-dispatch` include this file, so it uses only the standard library.

use std::{env, fs::File, io::Write, thread};

/// Reports that a test can't run on this machine. The caller then leaves it out. If the reason begins with "a step",
/// `scripts/test` counts the rest of the test as run.
///
/// # Panics
/// With `CI=true`, because CI must run every test.
#[track_caller]
pub fn skip(reason: &str) {
    let is_ci = env::var_os("CI").is_some_and(|value| value == "true");
    assert!(!is_ci, "with CI=true, no test may be skipped: {reason}");
    note(&format!("skipped: {reason}"));
}

/// Prints a line. The output of a test that passes is hidden, so `scripts/test` shows these lines at its end.
pub fn note(line: &str) {
    println!("{line}");
    if let Some(file) = env::var_os("ONCEWARD_TEST_NOTES") {
        let line = format!("{}: {line}\n", thread::current().name().unwrap_or_default());
        let written = File::options().append(true).open(file).and_then(|mut file| file.write_all(line.as_bytes()));
        written.expect("scripts/test has made the file");
    }
}
