//! The settings of a route that receives webhooks: whose signature it expects, and how its events are forwarded to the
//! upstream.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{GateSpec, KeyTemplate, RouteSpec};
use crate::{gates::InboxName, sealed::SealedSecret};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceiveSpec {
    pub inbox: InboxName,
    pub signed_by: SignedBy,
    pub secrets: Vec<SealedSecret>,
    /// The token that Meta sends in its subscription handshake.
    pub verify_token: Option<SealedSecret>,
    /// The part before the request's path in the URL that the provider signs.
    pub public_url: Option<String>,
    /// The upstream gets at most this many events a second.
    pub rate_limit: Option<u32>,
    /// The upstream gets at most this many events at once.
    pub concurrency: u32,
    /// The template of the ordering key. A subscriber's events with the same key are forwarded one at a time.
    pub ordering_key: Option<KeyTemplate>,
    /// The rotation history of the secrets.
    #[serde(default, skip_serializing_if = "SecretSuccession::is_empty")]
    pub succession: SecretSuccession,
}

/// The rotation history of a route's secrets: which secret replaces which. A secret and its successor belong to one
/// subscriber, and the successor signs the events of both. Current secrets are identified by their indexes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretSuccession {
    /// Pairs of a secret and its successor, as the owner has written them.
    pub named: Vec<(usize, usize)>,
    /// The fingerprints of removed secrets, each with the index of its successor, most recently removed first.
    pub retired: Vec<(u32, usize)>,
    /// Old rows have guesses here at what may sign for a secret without a successor. Nothing reads them.
    pub candidates: Vec<(u32, SuccessorCandidates)>,
    /// The retired secrets whose successor has only replaced them, without being named. It doesn't sign their events,
    /// because it may be a live secret in place of a test secret.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replaced: Vec<u32>,
}

/// An entry of [`SecretSuccession::candidates`], which stored gates may have.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SuccessorCandidates {
    Open(BTreeSet<u32>),
    Closed(BTreeSet<u32>),
    SplitOff,
    InDoubt(u64),
}

impl SecretSuccession {
    pub fn is_empty(&self) -> bool {
        *self == SecretSuccession::default()
    }

    /// Returns the successor of one of the route's secrets.
    pub(super) fn successor_of(&self, secret: usize) -> Option<usize> {
        self.named.iter().find(|(named, _)| *named == secret).map(|(_, successor)| *successor)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SignedBy {
    /// The name of a provider whose signature scheme is built in.
    Provider(String),
    /// A custom signature scheme, as JSON.
    Scheme(String),
}

impl SignedBy {
    /// Normalises a provider's name as people write it, like `Standard Webhooks`.
    pub fn provider(name: &str) -> SignedBy {
        SignedBy::Provider(name.trim().to_lowercase().replace([' ', '_'], "-"))
    }
}

impl ReceiveSpec {
    pub fn all_secrets(&self) -> impl Iterator<Item = &SealedSecret> {
        self.secrets.iter().chain(&self.verify_token)
    }
}

impl GateSpec {
    /// Returns the routes that receive webhooks.
    pub fn receiving_routes(&self) -> impl Iterator<Item = (&RouteSpec, &ReceiveSpec)> {
        self.routes.iter().filter_map(|route| Some((route, route.receive.as_deref()?)))
    }

    pub fn route_of_inbox(&self, name: &str) -> Option<(&RouteSpec, &ReceiveSpec)> {
        self.receiving_routes().find(|(_, receive)| receive.inbox.as_str() == name)
    }

    pub fn secrets(&self) -> impl Iterator<Item = &SealedSecret> {
        self.receiving_routes().flat_map(|(_, receive)| receive.all_secrets())
    }

    pub(crate) fn secrets_mut(&mut self) -> impl Iterator<Item = &mut SealedSecret> {
        let receiving = self.routes.iter_mut().filter_map(|route| route.receive.as_deref_mut());
        receiving.flat_map(|receive| receive.secrets.iter_mut().chain(&mut receive.verify_token))
    }
}
