//! Tests of endpoints: their fields, URLs, secrets and headers.

use super::*;

/// A slow DNS lookup must not use up the call's whole timeout.
#[tokio::test]
async fn slow_dns_lookup_leaves_time_to_store_the_endpoint() {
    let api = api_with_slow_dns();
    expect_json(call(&api, "POST", "/app", json!({"name": "Acme", "uid": "acme"})).await, 201);
    expect_json(call(&api, "POST", "/app/acme/endpoint", json!({"url": "https://slow.example/"})).await, 201);
    let time_left_ms = api.fake.time_left_ms();
    assert!(time_left_ms >= 1_000, "{time_left_ms} ms are left of 2 s");
}

#[tokio::test]
async fn endpoint_url_is_normalized() {
    let api = with_endpoint().await;
    let path = "/app/acme/endpoint/one";
    expect_json(call(&api, "PATCH", path, json!({"url": "HTTPS://Example.com:443/a/../Hook"})).await, 200);
    assert_eq!(expect_json(get(&api, path).await, 200)["url"], "https://example.com/Hook");
}

#[tokio::test]
async fn the_password_of_a_url_is_never_shown() {
    let api = with_endpoint().await;
    let path = "/app/acme/endpoint/one";
    let patched = call(&api, "PATCH", path, json!({"url": "https://ann:pass@example.com/hook"})).await;
    for answer in [patched, get(&api, path).await, get(&api, "/app/acme/endpoint").await] {
        assert!(answer.status == 200 && !String::from_utf8_lossy(&answer.body).contains("pass"), "{:?}", answer.body);
    }
    assert_eq!(expect_json(get(&api, path).await, 200)["url"], "https://ann:****@example.com/hook");
}

#[tokio::test]
async fn only_the_public_half_of_an_ed25519_key_is_shown() {
    let api = with_endpoint().await;
    let private = "nWGxne/9WmC6hEr0kuwsxERJxWl7MmkZcDusAxyuf2A=";
    let public = "11qYAYKxCrfVS/7TyWQHOg7hcvPapiMlrwIaaPcHURo=";
    let pair = "nWGxne/9WmC6hEr0kuwsxERJxWl7MmkZcDusAxyuf2DXWpgBgrEKt9VL/tPJZAc6DuFy89qmIyWvAhpo9wdRGg==";
    let rotate = "/app/acme/endpoint/one/secret/rotate";
    for key in [pair, private] {
        let rotated = expect_json(call(&api, "POST", rotate, json!({"key": format!("whsk_{key}")})).await, 200);
        assert_eq!(rotated["key"], format!("whpk_{public}"));
    }
    for wrong in [private[..40].to_owned(), format!("{}AA==", &pair[..84]), "?".to_owned()] {
        let answer = call(&api, "POST", rotate, json!({"key": format!("whsk_{wrong}")})).await;
        answer.assert_error(422, "invalid_request");
        assert!(!answer.detail().contains(&private[..20]), "a key is not repeated");
    }
}

#[tokio::test]
async fn endpoint_supports_both_current_and_legacy_field_names() {
    let api = with_endpoint().await;
    let body = json!({"url": "https://example.com/a?b=c", "description": "d", "filterTypes": ["b.c", "a", "a"],
        "rateLimit": 5, "channels": ["x:1", "y+z"], "metadata": {"k": "v"}, "version": 3, "disabled": true});
    let endpoint = expect_json(call(&api, "POST", "/app/acme/endpoint", body).await, 201);
    assert!(id(&endpoint).starts_with("ep_") && id(&endpoint).len() == 30);
    let expected = json!({"id": id(&endpoint), "url": "https://example.com/a?b=c", "description": "d", "uid": null,
        "throttleRate": 5, "rateLimit": 5, "version": 1, "disabled": true, "eventTypes": ["a", "b.c"],
        "filterTypes": ["a", "b.c"], "channels": ["x:1", "y+z"], "metadata": {"k": "v"},
        "ordering": "best_effort", "retryScheduleSeconds": null, "polling": false,
        "createdAt": endpoint["createdAt"], "updatedAt": endpoint["createdAt"]});
    assert_eq!(endpoint, expected);
    assert!(!endpoint.to_string().contains("whsec") && !endpoint.to_string().contains("secret"));

    let path = format!("/app/acme/endpoint/{}", id(&endpoint));
    assert_eq!(expect_json(get(&api, &path).await, 200), expected);
    let patch = json!({"eventTypes": null, "channels": null, "uid": "two", "disabled": false});
    let patched = expect_json(call(&api, "PATCH", &path, patch).await, 200);
    assert_eq!((&patched["filterTypes"], &patched["channels"]), (&Value::Null, &Value::Null));
    assert_eq!((&patched["description"], &patched["throttleRate"]), (&json!("d"), &json!(5)));
    let agreeing = json!({"url": "https://example.com", "eventTypes": ["a", "b"], "filterTypes": ["b", "a"]});
    let put = expect_json(call(&api, "PUT", "/app/acme/endpoint/two", agreeing).await, 200);
    assert_eq!((&put["eventTypes"], &put["description"]), (&json!(["a", "b"]), &json!("")));
    let differing = json!({"url": "https://example.com", "eventTypes": ["a"], "filterTypes": ["b"]});
    let answer = call(&api, "PUT", "/app/acme/endpoint/two", differing).await;
    answer.assert_error(422, "invalid_request");
    assert!(answer.detail().starts_with("body.filterTypes"), "{}", answer.detail());

    let by_put = json!({"url": "HTTPS://Example.com:443/é"});
    let by_put = expect_json(call(&api, "PUT", "/app/acme/endpoint/three", by_put).await, 201);
    assert_eq!((&by_put["uid"], &by_put["url"]), (&json!("three"), &json!("https://example.com/%C3%A9")));
    let list = expect_json(get(&api, "/app/acme/endpoint").await, 200);
    let uids: Vec<&Value> = list["data"].as_array().unwrap().iter().map(|endpoint| &endpoint["uid"]).collect();
    assert_eq!(uids, ["three", "two", "one"], "the newest first");
    let taken = json!({"url": "https://example.com", "uid": "one"});
    call(&api, "POST", "/app/acme/endpoint", taken).await.assert_error(409, "conflict");
    assert_eq!(call(&api, "DELETE", "/app/acme/endpoint/two", Value::Null).await.status, 204);
    get(&api, "/app/acme/endpoint/two").await.assert_error(404, "not_found");
    get(&api, "/app/nobody/endpoint/two").await.assert_error(404, "not_found");
}

#[tokio::test]
async fn endpoint_beyond_the_limit_of_1000_is_rejected() {
    let api = with_endpoint().await;
    for _ in 1..1_000 {
        expect_json(call(&api, "POST", "/app/acme/endpoint", json!({"url": "https://example.com"})).await, 201);
    }
    let answer = call(&api, "POST", "/app/acme/endpoint", json!({"url": "https://example.com"})).await;
    answer.assert_error(400, "limit_reached");
    assert!(answer.detail().contains("100"), "{}", answer.detail());
}

/// Private addresses in any notation are refused, when an endpoint is created and when it is changed.
#[tokio::test]
async fn forbidden_endpoint_url_gets_422_with_the_reason() {
    let api = with_endpoint().await;
    for (url, reason) in [
        ("http://127.0.0.1/", "loopback"),
        ("http://2130706433/", "loopback"),
        ("http://[::ffff:10.0.0.1]/", "private"),
        ("http://169.254.169.254/latest/meta-data", "link-local"),
        ("http://localhost:4001/", "localhost, which has no address"),
        ("ftp://example.com/", "https:// or http://"),
        ("example.com", "https:// or http://"),
        ("https://example.com/\r\nx-a: b", "control characters"),
    ] {
        for (method, path) in [
            ("POST", "/app/acme/endpoint"),
            ("PUT", "/app/acme/endpoint/one"),
            ("PATCH", "/app/acme/endpoint/one"),
            ("POST", "/operational-webhook/endpoint"),
        ] {
            let answer = call(&api, method, path, json!({"url": url})).await;
            answer.assert_error(422, "invalid_request");
            let detail = answer.detail();
            assert!(detail.starts_with("body.url ") && detail.contains(reason), "{method} {url}: {detail}");
        }
    }
    let mut settings = Settings::default();
    settings.webhooks.https_only = true;
    settings.webhooks.allow_private.0.push("127.0.0.0/8".parse().unwrap());
    let api = api_with(&settings);
    expect_json(call(&api, "POST", "/app", json!({"name": "Acme", "uid": "acme"})).await, 201);
    let http = json!({"url": "http://127.0.0.1/"});
    call(&api, "POST", "/app/acme/endpoint", http).await.assert_error(422, "invalid_request");
    expect_json(call(&api, "POST", "/app/acme/endpoint", json!({"url": "https://127.0.0.1/"})).await, 201);
}

#[tokio::test]
async fn secret_is_shown_only_by_its_own_route_and_can_be_rotated() {
    let api = with_endpoint().await;
    let drawn = expect_json(get(&api, "/app/acme/endpoint/one/secret").await, 200)["key"].as_str().unwrap().to_owned();
    assert!(drawn.starts_with("whsec_") && drawn.len() == 6 + 32, "{drawn}");
    let own = json!({"url": "https://example.com", "uid": "own", "secret": WHSEC});
    let answer = call(&api, "POST", "/app/acme/endpoint", own).await;
    assert!(answer.status == 201 && !String::from_utf8_lossy(&answer.body).contains(&WHSEC[6..]));
    assert_eq!(expect_json(get(&api, "/app/acme/endpoint/own/secret").await, 200), json!({"key": WHSEC}));

    let rotate = "/app/acme/endpoint/own/secret/rotate";
    assert_eq!(call(&api, "POST", rotate, json!({})).await.status, 200);
    let rotated = expect_json(get(&api, "/app/acme/endpoint/own/secret").await, 200);
    assert_ne!(rotated["key"], WHSEC);
    // A secret without its prefix, and without a grace period.
    let bare = json!({"key": WHSEC.strip_prefix("whsec_").unwrap(), "gracePeriodSeconds": 0});
    assert_eq!(call(&api, "POST", rotate, bare).await.status, 200);
    assert_eq!(expect_json(get(&api, "/app/acme/endpoint/own/secret").await, 200)["key"], WHSEC);
    let mut answer = call(&api, "POST", rotate, json!({"key": null})).await;
    for _ in 0..10 {
        assert_eq!(answer.status, 200);
        answer = call(&api, "POST", rotate, json!({"gracePeriodSeconds": null})).await;
        if answer.status != 200 {
            break;
        }
    }
    answer.assert_error(400, "limit_reached");
    assert!(api.fake.calls().iter().all(|asked| !asked.contains(&WHSEC[6..])));
}

#[tokio::test]
async fn invalid_secret_is_rejected_without_being_quoted() {
    let api = with_endpoint().await;
    let long = format!("whsec_{}", "A".repeat(104));
    for secret in [
        json!("whsec_c2hvcnQ="),
        json!("not base64!"),
        json!("whsk_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"),
        json!(""),
        json!(long),
        json!(123_456_789),
        json!(["MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"]),
    ] {
        for (path, name, body) in [
            ("/app/acme/endpoint", "secret", json!({"url": "https://example.com", "secret": secret})),
            ("/app/acme/endpoint/one/secret/rotate", "key", json!({"key": secret})),
        ] {
            let answer = call(&api, "POST", path, body).await;
            answer.assert_error(422, "invalid_request");
            let detail = answer.detail();
            assert!(detail.starts_with(&format!("body.{name} must be")), "{secret}: {detail}");
            assert!(!detail.contains("123") && !detail.contains("c2hvcnQ") && !detail.contains("MfKQ"), "{detail}");
        }
    }
    let answer =
        call(&api, "POST", "/app/acme/endpoint/one/secret/rotate", json!({"gracePeriodSeconds": 604_801})).await;
    answer.assert_error(422, "invalid_request");
}

#[tokio::test]
async fn headers_can_be_set_patched_and_read_except_for_sensitive_values() {
    let api = with_endpoint().await;
    let path = "/app/acme/endpoint/one/headers";
    assert_eq!(expect_json(get(&api, path).await, 200), json!({"headers": {}, "sensitive": []}));
    let headers = json!({"headers": {"X-A": "1", "Authorization": "Bearer x", "x-b": "2"}});
    assert_eq!(call(&api, "PUT", path, headers).await.status, 204);
    let expected = json!({"headers": {"X-A": "1", "x-b": "2"}, "sensitive": ["Authorization"]});
    assert_eq!(expect_json(get(&api, path).await, 200), expected);
    let patch = json!({"headers": {"x-a": null, "X-C": "3"}, "deleteHeaders": ["AUTHORIZATION"]});
    assert_eq!(call(&api, "PATCH", path, patch).await.status, 204);
    assert_eq!(expect_json(get(&api, path).await, 200), json!({"headers": {"X-C": "3", "x-b": "2"}, "sensitive": []}));
    let made_with = json!({"url": "https://example.com", "uid": "two", "headers": {"x-d": "4"}});
    expect_json(call(&api, "POST", "/app/acme/endpoint", made_with).await, 201);
    assert_eq!(expect_json(get(&api, "/app/acme/endpoint/two/headers").await, 200)["headers"], json!({"x-d": "4"}));

    let many: Value = (0..33).map(|n| (format!("x-{n}"), json!("1"))).collect::<serde_json::Map<_, _>>().into();
    for (headers, says) in [
        (json!({"Host": "a"}), "choose another name"),
        (json!({"webhook-id": "a"}), "choose another name"),
        (json!({"svix-id": "a"}), "choose another name"),
        (json!({"Content-Length": "0"}), "choose another name"),
        (json!({"x-a": "b\r\nhost: c"}), "line ends"),
        (json!({"x-a\r\nb": "c"}), "not a header's name"),
        (json!({"x a": "c"}), "not a header's name"),
        (json!({"": "c"}), "not a header's name"),
        (json!({"x-a": 1}), "must be a string, not 1"),
        (json!({"x-a": "1", "X-A": "2"}), "twice"),
        (json!({"x-a": "v".repeat(4_094)}), "4097 bytes"),
        (many, "at most 32 headers, not 33"),
        (json!([1]), "an object of strings by name"),
        (Value::Null, "an object of strings by name"),
    ] {
        for method in ["PUT", "PATCH"] {
            let answer = call(&api, method, path, json!({"headers": headers})).await;
            answer.assert_error(422, "invalid_request");
            assert!(answer.detail().contains(says), "{method} {headers}: {}", answer.detail());
        }
    }
    let too_large = json!({"headers": {"x-long": "v".repeat(4_090)}});
    let answer = call(&api, "PATCH", path, too_large).await;
    answer.assert_error(422, "invalid_request");
    assert!(answer.detail().starts_with("body.headers"), "{}", answer.detail());
}

#[tokio::test]
async fn operational_endpoints_are_managed_without_an_application() {
    let api = api();
    let path = "/operational-webhook/endpoint";
    let body = json!({"url": "https://example.com/ops", "uid": "ops", "filterTypes": ["endpoint.disabled"],
        "secret": WHSEC});
    let with_channels = json!({"url": "https://example.com/ops", "channels": ["x"]});
    call(&api, "POST", path, with_channels).await.assert_error(422, "invalid_request");
    let endpoint = expect_json(call(&api, "POST", path, body).await, 201);
    assert_eq!((&endpoint["eventTypes"], &endpoint["channels"]), (&json!(["endpoint.disabled"]), &Value::Null));
    assert_eq!(expect_json(get(&api, &format!("{path}/{}", id(&endpoint))).await, 200), endpoint);
    assert_eq!(ids(&expect_json(get(&api, path).await, 200)), [id(&endpoint)]);
    assert_eq!(expect_json(get(&api, &format!("{path}/ops/secret")).await, 200)["key"], WHSEC);
    assert_eq!(call(&api, "POST", &format!("{path}/ops/secret/rotate"), json!({})).await.status, 200);
    let headers = json!({"headers": {"x-a": "b"}});
    assert_eq!(call(&api, "PUT", &format!("{path}/ops/headers"), headers.clone()).await.status, 204);
    assert_eq!(expect_json(get(&api, &format!("{path}/ops/headers")).await, 200)["headers"], headers["headers"]);
    expect_json(call(&api, "PATCH", &format!("{path}/ops"), json!({"disabled": true})).await, 200);
    expect_json(call(&api, "PUT", &format!("{path}/ops"), json!({"url": "https://example.com"})).await, 200);
    expect_json(call(&api, "DELETE", &format!("{path}/ops"), Value::Null).await, 204);
    get(&api, &format!("{path}/ops")).await.assert_error(404, "not_found");
    for n in 0..10 {
        let body = json!({"url": "https://example.com", "uid": n.to_string()});
        expect_json(call(&api, "POST", path, body).await, 201);
    }
    let answer = call(&api, "POST", path, json!({"url": "https://example.com"})).await;
    answer.assert_error(400, "limit_reached");
}

#[tokio::test]
async fn polling_endpoint_has_no_url_and_returns_signed_messages() {
    let api = with_endpoint().await;
    let body = json!({"uid": "inbox", "polling": true, "secret": WHSEC});
    let endpoint = expect_json(call(&api, "POST", "/app/acme/endpoint", body).await, 201);
    assert_eq!((&endpoint["url"], &endpoint["polling"]), (&json!(""), &json!(true)));
    for n in 0..3 {
        expect_json(call(&api, "POST", "/app/acme/msg", json!({"eventType": "a", "payload": {"n": n}})).await, 202);
    }
    let page = expect_json(get(&api, "/app/acme/poller/inbox?limit=2").await, 200);
    assert_eq!((&page["iterator"], &page["done"]), (&json!("2"), &json!(false)));
    let first = &page["data"][0];
    assert_eq!(
        (&first["offset"], &first["body"], &first["payload"]),
        (&json!(1), &json!("{\"n\":0}"), &json!({"n": 0}))
    );
    let headers: Vec<&String> = first["headers"].as_object().unwrap().keys().collect();
    let expected = [
        "onceward-event-type",
        "onceward-sequence",
        "svix-id",
        "svix-signature",
        "svix-timestamp",
        "webhook-id",
        "webhook-signature",
        "webhook-timestamp",
    ];
    assert_eq!(headers, expected);
    assert_eq!(first["headers"]["webhook-id"], first["id"]);

    let consumer = "/app/acme/poller/inbox/consumer/billing";
    let iterator = expect_json(get(&api, consumer).await, 200)["iterator"].clone();
    assert_eq!(iterator, "3");
    let on = expect_json(get(&api, &format!("{consumer}?iterator=2")).await, 200);
    assert_eq!(on["data"].as_array().unwrap().len(), 1);
    assert_eq!(
        expect_json(get(&api, consumer).await, 200)["data"][0]["offset"],
        3,
        "the iterator committed what came before"
    );
    expect_json(call(&api, "POST", &format!("{consumer}/commit"), json!({"offset": 3})).await, 204);
    assert_eq!(expect_json(get(&api, consumer).await, 200)["data"], json!([]));
    let seek = format!("{consumer}/seek");
    assert_eq!(expect_json(call(&api, "POST", &seek, json!({"offset": 1})).await, 200)["iterator"], "1");
    let after = json!({"after": "2000-01-01T00:00:00Z"});
    assert_eq!(expect_json(call(&api, "POST", &seek, after).await, 200)["iterator"], "0");
    call(&api, "POST", &seek, json!({"after": null})).await.assert_error(422, "invalid_request");
    get(&api, "/app/acme/poller/inbox?iterator=-1&wait_ms=30001").await.assert_error(422, "invalid_request");
    get(&api, "/app/acme/poller/one").await.assert_error(404, "not_found");
}

#[tokio::test]
async fn endpoint_stores_and_validates_its_ordering_and_retry_schedule() {
    let api = with_endpoint().await;
    let ordered = json!({"ordering": "fifo_by_key", "retryScheduleSeconds": [5, 604_800]});
    let patched = expect_json(call(&api, "PATCH", "/app/acme/endpoint/one", ordered.clone()).await, 200);
    assert_eq!(
        [&patched["ordering"], &patched["retryScheduleSeconds"]],
        [&ordered["ordering"], &ordered["retryScheduleSeconds"]]
    );
    for (body, says) in [
        (json!({"ordering": "lifo"}), "body.ordering must be \"best_effort\""),
        (json!({"retryScheduleSeconds": [0]}), "body.retryScheduleSeconds.[0] must be a whole number from 1 to 604800"),
        (json!({"retryScheduleSeconds": vec![1; 33]}), "body.retryScheduleSeconds must be a list of at most 32"),
    ] {
        let answer = call(&api, "PATCH", "/app/acme/endpoint/one", body).await;
        answer.assert_error(422, "invalid_request");
        assert!(answer.detail().contains(says), "{}", answer.detail());
    }
    let message = json!({"eventType": "a", "payload": {}, "orderingKey": "order/7"});
    let message = expect_json(call(&api, "POST", "/app/acme/msg", message).await, 202);
    assert_eq!(message["orderingKey"], "order/7");
    let skip = format!("/app/acme/msg/{}/endpoint/one/skip", id(&message));
    for _ in 0..2 {
        expect_json(call(&api, "POST", &skip, Value::Null).await, 204);
    }
    let delivery = expect_json(get(&api, &format!("/app/acme/msg/{}/endpoint", id(&message))).await, 200);
    assert_eq!((&delivery["data"][0]["status"], &delivery["data"][0]["blocking"]), (&json!(2), &json!(false)));
}
