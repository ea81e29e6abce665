//! Scans a request body for fields while it streams to the upstream, if it is too large or too slow to buffer. When a
//! field adds limits, the body pauses until they are checked. If they deny, the upstream never gets the end of the
//! body.

mod splitter;

use std::future::pending;

use axum::{
    body::Body,
    http::{HeaderMap, header::CONTENT_LENGTH},
};
use bytes::BytesMut;
use futures::stream::try_unfold;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use onceward_core::{
    gates::{RequestPlan, RouteMatch, bounds::LIMITS_MAX},
    limits::{CheckItem, PolicyKind},
};
use onceward_gates::request::{
    context::{RequestContext, with_parser_guess_hint},
    fields::{FieldValues, METHOD_FIELD},
};
use onceward_http::problem::Problem;
use splitter::{FIELD_BYTES_MAX, FieldExcerpt, FieldSplitter};
use tokio::sync::{mpsc, oneshot};

const TOO_LATE: &str = "comes too late for its route; put it into the query";

pub struct StreamedFieldChecker {
    names: Vec<String>,
    honours_key: bool,
    /// The fields with one of `names` that have been found so far.
    seen: Vec<Vec<u8>>,
    /// The newly found fields, each batch with a sender that lets the paused body continue.
    found: mpsc::UnboundedReceiver<(Vec<FieldExcerpt>, oneshot::Sender<()>)>,
}

impl StreamedFieldChecker {
    /// Wraps `body` so that it is scanned as it is read. A `_method` field in the buffered `start` is applied at once,
    /// as for a short body.
    pub fn wrap_body(
        context: &RequestContext<'_>,
        found: &mut RouteMatch<'_, '_>,
        start: &[u8],
        body: Body,
    ) -> Result<(Body, StreamedFieldChecker), Problem> {
        let (headers, method) = (&context.head.headers, context.reads_method_field(found).then_some(METHOD_FIELD));
        let splitter = |names| {
            FieldSplitter::new(headers, names).ok_or_else(|| {
                let detail = "a long form needs a plain Content-Type, and at most one boundary without spaces";
                with_parser_guess_hint(true, Problem::invalid(detail))
            })
        };
        for excerpt in splitter(vec![METHOD_FIELD.to_owned()])?.push_chunk(start, false).iter().take(LIMITS_MAX) {
            if let FieldExcerpt::Complete(field) = excerpt {
                context.apply_method_field(found, field)?;
            }
        }
        let (names, honours_key) = (
            Vec::from_iter(found.query_parameter_names().chain(method).map(str::to_owned)),
            found.idempotency().is_some(),
        );
        let splitter = splitter(names.clone())?;
        let length = headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse::<usize>().ok());
        let (sender, found) = mpsc::unbounded_channel();
        let frames = try_unfold(
            (body, splitter, sender, 0, BytesMut::new()),
            move |(mut body, mut splitter, sender, before, mut held)| async move {
                let frame = body.frame().await.transpose()?;
                let data = frame.as_ref().and_then(|frame| frame.data_ref());
                let passed = before + data.map_or(0, |data| data.len());
                let excerpts =
                    splitter.push_chunk(data.map_or(&[], |data| data), data.is_none() || Some(passed) == length);
                if !excerpts.is_empty() {
                    let (go_on, verdict) = oneshot::channel();
                    drop(sender.send((excerpts, go_on)));
                    verdict.await.map_err(axum::Error::new)?;
                }
                held.extend_from_slice(data.map_or(&[], |data| data));
                let frame = match data.is_some() || !held.is_empty() {
                    true => Some(Frame::data(
                        held.split_to(held.len().saturating_sub(splitter.bytes_to_hold_back())).freeze(),
                    )),
                    false => frame,
                };
                Ok::<_, axum::Error>(frame.map(|frame| (frame, (body, splitter, sender, passed, held))))
            },
        );
        Ok((Body::new(StreamBody::new(frames)), StreamedFieldChecker { names, honours_key, seen: Vec::new(), found }))
    }

    /// Checks the limits of each field that is found, and returns the first denial. It never completes otherwise.
    /// `plan` has the checks that are already charged.
    pub async fn wait_for_denial<'v>(
        mut self,
        context: &RequestContext<'v>,
        plan: &mut RequestPlan<'v>,
        limit_headers: &mut HeaderMap,
    ) -> Problem {
        while let Some((excerpts, go_on)) = self.found.recv().await {
            for excerpt in excerpts {
                if let Err(refusal) = self.check_field(context, excerpt, plan, limit_headers).await {
                    return refusal;
                }
            }
            let _ = go_on.send(());
        }
        pending().await
    }

    async fn check_field<'v>(
        &mut self,
        context: &RequestContext<'v>,
        excerpt: FieldExcerpt,
        charged: &mut RequestPlan<'v>,
        limit_headers: &mut HeaderMap,
    ) -> Result<(), Problem> {
        let is_wanted = |body: &[u8]| {
            let read = |body, name| FieldValues::find_parameter(context.head, body, name);
            self.names.iter().any(|name| read(body, name) != read(&[], name))
        };
        match excerpt {
            FieldExcerpt::Complete(field) | FieldExcerpt::Truncated(field) if !is_wanted(&field) => return Ok(()),
            FieldExcerpt::Complete(field) if self.seen.len() < LIMITS_MAX => self.seen.push(field),
            _ => {
                return Err(self.invalid_field_error(&format!(
                    "must be one plain field of less than {FIELD_BYTES_MAX} bytes, between plain boundaries"
                )));
            }
        }
        let mut found = context.match_route()?;
        self.seen.iter().try_for_each(|field| context.apply_method_field(&mut found, field))?;
        let drops_key = !self.honours_key && context.head.headers.contains_key(context.gate.spec.key_header());
        let has_missed =
            found.reads_body() || found.query_parameter_names().any(|name| self.names.iter().all(|it| it != name));
        if has_missed || (drops_key && found.idempotency().is_some()) {
            return Err(self.invalid_field_error(TOO_LATE));
        }
        for field in &self.seen {
            let plan = context.plan_checks(&found, field).await?;
            let checks =
                add_uncharged_checks(context, plan, charged).ok_or_else(|| self.invalid_field_error(TOO_LATE))?;
            context
                .check_without_leases(
                    &RequestPlan { guessed: (0..checks.len()).collect(), checks, ..RequestPlan::default() },
                    limit_headers,
                )
                .await?;
        }
        Ok(())
    }

    fn invalid_field_error(&self, why: &str) -> Problem {
        with_parser_guess_hint(
            true,
            Problem::invalid(format!("in a long or slow body, {} {why}", self.names.join(" or "))),
        )
    }
}

/// Adds the part of `plan`'s checks that isn't charged yet to `charged`, and returns it. Returns `None` if the plan
/// can't be applied to a call that has already begun.
fn add_uncharged_checks(
    context: &RequestContext<'_>,
    plan: RequestPlan<'_>,
    charged: &mut RequestPlan<'_>,
) -> Option<Vec<CheckItem>> {
    let before = charged.checks.len();
    charged.may_reset = charged.may_reset.min(plan.may_reset);
    for (check, limit) in plan.checks.into_iter().zip(plan.limits) {
        let paid = charged.checks.iter().filter(|it| it.shares_counter_with(&check)).map(|it| it.cost).sum();
        let cost @ 1.. = check.cost.saturating_sub(paid) else { continue };
        let policy = context.gateway.services.node.cached_policy(&check.policy);
        if policy.is_some_and(|it| it.spec.kind == PolicyKind::Slots)
            || (limit.options.cost_depends_on_response() && limit.options.resets.is_empty())
        {
            return None;
        }
        charged.checks.push(CheckItem { cost, ..check });
    }
    let lacks_header =
        plan.account.is_some() && charged.account.is_none() && context.gate.spec.options.identify.is_some();
    (!lacks_header && charged.checks.len() <= LIMITS_MAX).then(|| charged.checks[before..].to_vec())
}
