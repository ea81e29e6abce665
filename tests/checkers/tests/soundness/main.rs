//! A correct history is never rejected. The histories here come from an exact, sequential reference. However long the
//! calls took and however many answers were lost, no checker may find a violation.

mod reference;

use std::time::Duration;

use onceward_checkers::{
    all,
    history::{CallOutcome, ClientCall, Delivery, History, Item, Message, Mode, Operation},
};
use proptest::{collection::vec, prelude::*};

use reference::Reference;

/// What happens to a call that reached the cluster.
#[derive(Debug, Clone, Copy)]
enum CallFate {
    Answered,
    Refused,
    /// It was applied, but the answer was lost.
    Lost,
    /// The call was not applied, but the client doesn't know that.
    Vanished,
    /// It was applied long after the client gave up.
    Late,
    /// It was answered, and a copy that the network delayed is applied later as well.
    Copied,
}

#[derive(Debug, Clone)]
struct Step {
    /// The time since the previous step.
    gap_us: u64,
    /// The time from the start to the effect, and from there to the return.
    before_us: u64,
    after_us: u64,
    fate: CallFate,
    call_template: CallTemplate,
}

/// A template for a call, without the values that only the run knows: fencing tokens, and names that are used once.
#[derive(Debug, Clone)]
enum CallTemplate {
    Call(ClientCall),
    Complete {
        key: u8,
        token: prop::sample::Index,
        messages: u8,
    },
    Abandon {
        key: u8,
        token: prop::sample::Index,
    },
    Extend {
        key: u8,
        token: prop::sample::Index,
        lease_ms: u64,
    },
    /// Repeats an earlier call.
    Again(prop::sample::Index),
}

const POLICIES: [&str; 3] = ["bucket", "window", "slow"];

fn step() -> impl Strategy<Value = Step> {
    let gap_us = prop_oneof![8 => 0..30_000_u64, 1 => 30_000..1_200_000_u64];
    let fate = prop_oneof![
        12 => Just(CallFate::Answered),
        1 => Just(CallFate::Refused),
        1 => Just(CallFate::Lost),
        1 => Just(CallFate::Vanished),
        1 => Just(CallFate::Late),
        1 => Just(CallFate::Copied),
    ];
    (gap_us, 0..100_000_u64, 0..100_000_u64, fate, call_template()).prop_map(
        |(gap_us, before_us, after_us, fate, call_template)| Step { gap_us, before_us, after_us, fate, call_template },
    )
}

fn call_template() -> impl Strategy<Value = CallTemplate> {
    let token = any::<prop::sample::Index>;
    let key = || 0..3_u8;
    prop_oneof![
        12 => limits().prop_map(CallTemplate::Call),
        4 => policies().prop_map(CallTemplate::Call),
        8 => begin().prop_map(CallTemplate::Call),
        4 => (key(), token(), 0..3_u8).prop_map(|(key, token, messages)| CallTemplate::Complete { key, token, messages }),
        1 => (key(), token()).prop_map(|(key, token)| CallTemplate::Abandon { key, token }),
        2 => (key(), token(), 50..600_u64).prop_map(|(key, token, lease_ms)| CallTemplate::Extend { key, token, lease_ms }),
        4 => webhooks().prop_map(CallTemplate::Call),
        3 => token().prop_map(CallTemplate::Again),
    ]
}

fn limits() -> impl Strategy<Value = ClientCall> {
    let names =
        || (0..POLICIES.len(), 0..2_u8).prop_map(|(policy, key)| (POLICIES[policy].to_owned(), format!("k{key}")));
    let item = || (names(), 1..4_u64).prop_map(|((policy, key), cost)| Item { policy, key, cost });
    let mode = prop_oneof![8 => Just(Mode::Enforce), 1 => Just(Mode::Peek), 1 => Just(Mode::Shadow)];
    let items = prop_oneof![6 => vec(item(), 1), 1 => vec(item(), 2..3)];
    let id = || (0..40_u8).prop_map(|id| format!("r{id}"));
    prop_oneof![
        12 => (items, mode, prop::option::weighted(0.3, id()))
            .prop_map(|(items, mode, request_id)| ClientCall::Check { items, mode, request_id }),
        2 => (names(), 1..4_u64, id())
            .prop_map(|((policy, key), cost, request_id)| ClientCall::Refund { policy, key, cost, request_id }),
        1 => names().prop_map(|(policy, key)| ClientCall::Reset { policy, key }),
    ]
}

fn policies() -> impl Strategy<Value = ClientCall> {
    prop_oneof![
        5 => (0..3_usize, 0..3_usize)
            .prop_map(|(policy, terms)| ClientCall::PutPolicy { policy: POLICIES[policy].to_owned(), terms: reference::terms(policy, terms) }),
        5 => (0..3_usize).prop_map(|policy| ClientCall::GetPolicy { policy: POLICIES[policy].to_owned() }),
        1 => (0..2_usize).prop_map(|policy| ClientCall::DeletePolicy { policy: POLICIES[policy].to_owned() }),
    ]
}

fn begin() -> impl Strategy<Value = ClientCall> {
    let begin = (0..3_u8, 0..4_u8, 0..8_u8, 50..600_u64, 1_000..3_000_u64, prop::bool::weighted(0.2));
    prop_oneof![
        3 => begin.prop_map(|(key, attempt, fingerprint, lease_ms, ttl_ms, hold)| ClientCall::Begin {
            account: "acct".to_owned(),
            key: format!("k{key}"),
            fingerprint: if fingerprint == 0 { "other" } else { "same" }.to_owned(),
            attempt_id: format!("a{attempt}"),
            lease_ms,
            ttl_ms,
            hold,
        }),
        1 => (0..3_u8).prop_map(|key| ClientCall::GetRecord { account: "acct".to_owned(), key: format!("k{key}") }),
        1 => (0..2_u8).prop_map(|key| ClientCall::DeleteRecord { account: "acct".to_owned(), key: format!("k{key}") }),
    ]
}

fn webhooks() -> impl Strategy<Value = ClientCall> {
    let app = || "acct".to_owned();
    let event = || (0..30_u8).prop_map(|event| format!("e{event}"));
    let endpoint = || (0..3_u8).prop_map(|endpoint| format!("p{endpoint}"));
    prop_oneof![
        6 => (event(), 0..2_u8).prop_map(move |(event_id, content)| ClientCall::Publish {
            app: app(),
            message: Message { app: app(), event_id, digest: format!("d{content}") },
        }),
        3 => event().prop_map(move |event_id| ClientCall::GetMessage { app: app(), event_id }),
        3 => (endpoint(), 0..100_u8).prop_map(move |(endpoint, value)| ClientCall::PutEndpoint {
            app: app(),
            disabled: endpoint == "p1" && value < 30,
            endpoint,
            description: format!("v{value}"),
        }),
        3 => endpoint().prop_map(move |endpoint| ClientCall::GetEndpoint { app: app(), endpoint }),
        1 => Just(ClientCall::DeleteEndpoint { app: app(), endpoint: "p2".to_owned() }),
    ]
}

/// The first calls of a run.
fn setup_steps() -> impl Iterator<Item = Step> {
    let policies = (0..POLICIES.len()).map(|policy| ClientCall::PutPolicy {
        policy: POLICIES[policy].to_owned(),
        terms: reference::terms(policy, 0),
    });
    let endpoints = (0..2).map(|endpoint| ClientCall::PutEndpoint {
        app: "acct".to_owned(),
        endpoint: format!("p{endpoint}"),
        description: "new".to_owned(),
        disabled: false,
    });
    policies.chain(endpoints).map(|call| Step {
        gap_us: 1_000,
        before_us: 100,
        after_us: 100,
        fate: CallFate::Answered,
        call_template: CallTemplate::Call(call),
    })
}

/// A run against the reference model, and the history that its clients see.
struct ReferenceRun {
    reference: Reference,
    history: History,
    made: Vec<ClientCall>,
    /// A delayed duplicate of a call that has not been applied yet.
    copy: Option<ClientCall>,
    now_us: u64,
}

impl ReferenceRun {
    fn step(&mut self, Step { gap_us, before_us, after_us, fate, call_template }: Step) {
        self.now_us += gap_us;
        if let Some(copy) = self.copy.take() {
            self.reference.apply(&copy, self.now_us);
        }
        let Some(call) = self.call(call_template) else { return };
        self.made.push(call.clone());
        let (mut invoked_us, mut returned_us) = (self.now_us - before_us, self.now_us + after_us);
        let reply = match fate {
            CallFate::Refused | CallFate::Vanished => None,
            CallFate::Answered | CallFate::Lost | CallFate::Late | CallFate::Copied => {
                Some(self.reference.apply(&call, self.now_us))
            }
        };
        let outcome = match (fate, reply) {
            (CallFate::Answered | CallFate::Copied, Some(reply)) => CallOutcome::Answered { reply },
            (CallFate::Refused, _) => CallOutcome::Refused,
            _ => CallOutcome::Unknown,
        };
        if matches!(fate, CallFate::Late) {
            (invoked_us, returned_us) = (invoked_us.saturating_sub(300_000), self.now_us - before_us);
        }
        // Nodes resend several kinds of calls, but only `begin` has no identity apart from its record.
        if matches!((fate, &call), (CallFate::Copied, ClientCall::Begin { .. })) {
            self.copy = Some(call.clone());
            returned_us = returned_us.max(invoked_us + 20_000);
        }
        let process = self.made.len() as u64;
        self.history.operations.push(Operation {
            process,
            node: 1,
            invoked_us,
            returned_us,
            last: false,
            batched: false,
            workload: String::new(),
            call,
            outcome,
        });
        self.deliver(after_us);
    }

    fn call(&self, call_template: CallTemplate) -> Option<ClientCall> {
        let account = || "acct".to_owned();
        let name = |key: u8| format!("k{key}");
        let token = |token: prop::sample::Index| Some(1 + token.index(self.reference.tokens() as usize + 1) as u64);
        Some(match call_template {
            CallTemplate::Call(call) => call,
            CallTemplate::Complete { key, token: index, messages } => {
                let body = format!("b{}", self.made.len());
                // The second message is an event that others publish as well, sometimes with another content.
                let shared = format!("e{}", self.made.len() % 30);
                let event_id = |n| if n == 1 { shared.clone() } else { format!("{body}-{n}") };
                let message = |n| Message { app: account(), event_id: event_id(n), digest: format!("d{n}") };
                let messages = (0..messages).map(message).collect();
                ClientCall::Complete { account: account(), key: name(key), token: token(index)?, body, messages }
            }
            CallTemplate::Abandon { key, token: index } => {
                ClientCall::Abandon { account: account(), key: name(key), token: token(index)? }
            }
            CallTemplate::Extend { key, token: index, lease_ms } => {
                ClientCall::Extend { account: account(), key: name(key), token: token(index)?, lease_ms }
            }
            CallTemplate::Again(_) if self.made.is_empty() => return None,
            CallTemplate::Again(index) => index.get(&self.made).clone(),
        })
    }

    /// Delivers everything that is due, and some of it twice.
    fn deliver(&mut self, after_us: u64) {
        for (endpoint, event_id, message_id, sequence, digest) in self.reference.due() {
            for again in 0..1 + after_us % 2 {
                self.history.deliveries.push(Delivery {
                    at_us: self.now_us + again * 1_000,
                    app: "acct".to_owned(),
                    endpoint: endpoint.clone(),
                    message_id: message_id.clone(),
                    event_id: event_id.clone(),
                    sequence,
                    digest: digest.clone(),
                    signed: true,
                    answered: Some(if again == 0 && after_us % 2 == 1 { 500 } else { 200 }),
                });
            }
        }
    }

    fn read_all(mut self) -> History {
        self.now_us += 500_000;
        for call in self.reference.reads() {
            let reply = self.reference.apply(&call, self.now_us);
            // A read that is refused is repeated.
            for outcome in [CallOutcome::Refused, CallOutcome::Answered { reply }] {
                self.history.operations.push(Operation {
                    process: 0,
                    node: 1,
                    invoked_us: self.now_us,
                    returned_us: self.now_us + 10,
                    last: true,
                    batched: false,
                    workload: String::new(),
                    call: call.clone(),
                    outcome,
                });
            }
        }
        self.history
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 150, max_shrink_time: 20_000, ..ProptestConfig::default() })]

    #[test]
    fn a_correct_history_is_never_rejected(steps in vec(step(), 1..250), clock_per_mille in 800..=1_010_u64) {
        let now_us = Duration::from_secs(1).as_micros() as u64;
        let reference = Reference::new(clock_per_mille);
        let mut play = ReferenceRun { reference, history: History::default(), made: Vec::new(), copy: None, now_us };
        setup_steps().chain(steps).for_each(|step| play.step(step));
        let history = play.read_all();
        for checker in all() {
            let verdict = checker.check(&history);
            prop_assert!(verdict.holds(), "{}: {:#?}", verdict.promise, verdict.violations);
        }
    }
}
