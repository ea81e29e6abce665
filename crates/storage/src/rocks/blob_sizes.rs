//! Tracks how many bytes each shard's rows take in blob files. RocksDB can estimate that only for table files.
//!
//! Each blob file is read once, while it is still in the page cache. The results are saved in the file `BLOB_SIZES`.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use parking_lot::Mutex;

use super::{
    blob_file::{self, BlobReader},
    hint_file,
};
use crate::{Family, keys::StatePrefix};

const FILE: &str = "BLOB_SIZES";
/// The sizes are saved once more than one in this many is unsaved. After a restart, the blob files with unsaved sizes
/// are read again.
const SAVE_RATIO: usize = 64;

type SizesByPrefix = Vec<(StatePrefix, u64)>;

pub(super) struct BlobSizes {
    files: Mutex<MeasuredFiles>,
    /// The total bytes of each shard generation over all files. This lock is never held during disk reads.
    totals: Mutex<BTreeMap<StatePrefix, u64>>,
}

struct MeasuredFiles {
    by_number: BTreeMap<u64, SizesByPrefix>,
    unsaved: usize,
}

impl BlobSizes {
    pub(super) fn load(dir: &Path) -> BlobSizes {
        let by_number = hint_file::read(&dir.join(FILE)).unwrap_or_default();
        BlobSizes { totals: Mutex::new(totals(&by_number)), files: Mutex::new(MeasuredFiles { by_number, unsaved: 0 }) }
    }

    /// Returns the blob bytes, including garbage, of the shard generations whose key prefix is in `from..to`.
    pub(super) fn bytes_in_range(&self, from: &[u8], to: &[u8]) -> u64 {
        let totals = self.totals.lock();
        totals.iter().filter(|(prefix, _)| (from..to).contains(&&prefix[..])).map(|(_, bytes)| bytes).sum()
    }

    /// Drops the sizes of deleted blob files, and measures new ones as long as `should_continue` returns true.
    pub(super) fn refresh(&self, dir: &Path, should_continue: impl Fn() -> bool) {
        let Ok(present) = blob_file::list_file_numbers(dir) else { return };
        let MeasuredFiles { by_number, unsaved } = &mut *self.files.lock();
        by_number.retain(|number, _| present.contains(number));
        for number in present {
            if !by_number.contains_key(&number)
                && should_continue()
                && let Ok(records) = BlobReader::open(dir, number)
            {
                by_number.insert(number, measure(records).unwrap_or_default());
                *unsaved += 1;
            }
        }
        let sums = totals(by_number);
        *self.totals.lock() = sums;
        if *unsaved > by_number.len() / SAVE_RATIO {
            hint_file::write(&dir.join(FILE), by_number);
            *unsaved = 0;
        }
    }
}

fn measure(mut records: BlobReader) -> io::Result<SizesByPrefix> {
    let mut sizes = BTreeMap::new();
    while records.family == Family::State
        && let Some(record) = records.next()?
    {
        *sizes.entry(record.key.first_chunk().copied().unwrap_or_default()).or_default() += record.bytes();
    }
    Ok(Vec::from_iter(sizes))
}

fn totals(files: &BTreeMap<u64, SizesByPrefix>) -> BTreeMap<StatePrefix, u64> {
    let mut totals = BTreeMap::new();
    for (prefix, bytes) in files.values().flatten() {
        *totals.entry(*prefix).or_default() += bytes;
    }
    totals
}
