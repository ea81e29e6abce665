//! Faults of a node's clocks and disk. A program that was built with the feature `faults` reads them from the file that
//! an environment variable names, and reads the file again whenever it changes.

use std::{fs, path::Path};

use serde::Serialize;

/// The environment variable with the path of the file.
pub const VARIABLE: &str = "ONCEWARD_FAILPOINTS";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
pub struct Failpoints {
    /// An offset that is added to the wall clock.
    pub wall_offset_ms: i64,
    /// How much faster than real time the monotonic clock runs, in parts per million, from the moment that the file is
    /// read.
    pub monotonic_rate_ppm: i64,
    /// A delay that is added to each fsync.
    pub sync_delay_ms: u64,
    /// Whether the next fsync fails.
    pub sync_fails: bool,
    /// The free space that the disk reports, instead of the true number.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub free_bytes: Option<u64>,
}

impl Failpoints {
    /// Replaces the file atomically, because it may be read at any time.
    pub fn write(&self, file: &Path) {
        let next = file.with_extension("next");
        let text = toml::to_string(self).expect("plain numbers");
        fs::write(&next, text).expect("the failpoints can be written");
        fs::rename(&next, file).expect("the failpoints can be replaced");
    }
}
