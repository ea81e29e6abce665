//! Tests of the events that a gate's upstream announces in its response.

use onceward_core::{
    gates::GateName,
    idempotency::{BeginCommand, CompleteCommand, CompleteReply, Outbox},
};

use super::*;
use crate::kit::idempotency::{account, key, response};

fn announcing(shard: &Shard, token: u64, owner: &str, message: Result<NewMessage, String>) -> Command {
    let event = GateEvent { gate: GateName::parse("api").unwrap(), event_type: "payment.created".to_owned(), message };
    Command::Complete(CompleteCommand {
        account: account(owner),
        key: key("k"),
        token,
        response: response("ok").into(),
        wall_ms: shard.wall_ms(),
        publishing: Outbox { retention_us: RETENTION_US, event: Some(Box::new(event)), ..Outbox::default() },
        trace: None,
    })
}

fn is_completed(reply: &Reply) -> bool {
    matches!(reply, Reply::Complete(CompleteReply::Completed { .. }))
}

#[test]
fn announced_event_is_published_with_the_completion_and_creates_its_application() {
    let mut shard = Shard::data();
    let token = shard.start(shard.begin_command("1"));
    let complete = announcing(&shard, token, "acme", Ok(message_with_id("evt", "{}")));
    assert!(is_completed(&shard.apply(complete.clone())));
    assert_eq!((shard.rows_of(Kind::App), shard.rows_of(Kind::Message)), (1, 1));
    // A retried completion gets the same reply and publishes nothing more.
    assert!(is_completed(&shard.apply(complete)));
    assert_eq!((shard.rows_of(Kind::App), shard.rows_of(Kind::Message)), (1, 1));
    assert!(shard.publish_again(message_with_id("evt", "{}")).1);
}

#[test]
fn unpublishable_event_still_stores_the_response_and_notifies_operational_endpoints() {
    for (owner, message, reason) in [
        ("acme", Err("is no JSON".to_owned()), "is no JSON"),
        ("acme", Ok(message_with_id("evt", "{\"other\": 1}")), "its event id was published with other content"),
        ("a b", Ok(message("{}")), "the account can't have an application"),
    ] {
        let (mut shard, told) = with_operational();
        shard.publish(message_with_id("evt", "{}"));
        let token = shard.start(BeginCommand { account: account(owner), ..shard.begin_command("1") });
        let complete = announcing(&shard, token, owner, message);
        assert!(is_completed(&shard.apply(complete)), "{reason}");
        let notices = shard.notices();
        assert_eq!((notices.len(), shard.due_now(told).len()), (1, 1), "{reason}");
        assert_eq!(notices[0]["type"], "gate.event.refused");
        let data = &notices[0]["data"];
        assert_eq!(
            (&data["gate"], &data["account"], &data["eventType"]),
            (&"api".into(), &owner.into(), &"payment.created".into())
        );
        assert!(data["reason"].as_str().unwrap().starts_with(reason), "{data}");
    }
}
