//! The released program has nothing that only tests need.

use std::{fs, process::Command};

use memchr::memmem;
use onceward_tests::node::binary;

#[test]
fn release_binary_contains_no_fault_injection_code() {
    let program = binary();
    let bytes = fs::read(&program).unwrap();
    for name in ["ONCEWARD_FAULT", "answer-before-apply", "monotonic_rate_ppm"] {
        assert!(memmem::find(&bytes, name.as_bytes()).is_none(), "{name} is in {}", program.display());
    }
    let check = || {
        let mut command = Command::new(&program);
        command.args(["config", "check"]).env_clear();
        command
    };
    let with_fault = check().env("ONCEWARD_FAULT", "no-such").output().unwrap();
    assert!(with_fault.status.success(), "{with_fault:?}");
    assert_eq!(with_fault.stdout, check().output().unwrap().stdout);
}
