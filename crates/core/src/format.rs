//! The storage format: one version number for everything that two builds must agree on. It covers rows, log entries,
//! snapshots, messages between nodes, and the behaviour of `apply`.
//!
//! Each shard stores its format in a row. `apply` goes by that row and never by the build, so replicas that run
//! different builds stay identical. Only the modules named after an older format (`format2` and so on) check the
//! format, and they contain the behaviour that is specific to it.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{
    codec::{self, keys},
    rows::{ReadRows, Rows, RowsError, Table, read},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Format(pub u16);

/// A feature that a cluster or a shard supports only from a certain format on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Capability {
    /// A leader admits checks from memory while its shard is open.
    AnsweringAhead,
    /// All rate-limit buckets of one key are on the same shard.
    PlacementByKey,
    /// Policies can have plans, quotas and slots, checks can take leases, and results report usage.
    Plans,
    AuditLog,
    /// A cluster can be backed up. A restored cluster has at least this format.
    Backups,
    Reencryption,
    /// Any valid account name can be the uid of an application.
    AccountsAsUids,
    /// A redelivery job can select messages by the results of their attempts.
    ChosenMessages,
    /// A manual resend doesn't change a delivery's retry schedule.
    SeparateResends,
    /// An endpoint can't have credentials both in its URL and in a header.
    OneCredential,
    /// A bucket tracks reserved tokens separately from spent ones, and a window can carry a debt.
    Ledger,
    /// An edit to a quota takes effect from the time of that edit, and a refund to a period reduces the debt that the
    /// period left.
    DatedQuotas,
    /// A bucket is charged the debit for a leader crash exactly once and under the right plan, and can't go into debt
    /// before that.
    ExactDebits,
    /// The date for quotas jumps ahead or goes back only when an operator orders it.
    GuardedDate,
    /// Gate routes can receive webhooks.
    Inboxes,
    /// Quotas keep closed periods, and have overage and credits.
    Billing,
    /// An inbox keeps a copy of an event for each subscriber, and records its route and its secret. Routes support the
    /// fields that `ReceiveSpec::requires_format_above_4` checks for.
    Subscribers,
    /// An inbox identifies subscribers by their secrets, and orders each subscriber's events separately. A secret can
    /// have a successor.
    SubscriberSecrets,
    /// The failed probes of an inbox are listed, and an event that keeps failing is woken less often.
    ListedProbes,
    /// Deliveries that are waiting for a retry can be woken for an early attempt.
    Waking,
    /// A reservation can state its cost in case it expires, and a gate's limit has `background`.
    FailedCalls,
    /// A refund to a quota also removes the overage that it makes unnecessary. Periods don't overlap, record their
    /// opening debt, and are marked if they were lost.
    ExactBills,
    /// Purchases of credits can be listed and revoked, and events report on credits and on the overage cap.
    Purchases,
    /// A quota replays its journal when an estimate is refunded, and its purchases record their order.
    Journals,
    /// The generations of a policy name are distinguished: in lists of periods, in events, in the requests that they
    /// have admitted, and when they are purged or restored.
    PolicyGenerations,
    /// A retained quota period pays off debt with its overage, even if the date skips that period.
    SkippedPeriods,
    /// Once a quota is in debt, its journal keeps all steps until the period ends.
    JournaledDebts,
    /// An endpoint can have a filter, a template or a preset, and OAuth.
    EndpointOptions,
    /// A shard counts each endpoint's deliveries by their status.
    DeliveryCounts,
    /// A key can be banned under a rate policy.
    Bans,
    /// An open period keeps its row for as long as it has a tally, and no two periods of a key share an epoch.
    KeptPeriods,
    /// A shard has an index of its bans.
    ListedBans,
    /// An endpoint can have a second signature, and its OAuth client a resource.
    SecondSignatures,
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
        match self {
            Capability::AnsweringAhead
            | Capability::PlacementByKey
            | Capability::Plans
            | Capability::AuditLog
            | Capability::Backups
            | Capability::Reencryption
            | Capability::AccountsAsUids
            | Capability::ChosenMessages
            | Capability::SeparateResends
            | Capability::OneCredential => Format::THREE,
            Capability::Ledger
            | Capability::DatedQuotas
            | Capability::ExactDebits
            | Capability::GuardedDate
            | Capability::Inboxes
            | Capability::Billing => Format::FOUR,
            Capability::Subscribers
            | Capability::Waking
            | Capability::FailedCalls
            | Capability::ExactBills
            | Capability::Purchases => Format::FIVE,
            Capability::Journals
            | Capability::PolicyGenerations
            | Capability::SubscriberSecrets
            | Capability::ListedProbes => Format::SIX,
            Capability::SkippedPeriods
            | Capability::JournaledDebts
            | Capability::EndpointOptions
            | Capability::DeliveryCounts
            | Capability::Bans => Format::SEVEN,
            Capability::KeptPeriods | Capability::ListedBans | Capability::SecondSignatures => Format::EIGHT,
            Capability::AbandonedAttempts
            | Capability::ReleasedKeys
            | Capability::HeldLapsedKeys
            | Capability::BoundedReplays
            | Capability::ShadowCounts
            | Capability::StatedCallers
            | Capability::Postponements
            | Capability::SealedPaths
            | Capability::ReplacedSecrets
            | Capability::EventTypeGroups
            | Capability::SkippedDeliveries
            | Capability::CompactRecords => Format::NINE,
        }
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

    pub fn supports(self, capability: Capability) -> bool {
        self >= capability.format()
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
