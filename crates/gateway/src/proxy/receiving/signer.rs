//! A route's signing scheme and secrets, and the choice of secrets with which a stored event is signed for the
//! upstream.

use std::{borrow::Cow, iter};

use bytes::Bytes;
use onceward_core::{
    gates::{HashSecret, ReceiveSpec, SuccessorCandidates, bounds::SECRETS_MAX},
    webhooks::{RouteAtArrival, SealedSecret, SecretPurpose},
};
use onceward_dispatch::Vault;
use onceward_schemes::{scheme::SigningScheme, signature::VerifyError};
use onceward_shard::GateTable;
use ring::hmac;
use subtle::ConstantTimeEq;

/// A route's scheme and decrypted secrets, for verifying and signing webhooks. `secrets` and `keys` have the same
/// order.
pub(super) struct RouteSigner<'s> {
    pub scheme: Cow<'static, SigningScheme>,
    pub secrets: Vec<Bytes>,
    pub keys: Vec<hmac::Key>,
    pub fingerprints: SecretFingerprints<'s>,
}

/// A route's secrets and their rotation history. Each secret is identified by a fingerprint, which stays the same when
/// it is re-encrypted.
pub struct SecretFingerprints<'s> {
    pub present: Vec<u32>,
    /// Pairs of a secret and its successor. The first may have been removed from the route, but the second is present.
    pub successors: Vec<(u32, u32)>,
    /// Like `successors`, but inferred when a route's only secret was replaced. The owner didn't name these pairs, so
    /// they may be wrong. They count for deduplication and ordering, but `candidates` decides which secret signs.
    pub implied: Vec<(u32, u32)>,
    candidates: Cow<'s, [(u32, SuccessorCandidates)]>,
}

pub fn decrypt_secret(vault: &Vault, secret: &SealedSecret) -> Result<Bytes, String> {
    vault
        .open(SecretPurpose::Receiving, secret)
        .map_err(|why| format!("a secret of the route can't be decrypted: {why}"))
}

pub(super) fn hash_secret(gates: &GateTable) -> &HashSecret {
    &gates.head.as_ref().expect("there is a gate").secret
}

impl<'s> RouteSigner<'s> {
    /// Decrypts the route's secrets and loads its scheme. The error says why this node can't use the route.
    pub(super) fn from_spec(
        spec: &'s ReceiveSpec,
        vault: &Vault,
        gates: &GateTable,
    ) -> Result<RouteSigner<'s>, String> {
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
    pub(super) fn find_token(&self, token: &[u8]) -> Result<usize, VerifyError> {
        let found = self.secrets.iter().position(|secret| secret.ct_eq(token).into());
        found.ok_or_else(|| VerifyError::Secret("the token is none of the route's secrets".to_owned()))
    }
}

fn decrypt_secrets(spec: &ReceiveSpec, vault: &Vault) -> Result<Vec<Bytes>, String> {
    spec.secrets.iter().map(|secret| decrypt_secret(vault, secret)).collect()
}

impl<'s> SecretFingerprints<'s> {
    /// Computes the fingerprints of a route's secrets, or returns `None` if this node can't decrypt them.
    pub fn from_spec(spec: &ReceiveSpec, vault: &Vault, key: &HashSecret) -> Option<SecretFingerprints<'static>> {
        let SecretFingerprints { present, successors, implied, candidates } =
            SecretFingerprints::new(spec, &decrypt_secrets(spec, vault).ok()?, key);
        Some(SecretFingerprints { present, successors, implied, candidates: candidates.into_owned().into() })
    }

    fn new(spec: &'s ReceiveSpec, secrets: &[Bytes], key: &HashSecret) -> SecretFingerprints<'s> {
        let fingerprint = |secret| u32::from_str_radix(&key.hash(secret)[..8], 16).expect("it is hexadecimal");
        let present: Vec<u32> = secrets.iter().map(fingerprint).collect();
        let named = spec.succession.named.iter().filter_map(|(secret, next)| Some((*present.get(*secret)?, *next)));
        let all = named.chain(spec.succession.retired.iter().copied());
        let is_lost = |secret: &u32| spec.succession.candidates.iter().any(|(lost, _)| lost == secret);
        let (implied, successors) = all
            .filter_map(|(secret, next)| Some((secret, *present.get(next)?)))
            .partition(|(secret, _)| !present.contains(secret) && is_lost(secret));
        SecretFingerprints { present, successors, implied, candidates: Cow::Borrowed(&spec.succession.candidates) }
    }

    /// Returns a secret, its successor, the successor of that, and so on.
    pub fn successor_chain(&self, secret: u32) -> impl Iterator<Item = u32> {
        let next = |secret: &u32| self.successors.iter().find(|(known, _)| known == secret).map(|(_, next)| *next);
        iter::successors(Some(secret), next).take(SECRETS_MAX + 1)
    }

    pub fn index_of(&self, secret: u32) -> Option<usize> {
        self.present.iter().position(|present| *present == secret)
    }

    /// Returns the last successor of a secret, named or implied, which identifies its subscriber.
    pub fn subscriber_of(&self, secret: u32) -> Option<u32> {
        self.successor_chain(self.implied.iter().find(|(known, _)| *known == secret).map_or(secret, |(_, next)| *next))
            .last()
    }

    /// Returns the other secrets that have the same last successor as one of `secrets`.
    pub(super) fn secrets_of_same_subscriber(&self, secrets: &[u32]) -> Vec<u32> {
        let is_related = |other: &u32| {
            !secrets.contains(other) && secrets.iter().any(|own| self.subscriber_of(*own) == self.subscriber_of(*other))
        };
        unique(
            self.successors.iter().chain(&self.implied).flat_map(|(secret, next)| [*secret, *next]).filter(is_related),
        )
    }

    /// Returns the indexes of the route's secrets that sign in place of `secrets`: the last successor of each, or the
    /// secret itself if it has none.
    pub(super) fn signing_indexes_for(&self, secrets: &[u32]) -> Vec<usize> {
        unique(secrets.iter().filter_map(|secret| self.index_of(self.successor_chain(*secret).last()?)))
    }

    /// Returns the number of subscribers, which is the number of secrets without a successor.
    pub fn subscriber_count(&self) -> usize {
        self.signing_indexes_for(&self.present).len()
    }

    /// Returns the route's current secrets, and then those with a recorded successor or candidates. There may be
    /// duplicates.
    pub fn known_secrets(&self) -> impl Iterator<Item = u32> {
        let present = self.present.iter().copied();
        present.chain(self.successors.iter().map(|it| it.0)).chain(self.candidates.iter().map(|it| it.0))
    }

    /// Returns the secrets that may replace `secret`, or `None` if the route doesn't know it.
    pub fn candidates(&self, secret: u32) -> Option<SuccessorCandidates> {
        let entry = self.candidates.iter().find(|(known, _)| *known == secret).map(|(_, it)| it.clone());
        entry.or_else(|| {
            self.index_of(secret).map(|_| SuccessorCandidates::Open(self.present.iter().copied().collect()))
        })
    }

    /// Returns the indexes of the secrets that sign an event whose own secrets were removed without a successor.
    ///
    /// The list is empty if those have all moved to other routes. `None` means that the route doesn't know the event's
    /// secrets.
    pub(super) fn substitute_indexes(&self, then: &RouteAtArrival) -> Option<Vec<usize>> {
        let mut found = Vec::from_iter(then.verified_by.iter().copied().filter(|it| self.candidates(*it).is_some()));
        if found.iter().any(|secret| self.candidates(*secret).is_some_and(|it| it.is_empty())) {
            return Some(Vec::new());
        }
        // A substitute may itself have been replaced.
        for at in 0.. {
            let Some(&secret) = found.get(at) else { break };
            if self.signing_indexes_for(&[secret]).is_empty() {
                let next = Vec::from_iter(self.candidates(secret).iter().flat_map(SuccessorCandidates::secrets));
                found = unique(found.into_iter().chain(self.likeliest_successors(&next, &then.secrets)));
            }
        }
        (!found.is_empty()).then(|| self.signing_indexes_for(&found))
    }

    /// Returns the candidates that were added since the route had the `previous` secrets, or all of them if none was.
    pub(super) fn likeliest_successors(&self, candidates: &[u32], previous: &[u32]) -> Vec<u32> {
        let is_added = |secret: &u32| {
            previous.iter().all(|it| self.successor_chain(*it).last() != self.successor_chain(*secret).last())
        };
        let (added, others): (Vec<_>, Vec<_>) = candidates.iter().copied().partition(is_added);
        if added.is_empty() { others } else { added }
    }
}

/// Rotates the substitute secrets by the attempt number, so that each comes first in turn. Some SDKs read only the
/// first signature.
pub(super) fn rotate_by_attempt(mut substitutes: Vec<usize>, tries: u16) -> Vec<usize> {
    let turn = usize::from(tries) % substitutes.len().max(1);
    substitutes.sort_unstable();
    substitutes.rotate_left(turn);
    substitutes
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
            implied: Vec::new(),
            candidates: Cow::default(),
        };
        assert_eq!([5, 20, 40, 10].map(|secret| route.signing_indexes_for(&[secret])), [[3], [3], [3], [0]]);
        assert_eq!(route.signing_indexes_for(&[6, 20, 10, 30]), [3, 0]);
        assert_eq!(
            [route.secrets_of_same_subscriber(&[30]), route.secrets_of_same_subscriber(&[10])],
            [vec![20, 40, 5], vec![]]
        );
    }

    #[test]
    fn removed_secret_is_substituted_by_newly_added_secrets_or_else_by_all_in_turn() {
        let path = onceward_core::gates::PathPattern::parse("/").unwrap();
        let then = RouteAtArrival { path, secrets: vec![10, 20], verified_by: vec![20] };
        let with = |present: &[u32]| SecretFingerprints {
            present: present.to_vec(),
            successors: Vec::new(),
            implied: Vec::new(),
            candidates: vec![(20, SuccessorCandidates::Open(present.iter().copied().collect()))].into(),
        };
        for (present, expected) in [(&[10, 30][..], 1), (&[10], 0)] {
            assert_eq!(
                [0, 1].map(|tries| rotate_by_attempt(with(present).substitute_indexes(&then).unwrap(), tries)),
                [[expected]; 2]
            );
        }
        assert_eq!(
            [0, 1].map(|tries| rotate_by_attempt(with(&[40, 30]).substitute_indexes(&then).unwrap(), tries)),
            [[0, 1], [1, 0]]
        );
    }
}
