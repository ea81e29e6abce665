//! Golden tests for the encodings that formats 4 to 6 add for receiving webhooks.

use onceward_core::{
    command::Command,
    format::{Format, RaiseFormat},
    gates::*,
    webhooks::*,
};

use super::{assert_golden, bytes_of, hex};
use crate::kit::{Shard, webhooks::*};

#[test]
fn format_4_adds_inboxes_and_routes_that_receive() {
    let (mut shard, gate) = (Shard::data(), GateName::parse("api").unwrap());
    shard.apply(RaiseFormat { to: Format::FOUR }.into());
    let receive = Command::from(shard.webhook(receiving("evt", "body")));
    let query = WebhookQuery::Inboxes { gate: gate.clone() };
    let replacement = SecretReplacement { purpose: SecretPurpose::Receiving, old: sealed("a"), new: sealed("b") };
    let reencrypt = Reencrypt { endpoints: Vec::new(), gate: Some((gate.clone(), vec![replacement])) };
    let mut lines = vec![
        ("Command".to_owned(), bytes_of(&receive)),
        ("Reply".to_owned(), bytes_of(&shard.apply(receive))),
        ("WebhookQuery".to_owned(), bytes_of(&query)),
        ("WebhookAnswer".to_owned(), bytes_of(&shard.query_webhooks(query))),
        ("Refusal".to_owned(), bytes_of(&WebhookRefusal::BelongsToInbox)),
        ("Reencrypt".to_owned(), bytes_of(&reencrypt)),
    ];
    for signed_by in [SignedBy::Provider("meta".to_owned()), SignedBy::Scheme("{}".to_owned())] {
        let receive = ReceiveSpec {
            inbox: gate.clone(),
            signed_by,
            secrets: vec![sealed("secret")],
            verify_token: Some(sealed("token")),
            public_url: Some("https://a.example".to_owned()),
            rate_limit: Some(5),
            concurrency: 2,
            ordering_key: KeyTemplate::parse("{body.id}").ok(),
            succession: SecretSuccession::default(),
        };
        let route = RouteSpec {
            anonymous: None,
            path: PathPattern::parse("/hooks").unwrap(),
            methods: vec!["POST".to_owned()],
            exempt: false,
            limits: Vec::new(),
            idempotency: None,
            timeouts: RouteTimeouts::default(),
            receive: Some(Box::new(receive)),
        };
        lines.push(("RouteSpec".to_owned(), bytes_of(&route)));
    }
    lines.extend(shard.rows.state.into_iter().map(|(key, value)| (format!("state {}", hex(&key)), value)));
    assert_golden("format-4/inboxes.hex", &lines);
}

#[test]
fn format_5_adds_subscribers_and_waking() {
    let mut shard = Shard::data();
    shard.apply(RaiseFormat { to: Format::FIVE }.into());
    let mut lines = Vec::new();
    for subscriber in [1, 2] {
        let receive = Command::from(shard.webhook(receiving_for("evt", subscriber, "/hooks")));
        lines.push(("Command".to_owned(), bytes_of(&receive)));
        shard.apply(receive);
    }
    let endpoint = list_inboxes(&shard.rows).unwrap()[0].1;
    let verdicts = [DeliveryVerdict::Retry { after_us: DAY_US }, DeliveryVerdict::Succeeded];
    for (event, verdict) in shard.due_now(endpoint).into_iter().zip(verdicts) {
        shard.report_one(endpoint, event, 0, verdict);
    }
    shard.now += 1;
    shard.apply(Command::RunBackgroundBatch);
    shard.job(endpoint, JobSelection::Waiting(WakeTrigger::Person));
    lines.extend(
        [WakeTrigger::Success, WakeTrigger::Probe].map(|by| ("Which".to_owned(), bytes_of(&JobSelection::Waiting(by)))),
    );
    lines.extend(shard.rows.state.into_iter().map(|(key, value)| (format!("state {}", hex(&key)), value)));
    assert_golden("format-5/inboxes.hex", &lines);
}

#[test]
fn format_6_adds_the_secrets_of_subscribers_and_failed_probes() {
    let mut shard = Shard::data();
    shard.apply(RaiseFormat { to: Format::SIX }.into());
    let kinds = [
        SuccessorCandidates::Open([5].into()),
        SuccessorCandidates::Closed([6].into()),
        SuccessorCandidates::SplitOff,
        SuccessorCandidates::InDoubt(4),
    ];
    let succession = SecretSuccession {
        named: vec![(0, 1)],
        retired: vec![(7, 1)],
        candidates: (8..).zip(kinds).collect(),
        replaced: Vec::new(),
    };
    let replaced = SecretSuccession { replaced: vec![7], ..succession.clone() };
    assert_golden("format-9/replaced_secrets.hex", &[("Succession".to_owned(), bytes_of(&replaced))]);
    let mut lines = vec![
        ("Succession".to_owned(), bytes_of(&succession)),
        ("Verdict".to_owned(), bytes_of(&DeliveryVerdict::Probed)),
    ];
    for (secrets, ordering_key) in [(&[1, 3][..], Some("key")), (&[2], None)] {
        let receive = Command::from(shard.webhook(receiving_signed("evt", secrets, ordering_key)));
        lines.push(("Command".to_owned(), bytes_of(&receive)));
        shard.apply(receive);
    }
    let endpoint = list_inboxes(&shard.rows).unwrap()[0].1;
    shard.report_one(endpoint, shard.due_now(endpoint)[0], 0, DeliveryVerdict::Probed);
    lines.extend(shard.rows.state.into_iter().map(|(key, value)| (format!("state {}", hex(&key)), value)));
    assert_golden("format-6/inboxes.hex", &lines);
}
