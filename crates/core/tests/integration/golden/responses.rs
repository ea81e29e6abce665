//! The compressed responses of formats 5 and 6, and settlements with messages.

use onceward_core::{codec, command::Command, idempotency::*};

use super::{assert_golden, bytes_of};
use crate::kit::{
    Shard,
    idempotency::{account, key, response},
    webhooks::message,
};

fn large(word: &str) -> Response {
    response(&word.repeat(1_000))
}

/// Returns a response as format 5 has stored it.
fn compressed(response: Response) -> StoredResponse {
    let digest = response.digest();
    match unhashed(response) {
        StoredResponse::Compressed(Compressed::Unhashed { bytes, block }) => {
            StoredResponse::Compressed(Compressed::Lz4 { digest, bytes, block })
        }
        plain => plain,
    }
}

fn unhashed(response: Response) -> StoredResponse {
    let mut stored = StoredResponse::from(response);
    stored.compress();
    stored
}

#[test]
fn large_responses_are_compressed() {
    let command = |response| {
        let (account, key, publishing) = (account("acme"), key("k"), Outbox::default());
        Command::from(CompleteCommand { account, key, token: 1, response, wall_ms: 2, publishing, trace: None })
    };
    let newer = command(unhashed(large("paid")));
    assert_golden("format-6/responses.hex", &[("Command".to_owned(), bytes_of(&newer))]);
    let command = command(compressed(large("paid")));
    assert!(codec::encode(&command).len() <= command.size_estimate());
    let lines = [("Command".to_owned(), bytes_of(&command)), ("row".to_owned(), bytes_of(&compressed(large("paid"))))];
    assert_golden("format-5/responses.hex", &lines);
}

#[test]
fn a_completion_is_recognised_whether_or_not_its_node_compressed_it() {
    let forms = [StoredResponse::from, compressed, unhashed];
    let with_headers = |names: [&str; 2]| Response {
        headers: names.map(|name| (name.to_owned(), HeaderValues::One("1".to_owned()))).into(),
        ..large("paid")
    };
    for (first, again) in forms.into_iter().flat_map(|first| forms.map(|again| (first, again))) {
        let (mut shard, paid) = (Shard::data(), with_headers(["a", "b"]));
        let token = shard.start(shard.begin_command("a"));
        assert_eq!(shard.complete(token, first(paid.clone())), shard.completed_now());
        for same in [paid.clone(), with_headers(["b", "a"])] {
            assert_eq!(shard.complete(token, again(same)), shard.completed_now());
        }
        let owed = Response { body: large("owed").body, ..paid.clone() };
        for other in [owed, with_headers(["a", "c"]), Response { status: 299, ..paid.clone() }] {
            assert_eq!(shard.complete(token, again(other)), CompleteReply::AlreadyCompleted);
        }
        assert_eq!(shard.replay("f").unwrap().response, paid);
    }
}

#[test]
fn format_5_adds_messages_to_settlements() {
    let command = |messages| {
        let (account, key, response) = (account("acme"), key("k"), response("paid"));
        let publishing = Outbox { messages, retention_us: 3, ..Outbox::default() };
        Command::from(SettleRecordCommand { account, key, response, wall_ms: 2, publishing })
    };
    let command = command(vec![message("{}")]);
    assert!(codec::encode(&command).len() <= command.size_estimate());
    let reply = SettleRecordReply::MessageRefused { index: 1, refusal: onceward_core::webhooks::WebhookRefusal::NoApp };
    let lines = [("Command".to_owned(), bytes_of(&command)), ("SettleRecordReply".to_owned(), bytes_of(&reply))];
    assert_golden("format-5/settlements.hex", &lines);
}
