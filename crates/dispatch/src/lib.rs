//! Webhook delivery. The leader of each shard sends signed POST requests to receivers, at least once.
//!
//! The crate reaches a shard only through [`LocalShardFeed`], which provides the applied rows and the endpoints with due
//! deliveries, and writes outcomes as commands. Nothing here depends on Raft, RocksDB or Onceward's own HTTP API.
//!
//! - [`dispatch`]: starts a node's dispatchers, and restarts them if they crash
//! - [`dispatcher`]: one actor per shard. Its [`scheduler`] has an [`endpoint_queue`] for each endpoint with work
//! - [`attempt`]: one delivery attempt, from reading rows to its outcome; [`verdict`]: whether to retry
//! - [`failing_endpoints`]: the endpoints whose last attempt failed
//! - [`pending_outcomes`], [`report_writer`]: batching outcomes and writing them to the log
//! - [`permits`], [`fair_share`], [`adaptive_concurrency`]: concurrency limits
//! - [`throttle`]: configured rate limits; [`early_retries`] and their [`pace`]: extra attempts after a 429
//! - [`sender`]: the POST, over pooled [`connection`]s, to addresses that the SSRF [`guard`] allows
//! - [`transport`]: TLS and proxy settings; [`header_case`]: preserving the case of header names
//! - [`signature`]: Standard Webhooks signatures, with keys from the [`vault`]; [`second_signature`]: an additional one
//!   in a previous sender's scheme; [`oauth_tokens`]: access tokens for receivers that require OAuth 2
//! - [`upstreams`]: forwarding inbox events, which gates sign and send; [`probes`] and [`backlogs`]: retrying and
//!   counting the events that wait

mod adaptive_concurrency;
mod attempt;
mod backlogs;
pub mod bounds;
mod config;
mod connection;
mod dispatch;
mod dispatcher;
mod early_retries;
mod endpoint_queue;
mod failing_endpoints;
mod failure;
mod fair_share;
mod feed;
mod guard;
mod header_case;
mod oauth_tokens;
mod pace;
mod pending_outcomes;
mod permits;
mod probes;
mod reach;
mod read_ahead;
mod recall;
mod report_writer;
mod resolve;
mod scheduler;
mod second_signature;
mod sender;
mod signature;
mod stats;
mod throttle;
mod transport;
mod upstreams;
mod vault;
mod verdict;

pub use backlogs::InboxBacklog;
pub use config::DispatchConfig;
pub use dispatch::{DispatchService, StartError};
pub use failing_endpoints::{FailingEndpoint, recorded_url};
pub use failure::AttemptFailure;
pub use feed::{ChangedEndpoints, RecordResult, ShardFeed};
pub use guard::{BlockedAddress, Cidr, SsrfGuard, UrlError};
pub use pace::SlowedEndpoint;
pub use resolve::{Resolve, SystemResolver};
pub use sender::{AttemptResponse, HttpSender, ReceiverDirective, TokenRequest, WebhookClient, WebhookRequest};
pub use signature::{SigningKey, sign, to_ed25519_pair};
pub use stats::{DispatchStats, LAG_BOUNDS_MS};
pub use transport::{NoProxyRule, OutboundProxy, TransportConfig};
pub use upstreams::{ForwardError, InboxEvent, InboxForwarder, InboxLimits};
pub use vault::{SecretPurpose, Vault, VaultError};
