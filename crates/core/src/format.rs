//! The storage format: one version number for everything that two builds must agree on. It covers rows, log entries,
//! snapshots, messages between nodes, and the behaviour of `apply`.
//!
//! Each shard stores its format in a row. `apply` goes by that row and never by the build, so replicas that run
//! different builds stay identical. The modules named `format8` have the rules that differ at the floor, and
//! [`crate::replay`] has those of older formats.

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
    /// An attempt can abandon its key by its id, without a fencing token.
    AbandonedAttempts,
    /// An idempotency key can be deleted on the condition that it is indeterminate.
    ReleasedKeys,
    /// A `begin` with `hold` makes a lapsed key indeterminate, instead of taking it over.
    HeldLapsedKeys,
    /// A read of a stored response can name the largest size that it takes.
    BoundedReplays,
    /// A node's statistics for the console count a shadow's verdicts apart from denials.
    ShadowCounts,
    /// A route can admit anonymous callers, and read the claims of `identify`. One without methods requires an
    /// idempotency key only for POST and PATCH.
    StatedCallers,
    /// A 429 can postpone a delivery without using up an attempt of its retry schedule.
    Postponements,
    /// The URL of an endpoint with a preset or a template is sealed from its path on.
    SealedPaths,
    /// A route remembers which of its removed secrets were replaced without naming a successor.
    ReplacedSecrets,
    /// Endpoints and filters can name a group of event types, like `user.*`.
    EventTypeGroups,
    /// A delivery records that it was skipped, and a job can leave those out. An attempt is recorded even if its
    /// delivery was cancelled while it ran.
    SkippedDeliveries,
    /// An idempotency record holds its response if that is small, and records that come due together share an entry of
    /// the expiry table.
    CompactRecords,
}

impl Capability {
    /// Returns the first format that supports this capability.
    pub const fn format(self) -> Format {
        Format::NINE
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
    /// The oldest format in which a shard serves. A shard with an older one only replays its log, and is then upgraded.
    pub const FLOOR: Format = Format::EIGHT;
    /// This build supports all formats up to this one.
    pub const NEWEST: Format = Format::NINE;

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
