//! Compares the settings that must be the same on all nodes. Each node must be able to decrypt what the others encrypt,
//! so a new node without the encryption keys is rejected, and a member that starts without them exits. Other
//! differences are only reported, because they also occur during a rolling change of the settings.

use std::collections::BTreeMap;

use itertools::Itertools;
use onceward_core::cluster::NodeId;
use onceward_transport::NodeLinks;
use serde::{Deserialize, Serialize};

use crate::protocol::wire::{self, Method};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommonSettings {
    /// The id and a fingerprint of each key in `webhooks.keys`. The first key is the one used for encryption.
    pub keys: Vec<(u32, u64)>,
    /// The other settings that must match, by name, with their values as an operator would write them.
    pub values: BTreeMap<String, String>,
}

impl CommonSettings {
    /// Returns an error message if these settings, which belong to `node`, are missing one of the `wanted`
    /// encryption keys of the node `owner`.
    fn missing_key_error<'k>(
        &self,
        node: NodeId,
        owner: NodeId,
        wanted: impl IntoIterator<Item = &'k (u32, u64)>,
    ) -> Option<String> {
        let (id, _) = wanted.into_iter().find(|key| !self.keys.contains(key))?;
        let what = if self.keys.iter().any(|(own, _)| own == id) { "has another secret for" } else { "lacks" };
        Some(format!("webhooks.keys of node {node} {what} the key {id} of node {owner}"))
    }

    /// Returns an error message if `node` can't decrypt what the node `other` encrypts. That never happens
    /// during a key rotation that follows the manual.
    fn decryption_error(&self, node: NodeId, (other, theirs): (NodeId, &CommonSettings)) -> Option<String> {
        self.missing_key_error(node, other, theirs.keys.first())
    }

    /// Returns an error message if this node can't decrypt what a majority of the members encrypt. A minority doesn't
    /// count, because it may just be the first to have received a new key.
    pub(crate) fn missing_majority_key_error(
        &self,
        me: NodeId,
        all: &BTreeMap<NodeId, CommonSettings>,
        members: usize,
    ) -> Option<String> {
        all.iter().filter_map(|(other, theirs)| self.decryption_error(me, (*other, theirs))).nth(members / 2)
    }

    /// Fails unless the node `new` has all of this node's encryption keys, and encrypts with one of them.
    pub(crate) async fn check_peer_encryption_keys(
        &self,
        me: NodeId,
        links: &dyn NodeLinks,
        new: NodeId,
    ) -> Result<(), String> {
        let body = wire::call(links, new, Method::CommonSettings).await;
        let theirs: CommonSettings = wire::decode(&body.map_err(|_| format!("node {new} doesn't answer"))?)?;
        theirs
            .missing_key_error(new, me, &self.keys)
            .or_else(|| self.decryption_error(me, (new, &theirs)))
            .map_or(Ok(()), Err)
    }
}

/// Returns a warning for each node that can't decrypt what another node encrypts.
pub(crate) fn missing_key_warnings(all: &BTreeMap<NodeId, CommonSettings>) -> Vec<String> {
    let lacking = |(id, own): (&NodeId, &CommonSettings)| {
        all.iter().find_map(|(other, theirs)| own.decryption_error(*id, (*other, theirs)))
    };
    all.iter().filter_map(lacking).map(|why| format!("{why}, so it can't deliver to all endpoints")).collect()
}

/// Returns a notice for each setting that is not the same on all nodes.
pub(crate) fn mismatch_notices(all: &BTreeMap<NodeId, CommonSettings>) -> Vec<String> {
    let describe = |name: &String| {
        let values = || all.iter().filter_map(|(id, own)| Some((id, own.values.get(name)?)));
        let each = || values().map(|(id, value)| format!("node {id} has {value}")).join(", ");
        (!values().map(|(_, value)| value).all_equal())
            .then(|| format!("{name} must be the same on all nodes: {}.", each()))
    };
    all.values().flat_map(|own| own.values.keys()).unique().filter_map(describe).collect()
}
