//! Converts the rows and log entries of format 1 to those of format 2.
//!
//! Both formats write structs as MessagePack arrays, so the conversion inserts and removes elements. It checks the
//! length of every array that it changes, and so refuses data of any other format.
//!
//! A node that was killed has entries that it acknowledged, but whose rows are not on its disk. They are converted and
//! applied again, and must then generate the same ids as before. So the few rules that affect how many ids an entry
//! generates check [`is_applying_converted_entry`].

mod entries;
mod rows;
mod values;

pub use entries::convert_entry;
pub use rows::{ConversionStats, convert_batch, dry_run_conversion};

use crate::{
    codec::{self, keys},
    format::{Format, RaiseFormat},
    limits,
    rows::{ReadRows, Rows, RowsError, Table},
    webhooks::DeliveryVerdict,
};

/// The only operational event types of format 1. That format stored them whenever any operational endpoint existed.
pub(crate) const OPERATIONAL_EVENT_TYPES: [&str; 2] = ["endpoint.disabled", "message.attempt.exhausted"];

/// The command with which a leader records that all replicas of a converted shard have its rows.
pub const REPLICAS_SYNCED: RaiseFormat = RaiseFormat { to: Format::ONE };

/// Returns whether the shard was converted, and some replica may still have the bytes of its own conversion.
pub fn has_unsynced_replicas(rows: &(impl ReadRows + ?Sized)) -> Result<bool, RowsError> {
    Ok(Format::load(rows)? == Format::ONE || rows.get(Table::State, &keys::CONVERSION)?.is_some())
}

/// Keeps a row from a converted shard's upgrade until [`REPLICAS_SYNCED`], so that the shard can serve while a replica
/// is down. Logs that upgrade it to a format below the floor need no row, because their leaders synced all replicas
/// first.
pub(crate) fn track_unsynced_replicas(rows: &mut dyn Rows, before: Format, command: &RaiseFormat) {
    if before == Format::ONE && command.to >= Format::FLOOR {
        rows.put(Table::State, keys::CONVERSION.clone(), codec::encode(&()));
    } else if *command == REPLICAS_SYNCED {
        rows.delete(Table::State, keys::CONVERSION.clone());
    }
}

/// Returns whether the entry being applied was converted from format 1. Converted entries have term 0, while all others
/// carry their leader's term.
pub(crate) fn is_applying_converted_entry(rows: &dyn Rows) -> Result<bool, RowsError> {
    Ok(Format::load(rows)? == Format::ONE && limits::read_leader_history(rows)?.term == 0)
}

/// Returns how an attempt's result counts for the health of its endpoint. In format 1, every failed attempt counted
/// towards disabling the endpoint.
pub(crate) fn endpoint_health_verdict(rows: &dyn Rows, verdict: DeliveryVerdict) -> Result<DeliveryVerdict, RowsError> {
    Ok(if matches!(verdict, DeliveryVerdict::Retry { .. }) && is_applying_converted_entry(rows)? {
        DeliveryVerdict::Exhausted
    } else {
        verdict
    })
}
