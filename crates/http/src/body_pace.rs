//! Keeps large bodies that have stalled from holding the node's budget for large bodies.

use http_body_util::BodyExt;
use hyper::body::{Body, Frame};
use tokio::time::{Instant, timeout_at};

use crate::{
    FrontendState,
    bounds::{BODY_BYTES_UNCOUNTED, BODY_GROWTH_DIVISOR, SLOW_CLIENT_AFTER},
};

/// The body's reader must give up its part of the budget.
pub struct TooSlow;

/// Watches how fast one body arrives.
#[derive(Default)]
pub struct BodyPace {
    /// When its growth is next checked, and how many bytes it must have then.
    check: Option<(Instant, usize)>,
}

impl BodyPace {
    /// Reads the next frame of a body of which `bytes` are in memory. While more than half of the budget is in use, it
    /// fails if a large body has hardly grown for a second.
    pub async fn next_frame<B: Body + Unpin>(
        &mut self,
        body: &mut B,
        bytes: usize,
        frontend: &FrontendState,
    ) -> Result<Option<Result<Frame<B::Data>, B::Error>>, TooSlow> {
        if bytes <= BODY_BYTES_UNCOUNTED {
            return Ok(body.frame().await);
        }
        loop {
            let next_check = || (Instant::now() + SLOW_CLIENT_AFTER, bytes + bytes / BODY_GROWTH_DIVISOR);
            let (due, needed) = *self.check.get_or_insert_with(next_check);
            if let Ok(frame) = timeout_at(due, body.frame()).await {
                return Ok(frame);
            }
            self.check = None;
            let is_scarce =
                frontend.body_budget.available_permits() < frontend.settings.max_buffered_bytes as usize / 2;
            if is_scarce && bytes < needed {
                return Err(TooSlow);
            }
        }
    }
}
