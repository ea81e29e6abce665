//! The form in which log entries and rows hold a message's payload. The node that receives a large payload compresses
//! it once, so that the replicas only copy bytes.
//!
//! A compressed payload is [`MAGIC`], the uncompressed size as a big-endian u32, and an LZ4 block.

use bytes::Bytes;

use crate::{
    codec::keys,
    id::{AppId, MessageId},
    rows::{ReadRows, RowsError, Table, corruption_error},
    webhooks::bounds::RECEIVED_BYTES_MAX,
};

/// The prefix of a compressed payload. No uncompressed payload begins like this: it is either UTF-8, or an encoded
/// request that begins with the codec's version.
const MAGIC: &[u8] = b"\xffLZ4";
/// Payloads below this size are not worth compressing.
const COMPRESSED_BYTES_MIN: usize = 1 << 10;
/// An upper bound on the size of an uncompressed payload, which protects against a corrupt length.
const PLAIN_BYTES_MAX: usize = 2 * RECEIVED_BYTES_MAX;

/// Compresses a payload. Returns `None` if it is small, already compressed, or would not shrink.
pub(crate) fn compress(plain: &[u8]) -> Option<Bytes> {
    if !(COMPRESSED_BYTES_MIN..PLAIN_BYTES_MAX).contains(&plain.len()) || is_compressed(plain) {
        return None;
    }
    let compressed = [MAGIC, &(plain.len() as u32).to_be_bytes(), &lz4_flex::block::compress(plain)].concat();
    (compressed.len() < plain.len()).then(|| compressed.into())
}

pub(crate) fn is_compressed(stored: &[u8]) -> bool {
    split_compressed(stored).is_some()
}

pub(crate) fn uncompressed_size(stored: &[u8]) -> u32 {
    split_compressed(stored).map_or_else(|| u32::try_from(stored.len()).unwrap_or(u32::MAX), |(bytes, _)| bytes)
}

/// Returns the uncompressed form of a stored payload, or `None` if it is corrupt.
pub(crate) fn to_uncompressed(stored: &Bytes) -> Option<Bytes> {
    let Some((bytes, block)) = split_compressed(stored) else { return Some(stored.clone()) };
    let plain = lz4_flex::block::decompress(block, PLAIN_BYTES_MAX.min(bytes as usize)).ok()?;
    (plain.len() == bytes as usize).then(|| plain.into())
}

/// Reads and decompresses the payload of a message. Returns `None` if it was removed.
pub(crate) fn read(rows: &dyn ReadRows, app: AppId, message: MessageId) -> Result<Option<Bytes>, RowsError> {
    let row = keys::payload(app, message);
    let damaged = || corruption_error(Table::State, &row, "the payload can't be decompressed");
    rows.get(Table::State, &row)?.map(|stored| to_uncompressed(&stored).ok_or_else(damaged)).transpose()
}

fn split_compressed(stored: &[u8]) -> Option<(u32, &[u8])> {
    let (bytes, block) = stored.strip_prefix(MAGIC)?.split_first_chunk()?;
    Some((u32::from_be_bytes(*bytes), block))
}
