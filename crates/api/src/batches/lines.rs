//! The response to a batch: a line of JSON for each request, sent as soon as it is decided.

use std::{convert::Infallible, sync::Arc};

use axum::{
    body::Body,
    http::{HeaderMap, HeaderValue, header},
    response::Response,
};
use bytes::Bytes;
use futures::stream;
use onceward_http::call::attach_permit;
use onceward_services::batch_permits::BatchPermit;
use parking_lot::Mutex;
use serde::Serializer;
use tokio::{
    sync::{Notify, OwnedSemaphorePermit},
    time::timeout,
};
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

use crate::bounds::BATCH_FIRST_LINES_DELAY_MAX;

const NDJSON: HeaderValue = HeaderValue::from_static("application/x-ndjson");

/// The permits that a batch holds: those for its requests, and the one for its body if that is large. A request's
/// permit is released when its line is written to the connection, and the body's when the last line is sent.
type HeldPermits = (BatchPermit, Option<OwnedSemaphorePermit>);

/// Returns a response with the lines that `decide` writes. `bytes` is an estimate of their total size.
pub(crate) async fn stream_lines<F>(
    bytes: usize,
    (permit, body_permit): HeldPermits,
    decide: impl FnOnce(LineWriter) -> F,
) -> Response
where
    F: Future<Output = ()> + Send + 'static,
{
    let buffer = Mutex::new(LineBuffer {
        bytes: Vec::with_capacity(bytes),
        count: 0,
        permit,
        is_finished: false,
        headers: HeaderMap::new(),
    });
    let lines = Arc::new(SharedLines { buffer, changed: Notify::new(), _body_permit: body_permit });
    let mut deciding = Box::pin(decide(LineWriter(lines.clone())));
    let body = match timeout(BATCH_FIRST_LINES_DELAY_MAX, &mut deciding).await {
        Ok(()) => Body::from(lines.buffer.lock().take_lines()),
        Err(_) => {
            // Decide in a separate task, so that a slow reader delays no decision. A disconnect aborts the task, just
            // as it cancels a single call.
            let task = AbortOnDropHandle::new(tokio::spawn(deciding.in_current_span()));
            Body::from_stream(stream::unfold((lines, task), async |(lines, task)| {
                Some((Ok::<_, Infallible>(lines.next_chunk().await?), (lines, task)))
            }))
        }
    };
    let mut response = Response::new(body);
    response.headers_mut().insert(header::CONTENT_TYPE, NDJSON);
    // Without this header, nginx would buffer all lines until the last one.
    response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    response
}

/// Serializes the headers of a line as a JSON object.
pub(crate) fn by_name<S: Serializer>(headers: &Option<&HeaderMap>, serializer: S) -> Result<S::Ok, S::Error> {
    let headers = headers.iter().copied().flatten();
    serializer.collect_map(headers.map(|(name, value)| (name.as_str(), value.to_str().unwrap_or_default())))
}

/// The lines that have been written but not sent yet, shared by the writer and the response body.
struct SharedLines {
    buffer: Mutex<LineBuffer>,
    changed: Notify,
    _body_permit: Option<OwnedSemaphorePermit>,
}

struct LineBuffer {
    bytes: Vec<u8>,
    /// The number of lines in `bytes`.
    count: usize,
    permit: BatchPermit,
    is_finished: bool,
    /// A scratch map that is reused for each line's headers, to avoid an allocation per line.
    headers: HeaderMap,
}

impl LineBuffer {
    /// Takes the lines out. Their permits go with the bytes, so a caller that stops reading keeps them.
    fn take_lines(&mut self) -> Bytes {
        attach_permit(std::mem::take(&mut self.bytes).into(), self.permit.split_off(std::mem::take(&mut self.count)))
    }
}

impl SharedLines {
    /// Waits for further lines. Returns `None` after the last one.
    async fn next_chunk(&self) -> Option<Bytes> {
        loop {
            match &mut *self.buffer.lock() {
                buffer @ LineBuffer { count: 1.., .. } => return Some(buffer.take_lines()),
                LineBuffer { is_finished: true, .. } => return None,
                _ => {}
            }
            self.changed.notified().await;
        }
    }
}

/// Writes the lines of a batch response. The response ends when the writer is dropped.
pub(crate) struct LineWriter(Arc<SharedLines>);

impl LineWriter {
    /// Appends a line. `write` writes it without the newline, and may use the map as scratch space for its headers.
    pub(crate) fn write_line(&self, write: impl FnOnce(&mut Vec<u8>, &mut HeaderMap)) {
        let mut buffer = self.0.buffer.lock();
        let LineBuffer { bytes, count, headers, .. } = &mut *buffer;
        write(bytes, headers);
        bytes.push(b'\n');
        *count += 1;
        if *count == 1 {
            self.0.changed.notify_one();
        }
    }
}

impl Drop for LineWriter {
    fn drop(&mut self) {
        self.0.buffer.lock().is_finished = true;
        self.0.changed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::StreamExt;
    use onceward_http::auth::Caller;

    use super::*;
    use onceward_services::batch_permits::BatchLimiter;

    #[tokio::test]
    async fn lines_keep_their_permits_until_their_bytes_are_dropped() {
        for delay in [Duration::ZERO, 2 * BATCH_FIRST_LINES_DELAY_MAX] {
            let limiter = BatchLimiter::new(8);
            let take = || limiter.try_acquire(&Caller::default(), [192, 0, 2, 1].into(), 4);
            let response = stream_lines(0, (take().unwrap(), None), async move |writer| {
                tokio::time::sleep(delay).await;
                (0..4).for_each(|_| writer.write_line(|bytes, _| bytes.extend(b"{}")));
            });
            // Like hyper, this drops the body before it has written the bytes.
            let unwritten = response.await.into_body().into_data_stream().next().await;
            assert!(take().is_none());
            drop(unwritten);
            assert!(take().is_some());
        }
    }
}
