//! Tests of importing realistic OpenAPI documents: large, in YAML, and with any names. Unusable ones get an error that
//! says why.

use serde_json::{Map, Value, json};

use super::{IMPORT, assert_refused, import, node, stored, webhook};

const YAML: &str = "\u{feff}# Saved on Windows.\r
openapi: 3.0.3\r
x-country: &country {type: string, enum: [NO, SE, on]}\r
x-webhooks:\r
  /SHIPPED:\r
    post:\r
      responses:\r
        200: {$ref: 'responses.yaml#/Ok'}\r
      requestBody:\r
        content:\r
          application/cloudevents+json; charset=utf-8:\r
            schema:\r
              properties:\r
                to: {<<: *country, description: Where to}\r
                404: {type: string, example: 2026-01-31}\r
                null: {type: string, example: 0612}\r
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn import_accepts_large_documents_yaml_and_event_names_that_look_like_paths() {
    let (_cluster, api) = node().await;
    let filler = "An operation that has nothing to do with webhooks. ".repeat(8);
    let paths = (0..10_000).map(|number| (format!("/things/{number}"), json!({"get": {"summary": filler}})));
    let large = json!({"paths": Map::from_iter(paths), "webhooks": {"large": webhook(json!({"schema": {}}))}});
    let paths = (0..10_000).map(|number| format!("  /things/{number}:\n    get:\n      summary: {filler}\n"));
    let yaml = format!("paths:\n{}webhooks:\n  large: {{}}\n", paths.collect::<String>());
    for body in [json!({ "spec": large }), json!({"specRaw": large.to_string()}), json!({ "specRaw": yaml })] {
        assert!(body.to_string().len() > 4 << 20);
        assert_eq!(api.webhooks("POST", IMPORT, &body).await.expect_status(200).json()["data"]["modified"][0], "large");
    }
    let headers = [("content-type", "application/json"), ("connection", "close")];
    let too_large = api.send("POST", &format!("/api/v1{IMPORT}"), &headers, vec![b' '; (8 << 20) + 1]).await.unwrap();
    assert!(too_large.expect_status(413).body.contains("over 8388608 bytes"));

    api.webhooks("POST", IMPORT, &json!({ "specRaw": YAML })).await.expect_status(200);
    let schema = stored(&api, "SHIPPED").await["schemas"]["1"].take();
    assert_eq!(schema["properties"]["to"]["enum"], json!(["NO", "SE", "on"]));
    assert_eq!(schema["examples"], json!([{"to": "NO", "404": "2026-01-31", "null": "0612"}]));

    let named = json!({"webhooks": {"/PAYMENT_DONE": {}, "orders/create": {}, "user:left": {}, "Order paid": {}}});
    let modified = &import(&api, &named).await["modified"];
    assert_eq!(*modified, json!(["Order_paid", "PAYMENT_DONE", "orders.create", "user.left"]));

    let referring = json!({
        "webhooks": {"referring": {"$ref": "#/components/pathItems/a~1%7Bid%7D"}},
        "components": {
            "pathItems": {"a/{id}": {"put": {"requestBody": {"$ref": "#/components/requestBodies/Body"}}}},
            "requestBodies": {"Body": {"description": "Found\u{7}", "content": {"*/*": {"schema": {"title": "Here"}}}}}
        }
    });
    import(&api, &referring).await;
    let found = stored(&api, "referring").await;
    assert_eq!((&found["description"], &found["schemas"]["1"]["title"]), (&json!("Found"), &json!("Here")));

    let with_schema = |schema: Value| json!({"spec": {"webhooks": {"a": webhook(json!({ "schema": schema }))}}});
    let laughs = (1..30).map(|level| format!("l{level}: &l{level} [*l{0}, *l{0}, *l{0}]\n", level - 1));
    for (body, says) in [
        (json!({"spec": {"openapi": "3.1.0"}}), "is missing"),
        (json!({"spec": {"webhooks": {"/a": {}, "a": {}}}}), "both become the event type a"),
        (json!({"spec": {"webhooks": {"größe": {}}}}), "may have letters"),
        (json!({"spec": {"webhooks": {"a": {"$ref": "#/webhooks/a"}}}}), "form a circle"),
        (with_schema(json!({"$ref": "#/nowhere"})), "isn't in the document"),
        (with_schema(json!({"$ref": "other.yaml#/Pet"})), "in another file"),
        (with_schema(json!({"title": "x".repeat(1 << 20)})), "more than 983040 bytes"),
        (json!({"specRaw": "webhooks:\n  a: [\n"}), "line 2"),
        (json!({"specRaw": format!("l0: &l0 ha\n{}", laughs.collect::<String>())}), "can't be read"),
    ] {
        assert_refused(api.webhooks("POST", IMPORT, &body).await, says);
    }
    let too_many = Map::from_iter((0..1_000).map(|number| (format!("t{number}"), json!({}))));
    api.webhooks("POST", IMPORT, &json!({"spec": {"webhooks": too_many}})).await.expect_status(400);
    api.webhooks_get("/event-type/t0").await.expect_status(404);
}
