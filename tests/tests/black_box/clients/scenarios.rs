//! Runs one table of scenarios, `tests/clients/scenarios/table.py`, against each client and runtime.

use std::{ffi::OsStr, path::Path};

use tokio::process::Command;

use super::{ROOT, go, javascript_project, succeeds};
use crate::scripts::{GO, JAVASCRIPT, PYTHON, installed};

const RUST_TARGET: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/driver");

fn scenarios(scheme: &str, driver: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(format!("{ROOT}/tests/clients/scenarios/run"));
    command.arg(driver).env("ONCEWARD_SCHEMES", scheme);
    command
}

fn cargo(subcommand: &str) -> Command {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args([subcommand, "--locked", "--target-dir", RUST_TARGET]).current_dir("clients/rust");
    cargo
}

async fn in_python(scheme: &str) {
    for kind in ["threads", "tasks"] {
        let mut command = scenarios(scheme, installed(PYTHON));
        command.args(["-B", "clients/python/driver.py", kind]).env("PYTHONPATH", format!("{ROOT}/clients/python/src"));
        succeeds(&mut command).await;
    }
}

async fn in_javascript(scheme: &str) {
    let project = javascript_project(ROOT.as_ref()).await;
    let packages = Path::new(&installed(JAVASCRIPT)).join("node_modules");
    let (bun, deno) = if cfg!(target_arch = "aarch64") { ("aarch64", "arm64") } else { ("x64", "x64") };
    let bun = scenarios(scheme, packages.join(format!("@oven/bun-linux-{bun}/bin/bun")));
    let mut deno = scenarios(scheme, packages.join(format!("@deno/linux-{deno}-glibc/deno")));
    deno.args(["run", "--allow-net"]).env("DENO_DIR", project.path().join(".deno"));
    for mut command in [scenarios(scheme, "node"), bun, deno] {
        succeeds(command.arg("driver.mjs").current_dir(project.path())).await;
    }
}

async fn in_rust(scheme: &str) {
    // Build the test too, so that the libraries have the same features in each build.
    succeeds(cargo("test").args(["--test", "*", "--no-run"])).await;
    succeeds(&mut scenarios(scheme, format!("{RUST_TARGET}/debug/driver"))).await;
}

async fn in_go(scheme: &str) {
    let directory = tempfile::tempdir().unwrap();
    succeeds(scenarios(scheme, go::build("driver", directory.path()).await).envs([go::HALT_ON_RACE])).await;
}

#[tokio::test]
async fn the_scenarios_hold_in_go() {
    require!(PYTHON, GO);
    in_go("http").await;
}

#[tokio::test]
async fn the_scenarios_hold_in_python() {
    require!(PYTHON);
    in_python("http").await;
}

#[tokio::test]
async fn the_scenarios_hold_in_node_bun_and_deno() {
    require!(PYTHON, JAVASCRIPT);
    in_javascript("http").await;
}

#[tokio::test]
async fn the_scenarios_hold_in_rust_and_its_layers_change_no_response() {
    require!(PYTHON);
    // Simulate an image without CA certificates.
    let runner = "target.'cfg(all())'.runner = 'env SSL_CERT_FILE=/dev/null SSL_CERT_DIR='";
    succeeds(cargo("test").args(["--test", "*", "--config", runner])).await;
    in_rust("http").await;
}

#[tokio::test]
async fn the_scenarios_hold_over_tls() {
    require!(PYTHON, JAVASCRIPT, GO);
    in_python("https").await;
    in_javascript("https").await;
    in_rust("https").await;
    in_go("https").await;
}
