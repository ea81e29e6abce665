//! Hint files: small checksummed files that only save work. They are never synced, and the store works without one that
//! is missing or damaged.

use std::{fs, io::Write, path::Path};

use onceward_core::codec;
use serde::{Serialize, de::DeserializeOwned};

pub(super) fn read<T: DeserializeOwned>(file: &Path) -> Option<T> {
    let bytes = fs::read(file).ok()?;
    let (value, checksum) = bytes.split_last_chunk()?;
    (crc32c::crc32c(value).to_be_bytes() == *checksum).then(|| codec::decode(value).ok())?
}

pub(super) fn write(file: &Path, value: &impl Serialize) {
    let value = codec::encode(value);
    let bytes = [&value[..], &crc32c::crc32c(&value).to_be_bytes()].concat();
    // Overwriting in place needs no free space, and doesn't make the file system flush.
    let opened = fs::File::options().write(true).create(true).truncate(false).open(file);
    let written = opened.and_then(|mut file| file.write_all(&bytes).and_then(|()| file.set_len(bytes.len() as u64)));
    if let Err(error) = written {
        tracing::debug!(file = %file.display(), %error, "cannot write the file");
    }
}
