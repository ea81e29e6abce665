//! Tests that the settings and commands rendered by the Helm chart run a real cluster. `scripts/chart-test` tests the
//! chart on Kubernetes itself.

mod release;

use std::fs;

use onceward_tests::{loopback::rerun_in_namespace, node::Node};
use serde_json::{Value, json};

use crate::{WAIT_MAX, docs::ROOT, until};
use release::{HelmRelease, of_kind, render, render_chart};

const SETTINGS: &str = "[storage]\nmin_free_bytes = 0\n";

/// Returns the Helm values of a small release, extended by `more`.
fn values(more: Value) -> Value {
    let mut values =
        json!({ "image": { "repository": "onceward" }, "dataShards": 2, "drainMs": 0, "settings": SETTINGS });
    values.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    values
}

/// Repeats a command in a pod until it succeeds, because a leader may change at any time. Returns what it printed.
async fn exec(release: &HelmRelease, pod: u16, line: &str) -> String {
    let mut said = Err(String::new());
    until(line, WAIT_MAX, async || {
        said = release.exec(pod, line).inspect_err(|why| println!("{line}: {why}"));
        said.is_ok()
    })
    .await;
    said.unwrap()
}

/// Runs a command that the runbook shows.
async fn exec_as_documented(release: &HelmRelease, pod: u16, line: &str) -> String {
    let page = fs::read_to_string(format!("{ROOT}/docs/runbook/kubernetes.md")).unwrap();
    assert!(page.contains(&format!("kubectl exec onceward-{pod} -- {line}")), "the runbook lacks {line}");
    exec(release, pod, line).await
}

/// Repeats the upgrade until its job succeeds, and returns whether it has replaced the pods.
async fn upgrade(release: &mut HelmRelease, name: &str, value: Value) -> bool {
    let mut outcome = Err(String::new());
    until("the upgrade succeeds", WAIT_MAX, async || {
        outcome = release.upgrade(name, value.clone()).await.inspect_err(|why| println!("the job failed: {why}"));
        outcome.is_ok()
    })
    .await;
    outcome.unwrap()
}

async fn cluster(release: &HelmRelease) -> Value {
    release.api(2, "admin.token").get("/v1/cluster").await.json()
}

/// Waits until the members are the pods, and no replica moves.
async fn wait_settled(release: &HelmRelease) {
    release.wait_all_started().await;
    until("the members are the pods", WAIT_MAX, async || {
        let cluster = cluster(release).await;
        let members: Vec<&Value> = cluster["nodes"].as_array().unwrap().iter().map(|node| &node["id"]).collect();
        json!(members) == json!(release.ids()) && cluster["settled"] == true
    })
    .await;
}

async fn store_key(release: &HelmRelease) {
    until("the key is stored", WAIT_MAX, async || {
        // An attempt whose outcome was unknown may have stored it.
        let _ = release.exec(1, "onceward key begin shop order-17 --lease 3600");
        release.exec(1, "onceward key list shop").is_ok_and(|keys| keys.contains("order-17"))
    })
    .await;
}

async fn assert_has_key(release: &HelmRelease) {
    assert!(exec(release, 1, "onceward key list shop").await.contains("order-17"));
}

/// Gives the pod a new, empty volume, and waits until its log tells the operator to replace it.
async fn lose_volume(release: &mut HelmRelease, pod: u16) {
    release.lose_volume(pod);
    let advice = format!("`onceward replace {pod}`");
    until("the pod is told what to do", WAIT_MAX, async || release.log(pod).contains(&advice)).await;
    assert!(!release.passes(pod, "startupProbe").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn helm_release_is_installed_upgraded_scaled_and_repaired() {
    require!("helm");
    if rerun_in_namespace() {
        return;
    }
    // The nodes begin as if they ran the previous release.
    let held_back = format!("{SETTINGS}[node]\nmax_format = 9\n");
    let mut release = HelmRelease::install(values(json!({ "settings": held_back })), None);
    release.wait_all_started().await;
    assert!(exec_as_documented(&release, 1, "onceward status").await.starts_with("3 of 3 nodes are up"));
    store_key(&release).await;
    let founded = cluster(&release).await;
    assert_eq!((&founded["format"], founded["shards"].as_array().unwrap().len()), (&json!(9), 3));

    assert!(upgrade(&mut release, "settings", json!(SETTINGS)).await, "new settings replace the pods");
    exec_as_documented(&release, 1, "onceward upgrade finish").await;

    assert!(!upgrade(&mut release, "replicas", json!(5)).await, "scaling replaces no pod");
    wait_settled(&release).await;
    assert_eq!(cluster(&release).await["nodes"][4]["zone"], "zone-5");

    lose_volume(&mut release, 1).await;
    exec_as_documented(&release, 2, "onceward replace 1").await;
    release.wait_started(1).await;
    // Node 5 is drained while it is down, and node 4 while it serves.
    lose_volume(&mut release, 5).await;
    upgrade(&mut release, "replicas", json!(3)).await;
    wait_settled(&release).await;

    upgrade(&mut release, "replicas", json!(4)).await;
    wait_settled_with_old_volume(&mut release, 4).await;
    release.stop(4).await;
    release.start(4);
    release.wait_started(4).await;
    assert!(!release.log(4).contains("starts empty"), "a member keeps its data");

    // Without a quorum, a pod stays in the Service, and nothing is scaled down.
    [2, 3, 4].into_iter().for_each(|pod| release.kill(pod));
    until("node 1 has no quorum", WAIT_MAX, async || !release.passes(1, "startupProbe").await).await;
    assert!(release.passes(1, "readinessProbe").await && release.passes(1, "livenessProbe").await);
    let refusal = release.upgrade("replicas", json!(3)).await.unwrap_err();
    assert!(refusal.contains("None of the nodes 1 to 3 is ready") || refusal.contains("onceward:"), "{refusal}");

    release.kill(1);
    release.scale();
    wait_settled(&release).await;
    assert_eq!(cluster(&release).await["cluster_id"], founded["cluster_id"]);
    assert_has_key(&release).await;
}

/// Waits until a pod with an old volume has quarantined its data. It does that only if a bootstrap node is ready as it
/// starts. Otherwise the runbook says to delete the pod.
async fn wait_settled_with_old_volume(release: &mut HelmRelease, pod: u16) {
    until("the pod sets its old data aside", WAIT_MAX, async || {
        let log = release.log(pod);
        let is_aside = log.contains("so it starts empty");
        if !is_aside && log.contains("the node has started") {
            release.kill(pod);
            release.start(pod);
        }
        is_aside
    })
    .await;
    wait_settled(release).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scheduled_backup_is_restored_into_a_new_release() {
    require!("helm");
    if rerun_in_namespace() {
        return;
    }
    let shared = tempfile::tempdir().unwrap();
    let mut values = values(json!({
        "volumes": [{ "name": "shared", "hostPath": { "path": shared.path() } }],
        "volumeMounts": [{ "name": "shared", "mountPath": "/mnt/backups" }],
    }));
    let mut former = HelmRelease::install(values.clone(), None);
    former.wait_all_started().await;
    store_key(&former).await;
    let former_id = cluster(&former).await["cluster_id"].clone();
    upgrade(&mut former, "backup", json!({ "to": "/mnt/backups" })).await;
    until("a backup is complete", WAIT_MAX, async || {
        let metrics = former.api(1, "metrics.token").get("/metrics").await.expect_status(200).body;
        let mut times =
            metrics.lines().filter_map(|line| line.strip_prefix("onceward_backup_last_success_timestamp_seconds "));
        times.any(|time| time.parse::<f64>().unwrap() > 0.0)
    })
    .await;
    let secret = former.secret.clone();
    drop(former);

    values["existingSecret"] = json!("former");
    values["restore"] = json!({ "from": "/mnt/backups" });
    let mut release = HelmRelease::install(values, Some(secret));
    wait_settled(&release).await;
    assert_ne!(cluster(&release).await["cluster_id"], former_id);
    assert_has_key(&release).await;
    exec_as_documented(&release, 1, "onceward restored").await;
    let restored: Value = serde_json::from_str(&exec(&release, 1, "onceward restored --json").await).unwrap();
    assert_eq!(restored["unknown_keys_doubted"], true);
    for held in ["onceward_restored_deliveries_held", "onceward_restored_keys_doubted"] {
        assert_eq!(release.api(1, "metrics.token").metric(held).await, 1.0);
    }

    // The backup doesn't come back on a new volume, although the values still name it.
    lose_volume(&mut release, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_applies_the_configuration() {
    require!("helm");
    if rerun_in_namespace() {
        return;
    }
    let policies =
        json!({ "policies": { "api": { "rate": "1/s", "burst": 1_000_000_000 }, "old": { "rate": "1/s" } } });
    let mut release = HelmRelease::install(values(json!({ "configuration": policies })), None);
    assert!(release.apply().unwrap().ends_with("Applied 2 changes.\n"));
    release.wait_all_started().await;
    let text = json!("policies:\n  api: {rate: 1/s, burst: 5}\n");
    assert!(!upgrade(&mut release, "configuration", text).await, "a new configuration replaces no pod");
    assert_eq!(release.apply().unwrap(), "update policy api\n  burst: 1000000000 -> 5\nApplied 1 change.\n");
    upgrade(&mut release, "applyJob", json!({ "prune": true })).await;
    assert!(release.apply().unwrap().starts_with("delete policy old\n"));
    upgrade(&mut release, "configuration", json!("owner: a\npolicies: {api: {rate: 1/s}}")).await;
    release.apply().unwrap();
    upgrade(&mut release, "configuration", json!("owner: b\npolicies: {api: {rate: 1/s}}")).await;
    assert!(release.apply().is_err());
    upgrade(&mut release, "applyJob", json!({ "force": true })).await;
    release.apply().unwrap();
}

#[test]
fn invalid_helm_values_are_rejected_by_name_and_valid_ones_render_consistently() {
    require!("helm");
    for (bad, named) in [
        (json!({ "image": {} }), "image.repository is missing"),
        (json!({ "replicas": 2 }), "replicas"),
        (json!({ "replica": 4 }), "replica"),
        (json!({ "dataShards": 65 }), "dataShards"),
        (json!({ "shardReplicas": 4 }), "shardReplicas"),
        (json!({ "shardReplicas": 5 }), "replicas must be at least that"),
        (json!({ "backup": { "to": "gs://bucket" } }), "gs://bucket"),
        (json!({ "backup": { "to": "/var/lib/onceward" } }), "a volume that all pods share"),
        (json!({ "restore": { "from": "s3://bucket" } }), "set existingSecret"),
    ] {
        let refusal = render(&values(bad.clone())).expect_err(&bad.to_string());
        assert!(refusal.contains(named), "{bad}: {refusal}");
    }

    let objects = render(&values(json!({ "existingSecret": "own", "serviceMonitor": { "enabled": true } }))).unwrap();
    assert!(of_kind(&objects, "Secret").is_none());
    let monitor = &of_kind(&objects, "ServiceMonitor").unwrap()["spec"];
    assert_eq!(
        monitor["endpoints"][0]["authorization"]["credentials"],
        json!({ "name": "own", "key": "metrics.token" })
    );
    assert_eq!(monitor["endpoints"][0]["relabelings"][0]["targetLabel"], "onceward_cluster");
    let set = &of_kind(&objects, "StatefulSet").unwrap()["spec"];
    let is_peers = |object: &&Value| object["kind"] == "Service" && object["metadata"]["name"] == set["serviceName"];
    let peers = objects.iter().find(is_peers).unwrap();
    assert_eq!(monitor["selector"]["matchLabels"], peers["metadata"]["labels"]);
    assert_eq!(peers["spec"]["publishNotReadyAddresses"], true);
    let version = String::from_utf8(Node::run(&["--version"]).stdout).unwrap();
    assert_eq!(set["template"]["spec"]["containers"][0]["image"], version.trim().replace(' ', ":"), "see Chart.yaml");
}

#[test]
fn pods_need_different_hosts_in_addition_to_the_users_affinity_unless_that_is_relaxed() {
    const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
    require!("helm");
    let spec = |more| of_kind(&render(&values(more)).unwrap(), "StatefulSet").unwrap()["spec"].clone();
    let affinity = |more| spec(more)["template"]["spec"]["affinity"].clone();
    let apart = json!({ "topologyKey": "kubernetes.io/hostname", "labelSelector": spec(json!({}))["selector"] });
    assert_eq!(affinity(json!({})), json!({ "podAntiAffinity": { REQUIRED: [apart] } }));
    let with_rules = |rules| json!({ "nodeAffinity": {}, "podAntiAffinity": { REQUIRED: rules } });
    let own = json!({ "topologyKey": "rack" });
    assert_eq!(affinity(json!({ "affinity": with_rules(json!([own])) })), with_rules(json!([own, apart])));
    assert_eq!(affinity(json!({ "spread": { "hosts": "ScheduleAnyway" } })), json!({}));
}

#[test]
fn chart_works_as_a_subchart_with_a_condition_custom_names_and_ipv6() {
    require!("helm");
    let parent = tempfile::tempdir().unwrap();
    let chart = "{ apiVersion: v2, name: shop, version: 1.0.0, dependencies: [{ name: onceward, version: '*', condition: onceward.enabled }] }";
    fs::write(parent.path().join("Chart.yaml"), chart).unwrap();
    fs::create_dir(parent.path().join("charts")).unwrap();
    std::os::unix::fs::symlink(format!("{ROOT}/cluster/chart"), parent.path().join("charts/onceward")).unwrap();
    let job = json!({ "annotations": { "a": "1" }, "podAnnotations": { "b": "2" } });
    let own = values(json!({ "enabled": true, "fullnameOverride": "limits", "ipFamilies": ["IPv6"], "drainJob": job }));
    let objects = render_chart(parent.path().to_str().unwrap(), &json!({ "onceward": own })).unwrap();
    assert!(objects.iter().all(|object| object["metadata"]["name"].as_str().unwrap().starts_with("limits")));
    assert_eq!(of_kind(&objects, "Service").unwrap()["spec"]["ipFamilies"], json!(["IPv6"]));
    let set = of_kind(&objects, "StatefulSet").unwrap().to_string();
    assert!(set.contains("[::]:4101") && !set.contains("0.0.0.0"));
    let job = of_kind(&objects, "Job").unwrap();
    assert_eq!(
        [&job["metadata"]["annotations"]["a"], &job["spec"]["template"]["metadata"]["annotations"]["b"]],
        ["1", "2"]
    );
}
