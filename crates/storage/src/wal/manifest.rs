//! Reads what RocksDB's manifest records about the write-ahead logs, and removes table files from the manifest of a
//! working copy.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::Path;

use super::records::{append_record, read_records};
use crate::Family;

#[derive(Default)]
pub(super) struct RocksManifest {
    pub name: String,
    /// The length of the manifest up to its end or its first damage.
    pub valid_bytes: u64,
    /// The number of the oldest write-ahead log that is still needed. Older ones are obsolete and only wait to be
    /// removed.
    pub first_needed: u64,
    /// The synced length of each write-ahead log that is no longer being written, by file number.
    pub synced: BTreeMap<u64, u64>,
}

impl RocksManifest {
    /// Returns the name of the manifest that is in use.
    pub(super) fn current_name(dir: &Path) -> io::Result<String> {
        Ok(String::from_utf8_lossy(&fs::read(dir.join("CURRENT"))?).trim_end().to_owned())
    }

    pub(super) fn read(dir: &Path, name: &str) -> io::Result<RocksManifest> {
        let mut manifest = RocksManifest { name: name.to_owned(), ..RocksManifest::default() };
        let file = File::open(dir.join(name))?;
        let records = read_records(file, usize::MAX, &mut |edit| manifest.apply_edit(edit).unwrap_or_default())?;
        manifest.valid_bytes = records.valid_bytes();
        Ok(manifest)
    }

    /// Applies the write-ahead log fields of a version edit (`db/version_edit.cc`). It stops at the first field that
    /// never occurs in an edit about those logs.
    fn apply_edit(&mut self, mut edit: &[u8]) -> Option<()> {
        const WAL_ADDITION: u64 = (1 << 13) + 7;
        const WAL_DELETION: u64 = (1 << 13) + 8;
        const SYNCED_SIZE: u64 = 2;
        loop {
            match read_varint(&mut edit)? {
                // These fields are skipped. They hold log, file and sequence numbers, the column family, and the edit's
                // position in an atomic group.
                2 | 3 | 4 | 9 | 10 | 200 | 203 | 300 => drop(read_varint(&mut edit)?),
                WAL_ADDITION => {
                    let mut addition = read_length_prefixed(&mut edit)?;
                    let number = read_varint(&mut addition)?;
                    if read_varint(&mut addition)? == SYNCED_SIZE {
                        let bytes = self.synced.entry(number).or_default();
                        *bytes = read_varint(&mut addition)?.max(*bytes);
                    }
                }
                WAL_DELETION => {
                    self.first_needed = read_varint(&mut read_length_prefixed(&mut edit)?)?.max(self.first_needed);
                }
                _ => return None,
            }
        }
    }
}

pub(crate) struct TableFile {
    pub family: Family,
    pub level: u64,
    pub number: u64,
}

impl TableFile {
    pub(crate) fn name(&self) -> String {
        format!("{:06}.sst", self.number)
    }

    /// Removes this table file from the manifest of a closed store, by appending a version edit that deletes it.
    pub(crate) fn remove_from_manifest(&self, dir: &Path) -> io::Result<()> {
        const DELETED_FILE: u64 = 6;
        const COLUMN_FAMILY: u64 = 200;
        let mut edit = Vec::new();
        for mut value in [DELETED_FILE, self.level, self.number, COLUMN_FAMILY, self.family.id().into()] {
            while value >= 0x80 {
                edit.push(value as u8 | 0x80);
                value >>= 7;
            }
            edit.push(value as u8);
        }
        append_record(&mut File::options().append(true).open(dir.join(RocksManifest::current_name(dir)?))?, &edit)
    }
}

fn read_length_prefixed<'b>(bytes: &mut &'b [u8]) -> Option<&'b [u8]> {
    let length = usize::try_from(read_varint(bytes)?).ok()?;
    let (content, rest) = bytes.split_at_checked(length)?;
    *bytes = rest;
    Some(content)
}

pub(crate) fn read_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let (byte, rest) = bytes.split_first()?;
        *bytes = rest;
        value |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}
