//! The ids that `apply` creates. They sort by the shard's clock, can't be guessed, and contain their shard.
//!
//! An id is a prefix that names its kind, and 20 bytes in base62: the shard clock in µs, a counter that separates ids
//! of the same instant, the shard, and a nonce from the command.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{shard_id::ShardId, time::ShardTime, trace::TraceContext};

const ID_LEN: usize = 20;
/// The number of base62 digits that 160 bits need.
const TEXT_LEN: usize = 27;
const DIGITS: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

/// The random part of an id. The node that receives the request generates it.
pub type Nonce = [u8; 6];

/// The non-deterministic inputs for creating rows. A command carries them, because `apply` has no clock and no
/// randomness.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CreationContext {
    pub nonce: Nonce,
    /// The wall-clock time in Unix milliseconds, only for display.
    pub wall_ms: u64,
    /// The trace context of the request that caused the change, if it is traced.
    pub trace: Option<TraceContext>,
}

/// An id without its prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Id(#[serde(with = "serde_bytes")] [u8; ID_LEN]);

impl Id {
    pub const LEN: usize = ID_LEN;
    pub(crate) const ZERO: Id = Id([0; ID_LEN]);
    pub(crate) const MAX: Id = Id([u8::MAX; ID_LEN]);

    pub(crate) fn new(at: ShardTime, counter: u32, shard: ShardId, nonce: Nonce) -> Id {
        let mut bytes = [0; ID_LEN];
        bytes[..8].copy_from_slice(&at.0.to_be_bytes());
        bytes[8..12].copy_from_slice(&counter.to_be_bytes());
        bytes[12..14].copy_from_slice(&shard.0.to_be_bytes());
        bytes[14..].copy_from_slice(&nonce);
        Id(bytes)
    }

    /// Returns a bound that sorts before all ids of this time.
    pub(crate) const fn lower_bound_at(at: ShardTime) -> Id {
        let mut bytes = [0; ID_LEN];
        bytes.split_at_mut(8).0.copy_from_slice(&at.0.to_be_bytes());
        Id(bytes)
    }

    pub fn shard(&self) -> ShardId {
        ShardId(u16::from_be_bytes([self.0[12], self.0[13]]))
    }

    /// Returns the time on the shard clock at which the id was created.
    pub fn created_at(&self) -> ShardTime {
        let [at @ .., _, _, _, _, _, _, _, _, _, _, _, _] = self.0;
        ShardTime(u64::from_be_bytes(at))
    }

    pub fn bytes(&self) -> &[u8; ID_LEN] {
        &self.0
    }

    pub(crate) fn from_slice(bytes: &[u8]) -> Option<Id> {
        bytes.try_into().ok().map(Id)
    }

    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (words, _) = self.0.as_chunks();
        let mut number: [u32; ID_LEN / 4] = std::array::from_fn(|word| u32::from_be_bytes(words[word]));
        let mut text = [0; TEXT_LEN];
        for digit in text.iter_mut().rev() {
            // Long division by 62, a word at a time.
            let mut rest = 0_u64;
            for word in &mut number {
                let value = (rest << 32) | u64::from(*word);
                *word = (value / 62) as u32;
                rest = value % 62;
            }
            *digit = DIGITS[rest as usize];
        }
        f.write_str(str::from_utf8(&text).expect("base62 is ASCII"))
    }

    fn parse(text: &str) -> Option<Id> {
        if text.len() != TEXT_LEN {
            return None;
        }
        let mut number = [0_u8; ID_LEN];
        for char in text.bytes() {
            let mut carry = DIGITS.iter().position(|&digit| digit == char)? as u32;
            for byte in number.iter_mut().rev() {
                let value = u32::from(*byte) * 62 + carry;
                *byte = value as u8;
                carry = value >> 8;
            }
            if carry > 0 {
                return None;
            }
        }
        Some(Id(number))
    }
}

macro_rules! id_type {
    ($(#[$doc:meta])* $name:ident, $prefix:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub Id);

        impl $name {
            pub const PREFIX: &str = $prefix;

            /// Parses an id. Returns `None` if the text is not an id of this kind.
            pub fn parse(text: &str) -> Option<$name> {
                Id::parse(text.strip_prefix($prefix)?).map($name)
            }

            /// Returns the shard that created the id, which also stores the object.
            pub fn shard(&self) -> ShardId {
                self.0.shard()
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str($prefix)?;
                self.0.write(f)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }
    };
}

id_type!(AppId, "app_");
id_type!(EndpointId, "ep_");
id_type!(MessageId, "msg_");
id_type!(
    /// The id of an attempt to deliver a message. It is unrelated to attempts on idempotency keys.
    DeliveryAttemptId,
    "atmpt_"
);

id_type!(
    /// The id of a redelivery job, which Svix's API calls a background task.
    JobId,
    "qtask_"
);

id_type!(
    /// The id of a token for the portal, where customers manage their endpoints.
    PortalTokenId,
    "appsk_"
);

impl AppId {
    /// The id of the built-in application that owns the operational endpoints and their messages, on every shard.
    pub const OPERATIONAL: AppId = AppId(Id::ZERO);
}

/// Returns whether a name would be parsed as an id where both names and ids are accepted.
pub(crate) fn looks_like_id(text: &str) -> bool {
    AppId::parse(text).is_some()
        || EndpointId::parse(text).is_some()
        || MessageId::parse(text).is_some()
        || DeliveryAttemptId::parse(text).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_sort_by_time_and_counter_contain_their_shard_and_round_trip_as_text() {
        let id = |at, counter| AppId(Id::new(ShardTime(at), counter, ShardId(7), [1, 2, 3, 4, 5, 255]));
        let mut last = String::new();
        for (at, counter) in [(0, 0), (0, 1), (1, 0), (255, 9), (256, 0), (u64::MAX, u32::MAX)] {
            let id = id(at, counter);
            let text = id.to_string();
            assert_eq!(text.len(), 4 + 27);
            assert!(text > last, "{text} behind {last}");
            assert_eq!(AppId::parse(&text), Some(id));
            assert_eq!(id.shard(), ShardId(7));
            last = text;
        }
    }

    #[test]
    fn malformed_ids_are_rejected() {
        let text = AppId(Id::new(ShardTime(5), 0, ShardId(1), [0; 6])).to_string();
        assert!(looks_like_id(&text) && looks_like_id(&text.replace("app_", "msg_")));
        let too_great = format!("app_{}", "z".repeat(27));
        for other in [&text[1..], &text[..30], "app_", &text.replace("app_", "ep-"), too_great.as_str(), "app_üüü"] {
            assert!(!looks_like_id(other), "{other}");
        }
        assert_eq!(EndpointId::parse(&text), None);
    }
}
