//! Sends one or more requests in a single HTTP call. Each caller gets its response as soon as its line of the batch
//! response has arrived.

use std::{collections::HashMap, sync::Arc};

use reqwest::{
    Method, RequestBuilder,
    header::{CONTENT_TYPE, HeaderName},
};
use serde::Deserialize;

use super::{FailureCause, Transport, TransportFailure, queue::QueuedRequest};
use crate::Answer;

pub(crate) const CHECK: &str = "/v1/limits/check";
pub(crate) const BEGIN: &str = "/v1/idempotency/begin";
pub(crate) const COMPLETE: &str = "/v1/idempotency/complete";
/// A node's limits for one batch: the number of requests, and their total size. Some bytes are left for the envelope.
pub(super) const REQUESTS_MAX: usize = 1_000;
pub(super) const ITEMS_BYTES_MAX: usize = (1 << 20) - 64;
/// The most bytes that a batch adds around the body of each request.
pub(super) const WRAPPING_BYTES_MAX: usize = 16;

/// The kinds of requests that can be batched. Each kind has its own queue, so that new work doesn't delay completions.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum BatchKind {
    Check,
    Begin,
    Complete,
}

impl BatchKind {
    /// Returns the most calls of this kind that may be in flight. Each takes a connection.
    pub(super) fn in_flight_max(self) -> u32 {
        if self == BatchKind::Check { 32 } else { 64 }
    }

    /// Returns the path and the body of the call for these requests.
    fn path_and_body(self, bodies: &[&str]) -> (&'static str, String) {
        let of_keys = |name: &str| {
            let items = bodies.join(&format!(r#"}},{{"{name}":"#));
            ("/v1/idempotency-batch", format!(r#"{{"requests":[{{"{name}":{items}}}]}}"#))
        };
        match (self, bodies) {
            (BatchKind::Check, [body]) => (CHECK, (*body).to_owned()),
            (BatchKind::Begin, [body]) => (BEGIN, (*body).to_owned()),
            (BatchKind::Complete, [body]) => (COMPLETE, (*body).to_owned()),
            (BatchKind::Check, _) => {
                ("/v1/limits/batch", format!(r#"{{"headers":true,"requests":[{}]}}"#, bodies.join(",")))
            }
            (BatchKind::Begin, _) => of_keys("begin"),
            (BatchKind::Complete, _) => of_keys("complete"),
        }
    }
}

/// A batch that a node rejected as a whole. None of its requests had any effect.
pub(super) struct RejectedBatch {
    pub node: usize,
    pub status: u16,
    pub batch: Vec<QueuedRequest>,
}

/// The fields that a line of a batch response has in addition to the body of a single response.
#[derive(Deserialize)]
struct BatchLine {
    index: usize,
    status: u16,
    #[serde(default)]
    headers: HashMap<String, String>,
}

/// Sends requests that have the same kind and options, and passes each response to its caller. If the node rejects the
/// whole batch, returns it instead.
pub(super) async fn send(transport: Arc<Transport>, node: usize, batch: Vec<QueuedRequest>) -> Option<RejectedBatch> {
    let (call_options, is_single) = (batch[0].request.call_options.clone(), batch.len() == 1);
    let bodies: Vec<_> = batch.iter().map(|waiting| waiting.request.body.as_str()).collect();
    let (path, body) = batch[0].request.kind.path_and_body(&bodies);
    let request =
        transport.request(node, Method::POST, path, &call_options).header(CONTENT_TYPE, "application/json").body(body);
    let mut open: Vec<_> = batch.into_iter().map(Some).collect();
    let exchange = async {
        if is_single {
            transport.nodes[node].send_and_read_body(request).await
        } else {
            dispatch_response_lines(&transport, node, request, &mut open).await
        }
    };
    let outcome = transport.nodes[node].run_with_health_tracking(call_options.timeout, exchange).await;
    let batch = open.into_iter().flatten();
    match outcome {
        Ok(answer) if !is_single && answer.status != 200 && !answer.is_retryable(path) => {
            return Some(RejectedBatch { node, status: answer.status, batch: batch.collect() });
        }
        _ => batch.for_each(|waiting| drop(waiting.caller.send((node, outcome.clone())))),
    }
    None
}

/// Streams a batch response, and removes each request from `open` and responds to it when its line arrives. Returns the
/// response for the requests that remain.
async fn dispatch_response_lines(
    transport: &Transport,
    node: usize,
    request: RequestBuilder,
    open: &mut [Option<QueuedRequest>],
) -> Result<Answer, TransportFailure> {
    let mut response = transport.nodes[node].send(request).await?;
    if response.status() != 200 {
        return Ok(Answer::read(response).await?);
    }
    let mut unread = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        transport.nodes[node].health().record_activity();
        unread.extend_from_slice(&chunk);
        let complete_bytes = unread.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        for (index, answer) in
            String::from_utf8_lossy(&unread[..complete_bytes]).lines().filter_map(parse_response_line)
        {
            if let Some(waiting) = open.get_mut(index).and_then(Option::take) {
                let _ = waiting.caller.send((node, Ok(answer)));
            }
        }
        unread.drain(..complete_bytes);
    }
    if open.iter().any(Option::is_some) {
        return Err(TransportFailure::new(FailureCause::Broken, "the answer to a batch is incomplete", true));
    }
    Ok(Answer { status: 200, headers: Default::default(), body: String::new() })
}

fn parse_response_line(text: &str) -> Option<(usize, Answer)> {
    let BatchLine { index, status, headers } = serde_json::from_str(text).ok()?;
    let header = |(name, value): (String, String)| Some((HeaderName::try_from(name).ok()?, value.try_into().ok()?));
    Some((index, Answer { status, headers: headers.into_iter().filter_map(header).collect(), body: text.to_owned() }))
}
