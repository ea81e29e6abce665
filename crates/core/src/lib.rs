//! Onceward's domain logic as pure code: how each command changes a shard's rows, and which reply it returns.
//!
//! The input is a command, the timestamp of its log entry and the shard's rows. The output is changed rows and a reply.
//! Nothing here knows about HTTP, Raft, RocksDB, tokio, clocks or randomness: everything that varies is an argument.

mod account;
pub mod audit;
pub mod backup;
pub mod cluster;
pub mod codec;
pub mod command;
mod early_exit;
mod expire;
pub mod fair;
pub mod faults;
pub mod format;
pub mod gates;
mod id;
pub mod idempotency;
mod json_template;
pub mod layout;
pub mod limits;
pub mod machine;
mod names;
pub mod operation;
pub mod paging;
pub mod placement;
pub mod query;
pub mod replay;
mod required_format;
pub mod restore;
mod restore_record;
pub mod rows;
mod sealed;
pub mod seams;
pub mod sha256;
mod shard_id;
pub mod system;
pub mod time;
pub mod trace;
pub mod webhooks;
