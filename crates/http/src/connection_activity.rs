//! Tracks whether a connection waits for its client, and how many bytes its unfinished requests hold. The
//! [table of slots](crate::connection_slots) chooses by that which connection to evict.

use std::{future::poll_fn, mem, pin::Pin, sync::Arc, task::Poll, time::Instant};

use futures::task::AtomicWaker;
use parking_lot::Mutex;

use crate::{
    bounds::{HEAD_BYTES_HARD_MAX, READ_BYTES_MAX, UNFINISHED_BYTES_STEP},
    connection_slots::SlotAddress,
};

pub struct ConnectionActivity {
    state: Mutex<State>,
    task: AtomicWaker,
    /// An overflow connection has none.
    slot: Option<SlotAddress>,
}

struct State {
    /// The requests whose responses haven't ended.
    requests: u32,
    /// The request bodies that haven't ended, and those of them whose readers wait for the client.
    bodies: u32,
    stalled_bodies: u32,
    /// Whether the last request's body was dropped before its end.
    has_unread_body: bool,
    is_write_blocked: bool,
    /// Whether nothing has arrived since the last response. A new connection is not idle.
    is_idle: bool,
    /// When the connection was accepted or became idle, or its request began to arrive, or its write was blocked.
    since: Instant,
    /// The bytes that have arrived for the next request, and how many of them the table has counted.
    head_bytes: usize,
    counted_head_bytes: usize,
    is_polled: bool,
    is_evicted: bool,
}

/// How a connection waits for its client.
#[derive(Clone, Copy)]
pub struct ClientWait {
    pub is_idle: bool,
    pub since: Instant,
}

impl State {
    fn awaits_head(&self) -> bool {
        self.requests == 0 && self.bodies == 0
    }

    fn wait(&self) -> Option<ClientWait> {
        let is_waiting = !self.is_polled && (self.is_write_blocked || self.requests <= self.stalled_bodies);
        is_waiting.then_some(ClientWait { is_idle: self.is_idle && !self.is_write_blocked, since: self.since })
    }

    fn become_idle_if_done(&mut self) {
        if self.awaits_head() {
            (self.is_idle, self.since) = (true, Instant::now());
        }
    }
}

impl ConnectionActivity {
    pub fn new(slot: Option<SlotAddress>) -> Arc<ConnectionActivity> {
        let state = State {
            requests: 0,
            bodies: 0,
            stalled_bodies: 0,
            has_unread_body: false,
            is_write_blocked: false,
            is_idle: false,
            since: Instant::now(),
            head_bytes: 0,
            counted_head_bytes: 0,
            is_polled: false,
            is_evicted: false,
        };
        Arc::new(ConnectionActivity { state: Mutex::new(state), task: AtomicWaker::new(), slot })
    }

    pub fn slot(&self) -> Option<&SlotAddress> {
        self.slot.as_ref()
    }

    /// Runs the future that serves the connection. Returns `None` if the connection is evicted first.
    pub async fn run_until_evicted<F: Future>(&self, mut serving: Pin<&mut F>) -> Option<F::Output> {
        poll_fn(|context| {
            self.task.register(context.waker());
            {
                let mut state = self.state.lock();
                if state.is_evicted {
                    return Poll::Ready(None);
                }
                state.is_polled = true;
            }
            let polled = serving.as_mut().poll(context);
            self.state.lock().is_polled = false;
            polled.map(Some)
        })
        .await
    }

    /// Returns `None` while the node or an upstream works on a request.
    pub fn client_wait(&self) -> Option<ClientWait> {
        self.state.lock().wait()
    }

    /// Evicts the connection, unless it has become busy. It then begins no further request.
    pub fn try_evict(&self) -> bool {
        let mut state = self.state.lock();
        state.is_evicted |= state.wait().is_some();
        self.task.wake();
        state.is_evicted
    }

    pub fn evict(&self) {
        self.state.lock().is_evicted = true;
        self.task.wake();
    }

    /// Returns how many more bytes the next request's head may have, or `None` while a request is in progress.
    pub fn room_for_head(&self, bytes_max: usize) -> Option<usize> {
        let state = self.state.lock();
        // hyper reads once more to skip an unread body.
        let skipped = if state.has_unread_body { READ_BYTES_MAX } else { 0 };
        state.awaits_head().then(|| (bytes_max + skipped).saturating_sub(state.head_bytes))
    }

    pub fn add_head_bytes(&self, bytes: usize) {
        let mut state = self.state.lock();
        state.head_bytes = (state.head_bytes + bytes).min(HEAD_BYTES_HARD_MAX);
        if mem::take(&mut state.is_idle) {
            state.since = Instant::now();
        }
    }

    /// Counts the head against the budget of unfinished requests, because no more of it has arrived.
    pub fn count_head(&self) {
        let mut state = self.state.lock();
        let bytes = state.head_bytes / UNFINISHED_BYTES_STEP * UNFINISHED_BYTES_STEP;
        let before = mem::replace(&mut state.counted_head_bytes, bytes);
        drop(state);
        self.change_unfinished_bytes(before, bytes);
    }

    /// Ends the count of a head or a TLS handshake.
    pub fn end_head(&self) {
        let mut state = self.state.lock();
        let counted = mem::take(&mut state.counted_head_bytes);
        state.head_bytes = 0;
        drop(state);
        self.change_unfinished_bytes(counted, 0);
    }

    pub fn change_unfinished_bytes(&self, before: usize, after: usize) {
        if let Some(slot) = self.slot.as_ref().filter(|_| before != after) {
            slot.change_unfinished_bytes(before, after, Instant::now());
        }
    }

    pub fn set_write_blocked(&self, is_blocked: bool) {
        let mut state = self.state.lock();
        (state.is_write_blocked, state.since) = (is_blocked, Instant::now());
    }

    /// Marks the connection as busy until the result is dropped.
    pub fn begin_request(self: &Arc<Self>) -> RequestInProgress {
        let mut state = self.state.lock();
        (state.requests, state.is_idle, state.has_unread_body) = (state.requests + 1, false, false);
        RequestInProgress(self.clone())
    }

    pub fn begin_body(&self) {
        self.state.lock().bodies += 1;
    }

    pub fn set_body_stalled(&self, is_stalled: bool) {
        let mut state = self.state.lock();
        state.stalled_bodies = if is_stalled { state.stalled_bodies + 1 } else { state.stalled_bodies - 1 };
        self.slot.iter().for_each(|slot| slot.count_stalled_body(is_stalled));
    }

    pub fn end_body(&self, is_whole: bool) {
        let mut state = self.state.lock();
        state.bodies -= 1;
        state.has_unread_body |= !is_whole;
        state.become_idle_if_done();
    }

    pub fn has_unread_body(&self) -> bool {
        self.state.lock().has_unread_body
    }
}

pub struct RequestInProgress(Arc<ConnectionActivity>);

impl Drop for RequestInProgress {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.requests -= 1;
        state.become_idle_if_done();
    }
}
