//! Idempotency keys: a retry of a completed request gets the stored response, and its work doesn't run again.
//!
//! # Problem
//!
//! A client that gets no response can't know whether its payment was made, so it retries, perhaps through another node
//! and while the first attempt still runs.
//!
//! # Technique
//!
//! Each key of an account has one *record*, which works as a lock with a lease and a fencing token. A caller sends
//! `begin` before it does the work. If the key is free, the caller gets a lease and a new token, which is greater than
//! all earlier ones of the shard. Only then does it do the work, and send `complete` with that token and its response.
//! Any other `begin` is told that the key is in progress, or gets the stored response. One with a different request, as
//! its *fingerprint* shows, is refused.
//!
//! A slow attempt can `extend` its lease, and one whose work had no effect can `abandon` the key. Each attempt has a
//! unique id. If a reply is lost, it can repeat its `begin` while the lease lasts, and its `complete` with the same
//! content. A `begin` can also arrive after its caller has given up, and has freed the key. So `abandon` can *retire*
//! the attempt's id, and such a late copy then doesn't take the key again. A caller that never got its token abandons
//! the key by that id.
//!
//! Every change of a record is a command in the shard's Raft log, and is acknowledged only once a majority has stored
//! it. So concurrent `begin`s are decided one after the other, and a new leader knows all that were acknowledged. Each
//! command judges leases and expiry by its entry's timestamp, never by a node's clock, so all replicas agree on them.
//!
//! # Invariants
//!
//! - At most one attempt has the lease of a key. Only the newest token can complete, extend or abandon the record.
//! - A record is completed once. Until it expires, by default after a day, every retry gets that response, and none
//!   gets a lease. Only an operator can undo that, by deleting the record or by restoring an older backup.
//!
//! # When a lease ends
//!
//! If an attempt goes silent, nobody knows whether its work was done. The caller chooses in advance what happens then:
//!
//! - With `Hold`, the default, the record becomes *indeterminate*. No retry may start, so the work never runs twice.
//!   Such a record never expires. It waits until the late attempt completes, extends or abandons it, or a person
//!   settles or releases it.
//! - With `Takeover`, the next `begin` gets the key with a greater token, and the old attempt can no longer complete
//!   it. The work may then run again. To take effect once, it must record the key in the caller's own database, in the
//!   same transaction as its effects. A `begin` with `Hold` doesn't look there, so it makes the record indeterminate.
//!
//! # Example
//!
//! Attempt A begins at 0 s, and gets token 7 with a lease of 30 s. Retry B at 5 s is told that the key is in progress.
//! A completes at 8 s, and B's next `begin` gets A's response. Had A been silent until 31 s under `Takeover`, B's next
//! `begin` would have got token 8, and A's `complete` with token 7 would be refused.
//!
//! Each command has its own file.

mod abandon;
mod begin;
pub mod bounds;
mod complete;
mod delete;
mod due;
mod extend;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod list;
mod read;
mod record;
mod response;
mod settle;
mod stored;
mod transaction;

pub use abandon::{AbandonAttemptCommand, AbandonCommand, AbandonReply};
pub use begin::{BeginCommand, BeginReply};
pub use complete::{CompleteCommand, CompleteReply, Outbox};
pub use delete::{DeleteRecordCommand, DeleteRecordReply};
pub(crate) use due::DueRecords;
pub use extend::{ExtendCommand, ExtendReply};
pub(crate) use list::list;
pub use list::{RecordPage, RecordSummary, UnsettledRecord, list_unsettled};
pub use read::{completed_response_size, has_attempt_ended};
pub(crate) use read::{find_replay, read_record};
pub use record::{AttemptId, Lease, OnLeaseExpiry, PublishedMessage, RecordState, RecordView, Replay};
pub use response::{Body, HeaderValues, Response, ResponseError};
pub use settle::{SettleRecordCommand, SettleRecordReply};
pub use stored::{Compressed, StoredResponse};
pub(crate) use transaction::RecordTx;

pub use crate::account::{Account, Key, NameError};
