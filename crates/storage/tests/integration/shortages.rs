//! Tests that a lack of file descriptors or permissions isn't reported as damage. Otherwise a node would quarantine
//! intact files to heal itself.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::{env, iter, thread};

use onceward_storage::{StorageError, StoreIntegrity};
use tempfile::tempdir;

use crate::damage::{count_all, write_and_close};
use crate::engine::open;

/// The environment variable that marks the child process, which runs with the resource limit.
const LIMITED: &str = "ONCEWARD_TEST_LIMITED";

/// Runs the calling test again through a program that limits its process, and returns true when it has passed there.
/// In that process, the same call returns false.
fn rerun_through(program: &[&str]) -> bool {
    if env::var_os(LIMITED).is_some() {
        return false;
    }
    let mut command = Command::new(program[0]);
    command.args(&program[1..]).arg(env::current_exe().unwrap()).args(["--exact", thread::current().name().unwrap()]);
    let output = command.env(LIMITED, "1").output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && printed.contains(" 1 passed;"), "{printed}");
    true
}

/// Opens a store and reads all of it during a resource shortage, which `begin` causes and `end` lifts. Asserts that no
/// damage is reported, and returns whether the read failed.
fn fails_without_damage<S>(begin: impl FnOnce(&Path) -> S, end: impl FnOnce(S)) -> bool {
    let dir = tempdir().unwrap();
    write_and_close(dir.path());
    let shortage = begin(dir.path());
    let read = open(dir.path()).and_then(count_all);
    end(shortage);
    assert!(!matches!(read, Err(StorageError::Corrupt { .. })), "{read:?}");
    let store = open(dir.path()).unwrap();
    assert_eq!(store.damaged_file(), None, "after {read:?}");
    assert_eq!(count_all(store).unwrap(), 600);
    read.is_err()
}

#[test]
fn running_out_of_file_descriptors_is_not_reported_as_corruption() {
    if rerun_through(&["prlimit", "--nofile=256"]) {
        return;
    }
    let all_but = |spare: usize| {
        let mut files = Vec::from_iter(iter::from_fn(|| File::open("/dev/null").ok()));
        files.truncate(files.len() - spare);
        files
    };
    let enough = (0..100).find(|spare| !fails_without_damage(|_| all_but(*spare), drop));
    assert!(enough.is_some_and(|spare| spare > 3), "{enough:?}");
}

#[test]
fn permission_error_is_not_reported_as_corruption() {
    // Drop root's capabilities, because root can read a file regardless of its permissions.
    let without_privileges = ["setpriv", "--bounding-set=-dac_override,-dac_read_search", "--inh-caps=-all"];
    if rustix::process::geteuid().is_root() && rerun_through(&without_privileges) {
        return;
    }
    let set_mode = |file: &Path, mode| fs::set_permissions(file, Permissions::from_mode(mode)).unwrap();
    for name in [".sst", ".blob", ".log", "MANIFEST", "CURRENT", "VERSION"] {
        let forbid = |dir: &Path| {
            let files = fs::read_dir(dir).unwrap().flatten();
            let named = files.filter(|file| file.file_name().to_string_lossy().contains(name));
            Vec::from_iter(named.map(|file| file.path()).inspect(|file| set_mode(file, 0)))
        };
        assert!(fails_without_damage(forbid, |files| files.iter().for_each(|file| set_mode(file, 0o600))), "{name}");
    }
}
