//! Tests of support work: given a customer's id, an operator finds the limit that has refused them, and lifts it.

use futures::{StreamExt, stream};
use onceward_tests::{cluster::Cluster, config::TOKEN};
use serde_json::json;
use tokio::process::Command;

use crate::{
    WAIT_MAX, command, fixed,
    scripts::{JAVASCRIPT, installed},
    until,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_support_token_explains_and_lifts_a_refusal_in_a_browser() {
    require!(JAVASCRIPT, "chromium");
    let tokens = [
        json!({ "name": "admin", "secret": TOKEN, "role": "admin" }),
        json!({ "name": "desk", "secret": "the-secret-of-desk", "rights": ["support"] }),
    ];
    let builder = Cluster::builder().data_shards(2).with_gates().set("http.trusted_proxies", vec!["127.0.0.0/8"]);
    let builder = builder.set("auth.tokens", Vec::from(tokens.map(|token| toml::Value::try_from(token).unwrap())));
    let cluster = builder.set("webhooks.allow_private", vec!["127.0.0.0/8"]).start().await;
    let mut script = Command::new("node");
    script.arg("sdk/support.mjs").arg(installed(JAVASCRIPT)).args(cluster.apis().into_iter().map(|api| api.url));
    let output =
        script.env("ADMIN", TOKEN).env("GATE", &cluster.gates()[0].url).kill_on_drop(true).output().await.unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cli_finds_a_refused_key_and_names_the_node_that_did_not_respond() {
    let mut cluster = Cluster::builder().data_shards(1).start().await;
    cluster.api(1).put_policy_until_in_force("api", fixed(1)).await;
    cluster.wait_serving("api").await;
    let check = json!({ "checks": [{ "rate": "1/day", "key": "VIEW:cus_1" }] });
    for (node, status) in [(1, 200), (1, 429), (2, 429), (3, 429)] {
        cluster.api(node).try_check(&check).await.unwrap().expect_status(status);
    }
    let row = |cluster: &Cluster| {
        let said = command(cluster, 1, &["limit", "refused", "cus_1"]).1;
        (Vec::from_iter(said.lines().nth(1).unwrap().split_whitespace().take(5)).join(" "), said)
    };
    let (found, said) = row(&cluster);
    assert_eq!((found.as_str(), said.contains("did not answer")), ("1/d VIEW:cus_1 – rate 3", false), "{said}");
    assert!(command(&cluster, 1, &["limit", "refused", "--policy", "1/day"]).1.contains("VIEW:cus_1"));
    assert!(command(&cluster, 1, &["limit", "reset", "1/day", "cus_1"]).1.contains("had no usage"));
    assert!(command(&cluster, 1, &["limit", "ban", "api", "cus_2", "--for", "1h"]).1.contains("had no usage"));
    assert!(command(&cluster, 1, &["limit", "reset", "1/d", "VIEW:cus_1"]).1.contains("full again"));
    cluster.api(2).try_check(&check).await.unwrap().expect_status(200);

    cluster.kill(3);
    let (found, said) = row(&cluster);
    assert!(found.ends_with("rate 2") && said.contains("incomplete: node 3 did not answer"), "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn console_finds_a_customer_and_shows_their_usage() {
    let cluster = Cluster::builder().nodes(1).data_shards(1).start().await;
    let api = cluster.api(1);
    let shows = async |page: &str, words: &str| {
        let body = api.get(&format!("/console/{page}")).await.expect_status(200).body;
        assert!(body.contains(words), "{page} lacks {words:?}: {body}");
    };
    let plans = json!({ "free": { "rate": "100/month" }, "pro": { "rate": "100000/month" } });
    let quota = json!({ "algorithm": "calendar", "rate": "1/month", "plans": plans, "timeout_ms": 2000 });
    api.put_policy_until_in_force("calls", quota).await;
    api.check("calls", "Spent").await.expect_status(200);
    shows("customers?q=Spent", "1 of 1 ").await;

    let named = json!({ "checks": [{ "policy": "calls", "key": "ann", "plan": "free", "cost": 100 }] });
    api.try_check(&named).await.unwrap().expect_status(200);
    api.try_check(&named).await.unwrap().expect_status(429);
    api.try_json("PUT", "/v1/limits/calls/ann", &json!({ "plan": "pro" })).await.unwrap().expect_status(200);
    shows("customer?key=ann", "No assignment changes such checks").await;
    shows("customers?q=nobody", "This list may be incomplete").await;
    api.try_check(&named).await.unwrap().expect_status(429);
    for words in ["<strong>100</strong> of 100 used", "Its checks name this plan"] {
        shows("customer?key=ann", words).await;
    }

    api.put_policy_until_in_force("daily", json!({ "rate": "10/day", "timeout_ms": 2000 })).await;
    api.try_check(&json!({ "checks": [{ "policy": "daily", "key": "bob", "cost": 10 }] }))
        .await
        .unwrap()
        .expect_status(200);
    api.put_policy_until_in_force("daily", json!({ "rate": "100/day", "timeout_ms": 2000 })).await;
    for words in ["<strong>0</strong> of 100 tokens left", "Next token in "] {
        shows("customer?key=bob", words).await;
    }

    let create =
        async |name: String| drop(api.webhooks("POST", "/app", &json!({ "name": name })).await.expect_status(201));
    create("Oldest Ltd".to_owned()).await;
    stream::iter((1..2_100).map(|number| format!("Shop {number}"))).for_each_concurrent(64, create).await;
    let mut found = String::new();
    until("a search has time for all names", WAIT_MAX, async || {
        found = api.get("/console/customers?q=oldest").await.expect_status(200).body;
        !found.contains("were not searched")
    })
    .await;
    assert!(found.contains("Oldest Ltd"), "{found}");
    shows("applications", "Older applications").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shadow_page_lists_the_keys_it_would_refuse_despite_a_flood_on_another_policy() {
    let mut cluster = Cluster::builder().data_shards(1).start().await;
    let (api, mut shadow) = (cluster.api(1), fixed(1));
    shadow["shadow"] = true.into();
    api.put_policy_until_in_force("trial", shadow).await;
    api.put_policy_until_in_force("flooded", fixed(1)).await;
    cluster.wait_serving("flooded").await;
    for (node, key) in [(1, "ann"), (2, "ann"), (3, "ann"), (1, "ann"), (2, "bob"), (2, "bob")] {
        cluster.api(node).check("trial", key).await.expect_status(200);
    }
    let rows = |options: &[&str]| {
        let said = command(&cluster, 3, &[&["limit", "refused", "--json"], options].concat()).1;
        let found: serde_json::Value = serde_json::from_str(&said).unwrap();
        Vec::from_iter(found["data"].as_array().unwrap().iter().map(|row| json!([row["key"], row["count"]])))
    };
    let by_count = [json!(["ann", 3]), json!(["bob", 1])];
    until("the shadow has counted", WAIT_MAX, async || rows(&["--by-count"]) == by_count).await;
    for node in cluster.ids() {
        let api = cluster.api(node);
        let refuse = async |number: u32| {
            for _ in 0..2 {
                api.check("flooded", &format!("bot-{node}-{number}")).await;
            }
        };
        stream::iter(0..220).for_each_concurrent(8, refuse).await;
    }

    assert!(!rows(&[]).contains(&by_count[0]), "the flood fills the list of all limits");
    assert_eq!(rows(&["--policy", "trial", "--by-count"]), by_count);
    let page = api.get("/console/policy/trial").await.expect_status(200).body;
    let card = page.split("Would have refused").nth(1).expect(&page);
    assert!(card.find(">ann<").unwrap() < card.find(">bob<").unwrap() && !card.contains("bot-"), "{card}");
    let mut lenient = fixed(1);
    lenient["shadow"] = true.into();
    api.put_policy_until_in_force("flooded", lenient).await;
    until("a former limit lists only what it would refuse as a shadow", WAIT_MAX, async || {
        api.check("flooded", "newcomer").await;
        let page = api.get("/console/policy/flooded").await.body;
        page.contains(">newcomer<") && !page.contains(">bot-")
    })
    .await;
    api.get("/v1/refusals?policy=tiral").await.expect_status(404);
    api.get("/v1/refusals?order=first").await.expect_status(400);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exact_ban_match_is_listed_first_and_banning_a_refused_key_gives_no_warning() {
    let cluster = Cluster::builder().nodes(1).data_shards(1).start().await;
    let api = cluster.api(1);
    api.put_policy_until_in_force("api", fixed(1)).await;
    for status in [200, 429] {
        api.check("api", "view:cus_1").await.expect_status(status);
    }
    assert_eq!(command(&cluster, 1, &["limit", "reset", "api", "view:cus_1"]).0, 0);
    let similar = (10..40).map(|number| (format!("cus_{number}"), true));
    for (key, is_unused) in similar.chain([("view:cus_1".to_owned(), false)]) {
        let (form, headers) =
            (format!("policy=api&key={key}&for=1h"), [("content-type", "application/x-www-form-urlencoded")]);
        let answer = api.send("POST", "/console/bans", &headers, form.into_bytes()).await.unwrap();
        assert_eq!(answer.body.contains("had no request for it"), is_unused, "{key}");
    }
    let page = api.get("/console/customers?q=cus_1").await.body;
    assert!(page.find(">view:cus_1<").unwrap() < page.find(">cus_10<").unwrap(), "{page}");
    assert!(api.get("/console/customers?q=cus").await.body.contains("the page Bans has all"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn usage_bar_grows_with_usage_and_is_red_only_while_the_limit_refuses() {
    let cluster = Cluster::builder().nodes(1).data_shards(1).start().await;
    let api = cluster.api(1);
    let bar = async |policy: &str, key: &str| {
        let page = api.get(&format!("/console/policy/{policy}?key={key}")).await.expect_status(200).body;
        let rect = page.split("<svg class=\"bar\"").nth(1).expect(&page);
        ["<rect class=\"", "width=\""].map(|at| rect.split(at).nth(1).unwrap().split('"').next().unwrap().to_owned())
    };
    let spend = async |policy: &str, key: &str, cost: u64| {
        let check = json!({ "checks": [{ "policy": policy, "key": key, "cost": cost }] });
        api.try_check(&check).await.unwrap().expect_status(200);
    };
    for (name, algorithm, rate) in [("bucket", "token_bucket", "4/day"), ("quota", "calendar", "4/month")] {
        api.put_policy_until_in_force(name, json!({ "algorithm": algorithm, "rate": rate, "timeout_ms": 2000 })).await;
        spend(name, "ann", 1).await;
        assert_eq!(bar(name, "ann").await, ["info", "25.00%"]);
        spend(name, "ann", 3).await;
        assert_eq!(bar(name, "ann").await, ["bad", "100.00%"]);
    }
    assert_eq!(command(&cluster, 1, &["limit", "ban", "bucket", "bob", "--for", "1h"]).0, 0);
    assert_eq!(bar("bucket", "bob").await, ["bad", "100.00%"]);
    api.put_policy_until_in_force("bucket", json!({ "rate": "4/day", "shadow": true, "timeout_ms": 2000 })).await;
    assert_eq!(bar("bucket", "ann").await, ["neutral", "100.00%"]);
}
