//! A node of the cluster: it runs an actor for each of its shards, and routes commands to the leader of their shard.
//!
//! Commands and queries come in from the HTTP API with a deadline. Each ends in one of three outcomes: applied,
//! definitely not applied, or unknown. This crate knows nothing about HTTP, JSON, openraft or RocksDB. Clocks,
//! randomness, peer links and the store come in through traits.
//!
//! - [`node`]: what the server sees
//! - [`lifecycle`], [`serving`]: a node on its way into the cluster, and one that is in it; [`surroundings`]: what its
//!   parts share
//! - [`router`]: finds the leader, forwards in batches, retries what was definitely not applied
//! - [`shard_actor`], [`supervisor`]: one actor a shard; batches commands into log entries, keeps the expiry timer
//! - [`expiry`]: how many expired rows are removed at a time
//! - [`leaders`]: which node has answered a call through this one
//! - [`limits`]: rate-limit checks over several shards, and the fallback when a shard doesn't answer
//! - [`idempotency`]: idempotency keys, and when their commands may be sent again; [`waiting`]: waits for another
//!   attempt
//! - [`webhooks`]: routes calls and queries of webhooks, and lists the applications of all shards
//! - [`places`]: limits how many large answers are requested at once, fairly between accounts
//! - [`policies`], [`operational`]: what the system shard has and [`copies`] brings to every data shard, [`reconcile`]
//!   later if need be
//! - [`gates`]: writes the gates, and keeps them ready for requests on every node
//! - [`shard_port`]: a shard as the dispatcher of its deliveries sees it; [`touches`]: which endpoints it should look
//!   at
//! - [`peer_port`]: decides which nodes may connect, and handles their calls
//! - [`disk`], [`watermark`]: how much of the disk is free, and what a node does while that is little
//! - [`status`], [`hashing`]: status and readiness of the node, and hashes of its replicas
//! - [`founding`], [`replacing`], [`identity`]: how a node joins the cluster, and rejoins after it lost its disk

mod background;
mod clock;
mod config;
mod copies;
mod disk;
mod expiry;
mod fallback;
#[cfg(feature = "faults")]
mod faulty_clock;
mod forward;
mod founding;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod gates;
mod hashing;
mod idempotency;
mod identity;
mod leaders;
mod lifecycle;
mod limits;
mod node;
mod operational;
mod outcome;
mod peer_port;
mod pending;
mod pieces;
mod places;
mod policies;
mod reconcile;
mod replacing;
mod router;
mod serving;
mod shard_actor;
mod shard_port;
mod sources;
mod stats;
mod status;
mod supervisor;
mod surroundings;
mod touches;
#[cfg(feature = "faults")]
mod unapplied;
mod waiting;
mod watermark;
mod webhooks;
mod wire;

pub use config::{NodeConfig, PeerConfig, StartError, Tuning};
#[cfg(feature = "faults")]
pub use faulty_clock::{ClockFaults, FaultyClock};
pub use founding::{FoundError, found};
pub use gates::{DomainWrite, GateWrite, Gates};
pub use hashing::StateHashStatus;
pub use idempotency::{BeginAnswer, BeginRequest};
pub use leaders::noting_leader;
pub use limits::{CheckAnswer, CheckError, CheckRequest, Degraded};
pub use node::Node;
pub use outcome::ServiceError;
pub use policies::PolicyWrite;
pub use shard_port::{Recorded, ShardPort};
pub use sources::{OsEntropy, SystemClock};
pub use stats::NodeStats;
pub use status::{ClusterStatus, NodeStatus, Readiness, ShardStatus};
pub use touches::Touched;
#[cfg(feature = "faults")]
pub use unapplied::tell_unapplied;
pub use webhooks::WebhookCall;
