//! One delivery attempt: reads the delivery and its endpoint from the shard, sends the request with the settings of
//! that moment, and returns the outcome.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use onceward_core::{
    codec,
    format::{Capability, Format},
    rows::RowsError,
    seams::{Clock, Entropy},
    time::ShardTime,
    webhooks::{
        self, DeliveryOutcome, DeliveryTarget, DeliveryVerdict, DueIndexEntry, EndpointKey, MessageMetadata, OAuth,
        PendingDelivery, QualifiedInboxName, ReceivedRequest, ReceiverResponse, SealedSecret, Secret,
    },
};
use onceward_schemes::sending::DeliveryToSign;
use onceward_trace::{Span, SpanKind};
use tokio::time::Instant;
use tracing::{debug, error, info};

use crate::{
    bounds::POSTPONE_FOR,
    config::DispatchConfig,
    early_retries::NOT_DUE,
    failing_endpoints::FailingEndpoints,
    failure::AttemptFailure,
    feed::{ShardFeed, read},
    oauth_tokens::{AccessToken, OAuthGrant, OAuthTokenCache, RenewalContext, TokenFetchError},
    pace::Paces,
    permits::{AttemptPermits, EndpointHealth},
    reach::ReachTracker,
    second_signature::{add_second_signature, url_seen_by_receiver},
    sender::{AttemptResponse, WebhookClient, WebhookRequest, retry_after, truncated_text},
    signature::{SigningKey, sign},
    stats::DispatchCounters,
    upstreams::{self, ForwardError, InboxEvent},
    vault::{SecretPurpose, Vault, VaultError},
    verdict::{apply_chat_service_rules, inbox_verdict, postponement, requested_wait, verdict},
};

/// The statuses by which a receiver rejects an OAuth token. 403 is included because a token that was issued before the
/// client got its role causes it.
const TOKEN_REJECTED_STATUSES: [u16; 2] = [401, 403];
pub(crate) const TOO_MANY_REQUESTS: u16 = 429;

/// The state that all dispatchers of a node share.
pub(crate) struct DispatchContext {
    pub config: DispatchConfig,
    pub sender: Arc<dyn WebhookClient>,
    pub permits: AttemptPermits,
    pub stats: DispatchCounters,
    pub failing: FailingEndpoints,
    pub reach: ReachTracker,
    pub paces: Paces,
    pub tokens: OAuthTokenCache,
    pub clock: Arc<dyn Clock>,
    pub entropy: Arc<dyn Entropy>,
}

/// A delivery that has been started for an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StartedDelivery {
    pub endpoint: EndpointKey,
    pub item: DueIndexEntry,
    pub payload_bytes: usize,
    /// The endpoint's health when the attempt began.
    pub health: EndpointHealth,
    pub began: Instant,
}

impl StartedDelivery {
    pub(crate) fn is_early_retry(&self) -> bool {
        self.item.at == NOT_DUE
    }
}

/// The result of a delivery attempt, as reported to the dispatcher.
#[derive(Debug)]
pub(crate) enum AttemptResult {
    Completed {
        outcome: Box<DeliveryOutcome>,
        urgency: OutcomeUrgency,
        /// Set if the message got a 429, and may have an early retry after this wait.
        refused_for: Option<Duration>,
    },
    /// A probe (an early retry of an inbox event) failed. The failure is not written to the log.
    ProbeFailed { was_sent: bool, status: u16 },
    /// This node is no longer the leader, or its leader lease has expired.
    NotLeading,
    /// The delivery is no longer pending, or its endpoint is disabled or deleted.
    NothingToDo,
    /// The attempt has no outcome, because the rows couldn't be read or its task ended early.
    Crashed,
}

/// The stored data that an attempt needs: the endpoint, the delivery and its event.
struct DeliveryRows {
    target: DeliveryTarget,
    delivery: PendingDelivery,
    event: Option<MessageMetadata>,
    /// See [`InboxEvent::predates_successors`].
    predates_successors: bool,
    format: Format,
}

/// An endpoint's URL, headers and credentials, decrypted for one attempt.
struct DecryptedEndpoint {
    url: String,
    headers: Vec<(String, Bytes)>,
    keys: Vec<SigningKey>,
    grant: Option<Box<OAuthGrant>>,
}

impl DecryptedEndpoint {
    fn of(target: &DeliveryTarget, vault: &Vault) -> Result<DecryptedEndpoint, VaultError> {
        let key = |secret: &Secret| {
            Ok(SigningKey { kind: secret.kind(), key: vault.open(SecretPurpose::Signing, secret.key())? })
        };
        let header =
            |(name, value): (&String, &SealedSecret)| Ok((name.clone(), vault.open(SecretPurpose::Header, value)?));
        let password =
            target.password.as_ref().map(|password| vault.open(SecretPurpose::Password, password)).transpose()?;
        let url = password.as_deref().and_then(|password| str::from_utf8(password).ok());
        let client = target.options.oauth.as_deref().and_then(|client| Some((client, client.client_secret.as_ref()?)));
        let grant = |(client, secret): (&OAuth, &SealedSecret)| {
            Ok(Box::new(OAuthGrant::new(client, vault.open(SecretPurpose::ClientSecret, secret)?, &target.url)))
        };
        Ok(DecryptedEndpoint {
            grant: client.map(grant).transpose()?,
            url: url.map_or_else(|| target.url.clone(), |password| webhooks::unmask_password(&target.url, password)),
            headers: target.headers.iter().map(header).collect::<Result<_, _>>()?,
            keys: target.secrets.iter().map(key).collect::<Result<_, _>>()?,
        })
    }
}

/// An attempt that is fully prepared and only has to be sent.
struct PreparedAttempt {
    found: DeliveryRows,
    outgoing: AttemptRequest,
    now: ShardTime,
    renewal: RenewalContext,
    started_wall_ms: u64,
}

enum AttemptRequest {
    ToEndpoint {
        decrypted: DecryptedEndpoint,
        message_id: String,
        signature: String,
        body: Bytes,
    },
    /// The attempt fails without a request to this URL.
    Unsendable(String, AttemptFailure),
    ToUpstream(QualifiedInboxName, ReceivedRequest),
}

impl DispatchContext {
    pub(crate) async fn attempt(&self, feed: &dyn ShardFeed, delivery: StartedDelivery) -> AttemptResult {
        match self.prepare(feed, delivery).await {
            Ok(ready) => self.send(delivery, ready).await,
            Err(ended) => ended,
        }
    }

    async fn prepare(&self, feed: &dyn ShardFeed, delivery: StartedDelivery) -> Result<PreparedAttempt, AttemptResult> {
        let _turn = self.permits.acquire_for_signing(delivery.payload_bytes).await;
        // Read first, then check leadership: if this node still leads, the read was not stale.
        let now = feed.now().ok_or(AttemptResult::NotLeading)?;
        let found = read_delivery_rows(feed, delivery, now).map_err(|error| {
            debug!(shard = %feed.shard(), %error, "a delivery could not be read");
            AttemptResult::Crashed
        })?;
        let found = found.ok_or(AttemptResult::NothingToDo)?;
        if found.delivery.tries == 0 && found.delivery.postponed_since.is_none() && now >= delivery.item.at {
            self.stats.record_lag(Duration::from_micros(now.since_us(delivery.item.at)));
        }
        if !feed.is_leader() {
            return Err(AttemptResult::NotLeading);
        }
        let started_wall_ms = self.clock.wall_ms();
        let outgoing = self.build_request(delivery, &found, started_wall_ms).map_err(|why| {
            error!(endpoint_id = %delivery.endpoint.endpoint, why, "a delivery waits");
            AttemptResult::Crashed
        })?;
        let due_at = Instant::now().checked_sub(Duration::from_micros(now.since_us(delivery.item.at)));
        let is_woken = found.delivery.scheduled_tries.is_none();
        let asked_at = due_at.filter(|_| is_woken || found.delivery.resends_requested.is_some());
        let renewal = RenewalContext { edited_wall_ms: found.target.updated_wall_ms, asked_at };
        Ok(PreparedAttempt { found, outgoing, now, renewal, started_wall_ms })
    }

    fn build_request(
        &self,
        started: StartedDelivery,
        found: &DeliveryRows,
        wall_ms: u64,
    ) -> Result<AttemptRequest, String> {
        let DeliveryRows { target, delivery: PendingDelivery { payload, .. }, event, .. } = found;
        if let Some(inbox) = QualifiedInboxName::from_url(&target.url) {
            let request = codec::decode(payload).map_err(|why| format!("its request can't be read: {why}"))?;
            return Ok(AttemptRequest::ToUpstream(inbox, request));
        }
        let mut decrypted = DecryptedEndpoint::of(target, &self.config.vault)
            .map_err(|why| format!("a secret of its endpoint can't be decrypted: {why}"))?;
        let body = match event
            .as_ref()
            .map_or_else(|| Ok(payload.clone()), |event| target.options.render_body(event, payload))
        {
            Ok(body) => body,
            Err(why) => return Ok(AttemptRequest::Unsendable(decrypted.url, AttemptFailure::Template(why))),
        };
        let message_id = started.item.message.to_string();
        let signature = sign(&decrypted.keys, (started.endpoint.endpoint, &message_id), wall_ms / 1_000, &body);
        if let Some(second) = &target.options.second_signature {
            let (url, event_type) =
                (&url_seen_by_receiver(&decrypted.url), event.as_ref().map_or("", |it| it.event_type.as_str()));
            let sent = DeliveryToSign { url, message_id: &message_id, event_type, body: &body, now_s: wall_ms / 1_000 };
            add_second_signature(&mut decrypted.headers, second, &sent, &self.config.vault)
                .map_err(|why| format!("its second signature can't be made: {why}"))?;
        }
        Ok(AttemptRequest::ToEndpoint { decrypted, message_id, signature, body })
    }

    /// Posts with the endpoint's OAuth token. If the receiver rejects the token and a new one can be fetched, posts
    /// once more.
    async fn post_with_token(
        &self,
        post: &WebhookRequest<'_>,
        grant: (EndpointKey, &OAuthGrant),
        renewal: RenewalContext,
    ) -> AttemptResponse {
        let post_with = async |token: &AccessToken| {
            let (authorization, mut post) = (token.authorization_header(), post.clone());
            post.headers.push(("authorization", authorization.as_bytes()));
            let mut answered = self.sender.post(&post).await;
            token.mask_in_response(&mut answered);
            answered
        };
        let posted = async {
            let first = self.tokens.get(&self.sender, grant, None).await?;
            let answered = post_with(&first).await;
            if !TOKEN_REJECTED_STATUSES.contains(&answered.status) {
                return Ok(answered);
            }
            let second = self.tokens.get(&self.sender, grant, Some((&first, answered.status, renewal))).await?;
            if Arc::ptr_eq(&first, &second) {
                return Ok(answered);
            }
            let answered = post_with(&second).await;
            if (200..300).contains(&answered.status) {
                self.tokens.end_cooldown(grant.0);
            }
            Ok(answered)
        };
        let began = Instant::now();
        let answered = posted.await.unwrap_or_else(|TokenFetchError { failure, retry_after }| AttemptResponse {
            failure: Some(failure),
            retry_after,
            ..AttemptResponse::default()
        });
        AttemptResponse { took: began.elapsed(), ..answered }
    }

    /// Forwards an inbox event to its upstream. Returns the response, and whether the upstream may have received the
    /// event.
    async fn forward_to_upstream(&self, inbox: &QualifiedInboxName, event: InboxEvent) -> (AttemptResponse, bool) {
        let began = Instant::now();
        let response = match &self.config.upstreams {
            Some(upstreams) => upstreams.forward(inbox, event).await,
            None => Err(ForwardError::unsent("this node has no gates")),
        };
        let timed = AttemptResponse { took: began.elapsed(), ..AttemptResponse::default() };
        match response {
            Ok(response) => {
                let (body, truncated) = truncated_text(response.body());
                let retry_after = retry_after(response.headers(), self.clock.as_ref());
                (AttemptResponse { status: response.status().as_u16(), body, truncated, retry_after, ..timed }, true)
            }
            Err(ForwardError { why, was_sent }) => {
                (AttemptResponse { failure: Some(AttemptFailure::Upstream(why)), ..timed }, was_sent)
            }
        }
    }

    async fn send(&self, started: StartedDelivery, prepared: PreparedAttempt) -> AttemptResult {
        let StartedDelivery { endpoint, item, .. } = started;
        let PreparedAttempt { found, outgoing, now, renewal, started_wall_ms } = prepared;
        let DeliveryRows { target, delivery, event, predates_successors, format } = found;
        let span = delivery.trace.map(|trace| Span::child_of(trace, "deliver", SpanKind::Client)).unwrap_or_default();
        let (timestamp_s, is_of_inbox) = (started_wall_ms / 1_000, matches!(outgoing, AttemptRequest::ToUpstream(..)));
        let url = crate::recorded_url(match &outgoing {
            AttemptRequest::ToEndpoint { decrypted: DecryptedEndpoint { url, .. }, .. }
            | AttemptRequest::Unsendable(url, _) => url,
            AttemptRequest::ToUpstream(..) => &target.url,
        });
        let (answered, was_sent) = match outgoing {
            AttemptRequest::Unsendable(_, failure) => {
                (AttemptResponse { failure: Some(failure), ..AttemptResponse::default() }, false)
            }
            AttemptRequest::ToEndpoint { decrypted, message_id, signature, body } => {
                drop(delivery.payload);
                let post = WebhookRequest {
                    app: endpoint.app,
                    url: &decrypted.url,
                    message_id: &message_id,
                    event_type: event.as_ref().map(|event| event.event_type.as_str()),
                    is_test: event.as_ref().is_some_and(|event| event.is_test),
                    timestamp_s,
                    signature: &signature,
                    sequence: delivery.sequence,
                    skipped: delivery.skipped,
                    trace: span.context(),
                    headers: decrypted.headers.iter().map(|(name, value)| (name.as_str(), &value[..])).collect(),
                    body,
                };
                let mut answered = match &decrypted.grant {
                    // Boxed to keep this future small, because most endpoints don't use OAuth.
                    Some(grant) => Box::pin(self.post_with_token(&post, (endpoint, grant), renewal)).await,
                    None => self.sender.post(&post).await,
                };
                webhooks::mask_secret_path(
                    &mut answered.body,
                    &decrypted.url[webhooks::origin(&decrypted.url).len()..],
                );
                (apply_chat_service_rules(answered, target.options.preset), true)
            }
            AttemptRequest::ToUpstream(inbox, request) => {
                drop(delivery.payload);
                let event = InboxEvent { message: item.message, request, predates_successors, timestamp_s };
                span.in_scope(self.forward_to_upstream(&inbox, event)).await
            }
        };
        self.stats.record_attempt(&answered);
        let own = target.retry_schedule_s.iter().flatten().map(|pause_s| Duration::from_secs((*pause_s).into()));
        let (tries, schedule): (u16, &[Duration]) = match (delivery.scheduled_tries, &target.retry_schedule_s) {
            // This attempt is outside the retry schedule, so the next retry already has its time. Only `Retry-After`
            // can postpone it.
            (None, _) => (0, &[Duration::ZERO]),
            (Some(tries), Some(_)) => (tries, &own.collect::<Vec<_>>()),
            (Some(tries), None) if is_of_inbox => (tries, &upstreams::retry_schedule()),
            (Some(tries), None) => (tries, &self.config.schedule),
        };
        let nonce = self.entropy.nonce().to_le_bytes();
        let (for_jitter, for_ids) = nonce.split_at(8);
        let jitter = u64::from_le_bytes(for_jitter.try_into().expect("eight bytes"));
        let by_schedule = if is_of_inbox { inbox_verdict } else { verdict }(&answered, tries, schedule, jitter);
        let has_failed = matches!(by_schedule, DeliveryVerdict::Retry { .. } | DeliveryVerdict::Exhausted);
        let is_refused = has_failed && !is_of_inbox && answered.status == TOO_MANY_REQUESTS;
        let is_last = by_schedule == DeliveryVerdict::Exhausted || delivery.is_single_resend;
        let has_time =
            delivery.postponed_since.is_none_or(|since| now.since_us(since) < POSTPONE_FOR.as_micros() as u64);
        let verdict = if (has_failed && started.is_early_retry()) || (is_refused && is_last && has_time) {
            postponement(&answered, started.is_early_retry(), jitter)
        } else if is_of_inbox && now < item.at && by_schedule != DeliveryVerdict::Succeeded {
            DeliveryVerdict::Probed
        } else {
            by_schedule
        };
        let refused_for = is_refused.then(|| requested_wait(&answered));
        let outcome = DeliveryOutcome {
            app: endpoint.app,
            endpoint: endpoint.endpoint,
            message: item.message,
            tries_before: delivery.tries,
            resends_requested: delivery.resends_requested,
            nonce: for_ids[..6].try_into().expect("six of eight bytes"),
            verdict,
            response: stored_response(
                answered,
                started_wall_ms,
                url,
                refused_for.filter(|_| format.supports(Capability::WaitsOfRefusals)),
            ),
        };
        log_attempt(&outcome);
        if span.is_traced() {
            annotate_span(&span, &outcome);
        }
        self.failing.record_outcome(&outcome, delivery.is_ordered && is_last);
        // A receiver that asks for a slower pace has been reached.
        let is_reached = verdict == DeliveryVerdict::Succeeded || is_refused;
        if (delivery.tries == 0 || is_reached) && !is_of_inbox {
            self.reach.record(endpoint.app, &target.url, is_reached, Instant::now());
        }
        if verdict == DeliveryVerdict::Probed && !was_sent {
            return AttemptResult::ProbeFailed { was_sent, status: outcome.response.status_code };
        }
        let urgency = OutcomeUrgency::of(verdict, delivery.is_ordered);
        AttemptResult::Completed { outcome: Box::new(outcome), urgency, refused_for }
    }
}

/// Records the delivery's ids and the attempt's result in its trace span.
fn annotate_span(
    span: &Span,
    DeliveryOutcome { app, endpoint, message, tries_before, response: answer, .. }: &DeliveryOutcome,
) {
    span.set_attribute("onceward.app", app.to_string());
    span.set_attribute("onceward.endpoint", endpoint.to_string());
    span.set_attribute("onceward.message", message.to_string());
    span.set_attribute("onceward.attempt", i64::from(tries_before.saturating_add(1)));
    match answer.status_code {
        0 => span.set_error(answer.body.clone()),
        status => span.set_attribute("http.response.status_code", i64::from(status)),
    }
}

/// Logs an attempt: at `info` if the delivery has failed for good, otherwise at `debug`, so that a busy node's log
/// stays short.
fn log_attempt(
    DeliveryOutcome { app, endpoint, message, tries_before, response: answer, verdict, .. }: &DeliveryOutcome,
) {
    let (attempt, status, took_ms) = (tries_before.saturating_add(1), answer.status_code, answer.duration_ms);
    // A response body is the receiver's data and is not logged. If there was no response, `body` holds our own error
    // message.
    let error = if status == 0 { answer.body.as_str() } else { "" };
    macro_rules! line {
        ($level:ident, $outcome:literal) => {
            $level!(app_id = %app, endpoint_id = %endpoint, message_id = %message, outcome = $outcome, attempt, status, took_ms, error, "delivery attempted")
        };
    }
    match verdict {
        DeliveryVerdict::Succeeded => line!(debug, "succeeded"),
        DeliveryVerdict::Retry { .. } | DeliveryVerdict::Probed | DeliveryVerdict::Postponed { .. } => {
            line!(debug, "failed, will be tried again")
        }
        DeliveryVerdict::Exhausted => line!(info, "failed, given up"),
        DeliveryVerdict::Refused => line!(info, "refused by the receiver, given up"),
        DeliveryVerdict::Gone => line!(info, "gone, the endpoint is disabled"),
    }
}

fn read_delivery_rows(
    feed: &dyn ShardFeed,
    delivery: StartedDelivery,
    now: ShardTime,
) -> Result<Option<DeliveryRows>, RowsError> {
    read(feed, |rows| {
        let Some(target) =
            webhooks::read_delivery_target(rows, delivery.endpoint, now)?.filter(|target| !target.disabled)
        else {
            return Ok(None);
        };
        let pending = webhooks::pending_delivery(rows, delivery.endpoint, delivery.item.message)?;
        let event = webhooks::read_message_metadata(rows, delivery.endpoint.app, delivery.item.message)?;
        let predates_successors = QualifiedInboxName::from_url(&target.url).is_some()
            && onceward_core::replay::predates_successors(rows, delivery.endpoint.app, delivery.item.message)?;
        let format = Format::load(rows)?;
        Ok(pending.map(|delivery| DeliveryRows { target, delivery, event, predates_successors, format }))
    })
}

/// Converts a response to the form that is stored. For an incomplete body, the error message is stored.
fn stored_response(
    answered: AttemptResponse,
    started_wall_ms: u64,
    url: String,
    refused_for: Option<Duration>,
) -> ReceiverResponse {
    let duration_ms = u32::try_from(answered.took.as_millis()).unwrap_or(u32::MAX);
    let (body, truncated) = match answered.failure {
        Some(failure) => (failure.to_string(), false),
        None => (answered.body, answered.truncated),
    };
    let retry_after_ms = refused_for.and_then(|wait| u32::try_from(wait.as_millis()).ok());
    ReceiverResponse {
        status_code: answered.status,
        body,
        truncated,
        duration_ms,
        started_wall_ms,
        url,
        retry_after_ms,
    }
}

/// How soon an attempt's outcome must be written to the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OutcomeUrgency {
    /// At once, because the attempt failed, or because the next message of an ordered endpoint waits for this one.
    Now,
    /// May be batched with later outcomes. See [`REPORT_EVERY`](crate::bounds::REPORT_EVERY).
    Soon,
}

impl OutcomeUrgency {
    pub(crate) fn of(verdict: DeliveryVerdict, is_ordered: bool) -> OutcomeUrgency {
        if verdict == DeliveryVerdict::Succeeded && !is_ordered { OutcomeUrgency::Soon } else { OutcomeUrgency::Now }
    }
}
