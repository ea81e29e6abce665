//! The errors of taking or reading a backup.

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A permanent error: a retry is pointless until the operator changes something.
    #[error("{0}")]
    Refused(String),
    /// The cluster is temporarily unavailable, so a retry may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// An operation on the directory or the bucket failed.
    #[error("{location}: {detail}")]
    Store { location: String, detail: String },
    #[error("the backup {backup} is cut off: {detail}")]
    Incomplete { backup: String, detail: String },
    #[error("the backup {backup} is damaged: {detail}")]
    Damaged { backup: String, detail: String },
}

impl Error {
    /// Returns whether the backup itself is incomplete or damaged.
    pub fn is_damage(&self) -> bool {
        matches!(self, Error::Incomplete { .. } | Error::Damaged { .. })
    }
}
