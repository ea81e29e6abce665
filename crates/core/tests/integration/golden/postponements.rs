//! Golden tests for what format 9 adds to deliveries and to the URLs of chats.

use onceward_core::{
    command::Command,
    format::{Format, RaiseFormat},
    webhooks::{DeliveryStatus, DeliveryVerdict, Preset},
};

use super::{assert_golden, bytes_of, hex};
use crate::kit::{
    Shard,
    webhooks::{catch_all_endpoint, message, outcome, sealed},
};

#[test]
fn format_9_postpones_deliveries_and_seals_paths() {
    let mut shard = Shard::with_acme();
    shard.apply(RaiseFormat { to: Format::NINE }.into());
    let mut chat = catch_all_endpoint();
    (chat.url, chat.options.preset) = ("https://chat.example/T0/secret".to_owned(), Some(Preset::Slack));
    chat.seal_url(Format::NINE, |path| sealed(str::from_utf8(path).unwrap()));
    let (endpoint, message) = (shard.endpoint(chat), shard.publish(message("{}")));
    let postponed = outcome(endpoint, message, 0, DeliveryVerdict::Postponed { after_us: 300_000_000 });
    let command = Command::from(shard.recording(vec![postponed.clone()]));
    assert_eq!(shard.report(vec![postponed.clone(), postponed]), 1, "a duplicate report counts once");
    assert_eq!((shard.status(endpoint, message), shard.due_now(endpoint)), (Some(DeliveryStatus::Pending), vec![]));
    let mut lines = vec![("Command".to_owned(), bytes_of(&command))];
    lines.extend(shard.rows.state.into_iter().map(|(key, value)| (format!("state {}", hex(&key)), value)));
    assert_golden("format-9/postponements.hex", &lines);
}
