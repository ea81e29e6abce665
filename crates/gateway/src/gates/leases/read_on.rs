//! A call with leases goes on for a while after its client has left. The API works on, and its answer has yet to tell
//! the cost.

use std::{sync::Arc, time::Duration};

use axum::body::Body;
use http_body_util::BodyExt;
use tokio::{runtime::Handle, sync::Semaphore, time::timeout};

use crate::bounds::READ_ON_BYTES_MAX;

pub struct ReadOn {
    pub(super) time: Duration,
    /// No client's connection bounds these calls any more.
    pub(super) places: Arc<Semaphore>,
}

impl ReadOn {
    /// Reads a body to its end once it is there. It is dropped at once if the node has no place for it.
    pub(super) fn spawn(self, body: impl Future<Output = Option<Body>> + Send + 'static) {
        let (Ok(place), Ok(runtime)) = (self.places.try_acquire_owned(), Handle::try_current()) else { return };
        runtime.spawn(timeout(self.time, async move {
            let (_place, mut body, mut bytes) = (place, body.await?, 0);
            while bytes <= READ_ON_BYTES_MAX {
                bytes += body.frame().await?.ok()?.data_ref().map_or(0, bytes::Bytes::len);
            }
            Some(())
        }));
    }
}
