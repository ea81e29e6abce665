//! Nodes compare their `webhooks.keys`, because each must be able to decrypt what the others encrypt.

use onceward_core::{cluster::NodeId, format::Capability};
use onceward_transport::NodeLinks;
use serde::{Deserialize, Serialize};

use crate::routing::wire::{self, Method};

/// The id and a fingerprint of each key. The first one encrypts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keyring(pub Vec<(u32, u64)>);

impl Keyring {
    /// Says so if the node `of` lacks one of the keys that the node `owner` has.
    fn lack<'k>(&self, of: NodeId, owner: NodeId, wanted: impl IntoIterator<Item = &'k (u32, u64)>) -> Option<String> {
        let (id, _) = wanted.into_iter().find(|key| !self.0.contains(key))?;
        let what = if self.0.iter().any(|(own, _)| own == id) { "has another secret for" } else { "lacks" };
        Some(format!("webhooks.keys of node {of} {what} the key {id} of node {owner}"))
    }

    /// Says so if the node `of` can't decrypt what the other one encrypts. A change of keys by the manual never leads to that.
    pub(crate) fn cannot_read(&self, of: NodeId, (other, theirs): (NodeId, &Keyring)) -> Option<String> {
        self.lack(of, other, theirs.0.first())
    }

    /// Fails unless a new node has all keys of this one, and encrypts with one of them. A node of an older release can't be asked.
    pub(crate) async fn expect_of(&self, me: NodeId, links: &dyn NodeLinks, new: NodeId) -> Result<(), String> {
        if links.peer_hello(new).is_some_and(|hello| !hello.build().max_format.has(Capability::ComparedKeys)) {
            return Ok(());
        }
        let theirs: Keyring =
            wire::ask(links, new, Method::Keyring).await.ok_or(format!("node {new} doesn't answer"))?;
        theirs.lack(new, me, &self.0).or_else(|| self.cannot_read(me, (new, &theirs))).map_or(Ok(()), Err)
    }
}
