//! Resending a message leaves its retry schedule alone.

use onceward_tests::{
    client::ApiClient,
    receiver::{Behaviour, Receiver},
};
use serde_json::{Value, json};

use super::{SOON, cluster, until};

/// A message whose first attempt has failed, in an application of its own.
struct FailingMessage<'a> {
    api: &'a ApiClient,
    app: &'a str,
    message: String,
}

impl<'a> FailingMessage<'a> {
    async fn new(api: &'a ApiClient, receiver: &Receiver, app: &'a str, mut endpoint: Value) -> FailingMessage<'a> {
        let path = format!("/{app}");
        receiver.behave(&path, Behaviour::Answer(500));
        endpoint["uid"] = "ep".into();
        api.create_app(app).await;
        api.create_endpoint(app, receiver, &path, endpoint).await;
        let message = api.publish(app, "t", &json!({})).await.id;
        api.wait_attempts(app, &message, 1, SOON).await;
        FailingMessage { api, app, message }
    }

    async fn delivery(&self) -> Value {
        let path = format!("/app/{}/msg/{}/endpoint", self.app, self.message);
        self.api.webhooks_get(&path).await.expect_status(200).json()["data"][0].take()
    }

    /// Counts the scheduled attempts (`trigger_type` 0), or the manual ones (1).
    async fn attempts(&self, trigger_type: u8) -> usize {
        let attempts = self.api.attempts(self.app, &self.message).await;
        attempts.iter().filter(|attempt| attempt["triggerType"] == trigger_type).count()
    }

    /// Resends the message, and waits for the outcome.
    async fn resend(&self) {
        let before = self.attempts(1).await;
        let path = format!("/app/{}/msg/{}/endpoint/ep/resend", self.app, self.message);
        self.api.webhooks("POST", &path, &Value::Null).await.expect_status(202);
        until("the resend is recorded", SOON, async || self.attempts(1).await > before).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_resend_neither_uses_up_nor_moves_a_retry() {
    let cluster = cluster().nodes(1).data_shards(1).start().await;
    let (receiver, api) = (Receiver::start().await, cluster.api(1));
    let soon = FailingMessage::new(&api, &receiver, "soon", json!({"retryScheduleSeconds": [3, 1]})).await;
    soon.resend().await;

    for ordering in ["best_effort", "fifo"] {
        let endpoint = json!({"retryScheduleSeconds": [3_600], "ordering": ordering});
        let late = FailingMessage::new(&api, &receiver, ordering, endpoint).await;
        let (planned, base) = (late.delivery().await, format!("/app/{ordering}/endpoint/ep"));
        assert_eq!(planned["statusText"], "sending");
        for _ in 0..3 {
            late.resend().await;
            assert_eq!(late.delivery().await, planned);
        }
        for job in ["recover", "replay-missing", "bulk-replay"] {
            let started = api.webhooks("POST", &format!("{base}/{job}"), &json!({"since": planned["createdAt"]})).await;
            let job = format!("/background-task/{}", started.expect_status(202).json()["id"].as_str().unwrap());
            until("the job ends", SOON, async || api.webhooks_get(&job).await.json()["status"] == "finished").await;
            assert_eq!(late.delivery().await, planned);
        }
        let example = json!({"eventType": "svix.ping"});
        let example = api.webhooks("POST", &format!("{base}/send-example"), &example).await.expect_status(200).json();
        // On an ordered endpoint, the example waits behind the message.
        let attempts = usize::from(ordering == "best_effort");
        api.wait_attempts(ordering, example["id"].as_str().unwrap(), attempts, SOON).await;
        assert_eq!(late.delivery().await, planned);

        // A receiver can still postpone the retry, and a success ends the schedule.
        let (path, headers) = (format!("/{ordering}"), vec![("retry-after".to_owned(), "7200".to_owned())]);
        receiver.behave(&path, Behaviour::AnswerWith { status: 503, headers, body: Vec::new() });
        late.resend().await;
        assert!(late.delivery().await["nextAttempt"].as_str() > planned["nextAttempt"].as_str());
        receiver.behave(&path, Behaviour::Answer(200));
        late.resend().await;
        let ended = late.delivery().await;
        assert_eq!((&ended["statusText"], &ended["nextAttempt"]), (&json!("success"), &Value::Null));
    }

    until("the schedule ends", SOON, async || soon.delivery().await["statusText"] == "fail").await;
    assert_eq!(soon.attempts(0).await, 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bulk_replay_accepts_a_class_of_status_codes() {
    let (cluster, receiver) = (cluster().nodes(1).data_shards(1).start().await, Receiver::start().await);
    let api = cluster.api(1);
    let failing = FailingMessage::new(&api, &receiver, "shop", json!({"retryScheduleSeconds": [3_600]})).await;
    let by_class = json!({"since": failing.delivery().await["createdAt"], "statusCodeClass": 500});
    api.webhooks("POST", "/app/shop/endpoint/ep/bulk-replay", &by_class).await.expect_status(202);
}
