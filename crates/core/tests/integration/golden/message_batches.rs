//! Golden tests for the batches of messages of format 10.

use onceward_core::{
    format::{Format, RaiseFormat},
    webhooks::{NewMessage, PublishBatch, WebhookAction, WebhookRefusal, WebhookReply},
};

use super::{assert_golden, bytes_of, hex};
use crate::kit::{
    Shard,
    webhooks::{RETENTION_US, acme, catch_all_endpoint, message, name},
};

#[test]
fn format_10_publishes_a_batch() {
    let mut shard = Shard::with_acme();
    shard.apply(RaiseFormat { to: Format::NINE }.into());
    shard.endpoint(catch_all_endpoint());
    let messages = ["{}", "{}", r#"{"a":1}"#].map(|text| NewMessage { event_id: Some(name("1")), ..message(text) });
    let batch = PublishBatch { app: acme(), messages: messages.into(), retention_us: RETENTION_US };
    let action = WebhookAction::PublishBatch(batch);
    assert_eq!(shard.act(action.clone()), WebhookReply::Refused(WebhookRefusal::FormatTooOld));
    shard.apply(RaiseFormat { to: Format::TEN }.into());
    let mut lines = vec![("Action".to_owned(), bytes_of(&action)), ("Reply".to_owned(), bytes_of(&shard.act(action)))];
    lines.extend(shard.rows.state.into_iter().map(|(key, value)| (format!("state {}", hex(&key)), value)));
    assert_golden("format-10/message_batches.hex", &lines);
}
