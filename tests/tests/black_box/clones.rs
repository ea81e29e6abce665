//! Clones that share the target directory of the scripts.

use std::{fs, path::Path, process::Command};

use crate::docs::ROOT;

fn clone(dir: &Path, word: &str) {
    fs::create_dir_all(dir.join("crates")).unwrap();
    let manifest = "[package]\nname = 'word'\nedition = '2024'\n[[bin]]\nname = 'word'\npath = 'crates/main.rs'\n";
    fs::write(dir.join("Cargo.toml"), manifest).unwrap();
    fs::write(dir.join("crates/main.rs"), format!("fn main() {{ print!({word:?}) }}")).unwrap();
}

#[test]
fn each_clone_gets_its_own_program_and_an_equal_one_compiles_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let run = |name: &str| {
        let mut shell = Command::new("bash");
        shell.args(["-c", r#". "$0/scripts/lib.sh" && date_sources && cargo run --offline"#, ROOT]);
        shell.env("CARGO_TARGET_DIR", dir.path().join("target")).current_dir(dir.path().join(name));
        let output = shell.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        (String::from_utf8(output.stdout).unwrap(), String::from_utf8_lossy(&output.stderr).contains("Compiling"))
    };
    clone(&dir.path().join("older"), "old");
    clone(&dir.path().join("newer"), "new");
    assert_eq!(run("newer"), ("new".to_owned(), true));
    assert_eq!(run("older"), ("old".to_owned(), true));
    clone(&dir.path().join("equal one"), "old");
    assert_eq!(run("equal one"), ("old".to_owned(), false));
    assert_eq!(run("newer"), ("new".to_owned(), true));
}
