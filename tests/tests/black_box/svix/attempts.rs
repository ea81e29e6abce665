//! Svix compatibility of attempts, destinations, statistics and resending.

use std::time::Duration;

use jiff::Timestamp;
use onceward_tests::receiver::Behaviour;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{SOON, SvixFixture, id};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attempt_api_is_compatible_with_svix() {
    let svix = SvixFixture::start(&[50, 50]).await;
    endpoint_attempts_are_paginated(&svix).await;
    message_attempts_are_paginated(&svix).await;
    attempts_page_forwards_and_backwards(&svix).await;
    attempts_are_filtered(&svix).await;
    message_destinations_are_listed(&svix).await;
    attempt_outcomes_are_counted(&svix).await;
    failed_messages_are_resent(&svix).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn message_without_a_response_is_shown_as_sending_only_while_retries_remain() {
    for (waits_ms, status) in [(&[600_000][..], 3), (&[], 2)] {
        let svix = SvixFixture::start(waits_ms).await;
        let app = svix.app().await;
        svix.receiver.behave("/resets", Behaviour::Reset);
        let endpoint = svix.endpoint(&app, "/resets").await;
        publish(&svix, &app, 1).await;
        let attempt = &svix.wait(&format!("{app}/attempt/endpoint/{endpoint}/"), 1).await[0];
        assert_eq!(attempt["responseStatusCode"], 0, "{attempt}");
        assert_eq!(svix.list(&format!("{app}/endpoint/{endpoint}/msg/?status={status}")).await.len(), 1);
    }
}

/// Formats an instant as Svix's tests write it in queries.
fn at(instant: Timestamp) -> String {
    instant.to_string().replace('T', " ").replace('Z', " UTC")
}

fn instant(attempt: &Value) -> Timestamp {
    attempt["timestamp"].as_str().unwrap().parse().unwrap()
}

async fn publish(svix: &SvixFixture, app: &str, count: usize) {
    for n in 0..count {
        svix.publish(app, json!({ "eventType": "event.type", "payload": { "n": n } })).await;
        sleep(Duration::from_millis(5)).await;
    }
}

/// Reads a list of six attempts forwards and backwards, and returns them.
async fn six_in_pages(svix: &SvixFixture, path: &str) -> Vec<Value> {
    let all = svix.wait(path, 6).await;
    let first = svix.get(&format!("{path}?limit=3")).await;
    assert_eq!(first["data"], json!(all[..3]));
    for iterator in [id(&all[2]), first["iterator"].as_str().unwrap()] {
        let last = svix.get(&format!("{path}?limit=3&iterator={iterator}")).await;
        assert_eq!((&last["data"], &last["done"]), (&json!(all[3..]), &json!(true)));
        let back = last["prevIterator"].as_str().unwrap();
        let before = svix.get(&format!("{path}?limit=2&iterator={back}")).await;
        assert_eq!((&before["data"], &before["done"]), (&json!(all[1..3]), &json!(false)));
        let back = before["prevIterator"].as_str().unwrap();
        let before = svix.get(&format!("{path}?limit=2&iterator={back}")).await;
        assert_eq!((&before["data"], &before["done"]), (&json!(all[..1]), &json!(true)));
    }
    all
}

async fn message_attempts_are_paginated(svix: &SvixFixture) {
    let app = svix.app().await;
    for _ in 0..6 {
        svix.endpoint(&app, "/six").await;
    }
    let sent = svix.publish(&app, json!({ "eventType": "a", "payload": {} })).await;
    let path = format!("{app}/attempt/msg/{}/", id(&sent));
    let all = six_in_pages(svix, &path).await;
    let first = all.iter().map(instant).min().unwrap();
    let end = all.iter().map(instant).max().unwrap() + Duration::from_millis(1);
    for (bound, instant, count) in [("after", first, 6), ("after", end, 0), ("before", first, 0), ("before", end, 6)] {
        assert_eq!(svix.list(&format!("{path}?{bound}={}", at(instant))).await.len(), count, "{bound} {instant}");
    }
}

async fn endpoint_attempts_are_paginated(svix: &SvixFixture) {
    let app = svix.app().await;
    let endpoint = svix.endpoint(&app, "/pages").await;
    let path = format!("{app}/attempt/endpoint/{endpoint}/");
    for n in 0..6 {
        publish(svix, &app, 1).await;
        svix.wait(&path, n + 1).await;
    }
    let all = six_in_pages(svix, &path).await;
    let since = svix.list(&format!("{path}?after={}", at(instant(&all[3])))).await;
    assert_eq!(since, all[..4], "`after` includes its instant");
    assert_eq!(svix.list(&format!("{path}?before={}", at(instant(&all[2])))).await, all[3..]);

    let (after, before) = (at(instant(&all[4])), at(instant(&all[2])));
    let window = svix.get(&format!("{path}?limit=10&after={after}&before={before}")).await;
    assert_eq!((&window["data"], &window["done"]), (&json!(all[3..5]), &json!(true)));
    for (iterator, beyond) in [("prevIterator", &all[..3]), ("iterator", &all[5..])] {
        let iterator = window[iterator].as_str().unwrap();
        assert_eq!(svix.list(&format!("{path}?iterator={iterator}")).await, beyond, "without the filter");
    }
}

async fn attempts_page_forwards_and_backwards(svix: &SvixFixture) {
    let app = svix.app().await;
    let endpoint = svix.endpoint(&app, "/many").await;
    let path = format!("{app}/attempt/endpoint/{endpoint}/");
    publish(svix, &app, 28).await;
    svix.wait(&path, 28).await;
    let walk = async |mut iterator: Option<String>, towards: &str| {
        let (mut seen, mut back) = (Vec::new(), None);
        loop {
            let on = iterator.map(|iterator| format!("&iterator={iterator}")).unwrap_or_default();
            let page = svix.get(&format!("{path}?limit=10{on}")).await;
            seen.push(page["data"].as_array().unwrap().clone());
            if page["done"] == true {
                back = page["prevIterator"].as_str().map(str::to_owned).or(back);
                return (seen, back);
            }
            iterator = page[towards].as_str().map(str::to_owned);
        }
    };
    let (there, back) = walk(None, "iterator").await;
    assert_eq!(there.iter().map(Vec::len).collect::<Vec<_>>(), [10, 10, 8]);
    let (returned, _) = walk(back, "prevIterator").await;
    assert_eq!(returned, [there[1].clone(), there[0].clone()]);
}

async fn attempts_are_filtered(svix: &SvixFixture) {
    let app = svix.app().await;
    let endpoint = svix.endpoint(&app, "/filtered").await;
    publish(svix, &app, 2).await;
    let popped = json!({ "eventType": "balloon.popped", "payload": {}, "channels": ["news"] });
    svix.publish(&app, popped).await;
    let messages = format!("{app}/endpoint/{endpoint}/msg/");
    svix.wait(&format!("{messages}?status=0"), 3).await;
    for list in [messages, format!("{app}/attempt/endpoint/{endpoint}/")] {
        for (query, expected) in [
            ("channel=news", 1),
            ("channel=foo", 0),
            ("event_types=balloon.popped", 1),
            ("event_types[]=event.type", 2),
            ("event_types=event.type,balloon.popped", 3),
            ("event_types[0]=event.type&event_types[1]=balloon.popped", 3),
        ] {
            assert_eq!(svix.list(&format!("{list}?{query}")).await.len(), expected, "{list}?{query}");
        }
    }
}

async fn message_destinations_are_listed(svix: &SvixFixture) {
    let app = svix.app().await;
    let mut endpoints = Vec::new();
    for path in ["/first", "/second", "/third"] {
        endpoints.push(svix.endpoint(&app, path).await);
    }
    let sent = svix.publish(&app, json!({ "eventType": "a", "payload": {} })).await;
    let path = format!("{app}/msg/{}/endpoint/", id(&sent));
    let ids = |page: &Value| page["data"].as_array().unwrap().iter().map(|one| id(one).to_owned()).collect::<Vec<_>>();
    assert_eq!(ids(&svix.get(&path).await), endpoints);
    svix.call("DELETE", &format!("{app}/endpoint/{}/", endpoints[1]), Value::Null, 204).await;
    let first = svix.get(&format!("{path}?limit=2")).await;
    assert_eq!(ids(&first), endpoints[..2], "also those that are deleted");
    let second = svix.get(&format!("{path}?limit=2&iterator={}", first["iterator"].as_str().unwrap())).await;
    assert_eq!(ids(&second), endpoints[2..]);
    let back = svix.get(&format!("{path}?limit=1&iterator=-{}", endpoints[2])).await;
    assert_eq!(ids(&back), endpoints[1..2]);
    let back = svix.get(&format!("{path}?limit=1&iterator={}", back["prevIterator"].as_str().unwrap())).await;
    assert_eq!(ids(&back), endpoints[..1]);
}

async fn attempt_outcomes_are_counted(svix: &SvixFixture) {
    for (answer, status, attempts) in [(200, 0, 1), (403, 2, 3), (500, 2, 3)] {
        let (app, receiver) = (svix.app().await, format!("/answers-{answer}"));
        svix.receiver.behave(&receiver, Behaviour::Answer(answer));
        let endpoint = svix.endpoint(&app, &receiver).await;
        let stats = format!("{app}/endpoint/{endpoint}/stats/");
        let none = svix.get(&stats).await;
        assert!(["success", "fail", "pending", "sending"].iter().all(|name| none[name] == 0), "{none}");
        let sent = svix.publish(&app, json!({ "eventType": "a", "payload": {} })).await;
        for attempt in svix.wait(&format!("{app}/attempt/msg/{}/", id(&sent)), attempts).await {
            let said = (&attempt["status"], &attempt["responseStatusCode"], &attempt["endpointId"]);
            assert_eq!(said, (&json!(status), &json!(answer), &json!(endpoint)));
        }
        let messages = format!("{app}/endpoint/{endpoint}/msg/");
        assert_eq!(svix.list(&format!("{messages}?status={status}")).await.len(), 1);
        assert!(svix.list(&format!("{messages}?status=3")).await.is_empty(), "nothing is still being sent");
        let counted = svix.get(&stats).await;
        assert_eq!(counted[if status == 0 { "success" } else { "fail" }], 1, "{counted}");
        let old = at(Timestamp::now() - Duration::from_secs(29 * 86_400));
        svix.call("GET", &format!("{stats}?since={old}"), Value::Null, 400).await;
    }
}

async fn failed_messages_are_resent(svix: &SvixFixture) {
    let app = svix.app().await;
    svix.receiver.behave("/recovers", Behaviour::Answer(500));
    let endpoint = svix.endpoint(&app, "/recovers").await;
    let before = Timestamp::now() - Duration::from_secs(1);
    let sent = svix.publish(&app, json!({ "eventType": "a", "payload": {} })).await;
    let attempts = format!("{app}/attempt/msg/{}/", id(&sent));
    let made = svix.wait(&attempts, 3).await;
    let recover = format!("{app}/endpoint/{endpoint}/recover/");
    let old = Timestamp::now() - Duration::from_secs(21 * 86_400);
    svix.call("POST", &recover, json!({ "since": at(old) }), 422).await;
    svix.receiver.wait("/recovers", 3, SOON).await;
    svix.call("POST", &recover, json!({ "since": at(Timestamp::now()) }), 202).await;
    svix.call("POST", &recover, json!({ "since": at(before) }), 202).await;
    svix.wait(&attempts, 4).await;

    let one = format!("{app}/msg/{}/attempt/{}/", id(&sent), id(&made[0]));
    svix.call("DELETE", &format!("{one}content/"), Value::Null, 204).await;
    assert_eq!(svix.get(&one).await["response"], "EXPUNGED");
}
