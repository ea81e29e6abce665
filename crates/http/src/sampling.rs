//! Trace sampling for incoming requests.

use std::{
    hash::{BuildHasher, RandomState},
    sync::atomic::{AtomicU64, Ordering},
};

use axum::http::HeaderMap;
use onceward_settings::Settings;
use onceward_trace::{Span, SpanKind};

use crate::request_id::traced_by;

/// Decides which requests are traced.
#[derive(Debug, Default)]
pub struct Sampling {
    /// One in this many requests is sampled. `None` disables tracing.
    one_in: Option<u32>,
    random: RandomState,
    next: AtomicU64,
}

impl Sampling {
    pub fn new(settings: &Settings) -> Sampling {
        let one_in = settings.traces.endpoint.as_ref().map(|_| settings.traces.one_in);
        Sampling { one_in, ..Sampling::default() }
    }

    /// Returns the span for an incoming request. It follows the sender's sampling decision, or samples at random if
    /// there is none.
    pub fn span(&self, headers: &HeaderMap) -> Span {
        let Some(one_in) = self.one_in else { return Span::default() };
        match traced_by(headers) {
            Some((parent, true)) => Span::part_of(parent, "request", SpanKind::Server),
            Some((_, false)) => Span::default(),
            None if one_in > 0 && self.draw().is_multiple_of(one_in.into()) => Span::first("request", SpanKind::Server),
            None => Span::default(),
        }
    }

    fn draw(&self) -> u64 {
        self.random.hash_one(self.next.fetch_add(1, Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sampling(one_in: u32) -> Sampling {
        Sampling { one_in: Some(one_in), ..Sampling::default() }
    }

    #[test]
    fn one_in_so_many_requests_is_drawn() {
        let sampling = sampling(10);
        let drawn = (0..10_000).filter(|_| sampling.draw().is_multiple_of(10)).count();
        assert!((700..1_300).contains(&drawn), "{drawn} of 10000");
    }
}
