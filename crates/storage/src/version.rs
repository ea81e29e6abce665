//! Records the storage format of a data directory in the file `VERSION`. A build refuses a newer format than its own.

use std::{
    fs::{self, File},
    io::{self, Write},
    path::Path,
};

use onceward_core::format::Format;

use crate::StorageError;

const FILE: &str = "VERSION";
/// The file is written under this name and then renamed, so that a crash never leaves a partial version file.
const NEW_FILE: &str = "VERSION.new";
const BUILD_VERSION: &str = env!("CARGO_PKG_VERSION");
/// The content of the file in format 2, which names no format.
const FORMAT_2: &str = "0.1.0";
/// A file that exists in every directory that RocksDB uses.
const ROCKSDB: &str = "CURRENT";

/// Returns the storage format of a directory. A new one gets the oldest format that its node's cluster may have.
pub(crate) fn read_or_init(dir: &Path) -> Result<Format, StorageError> {
    let text = match fs::read(dir.join(FILE)) {
        Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
        Err(error) if error.kind() == io::ErrorKind::NotFound && dir.join(ROCKSDB).exists() => return Ok(Format::ONE),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return write(dir, Format::FLOOR).map(|()| Format::FLOOR);
        }
        Err(error) => return Err(StorageError::io(dir, "reading the version", &error)),
    };
    let format = match text.trim() {
        FORMAT_2 => Some(Format::TWO),
        text => text.rsplit_once(", format ").and_then(|(_, number)| number.parse().ok()).map(Format),
    };
    // Every release writes either a format or a bare version number, so anything else is corruption.
    if format.is_none() && !text.trim().split('.').all(|part| part.parse::<u16>().is_ok()) {
        let detail = format!("it is marked \"{}\", which no version writes", text.trim().escape_debug());
        return Err(StorageError::Corrupt { place: dir.join(FILE).display().to_string(), detail });
    }
    let other = || StorageError::OtherVersion {
        dir: dir.to_owned(),
        found: text.trim().escape_debug().to_string(),
        own: BUILD_VERSION,
    };
    format.filter(|format| (Format::TWO..=Format::NEWEST).contains(format)).ok_or_else(other)
}

/// Writes the version file. It includes this build's version, so that an older build can report which one is needed.
pub(crate) fn write(dir: &Path, format: Format) -> Result<(), StorageError> {
    let text = format!("{BUILD_VERSION}, format {format}");
    replace_atomically(dir, &text).map_err(|error| StorageError::io(dir, "writing the version", &error))
}

fn replace_atomically(dir: &Path, text: &str) -> io::Result<()> {
    let new = dir.join(NEW_FILE);
    let mut file = File::create(&new)?;
    writeln!(file, "{text}")?;
    file.sync_all()?;
    fs::rename(new, dir.join(FILE))?;
    File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_directory_opens_only_if_its_format_is_supported() {
        let dir = tempfile::tempdir().unwrap();
        let (dir, file) = (dir.path(), dir.path().join(FILE));
        assert_eq!(read_or_init(dir).unwrap(), Format::FLOOR);
        assert_eq!(fs::read_to_string(&file).unwrap(), format!("{BUILD_VERSION}, format 9\n"));
        fs::write(dir.join(ROCKSDB), "").unwrap();
        write(dir, Format::NEWEST).unwrap();
        assert_eq!(read_or_init(dir).unwrap(), Format::NEWEST);
        fs::write(&file, "0.1.0\n").unwrap();
        assert_eq!(read_or_init(dir).unwrap(), Format::TWO);
        fs::write(&file, "9.9.9, format 3\r\n").unwrap();
        assert_eq!(read_or_init(dir).unwrap(), Format::THREE);
        for text in ["0.7.0, format 99", "0.0.9", "0.2.0, format 1", ""] {
            fs::write(&file, text).unwrap();
            let refused = read_or_init(dir).unwrap_err().to_string();
            assert!(refused.contains(&format!("is marked \"{text}\"")), "{refused}");
        }
        for (text, is_damage) in
            [("0.5.0, fnrmat 7", true), ("\0\0", true), ("0.7.0, format 99", false), ("0.0.9", false)]
        {
            fs::write(&file, text).unwrap();
            assert_eq!(matches!(read_or_init(dir), Err(StorageError::Corrupt { .. })), is_damage, "{text}");
        }
        fs::remove_file(&file).unwrap();
        assert_eq!(read_or_init(dir).unwrap(), Format::ONE);
    }
}
