//! Golden tests for the blocked queues and the test messages of format 10.

use onceward_core::{
    format::{Format, RaiseFormat},
    query::Query,
    webhooks::{
        DeliveryOrder, DeliveryVerdict, EndpointRef, EndpointSpec, MessageRef, NewMessage, Publish, Resend, TEST_TAG,
        WebhookAction, WebhookAnswer, WebhookQuery, WebhookReply,
    },
};

use super::{assert_golden, bytes_of, hex};
use crate::kit::{
    Shard,
    webhooks::{RETENTION_US, acme, catch_all_endpoint, message},
};

#[test]
fn from_format_10_a_queue_names_the_message_that_blocks_it() {
    for format in [Format::NINE, Format::TEN] {
        let mut shard = Shard::with_acme();
        shard.apply(RaiseFormat { to: format }.into());
        let key = shard.endpoint(EndpointSpec { ordering: DeliveryOrder::Fifo, ..catch_all_endpoint() });
        let first = shard.publish(message("{}"));
        shard.report_one(key, first, 0, DeliveryVerdict::Exhausted);
        shard.publish(message("{}"));
        let query = WebhookQuery::BlockingMessages { app: acme(), endpoint: EndpointRef::Id(key.endpoint) };
        assert_eq!(Query::Webhook(query.clone()).required_format(), Format::TEN);
        let answer = shard.query_webhooks(query.clone());
        assert_eq!(answer, WebhookAnswer::BlockingMessages(Vec::from_iter((format == Format::TEN).then_some(first))));
        if format == Format::TEN {
            let mut lines = vec![("Query".to_owned(), bytes_of(&query)), ("Answer".to_owned(), bytes_of(&answer))];
            lines.extend(shard.rows.state.into_iter().map(|(key, value)| (format!("state {}", hex(&key)), value)));
            assert_golden("format-10/blocked_queues.hex", &lines);
        }
    }
}

#[test]
fn from_format_10_a_test_message_is_not_resent_to_another_endpoint() {
    for format in [Format::NINE, Format::TEN] {
        let mut shard = Shard::with_acme();
        shard.apply(RaiseFormat { to: format }.into());
        let [own, other] = [(); 2].map(|()| EndpointRef::Id(shard.endpoint(catch_all_endpoint()).endpoint));
        let message = NewMessage { tags: vec![TEST_TAG.to_owned()], ..message("{}") };
        let publish = Publish { app: acme(), message, retention_us: RETENTION_US, only: Some(own) };
        let WebhookReply::Published { message, .. } = shard.act(WebhookAction::Publish(publish)) else { panic!() };
        let reply = shard.act(WebhookAction::Resend(Resend {
            app: acme(),
            message: MessageRef::Id(message.id),
            endpoint: other,
        }));
        assert_eq!(reply == WebhookReply::Done, format == Format::NINE);
    }
}
