//! The audit log's record of one API request.

use serde::{Deserialize, Serialize};

use crate::cluster::NodeId;

/// One API request in the audit log. It includes nothing from the body or the query string, because those may contain
/// secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEvent {
    /// The wall-clock time of the node that handled the request, in Unix milliseconds.
    pub wall_ms: u64,
    pub node: NodeId,
    pub request_id: String,
    pub actor: Actor,
    /// The address of the client.
    pub client: String,
    pub method: String,
    /// The request path, percent-encoded as it was sent.
    pub path: String,
    /// Identifiers that are not in the path, as names and values, such as the id of a newly created endpoint.
    pub about: Vec<(String, String)>,
    /// The HTTP status of the response, or `None` if only the start of the request has been recorded.
    pub status: Option<u16>,
}

/// Who made a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Actor {
    /// An unauthenticated caller, on a node that has no API tokens configured.
    Anybody,
    Token {
        name: String,
        account: Option<String>,
    },
    /// A customer who uses the portal. `link` identifies the portal token, but grants no access itself.
    Customer {
        link: String,
        account: String,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AuditOutcome {
    Started,
    Done,
    Refused,
    /// The cluster was unavailable, so the request was not executed.
    Unavailable,
    Unknown,
}

impl AuditEvent {
    pub fn outcome(&self) -> AuditOutcome {
        match self.status {
            None => AuditOutcome::Started,
            Some(..400) => AuditOutcome::Done,
            Some(400..500) => AuditOutcome::Refused,
            Some(503) => AuditOutcome::Unavailable,
            Some(_) => AuditOutcome::Unknown,
        }
    }
}

impl Actor {
    /// Returns the name of the API token, if the actor used one from the configuration.
    pub fn token_name(&self) -> Option<&str> {
        match self {
            Actor::Token { name, .. } => Some(name),
            Actor::Anybody | Actor::Customer { .. } => None,
        }
    }

    pub fn link(&self) -> Option<&str> {
        match self {
            Actor::Customer { link, .. } => Some(link),
            Actor::Anybody | Actor::Token { .. } => None,
        }
    }

    /// Returns the account that the actor is bound to.
    pub fn account(&self) -> Option<&str> {
        match self {
            Actor::Anybody => None,
            Actor::Token { account, .. } => account.as_deref(),
            Actor::Customer { account, .. } => Some(account),
        }
    }
}

impl AuditOutcome {
    pub const fn as_str(self) -> &'static str {
        match self {
            AuditOutcome::Started => "started",
            AuditOutcome::Done => "done",
            AuditOutcome::Refused => "refused",
            AuditOutcome::Unavailable => "unavailable",
            AuditOutcome::Unknown => "unknown",
        }
    }
}
