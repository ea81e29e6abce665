//! Checks the write-ahead logs before RocksDB opens them. It repairs the effects of a power loss, and fails on damage.
//!
//! A power loss leaves the synced beginning of the logs and any subset of their later pages. A page that never reached
//! the disk reads as zeros. A sync waits for all pages of all logs, so nothing from the first missing page on was ever
//! acknowledged. RocksDB would either refuse such logs, or skip the hole, so they are truncated there.
//!
//! Data that is missing although the sync mark or the manifest records it as synced counts as damage.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use rustix::fs::{FlockOperation, fcntl_lock};

use super::{
    log_numbers, log_path,
    manifest::RocksManifest,
    records::{RecordScan, StopReason, read_records},
    sync_mark::{self, SyncMark},
};
use crate::StorageError;

/// A directory with this file has lost acknowledged writes. The file describes how the loss was detected.
pub(crate) const LOSS_FILE: &str = "LOST_WRITES";

/// A write batch in a log starts with a header of this length, which holds its first sequence number and its number of
/// operations (`db/write_batch.cc`).
const BATCH_HEAD: usize = 12;

/// Records that the directory has lost acknowledged writes, so that every later start refuses it.
pub(crate) fn record_loss(dir: &Path, detail: &str) -> io::Result<()> {
    let mut file = File::create(dir.join(LOSS_FILE))?;
    writeln!(file, "{detail}")?;
    file.sync_all()?;
    File::open(dir)?.sync_all()
}

/// Checks and repairs the write-ahead logs before RocksDB opens. If the directory has lost acknowledged writes, it
/// fails and changes nothing. With `accepts_loss`, it returns that error as a value instead, and truncates the logs
/// before the first lost write.
pub(crate) fn check_and_repair(dir: &Path, accepts_loss: bool) -> Result<Option<StorageError>, StorageError> {
    let lock = File::options().write(true).open(dir.join("LOCK"));
    if let Ok(lock) = &lock
        && fcntl_lock(lock, FlockOperation::NonBlockingLockExclusive).is_err()
    {
        // Another process is writing these logs. RocksDB will report that when it tries to take the lock.
        return Ok(None);
    }
    let failed = |error| match StorageError::is_damage(&error) {
        true => corruption_error(dir, format!("checking the write-ahead logs: {error}")),
        false => StorageError::io(dir, "checking the write-ahead logs", &error),
    };
    if !dir.join("CURRENT").exists() {
        return clear_marks(dir).map(|()| None).map_err(failed);
    }
    let manifest = read_manifest(dir)?;
    let mark = SyncMark::read(dir);
    let logs = WalFile::read_all(dir, &manifest, mark.as_ref()).map_err(failed)?;
    let gap = first_gap(&logs, accepts_loss).map(|index| (&logs[index], &logs[index + 1..]));
    let loss = recorded_loss(dir).or_else(|| manifest_loss_error(dir, &manifest, mark.as_ref()?));
    let loss = loss.or_else(|| gap.and_then(|(log, younger)| log.data_loss_error(dir, younger)));
    if let Some(loss) = loss.clone().filter(|_| !accepts_loss) {
        return Err(loss);
    }
    if gap.is_some() || loss.is_some() {
        clear_marks(dir).map_err(failed)?;
    }
    if let Some((log, younger)) = gap {
        if loss.is_none() {
            tracing::warn!(
                log = %log_path(dir, log.number).display(), younger = younger.len(),
                "a power loss took a part of the log that is not known to have been synced: it is cut there"
            );
        }
        log.truncate(dir, younger).map_err(failed)?;
    }
    Ok(loss)
}

/// Checks the manifest and the write-ahead logs of an open store. RocksDB is writing them, so only the parts known to
/// be synced are checked, and a missing log may just have been retired. A corruption error has the damaged file in
/// `place`.
pub(crate) fn verify(dir: &Path) -> Result<(), StorageError> {
    let mark = SyncMark::read(dir);
    // Try twice, because RocksDB may switch manifests between the read of `CURRENT` and that of the manifest it names.
    let manifest = read_manifest(dir).or_else(|_| read_manifest(dir))?;
    let logs = WalFile::read_all(dir, &manifest, mark.as_ref());
    let logs = logs.map_err(|error| StorageError::io(dir, "checking the write-ahead logs", &error))?;
    let short = logs.iter().find(|log| log.records.is_some() && log.is_missing_synced_data());
    let loss =
        mark.and_then(|mark| manifest_loss_error(dir, &manifest, &mark)).or_else(|| short?.data_loss_error(dir, &[]));
    loss.map_or(Ok(()), Err)
}

fn read_manifest(dir: &Path) -> Result<RocksManifest, StorageError> {
    let current = dir.join("CURRENT");
    let failed = |what: String, error: io::Error| match StorageError::is_damage(&error) {
        true => corruption_error(&current, format!("{what} can't be read: {error}")),
        false => StorageError::io(dir, "checking the write-ahead logs", &error),
    };
    let name = RocksManifest::current_name(dir).map_err(|error| failed("it".to_owned(), error))?;
    RocksManifest::read(dir, &name).map_err(|error| failed(format!("it names {name:?}, which"), error))
}

fn corruption_error(place: &Path, detail: String) -> StorageError {
    StorageError::Corrupt { place: place.display().to_string(), detail }
}

fn recorded_loss(dir: &Path) -> Option<StorageError> {
    Some(corruption_error(dir, String::from_utf8_lossy(&fs::read(dir.join(LOSS_FILE)).ok()?).trim_end().to_owned()))
}

fn manifest_loss_error(dir: &Path, manifest: &RocksManifest, mark: &SyncMark) -> Option<StorageError> {
    let is_short = mark.manifest == manifest.name && manifest.valid_bytes < mark.manifest_bytes;
    is_short.then(|| corruption_error(&dir.join(&manifest.name), missing_data_message(manifest.valid_bytes)))
}

fn missing_data_message(offset: u64) -> String {
    format!("what was written from byte {offset} on is missing, although it was synced")
}

/// Deletes the sync mark and the loss file, so that the directory's current contents count as complete.
fn clear_marks(dir: &Path) -> io::Result<()> {
    for file in [sync_mark::FILE, LOSS_FILE].map(|name| dir.join(name)).iter().filter(|file| file.exists()) {
        fs::remove_file(file)?;
        File::open(dir)?.sync_all()?;
    }
    Ok(())
}

/// A write-ahead log file that RocksDB needs.
struct WalFile {
    number: u64,
    /// The result of reading the file's records, or `None` if the file is missing.
    records: Option<RecordScan>,
    /// The sequence number of the log's first write, and the one with which the next log must begin.
    sequences: Option<(u64, u64)>,
    /// The synced length according to the manifest. It may end within a record.
    synced: u64,
    /// The synced length according to the sync mark. It never ends within a record.
    marked: u64,
}

impl WalFile {
    /// Reads all write-ahead logs that exist or should exist, oldest first.
    fn read_all(dir: &Path, manifest: &RocksManifest, mark: Option<&SyncMark>) -> io::Result<Vec<WalFile>> {
        let present = log_numbers(dir)?;
        let mut numbers = BTreeSet::from_iter(present.iter().chain(manifest.synced.keys()).copied());
        numbers.extend(mark.map(|mark| mark.log));
        let read = |&number| {
            let synced = manifest.synced.get(&number).copied().unwrap_or(0);
            let marked = mark.filter(|mark| mark.log == number).map_or(0, |mark| mark.log_bytes);
            let mut log = WalFile { number, records: None, sequences: None, synced, marked };
            if present.contains(&number) {
                let file = File::open(log_path(dir, number))?;
                log.records =
                    Some(read_records(file, BATCH_HEAD, &mut |batch| log.record_batch(batch).unwrap_or_default())?);
            }
            Ok(log)
        };
        numbers.range(manifest.first_needed..).map(read).collect()
    }

    fn record_batch(&mut self, batch: &[u8]) -> Option<()> {
        let (sequence, count) = batch.split_first_chunk()?;
        let (sequence, count) = (u64::from_le_bytes(*sequence), u32::from_le_bytes(*count.first_chunk()?));
        self.sequences = Some((self.sequences.map_or(sequence, |(first, _)| first), sequence + u64::from(count)));
        Some(())
    }

    fn is_missing_synced_data(&self) -> bool {
        self.records
            .as_ref()
            .is_none_or(|records| records.complete_bytes < self.marked || records.valid_bytes() < self.synced)
    }

    /// Returns a corruption error for the gap in this log, or `None` if a power loss explains the gap.
    fn data_loss_error(&self, dir: &Path, younger: &[WalFile]) -> Option<StorageError> {
        let is_lost = self.is_missing_synced_data() || younger.iter().any(|log| log.synced.max(log.marked) > 0);
        let detail = match self.records {
            None => "this write-ahead log is missing: the *.log files of a data directory hold its data".to_owned(),
            Some(RecordScan { complete_bytes: whole, stop_reason: StopReason::Damage }) => {
                format!("the record at byte {whole} is damaged")
            }
            Some(RecordScan { complete_bytes: whole, .. }) => is_lost.then(|| missing_data_message(whole))?,
        };
        Some(corruption_error(&log_path(dir, self.number), detail))
    }

    /// Removes the younger logs, newest first, and then truncates this one after its last complete record. If that is
    /// interrupted, the next start finds the same gap and finishes the work.
    fn truncate(&self, dir: &Path, younger: &[WalFile]) -> io::Result<()> {
        for log in younger.iter().rev().filter(|log| log.records.is_some()) {
            fs::remove_file(log_path(dir, log.number))?;
        }
        File::open(dir)?.sync_all()?;
        let Some(records) = &self.records else { return Ok(()) };
        let file = File::options().write(true).open(log_path(dir, self.number))?;
        file.set_len(records.complete_bytes)?;
        file.sync_all()
    }
}

/// Returns the index of the first log that lacks data. A damaged record that is not known to have been synced is left
/// for RocksDB to judge, unless `accepts_loss` is set.
fn first_gap(logs: &[WalFile], accepts_loss: bool) -> Option<usize> {
    let mut before = None;
    for (index, log) in logs.iter().enumerate() {
        if let (Some((index, next)), Some((first, _))) = (before, log.sequences)
            && first != next
        {
            return Some(index);
        }
        match log.records.as_ref().filter(|_| !log.is_missing_synced_data()).map(|records| &records.stop_reason) {
            Some(StopReason::End(_)) => before = log.sequences.map(|(_, next)| (index, next)).or(before),
            Some(StopReason::Damage) if !accepts_loss => return None,
            _ => return Some(index),
        }
    }
    None
}
