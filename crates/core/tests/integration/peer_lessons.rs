//! Regression tests for bugs seen in similar systems. Property tests cover the general rule behind most of them: the
//! rate-limit guarantee (G1) on every interval in `model`, the idempotency guarantee (G2) in `idempotency_model`, and
//! the webhook guarantees in `webhooks_model`.

use bytes::Bytes;
use onceward_core::{
    command::*,
    idempotency::*,
    limits::{bounds, *},
    time::ShardTime,
    webhooks::{
        self, DeliveryStatus, DeliveryVerdict, EndpointSpec, NewMessage, WebhookReply, pending_delivery,
        pending_endpoints,
    },
};

use crate::kit::{
    Shard,
    idempotency::*,
    sliding_window, token_bucket,
    webhooks::{catch_all_endpoint, message, message_with_id, publishing, secret},
};

const SECOND_US: u64 = 1_000_000;

#[test]
fn emptied_bucket_admits_only_its_refill_and_no_second_burst() {
    let mut shard = Shard::with("2/s", 20);
    assert!(shard.check(20).allowed);
    let mut admitted = 0;
    for _ in 0..1_000 {
        shard.now += 1_000;
        admitted += u64::from(shard.check(1).allowed);
    }
    assert_eq!(admitted, 2, "one second at 2/s");
}

#[test]
fn reset_after_a_single_hit_is_the_time_of_one_token() {
    let mut shard = Shard::with("1/s", 10);
    assert_eq!(shard.check(1).reset_after_us, SECOND_US);
}

#[test]
fn retry_succeeds_exactly_at_retry_after_and_not_a_microsecond_earlier() {
    let mut shard = Shard::with("3/7s", 5);
    shard.check(5);
    let wait_us = shard.check(1).retry_after_us.expect("a wait");
    assert_eq!(wait_us, 2_333_334, "7/3 s, rounded up");
    shard.now += wait_us - 1;
    assert!(!shard.check(1).allowed);
    shard.now += 1;
    assert!(shard.check(1).allowed);
}

#[test]
fn longest_period_with_the_largest_burst_does_not_overflow() {
    let mut shard = Shard::with("1/365d", bounds::BURST_MAX);
    assert!(shard.check(bounds::BURST_MAX).allowed);
    let denied = shard.check(bounds::BURST_MAX);
    assert_eq!(denied.retry_after_us, Some(u64::MAX), "longer than can be told");
    shard.now = u64::MAX;
    assert!(shard.check(1).allowed, "later calls work");
    assert!("9223372036854775807/365d".parse::<Rate>().is_err());
}

#[test]
fn rate_above_a_thousand_per_second_is_not_rounded_to_zero() {
    let mut shard = Shard::with("1000000000/s", 1_000);
    shard.check(1_000);
    shard.now += 1;
    assert_eq!(shard.peek(0).remaining, 1_000, "1000 tokens a µs");
}

#[test]
fn millisecond_rate_does_not_overflow_after_fifty_idle_days() {
    let mut shard = Shard::with("1/ms", 3);
    shard.check(3);
    shard.now += 50 * 86_400 * SECOND_US;
    assert_eq!(shard.check(3).remaining, 0);
    assert!(!shard.check(1).allowed);
}

#[test]
fn refunds_mint_no_tokens_above_the_capacity() {
    let mut shard = Shard::with("1/s", 10);
    shard.check_with_id(5, "a");
    shard.now += 4 * SECOND_US;
    let refunded = RefundReply::Refunded { credited: 1, limit: 10, remaining: 10 };
    assert_eq!(shard.refund(5, "a"), refunded);
    assert_eq!(shard.refund(5, "a"), refunded, "repeated, it answers alike and credits nothing");
    assert!(shard.check(10).allowed);
    assert!(!shard.check(1).allowed);
}

#[test]
fn refund_is_credited_in_full_after_a_partial_refill() {
    let mut shard = Shard::with("1/h", 5);
    shard.check_with_id(2, "a");
    shard.now += 1_000;
    assert_eq!(shard.refund(2, "a"), RefundReply::Refunded { credited: 2, limit: 5, remaining: 5 });
    assert!(shard.check(5).allowed);
    shard.now += 1_000;
    assert!(!shard.check(1).allowed, "and no more than that");
}

#[test]
fn a_refund_gives_back_at_most_what_its_request_took() {
    let mut shard = Shard::with("1/h", 10);
    shard.check_with_id(2, "a");
    shard.check(8);
    assert_eq!(shard.refund(3, "a"), RefundReply::CostMismatch { admitted_cost: 2 });
    assert_eq!(shard.refund(2, "b"), RefundReply::Forgotten);
    assert_eq!(shard.refund(2, "a"), RefundReply::Refunded { credited: 2, limit: 10, remaining: 2 });
}

#[test]
fn policy_and_key_pairs_with_the_same_concatenation_do_not_share_a_counter() {
    let mut shard = Shard::data();
    for name in ["a", "a_b"] {
        shard.policy(name, token_bucket("1/h", 1));
    }
    let longest = "k".repeat(bounds::KEY_BYTES_MAX);
    for (policy, key) in [
        ("a_b", "c"),
        ("a", "b_c"),
        ("a", "_b_c"),
        ("a", "ü"),
        ("a", "u\u{308}"),
        ("a", "/:\0"),
        ("a", longest.as_str()),
    ] {
        assert!(shard.checks(&[(policy, key, 1)]).allowed, "{policy} {key:?}");
        assert!(!shard.checks(&[(policy, key, 1)]).allowed);
    }
}

#[test]
fn raising_or_lowering_a_policy_keeps_the_right_remainder_at_every_fill_level() {
    for left in 0..=10_u64 {
        for burst in [1, 5, 10, 20] {
            // A sliding window counts the tokens that were taken, unless more than that were left in a larger bucket.
            let window_left = left.min(burst).max((burst + left).saturating_sub(10));
            let changes =
                [(token_bucket("1/h", burst), left.min(burst)), (sliding_window(&format!("{burst}/h")), window_left)];
            for (change, kept) in changes {
                let mut shard = Shard::with("1/h", 10);
                if left < 10 {
                    shard.check(10 - left);
                }
                shard.policy("api", change);
                let expected = if left == 10 { burst } else { kept };
                let seen = shard.peek(0);
                assert_eq!((seen.limit, seen.remaining), (burst, expected), "{left} of 10 to burst {burst}");
            }
        }
    }
}

#[test]
fn denied_request_consumes_no_tokens() {
    let mut shard = Shard::with("1/h", 5);
    shard.check(3);
    let before = shard.rows.clone();
    let denied = shard.check(5);
    assert_eq!((denied.allowed, denied.remaining), (false, 2));
    assert_eq!(shard.rows, before);
    assert!(shard.check(2).allowed);
}

#[test]
fn denied_multi_check_consumes_none_of_its_limits() {
    let mut shard = Shard::with("1/h", 5);
    shard.policy("ip", token_bucket("1/h", 1));
    assert!(shard.checks(&[("ip", "x", 1)]).allowed);
    let before = shard.rows.clone();
    let decision = shard.checks(&[("api", "k", 2), ("ip", "x", 1)]);
    assert!(!decision.allowed);
    assert_eq!((decision.results[0].allowed, decision.results[0].remaining), (true, 5));
    assert!(!decision.results[1].allowed);
    assert_eq!(shard.rows, before);
}

#[test]
fn live_buckets_are_never_evicted_by_a_spray_of_keys() {
    let mut shard = Shard::with("1/h", 1);
    shard.policy("burstless", token_bucket("1/ms", 1));
    assert!(shard.check(1).allowed);
    for key in 0..500 {
        shard.now += 1_000;
        shard.checks(&[("burstless", &key.to_string(), 1)]);
    }
    shard.now += 2 * 60 * SECOND_US;
    assert_eq!(shard.expire(), 500, "the sprayed buckets are full and go");
    assert!(!shard.check(1).allowed, "the live one stays");
}

#[test]
fn restart_does_not_refill_buckets() {
    let mut shard = Shard::with("1/h", 10);
    for _ in 0..10 {
        assert!(shard.check(1).allowed);
        shard = shard.reopened();
    }
    assert!(!shard.check(1).allowed);
}

#[test]
fn rates_accept_only_time_units_of_fixed_length() {
    for text in ["1/y", "1/w", "1/mo", "1/M", "1/us", "1/ns"] {
        assert!(text.parse::<Rate>().is_err(), "{text}");
    }
    for text in ["1/30d", "1/month"] {
        assert_eq!(text.parse::<Rate>().expect("a rate").window_us(), 30 * 86_400 * SECOND_US);
    }
}

#[test]
fn slow_handler_cannot_overwrite_the_result_of_the_attempt_that_took_over() {
    let mut shard = Shard::data();
    let slow = shard.start(shard.begin_command("slow"));
    shard.now += LEASE_US;
    let newer = shard.start(shard.begin_command("newer"));
    assert!(newer > slow);
    for completed in [false, true] {
        if completed {
            assert_eq!(shard.complete(newer, response("newer")), shard.completed_now());
        }
        let rows = shard.rows.clone();
        assert_eq!(shard.complete(slow, response("slow")), CompleteReply::Fenced);
        assert_eq!(shard.abandon(slow), AbandonReply::Fenced);
        assert_eq!(shard.extend(slow, LEASE_US), ExtendReply::Fenced);
        assert_eq!(shard.rows, rows);
    }
    assert_eq!(shard.replay("f").expect("a replay").response, response("newer"));
}

#[test]
fn abandon_does_not_delete_a_completed_key() {
    let mut shard = Shard::data();
    let token = shard.start(shard.begin_command("1"));
    shard.complete(token, response("ok"));
    let rows = shard.rows.clone();
    assert_eq!(shard.abandon(token), AbandonReply::AlreadyCompleted);
    assert_eq!(shard.rows, rows);
    assert_eq!(shard.begin(shard.begin_command("2")), BeginReply::Completed);
}

#[test]
fn orphaned_key_is_blocked_only_for_its_lease_not_its_ttl() {
    let mut shard = Shard::data();
    let ttl_us = 3 * 86_400 * SECOND_US;
    let lasting = |shard: &Shard, attempt: &str| BeginCommand { ttl_us, ..shard.begin_command(attempt) };
    let orphan = shard.start(lasting(&shard, "1"));
    shard.now += LEASE_US - 1;
    assert!(matches!(shard.begin(lasting(&shard, "2")), BeginReply::InProgress { lease_remaining_us: 1, .. }));
    shard.now += 1;
    let token = shard.start(lasting(&shard, "2"));
    assert!(token > orphan);
    shard.complete(token, response("ok"));
    shard.now += ttl_us - 1;
    shard.expire();
    assert!(shard.replay("f").is_some(), "and the record outlives the lease");

    // In hold mode, the key instead waits for a person to settle it.
    let mut shard = Shard::data();
    shard.start(shard.holding("1"));
    shard.now += 30 * ttl_us;
    shard.expire();
    assert_eq!(shard.begin(shard.begin_command("2")), BeginReply::Indeterminate);
    assert_eq!(shard.delete(), DeleteRecordReply::Deleted);
    shard.start(shard.begin_command("2"));
}

#[test]
fn only_one_of_a_thousand_concurrent_first_requests_executes() {
    let mut shard = Shard::data();
    let begins: Vec<Command> = (0..1_000).map(|n| Command::Begin(shard.begin_command(&n.to_string()))).collect();
    let mut replies = Vec::new();
    // Some of the commands share a log entry, and some don't.
    for entry in begins.chunks(300) {
        replies.extend(shard.apply_all(entry.to_vec()));
        shard.now += 1;
    }
    let started = replies.iter().filter(|reply| matches!(reply, Reply::Begin(BeginReply::Started { .. })));
    assert_eq!(started.count(), 1);
    let in_progress = replies.iter().filter(|reply| matches!(reply, Reply::Begin(BeginReply::InProgress { .. })));
    assert_eq!(in_progress.count(), 999);
}

#[test]
fn the_same_key_with_another_body_is_refused_in_every_state() {
    let mut shard = Shard::data();
    let other = |shard: &Shard| BeginCommand { fingerprint: "another body".into(), ..shard.begin_command("1") };
    let token = shard.start(shard.begin_command("1"));
    assert_eq!(shard.begin(other(&shard)), BeginReply::FingerprintMismatch, "in progress");
    shard.now += LEASE_US;
    assert_eq!(shard.begin(other(&shard)), BeginReply::FingerprintMismatch, "its lease is over");
    shard.complete(token, response("ok"));
    assert_eq!(shard.begin(other(&shard)), BeginReply::FingerprintMismatch, "completed");
    assert_eq!(shard.replay("another body"), None);

    let mut shard = Shard::data();
    shard.start(shard.holding("1"));
    shard.now += LEASE_US;
    assert_eq!(shard.begin(other(&shard)), BeginReply::FingerprintMismatch, "to hold, its lease is over");
    shard.expire();
    assert_eq!(shard.begin(other(&shard)), BeginReply::FingerprintMismatch, "indeterminate");
}

#[test]
fn a_stored_response_keeps_its_status_its_headers_and_every_byte_of_its_body() {
    let one = |name: &str, value: &str| (name.to_owned(), HeaderValues::One(value.to_owned()));
    let many = |name: &str, values: &[&str]| {
        (name.to_owned(), HeaderValues::Many(values.iter().map(|value| (*value).to_owned()).collect()))
    };
    let headers = vec![
        one("X-Mixed-Case", " spaced\t"),
        many("Set-Cookie", &["b=2", "a=1", "b=2", ""]),
        many("single", &["one"]),
        many("none", &[]),
        one("empty", ""),
        one("accents", "ü, \u{2028}"),
    ];
    let every_byte: Vec<u8> = (0..=255).collect();
    let bodies = [
        Body::Text("{\"id\": 1}\r\n\0".to_owned()),
        Body::Text(String::new()),
        Body::Binary(Bytes::new()),
        Body::Binary(Bytes::from(every_byte)),
        Body::Binary(Bytes::from_static(b"valid UTF-8, and yet binary")),
    ];
    for status in [100, 201, 204, 304, 409, 503, 599] {
        for body in &bodies {
            let mut shard = Shard::data();
            let token = shard.start(shard.begin_command("1"));
            let response = Response { status, headers: headers.clone(), body: body.clone() };
            shard.complete(token, response.clone());
            shard.now += SECOND_US;
            let shard = shard.reopened();
            assert_eq!(shard.replay("f").expect("a replay").response, response);
            assert_eq!(shard.record().expect("a record").response, Some(response));
        }
    }
}

#[test]
fn message_and_deliveries_are_stored_atomically_and_a_retry_returns_the_same_message() {
    let mut shard = Shard::with_acme();
    let endpoints = [(); 3].map(|()| shard.endpoint(catch_all_endpoint()));
    let id = shard.publish(message_with_id("evt", "{}"));
    // The next leader has only the stored rows.
    let mut shard = shard.reopened();
    let due: Vec<_> = pending_endpoints(&shard.rows, None, 10)
        .expect("sound rows")
        .into_iter()
        .map(|(endpoint, _)| endpoint)
        .collect();
    assert_eq!(due, endpoints);
    assert!(endpoints.iter().all(|&endpoint| shard.due_now(endpoint) == [id]));
    assert_eq!(shard.publish_again(message_with_id("evt", "{}")), (id, true));
    let refusal = shard.refused(publishing(message_with_id("evt", "[]")));
    assert_eq!(refusal, webhooks::WebhookRefusal::EventIdTaken);
    assert!(endpoints.iter().all(|&endpoint| shard.due_now(endpoint) == [id]), "and it is delivered once");
}

#[test]
fn a_payload_is_delivered_byte_for_byte_as_it_came_in() {
    let mut shard = Shard::with_acme();
    let endpoint = shard.endpoint(catch_all_endpoint());
    let every_byte: Vec<u8> = (0..=255).collect();
    for payload in [
        Bytes::from_static(b"{ \"b\":1,\r\n\"a\":1.0, \"\\u00fc\": \"\xc3\xbc\"}"),
        Bytes::from(every_byte),
        Bytes::new(),
    ] {
        let id = shard.publish(NewMessage { payload: payload.clone(), ..message("") });
        let pending = pending_delivery(&shard.rows, endpoint, id).expect("sound rows").expect("pending");
        assert_eq!((pending.payload, shard.payload_of(id)), (payload.clone(), Some(payload)));
    }
}

#[test]
fn pending_retries_stay_scheduled_across_leader_changes() {
    let mut shard = Shard::with_acme();
    let endpoint = shard.endpoint(catch_all_endpoint());
    let id = shard.publish(message("{}"));
    for tries in 0..10 {
        let after_us = 1 << (2 * tries);
        shard.report_one(endpoint, id, tries, DeliveryVerdict::Retry { after_us });
        // Simulate a new leader, or the same one after a restart.
        shard = shard.reopened();
        let next = pending_endpoints(&shard.rows, None, 10).expect("sound rows");
        assert_eq!(next, [(endpoint, ShardTime(shard.now + after_us))], "never in the past");
        shard.now += after_us - 1;
        assert!(shard.due_now(endpoint).is_empty());
        shard.now += 1;
        assert_eq!(shard.due_now(endpoint), [id]);
    }
}

#[test]
fn permanently_failing_delivery_stops_and_is_marked_failed() {
    let mut shard = Shard::with_acme();
    let endpoint = shard.endpoint(catch_all_endpoint());
    let id = shard.publish(message("{}"));
    shard.report_one(endpoint, id, 0, DeliveryVerdict::Retry { after_us: SECOND_US });
    shard.report_one(endpoint, id, 1, DeliveryVerdict::Exhausted);
    assert!(pending_endpoints(&shard.rows, None, 10).expect("sound rows").is_empty(), "nobody tries it again");
    assert_eq!(shard.deliveries_of(id)[0].status, DeliveryStatus::Failed);
    assert_eq!(shard.attempts_of(id).len(), 2);
    assert!(shard.payload_of(id).is_some(), "its payload is there for whoever recovers it");
}

#[test]
fn response_410_disables_the_endpoint() {
    let mut shard = Shard::with_acme();
    let (endpoint, other) = (shard.endpoint(catch_all_endpoint()), shard.endpoint(catch_all_endpoint()));
    let (first, second) = (shard.publish(message("1")), shard.publish(message("2")));
    shard.report_one(endpoint, first, 0, DeliveryVerdict::Gone);
    assert!(shard.target_of(endpoint).expect("a target").disabled);
    assert_eq!(shard.status(endpoint, first), Some(DeliveryStatus::Failed));
    let third = shard.publish(message("3"));
    assert_eq!(shard.status(endpoint, third), Some(DeliveryStatus::Withheld));
    assert_eq!(shard.due_now(other), [first, second, third]);
}

#[test]
fn events_of_a_disabled_endpoint_are_kept_and_numbered() {
    let mut shard = Shard::with_acme();
    let endpoint = shard.endpoint(EndpointSpec { disabled: true, ..catch_all_endpoint() });
    let withheld = [(); 3].map(|()| shard.publish(message("{}")));
    shard.set_disabled(endpoint, false);
    let next = shard.publish(message("{}"));
    for id in withheld {
        assert_eq!(shard.status(endpoint, id), Some(DeliveryStatus::Withheld));
        assert!(shard.payload_of(id).is_some());
    }
    assert_eq!(shard.due_now(endpoint), [next]);
    let told = pending_delivery(&shard.rows, endpoint, next).expect("sound rows").expect("pending");
    assert_eq!(told.sequence, Some(4), "the receiver sees the hole");
}

#[test]
fn rotated_secret_takes_effect_at_once_even_with_a_warm_cache() {
    let mut shard = Shard::with_acme();
    let endpoint = shard.endpoint(catch_all_endpoint());
    for n in 2..6 {
        shard.publish(message("{}"));
        assert_eq!(shard.secrets_of(endpoint)[0], secret(n - 1));
        assert_eq!(shard.rotate(endpoint, secret(n), 60 * SECOND_US), WebhookReply::Done);
        let due = shard.due_now(endpoint)[0];
        shard.report_one(endpoint, due, 0, DeliveryVerdict::Succeeded);
        assert_eq!(shard.secrets_of(endpoint)[..2], [secret(n), secret(n - 1)], "both, while the grace runs");
    }
    shard.now += 60 * SECOND_US;
    assert_eq!(shard.secrets_of(endpoint), [secret(5)]);
}
