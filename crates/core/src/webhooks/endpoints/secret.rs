//! The secrets that sign deliveries. They are generated outside of `apply`, because replicas must agree.

use serde::{Deserialize, Serialize};

use crate::{
    sealed::Sealed,
    webhooks::bounds::{ED25519_BYTES, SECRET_BYTES_MAX, SECRET_BYTES_MIN},
};

/// How a secret signs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SecretKind {
    /// HMAC-SHA256. The receiver has the same key.
    Hmac,
    /// The receiver has only the public part, which is the second half of the key.
    Ed25519,
}

/// The key's bytes, not its text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "(SecretKind, Sealed)")]
pub struct Secret(SecretKind, Sealed);

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("must be {SECRET_BYTES_MIN} to {SECRET_BYTES_MAX} bytes in base64, not {0}")]
pub struct SecretLength(pub usize);

impl Secret {
    pub fn new(kind: SecretKind, key: Sealed) -> Result<Secret, SecretLength> {
        match (kind, key.value_len()) {
            (SecretKind::Hmac, SECRET_BYTES_MIN..=SECRET_BYTES_MAX) | (SecretKind::Ed25519, ED25519_BYTES) => {
                Ok(Secret(kind, key))
            }
            (_, len) => Err(SecretLength(len)),
        }
    }

    pub fn kind(&self) -> SecretKind {
        self.0
    }

    pub fn key(&self) -> &Sealed {
        &self.1
    }

    /// The caller must keep the length of the value.
    pub(crate) fn key_mut(&mut self) -> &mut Sealed {
        &mut self.1
    }
}

impl TryFrom<(SecretKind, Sealed)> for Secret {
    type Error = SecretLength;

    fn try_from((kind, key): (SecretKind, Sealed)) -> Result<Secret, SecretLength> {
        Secret::new(kind, key)
    }
}
