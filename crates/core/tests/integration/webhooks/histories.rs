//! Tests that statistics and lists for a time range don't read an endpoint's whole history.

use onceward_core::format::{Format, RaiseFormat};
use proptest::{prelude::*, sample::Index};

use super::*;

/// Sums an endpoint's statistics as the API does, and returns the sums and the number of queries needed.
fn stats(shard: &Shard, key: EndpointKey, since_wall_ms: u64, until_wall_ms: u64) -> ([u64; 4], usize) {
    let (mut sums, mut before, mut queries) = ([0; 4], None, 0);
    while queries == 0 || before.is_some() {
        let endpoint = EndpointRef::Id(key.endpoint);
        let answer =
            shard.query_webhooks(WebhookQuery::Tally { app: acme(), endpoint, since_wall_ms, until_wall_ms, before });
        let Tally { succeeded, pending, failed, withheld, next } = answer.try_into().unwrap();
        sums.iter_mut().zip([succeeded, pending, failed, withheld]).for_each(|(sum, count)| *sum += count);
        (before, queries) = (next, queries + 1);
    }
    (sums, queries)
}

fn listed(shard: &Shard, key: EndpointKey, filter: MessageFilter, page: PageRequest) -> ListPage<EndpointMessageView> {
    let endpoint = EndpointRef::Id(key.endpoint);
    let query =
        WebhookQuery::MessagesOfEndpoint { app: acme(), endpoint, filter, status: None, with_payload: false, page };
    shard.query_webhooks(query).try_into().unwrap()
}

#[derive(Debug, Clone)]
enum Step {
    Publish,
    Report(DeliveryVerdict),
    Resend,
    Skip,
    Expunge,
    Commit(u64),
    Disable(bool),
    Rise,
    Wait(u64),
}

fn step() -> impl Strategy<Value = (Step, Index, Index)> {
    let verdict = prop::sample::select(&[DeliveryVerdict::Succeeded, RETRY, DeliveryVerdict::Exhausted][..]);
    let step = prop_oneof![
        10 => Just(Step::Publish),
        6 => verdict.prop_map(Step::Report),
        4 => prop::sample::select(&[Step::Resend, Step::Resend, Step::Skip, Step::Expunge][..]),
        2 => (0_u64..12).prop_map(Step::Commit),
        1 => any::<bool>().prop_map(Step::Disable),
        3 => Just(Step::Rise),
        6 => prop::sample::select(&[SECOND_US, 20 * SECOND_US, 90 * SECOND_US, 50 * 24 * HOUR_US][..]).prop_map(Step::Wait),
    ];
    (step, any::<Index>(), any::<Index>())
}

proptest! {
    #[test]
    fn statistics_for_any_time_range_match_the_listed_messages(steps in prop::collection::vec(step(), 1..50)) {
        let mut shard = Shard::with_acme();
        shard.apply(RaiseFormat { to: Format::SIX }.into());
        let polled = EndpointSpec { url: String::new(), polled: true, ..catch_all_endpoint() };
        let specs = [catch_all_endpoint(), EndpointSpec { ordering: DeliveryOrder::Fifo, ..catch_all_endpoint() }, endpoint_subscribed_to(&["other"], &[]), polled];
        let endpoints = specs.map(|spec| shard.endpoint(spec));
        let (mut messages, mut times) = (vec![shard.publish(message("{}"))], vec![0, u64::MAX]);
        for (step, one, other) in steps {
            let (key, id) = (*one.get(&endpoints), *other.get(&messages));
            let (app, endpoint, message_ref) = (acme(), EndpointRef::Id(key.endpoint), MessageRef::Id(id));
            match step {
                Step::Publish => messages.push(shard.publish(message("{}"))),
                Step::Report(verdict) => _ = shard.report(vec![outcome(key, id, 0, verdict)]),
                Step::Resend => _ = shard.act(WebhookAction::Resend(Resend { app, message: message_ref, endpoint })),
                Step::Skip => _ = shard.act(WebhookAction::Skip(SkipDelivery { app, message: message_ref, endpoint })),
                Step::Expunge => _ = shard.act(WebhookAction::ExpungeMessage(ExpungeMessage { app, message: message_ref })),
                Step::Commit(number) => {
                    let (endpoint, to) = (EndpointRef::Id(endpoints[3].endpoint), ConsumerPosition::Committed(number));
                    shard.act(WebhookAction::SetConsumerPosition(SetConsumerPosition { app, endpoint, consumer: name("c"), to }));
                }
                Step::Disable(is_disabled) => shard.set_disabled(key, is_disabled),
                Step::Rise => _ = shard.apply(RaiseFormat { to: Format::SEVEN }.into()),
                Step::Wait(us) => {
                    shard.now += us;
                    expire_all(&mut shard);
                    times.push(shard.wall_ms());
                }
            }
            for (key, time) in endpoints.into_iter().flat_map(|key| [(key, 0..u64::MAX), (key, *one.get(&times)..*other.get(&times))]) {
                let mut all = listed(&shard, key, MessageFilter::default(), full_page()).items;
                all.retain(|it| time.contains(&it.message.created_wall_ms));
                let statuses = [DeliveryStatus::Succeeded, DeliveryStatus::Pending, DeliveryStatus::Failed, DeliveryStatus::Withheld];
                let counts = statuses.map(|status| all.iter().filter(|it| it.status == status).count() as u64);
                prop_assert_eq!(stats(&shard, key, time.start, time.end).0, counts);
                let filter = MessageFilter { after_wall_ms: Some(time.start), before_wall_ms: Some(time.end), ..Default::default() };
                prop_assert_eq!(listed(&shard, key, filter, full_page()).items, all);
            }
        }
        shard.act(WebhookAction::DeleteApp { app: acme() });
        expire_all(&mut shard);
        prop_assert_eq!(shard.rows_of(Kind::DeliveryCounts), 0);
    }
}

#[test]
fn one_query_suffices_to_count_a_long_history_or_to_seek_by_time() {
    let mut shard = Shard::with_acme();
    shard.apply(RaiseFormat { to: Format::SEVEN }.into());
    let (endpoint, mut times) = (shard.endpoint(catch_all_endpoint()), Vec::new());
    for count in [2_500, 1, 2_500] {
        times.push(shard.wall_ms());
        let command = Command::Webhook(Box::new(shard.webhook(publishing(message("{}")))));
        let published = shard.apply_all(vec![command; count]).into_iter().map(|reply| match reply {
            Reply::Webhook(reply) => match *reply {
                WebhookReply::Published { message, .. } => outcome(endpoint, message.id, 0, DeliveryVerdict::Succeeded),
                other => panic!("{other:?}"),
            },
            other => panic!("{other:?}"),
        });
        let answer = ReceiverResponse { started_wall_ms: shard.wall_ms(), ..answered(200) };
        shard.report(published.map(|it| DeliveryOutcome { response: answer.clone(), ..it }).collect());
        shard.now += HOUR_US;
    }
    assert_eq!(stats(&shard, endpoint, 0, u64::MAX), ([5_001, 0, 0, 0], 1));
    assert_eq!(stats(&shard, endpoint, times[1], times[2]), ([1, 0, 0, 0], 1));
    let filter =
        MessageFilter { after_wall_ms: Some(times[1]), before_wall_ms: Some(times[1] + 1), ..Default::default() };
    for descending in [false, true] {
        let (page, app, filter) = (PageRequest { descending, ..full_page() }, acme(), filter.clone());
        let of_endpoint = listed(&shard, endpoint, filter.clone(), page);
        let query = WebhookQuery::Messages { app: acme(), filter: filter.clone(), with_payload: false, page };
        let of_app: ListPage<MessageView> = shard.query_webhooks(query).try_into().unwrap();
        let (endpoint, filter) =
            (EndpointRef::Id(endpoint.endpoint), AttemptFilter { message: filter, ..Default::default() });
        let attempts: ListPage<AttemptView> =
            shard.query_webhooks(WebhookQuery::AttemptsOfEndpoint { app, endpoint, filter, page }).try_into().unwrap();
        let found = [
            (of_endpoint.items.len(), of_endpoint.done),
            (of_app.items.len(), of_app.done),
            (attempts.items.len(), attempts.done),
        ];
        assert_eq!(found, [(1, true); 3]);
    }
}
