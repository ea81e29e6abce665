//! A location keeps backups, each in a folder of its own. It is a directory, or a prefix in an S3 bucket.

mod bucket;
mod directory;
mod http;

use std::{collections::BTreeMap, fmt, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;

pub use self::bucket::S3;
use crate::Error;

#[derive(Clone)]
pub struct Location {
    shown: String,
    pub(crate) files: Arc<dyn Files>,
}

/// The parts of a file, in order.
pub(crate) type Parts = BoxStream<'static, Result<Bytes, Error>>;

/// What a folder contains.
#[derive(Default)]
pub(crate) struct Contents {
    pub folders: Vec<String>,
    /// The size of each file.
    pub files: BTreeMap<String, u64>,
}

/// The empty name of a folder means the location itself.
#[async_trait]
pub(crate) trait Files: Send + Sync {
    /// A folder that doesn't exist is empty.
    async fn list(&self, folder: &str) -> Result<Contents, Error>;
    /// Returns `None` if there is no such file.
    async fn read(&self, folder: &str, name: &str) -> Result<Option<Parts>, Error>;
    async fn create(&self, folder: &str, name: &str) -> Result<Box<dyn NewFile>, Error>;
    /// A file that is gone already is no error. The folder goes with its last file.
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
    /// Takes a directory or `s3://bucket/prefix`. Nothing is read or written yet.
    pub fn open(to: &str, s3: &S3) -> Result<Location, Error> {
        let files: Arc<dyn Files> = match to.strip_prefix("s3://") {
            Some(rest) => Arc::new(bucket::Bucket::open(rest, s3)?),
            None if to.is_empty() || to.contains("://") => {
                return Err(Error::Refused(format!("{to:?} is neither a directory nor like s3://bucket/prefix")));
            }
            None => Arc::new(directory::Directory(to.into())),
        };
        Ok(Location { shown: to.to_owned(), files })
    }

    /// Returns the location of a folder, for messages.
    pub fn show(&self, folder: &str) -> String {
        if folder.is_empty() { self.shown.clone() } else { format!("{}/{folder}", self.shown.trim_end_matches('/')) }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.shown)
    }
}
