//! Sends commands to the nodes that lead their shards, in bundles. Each command is answered as soon as it is done; it
//! doesn't wait for the others in its bundle. A single check travels alone, and those of a batch together.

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
use onceward_tasks::vital;
use onceward_trace::{Span, SpanKind};
use onceward_transport::{CallError, Lane, RefusalCode, Request};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, timeout_at},
};
use tracing::debug;

use crate::{
    actor::pending::Job,
    context::MemberContext,
    protocol::{
        outcome::{NotApplied, Outcome, Ticket},
        wire::{self, Forward, ForwardItem, Forwarded, Method, Traced, WireOutcome},
    },
};

/// Commands that may wait for one node. Further ones are refused.
const QUEUE_MAX: usize = 16_384;
/// Their total size. Stored responses take up to a quarter of a megabyte each.
const QUEUE_BYTES_MAX: usize = 16 << 20;
/// Commands in one frame: as many as fit into a log entry.
const BUNDLE_COMMANDS_MAX: usize = onceward_core::command::BATCH_COMMANDS_MAX;
/// Bytes in one frame, well below the limit of the transport.
const BUNDLE_BYTES_MAX: usize = 1 << 20;
/// The leader's deadline is this much earlier than the caller's, so that its refusal arrives in time. With little time
/// left the margin is a quarter of it.
const ANSWER_MARGIN: Duration = Duration::from_millis(20);
/// How long after the last deadline of a bundle its answer is still accepted.
const ANSWER_GRACE: Duration = Duration::from_millis(500);

/// The outgoing side: a queue and a task for each node that a command was sent to.
pub(crate) struct Forwarder {
    queues: Mutex<BTreeMap<NodeId, Queue>>,
    context: Arc<MemberContext>,
}

struct Queue {
    jobs: mpsc::Sender<(ShardId, Job)>,
    /// The total size of the queued jobs.
    bytes: Arc<AtomicUsize>,
}

impl Queue {
    fn push(&self, shard: ShardId, job: Job) -> Result<(), NotApplied> {
        let size = job.size;
        let before = self.bytes.fetch_add(size, Ordering::Relaxed);
        if before + size <= QUEUE_BYTES_MAX && self.jobs.try_send((shard, job)).is_ok() {
            return Ok(());
        }
        self.bytes.fetch_sub(size, Ordering::Relaxed);
        Err(NotApplied::Overloaded)
    }
}

impl Forwarder {
    pub(crate) fn new(context: Arc<MemberContext>) -> Forwarder {
        Forwarder { queues: Mutex::default(), context }
    }

    fn push(&self, node: NodeId, shard: ShardId, job: Job) -> Result<(), NotApplied> {
        let begin = || {
            let (queue, jobs) = mpsc::channel(QUEUE_MAX);
            let bytes = Arc::<AtomicUsize>::default();
            tokio::spawn(vital(forward_to(node, jobs, bytes.clone(), self.context.clone())));
            Queue { jobs: queue, bytes }
        };
        self.queues.lock().entry(node).or_insert_with(begin).push(shard, job)
    }

    /// Sends the command to `node`. `NotApplied` means that it is safe to try another node.
    pub(crate) async fn forward(
        &self,
        node: NodeId,
        shard: ShardId,
        command: Command,
        deadline: Instant,
    ) -> Outcome<Reply> {
        let (reply, mut answer) = oneshot::channel();
        let ticket = Ticket::default();
        let size = command.size_estimate();
        let job = Job { command, size, deadline, ticket: ticket.clone(), reply };
        let span = span_to(node);
        if span.is_traced() {
            // It travels alone, because a call has one span.
            let bundle = Bundle::fill(&mut std::iter::once((shard, job)).peekable());
            if !bundle.replies.is_empty() {
                self.context.stats.commands_forwarded.add(1);
                tokio::spawn(bundle.send(node, self.context.clone(), span));
            }
        } else if let Err(why) = self.push(node, shard, job) {
            return Outcome::NotApplied(why);
        }
        match timeout_at(deadline, &mut answer).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) | Err(_) if ticket.abandon() => Outcome::NotApplied(NotApplied::DeadlinePassed),
            _ => answer.try_recv().unwrap_or(Outcome::Unknown),
        }
    }
}

/// Drains the queue of one node. Commands that wait at the same time go out together.
async fn forward_to(
    node: NodeId,
    mut jobs: mpsc::Receiver<(ShardId, Job)>,
    bytes: Arc<AtomicUsize>,
    context: Arc<MemberContext>,
) {
    let mut waiting = Vec::with_capacity(BUNDLE_COMMANDS_MAX);
    while jobs.recv_many(&mut waiting, BUNDLE_COMMANDS_MAX).await > 0 {
        bytes.fetch_sub(waiting.iter().map(|(_, job)| job.size).sum(), Ordering::Relaxed);
        let mut rest = waiting.drain(..).peekable();
        while rest.peek().is_some() {
            let bundle = Bundle::fill(&mut rest);
            if !bundle.replies.is_empty() {
                context.stats.commands_forwarded.add(bundle.replies.len() as u64);
                tokio::spawn(bundle.send(node, context.clone(), Span::default()));
            }
        }
    }
}

struct Bundle {
    items: Vec<ForwardItem>,
    replies: Vec<oneshot::Sender<Outcome<Reply>>>,
    last_deadline: Instant,
}

impl Bundle {
    /// Takes jobs until the frame is full. Jobs that are late, or whose callers gave up, are dropped.
    fn fill(jobs: &mut std::iter::Peekable<impl Iterator<Item = (ShardId, Job)>>) -> Bundle {
        let now = Instant::now();
        let mut bundle = Bundle { items: Vec::new(), replies: Vec::new(), last_deadline: now };
        let mut bytes = 0;
        while let Some((shard, job)) = jobs.next_if(|(_, job)| bytes == 0 || bytes + job.size <= BUNDLE_BYTES_MAX) {
            let remaining_ms = leaders_ms(job.deadline, now);
            if remaining_ms == 0 {
                job.refuse(NotApplied::DeadlinePassed);
            } else if job.ticket.hand_over() {
                bytes += job.size;
                bundle.last_deadline = bundle.last_deadline.max(job.deadline);
                bundle.items.push(ForwardItem { shard, remaining_ms, command: job.command });
                bundle.replies.push(job.reply);
            }
        }
        bundle
    }

    async fn send(self, node: NodeId, context: Arc<MemberContext>, span: Span) {
        let request = Traced::wrap(&span, bundle_request(self.items, self.last_deadline));
        let callers = Arc::new(Callers::new(self.replies));
        let told = callers.clone();
        let on_part = Arc::new(move |part: Bytes| told.tell(&part));
        match context.links.call_in_parts(node, request, on_part).await {
            Ok(last_part) => {
                callers.tell(&last_part);
                callers.tell_rest(None);
            }
            Err(error) => {
                debug!(%node, %error, "a bundle was not answered to its end");
                callers.tell_rest(not_carried_out(&error));
            }
        }
    }
}

fn bundle_request(items: Vec<ForwardItem>, last_deadline: Instant) -> Request {
    let timeout = last_deadline.saturating_duration_since(Instant::now()) + ANSWER_GRACE;
    // A bundle mixes shards: each item names its own.
    let (shard, body) = (ShardId::SYSTEM, wire::encode(&Forward { items }));
    Request { lane: Lane::Data, method: Method::Forward.code(), shard, body, timeout }
}

/// The outcomes of some commands, by their indexes in a bundle.
type Outcomes = Vec<(usize, Outcome<Reply>)>;

fn outcomes_in(part: &[u8]) -> Outcomes {
    let forwarded = wire::decode::<Forwarded>(part);
    let outcomes = forwarded.inspect_err(|error| debug!(error, "a part of a bundle's answer can't be read"));
    outcomes.into_iter().flat_map(|it| it.outcomes).map(|(place, outcome)| (place.into(), outcome.into())).collect()
}

/// The callers that wait for the commands of a bundle, in its order; `None` once a caller has its answer.
struct Callers(Mutex<Vec<Option<oneshot::Sender<Outcome<Reply>>>>>);

impl Callers {
    fn new(replies: Vec<oneshot::Sender<Outcome<Reply>>>) -> Callers {
        Callers(Mutex::new(replies.into_iter().map(Some).collect()))
    }

    /// Answers the callers whose outcomes are in this part.
    fn tell(&self, part: &[u8]) {
        let outcomes = outcomes_in(part);
        let mut callers = self.0.lock();
        for (place, outcome) in outcomes {
            if let Some(reply) = callers.get_mut(place).and_then(Option::take) {
                let _ = reply.send(outcome);
            }
        }
    }

    /// Answers all remaining callers: not applied if `why_not` says so, otherwise unknown.
    fn tell_rest(&self, why_not: Option<NotApplied>) {
        for reply in self.0.lock().drain(..).flatten() {
            let _ = reply.send(why_not.map_or(Outcome::Unknown, Outcome::NotApplied));
        }
    }
}

/// A `CheckCommand` that is only borrowed. It is encoded alike.
#[derive(Debug, Clone, Copy, Serialize)]
pub(crate) struct Check<'c> {
    pub items: &'c [CheckItem],
    pub request_id: Option<&'c str>,
}

impl Check<'_> {
    pub(crate) fn to_command(self) -> Command {
        Command::Check(CheckCommand { items: self.items.to_vec(), request_id: self.request_id.map(str::to_owned) })
    }
}

/// Sends a check to `node`. Most are answered from its memory, so a check doesn't wait for the commands of a bundle.
/// `NotApplied` means that it is safe to try another node.
pub(crate) async fn forward_check(
    context: &MemberContext,
    node: NodeId,
    shard: ShardId,
    check: Check<'_>,
    deadline: Instant,
) -> Outcome<Reply> {
    context.stats.commands_forwarded.add(1);
    let request = Request {
        lane: Lane::Data,
        method: Method::Check.code(),
        shard,
        body: wire::encode(&check),
        timeout: deadline.saturating_duration_since(Instant::now()),
    };
    let span = span_to(node);
    match context.links.call(node, Traced::wrap(&span, request)).await {
        Ok(body) => match wire::decode::<WireOutcome>(&body) {
            Ok(outcome) => outcome.into(),
            Err(error) => {
                debug!(%node, error, "the answer to a check can't be read");
                Outcome::Unknown
            }
        },
        Err(error) => not_carried_out(&error).map_or(Outcome::Unknown, Outcome::NotApplied),
    }
}

/// The checks of a batch that went to one node as a bundle of their own.
pub(crate) struct ForwardedChecks {
    count: usize,
    parts: mpsc::UnboundedReceiver<Bytes>,
    call: Fuse<BoxFuture<'static, Result<Bytes, CallError>>>,
    /// How the call has ended. Its last part is returned after all others.
    end: Option<Result<Bytes, CallError>>,
    _span: Span,
}

impl ForwardedChecks {
    /// Sends the checks now. Each comes with its shard and its deadline.
    pub(crate) fn send<'c>(
        context: &MemberContext,
        node: NodeId,
        checks: impl Iterator<Item = (ShardId, Check<'c>, Instant)>,
    ) -> ForwardedChecks {
        let now = Instant::now();
        let mut last_deadline = now;
        let item = |(shard, check, deadline): (ShardId, Check<'_>, Instant)| {
            last_deadline = last_deadline.max(deadline);
            ForwardItem { shard, remaining_ms: leaders_ms(deadline, now), command: check.to_command() }
        };
        let items: Vec<ForwardItem> = checks.map(item).collect();
        let (count, span) = (items.len(), span_to(node));
        context.stats.commands_forwarded.add(count as u64);
        let (sender, parts) = mpsc::unbounded_channel();
        let request = Traced::wrap(&span, bundle_request(items, last_deadline));
        let on_part = Arc::new(move |part| drop(sender.send(part)));
        let mut call = context.links.call_in_parts(node, request, on_part).fuse();
        // The first poll queues the call.
        let end = (&mut call).now_or_never();
        ForwardedChecks { count, parts, call, end, _span: span }
    }

    /// Waits for further outcomes. Once the call has ended, this returns one for every check, which counts only for
    /// those that had none. Dropping the future loses nothing.
    pub(crate) async fn next(&mut self) -> Outcomes {
        if !self.call.is_terminated() {
            tokio::select! {
                biased;
                Some(part) = self.parts.recv() => return outcomes_in(&part),
                end = &mut self.call => self.end = Some(end),
            }
        }
        if let Ok(part) = self.parts.try_recv() {
            return outcomes_in(&part);
        }
        let why_not = match self.end.take() {
            Some(Ok(last_part)) => return outcomes_in(&last_part),
            Some(Err(error)) => not_carried_out(&error),
            None => None,
        };
        (0..self.count).map(|place| (place, why_not.map_or(Outcome::Unknown, Outcome::NotApplied))).collect()
    }
}

/// A part of the span that runs now: a call to the node that leads.
pub(crate) fn span_to(node: NodeId) -> Span {
    let span = Span::part("forward", SpanKind::Client);
    span.set("onceward.node", i64::from(node.0));
    span
}

/// The leader's share of the time that is left.
pub(crate) fn leaders_time(left: Duration) -> Duration {
    left - ANSWER_MARGIN.min(left / 4)
}

fn leaders_ms(deadline: Instant, now: Instant) -> u32 {
    u32::try_from(leaders_time(deadline.saturating_duration_since(now)).as_millis()).unwrap_or(u32::MAX)
}

/// Why the commands of a failed call were not applied; `None` if they may have been.
pub(crate) fn not_carried_out(error: &CallError) -> Option<NotApplied> {
    match error {
        CallError::Refused { code: RefusalCode::Overloaded, .. } => Some(NotApplied::Overloaded),
        CallError::NotSent(_) | CallError::Refused { .. } => Some(NotApplied::NotLeader { hint: None }),
        CallError::Lost(_) | CallError::TimedOut => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_that_may_have_been_carried_out_is_no_definite_no() {
        let refused = |code| not_carried_out(&CallError::Refused { code, message: String::new() });
        assert_eq!(refused(RefusalCode::Overloaded), Some(NotApplied::Overloaded), "it has a leader, and is busy");
        assert_eq!(refused(RefusalCode::Unavailable), Some(NotApplied::NotLeader { hint: None }));
        assert_eq!(not_carried_out(&CallError::TimedOut), None);
        assert_eq!(not_carried_out(&CallError::Lost(String::new())), None);
    }

    #[tokio::test]
    async fn a_queue_takes_no_more_bytes_than_its_bound_and_forgets_what_it_refused() {
        let (jobs, mut taken) = mpsc::channel(8);
        let queue = Queue { jobs, bytes: Arc::default() };
        let push = |size| {
            let command = Command::Expire { up_to: onceward_core::time::ShardTime::ZERO, limit: 1 };
            let (reply, _) = oneshot::channel();
            queue.push(ShardId(1), Job { command, size, deadline: Instant::now(), ticket: Ticket::default(), reply })
        };
        assert_eq!(push(QUEUE_BYTES_MAX - 1), Ok(()));
        assert_eq!(push(2), Err(NotApplied::Overloaded));
        assert_eq!(push(1), Ok(()));
        assert_eq!(queue.bytes.load(Ordering::Relaxed), QUEUE_BYTES_MAX);
        assert_eq!([taken.try_recv().is_ok(), taken.try_recv().is_ok(), taken.try_recv().is_ok()], [true, true, false]);
    }

    #[test]
    fn the_leader_has_less_time_than_the_caller_and_some_even_of_little() {
        let ms = Duration::from_millis;
        assert_eq!([0, 8, 250].map(|left| leaders_time(ms(left))), [ms(0), ms(6), ms(230)]);
    }
}
