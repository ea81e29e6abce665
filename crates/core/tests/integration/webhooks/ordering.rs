//! Tests of ordered delivery: which messages wait for which, and what unblocks them.

use std::collections::{BTreeSet, VecDeque};

use onceward_core::{codec::keys::Kind, webhooks::*};
use proptest::{prelude::*, sample::Index};

use super::{HOUR_US, RETRY, SECOND_US, expire_all, with_operational};
use crate::kit::{Shard, webhooks::*};

fn ordered(ordering: DeliveryOrder) -> EndpointSpec {
    EndpointSpec { ordering, ..catch_all_endpoint() }
}

fn message_with_key(key: &str) -> NewMessage {
    NewMessage { ordering_key: Some(key.to_owned()), ..message("{}") }
}

fn skip(shard: &mut Shard, endpoint: EndpointKey, message: MessageId) {
    let (endpoint, message) = (EndpointRef::Id(endpoint.endpoint), MessageRef::Id(message));
    assert_eq!(shard.act(WebhookAction::Skip(SkipDelivery { app: acme(), message, endpoint })), WebhookReply::Done);
}

fn resend(shard: &mut Shard, endpoint: EndpointKey, message: MessageId) {
    let (endpoint, message) = (EndpointRef::Id(endpoint.endpoint), MessageRef::Id(message));
    assert_eq!(shard.act(WebhookAction::Resend(Resend { app: acme(), message, endpoint })), WebhookReply::Done);
}

fn report(shard: &mut Shard, endpoint: EndpointKey, message: MessageId, verdict: DeliveryVerdict) {
    let tries = shard.delivery(endpoint, message).expect("a delivery").tries;
    shard.report_one(endpoint, message, tries, verdict);
}

fn blocks(shard: &Shard, message: MessageId) -> bool {
    shard.deliveries_of(message)[0].blocks
}

#[test]
fn fifo_message_is_due_only_after_the_previous_one_is_delivered() {
    let mut shard = Shard::with_acme();
    let endpoint = shard.endpoint(ordered(DeliveryOrder::Fifo));
    let ids = [1, 2, 3].map(|_| shard.publish(message("{}")));
    assert_eq!(shard.due_now(endpoint), [ids[0]]);
    report(&mut shard, endpoint, ids[0], RETRY);
    assert!(shard.due_now(endpoint).is_empty(), "the others wait while it is tried again");
    shard.now += 5 * SECOND_US;
    for (at, id) in ids.iter().enumerate() {
        assert_eq!(shard.due_now(endpoint), [*id]);
        assert!(ids[at + 1..].iter().all(|id| shard.status(endpoint, *id) == Some(DeliveryStatus::Pending)));
        report(&mut shard, endpoint, *id, DeliveryVerdict::Succeeded);
    }
    assert_eq!((shard.rows_of(Kind::Queue), shard.rows_of(Kind::Queued)), (0, 0));
}

#[test]
fn fifo_by_key_orders_only_messages_with_the_same_key() {
    let mut shard = Shard::with_acme();
    let endpoint = shard.endpoint(ordered(DeliveryOrder::FifoByKey));
    let [a, b] = ["a", "b"].map(|key| [1, 2].map(|_| shard.publish(message_with_key(key))));
    let free = [1, 2].map(|_| shard.publish(message("{}")));
    assert_eq!(shard.due_now(endpoint), [a[0], b[0], free[0], free[1]]);
    report(&mut shard, endpoint, b[0], DeliveryVerdict::Succeeded);
    let due: BTreeSet<MessageId> = shard.due_now(endpoint).into_iter().collect();
    assert_eq!(due, [a[0], b[1], free[0], free[1]].into());
}

#[test]
fn exhausted_message_blocks_its_queue_until_it_is_skipped_or_resent() {
    let (mut shard, _) = with_operational();
    let endpoint = shard.endpoint(ordered(DeliveryOrder::FifoByKey));
    let [first, second, third] = [1, 2, 3].map(|_| shard.publish(message_with_key("a")));
    let other = shard.publish(message_with_key("b"));
    report(&mut shard, endpoint, first, DeliveryVerdict::Exhausted);
    assert_eq!(shard.due_now(endpoint), [other], "no other key is held up");
    assert_eq!((shard.status(endpoint, first), blocks(&shard, first)), (Some(DeliveryStatus::Failed), true));
    let told = shard.notices().into_iter().find(|told| told["type"] == "endpoint.blocked").expect("a notice");
    assert_eq!([&told["data"]["orderingKey"], &told["data"]["msgId"]], ["a", &first.to_string()]);

    resend(&mut shard, endpoint, first);
    report(&mut shard, endpoint, first, DeliveryVerdict::Exhausted);
    assert!(blocks(&shard, first), "one more failure changes nothing");
    resend(&mut shard, endpoint, first);
    report(&mut shard, endpoint, first, DeliveryVerdict::Succeeded);
    assert!(!blocks(&shard, first));
    assert!(shard.due_now(endpoint).contains(&second));

    report(&mut shard, endpoint, second, DeliveryVerdict::Exhausted);
    skip(&mut shard, endpoint, second);
    skip(&mut shard, endpoint, second);
    assert!(shard.due_now(endpoint).contains(&third));
    assert_eq!(shard.status(endpoint, second), Some(DeliveryStatus::Failed));
}

#[test]
fn refused_message_is_skipped_but_a_410_keeps_it_at_the_head_of_the_queue() {
    let mut shard = Shard::with_acme();
    let endpoint = shard.endpoint(ordered(DeliveryOrder::Fifo));
    let [first, second] = [1, 2].map(|_| shard.publish(message("{}")));
    report(&mut shard, endpoint, first, DeliveryVerdict::Refused);
    assert_eq!(shard.due_now(endpoint), [second]);
    report(&mut shard, endpoint, second, DeliveryVerdict::Gone);
    assert!(shard.view_of(endpoint).spec.disabled);
    shard.set_disabled(endpoint, false);
    shard.now += SECOND_US;
    assert_eq!(shard.due_now(endpoint), [second]);
}

#[test]
fn message_with_a_removed_payload_does_not_block_its_queue() {
    let mut shard = Shard::with_acme();
    let endpoint = shard.endpoint(ordered(DeliveryOrder::Fifo));
    let [first, second, third, fourth] = [1, 2, 3, 4].map(|_| shard.publish(message("{}")));
    let expunge = |id| WebhookAction::ExpungeMessage(ExpungeMessage { app: acme(), message: MessageRef::Id(id) });
    shard.act(expunge(third));
    shard.act(expunge(first));
    assert_eq!(shard.due_now(endpoint), [second]);
    report(&mut shard, endpoint, second, DeliveryVerdict::Exhausted);
    // The blocking message is removed after its retention, but the waiting messages are kept.
    shard.now += RETENTION_US + HOUR_US;
    expire_all(&mut shard);
    assert_eq!(shard.due_now(endpoint), [fourth]);
}

#[test]
fn queues_are_deleted_with_their_endpoint() {
    let mut shard = Shard::with_acme();
    for ordering in [DeliveryOrder::Fifo, DeliveryOrder::FifoByKey] {
        let endpoint = shard.endpoint(ordered(ordering));
        let ids = ["a", "b", "a", "b", "a"].map(|key| shard.publish(message_with_key(key)));
        shard.delete_endpoint(endpoint);
        shard.act(WebhookAction::ExpungeMessage(ExpungeMessage { app: acme(), message: MessageRef::Id(ids[0]) }));
        expire_all(&mut shard);
        assert_eq!([Kind::Queue, Kind::Queued, Kind::Due].map(|kind| shard.rows_of(kind)), [0; 3]);
    }
}

#[test]
fn redelivery_job_keeps_the_message_order() {
    let mut shard = Shard::with_acme();
    let endpoint = shard.endpoint(ordered(DeliveryOrder::Fifo));
    shard.set_disabled(endpoint, true);
    let ids: Vec<MessageId> = (0..700).map(|_| shard.publish(message("{}"))).collect();
    shard.set_disabled(endpoint, false);
    shard.job(endpoint, JobSelection::Failed);
    let mut got = Vec::new();
    while got.len() < ids.len() {
        shard.now += 600_000;
        shard.run_batches();
        assert!(shard.rows_of(Kind::Queued) <= 512, "new messages would wait for all of these");
        while let [id] = shard.due_now(endpoint)[..] {
            report(&mut shard, endpoint, id, DeliveryVerdict::Succeeded);
            got.push(id);
        }
    }
    assert_eq!(got, ids);
}

#[test]
fn redelivery_job_does_not_wait_for_a_stalled_queue() {
    for verdict in [DeliveryVerdict::Exhausted, DeliveryVerdict::Retry { after_us: HOUR_US }] {
        let mut shard = Shard::with_acme();
        let stuck: Vec<MessageId> = (0..600).map(|_| shard.publish(message_with_key("stuck"))).collect();
        let other = shard.publish(message_with_key("other"));
        let endpoint = shard.endpoint(ordered(DeliveryOrder::FifoByKey));
        let job = shard.job(endpoint, JobSelection::Missing);
        expire_all(&mut shard);
        assert_eq!(shard.job_view(job).sent, 512);

        report(&mut shard, endpoint, stuck[0], verdict);
        shard.now += SECOND_US;
        expire_all(&mut shard);
        assert_eq!((shard.job_view(job).state, shard.due_now(endpoint)), (JobState::Finished, vec![other]));
    }
}

#[derive(Debug, Clone)]
enum Step {
    Publish(usize),
    /// Reports this outcome for the message that is due in a queue.
    End(usize, DeliveryVerdict),
    Skip(usize, Index),
    Resend(usize, Index),
}

fn step() -> impl Strategy<Value = Step> {
    let verdict = prop_oneof![
        6 => Just(DeliveryVerdict::Succeeded),
        2 => Just(DeliveryVerdict::Exhausted),
        1 => Just(DeliveryVerdict::Refused),
        1 => Just(DeliveryVerdict::Retry { after_us: 0 }),
    ];
    prop_oneof![
        3 => (0..3_usize).prop_map(Step::Publish),
        4 => (0..3_usize, verdict).prop_map(|(key, verdict)| Step::End(key, verdict)),
        1 => (0..3_usize, any::<Index>()).prop_map(|(key, which)| Step::Skip(key, which)),
        1 => (0..3_usize, any::<Index>()).prop_map(|(key, which)| Step::Resend(key, which)),
    ]
}

proptest! {
    /// In each queue, only the first message is ever due, whatever happens to the others.
    #[test]
    fn only_the_first_message_of_each_queue_is_ever_due(steps in prop::collection::vec(step(), 0..60)) {
        let mut shard = Shard::with_acme();
        let endpoint = shard.endpoint(ordered(DeliveryOrder::FifoByKey));
        // The messages of each queue that are not settled, and whether the first one blocks.
        let mut queues: [(VecDeque<MessageId>, bool); 3] = Default::default();
        for step in steps {
            shard.now += 1;
            match step {
                Step::Publish(key) => {
                    let id = shard.publish(message_with_key(&key.to_string()));
                    queues[key].0.push_back(id);
                }
                Step::End(key, verdict) => {
                    let (queue, blocks) = &mut queues[key];
                    let Some(first) = queue.front().copied().filter(|_| !*blocks) else { continue };
                    report(&mut shard, endpoint, first, verdict);
                    match verdict {
                        DeliveryVerdict::Succeeded | DeliveryVerdict::Refused => drop(queue.pop_front()),
                        DeliveryVerdict::Exhausted => *blocks = true,
                        _ => {}
                    }
                }
                Step::Skip(key, which) => {
                    let (queue, blocks) = &mut queues[key];
                    if queue.is_empty() {
                        continue;
                    }
                    let at = which.index(queue.len());
                    skip(&mut shard, endpoint, queue[at]);
                    queue.remove(at);
                    *blocks &= at != 0;
                }
                // The first message is retried and succeeds. The others keep their positions.
                Step::Resend(key, which) => {
                    let (queue, blocks) = &mut queues[key];
                    if queue.is_empty() {
                        continue;
                    }
                    let at = which.index(queue.len());
                    resend(&mut shard, endpoint, queue[at]);
                    if at == 0 {
                        let first = queue.pop_front().expect("not empty");
                        report(&mut shard, endpoint, first, DeliveryVerdict::Succeeded);
                        *blocks = false;
                    }
                }
            }
            shard.now += 1;
            let mut due = shard.due_now(endpoint);
            due.sort();
            let firsts = queues.iter().filter(|(_, blocks)| !blocks).filter_map(|(queue, _)| queue.front().copied());
            let mut firsts: Vec<MessageId> = firsts.collect();
            firsts.sort();
            prop_assert_eq!(due, firsts);
            let waiting: usize = queues.iter().map(|(queue, _)| queue.len().saturating_sub(1)).sum();
            prop_assert_eq!(shard.rows_of(Kind::Queued), waiting);
        }
    }
}
