//! The queues in which frames wait for a connection's socket. They also decide whether a call counts as sent.
//!
//! [`CallQueue`] belongs to a connection that this node dialled, and [`ResponseQueue`] to one that it serves. A writer
//! takes their frames in batches. Neither knows about sockets. So every race is decided here, under one lock, and can
//! be tested without sockets.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use onceward_core::cluster::ShardId;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, OwnedSemaphorePermit, oneshot};
use tokio::time::Instant;

use crate::delay::CallerClock;
use crate::frame::Frame;
use crate::limits::{
    CALL_OVERHEAD_BYTES, PENDING_CALLS_MAX, QUEUED_CALL_BYTES_MAX, QUEUED_CALLS_MAX, QUEUED_RESPONSE_BYTES_MAX,
    QUEUED_RESPONSES_MAX, WRITE_BATCH_BYTES,
};
use crate::links::{CallError, OnPart};

/// The permits that an inbound request holds under its connection's limits on requests and bytes.
pub(crate) struct RequestPermits {
    pub _request: OwnedSemaphorePermit,
    pub _bytes: OwnedSemaphorePermit,
}

/// A queue of frames that a connection's writer drains.
pub(crate) trait Outbox: Send + Sync + 'static {
    /// Moves frames into `batch`: up to [`WRITE_BATCH_BYTES`], but at least one if there is any. From then on they
    /// count as sent. Returns false once the outbox is closed and empty.
    fn drain(&self, batch: &mut Vec<Frame>) -> bool;

    /// Returns the signal that is notified whenever there is a frame to take, or when the outbox is closed.
    fn wake(&self) -> &Notify;
}

type CallResult = Result<Bytes, CallError>;

/// The queued and the sent calls of a connection that this node dialled.
#[derive(Default)]
pub(crate) struct CallQueue {
    state: Mutex<CallQueueState>,
    wake: Notify,
}

#[derive(Default)]
struct CallQueueState {
    next_id: u64,
    /// The calls that the writer has not taken yet. Their ids are in the order in which they were made.
    waiting: BTreeMap<u64, QueuedCall>,
    waiting_bytes: usize,
    /// The calls that the writer has taken, and that await their response.
    sent: HashMap<u64, CallWaiter>,
    bytes_completed: u64,
    /// The clock for the requests' timestamps, or `None` if this traffic class has none.
    stamps: Option<CallerClock>,
    /// Why the connection ended, once it has.
    closed: Option<String>,
}

struct QueuedCall {
    method: u8,
    shard: ShardId,
    body: Bytes,
    deadline: Instant,
    waiter: CallWaiter,
}

/// The channel and the callback through which a caller gets the result of its call.
struct CallWaiter {
    outcome: oneshot::Sender<CallResult>,
    on_part: Option<OnPart>,
    request_bytes: usize,
}

impl CallQueue {
    pub fn new(stamps: Option<CallerClock>) -> CallQueue {
        CallQueue { state: Mutex::new(CallQueueState { stamps, ..CallQueueState::default() }), wake: Notify::new() }
    }

    fn state(&self) -> MutexGuard<'_, CallQueueState> {
        // No code panics in the middle of changing this state.
        self.state.lock()
    }

    /// Queues a call and waits for its result, until `deadline` at the latest. Dropping the future cancels the call,
    /// and if it was still queued, it is never sent.
    pub async fn call(
        self: Arc<Self>,
        method: u8,
        shard: ShardId,
        body: Bytes,
        deadline: Instant,
        on_part: Option<OnPart>,
    ) -> CallResult {
        let (outcome, mut receiver) = oneshot::channel();
        let waiter = CallWaiter { outcome, on_part, request_bytes: body.len() };
        let id = self.enqueue(QueuedCall { method, shard, body, deadline, waiter })?;
        let guard = CallGuard { calls: &self, id };
        if let Ok(outcome) = tokio::time::timeout_at(deadline, &mut receiver).await {
            return outcome.unwrap_or_else(|_| Err(CallError::Lost("the connection is gone".to_owned())));
        }
        match guard.calls.cancel(id) {
            Some(CancelledWhile::Waiting) => {
                Err(CallError::NotSent("its time was over before the connection could take it".to_owned()))
            }
            Some(CancelledWhile::Sent) => Err(CallError::TimedOut),
            // The result arrived after the timer fired, but before the lock was taken.
            None => receiver.try_recv().unwrap_or(Err(CallError::TimedOut)),
        }
    }

    fn enqueue(&self, call: QueuedCall) -> Result<u64, CallError> {
        let mut state = self.state();
        if let Some(reason) = &state.closed {
            return Err(CallError::NotSent(reason.clone()));
        }
        let full = state.waiting.len() >= QUEUED_CALLS_MAX
            || state.waiting_bytes + call.body.len() > QUEUED_CALL_BYTES_MAX
            || state.sent.len() + state.waiting.len() >= PENDING_CALLS_MAX;
        if full {
            return Err(CallError::NotSent("too many calls wait for this connection".to_owned()));
        }
        let id = state.next_id;
        state.next_id += 1;
        state.waiting_bytes += call.body.len();
        state.waiting.insert(id, call);
        drop(state);
        self.wake.notify_one();
        Ok(id)
    }

    fn cancel(&self, id: u64) -> Option<CancelledWhile> {
        let mut state = self.state();
        if let Some(call) = state.waiting.remove(&id) {
            state.waiting_bytes -= call.body.len();
            return Some(CancelledWhile::Waiting);
        }
        state.sent.remove(&id).map(|_| CancelledWhile::Sent)
    }

    /// Completes a call with the peer's response or error. It is ignored if the call was cancelled or never sent.
    pub fn complete(&self, id: u64, outcome: CallResult) {
        let mut state = self.state();
        let waiter = state.sent.remove(&id);
        let bytes = waiter.as_ref().map_or(0, |waiter| waiter.request_bytes) + outcome.as_ref().map_or(0, Bytes::len);
        state.bytes_completed += (CALL_OVERHEAD_BYTES + bytes) as u64;
        drop(state);
        if let Some(waiter) = waiter {
            // The caller may have stopped waiting, in which case the result is dropped.
            let _ = waiter.outcome.send(outcome);
        }
    }

    /// Delivers a part of a call's response. It is ignored if the caller has set no callback for parts.
    pub fn deliver_part(&self, id: u64, body: Bytes) {
        let mut state = self.state();
        let on_part = state.sent.get(&id).and_then(|waiter| waiter.on_part.clone());
        state.bytes_completed += body.len() as u64;
        drop(state);
        if let Some(on_part) = on_part {
            on_part(body);
        }
    }

    /// Advances the clock for timestamps to `bound_ms`, which the peer has reported after a late timestamp.
    pub fn advance_clock_to(&self, bound_ms: u64) {
        if let Some(stamps) = &mut self.state().stamps {
            stamps.advance_to(bound_ms, Instant::now());
        }
    }

    /// Fails all calls because the connection has ended: queued ones as not sent, and sent ones as lost. Only the first
    /// `reason` is kept.
    pub fn close(&self, reason: &str) {
        let mut state = self.state();
        if state.closed.is_some() {
            return;
        }
        state.closed = Some(reason.to_owned());
        let waiting = std::mem::take(&mut state.waiting);
        let sent = std::mem::take(&mut state.sent);
        state.waiting_bytes = 0;
        drop(state);
        self.wake.notify_one();
        for call in waiting.into_values() {
            let _ = call.waiter.outcome.send(Err(CallError::NotSent(reason.to_owned())));
        }
        for waiter in sent.into_values() {
            let _ = waiter.outcome.send(Err(CallError::Lost(reason.to_owned())));
        }
    }

    pub fn is_open(&self) -> bool {
        self.state().closed.is_none()
    }

    /// See [`NodeLinks::bytes_completed`](crate::NodeLinks::bytes_completed).
    pub fn bytes_completed(&self) -> u64 {
        self.state().bytes_completed
    }

    /// Returns the number of calls so far.
    pub fn total_calls(&self) -> u64 {
        self.state().next_id
    }

    /// Closes the connection, unless a call is queued or awaits its response. Returns whether it was idle.
    pub fn close_if_idle(&self, reason: &str) -> bool {
        let mut state = self.state();
        let idle = state.waiting.is_empty() && state.sent.is_empty();
        if idle && state.closed.is_none() {
            state.closed = Some(reason.to_owned());
            self.wake.notify_one();
        }
        idle
    }

    #[cfg(test)]
    fn queue_sizes(&self) -> (usize, usize, usize) {
        let state = self.state();
        (state.waiting.len(), state.waiting_bytes, state.sent.len())
    }
}

impl Outbox for CallQueue {
    fn drain(&self, batch: &mut Vec<Frame>) -> bool {
        let mut state = self.state();
        let now = Instant::now();
        let mut bytes = 0;
        while bytes < WRITE_BATCH_BYTES
            && let Some((id, call)) = state.waiting.pop_first()
        {
            state.waiting_bytes -= call.body.len();
            let left = call.deadline.saturating_duration_since(now);
            if left.is_zero() {
                let late = "its time was over before the connection could take it".to_owned();
                let _ = call.waiter.outcome.send(Err(CallError::NotSent(late)));
                continue;
            }
            bytes += call.body.len();
            state.sent.insert(id, call.waiter);
            // Round up, so that the peer doesn't give up before the caller does.
            let timeout_ms = u32::try_from(left.as_millis() + 1).unwrap_or(u32::MAX);
            let (method, shard, body) = (call.method, call.shard, call.body);
            batch.extend(state.stamps.as_mut().and_then(|stamps| stamps.next_stamp(now)).map(|ms| Frame::Stamp { ms }));
            batch.push(Frame::Request { id, method, shard, timeout_ms, body });
        }
        state.closed.is_none()
    }

    fn wake(&self) -> &Notify {
        &self.wake
    }
}

enum CancelledWhile {
    Waiting,
    Sent,
}

/// A guard that removes a call from the queue when the call's future is dropped.
struct CallGuard<'a> {
    calls: &'a CallQueue,
    id: u64,
}

impl Drop for CallGuard<'_> {
    fn drop(&mut self) {
        self.calls.cancel(self.id);
    }
}

/// The queue of responses on a connection that this node serves.
#[derive(Default)]
pub(crate) struct ResponseQueue {
    state: Mutex<ResponseQueueState>,
    wake: Notify,
    /// Notified when a writer has taken frames.
    space_available: Notify,
}

#[derive(Default)]
struct ResponseQueueState {
    /// The queued responses, each with its request's permits. Those are released when the writer takes the response, so
    /// they are free before the peer can see it.
    waiting: VecDeque<(Frame, Option<RequestPermits>)>,
    waiting_bytes: usize,
    closed: bool,
    overflowed: bool,
}

impl ResponseQueue {
    fn state(&self) -> MutexGuard<'_, ResponseQueueState> {
        // See `CallQueue::state`.
        self.state.lock()
    }

    pub fn push(&self, frame: Frame, permits: Option<RequestPermits>) {
        let mut state = self.state();
        if state.closed {
            return;
        }
        if state.waiting_bytes + frame.body().len() > QUEUED_RESPONSE_BYTES_MAX {
            // It is too late to refuse the request instead. The connection must end, and the caller then knows that the
            // response is lost.
            state.overflowed = true;
            state.closed = true;
            state.waiting.clear();
        } else {
            state.waiting_bytes += frame.body().len();
            state.waiting.push_back((frame, permits));
        }
        drop(state);
        self.wake.notify_one();
    }

    /// Waits until fewer than [`QUEUED_RESPONSES_MAX`] frames are queued. Only the reader of the connection may wait
    /// here.
    pub async fn space_available(&self) {
        while self.is_full() {
            self.space_available.notified().await;
        }
    }

    fn is_full(&self) -> bool {
        let state = self.state();
        state.waiting.len() >= QUEUED_RESPONSES_MAX && !state.closed
    }

    /// Stops accepting frames. Those that are queued may still be written.
    pub fn close(&self) {
        self.state().closed = true;
        self.wake.notify_one();
    }

    pub fn overflowed(&self) -> bool {
        self.state().overflowed
    }
}

impl Outbox for ResponseQueue {
    fn drain(&self, batch: &mut Vec<Frame>) -> bool {
        let mut state = self.state();
        let mut bytes = 0;
        while bytes < WRITE_BATCH_BYTES
            && let Some((frame, _permits)) = state.waiting.pop_front()
        {
            bytes += frame.body().len();
            batch.push(frame);
        }
        state.waiting_bytes -= bytes;
        let open = !state.closed || !batch.is_empty();
        drop(state);
        self.space_available.notify_one();
        open
    }

    fn wake(&self) -> &Notify {
        &self.wake
    }
}

#[cfg(test)]
mod tests;
