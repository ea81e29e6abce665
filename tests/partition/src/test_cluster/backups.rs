//! The cluster is backed up, destroyed and restored with the commands that an operator uses.

use std::{
    ops::RangeInclusive,
    path::PathBuf,
    process::{Output, Stdio},
};

use anyhow::{Context as _, Result, ensure};
use onceward_tests::{
    config::TOKEN,
    failpoints::{self, Failpoints},
};
use serde_json::json;
use tokio::{
    process::Command,
    time::{Instant, sleep, timeout},
};

use super::{
    FAULT_VARIABLE, TestCluster,
    members::{ADMIN_RETRY_INTERVAL, CHANGE_MAX},
};

pub(crate) struct Backup {
    dir: PathBuf,
    /// The time in which it was taken, on the clock of the history.
    pub taken_us: RangeInclusive<u64>,
}

impl TestCluster {
    /// Takes a backup. If that fails, as it may while other nemeses act, the same command is given again.
    pub(crate) async fn back_up(&self) -> Result<Backup> {
        let dir = self.inner.cluster.lock().await.dir().join("backup");
        let (recorder, deadline) = (&self.inner.recorder, Instant::now() + CHANGE_MAX);
        let mut command = self.command("backup");
        command.arg("--to").arg(&dir);
        for member in self.members() {
            command.arg("--url").arg(&self.direct_client(member).url);
        }
        if !self.host().is_loopback() {
            command.env("ONCEWARD_TOKEN", TOKEN);
        }
        loop {
            let from_us = recorder.now_us();
            match run(&mut command).await {
                Ok(()) => return Ok(Backup { dir, taken_us: from_us..=recorder.now_us() }),
                Err(error) if Instant::now() >= deadline => return Err(error.context("no backup succeeds")),
                Err(_) => sleep(ADMIN_RETRY_INTERVAL).await,
            }
        }
    }

    /// Kills all nodes, deletes their directories, and restores the backup on one of them.
    pub(crate) async fn restore(&self, backup: &Backup, node: u16) -> Result<()> {
        self.kill(&self.nodes()).await;
        for node in self.nodes() {
            self.wipe(node).await;
        }
        let settings = self.inner.cluster.lock().await.node(node).config_file.clone();
        // The command refuses to run on a clock that is behind the cluster's.
        let (clock, wall_offset_ms) = (backup.dir.with_extension("toml"), self.inner.faults.lock().date_offset_ms);
        Failpoints { wall_offset_ms, ..Failpoints::default() }.write(&clock);
        let mut command = self.command("restore");
        command.env(failpoints::VARIABLE, clock).arg("--doubt-unknown-keys=false");
        let restored = run(command.arg("--from").arg(&backup.dir).arg("--config").arg(settings)).await;
        restored.context("the restore fails")?;
        Ok(std::fs::remove_dir_all(&backup.dir)?)
    }

    /// Starts all nodes of a restored cluster, including those that stood by before.
    pub(crate) async fn start_restored(&self) {
        self.record_members(None);
        self.inner.members.lock().extend(self.nodes());
        self.inner.observed.lock().forget_cluster();
        self.start_answering(&mut *self.inner.cluster.lock().await, &self.nodes()).await;
        self.inner.faults.lock().down.clear();
    }

    pub(crate) async fn release_deliveries(&self) -> Result<()> {
        self.admin_request("POST", "/v1/cluster/restored/release-deliveries", json!({}), |answer| answer.status == 200)
            .await
    }

    fn command(&self, name: &str) -> Command {
        let mut command = Command::new(&self.inner.program);
        command.arg(name).envs(self.inner.fault.iter().map(|fault| (FAULT_VARIABLE, fault)));
        command.env_remove("ONCEWARD_TOKEN").stdin(Stdio::null()).kill_on_drop(true);
        command
    }
}

async fn run(command: &mut Command) -> Result<()> {
    let Output { status, stderr, .. } =
        timeout(CHANGE_MAX, command.output()).await.context("the command doesn't end")??;
    ensure!(status.success(), "{status}: {}", String::from_utf8_lossy(&stderr).trim().replace('\n', " "));
    Ok(())
}
