//! Runs `tests/clients/receipts`: applications, workers and logins on real databases.

use std::time::Duration;

use onceward_tests::cluster::Cluster;
use tempfile::TempDir;
use tokio::{process::Command, time::sleep};

use super::{ROOT, go, javascript_project, python, succeeds};
use crate::scripts::{GO, JAVASCRIPT, PYTHON};

async fn start(file: &str) -> (Cluster, Command, TempDir) {
    let cluster = Cluster::builder().with_gates().set("webhooks.allow_private", vec!["127.0.0.0/8"]).start().await;
    let project = javascript_project(ROOT.as_ref()).await;
    let mut pytest = python(&cluster, ["pytest", "-q", "-p", "no:cacheprovider", &format!("clients/receipts/{file}")]);
    pytest.env("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1").arg("--basetemp").arg(cluster.dir().join("pytest"));
    pytest.env("JAVASCRIPT_PROJECT", project.path()).env("ONCEWARD_GATE", &cluster.gates()[0].url);
    pytest.env("ONCEWARD_BIN", onceward_tests::node::binary());
    if std::env::var_os(GO).is_some() {
        pytest.env("GO_TILL", go::build("till", cluster.dir()).await).envs([go::HALT_ON_RACE]);
    }
    (cluster, pytest, project)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_request_commits_atomically_however_it_ends() {
    require!(PYTHON, JAVASCRIPT, GO, "initdb");
    let (_cluster, mut pytest, _project) = start("test_requests.py").await;
    succeeds(&mut pytest).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn python_receipt_takes_effect_or_is_refused_and_needs_no_cron() {
    require!(PYTHON, JAVASCRIPT, "initdb");
    let (_cluster, mut pytest, _project) = start("test_layers.py").await;
    succeeds(pytest.args(["clients/receipts/test_strays.py", "clients/receipts/test_sweeper.py"])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_event_in_python_exists_only_if_its_transaction_commits() {
    require!(PYTHON, JAVASCRIPT, "initdb");
    let (_cluster, mut pytest, _project) = start("test_outbox.py").await;
    succeeds(&mut pytest).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_receipt_in_go_shares_its_table_with_javascript() {
    require!(PYTHON, JAVASCRIPT, GO, "initdb");
    let (_cluster, mut pytest, _project) = start("test_go.py").await;
    succeeds(pytest.arg("clients/receipts/test_outbox_go.py")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn handlers_behave_the_same_with_and_without_an_idempotency_key() {
    require!(PYTHON, JAVASCRIPT, "initdb");
    let (_cluster, mut pytest, _project) = start("test_sessions.py").await;
    succeeds(pytest.arg("clients/receipts/test_orms.py")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_recipes_work_with_their_frameworks() {
    require!(PYTHON, JAVASCRIPT, "redis-server", "initdb");
    let (mut cluster, mut pytest, _project) = start("test_recipes.py").await;
    succeeds(pytest.args(["clients/receipts/test_tasks.py", "clients/receipts/test_nest.py"])).await;
    cluster.assert_equal_state().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn payments_in_django_outlast_kills_and_freezes() {
    require!(PYTHON, JAVASCRIPT, "initdb");
    assert_payments_survive_faults("django").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn payments_in_sqlalchemy_outlast_kills_and_freezes() {
    require!(PYTHON, JAVASCRIPT, "initdb");
    assert_payments_survive_faults("flask or fastapi").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn payments_in_node_outlast_kills_and_freezes() {
    require!(PYTHON, JAVASCRIPT, "initdb");
    assert_payments_survive_faults("express or prisma").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn payments_in_go_outlast_kills_and_freezes() {
    require!(PYTHON, JAVASCRIPT, GO, "initdb");
    // Each test of Django also has "go" in its name.
    assert_payments_survive_faults("golang").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn payments_in_gin_and_echo_with_pgx_outlast_kills_and_freezes() {
    require!(PYTHON, JAVASCRIPT, GO, "initdb");
    assert_payments_survive_faults("pgx").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_without_keys_outlast_kills_and_two_minutes_without_a_cluster() {
    require!(PYTHON, JAVASCRIPT, GO, "initdb");
    let (mut cluster, mut pytest, _project) = start("test_outage.py").await;
    let orders = tempfile::tempdir().unwrap();
    let obey = async {
        for state in ["down", "up"] {
            while !orders.path().join(state).exists() {
                sleep(Duration::from_millis(100)).await;
            }
            if state == "down" {
                cluster.kill_all();
            } else {
                cluster.start_all();
            }
            std::fs::remove_file(orders.path().join(state)).unwrap();
        }
        std::future::pending().await
    };
    tokio::select! {
        () = obey => {}
        _ = succeeds(pytest.env("NODE_ORDERS", orders.path())) => {}
    }
}

/// Runs the script that injects faults into the applications, while killing and freezing the nodes.
async fn assert_payments_survive_faults(apps: &str) {
    let (mut cluster, mut pytest, _project) = start("test_faults.py").await;
    let faults = async {
        for (node, is_kill) in (1..=3).cycle().zip([true, false].into_iter().cycle()) {
            sleep(Duration::from_secs(4)).await;
            if is_kill {
                cluster.kill(node)
            } else {
                cluster.node(node).pause()
            }
            sleep(Duration::from_secs(3)).await;
            if is_kill {
                cluster.start(node)
            } else {
                cluster.node(node).resume()
            }
            cluster.wait_ready(node).await;
        }
    };
    tokio::select! {
        said = succeeds(pytest.args(["-s", "-k", apps])) => println!("{said}"),
        () = faults => unreachable!("the faults go on"),
    }
}
