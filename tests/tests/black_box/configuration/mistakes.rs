//! A configuration with a mistake changes nothing, and its error says where the mistake is.

use super::*;

/// The text that is replaced in the file, its replacement, and the beginning of the error.
const MISTAKES: &[(&str, &str, &str)] = &[
    ("10/min", "often", "onceward.yaml:7: policies.api.rate "),
    ("10/min", "${STRIPE_SECRET}", "onceward.yaml:7: policies.api.rate \"${STRIPE_SECRET}"),
    ("Europe/Berlin", "${LONG}", "onceward.yaml:17: policies.monthly.time_zone "),
    ("burst: 2", "brust: 2", "onceward.yaml:8: policies.api.brust is unknown"),
    ("17: deny", "17: block", "onceward.yaml:11: policies.api.overrides[\"17\"] "),
    ("timeout_ms: 2000", "timeout_ms: 2s", "onceward.yaml:3: policies.monthly.timeout_ms must be"),
    ("  slots:", "  All Slots:", "onceward.yaml:20: policies.All Slots: the name "),
    ("  slots:", "  api:", "onceward.yaml:20: api appears twice"),
    ("{account}", "{account}:{route}", "onceward.yaml:34: "),
    ("gates:", "gate:", "onceward.yaml:22: gate is unknown"),
    (
        "policy: monthly",
        "policy: weekly",
        "onceward.yaml:33: gates.shop.routes[1].limits[0].policy must be a policy that exists",
    ),
    ("plan: pro", "plan: gold", "onceward.yaml:35: gates.shop.routes[1].limits[0].plan must be a plan that exists"),
    (
        "on_lease_expiry: hold",
        "on_lease_expiry: retry",
        "onceward.yaml:36: gates.shop.routes[1].idempotency.on_lease_expiry ",
    ),
    ("provider: stripe", "provider: ${STRIPE_SECRET}", "onceward.yaml:29: gates.shop.routes[0].receive.provider "),
    (
        "STRIPE_SECRET",
        "UNSET",
        "onceward.yaml:30: gates.shop.routes[0].receive.secrets[0]: the variable UNSET is not set",
    ),
    ("validatePayloads", "validate_payloads", "onceward.yaml:43: event_types.order.paid.validate_payloads is unknown"),
    ("type: number", "type: numeral", "onceward.yaml:45: event_types.order.paid.schemas[\"1\"] is not a JSON schema"),
    ("unit: minute", "unit: fortnight", "onceward.yaml:54: envoy_domains.edge: "),
    ("requests_per_unit: 5", "per_unit: 5", "onceward.yaml:56: envoy_domains.edge: "),
    (
        "//127.0.0.1:9/ops",
        "//ann:${file:ops.token}@127.0.0.1:9/",
        "onceward.yaml:60: operational_endpoints.ops.url must have no user",
    ),
    ("${OPS_SECRET}", "${STRIPE_SECRET}", "onceward.yaml:63: operational_endpoints.ops.secret must be"),
    ("ops.token", "missing", "onceward.yaml:65: operational_endpoints.ops.headers.X-Token: "),
];

#[track_caller]
fn expect_refusal(shell: &Shell, line: &str, errors: &[&str]) {
    let (printed, said) = shell.run(line, 3);
    let is_told = errors.iter().all(|error| said.lines().any(|line| line.starts_with(error)));
    assert!(is_told && printed.is_empty() && said.contains("nothing was changed"), "{errors:?}:\n{printed}{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn config_error_anywhere_changes_nothing_and_is_reported_with_its_line() {
    let cluster = start().await;
    let (mut shell, empty) = (Shell::new(&cluster), stored(&cluster).await);
    shell.set("LONG", &"4711\"".repeat(100));
    for (right, wrong, error) in MISTAKES {
        assert_eq!(SHOP.matches(right).count(), 1, "{right}");
        shell.write("onceward.yaml", &SHOP.replace(right, wrong));
        expect_refusal(&shell, "apply", &[error]);
    }
    shell.write("all/a.yaml", "policies:\n  one: {rate: often}\n---\npolicies:\n  two: 5\n");
    shell.write("all/below/b.JSON", "{\"$schema\": \"x\", \"policies\": {\n\t\"three\": {\"rate\": 3}}}");
    shell.write("all/..data/a.yaml", "a hidden copy");
    shell.write("all/notes.md", "no configuration");
    let errors =
        ["all/a.yaml:2: policies.one.rate", "all/a.yaml:5: policies.two", "all/below/b.JSON:2: policies.three.rate"];
    expect_refusal(&shell, "apply -f all", &errors);
    for (depth, error) in [(130, "deep.yaml:2: policies.a"), (200, "deep.yaml:2: the document is too large, or nested")]
    {
        shell.write("deep.yaml", &format!("policies:\n  a: {}{}", "[".repeat(depth), "]".repeat(depth)));
        expect_refusal(&shell, "apply -f deep.yaml", &[error]);
    }
    shell.write("more.yaml", "policies: {one: {rate: 1/s}}");
    expect_refusal(&shell, "apply -f all -f more.yaml", &["more.yaml:1: policies.one is also at all/a.yaml:2"]);
    assert_eq!(stored(&cluster).await, empty);

    // These are mistakes only in combination with what the cluster has stored.
    shell.with(SHOP, "apply", 0);
    let applied = stored(&cluster).await;
    let second_gate = "gates:\n  other: {upstream: 'http://127.0.0.1:9', routes: [{path: /, exempt: true}]}";
    for (file, line, error) in [
        ("policies: {}", "apply --prune", "policies would break the gate \"shop\""),
        (
            &SHOP.replace("periods: 12", "periods: 1"),
            "apply",
            "onceward.yaml:16: policies.monthly.keep_periods would lose",
        ),
        ("policies:\n  slots: {rate: 1/s}", "apply", "onceward.yaml:2: policies.slots.algorithm would lose the slots"),
        ("policies:\n  monthly: {rate: 1/s}", "apply --prune", "onceward.yaml:2: policies.monthly.algorithm must stay"),
        (second_gate, "apply", "onceward.yaml:2: gates.other.hosts must not have \"*\""),
    ] {
        shell.write("onceward.yaml", file);
        expect_refusal(&shell, line, &[error]);
    }
    assert_eq!(stored(&cluster).await, applied);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn token_without_permission_for_one_section_changes_no_section() {
    let tokens = json!([
        { "name": "admin", "secret": TOKEN, "role": "admin" },
        { "name": "limits", "secret": "the-token-for-policies", "rights": ["policies"] },
    ]);
    let builder = Cluster::builder().nodes(1).data_shards(1).set("auth.tokens", toml::Value::try_from(tokens).unwrap());
    let cluster = builder.start().await;
    let mut shell = Shell::new(&cluster);
    shell.set("ONCEWARD_TOKEN", "the-token-for-policies").write("onceward.yaml", SHOP);
    assert!(shell.run("apply", 3).1.contains("lacks the right \"gates\""));
    assert!(shell.with("policies: {api: {rate: 1/s}}", "apply", 0).starts_with("create policy api"));
}
