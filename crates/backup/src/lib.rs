//! This crate writes and reads backups. A backup is a folder with one snapshot file for each shard, and a manifest that
//! is written last.
//!
//! A [`Location`] is a directory or an S3 bucket that holds such folders. [`take()`] copies the shards of a
//! [`BackupSource`] into a new folder, and that trait is all that this crate knows about a cluster.
//! [`Location::select_backup`] finds a [`Backup`] to read, and [`Location::prune`] deletes old backups.

mod catalog;
mod error;
mod location;
mod manifest;
mod name;
mod read;
mod retention;
mod take;
#[cfg(test)]
mod tests;

pub use catalog::CatalogEntry;
pub use error::Error;
pub use location::{Location, S3Config};
pub use manifest::{Manifest, ShardFile};
pub use read::{Backup, ShardFileReader};
pub use take::{BackupJob, BackupProgress, BackupSource, ClusterInfo, ShardStream, take_backup};
