//! Encodes and decodes the chunks of a snapshot. The decoders trust none of their input.
//!
//! A decoder describes a problem as text. The caller, which knows where the bytes came from, turns that into an error.

use bytes::{BufMut, Bytes};
use onceward_core::cluster::ShardId;
use onceward_core::rows::Table;

use super::StateHash;
use crate::limits::{APPLIED_BYTES_MAX, CHUNK_BYTES, ROW_BYTES_MAX};

const MAGIC: &[u8; 8] = b"ONCESNAP";
const VERSION: u16 = 2;
const TAG_CHUNK: u8 = 1;
const TAG_FOOTER: u8 = 2;
const CRC_BYTES: usize = size_of::<u32>();
const ROW_HEAD_BYTES: usize = 9;
/// A chunk's body is at most this long, because only its last row can take it past [`CHUNK_BYTES`].
const BODY_BYTES_MAX: usize = CHUNK_BYTES + ROW_HEAD_BYTES + ROW_BYTES_MAX;
const FOOTER_BYTES: usize = 1 + 8 + 16 + CRC_BYTES;

/// The size of the header's fixed part, which ends with the length of the applied position.
pub(super) const HEADER_FIXED_BYTES: usize = 16;
/// The size of a row chunk's tag and its two lengths.
pub(super) const CHUNK_HEAD_BYTES: usize = 9;

/// A row's table, key and value, borrowed from a chunk.
pub(crate) type RowRef<'a> = (Table, &'a [u8], &'a [u8]);

pub(super) const fn encode_row_head(table: Table, key: &[u8], value: &[u8]) -> [u8; ROW_HEAD_BYTES] {
    let [k0, k1, k2, k3] = (key.len() as u32).to_be_bytes();
    let [v0, v1, v2, v3] = (value.len() as u32).to_be_bytes();
    let table = match table {
        Table::State => 0,
        Table::Expiry => 1,
    };
    [table, k0, k1, k2, k3, v0, v1, v2, v3]
}

pub(super) fn encode_header(shard: ShardId, applied: Option<&Bytes>) -> Vec<u8> {
    let applied = applied.map_or(&[][..], |applied| applied);
    let mut chunk = Vec::with_capacity(HEADER_FIXED_BYTES + applied.len() + CRC_BYTES);
    chunk.put_slice(MAGIC);
    chunk.put_u16(VERSION);
    chunk.put_u16(shard.0);
    chunk.put_u32(u32::try_from(applied.len()).expect("an applied position is at most a megabyte"));
    chunk.put_slice(applied);
    with_checksum(chunk)
}

pub(super) fn encode_footer(rows: u64, hash: StateHash) -> Vec<u8> {
    let mut chunk = Vec::with_capacity(FOOTER_BYTES);
    chunk.put_u8(TAG_FOOTER);
    chunk.put_u64(rows);
    chunk.put_u128(hash.0);
    with_checksum(chunk)
}

/// Collects rows into a snapshot chunk. It can be reused for the next chunk.
pub(super) struct ChunkBuilder {
    body: Vec<u8>,
}

impl ChunkBuilder {
    pub(super) fn new() -> Self {
        ChunkBuilder { body: Vec::with_capacity(CHUNK_BYTES) }
    }

    pub(super) fn push(&mut self, table: Table, key: &[u8], value: &[u8]) {
        self.body.put_slice(&encode_row_head(table, key, value));
        self.body.put_slice(key);
        self.body.put_slice(value);
    }

    pub(super) fn is_full(&self) -> bool {
        self.body.len() >= CHUNK_BYTES
    }

    pub(super) fn row_bytes(&self) -> usize {
        self.body.len()
    }

    /// Returns the chunk of the rows that were pushed so far, and starts an empty one.
    pub(super) fn finish(&mut self) -> Vec<u8> {
        let packed = lz4_flex::block::compress(&self.body);
        let length = |bytes: &[u8]| u32::try_from(bytes.len()).expect("a chunk is bounded by its limits");
        let mut chunk = Vec::with_capacity(CHUNK_HEAD_BYTES + packed.len() + CRC_BYTES);
        chunk.put_u8(TAG_CHUNK);
        chunk.put_u32(length(&packed));
        chunk.put_u32(length(&self.body));
        chunk.put_slice(&packed);
        self.body.clear();
        with_checksum(chunk)
    }
}

/// Computes the length of the whole header from its fixed part.
pub(super) fn header_length(fixed: &[u8; HEADER_FIXED_BYTES]) -> Result<usize, String> {
    if &fixed[..8] != MAGIC {
        return Err("it is not a snapshot of Onceward".to_owned());
    }
    let version = u16::from_be_bytes([fixed[8], fixed[9]]);
    if version != VERSION {
        return Err(format!("its format version {version} is unknown, expected {VERSION}"));
    }
    let applied = u32::from_be_bytes([fixed[12], fixed[13], fixed[14], fixed[15]]) as usize;
    if applied > APPLIED_BYTES_MAX {
        return Err(format!("its applied position of {applied} bytes is longer than any"));
    }
    Ok(HEADER_FIXED_BYTES + applied + CRC_BYTES)
}

/// Computes the length of a row chunk or of the footer from its first bytes.
pub(super) fn chunk_length(head: &[u8; CHUNK_HEAD_BYTES]) -> Result<usize, String> {
    match head[0] {
        TAG_CHUNK => {
            let packed = u32::from_be_bytes([head[1], head[2], head[3], head[4]]) as usize;
            if packed > lz4_flex::block::get_maximum_output_size(BODY_BYTES_MAX) {
                return Err(format!("a chunk of {packed} bytes is longer than any"));
            }
            Ok(CHUNK_HEAD_BYTES + packed + CRC_BYTES)
        }
        TAG_FOOTER => Ok(FOOTER_BYTES),
        tag => Err(format!("a piece has the unknown tag {tag}")),
    }
}

/// The decoded content of a snapshot chunk.
pub(crate) enum DecodedChunk {
    Header {
        shard: ShardId,
        applied: Option<Bytes>,
    },
    /// The decompressed body of a row chunk, from which [`take_row`] reads the rows.
    Rows(Vec<u8>),
    Footer {
        rows: u64,
        hash: StateHash,
    },
}

/// Verifies and decodes one complete chunk.
pub(crate) fn decode(chunk: &Bytes) -> Result<DecodedChunk, String> {
    if let Some(fixed) = chunk.first_chunk::<HEADER_FIXED_BYTES>().filter(|fixed| fixed.starts_with(MAGIC)) {
        check_length_and_crc(chunk, header_length(fixed)?)?;
        let applied = chunk.slice(HEADER_FIXED_BYTES..chunk.len() - CRC_BYTES);
        let shard = ShardId(u16::from_be_bytes([fixed[10], fixed[11]]));
        return Ok(DecodedChunk::Header { shard, applied: Some(applied).filter(|applied| !applied.is_empty()) });
    }
    let head = chunk.first_chunk::<CHUNK_HEAD_BYTES>().ok_or("a piece is cut short")?;
    check_length_and_crc(chunk, chunk_length(head)?)?;
    if head[0] == TAG_FOOTER {
        let rows = u64::from_be_bytes(chunk[1..9].try_into().expect("a footer has its fixed length"));
        let hash = u128::from_be_bytes(chunk[9..25].try_into().expect("a footer has its fixed length"));
        return Ok(DecodedChunk::Footer { rows, hash: StateHash(hash) });
    }
    let length = u32::from_be_bytes([head[5], head[6], head[7], head[8]]) as usize;
    if length > BODY_BYTES_MAX {
        return Err(format!("a chunk with {length} bytes of rows is longer than any"));
    }
    let body = lz4_flex::block::decompress(&chunk[CHUNK_HEAD_BYTES..chunk.len() - CRC_BYTES], length);
    match body {
        Ok(body) if body.len() == length => Ok(DecodedChunk::Rows(body)),
        Ok(_) => Err("a chunk has another length than it says".to_owned()),
        Err(error) => Err(format!("a chunk can't be unpacked: {error}")),
    }
}

fn check_length_and_crc(chunk: &[u8], length: usize) -> Result<(), String> {
    if chunk.len() != length {
        return Err(format!("a piece has {} bytes and says {length}", chunk.len()));
    }
    check_crc(chunk)
}

/// Takes the first row off a chunk's body.
pub(crate) fn take_row<'a>(body: &mut &'a [u8]) -> Result<RowRef<'a>, String> {
    let cut = || "a row is cut short".to_owned();
    let (head, rest) = body.split_first_chunk::<ROW_HEAD_BYTES>().ok_or_else(cut)?;
    let table = match head[0] {
        0 => Table::State,
        1 => Table::Expiry,
        table => return Err(format!("a row is of the unknown table {table}")),
    };
    let key_bytes = u32::from_be_bytes([head[1], head[2], head[3], head[4]]) as usize;
    let value_bytes = u32::from_be_bytes([head[5], head[6], head[7], head[8]]) as usize;
    let (key, rest) = rest.split_at_checked(key_bytes).ok_or_else(cut)?;
    let (value, rest) = rest.split_at_checked(value_bytes).ok_or_else(cut)?;
    *body = rest;
    Ok((table, key, value))
}

/// Appends the checksum to a chunk.
fn with_checksum(mut chunk: Vec<u8>) -> Vec<u8> {
    let crc = crc32c::crc32c(&chunk);
    chunk.put_u32(crc);
    chunk
}

pub(super) fn check_crc(chunk: &[u8]) -> Result<(), String> {
    match chunk.split_last_chunk::<CRC_BYTES>() {
        Some((bytes, crc)) if crc32c::crc32c(bytes) == u32::from_be_bytes(*crc) => Ok(()),
        _ => Err("the checksum of a piece is wrong".to_owned()),
    }
}
