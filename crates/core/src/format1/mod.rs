//! Converts the rows and log entries of format 1 to those of format 2.
//!
//! Both formats write structs as MessagePack arrays, so the conversion inserts and removes elements. It checks the
//! length of every array that it changes, and so refuses data of any other format.
//!
//! A node that was killed has entries that it answered but whose rows are not on its disk. They are converted and
//! applied again, and must then make the same ids as before. The few rules that decide how many ids an entry makes
//! therefore ask [`is_replaying`].

mod entries;
mod rows;
mod values;

pub use entries::convert_entry;
pub use rows::{Piece, convert_piece, measure};

use crate::{
    format::Format,
    limits,
    rows::{Rows, RowsError},
    webhooks::Verdict,
};

/// Format 1 had only these operational events. It stored them if there was any operational endpoint.
pub(crate) const NOTICES: [&str; 2] = ["endpoint.disabled", "message.attempt.exhausted"];

/// Whether the entry that is being applied was converted. Every other entry names its leader's term.
pub(crate) fn is_replaying(rows: &dyn Rows) -> Result<bool, RowsError> {
    Ok(Format::of(rows)? == Format::ONE && limits::read_succession(rows)?.term == 0)
}

/// Returns what an attempt means for its endpoint. In format 1, every failed attempt counted towards disabling it.
pub(crate) fn verdict_on_endpoint(rows: &dyn Rows, verdict: Verdict) -> Result<Verdict, RowsError> {
    Ok(if matches!(verdict, Verdict::Retry { .. }) && is_replaying(rows)? { Verdict::Exhausted } else { verdict })
}
