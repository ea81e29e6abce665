//! Routes webhook commands and queries to their shard, makes commands safe to retry, and merges lists that span all
//! data shards.
//!
//! Changes of operational endpoints are copied to every data shard, like changes of policies.

use std::{
    cmp::Ordering,
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures::future::try_join_all;
use onceward_core::{
    cluster::ShardId,
    codec::keys,
    idempotency::Key,
    query::Query,
    webhooks::{
        AppRef, AppView, EndpointKey, Id, InboxView, JobView, ListPage, MissingObject, PageRequest,
        RequestIdempotencyKey, WebhookAction, WebhookAnswer, WebhookCommand, WebhookQuery, WebhookRefusal,
        WebhookReply,
    },
};
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep, timeout, timeout_at},
};
use tokio_util::sync::CancellationToken;

use crate::{
    context::{MemberContext, random_nonce},
    protocol::outcome::ServiceError,
    routing::router::{Router, WasResent},
    services::{operational, permits::FairSemaphore},
};

/// The most list pages and payloads that this node fetches at once. A page takes up to two megabytes, and together they
/// must not saturate the link.
const LARGE_FETCHES_MAX: usize = 16;
/// The most list pages and payloads that are fetched at once for one application.
const LARGE_FETCHES_PER_APP_MAX: usize = 2;
/// How long a long poll for messages relies on being woken, before it queries the leader again.
const WAKE_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a long poll queries the leader for messages, if this node has no usable replica of the shard.
const POLL_INTERVAL: Duration = Duration::from_millis(400);
/// The scope of the request keys that are generated for calls without an `idempotency-key`. It can't collide with a
/// caller's scope, which has no control characters.
const GENERATED_SCOPE: &str = "\u{1}drawn";

/// A validated request that changes webhook data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WebhookWrite {
    pub action: WebhookAction,
    /// The request's `idempotency-key` header, if it has one.
    pub request: Option<RequestIdempotencyKey>,
}

/// A webhook command that is ready to be sent, and the shard that it goes to.
pub(crate) struct PreparedCommand {
    pub shard: ShardId,
    pub command: WebhookCommand,
    /// Whether the command takes effect only once, however often it is sent.
    pub is_idempotent: bool,
}

pub(crate) struct WebhookService {
    router: Arc<Router>,
    context: Arc<MemberContext>,
    large_fetches: FairSemaphore<(ShardId, Option<AppRef>)>,
    /// Limits how many long polls may wait for messages at once.
    waiters: Semaphore,
    /// Cancelled when the node stops.
    stopping: CancellationToken,
}

impl WebhookService {
    pub(crate) fn new(router: Arc<Router>, context: Arc<MemberContext>) -> WebhookService {
        WebhookService {
            large_fetches: FairSemaphore::new(LARGE_FETCHES_MAX, LARGE_FETCHES_PER_APP_MAX),
            waiters: Semaphore::new(context.tuning.waiters_max),
            stopping: CancellationToken::new(),
            router,
            context,
        }
    }

    /// Ends all long polls that are waiting for messages. Later ones don't wait at all.
    pub(crate) fn cancel_long_polls(&self) {
        self.stopping.cancel();
    }

    /// Runs a [`WebhookQuery::Poll`]. If there are no messages, it waits for some until `until`.
    pub(crate) async fn poll_messages(
        &self,
        query: WebhookQuery,
        until: Instant,
        deadline: Instant,
    ) -> Result<WebhookAnswer, ServiceError> {
        let wait_max = deadline.saturating_duration_since(Instant::now());
        let (replica, mut waiter) = (OnceLock::new(), None);
        loop {
            let answer = self.query(query.clone(), Instant::now() + wait_max).await?;
            let WebhookAnswer::Polled(polled) = &answer else { return Ok(answer) };
            if !polled.messages.is_empty() || !polled.done || Instant::now() >= until {
                return Ok(answer);
            }
            let Ok(_permit) = self.waiters.try_acquire() else { return Ok(answer) };
            let endpoint = EndpointKey { app: polled.app, endpoint: polled.endpoint };
            let shard = self.context.manifest.id_shard(&endpoint.app.0);
            let local = replica.get_or_init(|| self.router.up_to_date_replica(shard?));
            let coming = async {
                match (local, &mut waiter) {
                    // Subscribe, and query once more before waiting, because a message may have arrived in between.
                    (Some(replica), None) => {
                        waiter = Some(replica.row_watchers.subscribe(keys::endpoint_state(endpoint)))
                    }
                    // This replica may lag behind the leader's, so also query the leader periodically.
                    (_, Some(waiter)) => drop(timeout(WAKE_UP_TIMEOUT, waiter.woken()).await),
                    (None, None) => sleep(POLL_INTERVAL).await,
                }
            };
            tokio::select! {
                _ = timeout_at(until, coming) => {}
                () = self.stopping.cancelled() => return Ok(answer),
            }
        }
    }

    pub(crate) async fn submit_write(
        &self,
        write: WebhookWrite,
        deadline: Instant,
    ) -> Result<WebhookReply, ServiceError> {
        let not_found_reply = match write.action {
            WebhookAction::CancelOrResumeJob(_) => WebhookReply::Refused(WebhookRefusal::NoJob),
            WebhookAction::DeletePortalToken { .. } => WebhookReply::Done,
            _ => WebhookReply::Refused(WebhookRefusal::NoApp),
        };
        let Some(PreparedCommand { shard, command, is_idempotent }) = self.prepare_command(write) else {
            return Ok(not_found_reply);
        };
        let keyed = command.request.is_some();
        let operational = command.action.app() == Some(&AppRef::Operational);
        let (outcome, resent) = match is_idempotent {
            true => self.router.submit_idempotent(shard, command, deadline).await,
            false => (self.router.submit(shard, command, deadline).await, WasResent(false)),
        };
        let reply = outcome.into_result()?;
        if !keyed && resent.0 && reply == WebhookReply::Refused(WebhookRefusal::NoApp) {
            // An earlier copy may have been applied, and the application deleted since.
            return Err(ServiceError::Unknown);
        }
        if operational && !matches!(reply, WebhookReply::Refused(_)) {
            // Boxed, so that the future of every other call stays small.
            Box::pin(operational::copy_to_all(&self.router, deadline)).await;
        }
        Ok(reply)
    }

    /// Builds the command for a call, and chooses its shard. Returns `None` if the call names a job or token whose id
    /// is not from this cluster.
    pub(crate) fn prepare_command(&self, call: WebhookWrite) -> Option<PreparedCommand> {
        let WebhookWrite { mut action, request } = call;
        action.compress();
        let request = request.or_else(|| self.generate_request_key(&action));
        let shard = self.shard_of(&action, request.as_ref())?;
        let by_event_id = !action.messages().is_empty() && action.messages().iter().all(|it| it.event_id.is_some());
        let is_idempotent = request.is_some() || by_event_id;
        let wall_ms = self.context.clock.wall_ms();
        let command = WebhookCommand {
            action,
            request,
            nonce: random_nonce(&self.context),
            wall_ms,
            trace: onceward_trace::current(),
        };
        Some(PreparedCommand { shard, command, is_idempotent })
    }

    /// Generates a request key for a call that has none, so that it is safe to retry. Otherwise a duplicate deletion
    /// could delete what was created in between, and a duplicate update could undo another one. Messages get no key,
    /// because each key costs a row.
    fn generate_request_key(&self, action: &WebhookAction) -> Option<RequestIdempotencyKey> {
        if !action.messages().is_empty() {
            return None;
        }
        let generated = format!("{:032x}", self.context.entropy.nonce());
        let key = Key::parse(&generated).expect("32 digits are a key");
        Some(RequestIdempotencyKey { scope: GENERATED_SCOPE.to_owned(), key, fingerprint: [0; 32] })
    }

    fn shard_of(&self, action: &WebhookAction, request: Option<&RequestIdempotencyKey>) -> Option<ShardId> {
        let manifest = &self.context.manifest;
        match action {
            WebhookAction::CreateApp(create) => Some(match &create.uid {
                Some(uid) => manifest.account_shard(uid.as_str()),
                // Choose the shard by the request key, so that a retry goes to the same one.
                None => manifest.unnamed_app_shard(request?.key.as_str().as_bytes()),
            }),
            WebhookAction::Receive(receive) => Some(manifest.account_shard(receive.inbox.as_str())),
            WebhookAction::EventType(_) => Some(ShardId::SYSTEM),
            WebhookAction::CancelOrResumeJob(change) => manifest.id_shard(&change.job.0),
            WebhookAction::DeletePortalToken { token } => manifest.id_shard(&token.0),
            other => self.app_shard(other.app()?),
        }
    }

    /// Returns the shard of an application. A name that looks like an id from another cluster can only be a uid here,
    /// so it is hashed like any account.
    fn app_shard(&self, app: &AppRef) -> Option<ShardId> {
        let manifest = &self.context.manifest;
        match app {
            AppRef::Id(id) => manifest.app_shard(app).or_else(|| Some(manifest.account_shard(&id.to_string()))),
            AppRef::Uid(_) | AppRef::Operational => manifest.app_shard(app),
        }
    }

    pub(crate) async fn query(&self, query: WebhookQuery, deadline: Instant) -> Result<WebhookAnswer, ServiceError> {
        let manifest = &self.context.manifest;
        let (shard, missing) = match &query {
            WebhookQuery::Apps { page } => return Ok(WebhookAnswer::Apps(self.list_apps(*page, deadline).await?)),
            WebhookQuery::Jobs { page } => {
                let query = |page| WebhookQuery::Jobs { page };
                return Ok(WebhookAnswer::Jobs(
                    self.query_all_shards(query, *page, |job: &JobView| job.id.0, deadline).await?,
                ));
            }
            WebhookQuery::Inboxes { .. } => {
                let shards = manifest.shards().filter(|shard| !shard.is_system());
                let lists = shards.map(|shard| self.query_shard::<Vec<InboxView>>(shard, query.clone(), deadline));
                return Ok(WebhookAnswer::Inboxes(try_join_all(lists).await?.concat()));
            }
            WebhookQuery::Job { job } => (manifest.id_shard(&job.0), MissingObject::Job),
            WebhookQuery::PortalToken { token } => (manifest.id_shard(&token.0), MissingObject::PortalToken),
            of_app => (of_app.app().map_or(Some(ShardId::SYSTEM), |app| self.app_shard(app)), MissingObject::App),
        };
        match shard {
            Some(shard) => self.query_shard(shard, query, deadline).await,
            None => Ok(WebhookAnswer::NotFound(missing)),
        }
    }

    async fn query_shard<A: TryFrom<WebhookAnswer>>(
        &self,
        shard: ShardId,
        query: WebhookQuery,
        deadline: Instant,
    ) -> Result<A, ServiceError> {
        let _permit = match may_have_large_response(&query) {
            true => Some(self.large_fetches.acquire((shard, query.app().cloned()), deadline).await?),
            false => None,
        };
        self.router.query::<WebhookAnswer>(shard, Query::Webhook(query), deadline).await.downcast().into_result()
    }

    /// Returns a page of all applications, ordered by creation time.
    pub(crate) async fn list_apps(
        &self,
        page: PageRequest,
        deadline: Instant,
    ) -> Result<ListPage<AppView>, ServiceError> {
        self.query_all_shards(|page| WebhookQuery::Apps { page }, page, |app: &AppView| app.id.0, deadline).await
    }

    /// Returns one page of a list that is merged from all data shards. Fails if any shard doesn't respond, because the
    /// page would be incomplete.
    async fn query_all_shards<T>(
        &self,
        query: impl Fn(PageRequest) -> WebhookQuery,
        page: PageRequest,
        id: impl Fn(&T) -> Id,
        deadline: Instant,
    ) -> Result<ListPage<T>, ServiceError>
    where
        ListPage<T>: TryFrom<WebhookAnswer>,
    {
        let shards = self.context.manifest.shards().filter(|shard| !shard.is_system());
        let pages = shards.map(|shard| self.query_shard::<ListPage<T>>(shard, query(page), deadline));
        Ok(merge_pages(try_join_all(pages).await?, page, id))
    }
}

/// Returns whether the query's response may exceed some tens of kilobytes.
fn may_have_large_response(query: &WebhookQuery) -> bool {
    query.is_list() || matches!(query, WebhookQuery::Message { with_payload: true, .. })
}

/// Merges one page from each shard. If a shard has more items than its page, the merged page ends where that page does,
/// because the next items may come from that shard.
fn merge_pages<T>(pages: Vec<ListPage<T>>, asked: PageRequest, id: impl Fn(&T) -> Id) -> ListPage<T> {
    // Whether ids fall in the order of reading. Paging backwards reverses the list's order.
    let falling = asked.descending != asked.backwards;
    let order = |one: &Id, other: &Id| if falling { other.cmp(one) } else { one.cmp(other) };
    let last_of = |items: &[T]| if asked.backwards { items.first().map(&id) } else { items.last().map(&id) };
    let ends = pages.iter().filter(|page| !page.done).filter_map(|page| page.cursor.or_else(|| last_of(&page.items)));
    let end = ends.min_by(order);
    let mut items: Vec<T> = pages.into_iter().flat_map(|page| page.items).collect();
    items.retain(|item| end.as_ref().is_none_or(|end| order(&id(item), end) != Ordering::Greater));
    items.sort_by(|one, other| order(&id(one), &id(other)));
    let cut = items.len() > asked.limit as usize;
    items.truncate(asked.limit as usize);
    let reached = items.last().map(&id);
    if asked.backwards {
        items.reverse();
    }
    ListPage { items, done: end.is_none() && !cut, cursor: end.filter(|end| !cut && reached != Some(*end)) }
}

#[cfg(test)]
mod tests {
    use onceward_core::webhooks::AppId;

    use super::*;

    const LIMIT: usize = 5;

    /// Parses application ids. The test's ids come from several shards at about the same time, so only their last
    /// characters differ.
    fn ids(texts: &[String]) -> Vec<Id> {
        texts.iter().map(|text| AppId::parse(text).unwrap().0).collect()
    }

    /// Simulates the page that a shard with these ids returns. It has at most `short` items.
    fn page_of(shard: &[Id], asked: PageRequest, short: usize) -> ListPage<Id> {
        let falling = asked.descending != asked.backwards;
        let mut all = shard.to_vec();
        all.sort();
        if falling {
            all.reverse();
        }
        all.retain(|id| asked.cursor.is_none_or(|cursor| if falling { *id < cursor } else { *id > cursor }));
        let count = short.min(asked.limit as usize);
        let done = all.len() <= count;
        all.truncate(count);
        if asked.backwards {
            all.reverse();
        }
        ListPage { items: all, done, cursor: None }
    }

    #[test]
    fn merged_pages_list_every_item_once_in_order_even_backwards_or_with_short_pages() {
        let names: Vec<_> = (0..40).map(|n| format!("app_{:027}", n * 7 % 1_000)).collect();
        let all = ids(&names);
        let shards: Vec<Vec<Id>> = (0..3)
            .map(|shard| all.iter().enumerate().filter(|(n, _)| n * n % 7 % 3 == shard).map(|(_, id)| *id).collect())
            .collect();
        for (descending, short) in [(false, 9), (true, 9), (false, 2), (true, 2)] {
            let mut expected = all.clone();
            expected.sort();
            if descending {
                expected.reverse();
            }
            let mut asked = PageRequest { cursor: None, backwards: false, descending, limit: LIMIT as u32 };
            let read =
                |asked| merge_pages(shards.iter().map(|shard| page_of(shard, asked, short)).collect(), asked, |id| *id);
            let mut seen = Vec::new();
            loop {
                let page = read(asked);
                assert!(page.items.len() <= LIMIT && (page.done || !page.items.is_empty()));
                seen.extend(page.items);
                if page.done {
                    break;
                }
                asked.cursor = page.cursor.or(seen.last().copied());
            }
            assert_eq!(seen, expected);

            asked.backwards = true;
            asked.cursor = seen.last().copied();
            let mut back = Vec::new();
            loop {
                let page = read(asked);
                back.splice(0..0, page.items);
                if page.done {
                    break;
                }
                asked.cursor = page.cursor.or(back.first().copied());
            }
            assert_eq!(back, expected[..expected.len() - 1]);
        }
    }
}
