//! A restore makes a new cluster from old rows. What the old cluster did after them is unknown.
//!
//! [`rewrite`] changes the rows once, before any node runs on them. Afterwards each shard has a [`Restored`] row, which
//! says what it holds back until a person sends [`Resume`].

pub mod holes;
mod rewrite;

pub use rewrite::{Copies, DataRewrite, Revisions, rewrite_system};
use serde::{Deserialize, Serialize};

pub use crate::restored::Restored;
use crate::{
    codec::keys,
    idempotency::bounds::TOKEN_MAX,
    rows::{Rows, RowsError},
};

const _: () = assert!(Restored::WALL_MS_MAX == TOKEN_MAX / 2 / 1_000);

/// Ends something that a restored shard holds back. It takes effect once, however often it is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Resume {
    Deliveries,
    UnknownKeys,
}

impl Resume {
    /// Returns the shard's row afterwards. A release of deliveries puts that row into `moved`, which wakes the
    /// dispatcher.
    pub(crate) fn apply(
        self,
        rows: &mut dyn Rows,
        moved: &mut Vec<bytes::Bytes>,
    ) -> Result<Option<Restored>, RowsError> {
        let Some(mut restored) = Restored::of(rows)? else { return Ok(None) };
        match self {
            Resume::Deliveries if std::mem::take(&mut restored.holds_deliveries) => moved.push(keys::RESTORED.clone()),
            Resume::Deliveries => {}
            Resume::UnknownKeys => restored.doubts_keys = false,
        }
        restored.store(rows);
        Ok(Some(restored))
    }
}
