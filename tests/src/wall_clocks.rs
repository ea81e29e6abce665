//! Moves the wall clocks of nodes with libfaketime, which leaves the monotonic clocks alone.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use crate::{
    cluster::{Builder, Cluster},
    prerequisites::skip,
};

/// The offsets of the nodes' wall clocks, in one file each.
pub struct WallClocks {
    dir: tempfile::TempDir,
}

impl Default for WallClocks {
    fn default() -> WallClocks {
        WallClocks::new()
    }
}

impl WallClocks {
    pub fn new() -> WallClocks {
        let clocks = WallClocks { dir: tempfile::tempdir().unwrap() };
        for node in 1..=3 {
            clocks.set(node, 0);
        }
        clocks
    }

    pub fn file(&self, node: u16) -> PathBuf {
        self.dir.path().join(node.to_string())
    }

    /// Replaces the file atomically, because the library may read it at any time.
    pub fn set(&self, node: u16, offset_s: i64) {
        let next = self.dir.path().join("next");
        fs::write(&next, format!("{offset_s:+}\n")).unwrap();
        fs::rename(next, self.file(node)).unwrap();
    }

    pub async fn start_cluster(&self) -> Cluster {
        self.builder().start().await
    }

    pub fn builder(&self) -> Builder {
        self.builder_of(3)
    }

    pub fn builder_of(&self, nodes: u16) -> Builder {
        let library = library().expect("the program faketime, which scripts/setup installs");
        let mut builder = Cluster::builder().nodes(nodes);
        for node in 1..=nodes {
            builder = builder
                .env(node, "LD_PRELOAD", &library)
                .env(node, "FAKETIME_TIMESTAMP_FILE", self.file(node).to_str().unwrap())
                .env(node, "FAKETIME_NO_CACHE", "1")
                .env(node, "FAKETIME_DONT_FAKE_MONOTONIC", "1");
        }
        builder
    }

    /// Kills all nodes, and gives each a new boot id from its next start on. So only the wall clock tells it how long
    /// it was down. Returns false if this machine can't simulate that.
    pub fn power_off(&self, cluster: &mut Cluster) -> bool {
        cluster.kill_all();
        let boot = self.dir.path().join("boot_id");
        fs::write(&boot, fs::read("/proc/sys/kernel/random/uuid").unwrap()).unwrap();
        let script = r#"mount --bind "$0" /proc/sys/kernel/random/boot_id && exec "$@""#;
        // Root needs no user namespace, and some machines allow none.
        let user = if rustix::process::geteuid().is_root() { &[][..] } else { &["--map-root-user"] };
        let prefix = [&["unshare"], user, &["--mount", "sh", "-c", script, boot.to_str().unwrap()]].concat();
        if !Command::new(prefix[0]).args(&prefix[1..]).arg("true").status().is_ok_and(|status| status.success()) {
            skip("a new boot needs root or user namespaces, and the programs unshare and mount");
            return false;
        }
        for node in cluster.ids() {
            cluster.node(node).set_command_prefix(prefix.iter().map(|word| (*word).to_owned()).collect());
        }
        true
    }

    /// Restarts a cluster with real clocks as if it had been off for this many days. Returns false if this machine
    /// can't simulate that.
    pub async fn pass_days(&self, cluster: &mut Cluster, days: u64) -> bool {
        let Some(library) = library().filter(|_| self.power_off(cluster)) else { return false };
        for id in cluster.ids() {
            let node = cluster.node(id);
            node.env("LD_PRELOAD", &library);
            node.env("FAKETIME", &format!("+{days}d"));
            node.env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        }
        cluster.start_all();
        cluster.wait_all_ready().await;
        true
    }

    /// Moves a node's clock, and waits until another node has noticed that.
    pub async fn move_clock(&self, cluster: &Cluster, node: u16, offset_s: i64) {
        self.set(node, offset_s);
        let observer = cluster.api(node % 3 + 1);
        let mut seen = None;
        for _ in 0..300 {
            let status = observer.cluster().await;
            seen = status.nodes.iter().find(|status| status.id == node).and_then(|status| status.wall_clock_offset_ms);
            // The clocks differ by exactly the offset, plus the time between the two readings. A minute for that is
            // generous.
            if seen.is_some_and(|seen_ms| (seen_ms - offset_s * 1000).abs() < 60_000) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        panic!("the wall clock of node {node} is off by {seen:?} ms, not by {offset_s} s");
    }
}

impl Drop for WallClocks {
    /// Removes libfaketime's shared-memory files of dead processes. They stay behind when a process is killed.
    fn drop(&mut self) {
        for entry in fs::read_dir("/dev/shm").into_iter().flatten().flatten() {
            let name = entry.file_name();
            let name = name.to_string_lossy();
            let process = name.strip_prefix("faketime_shm_").or_else(|| name.strip_prefix("sem.faketime_sem_"));
            if process.is_some_and(|id| !Path::new("/proc").join(id).exists()) {
                let _ = fs::remove_file(entry.path());
            }
        }
    }
}

/// Asks the program `faketime` for its thread-safe library, whose path differs between systems.
fn library() -> Option<String> {
    let output = Command::new("faketime").args(["-m", "-f", "+0", "printenv", "LD_PRELOAD"]).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
