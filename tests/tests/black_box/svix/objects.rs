//! Applications, event types, and tokens for customers.

use onceward_tests::client::ApiClient;
use reqwest::header::AUTHORIZATION;
use serde_json::{Value, json};

use super::{SvixFixture, id};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn application_and_event_type_apis_are_compatible_with_svix() {
    let svix = SvixFixture::start(&[]).await;
    applications_are_managed(&svix).await;
    application_uids_are_unique(&svix).await;
    svix.pages("/event-type/", false, |n| json!({ "name": format!("type-{n}"), "description": "" })).await;
    event_types_are_managed(&svix).await;
    customer_token_is_limited_to_its_application(&svix).await;
    for path in ["/health/ping/", "/health/ping"] {
        svix.call("GET", path, Value::Null, 204).await;
        svix.call("HEAD", path, Value::Null, 204).await;
    }
}

async fn applications_are_managed(svix: &SvixFixture) {
    svix.pages("/app/", false, |n| json!({ "name": format!("application {n}") })).await;
    let made = svix.post("/app/", json!({ "name": "first" })).await;
    assert_eq!((&made["uid"], &made["rateLimit"], &made["metadata"]), (&Value::Null, &Value::Null, &json!({})));
    let path = format!("/app/{}/", id(&made));
    assert_eq!(svix.get(&path).await, made);
    let changes = [
        json!({ "name": "second" }),
        json!({ "rateLimit": 1 }),
        json!({ "rateLimit": null }),
        json!({ "metadata": { "foo": "bar", "bizz": "baz" } }),
    ];
    svix.changes(&path, &changes).await;
    let replaced = svix.call("PUT", &path, json!({ "name": "third", "metadata": { "new": "data" } }), 200).await;
    assert_eq!((&replaced["name"], &replaced["metadata"]), (&json!("third"), &json!({ "new": "data" })));
    assert_eq!(svix.get(&path).await, replaced);
    svix.call("DELETE", &path, Value::Null, 204).await;
    svix.call("GET", &path, Value::Null, 404).await;

    let key = [("idempotency-key", "1"), ("content-type", "application/json")];
    let mut made = Vec::new();
    for api in svix.cluster.apis() {
        let body = br#"{"name": "once"}"#.to_vec();
        made.push(api.send("POST", "/api/v1/app/", &key, body).await.unwrap().expect_status(201).json());
    }
    assert!(made.iter().all(|app| *app == made[0]), "{made:?}");
}

async fn application_uids_are_unique(svix: &SvixFixture) {
    let named = |name: &str, uid: &str| json!({ "name": name, "uid": uid });
    let one = svix.post("/app/", named("one", "app1")).await;
    assert_eq!(svix.call("PUT", "/app/app-x/", json!({ "name": "by its path" }), 201).await["uid"], "app-x");
    svix.call("POST", "/app/", named("another", "app1"), 409).await;
    assert_eq!(svix.call("POST", "/app/?get_if_exists=true", named("another", "app1"), 200).await, one);
    assert_eq!(svix.get("/app/app1/").await, one);
    svix.call("DELETE", &format!("/app/{}/", id(&one)), Value::Null, 204).await;
    let again = svix.post("/app/", named("one", "app1")).await;
    assert_ne!(id(&again), id(&one), "a uid is free again once its application is deleted");
    svix.call("PUT", &format!("/app/{}/", id(&again)), named("one more", "app1"), 200).await;
}

async fn event_types_are_managed(svix: &SvixFixture) {
    let schema = json!({ "1": {
        "type": "object", "title": "A place", "required": ["latitude"],
        "properties": { "latitude": { "type": "number", "minimum": -90, "maximum": 90 } },
    } });
    let body = json!({ "name": "moved", "description": "It has moved", "schemas": schema });
    let made = svix.post("/event-type/", body).await;
    assert_eq!(made["schemas"], schema);
    let listed = async |query: &str| {
        let list = svix.list(&format!("/event-type/?limit=250{query}")).await;
        list.into_iter().find(|listed| listed["name"] == "moved").unwrap()
    };
    assert_eq!(listed("&with_content=true").await, made);
    assert_eq!(listed("").await["schemas"], Value::Null);
    let changes = [
        json!({ "description": "changed" }),
        json!({ "schemas": {} }),
        json!({ "schemas": null }),
        json!({ "archived": true }),
    ];
    svix.changes("/event-type/moved/", &changes).await;
    svix.call("PUT", "/event-type/other/", json!({ "name": "moved", "description": "made by its path" }), 422).await;
    svix.call("PUT", "/event-type/other/", json!({ "description": "made by its path" }), 201).await;
    let invalid = json!({ "name": "bad-schema", "description": "", "schemas": { "1": { "readOnly": 15 } } });
    svix.call("POST", "/event-type/", invalid, 422).await;
}

/// A customer's token gives access to one application, and shows event types according to their feature flags.
async fn customer_token_is_limited_to_its_application(svix: &SvixFixture) {
    let flagged = json!({ "name": "flagged", "description": "", "featureFlag": "beta" });
    svix.post("/event-type/", flagged).await;
    let (mine, other) = (svix.app().await, svix.app().await);
    let app = &mine["/app/".len()..];
    for (flags, sees) in
        [(json!([]), 404), (json!(["other"]), 404), (json!(["beta"]), 200), (json!(["a", "beta"]), 200)]
    {
        let path = format!("/auth/app-portal-access/{app}/");
        let token = svix.call("POST", &path, json!({ "featureFlags": flags }), 200).await["token"].clone();
        let bearer = format!("Bearer {}", token.as_str().unwrap());
        let ask = async |api: ApiClient, method: &str, path: &str| {
            let headers = [(AUTHORIZATION.as_str(), bearer.as_str()), ("content-type", "application/json")];
            api.send(method, &format!("/api/v1{path}"), &headers, br#"{"name": "x"}"#.to_vec()).await.unwrap().status
        };
        let apis = svix.cluster.apis();
        assert_eq!(ask(apis[0].clone(), "GET", "/event-type/flagged/").await, sees, "{flags}");
        assert_eq!(ask(apis[1].clone(), "GET", &format!("{mine}/")).await, 200);
        assert_eq!(ask(apis[2].clone(), "GET", &format!("{other}/")).await, 403);
        for (method, path) in [
            ("POST", "/app/"),
            ("GET", "/app/"),
            ("POST", &*format!("/auth/dashboard-access/{app}/")),
            ("PUT", &*format!("{mine}/")),
            ("DELETE", &format!("{mine}/")),
        ] {
            assert_eq!(ask(apis[0].clone(), method, path).await, 403, "{method} {path}");
        }
    }

    let (older, json) = (format!("/api/v1/auth/dashboard-access/{app}/"), [("content-type", "application/json")]);
    let link = svix.cluster.api(1).send("POST", &older, &json, b"null".to_vec()).await.unwrap().expect_status(200);
    assert!(link.json()["url"].as_str().unwrap().contains("/portal#"), "{link:?}");

    let (access, uid) = ("/auth/app-portal-access/made-by-access/", "made-by-access");
    svix.call("POST", access, json!({ "featureFlags": [] }), 404).await;
    for name in ["first", "second"] {
        svix.call("POST", access, json!({ "application": { "name": name, "uid": uid } }), 200).await;
        assert_eq!(svix.get("/app/made-by-access/").await["name"], "first");
    }
    for application in [json!({ "name": "x", "uid": "another" }), json!({ "name": "x" })] {
        svix.call("POST", "/auth/app-portal-access/new/", json!({ "application": application }), 422).await;
    }
    for limited in [json!({ "readOnly": true }), json!({ "capabilities": ["ViewBase"] })] {
        svix.call("POST", access, limited, 422).await;
    }
}
