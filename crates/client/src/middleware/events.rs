//! The events that wait for the completion of an attempt. They are checked by a node's rules as they are added.

use serde_json::{Value, json};

/// A node's bounds for the events of one completion.
const EVENTS_MAX: usize = 16;
const TYPE_BYTES_MAX: usize = 256;
const PAYLOADS_BYTES_MAX: usize = 1 << 20;
const PAYLOAD_DEPTH_MAX: usize = 128;

#[derive(Default)]
pub(super) struct PendingEvents {
    pub messages: Vec<Value>,
    payloads_bytes: usize,
}

impl PendingEvents {
    /// Adds an event, or returns why a node would refuse it.
    pub(super) fn add(&mut self, event_type: &str, payload: &Value) -> Result<(), String> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
        if !(1..=TYPE_BYTES_MAX).contains(&event_type.len()) || !event_type.bytes().all(is_allowed) {
            return Err(format!("its type must have 1 to {TYPE_BYTES_MAX} letters, digits, _, . and -"));
        }
        if !payload.is_object() || is_deeper_than(payload, PAYLOAD_DEPTH_MAX) {
            return Err(format!("its payload must be a JSON object, at most {PAYLOAD_DEPTH_MAX} levels deep"));
        }
        let bytes = self.payloads_bytes + payload.to_string().len();
        if bytes > PAYLOADS_BYTES_MAX {
            return Err(format!("the payloads of a request may have {PAYLOADS_BYTES_MAX} bytes in all, not {bytes}"));
        }
        if self.messages.len() >= EVENTS_MAX {
            return Err(format!("a request may publish {EVENTS_MAX} events"));
        }
        self.messages.push(json!({ "eventType": event_type, "payload": payload }));
        self.payloads_bytes = bytes;
        Ok(())
    }
}

fn is_deeper_than(value: &Value, levels: usize) -> bool {
    match value {
        Value::Array(items) => levels == 0 || items.iter().any(|item| is_deeper_than(item, levels - 1)),
        Value::Object(members) => levels == 0 || members.values().any(|item| is_deeper_than(item, levels - 1)),
        _ => false,
    }
}
