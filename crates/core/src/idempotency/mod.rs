//! Idempotency keys: who may do the work of a key, and the stored response. One file per command.
//!
//! There is one record for each key of an account. Its newest token owns it: only the holder of that token may
//! complete, abandon or extend. Leases and expiry are decided by the entry's stamp, never by a node's clock.

mod abandon;
mod begin;
pub mod bounds;
mod complete;
mod delete;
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

pub use abandon::{AbandonCommand, AbandonReply};
pub use begin::{BeginCommand, BeginReply};
pub use complete::{CompleteCommand, CompleteReply, Publishing};
pub use delete::{DeleteRecordCommand, DeleteRecordReply};
pub use extend::{ExtendCommand, ExtendReply};
pub(crate) use list::list;
pub use list::{RecordPage, RecordSummary, Unsettled, unsettled};
pub use read::{completed_bytes, has_moved_on};
pub(crate) use read::{read_record, replay};
pub use record::{AttemptId, Lease, OnLeaseExpiry, PublishedMessage, RecordState, RecordView, Replay};
pub use response::{Body, HeaderValues, Response, ResponseError};
pub use settle::{SettleRecordCommand, SettleRecordReply};
pub use stored::{Compressed, StoredResponse};
pub(crate) use transaction::RecordTx;

pub use crate::account::{Account, Key, NameError};
