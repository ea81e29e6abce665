//! Property test of webhooks against a small reference model. It runs random sequences of calls, outcomes and copies,
//! with lost responses, crashes, and a clock that stands still, stops at a deadline, or jumps far ahead.
//!
//! After every entry, the replies and rows must match the reference. For each endpoint that a message matched, its
//! delivery is pending and in the due index, succeeded, failed or withheld, and the sequence numbers have no gaps.
//! Nothing is deleted too early. In the end, no rows are left of what was delivered or deleted.

mod reference;

use std::collections::BTreeSet;

use bytes::Bytes;
use onceward_core::{
    codec::{
        self,
        keys::{self, Kind},
    },
    command::*,
    idempotency::{BeginCommand, CompleteCommand, OnLeaseExpiry, Outbox},
    time::ShardTime,
    webhooks::*,
};
use proptest::{
    collection::vec,
    prelude::*,
    sample::{Index, select},
};
use reference::Reference;

use crate::kit::{
    Shard,
    idempotency::{self, LEASE_US, TTL_US, account, key, response},
    webhooks::*,
};

/// The uids of the applications. One further slot stands for an application without a uid.
const APPS: [&str; 2] = ["acme", "beta"];
const HOUR_US: u64 = 3_600_000_000;

#[derive(Debug, Clone)]
enum WebhookCall {
    CreateApp { slot: usize, get_if_exists: bool },
    DeleteApp { slot: usize },
    CreateEndpoint { slot: usize, wants: usize, disabled: bool },
    SetDisabled { slot: usize, endpoint: Index, disabled: bool },
    DeleteEndpoint { slot: usize, endpoint: Index },
    Publish { slot: usize, message_choice: MessageChoice, retention_us: u64, request: Option<(usize, u8)> },
    Complete { slot: usize, message_choice: Vec<MessageChoice>, retention_us: u64 },
    Report(Vec<OutcomeChoice>),
    CopyOperational { ahead: u64, which: u8 },
}

/// The content of a generated message. Each field is an index into a small set of values.
#[derive(Debug, Clone, Copy)]
struct MessageChoice {
    event_id: Option<usize>,
    event_type: usize,
    channel: usize,
    payload: usize,
    payload_retention_us: Option<u64>,
}

/// A generated outcome for a pending or past delivery. `off` is added to the delivery's real number of attempts.
#[derive(Debug, Clone)]
struct OutcomeChoice {
    of_pending: bool,
    which: Index,
    off: i8,
    verdict: DeliveryVerdict,
}

#[derive(Debug, Clone)]
enum ClockStep {
    By(u64),
    Back(u64),
    /// Jumps to an instant at which something expires or becomes due, or to 1 µs before or after it.
    ToAnEdge(Index, i64),
}

#[derive(Debug, Clone)]
enum Step {
    Entry {
        passing: ClockStep,
        calls: Vec<WebhookCall>,
    },
    Expire {
        passing: ClockStep,
        before_us: u64,
        limit: u32,
    },
    /// The replies to the previous entry were lost, so it is sent again.
    Again(ClockStep),
    Crash,
}

fn message_choice() -> impl Strategy<Value = MessageChoice> {
    let event_id = prop_oneof![2 => Just(None), 1 => (0..3_usize).prop_map(Some)];
    let retention = prop_oneof![4 => Just(None), 1 => select(vec![0, HOUR_US, 2 * DAY_US]).prop_map(Some)];
    (event_id, 0..2_usize, 0..2_usize, prop_oneof![4 => Just(0_usize), 1 => Just(1)], retention).prop_map(
        |(event_id, event_type, channel, payload, payload_retention_us)| MessageChoice {
            event_id,
            event_type,
            channel,
            payload,
            payload_retention_us,
        },
    )
}

fn reported() -> impl Strategy<Value = OutcomeChoice> {
    let off = prop_oneof![6 => Just(0_i8), 1 => -2..3_i8];
    let verdict = prop_oneof![
        3 => Just(DeliveryVerdict::Succeeded),
        4 => select(vec![0, 1, 5_000_000, HOUR_US, 3 * DAY_US]).prop_map(|after_us| DeliveryVerdict::Retry { after_us }),
        1 => Just(DeliveryVerdict::Exhausted),
        1 => Just(DeliveryVerdict::Gone),
    ];
    (prop_oneof![4 => Just(true), 1 => Just(false)], any::<Index>(), off, verdict)
        .prop_map(|(of_pending, which, off, verdict)| OutcomeChoice { of_pending, which, off, verdict })
}

fn call() -> impl Strategy<Value = WebhookCall> {
    let slot = || prop_oneof![6 => Just(0_usize), 1 => 1..=APPS.len()];
    let retention = || select(vec![HOUR_US, 2 * DAY_US, 90 * DAY_US]);
    let request = prop::option::weighted(0.2, (0..2_usize, 0..2_u8));
    prop_oneof![
        1 => (slot(), any::<bool>()).prop_map(|(slot, get_if_exists)| WebhookCall::CreateApp { slot, get_if_exists }),
        1 => slot().prop_map(|slot| WebhookCall::DeleteApp { slot }),
        3 => (slot(), 0..4_usize, prop_oneof![4 => Just(false), 1 => Just(true)])
            .prop_map(|(slot, wants, disabled)| WebhookCall::CreateEndpoint { slot, wants, disabled }),
        3 => (slot(), any::<Index>(), any::<bool>())
            .prop_map(|(slot, endpoint, disabled)| WebhookCall::SetDisabled { slot, endpoint, disabled }),
        1 => (slot(), any::<Index>()).prop_map(|(slot, endpoint)| WebhookCall::DeleteEndpoint { slot, endpoint }),
        8 => (slot(), message_choice(), retention(), request)
            .prop_map(|(slot, message_choice, retention_us, request)| WebhookCall::Publish { slot, message_choice, retention_us, request }),
        2 => (slot(), vec(message_choice(), 1..4), retention())
            .prop_map(|(slot, message_choice, retention_us)| WebhookCall::Complete { slot, message_choice, retention_us }),
        10 => vec(reported(), 1..5).prop_map(WebhookCall::Report),
        1 => (0..3_u64, 0..16_u8).prop_map(|(ahead, which)| WebhookCall::CopyOperational { ahead, which }),
    ]
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let passing = || {
        prop_oneof![
            3 => Just(ClockStep::By(0)),
            3 => (0_u64..10_000_000).prop_map(ClockStep::By),
            2 => (0_u64..2 * HOUR_US).prop_map(ClockStep::By),
            1 => (0_u64..4 * DAY_US).prop_map(ClockStep::By),
            1 => (0_u64..HOUR_US).prop_map(ClockStep::Back),
            3 => (any::<Index>(), -1_i64..=1).prop_map(|(index, off)| ClockStep::ToAnEdge(index, off)),
        ]
    };
    let calls = prop_oneof![3 => vec(call(), 1), 1 => vec(call(), 0..5)];
    let before_us = prop_oneof![3 => Just(0_u64), 1 => 0_u64..HOUR_US];
    let limit = prop_oneof![2 => Just(u32::MAX), 1 => 0_u32..4];
    let step = prop_oneof![
        20 => (passing(), calls).prop_map(|(passing, calls)| Step::Entry { passing, calls }),
        5 => (passing(), before_us, limit)
            .prop_map(|(passing, before_us, limit)| Step::Expire { passing, before_us, limit }),
        3 => passing().prop_map(Step::Again),
        2 => Just(Step::Crash),
    ];
    vec(step, 1..50)
}

impl MessageChoice {
    fn message(self) -> NewMessage {
        NewMessage {
            event_type: name(["invoice.paid", "invoice.sent"][self.event_type]),
            event_id: self.event_id.map(|n| name(["evt-0", "evt-1", "evt-2"][n])),
            channels: vec![["eu", "us"][self.channel].to_owned()],
            payload_retention_us: self.payload_retention_us,
            ..message(["{}", "[1]"][self.payload])
        }
    }
}

/// One test run, with the shard and the reference model.
struct ModelRun {
    shard: Shard,
    /// A second shard, whose state machine is recreated before each entry.
    twin: Shard,
    reference: Reference,
    /// The system shard's endpoints that may be copied. `copied` has those that were.
    operational: Vec<EndpointId>,
    copied: BTreeSet<EndpointId>,
    last: Vec<Command>,
    completions: usize,
}

impl ModelRun {
    fn new() -> ModelRun {
        let (shard, twin) = (Shard::data(), Shard::data());
        let mut trial = ModelRun {
            shard,
            twin,
            reference: Reference::default(),
            operational: operational_ids(4),
            copied: BTreeSet::new(),
            last: Vec::new(),
            completions: 0,
        };
        let calls = [
            WebhookCall::CreateApp { slot: 0, get_if_exists: false },
            WebhookCall::CreateApp { slot: APPS.len(), get_if_exists: false },
            WebhookCall::CreateEndpoint { slot: 0, wants: 0, disabled: false },
        ];
        for call in calls {
            trial.step(&Step::Entry { passing: ClockStep::By(1), calls: vec![call] });
        }
        trial
    }

    fn step(&mut self, step: &Step) {
        match step {
            Step::Entry { passing, calls } => {
                self.last.clear();
                for call in calls {
                    let commands = self.commands(call);
                    self.last.extend(commands);
                }
                self.entry(self.stamp(passing));
            }
            Step::Expire { passing, before_us, limit } => {
                let stamp = self.stamp(passing);
                let up_to = ShardTime(self.reference.now.max(stamp).saturating_sub(*before_us));
                self.last = vec![Command::Expire { up_to, limit: *limit }, Command::RunBackgroundBatch];
                self.entry(stamp);
            }
            // `idempotency_model` tests that a key is completed only once.
            Step::Again(passing) => {
                if !self.last.iter().any(|command| matches!(command, Command::Begin(_))) {
                    self.entry(self.stamp(passing));
                }
            }
            Step::Crash => self.shard = self.shard.reopened(),
        }
    }

    fn stamp(&self, passing: &ClockStep) -> u64 {
        let now = self.reference.now;
        match passing {
            ClockStep::By(us) => now + us,
            ClockStep::Back(us) => now.saturating_sub(*us),
            ClockStep::ToAnEdge(index, off) => {
                let messages = self.reference.apps.values().flat_map(|app| app.messages.values());
                let edges: Vec<u64> = messages
                    .flat_map(|message| {
                        let due = message.deliveries.values().filter_map(|delivery| Some(delivery.due?.0));
                        due.chain(message.payload_expires_at).chain([message.expires_at])
                    })
                    .filter(|edge| *edge < now + 10 * DAY_US)
                    .collect();
                if edges.is_empty() { now } else { index.get(&edges).saturating_add_signed(*off) }
            }
        }
    }

    /// Returns the reference to an application, as a URL path would give it.
    fn app(&self, slot: usize) -> AppRef {
        let unnamed = || self.reference.apps.iter().find(|(_, app)| app.uid.is_none()).map(|(id, _)| AppRef::Id(*id));
        APPS.get(slot).map(|uid| AppRef::Uid(name(uid))).or_else(unnamed).unwrap_or_else(|| AppRef::Uid(name("none")))
    }

    /// Returns one of the application's endpoints, or a nonexistent one if it has none.
    fn endpoint(&self, app: &AppRef, which: &Index) -> EndpointRef {
        let ids: Vec<EndpointId> = self
            .reference
            .app_of(app)
            .map(|app| self.reference.apps[&app].endpoints.keys().copied().collect())
            .unwrap_or_default();
        EndpointRef::Id(if ids.is_empty() { EndpointId(AppId::OPERATIONAL.0) } else { *which.get(&ids) })
    }

    fn commands(&mut self, call: &WebhookCall) -> Vec<Command> {
        let action = match call {
            WebhookCall::Complete { slot, message_choice, retention_us } => {
                return self.completion(*slot, message_choice, *retention_us);
            }
            WebhookCall::Report(reported) => return vec![self.report(reported)],
            WebhookCall::CopyOperational { ahead, which } => {
                let known = self.shard.query_webhooks(WebhookQuery::OperationalRevision);
                let WebhookAnswer::OperationalRevision(known) = known else { panic!("{known:?}") };
                let wanted = self.operational.iter().enumerate().filter(|(n, _)| which & (1 << n) != 0);
                let wanted: Vec<EndpointId> = wanted.map(|(_, id)| *id).collect();
                // An id that was deleted never comes back.
                self.operational.retain(|id| wanted.contains(id) || !self.copied.contains(id));
                self.copied.extend(&wanted);
                let endpoints = wanted.into_iter().map(operational).collect();
                return vec![Command::CopyOperationalEndpoints(CopyOperationalEndpoints {
                    revision: known + ahead,
                    endpoints,
                })];
            }
            WebhookCall::CreateApp { slot, get_if_exists } => WebhookAction::CreateApp(CreateApp {
                uid: APPS.get(*slot).map(|uid| name(uid)),
                spec: app_spec("name"),
                get_if_exists: *get_if_exists,
            }),
            WebhookCall::DeleteApp { slot } => WebhookAction::DeleteApp { app: self.app(*slot) },
            WebhookCall::CreateEndpoint { slot, wants, disabled } => {
                let all = [
                    endpoint_subscribed_to(&[], &[]),
                    endpoint_subscribed_to(&["invoice.paid"], &[]),
                    endpoint_subscribed_to(&[], &["eu"]),
                ];
                let wants =
                    all.into_iter().nth(*wants).unwrap_or(endpoint_subscribed_to(&["invoice.sent"], &["eu", "us"]));
                creating(self.app(*slot), None, EndpointSpec { disabled: *disabled, ..wants })
            }
            WebhookCall::SetDisabled { slot, endpoint, disabled } => {
                let app = self.app(*slot);
                let patch = EndpointPatch { disabled: Some(*disabled), ..EndpointPatch::default() };
                let retention_us = RETENTION_US;
                WebhookAction::PatchEndpoint(PatchEndpoint {
                    endpoint: self.endpoint(&app, endpoint),
                    app,
                    patch,
                    retention_us,
                })
            }
            WebhookCall::DeleteEndpoint { slot, endpoint } => {
                let app = self.app(*slot);
                let endpoint = self.endpoint(&app, endpoint);
                WebhookAction::DeleteEndpoint(DeleteEndpoint { endpoint, app, retention_us: RETENTION_US })
            }
            WebhookCall::Publish { slot, message_choice, retention_us, .. } => WebhookAction::Publish(Publish {
                app: self.app(*slot),
                message: message_choice.message(),
                retention_us: *retention_us,
                only: None,
            }),
        };
        let request = match call {
            WebhookCall::Publish { request: Some((key, fingerprint)), .. } => Some(RequestIdempotencyKey {
                scope: "scope".to_owned(),
                key: idempotency::key(["one", "two"][*key]),
                fingerprint: [*fingerprint; 32],
            }),
            _ => None,
        };
        vec![Command::Webhook(Box::new(WebhookCommand { request, ..self.shard.webhook(action) }))]
    }

    /// Returns the commands that begin a new key and complete it in the same entry.
    fn completion(&mut self, slot: usize, message_choice: &[MessageChoice], retention_us: u64) -> Vec<Command> {
        self.completions += 1;
        let account = match self.app(slot) {
            AppRef::Id(id) => account(&id.to_string()),
            _ => account(APPS.get(slot).unwrap_or(&"none")),
        };
        let key = key(&self.completions.to_string());
        let begin = BeginCommand {
            account: account.clone(),
            key: key.clone(),
            ttl_us: TTL_US,
            lease_us: LEASE_US,
            on_lease_expiry: OnLeaseExpiry::Takeover,
            ..self.shard.begin_command("1")
        };
        let begun = self.last.iter().filter(|command| matches!(command, Command::Begin(_))).count() as u64;
        let token = self.reference.tokens + begun + 1;
        let messages = message_choice.iter().map(|message_choice| message_choice.message()).collect();
        let publishing = Outbox { messages, retention_us, nonce: NONCE, event: None };
        let (response, wall_ms) = (response("ok"), self.shard.wall_ms());
        let complete =
            CompleteCommand { account, key, token, response: response.into(), wall_ms, publishing, trace: None };
        vec![Command::Begin(begin), Command::Complete(complete)]
    }

    fn report(&self, reported: &[OutcomeChoice]) -> Command {
        let pending: Vec<(EndpointKey, MessageId)> = self.pending();
        let ever = &self.reference.deliveries_ever;
        let outcomes = reported.iter().filter_map(|reported| {
            let from = if reported.of_pending { &pending } else { ever };
            if from.is_empty() {
                return None;
            }
            let (endpoint, message) = *reported.which.get(from);
            let tries = self.shard.delivery(endpoint, message).map_or(0, |delivery| delivery.tries);
            let tries_before = tries.saturating_add_signed(i16::from(reported.off));
            Some(outcome(endpoint, message, tries_before, reported.verdict))
        });
        Command::RecordOutcomes(self.shard.recording(outcomes.collect()))
    }

    /// Returns the deliveries that the dispatcher sees as pending, due or not, except those to operational endpoints.
    fn pending(&self) -> Vec<(EndpointKey, MessageId)> {
        let endpoints = pending_endpoints(&self.shard.rows, None, 1_000).unwrap();
        let of_apps = endpoints.into_iter().filter(|(endpoint, _)| endpoint.app != AppId::OPERATIONAL);
        of_apps
            .flat_map(|(endpoint, _)| {
                self.shard.pending(endpoint).into_iter().map(move |item| (endpoint, item.message))
            })
            .collect()
    }

    /// Applies the current commands as one entry to both shards and to the reference.
    fn entry(&mut self, stamp: u64) {
        self.reference.now = self.reference.now.max(stamp);
        let notices_before = self.notices();
        (self.shard.now, self.twin) = (stamp, Shard { now: stamp, ..self.twin.reopened() });
        let replies = self.shard.apply_all(self.last.clone());
        assert_eq!(replies, self.twin.apply_all(self.last.clone()), "a machine that only knows the rows");
        assert_eq!(self.shard.rows, self.twin.rows);
        assert_eq!(self.shard.machine.take_changed_keys(), self.twin.machine.take_changed_keys());

        let mut notices = 0;
        for (command, reply) in self.last.iter().zip(&replies) {
            notices += self.reference.apply(command, reply);
        }
        if self.last.iter().any(|command| matches!(command, Command::Expire { .. })) {
            self.mirror_deletions();
        } else {
            assert_eq!(self.notices(), notices_before + notices);
        }
        self.assert_rows();
    }

    fn rows_of(&self, prefix: Bytes) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        let rows = self.shard.rows.state.range(prefix.clone()..);
        rows.take_while(move |(key, _)| key.starts_with(&prefix))
    }

    /// Returns the number of messages to operational endpoints.
    fn notices(&self) -> usize {
        self.rows_of(keys::app_rows_prefix(Kind::Message, AppId::OPERATIONAL)).count()
    }

    fn has(&self, row: Bytes) -> bool {
        self.shard.rows.state.contains_key(&row)
    }

    /// Removes from the reference what the shard has deleted, asserting that each deletion was allowed.
    fn mirror_deletions(&mut self) {
        let messages = self
            .reference
            .apps
            .iter()
            .flat_map(|(app, found)| found.messages.iter().map(|(id, message)| (*app, *id, message.has_payload)));
        for (app, id, had_payload) in messages.collect::<Vec<_>>() {
            if !self.has(keys::message(app, id)) {
                self.reference.lose(app, id);
            } else if had_payload && !self.has(keys::payload(app, id)) {
                self.reference.lose_payload(app, id);
            }
        }
    }

    fn assert_rows(&self) {
        for (&app, found) in &self.reference.apps {
            for (&endpoint, expected) in &found.endpoints {
                let endpoint = EndpointKey { app, endpoint };
                assert_eq!(self.shard.target_of(endpoint).unwrap().disabled, expected.spec.disabled);
                let state = self.shard.rows.state.get(&keys::endpoint_state(endpoint));
                type State = (u64, Option<(ShardTime, u64)>, Vec<JobId>, u64, u64);
                let sequence = state.map_or(0, |state| codec::decode::<State>(state).unwrap().0);
                assert_eq!(sequence, expected.sequence);
                let attempts = found.messages.values().filter_map(|message| message.attempts.get(&endpoint.endpoint));
                assert_eq!(self.rows_of(keys::endpoint_attempts_prefix(endpoint)).count(), attempts.sum::<usize>());
            }
            assert_eq!(self.rows_of(keys::app_rows_prefix(Kind::Message, app)).count(), found.messages.len());
            for (&id, expected) in &found.messages {
                assert_eq!(self.has(keys::payload(app, id)), expected.has_payload);
                assert_eq!(
                    self.rows_of(keys::message_attempts_prefix(app, id)).count(),
                    expected.attempts.values().sum::<usize>()
                );
                let rows = self.rows_of(keys::deliveries_prefix(app, id));
                let deliveries: Vec<StoredDelivery> = rows.map(|(_, value)| StoredDelivery::read(value)).collect();
                assert_eq!(deliveries, expected.deliveries.values().copied().collect::<Vec<_>>());
                if let Some(event_id) = &expected.said.event_id {
                    assert!(self.has(keys::event_id(app, event_id.as_str())));
                }
            }
        }
    }

    /// Delivers everything that is pending, advances the clock far ahead, and asserts that only applications and
    /// endpoints are left.
    fn end(&mut self, limit: u32) {
        // Finish pending removals first, so that the due index has only live deliveries.
        for _ in 0..2 {
            self.step(&Step::Expire { passing: ClockStep::By(1), before_us: 0, limit: u32::MAX });
        }
        let mut outcomes = Vec::new();
        for (endpoint, _) in pending_endpoints(&self.shard.rows, None, 1_000).unwrap() {
            for item in self.shard.pending(endpoint) {
                outcomes.push(outcome(endpoint, item.message, 0, DeliveryVerdict::Succeeded));
            }
        }
        self.last = vec![Command::RecordOutcomes(self.shard.recording(outcomes))];
        self.entry(self.reference.now + 1);
        let rows = self.shard.rows.expiry.len() as u32;
        for _ in 0..3 + rows.div_ceil(limit) {
            let stamp = self.reference.now + 400 * DAY_US;
            self.last = vec![Command::Expire { up_to: ShardTime(stamp), limit }];
            self.entry(stamp);
        }
        assert!(self.shard.rows.expiry.is_empty(), "{:?}", self.shard.rows.expiry);
        let endpoints: usize = self.reference.apps.values().map(|app| app.endpoints.len()).sum();
        let named = self.reference.apps.values().filter(|app| app.uid.is_some()).count();
        let left = |kind| self.shard.rows_of(kind);
        assert_eq!([left(Kind::App), left(Kind::AppUid)], [self.reference.apps.len(), named]);
        let operational = self.rows_of(keys::app_rows_prefix(Kind::Endpoint, AppId::OPERATIONAL)).count();
        assert_eq!(left(Kind::Endpoint), endpoints + operational);
        assert!(left(Kind::EndpointState) <= endpoints + operational);
        for kind in [
            Kind::Message,
            Kind::Payload,
            Kind::EventId,
            Kind::Delivery,
            Kind::Due,
            Kind::Attempt,
            Kind::AttemptOfEndpoint,
            Kind::Request,
            Kind::BulkDeletion,
            Kind::Record,
        ] {
            assert_eq!(left(kind), 0, "{kind:?}");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: ProptestConfig::default().cases.max(2_000),
        ..ProptestConfig::default()
    })]

    #[test]
    fn webhooks_match_the_reference_model(steps in steps(), limit in 1_u32..6) {
        let mut trial = ModelRun::new();
        for step in &steps {
            trial.step(step);
        }
        trial.end(limit);
    }
}
