//! Test helpers for webhooks. Most tests need only one application, `acme`, which is also the account of the
//! idempotency keys.

use std::collections::BTreeMap;

use bytes::Bytes;
use onceward_core::{
    codec::{self, keys, keys::Kind},
    command::{Command, Reply},
    format::{Format, RaiseFormat},
    idempotency::{CompleteCommand, CompleteReply, Key, Outbox},
    query::{Answer, Query},
    time::ShardTime,
    trace::TraceContext,
    webhooks::*,
};
use serde::Deserialize;

use super::{
    Shard,
    idempotency::{account, key, response},
    round_trip,
};

pub const DAY_US: u64 = 86_400_000_000;
pub const RETENTION_US: u64 = 90 * DAY_US;
pub const DISABLE_AFTER_US: u64 = 5 * DAY_US;
/// A fixed nonce. Ids need no randomness in tests, because the clock and a counter keep them unique.
pub const NONCE: Nonce = [7; 6];

pub fn name(text: &str) -> Name {
    Name::parse(text).expect("a name")
}

pub fn acme() -> AppRef {
    AppRef::Uid(name("acme"))
}

pub fn sealed(value: &str) -> SealedSecret {
    SealedSecret::Clear(Bytes::copy_from_slice(value.as_bytes()))
}

pub fn secret(fill: u8) -> Secret {
    Secret::new(SecretKind::Hmac, SealedSecret::Clear(vec![fill; 24].into())).expect("24 bytes")
}

/// Returns the spec of an endpoint that subscribes to all messages.
pub fn catch_all_endpoint() -> EndpointSpec {
    EndpointSpec {
        url: "https://receiver.example/hook".to_owned(),
        password: None,
        description: String::new(),
        rate_limit: None,
        disabled: false,
        event_types: None,
        channels: None,
        metadata: BTreeMap::new(),
        ordering: DeliveryOrder::BestEffort,
        retry_schedule_s: None,
        polled: false,
        options: Default::default(),
    }
}

/// Returns the spec of an endpoint that subscribes to these event types and channels. An empty list means all.
pub fn endpoint_subscribed_to(types: &[&str], channels: &[&str]) -> EndpointSpec {
    EndpointSpec {
        event_types: Some(types).filter(|types| !types.is_empty()).map(|all| all.iter().map(|one| name(one)).collect()),
        channels: Some(channels)
            .filter(|channels| !channels.is_empty())
            .map(|all| all.iter().map(|&one| one.to_owned()).collect()),
        ..catch_all_endpoint()
    }
}

pub fn message(payload: &str) -> NewMessage {
    NewMessage {
        event_type: name("invoice.paid"),
        event_id: None,
        channels: Vec::new(),
        tags: Vec::new(),
        payload: Bytes::copy_from_slice(payload.as_bytes()),
        payload_retention_us: None,
        ordering_key: None,
        plain_digest: None,
    }
}

pub fn message_with_id(event_id: &str, payload: &str) -> NewMessage {
    NewMessage { event_id: Some(name(event_id)), ..message(payload) }
}

pub fn answered(status_code: u16) -> ReceiverResponse {
    ReceiverResponse {
        status_code,
        body: "body".to_owned(),
        truncated: false,
        duration_ms: 12,
        started_wall_ms: 1_700_000_000_000,
        url: "https://receiver.example/hook".to_owned(),
        retry_after_ms: None,
    }
}

pub fn outcome(
    endpoint: EndpointKey,
    message: MessageId,
    tries_before: u16,
    verdict: DeliveryVerdict,
) -> DeliveryOutcome {
    let status_code = match verdict {
        DeliveryVerdict::Succeeded => 200,
        DeliveryVerdict::Retry { .. }
        | DeliveryVerdict::Exhausted
        | DeliveryVerdict::Refused
        | DeliveryVerdict::Probed => 500,
        DeliveryVerdict::Postponed { .. } => 429,
        DeliveryVerdict::Gone => 410,
    };
    DeliveryOutcome {
        app: endpoint.app,
        endpoint: endpoint.endpoint,
        message,
        tries_before,
        resends_requested: None,
        nonce: NONCE,
        response: answered(status_code),
        verdict,
    }
}

pub fn full_page() -> PageRequest {
    PageRequest { cursor: None, backwards: false, descending: false, limit: 250 }
}

/// A delivery as decoded from its row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoredDelivery {
    pub sequence: u64,
    pub tries: u16,
    pub status: DeliveryStatus,
    pub due: Option<ShardTime>,
    /// Its queue and its ticket, and whether it blocks the queue.
    pub queue_position: Option<([u8; 16], u64, bool)>,
}

impl StoredDelivery {
    pub fn read(bytes: &[u8]) -> StoredDelivery {
        type QueuePosition = (Bytes, u64, bool);
        #[derive(Deserialize)]
        #[expect(dead_code, reason = "some fields are only there for their places")]
        struct Row(
            u64,
            u16,
            DeliveryStatus,
            Option<(ShardTime, u64)>,
            Option<DeliveryStatus>,
            u16,
            Option<QueuePosition>,
            #[serde(default)] Option<TraceContext>,
            #[serde(default)] serde::de::IgnoredAny,
            #[serde(default)] serde::de::IgnoredAny,
            #[serde(default)] serde::de::IgnoredAny,
        );
        let Row(sequence, tries, status, due, _, _, queue_position, ..) =
            codec::decode(bytes).expect("a delivery's row");
        let queue_position =
            queue_position.map(|(queue, ticket, blocks)| (queue[..].try_into().expect("16 bytes"), ticket, blocks));
        StoredDelivery { sequence, tries, status, due: due.map(|(at, _)| at), queue_position }
    }
}

impl Shard {
    /// A data shard with the application `acme`.
    pub fn with_acme() -> Shard {
        let mut shard = Shard::data();
        shard.app("acme");
        shard
    }

    /// Upgrades the shard to format 3.
    pub fn upgrade_to_format_3(&mut self) {
        self.apply(RaiseFormat { to: Format::THREE }.into());
    }

    pub fn webhook(&self, action: WebhookAction) -> WebhookCommand {
        WebhookCommand { action, request: None, nonce: NONCE, wall_ms: self.wall_ms(), trace: None }
    }

    pub fn act(&mut self, action: WebhookAction) -> WebhookReply {
        let command = self.webhook(action);
        self.webhook_reply(command)
    }

    /// Applies an action with an `idempotency-key`. The fingerprint identifies the request.
    pub fn act_once(&mut self, scope: &str, key: &str, fingerprint: u8, action: WebhookAction) -> WebhookReply {
        let key = Key::parse(key).expect("a key");
        let request = RequestIdempotencyKey { scope: scope.to_owned(), key, fingerprint: [fingerprint; 32] };
        let command = WebhookCommand { request: Some(request), ..self.webhook(action) };
        self.webhook_reply(command)
    }

    fn webhook_reply(&mut self, command: WebhookCommand) -> WebhookReply {
        match self.apply(Command::Webhook(Box::new(command))) {
            Reply::Webhook(reply) => *reply,
            other => panic!("{other:?}"),
        }
    }

    /// Applies an action that must be refused, asserts that no row has changed, and returns the reason.
    pub fn refused(&mut self, action: WebhookAction) -> WebhookRefusal {
        self.apply_all(vec![]);
        let rows = self.rows.clone();
        match self.act(action) {
            WebhookReply::Refused(refusal) => {
                assert_eq!(self.rows, rows);
                refusal
            }
            other => panic!("{other:?}"),
        }
    }

    pub fn app(&mut self, uid: &str) -> AppView {
        self.create_app(Some(uid))
    }

    pub fn create_app(&mut self, uid: Option<&str>) -> AppView {
        let create = CreateApp { uid: uid.map(name), spec: app_spec("Acme"), get_if_exists: false };
        match self.act(WebhookAction::CreateApp(create)) {
            WebhookReply::App { app, created: true } => app,
            other => panic!("{other:?}"),
        }
    }

    pub fn app_id(&self) -> AppId {
        match self.query_webhooks(WebhookQuery::App { app: acme() }) {
            WebhookAnswer::App(app) => app.id,
            other => panic!("{other:?}"),
        }
    }

    /// Creates an endpoint of `acme`.
    pub fn endpoint(&mut self, spec: EndpointSpec) -> EndpointKey {
        self.endpoint_of(acme(), None, spec)
    }

    pub fn endpoint_of(&mut self, app: AppRef, uid: Option<&str>, spec: EndpointSpec) -> EndpointKey {
        match self.act(creating(app.clone(), uid, spec)) {
            WebhookReply::Endpoint { endpoint, created: true } => {
                let app = if app == AppRef::Operational { AppId::OPERATIONAL } else { self.app_id_of(app) };
                EndpointKey { app, endpoint: endpoint.id }
            }
            other => panic!("{other:?}"),
        }
    }

    fn app_id_of(&self, app: AppRef) -> AppId {
        match self.query_webhooks(WebhookQuery::App { app }) {
            WebhookAnswer::App(app) => app.id,
            other => panic!("{other:?}"),
        }
    }

    pub fn patch(&mut self, endpoint: EndpointKey, patch: EndpointPatch) -> EndpointView {
        let endpoint = EndpointRef::Id(endpoint.endpoint);
        match self.act(WebhookAction::PatchEndpoint(PatchEndpoint {
            app: acme(),
            endpoint,
            patch,
            retention_us: RETENTION_US,
        })) {
            WebhookReply::Endpoint { endpoint, created: false } => endpoint,
            other => panic!("{other:?}"),
        }
    }

    pub fn set_disabled(&mut self, endpoint: EndpointKey, disabled: bool) {
        let patch = EndpointPatch { disabled: Some(disabled), ..EndpointPatch::default() };
        assert_eq!(self.patch(endpoint, patch).spec.disabled, disabled);
    }

    pub fn delete_endpoint(&mut self, endpoint: EndpointKey) {
        let endpoint = EndpointRef::Id(endpoint.endpoint);
        let delete =
            WebhookAction::DeleteEndpoint(DeleteEndpoint { app: acme(), endpoint, retention_us: RETENTION_US });
        assert_eq!(self.act(delete), WebhookReply::Done);
    }

    pub fn rotate(&mut self, endpoint: EndpointKey, secret: Secret, grace_us: u64) -> WebhookReply {
        let endpoint = EndpointRef::Id(endpoint.endpoint);
        self.act(WebhookAction::RotateSecret(RotateSecret {
            app: acme(),
            endpoint,
            secret,
            grace_us,
            retention_us: RETENTION_US,
        }))
    }

    /// Publishes a message that must not be a duplicate.
    pub fn publish(&mut self, message: NewMessage) -> MessageId {
        match self.publish_again(message) {
            (id, false) => id,
            (id, true) => panic!("{id} was published before"),
        }
    }

    /// Publishes a message, and returns its id and whether it was a duplicate.
    pub fn publish_again(&mut self, message: NewMessage) -> (MessageId, bool) {
        match self.act(publishing(message)) {
            WebhookReply::Published { message, repeated } => (message.id, repeated),
            other => panic!("{other:?}"),
        }
    }

    /// Completes the key `k` and publishes `messages` with it.
    pub fn complete_with(&mut self, token: u64, messages: Vec<NewMessage>) -> CompleteReply {
        let publishing = Outbox { messages, retention_us: RETENTION_US, nonce: NONCE, event: None };
        let (account, key, response, wall_ms) = (account("acme"), key("k"), response("ok"), self.wall_ms());
        match self.apply(Command::Complete(CompleteCommand {
            account,
            key,
            token,
            response: response.into(),
            wall_ms,
            publishing,
            trace: None,
        })) {
            Reply::Complete(reply) => reply,
            other => panic!("{other:?}"),
        }
    }

    pub fn recording(&self, outcomes: Vec<DeliveryOutcome>) -> RecordOutcomes {
        let wall_ms = self.wall_ms();
        RecordOutcomes { outcomes, disable_after_us: DISABLE_AFTER_US, retention_us: RETENTION_US, wall_ms }
    }

    /// Reports outcomes; returns how many of them changed something.
    pub fn report(&mut self, outcomes: Vec<DeliveryOutcome>) -> u32 {
        let command = Command::RecordOutcomes(self.recording(outcomes));
        match self.apply(command) {
            Reply::RecordOutcomes { recorded } => recorded,
            other => panic!("{other:?}"),
        }
    }

    /// Reports the outcome of the attempt that a dispatcher would make now, and asserts that it is recorded.
    pub fn report_one(
        &mut self,
        endpoint: EndpointKey,
        message: MessageId,
        tries_before: u16,
        verdict: DeliveryVerdict,
    ) {
        let asked =
            pending_delivery(&self.rows, endpoint, message).unwrap().and_then(|pending| pending.resends_requested);
        let outcome = DeliveryOutcome { resends_requested: asked, ..outcome(endpoint, message, tries_before, verdict) };
        assert_eq!(self.report(vec![outcome]), 1);
    }

    /// Copies these operational endpoints, as of a revision; returns the revision that the shard has then.
    pub fn copy_operational(&mut self, revision: u64, endpoints: Vec<OperationalEndpoint>) -> u64 {
        match self.apply(Command::CopyOperationalEndpoints(CopyOperationalEndpoints { revision, endpoints })) {
            Reply::CopyOperationalEndpoints { revision } => revision,
            other => panic!("{other:?}"),
        }
    }

    pub fn query_webhooks(&self, query: WebhookQuery) -> WebhookAnswer {
        match round_trip(self.run_query(round_trip(Query::Webhook(query)))) {
            Answer::Webhook(answer) => answer,
            other => panic!("{other:?}"),
        }
    }

    pub fn view_of(&self, endpoint: EndpointKey) -> EndpointView {
        match self.query_webhooks(WebhookQuery::Endpoint { app: acme(), endpoint: EndpointRef::Id(endpoint.endpoint) })
        {
            WebhookAnswer::Endpoint(view) => view,
            other => panic!("{other:?}"),
        }
    }

    /// Begins a job over all messages of an endpoint.
    pub fn job(&mut self, endpoint: EndpointKey, which: JobSelection) -> JobId {
        let (app, filter) = (AppRef::Id(endpoint.app), MessageFilter::default());
        let endpoint = EndpointRef::Id(endpoint.endpoint);
        match self.act(WebhookAction::StartJob(StartJob { app, endpoint, which, filter })) {
            WebhookReply::Job(job) => job.id,
            other => panic!("{other:?}"),
        }
    }

    pub fn job_view(&self, job: JobId) -> JobView {
        match self.query_webhooks(WebhookQuery::Job { job }) {
            WebhookAnswer::Job(job) => job,
            other => panic!("{other:?}"),
        }
    }

    pub fn payload_of(&self, message: MessageId) -> Option<Bytes> {
        let message = MessageRef::Id(message);
        match self.query_webhooks(WebhookQuery::Message { app: acme(), message, with_payload: true }) {
            WebhookAnswer::Message(message) => message.payload,
            other => panic!("{other:?}"),
        }
    }

    pub fn attempts_of(&self, message: MessageId) -> Vec<AttemptView> {
        let (message, filter, page) = (MessageRef::Id(message), AttemptFilter::default(), full_page());
        match self.query_webhooks(WebhookQuery::AttemptsOfMessage { app: acme(), message, filter, page }) {
            WebhookAnswer::Attempts(page) => page.items,
            other => panic!("{other:?}"),
        }
    }

    pub fn deliveries_of(&self, message: MessageId) -> Vec<DeliveryView> {
        match self.query_webhooks(WebhookQuery::Deliveries {
            app: acme(),
            message: MessageRef::Id(message),
            page: full_page(),
        }) {
            WebhookAnswer::Deliveries(page) => page.items,
            other => panic!("{other:?}"),
        }
    }

    /// Returns the status of a message's delivery to an endpoint, or `None` if the endpoint did not match it.
    pub fn status(&self, endpoint: EndpointKey, message: MessageId) -> Option<DeliveryStatus> {
        self.delivery(endpoint, message).map(|delivery| delivery.status)
    }

    pub fn delivery(&self, endpoint: EndpointKey, message: MessageId) -> Option<StoredDelivery> {
        self.rows.state.get(&keys::delivery(endpoint, message)).map(|bytes| StoredDelivery::read(bytes))
    }

    /// Returns all pending deliveries of an endpoint, due or not.
    pub fn pending(&self, endpoint: EndpointKey) -> Vec<DueIndexEntry> {
        let (found, _) =
            due_deliveries(&self.rows, endpoint, ShardTime(u64::MAX), None, 10_000).expect("memory rows are sound");
        found.iter().map(|due| due.item).collect()
    }

    /// Returns the messages that are due for an endpoint now.
    pub fn due_now(&self, endpoint: EndpointKey) -> Vec<MessageId> {
        let (found, _) =
            due_deliveries(&self.rows, endpoint, ShardTime(self.now), None, 10_000).expect("memory rows are sound");
        found.iter().map(|due| due.item.message).collect()
    }

    pub fn target_of(&self, endpoint: EndpointKey) -> Option<DeliveryTarget> {
        read_delivery_target(&self.rows, endpoint, ShardTime(self.now)).expect("memory rows are sound")
    }

    /// Secrets that a delivery would be signed with at this moment.
    pub fn secrets_of(&self, endpoint: EndpointKey) -> Vec<Secret> {
        self.target_of(endpoint).expect("a target").secrets
    }

    pub fn rows_of(&self, kind: Kind) -> usize {
        self.rows
            .state
            .range(Bytes::copy_from_slice(&kind.prefix())..)
            .take_while(|(key, _)| key[0] == kind as u8)
            .count()
    }

    /// Returns the payloads of the messages to operational endpoints, oldest first.
    pub fn notices(&self) -> Vec<serde_json::Value> {
        let prefix = keys::app_rows_prefix(Kind::Payload, AppId::OPERATIONAL);
        let rows = self.rows.state.range(prefix.clone()..).take_while(|(key, _)| key.starts_with(&prefix));
        rows.map(|(_, payload)| serde_json::from_slice(payload).expect("JSON")).collect()
    }

    /// Asserts that the due index has each pending delivery of an existing endpoint once, at its due time. Its only
    /// other entries may belong to endpoints that are being removed. Deliveries that wait for others are in their queue
    /// instead. Every pending delivery has its payload.
    pub(super) fn assert_pending_deliveries_are_indexed(&self) {
        let of_kind = |kind: Kind| {
            let from = Bytes::copy_from_slice(&kind.prefix());
            self.rows.state.range(from..).take_while(move |(key, _)| key[0] == kind as u8)
        };
        let is_there = |endpoint: EndpointKey| self.rows.state.contains_key(&keys::endpoint(endpoint));
        let (mut pending, mut queued) = (0, 0);
        for (row, value) in of_kind(Kind::Delivery) {
            let ids: Vec<Id> = keys::parse_ids(row).collect();
            let (endpoint, message) =
                (EndpointKey { app: AppId(ids[0]), endpoint: EndpointId(ids[2]) }, MessageId(ids[1]));
            let delivery = StoredDelivery::read(value);
            assert!(delivery.due.is_none() || delivery.status == DeliveryStatus::Pending, "{delivery:?}");
            if delivery.status != DeliveryStatus::Pending || !is_there(endpoint) {
                continue;
            }
            let Some(at) = delivery.due else {
                let (queue, ticket, blocks) = delivery.queue_position.expect("it is due or waits for others");
                assert!(
                    !blocks && self.rows.state.contains_key(&keys::queued_message(endpoint, &queue, ticket)),
                    "{delivery:?}"
                );
                queued += 1;
                continue;
            };
            let item = DueIndexEntry { at, message };
            assert!(self.rows.state.contains_key(&keys::delivery_due(endpoint, item)), "{delivery:?} is never due");
            assert!(self.rows.state.contains_key(&keys::payload(endpoint.app, message)), "{delivery:?} has no payload");
            pending += 1;
        }
        let due = of_kind(Kind::Due).filter_map(|(row, _)| keys::parse_delivery_due(row));
        assert_eq!(due.filter(|(endpoint, _)| is_there(*endpoint)).count(), pending, "nothing else is due");
        let endpoint_of = |row: &Bytes| {
            let ids: Vec<Id> = keys::parse_ids(row).take(2).collect();
            EndpointKey { app: AppId(ids[0]), endpoint: EndpointId(ids[1]) }
        };
        let waiting = of_kind(Kind::Queued).filter(|(row, _)| is_there(endpoint_of(row)));
        assert_eq!(waiting.count(), queued, "nothing else waits");
    }
}

pub fn app_spec(name: &str) -> AppSpec {
    AppSpec { name: name.to_owned(), rate_limit: None, metadata: BTreeMap::new() }
}

pub fn creating(app: AppRef, uid: Option<&str>, spec: EndpointSpec) -> WebhookAction {
    let (uid, headers, secret, retention_us) = (uid.map(name), Headers::new(), secret(1), RETENTION_US);
    WebhookAction::CreateEndpoint(CreateEndpoint { app, uid, spec, headers, secret, retention_us })
}

pub fn publishing(message: NewMessage) -> WebhookAction {
    WebhookAction::Publish(Publish { app: acme(), message, retention_us: RETENTION_US, only: None })
}

/// Returns an operational endpoint that subscribes to everything. `id` must be that of an endpoint of the system shard.
pub fn operational(id: EndpointId) -> OperationalEndpoint {
    OperationalEndpoint {
        id,
        uid: None,
        spec: catch_all_endpoint(),
        headers: Headers::new(),
        secret: secret(9),
        previous_secrets: Vec::new(),
        created_wall_ms: 1,
        updated_wall_ms: 1,
    }
}

/// Returns endpoint ids generated by a system shard.
pub fn operational_ids(number: usize) -> Vec<EndpointId> {
    let mut system = Shard::system();
    (0..number).map(|_| system.endpoint_of(AppRef::Operational, None, catch_all_endpoint()).endpoint).collect()
}

pub fn operational_key(endpoint: EndpointId) -> EndpointKey {
    EndpointKey { app: AppId::OPERATIONAL, endpoint }
}

/// An event as [`receiving`] makes it, for a subscriber with this number, at this URL.
pub fn receiving_for(event_id: &str, subscriber: u8, target: &str) -> WebhookAction {
    let WebhookAction::Receive(mut event) = receiving(event_id, "") else { unreachable!("it receives") };
    let route =
        RouteAtArrival { path: "/hooks".to_owned().try_into().unwrap(), secrets: vec![1, 2], verified_by: vec![2] };
    let request =
        ReceivedRequest { target: target.to_owned(), headers: Vec::new(), body: Bytes::new(), route: Some(route) };
    (event.message.payload, event.digest) = (codec::encode(&request), Some([subscriber; 32].into()));
    WebhookAction::Receive(event)
}

/// An event as [`receiving_for`] makes it, from format 6 on. The first of the `secrets` has verified it, and the others
/// are related to that. The route has the secrets 1 and 2.
pub fn receiving_signed(event_id: &str, secrets: &[u32], ordering_key: Option<&str>) -> WebhookAction {
    let WebhookAction::Receive(mut event) = receiving_for(event_id, 1, "/hooks") else { unreachable!("it receives") };
    event.message.ordering_key = ordering_key.map(str::to_owned);
    event.subscriber = Some(Box::new(onceward_core::webhooks::InboxSubscriber {
        event: std::array::from_fn(|at| event_id.as_bytes().get(at).copied().unwrap_or_default()).into(),
        names: [[1; 32].into(), [2; 32].into()],
        verified_by: secrets[..1].to_vec(),
        related: secrets[1..].to_vec(),
        others: [1, 2].into_iter().filter(|secret| !secrets.contains(secret)).collect(),
    }));
    WebhookAction::Receive(event)
}

/// An event for the inbox `api/stripe`, which is kept for [`RETENTION_US`].
pub fn receiving(event_id: &str, body: &str) -> WebhookAction {
    let headers = vec![("content-type".to_owned(), Bytes::from_static(b"text/plain"))];
    let request = ReceivedRequest { target: "/hooks?a".to_owned(), headers, body: body.to_owned().into(), route: None };
    let message = NewMessage { payload: onceward_core::codec::encode(&request), ..message_with_id(event_id, "") };
    let [gate, name] = ["api", "stripe"].map(|name| InboxName::parse(name).unwrap());
    WebhookAction::Receive(ReceiveEvent {
        inbox: QualifiedInboxName::new(&gate, &name),
        message,
        retention_us: RETENTION_US,
        digest: None,
        subscriber: None,
    })
}
