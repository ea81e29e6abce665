//! Tests of programs that use none of our clients: apps behind a gate, generated clients, and plain HTTP. The cases are
//! in `tests/languages`.

use std::process::Stdio;

use onceward_tests::cluster::Cluster;
use tokio::{process::Command, time::timeout};

use crate::scripts::{JAVASCRIPT, PYTHON, SCRIPT_MAX, installed};

async fn passes(file: &str) {
    let builder = Cluster::builder().data_shards(1).with_gates();
    let mut cluster = builder
        .set("webhooks.allow_private", vec!["127.0.0.0/8".to_owned()])
        .set("webhooks.proxy", "http://127.0.0.1:9")
        .start()
        .await;
    let gates: Vec<_> = cluster.gates().into_iter().map(|gate| gate.url).collect();
    let mut pytest = Command::new(installed(PYTHON));
    pytest
        .args(["-B", "-m", "pytest", "-q", "-p", "no:cacheprovider", file, "--basetemp"])
        .arg(cluster.dir().join("pytest"));
    pytest.env("ONCEWARD_NODES", cluster.api(1).url).env("GATES", gates.join(" "));
    pytest.env("ONCEWARD_BIN", onceward_tests::node::binary());
    pytest.env("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1").stdin(Stdio::null()).kill_on_drop(true);
    let output = timeout(SCRIPT_MAX, pytest.output()).await.expect("it ends").unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
    cluster.assert_equal_state().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_gate_reads_a_request_as_rails_php_django_and_express_do() {
    require!(PYTHON, JAVASCRIPT, "puma", "php");
    passes("languages/test_gates.py").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ordinary_calls_of_a_public_api_are_billed_once() {
    require!(PYTHON, JAVASCRIPT);
    passes("languages/test_public_api.py").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn api_accepts_json_as_serializers_of_other_languages_write_it() {
    require!(PYTHON);
    passes("languages/test_api.py").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn generated_clients_check_replay_and_publish() {
    require!(PYTHON, JAVASCRIPT, "java", "go", "ONCEWARD_GENERATOR");
    passes("languages/test_generated.py").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_gate_and_one_table_make_rails_payments_idempotent_on_postgresql_and_mysql() {
    require!(PYTHON, "puma", "initdb", "mysqld");
    passes("languages/test_once.py").await;
}
