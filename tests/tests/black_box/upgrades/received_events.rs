//! Tests of received events that formats 4 and 5 stored. These formats record no successors of secrets, and format 4
//! doesn't even record an event's route.
//!
//! Each gate of the archives has one waiting event for `/h/t` that was signed with `S`. `make_cases.py` has the edits
//! that followed, in the notation of [`crate::receiving::edits`].

use futures::future::join_all;
use onceward_tests::{
    providers::paddle,
    receiver::{Behaviour, Receiver},
};
use serde_json::{Value, json};

use super::fixture::ReleaseFixture;
use crate::WAIT_MAX;
use crate::receiving::{
    edits::{next_delivery, routes},
    put_on_all_nodes,
};

/// A gate, its writes after the upgrade, and the path and the secrets that its event is then delivered with. With
/// `None`, the event keeps waiting.
type Case = (&'static str, Vec<Value>, Option<(&'static str, &'static str)>);

async fn check_all(archive: &str, cases: impl IntoIterator<Item = Case>) {
    let mut stored = ReleaseFixture::unpack(archive);
    stored.start().await;
    let (cluster, api) = (&stored.cluster, &stored.cluster.api(1));
    let checks = cases.into_iter().map(async |(name, writes, expected)| {
        let (app, last) = (Receiver::start().await, writes.len() - 1);
        for (at, routes) in writes.into_iter().enumerate() {
            let upstream = if at < last { "http://127.0.0.1:9".to_owned() } else { app.url("") };
            let gate = json!({ "upstream": upstream, "hosts": [format!("{name}.test")], "routes": routes });
            put_on_all_nodes(cluster, name, &gate).await;
        }
        let got = next_delivery(api, name, &app).await;
        assert_eq!(got.as_ref().map(|(path, letters)| (&**path, &**letters)), expected, "{name}");
    });
    join_all(checks).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn format_4_event_follows_a_rotation_but_not_a_split() {
    require!("faketime");
    let cases = [
        // The route was edited before the upgrade.
        ("rotated", vec![routes("/h/t* N")], Some(("/h/t", "N"))),
        ("split", vec![routes("/h/d* D")], None),
        // It is edited only now.
        ("unedited-wildcard", vec![routes("/h/d* D")], None),
    ];
    check_all("cases/format-4-events", cases).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn format_4_event_follows_a_route_move_if_the_app_lacks_its_old_path() {
    require!("faketime");
    let mut stored = ReleaseFixture::unpack("cases/format-4-events");
    stored.start().await;
    let mut moved = routes("/v N");
    moved[0]["receive"]["inbox"] = json!("h-t");
    for name in ["moved", "unedited"] {
        let app = Receiver::start().await;
        app.behave_by_default(Behaviour::Answer(404));
        let gate = json!({ "upstream": app.url(""), "hosts": [format!("{name}.test")], "routes": moved });
        put_on_all_nodes(&stored.cluster, name, &gate).await;
        assert_eq!(next_delivery(&stored.cluster.api(1), name, &app).await, Some(("/h/t".into(), "N".into())));
        app.wait("/v", 1, WAIT_MAX).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn format_5_event_follows_the_replacement_of_its_routes_only_secret() {
    require!("faketime");
    let cases = [("respelled", "/h/t/* N", "/h/t/"), ("renamed", "/h/{id}* N", "/h/t"), ("moved", "/v* N", "/v")];
    let cases = cases.map(|(name, last, path)| (name, vec![routes(last)], Some((path, "N"))));
    check_all("cases/format-5-events", cases).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn format_5_event_is_not_signed_with_the_secret_of_another_subscriber() {
    require!("faketime");
    let cases = [
        ("shared", "/h/t* N; /b S"),
        ("split", "/h/{id}* D; /t S"),
        ("split-and-rotated", "/h/{id}* N; /t S"),
        ("shadowed", "/h/t T; /h/{n}* D"),
        ("replaced", "/d* D; /t T"),
    ];
    check_all("cases/format-5-events", cases.map(|(name, last)| (name, vec![routes(last)], None))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn format_5_event_follows_a_rotation_once_its_successor_is_named() {
    require!("faketime");
    let cases = [
        ("unedited", ["/h/{id}* S>N", "/h/{id}* N"], "/h/t"),
        ("respelled", ["/h/t/* S>N", "/h/t/* N"], "/h/t/"),
        ("renamed", ["/h/{id}* S>N", "/h/{id}* N"], "/h/t"),
        ("moved", ["/v* S>N", "/v* N"], "/v"),
    ];
    let cases = cases.map(|(name, writes, path)| (name, writes.map(routes).to_vec(), Some((path, "N"))));
    check_all("cases/format-5-events", cases).await;
}

/// The new secret may be a live one in place of a test secret. Only events of format 5 get the benefit of the doubt.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn format_8_event_is_not_signed_by_a_route_that_was_removed_and_added_with_another_secret() {
    require!("faketime");
    check_all("cases/format-8-events", [("unedited", vec![routes("/o O"), routes("/h/t* N")], None)]).await;
}

/// The archive has the event with the first secret. Format 5 didn't tell the subscribers of one route apart by their
/// secrets.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn format_5_event_ids_stay_deduplicated() {
    require!("faketime");
    let mut stored = ReleaseFixture::unpack("cases/format-5-events");
    stored.start().await;
    let gate = stored.cluster.gates().remove(0);
    let is_duplicate = async |secret| {
        let body = json!({ "event_id": "evt_1", "notification_id": "ntf_1" }).to_string().into_bytes();
        let headers = [("host", "paddle.test"), ("paddle-signature", &paddle(secret, stored.now_s(), &body))];
        let response = gate.send("POST", "/hooks?a", &headers, body).await.unwrap();
        response.expect_status(200).header("onceward-duplicate") == Some("true")
    };
    let found = [is_duplicate("whsec_S").await, is_duplicate("whsec_D").await, is_duplicate("whsec_D").await];
    assert_eq!(found, [true, false, true]);
}
