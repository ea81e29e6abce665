//! The messages of a run. The event id and one of two variants determine the whole message. So the digests show whether
//! a receiver, a read and a call are about the same one.

use onceward_checkers::history::Message;
use sha2::{Digest as _, Sha256};

/// The type of every message.
pub const EVENT_TYPE: &str = "partition.tested";

/// The payload variants: the one that most messages have, and a conflicting one that must never be accepted for the
/// same event id as well.
const VARIANTS: [&str; 2] = ["first", "other"];

pub fn message(app: &str, event_id: &str) -> Message {
    with_variant(app, event_id, VARIANTS[0])
}

/// A message for the same event with another content, as if it were sent by mistake.
pub fn conflicting_message(message: &Message) -> Message {
    with_variant(&message.app, &message.event_id, VARIANTS[1])
}

fn with_variant(app: &str, event_id: &str, variant: &str) -> Message {
    let digest = digest(payload_of_variant(event_id, variant).as_bytes());
    Message { app: app.to_owned(), event_id: event_id.to_owned(), digest }
}

pub fn payload(message: &Message) -> String {
    let payloads = VARIANTS.map(|variant| payload_of_variant(&message.event_id, variant));
    let wanted = |payload: &String| digest(payload.as_bytes()) == message.digest;
    payloads.into_iter().find(wanted).expect("a message of this module")
}

/// Members are in alphabetical order and without spaces, so that a JSON library writes the same text again.
fn payload_of_variant(event_id: &str, variant: &str) -> String {
    // One in ten is large enough to be compressed, and to go to a blob file.
    let lines = 0..if event_id.ends_with('7') { 24 } else { 0 };
    let lines: String = lines.map(|line| digest(format!("{line} of {event_id}").as_bytes()).repeat(2)).collect();
    format!(r#"{{"event":"{event_id}","kind":"{EVENT_TYPE}","lines":"{lines}","variant":"{variant}"}}"#)
}

/// The event id in a payload that a receiver got.
pub fn event_id(payload: &[u8]) -> Option<String> {
    let payload: serde_json::Value = serde_json::from_slice(payload).ok()?;
    Some(payload.get("event")?.as_str()?.to_owned())
}

pub fn digest(bytes: &[u8]) -> String {
    Sha256::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect()
}
