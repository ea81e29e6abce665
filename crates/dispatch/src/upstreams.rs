//! The interface for forwarding inbox events to upstreams. The gateway implements it, because only gates know where
//! events go and how they are signed.

use std::{fmt::Debug, time::Duration};

use bytes::Bytes;
use futures::future::BoxFuture;
use hyper::Response;
use onceward_core::webhooks::{MessageId, QualifiedInboxName, ReceivedRequest};

/// Forwards the webhooks that gates have received to their upstreams.
pub trait InboxForwarder: Debug + Send + Sync + 'static {
    /// Returns the rate and concurrency limits of an inbox, or `None` if its gate has no route that receives webhooks.
    fn limits(&self, inbox: &QualifiedInboxName) -> Option<InboxLimits>;

    /// Signs an event and sends it to the upstream. Returns the response with the start of its body, or the reason why
    /// there is none.
    fn forward<'a>(
        &'a self,
        inbox: &'a QualifiedInboxName,
        event: InboxEvent,
    ) -> BoxFuture<'a, Result<Response<Bytes>, ForwardError>>;
}

/// The reason why forwarding an event got no response.
#[derive(Debug)]
pub struct ForwardError {
    pub why: String,
    /// Whether the upstream may have received the event.
    pub was_sent: bool,
}

impl ForwardError {
    pub fn unsent(why: impl Into<String>) -> ForwardError {
        ForwardError { why: why.into(), was_sent: false }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InboxLimits {
    /// The most events per second.
    pub rate: Option<u32>,
    pub concurrency: u32,
    /// The gate's revision, which changes with each edit.
    pub gate_revision: u64,
}

pub struct InboxEvent {
    pub message: MessageId,
    pub request: ReceivedRequest,
    /// Whether the event was stored when gates recorded no successors of secrets yet.
    pub predates_successors: bool,
    /// The wall-clock time of this attempt, in Unix seconds.
    pub timestamp_s: u64,
}

/// Returns the retry delays for inbox events. The first are short, because the upstream has probably just restarted.
/// They add up to three days, which is as long as Stripe retries.
pub(crate) fn retry_schedule() -> Vec<Duration> {
    let short = [1, 2, 4, 8, 15, 30, 30, 60, 90, 120, 300, 600, 1_800];
    short.into_iter().chain([1, 2, 5, 10, 14, 20, 20].map(|hours| hours * 3_600)).map(Duration::from_secs).collect()
}
