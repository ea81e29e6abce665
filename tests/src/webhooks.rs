//! Calls of the webhooks API for tests, and a check of what a receiver got: every accepted message, equal duplicates,
//! and sequences without gaps.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use serde_json::{Value, json};

use crate::{
    client::{ApiClient, ApiResponse, NoResponse, RequestOutcome},
    receiver::{Delivery, Receiver},
};

/// How long a call is repeated before it counts as never answered.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause between two tries.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// An endpoint of an application, at a path of a receiver.
#[derive(Debug, Clone)]
pub struct Endpoint {
    pub app: String,
    pub id: String,
    pub path: String,
    pub secret: String,
}

/// An accepted message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AcceptedMessage {
    pub id: String,
    pub event_type: String,
    /// The payload as text.
    pub payload: String,
}

/// The counts of what a receiver got at an endpoint, after [`assert_deliveries`] found it correct.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeliveryCounts {
    pub messages: usize,
    /// Deliveries in addition to the first one of each message.
    pub repeated: usize,
}

impl ApiClient {
    /// A call below `/api/v1`.
    pub async fn webhooks(&self, method: &str, path: &str, body: &Value) -> ApiResponse {
        self.try_json(method, &format!("/api/v1{path}"), body)
            .await
            .unwrap_or_else(|error| panic!("{method} {path}: {error:?}"))
    }

    pub async fn webhooks_get(&self, path: &str) -> ApiResponse {
        self.get(&format!("/api/v1{path}")).await
    }

    /// Creates an application with this uid, and returns its id.
    pub async fn create_app(&self, uid: &str) -> String {
        let answer = self.webhooks("POST", "/app", &json!({ "name": uid, "uid": uid })).await.expect_status(201);
        answer.json()["id"].as_str().unwrap_or_else(|| panic!("no id in {answer:?}")).to_owned()
    }

    /// Creates an endpoint at a path of the receiver. `more` has further fields of the body.
    pub async fn create_endpoint(&self, app: &str, receiver: &Receiver, path: &str, more: Value) -> Endpoint {
        self.create_endpoint_at(app, &receiver.url(path), path, more).await
    }

    pub async fn create_endpoint_at(&self, app: &str, url: &str, path: &str, more: Value) -> Endpoint {
        let mut body = json!({ "url": url });
        for (name, value) in more.as_object().expect("members of an endpoint") {
            body[name] = value.clone();
        }
        let wanted = body.get("eventTypes").or(body.get("filterTypes"));
        for event_type in wanted.and_then(Value::as_array).cloned().unwrap_or_default() {
            self.create_event_type(event_type.as_str().expect("a name")).await;
        }
        let made = self.webhooks("POST", &format!("/app/{app}/endpoint"), &body).await.expect_status(201).json();
        let id = made["id"].as_str().unwrap_or_else(|| panic!("no id in {made}")).to_owned();
        let secret = self.secret(app, &id).await;
        Endpoint { app: app.to_owned(), id, path: path.to_owned(), secret }
    }

    /// Creates an event type, unless it exists.
    pub async fn create_event_type(&self, name: &str) {
        let answer = self.webhooks("PUT", &format!("/event-type/{name}"), &json!({ "description": name })).await;
        assert!(matches!(answer.status, 200 | 201), "{answer:?}");
    }

    pub async fn secret(&self, app: &str, endpoint: &str) -> String {
        let answer = self.webhooks_get(&format!("/app/{app}/endpoint/{endpoint}/secret")).await.expect_status(200);
        answer.json()["key"].as_str().unwrap_or_else(|| panic!("no key in {answer:?}")).to_owned()
    }

    pub async fn try_publish(&self, app: &str, message: &str) -> Result<ApiResponse, NoResponse> {
        let headers = [("content-type", "application/json")];
        self.send("POST", &format!("/api/v1/app/{app}/msg"), &headers, message.as_bytes().to_vec()).await
    }

    /// Publishes a message and returns it. Panics unless the answer is 202.
    pub async fn publish(&self, app: &str, event_type: &str, payload: &Value) -> AcceptedMessage {
        let message = json!({ "eventType": event_type, "payload": payload }).to_string();
        let answer = self.try_publish(app, &message).await.unwrap_or_else(|error| panic!("{message}: {error:?}"));
        accepted(&answer.expect_status(202), payload)
    }

    /// The attempts to deliver a message, newest first.
    pub async fn attempts(&self, app: &str, message: &str) -> Vec<Value> {
        let answer = self.webhooks_get(&format!("/app/{app}/attempt/msg/{message}?limit=250")).await.expect_status(200);
        answer.json()["data"].as_array().unwrap_or_else(|| panic!("no list in {answer:?}")).clone()
    }

    /// Waits until this many attempts to deliver a message are recorded. Returns all that there are by then, newest
    /// first.
    pub async fn wait_attempts(&self, app: &str, message: &str, count: usize, at_most: Duration) -> Vec<Value> {
        let deadline = Instant::now() + at_most;
        loop {
            let attempts = self.attempts(app, message).await;
            if attempts.len() >= count {
                return attempts;
            }
            assert!(Instant::now() < deadline, "{count} attempts at {message} in {at_most:?}: {attempts:#?}");
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Publishes a message with an event id through one node after the other, until it is certainly accepted. The event id
/// makes sure that there is only one message. Also returns how often the call was repeated.
pub async fn publish_until_accepted(
    apis: &[ApiClient],
    turn: usize,
    app: &str,
    event_type: &str,
    event_id: &str,
    payload: &Value,
) -> (AcceptedMessage, usize) {
    let message = json!({ "eventType": event_type, "eventId": event_id, "payload": payload }).to_string();
    let deadline = Instant::now() + RETRY_TIMEOUT;
    for tries in 0.. {
        let answer = apis[(turn + tries) % apis.len()].try_publish(app, &message).await;
        match RequestOutcome::of(&answer) {
            RequestOutcome::Done => {
                let answer = answer.expect("it is done").expect_status(202);
                return (accepted(&answer, payload), tries);
            }
            RequestOutcome::Unknown | RequestOutcome::NotApplied => {}
            other => panic!("{event_id}: {other:?}: {answer:?}"),
        }
        assert!(Instant::now() < deadline, "{event_id} is not accepted: {answer:?}");
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    unreachable!("the deadline ends it")
}

fn accepted(answer: &ApiResponse, payload: &Value) -> AcceptedMessage {
    let message = answer.json();
    let text = |name: &str| message[name].as_str().unwrap_or_else(|| panic!("no {name} in {message}")).to_owned();
    AcceptedMessage { id: text("id"), event_type: text("eventType"), payload: payload.to_string() }
}

/// Checks what arrived at an endpoint against all messages that were accepted for it. Panics unless each of them
/// arrived, nothing else did, and all are signed. Duplicates must have the same id, body and sequence. The sequences
/// must be 1, 2, 3 … in the order of the messages' ids, which is the order of their commits.
pub fn assert_deliveries(
    what: &str,
    deliveries: &[Delivery],
    accepted: &[AcceptedMessage],
    secret: &str,
) -> DeliveryCounts {
    let accepted: BTreeMap<&str, &AcceptedMessage> =
        accepted.iter().map(|message| (message.id.as_str(), message)).collect();
    let mut first: BTreeMap<&str, &Delivery> = BTreeMap::new();
    let mut repeated = 0;
    for delivery in deliveries {
        let id = delivery.id();
        let message = accepted.get(id).unwrap_or_else(|| panic!("{what}: nobody published {id}: {delivery:?}"));
        assert_eq!(delivery.text(), message.payload, "{what}: the body of {id}");
        assert!(delivery.is_signed_with(secret), "{what}: {delivery:?} is not signed with its endpoint's secret");
        match first.get(id) {
            Some(other) => {
                assert_eq!(delivery.sequence(), other.sequence(), "{what}: {id} has two sequences");
                repeated += 1;
            }
            None => drop(first.insert(id, delivery)),
        }
    }
    let missing: Vec<&&str> = accepted.keys().filter(|id| !first.contains_key(*id)).collect();
    assert!(missing.is_empty(), "{what}: {} of {} are missing: {missing:?}", missing.len(), accepted.len());
    for (expected, (id, delivery)) in (1..).zip(&first) {
        assert_eq!(delivery.sequence(), expected, "{what}: {id} is number {expected} by its id");
    }
    DeliveryCounts { messages: first.len(), repeated }
}

#[cfg(test)]
mod tests {
    use reqwest::header::HeaderMap;
    use standardwebhooks::Webhook;

    use super::*;

    const SECRET: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";

    fn delivery(id: &str, sequence: u64, body: &str) -> Delivery {
        let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() as i64;
        let signature = Webhook::new(SECRET).unwrap().sign(id, now, body.as_bytes()).unwrap();
        let mut headers = HeaderMap::new();
        headers.insert("webhook-id", id.parse().unwrap());
        headers.insert("webhook-timestamp", now.into());
        headers.insert("webhook-signature", signature.parse().unwrap());
        headers.insert("onceward-sequence", sequence.into());
        Delivery { at: Instant::now(), path: "/".into(), headers, body: body.into(), status: 200 }
    }

    fn message(id: &str) -> AcceptedMessage {
        AcceptedMessage { id: id.into(), event_type: "t".into(), payload: "{}".into() }
    }

    fn rejects(deliveries: &[Delivery]) -> bool {
        let accepted = [message("msg_1"), message("msg_2")];
        std::panic::catch_unwind(|| assert_deliveries("fixture", deliveries, &accepted, SECRET)).is_err()
    }

    #[test]
    fn delivery_check_accepts_a_complete_history_and_rejects_broken_ones() {
        let (one, two) = (delivery("msg_1", 1, "{}"), delivery("msg_2", 2, "{}"));
        let whole = [two.clone(), one.clone(), two.clone()];
        let accepted = [message("msg_1"), message("msg_2")];
        assert_eq!(
            assert_deliveries("fixture", &whole, &accepted, SECRET),
            DeliveryCounts { messages: 2, repeated: 1 }
        );
        let mut forged = two.clone();
        forged.headers.insert("webhook-timestamp", 1.into());
        for (what, second) in [
            ("a gap", delivery("msg_2", 3, "{}")),
            ("another order", delivery("msg_2", 1, "{}")),
            ("another body", delivery("msg_2", 2, "[]")),
            ("a message of nobody", delivery("msg_3", 2, "{}")),
            ("a wrong signature", forged),
        ] {
            assert!(rejects(&[one.clone(), second]), "{what}");
        }
        assert!(rejects(std::slice::from_ref(&one)), "a message that is missing");
        assert!(rejects(&[one.clone(), two, delivery("msg_1", 2, "{}")]), "a duplicate with another sequence");
        assert!(rejects(&[one.clone(), delivery("msg_1", 1, "{}"), delivery("msg_2", 1, "{}")]), "a sequence twice");
    }
}
