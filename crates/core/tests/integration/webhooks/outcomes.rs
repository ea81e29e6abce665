//! Tests of how delivery outcomes change deliveries and endpoints, and which operational events they cause.

use onceward_core::{
    codec::keys::{self, Kind},
    time::ShardTime,
    webhooks::*,
};

use super::{HOUR_US, RETRY, SECOND_US, with_operational};
use crate::kit::{Shard, webhooks::*};

#[test]
fn duplicate_delivery_outcome_is_recorded_once() {
    let mut shard = Shard::with_acme();
    let endpoint = shard.endpoint(catch_all_endpoint());
    let message = shard.publish(message("{}"));
    let failed = outcome(endpoint, message, 0, RETRY);
    // Twice in one report, and once more in another.
    assert_eq!(shard.report(vec![failed.clone(), failed.clone()]), 1);
    shard.now += SECOND_US;
    assert_eq!(shard.report(vec![failed.clone()]), 0);
    assert_eq!(shard.attempts_of(message).len(), 1);
    let due = shard.delivery(endpoint, message).unwrap().due;
    // A previous leader reports its outcome of the first attempt. A failure is already recorded, but a success is new.
    for verdict in [RETRY, DeliveryVerdict::Exhausted, DeliveryVerdict::Gone] {
        assert_eq!(shard.report(vec![outcome(endpoint, message, 0, verdict)]), 0);
    }
    assert_eq!(shard.delivery(endpoint, message).unwrap().due, due);
    assert_eq!(shard.report(vec![outcome(endpoint, message, 0, DeliveryVerdict::Succeeded)]), 1);
    assert_eq!(shard.status(endpoint, message), Some(DeliveryStatus::Succeeded));
    assert!(shard.pending(endpoint).is_empty());
    assert_eq!(pending_delivery(&shard.rows, endpoint, message).unwrap(), None);
    for verdict in [RETRY, DeliveryVerdict::Succeeded, DeliveryVerdict::Gone] {
        assert_eq!(shard.report(vec![outcome(endpoint, message, 2, verdict)]), 0, "nothing comes behind success");
    }
    let statuses: Vec<_> = shard.attempts_of(message).iter().map(|attempt| attempt.status).collect();
    assert_eq!(statuses, [AttemptStatus::Retrying, AttemptStatus::Succeeded]);
    assert!(!shard.view_of(endpoint).spec.disabled);
}

#[test]
fn outcome_for_an_unknown_delivery_changes_nothing() {
    let mut shard = Shard::with_acme();
    let endpoint = shard.endpoint(endpoint_subscribed_to(&["invoice.paid"], &[]));
    let other = shard.endpoint(endpoint_subscribed_to(&["nothing"], &[]));
    let message = shard.publish(message("{}"));
    let nowhere = EndpointKey { app: shard.create_app(None).id, ..endpoint };
    let rows = shard.rows.clone();
    let no_message = MessageId(endpoint.endpoint.0);
    assert_eq!(
        shard.report(vec![
            outcome(other, message, 0, DeliveryVerdict::Succeeded),
            outcome(nowhere, message, 0, DeliveryVerdict::Gone),
            outcome(endpoint, no_message, 0, DeliveryVerdict::Exhausted),
        ]),
        0
    );
    assert_eq!(shard.rows, rows);
}

#[test]
fn retry_becomes_due_after_its_backoff() {
    let mut shard = Shard::with_acme();
    let endpoint = shard.endpoint(catch_all_endpoint());
    let (first, second) = (shard.publish(message("1")), shard.publish(message("2")));
    shard.now += SECOND_US;
    shard.machine.take_changed_keys();
    shard.report_one(endpoint, first, 0, RETRY);
    let state = keys::endpoint_state(endpoint);
    assert_eq!(shard.machine.take_changed_keys(), [state], "the dispatcher is told");
    let at = ShardTime(shard.now + 5 * SECOND_US);
    let (items, next) = due_deliveries(&shard.rows, endpoint, ShardTime(shard.now), None, 10).unwrap();
    assert_eq!((items.iter().map(|due| due.item.message).collect::<Vec<_>>(), next), (vec![second], Some(at)));
    assert_eq!(pending_endpoints(&shard.rows, None, 10).unwrap(), [(endpoint, ShardTime(shard.now - SECOND_US))]);
    let view = &shard.deliveries_of(first)[0];
    assert_eq!(view.status, DeliveryStatus::Pending);
    assert_eq!(view.next_attempt_wall_ms, Some(shard.wall_ms() + 5_000));
    shard.now += 5 * SECOND_US - 1;
    assert_eq!(shard.due_now(endpoint), [second]);
    shard.now += 1;
    assert_eq!(shard.due_now(endpoint), [second, first]);
    let told = pending_delivery(&shard.rows, endpoint, first).unwrap().expect("pending");
    assert_eq!((told.tries, told.sequence), (1, Some(1)));
    // Even an immediate retry is due only after this entry.
    shard.report_one(endpoint, first, 1, DeliveryVerdict::Retry { after_us: 0 });
    assert_eq!(shard.delivery(endpoint, first).unwrap().due, Some(ShardTime(shard.now + 1)));
}

#[test]
fn pending_deliveries_are_listed_by_endpoint_and_due_time() {
    let mut shard = Shard::with_acme();
    let mut endpoints: Vec<_> = (0..5).map(|_| shard.endpoint(catch_all_endpoint())).collect();
    let mut messages = Vec::new();
    for _ in 0..7 {
        shard.now += 1;
        messages.push(shard.publish(message("{}")));
    }
    let idle = endpoints.remove(2);
    for &message in &messages {
        shard.report_one(idle, message, 0, DeliveryVerdict::Succeeded);
    }
    for limit in 1..6 {
        let (mut found, mut after) = (Vec::new(), None);
        loop {
            let some = pending_endpoints(&shard.rows, after, limit).unwrap();
            found.extend(some.iter().map(|(endpoint, _)| *endpoint));
            after = found.last().copied();
            if some.len() < limit {
                break;
            }
        }
        assert_eq!(found, endpoints);
        let (mut items, mut after) = (Vec::new(), None);
        loop {
            let (some, next) = due_deliveries(&shard.rows, endpoints[1], ShardTime(shard.now), after, limit).unwrap();
            assert_eq!(next, None);
            items.extend(some.iter().map(|due| due.item.message));
            after = some.last().map(|due| due.item);
            if some.len() < limit {
                break;
            }
        }
        assert_eq!(items, messages);
    }
}

#[test]
fn fourth_failure_and_the_later_success_each_send_an_operational_event() {
    let (mut shard, _) = with_operational();
    let endpoint = shard.endpoint(catch_all_endpoint());
    let ids = ["1", "2"].map(|payload| shard.publish(message(payload)));
    for tries in 0..6 {
        shard.report_one(endpoint, ids[0], tries, RETRY);
    }
    shard.report_one(endpoint, ids[0], 6, DeliveryVerdict::Succeeded);
    shard.report_one(endpoint, ids[1], 0, RETRY);
    shard.report_one(endpoint, ids[1], 1, DeliveryVerdict::Succeeded);
    let told: Vec<_> =
        shard.notices().into_iter().map(|notice| (notice["type"].clone(), notice["data"]["msgId"].clone())).collect();
    let expected = ["message.attempt.failing", "message.attempt.recovered"];
    assert_eq!(told, expected.map(|told| (told.into(), ids[0].to_string().into())));
}

#[test]
fn exhausted_delivery_sends_its_operational_event_in_the_same_log_entry() {
    let (mut shard, told) = with_operational();
    let endpoint = shard.endpoint_of(acme(), Some("hook"), catch_all_endpoint());
    let message = shard.publish(message_with_id("evt", "{}"));
    shard.report_one(endpoint, message, 0, DeliveryVerdict::Exhausted);
    assert_eq!(shard.status(endpoint, message), Some(DeliveryStatus::Failed));
    assert!(shard.pending(endpoint).is_empty() && !shard.view_of(endpoint).spec.disabled);
    let attempt = shard.attempts_of(message).remove(0);
    assert_eq!(attempt.status, AttemptStatus::Failed);
    let expected = serde_json::json!({
        "type": "message.attempt.exhausted",
        "data": {
            "appId": shard.app_id().to_string(),
            "appUid": "acme",
            "endpointId": endpoint.endpoint.to_string(),
            "endpointUid": "hook",
            "msgId": message.to_string(),
            "msgEventId": "evt",
            "lastAttempt": {
                "id": attempt.id.to_string(),
                "responseStatusCode": 500,
                "timestamp": "2023-11-14T22:13:20Z",
            },
        },
    });
    assert_eq!(shard.notices(), [expected]);
    let notice = shard.due_now(told)[0];
    let pending = pending_delivery(&shard.rows, told, notice).unwrap().expect("pending");
    assert_eq!(pending.sequence, None, "each shard sends its own, and numbers them for itself");
    assert_eq!(shard.rows_of(Kind::Due), 1, "whoever wants other types is not told");
}

#[test]
fn endpoint_is_disabled_with_one_event_after_a_410_or_prolonged_failure() {
    for is_gone in [true, false] {
        let (mut shard, told) = with_operational();
        let endpoint = shard.endpoint(catch_all_endpoint());
        let messages: Vec<_> = (0..3).map(|_| shard.publish(message("{}"))).collect();
        if is_gone {
            shard.report_one(endpoint, messages[0], 0, DeliveryVerdict::Gone);
        } else {
            shard.report_one(endpoint, messages[0], 0, DeliveryVerdict::Exhausted);
            shard.now += DISABLE_AFTER_US - 1;
            shard.report_one(endpoint, messages[1], 0, DeliveryVerdict::Exhausted);
            assert!(!shard.view_of(endpoint).spec.disabled);
            shard.now += 1;
            let last = shard.publish(message("{}"));
            shard.report_one(endpoint, last, 0, DeliveryVerdict::Exhausted);
        }
        assert!(shard.view_of(endpoint).spec.disabled && shard.target_of(endpoint).unwrap().disabled);
        // The outcomes of its deliveries are still recorded, but cause no further event.
        shard.report_one(endpoint, messages[2], 0, DeliveryVerdict::Gone);
        let mut notices = shard.notices();
        assert_eq!(shard.due_now(told).len(), notices.len());
        notices.retain(|notice| notice["type"] != "message.attempt.exhausted");
        let [notice] = &notices[..] else { panic!("{notices:?}") };
        assert_eq!(notice["type"], "endpoint.disabled");
        assert_eq!(notice["data"]["endpointUid"], serde_json::Value::Null);
        assert_eq!(notice["data"]["failSince"], "2023-11-14T22:13:21Z", "since the first failure, not the last");
    }
}

#[test]
fn success_or_re_enabling_resets_an_endpoints_failure_timer() {
    for by_success in [true, false] {
        let mut shard = Shard::with_acme();
        let endpoint = shard.endpoint(catch_all_endpoint());
        let [first, second, third, fourth] = [(); 4].map(|()| shard.publish(message("{}")));
        shard.report_one(endpoint, first, 0, DeliveryVerdict::Exhausted);
        shard.now += DISABLE_AFTER_US - 1;
        if by_success {
            shard.report_one(endpoint, second, 0, DeliveryVerdict::Succeeded);
        } else {
            shard.set_disabled(endpoint, true);
            shard.set_disabled(endpoint, false);
        }
        shard.now += 1;
        shard.report_one(endpoint, third, 0, DeliveryVerdict::Exhausted);
        assert!(!shard.view_of(endpoint).spec.disabled);
        shard.now += DISABLE_AFTER_US;
        shard.report_one(endpoint, fourth, 0, DeliveryVerdict::Exhausted);
        assert!(shard.view_of(endpoint).spec.disabled);
    }
}

/// Regression test: the first failed attempt after a quiet time must not disable an endpoint.
#[test]
fn only_exhausted_messages_disable_an_endpoint_and_old_failures_are_forgotten() {
    let mut shard = Shard::with_acme();
    let endpoint = shard.endpoint(catch_all_endpoint());
    let is_disabled = |shard: &Shard| shard.view_of(endpoint).spec.disabled;
    let [first, second, third, fourth] = [(); 4].map(|()| shard.publish(message("{}")));
    shard.report_one(endpoint, first, 0, DeliveryVerdict::Exhausted);
    shard.now += DISABLE_AFTER_US;
    (0..3).for_each(|tries| shard.report_one(endpoint, second, tries, RETRY));
    assert!(!is_disabled(&shard), "it is tried again");
    shard.now += DISABLE_AFTER_US + 1;
    shard.report_one(endpoint, second, 3, DeliveryVerdict::Exhausted);
    assert!(!is_disabled(&shard), "nobody knows what was in between");
    shard.now += DISABLE_AFTER_US - 1;
    shard.report_one(endpoint, third, 0, DeliveryVerdict::Exhausted);
    assert!(!is_disabled(&shard));
    shard.now += DISABLE_AFTER_US + 1;
    shard.report_one(endpoint, fourth, 0, DeliveryVerdict::Exhausted);
    assert!(is_disabled(&shard), "messages were given up for the whole period, and no longer ago than twice that");
}

#[test]
fn no_operational_event_is_sent_without_subscribers_or_about_operational_endpoints() {
    let mut shard = Shard::with_acme();
    let endpoint = shard.endpoint(catch_all_endpoint());
    let messages = [(); 2].map(|()| shard.publish(message("{}")));
    shard.report_one(endpoint, messages[0], 0, DeliveryVerdict::Exhausted);
    shard.report_one(endpoint, messages[1], 0, DeliveryVerdict::Gone);
    assert!(shard.view_of(endpoint).spec.disabled && shard.notices().is_empty());

    let (mut shard, told) = with_operational();
    let endpoint = shard.endpoint(catch_all_endpoint());
    let messages = [(); 3].map(|()| shard.publish(message("{}")));
    for message in messages {
        shard.report_one(endpoint, message, 0, DeliveryVerdict::Exhausted);
    }
    let [first, second, third] = shard.due_now(told)[..] else { panic!("three notices") };
    shard.report_one(told, first, 0, RETRY);
    shard.now += 2 * DISABLE_AFTER_US;
    shard.report_one(told, second, 0, DeliveryVerdict::Exhausted);
    shard.report_one(told, third, 0, DeliveryVerdict::Gone);
    assert_eq!(shard.notices().len(), 3, "about operational endpoints nobody is told");
    assert!(!shard.target_of(told).unwrap().disabled, "people enable and disable them");
    assert_eq!(shard.due_now(told), [first]);
}

#[test]
fn re_enabled_endpoint_resumes_its_pending_deliveries() {
    let mut shard = Shard::with_acme();
    let endpoint = shard.endpoint(catch_all_endpoint());
    let (first, second) = (shard.publish(message("1")), shard.publish(message("2")));
    shard.report_one(endpoint, first, 0, RETRY);
    shard.report_one(endpoint, second, 0, DeliveryVerdict::Gone);
    let withheld = shard.publish(message("3"));
    assert_eq!(shard.status(endpoint, second), Some(DeliveryStatus::Failed));
    assert_eq!(shard.status(endpoint, first), Some(DeliveryStatus::Pending));
    shard.now += HOUR_US;
    shard.machine.take_changed_keys();
    shard.set_disabled(endpoint, false);
    assert_eq!(shard.machine.take_changed_keys().len(), 1, "the dispatcher is told");
    assert_eq!(shard.due_now(endpoint), [first]);
    shard.report_one(endpoint, first, 1, DeliveryVerdict::Succeeded);
    assert_eq!(shard.status(endpoint, withheld), Some(DeliveryStatus::Withheld));
    assert_eq!(shard.report(vec![outcome(endpoint, withheld, 0, DeliveryVerdict::Succeeded)]), 0);
}
