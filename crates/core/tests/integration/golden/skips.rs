//! Golden tests for the skipped deliveries of format 9.

use onceward_core::{
    format::{Format, RaiseFormat},
    webhooks::{
        EndpointRef, JobSelection, MessageFilter, MessageRef, SkipDelivery, StartJob, WebhookAction, WebhookQuery,
    },
};

use super::{assert_golden, bytes_of, hex};
use crate::kit::{
    Shard,
    webhooks::{acme, catch_all_endpoint, full_page, message},
};

#[test]
fn format_9_marks_skipped_deliveries() {
    let mut shard = Shard::with_acme();
    shard.apply(RaiseFormat { to: Format::NINE }.into());
    let (key, message) = (shard.endpoint(catch_all_endpoint()), shard.publish(message("{}")));
    let (endpoint, filter) = (|| EndpointRef::Id(key.endpoint), MessageFilter::default);
    shard.act(WebhookAction::Skip(SkipDelivery {
        app: acme(),
        message: MessageRef::Id(message),
        endpoint: endpoint(),
    }));
    let which = JobSelection::Undelivered;
    let recover = WebhookAction::StartJob(StartJob { app: acme(), endpoint: endpoint(), which, filter: filter() });
    assert_eq!(recover.required_format(), Format::NINE);
    let (app, status, page) = (acme(), None, full_page());
    let list = WebhookQuery::MessagesOfEndpoint {
        app,
        endpoint: endpoint(),
        filter: filter(),
        status,
        with_payload: false,
        page,
    };
    let mut lines = vec![
        ("Action".to_owned(), bytes_of(&recover)),
        ("Deliveries".to_owned(), bytes_of(&shard.deliveries_of(message))),
        ("MessagesOfEndpoint".to_owned(), bytes_of(&shard.query_webhooks(list))),
    ];
    lines.extend(shard.rows.state.into_iter().map(|(key, value)| (format!("state {}", hex(&key)), value)));
    assert_golden("format-9/skips.hex", &lines);
}
