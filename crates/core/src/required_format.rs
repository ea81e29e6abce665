//! The oldest storage format that each command or query requires. Nodes of an older format could not decode the
//! request, so the router rejects it until the cluster's format has been upgraded.
//!
//! The matches are exhaustive, so that adding a variant forces a decision about its format.

use crate::{
    command::Command,
    format::{Capability, Format},
    idempotency::StoredResponse,
    limits::{CheckItem, ItemOptions, LeaseAction, PlanChoice},
    query::Query,
    system::{PolicyDeletionCommand, SystemCommand},
    webhooks::{DeliveryVerdict, NewMessage, WebhookQuery},
};

/// The baseline format, which every cluster supports.
const BASELINE: Format = Format::TWO;

impl Command {
    /// Returns the format that the cluster must have before the command is sent.
    pub fn required_format(&self) -> Format {
        match self {
            Command::Check(check) => CheckItem::required_format_for_all(&check.items),
            Command::LegacyHold(hold) => CheckItem::required_format_for_all(&hold.items),
            Command::System(command) => command.required_format(),
            Command::Webhook(command) if command.action.message().is_some_and(NewMessage::is_compressed) => {
                Capability::CompressedPayloads.format().max(command.action.required_format())
            }
            Command::Complete(complete)
                if complete.response.is_unhashed()
                    || complete.publishing.all_messages().any(NewMessage::is_compressed) =>
            {
                Capability::CompressedPayloads.format()
            }
            Command::Webhook(command) => command.action.required_format(),
            Command::Refund(refund) if refund.by_tenant => Capability::GuardedCosts.format(),
            Command::Lease(lease) if lease.items.iter().any(|it| matches!(it.action, LeaseAction::Reprice { .. })) => {
                Capability::FailedCalls.format()
            }
            Command::Lease(lease) if lease.by_tenant => Capability::GuardedCosts.format(),
            Command::Begin(begin) if begin.request.is_some() => Capability::Explanations.format(),
            Command::Complete(complete) if matches!(complete.response, StoredResponse::Compressed(_)) => {
                Capability::CompressedResponses.format()
            }
            Command::Abandon(abandon) if abandon.retires => Capability::RetiredAttempts.format(),
            Command::AbandonAttempt(_) => Capability::AbandonedAttempts.format(),
            Command::DeleteRecord(delete) if delete.only_indeterminate => Capability::ReleasedKeys.format(),
            Command::Reset(reset) if reset.only_rates => Capability::Logins.format(),
            Command::SettleRecord(settle) if !settle.publishing.is_empty() => Capability::SettledMessages.format(),
            Command::SetDate(date) if date.is_ordered => Capability::GuardedDate.format(),
            Command::RecordOutcomes(record)
                if record.outcomes.iter().any(|it| matches!(it.verdict, DeliveryVerdict::Postponed { .. })) =>
            {
                Capability::Postponements.format()
            }
            Command::RecordOutcomes(record)
                if record.outcomes.iter().any(|it| it.verdict == DeliveryVerdict::Probed) =>
            {
                Capability::ListedProbes.format()
            }
            Command::Reencrypt(values) if values.gate.is_some() => Capability::Inboxes.format(),
            Command::Reencrypt(_) => Capability::Reencryption.format(),
            Command::AnswerAhead(_) => Capability::AnsweringAhead.format(),
            Command::ResumeAfterRestore(_) => Capability::Backups.format(),
            Command::Lease(_) | Command::Assign(_) | Command::SetDate(_) | Command::RecordRefusal(_) => {
                Capability::Plans.format()
            }
            Command::Hold(_)
            | Command::Decide(_)
            | Command::EndHold(_)
            | Command::Fence(_)
            | Command::ForgetOutcome(_) => Capability::DecidedHolds.format(),
            Command::Ban(_) => Capability::Bans.format(),
            Command::AddCredits(_) => Capability::Billing.format(),
            Command::RevokeCredits(_) => Capability::Purchases.format(),
            // The sender has already checked that all members support the new format.
            Command::RaiseFormat(_) => BASELINE,
            // These only copy data that the system shard has already accepted.
            Command::CopyPolicies(_) | Command::CopyOperationalEndpoints(_) => BASELINE,
            Command::EndLegacyHold(_)
            | Command::Refund(_)
            | Command::Reset(_)
            | Command::Expire { .. }
            | Command::Begin(_)
            | Command::Complete(_)
            | Command::Abandon(_)
            | Command::Extend(_)
            | Command::DeleteRecord(_)
            | Command::RecordOutcomes(_)
            | Command::SettleRecord(_)
            | Command::Spend(_)
            | Command::GiveBack(_)
            | Command::RunBackgroundBatch => BASELINE,
        }
    }
}

impl CheckItem {
    /// Returns the format that the cluster must have before these items are sent.
    pub fn required_format_for_all(items: &[CheckItem]) -> Format {
        let needs = |item: &CheckItem| match &item.options {
            options if options.plan == PlanChoice::Counted => Capability::Support.format(),
            options if options.expiry_cost.is_some() => Capability::FailedCalls.format(),
            options if options.is_guarded => Capability::GuardedCosts.format(),
            options if *options != ItemOptions::default() => Capability::Plans.format(),
            _ => BASELINE,
        };
        items.iter().map(needs).max().unwrap_or(BASELINE)
    }
}

impl SystemCommand {
    fn required_format(&self) -> Format {
        match self {
            Self::GrantPermit(_) => Capability::SelfHealing.format(),
            Self::PutPolicyIf { .. } => Capability::ConditionalPolicies.format(),
            Self::PutPolicy { spec, .. } if spec.is_shadow => Capability::Shadows.format(),
            Self::PutPolicy { spec, .. } if spec.ban_ms > 0 => Capability::Bans.format(),
            Self::PutPolicy { spec, .. } if spec.exempt.has_ranges() => Capability::ExemptRanges.format(),
            Self::PutPolicy { spec, .. } if spec.notify_below() > 0 => Capability::Purchases.format(),
            Self::PutPolicy { spec, .. } if spec.uses_billing() => Capability::Billing.format(),
            Self::PutPolicy { spec, .. } if !spec.is_plain_rate() => Capability::Plans.format(),
            Self::PutGate { spec, .. } => spec.required_format().map_or(BASELINE, |(_, format)| format),
            Self::PolicyDeletion(PolicyDeletionCommand::Purge { .. }) => Capability::PolicyGenerations.format(),
            Self::PolicyDeletion(_) => Capability::DeletedPolicies.format(),
            Self::SetOwner(_) => Capability::Owners.format(),
            Self::PutLayout(_) => Capability::MovingReplicas.format(),
            Self::Audit(_) => Capability::AuditLog.format(),
            Self::Backup(_) => Capability::Backups.format(),
            Self::PutPolicy { .. }
            | Self::DeletePolicy { .. }
            | Self::ForgetDeletedPolicies { .. }
            | Self::RecordManifest { .. }
            | Self::BeginReplace { .. }
            | Self::AdmitReplacement { .. }
            | Self::FinishReplace { .. }
            | Self::DeleteGate { .. }
            | Self::PutDomain { .. }
            | Self::DeleteDomain { .. } => BASELINE,
        }
    }
}

impl Query {
    /// Returns the format that the cluster must have before the query is sent.
    pub fn required_format(&self) -> Format {
        match self {
            Query::Peek(peek) => CheckItem::required_format_for_all(&peek.items),
            Query::Webhook(query) => query.required_format(),
            Query::Secrets { .. } => Capability::Reencryption.format(),
            Query::Replay { bytes_max: Some(_), .. } => Capability::BoundedReplays.format(),
            Query::Layout => Capability::MovingReplicas.format(),
            Query::Audit(_) => Capability::AuditLog.format(),
            Query::Backups | Query::RestoreRecord => Capability::Backups.format(),
            Query::Assignments(_) => Capability::Plans.format(),
            Query::Bans(_) => Capability::ListedBans.format(),
            Query::OtherGenerations(_) => Capability::PolicyGenerations.format(),
            Query::Periods(query) if query.created_revision.is_some() => Capability::PolicyGenerations.format(),
            Query::Periods(_) => Capability::Billing.format(),
            Query::Purchases(_) => Capability::Purchases.format(),
            Query::DeletedPolicies { .. } | Query::PolicyDataSummary { .. } => Capability::DeletedPolicies.format(),
            Query::Owners { .. } => Capability::Owners.format(),
            Query::Policy { .. }
            | Query::Policies { .. }
            | Query::PolicyChanges { .. }
            | Query::SyncedRevision
            | Query::Nodes
            | Query::Clock
            | Query::Record { .. }
            | Query::Replay { .. }
            | Query::HasAttemptEnded { .. }
            | Query::Records { .. }
            | Query::GateConfigHeader
            | Query::Gates { .. }
            | Query::Unsettled { .. } => BASELINE,
        }
    }
}

impl WebhookQuery {
    fn required_format(&self) -> Format {
        match self {
            _ if self.names_type_group() => Capability::EventTypeGroups.format(),
            Self::Inboxes { .. } => Capability::Inboxes.format(),
            Self::ClientSecret { .. } => Capability::EndpointOptions.format(),
            Self::App { app, .. }
            | Self::Endpoint { app, .. }
            | Self::Endpoints { app, .. }
            | Self::Secret { app, .. }
            | Self::Headers { app, .. }
            | Self::Message { app, .. }
            | Self::Messages { app, .. }
            | Self::AttemptsOfMessage { app, .. }
            | Self::AttemptsOfEndpoint { app, .. }
            | Self::Attempt { app, .. }
            | Self::Deliveries { app, .. }
            | Self::MessagesOfEndpoint { app, .. }
            | Self::Tally { app, .. }
            | Self::Poll { app, .. } => app.required_format(),
            Self::Apps { .. }
            | Self::Job { .. }
            | Self::Jobs { .. }
            | Self::PortalToken { .. }
            | Self::EventType { .. }
            | Self::EventTypes { .. }
            | Self::UnknownEventTypes { .. }
            | Self::OperationalEndpoints
            | Self::OperationalRevision => BASELINE,
        }
    }
}
