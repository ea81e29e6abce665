//! A route's signing scheme and secrets, and the choice of secrets with which a stored event is signed for the
//! upstream.

use std::{borrow::Cow, iter};

use bytes::Bytes;
use onceward_core::{
    gates::{HashSecret, ReceiveSpec, bounds::SECRETS_MAX},
    webhooks::{SealedSecret, SecretPurpose},
};
use onceward_dispatch::Vault;
use onceward_schemes::{
    scheme::{SchemeKey, SigningScheme},
    signature::VerifyError,
};
use onceward_shard::GateTable;
use subtle::ConstantTimeEq;

/// A route's scheme and decrypted secrets, for verifying and signing webhooks. `secrets` and `keys` have the same
/// order.
pub struct RouteSigner {
    pub scheme: Cow<'static, SigningScheme>,
    pub secrets: Vec<Bytes>,
    pub keys: Vec<SchemeKey>,
    pub fingerprints: SecretFingerprints,
}

/// A route's secrets and their rotation history. Each secret is identified by a fingerprint, which stays the same when
/// it is re-encrypted.
pub struct SecretFingerprints {
    pub present: Vec<u32>,
    /// Pairs of a secret and its successor. The first may have been removed from the route, but the second is present.
    pub successors: Vec<(u32, u32)>,
    /// The removed secrets whose successor nobody has named. It shares their ids and order, but doesn't sign for them.
    pub replaced: Vec<u32>,
}

pub fn decrypt_secret(vault: &Vault, secret: &SealedSecret) -> Result<Bytes, String> {
    vault
        .open(SecretPurpose::Receiving, secret)
        .map_err(|why| format!("a secret of the route can't be decrypted: {why}"))
}

pub fn hash_secret(gates: &GateTable) -> &HashSecret {
    &gates.head.as_ref().expect("there is a gate").secret
}

impl RouteSigner {
    /// Decrypts the route's secrets and loads its scheme. The error says why this node can't use the route.
    pub fn from_spec(spec: &ReceiveSpec, vault: &Vault, gates: &GateTable) -> Result<RouteSigner, String> {
        let scheme =
            SigningScheme::resolve(&spec.signed_by).map_err(|why| format!("the route's provider or scheme {why}"))?;
        let secrets = decrypt_secrets(spec, vault)?;
        let keys = secrets.iter().map(|secret| scheme.decode_key(secret)).collect::<Result<_, _>>();
        let keys = keys.map_err(|why| format!("a secret of the route {why}"))?;
        Ok(RouteSigner {
            scheme,
            keys,
            fingerprints: SecretFingerprints::new(spec, &secrets, hash_secret(gates)),
            secrets,
        })
    }

    /// Returns the index of the secret that equals `token`.
    pub fn find_token(&self, token: &[u8]) -> Result<usize, VerifyError> {
        let found = self.secrets.iter().position(|secret| secret.ct_eq(token).into());
        found.ok_or_else(|| VerifyError::Secret("the token is none of the route's secrets".to_owned()))
    }
}

fn decrypt_secrets(spec: &ReceiveSpec, vault: &Vault) -> Result<Vec<Bytes>, String> {
    spec.secrets.iter().map(|secret| decrypt_secret(vault, secret)).collect()
}

impl SecretFingerprints {
    /// Computes the fingerprints of a route's secrets, or returns `None` if this node can't decrypt them.
    pub fn from_spec(spec: &ReceiveSpec, vault: &Vault, key: &HashSecret) -> Option<SecretFingerprints> {
        Some(SecretFingerprints::new(spec, &decrypt_secrets(spec, vault).ok()?, key))
    }

    fn new(spec: &ReceiveSpec, secrets: &[Bytes], key: &HashSecret) -> SecretFingerprints {
        let fingerprint = |secret| u32::from_str_radix(&key.hash(secret)[..8], 16).expect("it is hexadecimal");
        let present: Vec<u32> = secrets.iter().map(fingerprint).collect();
        let named = spec.succession.named.iter().filter_map(|(secret, next)| Some((*present.get(*secret)?, *next)));
        let all = named.chain(spec.succession.retired.iter().copied());
        let successors = all.filter_map(|(secret, next)| Some((secret, *present.get(next)?))).collect();
        SecretFingerprints { present, successors, replaced: spec.succession.replaced.clone() }
    }

    /// Returns a secret, its successor, the successor of that, and so on.
    pub fn successor_chain(&self, secret: u32) -> impl Iterator<Item = u32> {
        let next = |secret: &u32| self.successors.iter().find(|(known, _)| known == secret).map(|(_, next)| *next);
        iter::successors(Some(secret), next).take(SECRETS_MAX + 1)
    }

    pub fn index_of(&self, secret: u32) -> Option<usize> {
        self.present.iter().position(|present| *present == secret)
    }

    /// Returns the last successor of a secret, which identifies its subscriber.
    pub fn subscriber_of(&self, secret: u32) -> Option<u32> {
        self.successor_chain(secret).last()
    }

    /// Returns whether this route can sign for every secret that `other` can sign for.
    pub fn covers(&self, other: &SecretFingerprints) -> bool {
        let mut secrets = other.present.iter().chain(other.successors.iter().map(|(secret, _)| secret));
        secrets.all(|secret| other.replaced.contains(secret) || !self.signing_indexes_for(&[*secret]).is_empty())
    }

    /// Returns the other secrets that have the same last successor as one of `secrets`.
    pub fn secrets_of_same_subscriber(&self, secrets: &[u32]) -> Vec<u32> {
        let is_related = |other: &u32| {
            !secrets.contains(other) && secrets.iter().any(|own| self.subscriber_of(*own) == self.subscriber_of(*other))
        };
        unique(self.successors.iter().flat_map(|(secret, next)| [*secret, *next]).filter(is_related))
    }

    /// Returns the indexes of the route's secrets that sign in place of `secrets`: the last named successor of each, or the
    /// secret itself if it has none.
    pub(super) fn signing_indexes_for(&self, secrets: &[u32]) -> Vec<usize> {
        let signable = secrets.iter().filter(|secret| !self.replaced.contains(secret));
        unique(signable.filter_map(|secret| self.index_of(self.subscriber_of(*secret)?)))
    }
}

/// Removes duplicates, and keeps the order.
fn unique<T: PartialEq>(all: impl Iterator<Item = T>) -> Vec<T> {
    all.fold(Vec::new(), |mut kept, item| {
        if !kept.contains(&item) {
            kept.push(item);
        }
        kept
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_successor_signs_and_secrets_in_its_chain_are_related() {
        let route = SecretFingerprints {
            present: vec![10, 20, 30, 40],
            successors: vec![(20, 30), (30, 40), (5, 20)],
            replaced: Vec::new(),
        };
        assert_eq!([5, 20, 40, 10].map(|secret| route.signing_indexes_for(&[secret])), [[3], [3], [3], [0]]);
        assert_eq!(route.signing_indexes_for(&[6, 20, 10, 30]), [3, 0]);
        assert_eq!(
            [route.secrets_of_same_subscriber(&[30]), route.secrets_of_same_subscriber(&[10])],
            [vec![20, 40, 5], vec![]]
        );
    }
}
