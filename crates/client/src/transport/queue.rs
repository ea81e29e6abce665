//! The batching queues of a client, one for each [`BatchKind`]. A lone request is sent at once, and those that arrive
//! meanwhile share the next call.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot},
    task::{Id, JoinSet},
    time::{Instant, sleep_until},
};

use super::{
    CallOptions, FailureCause, Transport, TransportFailure,
    batch::{self, BatchKind, RejectedBatch},
};
use crate::Answer;

/// The most checks that may wait in the queue.
const WAITING_MAX: usize = 10_000;
/// The delay between two calls, multiplied by the number of calls in flight. With it, the connections last for a second
/// even if every call contains a slow request.
const LINGER: Duration = Duration::from_millis(2);
/// How long a node that rejected a batch gets smaller batches, or single requests.
const BATCH_LIMIT_TTL: Duration = Duration::from_secs(60);

/// One try of a request that can be batched.
pub(crate) struct BatchableRequest {
    pub kind: BatchKind,
    /// The body that the request would have as a single call.
    pub body: String,
    pub route: NodeChoice,
    pub call_options: CallOptions,
    /// Whether to fail at once at a node that has already been silent for the whole timeout.
    pub skips_silent: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum NodeChoice {
    /// This node, unless it has failed recently. The request may also join a batch for another node.
    Preferably(usize),
    Exactly(usize),
}

/// The index of the node that a request was sent to, and the result.
pub(crate) type TryOutcome = (usize, Result<Answer, TransportFailure>);

pub(super) struct BatchQueue {
    sender: mpsc::UnboundedSender<(Arc<Transport>, QueuedRequest)>,
    capacity: Arc<Semaphore>,
}

pub(super) struct QueuedRequest {
    pub request: BatchableRequest,
    pub caller: oneshot::Sender<TryOutcome>,
    since: Instant,
    /// Whether to send the request unbatched. It is set after its batch was rejected as a whole, so that each request
    /// gets its own response.
    goes_alone: bool,
    permit: Option<OwnedSemaphorePermit>,
}

/// Groups the queued requests into batches and sends them. It runs on the client's thread.
#[derive(Default)]
struct BatchDispatcher {
    waiting: VecDeque<QueuedRequest>,
    calls: JoinSet<Option<RejectedBatch>>,
    /// When each call in flight began.
    begun: HashMap<Id, Instant>,
    /// For each node that rejected a batch, the most requests that it accepts in one call, and when that was learned.
    batch_max: HashMap<usize, (usize, Instant)>,
}

impl Transport {
    /// Queues a request, and waits for its result. Returns `None` if the queue of checks is full.
    pub(crate) async fn enqueue(self: &Arc<Self>, request: BatchableRequest) -> Option<TryOutcome> {
        let queue = self.queues[request.kind as usize].get_or_init(|| {
            let (sender, receiver) = mpsc::unbounded_channel();
            self.runtime.spawn(run_dispatcher(receiver));
            BatchQueue { sender, capacity: Arc::new(Semaphore::new(WAITING_MAX)) }
        });
        let (node, permit) = match request.route {
            NodeChoice::Preferably(node) if request.kind == BatchKind::Check => {
                (node, Some(queue.capacity.clone().try_acquire_owned().ok()?))
            }
            // These are never rejected for capacity. A retry was already admitted with its first try, and a request for
            // an idempotency key waits until its deadline.
            NodeChoice::Preferably(node) | NodeChoice::Exactly(node) => {
                (node, queue.capacity.clone().try_acquire_owned().ok())
            }
        };
        let (caller, outcome) = oneshot::channel();
        let waiting = QueuedRequest { request, caller, since: Instant::now(), goes_alone: false, permit };
        let _ = queue.sender.send((self.clone(), waiting));
        Some(
            outcome
                .await
                .unwrap_or_else(|_| (node, Err(TransportFailure::new(FailureCause::Own, "the client failed", true)))),
        )
    }

    pub(crate) fn choose_node(&self, route: NodeChoice) -> usize {
        match route {
            NodeChoice::Preferably(node) => {
                let mut in_turn = (node..self.nodes.len()).chain(0..node);
                in_turn.find(|node| !self.nodes[*node].health().should_avoid()).unwrap_or(node)
            }
            NodeChoice::Exactly(node) => node,
        }
    }
}

/// Runs the dispatcher of one queue. It holds the transport only while it has work, so it exits when the client is
/// dropped.
async fn run_dispatcher(mut arrivals: mpsc::UnboundedReceiver<(Arc<Transport>, QueuedRequest)>) {
    let mut dispatcher = BatchDispatcher::default();
    while let Some((transport, first)) = arrivals.recv().await {
        dispatcher.waiting.push_back(first);
        loop {
            dispatcher.waiting.extend(std::iter::from_fn(|| Some(arrivals.try_recv().ok()?.1)));
            let due = dispatcher.send_due_batches(&transport);
            if dispatcher.calls.is_empty() {
                break;
            }
            tokio::select! {
                // While requests are already waiting, further arrivals change nothing, so they needn't wake this
                // thread.
                Some((_, next)) = arrivals.recv(), if dispatcher.waiting.is_empty() => dispatcher.waiting.push_back(next),
                Some(ended) = dispatcher.calls.join_next_with_id() => {
                    let (id, refusal) = ended.unwrap_or_else(|panic| (panic.id(), None));
                    dispatcher.begun.remove(&id);
                    refusal.into_iter().for_each(|refusal| dispatcher.requeue_rejected(refusal));
                }
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
            }
        }
    }
}

impl BatchDispatcher {
    /// Sends all batches that are due. Returns when the next one is due, or `None` if that depends on a call finishing
    /// or a request arriving.
    fn send_due_batches(&mut self, transport: &Arc<Transport>) -> Option<Instant> {
        while let Some(first) = self.waiting.pop_front() {
            if first.caller.is_closed() {
                continue;
            }
            let node = transport.choose_node(first.request.route);
            if first.request.skips_silent
                && let Some(failure) = transport.nodes[node].timeout_error_if_silent(first.request.call_options.timeout)
            {
                let _ = first.caller.send((node, Err(failure)));
                continue;
            }
            let requests_max = if first.goes_alone { 1 } else { self.max_batch_size(node) };
            let (in_flight, in_flight_max) = (self.calls.len() as u32, first.request.kind.in_flight_max());
            // Don't linger for a request that was already queued when the newest call began. It didn't fit, and has
            // waited long enough.
            let newest = self.begun.values().max().filter(|newest| **newest < first.since && requests_max > 1);
            let due = newest.map(|newest| *newest + LINGER * in_flight).filter(|due| *due > Instant::now());
            if in_flight >= in_flight_max || due.is_some() {
                self.waiting.push_front(first);
                return due.filter(|_| in_flight < in_flight_max);
            }
            let batch = self.take_batch_with(first, requests_max);
            let call = self.calls.spawn(batch::send(transport.clone(), node, batch));
            self.begun.insert(call.id(), Instant::now());
        }
        None
    }

    fn max_batch_size(&self, node: usize) -> usize {
        let known = self.batch_max.get(&node).filter(|(_, since)| since.elapsed() < BATCH_LIMIT_TTL);
        known.map_or(batch::REQUESTS_MAX, |(requests_max, _)| *requests_max)
    }

    /// Removes the requests that can share a call with `first` from the queue, and returns the batch.
    fn take_batch_with(&mut self, first: QueuedRequest, requests_max: usize) -> Vec<QueuedRequest> {
        let item_bytes = |request: &BatchableRequest| request.body.len() + batch::WRAPPING_BYTES_MAX;
        let (mut bytes, mut batch, mut others) = (item_bytes(&first.request), vec![first], Vec::new());
        while batch.len() < requests_max
            && let Some(next) = self.waiting.pop_front()
        {
            let (first, request) = (&batch[0].request, &next.request);
            let is_on_the_way = first.route == request.route
                || matches!((first.route, request.route), (NodeChoice::Preferably(_), NodeChoice::Preferably(_)));
            let fits = bytes + item_bytes(request) <= batch::ITEMS_BYTES_MAX;
            if next.caller.is_closed() {
                continue;
            } else if is_on_the_way && fits && first.call_options == request.call_options && !next.goes_alone {
                bytes += item_bytes(request);
                batch.push(next);
            } else {
                others.push(next);
            }
        }
        others.into_iter().rev().for_each(|other| self.waiting.push_front(other));
        batch.iter_mut().for_each(|sent| sent.permit = None);
        batch
    }

    fn requeue_rejected(&mut self, RejectedBatch { node, status, batch }: RejectedBatch) {
        let requests_max = match status {
            // A proxy or a mock may not know or allow the route.
            404 | 405 => Some(1),
            413 => Some(self.max_batch_size(node).min(batch.len() / 2)),
            // The error may only concern the API token of these requests, so don't limit the node's batch size.
            _ => None,
        };
        self.batch_max.extend(requests_max.map(|requests_max| (node, (requests_max, Instant::now()))));
        for waiting in batch.into_iter().rev() {
            self.waiting.push_front(QueuedRequest { goes_alone: requests_max.is_none(), ..waiting });
        }
    }
}
