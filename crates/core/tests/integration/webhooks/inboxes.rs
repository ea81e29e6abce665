//! Tests that inboxes store each event once, and belong to no customer.

use std::collections::BTreeSet;

use onceward_core::{
    codec::keys::Kind,
    command::{Command, Reply},
    format::{Format, RaiseFormat},
    gates::GateName,
    webhooks::*,
};

use super::{RETRY, expire_all};
use crate::kit::{Shard, webhooks::*};

fn shard_with_inboxes() -> Shard {
    let mut shard = Shard::with_acme();
    shard.apply(RaiseFormat { to: Format::FOUR }.into());
    shard
}

/// Returns the event's message, and whether the reply marks it as a duplicate. A resent command has the same nonce.
fn receive(shard: &mut Shard, event_id: &str, body: &str, nonce: u8) -> (MessageView, bool) {
    arrive(shard, receiving(event_id, body), nonce)
}

fn arrive(shard: &mut Shard, event: WebhookAction, nonce: u8) -> (MessageView, bool) {
    let command = WebhookCommand { nonce: [nonce; 6], ..shard.webhook(event) };
    let Reply::Webhook(reply) = shard.apply(command.into()) else { panic!("it is a command of webhooks") };
    (*reply).try_into().unwrap()
}

fn inboxes(shard: &Shard, gate: &str) -> Vec<InboxView> {
    shard.query_webhooks(WebhookQuery::Inboxes { gate: GateName::parse(gate).unwrap() }).try_into().unwrap()
}

#[test]
fn repeated_event_id_is_a_duplicate_but_a_resent_command_is_not() {
    let mut shard = shard_with_inboxes();
    let (first, _) = receive(&mut shard, "evt", "first", 1);
    for (body, nonce, duplicates) in [("first", 1, 0), ("other", 2, 1), ("other", 2, 1), ("first", 3, 2)] {
        let (again, is_duplicate) = receive(&mut shard, "evt", body, nonce);
        assert_eq!(
            (again.id, is_duplicate, again.arrivals.unwrap().duplicates),
            (first.id, duplicates > 0, duplicates)
        );
    }
    let [InboxView { endpoint, stored: 1, waiting: 1, .. }] = inboxes(&shard, "api")[..] else {
        panic!("one event waits")
    };
    assert_eq!((shard.due_now(endpoint), inboxes(&shard, "ap")), (vec![first.id], Vec::new()));
    let query =
        WebhookQuery::Message { app: AppRef::Id(endpoint.app), message: MessageRef::Id(first.id), with_payload: true };
    let shown = MessageView::try_from(shard.query_webhooks(query)).unwrap().payload.unwrap();
    assert_eq!(shown, r#"{"path":"/hooks?a","headers":{"content-type":"text/plain"},"text":"first"}"#);

    shard.report_one(endpoint, first.id, 0, DeliveryVerdict::Succeeded);
    for (wait_us, is_known) in [(RETENTION_US - DAY_US, true), (DAY_US, false)] {
        shard.now += wait_us;
        expire_all(&mut shard);
        assert_eq!(receive(&mut shard, "evt", "late", 4).1, is_known);
    }
}

#[test]
fn each_subscriber_gets_its_own_copy_even_of_an_event_stored_at_format_4() {
    let (mut shard, long) = (shard_with_inboxes(), "x".repeat(256));
    receive(&mut shard, "old", "", 0);
    assert_eq!(shard.refused(receiving_for("old", 1, "/hooks")), WebhookRefusal::FormatTooOld);
    shard.apply(RaiseFormat { to: Format::FIVE }.into());
    let arrivals = [
        ("old", 1, "/Hooks/?a", "old", true),
        ("old", 2, "/hooks?b", "old.0202020202020202", false),
        ("old", 2, "/hooks?b", "old.0202020202020202", true),
        ("new", 1, "/hooks", "new", false),
        ("new", 2, "/hooks", "new.0202020202020202", false),
        ("new", 1, "/moved", "new", true),
        (&long, 1, "/hooks", &long, false),
        (&long, 2, "/hooks", &format!("{long:.239}.0202020202020202"), false),
    ];
    for (nonce, (id, subscriber, target, stored_as, is_duplicate)) in (1..).zip(arrivals) {
        let (message, repeated) = arrive(&mut shard, receiving_for(id, subscriber, target), nonce);
        assert_eq!((message.event_id.unwrap().as_str(), repeated), (stored_as, is_duplicate), "arrival {nonce}");
    }
}

#[test]
fn subscribers_are_distinguished_by_secret_and_their_marks_expire_with_the_event() {
    let mut shard = shard_with_inboxes();
    shard.apply(RaiseFormat { to: Format::FIVE }.into());
    // Secret number 2 has verified this event.
    let (old, _) = arrive(&mut shard, receiving_for("old", 1, "/hooks"), 0);
    assert_eq!(shard.refused(receiving_signed("old", &[2], None)), WebhookRefusal::FormatTooOld);
    shard.apply(RaiseFormat { to: Format::SIX }.into());
    let mut stored = vec![old];
    let arrivals: [(_, &[u32], _); 8] = [
        ("old", &[2], 0),
        ("old", &[3, 2], 0),
        ("old", &[1], 1),
        ("old", &[1], 1),
        ("new", &[1], 2),
        ("new", &[2], 3),
        ("new", &[3, 2], 3),
        ("new", &[3, 1], 2),
    ];
    for (nonce, (id, secrets, number)) in (1..).zip(arrivals) {
        let (message, is_duplicate) = arrive(&mut shard, receiving_signed(id, secrets, None), nonce);
        assert_eq!(is_duplicate, number < stored.len(), "arrival {nonce}");
        if !is_duplicate {
            assert!(stored.iter().all(|other| other.event_id != message.event_id));
            stored.push(message.clone());
        }
        assert_eq!(message.id, stored[number].id, "arrival {nonce}");
    }
    let (late, _) = arrive(&mut shard, receiving_for("new", 1, "/hooks"), 9);
    assert_eq!(late.id, stored[2].id, "a node may not have heard of format 6 yet");

    let endpoint = inboxes(&shard, "api")[0].endpoint;
    for event in stored {
        shard.report_one(endpoint, event.id, 0, DeliveryVerdict::Succeeded);
    }
    shard.now += RETENTION_US + DAY_US;
    expire_all(&mut shard);
    assert_eq!(shard.rows_of(Kind::EventId), 0);
}

#[test]
fn subscriber_queues_keep_their_order_across_secret_rotation_and_format_upgrade() {
    let mut shard = shard_with_inboxes();
    shard.apply(RaiseFormat { to: Format::FIVE }.into());
    let WebhookAction::Receive(mut old) = receiving_for("old", 1, "/hooks") else { panic!("it receives") };
    old.message.ordering_key = Some("bob".to_owned());
    let old = arrive(&mut shard, WebhookAction::Receive(old), 0).0.id;
    shard.apply(RaiseFormat { to: Format::SIX }.into());
    let events: [(_, &[u32], _); 4] =
        [("1", &[1], "ann"), ("1", &[2], "ann"), ("2", &[3, 1], "ann"), ("3", &[1], "bob")];
    let [first, other, rotated, behind_old] =
        events.map(|(id, secrets, key)| arrive(&mut shard, receiving_signed(id, secrets, Some(key)), 1).0.id);
    let endpoint = inboxes(&shard, "api")[0].endpoint;
    assert_eq!(shard.due_now(endpoint), [old, first, other]);
    for event in [old, first, other] {
        shard.report_one(endpoint, event, 0, DeliveryVerdict::Succeeded);
    }
    assert_eq!(BTreeSet::from_iter(shard.due_now(endpoint)), [rotated, behind_old].into());
    let (app, message) = (AppRef::Id(endpoint.app), MessageRef::Id(first));
    shard.act(WebhookAction::Resend(Resend { app, message, endpoint: EndpointRef::Id(endpoint.endpoint) }));
    assert!(!shard.due_now(endpoint).contains(&first));
}

#[test]
fn failed_probe_is_listed_once_and_does_not_change_the_retry_schedule() {
    let mut shard = shard_with_inboxes();
    shard.apply(RaiseFormat { to: Format::SIX }.into());
    let (event, endpoint) = (receive(&mut shard, "evt", "", 1).0.id, inboxes(&shard, "api")[0].endpoint);
    shard.report_one(endpoint, event, 0, DeliveryVerdict::Retry { after_us: DAY_US });
    let state = |shard: &Shard| {
        (shard.delivery(endpoint, event).unwrap().due, pending_delivery(&shard.rows, endpoint, event).unwrap())
    };
    let (before, mut probe) = (state(&shard), outcome(endpoint, event, 1, DeliveryVerdict::Probed));
    probe.response.started_wall_ms += 15_000;
    shard.report(vec![probe.clone(), probe]);
    assert_eq!((state(&shard), shard.rows_of(Kind::Attempt)), (before, 2));
}

#[test]
fn event_that_keeps_failing_is_woken_by_probes_less_and_less_often() {
    let wakes_in_ten_minutes = |format| {
        let (mut shard, late) = (shard_with_inboxes(), DeliveryVerdict::Retry { after_us: DAY_US });
        shard.apply(RaiseFormat { to: format }.into());
        let (fatal, endpoint) = (receive(&mut shard, "fatal", "", 1).0.id, inboxes(&shard, "api")[0].endpoint);
        shard.report_one(endpoint, fatal, 0, late);
        let mut wakes = 0;
        for number in 0..30 {
            shard.now += 20_000_000;
            let probed = receive(&mut shard, &number.to_string(), "", 1).0.id;
            shard.report_one(endpoint, probed, 0, late);
            shard.report_one(endpoint, probed, 1, DeliveryVerdict::Succeeded);
            shard.now += 1;
            shard.apply(Command::RunBackgroundBatch);
            if shard.due_now(endpoint) == [fatal] {
                wakes += 1;
                shard.report_one(endpoint, fatal, wakes, DeliveryVerdict::Retry { after_us: 0 });
            }
        }
        wakes
    };
    assert_eq!([Format::FIVE, Format::SIX].map(wakes_in_ten_minutes), [30, 6]);
}

#[test]
fn provider_redelivery_starts_an_attempt_unless_the_event_is_delivered_or_in_flight() {
    let (mut shard, late) = (shard_with_inboxes(), DeliveryVerdict::Retry { after_us: DAY_US });
    shard.apply(RaiseFormat { to: Format::FIVE }.into());
    let ids = ["delivered", "running", "waiting", "failed", "without-payload"];
    let [delivered, running, waiting, failed, emptied] = ids.map(|id| receive(&mut shard, id, "", 1).0.id);
    let endpoint = inboxes(&shard, "api")[0].endpoint;
    for (event, verdict) in
        [(delivered, DeliveryVerdict::Succeeded), (waiting, late), (failed, DeliveryVerdict::Exhausted)]
    {
        shard.report_one(endpoint, event, 0, verdict);
    }
    shard.act(WebhookAction::ExpungeMessage(ExpungeMessage {
        app: AppRef::Id(endpoint.app),
        message: MessageRef::Id(emptied),
    }));
    let due = |shard: &Shard| [running, waiting].map(|event| shard.delivery(endpoint, event).unwrap().due);
    let before = due(&shard);
    shard.now += 1_000;
    assert_eq!(ids.map(|id| receive(&mut shard, id, "", 2).1), [true; 5]);
    assert_eq!(shard.due_now(endpoint), [running, waiting, failed, emptied]);
    shard.report_one(endpoint, waiting, 1, DeliveryVerdict::Retry { after_us: 0 });
    assert_eq!(due(&shard), before);
    assert_eq!(pending_delivery(&shard.rows, endpoint, waiting).unwrap().unwrap().scheduled_tries, Some(1));
}

#[test]
fn the_events_behind_a_blocked_one_count_as_waiting() {
    let mut shard = shard_with_inboxes();
    let [first, queued, due] = [("1", Some("key")), ("2", Some("key")), ("3", None)].map(|(id, key)| {
        let WebhookAction::Receive(mut event) = receiving(id, "") else { panic!("it receives") };
        event.message.ordering_key = key.map(str::to_owned);
        arrive(&mut shard, WebhookAction::Receive(event), 1).0.id
    });
    let (endpoint, mut reached) = (inboxes(&shard, "api")[0].endpoint, None);
    shard.report_one(endpoint, first, 0, DeliveryVerdict::Exhausted);
    let pages = [(); 3].map(|()| waiting_events(&shard.rows, endpoint, &mut reached).unwrap());
    assert_eq!(pages, [vec![due], vec![queued], vec![]]);
}

#[test]
fn an_id_is_kept_for_30_days_however_short_the_retention_is() {
    let mut shard = shard_with_inboxes();
    let WebhookAction::Receive(event) = receiving("evt", "") else { panic!("it receives") };
    shard.act(WebhookAction::Receive(ReceiveEvent { retention_us: DAY_US, ..event }));
    let endpoint = inboxes(&shard, "api")[0].endpoint;
    shard.report_one(endpoint, shard.due_now(endpoint)[0], 0, DeliveryVerdict::Succeeded);
    shard.now += 30 * DAY_US - 1_000_000;
    expire_all(&mut shard);
    assert!(receive(&mut shard, "evt", "", 9).1);
}

#[test]
fn a_job_resends_the_failed_events_of_an_inbox() {
    let mut shard = shard_with_inboxes();
    let [failed, delivered] = ["1", "2"].map(|id| receive(&mut shard, id, "", 1).0.id);
    let endpoint = inboxes(&shard, "api")[0].endpoint;
    shard.report_one(endpoint, failed, 0, DeliveryVerdict::Exhausted);
    shard.report_one(endpoint, delivered, 0, DeliveryVerdict::Succeeded);
    assert_eq!(shard.due_now(endpoint), []);
    shard.job(endpoint, JobSelection::Failed);
    expire_all(&mut shard);
    assert_eq!(shard.due_now(endpoint), [failed]);
}

#[test]
fn receiving_events_is_rejected_before_format_4() {
    let mut shard = Shard::data();
    shard.upgrade_to_format_3();
    assert_eq!(shard.refused(receiving("evt", "")), WebhookRefusal::FormatTooOld);
}

#[test]
fn inbox_rejects_publishing_endpoint_changes_and_portal_tokens() {
    let mut shard = shard_with_inboxes();
    receive(&mut shard, "evt", "", 1);
    let key = inboxes(&shard, "api")[0].endpoint;
    let (app, endpoint) = (AppRef::Id(key.app), EndpointRef::Id(key.endpoint));
    let patch = EndpointPatch { url: Some("https://other.example".to_owned()), ..EndpointPatch::default() };
    for action in [
        creating(app.clone(), None, catch_all_endpoint()),
        WebhookAction::PatchEndpoint(PatchEndpoint { app: app.clone(), endpoint, patch, retention_us: RETENTION_US }),
        WebhookAction::Publish(Publish {
            app: app.clone(),
            message: message("{}"),
            retention_us: RETENTION_US,
            only: None,
        }),
        WebhookAction::CreatePortalToken(CreatePortalToken {
            app: app.clone(),
            hash: [3; 32],
            ttl_us: DAY_US,
            feature_flags: Vec::new(),
        }),
    ] {
        assert_eq!(shard.refused(action), WebhookRefusal::BelongsToInbox);
    }
    let listed: ListPage<AppView> = shard.query_webhooks(WebhookQuery::Apps { page: full_page() }).try_into().unwrap();
    assert_eq!(listed.items.iter().map(AppView::account).collect::<Vec<_>>(), ["acme"]);
    assert_eq!(list_secrets(&shard.rows, None).unwrap().endpoints, [(key, Vec::new())]);

    assert_eq!(shard.act(WebhookAction::DeleteApp { app }), WebhookReply::Done);
    expire_all(&mut shard);
    assert_eq!([Kind::Inbox, Kind::Message, Kind::Payload, Kind::EventId].map(|kind| shard.rows_of(kind)), [0; 4]);
    assert!(!receive(&mut shard, "evt", "", 2).1);
}

#[test]
fn brief_upstream_outage_sends_no_event_and_failures_never_disable_an_inbox() {
    let mut shard = shard_with_inboxes();
    shard.copy_operational(1, operational_ids(1).into_iter().map(operational).collect());
    let [first, second] = ["1", "2"].map(|id| receive(&mut shard, id, "", 1).0.id);
    let endpoint = inboxes(&shard, "api")[0].endpoint;
    for tries in 0..10 {
        assert_eq!(shard.notices().len(), 0);
        shard.report_one(endpoint, first, tries, RETRY);
    }
    shard.report_one(endpoint, first, 10, DeliveryVerdict::Exhausted);
    shard.now += DISABLE_AFTER_US + 1;
    shard.report_one(endpoint, second, 0, DeliveryVerdict::Exhausted);
    let told: Vec<_> = shard.notices().iter().map(|notice| notice["type"].clone()).collect();
    assert_eq!(told, ["message.attempt.failing", "message.attempt.exhausted", "message.attempt.exhausted"]);
    assert!(!shard.target_of(endpoint).unwrap().disabled);
}
