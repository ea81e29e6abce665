//! The wire format after the handshake: frames, each with a length, a head and a raw body.
//!
//! `length u32 BE | CRC-32C of it u32 BE | CRC-32C u32 BE | head: MessagePack array [id, kind, detail, shard,
//! timeout_ms] | body`
//!
//! The length counts what follows its own checksum. The second checksum covers head and body: TCP's 16-bit checksum
//! sometimes misses a flipped bit, and a wrong entry that a replica has applied stays wrong. The length has its own
//! checksum, because a reader that trusts a wrong length waits for a frame that never ends. Both checksums detect only
//! accidental corruption. Protection against tampering needs TLS.
//!
//! Decoding is a pure function of arbitrary bytes. It returns an error and never panics, and it allocates no more than
//! the frame limit of the connection. Bodies are slices of the received bytes, not copies, and nothing here knows their
//! contents.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use onceward_core::cluster::ShardId;
use serde::Deserialize;

use crate::limits::{BODY_BYTES_MAX, CONTROL_BODY_BYTES_MAX, HEAD_BYTES_MAX};
use crate::links::{RefusalCode, TrafficClass};

/// An error in decoding a frame. The connection is then closed, because nothing after these bytes can be trusted.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    #[error("a frame longer than {max} bytes")]
    TooLong { max: usize },
    #[error("a frame that changed on its way: its checksum is wrong")]
    Checksum,
    #[error("a frame without a readable head")]
    Head,
    #[error("a frame of unknown kind {0}")]
    Kind(u8),
    #[error("a refusal of unknown code {0}")]
    Refusal(u8),
}

/// One message on a connection. `id` identifies a call within that connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Frame {
    Request {
        id: u64,
        method: u8,
        shard: ShardId,
        timeout_ms: u32,
        body: Bytes,
    },
    Response {
        id: u64,
        body: Bytes,
    },
    /// A part of the response that is ready before the rest. The last part is a [`Frame::Response`].
    Part {
        id: u64,
        body: Bytes,
    },
    /// The call was not executed. The message is UTF-8 text for a log.
    Refused {
        id: u64,
        code: RefusalCode,
        message: Bytes,
    },
    /// The call may have been executed, but there will be no response. The message is UTF-8 text for a log.
    Lost {
        id: u64,
        message: Bytes,
    },
    /// Asks for a [`Frame::Pong`].
    Ping,
    Pong,
    /// The caller's clock when it sent the requests that follow. It is never 0.
    Stamp {
        ms: u64,
    },
    /// The listener's lower bound of the caller's clock, sent after a [`Frame::Stamp`] that was late. It is never 0.
    Late {
        bound_ms: u64,
    },
}

const REQUEST: u8 = 1;
const RESPONSE: u8 = 2;
const REFUSED: u8 = 3;
const LOST: u8 = 4;
const PING: u8 = 5;
const PONG: u8 = 6;
const PART: u8 = 7;

const LENGTH_BYTES: usize = 4;
const CHECKSUM_BYTES: usize = 4;
/// The size of a frame's length and its checksum. The decoder verifies them before it waits for the rest of the frame.
const PREFIX_BYTES: usize = LENGTH_BYTES + CHECKSUM_BYTES;

/// A frame's head: `id, kind, detail, shard, timeout_ms`. `detail` is the method of a request or the code of a refusal.
/// `Stamp` and `Late` are encoded as a ping and a pong with their time in place of `id`. Numbers that a kind doesn't
/// use are 0.
type FrameHead = (u64, u8, u8, u16, u32);

impl Frame {
    pub fn body(&self) -> &[u8] {
        match self {
            Frame::Request { body, .. } | Frame::Response { body, .. } | Frame::Part { body, .. } => body,
            Frame::Refused { message, .. } | Frame::Lost { message, .. } => message,
            Frame::Ping | Frame::Pong | Frame::Stamp { .. } | Frame::Late { .. } => &[],
        }
    }

    fn head(&self) -> FrameHead {
        match *self {
            Frame::Request { id, method, shard, timeout_ms, .. } => (id, REQUEST, method, shard.0, timeout_ms),
            Frame::Response { id, .. } => (id, RESPONSE, 0, 0, 0),
            Frame::Part { id, .. } => (id, PART, 0, 0, 0),
            Frame::Refused { id, code, .. } => (id, REFUSED, code as u8, 0, 0),
            Frame::Lost { id, .. } => (id, LOST, 0, 0, 0),
            Frame::Ping => (0, PING, 0, 0, 0),
            Frame::Pong => (0, PONG, 0, 0, 0),
            Frame::Stamp { ms } => (ms, PING, 0, 0, 0),
            Frame::Late { bound_ms } => (bound_ms, PONG, 0, 0, 0),
        }
    }

    /// Writes the length, the checksums and the head. The body must follow, and must be within the limit of its traffic
    /// class.
    pub fn encode_head(&self, out: &mut BytesMut) {
        let start = out.len();
        out.put_bytes(0, PREFIX_BYTES + CHECKSUM_BYTES);
        rmp_serde::encode::write(&mut out.writer(), &self.head()).expect("integers encode, and memory takes all bytes");
        let length = out.len() - start - PREFIX_BYTES + self.body().len();
        let length = u32::try_from(length).expect("bodies are bounded far below 4 GiB").to_be_bytes();
        let (prefix, rest) = out[start..].split_at_mut(PREFIX_BYTES);
        let (checksum, head) = rest.split_at_mut(CHECKSUM_BYTES);
        prefix[..LENGTH_BYTES].copy_from_slice(&length);
        prefix[LENGTH_BYTES..].copy_from_slice(&crc32c::crc32c(&length).to_be_bytes());
        checksum.copy_from_slice(&crc32c::crc32c_append(crc32c::crc32c(head), self.body()).to_be_bytes());
    }

    /// Decodes a frame from its head and body.
    pub fn decode(bytes: Bytes) -> Result<Frame, FrameError> {
        let mut rest = &bytes[..bytes.len().min(HEAD_BYTES_MAX)];
        let available = rest.len();
        let head =
            FrameHead::deserialize(&mut rmp_serde::Deserializer::new(&mut rest)).map_err(|_| FrameError::Head)?;
        let body = bytes.slice(available - rest.len()..);
        let (id, kind, detail, shard, timeout_ms) = head;
        match kind {
            REQUEST => Ok(Frame::Request { id, method: detail, shard: ShardId(shard), timeout_ms, body }),
            RESPONSE => Ok(Frame::Response { id, body }),
            PART => Ok(Frame::Part { id, body }),
            REFUSED => {
                let code = RefusalCode::from_u8(detail).ok_or(FrameError::Refusal(detail))?;
                Ok(Frame::Refused { id, code, message: body })
            }
            LOST => Ok(Frame::Lost { id, message: body }),
            PING if id == 0 => Ok(Frame::Ping),
            PONG if id == 0 => Ok(Frame::Pong),
            PING => Ok(Frame::Stamp { ms: id }),
            PONG => Ok(Frame::Late { bound_ms: id }),
            unknown => Err(FrameError::Kind(unknown)),
        }
    }
}

/// Returns the largest body size in bytes that a traffic class allows.
pub const fn body_bytes_max(class: TrafficClass) -> usize {
    match class {
        TrafficClass::Control => CONTROL_BODY_BYTES_MAX,
        TrafficClass::Data | TrafficClass::Log | TrafficClass::Snapshot => BODY_BYTES_MAX,
    }
}

/// Splits a stream of bytes into frames.
#[derive(Debug)]
pub struct FrameDecoder {
    frame_bytes_max: usize,
}

impl FrameDecoder {
    pub fn new(class: TrafficClass) -> FrameDecoder {
        FrameDecoder { frame_bytes_max: CHECKSUM_BYTES + HEAD_BYTES_MAX + body_bytes_max(class) }
    }

    /// Takes the next frame from `received`, or returns `None` until more bytes are appended. After an error the stream
    /// cannot be read any further.
    pub fn next(&self, received: &mut BytesMut) -> Result<Option<Frame>, FrameError> {
        let Some(mut prefix) = received.get(..PREFIX_BYTES) else { return Ok(None) };
        let computed = crc32c::crc32c(&prefix[..LENGTH_BYTES]);
        let length = prefix.get_u32() as usize;
        verify_checksum(computed, prefix.get_u32())?;
        if length > self.frame_bytes_max {
            return Err(FrameError::TooLong { max: self.frame_bytes_max });
        }
        let missing = (PREFIX_BYTES + length).saturating_sub(received.len());
        if missing > 0 {
            received.reserve(missing);
            return Ok(None);
        }
        received.advance(PREFIX_BYTES);
        let mut bytes = received.split_to(length).freeze();
        let checksum = bytes.try_get_u32().map_err(|_| FrameError::Checksum)?;
        verify_checksum(crc32c::crc32c(&bytes), checksum)?;
        Frame::decode(bytes).map(Some)
    }
}

fn verify_checksum(computed: u32, expected: u32) -> Result<(), FrameError> {
    // Skip the check when fuzzing, because a fuzzer would never produce valid checksums.
    if cfg!(fuzzing) || computed == expected { Ok(()) } else { Err(FrameError::Checksum) }
}

#[cfg(test)]
mod tests;
