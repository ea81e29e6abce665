//! A response as entries and rows have it. The node that receives a large one compresses it, so that the replicas only
//! copy bytes.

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
    response::{Digest, Response},
};
use crate::codec::{self, DecodeError};

/// A smaller response is not worth compressing.
const COMPRESSED_BYTES_MIN: usize = 1 << 10;
/// No encoded response is as long as this.
const ENCODED_BYTES_MAX: usize = 2 * BODY_BYTES_MAX;

/// A plain response is encoded as an array, and a compressed one as a map.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum StoredResponse {
    Plain(Response),
    Compressed(Compressed),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Compressed {
    /// The block has the encoded response, which is `bytes` long.
    Lz4 {
        #[serde(with = "serde_bytes")]
        digest: Digest,
        bytes: u32,
        block: Bytes,
    },
    /// The same from format 6 on. Hashing costs more than compressing, and only a repeated completion is compared.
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
        self.compress_as(|_, bytes, block| Compressed::Unhashed { bytes, block });
    }

    /// Does the same for a cluster of format 5.
    pub fn compress_and_hash(&mut self) {
        self.compress_as(|response, bytes, block| Compressed::Lz4 { digest: response.digest(), bytes, block });
    }

    fn compress_as(&mut self, form: fn(&Response, u32, Bytes) -> Compressed) {
        let StoredResponse::Plain(response) = self else { return };
        if response.bytes() >= COMPRESSED_BYTES_MIN {
            let encoded = codec::encode(response);
            let block = Bytes::copy_from_slice(&lz4_flex::block::compress(&encoded));
            *self = StoredResponse::Compressed(form(response, encoded.len() as u32, block));
        }
    }

    pub fn into_plain(self) -> Result<Response, DecodeError> {
        let (Compressed::Lz4 { bytes, block, .. } | Compressed::Unhashed { bytes, block }) = match self {
            StoredResponse::Plain(response) => return Ok(response),
            StoredResponse::Compressed(compressed) => compressed,
        };
        let encoded = lz4_flex::block::decompress(&block, ENCODED_BYTES_MAX.min(bytes as usize));
        codec::decode(&encoded.map_err(|error| DecodeError::Malformed(error.to_string()))?)
    }

    /// What a completion keeps of the response. It is zeros for one that is not hashed.
    pub(super) fn digest(&self) -> Digest {
        match self {
            StoredResponse::Plain(response) => response.digest(),
            StoredResponse::Compressed(Compressed::Lz4 { digest, .. }) => *digest,
            StoredResponse::Compressed(Compressed::Unhashed { .. }) => Digest::default(),
        }
    }

    pub(crate) fn is_unhashed(&self) -> bool {
        matches!(self, StoredResponse::Compressed(Compressed::Unhashed { .. }))
    }

    /// Returns whether both are the same response, in whatever form.
    pub(super) fn has_content_of(&self, other: &StoredResponse) -> bool {
        let plain = |stored: &StoredResponse| stored.clone().into_plain().ok();
        self == other
            || plain(self)
                .zip(plain(other))
                .is_some_and(|(own, other)| own.body == other.body && own.digest() == other.digest())
    }

    /// About the size of the plain response.
    pub(super) fn plain_bytes(&self) -> usize {
        match self {
            StoredResponse::Plain(response) => response.bytes(),
            StoredResponse::Compressed(Compressed::Lz4 { bytes, .. } | Compressed::Unhashed { bytes, .. }) => {
                *bytes as usize
            }
        }
    }
}

// The derived one would read each value twice.
impl<'de> Deserialize<'de> for StoredResponse {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ByShape)
    }
}

struct ByShape;

impl<'de> Visitor<'de> for ByShape {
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
