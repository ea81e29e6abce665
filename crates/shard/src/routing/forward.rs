//! Forwards commands to the nodes that lead their shards.
//!
//! Commands that wait for the same node at the same time share one message, a *bundle*. The response is streamed, so
//! each command gets its outcome without waiting for the others. A single rate-limit check is sent by itself, and the
//! checks of one batch request form their own bundle.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::{
    FutureExt,
    future::{BoxFuture, Fuse, FusedFuture},
};
use onceward_core::{
    cluster::{NodeId, ShardId},
    command::{Command, Reply},
    limits::{CheckCommand, CheckItem},
};
use onceward_tasks::abort_on_panic;
use onceward_trace::{Span, SpanKind};
use onceward_transport::{CallError, RefusalCode, Request, TrafficClass, limits::CALL_TIMEOUT_MAX};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::{sync::mpsc, time::Instant};
use tracing::debug;

use crate::{
    actor::command_queue::PendingCommand,
    context::MemberContext,
    protocol::{
        outcome::{CommandOutcome, NotApplied},
        pending::{IndexedOutcomes, Ticket},
        wire::{self, ForwardBatch, ForwardItem, ForwardResponse, Method, TracedCall, WireOutcome},
    },
};

/// The most commands that may wait to be forwarded to one node. Further ones are refused as overloaded.
const QUEUE_MAX: usize = 16_384;
/// The most bytes of commands that may wait to be forwarded to one node. A count alone wouldn't bound the memory,
/// because a command can carry a response of 256 KiB.
const QUEUE_BYTES_MAX: usize = 16 << 20;
/// The most commands in one message to another node, which is as many as fit into one log entry.
const BUNDLE_COMMANDS_MAX: usize = onceward_core::command::BATCH_COMMANDS_MAX;
/// The most bytes of commands in one message to another node, well below the transport's frame limit.
const BUNDLE_BYTES_MAX: usize = 1 << 20;
/// The leader gets a deadline that is this much earlier than the caller's, so that its "not applied" arrives before the
/// caller has to report "unknown". If little time is left, the margin is a quarter of it.
const RESPONSE_MARGIN: Duration = Duration::from_millis(20);
/// How long a call with forwarded commands stays open after the last of their deadlines has passed. Receivers rely
/// on it in [`latest_send_time`], so it must not shrink.
const RESPONSE_GRACE: Duration = Duration::from_millis(500);

/// Sends commands to other nodes. It keeps one queue and one task for each destination.
pub(crate) struct Forwarder {
    queues: Mutex<BTreeMap<NodeId, ForwardQueue>>,
    context: Arc<MemberContext>,
}

struct ForwardQueue {
    jobs: mpsc::Sender<(ShardId, PendingCommand)>,
    /// The total size of the queued commands, which is checked against [`QUEUE_BYTES_MAX`].
    bytes: Arc<AtomicUsize>,
}

impl ForwardQueue {
    /// Refuses the command if the queue is full.
    fn push(&self, shard: ShardId, job: PendingCommand) {
        let before = self.bytes.fetch_add(job.size, Ordering::Relaxed);
        match self.jobs.try_reserve() {
            Ok(place) if before + job.size <= QUEUE_BYTES_MAX => place.send((shard, job)),
            _ => {
                self.bytes.fetch_sub(job.size, Ordering::Relaxed);
                job.ticket.refuse(NotApplied::Overloaded);
            }
        }
    }
}

impl Forwarder {
    pub(crate) fn new(context: Arc<MemberContext>) -> Forwarder {
        Forwarder { queues: Mutex::default(), context }
    }

    /// Sends the command to `node`. After `NotApplied`, it is safe to try another node.
    pub(crate) fn forward(&self, node: NodeId, shard: ShardId, job: PendingCommand) {
        let span = forward_span(node);
        if span.is_traced() {
            // A traced command is sent in a message of its own, because a message can carry only one trace context.
            let bundle = OutgoingBatch::take_from_queue(&mut std::iter::once((shard, job)).peekable());
            return bundle.spawn_send(node, &self.context, span);
        }
        let begin = || {
            let (queue, jobs) = mpsc::channel(QUEUE_MAX);
            let bytes = Arc::<AtomicUsize>::default();
            tokio::spawn(abort_on_panic(run_forward_queue(node, jobs, bytes.clone(), self.context.clone())));
            ForwardQueue { jobs: queue, bytes }
        };
        self.queues.lock().entry(node).or_insert_with(begin).push(shard, job);
    }
}

/// Sends the commands queued for one node until the queue closes. Commands that are waiting at the same time share a
/// message.
async fn run_forward_queue(
    node: NodeId,
    mut jobs: mpsc::Receiver<(ShardId, PendingCommand)>,
    bytes: Arc<AtomicUsize>,
    context: Arc<MemberContext>,
) {
    let mut waiting = Vec::with_capacity(BUNDLE_COMMANDS_MAX);
    while jobs.recv_many(&mut waiting, BUNDLE_COMMANDS_MAX).await > 0 {
        bytes.fetch_sub(waiting.iter().map(|(_, job)| job.size).sum(), Ordering::Relaxed);
        let mut rest = waiting.drain(..).peekable();
        while rest.peek().is_some() {
            OutgoingBatch::take_from_queue(&mut rest).spawn_send(node, &context, Span::default());
        }
    }
}

struct OutgoingBatch {
    items: Vec<ForwardItem>,
    tickets: Vec<Ticket>,
    last_deadline: Instant,
}

impl OutgoingBatch {
    /// Takes commands for one message until it is full. It drops those whose deadline has passed or whose callers have
    /// stopped waiting.
    fn take_from_queue(
        jobs: &mut std::iter::Peekable<impl Iterator<Item = (ShardId, PendingCommand)>>,
    ) -> OutgoingBatch {
        let now = Instant::now();
        let mut bundle = OutgoingBatch { items: Vec::new(), tickets: Vec::new(), last_deadline: now };
        let mut bytes = 0;
        while let Some((shard, job)) = jobs.next_if(|(_, job)| bytes == 0 || bytes + job.size <= BUNDLE_BYTES_MAX) {
            let remaining_ms = leader_time_budget_ms(job.ticket.deadline, now);
            if remaining_ms == 0 {
                job.ticket.refuse(NotApplied::DeadlinePassed);
            } else if job.ticket.try_claim() {
                bytes += job.size;
                bundle.last_deadline = bundle.last_deadline.max(job.ticket.deadline);
                bundle.items.push(ForwardItem { shard, remaining_ms, command: job.command });
                bundle.tickets.push(job.ticket);
            }
        }
        bundle
    }

    fn spawn_send(self, node: NodeId, context: &Arc<MemberContext>, span: Span) {
        if !self.tickets.is_empty() {
            context.stats.commands_forwarded.add(self.tickets.len() as u64);
            tokio::spawn(self.send(node, context.clone(), span));
        }
    }

    async fn send(self, node: NodeId, context: Arc<MemberContext>, span: Span) {
        let request = TracedCall::wrap(&span, batch_request(self.items, self.last_deadline));
        let callers = Arc::new(SentTickets::new(self.tickets));
        let part_callers = callers.clone();
        let on_part = Arc::new(move |part: Bytes| part_callers.deliver_part(&part));
        match context.links.call_in_parts(node, request, on_part).await {
            Ok(last_part) => {
                callers.deliver_part(&last_part);
                callers.fail_remaining(None);
            }
            Err(error) => {
                debug!(%node, %error, "a bundle was not answered to its end");
                callers.fail_remaining(not_applied_reason(&error));
            }
        }
    }
}

fn batch_request(items: Vec<ForwardItem>, last_deadline: Instant) -> Request {
    let timeout = last_deadline.saturating_duration_since(Instant::now()) + RESPONSE_GRACE;
    // The request's own shard is a placeholder, because each of its commands names its shard.
    let (shard, body) = (ShardId::SYSTEM, wire::encode(&ForwardBatch { items }));
    Request { class: TrafficClass::Data, method: Method::ForwardBatch.code(), shard, body, timeout }
}

/// Returns the latest time at which a bundle can have been sent, computed from the deadline of its call. Delays in
/// transit, even before a relay, are deducted from that deadline, but not from the commands' `remaining_ms`.
pub(crate) fn latest_send_time(items: &[ForwardItem], call_deadline: Instant, now: Instant) -> Instant {
    let longest = Duration::from_millis(items.iter().map(|item| item.remaining_ms).max().unwrap_or(0).into());
    let timeout = (longest + RESPONSE_GRACE).min(CALL_TIMEOUT_MAX);
    call_deadline.checked_sub(timeout).map_or(now, |sent| sent.min(now))
}

fn decode_outcomes(part: &[u8]) -> IndexedOutcomes {
    let forwarded = wire::decode::<ForwardResponse>(part);
    let outcomes = forwarded.inspect_err(|error| debug!(error, "a part of a bundle's answer can't be read"));
    outcomes
        .into_iter()
        .flat_map(|it| it.outcomes)
        .map(|(position, outcome)| (position.into(), outcome.into()))
        .collect()
}

/// The tickets of the commands in one forwarded message, in their order. A ticket is taken out once it has an outcome.
struct SentTickets(Mutex<Vec<Option<Ticket>>>);

impl SentTickets {
    fn new(tickets: Vec<Ticket>) -> SentTickets {
        SentTickets(Mutex::new(tickets.into_iter().map(Some).collect()))
    }

    /// Decodes one part of the leader's streamed response, and passes each outcome in it to its caller.
    fn deliver_part(&self, part: &[u8]) {
        let outcomes = decode_outcomes(part);
        let mut callers = self.0.lock();
        for (position, outcome) in outcomes {
            if let Some(ticket) = callers.get_mut(position).and_then(Option::take) {
                ticket.report(outcome);
            }
        }
    }

    /// Ends the wait of all callers that have no outcome yet. They get "not applied" if `why_not` gives a reason, and
    /// "unknown" otherwise.
    fn fail_remaining(&self, why_not: Option<NotApplied>) {
        for ticket in self.0.lock().drain(..).flatten() {
            ticket.report(why_not.map_or(CommandOutcome::Unknown, CommandOutcome::NotApplied));
        }
    }
}

/// A borrowed form of `CheckCommand` with the same encoding, so that a check can be forwarded without copying it.
#[derive(Debug, Clone, Copy, Serialize)]
pub(crate) struct BorrowedCheck<'c> {
    pub items: &'c [CheckItem],
    pub request_id: Option<&'c str>,
}

impl BorrowedCheck<'_> {
    pub(crate) fn to_command(self) -> Command {
        Command::Check(CheckCommand { items: self.items.to_vec(), request_id: self.request_id.map(str::to_owned) })
    }
}

/// Sends one rate-limit check to `node` in its own message. Most checks are answered from the leader's memory at once,
/// so batching them with other commands would only delay them. After `NotApplied`, it is safe to try another node.
pub(crate) async fn forward_check(
    context: &MemberContext,
    node: NodeId,
    shard: ShardId,
    check: BorrowedCheck<'_>,
    deadline: Instant,
) -> CommandOutcome<Reply> {
    context.stats.commands_forwarded.add(1);
    let request = Request {
        class: TrafficClass::Data,
        method: Method::Check.code(),
        shard,
        body: wire::encode(&check),
        timeout: deadline.saturating_duration_since(Instant::now()),
    };
    let span = forward_span(node);
    match context.links.call(node, TracedCall::wrap(&span, request)).await {
        Ok(body) => match wire::decode::<WireOutcome>(&body) {
            Ok(outcome) => outcome.into(),
            Err(error) => {
                debug!(%node, error, "the answer to a check can't be read");
                CommandOutcome::Unknown
            }
        },
        Err(error) => not_applied_reason(&error).map_or(CommandOutcome::Unknown, CommandOutcome::NotApplied),
    }
}

/// A running call that carries all checks of one batch request for one leader. [`ForwardedChecksCall::next`] yields their
/// outcomes.
pub(crate) struct ForwardedChecksCall {
    count: usize,
    parts: mpsc::UnboundedReceiver<Bytes>,
    call: Fuse<BoxFuture<'static, Result<Bytes, CallError>>>,
    /// The result of the finished call. It is kept here until all earlier parts of the response have been returned.
    end: Option<Result<Bytes, CallError>>,
    _span: Span,
}

impl ForwardedChecksCall {
    /// Sends the checks to `node` immediately, before the caller first waits for them. Each comes with its shard and
    /// its deadline.
    pub(crate) fn send<'c>(
        context: &MemberContext,
        node: NodeId,
        checks: impl Iterator<Item = (ShardId, BorrowedCheck<'c>, Instant)>,
    ) -> ForwardedChecksCall {
        let now = Instant::now();
        let mut last_deadline = now;
        let item = |(shard, check, deadline): (ShardId, BorrowedCheck<'_>, Instant)| {
            last_deadline = last_deadline.max(deadline);
            ForwardItem { shard, remaining_ms: leader_time_budget_ms(deadline, now), command: check.to_command() }
        };
        let items: Vec<ForwardItem> = checks.map(item).collect();
        let (count, span) = (items.len(), forward_span(node));
        context.stats.commands_forwarded.add(count as u64);
        let (sender, parts) = mpsc::unbounded_channel();
        let request = TracedCall::wrap(&span, batch_request(items, last_deadline));
        let on_part = Arc::new(move |part| drop(sender.send(part)));
        let mut call = context.links.call_in_parts(node, request, on_part).fuse();
        // Futures are lazy, so poll the call once to get the request sent.
        let end = (&mut call).now_or_never();
        ForwardedChecksCall { count, parts, call, end, _span: span }
    }

    /// Waits for the next outcomes from the leader. After the call has ended, it returns "unknown" or "not applied" for
    /// every check, which the caller must ignore for those that already have an outcome. It is cancel safe.
    pub(crate) async fn next(&mut self) -> IndexedOutcomes {
        if !self.call.is_terminated() {
            tokio::select! {
                biased;
                Some(part) = self.parts.recv() => return decode_outcomes(&part),
                end = &mut self.call => self.end = Some(end),
            }
        }
        if let Ok(part) = self.parts.try_recv() {
            return decode_outcomes(&part);
        }
        let why_not = match self.end.take() {
            Some(Ok(last_part)) => return decode_outcomes(&last_part),
            Some(Err(error)) => not_applied_reason(&error),
            None => None,
        };
        (0..self.count)
            .map(|position| (position, why_not.map_or(CommandOutcome::Unknown, CommandOutcome::NotApplied)))
            .collect()
    }
}

/// Starts a tracing span for a call to the leader on `node`, as a child of the current span.
pub(crate) fn forward_span(node: NodeId) -> Span {
    let span = Span::child("forward", SpanKind::Client);
    span.set_attribute("onceward.node", i64::from(node.0));
    span
}

/// Returns how much of a caller's remaining time the leader gets. A small margin is kept for its reply to travel back.
pub(crate) fn leader_time_budget(left: Duration) -> Duration {
    left - RESPONSE_MARGIN.min(left / 4)
}

fn leader_time_budget_ms(deadline: Instant, now: Instant) -> u32 {
    u32::try_from(leader_time_budget(deadline.saturating_duration_since(now)).as_millis()).unwrap_or(u32::MAX)
}

/// Returns the reason if a failed call has certainly not applied its commands, and `None` if it may have.
pub(crate) fn not_applied_reason(error: &CallError) -> Option<NotApplied> {
    match error {
        CallError::Refused { code: RefusalCode::Overloaded, .. } => Some(NotApplied::Overloaded),
        CallError::NotSent(_) | CallError::Refused { .. } => Some(NotApplied::NotLeader { hint: None }),
        CallError::Lost(_) | CallError::TimedOut => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::pending::PendingOutcomes;

    #[test]
    fn timed_out_or_lost_call_is_not_reported_as_not_applied() {
        let refused = |code| not_applied_reason(&CallError::Refused { code, message: String::new() });
        assert_eq!(refused(RefusalCode::Overloaded), Some(NotApplied::Overloaded), "it has a leader, and is busy");
        assert_eq!(refused(RefusalCode::Unavailable), Some(NotApplied::NotLeader { hint: None }));
        assert_eq!(not_applied_reason(&CallError::TimedOut), None);
        assert_eq!(not_applied_reason(&CallError::Lost(String::new())), None);
    }

    #[tokio::test]
    async fn forward_queue_enforces_its_byte_limit_and_does_not_count_refused_commands() {
        let (jobs, mut taken) = mpsc::channel(8);
        let queue = ForwardQueue { jobs, bytes: Arc::default() };
        let mut pending = PendingOutcomes::default();
        for size in [QUEUE_BYTES_MAX - 1, 2, 1] {
            let command = Command::Expire { up_to: onceward_core::time::ShardTime::ZERO, limit: 1 };
            queue.push(ShardId(1), PendingCommand { command, size, ticket: pending.add(Instant::now()) });
        }
        assert!(matches!(pending.next().await.unwrap()[..], [(1, CommandOutcome::NotApplied(NotApplied::Overloaded))]));
        assert_eq!(queue.bytes.load(Ordering::Relaxed), QUEUE_BYTES_MAX);
        assert_eq!([taken.try_recv().is_ok(), taken.try_recv().is_ok(), taken.try_recv().is_ok()], [true, true, false]);
    }

    #[test]
    fn leader_gets_the_callers_time_minus_a_margin_of_at_most_a_quarter() {
        let ms = Duration::from_millis;
        assert_eq!([0, 8, 250].map(|left| leader_time_budget(ms(left))), [ms(0), ms(6), ms(230)]);
    }
}
