//! Tests that a gate replays the records of format 2, whose fingerprints don't include the gate.

use onceward_tests::{client::ApiResponse, receiver::Receiver};
use serde_json::json;

use super::fixture::ReleaseFixture;
use crate::{WAIT_MAX, command, plans::restart, until};

const FORM: &str =
    "--first\r\ncontent-disposition: form-data; name=\"file\"; filename=\"a.txt\"\r\n\r\ntext\r\n--first--\r\n";
/// The requests that the archive has records of: the idempotency key, the target, the content type and the body.
const STORED: [(&str, &str, &str, &str); 2] =
    [("plain", "/pay?order=1", "text/plain", "1"), ("form", "/files", "multipart/form-data; boundary=first", FORM)];

#[track_caller]
fn assert_mismatch(response: ApiResponse) {
    assert_eq!(response.expect_status(422).json()["code"], "fingerprint_mismatch");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn format_2_record_is_replayed_only_for_its_own_request() {
    require!("faketime");
    let (mut stored, upstream) = (ReleaseFixture::unpack("cases/format-2-gate-records"), Receiver::start().await);
    stored.start().await;
    let (api, gate) = (stored.cluster.api(1), stored.cluster.gates().remove(0));
    for path in ["/v1/gates/old", "/v1/gates/other"] {
        let mut spec = api.get(path).await.expect_status(200).json();
        assert_eq!(api.try_json("PUT", path, &spec).await.unwrap().expect_status(200).json(), spec);
        spec["upstream"] = json!(upstream.url(""));
        api.put_until_in_force(path, &spec).await;
    }
    let send = async |host, (key, target, content_type, body): (&str, &str, &str, &str)| {
        let headers = [("host", host), ("x-api-key", "ann"), ("idempotency-key", key), ("content-type", content_type)];
        gate.send("POST", target, &headers, body.into()).await.unwrap()
    };
    let assert_replays = async || {
        for request @ (key, target, content_type, body) in STORED {
            let replay = send("old.test", request).await.expect_status(200);
            assert_eq!(replay.header("idempotent-replayed"), Some("true"));
            assert_eq!(replay.body, format!("stored for {target}"));
            assert_mismatch(send("old.test", (key, target, content_type, "another body")).await);
            assert_mismatch(send("old.test", (key, "/another", content_type, body)).await);
        }
        assert_eq!(upstream.received(), 0);
    };
    assert_replays().await;
    assert_eq!(command(&stored.cluster, 1, &["upgrade", "finish"]).0, 0);
    restart(&mut stored.cluster).await;
    assert_replays().await;

    // A new record has the gate in its fingerprint.
    let fresh = ("fresh", "/pay", "text/plain", "1");
    send("old.test", fresh).await.expect_status(200);
    until("it is replayed", WAIT_MAX, async || send("old.test", fresh).await.status == 200).await;
    assert_mismatch(send("other.test", fresh).await);
    assert_eq!(upstream.received(), 1);
}
