//! The compressed payloads of format 6.

use onceward_core::{codec, command::Command, idempotency::Outbox, webhooks::*};
use proptest::{collection::vec, prelude::*};

use super::{assert_golden, bytes_of};
use crate::kit::{Shard, webhooks::*};

fn compressed(mut action: WebhookAction) -> WebhookAction {
    action.compress();
    action
}

#[test]
fn format_6_compresses_large_payloads() {
    let command =
        |payload: &str| Command::from(Shard::data().webhook(compressed(publishing(message_with_id("e", payload)))));
    let command = command(&"paid".repeat(1_000));
    assert!(codec::encode(&command).len() <= command.size_estimate());
    assert_golden("format-6/payloads.hex", &[("Command".to_owned(), bytes_of(&command))]);
}

/// Runs `calls`, and returns everything that callers and receivers can observe. Each call is a kind, an id, a payload,
/// and whether its node compresses the payload.
fn observe(calls: impl Iterator<Item = (u8, u8, String, bool)>) -> Vec<String> {
    let mut shard = Shard::data();
    shard.upgrade_to_format_3();
    shard.app("acme");
    shard.endpoint(catch_all_endpoint());
    let (token, mut seen) = (shard.start(shard.begin_command("a")), Vec::new());
    for (kind, id, text, compresses) in calls {
        let message = if id == 0 { message(&text) } else { message_with_id(&id.to_string(), &text) };
        seen.push(if kind == 0 {
            let mut publishing = Outbox { messages: vec![message], ..Outbox::default() };
            if compresses {
                publishing.compress();
            }
            format!("{:?}", shard.complete_with(token, publishing.messages))
        } else {
            let action = if kind == 1 { publishing(message) } else { receiving(&id.to_string(), &text) };
            format!("{:?}", shard.act(if compresses { compressed(action) } else { action }))
        });
    }
    for endpoint in endpoints_after(&shard.rows, None, 9).unwrap() {
        for DueIndexEntry { message, .. } in shard.pending(endpoint) {
            let query = WebhookQuery::Message {
                app: AppRef::Id(endpoint.app),
                message: MessageRef::Id(message),
                with_payload: true,
            };
            seen.push(format!(
                "{:?}",
                (shard.query_webhooks(query), pending_delivery(&shard.rows, endpoint, message).unwrap())
            ));
        }
    }
    seen
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn payload_compression_is_invisible_to_callers_and_receivers(
        texts in [("\\PC{1,40}", 1..200_usize), ("\\PC{1,40}", 1..200_usize)],
        calls in vec((0..3_u8, 0..3_u8, 0..2_usize, any::<bool>()), 1..12),
    ) {
        let texts = texts.map(|(word, times)| word.repeat(times));
        let with = |may: bool| observe(calls.iter().map(|&(kind, id, text, does)| (kind, id, texts[text].clone(), may && does)));
        prop_assert_eq!(with(true), with(false));
    }
}
