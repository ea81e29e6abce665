//! Holds the charges of an admitted request until its response ends.
//!
//! They are settled before the last bytes are sent. A client that has the complete response may send its next
//! request at once, and must find its slot free.

use std::{
    panic::{AssertUnwindSafe, resume_unwind},
    sync::{
        Arc, Mutex, OnceLock, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use axum::{
    body::{Body, HttpBody},
    extract::Request,
    http::{Extensions, Method, StatusCode, header::CONTENT_LENGTH},
    response::Response,
};
use futures::{FutureExt, StreamExt, stream};
use http_body_util::{BodyExt, StreamBody};

use super::{InnerService, RateLimit, call_inner};
use crate::{
    Cost, Error,
    charges::{Charges, Refunds},
    lock,
};

/// How often the settlement after a disconnect looks whether the handler has set its cost.
const COST_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A guard for an admitted request's charges. If it is dropped before the response has ended, the client has
/// disconnected.
pub(super) struct Admission {
    limit: Arc<RateLimit>,
    /// It is `None` once the settlement has begun.
    charges: Mutex<Option<Charges>>,
    cost: Cost,
    status: OnceLock<StatusCode>,
    /// Whether an inner layer has responded instead of the handler.
    is_waived: AtomicBool,
    has_failed_before_body: AtomicBool,
}

/// How a request has ended.
#[derive(Clone, Copy)]
struct Ending {
    /// It is `None` if the client has disconnected before it.
    status: Option<StatusCode>,
    is_waived: bool,
    /// Whether the response's body has failed before its first byte.
    has_failed_before_body: bool,
}

/// A request extension with the admissions of the outer rate-limit layers.
#[derive(Clone, Default)]
struct OuterAdmissions(Vec<Weak<Admission>>);

/// Returns the admissions of a request. Their slots stay taken for as long as the caller keeps them.
pub(super) fn request_admissions(extensions: &Extensions) -> Vec<Arc<Admission>> {
    extensions.get::<OuterAdmissions>().iter().flat_map(|outer| &outer.0).filter_map(Weak::upgrade).collect()
}

/// Records that the request won't reach its handler, so that its estimates and quotas are refunded.
pub(super) fn waive_charges(admissions: &[Arc<Admission>]) {
    admissions.iter().for_each(|admission| admission.is_waived.store(true, Relaxed));
}

/// Records the status of a handler whose response is replaced because it isn't stored yet. The retry is a replay, which is
/// free, so this request must pay for the work.
pub(super) fn charge_as(admissions: &[Arc<Admission>], status: StatusCode) {
    admissions.iter().for_each(|admission| _ = admission.status.set(status));
}

impl Admission {
    pub(super) fn new(limit: Arc<RateLimit>, charges: Charges, cost: Cost) -> Arc<Admission> {
        let (charges, status, is_waived) = (Mutex::new(Some(charges)), OnceLock::new(), AtomicBool::new(false));
        Arc::new(Admission { limit, charges, cost, status, is_waived, has_failed_before_body: AtomicBool::new(false) })
    }

    /// Runs the handler. With a lease, the response body keeps the admission alive.
    pub(super) async fn run_handler(self: Arc<Self>, next: InnerService, mut request: Request) -> Response {
        request.extensions_mut().get_or_insert_default::<OuterAdmissions>().0.push(Arc::downgrade(&self));
        let is_head = request.method() == Method::HEAD;
        let (mut head, body) = match AssertUnwindSafe(call_inner(next, request)).catch_unwind().await {
            Ok(response) => response.into_parts(),
            Err(panic) => {
                self.status.get_or_init(|| StatusCode::INTERNAL_SERVER_ERROR);
                let _ = self.settle().await;
                resume_unwind(panic)
            }
        };
        self.status.get_or_init(|| head.status);
        let declared_length =
            head.headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse::<u64>().ok());
        let length = declared_length.or(body.size_hint().exact());
        let has_lease = lock(&self.charges).as_ref().is_some_and(Charges::has_lease);
        if !has_lease || is_head || length == Some(0) || matches!(head.status.as_u16(), 100..200 | 204 | 304) {
            let _ = self.settle().await;
            return Response::from_parts(head, body);
        }
        // Set `Content-Length` explicitly, because the wrapped body has no size hint.
        head.headers.extend(length.map(|length| (CONTENT_LENGTH, length.into())));
        Response::from_parts(head, self.settle_at_end_of_body(body, length))
    }

    fn settle_at_end_of_body(self: Arc<Self>, body: Body, length: Option<u64>) -> Body {
        let frames =
            stream::unfold((self, body, length, false), |(admission, mut body, mut left, mut has_begun)| async move {
                let polled = AssertUnwindSafe(body.frame()).catch_unwind().await;
                if !has_begun && matches!(polled, Err(_) | Ok(Some(Err(_)))) {
                    admission.has_failed_before_body.store(true, Relaxed);
                }
                let frame = polled.unwrap_or_else(|panic| resume_unwind(panic));
                let is_last = match &frame {
                    Some(Ok(frame)) => frame.data_ref().is_none_or(|data| {
                        has_begun |= !data.is_empty();
                        left = left.map(|left| left.saturating_sub(data.len() as u64));
                        left == Some(0)
                    }),
                    Some(Err(_)) | None => true,
                };
                if is_last {
                    let _ = admission.settle().await;
                }
                Some((frame?, (admission, body, left, has_begun)))
            });
        Body::new(StreamBody::new(frames.fuse()))
    }

    /// Settles the charges, and logs a failure.
    async fn settle(&self) -> Result<(), Error> {
        let Some(charges) = lock(&self.charges).take() else { return Ok(()) };
        start_settlement(charges, &self.limit, &self.cost, self.ending()).await
    }

    fn ending(&self) -> Ending {
        Ending {
            status: self.status.get().copied(),
            is_waived: self.is_waived.load(Relaxed),
            has_failed_before_body: self.has_failed_before_body.load(Relaxed),
        }
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        let Some(charges) = lock(&self.charges).take() else { return };
        let ending = self.ending();
        if self.limit.reserves.is_empty() || ending.is_waived || !self.cost.is_pending() {
            return drop(start_settlement(charges, &self.limit, &self.cost, ending));
        }
        // A client may hang up at a stream's last event, just before the task that wrote it sets the cost.
        let (limit, cost, began) = (self.limit.clone(), std::mem::take(&mut self.cost), Instant::now());
        self.limit.checker.onceward.spawn_tracked(async move {
            while cost.is_pending() && began.elapsed() < limit.timeout {
                tokio::time::sleep(COST_POLL_INTERVAL).await;
            }
            drop(start_settlement(charges, &limit, &cost, ending));
        });
    }
}

/// Decides what a request pays, and starts the settlement.
fn start_settlement(
    mut charges: Charges,
    limit: &RateLimit,
    cost: &Cost,
    Ending { status, is_waived, has_failed_before_body }: Ending,
) -> impl Future<Output = Result<(), Error>> + use<> {
    let RateLimit { slots, reserves, counts, timeout, .. } = limit;
    // A request without a response status counts. Otherwise a client could guess for free by disconnecting.
    let is_counted = counts.as_ref().zip(status).is_none_or(|(counts, status)| counts.contains(&status.as_u16()));
    let outcome = if has_failed_before_body { Some(StatusCode::INTERNAL_SERVER_ERROR) } else { status };
    let pays_estimate = outcome.is_none_or(|status| match counts {
        Some(counts) => counts.contains(&status.as_u16()),
        None => status.is_success() || status == StatusCode::SWITCHING_PROTOCOLS,
    });
    let cost_of = |policy: &str, estimate: u64| {
        if !is_counted || slots.iter().any(|name| name == policy) {
            return 0;
        }
        if !reserves.iter().any(|(name, _)| name == policy) {
            return estimate;
        }
        match cost.settle(policy) {
            _ if is_waived => 0,
            Some(cost) => cost,
            None if pays_estimate => estimate,
            None => 0,
        }
    };
    let refunds = match status.map(|status| status.as_u16()) {
        _ if is_waived => Refunds::AllQuotas,
        // The app doesn't know the caller, has refused it by a limit, or has failed. With `counts`, no cost is final.
        Some(401 | 429 | 500..) => Refunds::FinalQuotas,
        _ => Refunds::Nothing,
    };
    charges.settle(&cost_of, refunds, *timeout)
}
