//! The oldest storage format that each command or query requires. A node of an older format could not decode the
//! request, so the router rejects it until the cluster's format has been upgraded.

use crate::{
    command::Command,
    format::{Capability, Format},
    query::Query,
    webhooks::WebhookQuery,
};

impl Command {
    /// Returns the format that the cluster must have before the command is sent.
    pub fn required_format(&self) -> Format {
        match self {
            Command::Webhook(command) => command.action.required_format().max(Format::FLOOR),
            _ => Format::FLOOR,
        }
    }
}

impl Query {
    /// Returns the format that the cluster must have before the query is sent.
    pub fn required_format(&self) -> Format {
        match self {
            Query::LastDeletedPolicy { .. } => Capability::SettingsOfDeletedPolicies.format(),
            Query::Webhook(WebhookQuery::BlockingMessages { .. }) => Capability::BlockingMessages.format(),
            _ => Format::FLOOR,
        }
    }
}
