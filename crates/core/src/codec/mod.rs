//! Encodes values as versioned MessagePack, and keys in fixed layouts.
//!
//! Other nodes and later versions read these bytes, so golden files pin the formats. Decoding accepts any input and
//! returns a value or an error.

mod decoder;
pub mod keys;
mod parser;

use std::cell::Cell;

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use self::decoder::Decoder;

/// The first byte of every encoded value.
pub const FORMAT_VERSION: u8 = 1;
/// The maximum nesting depth of an encoded value. Our types need about half of it.
pub const DEPTH_MAX: usize = 32;
/// The size up to which an encoded value is copied into an allocation of its exact size, so that the thread's encoding
/// buffer can be reused.
const BUFFER_BYTES: usize = 4 << 10;

thread_local! {
    static BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// An error from decoding bytes as a value of the requested type.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum DecodeError {
    #[error("no bytes at all")]
    Empty,
    #[error("format version {0}; this program reads version {FORMAT_VERSION}")]
    UnknownVersion(u8),
    #[error("malformed: {0}")]
    Malformed(String),
    #[error("bytes left over behind the value")]
    TrailingBytes,
}

/// Encodes a value as a version byte and MessagePack. Structs are arrays of their fields, in order; enum variants have
/// names.
pub fn encode<T: Serialize + ?Sized>(value: &T) -> Bytes {
    let mut bytes = BUFFER.take();
    bytes.push(FORMAT_VERSION);
    // rmp-serde itself uses a `Vec<u8>` writer for lists of unknown length, so any other writer type would compile the
    // serializer twice.
    let mut serializer = rmp_serde::Serializer::new(bytes);
    value.serialize(&mut serializer).expect("our types are plain data and a Vec takes every byte");
    let mut bytes = serializer.into_inner();
    if bytes.len() > BUFFER_BYTES {
        return Bytes::from(bytes);
    }
    let value = Bytes::copy_from_slice(&bytes);
    bytes.clear();
    BUFFER.set(bytes);
    value
}

/// Decodes the output of [`encode`]. Trailing bytes are an error.
// An optimised build compiles a generic function again in each crate that uses it, unless it is never inlined.
#[inline(never)]
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    let (&version, body) = bytes.split_first().ok_or(DecodeError::Empty)?;
    if version != FORMAT_VERSION {
        return Err(DecodeError::UnknownVersion(version));
    }
    let mut decoder = Decoder::new(body);
    let value = T::deserialize(&mut decoder).map_err(|error| DecodeError::Malformed(error.to_string()))?;
    if decoder.consumed_all_input() { Ok(value) } else { Err(DecodeError::TrailingBytes) }
}

/// Implements `Serialize` and `Deserialize` for large types that derive them with `#[serde(remote = "Self")]`.
///
/// The code for such a type is large, and each crate that uses it would compile it again. So this crate compiles
/// it, and the others call that copy because it is never inlined.
macro_rules! compile_codec_here {
    ($($name:ident),+) => {$(
        impl serde::Serialize for $name {
            #[inline(never)]
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                $name::serialize(self, serializer)
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            #[inline(never)]
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<$name, D::Error> {
                $name::deserialize(deserializer)
            }
        }

        // Generic code is compiled only if something uses it. rmp-serde has a second serializer for the items of lists.
        #[cfg(not(test))]
        const _: () = {
            #[used]
            static USE: fn(&[u8]) -> Option<bytes::Bytes> =
                |bytes| $crate::codec::decode::<Vec<$name>>(bytes).ok().map(|list| $crate::codec::encode(&list));
        };
    )+};
}
pub(crate) use compile_codec_here;

/// Returns whether `value` is its type's default. Serde uses this to omit a field at the end of a struct.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_round_trips_and_malformed_bytes_are_rejected() {
        let value = (u128::MAX, u64::MAX, String::from("ü"), Some(-1_i64), vec![1_u8, 2]);
        let bytes = encode(&value);
        assert_eq!(decode::<(u128, u64, String, Option<i64>, Vec<u8>)>(&bytes), Ok(value));

        assert_eq!(decode::<u64>(&[]), Err(DecodeError::Empty));
        assert_eq!(decode::<u64>(&[9, 1]), Err(DecodeError::UnknownVersion(9)));
        for (byte, count) in (0..=u8::MAX).flat_map(|byte| (1..8).map(move |count| (byte, count))) {
            let bytes = [vec![FORMAT_VERSION, 1], vec![byte; count]].concat();
            assert_eq!(decode::<u64>(&bytes), Err(DecodeError::TrailingBytes), "{bytes:02x?}");
        }
        assert!(matches!(decode::<u64>(&[FORMAT_VERSION, 0xcf, 1]), Err(DecodeError::Malformed(_))));
    }

    #[test]
    fn deep_nesting_is_refused() {
        // A recursive list type is the cheapest way to make the decoder recurse.
        #[derive(Debug, serde::Deserialize)]
        struct Nested(#[allow(dead_code)] Vec<Nested>);
        let mut bytes = vec![0x91; 100_000];
        bytes[0] = FORMAT_VERSION;
        assert!(matches!(decode::<Nested>(&bytes), Err(DecodeError::Malformed(_))));
    }
}
