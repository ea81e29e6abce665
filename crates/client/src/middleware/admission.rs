//! Holds the lease of an admitted request until its response ends.
//!
//! The lease is settled before the last bytes are sent. A client that has the complete response may send its next
//! request at once, and must find its slot free.

use std::{
    panic::{AssertUnwindSafe, resume_unwind},
    sync::{
        Arc, Mutex, OnceLock, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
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
use crate::{Cost, Error, leases::CheckLease, lock};

/// A guard for an admitted request's lease. If it is dropped before the response has ended, the client has
/// disconnected.
pub(super) struct Admission {
    limit: Arc<RateLimit>,
    lease: Mutex<CheckLease>,
    cost: Cost,
    status: OnceLock<StatusCode>,
    /// Whether an inner layer has responded instead of the handler.
    is_waived: AtomicBool,
}

/// A request extension with the admissions of the outer rate-limit layers.
#[derive(Clone, Default)]
struct OuterAdmissions(Vec<Weak<Admission>>);

/// Returns the admissions of a request. Their slots stay taken for as long as the caller keeps them.
pub(super) fn request_admissions(extensions: &Extensions) -> Vec<Arc<Admission>> {
    extensions.get::<OuterAdmissions>().iter().flat_map(|outer| &outer.0).filter_map(Weak::upgrade).collect()
}

/// Records that the request won't reach its handler, so that its estimates are refunded.
pub(super) fn waive_estimates(admissions: &[Arc<Admission>]) {
    admissions.iter().for_each(|admission| admission.is_waived.store(true, Relaxed));
}

impl Admission {
    pub(super) fn new(limit: Arc<RateLimit>, lease: CheckLease, cost: Cost) -> Arc<Admission> {
        let (lease, status, is_waived) = (Mutex::new(lease), OnceLock::new(), AtomicBool::new(false));
        Arc::new(Admission { limit, lease, cost, status, is_waived })
    }

    /// Runs the handler. The response body keeps the admission alive.
    pub(super) async fn run_handler(self: Arc<Self>, next: InnerService, mut request: Request) -> Response {
        request.extensions_mut().get_or_insert_default::<OuterAdmissions>().0.push(Arc::downgrade(&self));
        let is_head = request.method() == Method::HEAD;
        let (mut head, body) = match AssertUnwindSafe(call_inner(next, request)).catch_unwind().await {
            Ok(response) => response.into_parts(),
            Err(panic) => {
                self.status.get_or_init(|| StatusCode::INTERNAL_SERVER_ERROR);
                let _ = self.settle_lease(true).await;
                resume_unwind(panic)
            }
        };
        let status = self.status.get_or_init(|| head.status).as_u16();
        let declared_length =
            head.headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse::<u64>().ok());
        let length = declared_length.or(body.size_hint().exact());
        if is_head || length == Some(0) || matches!(status, 100..200 | 204 | 304) {
            let _ = self.settle_lease(true).await;
            return Response::from_parts(head, body);
        }
        // Set `Content-Length` explicitly, because the wrapped body has no size hint.
        head.headers.extend(length.map(|length| (CONTENT_LENGTH, length.into())));
        Response::from_parts(head, self.settle_at_end_of_body(body, length))
    }

    fn settle_at_end_of_body(self: Arc<Self>, body: Body, length: Option<u64>) -> Body {
        let frames = stream::unfold((self, body, length), |(admission, mut body, mut left)| async move {
            let frame = body.frame().await;
            let is_last = match &frame {
                Some(Ok(frame)) => frame.data_ref().is_none_or(|data| {
                    left = left.map(|left| left.saturating_sub(data.len() as u64));
                    left == Some(0)
                }),
                Some(Err(_)) | None => true,
            };
            if is_last {
                let is_complete = !matches!(frame, Some(Err(_)));
                let _ = admission.settle_lease(is_complete).await;
            }
            Some((frame?, (admission, body, left)))
        });
        Body::new(StreamBody::new(frames.fuse()))
    }

    /// Settles the lease, and logs a failure. An incomplete response costs at least its estimate.
    fn settle_lease(&self, is_complete: bool) -> impl Future<Output = Result<(), Error>> + use<> {
        let RateLimit { slots, reserves, counts, timeout, .. } = &*self.limit;
        // A request without a response status counts. Otherwise a client could guess for free by disconnecting.
        let is_counted =
            counts.as_ref().zip(self.status.get()).is_none_or(|(counts, status)| counts.contains(&status.as_u16()));
        let cost_of = |policy: &str, estimate: u64| {
            if !is_counted || slots.iter().any(|name| name == policy) {
                return 0;
            }
            if !reserves.iter().any(|(name, _)| name == policy) {
                return estimate;
            }
            match self.cost.settle(policy, estimate) {
                _ if self.is_waived.load(Relaxed) => 0,
                cost if is_complete => cost,
                cost => cost.max(estimate),
            }
        };
        lock(&self.lease).settle(&cost_of, *timeout)
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        drop(self.settle_lease(false));
    }
}
