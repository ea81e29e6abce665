//! The two ways in which a command or query ends early. A refusal is an ordinary reply to the caller, while a failure
//! to read rows is fatal.

use crate::rows::RowsError;

pub(crate) enum Stop<Refusal> {
    Refused(Refusal),
    Rows(RowsError),
}

impl<Refusal> From<RowsError> for Stop<Refusal> {
    fn from(error: RowsError) -> Self {
        Stop::Rows(error)
    }
}

impl<Refusal> Stop<Refusal> {
    /// Returns a refusal as `Ok`, so that it can be sent as the reply, and a storage error as `Err`.
    pub(crate) fn refusal(self) -> Result<Refusal, RowsError> {
        match self {
            Stop::Refused(refusal) => Ok(refusal),
            Stop::Rows(error) => Err(error),
        }
    }
}
