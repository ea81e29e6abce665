//! Tests of the client libraries and their middleware, installed and used as users would. `tests/clients/README.md`
//! describes the parts in other languages.

mod apps;
mod axum_app;
mod balancer;
mod bank;
mod bills;
mod cases;
mod conformance;
mod floods;
mod go;
mod kills;
mod leases;
mod outages;
mod packages;
mod receipts;
mod rust;
mod rust_leases;
mod scenarios;
mod shedding;

use std::{
    env,
    ffi::OsStr,
    fs,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use futures::future::join_all;
use onceward_tests::cluster::Cluster;
use serde_json::json;
use tempfile::TempDir;
use tokio::{
    process::Command,
    time::{Instant, sleep, timeout},
};

use crate::scripts::{GO, JAVASCRIPT, PYTHON, SCRIPT_MAX, assert_script_passes, installed};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
/// How long a test waits for what must happen.
const WAIT_MAX: Duration = Duration::from_secs(300);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_middleware_of_every_framework_behaves_like_a_gate() {
    require!(PYTHON, JAVASCRIPT, GO);
    let mut cluster = Cluster::builder().start().await;
    let strict = json!({ "rate": "1000/s", "on_unavailable": "deny" });
    cluster.api(1).put_policy("strict", strict).await.expect_status(201);
    leases::put_policies(&cluster.api(1)).await;
    let javascript = javascript_project(ROOT.as_ref()).await;
    floods::allow_open_files();
    let apps = apps::start_all(&cluster, javascript.path()).await;
    let mut faults = floods::no_flood_on_empty_buckets_is_admitted(&cluster, &apps).await;
    faults.extend(kills::killing_a_node_refuses_no_key_well_below_its_rate(&mut cluster, &apps).await);
    assert!(faults.is_empty(), "{}", faults.join("\n"));
    join_all(apps.iter().map(|app| cases::run_all(app, cluster.api(1)))).await;
    for app in apps.iter().filter(|app| app.name == "next") {
        cases::nextjs_proxy_and_route_share_one_client(app).await;
    }
    join_all(apps.iter().map(|app| leases::run_all(app, cluster.api(1)))).await;
    let dead = outages::a_node_is_killed_while_handlers_run(&mut cluster, &apps).await;
    outages::the_other_nodes_are_killed_too(&mut cluster, &apps, dead).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_client_for_python_passes_its_test_suite() {
    require!(PYTHON, JAVASCRIPT);
    let (cluster, repository) = (Cluster::builder().start().await, packages::repository().await);
    leases::put_policies(&cluster.api(1)).await;
    let mut pytest = python(&cluster, ["pytest", "-q", "-p", "no:cacheprovider"]);
    pytest.arg(tests_root(&cluster).await.join("tests/clients/python"));
    pytest.env("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1").arg("--basetemp").arg(cluster.dir().join("pytest"));
    succeeds(pytest.env("REPOSITORY_URL", packages::url(&repository))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_client_for_javascript_passes_its_test_suite() {
    require!(JAVASCRIPT);
    let (cluster, repository) = (Cluster::builder().start().await, packages::repository().await);
    leases::put_policies(&cluster.api(1)).await;
    let project = javascript_project(&tests_root(&cluster).await).await;
    let names = fs::read_dir(project.path()).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut tests = node(&cluster, project.path(), ["--test"]);
    tests.args(names.filter(|name| name.ends_with(".test.mjs")));
    succeeds(tests.env("REPOSITORY_URL", packages::url(&repository))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_client_for_python_does_what_its_readme_says() {
    require!(PYTHON);
    let mut script = Command::new(installed(PYTHON));
    script.arg("sdk/client.py");
    assert_script_passes(script, &mut Cluster::builder().start().await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_client_for_javascript_does_what_its_readme_says() {
    require!(JAVASCRIPT);
    let mut script = Command::new("node");
    script.arg("sdk/client.mjs").arg(installed(JAVASCRIPT));
    assert_script_passes(script, &mut Cluster::builder().start().await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_fakes_in_the_clients_respond_like_a_real_node() {
    require!(PYTHON, JAVASCRIPT);
    let (cluster, project) = (Cluster::builder().nodes(1).start().await, javascript_project(ROOT.as_ref()).await);
    let fake = onceward_client::testing::FakeCluster::start().await.unwrap();
    let mut pytest = python(&cluster, ["pytest", "-q", "-p", "no:cacheprovider", "clients/fakes"]);
    pytest.env("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1").env("JAVASCRIPT_PROJECT", project.path());
    succeeds(pytest.env("RUST_FAKE", &fake.url)).await;
}

/// Returns the directory with the clients' tests: the checkout, or a copy of the commit that `ONCEWARD_CLIENT_TESTS`
/// names.
async fn tests_root(cluster: &Cluster) -> PathBuf {
    let Some(commit) = env::var_os("ONCEWARD_CLIENT_TESTS") else { return ROOT.into() };
    let script = r#"git archive "$0" tests/clients clients/*/README.md | tar -xC "$1""#;
    succeeds(Command::new("sh").args(["-c", script]).arg(commit).arg(cluster.dir()).current_dir(ROOT)).await;
    cluster.dir().to_owned()
}

fn urls(cluster: &Cluster) -> Vec<String> {
    cluster.apis().into_iter().map(|api| api.url).collect()
}

/// Returns a command that runs a Python module, with the client on its path and the URLs of the nodes.
fn python(cluster: &Cluster, arguments: impl IntoIterator<Item: AsRef<OsStr>>) -> Command {
    let mut command = Command::new(installed(PYTHON));
    command.arg("-m").args(arguments).env("ONCEWARD_NODES", urls(cluster).join(" "));
    command.env("PYTHONPATH", format!("{ROOT}/clients/python/src:{ROOT}/tests/clients/python/apps"));
    command.env("PYTHONDONTWRITEBYTECODE", "1");
    command
}

/// Runs Node.js in a project from [`javascript_project`].
fn node(cluster: &Cluster, project: &Path, arguments: impl IntoIterator<Item: AsRef<OsStr>>) -> Command {
    let mut command = Command::new("node");
    command.args(arguments).current_dir(project).env("ONCEWARD_NODES", urls(cluster).join(" "));
    command
}

/// Creates a copy of `tests/clients/js` with the packed client. It is below the installed packages, so that Node.js
/// finds them.
async fn javascript_project(tests_root: &Path) -> TempDir {
    let project = tempfile::tempdir_in(installed(JAVASCRIPT)).unwrap();
    let client = project.path().join("node_modules/onceward-client");
    fs::create_dir_all(&client).unwrap();
    succeeds(Command::new("cp").arg("-r").arg(tests_root.join("tests/clients/js/.")).arg(project.path())).await;
    let mut pack = Command::new("npm");
    pack.args(["pack", "--silent", "--cache", ".cache", &format!("{ROOT}/clients/js")]).current_dir(project.path());
    let packed = project.path().join(succeeds(&mut pack).await.trim());
    succeeds(Command::new("tar").args(["--strip-components=1", "-xf"]).arg(packed).current_dir(&client)).await;
    // Tests run the examples of their own README.
    fs::copy(tests_root.join("clients/js/README.md"), client.join("README.md")).unwrap();
    project
}

/// Runs a command that must succeed, and returns its standard output.
async fn succeeds(command: &mut Command) -> String {
    command.stdin(Stdio::null()).kill_on_drop(true);
    let output = timeout(SCRIPT_MAX, command.output()).await.expect("the command ends").unwrap();
    let (said, errors) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{command:?}: {}\n{said}{errors}", output.status);
    said.into_owned()
}

async fn eventually<T>(what: &str, look: impl AsyncFn() -> Option<T>) -> T {
    let end = Instant::now() + WAIT_MAX / 3;
    loop {
        if let Some(found) = look().await {
            return found;
        }
        assert!(Instant::now() < end, "this never happened: {what}");
        sleep(Duration::from_millis(50)).await;
    }
}
