//! The form in which log entries and rows hold a response. The node that receives a large response compresses it once,
//! so that the replicas only copy bytes.

use std::fmt;

use bytes::Bytes;
use serde::{
    Deserialize, Deserializer, Serialize,
    de::{
        MapAccess, SeqAccess, Visitor,
        value::{MapAccessDeserializer, SeqAccessDeserializer},
    },
};

use super::{
    bounds::BODY_BYTES_MAX,
    response::{Digest, Response, UNHASHED},
};
use crate::codec::{self, DecodeError};

/// Responses below this size are not worth compressing.
const COMPRESSED_BYTES_MIN: usize = 1 << 10;
/// A response of up to this size is stored in its record. Most such rows then stay below the size of a blob, which
/// would cost a list or the expiry a second read.
const EMBEDDED_BYTES_MAX: usize = 768;
/// An upper bound for the size of a decompressed response, which protects against a corrupt length.
const ENCODED_BYTES_MAX: usize = 2 * BODY_BYTES_MAX;

/// A response that may be compressed. The encoding has no tag: a plain response is a MessagePack array, and a
/// compressed one is a map.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum StoredResponse {
    Plain(Response),
    Compressed(Compressed),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Compressed {
    /// `block` is the LZ4 compression of the encoded response, which is `bytes` long. `digest` is the response's hash.
    Lz4 {
        #[serde(with = "serde_bytes")]
        digest: Digest,
        bytes: u32,
        block: Bytes,
    },
    /// An LZ4 block without the response's hash. Hashing costs more than compressing, and the rare retry of a
    /// completion can compare the contents instead.
    Unhashed { bytes: u32, block: Bytes },
}

impl From<Response> for StoredResponse {
    fn from(response: Response) -> StoredResponse {
        StoredResponse::Plain(response)
    }
}

impl StoredResponse {
    /// Compresses the response if it is large.
    pub fn compress(&mut self) {
        let StoredResponse::Plain(response) = self else { return };
        if response.bytes() >= COMPRESSED_BYTES_MIN {
            let encoded = codec::encode(response);
            let block = Bytes::copy_from_slice(&lz4_flex::block::compress(&encoded));
            *self = StoredResponse::Compressed(Compressed::Unhashed { bytes: encoded.len() as u32, block });
        }
    }

    pub fn to_uncompressed(self) -> Result<Response, DecodeError> {
        let (Compressed::Lz4 { bytes, block, .. } | Compressed::Unhashed { bytes, block }) = match self {
            StoredResponse::Plain(response) => return Ok(response),
            StoredResponse::Compressed(compressed) => compressed,
        };
        let encoded = lz4_flex::block::decompress(&block, ENCODED_BYTES_MAX.min(bytes as usize));
        codec::decode(&encoded.map_err(|error| DecodeError::Malformed(error.to_string()))?)
    }

    /// Returns the response's hash, or [`UNHASHED`] if it was compressed without one.
    pub(super) fn digest(&self) -> Digest {
        match self {
            StoredResponse::Plain(response) => response.digest(),
            StoredResponse::Compressed(Compressed::Lz4 { digest, .. }) => *digest,
            StoredResponse::Compressed(Compressed::Unhashed { .. }) => UNHASHED,
        }
    }

    pub(super) fn fits_in_record(&self) -> bool {
        self.uncompressed_size() <= EMBEDDED_BYTES_MAX
    }

    pub(crate) fn is_unhashed(&self) -> bool {
        matches!(self, StoredResponse::Compressed(Compressed::Unhashed { .. }))
    }

    /// Returns whether both hold the same response, whether or not either is compressed.
    pub(super) fn has_same_content(&self, other: &StoredResponse) -> bool {
        let plain = |stored: &StoredResponse| stored.clone().to_uncompressed().ok();
        self == other
            || plain(self)
                .zip(plain(other))
                .is_some_and(|(own, other)| own.body == other.body && own.digest() == other.digest())
    }

    /// Returns the approximate size of the uncompressed response.
    pub(super) fn uncompressed_size(&self) -> usize {
        match self {
            StoredResponse::Plain(response) => response.bytes(),
            StoredResponse::Compressed(Compressed::Lz4 { bytes, .. } | Compressed::Unhashed { bytes, .. }) => {
                *bytes as usize
            }
        }
    }
}

// Implemented manually, because serde's derived code for an untagged enum would buffer each value and then parse it
// again.
impl<'de> Deserialize<'de> for StoredResponse {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(StoredResponseVisitor)
    }
}

struct StoredResponseVisitor;

impl<'de> Visitor<'de> for StoredResponseVisitor {
    type Value = StoredResponse;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a response")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, fields: A) -> Result<StoredResponse, A::Error> {
        Response::deserialize(SeqAccessDeserializer::new(fields)).map(StoredResponse::Plain)
    }

    fn visit_map<A: MapAccess<'de>>(self, variant: A) -> Result<StoredResponse, A::Error> {
        Compressed::deserialize(MapAccessDeserializer::new(variant)).map(StoredResponse::Compressed)
    }
}
