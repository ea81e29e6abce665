//! How the events of inboxes leave. Only the gates know where they go and how they are signed.

use std::{fmt::Debug, time::Duration};

use bytes::Bytes;
use futures::future::BoxFuture;
use hyper::Response;
use onceward_core::webhooks::{Inbox, MessageId, ReceivedRequest};

/// The upstreams of the routes that receive.
pub trait Upstreams: Debug + Send + Sync + 'static {
    /// Returns `None` if its gate has no route that receives.
    fn limits(&self, inbox: &Inbox) -> Option<InboxLimits>;

    /// Signs an event and sends it. Returns the response with the beginning of its body, or says why there is none.
    fn hand_on<'a>(&'a self, inbox: &'a Inbox, event: InboxEvent)
    -> BoxFuture<'a, Result<Response<Bytes>, Unanswered>>;
}

/// Why an attempt has no response.
#[derive(Debug)]
pub struct Unanswered {
    pub why: String,
    /// The upstream may have got the event.
    pub was_sent: bool,
}

impl Unanswered {
    pub fn unsent(why: impl Into<String>) -> Unanswered {
        Unanswered { why: why.into(), was_sent: false }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InboxLimits {
    /// Events a second.
    pub rate: Option<u32>,
    pub concurrency: u32,
    /// It changes with each edit of the gate.
    pub gate_revision: u64,
}

pub struct InboxEvent {
    pub message: MessageId,
    /// The attempts that were recorded before this one.
    pub tries: u16,
    pub request: ReceivedRequest,
    /// The time of this attempt.
    pub timestamp_s: u64,
}

/// The pauses between the attempts for an event. The first ones are short, because the upstream has probably just
/// restarted. All together take three days, as long as Stripe tries.
pub(crate) fn schedule() -> Vec<Duration> {
    let short = [1, 2, 4, 8, 15, 30, 30, 60, 90, 120, 300, 600, 1_800];
    short.into_iter().chain([1, 2, 5, 10, 14, 20, 20].map(|hours| hours * 3_600)).map(Duration::from_secs).collect()
}
