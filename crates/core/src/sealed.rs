//! Confidential values: signing keys, passwords, the values of headers.
//!
//! The node that receives such a value encrypts it, and the node that uses it decrypts it. What lies in between sees it
//! only like this: commands, the log, rows, snapshots, and messages between nodes.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// How much longer an encrypted value is: by the tag that shows changes.
const TAG_BYTES: usize = 16;

/// A confidential value. Values that are equal are also equal when they are encrypted by the same key, so that a
/// repeated call is recognised.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Sealed {
    /// The node that received it had no key.
    Clear(Bytes),
    Encrypted {
        /// The id of the key.
        key: u32,
        #[serde(with = "serde_bytes")]
        nonce: [u8; 24],
        text: Bytes,
    },
}

/// What a value is for. What was encrypted for one use can't be decrypted for another, so somebody who can change the
/// files of a node can't have a signing key shown as a header.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Use {
    Signing,
    Header,
    Password,
    /// A secret that a gate shares with a provider of webhooks. Format 4.
    Receiving,
    /// The secret of an OAuth client. Format 7.
    ClientSecret,
    /// The secret of an endpoint's second signature. Format 8.
    SecondSignature,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replacement {
    pub of: Use,
    pub old: Sealed,
    pub new: Sealed,
}

impl Sealed {
    /// The length of the value.
    pub fn value_len(&self) -> usize {
        match self {
            Sealed::Clear(value) => value.len(),
            Sealed::Encrypted { text, .. } => text.len().saturating_sub(TAG_BYTES),
        }
    }
}

impl fmt::Debug for Sealed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Sealed(…)")
    }
}
