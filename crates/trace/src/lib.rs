//! OpenTelemetry spans for traced requests. Most requests are not traced: their spans are no-ops, and cost only a
//! thread-local lookup.
//!
//! The server decides which requests are traced, and where spans are exported. All other code creates children of the
//! current span.

use std::{borrow::Cow, future::poll_fn, pin::pin, sync::OnceLock};

use onceward_core::trace::TraceContext;
pub use opentelemetry::trace::SpanKind;
use opentelemetry::{
    Context, KeyValue, Value,
    global::BoxedTracer,
    trace::{SpanContext, SpanId, Status, TraceContextExt, TraceFlags, TraceId, TraceState, Tracer},
};

static TRACER: OnceLock<BoxedTracer> = OnceLock::new();

/// Sets the tracer that gets the spans of this process. Only the first call has an effect.
pub fn set_tracer(tracer: BoxedTracer) {
    // A second tracer is dropped.
    let _ = TRACER.set(tracer);
}

/// Returns the context of the current span, if it is traced.
pub fn current() -> Option<TraceContext> {
    Context::map_current(context_of)
}

fn context_of(context: &Context) -> Option<TraceContext> {
    let span = context.span();
    let found = Some(span.span_context()).filter(|context| context.is_sampled())?;
    Some(TraceContext {
        trace_id: u128::from_be_bytes(found.trace_id().to_bytes()),
        span_id: u64::from_be_bytes(found.span_id().to_bytes()),
    })
}

/// A span, which is a no-op if the request isn't traced. It ends when it is dropped.
#[derive(Debug, Clone, Default)]
pub struct Span(Option<Context>);

impl Span {
    /// Starts the root span of a new trace.
    pub fn root(name: &'static str, kind: SpanKind) -> Span {
        Span::start(&Context::new(), name, kind)
    }

    /// Starts a child of the current span, or a no-op span if that isn't traced.
    pub fn child(name: &'static str, kind: SpanKind) -> Span {
        Context::map_current(|now| match now.span().span_context().is_sampled() {
            true => Span::start(now, name, kind),
            false => Span::default(),
        })
    }

    /// Starts a child of `parent`, which may be on another node or may have ended.
    pub fn child_of(parent: TraceContext, name: &'static str, kind: SpanKind) -> Span {
        let (trace, span) = (TraceId::from(parent.trace_id), SpanId::from(parent.span_id));
        let parent = SpanContext::new(trace, span, TraceFlags::SAMPLED, true, TraceState::default());
        Span::start(&Context::new().with_remote_span_context(parent), name, kind)
    }

    fn start(parent: &Context, name: &'static str, kind: SpanKind) -> Span {
        let span =
            TRACER.get().map(|tracer| tracer.span_builder(name).with_kind(kind).start_with_context(tracer, parent));
        Span(span.map(|span| parent.with_span(span)))
    }

    pub fn is_traced(&self) -> bool {
        self.0.is_some()
    }

    /// Returns the context that is needed to continue this trace elsewhere, or `None` for a no-op span.
    pub fn context(&self) -> Option<TraceContext> {
        self.0.as_ref().and_then(context_of)
    }

    pub fn rename(&self, name: impl Into<Cow<'static, str>>) {
        if let Some(context) = &self.0 {
            context.span().update_name(name);
        }
    }

    pub fn set_attribute(&self, attribute: &'static str, value: impl Into<Value>) {
        if let Some(context) = &self.0 {
            context.span().set_attribute(KeyValue::new(attribute, value));
        }
    }

    pub fn set_error(&self, why: impl Into<Cow<'static, str>>) {
        if let Some(context) = &self.0 {
            context.span().set_status(Status::error(why));
        }
    }

    /// Runs `work` with this span as the current span.
    pub async fn in_scope<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        poll_fn(|task| {
            let _current = self.0.clone().map(Context::attach);
            work.as_mut().poll(task)
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use opentelemetry::trace::noop::NoopTracer;

    use super::*;

    /// The no-op tracer records nothing, but still propagates the ids.
    #[test]
    fn child_span_joins_the_current_trace_and_is_a_no_op_outside_one() {
        let part = || Span::child("part", SpanKind::Internal);
        assert!(!part().is_traced() && current().is_none());
        set_tracer(BoxedTracer::new(Box::new(NoopTracer::new())));
        assert!(!part().is_traced(), "what is not traced has no parts");
        let parent = TraceContext { trace_id: 7, span_id: 9 };
        let span = Span::child_of(parent, "work", SpanKind::Server);
        let mut work = pin!(span.in_scope(async { (current(), part().context()) }));
        let waker = std::task::Waker::noop();
        let seen = work.as_mut().poll(&mut std::task::Context::from_waker(waker));
        assert_eq!(seen, std::task::Poll::Ready((Some(parent), Some(parent))));
        assert!(current().is_none());
    }
}
