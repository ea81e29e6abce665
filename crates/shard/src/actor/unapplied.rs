//! A file for tests, which shows the shards on which this node has admitted checks from memory that no applied log
//! entry covers yet. It survives a kill -9, so a test can tell whether its kill hit such a moment. Only builds with the
//! feature `faults` write it.
//!
//! The file has one byte for each shard: 1 if there are such checks, and otherwise 0.

use std::{fs::File, io, os::unix::fs::FileExt, path::Path, sync::OnceLock};

use onceward_core::{cluster::ShardId, limits::LeaderBuckets};

static FILE: OnceLock<File> = OnceLock::new();

/// Creates the file in which the node shows tests whether it has unlogged checks. Call this once, before the node
/// starts.
pub fn create_unapplied_file(file: &Path) -> io::Result<()> {
    let file = File::create(file)?;
    FILE.get_or_init(|| file);
    Ok(())
}

/// Writes to the test file whether the shard has unlogged checks. The caller holds the lock of the shard's cache, which
/// keeps these writes in order.
pub(crate) fn write_unlogged_flag(shard: ShardId, memory: &LeaderBuckets) {
    if let Some(file) = FILE.get() {
        file.write_all_at(&[u8::from(memory.has_unlogged_tokens())], shard.0.into())
            .expect("a file of tests can be written");
    }
}
