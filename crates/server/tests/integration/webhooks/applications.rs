//! Tests of applications, and of the pagination of lists.

use super::*;

#[tokio::test]
async fn application_is_created_once_read_by_id_or_uid_updated_and_deleted() {
    let api = api();
    let body = json!({"name": "Acme", "uid": "acme", "throttleRate": 7, "metadata": {"a": "b"}, "later": null});
    let app = expect_json(call(&api, "POST", "/app", body).await, 201);
    assert!(id(&app).starts_with("app_") && id(&app).len() == 31, "{app}");
    let expected = json!({"id": id(&app), "uid": "acme", "name": "Acme", "throttleRate": 7, "rateLimit": 7,
        "metadata": {"a": "b"}, "createdAt": "2026-01-02T03:04:05.006Z", "updatedAt": "2026-01-02T03:04:05.006Z"});
    assert_eq!(app, expected);

    let again = json!({"name": "Other", "uid": "acme"});
    call(&api, "POST", "/app", again.clone()).await.assert_error(409, "conflict");
    assert_eq!(expect_json(call(&api, "POST", "/app?get_if_exists=true", again).await, 200), app);
    for name in ["acme", id(&app)] {
        assert_eq!(expect_json(get(&api, &format!("/app/{name}")).await, 200), app);
    }

    let patched =
        expect_json(call(&api, "PATCH", "/app/acme", json!({"throttleRate": null, "uid": "acme"})).await, 200);
    assert_eq!((&patched["throttleRate"], &patched["name"]), (&Value::Null, &json!("Acme")));
    let put = expect_json(
        call(&api, "PUT", &format!("/app/{}", id(&app)), json!({"name": "New", "rateLimit": 3})).await,
        200,
    );
    assert_eq!((&put["throttleRate"], &put["uid"], &put["metadata"]), (&json!(3), &json!("acme"), &json!({})));
    for (method, path) in [("PUT", "/app/acme"), ("PATCH", "/app/acme"), ("PUT", "/app/fresh")] {
        let answer = call(&api, method, path, json!({"name": "x", "uid": "renamed"})).await;
        answer.assert_error(422, "invalid_request");
        assert!(answer.detail().starts_with("body.uid cannot be changed"), "{}", answer.detail());
    }
    assert_eq!(expect_json(call(&api, "PUT", "/app/fresh", json!({"name": "Fresh"})).await, 201)["uid"], "fresh");

    assert_eq!(call(&api, "DELETE", "/app/acme", Value::Null).await.status, 204);
    for (method, path) in [("GET", "/app/acme"), ("DELETE", "/app/acme"), ("PATCH", "/app/acme")] {
        let body = if method == "PATCH" { json!({}) } else { Value::Null };
        call(&api, method, path, body).await.assert_error(404, "not_found");
    }
    call(&api, "PUT", &format!("/app/{}", id(&app)), json!({"name": "x"})).await.assert_error(404, "not_found");
}

#[tokio::test]
async fn application_without_a_uid_omits_it_and_its_id_cannot_be_used_as_a_uid() {
    let api = api();
    let app = expect_json(call(&api, "POST", "/app", json!({"name": "x", "uid": null})).await, 201);
    assert_eq!(app.get("uid"), None);
    let answer = call(&api, "POST", "/app", json!({"name": "x", "uid": id(&app)})).await;
    answer.assert_error(409, "conflict");
    let looks_like_one = id(&app).replace("app_", "msg_");
    let put = call(&api, "PUT", &format!("/app/{looks_like_one}"), json!({"name": "x"})).await;
    assert_eq!(expect_json(put, 201)["uid"], looks_like_one);
}

#[tokio::test]
async fn lists_paginate_forwards_and_backwards_in_both_orders() {
    let api = api();
    let mut made_in_order = Vec::new();
    for n in 0..5 {
        made_in_order.push(expect_json(call(&api, "POST", "/app", json!({"name": n.to_string()})).await, 201));
    }
    let all: Vec<&str> = made_in_order.iter().map(id).collect();
    for (order, expected) in [("ascending", all.clone()), ("descending", all.iter().rev().copied().collect::<Vec<_>>())]
    {
        let page = |iterator: Value| {
            let iterator = iterator.as_str().map_or(String::new(), |iterator| format!("&iterator={iterator}"));
            format!("/app?limit=2&order={order}{iterator}")
        };
        let first = expect_json(get(&api, &page(Value::Null)).await, 200);
        assert_eq!((ids(&first), &first["done"]), (expected[..2].to_vec(), &json!(false)));
        assert_eq!(first["iterator"], expected[1]);
        assert_eq!(first["prevIterator"], format!("-{}", expected[0]));
        let second = expect_json(get(&api, &page(first["iterator"].clone())).await, 200);
        assert_eq!(ids(&second), expected[2..4]);
        let third = expect_json(get(&api, &page(second["iterator"].clone())).await, 200);
        assert_eq!((ids(&third), &third["done"]), (expected[4..].to_vec(), &json!(true)));
        let back = expect_json(get(&api, &page(third["prevIterator"].clone())).await, 200);
        assert_eq!(ids(&back), expected[2..4]);
        let back = expect_json(get(&api, &page(back["prevIterator"].clone())).await, 200);
        assert_eq!((ids(&back), &back["done"]), (expected[..2].to_vec(), &json!(true)));
        // An iterator stays valid when the item that it names is deleted.
        let gone = expect_json(get(&api, &page(json!(expected[0]))).await, 200);
        assert_eq!(ids(&gone), expected[1..3]);
    }
    let list = expect_json(get(&api, "/app").await, 200);
    assert_eq!((ids(&list), &list["done"]), (all, &json!(true)));
    let members: Vec<&String> = list.as_object().unwrap().keys().collect();
    assert_eq!(members, ["data", "done", "iterator", "prevIterator"]);
    let empty = expect_json(get(&api, "/event-type").await, 200);
    assert_eq!(empty, json!({"data": [], "iterator": null, "prevIterator": null, "done": true}));
}
