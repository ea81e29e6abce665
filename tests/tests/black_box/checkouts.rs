//! Tests of the repository's scripts with the real cargo and nextest, in checkouts with a minimal workspace.

use std::{env, fs, os::unix::fs::PermissionsExt, path::Path, process::Command};

use crate::docs::ROOT;

/// A minimal `Cargo.toml` with the packages, features and targets that the scripts refer to.
const MANIFEST: &str = r#"
    workspace.members = ["client"]
    package = { name = "onceward-simulation", edition = "2024" }
    features.faults = []
    dev-dependencies.onceward-client.path = "client"
    bin = [{ name = "onceward", path = "main.rs" }, { name = "onceward-payments", path = "main.rs" }, { name = "partition", path = "main.rs" }]
    test = [{ name = "black_box", path = "tests.rs" }, { name = "simulation", path = "main.rs" }]
"#;
const CLIENT: &str =
    "package.name = 'onceward-client'\nlib.path = '../main.rs'\nfeatures = { axum = [], testing = [] }";
const TESTS: &str = r#"
    #[path = "tests/src/prerequisites.rs"] mod prerequisites;
    #[test] fn keys_work() { prerequisites::skip("a step needs envoy") }
    #[test] fn keys_in_a_browser() { prerequisites::skip("no browser") }
    #[test] fn keys_in_a_flood() {}
    mod interfaces { #[test] fn are_broken() { panic!() } }
    mod dev { #[test] fn works() {} }
"#;

/// Makes a checkout whose program prints its name.
fn check_out(home: &Path, name: &str) {
    let dir = home.join(name);
    fs::create_dir_all(dir.join("client")).unwrap();
    let copy = r#"cp -r --parents scripts .config tests/src tests/sdk tests/languages cluster/package crates/bench/apps \
        tests/releases/golden.sha256 $(cut -c 67- tests/releases/golden.sha256) "$0""#;
    assert!(Command::new("sh").args(["-c", copy]).arg(&dir).current_dir(ROOT).status().unwrap().success());
    let main = format!(r#"fn main() {{ print!("{name}") }}"#);
    for (file, text) in
        [("Cargo.toml", MANIFEST), ("client/Cargo.toml", CLIENT), ("tests.rs", TESTS), ("main.rs", &main)]
    {
        fs::write(dir.join(file), text).unwrap();
    }
    assert!(run(home, name, "cargo generate-lockfile").0);
}

/// Returns whether a command succeeds in a checkout, and what it prints. It must call neither an installer nor clang.
fn run(home: &Path, checkout: &str, command: &str) -> (bool, String) {
    for program in ["apt-get", "micromamba", "npm", "python3", "clang++", "ccache", "ip"] {
        fs::write(home.join(program), "#!/bin/sh\necho \"$0 $*\" >>\"$XDG_CACHE_HOME/called\"; exit 1").unwrap();
        fs::set_permissions(home.join(program), PermissionsExt::from_mode(0o755)).unwrap();
    }
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("PATH=$XDG_CACHE_HOME:$PATH {command} 2>&1")]).current_dir(home.join(checkout));
    shell.env_clear().envs(env::vars().filter(|(name, _)| name.ends_with("PATH") || name.ends_with("HOME")));
    let output = shell.env("XDG_CACHE_HOME", home).env("ROCKSDB_COMPILE", "1").output().unwrap();
    assert_eq!(fs::read_to_string(home.join("called")).ok(), None, "{command}");
    (output.status.success(), String::from_utf8(output.stdout).unwrap())
}

#[test]
fn each_checkout_keeps_its_own_binary_and_shares_its_build_with_cargo() {
    let (home, names) = (tempfile::tempdir().unwrap(), ["first", "second one"]);
    for name in names {
        check_out(home.path(), name);
        assert!(run(home.path(), name, "scripts/run").1.ends_with(name));
    }
    for name in names {
        assert_eq!(run(home.path(), name, "target/bin/onceward").1, name);
        let (passed, said) = run(home.path(), name, "cargo build --bin onceward --features faults");
        assert!(passed && !said.contains("Compiling"), "{said}");
    }
}

#[test]
fn test_script_installs_nothing_lists_skipped_tests_and_fails_if_none_ran() {
    let home = tempfile::tempdir().unwrap();
    check_out(home.path(), "clone");
    let (browser, flood) = ("keys_in_a_browser: skipped: no browser", "keys_in_a_flood: skipped: it needs --release");
    for (command, passes, lines) in [
        ("scripts/test keys", true, &[browser, flood][..]),
        ("scripts/test browser", false, &[browser]),
        ("scripts/test flood", false, &[flood]),
        ("scripts/test misspelled", false, &[]),
        ("CI=true scripts/test keys", false, &[]),
        (
            "scripts/test --part lint --part releases --part quick --part crates",
            false,
            &["lint: FAILED", "releases: FAILED", "quick: passed", "crates: passed"],
        ),
    ] {
        let (passed, said) = run(home.path(), "clone", command);
        let summary = said.split_once("== summary").expect(&said).1;
        assert!(passed == passes && lines.iter().all(|line| summary.contains(line)), "{command}:\n{said}");
    }
    assert!(!home.path().join("clone/target/release").exists());
}
