//! A backup location is a directory, or a prefix in an S3 bucket. It holds each backup in a separate folder.

mod bucket;
mod directory;
mod http;

use std::{collections::BTreeMap, fmt, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;

pub use self::bucket::S3Config;
use crate::Error;

#[derive(Clone)]
pub struct Location {
    display_name: String,
    pub(crate) files: Arc<dyn FileStore>,
}

/// A file's contents as a stream of byte chunks.
pub(crate) type ByteStream = BoxStream<'static, Result<Bytes, Error>>;

/// The subfolders and files of a folder.
#[derive(Default)]
pub(crate) struct FolderListing {
    pub folders: Vec<String>,
    /// The size in bytes of each file, by name.
    pub files: BTreeMap<String, u64>,
}

/// The file operations that backups need from a directory or a bucket. An empty folder name means the root of the
/// location.
#[async_trait]
pub(crate) trait FileStore: Send + Sync {
    /// Lists a folder. One that doesn't exist is listed as empty.
    async fn list(&self, folder: &str) -> Result<FolderListing, Error>;
    /// Returns whether a folder is deleted, although it is still listed.
    async fn is_deleted(&self, _folder: &str) -> bool {
        false
    }
    /// Opens a file for reading. Returns `None` if it doesn't exist.
    async fn read(&self, folder: &str, name: &str) -> Result<Option<ByteStream>, Error>;
    async fn create(&self, folder: &str, name: &str) -> Result<Box<dyn NewFile>, Error>;
    /// Returns whether a lock protects any of these files from deletion. Fails if that can't be known.
    async fn is_any_locked(&self, _folder: &str, _names: &[String]) -> Result<bool, Error> {
        Ok(false)
    }
    /// Deletes a file, and succeeds if it doesn't exist. Deleting a folder's last file also deletes the folder.
    async fn remove(&self, folder: &str, name: &str) -> Result<(), Error>;
}

/// A file that appears under its name only when it is finished.
#[async_trait]
pub(crate) trait NewFile: Send {
    async fn write(&mut self, bytes: Bytes) -> Result<(), Error>;
    /// Makes the file durable.
    async fn finish(self: Box<Self>) -> Result<(), Error>;
}

impl Location {
    /// Opens the location `to`, which is a directory path or `s3://bucket/prefix`. Nothing is read or written yet.
    pub fn open(to: &str, s3: &S3Config) -> Result<Location, Error> {
        let files: Arc<dyn FileStore> = match to.strip_prefix("s3://") {
            Some(rest) => Arc::new(bucket::Bucket::open(rest, s3)?),
            None if to.is_empty() || to.contains("://") => {
                return Err(Error::Refused(format!("{to:?} is neither a directory nor like s3://bucket/prefix")));
            }
            None => Arc::new(directory::Directory(to.into())),
        };
        Ok(Location { display_name: to.to_owned(), files })
    }

    /// Returns the full path or URL of a folder, for messages.
    pub fn display_path(&self, folder: &str) -> String {
        if folder.is_empty() {
            self.display_name.clone()
        } else {
            format!("{}/{folder}", self.display_name.trim_end_matches('/'))
        }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.display_name)
    }
}
