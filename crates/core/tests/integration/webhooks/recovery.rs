//! Tests of redelivering messages, singly and in jobs, and of removing their payloads.

use std::collections::BTreeSet;

use bytes::Bytes;
use onceward_core::{
    codec::keys::{self, Kind},
    time::ShardTime,
    webhooks::*,
};

use super::{HOUR_US, RETRY, SECOND_US, expire_all, sequence};
use crate::kit::{Shard, webhooks::*};

fn resend(shard: &mut Shard, endpoint: EndpointKey, message: MessageId) -> WebhookReply {
    let (endpoint, message) = (EndpointRef::Id(endpoint.endpoint), MessageRef::Id(message));
    shard.act(WebhookAction::Resend(Resend { app: acme(), message, endpoint }))
}

#[test]
fn resend_makes_one_more_attempt_for_succeeded_and_failed_deliveries() {
    let mut shard = Shard::with_acme();
    let endpoint = shard.endpoint(catch_all_endpoint());
    let ids = ["1", "2"].map(|payload| shard.publish(message(payload)));
    shard.report_one(endpoint, ids[0], 0, DeliveryVerdict::Succeeded);
    shard.report_one(endpoint, ids[1], 0, DeliveryVerdict::Exhausted);
    assert!(shard.pending(endpoint).is_empty());
    for (id, before) in ids.into_iter().zip([DeliveryStatus::Succeeded, DeliveryStatus::Failed]) {
        let number = sequence(&shard, endpoint, id);
        assert_eq!(resend(&mut shard, endpoint, id), WebhookReply::Done);
        assert_eq!(resend(&mut shard, endpoint, id), WebhookReply::Done, "it is due once all the same");
        assert_eq!((shard.due_now(endpoint), shard.status(endpoint, id)), (vec![id], Some(DeliveryStatus::Pending)));
        // The retry schedule has ended, so a failure changes nothing.
        for verdict in [RETRY, DeliveryVerdict::Exhausted] {
            let tries = shard.delivery(endpoint, id).unwrap().tries;
            shard.report_one(endpoint, id, tries, verdict);
            assert_eq!((shard.status(endpoint, id), shard.pending(endpoint).len()), (Some(before), 0));
            resend(&mut shard, endpoint, id);
        }
        shard.report_one(endpoint, id, 3, DeliveryVerdict::Succeeded);
        assert_eq!(shard.status(endpoint, id), Some(DeliveryStatus::Succeeded));
        assert_eq!(sequence(&shard, endpoint, id), number);
        let attempts = shard.attempts_of(id);
        assert_eq!(attempts.iter().map(|attempt| attempt.is_resend).collect::<Vec<_>>(), [false, true, true, true]);
        assert!(attempts.iter().all(|attempt| attempt.status != AttemptStatus::Retrying));
    }
}

#[test]
fn manual_resend_still_happens_if_an_earlier_attempt_ends_meanwhile() {
    let ended = [DeliveryVerdict::Succeeded, DeliveryVerdict::Exhausted, RETRY];
    for (first, then) in ended.into_iter().flat_map(|first| ended.map(|then| (first, then))) {
        let mut shard = Shard::with_acme();
        let endpoint = shard.endpoint(catch_all_endpoint());
        let id = shard.publish(message("{}"));
        let running = outcome(endpoint, id, 0, first);
        resend(&mut shard, endpoint, id);
        let asked = DeliveryOutcome { resends_requested: Some(1), ..outcome(endpoint, id, 0, then) };
        assert_eq!(shard.report(vec![running.clone()]), 1);
        assert_eq!(shard.report(vec![running]), 0, "repeated");
        assert_eq!((shard.due_now(endpoint), shard.status(endpoint, id)), (vec![id], Some(DeliveryStatus::Pending)));
        assert_eq!((shard.report(vec![asked.clone()]), shard.report(vec![asked])), (1, 0));
        let status = match (first, then) {
            (_, DeliveryVerdict::Succeeded) | (DeliveryVerdict::Succeeded, _) => DeliveryStatus::Succeeded,
            (DeliveryVerdict::Exhausted, _) | (_, DeliveryVerdict::Exhausted) => DeliveryStatus::Failed,
            _ => DeliveryStatus::Pending,
        };
        assert_eq!(shard.status(endpoint, id), Some(status), "{first:?} {then:?}");
        assert!(shard.due_now(endpoint).is_empty());
        let attempts = shard.attempts_of(id);
        assert_eq!(attempts.iter().map(|attempt| attempt.is_resend).collect::<Vec<_>>(), [false, true]);
    }
}

#[test]
fn from_format_3_a_resend_leaves_the_retry_schedule_unchanged() {
    for (overtakes, failure) in [false, true].into_iter().flat_map(|it| [(it, RETRY), (it, DeliveryVerdict::Exhausted)])
    {
        let mut shard = Shard::with_acme();
        shard.upgrade_to_format_3();
        let (endpoint, id) = (shard.endpoint(catch_all_endpoint()), shard.publish(message("{}")));
        let pending = |shard: &Shard| pending_delivery(&shard.rows, endpoint, id).unwrap().unwrap();
        for step in 0..3 {
            let scheduled = outcome(endpoint, id, pending(&shard).tries, DeliveryVerdict::Retry { after_us: HOUR_US });
            assert_eq!(pending(&shard).scheduled_tries, Some(step));
            if overtakes {
                resend(&mut shard, endpoint, id);
            }
            assert_eq!(shard.report(vec![scheduled]), 1);
            let planned = DueIndexEntry { at: ShardTime(shard.now + HOUR_US), message: id };
            for _ in 0..2 {
                shard.now += SECOND_US;
                resend(&mut shard, endpoint, id);
                let asked = pending(&shard);
                assert_eq!((shard.due_now(endpoint), asked.scheduled_tries), (vec![id], None));
                shard.report_one(endpoint, id, asked.tries, failure);
                assert_eq!(shard.pending(endpoint), [planned]);
            }
            shard.now = planned.at.0;
        }
    }
}

#[test]
fn job_finds_an_endpoints_last_response_behind_more_attempts_than_one_batch_reads() {
    let mut shard = Shard::with_acme();
    shard.upgrade_to_format_3();
    let (endpoint, noisy) = (shard.endpoint(catch_all_endpoint()), shard.endpoint(catch_all_endpoint()));
    let ids = [DeliveryVerdict::Exhausted, DeliveryVerdict::Succeeded, DeliveryVerdict::Exhausted].map(|last| {
        let id = shard.publish(message("{}"));
        shard.report_one(endpoint, id, 0, RETRY);
        shard.report_one(endpoint, id, 1, last);
        let large = ReceiverResponse { body: "x".repeat(bounds::RESPONSE_BYTES_MAX), ..answered(404) };
        let noise = |tries| DeliveryOutcome { response: large.clone(), ..outcome(noisy, id, tries, RETRY) };
        assert_eq!(shard.report((0..150).map(noise).collect()), 150);
        id
    });
    let job = shard.job(endpoint, JobSelection::Chosen { succeeded: None, status_code_class: Some(5) });
    shard.now += 1;
    assert!(shard.run_batches());
    assert_eq!(shard.job_view(job).looked_at, 0);
    expire_all(&mut shard);
    assert_eq!((shard.job_view(job).state, shard.due_now(endpoint)), (JobState::Finished, vec![ids[0], ids[2]]));
}

#[test]
fn before_format_3_a_resend_takes_the_place_of_the_next_retry() {
    let mut shard = Shard::with_acme();
    let endpoint = shard.endpoint(catch_all_endpoint());
    let id = shard.publish(message("{}"));
    shard.report_one(endpoint, id, 0, RETRY);
    assert!(shard.due_now(endpoint).is_empty());
    resend(&mut shard, endpoint, id);
    assert_eq!(shard.due_now(endpoint), [id]);
    shard.report_one(endpoint, id, 1, RETRY);
    assert_eq!((shard.status(endpoint, id), shard.pending(endpoint).len()), (Some(DeliveryStatus::Pending), 1));
}

#[test]
fn resend_to_an_endpoint_that_did_not_match_assigns_the_next_sequence_number() {
    let mut shard = Shard::with_acme();
    let endpoint = shard.endpoint(endpoint_subscribed_to(&["other"], &[]));
    let id = shard.publish(message("{}"));
    assert_eq!(shard.status(endpoint, id), None);
    resend(&mut shard, endpoint, id);
    assert_eq!((sequence(&shard, endpoint, id), shard.due_now(endpoint)), (1, vec![id]));
    let nowhere =
        Resend { app: acme(), message: MessageRef::EventId(name("x")), endpoint: EndpointRef::Uid(name("x")) };
    assert_eq!(shard.refused(WebhookAction::Resend(nowhere)), WebhookRefusal::NoMessage);
}

#[test]
fn expunged_payload_is_no_longer_delivered() {
    let mut shard = Shard::with_acme();
    let endpoint = shard.endpoint(catch_all_endpoint());
    let id = shard.publish(message("{\"secret\": 1}"));
    shard.report_one(endpoint, id, 0, RETRY);
    let expunge = WebhookAction::ExpungeMessage(ExpungeMessage { app: acme(), message: MessageRef::Id(id) });
    for _ in 0..2 {
        assert_eq!(shard.act(expunge.clone()), WebhookReply::Done);
        assert_eq!((shard.payload_of(id), shard.rows_of(Kind::Due)), (None, 0));
        assert_eq!(shard.status(endpoint, id), Some(DeliveryStatus::Failed));
    }
    let again = Resend { app: acme(), message: MessageRef::Id(id), endpoint: EndpointRef::Id(endpoint.endpoint) };
    assert_eq!(shard.refused(WebhookAction::Resend(again)), WebhookRefusal::NoPayload);
    let attempt = shard.attempts_of(id)[0].id;
    shard.act(WebhookAction::ExpungeAttempt(ExpungeAttempt { app: acme(), message: MessageRef::Id(id), attempt }));
    assert_eq!(shard.attempts_of(id)[0].response.body, "EXPUNGED");
}

/// Reports success for every due delivery, as a dispatcher would, and returns their messages.
fn deliver(shard: &mut Shard, endpoint: EndpointKey) -> Vec<MessageId> {
    let due = shard.due_now(endpoint);
    for id in &due {
        let tries = shard.delivery(endpoint, *id).unwrap().tries;
        shard.report_one(endpoint, *id, tries, DeliveryVerdict::Succeeded);
    }
    due
}

#[test]
fn job_redelivers_only_the_selected_kind_of_messages() {
    use DeliveryStatus::{Failed, Pending, Succeeded, Withheld};
    let set_up = || {
        let mut shard = Shard::with_acme();
        let before = shard.publish(message("0"));
        let endpoint = shard.endpoint(catch_all_endpoint());
        let ids = ["1", "2", "3"].map(|payload| shard.publish(message(payload)));
        shard.report_one(endpoint, ids[0], 0, DeliveryVerdict::Succeeded);
        shard.report_one(endpoint, ids[1], 0, DeliveryVerdict::Exhausted);
        shard.report_one(endpoint, ids[2], 0, DeliveryVerdict::Retry { after_us: 9 * HOUR_US });
        shard.set_disabled(endpoint, true);
        let while_disabled = shard.publish(message("4"));
        shard.set_disabled(endpoint, false);
        let all = [before, ids[0], ids[1], ids[2], while_disabled];
        let statuses = all.map(|id| shard.status(endpoint, id));
        assert_eq!(statuses, [None, Some(Succeeded), Some(Failed), Some(Pending), Some(Withheld)]);
        (shard, endpoint, all)
    };
    for (which, expected) in [
        (JobSelection::Failed, vec![2, 4]),
        (JobSelection::Succeeded, vec![1]),
        (JobSelection::Sent, vec![1, 2, 4]),
        (JobSelection::Missing, vec![0, 4]),
    ] {
        let (mut shard, endpoint, all) = set_up();
        let job = shard.job(endpoint, which);
        shard.now += SECOND_US;
        let later = shard.publish(message("5"));
        expire_all(&mut shard);
        let view = shard.job_view(job);
        assert_eq!((view.state, view.sent), (JobState::Finished, expected.len() as u64), "{which:?}");
        let sent: Vec<MessageId> = expected.into_iter().map(|at: usize| all[at]).chain([later]).collect();
        let due: BTreeSet<MessageId> = deliver(&mut shard, endpoint).into_iter().collect();
        assert_eq!(due, sent.into_iter().collect(), "{which:?}");
    }
}

#[test]
fn job_leaves_capacity_for_new_messages_and_runs_until_all_are_sent() {
    const MESSAGES: usize = 3_000;
    let mut shard = Shard::with_acme();
    let endpoint = shard.endpoint(catch_all_endpoint());
    shard.set_disabled(endpoint, true);
    let ids: Vec<MessageId> = (0..MESSAGES).map(|_| shard.publish(message("{}"))).collect();
    shard.set_disabled(endpoint, false);
    let job = shard.job(endpoint, JobSelection::Failed);
    let mut sent = Vec::new();
    while sent.len() < MESSAGES {
        shard.now += 100_000;
        shard.run_batches();
        // The job resumes from its stored rows alone.
        shard = shard.reopened();
        let due = deliver(&mut shard, endpoint);
        assert!((1..=512).contains(&due.len()), "{} are due", due.len());
        sent.extend(due);
    }
    assert_eq!(sent, ids, "the oldest first, each once");
    shard.now += 100_000;
    shard.run_batches();
    let view = shard.job_view(job);
    assert_eq!((view.state, view.sent, view.looked_at), (JobState::Finished, MESSAGES as u64, MESSAGES as u64));
    shard.now += 15 * DAY_US;
    shard.expire();
    assert_eq!(shard.rows_of(Kind::Job), 0, "it is forgotten in the end");
}

#[test]
fn job_backs_off_while_its_endpoint_has_no_capacity() {
    let mut shard = Shard::with_acme();
    let endpoint = shard.endpoint(catch_all_endpoint());
    for _ in 0..512 {
        shard.publish(message("{}"));
    }
    shard.job(endpoint, JobSelection::Sent);
    shard.now += 1;
    let waits_ms = [(); 9].map(|()| {
        shard.run_batches();
        let next = next_batch_due(&shard.rows).unwrap().unwrap().0;
        (next - std::mem::replace(&mut shard.now, next)) / 1_000
    });
    assert_eq!(waits_ms, [10, 10, 20, 40, 80, 160, 320, 500, 500]);
}

/// Returns a shard with endpoints that have missed a thousand messages.
fn with_missed<const ENDPOINTS: usize>() -> (Shard, [EndpointKey; ENDPOINTS]) {
    let mut shard = Shard::with_acme();
    for _ in 0..1_000 {
        shard.publish(message("{}"));
    }
    let endpoints = [(); ENDPOINTS].map(|()| shard.endpoint(catch_all_endpoint()));
    (shard, endpoints)
}

fn run_entries(shard: &mut Shard, entries: usize) {
    for _ in 0..entries {
        shard.now += 1;
        shard.run_batches();
    }
}

#[test]
fn jobs_and_removals_are_not_delayed_by_an_expiry_backlog() {
    let (mut shard, [endpoint, deleted]) = with_missed();
    shard.now += RETENTION_US;
    let job = shard.job(endpoint, JobSelection::Missing);
    shard.delete_endpoint(deleted);
    run_entries(&mut shard, 1);
    assert_eq!((shard.job_view(job).sent, shard.rows_of(Kind::BulkDeletion)), (64, 0));
    assert_eq!(shard.rows_of(Kind::Message), 1_000);
}

#[test]
fn jobs_are_scheduled_fairly_however_often_one_is_resumed() {
    let (mut shard, endpoints) = with_missed::<2>();
    let jobs = endpoints.map(|endpoint| shard.job(endpoint, JobSelection::Missing));
    for cancel in [true, false].repeat(5) {
        shard.now += 1;
        shard.act(WebhookAction::CancelOrResumeJob(CancelOrResumeJob { job: jobs[0], cancel }));
    }
    run_entries(&mut shard, 6);
    assert_eq!(jobs.map(|job| shard.job_view(job).sent), [3 * 64; 2]);
}

#[test]
fn blocked_jobs_do_not_use_up_another_jobs_turn() {
    let (mut shard, [full, other]) = with_missed();
    for _ in 0..8 {
        shard.job(full, JobSelection::Missing);
    }
    run_entries(&mut shard, 8);
    let job = shard.job(other, JobSelection::Missing);
    run_entries(&mut shard, 1);
    assert_eq!((shard.pending(full).len(), shard.job_view(job).sent), (512, 64));
}

#[test]
fn application_with_many_jobs_gets_no_more_batches_than_one_with_a_single_job() {
    let (mut shard, endpoints) = with_missed::<5>();
    let neighbour = AppRef::Id(shard.app("neighbour").id);
    for _ in 0..500 {
        let (app, message) = (neighbour.clone(), message("{}"));
        shard.act(WebhookAction::Publish(Publish { app, message, retention_us: RETENTION_US, only: None }));
    }
    let many = endpoints.map(|endpoint| shard.job(endpoint, JobSelection::Missing));
    let endpoint = shard.endpoint_of(neighbour, None, catch_all_endpoint());
    let single = shard.job(endpoint, JobSelection::Missing);
    run_entries(&mut shard, 10);
    assert_eq!((many.map(|job| shard.job_view(job).sent), shard.job_view(single).sent), ([64; 5], 5 * 64));
}

#[test]
fn future_retries_neither_block_a_job_nor_raise_its_pending_limit() {
    for retries in [1, 512] {
        let (mut shard, [endpoint]) = with_missed();
        for _ in 0..retries {
            let failed = shard.publish(message("{}"));
            shard.report_one(endpoint, failed, 0, DeliveryVerdict::Retry { after_us: HOUR_US });
        }
        let job = shard.job(endpoint, JobSelection::Missing);
        run_entries(&mut shard, 20);
        assert_eq!(shard.job_view(job).sent, 512, "{retries} retries");
    }
}

#[test]
fn jobs_and_removals_scheduled_in_the_expiry_table_by_older_versions_continue() {
    let (mut shard, [endpoint, deleted]) = with_missed();
    let job = shard.job(endpoint, JobSelection::Missing);
    shard.delete_endpoint(deleted);
    shard.rows.state.retain(|key, _| {
        !matches!(Kind::from_key(key), Some(Kind::Turn | Kind::NextTurn | Kind::Task | Kind::NextTask))
    });
    // Simulate the older row of a job, which had one field less. The field count follows the version byte, and the
    // field is one byte.
    let mut older = shard.rows.state[&keys::job(job)].to_vec();
    older[1] -= 1;
    older.pop();
    shard.rows.state.insert(keys::job(job), older.into());
    for row in [keys::job(job), keys::endpoint_deletion_task(deleted)] {
        shard.rows.expiry.insert(keys::expiry_entry(ShardTime(shard.now), &row), Bytes::new());
    }
    expire_all(&mut shard);
    assert_eq!((shard.job_view(job).sent, shard.rows_of(Kind::BulkDeletion)), (512, 0));
}

/// A job reads its endpoint's deliveries together with those of other endpoints, including deleted ones, whose number
/// is unknown.
#[test]
fn a_job_finds_its_deliveries_among_those_of_any_number_of_endpoints() {
    for (others, deleted) in [(0, 0), (0, 3), (3, 1), (6, 2)] {
        let mut shard = Shard::with_acme();
        let gone: Vec<EndpointKey> = (0..deleted).map(|_| shard.endpoint(catch_all_endpoint())).collect();
        let endpoint = shard.endpoint(catch_all_endpoint());
        for _ in 0..others {
            shard.endpoint(catch_all_endpoint());
        }
        let ids: Vec<MessageId> = (0..200).map(|_| shard.publish(message("{}"))).collect();
        let given_up: BTreeSet<MessageId> = ids.iter().copied().step_by(3).collect();
        for id in ids {
            let verdict = if given_up.contains(&id) { DeliveryVerdict::Exhausted } else { DeliveryVerdict::Succeeded };
            shard.report_one(endpoint, id, 0, verdict);
        }
        gone.into_iter().for_each(|endpoint| shard.delete_endpoint(endpoint));
        let job = shard.job(endpoint, JobSelection::Failed);
        expire_all(&mut shard);
        assert_eq!(shard.due_now(endpoint).into_iter().collect::<BTreeSet<_>>(), given_up, "{others}, {deleted}");
        assert_eq!(shard.job_view(job).sent, given_up.len() as u64);
    }
}

#[test]
fn job_covers_exactly_its_time_range() {
    let mut shard = Shard::with_acme();
    let endpoint = shard.endpoint(catch_all_endpoint());
    shard.set_disabled(endpoint, true);
    let mut ids = Vec::new();
    for _ in 0..100 {
        ids.push((shard.wall_ms(), shard.publish(message("{}"))));
        shard.now += HOUR_US;
    }
    shard.set_disabled(endpoint, false);
    let (since, until) = (ids[60].0, ids[70].0);
    let filter = MessageFilter { after_wall_ms: Some(since), before_wall_ms: Some(until), ..MessageFilter::default() };
    let endpoint_ref = EndpointRef::Id(endpoint.endpoint);
    let start = StartJob { app: acme(), endpoint: endpoint_ref, which: JobSelection::Failed, filter };
    let WebhookReply::Job(job) = shard.act(WebhookAction::StartJob(start)) else { panic!("refused") };
    expire_all(&mut shard);
    let expected: Vec<MessageId> = ids[60..70].iter().map(|(_, id)| *id).collect();
    assert_eq!(deliver(&mut shard, endpoint), expected);
    assert!(shard.job_view(job.id).looked_at <= 12, "it doesn't look at everything");
}

#[test]
fn a_job_can_be_cancelled_and_resumed_and_ends_with_its_endpoint() {
    let mut shard = Shard::with_acme();
    let endpoint = shard.endpoint(catch_all_endpoint());
    shard.set_disabled(endpoint, true);
    for _ in 0..1_500 {
        shard.publish(message("{}"));
    }
    shard.set_disabled(endpoint, false);
    let job = shard.job(endpoint, JobSelection::Failed);
    shard.now += 1;
    shard.run_batches();
    let change = |cancel| WebhookAction::CancelOrResumeJob(CancelOrResumeJob { job, cancel });
    assert!(matches!(shard.act(change(true)), WebhookReply::Job(job) if job.state == JobState::Cancelled));
    let sent = deliver(&mut shard, endpoint).len();
    expire_all(&mut shard);
    assert_eq!(deliver(&mut shard, endpoint).len(), 0);
    assert!(matches!(shard.act(change(false)), WebhookReply::Job(job) if job.state == JobState::Running));
    shard.now += 1;
    shard.run_batches();
    assert_eq!((sent, deliver(&mut shard, endpoint).len()), (64, 64), "a piece is small");

    for _ in 1..8 {
        shard.job(endpoint, JobSelection::Succeeded);
    }
    let (app, which, filter) = (acme(), JobSelection::Sent, MessageFilter::default());
    let ninth = StartJob { app, endpoint: EndpointRef::Id(endpoint.endpoint), which, filter };
    assert_eq!(shard.refused(WebhookAction::StartJob(ninth)), WebhookRefusal::TooMany { max: 8 });
    shard.delete_endpoint(endpoint);
    expire_all(&mut shard);
    assert_eq!(shard.job_view(job).state, JobState::Failed);
}

#[test]
fn example_message_goes_only_to_the_named_endpoint() {
    let mut shard = Shard::with_acme();
    let (one, other) = (shard.endpoint(endpoint_subscribed_to(&["x"], &[])), shard.endpoint(catch_all_endpoint()));
    let only = Some(EndpointRef::Id(one.endpoint));
    let publish = Publish { app: acme(), message: message("{}"), retention_us: RETENTION_US, only };
    let WebhookReply::Published { message, .. } = shard.act(WebhookAction::Publish(publish)) else { panic!("refused") };
    assert_eq!((shard.due_now(one), shard.due_now(other)), (vec![message.id], vec![]));
}

#[test]
fn endpoint_messages_are_listed_and_counted_by_delivery_status() {
    let mut shard = Shard::with_acme();
    shard.publish(message("0"));
    let endpoint = shard.endpoint(catch_all_endpoint());
    let ids = ["1", "2", "3"].map(|payload| shard.publish(message(payload)));
    shard.report_one(endpoint, ids[0], 0, DeliveryVerdict::Succeeded);
    shard.report_one(endpoint, ids[1], 0, DeliveryVerdict::Exhausted);
    let list = |status| {
        let (endpoint, filter, page) = (EndpointRef::Id(endpoint.endpoint), MessageFilter::default(), full_page());
        let query =
            WebhookQuery::MessagesOfEndpoint { app: acme(), endpoint, filter, status, with_payload: true, page };
        match shard.query_webhooks(query) {
            WebhookAnswer::MessagesOfEndpoint(page) => page.items.iter().map(|found| found.message.id).collect(),
            other => panic!("{other:?}"),
        }
    };
    let listed: Vec<MessageId> = list(None);
    assert_eq!(listed, ids);
    assert_eq!(list(Some(DeliveryStatus::Succeeded)), [ids[0]]);
    assert_eq!(list(Some(DeliveryStatus::Failed)), [ids[1]]);
    assert_eq!(list(Some(DeliveryStatus::Pending)), [ids[2]]);
    let tally = |since_wall_ms| {
        let endpoint = EndpointRef::Id(endpoint.endpoint);
        let query = WebhookQuery::Tally { app: acme(), endpoint, since_wall_ms, until_wall_ms: u64::MAX, before: None };
        match shard.query_webhooks(query) {
            WebhookAnswer::Tally(tally) => tally,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(tally(0), Tally { succeeded: 1, failed: 1, pending: 1, ..Tally::default() });
    assert_eq!(tally(shard.wall_ms() + 1), Tally::default());
}
