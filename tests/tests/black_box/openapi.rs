//! Runs Schemathesis against every operation in `/openapi.json`, with thousands of valid and invalid values.

use std::process::Stdio;

use onceward_tests::cluster::Cluster;
use tokio::process::Command;

use crate::scripts::{PYTHON, SCRIPT_MAX, installed};

const CHECKS: &str = "not_a_server_error,status_code_conformance,content_type_conformance,response_schema_conformance,\
                      response_headers_conformance";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_response_conforms_to_the_openapi_document() {
    require!(PYTHON);
    // The endpoint URLs are generated, so nothing may be sent to them. Nothing listens at this proxy.
    let mut cluster = Cluster::builder().set("webhooks.proxy", "http://127.0.0.1:9").start().await;
    let mut command = Command::new(installed(PYTHON));
    command.args(["-m", "schemathesis.cli", "run", &format!("{}/openapi.json", cluster.api(1).url)]);
    command.args(["--phases", "coverage", "--checks", CHECKS, "--seed", "1", "--continue-on-failure"]);
    // A begin of the example's key may ask to wait for 30 s.
    command.args(["--request-timeout", "40"]);
    // Otherwise Schemathesis would remove nodes.
    command.args(["--exclude-path-regex", "^/v1/cluster"]);
    // Schemathesis leaves files in its working directory.
    command.current_dir(cluster.dir());
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let output = tokio::time::timeout(SCRIPT_MAX, command.output()).await.expect("it ends").unwrap();
    let said = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{}\n{said}", output.status);
    let cases = said.lines().find_map(|line| line.trim().split_once(" generated")?.0.parse::<u32>().ok());
    assert!(cases.is_some_and(|cases| cases > 2_000), "too few cases:\n{said}");
    cluster.assert_equal_state().await;
}
