//! Idle timeouts for upstream calls. A large upload may take long, so only the time without progress counts.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use futures::future::BoxFuture;
use hyper::body::{Frame, SizeHint};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use super::overtime::CallTimeout;

/// The time at which a chunk of the request body was last sent.
#[derive(Clone)]
pub struct UploadProgress(Arc<Mutex<Instant>>);

impl UploadProgress {
    /// Wraps `body` so that the returned tracker records when each chunk is read.
    pub fn watch(body: Body) -> (UploadProgress, Body) {
        let progress = UploadProgress(Arc::new(Mutex::new(Instant::now())));
        let body =
            if body.is_end_stream() { body } else { Body::new(TrackedBody { body, progress: progress.clone() }) };
        (progress, body)
    }

    /// Completes once no chunk has been sent for `timeout`, counted from this call at the earliest.
    pub async fn idle_for(&self, timeout: Duration) {
        let begun = Instant::now();
        loop {
            let until = begun.max(*self.0.lock()) + timeout;
            if Instant::now() >= until {
                return;
            }
            sleep_until(until).await;
        }
    }
}

struct TrackedBody {
    body: Body,
    progress: UploadProgress,
}

impl HttpBody for TrackedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        *self.progress.0.lock() = Instant::now();
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A response body that fails if the upstream sends nothing for `timeout`.
pub struct IdleTimeoutBody {
    body: Body,
    timeout: CallTimeout,
    /// The timer, which runs only while the reader waits for the upstream, so that a slow client doesn't trigger it.
    waiting: Option<BoxFuture<'static, ()>>,
}

impl IdleTimeoutBody {
    pub fn wrap(body: Body, timeout: CallTimeout) -> Body {
        Body::new(IdleTimeoutBody { body, timeout, waiting: None })
    }
}

impl HttpBody for IdleTimeoutBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let IdleTimeoutBody { body, timeout, waiting } = &mut *self;
        if let Poll::Ready(frame) = Pin::new(body).poll_frame(context) {
            *waiting = None;
            return Poll::Ready(frame);
        }
        let timer = waiting.get_or_insert_with(|| Box::pin(timeout.clone().elapse()));
        ready!(timer.as_mut().poll(context));
        *waiting = None;
        Poll::Ready(Some(Err(axum::Error::new("the upstream was silent for too long"))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use futures::stream;
    use http_body_util::BodyExt;
    use tokio::time::{sleep, timeout};

    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    #[tokio::test(start_paused = true)]
    async fn slow_upload_times_out_only_when_it_stops_making_progress() {
        let slow = stream::unfold(0, async |sent| {
            sleep(MINUTE / 2).await;
            (sent < 5).then(|| (Ok::<_, std::io::Error>(Bytes::from_static(b"x")), sent + 1))
        });
        let (progress, body) = UploadProgress::watch(Body::from_stream(slow));
        let sending = tokio::spawn(body.collect());
        // The upload lasts two and a half times the timeout, and then stalls.
        assert!(timeout(MINUTE * 3, progress.idle_for(MINUTE)).await.is_err());
        assert!(timeout(MINUTE * 2, progress.idle_for(MINUTE)).await.is_ok());
        assert_eq!(sending.await.expect("no panic").expect("no error").to_bytes().len(), 5);
    }
}
