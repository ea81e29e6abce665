//! The webhooks that gates receive, as HTTP. They are signed as GitHub does, without a time, so wrong clocks refuse
//! none.

use onceward_checkers::history::{HandOver, Outcome, Reply};
use onceward_tests::{
    client::{Answer, Api, NoAnswer},
    providers::{GITHUB_ID, GITHUB_SIGNATURE, github},
    receiver::Delivery,
};
use serde_json::{Value, json};

const HOST: &str = "hooks.example";
const SECRET: &str = "the secret of the provider";
const MESSAGE_ID: &str = "onceward-message-id";

pub fn gate(upstream: &str) -> Value {
    let route = json!({ "path": "/{event}", "receive": { "provider": "github", "secrets": [SECRET] } });
    json!({ "upstream": upstream, "hosts": [HOST], "routes": [route] })
}

pub fn path(event_id: &str) -> String {
    format!("/{event_id}")
}

fn body(event_id: &str, copy: u64) -> String {
    format!("{copy} of {event_id}")
}

pub(super) async fn send(gate: &Api, event_id: &str, copy: u64, is_forged: bool) -> Result<Answer, NoAnswer> {
    let body = body(event_id, copy).into_bytes();
    let signature = github(if is_forged { "a guess" } else { SECRET }, &body);
    gate.send("POST", &path(event_id), &[("host", HOST), (GITHUB_ID, event_id), (GITHUB_SIGNATURE, &signature)], body)
        .await
}

/// Returns the outcome if the answer is a gate's decision about an event.
pub(super) fn decided(answer: &Answer) -> Option<Outcome> {
    let reply = match answer.status {
        200 => Reply::Received {
            message_id: answer.header(MESSAGE_ID)?.to_owned(),
            duplicate: answer.header("onceward-duplicate")?.parse().ok()?,
        },
        401 => Reply::Unverified,
        _ => return None,
    };
    Some(Outcome::Answered { reply })
}

pub fn hand_over(at_us: u64, got: &Delivery) -> HandOver {
    let header = |name| got.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let (event_id, text) = (header(GITHUB_ID), String::from_utf8_lossy(&got.body));
    let copy = text.split(' ').next().and_then(|number| number.parse().ok());
    HandOver {
        at_us,
        event_id: event_id.to_owned(),
        message_id: header(MESSAGE_ID).to_owned(),
        copy: copy.filter(|copy| text == body(event_id, *copy) && got.path == path(event_id)),
        signed: header(GITHUB_SIGNATURE) == github(SECRET, &got.body),
        accepted: got.status / 100 == 2,
    }
}
