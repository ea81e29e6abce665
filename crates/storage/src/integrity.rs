//! The interface through which a node detects damaged files in its store, and quarantines them in order to heal itself.

use crate::StorageError;

pub trait StoreIntegrity: Send + Sync {
    /// Returns the name of a file in which this process or an earlier one has found damage.
    fn damaged_file(&self) -> Option<String>;

    /// Starts a verification pass over all files at once. Returns the number of that pass.
    fn start_verification(&self) -> u64;

    /// Returns whether the verification pass `round`, or a later one, has finished without finding damage.
    fn has_verified(&self, round: u64) -> bool;

    /// Checks that the disk has free space for a second copy of the store.
    fn check_space_for_copy(&self) -> Result<(), StorageError>;

    /// Durably marks the store's files for quarantine. The next open moves them away, and starts with an empty store.
    fn quarantine(&self) -> Result<(), StorageError>;

    /// Deletes all quarantined files.
    fn delete_quarantined(&self) -> Result<(), StorageError>;
}
