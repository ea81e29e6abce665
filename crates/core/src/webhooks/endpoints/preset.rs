//! Presets, which format any event as a Slack, Discord or Teams message: its type as the title, and a line for each of
//! the payload's first values.
//!
//! Payload text is untrusted, so it is only placed where the chat service interprets neither markup nor mentions.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{
    json_paths::{Scalar, for_each_member},
    options::MessageMetadata,
};

/// The event type of a test message, as Svix names it.
pub const PING: &str = "svix.ping";
/// The maximum length of the title. Slack allows 150 characters in a header. Discord allows 256 in a title, and each
/// character may need an escape.
const TITLE_CHARS_MAX: usize = 120;
/// The maximum total size of all lines. Slack allows 3000 characters in a section, Discord 4096 in a description, and
/// Teams 28 KB in all.
const LINES_BYTES_MAX: usize = 2_800;
const LINES_MAX: usize = 25;
const NAME_CHARS_MAX: usize = 60;
const VALUE_CHARS_MAX: usize = 200;
/// The maximum depth to which objects are flattened into lines. Deeper values are shown as JSON.
const DEPTH_MAX: usize = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Preset {
    Slack,
    Discord,
    Teams,
}

impl Preset {
    pub const ALL: [Preset; 3] = [Preset::Slack, Preset::Discord, Preset::Teams];

    /// Returns the preset's name in the API.
    pub const fn name(self) -> &'static str {
        match self {
            Preset::Slack => "slack",
            Preset::Discord => "discord",
            Preset::Teams => "teams",
        }
    }

    /// Returns the messages per second that the service allows a webhook. It applies if the endpoint has no rate.
    pub(crate) const fn rate_limit(self) -> u32 {
        match self {
            Preset::Slack => 1,
            // Discord allows five in two seconds.
            Preset::Discord => 2,
            Preset::Teams => 4,
        }
    }

    pub(crate) fn render(self, event: &MessageMetadata, payload: &str) -> String {
        let title = Some(event.event_type.as_str()).filter(|name| *name != PING).unwrap_or("Test message");
        let (title, lines) = (truncate_line(title, TITLE_CHARS_MAX), self.payload_lines(payload));
        let footer = format!("{} · {}", event.id, event.rfc3339_time());
        let message = match self {
            Preset::Slack => slack_message(&title, &lines, &footer),
            Preset::Discord => discord_message(&title, &lines, event),
            Preset::Teams => teams_message(&title, &lines, &footer),
        };
        message.to_string()
    }

    /// Formats the payload as escaped `name: value` lines, within the size limits. There is always at least one line.
    fn payload_lines(self, payload: &str) -> Vec<String> {
        let (mut all, mut bytes) = (Vec::new(), 0);
        add_lines("", payload, 0, &mut all);
        let fits = |line: &String| {
            bytes += line.len() + 1;
            bytes <= LINES_BYTES_MAX
        };
        let mut shown = Vec::from_iter(all.iter().take(LINES_MAX).map(|line| self.escape(line)).take_while(fits));
        if all.is_empty() || shown.len() < all.len() {
            shown.push(if all.is_empty() { "(no data)" } else { "…" }.to_owned());
        }
        shown
    }

    fn escape(self, line: &str) -> String {
        match self {
            Preset::Slack => line.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;"),
            // A backtick could end the code block.
            Preset::Discord => line.replace('`', "ˋ"),
            // Two braces would begin a DATE or TIME function in a Teams card. The second pass handles a run of three.
            Preset::Teams => line.replace("{{", "{ {").replace("{{", "{ {"),
        }
    }
}

/// Adds a line like `order.id: 18` for each value. It stops at one more than can be shown, so that the caller notices
/// the truncation.
fn add_lines(path: &str, json: &str, depth: usize, lines: &mut Vec<String>) {
    for_each_member(json, |name, value| {
        if lines.len() > LINES_MAX {
            return;
        }
        let (path, before) =
            (truncate_line(&[path, &String::from_utf8_lossy(name)].concat(), NAME_CHARS_MAX), lines.len());
        // A list of plain values fits on one line.
        if depth < DEPTH_MAX && value.contains('{') {
            add_lines(&format!("{path}."), value, depth + 1, lines);
        }
        if lines.len() == before {
            let text = match Scalar::parse(value) {
                Some(Scalar::String(text)) => truncate_line(&String::from_utf8_lossy(&text), VALUE_CHARS_MAX),
                _ => truncate_line(value, VALUE_CHARS_MAX),
            };
            lines.push(format!("{path}: {text}"));
        }
    });
}

/// Truncates text to `chars_max` characters plus an ellipsis, and replaces line breaks and control characters with
/// spaces.
fn truncate_line(text: &str, chars_max: usize) -> String {
    let mut chars = text.chars().map(|char| if char.is_control() || char.is_whitespace() { ' ' } else { char });
    let mut kept = String::from_iter(chars.by_ref().take(chars_max));
    kept.extend(chars.next().map(|_| '…'));
    kept
}

/// Builds a Slack message. Slack interprets no markup in `plain_text`. The `text` member is used for notifications.
fn slack_message(title: &str, lines: &[String], footer: &str) -> Value {
    let plain = |text: &str| json!({ "type": "plain_text", "text": text, "emoji": false });
    let blocks = json!([
        { "type": "header", "text": plain(title) },
        { "type": "section", "text": plain(&lines.join("\n")) },
        { "type": "context", "elements": [plain(footer)] },
    ]);
    json!({ "text": title, "mrkdwn": false, "blocks": blocks })
}

/// Builds a Discord message. Discord interprets no markup in a code block, and an empty `parse` list disables all
/// mentions.
fn discord_message(title: &str, lines: &[String], event: &MessageMetadata) -> Value {
    let embed = json!({
        "title": title.replace('_', "\\_"),
        "description": format!("```\n{}\n```", lines.join("\n")),
        "footer": { "text": event.id.to_string() },
        "timestamp": event.rfc3339_time(),
    });
    json!({ "embeds": [embed], "allowed_mentions": { "parse": [] } })
}

/// Builds a Teams message. An Adaptive Card interprets no markup in a `TextRun`, and mentions only the users that it
/// lists explicitly.
fn teams_message(title: &str, lines: &[String], footer: &str) -> Value {
    let block = |spacing: &str, mut run: Value| {
        run["type"] = "TextRun".into();
        json!({ "type": "RichTextBlock", "spacing": spacing, "inlines": [run] })
    };
    let mut body = vec![block("None", json!({ "text": title, "weight": "Bolder", "size": "Medium" }))];
    body.extend(lines.iter().map(|line| block("Small", json!({ "text": line }))));
    body.push(block("Default", json!({ "text": footer, "isSubtle": true, "size": "Small" })));
    let schema = "http://adaptivecards.io/schemas/adaptive-card.json";
    let card = json!({ "$schema": schema, "type": "AdaptiveCard", "version": "1.2", "body": body });
    let kind = "application/vnd.microsoft.card.adaptive";
    json!({ "type": "message", "attachments": [{ "contentType": kind, "contentUrl": null, "content": card }] })
}
