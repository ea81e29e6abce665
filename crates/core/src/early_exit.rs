//! The two ways in which a command or query ends early. A refusal is an ordinary reply to the caller, while a failure
//! to read rows is fatal.

use crate::rows::RowsError;

pub(crate) enum EarlyExit<Refusal> {
    Refused(Refusal),
    Rows(RowsError),
}

impl<Refusal> From<RowsError> for EarlyExit<Refusal> {
    fn from(error: RowsError) -> Self {
        EarlyExit::Rows(error)
    }
}

impl<Refusal> EarlyExit<Refusal> {
    /// Returns a refusal as `Ok`, so that it can be sent as the reply, and a storage error as `Err`.
    pub(crate) fn into_refusal(self) -> Result<Refusal, RowsError> {
        match self {
            EarlyExit::Refused(refusal) => Ok(refusal),
            EarlyExit::Rows(error) => Err(error),
        }
    }
}
