//! Tests of the portal where customers manage their endpoints, in Chromium and as a browser without JavaScript uses it.

use onceward_tests::{
    client::{ApiClient, ApiResponse},
    loopback::rerun_in_namespace,
    receiver::{Behaviour, Receiver},
};
use serde_json::json;
use tokio::process::Command;

use super::{SOON, cluster, schedule, until};
use crate::{
    WAIT_MAX,
    scripts::{JAVASCRIPT, assert_script_passes, installed},
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_customer_needs_only_the_keyboard_and_can_use_every_page_on_any_screen() {
    require!(JAVASCRIPT, "chromium");
    let mut cluster = cluster().start().await;
    let mut script = Command::new("node");
    script.arg("sdk/portal.mjs").arg(installed(JAVASCRIPT));
    assert_script_passes(script, &mut cluster).await;
}

/// A simulated customer's browser, with the token of a portal link in its cookie.
struct Browser {
    cookie: String,
}

impl Browser {
    async fn open(api: &ApiClient, app: &str) -> Browser {
        let link = api.webhooks("POST", &format!("/auth/app-portal-access/{app}"), &json!({})).await;
        let link = link.expect_status(200).json();
        let (page, token) = link["url"].as_str().unwrap().split_once('#').unwrap();
        assert_eq!((page, token), (format!("{}/portal", api.url).as_str(), link["token"].as_str().unwrap()));
        Browser { cookie: format!("onceward-portal={token}") }
    }

    async fn get(&self, api: &ApiClient, path: &str) -> ApiResponse {
        api.send("GET", path, &[("cookie", &self.cookie)], Vec::new()).await.unwrap()
    }

    /// Polls a page until it contains `text`, and returns it.
    async fn sees(&self, api: &ApiClient, path: &str, text: &str) -> ApiResponse {
        let mut last = None;
        until(&format!("{path} has {text}"), WAIT_MAX, async || {
            last.insert(self.get(api, path).await).body.contains(text)
        })
        .await;
        last.unwrap().expect_status(200)
    }

    /// Sends a form, and returns the page that follows.
    async fn post(&self, api: &ApiClient, path: &str, form: &str) -> ApiResponse {
        self.post_from(api, path, form, "same-origin").await
    }

    async fn post_from(&self, api: &ApiClient, path: &str, form: &str, site: &str) -> ApiResponse {
        let kind = ("content-type", "application/x-www-form-urlencoded");
        let headers = [("cookie", self.cookie.as_str()), kind, ("sec-fetch-site", site)];
        api.send("POST", path, &headers, form.as_bytes().to_vec()).await.unwrap()
    }
}

/// Returns the text that follows `before` in a page, up to a quotation mark.
fn after<'p>(page: &'p ApiResponse, before: &str) -> &'p str {
    let start = page.body.find(before).unwrap_or_else(|| panic!("no {before} in {page:?}")) + before.len();
    page.body[start..].split('"').next().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn portal_explains_why_an_endpoint_may_get_fewer_messages_than_expected() {
    let cluster = cluster().nodes(1).data_shards(1).start().await;
    let api = cluster.api(1);
    api.create_app("shop").await;
    let id = api.create_endpoint_at("shop", "http://127.0.0.1:9", "/", json!({ "channels": ["north"] })).await.id;
    let (browser, path) = (Browser::open(&api, "shop").await, format!("/portal/endpoint/{id}"));
    let form = r#"url=http://127.0.0.1:9/&filter={"<i>.id":1}"#;
    let page = browser.post(&api, &format!("{path}/edit"), form).await.expect_status(200).body;
    assert!(page.contains("as one name") && !page.contains("<i>."), "{page}");
    let page = browser.get(&api, &path).await.body;
    assert!(page.contains("All events on the channel north") && !page.contains("as one name"), "{page}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn customer_goes_from_portal_link_to_delivered_message_even_if_a_node_dies() {
    // The customer tries a URL that must be refused.
    if rerun_in_namespace() {
        return;
    }
    let mut cluster = cluster().set("webhooks.retry_schedule_ms", schedule(&[1])).start().await;
    let (receiver, api) = (Receiver::start().await, cluster.api(1));
    api.create_app("shop").await;
    let paid = json!({
        "name": "invoice.paid", "description": "An <b>invoice</b> is paid",
        "schemas": { "1": { "type": "object", "examples": [{ "amount": 42 }] } }
    });
    api.webhooks("POST", "/event-type", &paid).await.expect_status(201);
    let browser = Browser::open(&api, "shop").await;
    let page = browser.get(&api, "/portal").await.expect_status(200);
    assert!(page.body.contains("No endpoints yet") && page.header("content-security-policy").is_some());

    let wrong = browser.post(&api, "/portal/new", "url=ftp%3A%2F%2Fa.example&description=").await.expect_status(400);
    assert!(wrong.body.contains("aria-invalid=\"true\"") && wrong.body.contains("ftp://a.example"), "{wrong:?}");
    let url = receiver.url("/").replace(':', "%3A").replace('/', "%2F");
    let form = format!("url={url}&description=%3Cscript%3E&eventTypes=invoice.paid");
    let page = browser.post(&api, "/portal/new", &form).await.expect_status(200);
    assert!(page.body.contains("&lt;script&gt;") && !page.body.contains("<script>"), "{page:?}");
    let endpoint = after(&page, "hx-get=\"").split("/state").next().unwrap().to_owned();

    let leader = cluster.leader_of_shard(cluster.shard_of_account("shop")).await;
    cluster.kill(leader);
    let api = cluster.api(leader % 3 + 1);
    until("another node leads", SOON, async || browser.get(&api, &endpoint).await.status == 200).await;
    let page = browser.post(&api, &format!("{endpoint}/example"), "eventType=invoice.paid").await.expect_status(200);
    assert!(
        ["on its way", "delivered"].iter().any(|it| page.body.contains(&format!("The example is {it}"))),
        "{page:?}"
    );
    assert_eq!(receiver.wait("/", 1, SOON).await[0].text(), "{\"amount\":42}");

    receiver.behave("/", Behaviour::Answer(500));
    browser.post(&api, &format!("{endpoint}/example"), "eventType=svix.ping").await.expect_status(200);
    let failed = format!("{endpoint}/messages?status=failed");
    until("the message has failed", SOON, async || browser.get(&api, &failed).await.body.contains("svix.ping")).await;
    let message = after(&browser.get(&api, &failed).await, "<a id=\"").to_owned();
    receiver.behave("/", Behaviour::Answer(200));
    let page = format!("{endpoint}/message/{message}");
    browser.post(&api, &format!("{page}/resend"), "").await.expect_status(200);
    until("it has arrived", SOON, async || browser.get(&api, &page).await.body.contains(">200<")).await;
    let page = browser.post(&api, &format!("{endpoint}/recover"), "which=failed&hours=1").await.expect_status(200);
    browser.sees(&api, after(&page, "hx-get=\"").replace("&amp;", "&").as_str(), "Nothing was resent").await;

    let refused = browser.post_from(&api, &format!("{endpoint}/delete"), "", "cross-site").await;
    assert_eq!(refused.status, 403, "{refused:?}");
    api.create_app("other").await;
    let other = Browser::open(&api, "other").await;
    other.get(&api, &endpoint).await.expect_status(404);
    other.post(&api, &format!("{endpoint}/delete"), "").await.expect_status(404);
    let page = browser.post(&api, &format!("{endpoint}/delete"), "").await.expect_status(200);
    assert!(page.body.contains("No endpoints yet"), "{page:?}");

    browser.post(&api, "/portal/sign-out", "").await.expect_status(401);
    browser.get(&api, "/portal").await.expect_status(401);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn portal_tab_of_one_customer_never_changes_another_customers_data() {
    require!(JAVASCRIPT, "chromium");
    let mut cluster = cluster().nodes(1).data_shards(2).start().await;
    let mut script = Command::new("node");
    script.arg("sdk/portal_tabs.mjs").arg(installed(JAVASCRIPT));
    assert_script_passes(script, &mut cluster).await;
}

/// Returns the ids of the messages listed on a page, in order.
fn listed(page: &ApiResponse) -> Vec<&str> {
    page.body.split("<a id=\"").skip(1).map(|rest| rest.split('"').next().unwrap()).collect()
}

/// The texts of a page's `pre` elements, without white space.
fn blocks(page: &ApiResponse) -> Vec<String> {
    let texts = page.body.split("<pre tabindex=\"0\">").skip(1).map(|rest| rest.split("</pre>").next().unwrap());
    texts.map(|text| text.replace("&quot;", "\"").replace("&lt;", "<").split_whitespace().collect()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn portal_shows_json_exactly_as_it_was_sent() {
    const SENT: &str = r#"{"z":100000000000000000001,"amount":10.10,"z":1E2,"a":[-0,{},"\u00e9\"<,"]}"#;
    let cluster = cluster().nodes(1).data_shards(1).start().await;
    let (receiver, api) = (Receiver::start().await, cluster.api(1));
    api.create_app("shop").await;
    let schemas = format!(r#"{{"1":{{"type":"object","maximum":1.50,"examples":[{SENT}]}}}}"#);
    let paid = format!(r#"{{"name":"paid","description":"Paid","schemas":{schemas}}}"#);
    let kind = [("content-type", "application/json")];
    api.send("POST", "/api/v1/event-type", &kind, paid.into_bytes()).await.unwrap().expect_status(201);
    receiver.behave("/", Behaviour::AnswerWith { status: 200, headers: Vec::new(), body: SENT.into() });
    let endpoint = api.create_endpoint("shop", &receiver, "/", json!({})).await;
    let sent = api.try_publish("shop", &format!(r#"{{"eventType":"paid","payload":{SENT}}}"#)).await.unwrap();
    let message = sent.expect_status(202).json()["id"].as_str().unwrap().to_owned();

    let browser = Browser::open(&api, "shop").await;
    let page = browser.sees(&api, &format!("/portal/endpoint/{}/message/{message}", endpoint.id), ">200<").await;
    assert_eq!(blocks(&page), [SENT, SENT], "the payload and the answer");
    assert!(page.body.contains("{\n  &quot;z&quot;: 100000000000000000001,\n"), "{page:?}");
    let page = browser.sees(&api, "/portal/event-types", "Paid").await;
    assert_eq!(blocks(&page), [SENT, &schemas], "the example and the schema");

    // The example is sent as it is written, and so is a payload in the form of Svix's SDK for Java.
    let example = format!("/app/shop/endpoint/{}/send-example", endpoint.id);
    api.webhooks("POST", &example, &json!({"eventType": "paid"})).await.expect_status(200);
    let raw = json!({"eventType": "paid", "payload": {}, "transformationsParams": {"rawPayload": SENT}});
    api.try_publish("shop", &raw.to_string()).await.unwrap().expect_status(202);
    assert!(receiver.wait("/", 3, WAIT_MAX).await.iter().all(|delivery| delivery.text() == SENT));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn portal_marks_a_failing_endpoint_and_lists_the_messages_awaiting_a_retry() {
    let cluster = cluster().nodes(1).data_shards(1).set("webhooks.timeout_ms", 120_000).start().await;
    let (receiver, api) = (Receiver::start().await, cluster.api(1));
    api.create_app("shop").await;
    let browser = Browser::open(&api, "shop").await;
    let url = receiver.url("/").replace("//", "//user:password@");
    let id = api.create_endpoint_at("shop", &url, "/", json!({ "retryScheduleSeconds": [3_600] })).await.id;
    let (page, of_api) = (format!("/portal/endpoint/{id}"), format!("/app/shop/endpoint/{id}"));
    let failed = format!("{page}?status=failed");
    let attempted = async |behaviour: Behaviour| {
        receiver.behave("/", behaviour);
        let message = api.publish("shop", "paid", &json!({})).await.id;
        api.wait_attempts("shop", &message, 1, WAIT_MAX).await;
        message
    };

    // Create more than a page of failures, of both kinds, with a delivered message between them.
    let headers = vec![("webhook-delivery".to_owned(), "abort-message".to_owned())];
    let mut failures = vec![attempted(Behaviour::AnswerWith { status: 400, headers, body: Vec::new() }).await];
    failures.push(attempted(Behaviour::Reset).await);
    browser.sees(&api, &page, "got no response: ").await;
    let delivered = attempted(Behaviour::Answer(200)).await;
    browser.sees(&api, &page, ">Enabled<").await;
    for _ in 0..25 {
        failures.push(attempted(Behaviour::Answer(500)).await);
    }
    failures.reverse();
    for (path, answer) in
        [("/portal", ">500<"), (&page, "got status 500"), (&format!("{page}/state"), "got status 500")]
    {
        let shown = browser.sees(&api, path, ">Failing<").await;
        assert!(shown.body.contains(answer) && !shown.body.contains(">Enabled<"), "{shown:?}");
    }
    browser.sees(&api, &page, ">Retrying<").await;

    browser.sees(&api, &format!("{page}/stats"), "<strong>3.6%</strong> <small>Last 28 attempts").await;
    let found =
        async |query: &str| listed(&browser.get(&api, &format!("{page}?{query}")).await.expect_status(200)).join(" ");
    assert_eq!([found("q=200").await, found(&format!("q={delivered}")).await], [delivered.as_str(); 2]);
    assert_eq!(found("q=400").await, failures[26]);
    for nothing in ["q=404", "q=refunded", "q=%3Cb%3E+", &format!("q={delivered}&status=failed")] {
        assert_eq!(found(nothing).await, "", "{nothing}");
    }
    let of_type = browser.sees(&api, &format!("{page}?q=paid"), "&amp;q=paid\">Older messages").await;
    assert_eq!(listed(&of_type), failures[..25]);

    // A backlog of unfinished attempts doesn't count as failed, and doesn't hide the failures.
    receiver.behave("/", Behaviour::Hang);
    for _ in 0..260 {
        api.publish("shop", "paid", &json!({})).await;
    }
    let first = browser.sees(&api, &failed, "Next attempt <time").await;
    let older = format!("{page}?before={}", after(&first, "?before=").replace("&amp;", "&"));
    let second = browser.sees(&api, &older, ">No response<").await;
    assert_eq!([listed(&first), listed(&second)].concat(), failures);

    api.webhooks("PATCH", &of_api, &json!({ "disabled": true })).await.expect_status(200);
    let shown = browser.sees(&api, &older, "Next attempt when the endpoint is enabled").await;
    assert!(shown.body.contains(">Disabled<") && listed(&shown) == failures[25..], "{shown:?}");
    receiver.behave("/new", Behaviour::Hang);
    let moved = json!({ "disabled": false, "url": receiver.url("/new") });
    api.webhooks("PATCH", &of_api, &moved).await.expect_status(200);
    browser.sees(&api, &page, ">Enabled<").await;

    for _ in 0..50 {
        api.webhooks("POST", "/app/shop/endpoint", &json!({ "url": receiver.url("/more") })).await.expect_status(201);
    }
    let newest = browser.sees(&api, "/portal", "Older endpoints").await;
    browser.sees(&api, &format!("/portal?before={}", after(&newest, "?before=")), &id).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn portal_hides_secret_headers_and_shows_only_the_customers_own_limits() {
    let cluster = cluster().nodes(1).data_shards(1).with_gates().start().await;
    let (receiver, api) = (Receiver::start().await, cluster.api(1));
    api.create_app("ann").await;
    let browser = Browser::open(&api, "ann").await;
    let id = api.create_endpoint("ann", &receiver, "/", json!({})).await.id;
    let (set, remove) = (format!("/portal/endpoint/{id}/set-header"), format!("/portal/endpoint/{id}/remove-header"));
    for header in
        ["Authorization&value=s3cret", "X-Shop-Token&value=s3cret", "X-Old&value=gone", "X-Team&value=%3Cb%3E"]
    {
        browser.post(&api, &set, &format!("name={header}")).await.expect_status(200);
    }
    browser.post(&api, &set, "name=a+b&value=c").await.expect_status(400);
    let page = browser.post(&api, &remove, "name=X-Old").await.expect_status(200).body;
    assert!(["Authorization", "X-Shop-Token", "&lt;b&gt;"].iter().all(|shown| page.contains(shown)), "{page}");
    assert!(["s3cret", ">X-Old<", "/portal/usage"].iter().all(|hidden| !page.contains(hidden)), "{page}");

    let plans = json!({ "pro": { "rate": "700/d" }, "unannounced": { "rate": "900/d" } });
    for name in ["assigned", "used", "gated", "of-others"] {
        api.put_policy(name, json!({ "rate": "10/d", "timeout_ms": 2_000, "plans": plans })).await.expect_status(201);
    }
    api.put_policy("trial", json!({ "rate": "1/d", "plans": plans, "shadow": true })).await.expect_status(201);
    api.put_policy("logins", json!({ "rate": "10/d", "timeout_ms": 2_000 })).await.expect_status(201);
    api.put_policy("resets", json!({ "algorithm": "calendar", "rate": "10/month", "timeout_ms": 2_000 }))
        .await
        .expect_status(201);
    let limits = ["gated", "logins", "resets", "trial"].map(|policy| json!({ "policy": policy, "key": "{account}" }));
    let gate = json!({
        "upstream": receiver.url(""), "hosts": ["api.example.com"], "account": "{header.x-user}",
        "routes": [{ "path": "/a", "limits": limits }],
    });
    api.try_json("PUT", "/v1/gates/api", &gate).await.unwrap().expect_status(201);
    for path in ["/v1/limits/assigned/ann", "/v1/limits/of-others/bob", "/v1/limits/of-others/ann:team"] {
        api.try_json("PUT", path, &json!({ "plan": "pro" })).await.unwrap().expect_status(200);
    }
    for (policy, key) in [("used", "ann"), ("logins", "ann"), ("resets", "ann"), ("of-others", "bob")] {
        api.check(policy, key).await;
    }
    let policies = |page: &str| {
        page.split("<h3>").skip(1).map(|rest| rest.split('<').next().unwrap().to_owned()).collect::<Vec<_>>()
    };
    let page = browser.sees(&api, "/portal/usage?key=bob", "<strong>9</strong> of 10 tokens left").await.body;
    assert_eq!(policies(&page), ["assigned", "gated", "used"]);
    assert!(page.contains("700/d") && !page.contains("unannounced") && !page.contains("900/d"), "{page}");

    // The key "ann:team" belongs to the account "ann", and not to an account with that name.
    api.create_app("ann:team").await;
    let page = Browser::open(&api, "ann:team").await.sees(&api, "/portal/usage", "Your limits").await.body;
    assert_eq!(policies(&page), ["gated"]);
}
