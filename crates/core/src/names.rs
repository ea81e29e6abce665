//! Names that callers choose: uids, event ids, event types, channels and tags. A URL path refers to an object by its id
//! or its uid.

use serde::{Deserialize, Serialize};

use crate::{
    account::{self, Account},
    format::Format,
    id::{AppId, EndpointId, MessageId, looks_like_id},
    replay::PastCapability,
};

/// The maximum length of a uid, an event id or the name of an event type. An application's uid is also an account name,
/// so it is limited to 255 bytes.
pub const NAME_BYTES_MAX: usize = 256;
pub const APP_UID_BYTES_MAX: usize = 255;
/// The maximum length of a channel or a tag.
pub const LABEL_BYTES_MAX: usize = 128;

/// A uid, an event id or the name of an event type: letters, digits, `-`, `_` and `.`, as in Svix. Only the uid of an
/// application may have other characters, because it is the name of an account. Endpoints and filters may also
/// name a group of event types, like `user.*`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Name(String);

/// Why a name is invalid. The message is meant to follow a subject such as "the uid".
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    #[error("must be 1 to {max} characters long, not {len}")]
    Length { len: usize, max: usize },
    #[error("may have letters, digits, '-', '_' and '.' only")]
    Charset,
    #[error("reads as an id that Onceward generates; choose another")]
    IsId,
    #[error("may have '*' only at its end, after a dot, like user.*; to get all event types, name none")]
    Wildcard,
}

impl Name {
    /// Parses an event type or an event id. Unlike a uid, it may look like a generated id.
    pub fn parse(text: &str) -> Result<Name, NameError> {
        Name::parse_with_max_len(text, NAME_BYTES_MAX)
    }

    /// Parses an event type, or a group of them, like `user.*`.
    pub fn parse_type_or_group(text: &str) -> Result<Name, NameError> {
        match text.strip_suffix(".*") {
            // A group is decoded as an application's uid is, so it has that limit.
            Some(_) if text.len() > APP_UID_BYTES_MAX => {
                Err(NameError::Length { len: text.len(), max: APP_UID_BYTES_MAX })
            }
            Some(stem) if !stem.is_empty() && !stem.contains('*') => Name::parse(stem).map(|_| Name(text.to_owned())),
            _ if text.contains('*') => Err(NameError::Wildcard),
            _ => Name::parse(text),
        }
    }

    /// Returns what the event types of a group begin with: `user.` for `user.*`. It is `None` for a single type.
    pub fn group_prefix(&self) -> Option<&str> {
        self.0.strip_suffix('*')
    }

    pub fn is_group(&self) -> bool {
        self.group_prefix().is_some()
    }

    /// Returns whether this is `event_type`, or a group that has it at any depth.
    pub fn includes_type(&self, event_type: &str) -> bool {
        self.group_prefix().map_or(self.0 == event_type, |prefix| event_type.starts_with(prefix))
    }

    /// Parses the uid of an application, which may be any valid account name.
    pub fn parse_app_uid(text: &str) -> Result<Name, account::NameError> {
        Account::parse(text).map(|_| Name(text.to_owned()))
    }

    /// Returns the oldest storage format in which an application can have this uid.
    pub fn required_format_as_app_uid(&self) -> Format {
        if looks_like_id(&self.0) { PastCapability::AccountsAsUids.format() } else { self.required_format() }
    }

    /// Returns the oldest storage format in which nodes can decode this name.
    fn required_format(&self) -> Format {
        if has_svix_charset(&self.0) { Format::TWO } else { PastCapability::AccountsAsUids.format() }
    }

    /// Parses the uid of an endpoint. When old entries are replayed, the uids of applications follow the same rules.
    pub fn parse_uid(text: &str) -> Result<Name, NameError> {
        let uid = Name::parse_with_max_len(text, APP_UID_BYTES_MAX)?;
        if looks_like_id(text) { Err(NameError::IsId) } else { Ok(uid) }
    }

    fn parse_with_max_len(text: &str, max: usize) -> Result<Name, NameError> {
        if text.is_empty() || text.len() > max {
            return Err(NameError::Length { len: text.len(), max });
        }
        if !has_svix_charset(text) {
            return Err(NameError::Charset);
        }
        Ok(Name(text.to_owned()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

fn has_svix_charset(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

/// Accepts a name of any kind.
impl TryFrom<String> for Name {
    type Error = account::NameError;

    fn try_from(text: String) -> Result<Name, account::NameError> {
        Name::parse(&text).or_else(|_| Name::parse_app_uid(&text))
    }
}

/// Validates a channel name, which may contain letters, digits, and `-_.:+`.
pub fn check_channel(text: &str) -> Result<(), LabelError> {
    check_label(text, "-_.:+")
}

/// Validates a tag, which may contain letters, digits, and `-_./\\#`.
pub fn check_tag(text: &str) -> Result<(), LabelError> {
    check_label(text, "-_./\\#")
}

/// Why a channel or a tag is invalid. The message is meant to follow "the channel" or "the tag".
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum LabelError {
    #[error("must be 1 to {LABEL_BYTES_MAX} characters long, not {0}")]
    Length(usize),
    #[error("may have letters, digits and any of {0} only")]
    Charset(&'static str),
}

fn check_label(text: &str, punctuation: &'static str) -> Result<(), LabelError> {
    if text.is_empty() || text.len() > LABEL_BYTES_MAX {
        return Err(LabelError::Length(text.len()));
    }
    match text.bytes().all(|byte| byte.is_ascii_alphanumeric() || punctuation.as_bytes().contains(&byte)) {
        true => Ok(()),
        false => Err(LabelError::Charset(punctuation)),
    }
}

/// A reference to an application, as it is given in a URL path.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum AppRef {
    /// An application id. If no application has this id, it refers to the application whose uid is the same text.
    Id(AppId),
    Uid(Name),
    /// The cluster itself, to which operational endpoints belong.
    Operational,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum EndpointRef {
    Id(EndpointId),
    Uid(Name),
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum MessageRef {
    Id(MessageId),
    EventId(Name),
}

impl AppRef {
    pub fn parse(text: &str) -> Result<AppRef, account::NameError> {
        Name::try_from(text.to_owned()).map(AppRef::from)
    }

    /// Returns the oldest storage format in which nodes can decode this reference.
    pub fn required_format(&self) -> Format {
        match self {
            AppRef::Uid(uid) => uid.required_format(),
            AppRef::Id(_) | AppRef::Operational => Format::TWO,
        }
    }
}

/// Treats the name as an application id if it parses as one, and as a uid otherwise.
impl From<Name> for AppRef {
    fn from(name: Name) -> AppRef {
        AppId::parse(name.as_str()).map_or(AppRef::Uid(name), AppRef::Id)
    }
}

impl EndpointRef {
    pub fn parse(text: &str) -> Result<EndpointRef, NameError> {
        EndpointId::parse(text).map_or_else(|| Name::parse(text).map(EndpointRef::Uid), |id| Ok(EndpointRef::Id(id)))
    }
}

impl MessageRef {
    pub fn parse(text: &str) -> Result<MessageRef, NameError> {
        MessageId::parse(text).map_or_else(|| Name::parse(text).map(MessageRef::EventId), |id| Ok(MessageRef::Id(id)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{cluster::ShardId, id::Id, time::ShardTime};

    #[test]
    fn names_are_validated_for_length_and_characters() {
        for good in ["a", "user.created", "A-_.9"] {
            assert!(Name::parse(good).is_ok());
        }
        assert_eq!(Name::parse(""), Err(NameError::Length { len: 0, max: 256 }));
        assert!(Name::parse(&"a".repeat(256)).is_ok() && Name::parse_uid(&"a".repeat(256)).is_err());
        for bad in ["a b", "ü", "a/b", "a\0", "a,b", "a%"] {
            assert_eq!(Name::parse(bad), Err(NameError::Charset), "{bad}");
        }
    }

    #[test]
    fn a_group_has_the_event_types_below_its_name() {
        let group = Name::parse_type_or_group("user.*").unwrap();
        assert!(["user.created", "user.profile.updated"].iter().all(|it| group.includes_type(it)));
        assert!(!["user", "users.created", "a.user.created", "User.created"].iter().any(|it| group.includes_type(it)));
        assert!(!Name::parse_type_or_group("user").unwrap().includes_type("user.created"));
        for bad in ["*", ".*", "user*", "*.created", "user.*.updated", "user.*.*", "user.**"] {
            assert_eq!(Name::parse_type_or_group(bad), Err(NameError::Wildcard), "{bad}");
        }
        for length in 250..260 {
            let text = format!("{}.*", "a".repeat(length));
            assert_eq!(Name::parse_type_or_group(&text).ok(), Name::try_from(text).ok(), "what is stored decodes");
        }
    }

    #[test]
    fn any_account_name_is_a_valid_app_uid_from_format_3() {
        let id = MessageId(Id::new(ShardTime(1), 0, ShardId(1), [9; 6])).to_string();
        for account in ["auth0|123", "ann@example.com", "a/b %2F ü", id.as_str()] {
            assert_eq!(Name::parse_app_uid(account).map(|uid| uid.required_format_as_app_uid()), Ok(Format::THREE));
        }
        assert_eq!(Name::parse_app_uid("acme").map(|uid| uid.required_format_as_app_uid()), Ok(Format::TWO));
        for bad in ["", "a\n", &"ü".repeat(128)] {
            assert!(Name::parse_app_uid(bad).is_err() && AppRef::parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn ids_are_rejected_as_uids_and_references_distinguish_the_two() {
        let id = AppId(Id::new(ShardTime(1), 0, ShardId(1), [9; 6]));
        assert_eq!(Name::parse_uid(&id.to_string()), Err(NameError::IsId));
        assert_eq!(AppRef::parse(&id.to_string()), Ok(AppRef::Id(id)));
        assert_eq!(AppRef::parse("acme"), Ok(AppRef::Uid(Name("acme".into()))));
        // An id of another kind parses as a uid, but no endpoint can have that uid.
        assert!(matches!(EndpointRef::parse(&id.to_string()), Ok(EndpointRef::Uid(_))));
    }
}
