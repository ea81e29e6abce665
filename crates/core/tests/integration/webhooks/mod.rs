//! Example-based tests of each webhook command. The property tests are in `webhooks_model`.

mod apps;
mod endpoints;
mod gate_events;
mod histories;
mod inboxes;
mod lists;
mod messages;
mod options;
mod ordering;
mod outcomes;
mod polling;
mod recovery;
mod removal;
mod skips;
mod system;

use onceward_core::{
    codec::keys::Kind,
    command::*,
    query::{Answer, Query},
    webhooks::*,
};

use crate::kit::{Shard, webhooks::*};

const SECOND_US: u64 = 1_000_000;
const HOUR_US: u64 = 3_600 * SECOND_US;
const RETRY: DeliveryVerdict = DeliveryVerdict::Retry { after_us: 5 * SECOND_US };

fn sequence(shard: &Shard, endpoint: EndpointKey, message: MessageId) -> u64 {
    shard.delivery(endpoint, message).expect("a delivery").sequence
}

/// Runs expiry and background batches as a shard's leader would, until nothing is due now or immediately after.
fn expire_all(shard: &mut Shard) {
    let mut idle = 0;
    while idle < 2 {
        idle = if shard.expire() == 0 && !shard.run_batches() { idle + 1 } else { 0 };
        shard.now += 1;
    }
}

/// Returns a shard with two operational endpoints, and the key of the first. The first subscribes to all operational
/// events except endpoint changes, and the second to none of them.
fn with_operational() -> (Shard, EndpointKey) {
    let mut shard = Shard::with_acme();
    let ids = operational_ids(2);
    let of_changes = ["endpoint.created", "endpoint.updated", "endpoint.deleted"];
    let types: Vec<&str> = OPERATIONAL_TYPES.into_iter().filter(|told| !of_changes.contains(told)).collect();
    let watching = OperationalEndpoint { spec: endpoint_subscribed_to(&types, &[]), ..operational(ids[0]) };
    let indifferent = OperationalEndpoint { spec: endpoint_subscribed_to(&["nothing"], &[]), ..operational(ids[1]) };
    assert_eq!(shard.copy_operational(1, vec![watching, indifferent]), 1);
    (shard, operational_key(ids[0]))
}

const KINDS_OF_MESSAGE: [Kind; 7] =
    [Kind::Message, Kind::Payload, Kind::EventId, Kind::Delivery, Kind::Due, Kind::Attempt, Kind::AttemptOfEndpoint];

fn rows_of_messages(shard: &Shard) -> usize {
    KINDS_OF_MESSAGE.iter().map(|&kind| shard.rows_of(kind)).sum()
}

fn event_type_spec(description: &str) -> EventTypeSpec {
    EventTypeSpec {
        description: description.to_owned(),
        archived: false,
        deprecated: false,
        feature_flag: None,
        group_name: None,
        schemas: None,
        validates: false,
    }
}

#[test]
fn a_command_on_the_wrong_kind_of_shard_changes_nothing() {
    let mut data = Shard::with_acme();
    data.publish(message("{}"));
    let event_type =
        WebhookAction::EventType(EventTypeChange::Put { name: name("user.created"), spec: event_type_spec("") });
    for mut shard in [data.reopened(), Shard::system()] {
        let of_data = vec![
            Command::Webhook(Box::new(shard.webhook(publishing(message("{}"))))),
            Command::Webhook(Box::new(shard.webhook(creating(acme(), None, catch_all_endpoint())))),
            Command::Webhook(Box::new(shard.webhook(WebhookAction::CreateApp(CreateApp {
                uid: None,
                spec: app_spec("x"),
                get_if_exists: true,
            })))),
            Command::RecordOutcomes(shard.recording(vec![])),
            Command::CopyOperationalEndpoints(CopyOperationalEndpoints { revision: 1, endpoints: vec![] }),
        ];
        let of_system = vec![
            Command::Webhook(Box::new(shard.webhook(event_type.clone()))),
            Command::Webhook(Box::new(shard.webhook(creating(AppRef::Operational, None, catch_all_endpoint())))),
        ];
        shard.apply_all(vec![]);
        let rows = shard.rows.clone();
        for command in if shard.id.is_system() { of_data } else { of_system } {
            assert_eq!(shard.apply(command), Reply::Misrouted);
        }
        assert_eq!(shard.rows, rows);
        let page = full_page();
        let of_data = [WebhookQuery::Apps { page }, WebhookQuery::App { app: acme() }];
        let of_system = [
            WebhookQuery::EventType { name: name("user.created") },
            WebhookQuery::Endpoints { app: AppRef::Operational, page },
        ];
        for query in if shard.id.is_system() { of_data } else { of_system } {
            assert_eq!(shard.run_query(Query::Webhook(query)), Answer::Misrouted);
        }
    }
}
