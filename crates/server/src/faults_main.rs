//! The binary `onceward-faults`: `onceward` with a deliberate bug, and with a clock and a disk that misbehave on
//! demand. It is only for testing Onceward.
//!
//! `ONCEWARD_FAULT` names the bug (`onceward_core::faults`). `ONCEWARD_FAILPOINTS` names the file that controls the
//! clock and the disk (`onceward_server::failpoints`). Without them, it behaves like `onceward`.

use std::{env, process::ExitCode};

use anyhow::anyhow;
use onceward_core::faults::{self, Fault};
use onceward_server::{cli, failpoints};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    match configure_faults() {
        Ok(()) => cli::run(),
        Err(wrong) => {
            eprintln!("onceward-faults: {wrong}");
            ExitCode::from(cli::EXIT_USAGE)
        }
    }
}

fn configure_faults() -> anyhow::Result<()> {
    if let Some(name) = env::var_os("ONCEWARD_FAULT") {
        let fault: Fault = name.to_string_lossy().parse().map_err(|error| anyhow!("ONCEWARD_FAULT: {error}"))?;
        faults::enable(fault);
        eprintln!("onceward-faults: this node makes a mistake on purpose: {}", fault.name());
    }
    if let Some(file) = env::var_os("ONCEWARD_FAILPOINTS") {
        failpoints::install(file.into()).map_err(|error| anyhow!("ONCEWARD_FAILPOINTS: {error}"))?;
    }
    Ok(())
}
