//! A format is one number for everything that two builds must agree on: rows, log entries, snapshots, messages between
//! nodes, and what `apply` does.
//!
//! Each shard has its format in a row. `apply` asks that row and never the build, so replicas of different builds stay
//! equal. Only the modules that are named for a former format ask, and they have what only that format does.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{
    codec::{self, keys},
    rows::{ReadRows, Rows, RowsError, Table, read},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Format(pub u16);

/// Something that a cluster or a shard does only from a certain format on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Capability {
    /// A leader admits checks from memory while its shard is open.
    AnsweringAhead,
    /// The buckets of one key are on one shard.
    PlacementByKey,
    /// Policies have plans, quotas and slots, checks have leases, and results have their usage.
    Plans,
    /// Nodes join and leave, and replicas move.
    MovingReplicas,
    AuditLog,
    /// A cluster can be backed up, and a restored one has this format at least.
    Backups,
    Reencryption,
    /// The uid of an application may be any account.
    AccountsAsUids,
    /// A job chooses messages by their attempts.
    ChosenMessages,
    /// A resend leaves the schedule of a delivery's retries alone.
    SeparateResends,
    /// An endpoint can't have credentials both in its URL and in a header.
    OneCredential,
    /// Gates have the fields that `GateSpec::needs` names, and are part of fingerprints.
    GateOptions,
    /// The texts of Envoy's domains may use all of YAML.
    DomainYaml,
    /// Nodes tell the console of their recent activity.
    NodeActivity,
    /// A bucket keeps what is reserved apart from what is spent, and a window carries a debt.
    Ledger,
    /// A hold in the log ends as its check did.
    DecidedHolds,
    /// A quota follows each edit from the time of that edit, and what comes back to a period lowers the debt that it
    /// left.
    DatedQuotas,
    /// A bucket pays a crash under the right plan and only once, and no debt arises before it has paid.
    ExactDebits,
    /// The date of quotas leaps or goes back only at an operator's order.
    GuardedDate,
    /// A node tells others which keys it has for secrets.
    ComparedKeys,
    /// A bound token can't settle, extend or refund what others have taken from its keys.
    GuardedCosts,
    /// The record of a gate's key names its request, and the console's traffic the reasons of refusals.
    Explanations,
    /// The routes of gates receive webhooks.
    Inboxes,
    /// Quotas keep closed periods, and have overage and credits.
    Billing,
    /// Gates ask an API who calls, and have the other fields that `GateSpec::needs` names for paid APIs.
    PaidGates,
    /// The large responses of idempotency keys are compressed in entries and rows.
    CompressedResponses,
    /// A reset can spare quotas and slots. Gates have `resets` and the filter `nfkc`.
    Logins,
    /// A settlement of an idempotency key publishes messages.
    SettledMessages,
    /// An inbox keeps a copy of an event for each subscriber, and knows its route and its secret. Routes have what
    /// `ReceiveSpec::needs_subscribers` names.
    Subscribers,
    /// An inbox tells subscribers apart by their secrets, and orders the events of each. Secrets have successors.
    SubscriberSecrets,
    /// The failed probes of an inbox are listed, and an event that keeps failing is woken less often.
    ListedProbes,
    /// Deliveries that wait for a retry can be woken.
    Waking,
    /// Nodes tell the console of the traffic of gates.
    GateTraffic,
    /// A reservation names what it costs if it expires, and a gate's limit has `background`.
    FailedCalls,
    /// What comes back to a quota leaves no overage that was never owed. Periods don't overlap, know the debt that they
    /// began with, and are known to be lost.
    ExactBills,
    /// Purchases of credits are listed and revoked, and events tell of credits and of the overage's cap.
    Purchases,
    /// A deleted policy can be restored.
    DeletedPolicies,
    /// The entries of configuration files have owners.
    Owners,
    /// A policy exempts ranges of addresses.
    ExemptRanges,
    /// A quota follows its steps again when an estimate comes back, and its purchases know their order.
    Journals,
    /// The policies that have had one name are told apart: in lists of periods, in events, by the calls that they have
    /// admitted, and when they are purged or restored.
    Namesakes,
    /// The large payloads of messages are compressed in entries and rows, and large responses are not hashed.
    CompressedPayloads,
    /// A data directory has blob files, which older releases neither free nor recover.
    BlobFiles,
    /// The owner of a gate can say how its upstream reads requests, with `guesses`, `"paths": "rails"` and the filter `stem`.
    StatedReadings,
    /// A write of a policy can name the revision that it replaces.
    ConditionalPolicies,
    /// A period that is kept pays a debt with its overage even if the date jumps over it.
    SkippedPeriods,
    /// A quota's journal keeps the steps from a debt on until the period ends.
    JournaledDebts,
    /// An endpoint can have a filter, a template or a preset, and OAuth.
    EndpointOptions,
    /// A shard counts each endpoint's deliveries by their status.
    DeliveryCounts,
    /// A rate's policy can be a shadow, which counts and never refuses.
    Shadows,
    /// Nodes tell each other of the requests that a shadow could not check.
    UncheckedShadows,
    /// A node can ask the others for the refusals of one policy, and for the most frequent ones.
    SelectedRefusals,
    /// A key of a rate can be banned.
    Bans,
    /// Nodes tell each other which keys they have refused, and a peek can ask for the plan that has counted a key.
    Support,
    /// The system shard lets a node replace its data directory without an operator.
    SelfHealing,
    /// An open period keeps its row for as long as it has a tally, and no two periods of a key share an epoch.
    KeptPeriods,
    /// A shard has an index of its bans.
    ListedBans,
    /// An endpoint can have a second signature, and its OAuth client a resource.
    SecondSignatures,
    /// An `abandon` can retire its attempt's id.
    RetiredAttempts,
    /// A gate can have its own header for idempotency keys, and its own body for a 429.
    GateContracts,
}

impl Capability {
    /// Returns the first format that has it.
    pub const fn format(self) -> Format {
        match self {
            Capability::AnsweringAhead
            | Capability::PlacementByKey
            | Capability::Plans
            | Capability::MovingReplicas
            | Capability::AuditLog
            | Capability::Backups
            | Capability::Reencryption
            | Capability::AccountsAsUids
            | Capability::ChosenMessages
            | Capability::SeparateResends
            | Capability::OneCredential
            | Capability::GateOptions
            | Capability::DomainYaml
            | Capability::NodeActivity => Format::THREE,
            Capability::Ledger
            | Capability::DecidedHolds
            | Capability::DatedQuotas
            | Capability::ExactDebits
            | Capability::GuardedDate
            | Capability::ComparedKeys
            | Capability::GuardedCosts
            | Capability::Explanations
            | Capability::Inboxes
            | Capability::Billing
            | Capability::PaidGates => Format::FOUR,
            Capability::CompressedResponses
            | Capability::Logins
            | Capability::SettledMessages
            | Capability::Subscribers
            | Capability::Waking
            | Capability::FailedCalls
            | Capability::ExactBills
            | Capability::Purchases
            | Capability::DeletedPolicies
            | Capability::Owners
            | Capability::GateTraffic => Format::FIVE,
            Capability::ExemptRanges
            | Capability::Journals
            | Capability::Namesakes
            | Capability::CompressedPayloads
            | Capability::BlobFiles
            | Capability::SubscriberSecrets
            | Capability::ListedProbes => Format::SIX,
            Capability::StatedReadings
            | Capability::ConditionalPolicies
            | Capability::SkippedPeriods
            | Capability::JournaledDebts
            | Capability::EndpointOptions
            | Capability::DeliveryCounts
            | Capability::Shadows
            | Capability::Bans
            | Capability::Support
            | Capability::SelfHealing => Format::SEVEN,
            Capability::UncheckedShadows
            | Capability::SelectedRefusals
            | Capability::KeptPeriods
            | Capability::ListedBans
            | Capability::SecondSignatures
            | Capability::RetiredAttempts
            | Capability::GateContracts => Format::EIGHT,
        }
    }
}

impl Format {
    /// A shard has this format from its [conversion](crate::format1) until its replicas are equal.
    pub const ONE: Format = Format(1);
    /// This format doesn't name itself anywhere, so it is the default wherever a format is missing.
    pub const TWO: Format = Format(2);
    pub const THREE: Format = Format(3);
    pub const FOUR: Format = Format(4);
    pub const FIVE: Format = Format(5);
    pub const SIX: Format = Format(6);
    pub const SEVEN: Format = Format(7);
    pub const EIGHT: Format = Format(8);
    /// This build supports all formats up to this one.
    pub const NEWEST: Format = Format::EIGHT;

    /// Returns the format of a shard.
    pub fn of(rows: &(impl ReadRows + ?Sized)) -> Result<Format, RowsError> {
        Ok(read(rows, &keys::FORMAT)?.unwrap_or_default())
    }

    pub fn has(self, capability: Capability) -> bool {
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

/// Raises the format of a shard, and never lowers it. A node proposes this only after every member has promised to
/// stay at a build that supports the format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaiseFormat {
    pub to: Format,
}

impl RaiseFormat {
    /// Returns the shard's format afterwards.
    pub(crate) fn apply(&self, rows: &mut dyn Rows) -> Result<Format, RowsError> {
        let before = Format::of(rows)?;
        if self.to > before {
            self.to.store(rows);
        }
        Ok(self.to.max(before))
    }
}
