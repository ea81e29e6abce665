//! Tests that limit configurations and their files are accepted as envoyproxy/ratelimit accepts them.

use std::{fs, os::unix::fs::symlink, path::Path};

use onceward_tests::{cluster::Cluster, envoy::route, ports::free_port, receiver::Receiver};
use serde_json::json;

use super::{Envoy, listening, put_domain};
use crate::{WAIT_MAX, until};

/// Configurations that bend the rules, each with a part of its warning, if it has one.
const LENIENT: [(&str, &str); 12] = [
    ("name: a/b\ndomain: d", ""),
    ("domain: d\ndescriptors: [{key: k, rate_limit: {unlimited: true, unit: UNKNOWN}}]", ""),
    ("domain: d\ndescriptors: [{key: k, shadow_mode: null, rate_limit: {unit: day, requests_per_unit: null}}]", ""),
    ("domain: d\nshadow_mode: true", "shadow_mode has no effect at this level at line 2"),
    ("domain: d\ndescriptors:\n- key: k\n  rate_limit:\n  unit: day", "unit has no effect at this level at line 5"),
    (
        "domain: d\ndescriptors: [{key: k, rate_limit: {unit: day, descriptors: [{key: l}]}}]",
        "descriptors has no effect",
    ),
    ("domain: d\ndescriptors: [{key: k, rate_limit: {unit: day, replaces: [{name: a, key: k}]}}]", "key has no effect"),
    ("domain: d\n---\ndomain: e", "only the first YAML document counts"),
    ("domain: e\ndomain: d", "only the last \"domain\" of a mapping counts, as at line 2"),
    ("domain: d\n---\n", ""),
    ("domain: d\ndescriptors: [{key: k, metadata: {a: .inf}, rate_limit: {unit: day, requests_per_unit: 010}}]", ""),
    ("domain: d\ndescriptors: [{key: 'k*', share_threshold: true}]", "not in the key"),
];

#[tokio::test]
async fn envoy_config_that_bends_the_rules_is_stored_with_a_warning_and_an_invalid_one_is_rejected() {
    let cluster = Cluster::builder().nodes(1).data_shards(1).start().await;
    let aliases: String = (0..200).map(|n| format!("\n- {{key: k{n}, rate_limit: *one}}")).collect();
    let aliases = format!("domain: d\ndescriptors:\n- {{key: k, rate_limit: &one {{unit: day}}}}{aliases}");
    put_domain(&cluster, "d", "---\ndomain: d\ndescriptors: [{key: k, value: 1.5}]").await.expect_status(201);
    for (text, warning) in LENIENT.into_iter().chain([(aliases.as_str(), "")]) {
        put_domain(&cluster, "d", "domain: d").await.expect_status(200);
        put_domain(&cluster, "d", text).await.expect_status(if warning.is_empty() { 200 } else { 409 });
        put_domain(&cluster, "d?force=true", text).await.expect_status(200);
        let stored = put_domain(&cluster, "d", text).await.expect_status(200).json();
        let told = stored["warnings"][0].as_str().unwrap_or_default();
        assert!(told.contains(warning) && told.is_empty() == warning.is_empty(), "{text}: {stored}");
    }
    for (text, error) in [
        ("domain: d\nnam: a", "unknown field `nam`"),
        ("domain: d\nrate_limit: {uni: day}", "rate_limit does not belong at this level at line 2"),
        ("domain: d\nreplaces: [a]", "replaces does not belong"),
        ("domain: d\ndescriptors:\n- valu: v\n---\ndomain: d", "line 3"),
    ] {
        let refused = put_domain(&cluster, "d", text).await;
        assert!(refused.status == 400 && refused.body.contains(error), "{text}: {refused:?}");
    }
}

/// Replaces a file atomically, so that no node reads half of it.
fn write(dir: &Path, name: &str, text: &str) {
    let file = dir.join(name);
    fs::create_dir_all(file.parent().unwrap()).unwrap();
    fs::write(dir.join(".new"), text).unwrap();
    fs::rename(dir.join(".new"), file).unwrap();
}

/// Returns the configuration of a domain that refuses one value.
fn refusing(domain: &str, value: &str) -> String {
    format!(
        "domain: {domain}\ndescriptors: [{{key: k, value: {value}, rate_limit: {{unit: day, requests_per_unit: 0}}}}]"
    )
}

#[tokio::test]
async fn envoy_limit_files_of_any_name_are_merged_and_an_unknown_domain_is_reported() {
    require!("envoy");
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    write(dir, "a.yaml", &refusing("a", "top"));
    write(dir, "a.yaml.bak", &refusing("a", "backup"));
    write(dir, "team/deep/limits", &format!("name: b\n{}\n---\ndomain: lost", refusing("b", "deep")));
    write(dir, "notes.txt", "hunter2: [");
    // Kubernetes mounts a ConfigMap in this way.
    write(dir, "..data/c.json", &refusing("c", "linked"));
    symlink("..data/c.json", dir.join("c.json")).unwrap();
    symlink(".", dir.join("cycle")).unwrap();

    let ports = [free_port()];
    let builder = Cluster::builder().data_shards(1).env(1, "ONCEWARD_ENVOY__CONFIG", dir.to_str().unwrap());
    let mut cluster = listening(builder, &ports).start().await;
    cluster.wait_linked().await;
    let api = Receiver::start().await;
    let by_header = json!({"actions": [{"request_headers": {"header_name": "x-k", "descriptor_key": "k"}}]});
    let unknown = (0..40).map(|n| format!("unknown{n}"));
    let domains = ["a", "b", "c", "lost"].map(str::to_owned).into_iter().chain(unknown.clone());
    let routes = domains.map(|domain| route(&format!("/{domain}"), &domain, vec![by_header.clone()])).collect();
    let envoy = Envoy::start(cluster.dir(), &api, &ports, routes).await;
    let ask = async |domain: &str, value: &str| envoy.send(&format!("/{domain}"), "x-k", value.as_bytes()).await;

    for (domain, value, status) in
        [("a", "top", 429), ("a", "backup", 200), ("b", "deep", 429), ("c", "linked", 429), ("lost", "x", 200)]
    {
        assert_eq!(ask(domain, value).await, status, "{domain} {value}");
    }
    for domain in unknown {
        assert_eq!(ask(&domain, "x").await, 200);
    }
    for (domain, count) in [("lost", 1.0), ("unknown30", 1.0), ("", 9.0)] {
        let name = format!("onceward_envoy_unknown_domain_total{{domain=\"{domain}\"}}");
        assert_eq!(cluster.api(1).metric(&name).await, count, "{name}");
    }
    let log = cluster.node(1).log();
    for (subject, told) in [
        ("lost", "unknown domain"),
        ("a.yaml.bak", "envoy.merge_domains"),
        ("notes.txt", "is skipped"),
        ("deep/limits", "only the first YAML document"),
    ] {
        assert!(log.lines().any(|line| line.contains(subject) && line.contains(told)), "{subject}: {log}");
    }
    assert!(!log.contains("hunter2"), "{log}");

    // A loaded file keeps its limits if it becomes invalid, and loses them if it is removed.
    write(dir, "team/deep/limits", "domain: [");
    cluster.node(1).wait_log(0, "stay as they were", WAIT_MAX).await;
    assert_eq!(ask("b", "deep").await, 429);
    fs::remove_file(dir.join("team/deep/limits")).unwrap();
    until("the domain is gone", WAIT_MAX, async || ask("b", "deep").await == 200).await;

    write(dir, "more.yml", &refusing("a", "more"));
    cluster.node(1).stop().await;
    cluster.set(1, "envoy.merge_domains", true);
    cluster.start(1);
    until("the files are merged", WAIT_MAX, async || ask("a", "more").await == 429).await;
    assert_eq!([ask("a", "top").await, ask("a", "backup").await, ask("a", "other").await], [429, 429, 200]);
    write(dir, "twice.yaml", &refusing("a", "more"));
    cluster.node(1).wait_log(0, "another file has a descriptor", WAIT_MAX).await;
}
