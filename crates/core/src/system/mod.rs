//! The system shard, which holds the policies, gates, Envoy rate-limit domains, node registry and layout. Every node
//! has a replica of it.

mod deleted_policies;
mod domains;
mod gate_set;
mod gates;
mod healing;
mod layout;
mod nodes;
mod owners;
mod policies;

pub use crate::limits::bounds::POLICIES_MAX;
pub(crate) use deleted_policies::last_deleted_policy;
pub use deleted_policies::{DeletedPolicy, PolicyDeletionCommand, deleted_policies};
pub(crate) use deleted_policies::{all_restorable_revisions, expire_deleted_policy};
pub use domains::EnvoyDomain;
pub use gate_set::{GateSet, gate_set_if_newer};
pub(crate) use gates::replace_secrets as replace_gate_secrets;
pub use gates::{Gate, GateConfigHeader, GatePage, GateReply};
pub(crate) use gates::{gates, read_header as gate_config_header};
pub use healing::{GrantPermit, HealingPermit, HealingState, PERMIT_US, PermitRefusal};
pub(crate) use layout::read_layout;
pub(crate) use nodes::nodes;
pub use nodes::{NodeRecord, NodeReply, ReplaceState};
pub(crate) use owners::read_owners;
pub use owners::{OWNED_MAX, SetOwner};
pub use policies::{POLICIES_BYTES_MAX, PolicyReply, WriteCondition};
pub(crate) use policies::{list_policies, policies_for_restore, policy, policy_changes};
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

/// A command that changes the system shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SystemCommand {
    PutPolicy {
        name: PolicyName,
        spec: PolicySpec,
    },
    DeletePolicy {
        name: PolicyName,
    },
    /// Drops the tombstones of policies that were deleted at or before revision `through`, once every data shard has
    /// seen those deletions.
    ForgetDeletedPolicies {
        through: u64,
    },
    /// Adds the manifest's nodes to the node registry. Repeating it changes nothing.
    RecordManifest {
        manifest: Manifest,
    },
    /// Records an operator's report that this node lost its disk, which allows an empty data directory to replace it.
    BeginReplace {
        node: NodeId,
    },
    /// Admits the empty data directory with this incarnation as the node's next generation.
    AdmitReplacement {
        entry: NodeEntry,
    },
    /// Records that the replacement node votes in every shard that its predecessor voted in.
    FinishReplace {
        node: NodeId,
        generation: Generation,
    },
    /// Creates or replaces a gate. The sender has already validated the specification.
    PutGate {
        name: GateName,
        spec: Box<GateSpec>,
        /// A random hashing secret, which is only stored if the cluster has none yet.
        secret: HashSecret,
    },
    DeleteGate {
        name: GateName,
    },
    /// Creates or replaces an Envoy rate-limit domain. The sender has already validated the text.
    PutDomain {
        name: String,
        text: String,
        /// A random hashing secret, which is only stored if the cluster has none yet.
        secret: HashSecret,
    },
    DeleteDomain {
        name: String,
    },
    /// Replaces the layout, if the stored revision is one less than the new one.
    PutLayout(Box<Layout>),
    /// Appends an event to the audit log.
    Audit(AuditCommand),
    /// Schedules or records a backup.
    Backup(BackupCommand),
    /// Deletes, restores or purges a policy.
    #[serde(rename = "Deletion")]
    PolicyDeletion(PolicyDeletionCommand),
    /// Records who owns an item of the configuration.
    SetOwner(SetOwner),
    /// Writes a policy only if `condition` holds.
    PutPolicyIf {
        name: PolicyName,
        spec: PolicySpec,
        condition: WriteCondition,
    },
    /// Permits a node to replace its own data directory.
    GrantPermit(GrantPermit),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SystemReply {
    Policy(PolicyReply),
    Node(NodeReply),
    Done,
    Gate(GateReply),
    /// Whether the layout was stored. It is false if another change was applied first.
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
            SystemCommand::DeletePolicy { name } => {
                SystemReply::Policy(deleted_policies::purge_live_policy(rows, name)?)
            }
            SystemCommand::ForgetDeletedPolicies { through } => {
                policies::drop_tombstones(rows, *through)?;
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
            SystemCommand::PutLayout(next) => SystemReply::LayoutPut(layout::put_if_next_revision(rows, next)?),
            SystemCommand::PolicyDeletion(command) => SystemReply::Policy(command.apply(rows, now)?),
            SystemCommand::SetOwner(command) => command.apply(rows)?,
            SystemCommand::Audit(command) => SystemReply::Audit(command.apply(rows)?),
            SystemCommand::Backup(command) => SystemReply::Backup(command.apply(rows, now)?),
        })
    }
}
