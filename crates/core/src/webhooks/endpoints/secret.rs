//! The secrets that sign deliveries. They are generated outside of `apply`, because replicas must agree.

use serde::{Deserialize, Serialize};

use crate::{
    sealed::SealedSecret,
    webhooks::bounds::{ED25519_BYTES, SECRET_BYTES_MAX, SECRET_BYTES_MIN},
};

/// The signature algorithm that a secret is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SecretKind {
    /// HMAC-SHA256. The receiver has the same key.
    Hmac,
    /// Ed25519. The receiver has only the public key, which is the second half of the stored key.
    Ed25519,
}

/// A signing secret: its algorithm, and the raw key bytes rather than their base64 text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "(SecretKind, SealedSecret)")]
pub struct Secret(SecretKind, SealedSecret);

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("must be {SECRET_BYTES_MIN} to {SECRET_BYTES_MAX} bytes in base64, not {0}")]
pub struct SecretLengthError(pub usize);

impl Secret {
    pub fn new(kind: SecretKind, key: SealedSecret) -> Result<Secret, SecretLengthError> {
        match (kind, key.value_len()) {
            (SecretKind::Hmac, SECRET_BYTES_MIN..=SECRET_BYTES_MAX) | (SecretKind::Ed25519, ED25519_BYTES) => {
                Ok(Secret(kind, key))
            }
            (_, len) => Err(SecretLengthError(len)),
        }
    }

    pub fn kind(&self) -> SecretKind {
        self.0
    }

    pub fn key(&self) -> &SealedSecret {
        &self.1
    }

    /// Returns the key for re-encryption. The caller must not change the length of its plaintext.
    pub(crate) fn key_mut(&mut self) -> &mut SealedSecret {
        &mut self.1
    }
}

impl TryFrom<(SecretKind, SealedSecret)> for Secret {
    type Error = SecretLengthError;

    fn try_from((kind, key): (SecretKind, SealedSecret)) -> Result<Secret, SecretLengthError> {
        Secret::new(kind, key)
    }
}
