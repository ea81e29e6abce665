//! Keeps reading a response with leases for a while after its client has disconnected. The upstream continues its work,
//! and the response has yet to report the cost.

use std::{pin::pin, sync::Arc, time::Duration};

use axum::body::Body;
use http_body_util::BodyExt;
use tokio::{runtime::Handle, sync::Semaphore, time::timeout};

use super::cost::CostTracker;
use crate::bounds::BACKGROUND_READ_BYTES_MAX;

pub struct BackgroundReader {
    pub(super) time: Duration,
    /// Permits that limit these reads, which the limit on client connections doesn't cover.
    pub(super) permits: Arc<Semaphore>,
}

impl BackgroundReader {
    /// Spawns a task that awaits `body` and reads it to its end. If no permit is free, the call is dropped at once.
    pub(super) fn spawn(self, report: Arc<CostTracker>, body: impl Future<Output = Option<Body>> + Send + 'static) {
        let permit = self.permits.try_acquire_owned().ok().filter(|_| !self.time.is_zero());
        report.progress().is_cut_off = permit.is_none();
        let (Some(permit), Ok(runtime)) = (permit, Handle::try_current()) else { return };
        runtime.spawn(async move {
            // The leases are settled when the call or its body is dropped.
            let (_permit, mut call, mut body, mut bytes) = (permit, pin!(body), Body::empty(), 0);
            let exceeding = async {
                body = call.as_mut().await?;
                while bytes <= BACKGROUND_READ_BYTES_MAX {
                    bytes += body.frame().await?.ok()?.data_ref().map_or(0, bytes::Bytes::len);
                }
                Some(())
            };
            let has_ended = timeout(self.time, exceeding).await == Ok(None);
            report.progress().is_cut_off = !has_ended;
        });
    }
}
