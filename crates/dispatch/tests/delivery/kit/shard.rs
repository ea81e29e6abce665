//! An in-memory shard without replication. Commands are applied at once, and a test controls leadership and injects
//! failures into the writing of outcomes.

use std::{
    collections::{BTreeMap, HashSet, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use futures::{
    FutureExt, StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use onceward_core::{
    cluster::ShardId,
    codec::keys::{self, Kind},
    command::{Command, EntryBatch, Reply},
    machine::ShardStateMachine,
    query::{Answer, Query, answer},
    rows::{ReadRows, RowsError},
    time::ShardTime,
    webhooks::*,
};
use onceward_core_kit::MemoryRows;
use onceward_dispatch::{ChangedEndpoints, RecordResult, ShardFeed};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};

const DAY_US: u64 = 86_400_000_000;

pub struct FakeShard {
    state: Mutex<(ShardStateMachine, MemoryRows)>,
    began: Instant,
    /// How far a test has advanced the shard clock, in microseconds.
    ahead_us: AtomicU64,
    pub term: watch::Sender<Option<u64>>,
    /// Whether a majority has confirmed the leadership within the lease.
    pub leads: AtomicBool,
    touched: Mutex<HashSet<EndpointKey>>,
    came: Notify,
    /// The faults to inject into the next reports, one each. Later reports are applied normally.
    pub report_faults: Mutex<VecDeque<ReportFault>>,
    pub reports: AtomicUsize,
    /// The number of reads of the shard's rows.
    pub reads: AtomicUsize,
}

/// A failure to inject when a batch of outcomes is written.
#[derive(Debug, Clone, Copy)]
pub enum ReportFault {
    Refused,
    /// The batch is applied, but the dispatcher gets an unknown result.
    AppliedUnknown,
}

impl FakeShard {
    /// A shard that this node leads, with the application `acme`.
    pub fn leading() -> Arc<FakeShard> {
        let shard = FakeShard::new();
        shard.term.send_replace(Some(1));
        shard
    }

    pub fn new() -> Arc<FakeShard> {
        let shard = Arc::new(FakeShard {
            state: Mutex::new((ShardStateMachine::new(ShardId(1)), MemoryRows::default())),
            began: Instant::now(),
            ahead_us: AtomicU64::new(0),
            term: watch::Sender::new(None),
            leads: AtomicBool::new(true),
            touched: Mutex::default(),
            came: Notify::new(),
            report_faults: Mutex::default(),
            reports: AtomicUsize::new(0),
            reads: AtomicUsize::new(0),
        });
        let spec = AppSpec { name: "Acme".to_owned(), rate_limit: None, metadata: BTreeMap::new() };
        shard.act(WebhookAction::CreateApp(CreateApp { uid: Some(name("acme")), spec, get_if_exists: false }));
        shard
    }

    pub fn set_forward(&self, seconds: u64) {
        self.ahead_us.fetch_add(seconds * 1_000_000, Relaxed);
    }

    pub fn apply(&self, command: Command) -> Reply {
        let mut state = self.state.lock();
        let (machine, rows) = &mut *state;
        let stamp = ShardTime(1_000_000 + self.began.elapsed().as_micros() as u64 + self.ahead_us.load(Relaxed));
        let mut replies = machine.apply(rows, &EntryBatch { stamp, commands: vec![command], term: 0 }).unwrap();
        let moved = machine.take_changed_keys();
        self.touched.lock().extend(moved.iter().filter_map(|row| endpoint_of(row)));
        self.came.notify_one();
        replies.remove(0)
    }

    pub fn act(&self, action: WebhookAction) -> WebhookReply {
        let command = WebhookCommand { action, request: None, nonce: [7; 6], wall_ms: 1, trace: None };
        match self.apply(Command::Webhook(Box::new(command))) {
            Reply::Webhook(reply) => *reply,
            other => panic!("{other:?}"),
        }
    }

    pub fn query(&self, query: WebhookQuery) -> WebhookAnswer {
        match answer(ShardId(1), &self.state.lock().1, &Query::Webhook(query)).unwrap() {
            Answer::Webhook(answer) => answer,
            other => panic!("{other:?}"),
        }
    }

    pub fn endpoint(&self, url: &str) -> EndpointId {
        self.endpoint_with(url, None)
    }

    pub fn endpoint_with(&self, url: &str, rate_limit: Option<u32>) -> EndpointId {
        let spec = EndpointSpec {
            url: url.to_owned(),
            password: None,
            description: String::new(),
            rate_limit,
            disabled: false,
            event_types: None,
            channels: Some([url.to_owned()].into()),
            metadata: BTreeMap::new(),
            ordering: DeliveryOrder::BestEffort,
            retry_schedule_s: None,
            polled: false,
            options: Default::default(),
        };
        let (uid, headers, secret) = (None, Headers::new(), secret(1));
        let create = CreateEndpoint { app: acme(), uid, spec, headers, secret, retention_us: 1 };
        match self.act(WebhookAction::CreateEndpoint(create)) {
            WebhookReply::Endpoint { endpoint, .. } => endpoint.id,
            other => panic!("{other:?}"),
        }
    }

    pub fn patch(&self, endpoint: EndpointId, patch: EndpointPatch) {
        let endpoint = EndpointRef::Id(endpoint);
        let reply =
            self.act(WebhookAction::PatchEndpoint(PatchEndpoint { app: acme(), endpoint, patch, retention_us: 1 }));
        assert!(matches!(reply, WebhookReply::Endpoint { .. }), "{reply:?}");
    }

    pub fn is_disabled(&self, endpoint: EndpointId) -> bool {
        match self.query(WebhookQuery::Endpoint { app: acme(), endpoint: EndpointRef::Id(endpoint) }) {
            WebhookAnswer::Endpoint(endpoint) => endpoint.spec.disabled,
            other => panic!("{other:?}"),
        }
    }

    /// Publishes a message to the endpoint with this URL.
    pub fn publish(&self, url: &str, payload: &str) -> MessageId {
        let message = NewMessage {
            event_type: name("invoice.paid"),
            event_id: None,
            channels: vec![url.to_owned()],
            tags: Vec::new(),
            payload: Bytes::copy_from_slice(payload.as_bytes()),
            payload_retention_us: None,
            ordering_key: None,
            plain_digest: None,
        };
        match self.act(WebhookAction::Publish(Publish { app: acme(), message, retention_us: 90 * DAY_US, only: None }))
        {
            WebhookReply::Published { message, .. } => message.id,
            other => panic!("{other:?}"),
        }
    }

    /// The attempts of a message, oldest first.
    pub fn attempts(&self, message: MessageId) -> Vec<AttemptView> {
        let query = WebhookQuery::AttemptsOfMessage {
            app: acme(),
            message: MessageRef::Id(message),
            filter: AttemptFilter::default(),
            page: PageRequest { cursor: None, backwards: false, descending: false, limit: 250 },
        };
        match self.query(query) {
            WebhookAnswer::Attempts(page) => page.items,
            other => panic!("{other:?}"),
        }
    }

    /// The number of pending deliveries.
    pub fn pending(&self) -> usize {
        self.state
            .lock()
            .1
            .scan(onceward_core::rows::Table::State, &Kind::Due.prefix(), None, usize::MAX)
            .unwrap()
            .len()
    }
}

impl ShardFeed for FakeShard {
    fn shard(&self) -> ShardId {
        ShardId(1)
    }

    fn leader_terms(&self) -> BoxStream<'static, Option<u64>> {
        let mut terms = self.term.subscribe();
        terms.mark_changed();
        stream::unfold(terms, |mut terms| async move {
            terms.changed().await.ok()?;
            let term = *terms.borrow_and_update();
            Some((term, terms))
        })
        .boxed()
    }

    fn catch_up(&self) -> BoxFuture<'_, bool> {
        std::future::ready(self.leads.load(Relaxed)).boxed()
    }

    fn is_leader(&self) -> bool {
        self.leads.load(Relaxed)
    }

    fn now(&self) -> Option<ShardTime> {
        Some(ShardTime(1_000_000 + self.began.elapsed().as_micros() as u64 + self.ahead_us.load(Relaxed)))
    }

    fn changed_endpoints(&self) -> BoxFuture<'_, ChangedEndpoints> {
        Box::pin(async {
            loop {
                let touched = std::mem::take(&mut *self.touched.lock());
                if !touched.is_empty() {
                    return ChangedEndpoints::Endpoints(touched);
                }
                self.came.notified().await;
            }
        })
    }

    fn read(&self, read: &mut dyn FnMut(&dyn ReadRows) -> Result<(), RowsError>) -> Result<(), RowsError> {
        self.reads.fetch_add(1, Relaxed);
        read(&self.state.lock().1)
    }

    fn record_outcomes(&self, report: RecordOutcomes, _: Instant) -> BoxFuture<'_, RecordResult> {
        self.reports.fetch_add(1, Relaxed);
        Box::pin(async move {
            // A log entry takes about this long.
            tokio::time::sleep(std::time::Duration::from_millis(2)).await;
            let fault = self.report_faults.lock().pop_front();
            if self.term.borrow().is_none() || matches!(fault, Some(ReportFault::Refused)) {
                return RecordResult::NotApplied;
            }
            self.apply(Command::RecordOutcomes(report));
            if fault.is_some() { RecordResult::Unknown } else { RecordResult::Applied }
        })
    }
}

fn endpoint_of(row: &[u8]) -> Option<EndpointKey> {
    if Kind::from_key(row) != Some(Kind::EndpointState) {
        return None;
    }
    let mut ids = keys::parse_ids(row);
    Some(EndpointKey { app: AppId(ids.next()?), endpoint: EndpointId(ids.next()?) })
}

pub fn name(text: &str) -> Name {
    Name::parse(text).unwrap()
}

pub fn acme() -> AppRef {
    AppRef::Uid(name("acme"))
}

pub fn secret(fill: u8) -> Secret {
    Secret::new(SecretKind::Hmac, SealedSecret::Clear(vec![fill; 24].into())).unwrap()
}
