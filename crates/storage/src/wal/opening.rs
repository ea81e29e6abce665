//! Checks the write-ahead logs before the engine opens them: it repairs a power loss, and refuses damage.
//!
//! A power loss leaves the synced beginning of the logs and any subset of their later pages. A page that never reached
//! the disk reads as zeros. A sync waits for all pages of all logs, so nothing from the first missing page on was ever
//! acknowledged. The engine would either refuse such logs, or skip the hole, so they are cut there.
//!
//! Anything that is missing although the mark or the manifest says that it was synced is damage.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use rustix::fs::{FlockOperation, fcntl_lock};

use super::{
    log_numbers, log_path,
    manifest::Manifest,
    mark::{self, Mark},
    records::{Records, Stopped, read_records},
};
use crate::StorageError;

/// A directory with this file has lost acknowledged writes. The file says how that was found out.
pub(crate) const LOSS_FILE: &str = "LOST_WRITES";

/// A write batch in a log starts with a header of this length, which holds its first sequence number and its number of
/// operations (`db/write_batch.cc`).
const BATCH_HEAD: usize = 12;

/// Makes every later start refuse the directory.
pub(crate) fn record_loss(dir: &Path, detail: &str) -> io::Result<()> {
    let mut file = File::create(dir.join(LOSS_FILE))?;
    writeln!(file, "{detail}")?;
    file.sync_all()?;
    File::open(dir)?.sync_all()
}

/// Prepares the directory for the engine. If it has lost acknowledged writes, that is an error, and nothing is changed.
/// With `accepts_loss`, the error is returned as a value, and the logs keep what came before the first lost write.
pub(crate) fn prepare(dir: &Path, accepts_loss: bool) -> Result<Option<StorageError>, StorageError> {
    let lock = File::options().write(true).open(dir.join("LOCK"));
    if let Ok(lock) = &lock
        && fcntl_lock(lock, FlockOperation::NonBlockingLockExclusive).is_err()
    {
        // Another process is writing these logs. The engine will report that when it tries to take the lock.
        return Ok(None);
    }
    let failed = |error| match StorageError::is_damage(&error) {
        true => corrupt(dir, format!("checking the write-ahead logs: {error}")),
        false => StorageError::io(dir, "checking the write-ahead logs", &error),
    };
    if !dir.join("CURRENT").exists() {
        return forget(dir).map(|()| None).map_err(failed);
    }
    let manifest = read_manifest(dir)?;
    let mark = Mark::read(dir);
    let logs = Log::read_all(dir, &manifest, mark.as_ref()).map_err(failed)?;
    let gap = first_gap(&logs, accepts_loss).map(|index| (&logs[index], &logs[index + 1..]));
    let loss = recorded_loss(dir).or_else(|| manifest_loss(dir, &manifest, mark.as_ref()?));
    let loss = loss.or_else(|| gap.and_then(|(log, younger)| log.loss(dir, younger)));
    if let Some(loss) = loss.clone().filter(|_| !accepts_loss) {
        return Err(loss);
    }
    if gap.is_some() || loss.is_some() {
        forget(dir).map_err(failed)?;
    }
    if let Some((log, younger)) = gap {
        if loss.is_none() {
            tracing::warn!(
                log = %log_path(dir, log.number).display(), younger = younger.len(),
                "a power loss took a part of the log that is not known to have been synced: it is cut there"
            );
        }
        log.cut(dir, younger).map_err(failed)?;
    }
    Ok(loss)
}

/// Checks the manifest and the logs of an open store. The engine is writing them, so only what is known to be synced
/// counts, and a log that is missing may just have been retired. Damage has the file as its place.
pub(crate) fn verify(dir: &Path) -> Result<(), StorageError> {
    let mark = Mark::read(dir);
    // The engine may change to another manifest between the reads of `CURRENT` and of the one that it names.
    let manifest = read_manifest(dir).or_else(|_| read_manifest(dir))?;
    let logs = Log::read_all(dir, &manifest, mark.as_ref());
    let logs = logs.map_err(|error| StorageError::io(dir, "checking the write-ahead logs", &error))?;
    let short = logs.iter().find(|log| log.records.is_some() && log.lacks_synced());
    let loss = mark.and_then(|mark| manifest_loss(dir, &manifest, &mark)).or_else(|| short?.loss(dir, &[]));
    loss.map_or(Ok(()), Err)
}

fn read_manifest(dir: &Path) -> Result<Manifest, StorageError> {
    let current = dir.join("CURRENT");
    let failed = |what: String, error: io::Error| match StorageError::is_damage(&error) {
        true => corrupt(&current, format!("{what} can't be read: {error}")),
        false => StorageError::io(dir, "checking the write-ahead logs", &error),
    };
    let name = Manifest::current(dir).map_err(|error| failed("it".to_owned(), error))?;
    Manifest::read(dir, &name).map_err(|error| failed(format!("it names {name:?}, which"), error))
}

fn corrupt(place: &Path, detail: String) -> StorageError {
    StorageError::Corrupt { place: place.display().to_string(), detail }
}

fn recorded_loss(dir: &Path) -> Option<StorageError> {
    Some(corrupt(dir, String::from_utf8_lossy(&fs::read(dir.join(LOSS_FILE)).ok()?).trim_end().to_owned()))
}

fn manifest_loss(dir: &Path, manifest: &Manifest, mark: &Mark) -> Option<StorageError> {
    let is_short = mark.manifest == manifest.name && manifest.sound_bytes < mark.manifest_bytes;
    is_short.then(|| corrupt(&dir.join(&manifest.name), lacks_from(manifest.sound_bytes)))
}

fn lacks_from(offset: u64) -> String {
    format!("what was written from byte {offset} on is missing, although it was synced")
}

/// Removes what says that the directory should have more than it has.
fn forget(dir: &Path) -> io::Result<()> {
    for file in [mark::FILE, LOSS_FILE].map(|name| dir.join(name)).iter().filter(|file| file.exists()) {
        fs::remove_file(file)?;
        File::open(dir)?.sync_all()?;
    }
    Ok(())
}

/// A log that the engine needs.
struct Log {
    number: u64,
    /// `None` if the file is missing.
    records: Option<Records>,
    /// The sequence number of its first write, and the one with which the next log must begin.
    sequences: Option<(u64, u64)>,
    /// The bytes that were synced according to the manifest. They may end within a record.
    synced: u64,
    /// The bytes that were synced according to the mark, which always covers the rest of a record.
    marked: u64,
}

impl Log {
    /// Reads the logs that are there or should be, the oldest first.
    fn read_all(dir: &Path, manifest: &Manifest, mark: Option<&Mark>) -> io::Result<Vec<Log>> {
        let present = log_numbers(dir)?;
        let mut numbers = BTreeSet::from_iter(present.iter().chain(manifest.synced.keys()).copied());
        numbers.extend(mark.map(|mark| mark.log));
        let read = |&number| {
            let synced = manifest.synced.get(&number).copied().unwrap_or(0);
            let marked = mark.filter(|mark| mark.log == number).map_or(0, |mark| mark.log_bytes);
            let mut log = Log { number, records: None, sequences: None, synced, marked };
            if present.contains(&number) {
                let file = File::open(log_path(dir, number))?;
                log.records = Some(read_records(file, BATCH_HEAD, &mut |batch| log.note(batch).unwrap_or_default())?);
            }
            Ok(log)
        };
        numbers.range(manifest.first_needed..).map(read).collect()
    }

    fn note(&mut self, batch: &[u8]) -> Option<()> {
        let (sequence, count) = batch.split_first_chunk()?;
        let (sequence, count) = (u64::from_le_bytes(*sequence), u32::from_le_bytes(*count.first_chunk()?));
        self.sequences = Some((self.sequences.map_or(sequence, |(first, _)| first), sequence + u64::from(count)));
        Some(())
    }

    fn lacks_synced(&self) -> bool {
        self.records.as_ref().is_none_or(|records| records.whole < self.marked || records.sound_bytes() < self.synced)
    }

    /// Returns the loss, unless a power loss explains the gap in this log.
    fn loss(&self, dir: &Path, younger: &[Log]) -> Option<StorageError> {
        let is_lost = self.lacks_synced() || younger.iter().any(|log| log.synced.max(log.marked) > 0);
        let detail = match self.records {
            None => "this write-ahead log is missing: the *.log files of a data directory hold its data".to_owned(),
            Some(Records { whole, stopped: Stopped::Damage }) => format!("the record at byte {whole} is damaged"),
            Some(Records { whole, .. }) => is_lost.then(|| lacks_from(whole))?,
        };
        Some(corrupt(&log_path(dir, self.number), detail))
    }

    /// Removes the younger logs, newest first, and then cuts this one. If that is interrupted, the next start finds the
    /// same gap and finishes the work.
    fn cut(&self, dir: &Path, younger: &[Log]) -> io::Result<()> {
        for log in younger.iter().rev().filter(|log| log.records.is_some()) {
            fs::remove_file(log_path(dir, log.number))?;
        }
        File::open(dir)?.sync_all()?;
        let Some(records) = &self.records else { return Ok(()) };
        let file = File::options().write(true).open(log_path(dir, self.number))?;
        file.set_len(records.whole)?;
        file.sync_all()
    }
}

/// Returns the index of the first log that lacks data. The engine judges a damaged record that is not known to have
/// been synced, unless `accepts_loss`.
fn first_gap(logs: &[Log], accepts_loss: bool) -> Option<usize> {
    let mut before = None;
    for (index, log) in logs.iter().enumerate() {
        if let (Some((index, next)), Some((first, _))) = (before, log.sequences)
            && first != next
        {
            return Some(index);
        }
        match log.records.as_ref().filter(|_| !log.lacks_synced()).map(|records| &records.stopped) {
            Some(Stopped::End(_)) => before = log.sequences.map(|(_, next)| (index, next)).or(before),
            Some(Stopped::Damage) if !accepts_loss => return None,
            _ => return Some(index),
        }
    }
    None
}
