//! Encrypts confidential values with keys from the configuration (XChaCha20-Poly1305), and decrypts them for their use.
//!
//! The nonce is derived from the value with HMAC-SHA256, so encryption is deterministic. Equal values have equal
//! ciphertexts, and a retried call is recognised without decrypting anything.

use std::fmt;

use bytes::Bytes;
use chacha20poly1305::{
    KeyInit, XChaCha20Poly1305,
    aead::{Aead, Payload},
};
use hmac::{Hmac, Mac};
use onceward_core::webhooks::SealedSecret;
pub use onceward_core::webhooks::SecretPurpose;
use sha2::Sha256;

/// Returns the associated data that binds a ciphertext to its purpose.
fn associated_data(purpose: SecretPurpose) -> &'static [u8] {
    match purpose {
        SecretPurpose::Signing => b"signing",
        SecretPurpose::Header => b"header",
        SecretPurpose::Password => b"password",
        SecretPurpose::Receiving => b"receiving",
        SecretPurpose::ClientSecret => b"client secret",
        SecretPurpose::SecondSignature => b"second signature",
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum VaultError {
    #[error("it was encrypted with the key {0}, which this node doesn't have")]
    UnknownKey(u32),
    #[error("it is damaged, or was encrypted with another key of the same id")]
    Damaged,
}

/// A node's encryption keys. Without any, values are stored in clear text.
#[derive(Clone, Default)]
pub struct Vault {
    /// The first key encrypts, and all of them decrypt.
    keys: Vec<VaultKey>,
}

/// Prints only the ids of the keys.
impl fmt::Debug for Vault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.keys.iter().map(|key| key.id)).finish()
    }
}

#[derive(Clone)]
struct VaultKey {
    id: u32,
    cipher: XChaCha20Poly1305,
    for_nonces: Hmac<Sha256>,
    for_digests: Hmac<Sha256>,
}

impl VaultKey {
    fn new(id: u32, secret: &[u8]) -> VaultKey {
        let derived = |purpose: &[u8]| -> [u8; 32] { mac(&hmac(secret), &[purpose]) };
        let cipher = XChaCha20Poly1305::new(&derived(b"onceward encryption").into());
        VaultKey {
            id,
            cipher,
            for_nonces: hmac(&derived(b"onceward nonces")),
            for_digests: hmac(&derived(b"onceward digests")),
        }
    }
}

fn hmac(key: &[u8]) -> Hmac<Sha256> {
    Hmac::new_from_slice(key).expect("HMAC takes keys of any length")
}

fn mac(keyed: &Hmac<Sha256>, parts: &[&[u8]]) -> [u8; 32] {
    let mut mac = keyed.clone();
    for part in parts {
        mac.update(&(part.len() as u64).to_be_bytes());
        mac.update(part);
    }
    mac.finalize().into_bytes().into()
}

impl Vault {
    /// Creates a vault from the id and the secret of each key. The first key encrypts, and the others only decrypt.
    pub fn new<'s>(keys: impl IntoIterator<Item = (u32, &'s [u8])>) -> Vault {
        Vault { keys: keys.into_iter().map(|(id, secret)| VaultKey::new(id, secret)).collect() }
    }

    pub fn seal(&self, purpose: SecretPurpose, value: &[u8]) -> SealedSecret {
        let Some(VaultKey { id, cipher, for_nonces, .. }) = self.keys.first() else {
            return SealedSecret::Clear(Bytes::copy_from_slice(value));
        };
        let mut nonce = [0; 24];
        nonce.copy_from_slice(&mac(for_nonces, &[associated_data(purpose), value])[..24]);
        let text = cipher.encrypt(&nonce.into(), Payload { msg: value, aad: associated_data(purpose) });
        SealedSecret::Encrypted { key: *id, nonce, text: text.expect("values are short").into() }
    }

    pub fn open(&self, purpose: SecretPurpose, sealed: &SealedSecret) -> Result<Bytes, VaultError> {
        let (id, nonce, text) = match sealed {
            SealedSecret::Clear(value) => return Ok(value.clone()),
            SealedSecret::Encrypted { key, nonce, text } => (*key, *nonce, text),
        };
        let key = self.keys.iter().find(|key| key.id == id).ok_or(VaultError::UnknownKey(id))?;
        let value = key.cipher.decrypt(&nonce.into(), Payload { msg: text, aad: associated_data(purpose) });
        value.map(Bytes::from).map_err(|_| VaultError::Damaged)
    }

    /// Returns whether `sealed` was encrypted with the key that encrypts new values.
    pub fn is_current(&self, sealed: &SealedSecret) -> bool {
        matches!((sealed, self.keys.first()), (SealedSecret::Encrypted { key, .. }, Some(first)) if *key == first.id)
    }

    /// Returns the id of the key that encrypts new values.
    pub fn current_key_id(&self) -> Option<u32> {
        self.keys.first().map(|key| key.id)
    }

    /// Returns the id of each key, and a number by which nodes can compare its secret.
    pub fn key_fingerprints(&self) -> Vec<(u32, u64)> {
        let fingerprint = |key: &VaultKey| {
            let [a, b, c, d, e, f, g, h, ..] = mac(&key.for_digests, &[b"fingerprint"]);
            (key.id, u64::from_be_bytes([a, b, c, d, e, f, g, h]))
        };
        self.keys.iter().map(fingerprint).collect()
    }

    /// Returns a keyed digest of the hash of data that may contain a secret, so that the secret can't be brute-forced
    /// without the key. It uses the key with the lowest id, so that it stays the same when keys are added.
    pub fn keyed_digest(&self, hash: [u8; 32]) -> [u8; 32] {
        match self.keys.iter().min_by_key(|key| key.id) {
            Some(key) => mac(&key.for_digests, &[&hash]),
            None => hash,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: (u32, &[u8]) = (1, b"the first key of this cluster, long enough");
    const NEW: (u32, &[u8]) = (2, b"the second key of this cluster, long enough");

    #[test]
    fn value_decrypts_only_with_the_same_key_and_purpose() {
        let vault = Vault::new([OLD]);
        let sealed = vault.seal(SecretPurpose::Header, b"Bearer abc");
        assert_eq!(
            (vault.open(SecretPurpose::Header, &sealed).as_deref(), sealed.value_len()),
            (Ok(&b"Bearer abc"[..]), 10)
        );
        assert_eq!(vault.open(SecretPurpose::Signing, &sealed), Err(VaultError::Damaged));
        assert_eq!(Vault::new([(1, NEW.1)]).open(SecretPurpose::Header, &sealed), Err(VaultError::Damaged));
        assert_eq!(Vault::new([NEW]).open(SecretPurpose::Header, &sealed), Err(VaultError::UnknownKey(1)));
        let SealedSecret::Encrypted { key, nonce, text } = sealed else { panic!("it is in clear text") };
        assert!(!text.windows(3).any(|part| part == b"abc"));
        let changed = SealedSecret::Encrypted { key, nonce, text: text.iter().map(|byte| byte ^ 1).collect() };
        assert_eq!(vault.open(SecretPurpose::Header, &changed), Err(VaultError::Damaged));
    }

    #[test]
    fn encryption_is_deterministic_per_value_and_purpose() {
        let vault = Vault::new([OLD]);
        let seal = |purpose, value: &[u8]| vault.seal(purpose, value);
        assert_eq!(seal(SecretPurpose::Signing, b"a"), seal(SecretPurpose::Signing, b"a"));
        assert_ne!(seal(SecretPurpose::Signing, b"a"), seal(SecretPurpose::Signing, b"b"));
        assert_ne!(seal(SecretPurpose::Signing, b"a"), seal(SecretPurpose::Password, b"a"));
        assert_eq!(vault.seal(SecretPurpose::Password, b"").value_len(), 0);
    }

    #[test]
    fn old_ciphertexts_stay_readable_after_a_key_is_added() {
        let (before, between, after) = (Vault::new([OLD]), Vault::new([OLD, NEW]), Vault::new([NEW, OLD]));
        let sealed = before.seal(SecretPurpose::Password, b"x");
        assert_eq!(between.seal(SecretPurpose::Password, b"x"), sealed);
        for vault in [&between, &after] {
            assert_eq!(vault.open(SecretPurpose::Password, &sealed).as_deref(), Ok(&b"x"[..]));
            assert_eq!(
                vault.open(SecretPurpose::Password, &after.seal(SecretPurpose::Password, b"y")).as_deref(),
                Ok(&b"y"[..])
            );
        }
        assert_ne!(after.seal(SecretPurpose::Password, b"x"), sealed);
        assert!(before.keyed_digest([7; 32]) == after.keyed_digest([7; 32]) && before.keyed_digest([7; 32]) != [7; 32]);
    }

    #[test]
    fn values_are_stored_in_clear_text_without_keys() {
        let vault = Vault::default();
        assert_eq!(vault.seal(SecretPurpose::Header, b"v"), SealedSecret::Clear(Bytes::from_static(b"v")));
        assert_eq!(vault.keyed_digest([7; 32]), [7; 32]);
    }
}
