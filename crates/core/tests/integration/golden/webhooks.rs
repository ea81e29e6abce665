//! Webhook fixtures for the golden tests: every command, reply, query, answer and row key, and shards that contain
//! every kind of row.

use std::collections::BTreeMap;

use bytes::Bytes;
use onceward_core::{
    codec::keys as k,
    command::*,
    idempotency::{CompleteCommand, CompleteReply, Outbox, PublishedMessage},
    query::{Answer, Query},
    time::ShardTime,
    webhooks::*,
};

use crate::kit::{
    Shard,
    idempotency::{account, key, response},
    webhooks::{
        DAY_US, NONCE, RETENTION_US, acme, answered, catch_all_endpoint, creating, full_page, message_with_id, name,
        operational, outcome, publishing, sealed, secret,
    },
};

const WALL_MS: u64 = 1_700_000_000_000;
const APP: &str = "app_000000000000001AbvLS5ieAWTS";
const ENDPOINT: &str = "ep_000000000000001AbvLS5ieAWTT";
const MESSAGE: &str = "msg_000000000000001AbvLS5ieAWTU";
const ATTEMPT: &str = "atmpt_000000000000001AbvLS5ieAWTV";

fn app_id() -> AppId {
    AppId::parse(APP).unwrap()
}

fn endpoint_id() -> EndpointId {
    EndpointId::parse(ENDPOINT).unwrap()
}

fn message_id() -> MessageId {
    MessageId::parse(MESSAGE).unwrap()
}

fn attempt_id() -> DeliveryAttemptId {
    DeliveryAttemptId::parse(ATTEMPT).unwrap()
}

fn job_id() -> JobId {
    JobId::parse("qtask_000000000000001AbvLS5ieAWTW").unwrap()
}

fn portal_token() -> PortalTokenId {
    PortalTokenId::parse("appsk_000000000000001AbvLS5ieAWTX").unwrap()
}

fn metadata() -> BTreeMap<String, String> {
    [("ü".to_owned(), "1".to_owned())].into()
}

fn app_spec() -> AppSpec {
    AppSpec { name: "Acme".to_owned(), rate_limit: Some(100), metadata: metadata() }
}

fn endpoint_spec() -> EndpointSpec {
    EndpointSpec {
        url: "https://receiver.example/hook?a=b".to_owned(),
        password: None,
        description: "ü".to_owned(),
        rate_limit: Some(50),
        disabled: true,
        event_types: Some([name("invoice.paid")].into()),
        channels: Some(["eu".to_owned()].into()),
        metadata: metadata(),
        ordering: DeliveryOrder::FifoByKey,
        retry_schedule_s: Some(vec![5, 300]),
        polled: false,
        options: Default::default(),
    }
}

fn headers() -> Headers {
    let text = Bytes::from_static(b"encrypted, and a tag");
    let encrypted = SealedSecret::Encrypted { key: 1, nonce: [5; 24], text };
    [("X-Clear".to_owned(), sealed("value")), ("X-Key".to_owned(), encrypted)].into()
}

fn event_type_spec() -> EventTypeSpec {
    EventTypeSpec {
        description: "An invoice was paid".to_owned(),
        archived: false,
        deprecated: true,
        feature_flag: Some(name("beta")),
        group_name: Some(name("invoice")),
        schemas: Some("{\"1\":{}}".to_owned()),
        validates: true,
    }
}

fn new_message() -> NewMessage {
    NewMessage {
        event_type: name("invoice.paid"),
        event_id: Some(name("evt-1")),
        channels: vec!["eu".to_owned()],
        tags: vec!["t".to_owned()],
        payload: Bytes::from_static("{\"id\": \"ü\"}".as_bytes()),
        payload_retention_us: Some(DAY_US),
        ordering_key: Some("order-1".to_owned()),
        plain_digest: None,
    }
}

fn actions() -> Vec<WebhookAction> {
    let (by_id, by_uid) = (AppRef::Id(app_id()), acme());
    let (endpoint, of_uid) = (EndpointRef::Id(endpoint_id()), EndpointRef::Uid(name("hook")));
    let full_patch = EndpointPatch {
        options: Default::default(),
        uid: Some(Some(name("new"))),
        url: Some("https://ann:****@other.example".to_owned()),
        password: Some(sealed("p")),
        description: Some(String::new()),
        rate_limit: Some(Some(1)),
        disabled: Some(false),
        event_types: Some(None),
        channels: Some(Some(["us".to_owned()].into())),
        metadata: Some(BTreeMap::new()),
        ordering: Some(DeliveryOrder::Fifo),
        retry_schedule_s: Some(None),
    };
    let app_patch = AppPatch {
        name: Some("New".to_owned()),
        rate_limit: Some(None),
        metadata: Some(metadata()),
        uid: Some(Some(name("acme"))),
    };
    let event_type_patch = EventTypePatch {
        description: Some(String::new()),
        archived: Some(true),
        deprecated: Some(false),
        feature_flag: Some(None),
        group_name: Some(Some(name("g"))),
        schemas: Some(None),
        validates: Some(false),
    };
    let set = [("X-Key".to_owned(), Some(sealed("v"))), ("X-Gone".to_owned(), None)];
    let of_type = || name("invoice.paid");
    let mut actions = vec![
        WebhookAction::CreateApp(CreateApp { uid: Some(name("acme")), spec: app_spec(), get_if_exists: true }),
        WebhookAction::PutApp(PutApp { app: by_uid.clone(), uid: None, spec: app_spec() }),
        WebhookAction::PatchApp(PatchApp { app: by_id.clone(), patch: app_patch }),
        WebhookAction::PatchApp(PatchApp { app: by_id.clone(), patch: AppPatch::default() }),
        WebhookAction::DeleteApp { app: by_id.clone() },
        WebhookAction::CreateEndpoint(CreateEndpoint {
            app: by_uid.clone(),
            uid: Some(name("hook")),
            spec: endpoint_spec(),
            headers: headers(),
            secret: secret(1),
            retention_us: RETENTION_US,
        }),
        creating(AppRef::Operational, None, catch_all_endpoint()),
        WebhookAction::PutEndpoint(PutEndpoint {
            app: by_id.clone(),
            endpoint: of_uid.clone(),
            uid: None,
            spec: endpoint_spec(),
            secret: secret(2),
            retention_us: RETENTION_US,
        }),
        WebhookAction::PatchEndpoint(PatchEndpoint {
            app: by_id.clone(),
            endpoint: endpoint.clone(),
            patch: full_patch,
            retention_us: RETENTION_US,
        }),
        WebhookAction::DeleteEndpoint(DeleteEndpoint {
            app: by_id.clone(),
            endpoint: endpoint.clone(),
            retention_us: RETENTION_US,
        }),
        WebhookAction::SetHeaders(SetHeaders {
            app: by_id.clone(),
            endpoint: of_uid,
            patch: true,
            headers: set.into(),
        }),
        WebhookAction::RotateSecret(RotateSecret {
            app: by_uid,
            endpoint,
            secret: secret(3),
            grace_us: DAY_US,
            retention_us: RETENTION_US,
        }),
        WebhookAction::Publish(Publish { app: by_id, message: new_message(), retention_us: RETENTION_US, only: None }),
    ];
    actions.extend(
        [
            EventTypeChange::Create { name: of_type(), spec: event_type_spec() },
            EventTypeChange::Put { name: of_type(), spec: event_type_spec() },
            EventTypeChange::Patch { name: of_type(), patch: event_type_patch },
            EventTypeChange::Delete { name: of_type(), expunge: true },
        ]
        .map(WebhookAction::EventType),
    );
    let (app, message, endpoint) = (acme(), MessageRef::Id(message_id()), EndpointRef::Id(endpoint_id()));
    let filter = MessageFilter { after_wall_ms: Some(WALL_MS), ..MessageFilter::default() };
    actions.extend([
        WebhookAction::Publish(Publish {
            app: app.clone(),
            message: new_message(),
            retention_us: RETENTION_US,
            only: Some(endpoint.clone()),
        }),
        WebhookAction::ExpungeMessage(ExpungeMessage { app: app.clone(), message: message.clone() }),
        WebhookAction::ExpungeAttempt(ExpungeAttempt {
            app: app.clone(),
            message: message.clone(),
            attempt: attempt_id(),
        }),
        WebhookAction::Resend(Resend { app: app.clone(), message: message.clone(), endpoint: endpoint.clone() }),
        WebhookAction::Skip(SkipDelivery { app: app.clone(), message, endpoint: endpoint.clone() }),
        WebhookAction::CancelOrResumeJob(CancelOrResumeJob { job: job_id(), cancel: true }),
        WebhookAction::CreatePortalToken(CreatePortalToken {
            app: acme(),
            hash: [9; 32],
            ttl_us: DAY_US,
            feature_flags: vec![name("beta")],
        }),
        WebhookAction::DeletePortalToken { token: portal_token() },
    ]);
    actions.extend([ConsumerPosition::Committed(7), ConsumerPosition::Number(0), ConsumerPosition::Time(WALL_MS)].map(
        |to| {
            let (app, endpoint, consumer) = (app.clone(), endpoint.clone(), name("billing"));
            WebhookAction::SetConsumerPosition(SetConsumerPosition { app, endpoint, consumer, to })
        },
    ));
    actions.extend([JobSelection::Failed, JobSelection::Succeeded, JobSelection::Sent, JobSelection::Missing].map(
        |which| {
            let (app, endpoint, filter) = (app.clone(), endpoint.clone(), filter.clone());
            WebhookAction::StartJob(StartJob { app, endpoint, which, filter })
        },
    ));
    actions
}

fn job_view() -> JobView {
    JobView {
        id: job_id(),
        app: app_id(),
        endpoint: endpoint_id(),
        which: JobSelection::Failed,
        state: JobState::Running,
        looked_at: 2_000,
        sent: 300,
        created_wall_ms: WALL_MS,
        updated_wall_ms: WALL_MS + 1,
    }
}

fn outcomes() -> RecordOutcomes {
    let endpoint = EndpointKey { app: app_id(), endpoint: endpoint_id() };
    let verdicts = [
        DeliveryVerdict::Succeeded,
        DeliveryVerdict::Retry { after_us: 5_000_000 },
        DeliveryVerdict::Exhausted,
        DeliveryVerdict::Refused,
        DeliveryVerdict::Gone,
    ];
    RecordOutcomes {
        outcomes: verdicts.map(|verdict| outcome(endpoint, message_id(), 3, verdict)).into(),
        disable_after_us: 5 * DAY_US,
        retention_us: RETENTION_US,
        wall_ms: WALL_MS,
    }
}

fn operational_endpoint() -> OperationalEndpoint {
    OperationalEndpoint {
        uid: Some(name("ops")),
        headers: headers(),
        previous_secrets: vec![(secret(4), DAY_US)],
        ..operational(endpoint_id())
    }
}

pub fn commands() -> Vec<Command> {
    let request = RequestIdempotencyKey { scope: "token".to_owned(), key: key("8e03978e-40d5"), fingerprint: [5; 32] };
    let command_for = |action: WebhookAction, request: Option<RequestIdempotencyKey>| {
        Command::Webhook(Box::new(WebhookCommand {
            action,
            request,
            nonce: [1, 2, 3, 4, 5, 255],
            wall_ms: WALL_MS,
            trace: None,
        }))
    };
    let mut commands: Vec<Command> = actions().into_iter().map(|action| command_for(action, None)).collect();
    commands.push(command_for(actions().remove(12), Some(request)));
    commands.push(Command::RecordOutcomes(outcomes()));
    let copy = CopyOperationalEndpoints { revision: 7, endpoints: vec![operational_endpoint()] };
    commands.push(Command::CopyOperationalEndpoints(copy));
    commands.push(Command::Complete(CompleteCommand {
        account: account("acme"),
        key: key("k"),
        token: 4_711,
        response: response("ok").into(),
        wall_ms: WALL_MS,
        publishing: Outbox { messages: vec![new_message()], retention_us: RETENTION_US, nonce: NONCE, event: None },
        trace: None,
    }));
    commands
}

fn app_view() -> AppView {
    let (created_wall_ms, updated_wall_ms) = (WALL_MS, WALL_MS + 1);
    AppView { id: app_id(), uid: Some(name("acme")), spec: app_spec(), created_wall_ms, updated_wall_ms }
}

fn endpoint_view() -> EndpointView {
    let (created_wall_ms, updated_wall_ms) = (WALL_MS, WALL_MS + 1);
    EndpointView { id: endpoint_id(), uid: Some(name("hook")), spec: endpoint_spec(), created_wall_ms, updated_wall_ms }
}

fn event_type_view() -> EventTypeView {
    let (created_wall_ms, updated_wall_ms) = (WALL_MS, WALL_MS + 1);
    EventTypeView { name: name("invoice.paid"), spec: event_type_spec(), created_wall_ms, updated_wall_ms }
}

fn message_view(payload: Option<Bytes>) -> MessageView {
    let NewMessage { event_type, event_id, channels, tags, ordering_key, .. } = new_message();
    let created_wall_ms = WALL_MS;
    let (id, arrivals) = (message_id(), None);
    MessageView { id, event_id, event_type, channels, tags, created_wall_ms, payload, ordering_key, arrivals }
}

pub fn replies() -> Vec<Reply> {
    let refusals = [
        WebhookRefusal::NoApp,
        WebhookRefusal::NoEndpoint,
        WebhookRefusal::NoEventType,
        WebhookRefusal::NoMessage,
        WebhookRefusal::NoAttempt,
        WebhookRefusal::NoJob,
        WebhookRefusal::NoPayload,
        WebhookRefusal::Taken,
        WebhookRefusal::UidFixed,
        WebhookRefusal::TooMany { max: 100 },
        WebhookRefusal::PasswordHidden,
        WebhookRefusal::NotPolled,
        WebhookRefusal::TooManyDeliveries { max: 4_000 },
        WebhookRefusal::HeadersTooLarge,
        WebhookRefusal::TooManySecrets,
        WebhookRefusal::EventIdTaken,
        WebhookRefusal::RequestMismatch,
    ];
    let mut replies = vec![
        WebhookReply::App { app: app_view(), created: true },
        WebhookReply::Endpoint { endpoint: endpoint_view(), created: false },
        WebhookReply::EventType { event_type: event_type_view(), created: true },
        WebhookReply::Published { message: message_view(None), repeated: true },
        WebhookReply::Job(job_view()),
        WebhookReply::PortalToken(portal_token()),
        WebhookReply::Consumer { number: 7 },
        WebhookReply::Done,
    ];
    replies.extend(refusals.map(WebhookReply::Refused));
    let mut replies: Vec<Reply> = replies.into_iter().map(|reply| Reply::Webhook(Box::new(reply))).collect();
    let messages = vec![
        PublishedMessage { id: message_id(), event_id: Some(name("evt-1")) },
        PublishedMessage { id: message_id(), event_id: None },
    ];
    let (completed_wall_ms, expires_wall_ms) = (WALL_MS, WALL_MS + 86_400_000);
    let completed = CompleteReply::Completed { completed_wall_ms, expires_wall_ms, messages };
    replies.extend([
        Reply::RecordOutcomes { recorded: 3 },
        Reply::CopyOperationalEndpoints { revision: 7 },
        Reply::Complete(completed),
        Reply::Complete(CompleteReply::MessageRefused { index: 1, refusal: WebhookRefusal::EventIdTaken }),
    ]);
    replies
}

pub fn queries() -> Vec<Query> {
    let (app, endpoint) = (acme(), EndpointRef::Id(endpoint_id()));
    let (message, of_event) = (MessageRef::Id(message_id()), MessageRef::EventId(name("evt-1")));
    let page = full_page();
    let behind = PageRequest { cursor: Some(message_id().0), backwards: true, descending: true, limit: 50 };
    let filter = MessageFilter {
        event_types: Some(vec![name("invoice.paid")]),
        channel: Some("eu".to_owned()),
        tag: Some("t".to_owned()),
        before_wall_ms: Some(WALL_MS),
        after_wall_ms: Some(1),
    };
    let attempts = AttemptFilter {
        message: filter.clone(),
        status: Some(AttemptStatus::Retrying),
        status_code_class: Some(5),
        endpoint: Some(endpoint.clone()),
    };
    let of_type = |backwards: bool| WebhookQuery::EventTypes {
        cursor: backwards.then(|| name("invoice.paid")),
        backwards,
        descending: true,
        include_archived: false,
        limit: 50,
    };
    let poll = |from| {
        let (app, endpoint, filter) = (acme(), EndpointRef::Id(endpoint_id()), MessageFilter::default());
        WebhookQuery::Poll { app, endpoint, from, filter, limit: 50 }
    };
    let queries = vec![
        WebhookQuery::App { app: AppRef::Id(app_id()) },
        WebhookQuery::Apps { page },
        WebhookQuery::Endpoint { app: AppRef::Operational, endpoint: EndpointRef::Uid(name("ops")) },
        WebhookQuery::Endpoints { app: app.clone(), page: behind },
        WebhookQuery::Secret { app: app.clone(), endpoint: endpoint.clone() },
        WebhookQuery::Headers { app: app.clone(), endpoint: endpoint.clone() },
        WebhookQuery::Message { app: app.clone(), message: of_event.clone(), with_payload: true },
        WebhookQuery::Messages { app: app.clone(), filter, with_payload: false, page: behind },
        WebhookQuery::AttemptsOfMessage { app: app.clone(), message: message.clone(), filter: attempts.clone(), page },
        WebhookQuery::AttemptsOfEndpoint { app: app.clone(), endpoint, filter: attempts, page },
        WebhookQuery::Attempt { app: app.clone(), message, attempt: attempt_id() },
        WebhookQuery::Deliveries { app, message: of_event, page },
        WebhookQuery::MessagesOfEndpoint {
            app: acme(),
            endpoint: EndpointRef::Id(endpoint_id()),
            filter: MessageFilter::default(),
            status: Some(DeliveryStatus::Failed),
            with_payload: true,
            page,
        },
        WebhookQuery::Tally {
            app: acme(),
            endpoint: EndpointRef::Id(endpoint_id()),
            since_wall_ms: 1,
            until_wall_ms: WALL_MS,
            before: Some(message_id()),
        },
        poll(PollStart::Consumer(name("billing"))),
        poll(PollStart::Number(7)),
        poll(PollStart::Time(WALL_MS)),
        WebhookQuery::Job { job: job_id() },
        WebhookQuery::Jobs { page },
        WebhookQuery::PortalToken { token: portal_token() },
        WebhookQuery::EventType { name: name("invoice.paid") },
        of_type(false),
        of_type(true),
        WebhookQuery::UnknownEventTypes { names: vec![name("invoice.paid")] },
        WebhookQuery::OperationalEndpoints,
        WebhookQuery::OperationalRevision,
    ];
    queries.into_iter().map(Query::Webhook).collect()
}

pub fn answers() -> Vec<Answer> {
    let attempt = |status| AttemptView {
        id: attempt_id(),
        endpoint: endpoint_id(),
        message: message_id(),
        status,
        is_resend: status == AttemptStatus::Failed,
        response: answered(502),
    };
    let attempts = [AttemptStatus::Succeeded, AttemptStatus::Retrying, AttemptStatus::Failed].map(attempt);
    let delivery = |(status, endpoint): (DeliveryStatus, Option<EndpointView>)| DeliveryView {
        next_attempt_wall_ms: endpoint.is_some().then_some(WALL_MS),
        endpoint,
        endpoint_id: endpoint_id(),
        status,
        blocks: status == DeliveryStatus::Failed,
        skipped: false,
    };
    let deliveries = [
        (DeliveryStatus::Pending, Some(endpoint_view())),
        (DeliveryStatus::Succeeded, None),
        (DeliveryStatus::Failed, None),
        (DeliveryStatus::Withheld, None),
    ];
    let missing = [
        MissingObject::App,
        MissingObject::Endpoint,
        MissingObject::PolledEndpoint,
        MissingObject::Message,
        MissingObject::Attempt,
        MissingObject::EventType,
        MissingObject::Job,
        MissingObject::PortalToken,
    ];
    let mut answers = vec![
        WebhookAnswer::App(app_view()),
        WebhookAnswer::Apps(page_of(vec![app_view()])),
        WebhookAnswer::Endpoint(endpoint_view()),
        WebhookAnswer::Endpoints(page_of(vec![endpoint_view()])),
        WebhookAnswer::Secret(secret(1)),
        WebhookAnswer::Headers(headers()),
        WebhookAnswer::Message(message_view(Some(new_message().payload))),
        WebhookAnswer::Messages(ListPage { items: vec![], done: true, cursor: None }),
        WebhookAnswer::Messages(page_of(vec![message_view(None)])),
        WebhookAnswer::Attempt(attempts[0].clone()),
        WebhookAnswer::Attempts(page_of(attempts.into())),
        WebhookAnswer::Deliveries(page_of(deliveries.map(delivery).into())),
        WebhookAnswer::MessagesOfEndpoint(page_of(vec![EndpointMessageView {
            message: message_view(None),
            status: DeliveryStatus::Pending,
            next_attempt_wall_ms: Some(WALL_MS),
            blocks: false,
            skipped: false,
        }])),
        WebhookAnswer::Tally(Tally { succeeded: 1, pending: 2, failed: 3, withheld: 4, next: Some(message_id()) }),
        WebhookAnswer::Polled(PolledMessages {
            app: app_id(),
            endpoint: endpoint_id(),
            messages: vec![PolledMessage { number: 7, message: message_view(Some(new_message().payload)) }],
            reached: 8,
            done: true,
            secrets: vec![secret(1)],
        }),
        WebhookAnswer::Job(job_view()),
        WebhookAnswer::Jobs(page_of(vec![job_view()])),
        WebhookAnswer::PortalToken(PortalTokenView {
            app: app_view(),
            hash: [9; 32],
            expires_wall_ms: WALL_MS,
            feature_flags: vec![name("beta")],
        }),
        WebhookAnswer::EventType(event_type_view()),
        WebhookAnswer::EventTypes(ListPage {
            items: vec![event_type_view()],
            done: true,
            cursor: Some(name("invoice.paid")),
        }),
        WebhookAnswer::UnknownEventTypes(vec![name("invoice.paid")]),
        WebhookAnswer::OperationalEndpoints(CopyOperationalEndpoints {
            revision: 7,
            endpoints: vec![operational_endpoint()],
        }),
        WebhookAnswer::OperationalRevision(7),
    ];
    answers.extend(missing.map(WebhookAnswer::NotFound));
    answers.into_iter().map(Answer::Webhook).collect()
}

fn page_of<T>(items: Vec<T>) -> ListPage<T> {
    ListPage { items, done: false, cursor: Some(message_id().0) }
}

pub fn keys() -> Vec<(&'static str, Bytes)> {
    let endpoint = EndpointKey { app: app_id(), endpoint: endpoint_id() };
    vec![
        ("ids", k::IDS.clone()),
        ("app", k::app(app_id())),
        ("app_uid", k::app_uid("acme")),
        ("rows_of_app", k::app_rows_prefix(k::Kind::Message, app_id())),
        ("endpoint", k::endpoint(endpoint)),
        ("endpoint_uid", k::endpoint_uid(app_id(), "hook")),
        ("endpoint_state", k::endpoint_state(endpoint)),
        ("message", k::message(app_id(), message_id())),
        ("payload", k::payload(app_id(), message_id())),
        ("event_id", k::event_id(app_id(), "evt-1")),
        ("delivery", k::delivery(endpoint, message_id())),
        ("deliveries_of", k::deliveries_prefix(app_id(), message_id())),
        ("delivery_due", k::delivery_due(endpoint, DueIndexEntry { at: ShardTime(1 << 40), message: message_id() })),
        ("due_of", k::pending_deliveries_prefix(endpoint)),
        ("attempt", k::attempt(app_id(), message_id(), attempt_id())),
        ("attempts_of", k::message_attempts_prefix(app_id(), message_id())),
        ("attempt_of_endpoint", k::attempt_of_endpoint(endpoint, attempt_id())),
        ("attempts_of_endpoint", k::endpoint_attempts_prefix(endpoint)),
        ("request", k::stored_reply("token", "8e03978e-40d5")),
        ("clearing_app", k::app_deletion_task(app_id())),
        ("clearing_endpoint", k::endpoint_deletion_task(endpoint)),
        ("job", k::job(job_id())),
        ("portal_token", k::portal_token(portal_token())),
        ("deleted_endpoint", k::deleted_endpoint(endpoint)),
        ("queue", k::ordering_queue(endpoint, &[9; 16])),
        ("queued", k::queued_message(endpoint, &[9; 16], 7)),
        ("queued_in", k::queued_prefix(endpoint, &[9; 16])),
        ("numbered", k::message_by_sequence(endpoint, 7)),
        ("consumer", k::polling_consumer(endpoint, "billing")),
        ("rows_of_endpoint", k::endpoint_rows_prefix(k::Kind::Queue, endpoint)),
        ("event_type", k::event_type("invoice.paid")),
        ("event_types", k::EVENT_TYPES.clone()),
        ("operational_revision", k::OPERATIONAL_REVISION.clone()),
        ("turn", k::task_queue_entry(&k::Kind::Turn.prefix(), ShardTime(7), &k::app(endpoint.app))),
        ("next_turn", k::NEXT_TURN.clone()),
    ]
}

/// Returns a data shard with every kind of webhook row, in each of its forms.
pub fn data_shard() -> Shard {
    let mut shard = Shard::data();
    let create = CreateApp { uid: Some(name("acme")), spec: app_spec(), get_if_exists: false };
    shard.act(WebhookAction::CreateApp(create));
    let to_be_deleted = shard.create_app(None).id;
    shard.copy_operational(7, vec![operational_endpoint()]);
    let all = shard.endpoint(catch_all_endpoint());
    let hook = EndpointSpec { disabled: false, ..endpoint_spec() };
    let (headers, secret_1) = (headers(), secret(1));
    shard.act(WebhookAction::CreateEndpoint(CreateEndpoint {
        app: acme(),
        uid: Some(name("hook")),
        spec: hook,
        headers,
        secret: secret_1,
        retention_us: RETENTION_US,
    }));
    let disabled = shard.endpoint(EndpointSpec { disabled: true, ..catch_all_endpoint() });
    let to_be_deleted_too = shard.endpoint(catch_all_endpoint());
    let polled = shard.endpoint(EndpointSpec { polled: true, ..catch_all_endpoint() });
    shard.rotate(all, secret(2), DAY_US);
    shard.now += 1_000_000;
    let first = shard.publish(new_message());
    // This message is queued behind the first one.
    shard.publish(NewMessage { event_id: None, ..new_message() });
    let (endpoint, consumer, to) = (EndpointRef::Id(polled.endpoint), name("billing"), ConsumerPosition::Committed(1));
    shard.act(WebhookAction::SetConsumerPosition(SetConsumerPosition { app: acme(), endpoint, consumer, to }));
    let second = shard.publish(message_with_id("evt-2", "[]"));
    let third = shard.publish(message_with_id("evt-3", "null"));
    shard.report_one(all, first, 0, DeliveryVerdict::Retry { after_us: 5_000_000 });
    shard.report_one(all, second, 0, DeliveryVerdict::Exhausted);
    shard.report_one(all, third, 0, DeliveryVerdict::Succeeded);
    shard.report_one(all, first, 1, DeliveryVerdict::Retry { after_us: 300_000_000 });
    shard.set_disabled(disabled, false);
    shard.act_once("token", "8e03978e-40d5", 5, publishing(message_with_id("evt-4", "{}")));
    shard.job(all, JobSelection::Failed);
    let (hash, feature_flags) = ([9; 32], vec![name("beta")]);
    let create = CreatePortalToken { app: acme(), hash, ttl_us: DAY_US, feature_flags };
    shard.act(WebhookAction::CreatePortalToken(create));
    let token = shard.start(shard.begin_command("attempt-1"));
    shard.complete_with(token, vec![message_with_id("evt-5", "{}")]);
    shard.delete_endpoint(to_be_deleted_too);
    shard.act(WebhookAction::DeleteApp { app: AppRef::Id(to_be_deleted) });
    shard
}

pub fn system_shard() -> Shard {
    let mut shard = Shard::system();
    let endpoint = shard.endpoint_of(AppRef::Operational, Some("ops"), catch_all_endpoint()).endpoint;
    shard.endpoint_of(AppRef::Operational, None, endpoint_spec());
    let (app, endpoint) = (AppRef::Operational, EndpointRef::Id(endpoint));
    shard.act(WebhookAction::RotateSecret(RotateSecret {
        app,
        endpoint,
        secret: secret(3),
        grace_us: DAY_US,
        retention_us: RETENTION_US,
    }));
    for type_name in ["invoice.paid", "invoice.sent"] {
        let put = EventTypeChange::Put { name: name(type_name), spec: event_type_spec() };
        shard.act_once("token", type_name, 6, WebhookAction::EventType(put));
    }
    shard.act(WebhookAction::EventType(EventTypeChange::Delete { name: name("invoice.sent"), expunge: false }));
    shard
}
