//! What the audit log says about one call.

use serde::{Deserialize, Serialize};

use crate::cluster::NodeId;

/// It has no part of a body or a query, because those may contain secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The time by the clock of the node that was called.
    pub wall_ms: u64,
    pub node: NodeId,
    pub request_id: String,
    pub actor: Actor,
    /// The address of the client.
    pub client: String,
    pub method: String,
    /// It is percent-encoded, as it was sent.
    pub path: String,
    /// These are the names that the path lacks, such as the id of an endpoint that was created.
    pub about: Vec<(String, String)>,
    /// The status of the answer. `None`: the call has started.
    pub status: Option<u16>,
}

/// Who made a call.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Actor {
    /// The node has no tokens.
    Anybody,
    Token {
        name: String,
        account: Option<String>,
    },
    /// `link` names the customer's token, and opens nothing.
    Customer {
        link: String,
        account: String,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Started,
    Done,
    Refused,
    /// The cluster could not do it.
    Unavailable,
    Unknown,
}

impl Event {
    pub fn outcome(&self) -> Outcome {
        match self.status {
            None => Outcome::Started,
            Some(..400) => Outcome::Done,
            Some(400..500) => Outcome::Refused,
            Some(503) => Outcome::Unavailable,
            Some(_) => Outcome::Unknown,
        }
    }
}

impl Actor {
    /// Returns the name of a configured token.
    pub fn token(&self) -> Option<&str> {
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

impl Outcome {
    pub const fn as_str(self) -> &'static str {
        match self {
            Outcome::Started => "started",
            Outcome::Done => "done",
            Outcome::Refused => "refused",
            Outcome::Unavailable => "unavailable",
            Outcome::Unknown => "unknown",
        }
    }
}
