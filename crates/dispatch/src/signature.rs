//! Signs deliveries according to [Standard Webhooks](https://github.com/standard-webhooks/standard-webhooks).
//!
//! The caller passes the currently valid keys and the content, and gets the value of the signature header. This module
//! doesn't decide which keys are valid, and stores none.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use onceward_core::{
    sha256::Sha256,
    webhooks::{EndpointId, SecretKind},
};
use ring::{
    hmac,
    signature::{Ed25519KeyPair, KeyPair},
};

/// A decrypted signing key.
pub struct SigningKey {
    pub kind: SecretKind,
    pub key: Bytes,
}

/// The length of one HMAC signature in the header: `v1,` and 32 bytes in base64.
const ENTRY_LEN: usize = 3 + 44;

/// Returns the value of the `webhook-signature` header, with the signatures in the order of `keys`. An Ed25519 key signs
/// as `v2a`, and also as `v1a`, which is all that receivers of the former specification verify.
pub fn sign<'k>(
    keys: impl IntoIterator<Item = &'k SigningKey>,
    (endpoint, id): (EndpointId, &str),
    timestamp_s: u64,
    body: &[u8],
) -> String {
    let head = format!("{id}.{timestamp_s}.");
    let mut entries = String::with_capacity(2 * (ENTRY_LEN + 1));
    let mut add = |version: &str, signature: &[u8]| {
        if !entries.is_empty() {
            entries.push(' ');
        }
        entries.push_str(version);
        BASE64_STANDARD.encode_string(signature, &mut entries);
    };
    for SigningKey { kind, key } in keys {
        match kind {
            SecretKind::Hmac => {
                let mut mac = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, key));
                mac.update(head.as_bytes());
                mac.update(body);
                add("v1,", mac.sign().as_ref());
            }
            // The API accepts only valid key pairs, so no key is skipped here.
            SecretKind::Ed25519 => {
                if let Some(pair) = ed25519_pair(key) {
                    add("v1a,", pair.sign(&[head.as_bytes(), body].concat()).as_ref());
                    add(
                        "v2a,",
                        pair.sign(&Sha256::hash_parts([format!("{endpoint}.{head}").as_bytes(), body])).as_ref(),
                    );
                }
            }
        }
    }
    entries
}

/// Returns an Ed25519 seed followed by its public key, if `key` is such a pair or only the seed.
pub fn to_ed25519_pair(key: &[u8]) -> Option<Vec<u8>> {
    match Ed25519KeyPair::from_seed_unchecked(key) {
        Ok(pair) => Some([key, pair.public_key().as_ref()].concat()),
        Err(_) => ed25519_pair(key).map(|_| key.to_vec()),
    }
}

fn ed25519_pair(key: &[u8]) -> Option<Ed25519KeyPair> {
    let (private, public) = key.split_at_checked(32)?;
    Ed25519KeyPair::from_seed_and_public_key(private, public).ok()
}

#[cfg(test)]
mod tests {
    use ring::signature::{ED25519, UnparsedPublicKey};
    use serde_json::Value;

    use super::*;

    fn secret(text: &str) -> SigningKey {
        let key = BASE64_STANDARD.decode(text.strip_prefix("whsec_").unwrap()).unwrap().into();
        SigningKey { kind: SecretKind::Hmac, key }
    }

    fn endpoint() -> EndpointId {
        EndpointId::parse(&format!("ep_{:027}", 1)).unwrap()
    }

    fn vectors() -> Vec<Value> {
        let file: Value = serde_json::from_str(include_str!("../tests/vectors/standard-webhooks.json")).unwrap();
        file["valid"].as_array().unwrap().clone()
    }

    #[test]
    fn signatures_match_the_published_test_vectors() {
        let vectors = vectors();
        assert!(vectors.len() >= 2);
        for vector in vectors {
            let text = |name: &str| vector[name].as_str().unwrap().to_owned();
            let timestamp = vector["timestamp"].as_u64().unwrap();
            let signature =
                sign([&secret(&text("secret"))], (endpoint(), &text("id")), timestamp, text("body").as_bytes());
            assert_eq!(signature, text("signature"));
        }
    }

    #[test]
    fn header_has_one_signature_per_key_and_is_empty_without_keys() {
        let (first, second) =
            (secret("whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"), secret("whsec_C2FVsBQIhrscChlQIMV+b5sSYspob7oD"));
        let alone = |secret: &SigningKey| sign([secret], (endpoint(), "msg_1"), 7, b"\x00\xff");
        let both = sign([&first, &second], (endpoint(), "msg_1"), 7, b"\x00\xff");
        assert_eq!(both, format!("{} {}", alone(&first), alone(&second)));
        assert_eq!(alone(&first).len(), ENTRY_LEN);
        assert_eq!(sign([], (endpoint(), "msg_1"), 7, b""), "");
    }

    #[test]
    fn ed25519_signature_verifies_with_the_public_key() {
        // The first key of RFC 8032, section 7.1.
        let private = "9d61b19deffd5a60ba844af492ec2cc44449c5697b326919703bac031cae7f60";
        let public = "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a";
        let key: Vec<u8> = [private, public].concat().as_bytes().chunks(2).map(hex).collect();
        let pairs = [&key[..], &key[..32], &key[1..], &[0; 64]].map(to_ed25519_pair);
        assert_eq!(pairs, [Some(key.clone()), Some(key.clone()), None, None]);
        let secret = SigningKey { kind: SecretKind::Ed25519, key: key.clone().into() };
        let signature = sign([&secret], (endpoint(), "msg_1"), 7, b"{}");
        let signature =
            BASE64_STANDARD.decode(signature.strip_prefix("v1a,").unwrap().split(' ').next().unwrap()).unwrap();
        let public = UnparsedPublicKey::new(&ED25519, &key[32..]);
        assert!(public.verify(b"msg_1.7.{}", &signature).is_ok() && public.verify(b"msg_2.7.{}", &signature).is_err());
    }

    fn hex(digits: &[u8]) -> u8 {
        u8::from_str_radix(str::from_utf8(digits).unwrap(), 16).unwrap()
    }
}
