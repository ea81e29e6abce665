//! Pairs each request with the type of its reply. Requests travel as variants of one enum and replies as variants of
//! another, but the sender gets back the concrete reply type.

use crate::command::{Command, Reply};

/// A command, with the type of its reply.
pub trait Operation: Into<Command> {
    type Reply;

    /// Extracts this command's reply from the [`Reply`] enum that `apply` returned.
    fn reply(reply: Reply) -> Result<Self::Reply, UnexpectedReply>;
}

/// The error when a reply doesn't match the type of its request. That is a bug, and the effect of the request is
/// unknown. The error doesn't include the reply, which may contain secrets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a request was answered by the reply to another one")]
pub struct UnexpectedReply;

/// Implements [`Operation`] for each variant of [`Command`], given the type that the variant wraps and the type of its
/// reply.
macro_rules! operations {
    ($($variant:ident($command:ty) -> $reply:ty { $pattern:pat => $value:expr })*) => {$(
        impl From<$command> for Command {
            fn from(command: $command) -> Command {
                Command::$variant(command.into())
            }
        }

        impl $crate::operation::Operation for $command {
            type Reply = $reply;

            fn reply(reply: Reply) -> Result<$reply, $crate::operation::UnexpectedReply> {
                match reply {
                    $pattern => Ok($value),
                    _ => Err($crate::operation::UnexpectedReply),
                }
            }
        }
    )*};
}

/// Implements `TryFrom` for extracting values from an enum of query answers. Each target type corresponds to one
/// variant, so the type selects the variant.
macro_rules! answers {
    ($answer:ident: $($type:ty { $pattern:pat => $value:expr })*) => {$(
        impl TryFrom<$answer> for $type {
            type Error = $crate::operation::UnexpectedReply;

            fn try_from(answer: $answer) -> Result<$type, $crate::operation::UnexpectedReply> {
                match answer {
                    $pattern => Ok($value),
                    _ => Err($crate::operation::UnexpectedReply),
                }
            }
        }
    )*};
}

pub(crate) use {answers, operations};
