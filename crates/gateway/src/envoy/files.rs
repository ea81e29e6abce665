//! Loads the files of `envoy.config`. As with envoyproxy/ratelimit, they may have any name and be in subdirectories.
//!
//! A directory may also hold notes and backups. So a file that can't be loaded is skipped with a warning, unless it is
//! *required*: the setting names it, it is a YAML file at the top of the directory, or its limits are in use.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use onceward_gates::envoy::rules::DomainConfig;
use onceward_tasks::text_file;
use tracing::warn;

use super::domains::DomainsByName;

/// The size above which a file is skipped unless it is required, because all files are read every second.
const OPTIONAL_BYTES_MAX: u64 = 16 << 20;

/// The text of each file, or why it can't be read.
type FileContents = BTreeMap<PathBuf, Result<String, String>>;

pub(super) struct ConfigFiles {
    root: PathBuf,
    /// Whether several files may configure the same domain.
    merges: bool,
    /// The files' contents at the last read, for detecting changes.
    texts: Option<FileContents>,
    /// The files whose limits are in use.
    in_use: BTreeSet<PathBuf>,
}

impl ConfigFiles {
    pub(super) fn new(root: PathBuf, merges: bool) -> ConfigFiles {
        ConfigFiles { root, merges, texts: None, in_use: BTreeSet::new() }
    }

    /// Reads all files and returns their domains. Returns `None` if the files are as they were at the last call.
    pub(super) fn load_if_changed(&mut self) -> Option<Result<DomainsByName, String>> {
        let mut texts = FileContents::new();
        self.read_path(&self.root, self.root.is_dir(), &mut texts);
        if self.texts.as_ref() == Some(&texts) {
            return None;
        }
        let loaded = self.load(&texts);
        self.texts = Some(texts);
        Some(loaded)
    }

    fn read_path(&self, path: &Path, is_directory: bool, texts: &mut FileContents) {
        let read = match is_directory {
            true => self.read_directory(path, texts).map(|()| None),
            false => self.read_file(path).map(Some),
        };
        texts.extend(read.map_err(|error| error.to_string()).transpose().map(|text| (path.to_owned(), text)));
    }

    /// Reads all files below `directory`. Hidden entries are skipped, because Kubernetes keeps a second copy of each
    /// file in a hidden directory. Symlinks to directories are not followed, so there are no cycles.
    fn read_directory(&self, directory: &Path, texts: &mut FileContents) -> io::Result<()> {
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            if !entry.file_name().as_encoded_bytes().starts_with(b".") {
                self.read_path(&entry.path(), entry.file_type()?.is_dir(), texts);
            }
        }
        Ok(())
    }

    fn read_file(&self, file: &Path) -> io::Result<String> {
        if !self.is_required_path(file) {
            let metadata = fs::metadata(file)?;
            if !metadata.is_file() || metadata.len() > OPTIONAL_BYTES_MAX {
                return Err(io::Error::other(format!("it is no regular file of at most {OPTIONAL_BYTES_MAX} bytes")));
            }
        }
        text_file::read(file)
    }

    /// Whether the setting names this path, or it is a YAML file at the top of the directory. These are loaded first.
    fn is_primary(&self, path: &Path) -> bool {
        let is_yaml = path.extension().is_some_and(|extension| extension == "yaml" || extension == "yml");
        path == self.root || is_yaml && path.parent() == Some(&self.root)
    }

    fn is_required_path(&self, path: &Path) -> bool {
        // A directory is required if a file in it is in use. Paths below a directory sort directly after it.
        let next_in_use = self.in_use.range(path.to_owned()..).next();
        self.is_primary(path) || next_in_use.is_some_and(|file| file.starts_with(path))
    }

    fn load(&mut self, texts: &FileContents) -> Result<DomainsByName, String> {
        let mut files: Vec<_> = texts.iter().collect();
        files.sort_by_key(|(file, _)| !self.is_primary(file));
        let (mut domains, mut in_use) = (BTreeMap::new(), BTreeSet::new());
        for (file, text) in files {
            match self.add_file(file, text, &mut domains) {
                Ok(()) => drop(in_use.insert(file.clone())),
                Err(error) if self.is_required_path(file) => return Err(format!("{}: {error}", file.display())),
                // The parser's errors quote the text, and an unrelated file may hold a secret.
                Err(_) if text.as_ref().is_ok_and(|text| !text.contains("domain")) => {
                    warn!(?file, error = "it names no domain", "a file in envoy.config is skipped");
                }
                Err(error) => warn!(?file, error, "a file in envoy.config is skipped"),
            }
        }
        self.in_use = in_use;
        Ok(domains.into_iter().map(|(name, domain)| (name, Arc::new(domain))).collect())
    }

    fn add_file(
        &self,
        file: &Path,
        text: &Result<String, String>,
        domains: &mut BTreeMap<String, DomainConfig>,
    ) -> Result<(), String> {
        let domain = DomainConfig::parse(text.as_ref()?).map_err(|error| error.to_string())?;
        for warning in &domain.warnings {
            warn!(?file, warning, "a part of a file in envoy.config has no effect");
        }
        match domains.entry(domain.name.clone()) {
            Entry::Vacant(entry) => drop(entry.insert(domain)),
            Entry::Occupied(entry) if self.merges => {
                entry.into_mut().merge(domain).map_err(|error| error.to_string())?
            }
            Entry::Occupied(_) => {
                let name = domain.name;
                return Err(format!("another file has the domain {name:?}, too; envoy.merge_domains would allow that"));
            }
        }
        Ok(())
    }
}
