//! Why a backup can't be taken or read.

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// Somebody must change something before another try makes sense.
    #[error("{0}")]
    Refused(String),
    /// The cluster can't serve now, but may in a moment.
    #[error("{0}")]
    Unavailable(String),
    /// The directory or the bucket has failed.
    #[error("{location}: {detail}")]
    Store { location: String, detail: String },
    #[error("the backup {backup} is cut off: {detail}")]
    CutOff { backup: String, detail: String },
    #[error("the backup {backup} is damaged: {detail}")]
    Damaged { backup: String, detail: String },
}

impl Error {
    /// Whether the backup itself is at fault.
    pub fn is_damage(&self) -> bool {
        matches!(self, Error::CutOff { .. } | Error::Damaged { .. })
    }
}
