//! What a store knows of damage to its files, and the steps by which its node gets rid of them.

use crate::StorageError;

pub trait Integrity: Send + Sync {
    /// Returns a file in which damage was found, by this process or an earlier one.
    fn damaged_file(&self) -> Option<String>;

    /// Begins to verify all files without delay. Returns the number of that round.
    fn begin_verifying(&self) -> u64;

    /// Returns whether this round or a later one has ended without finding damage.
    fn has_verified(&self, round: u64) -> bool;

    /// Fails unless the disk can hold a second copy of the store.
    fn expect_room_for_copy(&self) -> Result<(), StorageError>;

    /// Durably decides that the files are set aside when the store is next opened. It is empty then.
    fn set_aside(&self) -> Result<(), StorageError>;

    /// Deletes all files that were set aside.
    fn delete_set_aside(&self) -> Result<(), StorageError>;
}
