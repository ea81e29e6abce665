//! Backups in a local directory. Their files are readable only by the owner.

use std::{
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use futures::{StreamExt, stream};
use tokio::{
    fs::{self, DirBuilder, File},
    io::{AsyncReadExt, AsyncWriteExt},
};

use super::{ByteStream, FileStore, FolderListing, NewFile};
use crate::Error;

const READ_BYTES: usize = 1 << 20;
/// A file is synced after this many bytes. One large sync would delay the log of a node on the same disk.
const SYNC_BYTES: usize = 4 << 20;

pub(super) struct Directory(pub PathBuf);

fn io_error_at(path: &Path) -> impl Fn(io::Error) -> Error + '_ {
    move |error| Error::Store { location: path.display().to_string(), detail: error.to_string() }
}

/// Turns a `NotFound` error into `None`, because a backup may be deleted while it is being read.
fn ignore_not_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

async fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(if path.as_os_str().is_empty() { Path::new(".") } else { path }).await?.sync_all().await
}

/// Creates a directory and its missing parents, and syncs them to disk.
async fn make_directory(path: &Path) -> io::Result<()> {
    let missing = path.ancestors().take_while(|above| !above.as_os_str().is_empty() && !above.exists()).count();
    DirBuilder::new().recursive(true).mode(0o700).create(path).await?;
    let changed: Vec<&Path> = path.ancestors().skip(1).take(missing).collect();
    for directory in changed {
        sync_directory(directory).await?;
    }
    Ok(())
}

#[async_trait]
impl FileStore for Directory {
    async fn list(&self, folder: &str) -> Result<FolderListing, Error> {
        let (path, mut contents) = (self.0.join(folder), FolderListing::default());
        let Some(mut entries) = ignore_not_found(fs::read_dir(&path).await).map_err(io_error_at(&path))? else {
            return Ok(contents);
        };
        while let Some(entry) = entries.next_entry().await.map_err(io_error_at(&path))? {
            let metadata = ignore_not_found(fs::metadata(entry.path()).await).map_err(io_error_at(&path))?;
            match (entry.file_name().into_string(), metadata) {
                (Ok(name), Some(metadata)) if metadata.is_dir() => contents.folders.push(name),
                (Ok(name), Some(metadata)) => _ = contents.files.insert(name, metadata.len()),
                _ => {}
            }
        }
        Ok(contents)
    }

    async fn read(&self, folder: &str, name: &str) -> Result<Option<ByteStream>, Error> {
        let path = self.0.join(folder).join(name);
        let Some(file) = ignore_not_found(File::open(&path).await).map_err(io_error_at(&path))? else {
            return Ok(None);
        };
        let parts = stream::try_unfold((file, path), |(mut file, path)| async move {
            let mut part = BytesMut::with_capacity(READ_BYTES);
            let read = file.read_buf(&mut part).await.map_err(io_error_at(&path))?;
            Ok::<_, Error>((read > 0).then(|| (part.freeze(), (file, path))))
        });
        Ok(Some(parts.boxed()))
    }

    async fn create(&self, folder: &str, name: &str) -> Result<Box<dyn NewFile>, Error> {
        let folder = self.0.join(folder);
        make_directory(&folder).await.map_err(io_error_at(&folder))?;
        let (part, path) = (folder.join(format!("{name}.part")), folder.join(name));
        let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&part).await;
        let file = file.map_err(io_error_at(&part))?;
        Ok(Box::new(PartFile { file, folder, part, path, unsynced_bytes: 0 }))
    }

    async fn remove(&self, folder: &str, name: &str) -> Result<(), Error> {
        let folder = self.0.join(folder);
        let path = folder.join(name);
        ignore_not_found(fs::remove_file(&path).await).map_err(io_error_at(&path))?;
        // Removing the folder fails as long as it contains other files.
        if fs::remove_dir(&folder).await.is_err() {
            ignore_not_found(sync_directory(&folder).await).map_err(io_error_at(&folder))?;
        }
        Ok(())
    }
}

struct PartFile {
    file: File,
    folder: PathBuf,
    /// The temporary path of the file until it is finished.
    part: PathBuf,
    path: PathBuf,
    unsynced_bytes: usize,
}

#[async_trait]
impl NewFile for PartFile {
    async fn write(&mut self, bytes: Bytes) -> Result<(), Error> {
        self.file.write_all(&bytes).await.map_err(io_error_at(&self.part))?;
        // Tokio writes in the background, and a sync would not report that write's error.
        self.file.flush().await.map_err(io_error_at(&self.part))?;
        self.unsynced_bytes += bytes.len();
        if self.unsynced_bytes >= SYNC_BYTES {
            self.unsynced_bytes = 0;
            self.file.sync_data().await.map_err(io_error_at(&self.part))?;
        }
        Ok(())
    }

    async fn finish(self: Box<Self>) -> Result<(), Error> {
        self.file.sync_all().await.map_err(io_error_at(&self.part))?;
        fs::rename(&self.part, &self.path).await.map_err(io_error_at(&self.path))?;
        sync_directory(&self.folder).await.map_err(io_error_at(&self.folder))
    }
}
