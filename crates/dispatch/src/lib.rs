//! Webhook delivery: signed POSTs to receivers, by the leader of each shard, at least once.
//!
//! A [`Feed`] shows a shard: it gives the applied rows and the endpoints with due deliveries, and takes the outcomes as
//! commands. Nothing here knows of Raft, RocksDB or Onceward's own HTTP API.
//!
//! - [`dispatch`]: a node's dispatchers, which are restarted if they die
//! - [`dispatcher`]: one actor a shard, with its [`lanes`]: one [`lane`] for each endpoint with something to do
//! - [`attempt`]: one attempt, from rows to outcome; [`verdict`], what happens to the delivery next
//! - [`failing`]: the endpoints whose last attempt failed
//! - [`unrecorded`], [`recording`]: reports with the outcomes of attempts
//! - [`permits`], [`shares`], [`throttle`], [`pacing`]: how many attempts at once, how they are shared, and how fast;
//!   [`backoff`], how fast after a receiver's 429
//! - [`sender`]: the POST, over [`connection`]s that are kept in a pool, to addresses that the [`guard`] allows;
//!   [`transport`], how these are reached; [`spelling`], headers with capitals
//! - [`signature`]: Standard Webhooks, with keys from the [`vault`]; [`second_signature`], as a former sender's;
//!   [`tokens`], for receivers behind OAuth 2
//! - [`upstreams`]: the events of inboxes, which gates sign and send; [`probes`] and [`backlogs`], those that wait

mod ahead;
mod attempt;
mod backlogs;
mod backoff;
pub mod bounds;
mod config;
mod connection;
mod dispatch;
mod dispatcher;
mod failing;
mod failure;
mod feed;
mod guard;
mod lane;
mod lanes;
mod pacing;
mod permits;
mod probes;
mod recording;
mod resolve;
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
pub use sender::{Answered, Directive, Exchange, Post, Sender, TokenRequest};
pub use signature::{SigningKey, is_ed25519_pair, sign};
pub use stats::{DispatchStats, LAG_BOUNDS_MS};
pub use transport::{DirectHosts, Proxy, Transport};
pub use upstreams::{InboxEvent, InboxLimits, Unanswered, Upstreams};
pub use vault::{Use, Vault, VaultError};
