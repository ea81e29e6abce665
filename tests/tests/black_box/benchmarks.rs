//! End-to-end test of the benchmark comparison, from its command line to its tables.

use std::{fs, process::Command};

use onceward_tests::node::binary;

#[test]
fn the_benchmarks_give_every_system_its_row_and_draw_the_plot() {
    require!("redis-server", "initdb");
    let dir = tempfile::tempdir().unwrap();
    let plot = dir.path().join("plot.svg");
    let mut comparison = Command::new(binary().with_file_name("onceward-bench"));
    // Without Onceward, and as short as it can be.
    comparison.args(["--compare", "--systems", "redis,postgres,nothing", "--workloads", "one-key,two-shards"]);
    comparison.args(["--connections", "4", "--rates", "100", "--rounds", "1", "--seconds", "1", "--plot"]).arg(&plot);
    let output = comparison.env("TMPDIR", "/tmp").output().unwrap();
    let (tables, notes) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{notes}");
    for system in ["Redis, in memory", "PostgreSQL", "a server that does nothing"] {
        assert!(tables.contains(&format!("| {system} |")), "{system} has no row\n{tables}\n{notes}");
    }
    assert!(!notes.contains("unexpected answers"), "{notes}");
    let has_two_limits = |system: &str| {
        let row = tables.lines().find(|line| line.starts_with(&format!("| {system} |")));
        row.map(|row| !row.contains('–'))
    };
    assert_eq!(has_two_limits("Redis, in memory"), Some(true), "{tables}");
    assert_eq!(has_two_limits("a server that does nothing"), Some(false), "{tables}");
    assert!(!tables.contains("does not keep up"), "100 checks a second are few\n{tables}");
    assert!(fs::read_to_string(&plot).unwrap().starts_with("<svg"));
}
