//! The storage format: one version number for everything that two builds must agree on. It covers rows, log entries,
//! snapshots, messages between nodes, and the behaviour of `apply`.
//!
//! Each shard stores its format in a row. `apply` goes by that row and never by the build, so replicas that run
//! different builds stay identical. [`crate::replay`] has the rules of the formats below the floor.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{
    codec::{self, keys},
    rows::{ReadRows, Rows, RowsError, Table, read},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Format(pub u16);

/// A feature that a cluster at [`Format::FLOOR`] lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Capability {
    /// One command publishes several messages.
    MessageBatches,
    /// A period in which nothing was charged isn't kept, and neither is that of an address that is no customer.
    OnlyBilledPeriods,
    /// A quota's rows are still kept or closed while its policy is deleted, and was no quota at the time.
    CreditsOfDeletedRates,
    /// A cost that can never fit is denied like any other, and is no error.
    DenialsOfLargeCosts,
    /// The report of a gate's refused event has its key and its payload.
    PayloadsOfRefusedEvents,
    /// A key that is freed while a restored cluster doubts unknown keys is remembered as free.
    ReleasedKeys,
    /// The path and query of every endpoint's URL are sealed.
    AllPathsSealed,
    /// The settings of a deleted policy can be read.
    SettingsOfDeletedPolicies,
    /// The view of a received event names its signature's header.
    NamesOfSignatures,
    /// A quota can be refunded for longer than its id is admitted.
    LateRefunds,
    /// A quota's rows are reviewed when the offsets of its new time zone arrive.
    ReviewsOfNewZones,
    /// Policies take turns to close their periods, as fast as expiry may go, and a lower `keep_periods` removes periods.
    PacedClosing,
    /// An attempt that got a 429 has its `Retry-After`.
    WaitsOfRefusals,
    /// A test message is redelivered only to the endpoint that it was sent to.
    TestsOfOneEndpoint,
    /// An ordering queue names the exhausted message that blocks it.
    BlockingMessages,
    /// Routes receive from Adyen, Mailgun, SendGrid and Zoom.
    MoreProviders,
}

impl Capability {
    /// Returns the first format that supports this capability.
    pub const fn format(self) -> Format {
        Format::TEN
    }
}

impl From<Capability> for Format {
    fn from(capability: Capability) -> Format {
        capability.format()
    }
}

impl Format {
    /// The format of a shard from its [conversion](crate::replay::conversion) until its first upgrade.
    pub const ONE: Format = Format(1);
    /// Data in this format carries no format number, so this is the default wherever the number is missing.
    pub const TWO: Format = Format(2);
    pub const THREE: Format = Format(3);
    pub const FOUR: Format = Format(4);
    pub const FIVE: Format = Format(5);
    pub const SIX: Format = Format(6);
    pub const SEVEN: Format = Format(7);
    pub const EIGHT: Format = Format(8);
    pub const NINE: Format = Format(9);
    pub const TEN: Format = Format(10);
    /// The oldest format in which a shard serves. A shard with an older one only replays its log, and is then upgraded.
    pub const FLOOR: Format = Format::NINE;
    /// This build supports all formats up to this one.
    pub const NEWEST: Format = Format::TEN;

    /// Returns the format of a shard.
    pub fn load(rows: &(impl ReadRows + ?Sized)) -> Result<Format, RowsError> {
        Ok(read(rows, &keys::FORMAT)?.unwrap_or_default())
    }

    pub fn supports(self, capability: impl Into<Format>) -> bool {
        self >= capability.into()
    }

    pub(crate) fn is_default(&self) -> bool {
        *self == Format::default()
    }

    pub(crate) fn store(self, rows: &mut dyn Rows) {
        rows.put(Table::State, keys::FORMAT.clone(), codec::encode(&self));
    }
}

impl Default for Format {
    fn default() -> Format {
        Format::TWO
    }
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A command that upgrades the format of a shard, and never lowers it. A node proposes it only after every member has
/// committed to running a build that supports the format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaiseFormat {
    pub to: Format,
}

impl RaiseFormat {
    /// Returns the shard's format afterwards.
    pub(crate) fn apply(&self, rows: &mut dyn Rows) -> Result<Format, RowsError> {
        let before = Format::load(rows)?;
        if self.to > before {
            self.to.store(rows);
        }
        crate::replay::conversion::track_unsynced_replicas(rows, before, self);
        Ok(self.to.max(before))
    }
}
