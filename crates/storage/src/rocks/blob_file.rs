//! Parses RocksDB's blob files (`db/blob/blob_log_format.h`), because RocksDB has no API to list the keys in one.
//!
//! A file has a header, records in key order, and a footer. Values that are parsed here are never used as the value of
//! a row.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crate::wal::{manifest::read_varint, records::mask_checksum};
use crate::{Family, StorageError};

/// The magic number at the start of a blob file.
const MAGIC: [u8; 4] = 2_395_959_u32.to_le_bytes();
const VERSION: [u8; 4] = 1_u32.to_le_bytes();
const LZ4: u8 = rocksdb::DBCompressionType::Lz4 as u8;
const HEADER_BYTES: usize = 30;
const FOOTER_BYTES: usize = 32;
const FRAME_BYTES: u64 = (HEADER_BYTES + FOOTER_BYTES) as u64;
/// The size of a record's header: the lengths of key and value, an unused expiration time, a checksum of those three,
/// and a checksum of key and value.
const RECORD_HEAD_BYTES: usize = 32;
const READ_BYTES: usize = 256 << 10;

/// A blob file's metadata, as RocksDB lists it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct BlobFile {
    pub number: u64,
    /// The total size of the file's records.
    pub bytes: u64,
    /// The size of the records that no table file refers to.
    pub garbage_bytes: u64,
}

impl BlobFile {
    /// Parses a line of the property `rocksdb.sstables`.
    pub(super) fn parse(line: &str) -> Option<BlobFile> {
        let field = |name| line.split_once(name)?.1.split(' ').next()?.parse().ok();
        Some(BlobFile {
            number: field("blob_file_number: ")?,
            bytes: field("total_blob_bytes: ")?,
            garbage_bytes: field("garbage_blob_bytes: ")?,
        })
    }

    /// Fails if the file is missing or has the wrong size. RocksDB checks that only for table files.
    pub(super) fn check_size(&self, dir: &Path) -> Result<(), StorageError> {
        let (file, expected) = (path(dir, self.number), self.bytes + FRAME_BYTES);
        let detail = match fs::metadata(&file) {
            Ok(found) if found.len() == expected => return Ok(()),
            Ok(found) => format!("it has {} bytes instead of {expected}", found.len()),
            Err(error) if StorageError::is_damage(&error) => error.to_string(),
            Err(error) => return Err(StorageError::io(&file, "reading the size", &error)),
        };
        Err(StorageError::Corrupt { place: file.display().to_string(), detail })
    }
}

pub(super) fn path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number:06}.blob"))
}

pub(super) fn number(path: &Path) -> Option<u64> {
    path.file_name()?.to_str()?.strip_suffix(".blob")?.parse().ok()
}

/// Returns the numbers of a directory's blob files, including those that are being written.
pub(super) fn list_file_numbers(dir: &Path) -> io::Result<BTreeSet<u64>> {
    fs::read_dir(dir)?.filter_map(|entry| entry.map(|entry| number(&entry.path())).transpose()).collect()
}

/// Deletes an unused blob file if it has no valid footer, as after a crash. RocksDB would keep it forever.
pub(super) fn remove_if_unfinished(dir: &Path, number: u64) {
    let path = path(dir, number);
    if File::open(&path).is_ok_and(|file| records_bytes(&file).is_err()) {
        drop(fs::remove_file(path));
    }
}

/// If the header or footer of the blob file `from` is damaged, copies the file to `to` with new ones. Returns `false`,
/// without copying, if both are intact.
///
/// RocksDB refuses to read anything from such a file, although each record has its own checksums.
pub(crate) fn copy_with_repaired_framing(from: &Path, to: &Path) -> io::Result<bool> {
    let (mut file, mut found) = (File::open(from)?, [0; HEADER_BYTES]);
    file.read_exact(&mut found)?;
    // Blob files of rows are always compressed. Those of log entries may be, which one bit of the old header shows.
    let (family, compression) = match found[8..12] == Family::RaftLog.id().to_le_bytes() {
        true => (Family::RaftLog, found[13] & LZ4),
        false => (Family::State, LZ4),
    };
    let header = [&MAGIC[..], &VERSION, &family.id().to_le_bytes(), &[0, compression], &[0; 16]].concat();
    if header == found && records_bytes(&file).is_ok() {
        return Ok(false);
    }
    // RocksDB doesn't check the footer's record count, so it is left at zero.
    let mut footer = [&MAGIC[..], &[0; 24]].concat();
    footer.extend(mask_checksum(crc32c::crc32c(&footer)).to_le_bytes());
    io::copy(&mut header.chain(file).chain(&footer[..]), &mut File::create(to)?)?;
    Ok(true)
}

/// Verifies the footer, and returns the size of the records before it.
fn records_bytes(file: &File) -> io::Result<u64> {
    let mut footer = [0; FOOTER_BYTES];
    let bytes = file.metadata()?.len().checked_sub(FRAME_BYTES).ok_or(io::ErrorKind::InvalidData)?;
    file.read_exact_at(&mut footer, HEADER_BYTES as u64 + bytes)?;
    verify_checksum(&footer[..28], &footer[28..]).map(|()| bytes)
}

/// A sequential reader of the records in one blob file.
pub(super) struct BlobReader {
    pub family: Family,
    is_compressed: bool,
    rest: io::Take<BufReader<File>>,
    buffer: Vec<u8>,
}

pub(super) struct BlobRecord<'r> {
    pub key: &'r [u8],
    stored: &'r [u8],
    is_compressed: bool,
}

impl BlobReader {
    /// Opens a blob file. Fails if it is damaged or still being written.
    pub(super) fn open(dir: &Path, number: u64) -> io::Result<BlobReader> {
        let (mut file, mut header) = (File::open(path(dir, number))?, [0; HEADER_BYTES]);
        let bytes = records_bytes(&file)?;
        file.read_exact(&mut header)?;
        let family = Family::ALL.into_iter().find(|family| header[8..12] == family.id().to_le_bytes());
        Ok(BlobReader {
            family: family.filter(|_| header.starts_with(&MAGIC)).ok_or(io::ErrorKind::InvalidData)?,
            is_compressed: header[13] != 0,
            rest: BufReader::with_capacity(READ_BYTES, file).take(bytes),
            buffer: Vec::new(),
        })
    }

    pub(super) fn next(&mut self) -> io::Result<Option<BlobRecord<'_>>> {
        if self.rest.limit() == 0 {
            return Ok(None);
        }
        let mut head = [0; RECORD_HEAD_BYTES];
        self.rest.read_exact(&mut head)?;
        verify_checksum(&head[..24], &head[24..28])?;
        let [key_bytes, value_bytes] = [0, 1].map(|field| u64::from_le_bytes(head.as_chunks().0[field]));
        self.buffer.resize(key_bytes.saturating_add(value_bytes).min(self.rest.limit()) as usize, 0);
        self.rest.read_exact(&mut self.buffer)?;
        verify_checksum(&self.buffer, &head[28..])?;
        let (key, stored) = self.buffer.split_at_checked(key_bytes as usize).ok_or(io::ErrorKind::InvalidData)?;
        Ok(Some(BlobRecord { key, stored, is_compressed: self.is_compressed }))
    }
}

impl BlobRecord<'_> {
    /// Returns the record's size in the file, including its header.
    pub(super) fn bytes(&self) -> u64 {
        (RECORD_HEAD_BYTES + self.key.len() + self.stored.len()) as u64
    }

    pub(super) fn has_value(&self, value: &[u8]) -> bool {
        let mut stored = self.stored;
        if !self.is_compressed {
            return stored == value;
        }
        read_varint(&mut stored) == Some(value.len() as u64)
            && lz4_flex::block::decompress(stored, value.len()).is_ok_and(|plain| plain == value)
    }
}

fn verify_checksum(bytes: &[u8], checksum: &[u8]) -> io::Result<()> {
    if mask_checksum(crc32c::crc32c(bytes)).to_le_bytes() == checksum {
        Ok(())
    } else {
        Err(io::ErrorKind::InvalidData.into())
    }
}
