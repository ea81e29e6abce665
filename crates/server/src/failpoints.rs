//! Failpoints: a file that injects faults into this process's clock and disk, and is reloaded whenever it changes. It
//! is only for tests, and the `onceward` binary doesn't include it.
//!
//! To change the file, replace it atomically with a rename. A missing file means no faults. In a sibling file with the
//! extension `unapplied`, this process lists the shards that it leads and that have answered checks which are not
//! applied yet.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    thread,
    time::Duration,
};

use onceward_core::seams::Clock;
use onceward_shard::{ClockFaults, FaultyClock, SystemClock};
use onceward_storage::{DiskFaults, FailingStore, Store};
use parking_lot::Mutex;
use serde::Deserialize;

/// The polling interval. Tests rely on a change taking effect within 50 ms.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The contents of the failpoints file, which is TOML.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Faults {
    wall_offset_ms: i64,
    /// The drift of the monotonic clock in parts per million, from -10000 to 10000.
    monotonic_rate_ppm: i64,
    sync_delay_ms: u64,
    sync_fails: bool,
    free_bytes: Option<u64>,
}

struct Failpoints {
    clock: Arc<FaultyClock>,
    disk: Arc<Mutex<DiskFaults>>,
}

static FAILPOINTS: OnceLock<Failpoints> = OnceLock::new();

/// Applies the file now, and again whenever it changes. Call this once, before anything uses the clock or the store.
pub fn install(file: PathBuf) -> Result<(), String> {
    let faults = read_faults(&file)?;
    onceward_shard::create_unapplied_file(&file.with_extension("unapplied")).map_err(|error| error.to_string())?;
    let failpoints =
        FAILPOINTS.get_or_init(|| Failpoints { clock: Arc::new(FaultyClock::new(SystemClock)), disk: Arc::default() });
    failpoints.apply_faults(&faults);
    let watch = move || watch_file(failpoints, &file, faults);
    thread::Builder::new().name("failpoints".to_owned()).spawn(watch).map(drop).map_err(|error| error.to_string())
}

/// Returns the clock that the failpoints file controls, if one is configured.
pub fn clock() -> Option<Arc<dyn Clock>> {
    FAILPOINTS.get().map(|failpoints| failpoints.clock.clone() as Arc<dyn Clock>)
}

/// Wraps the store so that it has the disk faults from the failpoints file.
pub fn with_disk_faults(store: Arc<dyn Store>) -> Arc<dyn Store> {
    match FAILPOINTS.get() {
        Some(failpoints) => Arc::new(FailingStore::new(store, failpoints.disk.clone())),
        None => store,
    }
}

impl Failpoints {
    fn apply_faults(&self, faults: &Faults) {
        self.clock
            .set(ClockFaults { wall_offset_ms: faults.wall_offset_ms, monotonic_rate_ppm: faults.monotonic_rate_ppm });
        *self.disk.lock() = DiskFaults {
            sync_delay: Duration::from_millis(faults.sync_delay_ms),
            sync_fails: faults.sync_fails,
            free_bytes: faults.free_bytes,
        };
    }
}

fn watch_file(failpoints: &Failpoints, file: &Path, mut last: Faults) {
    let mut last_error = None;
    loop {
        thread::sleep(POLL_INTERVAL);
        match read_faults(file) {
            Ok(faults) if faults != last => {
                eprintln!("onceward-faults: {faults:?}");
                failpoints.apply_faults(&faults);
                last = faults;
            }
            Ok(_) => {}
            // Print each error only once. The previous faults stay in effect.
            Err(error) if last_error.as_ref() != Some(&error) => {
                eprintln!("onceward-faults: {error}");
                last_error = Some(error);
            }
            Err(_) => {}
        }
    }
}

fn read_faults(file: &Path) -> Result<Faults, String> {
    let text = match fs::read_to_string(file) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Faults::default()),
        Err(error) => return Err(format!("{}: {error}", file.display())),
    };
    let faults: Faults = toml::from_str(&text).map_err(|error| format!("{}: {error}", file.display()))?;
    let rate = faults.monotonic_rate_ppm;
    if rate.abs() > FaultyClock::<SystemClock>::RATE_PPM_MAX {
        return Err(format!("{}: monotonic_rate_ppm is {rate}, at most 10000 either way", file.display()));
    }
    Ok(faults)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failpoints_file_is_parsed_and_a_missing_or_empty_one_means_no_faults() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("failpoints.toml");
        assert_eq!(read_faults(&file), Ok(Faults::default()));
        let parsed = |text: &str| {
            fs::write(&file, text).unwrap();
            read_faults(&file)
        };
        assert_eq!(parsed(""), Ok(Faults::default()));
        assert_eq!(parsed("free_bytes = 7"), Ok(Faults { free_bytes: Some(7), ..Faults::default() }));
        assert_eq!(
            parsed("wall_offset_ms = -3_600_000"),
            Ok(Faults { wall_offset_ms: -3_600_000, ..Faults::default() })
        );
        for refused in ["monotonic_rate_ppm = 10_001", "wall_offset = 1", "sync_delay_ms = -1", "sync_fails ="] {
            assert!(parsed(refused).is_err(), "{refused}");
        }
    }
}
