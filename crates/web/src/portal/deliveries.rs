//! Reads the delivery status of an endpoint's messages, and the endpoint's health.
//!
//! A delivery is pending both before its first attempt and between retries. Only its attempts tell the two apart.

use futures::future::try_join_all;
use onceward_core::format::Capability;
use onceward_core::webhooks::{
    AppId, AppRef, AttemptFilter, AttemptStatus, AttemptView, DeliveryAttemptId, DeliveryStatus, DeliveryView,
    EndpointKey, EndpointMessageView, EndpointRef, EndpointView, Id, ListPage, MessageFilter, MessageId, MessageRef,
    MessageView, Name, PageRequest, Tally, WebhookQuery,
    bounds::{PAGE_DEFAULT, PAGE_MAX},
};
use onceward_dispatch::{SlowedEndpoint, recorded_url};
use onceward_http::problem::{Code, Problem};
use onceward_services::{
    Services, now_ms,
    webhooks::{
        confidential::decrypt_secret_path,
        request::{query_page, run_query},
    },
};
use tokio::time::Instant;

use crate::slowed_endpoints;

/// The number of messages on a page.
const MESSAGES_PER_PAGE: u32 = 25;
/// The most queries for one list or one count. Each reads a bounded number of rows.
const QUERIES_MAX: usize = 4;
/// The number of most recent attempts over which the success rate is computed.
const ATTEMPTS_SAMPLED: u32 = 100;
const DAY_MS: u64 = 86_400_000;

/// A message in an endpoint's list.
pub struct DeliveryRow {
    pub message: EndpointMessageView,
    pub last_attempt: Option<AttemptView>,
}

impl DeliveryRow {
    pub fn is_retrying(&self) -> bool {
        self.message.status == DeliveryStatus::Pending && self.last_attempt.as_ref().is_some_and(has_failed)
    }

    /// Returns whether a skip would change anything.
    pub fn is_skippable(&self) -> bool {
        self.message.status == DeliveryStatus::Pending || has_ended_undelivered(&self.message)
    }

    fn has_failed(&self) -> bool {
        self.is_retrying() || has_ended_undelivered(&self.message)
    }
}

/// An endpoint's current health: its last attempt, and whether it is blocked or throttled.
pub struct EndpointHealth {
    pub last_attempt: Option<AttemptView>,
    /// The exhausted messages that later ones wait for, oldest first.
    pub blocking: Vec<MessageId>,
    pub slowed: Option<SlowedEndpoint>,
}

pub struct EndpointStats {
    /// The number of recent attempts that were sampled. `succeeded` is how many of them succeeded.
    pub attempts: u64,
    pub succeeded: u64,
    /// The median response time. Only attempts that got a response count.
    pub median_ms: Option<u32>,
    /// The message counts of the last day. If its `next` is set, there were too many to count them all.
    pub messages: Tally,
}

/// Reads the deliveries to one endpoint.
#[derive(Clone, Copy)]
pub struct DeliveryReader<'d> {
    pub services: &'d Services,
    pub owner: AppId,
    pub endpoint: &'d EndpointView,
    pub deadline: Instant,
}

impl DeliveryReader<'_> {
    pub fn app_and_endpoint_refs(self) -> (AppRef, EndpointRef) {
        (AppRef::Id(self.owner), EndpointRef::Id(self.endpoint.id))
    }

    pub async fn health(self) -> Result<EndpointHealth, Problem> {
        let (health, slowed) = tokio::join!(
            self.stored_health(),
            slowed_endpoints::query_throttled_endpoints(self.services, Some(self.owner))
        );
        Ok(EndpointHealth { slowed: slowed.get(&self.endpoint_key()).copied(), ..health? })
    }

    fn endpoint_key(self) -> EndpointKey {
        EndpointKey { app: self.owner, endpoint: self.endpoint.id }
    }

    /// Returns what the shard knows of the endpoint's health. An attempt that went to a previous URL doesn't count. Of an
    /// earlier release's attempt, only the origin tells.
    async fn stored_health(self) -> Result<EndpointHealth, Problem> {
        let last = self.latest_attempts(1).await?.pop();
        let (spec, blocking) = (&self.endpoint.spec, self.blocking_messages(last.as_ref()).await?);
        let present = [recorded_url(&spec.url), spec.public_url()];
        let last_attempt = last.filter(|attempt| present.contains(&attempt.response.url));
        Ok(EndpointHealth { last_attempt, blocking, slowed: None })
    }

    /// Returns the exhausted messages that later ones wait for. A queue that was blocked before format 10 doesn't name
    /// its message, so that of the endpoint's `last` attempt is looked at too.
    pub async fn blocking_messages(self, last: Option<&AttemptView>) -> Result<Vec<MessageId>, Problem> {
        let ((app, endpoint), mut blocking) = (self.app_and_endpoint_refs(), Vec::new());
        if self.services.node.format().supports(Capability::BlockingMessages) {
            blocking =
                run_query(self.services, WebhookQuery::BlockingMessages { app, endpoint }, self.deadline).await?;
        }
        if let Some(last) = last.filter(|last| has_failed(last) && blocking.is_empty()) {
            let delivery = self.find_delivery(MessageRef::Id(last.message)).await?.map(|it| it.message);
            blocking
                .extend(delivery.filter(|it| it.blocks && it.status == DeliveryStatus::Failed).map(|it| it.message.id));
        }
        Ok(blocking)
    }

    /// Returns whether a message is being sent, or waits for its turn.
    pub async fn has_pending(self) -> Result<bool, Problem> {
        let (app, endpoint) = self.app_and_endpoint_refs();
        let (filter, status, page) =
            (MessageFilter::default(), Some(DeliveryStatus::Pending), newest_first_page(None, 1));
        let query = WebhookQuery::MessagesOfEndpoint { app, endpoint, filter, status, with_payload: false, page };
        Ok(!run_query::<ListPage<EndpointMessageView>>(self.services, query, self.deadline).await?.items.is_empty())
    }

    /// Returns a page of the endpoint's attempts, newest first. `before` is the id of an attempt, or empty.
    pub async fn attempts_before(self, before: &str, count: u32) -> Result<ListPage<AttemptView>, Problem> {
        self.attempts(
            AttemptFilter::default(),
            newest_first_page(DeliveryAttemptId::parse(before).map(|id| id.0), count),
        )
        .await
    }

    async fn latest_attempts(self, count: u32) -> Result<Vec<AttemptView>, Problem> {
        Ok(self.attempts(AttemptFilter::default(), newest_first_page(None, count)).await?.items)
    }

    pub async fn stats(self) -> Result<EndpointStats, Problem> {
        let attempts = self.latest_attempts(ATTEMPTS_SAMPLED).await?;
        let answered = attempts.iter().filter(|attempt| attempt.response.status_code != 0);
        let mut times: Vec<u32> = answered.map(|attempt| attempt.response.duration_ms).collect();
        times.sort_unstable();
        let (mut messages, since_wall_ms) = (Tally::default(), now_ms().saturating_sub(DAY_MS));
        for _ in 0..QUERIES_MAX {
            let ((app, endpoint), before) = (self.app_and_endpoint_refs(), messages.next);
            let query = WebhookQuery::Tally { app, endpoint, since_wall_ms, until_wall_ms: u64::MAX, before };
            let counted: Tally = run_query(self.services, query, self.deadline).await?;
            messages.succeeded += counted.succeeded;
            messages.pending += counted.pending;
            messages.failed += counted.failed;
            messages.withheld += counted.withheld;
            messages.next = counted.next;
            if counted.next.is_none() {
                break;
            }
        }
        Ok(EndpointStats {
            attempts: attempts.len() as u64,
            succeeded: attempts.iter().filter(|attempt| !has_failed(attempt)).count() as u64,
            median_ms: times.get(times.len() / 2).copied(),
            messages,
        })
    }

    /// Returns a page of messages, newest first. `search` is empty, or the id or event id of a message, a status code,
    /// or an event type. With `only_failed`, the page has only the messages that are exhausted, were withheld, or are
    /// waiting for a retry, and that nobody has skipped.
    pub async fn list(
        self,
        search: &str,
        only_failed: bool,
        before: Option<Id>,
    ) -> Result<ListPage<DeliveryRow>, Problem> {
        let status_code = search.parse::<u16>().ok().filter(|code| (100..600).contains(code));
        let named = match MessageRef::parse(search) {
            Ok(message) => self.find_delivery(message).await?,
            Err(_) => None,
        };
        let mut found = match (named, status_code, Name::parse_type_or_group(search)) {
            (Some(delivery), ..) => ListPage { items: vec![delivery], done: true, cursor: None },
            (None, Some(code), _) => self.list_by_status_code(code, before).await?,
            (None, None, Err(_)) if !search.is_empty() => ListPage { items: Vec::new(), done: true, cursor: None },
            (None, None, name) => {
                let filter =
                    MessageFilter { event_types: name.ok().map(|name| vec![name]), ..MessageFilter::default() };
                self.list_matching(filter, only_failed, before).await?
            }
        };
        found.items.retain(|delivery| !only_failed || delivery.has_failed());
        Ok(found)
    }

    async fn list_matching(
        self,
        filter: MessageFilter,
        only_failed: bool,
        before: Option<Id>,
    ) -> Result<ListPage<DeliveryRow>, Problem> {
        let mut found = ListPage { items: Vec::new(), done: false, cursor: before };
        for _ in 0..QUERIES_MAX {
            let ((app, endpoint), filter) = (self.app_and_endpoint_refs(), filter.clone());
            let page = newest_first_page(found.cursor, if only_failed { PAGE_MAX } else { MESSAGES_PER_PAGE });
            let query =
                WebhookQuery::MessagesOfEndpoint { app, endpoint, filter, status: None, with_payload: false, page };
            let ListPage::<EndpointMessageView> { mut items, done, cursor } =
                run_query(self.services, query, self.deadline).await?;
            items.retain(|message| !only_failed || has_ended_undelivered(message) || self.may_be_retrying(message));
            found.items.append(&mut items);
            (found.done, found.cursor) = (done, cursor);
            if done || found.items.len() >= MESSAGES_PER_PAGE as usize {
                break;
            }
        }
        if found.items.len() > MESSAGES_PER_PAGE as usize {
            found.items.truncate(MESSAGES_PER_PAGE as usize);
            (found.done, found.cursor) = (false, found.items.last().map(|last| last.message.id.0));
        }
        // On the first page, fetch the newest attempts at once. They cover most of its messages, which saves a query
        // for each.
        let recent = match before {
            None => self.latest_attempts(2 * MESSAGES_PER_PAGE).await?,
            Some(_) => Vec::new(),
        };
        let items =
            try_join_all(found.items.into_iter().map(|message| self.attach_last_attempt(message, &recent))).await?;
        Ok(ListPage { items, done: found.done, cursor: found.cursor })
    }

    /// Returns a page of the messages whose last attempt got this status code. The cursor is an attempt id.
    async fn list_by_status_code(self, code: u16, before: Option<Id>) -> Result<ListPage<DeliveryRow>, Problem> {
        let filter = AttemptFilter { status_code_class: Some((code / 100) as u8), ..AttemptFilter::default() };
        let ListPage { items: attempts, done, cursor } =
            self.attempts(filter, newest_first_page(before, MESSAGES_PER_PAGE)).await?;
        let mut items = Vec::new();
        for attempt in attempts.into_iter().filter(|attempt| attempt.response.status_code == code) {
            let delivery = self.find_delivery(MessageRef::Id(attempt.message)).await?;
            items
                .extend(delivery.filter(|found| found.last_attempt.as_ref().is_some_and(|last| last.id == attempt.id)));
        }
        Ok(ListPage { items, done, cursor })
    }

    /// Returns the delivery of one message, or `None` if there is no such message or it was not for this endpoint.
    pub async fn find_delivery(self, message: MessageRef) -> Result<Option<DeliveryRow>, Problem> {
        let query = WebhookQuery::Message { app: AppRef::Id(self.owner), message, with_payload: false };
        let Some(message) = if_found::<MessageView>(run_query(self.services, query, self.deadline).await)? else {
            return Ok(None);
        };
        let mut page = newest_first_page(None, PAGE_MAX);
        loop {
            let query =
                WebhookQuery::Deliveries { app: AppRef::Id(self.owner), message: MessageRef::Id(message.id), page };
            let found: ListPage<DeliveryView> = run_query(self.services, query, self.deadline).await?;
            if let Some(own) = found.items.iter().find(|delivery| delivery.endpoint_id == self.endpoint.id) {
                let DeliveryView { status, next_attempt_wall_ms, blocks, skipped, .. } = *own;
                let message = EndpointMessageView { message, status, next_attempt_wall_ms, blocks, skipped };
                return self.attach_last_attempt(message, &[]).await.map(Some);
            }
            if found.done {
                return Ok(None);
            }
            page.cursor = found.cursor;
        }
    }

    /// Returns whether a message may be waiting for a retry. It is false for the usual kinds of backlog, which then
    /// cost no query and no row of a page.
    fn may_be_retrying(self, found: &EndpointMessageView) -> bool {
        found.status == DeliveryStatus::Pending
            && match found.next_attempt_wall_ms {
                // The first attempt is due when the message is published, so any other time means a retry.
                Some(next) => next != found.message.created_wall_ms,
                // If the endpoint is enabled, a message without a due time is just waiting behind others in its queue.
                None => self.endpoint.spec.disabled,
            }
    }

    /// Adds the last attempt to a message. `recent` has the endpoint's latest attempts, newest first, which are
    /// searched before a query is made.
    async fn attach_last_attempt(
        self,
        message: EndpointMessageView,
        recent: &[AttemptView],
    ) -> Result<DeliveryRow, Problem> {
        let has_ended = matches!(message.status, DeliveryStatus::Succeeded | DeliveryStatus::Failed);
        if !has_ended && !self.may_be_retrying(&message) {
            return Ok(DeliveryRow { message, last_attempt: None });
        }
        if let Some(attempt) = recent.iter().find(|attempt| attempt.message == message.message.id) {
            return Ok(DeliveryRow { message, last_attempt: Some(attempt.clone()) });
        }
        let (app, endpoint) = self.app_and_endpoint_refs();
        let filter = AttemptFilter { endpoint: Some(endpoint), ..AttemptFilter::default() };
        let (id, page) = (MessageRef::Id(message.message.id), newest_first_page(None, 1));
        let query = WebhookQuery::AttemptsOfMessage { app, message: id, filter, page };
        let mut found: ListPage<AttemptView> = run_query(self.services, query, self.deadline).await?;
        Ok(DeliveryRow { message, last_attempt: found.items.pop() })
    }

    async fn attempts(self, filter: AttemptFilter, page: PageRequest) -> Result<ListPage<AttemptView>, Problem> {
        let (app, endpoint) = self.app_and_endpoint_refs();
        run_query(self.services, WebhookQuery::AttemptsOfEndpoint { app, endpoint, filter, page }, self.deadline).await
    }
}

/// Returns a page of an application's endpoints, newest first, and the health of each.
pub async fn list_endpoints_with_health(
    services: &Services,
    owner: AppId,
    before: Option<Id>,
    deadline: Instant,
) -> Result<(ListPage<EndpointView>, Vec<EndpointHealth>), Problem> {
    /// The page size. Each endpoint takes further queries.
    const ENDPOINTS: u32 = 50;
    let query = WebhookQuery::Endpoints { app: AppRef::Id(owner), page: newest_first_page(before, ENDPOINTS) };
    let mut found: ListPage<EndpointView> = run_query(services, query, deadline).await?;
    found.items.iter_mut().for_each(|endpoint| decrypt_secret_path(services, &mut endpoint.spec));
    let all = Vec::from_iter(found.items.iter().map(|endpoint| DeliveryReader { services, owner, endpoint, deadline }));
    let (stored, slowed) = tokio::join!(
        try_join_all(all.iter().map(|it| it.stored_health())),
        slowed_endpoints::query_throttled_endpoints(services, Some(owner))
    );
    let health = |(it, stored): (&DeliveryReader<'_>, _)| EndpointHealth {
        slowed: slowed.get(&it.endpoint_key()).copied(),
        ..stored
    };
    let health = all.iter().zip(stored?).map(health).collect();
    Ok((found, health))
}

/// Returns a page of the attempts to deliver a message to one endpoint, newest first. `before` is the id of an attempt,
/// or empty.
pub async fn attempts_of_message(
    services: &Services,
    (key, message): (EndpointKey, MessageId),
    before: &str,
    deadline: Instant,
) -> Result<ListPage<AttemptView>, Problem> {
    let query = |page| {
        let filter = AttemptFilter { endpoint: Some(EndpointRef::Id(key.endpoint)), ..AttemptFilter::default() };
        WebhookQuery::AttemptsOfMessage { app: AppRef::Id(key.app), message: MessageRef::Id(message), filter, page }
    };
    query_page(
        services,
        newest_first_page(DeliveryAttemptId::parse(before).map(|id| id.0), PAGE_DEFAULT),
        query,
        deadline,
    )
    .await
}

/// Converts the error that something was not found to `None`.
pub fn if_found<T>(read: Result<T, Problem>) -> Result<Option<T>, Problem> {
    match read {
        Err(problem) if problem.code == Code::NotFound => Ok(None),
        read => read.map(Some),
    }
}

pub fn has_failed(attempt: &AttemptView) -> bool {
    attempt.status != AttemptStatus::Succeeded
}

fn has_ended_undelivered(message: &EndpointMessageView) -> bool {
    matches!(message.status, DeliveryStatus::Failed | DeliveryStatus::Withheld) && !message.skipped
}

fn newest_first_page(cursor: Option<Id>, limit: u32) -> PageRequest {
    PageRequest { cursor, backwards: false, descending: true, limit }
}
