//! Webhook delivery. The leader of each shard sends signed POST requests to receivers, at least once.
//!
//! The crate reaches a shard only through [`ShardFeed`], which provides the applied rows and the endpoints with due
//! deliveries, and writes outcomes as commands. Nothing here depends on Raft, RocksDB or Onceward's own HTTP API.
//!
//! - [`dispatch`]: starts a node's dispatchers, and restarts them if they crash
//! - [`dispatcher`]: one actor per shard. Its [`scheduler`] has an [`endpoint_queue`] for each endpoint with work
//! - [`attempt`]: one delivery attempt, from reading rows to its outcome; [`verdict`]: whether to retry
//! - [`failing_endpoints`]: the endpoints whose last attempt failed
//! - [`pending_outcomes`], [`report_writer`]: batching outcomes and writing them to the log
//! - [`permits`], [`fair_share`], [`adaptive_concurrency`]: concurrency limits
//! - [`throttle`]: configured rate limits; [`backoff`]: slowing down after a receiver's 429
//! - [`sender`]: the POST, over pooled [`connection`]s, to addresses that the SSRF [`guard`] allows
//! - [`transport`]: TLS and proxy settings; [`header_case`]: preserving the case of header names
//! - [`signature`]: Standard Webhooks signatures, with keys from the [`vault`]; [`second_signature`]: an additional one
//!   in a previous sender's scheme; [`oauth_tokens`]: access tokens for receivers that require OAuth 2
//! - [`upstreams`]: forwarding inbox events, which gates sign and send; [`probes`] and [`backlogs`]: retrying and
//!   counting the events that wait

mod adaptive_concurrency;
mod ahead;
mod attempt;
mod backlogs;
mod backoff;
pub mod bounds;
mod config;
mod connection;
mod dispatch;
mod dispatcher;
mod endpoint_queue;
mod failing;
mod failure;
mod feed;
mod guard;
mod permits;
mod probes;
mod recording;
mod resolve;
mod scheduler;
mod second_signature;
mod sender;
mod shares;
mod signature;
mod spelling;
mod stats;
mod throttle;
mod tokens;
mod transport;
mod unrecorded;
mod upstreams;
mod vault;
mod verdict;

pub use backlogs::Backlog;
pub use backoff::SlowedEndpoint;
pub use config::DispatchConfig;
pub use dispatch::{Dispatch, StartError};
pub use failing::FailingEndpoint;
pub use failure::Failure;
pub use feed::{Feed, Recorded, Touched};
pub use guard::{Cidr, Guard, Refused, UrlError};
pub use resolve::{Resolve, SystemResolver};
pub use sender::{AttemptResponse, Directive, Exchange, Post, Sender, TokenRequest};
pub use signature::{SigningKey, is_ed25519_pair, sign};
pub use stats::{DispatchStats, LAG_BOUNDS_MS};
pub use transport::{DirectHosts, Proxy, Transport};
pub use upstreams::{InboxEvent, InboxLimits, Unanswered, Upstreams};
pub use vault::{SecretPurpose, Vault, VaultError};
