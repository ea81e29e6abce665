//! A node of the cluster: it runs an actor for each of its shards, and routes commands to the leader of their shard.
//!
//! Commands and queries come in from the HTTP API with a deadline. Each ends in one of three outcomes: applied,
//! definitely not applied, or unknown. This crate knows nothing about HTTP, JSON, openraft or RocksDB. Clocks,
//! randomness, peer links and the store come in through traits.
//!
//! - [`Service`]: the calls that the front doors make; [`Node`] implements them
//! - [`services`]: the calls that take more than one command or query
//! - [`routing`]: the way to the leader of a shard
//! - [`actor`]: the actor of each shard on this node
//! - [`membership`]: how a node joins its cluster; [`surroundings`]: what its parts share then
//! - [`layout`]: how nodes join and leave, and how replicas move
//! - [`disk`]: what a node does while its disk is nearly full
//! - [`status`], [`hashing`], [`stats`]: what a node tells about itself

mod actor;
mod background;
mod config;
mod disk;
#[cfg(feature = "faults")]
mod faulty_clock;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod hashing;
mod layout;
mod membership;
mod node;
mod routing;
mod service;
mod services;
mod sources;
mod stats;
mod status;
mod surroundings;
pub mod zones;

#[cfg(feature = "faults")]
pub use actor::unapplied::tell_unapplied;
pub use actor::{
    shard_port::{Recorded, ShardPort},
    touches::Touched,
};
pub use config::{NodeConfig, PeerConfig, StartError, Tuning};
#[cfg(feature = "faults")]
pub use faulty_clock::{ClockFaults, FaultyClock};
pub use hashing::StateHashStatus;
pub use membership::common_settings::CommonSettings;
pub use membership::founding::{FoundError, found};
pub use membership::{formats::Upgrade, founding::Founded};
pub use membership::{
    remains::{BestReplica, Remains, ShardRemains},
    restoring::{Loading, NewCluster, Restoration, RestoreError},
};
pub use node::Node;
pub use onceward_transport::Build;
pub use routing::{leaders::noting_leader, outcome::ServiceError};
pub use service::{Served, Service};
pub use services::reencrypt::{Cursor, Encrypt, Reencrypted};
pub use services::{
    export::{BackupStatus, Export},
    gates::{DomainWrite, GateWrite, Gates},
    idempotency::{BeginAnswer, BeginRequest},
    limits::{CheckAnswer, CheckError, CheckRequest, Checked, Degraded, OnChecked},
    policies::PolicyWrite,
    webhooks::WebhookCall,
};
pub use sources::{OsEntropy, SystemClock};
pub use stats::NodeStats;
pub use status::{ClusterStatus, NodeStatus, Readiness, ShardStatus};
