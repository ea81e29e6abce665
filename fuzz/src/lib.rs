//! The code that the fuzz targets share: choosing a decoder by the first byte of the input, a round-trip check, and a
//! memory limit.

mod memory;

use std::fmt::Debug;

use onceward_core::codec;
use serde::{Serialize, de::DeserializeOwned};

pub use self::memory::assert_bounded;

/// Returns how much memory decoding an input may use, unless it is a frame. A sequence may reserve up to a megabyte
/// from its declared length alone, and values in memory are larger than their encoding.
pub const fn memory_bytes_max(input: &[u8]) -> usize {
    (4 << 20) + 128 * input.len()
}

/// Passes the input to the reader that its first byte selects. Add new readers only at the end, because the seeds refer
/// to them by number.
pub fn dispatch(readers: &[fn(&[u8])], input: &[u8]) {
    if let Some((&reader, bytes)) = input.split_first() {
        readers[usize::from(reader) % readers.len()](bytes);
    }
}

/// Checks that any value that decodes from `bytes` survives being encoded and decoded again.
pub fn assert_round_trips<T: Serialize + DeserializeOwned + PartialEq + Debug>(bytes: &[u8]) {
    if let Ok(value) = codec::decode::<T>(bytes) {
        assert_eq!(codec::decode::<T>(&codec::encode(&value)).as_ref(), Ok(&value));
    }
}
