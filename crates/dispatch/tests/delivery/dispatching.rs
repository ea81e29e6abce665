//! Tests of a shard's deliveries from publication to the recorded outcome, including failures and leader changes.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use onceward_core::webhooks::{AttemptStatus, EndpointPatch, EndpointRef, RotateSecret, SecretKind, WebhookAction};
use onceward_dispatch::{DispatchConfig, SigningKey, sign};
use tokio::time::{Instant, sleep};

use crate::kit::{
    CapturedRequest, CountingEntropy, FakeShard, MockResponse, ReportFault, TestReceiver, acme, config, dispatch,
    dispatch_over, dispatch_with, ok, secret, until,
};

/// Verifies a signature as a receiver does, with the keys that it knows.
fn signed_with(received: &CapturedRequest, fills: &[u8]) -> bool {
    let header = |name: &str| received.headers[name].as_str();
    let timestamp_s = header("webhook-timestamp").parse().unwrap();
    let key = |fill: &u8| SigningKey { kind: SecretKind::Hmac, key: vec![*fill; 24].into() };
    let secrets: Vec<_> = fills.iter().map(key).collect();
    // An HMAC doesn't cover the endpoint's id.
    let endpoint = onceward_core::webhooks::EndpointId::parse(&format!("ep_{:027}", 0)).unwrap();
    header("webhook-signature") == sign(&secrets, (endpoint, header("webhook-id")), timestamp_s, &received.body)
}

#[tokio::test]
async fn message_is_delivered_signed_numbered_and_unchanged_and_its_outcome_is_recorded() {
    let receiver = TestReceiver::always(ok(200)).await;
    let shard = FakeShard::leading();
    let endpoint = shard.endpoint(&receiver.url());
    let dispatch = dispatch(&shard, config()).await;
    let mut messages = Vec::new();
    for number in 1..=3 {
        let payload = format!("{{ \"number\":{number} }} ");
        messages.push(shard.publish(&receiver.url(), &payload));
        until("it arrives", || receiver.received().len() == number).await;
        let received = receiver.received().remove(number - 1);
        assert_eq!(received.headers["webhook-id"], messages[number - 1].to_string());
        assert_eq!(received.headers["onceward-sequence"], number.to_string());
        assert_eq!(received.body, payload.as_bytes());
        assert!(signed_with(&received, &[1]));
    }
    until("all is recorded", || shard.pending() == 0).await;
    for message in messages {
        let attempts = shard.attempts(message);
        assert_eq!(attempts.len(), 1);
        assert_eq!((attempts[0].endpoint, attempts[0].status), (endpoint, AttemptStatus::Succeeded));
        assert_eq!(
            (attempts[0].response.status_code, attempts[0].response.url.split('#').next().unwrap()),
            (200, receiver.url().trim_end_matches("/hook"))
        );
    }
    let stats = dispatch.stats();
    assert_eq!((stats.attempts_2xx, stats.outcomes_recorded, stats.in_flight), (3, 3, 0));
    assert_eq!(stats.lag_counts.iter().sum::<u64>(), 3);
}

/// A rotated secret must be used at once, even while steady traffic keeps caches warm.
#[tokio::test]
async fn rotated_secret_signs_at_once_and_the_old_one_too_during_its_grace_period() {
    let receiver = TestReceiver::always(ok(200)).await;
    let shard = FakeShard::leading();
    let endpoint = shard.endpoint(&receiver.url());
    let _dispatch = dispatch(&shard, config()).await;
    let mut sent = 0;
    let mut next = async || {
        shard.publish(&receiver.url(), "{}");
        sent += 1;
        until("it arrives", || receiver.received().len() == sent).await;
        receiver.received().remove(sent - 1)
    };
    assert!(signed_with(&next().await, &[1]));
    let (app, endpoint) = (acme(), EndpointRef::Id(endpoint));
    let (secret, grace_us) = (secret(2), 3_600_000_000);
    shard.act(WebhookAction::RotateSecret(RotateSecret { app, endpoint, secret, grace_us, retention_us: 1 }));
    assert!(signed_with(&next().await, &[2, 1]));
    shard.set_forward(3_600);
    assert!(signed_with(&next().await, &[2]));
}

#[tokio::test]
async fn a_failed_delivery_is_retried_by_the_schedule_with_the_same_id_sequence_and_body() {
    let receiver = TestReceiver::start(|number, _| if number < 2 { ok(500) } else { ok(204) }).await;
    let shard = FakeShard::leading();
    shard.endpoint(&receiver.url());
    let _dispatch = dispatch(&shard, config()).await;
    let message = shard.publish(&receiver.url(), "{\"a\": 1}");
    until("it is delivered", || shard.pending() == 0).await;
    let received = receiver.received();
    let statuses: Vec<_> = shard.attempts(message).iter().map(|attempt| attempt.status).collect();
    assert_eq!(statuses, [AttemptStatus::Retrying, AttemptStatus::Retrying, AttemptStatus::Succeeded]);
    for again in &received[1..] {
        assert_eq!(again.body, received[0].body);
        for header in ["webhook-id", "onceward-sequence"] {
            assert_eq!(again.headers[header], received[0].headers[header]);
        }
    }
    // The retry delays are 100 ms and 200 ms, and jitter shortens each by at most a fifth.
    assert!(received[1].at - received[0].at >= Duration::from_millis(80));
    assert!(received[2].at - received[1].at >= Duration::from_millis(160));
}

/// A delivery that always fails must not be retried for ever.
#[tokio::test]
async fn delivery_is_exhausted_when_the_retry_schedule_ends() {
    let receiver = TestReceiver::always(ok(503)).await;
    let shard = FakeShard::leading();
    shard.endpoint(&receiver.url());
    let _dispatch = dispatch(&shard, config()).await;
    let message = shard.publish(&receiver.url(), "{}");
    until("it is given up", || shard.pending() == 0).await;
    sleep(Duration::from_millis(300)).await;
    assert_eq!(receiver.received().len(), 3);
    assert_eq!(shard.attempts(message)[2].status, AttemptStatus::Failed);
}

#[tokio::test]
async fn endpoint_can_override_the_retry_schedule() {
    let receiver = TestReceiver::always(ok(503)).await;
    let shard = FakeShard::leading();
    let endpoint = shard.endpoint(&receiver.url());
    shard.patch(endpoint, EndpointPatch { retry_schedule_s: Some(Some(vec![1])), ..EndpointPatch::default() });
    let _dispatch = dispatch(&shard, config()).await;
    let message = shard.publish(&receiver.url(), "{}");
    until("it is given up", || shard.pending() == 0).await;
    let statuses: Vec<_> = shard.attempts(message).iter().map(|attempt| attempt.status).collect();
    assert_eq!(statuses, [AttemptStatus::Retrying, AttemptStatus::Failed]);
    let received = receiver.received();
    assert!(received[1].at - received[0].at >= Duration::from_millis(800));
}

/// The status 410 Gone must not be ignored.
#[tokio::test]
async fn status_410_disables_the_endpoint_and_re_enabling_it_resumes_deliveries() {
    let receiver = TestReceiver::start(|number, _| if number == 0 { ok(410) } else { ok(200) }).await;
    let shard = FakeShard::leading();
    let endpoint = shard.endpoint(&receiver.url());
    let _dispatch = dispatch(&shard, config()).await;
    shard.publish(&receiver.url(), "{}");
    until("it is disabled", || shard.is_disabled(endpoint)).await;
    shard.publish(&receiver.url(), "{}");
    sleep(Duration::from_millis(100)).await;
    assert_eq!(receiver.received().len(), 1);
    shard.patch(endpoint, EndpointPatch { disabled: Some(false), ..EndpointPatch::default() });
    let message = shard.publish(&receiver.url(), "{}");
    until("it receives again", || receiver.received().len() == 2).await;
    assert_eq!(receiver.received()[1].headers["webhook-id"], message.to_string());
}

#[tokio::test]
async fn disabled_endpoint_gets_no_retries_and_a_changed_url_gets_the_next_one() {
    let (old, new) = (TestReceiver::always(ok(500)).await, TestReceiver::always(ok(200)).await);
    let shard = FakeShard::leading();
    let endpoint = shard.endpoint(&old.url());
    let _dispatch = dispatch(&shard, config()).await;
    let message = shard.publish(&old.url(), "{}");
    until("it has failed", || shard.attempts(message).len() == 1).await;
    shard.patch(endpoint, EndpointPatch { disabled: Some(true), ..EndpointPatch::default() });
    sleep(Duration::from_millis(300)).await;
    assert_eq!(old.received().len(), 1);
    let url = Some(new.url());
    shard.patch(endpoint, EndpointPatch { url, disabled: Some(false), ..EndpointPatch::default() });
    until("it arrives", || new.received().len() == 1).await;
    assert_eq!(old.received().len(), 1);
}

/// Outcomes are recorded in batches: far fewer log entries than attempts.
#[tokio::test]
async fn outcomes_are_recorded_in_batches_and_no_message_is_sent_twice() {
    let receiver = TestReceiver::always(ok(200)).await;
    let shard = FakeShard::leading();
    shard.endpoint(&receiver.url());
    let dispatch = dispatch(&shard, config()).await;
    for _ in 0..1_000 {
        shard.publish(&receiver.url(), "{}");
    }
    until("all is delivered", || shard.pending() == 0).await;
    let received = receiver.received();
    assert_eq!(received.len(), 1_000);
    let mut sequences: Vec<u64> =
        received.iter().map(|one| one.headers["onceward-sequence"].parse().unwrap()).collect();
    sequences.sort_unstable();
    assert_eq!(sequences, (1..=1_000).collect::<Vec<_>>());
    let stats = dispatch.stats();
    assert_eq!(stats.outcomes_recorded, 1_000);
    assert!(stats.reports <= 250, "{} reports", stats.reports);
    assert!(receiver.connections() <= 40, "{} connections", receiver.connections());
}

#[tokio::test]
async fn failed_or_uncertain_outcome_write_is_retried_and_applied_once() {
    let receiver = TestReceiver::always(ok(200)).await;
    let shard = FakeShard::leading();
    shard.endpoint(&receiver.url());
    shard.report_faults.lock().extend([ReportFault::Refused, ReportFault::AppliedUnknown, ReportFault::Refused]);
    let _dispatch = dispatch(&shard, config()).await;
    let message = shard.publish(&receiver.url(), "{}");
    until("it is recorded", || shard.pending() == 0).await;
    until("the report was repeated", || shard.reports.load(Relaxed) == 4).await;
    sleep(Duration::from_millis(50)).await;
    assert_eq!((receiver.received().len(), shard.attempts(message).len()), (1, 1));
}

/// Retries must not stop silently: a new leader resumes them, and so does a restarted node.
#[tokio::test]
async fn new_leader_resumes_due_deliveries_and_scheduled_retries() {
    let receiver = TestReceiver::start(|number, _| if number == 0 { ok(500) } else { ok(200) }).await;
    let shard = FakeShard::leading();
    shard.endpoint(&receiver.url());
    let first = dispatch(&shard, config()).await;
    let failed = shard.publish(&receiver.url(), "{}");
    until("it has failed once", || shard.attempts(failed).len() == 1).await;
    first.stop().await;
    let waiting = shard.publish(&receiver.url(), "{}");
    sleep(Duration::from_millis(200)).await;
    assert_eq!(receiver.received().len(), 1, "nobody dispatches");
    let _second = dispatch(&shard, config()).await;
    until("both are delivered", || shard.pending() == 0).await;
    assert_eq!((shard.attempts(failed).len(), shard.attempts(waiting).len()), (2, 1));
}

#[tokio::test]
async fn only_a_leader_with_a_valid_lease_starts_attempts() {
    let receiver = TestReceiver::always(ok(200)).await;
    let shard = FakeShard::new();
    shard.endpoint(&receiver.url());
    let _dispatch = dispatch(&shard, config()).await;
    shard.publish(&receiver.url(), "{}");
    sleep(Duration::from_millis(150)).await;
    assert_eq!(receiver.connections(), 0, "a follower");
    shard.leads.store(false, Relaxed);
    shard.term.send_replace(Some(3));
    sleep(Duration::from_millis(150)).await;
    assert_eq!(receiver.connections(), 0, "a leader that hasn't caught up");
    shard.leads.store(true, Relaxed);
    until("it arrives", || receiver.received().len() == 1).await;
    shard.leads.store(false, Relaxed);
    shard.publish(&receiver.url(), "{}");
    sleep(Duration::from_millis(300)).await;
    assert_eq!(receiver.received().len(), 1, "a leader whose majority is silent");
    shard.leads.store(true, Relaxed);
    until("it arrives", || receiver.received().len() == 2).await;
}

#[tokio::test]
async fn leader_without_a_quorum_reads_no_rows_however_many_deliveries_are_due() {
    let receiver = TestReceiver::always(ok(200)).await;
    let shard = FakeShard::leading();
    for _ in 0..50 {
        shard.endpoint(&receiver.url());
    }
    let _dispatch = dispatch(&shard, config()).await;
    shard.publish(&receiver.url(), "{}");
    until("it dispatches", || shard.pending() == 0).await;
    shard.leads.store(false, Relaxed);
    let before = shard.reads.load(Relaxed);
    shard.publish(&receiver.url(), "{}");
    sleep(Duration::from_millis(1_500)).await;
    let reads = shard.reads.load(Relaxed) - before;
    assert!(reads <= 50, "{reads} reads");
    shard.leads.store(true, Relaxed);
    until("all arrives", || shard.pending() == 0).await;
}

#[tokio::test]
async fn attempt_that_ends_after_leadership_is_lost_is_not_recorded_and_starts_no_other() {
    let MockResponse::Bytes(bytes) = ok(200) else { unreachable!() };
    let receiver = TestReceiver::always(MockResponse::Late(bytes, Duration::from_millis(100))).await;
    let shard = FakeShard::leading();
    shard.endpoint(&receiver.url());
    let dispatch = dispatch(&shard, config()).await;
    for _ in 0..20 {
        shard.publish(&receiver.url(), "{}");
    }
    until("some are on their way", || !receiver.received().is_empty()).await;
    shard.term.send_replace(None);
    until("they have ended", || dispatch.stats().in_flight == 0).await;
    let before = receiver.received().len();
    sleep(Duration::from_millis(250)).await;
    assert_eq!((receiver.received().len(), shard.pending()), (before, 20));
    assert_eq!(dispatch.stats().endpoint_queues, 0, "nothing of it is remembered");
    shard.term.send_replace(Some(5));
    until("all is delivered", || shard.pending() == 0).await;
    let ids: std::collections::BTreeSet<_> =
        receiver.received().iter().map(|one| one.headers["webhook-id"].clone()).collect();
    assert_eq!((ids.len(), receiver.received().len()), (20, 20 + before), "the same ids again, and no others");
}

#[tokio::test]
async fn shutdown_waits_for_running_attempts_and_records_their_outcomes() {
    let MockResponse::Bytes(bytes) = ok(200) else { unreachable!() };
    let receiver = TestReceiver::always(MockResponse::Late(bytes, Duration::from_millis(150))).await;
    let shard = FakeShard::leading();
    shard.endpoint(&receiver.url());
    let dispatch = dispatch(&shard, config()).await;
    shard.publish(&receiver.url(), "{}");
    until("it is on its way", || receiver.received().len() == 1).await;
    let began = Instant::now();
    dispatch.stop().await;
    assert!(began.elapsed() < Duration::from_secs(2));
    assert_eq!(shard.pending(), 0);
}

#[tokio::test]
async fn stopped_shard_starts_no_attempt_while_another_shard_is_still_stopping() {
    let MockResponse::Bytes(bytes) = ok(200) else { unreachable!() };
    let slow = TestReceiver::always(MockResponse::Late(bytes, Duration::from_millis(300))).await;
    let quick = TestReceiver::always(ok(200)).await;
    let (busy, idle) = (FakeShard::leading(), FakeShard::leading());
    busy.endpoint(&slow.url());
    idle.endpoint(&quick.url());
    let dispatch = dispatch_over(vec![busy.clone(), idle.clone()], config(), Arc::<CountingEntropy>::default()).await;
    busy.publish(&slow.url(), "{}");
    until("it is on its way", || slow.received().len() == 1).await;
    tokio::join!(dispatch.stop(), async {
        sleep(Duration::from_millis(100)).await;
        idle.publish(&quick.url(), "{}");
    });
    assert_eq!((busy.pending(), idle.pending(), quick.received().len()), (0, 1, 0));
}

#[tokio::test]
async fn panicking_attempt_releases_its_delivery_and_its_permit() {
    let receiver = TestReceiver::always(ok(200)).await;
    let shard = FakeShard::leading();
    shard.endpoint(&receiver.url());
    let entropy = Arc::new(CountingEntropy::default());
    entropy.panics.store(2, Relaxed);
    let config = DispatchConfig { in_flight_max: 2, ..config() };
    let dispatch = dispatch_with(&shard, config, entropy).await;
    for _ in 0..4 {
        shard.publish(&receiver.url(), "{}");
    }
    until("all is delivered", || shard.pending() == 0).await;
    let stats = dispatch.stats();
    assert_eq!((stats.attempts_crashed, stats.in_flight), (2, 0));
}
