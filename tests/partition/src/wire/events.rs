//! The inbound webhooks that tests send to gates, as HTTP requests. They are signed as GitHub does, without a
//! timestamp, so a wrong clock can't get one rejected.
//!
//! An event has three subscribers. The first keeps its secret, and the third differs from it only in the secret. The
//! second differs in the query string, and its secret is rotated. The provider signs with every secret that this
//! subscriber ever has, so a node with an older version of the gate rejects no event either.

use std::collections::BTreeSet;

use onceward_checkers::history::{CallOutcome, ForwardedEvent, Reply};
use onceward_tests::{
    client::{ApiClient, ApiResponse, NoResponse},
    providers::{GITHUB_ID, GITHUB_SIGNATURE, github},
    receiver::Delivery,
};
use serde_json::{Value, json};

pub const GATE: &str = "/v1/gates/hooks";
const HOST: &str = "hooks.example";
const MESSAGE_ID: &str = "onceward-message-id";
const FIRST_SECRET: &str = "the secret of the first subscriber";
const THIRD_SECRET: &str = "the secret of the third subscriber";
/// The secrets of the second subscriber. The last three are used in rotation. The route keeps the first and names its
/// successor. So the subscriber stays the same even if a restore makes the route skip a rotation.
const SECOND_SECRETS: [&str; 4] = ["the oldest secret", "a secret", "the next secret", "the one after that"];
/// The suffixes that the history appends to the provider's event id for the second and the third subscriber.
pub const SECOND: &str = "?to=second";
pub const THIRD: &str = "+third";
/// The header that carries the subscriber's suffix to the upstream. The gate doesn't read it.
const SUBSCRIBER: &str = "x-subscriber";

/// How many edits the route has had. They add a secret, remove the one before it, and change the path, in turn.
#[derive(Debug, Clone, Copy, Default)]
pub struct RouteEdits(pub usize);

impl RouteEdits {
    /// Returns whether the route still has the secret before the newest.
    pub fn is_rotating(self) -> bool {
        self.0 % 3 == 1
    }

    fn newest_secret(self) -> &'static str {
        SECOND_SECRETS[1 + self.0.div_ceil(3) % 3]
    }

    fn path(self, event: &str) -> String {
        if (self.0 / 3).is_multiple_of(2) { format!("/in/{event}") } else { format!("/IN/{event}/") }
    }

    fn target(self, event_id: &str) -> String {
        let (event, suffix) = split(event_id);
        self.path(event) + if suffix == SECOND { SECOND } else { "" }
    }
}

fn split(event_id: &str) -> (&str, &str) {
    let cut = |suffix| Some((event_id.strip_suffix(suffix)?, suffix));
    cut(SECOND).or_else(|| cut(THIRD)).unwrap_or((event_id, ""))
}

fn secrets_of(event_id: &str) -> &'static [&'static str] {
    match split(event_id).1 {
        SECOND => &SECOND_SECRETS,
        THIRD => &[THIRD_SECRET],
        _ => &[FIRST_SECRET],
    }
}

/// Returns the gate's definition.
pub fn gate(upstream: &str, edits: RouteEdits) -> Value {
    let scheme = json!({
        "signature_header": GITHUB_SIGNATURE,
        "signature_prefix": "sha256=",
        "separator": " ",
        "event_id": format!("{{header.{GITHUB_ID}}}"),
    });
    let (successor, previous) = (edits.newest_secret(), RouteEdits(edits.0.saturating_sub(1)).newest_secret());
    let mut secrets = BTreeSet::from([SECOND_SECRETS[0], previous, successor]);
    let older = secrets.iter().filter(|secret| **secret != successor);
    let successors: Value = older.map(|secret| json!({ "secret": secret, "successor": successor })).collect();
    secrets.insert(THIRD_SECRET);
    let secrets: Value = secrets.into_iter().chain([FIRST_SECRET]).collect();
    let receive = json!({ "scheme": scheme, "secrets": secrets, "successors": successors });
    let route = json!({ "path": edits.path("{event}"), "receive": receive });
    json!({ "upstream": upstream, "hosts": [HOST], "routes": [route] })
}

fn body(event_id: &str, copy: u64) -> String {
    format!("{copy} of {event_id}")
}

pub(super) async fn send(
    gate: &ApiClient,
    event_id: &str,
    copy: u64,
    is_forged: bool,
) -> Result<ApiResponse, NoResponse> {
    let body = body(event_id, copy).into_bytes();
    let secrets = if is_forged { &["a guess"] } else { secrets_of(event_id) };
    let signatures = Vec::from_iter(secrets.iter().map(|secret| github(secret, &body))).join(" ");
    let (id, suffix) = split(event_id);
    let headers = [("host", HOST), (GITHUB_ID, id), (SUBSCRIBER, suffix), (GITHUB_SIGNATURE, &signatures)];
    gate.send("POST", &RouteEdits::default().target(event_id), &headers, body).await
}

/// Returns the outcome if the answer is a gate's decision about an event.
pub(super) fn gate_outcome(answer: &ApiResponse) -> Option<CallOutcome> {
    let reply = match answer.status {
        200 => Reply::Received {
            message_id: answer.header(MESSAGE_ID)?.to_owned(),
            duplicate: answer.header("onceward-duplicate")?.parse().ok()?,
        },
        401 => Reply::Unverified,
        _ => return None,
    };
    Some(CallOutcome::Answered { reply })
}

/// The mock upstream of the receiving gate. It serves only the route's current path, and has only the newest secret of
/// each subscriber.
#[derive(Default)]
pub struct MockUpstream {
    pub edits: RouteEdits,
    /// The next attempt for each of these events fails.
    pub failing: BTreeSet<String>,
}

impl MockUpstream {
    pub fn status(&mut self, got: &Delivery) -> u16 {
        let event_id = event_id(got);
        let secret = if event_id.ends_with(SECOND) { self.edits.newest_secret() } else { secrets_of(&event_id)[0] };
        if got.path != self.edits.target(&event_id) {
            404
        } else if !header(got, GITHUB_SIGNATURE).contains(&github(secret, &got.body)) {
            401
        } else if self.failing.remove(&event_id) {
            500
        } else {
            200
        }
    }
}

fn header<'d>(got: &'d Delivery, name: &str) -> &'d str {
    got.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

fn event_id(got: &Delivery) -> String {
    [header(got, GITHUB_ID), header(got, SUBSCRIBER)].concat()
}

pub fn forwarded_event(at_us: u64, got: &Delivery) -> ForwardedEvent {
    let (event_id, text) = (event_id(got), String::from_utf8_lossy(&got.body));
    let copy = text.split(' ').next().and_then(|number| number.parse().ok());
    let is_own = |signature| secrets_of(&event_id).iter().any(|secret| signature == github(secret, &got.body));
    ForwardedEvent {
        at_us,
        message_id: header(got, MESSAGE_ID).to_owned(),
        copy: copy.filter(|copy| text == body(&event_id, *copy)),
        signed: header(got, GITHUB_SIGNATURE).split(' ').all(is_own),
        accepted: got.status / 100 == 2,
        event_id,
    }
}
