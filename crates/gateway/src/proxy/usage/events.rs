//! Removes the server-sent event that has only the usage and no choices. To do so, it buffers each short event until it
//! is complete.

use serde_json::Value;

use onceward_gates::{bounds::USAGE_TEXT_BYTES_MAX, request::completions::BodyEditor};

#[derive(Default)]
pub struct UsageEventFilter {
    event: Vec<u8>,
    /// Whether the current event is passed through unbuffered, because it is too long to be the usage event.
    is_passing: bool,
    is_in_line: bool,
    is_after_cr: bool,
    has_dropped: bool,
}

impl BodyEditor for UsageEventFilter {
    fn edit(&mut self, chunk: &[u8], out: &mut Vec<u8>) {
        for &byte in chunk {
            let ends_crlf = std::mem::replace(&mut self.is_after_cr, byte == b'\r') && byte == b'\n';
            if ends_crlf && self.event.is_empty() && !self.is_passing {
                // This LF completes the CRLF of the event that has just ended, so it is kept or dropped with that
                // event.
                out.extend((!self.has_dropped).then_some(byte));
                continue;
            }
            self.event.push(byte);
            let is_newline = matches!(byte, b'\r' | b'\n');
            let has_ended = !std::mem::replace(&mut self.is_in_line, !is_newline) && is_newline && !ends_crlf;
            if has_ended || self.is_passing || self.event.len() > USAGE_TEXT_BYTES_MAX {
                self.has_dropped = has_ended && !self.is_passing && is_only_usage(&self.event);
                out.extend(self.event.drain(..).filter(|_| !self.has_dropped));
                self.is_passing = !has_ended;
            }
        }
    }

    fn finish(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.event)
    }
}

fn is_only_usage(event: &[u8]) -> bool {
    // Most events are not worth parsing.
    if memchr::memmem::find(event, b"usage").is_none() {
        return false;
    }
    let lines = event.split(|byte| matches!(byte, b'\r' | b'\n')).filter_map(|line| line.strip_prefix(b"data:"));
    let data: Value = serde_json::from_slice(&lines.collect::<Vec<_>>().join(&b'\n')).unwrap_or_default();
    data["usage"].is_object() && data["choices"].as_array().is_none_or(Vec::is_empty) && data["error"].is_null()
}
