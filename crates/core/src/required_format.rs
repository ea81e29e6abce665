//! The oldest storage format that each command or query requires. A node of an older format could not decode the
//! request, so the router rejects it until the cluster's format has been upgraded.

use crate::{
    command::Command,
    format::{Capability, Format},
    query::Query,
    system::SystemCommand,
    webhooks::DeliveryVerdict,
};

impl Command {
    /// Returns the format that the cluster must have before the command is sent.
    pub fn required_format(&self) -> Format {
        match self {
            Command::AbandonAttempt(_) => Capability::AbandonedAttempts.format(),
            Command::DeleteRecord(delete) if delete.only_indeterminate => Capability::ReleasedKeys.format(),
            Command::RecordOutcomes(record)
                if record.outcomes.iter().any(|it| matches!(it.verdict, DeliveryVerdict::Postponed { .. })) =>
            {
                Capability::Postponements.format()
            }
            Command::System(SystemCommand::PutGate { spec, .. }) => {
                spec.required_format().map_or(Format::FLOOR, |(_, format)| format)
            }
            Command::Webhook(command) => command.action.required_format().max(Format::FLOOR),
            _ => Format::FLOOR,
        }
    }
}

impl Query {
    /// Returns the format that the cluster must have before the query is sent.
    pub fn required_format(&self) -> Format {
        match self {
            Query::Replay { bytes_max: Some(_), .. } => Capability::BoundedReplays.format(),
            Query::Webhook(query) if query.names_type_group() => Capability::EventTypeGroups.format(),
            _ => Format::FLOOR,
        }
    }
}
