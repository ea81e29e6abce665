//! Tests of configuration files that are valid, but may not say what their authors meant.

use std::os::unix::fs::symlink;

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn symlinked_folder_or_empty_section_causes_no_pruning() {
    let cluster = Cluster::builder().nodes(1).data_shards(1).start().await;
    let shell = Shell::new(&cluster);
    shell.write("all/a.yaml", "policies: {a: {rate: 1/s}}");
    shell.write("shared/b.yaml", "policies: {b: {rate: 1/s}}");
    shell.run("apply -f all -f shared", 0);
    for (target, link) in [("../shared", "all/shared"), ("../all", "shared/cycle")] {
        symlink(target, shell.dir.path().join(link)).unwrap();
    }
    assert_eq!(shell.run("apply -f all --prune", 0).0, NO_DIFFERENCE);
    fs::remove_dir_all(shell.dir.path().join("shared")).unwrap();
    assert!(shell.run("apply -f all --prune", 3).1.contains("all/shared"));
    assert_eq!(shell.with("policies:\n", "apply --prune", 0), NO_DIFFERENCE);
    assert!(shell.run("apply", 0).1.contains("policies: {}"));
    assert!(shell.with("policies: {}", "apply --prune", 0).ends_with("Applied 2 changes.\n"));

    (0..3).for_each(|number| shell.write(&format!("large/{number}.yaml"), &"# a comment\n".repeat(300_000)));
    assert!(shell.run("apply -f large", 3).1.contains("all files together may have 8 MiB"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn config_file_prunes_only_the_entries_of_its_owner() {
    let mut cluster = start().await;
    let shell = Shell::new(&cluster);
    shell.with(SHOP, "apply", 0);
    assert!(shell.with(&format!("{SHOP}\nowner: shop\n"), "apply", 0).contains("owner: nothing -> \"shop\""));
    let others = "gates: {}\nevent_types: {}\nenvoy_domains: {}\noperational_endpoints: {}\n";
    let file = |owner: &str, policies: &str| format!("{owner}\npolicies: {{{policies}}}\n{others}");
    let created = shell.with(&file("owner: search", "find: {rate: 1/s}"), "apply --prune", 0);
    assert_eq!(created, "create policy find\nApplied 1 change.\n");
    cluster.kill_all();
    cluster.start_all();
    cluster.wait_all_ready().await;
    assert_eq!(shell.with(&file("", ""), "apply --prune", 0), NO_DIFFERENCE);
    shell.write("onceward.yaml", &file("owner: ads", "find: {rate: 1/s}"));
    assert!(shell.run("diff", 3).1.contains("takes this entry from the owner \"search\""));
    assert!(shell.with(&file("owner: search", ""), "apply --prune", 0).starts_with("delete policy find"));
    shell.run("policy set find 1/s", 0);
    assert_eq!(shell.run("diff --prune", 0).0, NO_DIFFERENCE);
    assert!(shell.with(&file("owner: shop", ""), "apply --prune", 0).ends_with("Applied 7 changes.\n"));
    shell.with(&file("owner: The Shop", ""), "apply", 3);

    // A file's owner applies to all its YAML documents, and a restored policy gets its owner back.
    let documents = |policies: &str| format!("owner: billing\ngates: {{}}\n---\npolicies: {{{policies}}}\n");
    shell.with(&documents("paid: {algorithm: calendar, rate: 9/day}"), "apply --prune", 0);
    shell.run("limit check paid ann", 0);
    assert!(shell.with(&documents(""), "apply --prune", 0).ends_with("Applied 1 change.\n"));
    shell.run("policy restore paid", 0);
    assert_eq!(shell.with(&file("", "find: {rate: 1/s}"), "apply --prune", 0), NO_DIFFERENCE);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forced_file_without_an_owner_warns_of_each_owned_entry_that_it_changes() {
    let cluster = Cluster::builder().nodes(1).data_shards(1).start().await;
    let shell = Shell::new(&cluster);
    let file =
        |rate: u8| format!("policies: {{api: {{rate: {rate}/s}}}}\nevent_types: {{paid: {{description: v{rate}}}}}");
    let warnings = |file: String, line: &str| {
        shell.write("onceward.yaml", &file);
        shell.run(line, 0).1.matches("of the owner \"shop\"").count()
    };
    assert_eq!([1, 2].map(|rate| warnings(file(rate), "apply")), [0, 0]);
    assert_eq!(warnings(format!("owner: shop\n{}", file(3)), "apply"), 0);
    assert_eq!([3, 4].map(|rate| warnings(file(rate), "apply --force")), [0, 2]);
    shell.write("other.yaml", "owner: shop\npolicies: {other: {rate: 1/s}}");
    assert_eq!(warnings(file(5), "apply --force -f onceward.yaml -f other.yaml"), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn diff_shows_every_field_and_says_when_it_may_have_missed_errors() {
    let cluster = start().await;
    let shell = Shell::new(&cluster);
    let file = |limit: &str| {
        let overrides: String = (0..40).map(|key| format!("k{key}: {limit}, ")).collect();
        format!("policies: {{api: {{rate: 1/s, overrides: {{{overrides}}}}}}}")
    };
    shell.with("policies: {api: {rate: 1/s, overrides: {ann: {rate: 2/s}}}}", "apply", 0);
    assert_eq!(shell.with(&file("deny"), "diff", 1).matches("overrides.k").count(), 40);
    shell.write("onceward.yaml", &file("often"));
    assert!(shell.run("diff", 3).1.contains("There may be more"));
    shell.write("onceward.yaml", "operational_endpoints: {ops: {url: 'http://127.0.0.1:9', filter: {policy: api}}}");
    assert!(shell.run("diff", 3).1.contains("has only type and data"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn variables_work_in_numbers_and_names_and_apply_warns_of_likely_mistakes() {
    let builder = Cluster::builder().data_shards(1).set("gates.upstreams", vec!["http://127.0.0.1:9"]);
    let cluster = builder.start().await;
    let mut shell = Shell::new(&cluster);
    shell.set("STAGE", "test").set("BURST", "7").set("KEY", "0123");
    let plans = "plans: {pro: {rate: 9/s}, unused: {rate: 8/s}}, overrides: {'${KEY}': deny}";
    shell.with(&format!("policies:\n  api-${{STAGE}}: {{rate: 1/s, burst: '${{BURST}}', {plans}}}"), "apply", 0);
    let stored = cluster.api(1).get("/v1/policies/api-test").await.json();
    assert_eq!(json!([stored["burst"], stored["overrides"]]), json!([7, { "0123": "deny" }]));
    cluster.api(1).put_until_in_force("/v1/limits/api-test/ann", &json!({ "plan": "pro" })).await;
    let route = "{path: /hooks, receive: {provider: stripe, secrets: [$STRIPE_SECRET]}}";
    let gates = format!("gates: {{shop: {{upstream: 'http://127.0.0.1:9', routes: [{route}]}}}}");
    shell.write("onceward.yaml", &format!("policies: {{api-test: {{rate: 1/s, overrides: {{}}}}}}\n{gates}"));
    assert!(shell.run("apply", 3).1.contains("write ${STRIPE_SECRET}"));
    let warnings = shell.run("apply --force", 0).1;
    for words in ["write ${STRIPE_SECRET}", "the plan \"pro\"", "deny of the key \"0123\"", "gates.listen"] {
        assert!(warnings.contains(words), "{words}: {warnings}");
    }
    assert!(!warnings.contains("\"unused\", which keys have"), "{warnings}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn successor_secret_is_diffed_and_exported_like_any_secret() {
    let cluster = Cluster::builder().nodes(1).data_shards(1).with_gates().start().await;
    let mut shell = Shell::new(&cluster);
    let file = |secret: &str, successor: &str| {
        let successors = json!([{ "secret": secret, "successor": successor }]);
        let receive = json!({ "provider": "stripe", "secrets": ["old-4711", "new-4711"], "successors": successors });
        let routes = json!([{ "path": "/in", "receive": receive }]);
        json!({ "gates": { "shop": { "upstream": "http://127.0.0.1:9", "routes": routes } } }).to_string()
    };
    shell.with(&file("old-4711", "new-4711"), "apply", 0);
    assert!(shell.with(&file("new-4711", "old-4711"), "diff", 1).contains("successors[0].successor changes"));
    let exported = shell.run("export", 0).0;
    shell.set("GATE_SHOP_IN_SECRET", "old-4711").set("GATE_SHOP_IN_SECRET_2", "new-4711");
    assert!(!exported.contains("****") && shell.with(&exported, "diff", 0) == NO_DIFFERENCE, "{exported}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_only_token_can_diff_and_a_token_that_can_apply_can_export() {
    let token = |right: &str| json!({ "name": right, "secret": format!("the-token-for-{right}"), "rights": [right] });
    let admin = json!({ "name": "admin", "secret": TOKEN, "role": "admin" });
    let tokens = toml::Value::try_from([admin, token("diff"), token("limits"), token("policies")]).unwrap();
    let builder = Cluster::builder().nodes(1).data_shards(1).with_gates().set("auth.tokens", tokens);
    let cluster = builder.set("webhooks.allow_private", vec!["127.0.0.0/8"]).start().await;
    let mut shell = Shell::new(&cluster);
    for (right, file) in [("diff", SHOP), ("limits", "policies: {api: {rate: 1/s}}")] {
        shell.set("ONCEWARD_TOKEN", &format!("the-token-for-{right}"));
        assert!(shell.with(file, "diff", 1).starts_with("create policy api"));
        assert_eq!(shell.run("apply", 3).0, "");
    }
    shell.with(SHOP, "diff", 3);
    shell.set("ONCEWARD_TOKEN", "the-token-for-policies").run("export policies envoy_domains", 0);

    let https = shell.url.replace("http:", "https:");
    let error = shell.set("ONCEWARD_URL", &https).run("diff", 3).1;
    assert!(error.contains("[http.tls]") && !error.contains("onceward dev"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unambiguous_yaml_variants_equal_their_canonical_form() {
    let cluster = Cluster::builder().nodes(1).data_shards(1).with_gates().start().await;
    let shell = Shell::new(&cluster);
    let clean = "policies:\n  a: {rate: 1/s, burst: 2000, exempt: ['42', '1.10']}\n  b: {rate: 1/s, exempt: []}\n\
        event_types:\n  order.paid: {description: ''}\n\
        gates:\n  shop: {upstream: 'http://127.0.0.1:9', routes: [{path: /, methods: [POST], exempt: true}]}\n";
    shell.with(clean, "apply", 0);
    for (old, new) in [
        ("2000", "'2000'"),
        ("'42', '1.10'", "42, 1.10"),
        ("[]", ""),
        ("''", ""),
        ("{description: ''}", ""),
        ("POST", "post"),
        ("true", "'true'"),
    ] {
        assert_eq!(shell.with(&clean.replace(old, new), "diff", 0), NO_DIFFERENCE, "{old}");
    }
    for (old, new, cause) in [
        ("''", "!env STRIPE_SECRET", "${NAME}"),
        ("  b", "\u{a0} b", "no-break"),
        ("rate: ", "rate:\u{a0}", "no-break"),
        ("true", "true, idempotency: ", "routes[0].exempt"),
    ] {
        shell.write("onceward.yaml", &clean.replace(old, new));
        assert!(shell.run("apply", 3).1.contains(cause), "{new}");
    }

    shell.write("all/inner/a.yaml", clean);
    for (target, link) in [("inner", "all/again"), ("gone", "all/README.md"), ("gone", "all/result")] {
        symlink(target, shell.dir.path().join(link)).unwrap();
    }
    assert_eq!(shell.run("apply -f all -f all/inner", 0).0, NO_DIFFERENCE);
    symlink("gone", shell.dir.path().join("all/inner/shop.example.com")).unwrap();
    assert!(shell.run("apply -f all/inner --prune", 3).1.contains("shop.example.com"));
}
