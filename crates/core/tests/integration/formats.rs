//! Checks that only the code for older formats depends on a shard's format.

use std::{fs, path::Path};

fn files_with_capability_checks(folder: &Path) -> Vec<String> {
    let mut found = Vec::new();
    for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
        if path.file_name().unwrap().to_string_lossy().starts_with("format") {
            continue;
        }
        if path.is_dir() {
            found.extend(files_with_capability_checks(&path));
        } else if fs::read_to_string(&path).unwrap().contains(".has(Capability::") {
            found.push(path.display().to_string());
        }
    }
    found
}

#[test]
fn only_modules_for_older_formats_check_capabilities() {
    assert_eq!(files_with_capability_checks(Path::new("src")), [""; 0]);
}
