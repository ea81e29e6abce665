//! The format that brought each rule for which the replay of an entry asks.

use crate::format::Format;

/// A rule of `apply` that every served shard has, and that older entries may lack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PastCapability {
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
    /// A `begin` with `hold` makes a lapsed key indeterminate, instead of taking it over.
    HeldLapsedKeys,
    /// An idempotency record holds its response if that is small, and records that come due together share an entry of
    /// the expiry table.
    CompactRecords,
    /// The URL of an endpoint with a preset or a template is sealed from its path on.
    SealedPaths,
    /// Endpoints and filters can name a group of event types, like `user.*`.
    EventTypeGroups,
    /// A delivery records that it was skipped, and a job can leave those out. An attempt is recorded even if its
    /// delivery was cancelled while it ran.
    SkippedDeliveries,
}

impl PastCapability {
    /// Returns the first format that has this rule.
    pub(crate) const fn format(self) -> Format {
        match self {
            Self::AnsweringAhead
            | Self::PlacementByKey
            | Self::Plans
            | Self::AuditLog
            | Self::Backups
            | Self::Reencryption
            | Self::AccountsAsUids
            | Self::ChosenMessages
            | Self::SeparateResends
            | Self::OneCredential => Format::THREE,
            Self::Ledger
            | Self::DatedQuotas
            | Self::ExactDebits
            | Self::GuardedDate
            | Self::Inboxes
            | Self::Billing => Format::FOUR,
            Self::Subscribers | Self::Waking | Self::FailedCalls | Self::ExactBills | Self::Purchases => Format::FIVE,
            Self::Journals | Self::PolicyGenerations | Self::SubscriberSecrets | Self::ListedProbes => Format::SIX,
            Self::SkippedPeriods | Self::JournaledDebts | Self::EndpointOptions | Self::DeliveryCounts | Self::Bans => {
                Format::SEVEN
            }
            Self::KeptPeriods | Self::ListedBans | Self::SecondSignatures => Format::EIGHT,
            Self::HeldLapsedKeys
            | Self::CompactRecords
            | Self::SealedPaths
            | Self::EventTypeGroups
            | Self::SkippedDeliveries => Format::NINE,
        }
    }
}

impl From<PastCapability> for Format {
    fn from(capability: PastCapability) -> Format {
        capability.format()
    }
}
