//! Routes the commands of idempotency keys to their shard, and lets a caller wait for another attempt to end.
//!
//! This module decides nothing itself. A completed record is replayed by a linearizable read, and everything else is
//! decided by a log entry. A command with an unknown outcome is retried only if duplicates of it have no further
//! effect.

pub(crate) mod batch;

use std::{sync::Arc, time::Duration};

use futures::future::try_join_all;
use onceward_core::{
    cluster::ShardId,
    codec::keys,
    idempotency::{
        AbandonAttemptCommand, AbandonCommand, AbandonReply, Account, AttemptId, BeginCommand, BeginReply,
        CompleteCommand, CompleteReply, DeleteRecordCommand, DeleteRecordReply, ExtendCommand, ExtendReply, Key, Lease,
        OnLeaseExpiry, RecordPage, RecordState, RecordView, Replay, SettleRecordCommand, SettleRecordReply,
        UnsettledRecord, completed_response_size, has_attempt_ended,
    },
    query::{Answer, Query},
    rows::ReadRows,
};
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep, timeout_at},
};
use tokio_util::sync::CancellationToken;
use tracing::error;

use crate::{
    actor::shard_actor::Shard,
    context::{MemberContext, random_nonce},
    protocol::outcome::{CommandOutcome, NotApplied, ServiceError},
    routing::router::{Router, WasResent},
    services::permits::FairSemaphore,
};

/// The longest `retry_after` that is reported for a key in progress. Most work finishes well before its lease ends.
const RETRY_AFTER_MAX_MS: u64 = 1_000;
/// How long a waiting call relies on being woken, before it retries by itself.
const WAIT_SLICE: Duration = Duration::from_secs(5);
/// After a wait of more than this, an "in progress" result is confirmed with the leader before it is returned.
const STALE_AFTER: Duration = Duration::from_millis(20);
/// A stored response of more bytes than this counts as large, and needs a permit to be fetched.
const LARGE_RESPONSE_BYTES: u32 = 16 << 10;
/// The most large responses that this node fetches at once. They share the link with log entries and must not saturate
/// it.
const LARGE_FETCHES_MAX: usize = 64;
/// The most large responses that are fetched at once for one account.
const LARGE_FETCHES_PER_ACCOUNT_MAX: usize = 16;
/// The range of the interval at which a waiting call polls the leader, if this node's replica is missing or slow. The
/// interval doubles from the minimum to the maximum.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(50);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(400);

/// A validated request to begin an attempt on an idempotency key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BeginRequest {
    pub account: Account,
    pub key: Key,
    pub fingerprint: String,
    /// The HTTP method and path of the request, if it came through a gate.
    pub request: Option<String>,
    pub ttl_ms: u64,
    pub lease_ms: u64,
    pub on_lease_expiry: OnLeaseExpiry,
    pub attempt_id: Option<String>,
    /// How long the call may wait for another attempt to end, in addition to the deadline.
    pub wait_ms: u64,
    /// The size of the largest stored response that the caller takes, if it doesn't take all.
    pub replay_bytes_max: Option<u32>,
    pub deadline: Instant,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BeginOutcome {
    /// The caller owns the key.
    Started {
        token: u64,
        lease: Lease,
    },
    Completed(Replay),
    /// The key is completed, but its response exceeds `replay_bytes_max`, and was not fetched.
    ReplayTooLarge,
    /// Another attempt holds the key.
    InProgress {
        retry_after_ms: u64,
    },
    Indeterminate,
    FingerprintMismatch,
    /// This attempt has abandoned the key for good.
    Retired,
}

/// What a call of `begin` keeps beside its command.
#[derive(Clone, Copy)]
struct BeginCall {
    shard: ShardId,
    replay_bytes_max: Option<u32>,
    /// How long each try may take.
    try_max: Duration,
    /// Until when the call may wait for another attempt.
    wait_until: Instant,
    /// The deadline of the current try.
    deadline: Instant,
    resent: WasResent,
}

/// How a wait for another attempt on an idempotency key has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WaitOutcome {
    /// The other attempt seems to have ended.
    AttemptEnded,
    /// The time is up, and the other attempt still seems to hold the key.
    StillHeld,
    /// The call couldn't wait, because too many calls are waiting already, or the node is stopping.
    NotWaited,
}

/// The result of one try to begin: either a final answer, or the lease of the attempt that holds the key.
enum TryBeginOutcome {
    Answered(BeginOutcome),
    Held { token: u64, lease_remaining_us: u64 },
}

pub(crate) struct IdempotencyService {
    router: Arc<Router>,
    context: Arc<MemberContext>,
    /// Limits how many calls may wait for another attempt at once.
    waiters: Semaphore,
    large_fetches: FairSemaphore<Account>,
    /// Cancelled when the node stops.
    stopping: CancellationToken,
}

impl IdempotencyService {
    pub(crate) fn new(router: Arc<Router>, context: Arc<MemberContext>) -> IdempotencyService {
        IdempotencyService {
            waiters: Semaphore::new(context.tuning.waiters_max),
            router,
            context,
            large_fetches: FairSemaphore::new(LARGE_FETCHES_MAX, LARGE_FETCHES_PER_ACCOUNT_MAX),
            stopping: CancellationToken::new(),
        }
    }

    /// Ends the wait of all calls that wait for another attempt. Later calls don't wait at all.
    pub(crate) fn cancel_waiting_calls(&self) {
        self.stopping.cancel();
    }

    pub(crate) async fn begin(&self, request: BeginRequest) -> Result<BeginOutcome, ServiceError> {
        let (command, call) = self.prepare_begin(request, Instant::now());
        self.finish_begin(command, call, None).await
    }

    fn prepare_begin(&self, request: BeginRequest, now: Instant) -> (BeginCommand, BeginCall) {
        let call = BeginCall {
            shard: self.shard_for_account(&request.account),
            replay_bytes_max: request.replay_bytes_max,
            try_max: request.deadline.saturating_duration_since(now),
            wait_until: now + Duration::from_millis(request.wait_ms),
            deadline: request.deadline,
            resent: WasResent(false),
        };
        let command = BeginCommand {
            account: request.account,
            key: request.key,
            fingerprint: request.fingerprint,
            ttl_us: request.ttl_ms * 1_000,
            lease_us: request.lease_ms * 1_000,
            on_lease_expiry: request.on_lease_expiry,
            attempt: match request.attempt_id {
                Some(id) => AttemptId::Given(id),
                None => AttemptId::Random(self.context.entropy.nonce()),
            },
            wall_ms: self.context.clock.wall_ms(),
            request: request.request,
        };
        (command, call)
    }

    /// Takes a `begin` to its end. `first` is the outcome of its first try, if a batch has made that.
    async fn finish_begin(
        &self,
        mut command: BeginCommand,
        mut call: BeginCall,
        first: Option<CommandOutcome<BeginReply>>,
    ) -> Result<BeginOutcome, ServiceError> {
        match self.begin_or_wait(&mut command, &mut call, first).await {
            // An earlier copy of the command may have got the key, or may still get it.
            Err(ServiceError::Unavailable { .. }) if call.resent.0 => Err(ServiceError::Unknown),
            answer => answer,
        }
    }

    /// Tries to begin an attempt. While another attempt holds the key, it waits and retries.
    async fn begin_or_wait(
        &self,
        command: &mut BeginCommand,
        call: &mut BeginCall,
        mut first: Option<CommandOutcome<BeginReply>>,
    ) -> Result<BeginOutcome, ServiceError> {
        let BeginCall { shard, try_max, wait_until, .. } = *call;
        loop {
            let (token, lease_remaining_us) = match self.try_begin(command, call, first.take()).await? {
                TryBeginOutcome::Answered(answer) => return Ok(answer),
                TryBeginOutcome::Held { token, lease_remaining_us } => (token, lease_remaining_us),
            };
            let began = Instant::now();
            let waited = self.wait_for_attempt_end(shard, command, token, wait_until.min(began + WAIT_SLICE)).await;
            (command.wall_ms, call.deadline) = (self.context.clock.wall_ms(), Instant::now() + try_max);
            if waited == WaitOutcome::AttemptEnded || (waited == WaitOutcome::StillHeld && Instant::now() < wait_until)
            {
                continue;
            }
            // The result from before the wait may be stale, and this node's replica may not know that yet. So confirm
            // it with the leader.
            if began.elapsed() > STALE_AFTER && self.has_attempt_ended(shard, command, token, call.deadline).await? {
                continue;
            }
            let waited_us = u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX);
            let retry_after_ms =
                lease_remaining_us.saturating_sub(waited_us).div_ceil(1_000).clamp(1, RETRY_AFTER_MAX_MS);
            return Ok(BeginOutcome::InProgress { retry_after_ms });
        }
    }

    async fn try_begin(
        &self,
        command: &BeginCommand,
        call: &mut BeginCall,
        mut first: Option<CommandOutcome<BeginReply>>,
    ) -> Result<TryBeginOutcome, ServiceError> {
        let BeginCall { shard, replay_bytes_max, deadline, .. } = *call;
        let fetch = |bytes| self.fetch_stored_response(shard, command, bytes, replay_bytes_max, deadline);
        if first.is_none()
            && let [bytes @ Some(_)] = self.stored_response_sizes(shard, [(&command.account, &command.key)])[..]
            && let Some(outcome) = fetch(bytes).await?
        {
            return Ok(TryBeginOutcome::Answered(outcome));
        }
        loop {
            let outcome = match first.take() {
                Some(outcome) => outcome,
                None => {
                    let (outcome, resent) = self.router.submit_idempotent(shard, command.clone(), deadline).await;
                    call.resent.0 |= resent.0;
                    outcome
                }
            };
            let answer = match outcome.into_result()? {
                BeginReply::Started { token, lease } => BeginOutcome::Started { token, lease },
                BeginReply::InProgress { token, lease_remaining_us } => {
                    return Ok(TryBeginOutcome::Held { token, lease_remaining_us });
                }
                BeginReply::Indeterminate => BeginOutcome::Indeterminate,
                BeginReply::FingerprintMismatch => BeginOutcome::FingerprintMismatch,
                BeginReply::Retired => BeginOutcome::Retired,
                BeginReply::Completed => match fetch(None).await? {
                    Some(outcome) => outcome,
                    // The record expired or was deleted in between, so the next `begin` will not find it.
                    None if Instant::now() < deadline => continue,
                    None => return Err(NotApplied::DeadlinePassed.into()),
                },
            };
            return Ok(TryBeginOutcome::Answered(answer));
        }
    }

    /// Returns the size of each key's stored response, if this node's replica has the key as completed. The replica may
    /// lag. Without one, the list is empty.
    fn stored_response_sizes<'k>(
        &self,
        shard: ShardId,
        keys: impl IntoIterator<Item = (&'k Account, &'k Key)>,
    ) -> Vec<Option<u32>> {
        let size = |rows: &dyn ReadRows, (account, key)| {
            completed_response_size(rows, account, key).unwrap_or_else(|error| {
                error!(%shard, %error, "a record cannot be read");
                None
            })
        };
        let Some(replica) = self.router.settled_replica(shard) else { return Vec::new() };
        replica.group.read(|rows| keys.into_iter().map(|names| size(rows, names)).collect())
    }

    /// Fetches the stored response of a completed record from the leader, unless it exceeds `bytes_max`. `bytes` is its
    /// size, if known.
    async fn fetch_stored_response(
        &self,
        shard: ShardId,
        command: &BeginCommand,
        bytes: Option<u32>,
        bytes_max: Option<u32>,
        deadline: Instant,
    ) -> Result<Option<BeginOutcome>, ServiceError> {
        let (account, key, fingerprint) = (command.account.clone(), command.key.clone(), command.fingerprint.clone());
        let query = Query::Replay { account, key, fingerprint, bytes_max };
        Ok(match self.query_with_size_permit(shard, &command.account, query, bytes_max.or(bytes), deadline).await? {
            Answer::ReplayTooLarge => Some(BeginOutcome::ReplayTooLarge),
            answer => Option::<Replay>::try_from(answer).ok().flatten().map(BeginOutcome::Completed),
        })
    }

    async fn query_with_size_permit<A: TryFrom<Answer>>(
        &self,
        shard: ShardId,
        account: &Account,
        query: Query,
        bytes: Option<u32>,
        deadline: Instant,
    ) -> Result<A, ServiceError> {
        let _permit = match bytes {
            Some(..=LARGE_RESPONSE_BYTES) => None,
            _ => Some(self.large_fetches.acquire(account.clone(), deadline).await?),
        };
        self.router.query(shard, query, deadline).await.into_result()
    }

    /// Waits until the attempt with `token` seems to have ended.
    async fn wait_for_attempt_end(
        &self,
        shard: ShardId,
        command: &BeginCommand,
        token: u64,
        until: Instant,
    ) -> WaitOutcome {
        if Instant::now() >= until {
            return WaitOutcome::StillHeld;
        }
        let Ok(_permit) = self.waiters.try_acquire() else { return WaitOutcome::NotWaited };
        let waiting = async {
            match self.router.up_to_date_replica(shard) {
                Some(replica) => wait_on_local_replica(&replica, command, token, until).await,
                None => self.poll_leader(shard, command, token, until).await,
            }
        };
        tokio::select! {
            moved_on = waiting => if moved_on { WaitOutcome::AttemptEnded } else { WaitOutcome::StillHeld },
            () = self.stopping.cancelled() => WaitOutcome::NotWaited,
        }
    }

    async fn poll_leader(&self, shard: ShardId, command: &BeginCommand, token: u64, until: Instant) -> bool {
        let mut interval = POLL_INTERVAL_MIN;
        loop {
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return false;
            }
            sleep(interval.min(left)).await;
            interval = (interval * 2).min(POLL_INTERVAL_MAX);
            // An error means that the shard is unavailable right now, so poll again in the next round.
            if let Ok(true) = self.has_attempt_ended(shard, command, token, until).await {
                return true;
            }
        }
    }

    /// Queries the leader whether the attempt with `token` no longer holds the key.
    async fn has_attempt_ended(
        &self,
        shard: ShardId,
        command: &BeginCommand,
        token: u64,
        deadline: Instant,
    ) -> Result<bool, ServiceError> {
        let query = Query::HasAttemptEnded { account: command.account.clone(), key: command.key.clone(), token };
        self.router.query(shard, query, deadline).await.into_result()
    }

    pub(crate) async fn complete(
        &self,
        command: CompleteCommand,
        deadline: Instant,
    ) -> Result<CompleteReply, ServiceError> {
        let shard = self.shard_for_account(&command.account);
        let (outcome, resent) = self.router.submit_idempotent(shard, self.prepare_complete(command), deadline).await;
        completion_result(outcome, resent)
    }

    fn prepare_complete(&self, mut command: CompleteCommand) -> CompleteCommand {
        command.wall_ms = self.context.clock.wall_ms();
        command.publishing.nonce = random_nonce(&self.context);
        command.trace = onceward_trace::current();
        command.response.compress();
        command.publishing.compress();
        command
    }

    /// Abandons an attempt. The command is never retried, because a duplicate would find no record, and could not tell
    /// whether the first copy had removed it.
    pub(crate) async fn abandon(
        &self,
        command: AbandonCommand,
        deadline: Instant,
    ) -> Result<AbandonReply, ServiceError> {
        let shard = self.shard_for_account(&command.account);
        self.router.submit(shard, command, deadline).await.into_result()
    }

    pub(crate) async fn abandon_attempt(
        &self,
        command: AbandonAttemptCommand,
        deadline: Instant,
    ) -> Result<AbandonReply, ServiceError> {
        let shard = self.shard_for_account(&command.account);
        self.router.submit_idempotent(shard, command, deadline).await.0.into_result()
    }

    pub(crate) async fn extend(
        &self,
        mut command: ExtendCommand,
        deadline: Instant,
    ) -> Result<ExtendReply, ServiceError> {
        let shard = self.shard_for_account(&command.account);
        command.wall_ms = self.context.clock.wall_ms();
        let (outcome, resent) = self.router.submit_idempotent(shard, command, deadline).await;
        match outcome.into_result()? {
            ExtendReply::Fenced if resent.0 => Err(ServiceError::Unknown),
            reply => Ok(reply),
        }
    }

    /// Deletes a record. The command is never retried, because a duplicate could not tell whether the first copy had
    /// removed the record.
    pub(crate) async fn delete(
        &self,
        command: DeleteRecordCommand,
        deadline: Instant,
    ) -> Result<DeleteRecordReply, ServiceError> {
        let shard = self.shard_for_account(&command.account);
        self.router.submit(shard, command, deadline).await.into_result()
    }

    /// Settles an indeterminate record. The command is never retried, because nothing in it would identify a late
    /// duplicate.
    pub(crate) async fn settle(
        &self,
        mut command: SettleRecordCommand,
        deadline: Instant,
    ) -> Result<SettleRecordReply, ServiceError> {
        let shard = self.shard_for_account(&command.account);
        command.publishing.nonce = random_nonce(&self.context);
        command.wall_ms = self.context.clock.wall_ms();
        self.router.submit(shard, command, deadline).await.into_result()
    }

    pub(crate) async fn get_record(
        &self,
        account: Account,
        key: Key,
        deadline: Instant,
    ) -> Result<Option<RecordView>, ServiceError> {
        let shard = self.shard_for_account(&account);
        // A record that isn't completed has no response.
        let bytes = self.stored_response_sizes(shard, [(&account, &key)]).pop().map(Option::unwrap_or_default);
        let query = Query::Record { account: account.clone(), key };
        self.query_with_size_permit(shard, &account, query, bytes, deadline).await
    }

    pub(crate) async fn list_records(
        &self,
        account: Account,
        state: Option<RecordState>,
        after: Option<Key>,
        limit: u32,
        deadline: Instant,
    ) -> Result<RecordPage, ServiceError> {
        let shard = self.shard_for_account(&account);
        let query = Query::Records { account: account.clone(), state, after, limit };
        self.query_with_size_permit(shard, &account, query, None, deadline).await
    }

    /// Returns the indeterminate records of all accounts, at most `limit` per shard.
    pub(crate) async fn list_indeterminate(
        &self,
        limit: u32,
        deadline: Instant,
    ) -> Result<Vec<UnsettledRecord>, ServiceError> {
        let shards = self.context.manifest.shards().filter(|shard| !shard.is_system());
        let query_shard = |shard| async move {
            let found: CommandOutcome<Vec<UnsettledRecord>> =
                self.router.query(shard, Query::Unsettled { limit }, deadline).await;
            found.into_result()
        };
        Ok(try_join_all(shards.map(query_shard)).await?.into_iter().flatten().collect())
    }

    pub(crate) fn shard_for_account(&self, account: &Account) -> ShardId {
        self.context.manifest.account_shard(account.as_str())
    }
}

fn completion_result(outcome: CommandOutcome<CompleteReply>, resent: WasResent) -> Result<CompleteReply, ServiceError> {
    match outcome.into_result()? {
        // An earlier copy may have been applied, and the record deleted or expired since.
        CompleteReply::Fenced if resent.0 => Err(ServiceError::Unknown),
        reply => Ok(reply),
    }
}

/// Watches this node's replica until the attempt with `token` has ended, and returns false if `until` comes first. If
/// the replica lags, the wait only ends later.
async fn wait_on_local_replica(replica: &Shard, command: &BeginCommand, token: u64, until: Instant) -> bool {
    let (account, key) = (&command.account, &command.key);
    let mut waiter = replica.row_watchers.subscribe(keys::record(account.as_str(), key.as_str()));
    loop {
        match replica.group.read(|rows| has_attempt_ended(rows, account, key, token)) {
            Ok(false) if replica.is_settled() => {}
            // After a read error, or if the replica is leaving this node, stop waiting. The caller then retries with
            // the leader, which reports any error.
            Ok(_) | Err(_) => return true,
        }
        if timeout_at(until, waiter.woken()).await.is_err() {
            return false;
        }
    }
}
