//! The prepaid units of a key.

use serde::{Deserialize, Serialize};

use crate::limits::bounds::{CREDIT_EXPIRIES_MAX, DATE_LEAP_MS_MAX};

/// The expiry date of credits that never expire.
pub(crate) const NEVER_MS: u64 = u64::MAX;

/// A key's credits, as pairs of an expiry date and a number of units. They are sorted by expiry, which is also the
/// order in which they are spent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Credits(Vec<(u64, u64)>);

impl Credits {
    /// Returns the entries that have not expired at this date.
    pub(super) fn unexpired(&self, date_ms: u64) -> &[(u64, u64)] {
        &self.0[self.expired_count(date_ms)..]
    }

    fn expired_count(&self, date_ms: u64) -> usize {
        self.0.partition_point(|&(expires_ms, _)| expires_ms <= date_ms)
    }

    pub(super) fn balance(&self, date_ms: u64) -> u64 {
        self.unexpired(date_ms).iter().fold(0, |sum, &(_, units)| sum.saturating_add(units))
    }

    /// Returns the units that expire at this date, even if it has passed.
    pub(super) fn units_expiring_at(&self, expires_ms: u64) -> u64 {
        self.0.iter().find(|(own, _)| *own == expires_ms).map_or(0, |(_, units)| *units)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn has_capacity_for(&self, expires_ms: u64, date_ms: u64) -> bool {
        let valid = self.unexpired(date_ms);
        valid.len() < CREDIT_EXPIRIES_MAX || valid.iter().any(|&(own, _)| own == expires_ms)
    }

    pub(crate) fn add(&mut self, expires_ms: u64, units: u64) {
        match self.0.binary_search_by_key(&expires_ms, |&(own, _)| own) {
            Ok(at) => self.0[at].1 = self.0[at].1.saturating_add(units),
            Err(at) => self.0.insert(at, (expires_ms, units)),
        }
    }

    /// Adds back credits that a refund or a settlement has freed.
    pub(crate) fn restore(&mut self, credits: impl Iterator<Item = (u64, u64)>) {
        credits.filter(|(_, units)| *units > 0).for_each(|(expires_ms, units)| self.add(expires_ms, units));
    }

    pub(crate) fn remove(&mut self, expires_ms: u64, units: u64) {
        self.0
            .iter_mut()
            .filter(|(own, _)| *own == expires_ms)
            .for_each(|(_, left)| *left = left.saturating_sub(units));
        self.0.retain(|(_, left)| *left > 0);
    }

    /// Spends at most `units` of the credits that expire first. Returns their expiry, and how many it has spent.
    pub(crate) fn spend(&mut self, units: u64, date_ms: u64) -> Option<(u64, u64)> {
        let at = self.expired_count(date_ms);
        let (expires_ms, left) = *self.0.get(at).filter(|_| units > 0)?;
        match units < left {
            true => self.0[at].1 -= units,
            false => _ = self.0.remove(at),
        }
        Some((expires_ms, units.min(left)))
    }

    /// Drops credits that expired long ago. Recently expired ones are kept, because the date may be wrong and be set
    /// back.
    pub(super) fn forget_expired(&mut self, date_ms: u64) {
        let beyond_capacity = self.expired_count(date_ms).saturating_sub(CREDIT_EXPIRIES_MAX);
        self.0.drain(..self.expired_count(date_ms.saturating_sub(DATE_LEAP_MS_MAX)).max(beyond_capacity));
    }
}
