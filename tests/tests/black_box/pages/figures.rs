//! Each figure is what its label says.

use std::collections::BTreeSet;

use onceward_tests::{client::ApiClient, cluster::Cluster, wall_clocks::WallClocks};
use serde_json::{Value, json};

use crate::{WAIT_MAX, fixed, until};

/// Returns the words of some HTML, with one space between them.
pub(super) fn words(html: &str) -> String {
    let texts = html.split('<').map(|part| part.split_once('>').map_or(part, |(_, text)| text));
    Vec::from_iter(texts.flat_map(str::split_whitespace)).join(" ")
}

pub(super) async fn console_html(api: &ApiClient, page: &str) -> String {
    api.get(&format!("/console/{page}")).await.expect_status(200).body
}

pub(super) async fn console_text(api: &ApiClient, page: &str) -> String {
    words(&console_html(api, page).await)
}

pub(super) async fn spend(api: &ApiClient, item: Value) {
    api.try_check(&json!({ "checks": [item] })).await.unwrap().expect_status(200);
}

/// Returns a monthly quota, with further fields from `more`.
pub(super) fn quota(amount: u64, more: &Value) -> Value {
    let mut policy = json!({ "algorithm": "calendar", "rate": format!("{amount}/month"), "timeout_ms": 2_000 });
    policy.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    policy
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refusals_of_earlier_days_are_neither_counted_nor_ranked() {
    require!("faketime");
    let clocks = WallClocks::new();
    let cluster = clocks.builder_of(1).data_shards(1).start().await;
    let api = cluster.api(1);
    let policy = json!({ "rate": "1/d", "timeout_ms": 2_000, "overrides": { "ann": "deny", "bob": "deny" } });
    api.put_policy_until_in_force("api", policy).await;
    let days = [
        (0, [20, 1], json!([["ann", 20], ["bob", 1]])),
        (15, [2, 1], json!([["ann", 22], ["bob", 2]])),
        (30, [1, 5], json!([["bob", 6], ["ann", 3]])),
        (45, [0, 0], json!([["bob", 5], ["ann", 1]])),
        (60, [0, 0], json!([])),
    ];
    for (hour, refusals, expected) in days {
        clocks.set(1, hour * 3_600);
        for key in ["ann", "bob"].into_iter().zip(refusals).flat_map(|(key, count)| vec![key; count]) {
            api.check("api", key).await.expect_status(429);
        }
        let list = api.get("/v1/refusals?order=count").await.expect_status(200).json();
        let rows = Value::from_iter(list["data"].as_array().unwrap().iter().map(|it| json!([it["key"], it["count"]])));
        assert_eq!(rows, expected, "after {hour} hours");
    }
}

/// Returns the sum of each series of the first chart in a page.
fn chart_sums(html: &str) -> Vec<(String, u64)> {
    let points = html.split("data-points=\"").nth(1).expect(html).split('"').next().unwrap().replace("&quot;", "\"");
    let sum = |series: &Value| series["counts"].as_array().unwrap().iter().map(|count| count.as_u64().unwrap()).sum();
    let points: Value = serde_json::from_str(&points).unwrap();
    points["series"].as_array().unwrap().iter().map(|it| (it["name"].as_str().unwrap().to_owned(), sum(it))).collect()
}

/// Waits until a page has these words.
pub(super) async fn wait_for_words(api: &ApiClient, page: &str, wanted: &str) {
    until(&format!("{page} says {wanted}"), WAIT_MAX, async || console_text(api, page).await.contains(wanted)).await;
}

/// Creates the shadow `trial`, and checks it through all nodes. It would refuse three of the four checks.
async fn run_shadow(cluster: &Cluster) {
    let mut shadow = fixed(1);
    shadow["shadow"] = true.into();
    cluster.api(1).put_policy_until_in_force("trial", shadow).await;
    cluster.api(1).put_policy_until_in_force("api", fixed(1)).await;
    for node in [1, 2, 3, 1] {
        cluster.api(node).check("trial", "ann").await.expect_status(200);
    }
    wait_for_words(&cluster.api(2), "policy/trial", "Allowed 1 (25.0%) Denied 0 (0.0%) Would be denied 3 (75.0%)")
        .await;
    wait_for_words(&cluster.api(2), "policies", "4 0.0% 75.0% would be denied").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn verdict_of_a_shadow_policy_or_a_shadow_check_is_never_a_denial() {
    let cluster = Cluster::builder().data_shards(1).start().await;
    run_shadow(&cluster).await;
    let api = cluster.api(1);
    for node in [1, 2, 3] {
        let check = json!({ "mode": "shadow", "checks": [{ "policy": "api", "key": "bob" }] });
        cluster.api(node).try_check(&check).await.unwrap().expect_status(200);
    }
    let mut traffic = String::new();
    until("Traffic has all checks", WAIT_MAX, async || {
        traffic = console_html(&api, "limits").await;
        chart_sums(&traffic).iter().map(|(_, sum)| sum).sum::<u64>() == 7
    })
    .await;
    assert!(traffic.contains("No denied requests"), "{}", words(&traffic));
    for page in [traffic, console_html(&api, "overview").await] {
        assert_eq!(chart_sums(&page), [("Allowed".to_owned(), 7), ("Denied".to_owned(), 0)]);
    }

    // What a policy has done as a shadow doesn't become a denial when it is enforced.
    api.put_policy_until_in_force("trial", fixed(1)).await;
    api.check("trial", "ann").await.expect_status(429);
    api.check("api", "bob").await.expect_status(429);
    wait_for_words(&api, "policy/trial", "Allowed 1 (20.0%) Denied 1 (20.0%) Would be denied 3 (60.0%)").await;
    wait_for_words(&api, "policy/api", "Allowed 1 (25.0%) Denied 1 (25.0%) Would be denied 2 (50.0%)").await;
    wait_for_words(&api, "policies", "4 25.0% 50.0% would be denied").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn list_of_customers_has_the_plan_and_the_figures_of_each_customers_page() {
    let cluster = Cluster::builder().nodes(1).data_shards(2).start().await;
    let api = cluster.api(1);
    let plans = json!({
        "metered": { "rate": "10000/month", "overage": "unlimited" },
        "capped": { "rate": "100/month", "overage": 50 },
        "prepaid": { "rate": "0/month" },
        "pro": { "rate": "500/month" },
        "closed": "deny",
    });
    api.put_policy_until_in_force("tokens", quota(10, &json!({ "plans": plans, "exempt": ["cus_exempt"] }))).await;
    api.put_policy_until_in_force("archive", quota(10, &json!({ "plans": { "pro": { "rate": "9/month" } } }))).await;
    api.put_policy_until_in_force("daily", fixed(1)).await;
    let assign = async |policy: &str, key: &str, plan: &str| {
        let path = format!("/v1/limits/{policy}/{key}");
        api.try_json("PUT", &path, &json!({ "plan": plan })).await.unwrap().expect_status(200);
    };
    let credits = json!({ "id": "pi_1", "amount": 70 });
    api.try_json("POST", "/v1/limits/tokens/cus_prepaid/credits", &credits).await.unwrap().expect_status(201);
    assign("archive", "cus_two", "pro").await;
    let assigned = [
        ("cus_metered", "metered", 19_000),
        ("cus_capped", "capped", 120),
        ("cus_prepaid", "prepaid", 30),
        ("cus_two", "pro", 400),
        ("cus_fast", "pro", 1),
        ("cus_closed", "closed", 0),
        ("cus_exempt", "pro", 0),
        ("cus_banned", "pro", 0),
        ("cus_moved", "capped", 0),
    ];
    for (key, plan, cost) in assigned {
        assign("tokens", key, plan).await;
        if cost > 0 {
            spend(&api, json!({ "policy": "tokens", "key": key, "cost": cost })).await;
        }
    }
    spend(&api, json!({ "policy": "daily", "key": "cus_fast" })).await;
    let ban = json!({ "ban_ms": 3_600_000 });
    api.try_json("PUT", "/v1/limits/daily/cus_banned/ban", &ban).await.unwrap().expect_status(200);
    // These checks name their plan, as a gate's do.
    for key in ["cus_moved", "cus_gated"] {
        spend(&api, json!({ "policy": "tokens", "key": key, "plan": "pro" })).await;
    }

    let list = console_text(&api, "customers").await;
    let rows = [
        ("cus_metered", "metered tokens", "19,000 of 10,000", "tokens"),
        ("cus_capped", "capped tokens", "120 of 100", "tokens"),
        ("cus_prepaid", "prepaid tokens", "30 used", "tokens"),
        ("cus_two", "pro archive, tokens", "400 of 500", "tokens"),
        ("cus_fast", "pro tokens", "0 of 1 token left", "daily"),
        ("cus_closed", "closed tokens", "No access", "tokens"),
        ("cus_exempt", "pro tokens", "Unlimited", "tokens"),
        ("cus_banned", "pro tokens", "Banned", "daily"),
        ("cus_moved", "pro tokens capped is assigned, but checks name another plan", "1 of 500", "tokens"),
        ("cus_gated", "pro tokens", "1 of 500", "tokens"),
    ];
    for (key, plans, figure, policy) in rows {
        let (row, found) =
            (format!("{key} {plans} {figure} {policy}"), console_text(&api, &format!("customers?q={key}")).await);
        assert!(found.contains(&row), "{row}: {found}");
        assert!(list.contains(&row) || key == "cus_gated", "{row}: {list}");
        let (page, plan) = (console_text(&api, &format!("customer?key={key}")).await, plans.split(' ').next().unwrap());
        assert!(page.contains(&format!("{key} Plan {plan} ")) && page.contains(figure), "{row}: {page}");
    }
    assert!(console_text(&api, "customers?q=cus_gated&plan=pro").await.contains("cus_gated pro tokens"));
}

/// Returns the keys in the list of customers, and the query of its next page.
async fn listed_customers(api: &ApiClient, query: &str) -> (Vec<String>, Option<String>) {
    let page = console_html(api, &format!("customers{query}")).await;
    let until_quote = |rest: &str| rest.split('"').next().unwrap().replace("&amp;", "&");
    let keys =
        Vec::from_iter(page.split("<td class=\"name\"><a href=\"/console/customer?key=").skip(1).map(until_quote));
    (keys, page.split("<a class=\"button\" href=\"?").nth(1).map(|rest| format!("?{}", until_quote(rest))))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn search_finds_any_customer_among_thousands_and_says_none_only_if_it_has_read_all() {
    let cluster = Cluster::builder().nodes(1).data_shards(2).start().await;
    let api = cluster.api(1);
    let plans = json!({ "free": { "rate": "5/month" }, "pro": { "rate": "500/month" } });
    let key = |number: u32| format!("cus_{number}");
    for (policy, numbers) in [("calls", 10_000..12_500), ("seats", 12_490..12_600)] {
        let more = json!({ "plans": plans, "overrides": { "own_limit": { "rate": "7/month" } } });
        api.put_policy_until_in_force(policy, quota(1, &more)).await;
        let assignment = |number| json!({ "key": key(number), "plan": if number == 12_345 { "pro" } else { "free" } });
        for part in Vec::from_iter(numbers.map(assignment)).chunks(1_000) {
            let path = format!("/v1/policies/{policy}/assignments");
            api.try_json("POST", &path, &json!({ "assignments": part })).await.unwrap().expect_status(200);
        }
    }
    api.webhooks("POST", "/app", &json!({ "name": "Zebra Books", "uid": "cus_12400" })).await.expect_status(201);
    let searches = [
        ("q=cus_10000", "cus_10000"),
        ("q=cus_12400", "cus_12400"),
        ("q=S_12399", "cus_12399"),
        ("q=12599", "cus_12599"),
        ("q=zebra", "cus_12400"),
        ("q=zebra&plan=free", "cus_12400"),
        ("plan=pro", "cus_12345"),
        ("q=own_", "own_limit"),
    ];
    for (query, key) in searches {
        assert_eq!(listed_customers(&api, &format!("?{query}")).await, (vec![key.to_owned()], None), "{query}");
    }
    assert!(console_text(&api, "customers?q=zebra").await.contains("cus_12400 Zebra Books free calls 0 of 5 calls"));

    let (mut found, mut next) = (BTreeSet::new(), Some("?q=25".to_owned()));
    while let Some(query) = next {
        let (keys, more) = listed_customers(&api, &query).await;
        found.extend(keys);
        next = more;
    }
    assert_eq!(found, (10_000..12_600).map(key).filter(|key| key.contains("25")).collect());

    for (query, is_known) in [("q=cus_13000", true), ("q=cus_10000&after=cus_11000", false), ("plan=gone", false)] {
        let page = console_text(&api, &format!("customers?{query}")).await;
        assert_eq!(page.contains("No customer found"), is_known, "{query}: {page}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn portal_shows_a_plain_quota_while_it_is_used_up_and_never_denies_usage() {
    let cluster = Cluster::builder().nodes(1).data_shards(1).start().await;
    let api = cluster.api(1);
    api.put_policy_until_in_force("exports", quota(3, &json!({}))).await;
    api.put_policy_until_in_force("logins", fixed(1)).await;
    api.put_policy_until_in_force("blocked", quota(1, &json!({ "overrides": { "ann": "deny" } }))).await;
    let usage = async |app: &str| {
        let link = api.webhooks("POST", &format!("/auth/app-portal-access/{app}"), &json!({})).await;
        let cookie = format!("onceward-portal={}", link.expect_status(200).json()["token"].as_str().unwrap());
        let page = api.send("GET", "/portal/usage", &[("cookie", &cookie)], Vec::new()).await.unwrap();
        let page = words(&page.expect_status(200).body);
        assert!(["logins", "blocked"].iter().all(|hidden| !page.contains(hidden)), "{page}");
        page
    };
    for app in ["ann", "bob"] {
        api.create_app(app).await;
    }
    for policy in ["exports", "exports", "logins"] {
        api.check(policy, "ann").await.expect_status(200);
    }
    // The page doesn't even reveal that a hidden limit has counted something.
    let (ann, bob) = (usage("ann").await, usage("bob").await);
    assert_eq!(ann.split_once("Your limits").unwrap().1, bob.split_once("Your limits").unwrap().1);

    api.check("exports", "ann").await.expect_status(200);
    let page = usage("ann").await;
    assert!(page.contains("exports 3/month 3 of 3 used Limit reached") && page.contains("Resets in"), "{page}");
    assert!(!usage("bob").await.contains("exports"));
    assert!(!ann.contains("No usage"), "{ann}");

    for status in [200, 429] {
        let two = json!({ "checks": [{ "policy": "exports", "key": "bob", "cost": 2 }] });
        api.try_json("POST", "/v1/limits/check", &two).await.unwrap().expect_status(status);
    }
    until("a quota that refuses is shown", WAIT_MAX, async || usage("bob").await.contains("2 of 3 used")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shard_is_in_sync_only_while_all_its_replicas_answer() {
    let mut cluster = Cluster::builder().data_shards(2).start().await;
    let api = cluster.api(1);
    let shards_in_sync = async || console_text(&api, "cluster").await.matches("In sync").count();
    until("all shards are in sync", WAIT_MAX, async || shards_in_sync().await == 3).await;
    cluster.kill(3);
    let mut page = String::new();
    until("the page knows that node 3 is down", WAIT_MAX, async || {
        page = console_text(&api, "cluster").await;
        page.contains("Unreachable")
    })
    .await;
    assert!(page.contains("Node 3 can't be reached") && !page.contains("In sync"), "{page}");
    assert_eq!(page.matches("node 3: unknown").count(), 3, "{page}");
    cluster.start(3);
    until("all shards are in sync again", WAIT_MAX, async || shards_in_sync().await == 3).await;
}
