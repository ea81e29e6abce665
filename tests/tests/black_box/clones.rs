//! Clones that share the target directory of the scripts.

use std::{fs, os::unix::fs::symlink, path::Path, process::Command};

use crate::docs::ROOT;

/// Makes a clone whose program prints the value of this Rust expression.
fn clone(dir: &Path, expression: &str) {
    fs::create_dir_all(dir.join("crates")).unwrap();
    let manifest = "[package]\nname = 'word'\nedition = '2024'\n[[bin]]\nname = 'word'\npath = 'crates/main.rs'\n";
    fs::write(dir.join("Cargo.toml"), manifest).unwrap();
    fs::write(dir.join("crates/main.rs"), format!(r#"fn main() {{ print!("{{}}", {expression}) }}"#)).unwrap();
}

/// Returns what the clone's program prints, and whether cargo compiled it. The target directory is beside the clone.
fn run(clone: &Path) -> (String, bool) {
    run_after("true", clone)
}

/// Like [`run`], with a shell command between the script's start and cargo's.
fn run_after(command: &str, clone: &Path) -> (String, bool) {
    let script = r#". "$0/scripts/lib.sh" && cd "$1" && with_sources sh -c "$2 && cargo run --offline""#;
    let mut shell = Command::new("bash");
    shell.args(["-c", script, ROOT]).arg(clone).arg(command);
    let output = shell.env("CARGO_TARGET_DIR", clone.with_file_name("target")).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    (String::from_utf8(output.stdout).unwrap(), String::from_utf8_lossy(&output.stderr).contains("Compiling"))
}

#[test]
fn each_clone_gets_its_own_program_and_an_equal_one_compiles_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let [older, newer, equal] = ["older", "newer", "equal one"].map(|name| dir.path().join(name));
    clone(&older, r#""old""#);
    clone(&newer, r#""new""#);
    assert_eq!(run(&newer), ("new".to_owned(), true));
    assert_eq!(run(&older), ("old".to_owned(), true));
    clone(&equal, r#""old""#);
    assert_eq!(run(&equal), ("old".to_owned(), false));
    assert_eq!(run(&newer), ("new".to_owned(), true));
}

#[test]
fn a_program_that_holds_the_path_of_its_clone_is_compiled_for_each_one() {
    for variable in ["CARGO_MANIFEST_DIR", "CARGO_MANIFEST_PATH"] {
        let dir = tempfile::tempdir().unwrap();
        let [first, second] = ["first", "second one"].map(|name| dir.path().canonicalize().unwrap().join(name));
        clone(&first, &format!("env!({variable:?})"));
        clone(&second, &format!("env!({variable:?})"));
        for clone in [&first, &second, &first] {
            let (path, _) = run(clone);
            assert!(Path::new(&path).starts_with(clone), "the program of {clone:?} has the {variable} {path}");
            assert_eq!(run(clone), (path, false));
        }
    }
}

#[test]
fn a_clone_that_takes_the_place_of_another_gets_its_own_program() {
    let dir = tempfile::tempdir().unwrap();
    let [first, linked, moved, link] = ["first", "linked", "moved", "link"].map(|name| dir.path().join(name));
    for dir in [&first, &linked, &moved] {
        clone(dir, &format!("{:?}", dir.file_name().unwrap()));
    }
    for name in ["first", "linked"] {
        symlink(name, &link).unwrap();
        assert_eq!(run(&link).0, name);
        fs::remove_file(&link).unwrap();
    }
    assert_eq!(run(&first).0, "first");
    // A file system may give the copy the inode of the directory that was removed.
    fs::remove_dir_all(&first).unwrap();
    assert!(Command::new("cp").arg("-a").args([&linked, &first]).status().unwrap().success());
    assert_eq!(run(&first).0, "linked");
    fs::remove_dir_all(&first).unwrap();
    fs::rename(&moved, &first).unwrap();
    assert_eq!(run(&first).0, "moved");
    // Here only the files are replaced.
    assert!(Command::new("cp").arg("-aT").args([&linked, &first]).status().unwrap().success());
    assert_eq!(run(&first).0, "linked");
}

#[test]
fn an_edit_during_a_build_stays_out_of_other_clones() {
    let dir = tempfile::tempdir().unwrap();
    let [edited, other] = ["edited", "other"].map(|name| dir.path().join(name));
    clone(&edited, r#""old""#);
    clone(&other, r#""old""#);
    assert_eq!(run(&edited).0, "old");
    assert_eq!(run_after("sed -i s/old/new/ crates/main.rs", &edited).0, "new");
    assert_eq!(run(&other).0, "old");
}
