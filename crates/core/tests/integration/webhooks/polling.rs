//! Tests of polled endpoints: message numbers, consumers, and the removal of both.

use onceward_core::{codec::keys::Kind, webhooks::*};

use super::{HOUR_US, expire_all};
use crate::kit::{Shard, webhooks::*};

fn polled() -> EndpointSpec {
    EndpointSpec { url: String::new(), polled: true, ..catch_all_endpoint() }
}

fn poll_with(
    shard: &Shard,
    endpoint: EndpointKey,
    from: PollStart,
    filter: MessageFilter,
    limit: u32,
) -> PolledMessages {
    let endpoint = EndpointRef::Id(endpoint.endpoint);
    match shard.query_webhooks(WebhookQuery::Poll { app: acme(), endpoint, from, filter, limit }) {
        WebhookAnswer::Polled(polled) => polled,
        other => panic!("{other:?}"),
    }
}

/// Polls as `consumer`, and returns the messages with their numbers.
fn read(shard: &Shard, endpoint: EndpointKey, consumer: &str) -> Vec<(u64, MessageId)> {
    let polled = poll_with(shard, endpoint, PollStart::Consumer(name(consumer)), MessageFilter::default(), 250);
    assert!(polled.done);
    polled.messages.iter().map(|found| (found.number, found.message.id)).collect()
}

fn moving(endpoint: EndpointKey, consumer: &str, to: ConsumerPosition) -> WebhookAction {
    let endpoint = EndpointRef::Id(endpoint.endpoint);
    WebhookAction::SetConsumerPosition(SetConsumerPosition { app: acme(), endpoint, consumer: name(consumer), to })
}

fn move_consumer(shard: &mut Shard, endpoint: EndpointKey, consumer: &str, to: ConsumerPosition) -> u64 {
    match shard.act(moving(endpoint, consumer, to)) {
        WebhookReply::Consumer { number } => number,
        other => panic!("{other:?}"),
    }
}

#[test]
fn consumers_read_in_order_and_resume_after_their_committed_position() {
    let mut shard = Shard::with_acme();
    let endpoint = shard.endpoint(polled());
    let ids = [1, 2, 3].map(|_| shard.publish(message("{}")));
    let all: Vec<(u64, MessageId)> = (1..).zip(ids).collect();
    assert_eq!(read(&shard, endpoint, "a"), all);
    assert_eq!(read(&shard, endpoint, "a"), all, "reading commits nothing");
    assert_eq!(shard.status(endpoint, ids[1]), Some(DeliveryStatus::Offered));
    assert_eq!(shard.deliveries_of(ids[1])[0].status, DeliveryStatus::Pending);
    assert_eq!(move_consumer(&mut shard, endpoint, "a", ConsumerPosition::Committed(2)), 2);
    assert_eq!(
        move_consumer(&mut shard, endpoint, "a", ConsumerPosition::Committed(1)),
        2,
        "a late commit takes nothing back"
    );
    shard = shard.reopened();
    assert_eq!((read(&shard, endpoint, "a"), read(&shard, endpoint, "b")), (all[2..].to_vec(), all.clone()));
    assert_eq!(shard.deliveries_of(ids[1])[0].status, DeliveryStatus::Succeeded);
    assert_eq!(
        move_consumer(&mut shard, endpoint, "a", ConsumerPosition::Committed(u64::MAX)),
        3,
        "nobody has processed what isn't there"
    );
    assert!(shard.pending(endpoint).is_empty(), "nothing is sent");
    assert_eq!(read_delivery_target(&shard.rows, endpoint, onceward_core::time::ShardTime(shard.now)).unwrap(), None);
}

#[test]
fn consumer_can_seek_to_a_number_or_a_time() {
    let mut shard = Shard::with_acme();
    let endpoint = shard.endpoint(polled());
    let mut times = Vec::new();
    for _ in 0..20 {
        shard.now += HOUR_US;
        times.push(shard.wall_ms());
        shard.publish(message("{}"));
    }
    for at in [0, 1, 7, 19] {
        assert_eq!(move_consumer(&mut shard, endpoint, "a", ConsumerPosition::Time(times[at])), at as u64);
        assert_eq!(move_consumer(&mut shard, endpoint, "a", ConsumerPosition::Time(times[at] + 1)), at as u64 + 1);
        assert_eq!(move_consumer(&mut shard, endpoint, "a", ConsumerPosition::Number(at as u64)), at as u64);
        assert_eq!(read(&shard, endpoint, "a").len(), 20 - at);
        let since = poll_with(&shard, endpoint, PollStart::Time(times[at]), MessageFilter::default(), 1);
        assert_eq!((since.messages[0].number, since.reached, since.done), (at as u64 + 1, at as u64 + 1, at == 19));
    }
}

#[test]
fn filtered_poll_skips_messages_and_reports_how_far_it_scanned() {
    let mut shard = Shard::with_acme();
    let endpoint = shard.endpoint(polled());
    for n in 0..10 {
        let event_type = name(if n == 4 { "rare" } else { "invoice.paid" });
        shard.publish(NewMessage { event_type, ..message("{}") });
    }
    let filter = MessageFilter { event_types: Some(vec![name("rare")]), ..MessageFilter::default() };
    let found = poll_with(&shard, endpoint, PollStart::Number(0), filter, 5);
    assert_eq!((found.messages.len(), found.messages[0].number, found.reached, found.done), (1, 5, 10, true));
}

#[test]
fn resent_message_moves_to_the_end_of_a_polled_endpoint() {
    let mut shard = Shard::with_acme();
    let endpoint = shard.endpoint(polled());
    let [first, second] = [1, 2].map(|_| shard.publish(message("{}")));
    let resend = Resend { app: acme(), message: MessageRef::Id(first), endpoint: EndpointRef::Id(endpoint.endpoint) };
    shard.act(WebhookAction::Resend(resend));
    assert_eq!(read(&shard, endpoint, "a"), [(2, second), (3, first)]);
    shard.set_disabled(endpoint, true);
    let missed = shard.publish(message("{}"));
    shard.set_disabled(endpoint, false);
    shard.job(endpoint, JobSelection::Failed);
    expire_all(&mut shard);
    assert_eq!(read(&shard, endpoint, "a"), [(2, second), (3, first), (5, missed)]);
}

#[test]
fn expired_messages_and_deleted_polled_endpoints_leave_no_rows() {
    let mut shard = Shard::with_acme();
    let endpoint = shard.endpoint(polled());
    shard.publish(message("{}"));
    move_consumer(&mut shard, endpoint, "a", ConsumerPosition::Committed(1));
    shard.now += RETENTION_US + HOUR_US;
    expire_all(&mut shard);
    assert_eq!((shard.rows_of(Kind::Numbered), shard.rows_of(Kind::Consumer)), (0, 1));
    shard.publish(message("{}"));
    shard.delete_endpoint(endpoint);
    expire_all(&mut shard);
    assert_eq!((shard.rows_of(Kind::Numbered), shard.rows_of(Kind::Consumer)), (0, 0));
}

#[test]
fn consumers_are_limited_to_100_and_to_polled_endpoints() {
    let mut shard = Shard::with_acme();
    let (endpoint, sent) = (shard.endpoint(polled()), shard.endpoint(catch_all_endpoint()));
    for n in 0..100 {
        move_consumer(&mut shard, endpoint, &format!("c{n}"), ConsumerPosition::Number(0));
    }
    assert_eq!(
        shard.refused(moving(endpoint, "one-more", ConsumerPosition::Number(0))),
        WebhookRefusal::TooMany { max: 100 }
    );
    assert_eq!(shard.refused(moving(sent, "a", ConsumerPosition::Number(0))), WebhookRefusal::NotPolled);
    let (from, filter) = (PollStart::Number(0), MessageFilter::default());
    let query = WebhookQuery::Poll { app: acme(), endpoint: EndpointRef::Id(sent.endpoint), from, filter, limit: 1 };
    assert_eq!(shard.query_webhooks(query), WebhookAnswer::NotFound(MissingObject::PolledEndpoint));
}
