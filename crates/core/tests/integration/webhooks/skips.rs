//! Tests of skipped deliveries, of attempts that outlast their delivery, and of the job that sends what is undelivered.

use onceward_core::format::{Format, RaiseFormat};
use proptest::{prelude::*, sample::Index};

use super::*;

const POSTPONED: DeliveryVerdict = DeliveryVerdict::Postponed { after_us: HOUR_US };
const VERDICTS: [DeliveryVerdict; 7] = {
    use DeliveryVerdict::{Exhausted, Gone, Probed, Refused, Succeeded};
    [Succeeded, RETRY, Exhausted, Refused, Gone, Probed, POSTPONED]
};

fn shard_with_endpoint(format: Format, ordering: DeliveryOrder) -> (Shard, EndpointKey) {
    let mut shard = Shard::with_acme();
    shard.apply(RaiseFormat { to: format }.into());
    let endpoint = shard.endpoint(EndpointSpec { ordering, ..catch_all_endpoint() });
    (shard, endpoint)
}

fn skipping(endpoint: EndpointKey, message: MessageId) -> WebhookAction {
    let (endpoint, message) = (EndpointRef::Id(endpoint.endpoint), MessageRef::Id(message));
    WebhookAction::Skip(SkipDelivery { app: acme(), message, endpoint })
}

fn resending(endpoint: EndpointKey, message: MessageId) -> WebhookAction {
    let (endpoint, message) = (EndpointRef::Id(endpoint.endpoint), MessageRef::Id(message));
    WebhookAction::Resend(Resend { app: acme(), message, endpoint })
}

fn erasing(_: EndpointKey, message: MessageId) -> WebhookAction {
    WebhookAction::ExpungeMessage(ExpungeMessage { app: acme(), message: MessageRef::Id(message) })
}

/// Runs a job to its end, and returns how many messages it has sent.
fn sent_by_job(shard: &mut Shard, endpoint: EndpointKey, which: JobSelection) -> u64 {
    let job = shard.job(endpoint, which);
    expire_all(shard);
    assert_eq!(shard.job_view(job).state, JobState::Finished);
    shard.job_view(job).sent
}

#[test]
fn attempt_that_outlasts_its_delivery_is_recorded_once_from_format_9_on() {
    for format in [Format::EIGHT, Format::NINE] {
        for (verdict, is_skip) in VERDICTS.into_iter().flat_map(|verdict| [(verdict, true), (verdict, false)]) {
            let (mut shard, endpoint) = shard_with_endpoint(format, DeliveryOrder::Fifo);
            let [id, next] = [1, 2].map(|_| shard.publish(message("{}")));
            shard.act(if is_skip { skipping(endpoint, id) } else { erasing(endpoint, id) });
            let (running, is_kept) = (outcome(endpoint, id, 0, verdict), format == Format::NINE);
            assert_eq!(shard.report(vec![running.clone(), running]), u32::from(is_kept), "{verdict:?}");
            let is_delivered = is_kept && verdict == DeliveryVerdict::Succeeded;
            let (status, attempt) = match is_delivered {
                true => (DeliveryStatus::Succeeded, AttemptStatus::Succeeded),
                false => (DeliveryStatus::Failed, AttemptStatus::Failed),
            };
            let delivery = shard.deliveries_of(id).remove(0);
            assert_eq!((delivery.status, delivery.skipped), (status, is_kept && is_skip && !is_delivered));
            assert_eq!(shard.attempts_of(id).pop().map(|it| it.status), is_kept.then_some(attempt));
            assert_eq!(Vec::from_iter(shard.pending(endpoint).iter().map(|it| it.message)), [next]);
        }
    }
}

#[test]
fn undelivered_messages_are_the_failed_withheld_and_retrying_ones_that_nobody_skipped() {
    let (mut shard, endpoint) = shard_with_endpoint(Format::NINE, DeliveryOrder::BestEffort);
    let (mut wanted, later) = (Vec::new(), DeliveryVerdict::Retry { after_us: HOUR_US });
    for is_skipped in [false, true] {
        let mut ids = Vec::new();
        for verdict in [later, POSTPONED, DeliveryVerdict::Exhausted, DeliveryVerdict::Refused] {
            let id = shard.publish(message("{}"));
            shard.report_one(endpoint, id, 0, verdict);
            ids.push(id);
        }
        shard.set_disabled(endpoint, true);
        ids.push(shard.publish(message("{}")));
        shard.set_disabled(endpoint, false);
        match is_skipped {
            true => ids.into_iter().for_each(|id| _ = shard.act(skipping(endpoint, id))),
            false => wanted = ids,
        }
    }
    let [delivered, untried] = [1, 2].map(|_| shard.publish(message("{}")));
    shard.report_one(endpoint, delivered, 0, DeliveryVerdict::Succeeded);
    shard.act(skipping(endpoint, delivered));
    assert!(!shard.deliveries_of(delivered)[0].skipped);

    assert_eq!(sent_by_job(&mut shard, endpoint, JobSelection::Undelivered), 5);
    let mut due = shard.due_now(endpoint);
    due.sort();
    assert_eq!(due, [wanted, vec![untried]].concat());
    let pending = shard.pending(endpoint);
    sent_by_job(&mut shard, endpoint, JobSelection::Undelivered);
    assert_eq!(shard.pending(endpoint), pending, "a second job adds no attempt");
    assert_eq!(sent_by_job(&mut shard, endpoint, JobSelection::Failed), 5, "the API's job sends the skipped ones");
}

#[test]
fn job_for_undelivered_messages_reaches_the_head_of_a_long_queue() {
    for verdict in [DeliveryVerdict::Retry { after_us: HOUR_US }, DeliveryVerdict::Exhausted] {
        let (mut shard, endpoint) = shard_with_endpoint(Format::NINE, DeliveryOrder::Fifo);
        let head = shard.publish(message("{}"));
        shard.report_one(endpoint, head, 0, verdict);
        shard.apply_all(vec![Command::Webhook(Box::new(shard.webhook(publishing(message("{}"))))); 600]);
        assert_eq!(sent_by_job(&mut shard, endpoint, JobSelection::Undelivered), 1);
        assert_eq!(shard.due_now(endpoint), [head]);
    }
}

proptest! {
    /// The shard also validates its rows after each entry.
    #[test]
    fn skipped_message_is_never_due_and_a_recorded_success_is_never_lost(
        is_ordered in any::<bool>(),
        steps in prop::collection::vec((0..6_usize, any::<Index>(), any::<Index>(), 0..3_u16), 1..40),
    ) {
        let ordering = if is_ordered { DeliveryOrder::Fifo } else { DeliveryOrder::BestEffort };
        let (mut shard, endpoint) = shard_with_endpoint(Format::NINE, ordering);
        let ids = [1, 2, 3].map(|_| shard.publish(message("{}")));
        for (step, id, verdict, tries) in steps {
            let id = *id.get(&ids);
            match step {
                0 => _ = shard.act(skipping(endpoint, id)),
                1 => _ = shard.act(resending(endpoint, id)),
                2 => _ = sent_by_job(&mut shard, endpoint, JobSelection::Undelivered),
                _ => _ = shard.report(vec![outcome(endpoint, id, tries, *verdict.get(&VERDICTS))]),
            }
            for id in ids {
                let DeliveryView { status, skipped, blocks, .. } = shard.deliveries_of(id).remove(0);
                let is_due = shard.pending(endpoint).iter().any(|it| it.message == id);
                prop_assert!(!skipped || (status == DeliveryStatus::Failed && !is_due && !blocks));
                let has_succeeded = shard.attempts_of(id).iter().any(|it| it.status == AttemptStatus::Succeeded);
                prop_assert!(!has_succeeded || status != DeliveryStatus::Failed);
            }
        }
    }
}
