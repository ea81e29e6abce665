//! Finds the configuration files in folders.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use crate::{error::CliError, output::print_notice};

pub const EXTENSIONS: [&str; 3] = [".yaml", ".yml", ".json"];
/// Extensions that clearly belong to files. A name with any other extension may be a folder, like `shop.example.com`.
const KNOWN_FILE_EXTENSIONS: &str = "bak crt csv env html key lock log md pdf pem pid png py rst sh sock toml txt";
/// Files with this suffix are skipped, because a copy of the JSON schema for an editor may be among the configuration
/// files.
const SCHEMA_ENDING: &str = ".schema.json";

/// Returns the configuration files in a folder and its subfolders. Hidden entries are skipped, because Kubernetes keeps
/// a second copy of each file in one. Symlinks are followed, and `seen` makes sure that each folder is visited once.
pub fn files_in(folder: &Path, prunes: bool, seen: &mut BTreeSet<PathBuf>) -> Result<Vec<PathBuf>, CliError> {
    let failure = |error: std::io::Error| CliError::new(error.to_string()).with_location(folder.display());
    let mut files = Vec::new();
    if !seen.insert(folder.canonicalize().map_err(failure)?) {
        return Ok(files);
    }
    for entry in fs::read_dir(folder).map_err(failure)? {
        let entry = entry.map_err(failure)?;
        let name = entry.file_name().to_string_lossy().to_lowercase();
        if name.starts_with('.') || name.ends_with(SCHEMA_ENDING) {
            continue;
        }
        let (path, is_configuration) = (entry.path(), EXTENSIONS.iter().any(|extension| name.ends_with(extension)));
        let is_file =
            name.rsplit_once('.').is_some_and(|(_, end)| KNOWN_FILE_EXTENSIONS.split(' ').any(|known| known == end));
        match fs::metadata(&path) {
            Ok(metadata) if metadata.is_dir() => files.extend(files_in(&path, prunes, seen)?),
            _ if is_configuration => files.push(path),
            Ok(_) => {}
            Err(error) if prunes && !is_file => {
                let why = format!("{error}; --prune would delete the entries of a folder that this link may stand for");
                return Err(CliError::new(why).with_location(path.display()));
            }
            Err(error) => print_notice(&format!("warning: {} is left out: {error}", path.display())),
        }
    }
    files.sort();
    Ok(files)
}
