//! The file `DAMAGED`, which names a table file in which a read has met damage. A restart doesn't mend that.

use std::{fs, path::Path};

const FILE: &str = "DAMAGED";

/// Notes the table file that an error of the engine names, if it names one and the disk still works.
pub(crate) fn note(dir: &Path, detail: &str) {
    if let Some(name) = detail.split(['/', ' ', ':']).find(|word| word.ends_with(".sst")) {
        drop(fs::write(dir.join(FILE), name));
    }
}

/// Returns the noted file, unless the engine has replaced it.
pub(crate) fn noted(dir: &Path) -> Option<String> {
    let table = dir.join(fs::read_to_string(dir.join(FILE)).ok()?);
    table.is_file().then(|| table.display().to_string())
}
