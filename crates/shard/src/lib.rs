//! A node of the cluster: it runs an actor for each of its shards, and routes commands to the leader of their shard.
//!
//! Commands and queries come in from the HTTP API with a deadline. Each ends in one of three outcomes: applied,
//! definitely not applied, or unknown. This crate knows nothing about HTTP, JSON, openraft or RocksDB. Clocks,
//! randomness, peer links and the store come in through traits.
//!
//! Each part uses only those below it in this list, except that [`context`] holds the link map and the speeds that
//! [`cluster`] measures:
//!
//! - [`Node`] implements [`NodeService`], the interface that the front ends call
//! - [`peer_port`] serves the calls of other nodes
//! - [`status`] reports on the node and its cluster
//! - [`cluster`] admits, replaces and drains nodes, and moves replicas
//! - [`services`] has the calls that take more than one command or query; [`watermark`] acts on a disk that is nearly
//!   full
//! - [`routing`] sends commands and queries to the leader of a shard
//! - [`actor`] runs the replicas on this node
//! - [`context`] has the state that these parts share, such as the [`config`], the [`disk`] and the [`stats`]
//! - [`protocol`] has the messages between nodes

mod actor;
mod background;
mod calls;
mod cluster;
mod config;
mod context;
mod disk;
#[cfg(feature = "faults")]
mod faulty_clock;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod node;
mod os_sources;
mod peer_port;
mod problems;
mod protocol;
mod routing;
mod services;
mod state_hash;
mod stats;
mod status;
pub mod time_zones;
mod watermark;

#[cfg(feature = "faults")]
pub use actor::unapplied::create_unapplied_file;
pub use actor::{
    dispatch_handle::{DispatchHandle, RecordOutcomesResult},
    endpoint_changes::ChangedEndpoints,
};
pub use calls::{ClusterCalls, GateCalls, IdempotencyCalls, LimitCalls, NodeService, ResponseFuture, WebhookCalls};
pub use cluster::common_settings::CommonSettings;
pub use cluster::healing::quarantine::await_quarantine_order;
pub use cluster::membership::bootstrap::{BootstrapError, init_cluster};
pub use cluster::membership::{bootstrap::InitializedCluster, format_upgrade::UpgradeOutcome};
pub use cluster::membership::{
    restoration::{Restoration, RestoreError, RestoreTarget, ShardLoader},
    salvage::RowLossSeverity,
    survivors::{BestReplica, OldDirectory, ShardSurvivors, Survivors},
};
pub use config::{NodeConfig, PeerConfig, StartError, Tuning};
#[cfg(feature = "faults")]
pub use faulty_clock::{ClockFaults, FaultyClock};
pub use node::Node;
pub use onceward_transport::BuildInfo;
pub use os_sources::{OsEntropy, SystemClock};
pub use protocol::outcome::ServiceError;
pub use routing::leader_hint::track_serving_leader;
pub use services::reencrypt::{ReencryptCursor, ReencryptFn, ReencryptProgress};
pub use services::{
    export::{BackupStatus, ShardExport},
    gates::{GateTable, PutDomainOutcome, PutGateOutcome},
    idempotency::{
        BeginOutcome, BeginRequest,
        batch::{KeyRequest, KeyResult, OnKeyResult},
    },
    limits::{CheckDecision, CheckError, CheckRequest, CheckResult, Degraded, OnCheckResult},
    policies::{PolicyRemoval, PutPolicyOutcome},
    webhooks::WebhookWrite,
};
pub use state_hash::StateHashStatus;
pub use stats::NodeStats;
pub use status::{ClusterStatus, NodeStatus, Readiness, ShardStatus};
