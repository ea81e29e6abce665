//! The system shard: the policies, the gates, the limits for Envoys, the node registry and the layout. Every node has a
//! replica of it.

mod deleted_policies;
mod domains;
mod format5;
mod gate_set;
mod gates;
mod healing;
mod layout;
mod nodes;
mod owners;
mod policies;

pub use crate::limits::bounds::POLICIES_MAX;
pub use deleted_policies::{DeletedPolicy, Deletion, deleted_policies};
pub(crate) use deleted_policies::{all_restorable, look_at_deleted};
pub use domains::Domain;
pub use gate_set::{GateSet, gates_newer};
pub(crate) use gates::replace_secrets as replace_gate_secrets;
pub use gates::{Gate, GatePage, GateReply, GatesHead};
pub(crate) use gates::{gates, head as gates_head};
pub use healing::{GrantPermit, Healing, NoPermit, PERMIT_US, Permit};
pub(crate) use layout::layout;
pub(crate) use nodes::nodes;
pub use nodes::{NodeRecord, NodeReply, ReplaceState};
pub(crate) use owners::owners;
pub use owners::{OWNED_MAX, SetOwner};
pub use policies::{Condition, POLICIES_BYTES_MAX, PolicyReply};
pub(crate) use policies::{policies, policies_beyond, policy, policy_changes};
use serde::{Deserialize, Serialize};

use crate::{
    audit::{AuditCommand, AuditReply},
    backup::{BackupCommand, BackupReply},
    cluster::{Generation, Manifest, NodeEntry, NodeId},
    gates::{GateName, GateSpec, HashSecret},
    layout::Layout,
    limits::{PolicyName, PolicySpec},
    operation::answers,
    rows::{Rows, RowsError},
    time::ShardTime,
};

/// A change of the system shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SystemCommand {
    PutPolicy {
        name: PolicyName,
        spec: PolicySpec,
    },
    DeletePolicy {
        name: PolicyName,
    },
    /// Drops the tombstones of policies deleted at or before `through`: every data shard has seen them.
    ForgetDeletedPolicies {
        through: u64,
    },
    /// Writes the manifest into the registry. Repeating it changes nothing.
    RecordManifest {
        manifest: Manifest,
    },
    /// An operator reports that this node lost its disk. An empty data directory may take its place.
    BeginReplace {
        node: NodeId,
    },
    /// Makes the empty directory with this incarnation the node's next generation.
    AdmitReplacement {
        entry: NodeEntry,
    },
    /// The replacement votes in every shard that its predecessor voted in.
    FinishReplace {
        node: NodeId,
        generation: Generation,
    },
    /// The sender has checked the specification.
    PutGate {
        name: GateName,
        spec: Box<GateSpec>,
        /// Random, for the first gate of a cluster.
        secret: HashSecret,
    },
    DeleteGate {
        name: GateName,
    },
    /// The sender has checked the text.
    PutDomain {
        name: String,
        text: String,
        /// As for a gate.
        secret: HashSecret,
    },
    DeleteDomain {
        name: String,
    },
    /// From format 3 on: replaces the layout whose revision is one less.
    PutLayout(Box<Layout>),
    /// From format 3 on.
    Audit(AuditCommand),
    /// From format 3 on.
    Backup(BackupCommand),
    /// From format 5 on.
    Deletion(Deletion),
    /// From format 5 on.
    SetOwner(SetOwner),
    /// From format 7 on.
    PutPolicyIf {
        name: PolicyName,
        spec: PolicySpec,
        condition: Condition,
    },
    /// From format 7 on.
    GrantPermit(GrantPermit),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SystemReply {
    Policy(PolicyReply),
    Node(NodeReply),
    Done,
    Gate(GateReply),
    /// False: another change came first.
    LayoutPut(bool),
    Audit(AuditReply),
    Backup(BackupReply),
    TooManyOwned,
}

answers! {
    SystemReply:
    PolicyReply { SystemReply::Policy(reply) => reply }
    NodeReply { SystemReply::Node(reply) => reply }
    GateReply { SystemReply::Gate(reply) => reply }
    bool { SystemReply::LayoutPut(is_put) => is_put }
    AuditReply { SystemReply::Audit(reply) => reply }
    BackupReply { SystemReply::Backup(reply) => reply }
}

impl SystemCommand {
    pub(crate) fn apply(&self, rows: &mut dyn Rows, now: ShardTime) -> Result<SystemReply, RowsError> {
        Ok(match self {
            SystemCommand::PutPolicy { name, spec } => SystemReply::Policy(policies::put(rows, name, spec)?),
            SystemCommand::PutPolicyIf { name, spec, condition } => {
                SystemReply::Policy(policies::put_if(rows, name, spec, condition)?)
            }
            SystemCommand::DeletePolicy { name } => SystemReply::Policy(deleted_policies::purge_live(rows, name)?),
            SystemCommand::ForgetDeletedPolicies { through } => {
                policies::forget_deleted(rows, *through)?;
                SystemReply::Done
            }
            SystemCommand::RecordManifest { manifest } => {
                nodes::record_manifest(rows, manifest)?;
                SystemReply::Done
            }
            SystemCommand::BeginReplace { node } => SystemReply::Node(nodes::begin_replace(rows, *node)?),
            SystemCommand::AdmitReplacement { entry } => SystemReply::Node(nodes::admit_replacement(rows, entry, now)?),
            SystemCommand::GrantPermit(command) => SystemReply::Node(command.apply(rows, now)?),
            SystemCommand::FinishReplace { node, generation } => {
                SystemReply::Node(nodes::finish_replace(rows, *node, *generation)?)
            }
            SystemCommand::PutGate { name, spec, secret } => SystemReply::Gate(gates::put(rows, name, spec, secret)?),
            SystemCommand::DeleteGate { name } => SystemReply::Gate(gates::delete(rows, name)?),
            SystemCommand::PutDomain { name, text, secret } => {
                SystemReply::Gate(domains::put(rows, name, text, secret)?)
            }
            SystemCommand::DeleteDomain { name } => SystemReply::Gate(domains::delete(rows, name)?),
            SystemCommand::PutLayout(next) => SystemReply::LayoutPut(layout::put(rows, next)?),
            SystemCommand::Deletion(command) => SystemReply::Policy(command.apply(rows, now)?),
            SystemCommand::SetOwner(command) => command.apply(rows)?,
            SystemCommand::Audit(command) => SystemReply::Audit(command.apply(rows)?),
            SystemCommand::Backup(command) => SystemReply::Backup(command.apply(rows, now)?),
        })
    }
}
