//! This crate writes and reads backups. A backup is a folder with one snapshot file for each shard, and a manifest that
//! is written last.
//!
//! A [`Place`] is a directory or an S3 bucket that keeps such folders. [`take()`] copies the shards of a [`Source`] into a
//! new one, and that trait is all that this crate knows of a cluster. [`Place::choose`] finds a [`Backup`] to read, and
//! [`Place::prune`] deletes old ones.

mod catalog;
mod error;
mod manifest;
mod name;
mod place;
mod read;
mod retention;
mod take;
#[cfg(test)]
mod tests;

pub use catalog::Listed;
pub use error::Error;
pub use manifest::{Manifest, ShardFile};
pub use place::{Place, S3};
pub use read::{Backup, Pieces};
pub use take::{Cluster, Plan, Progress, ShardStream, Source, take};
