//! Tests of messages: the endpoints that receive them, their sequence numbers, and retried calls.

use std::collections::BTreeSet;

use bytes::Bytes;
use onceward_core::{
    codec::keys::Kind,
    idempotency::{CompleteReply, PublishedMessage, RecordState},
    webhooks::*,
};

use super::{SECOND_US, expire_all, sequence};
use crate::kit::{Shard, webhooks::*};

#[test]
fn a_message_goes_to_the_endpoints_that_want_its_type_and_one_of_its_channels() {
    let mut shard = Shard::with_acme();
    let all = shard.endpoint(catch_all_endpoint());
    let typed = shard.endpoint(endpoint_subscribed_to(&["invoice.paid", "user.created"], &[]));
    let channelled = shard.endpoint(endpoint_subscribed_to(&[], &["eu", "us"]));
    let both = shard.endpoint(endpoint_subscribed_to(&["invoice.paid"], &["eu"]));
    let late_for_it = |shard: &mut Shard, event_type: &str, channels: &[&str]| {
        shard.now += 1;
        shard.publish(NewMessage {
            event_type: name(event_type),
            channels: channels.iter().map(|&channel| channel.to_owned()).collect(),
            ..message("{}")
        })
    };
    for (event_type, channels, wanted) in [
        ("invoice.paid", vec![], vec![all, typed]),
        ("invoice.paid", vec!["asia", "eu"], vec![all, typed, channelled, both]),
        ("invoice.paid", vec!["us"], vec![all, typed, channelled]),
        ("invoice.sent", vec!["eu"], vec![all, channelled]),
        ("invoice", vec!["e"], vec![all]),
    ] {
        let message = late_for_it(&mut shard, event_type, &channels);
        let found: Vec<_> = [all, typed, channelled, both]
            .into_iter()
            .filter(|&endpoint| shard.due_now(endpoint).contains(&message))
            .collect();
        assert_eq!(found, wanted, "{event_type} {channels:?}");
        assert_eq!(shard.deliveries_of(message).len(), wanted.len());
        let next = pending_delivery(&shard.rows, all, message).unwrap().expect("pending");
        assert_eq!((next.tries, next.payload), (0, Bytes::from_static(b"{}")));
    }
    // A change to an endpoint applies only to messages published after it.
    let patch = EndpointPatch { event_types: Some(Some([name("user.created")].into())), ..EndpointPatch::default() };
    shard.patch(all, patch);
    let unwanted = late_for_it(&mut shard, "invoice.paid", &[]);
    assert_eq!(shard.status(all, unwanted), None);
    let endpoint = shard.endpoint(catch_all_endpoint());
    assert!(shard.pending(endpoint).is_empty(), "nor does a new one get what was published before it");
}

#[test]
fn endpoint_sequence_numbers_are_consecutive() {
    let mut shard = Shard::with_acme();
    let all = shard.endpoint(catch_all_endpoint());
    let paid = shard.endpoint(endpoint_subscribed_to(&["invoice.paid"], &[]));
    let first = shard.publish(message("1"));
    let sent = shard.publish(NewMessage { event_type: name("invoice.sent"), ..message("2") });
    shard.set_disabled(all, true);
    let withheld = shard.publish(message_with_id("evt", "3"));
    // Duplicate and rejected messages get no sequence number.
    assert_eq!(shard.publish_again(message_with_id("evt", "3")), (withheld, true));
    assert_eq!(shard.refused(publishing(message_with_id("evt", "4"))), WebhookRefusal::EventIdTaken);
    shard.set_disabled(all, false);
    shard = shard.reopened();
    let last = shard.publish(message("5"));
    let of_all = [first, sent, withheld, last].map(|message| sequence(&shard, all, message));
    assert_eq!(of_all, [1, 2, 3, 4]);
    assert_eq!([first, withheld, last].map(|message| sequence(&shard, paid, message)), [1, 2, 3]);
    assert_eq!(shard.status(all, withheld), Some(DeliveryStatus::Withheld));
    assert!(!shard.due_now(all).contains(&withheld));
    let told = pending_delivery(&shard.rows, all, last).unwrap().expect("pending");
    assert_eq!(told.sequence, Some(4));
}

#[test]
fn repeated_event_id_returns_the_first_message_or_fails_if_the_content_differs() {
    let mut shard = Shard::with_acme();
    let endpoint = shard.endpoint(catch_all_endpoint());
    let first = message_with_id("evt", "{\"id\": 1}");
    let id = shard.publish(first.clone());
    shard.now += SECOND_US;
    shard = shard.reopened();
    let rows = shard.rows.state.len();
    // The payload retention is not part of a message's content.
    let same = NewMessage { payload_retention_us: Some(DAY_US), ..first.clone() };
    assert_eq!([first.clone(), same].map(|same| shard.publish_again(same)), [(id, true); 2]);
    assert_eq!(shard.rows.state.len(), rows);
    for other in [
        NewMessage { payload: Bytes::from_static(b"{\"id\":1}"), ..first.clone() },
        NewMessage { event_type: name("invoice.sent"), ..first.clone() },
        NewMessage { channels: vec!["eu".to_owned()], ..first.clone() },
        NewMessage { tags: vec!["eu".to_owned()], ..first.clone() },
    ] {
        assert_eq!(shard.refused(publishing(other)), WebhookRefusal::EventIdTaken);
    }
    // The event id is remembered for as long as the message is stored.
    shard.now += RETENTION_US;
    shard.report_one(endpoint, id, 0, DeliveryVerdict::Succeeded);
    expire_all(&mut shard);
    assert_ne!(shard.publish(message_with_id("evt", "other")), id);
}

#[test]
fn completion_and_its_messages_are_stored_atomically() {
    let published = message_with_id("taken", "{}");
    let good = message_with_id("good", "{}");
    let other = |message: &NewMessage| NewMessage { payload: Bytes::from_static(b"[]"), ..message.clone() };
    for (messages, index, refusal) in [
        (vec![good.clone(), other(&published)], 1, WebhookRefusal::EventIdTaken),
        (vec![good.clone(), message("{}"), other(&good)], 2, WebhookRefusal::EventIdTaken),
    ] {
        let mut shard = Shard::with_acme();
        let endpoint = shard.endpoint(catch_all_endpoint());
        shard.publish(published.clone());
        let token = shard.start(shard.begin_command("1"));
        let rows = shard.rows.clone();
        assert_eq!(shard.complete_with(token, messages), CompleteReply::MessageRefused { index, refusal });
        assert_eq!(shard.rows, rows);
        assert_eq!(shard.state(), Some(RecordState::InProgress));
        // The attempt still owns the key.
        let CompleteReply::Completed { messages, .. } = shard.complete_with(token, vec![good.clone()]) else {
            panic!("not completed")
        };
        assert_eq!((messages.len(), shard.due_now(endpoint).len()), (1, 2));
    }
    let mut shard = Shard::data();
    let token = shard.start(shard.begin_command("1"));
    let rows = shard.rows.clone();
    let refused = CompleteReply::MessageRefused { index: 0, refusal: WebhookRefusal::NoApp };
    assert_eq!(shard.complete_with(token, vec![good.clone()]), refused);
    assert_eq!(shard.complete_with(token + 1, vec![good]), CompleteReply::Fenced);
    assert_eq!(shard.rows, rows);
}

#[test]
fn retried_completion_returns_the_messages_it_published() {
    let mut shard = Shard::with_acme();
    let endpoint = shard.endpoint(catch_all_endpoint());
    let known = shard.publish(message_with_id("known", "{}"));
    let token = shard.start(shard.begin_command("1"));
    let same_twice = message_with_id("twice", "{}");
    let messages = vec![message("1"), message_with_id("known", "{}"), same_twice.clone(), same_twice, message("1")];
    let first = shard.complete_with(token, messages.clone());
    let CompleteReply::Completed { messages: published, .. } = &first else { panic!("{first:?}") };
    let ids: Vec<_> = published.iter().map(|message| message.id).collect();
    assert_eq!((ids.len(), ids[1], ids[2]), (5, known, ids[3]));
    assert_eq!(published[1], PublishedMessage { id: known, event_id: Some(name("known")) });
    assert_ne!(ids[0], ids[4], "without an event id, the same is published as often as it is asked for");
    assert_eq!(ids.iter().collect::<BTreeSet<_>>().len(), 4);
    let fresh: Vec<_> = [known, ids[0], ids[2], ids[4]].map(|id| sequence(&shard, endpoint, id)).into();
    assert_eq!(fresh, [1, 2, 3, 4]);

    shard.now += SECOND_US;
    shard = shard.reopened();
    shard.apply_all(vec![]);
    let rows = shard.rows.clone();
    assert_eq!(shard.complete_with(token, messages.clone()), first);
    for other in [vec![], messages[..4].to_vec(), messages.iter().rev().cloned().collect()] {
        assert_eq!(shard.complete_with(token, other), CompleteReply::AlreadyCompleted);
    }
    assert_eq!(shard.rows, rows);
}

#[test]
fn call_retried_with_its_idempotency_key_gets_the_same_reply_for_a_day() {
    let mut shard = Shard::with_acme();
    let first = shard.act_once("acme", "k", 1, creating(acme(), None, catch_all_endpoint()));
    let published = shard.act_once("acme", "k2", 1, publishing(message("{}")));
    shard.now += DAY_US - 1;
    shard = shard.reopened();
    shard.apply_all(vec![]);
    let rows = shard.rows.clone();
    assert_eq!(shard.act_once("acme", "k", 1, creating(acme(), None, catch_all_endpoint())), first);
    assert_eq!(shard.act_once("acme", "k2", 1, publishing(message("{}"))), published);
    let mismatch = WebhookReply::Refused(WebhookRefusal::RequestMismatch);
    assert_eq!(shard.act_once("acme", "k", 2, creating(acme(), None, catch_all_endpoint())), mismatch);
    assert_eq!(shard.act_once("acme", "k", 2, publishing(message("{}"))), mismatch);
    assert_eq!(shard.rows, rows);
    // The same key in another scope is a different key, even if scope and key concatenate to the same text.
    for (scope, key) in [("acm", "ek"), ("acmek", "k"), ("", "acmek")] {
        let create = CreateApp { uid: None, spec: app_spec("Other"), get_if_exists: false };
        let reply = shard.act_once(scope, key, 3, WebhookAction::CreateApp(create));
        assert!(matches!(reply, WebhookReply::App { created: true, .. }), "{scope} {key}");
    }

    shard.now += 1;
    for expired in [false, true] {
        let mut shard = shard.reopened();
        if expired {
            let before = shard.rows_of(Kind::Request);
            expire_all(&mut shard);
            assert_eq!(shard.rows_of(Kind::Request), before - 2, "those of the other scopes are younger");
        }
        let anew = shard.act_once("acme", "k", 2, creating(acme(), None, catch_all_endpoint()));
        assert!(matches!(anew, WebhookReply::Endpoint { created: true, .. }));
        assert_ne!(anew, first);
        // The expiry scheduled for the earlier request doesn't remove the new one.
        shard.now += SECOND_US;
        expire_all(&mut shard);
        assert_eq!(shard.act_once("acme", "k", 2, creating(acme(), None, catch_all_endpoint())), anew);
    }
}

#[test]
fn rejected_call_is_not_stored_under_its_idempotency_key() {
    let mut shard = Shard::data();
    let create = || creating(acme(), None, catch_all_endpoint());
    assert_eq!(shard.act_once("acme", "k", 1, create()), WebhookReply::Refused(WebhookRefusal::NoApp));
    shard.app("acme");
    assert!(matches!(shard.act_once("acme", "k", 1, create()), WebhookReply::Endpoint { .. }));
}

#[test]
fn message_is_found_by_an_event_id_that_looks_like_a_message_id() {
    let mut shard = Shard::with_acme();
    let plain = shard.publish(message("{}"));
    let other_cluster = format!("msg_{:027}", 4_711);
    let forwarded = shard.publish(message_with_id(&other_cluster, "{}"));
    let by = |shard: &Shard, text: &str| {
        let message = MessageRef::parse(text).unwrap();
        match shard.query_webhooks(WebhookQuery::Message { app: acme(), message, with_payload: false }) {
            WebhookAnswer::Message(message) => Some(message.id),
            _ => None,
        }
    };
    assert_eq!(by(&shard, &other_cluster), Some(forwarded));
    assert_eq!(by(&shard, &plain.to_string()), Some(plain));
    shard.publish(message_with_id(&plain.to_string(), "{}"));
    assert_eq!(by(&shard, &plain.to_string()), Some(plain), "a message of that id goes first");
}

#[test]
fn recreated_application_does_not_replay_the_deleted_ones_idempotent_replies() {
    let mut shard = Shard::with_acme();
    let publish = || publishing(message("{}"));
    let published = |reply| match reply {
        WebhookReply::Published { message, .. } => message.id,
        other => panic!("{other:?}"),
    };
    let first = published(shard.act_once("acme", "k", 1, publish()));
    let by_id = WebhookAction::Publish(Publish {
        app: AppRef::Id(shard.app_id()),
        message: message("{}"),
        retention_us: RETENTION_US,
        only: None,
    });
    assert_eq!(published(shard.act_once("another name for it", "k", 1, by_id)), first, "whatever it was called by");
    shard.now += 1;
    assert_eq!(shard.act(WebhookAction::DeleteApp { app: acme() }), WebhookReply::Done);
    assert_eq!(shard.act_once("acme", "k", 1, publish()), WebhookReply::Refused(WebhookRefusal::NoApp));
    shard.app("acme");
    assert_ne!(published(shard.act_once("acme", "k", 1, publish())), first);
}

#[test]
fn a_message_goes_to_a_thousand_endpoints_and_each_numbers_them_without_gaps() {
    let mut shard = Shard::with_acme();
    let endpoints: Vec<EndpointKey> = (0..1_000).map(|_| shard.endpoint(catch_all_endpoint())).collect();
    assert_eq!(shard.refused(creating(acme(), None, catch_all_endpoint())), WebhookRefusal::TooMany { max: 1_000 });
    let ids = [1, 2, 3].map(|_| shard.publish(message("{}")));
    for endpoint in endpoints {
        assert_eq!(ids.map(|id| sequence(&shard, endpoint, id)), [1, 2, 3]);
        assert_eq!(shard.due_now(endpoint), ids);
    }
    let token = shard.start(shard.begin_command("1"));
    let messages = vec![message("{}"); 5];
    let refused = CompleteReply::MessageRefused { index: 0, refusal: WebhookRefusal::TooManyDeliveries { max: 4_000 } };
    assert_eq!(shard.complete_with(token, messages.clone()), refused);
    assert!(matches!(shard.complete_with(token, messages[1..].to_vec()), CompleteReply::Completed { .. }));
}
