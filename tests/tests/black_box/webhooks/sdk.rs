//! Tests that software for Svix works with Onceward: its official SDKs, and the official packages that verify Standard
//! Webhooks.

use onceward_tests::loopback::rerun_in_namespace;
use tokio::process::Command;

use super::{cluster, schedule};
use crate::scripts::{JAVASCRIPT, PYTHON, assert_script_passes, installed};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_official_svix_sdk_for_python_works_with_only_its_server_url_changed() {
    require!(PYTHON);
    // The script tries an endpoint with a private address.
    if rerun_in_namespace() {
        return;
    }
    let mut cluster = cluster()
        .set("webhooks.strict_event_types", true)
        .set("webhooks.retry_schedule_ms", schedule(&[200, 200]))
        .start()
        .await;
    let mut script = Command::new(installed(PYTHON));
    script.arg("sdk/webhooks.py");
    assert_script_passes(script, &mut cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_official_svix_sdk_for_javascript_works_with_only_its_server_url_changed() {
    require!(JAVASCRIPT);
    let mut cluster = cluster().set("webhooks.retry_schedule_ms", schedule(&[200, 200])).start().await;
    let mut script = Command::new("node");
    script.arg("sdk/webhooks.mjs").arg(installed(JAVASCRIPT));
    assert_script_passes(script, &mut cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_call_and_parameter_of_the_svix_sdk_for_python_works_or_is_refused_by_name() {
    require!(PYTHON);
    // The script stores a disabled endpoint at Svix Play, whose name the node looks up.
    if rerun_in_namespace() {
        return;
    }
    let mut cluster = cluster().data_shards(2).set("webhooks.retry_schedule_ms", schedule(&[1])).start().await;
    let mut script = Command::new(installed(PYTHON));
    script.args(["-B", "sdk/svix_calls.py"]);
    assert_script_passes(script, &mut cluster).await;
}
