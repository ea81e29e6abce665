//! Confidential values: signing keys, passwords, the values of headers.
//!
//! The node that receives such a value encrypts it, and the node that uses it decrypts it. Everything in between sees
//! only the sealed form: commands, the log, rows, snapshots, and messages between nodes.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The size of the authentication tag that encryption appends to a value.
const TAG_BYTES: usize = 16;

/// A confidential value, encrypted if the node had a key. Encryption is deterministic: equal values under the same key
/// have equal ciphertexts, so that a retried request is recognised.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SealedSecret {
    /// The plaintext, because the node that received the value had no encryption key.
    Clear(Bytes),
    Encrypted {
        /// The id of the encryption key.
        key: u32,
        #[serde(with = "serde_bytes")]
        nonce: [u8; 24],
        text: Bytes,
    },
}

/// What a secret is used for. A value that was encrypted for one purpose can't be decrypted for another. So an attacker
/// who can edit a node's files can't make it reveal a signing key as a header value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SecretPurpose {
    Signing,
    Header,
    Password,
    /// A secret that a gate shares with a provider of webhooks.
    Receiving,
    /// The secret of an OAuth client.
    ClientSecret,
    /// The secret of an endpoint's second signature.
    SecondSignature,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretReplacement {
    pub purpose: SecretPurpose,
    pub old: SealedSecret,
    pub new: SealedSecret,
}

impl SealedSecret {
    /// Returns the length of the plaintext in bytes.
    pub fn value_len(&self) -> usize {
        match self {
            SealedSecret::Clear(value) => value.len(),
            SealedSecret::Encrypted { text, .. } => text.len().saturating_sub(TAG_BYTES),
        }
    }
}

impl fmt::Debug for SealedSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Sealed(…)")
    }
}
