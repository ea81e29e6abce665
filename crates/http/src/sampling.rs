//! Trace sampling for incoming requests.

use std::{
    hash::{BuildHasher, RandomState},
    sync::atomic::{AtomicU64, Ordering},
};

use axum::http::HeaderMap;
use onceward_settings::Settings;
use onceward_trace::{Span, SpanKind};

use crate::request_id::parent_span;

/// Decides which requests are traced.
#[derive(Debug, Default)]
pub struct TraceSampler {
    /// One in this many requests is sampled. `None` disables tracing.
    one_in: Option<u32>,
    random: RandomState,
    next: AtomicU64,
}

impl TraceSampler {
    pub fn new(settings: &Settings) -> TraceSampler {
        let one_in = settings.traces.endpoint.as_ref().map(|_| settings.traces.one_in);
        TraceSampler { one_in, ..TraceSampler::default() }
    }

    /// Returns the span for an incoming request. It follows the sender's sampling decision, or samples at random if
    /// there is none.
    pub fn span(&self, headers: &HeaderMap) -> Span {
        let Some(one_in) = self.one_in else { return Span::default() };
        match parent_span(headers) {
            Some((parent, true)) => Span::child_of(parent, "request", SpanKind::Server),
            Some((_, false)) => Span::default(),
            None if one_in > 0 && self.next_random().is_multiple_of(one_in.into()) => {
                Span::root("request", SpanKind::Server)
            }
            None => Span::default(),
        }
    }

    fn next_random(&self) -> u64 {
        self.random.hash_one(self.next.fetch_add(1, Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sampling(one_in: u32) -> TraceSampler {
        TraceSampler { one_in: Some(one_in), ..TraceSampler::default() }
    }

    #[test]
    fn about_one_in_n_requests_is_sampled() {
        let sampling = sampling(10);
        let drawn = (0..10_000).filter(|_| sampling.next_random().is_multiple_of(10)).count();
        assert!((700..1_300).contains(&drawn), "{drawn} of 10000");
    }
}
