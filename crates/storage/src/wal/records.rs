//! Reads and writes the records of RocksDB's write-ahead logs and of its manifest.

use std::fs::File;
use std::io::{self, Read as _, Write as _};

/// The logs and the manifest share one format (RocksDB's `db/log_format.h`). A file consists of blocks of this size.
/// Each record has a header with its checksum, length and type, and a record that doesn't fit into a block is split
/// into fragments. A block with no space for another header is padded with zeros.
const BLOCK: usize = 32 << 10;
const HEADER: usize = 7;
/// File systems write data back in pages of this size.
const PAGE: usize = 4 << 10;

/// The record types of a complete record, and of the first and the last fragment of a split one.
const FULL: u8 = 1;
const FIRST: u8 = 2;
const LAST: u8 = 4;

pub(super) struct RecordScan {
    /// The offset at which the last complete record ends.
    pub complete_bytes: u64,
    pub stop_reason: StopReason,
}

impl RecordScan {
    /// Returns the length of the file up to its end or its first damage. That may be within a record.
    pub(super) fn valid_bytes(&self) -> u64 {
        match self.stop_reason {
            StopReason::End(offset) | StopReason::Hole(offset) => offset,
            StopReason::Damage => self.complete_bytes,
        }
    }
}

pub(super) enum StopReason {
    /// Reading reached the end of the file, which has this length. The file may end in the middle of a record.
    End(u64),
    /// Reading stopped at a record that has a page of zeros, which begins at this offset.
    Hole(u64),
    Damage,
}

/// Reads records up to the end of the file or the first damaged one. `visit` gets the first `keep` bytes of each.
pub(super) fn read_records(mut file: File, keep: usize, visit: &mut dyn FnMut(&[u8])) -> io::Result<RecordScan> {
    let (mut block, mut begins) = (Vec::with_capacity(BLOCK), 0);
    let (mut record, mut complete_bytes) = (Vec::new(), 0);
    loop {
        block.clear();
        (&mut file).take(BLOCK as u64).read_to_end(&mut block)?;
        let mut at = 0;
        while at + HEADER <= block.len() {
            let end = at + HEADER + record_length(&block, at);
            if !has_valid_checksum(&block, at) {
                let stop_reason = if let Some(hole) = find_zero_page(&block, at) {
                    StopReason::Hole(begins + hole as u64)
                } else if end > block.len() && block.len() < BLOCK {
                    StopReason::End(begins + block.len() as u64)
                } else {
                    StopReason::Damage
                };
                return Ok(RecordScan { complete_bytes, stop_reason });
            }
            let kind = block[at + HEADER - 1];
            if kind == FULL || kind == FIRST {
                record.clear();
            }
            let part = &block[at + HEADER..end];
            record.extend_from_slice(&part[..part.len().min(keep - record.len())]);
            if kind == FULL || kind == LAST {
                visit(&record);
                complete_bytes = begins + end as u64;
            }
            at = end;
        }
        if block.len() < BLOCK {
            return Ok(RecordScan { complete_bytes, stop_reason: StopReason::End(begins + block.len() as u64) });
        }
        begins += BLOCK as u64;
    }
}

/// Appends a record that is shorter than a block.
pub(super) fn append_record(file: &mut File, record: &[u8]) -> io::Result<()> {
    let fragment = |kind: u8, part: &[u8]| {
        let typed = [&[kind], part].concat();
        [&mask_checksum(crc32c::crc32c(&typed)).to_le_bytes()[..], &(part.len() as u16).to_le_bytes(), &typed].concat()
    };
    let left = BLOCK - file.metadata()?.len() as usize % BLOCK;
    let parts = match left.checked_sub(HEADER) {
        None => [vec![0; left], fragment(FULL, record)],
        Some(fits) if fits < record.len() => [fragment(FIRST, &record[..fits]), fragment(LAST, &record[fits..])],
        Some(_) => [Vec::new(), fragment(FULL, record)],
    };
    file.write_all(&parts.concat())
}

fn has_valid_checksum(block: &[u8], at: usize) -> bool {
    let record = block.get(at + HEADER - 1..at + HEADER + record_length(block, at));
    record.is_some_and(|record| mask_checksum(crc32c::crc32c(record)).to_le_bytes() == block[at..at + 4])
}

fn record_length(block: &[u8], at: usize) -> usize {
    usize::from(u16::from_le_bytes([block[at + 4], block[at + 5]]))
}

/// Masks a checksum in the way that RocksDB does before storing it.
pub(crate) fn mask_checksum(checksum: u32) -> u32 {
    checksum.rotate_right(15).wrapping_add(0xa282_ead8)
}

/// Looks for a page of the record at `at` that holds only zeros, and returns the offset at which they begin. In the
/// record's first page only the bytes from `at` on count. Such a page never reached the disk after the record was
/// written.
fn find_zero_page(block: &[u8], at: usize) -> Option<usize> {
    let end = (at + HEADER + record_length(block, at)).min(block.len());
    let pages = (at / PAGE * PAGE..end).step_by(PAGE);
    let mut parts = pages.map(|page| (page.max(at), (page + PAGE).min(block.len())));
    parts.find(|(from, to)| block[*from..*to].iter().all(|byte| *byte == 0)).map(|(from, _)| from)
}

#[test]
fn appended_records_round_trip_across_any_block_boundary() {
    for first in BLOCK - 40..=BLOCK - HEADER {
        let (mut file, mut read) = (tempfile::NamedTempFile::new().unwrap(), Vec::new());
        let records = [vec![1; first], vec![2; 9], vec![3; 9]];
        records.iter().for_each(|record| append_record(file.as_file_mut(), record).unwrap());
        read_records(file.reopen().unwrap(), usize::MAX, &mut |record| read.push(record.to_vec())).unwrap();
        assert_eq!(read, records);
    }
}
