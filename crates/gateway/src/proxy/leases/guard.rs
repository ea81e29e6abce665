//! Ties a request's leases to its upstream call and its response. The [`LeaseGuard`] moves with the upstream call, and
//! the [`SettlementWait`] stays with the client's response.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use axum::{
    body::{Body, HttpBody},
    http::StatusCode,
    response::Response,
};
use bytes::Bytes;
use futures::{FutureExt, StreamExt, future::BoxFuture};
use http_body_util::BodyExt;
use hyper::body::{Frame, SizeHint};
use onceward_core::gates::RouteMatch;
use onceward_gates::request::completions::BackgroundDetector;
use onceward_gates::upstreams::UpstreamError;
use onceward_http::problem::Problem;
use tokio::{sync::oneshot, time::timeout};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{background_read::BackgroundReader, cost::CostTracker};
use crate::{
    bounds::{SETTLE_WAIT, STREAM_AFTER},
    proxy::usage::{FieldFinder, IncludeUsageInjector},
};

type PolledFrame = Option<Result<Frame<Bytes>, axum::Error>>;

/// A guard for the leases of an upstream call. It records the call's progress, and dropping it settles the leases.
pub struct LeaseGuard {
    report: Arc<CostTracker>,
    pub(super) has_slot: bool,
    /// The settings for reading on after a disconnect, or `None` once the client has disconnected.
    read_on: Option<BackgroundReader>,
    pub usage_asked: Option<IncludeUsageInjector>,
    _ends: DropGuard,
}

type CallResult = Result<Response, UpstreamError>;

impl LeaseGuard {
    pub(super) fn new(report: Arc<CostTracker>, ended: CancellationToken, read_on: BackgroundReader) -> LeaseGuard {
        LeaseGuard { report, has_slot: false, read_on: Some(read_on), usage_asked: None, _ends: ended.drop_guard() }
    }

    /// Returns whether the call's cost has to be read from the response body.
    pub fn reads_body(&self) -> bool {
        self.report.reads_body()
    }

    /// Wraps a request body that is streamed, to find the estimates that come late in it.
    ///
    /// If the route refuses background calls, the body also breaks off before the upstream can read
    /// `"background": true` as part of a whole request. The call then costs nothing, and the returned function says
    /// that it has happened.
    pub fn watch_request(&self, matched: &RouteMatch<'_, '_>, body: Body) -> (Body, impl Fn() -> bool + use<>) {
        let (report, observed) = (self.report.clone(), self.report.clone());
        report.progress().request = Some(FieldFinder::new(matched.estimate_field_names()));
        let mut detector = matched.refuses_background_requests().then(BackgroundDetector::default);
        let chunks = body.into_data_stream().map(move |chunk| {
            let (chunk, mut progress) = (chunk?, report.progress());
            progress.request.iter_mut().for_each(|finder| finder.push(&chunk));
            progress.is_refused = detector.as_mut().is_some_and(|detector| detector.push(&chunk));
            if progress.is_refused { Err(axum::Error::new("the request asks for background mode")) } else { Ok(chunk) }
        });
        (Body::from_stream(chunks), move || observed.progress().is_refused)
    }

    /// Runs the upstream call. The guard moves into the response for as long as the call needs its leases.
    pub async fn run_call(self, call: impl Future<Output = CallResult> + Send + 'static) -> CallResult {
        self.report.progress().is_sent = true;
        let mut waiting = PendingCall(Some((self, call.boxed())));
        let answer = waiting.0.as_mut().expect("it was just made").1.as_mut().await;
        let (mut guard, _) = waiting.0.take().expect("only its drop takes it");
        match (guard.usage_asked.take(), guard.attach_to_response(answer)?) {
            (Some(asked), answer) => asked.filter_response(answer),
            (None, answer) => Ok(answer),
        }
    }

    fn attach_to_response(self, answer: CallResult) -> CallResult {
        let mut answer = answer.inspect_err(|error| {
            let mut progress = self.report.progress();
            progress.is_sent = !matches!(error, UpstreamError::NotSent);
            progress.is_request_broken = matches!(error, UpstreamError::BrokenRequest);
        })?;
        self.report.progress().record_head(answer.status(), answer.headers());
        let (reads_body, is_complete) = (self.reads_body(), answer.body().is_end_stream());
        self.report.progress().is_complete = is_complete;
        if answer.status() == StatusCode::SWITCHING_PROTOCOLS && self.has_slot {
            // The listener keeps the extensions until the tunnel closes.
            answer.extensions_mut().insert(Arc::new(self));
        } else if !is_complete && (reads_body || self.has_slot) {
            answer = answer.map(|body| Body::new(MeteredBody { body, guard: Some(self), reads_body }));
        }
        Ok(answer)
    }
}

/// An upstream call that has no response yet. If it is dropped because the client disconnected, the call continues in
/// the background.
struct PendingCall(Option<(LeaseGuard, BoxFuture<'static, CallResult>)>);

impl Drop for PendingCall {
    fn drop(&mut self) {
        if let Some((mut guard, call)) = self.0.take()
            && let Some(read_on) = guard.read_on.take()
        {
            read_on.spawn(
                guard.report.clone(),
                async move { Some(guard.attach_to_response(call.await).ok()?.into_body()) },
            );
        }
    }
}

/// An upstream's response body that holds the lease guard and scans for usage. It drops the guard before it yields its
/// last frame.
struct MeteredBody {
    body: Body,
    guard: Option<LeaseGuard>,
    reads_body: bool,
}

impl Drop for MeteredBody {
    fn drop(&mut self) {
        if let Some((read_on, report)) =
            self.guard.as_mut().and_then(|it| Some((it.read_on.take()?, it.report.clone())))
        {
            let rest = MeteredBody {
                body: std::mem::take(&mut self.body),
                guard: self.guard.take(),
                reads_body: self.reads_body,
            };
            read_on.spawn(report, async { Some(Body::new(rest)) });
        }
    }
}

impl HttpBody for MeteredBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<PolledFrame> {
        let MeteredBody { body, guard, reads_body } = &mut *self;
        let polled = ready!(Pin::new(&mut *body).poll_frame(context));
        guard.take_if(|guard| {
            let mut progress = guard.report.progress();
            progress.is_complete = match polled.as_ref().map(|frame| frame.as_ref().map(Frame::data_ref)) {
                Some(Err(_)) => return true,
                // Some clients hang up at the last event of a stream, and don't wait for the end of the body.
                Some(Ok(Some(data))) => (*reads_body && progress.body.read(data)) || body.is_end_stream(),
                Some(Ok(None)) | None => true,
            };
            progress.is_complete
        });
        Poll::Ready(polled)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Holds back the end of a response until its leases are settled, so that the client's next call isn't denied because
/// of this one.
pub struct SettlementWait {
    ended: CancellationToken,
    settled: BoxFuture<'static, ()>,
}

impl SettlementWait {
    pub(super) fn new(ended: CancellationToken, settled: oneshot::Receiver<()>) -> SettlementWait {
        SettlementWait { ended, settled: async { drop(timeout(SETTLE_WAIT, settled).await) }.boxed() }
    }

    pub async fn delay_response(self, answer: Result<Response, Problem>) -> Result<Response, Problem> {
        if self.ended.is_cancelled() {
            self.settled.await;
            return answer;
        }
        let (head, body) = answer?.into_parts();
        let mut body = HeldBackBody { body, settlement: Some(self), held: None };
        // A client may send its next request as soon as it has the status. A short body comes in one frame, so hold the
        // head back until that frame is ready.
        if body.size_hint().exact().is_some_and(|length| length > 0)
            && let Ok(polled) = timeout(STREAM_AFTER, body.frame()).await
        {
            body.held = Some(polled);
        }
        Ok(Response::from_parts(head, Body::new(body)))
    }
}

/// A response body whose last frame waits until the leases are settled.
struct HeldBackBody {
    body: Body,
    settlement: Option<SettlementWait>,
    held: Option<PolledFrame>,
}

impl HttpBody for HeldBackBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<PolledFrame> {
        let HeldBackBody { body, settlement, held } = &mut *self;
        if held.is_none() {
            *held = Some(ready!(Pin::new(body).poll_frame(context)));
        }
        if let Some(due) = settlement.as_mut().filter(|settlement| settlement.ended.is_cancelled()) {
            ready!(due.settled.poll_unpin(context));
            *settlement = None;
        }
        Poll::Ready(held.take().flatten())
    }

    fn is_end_stream(&self) -> bool {
        self.held.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let held = self.held.iter().flatten().flatten().filter_map(Frame::data_ref).map(Bytes::len).sum::<usize>();
        let rest = self.body.size_hint().exact();
        rest.map(|rest| SizeHint::with_exact(rest + held as u64)).unwrap_or_default()
    }
}
