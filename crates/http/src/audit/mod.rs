//! The audit log's hooks. They record who changes the configuration or reads a secret, both in the API and on the HTML
//! pages.
//!
//! Each operation and page declares its [`AuditMode`]. A change is recorded before its handler runs, so that it leaves
//! a trace if the node is killed, and again with its outcome. Reading a secret is recorded before the secret is sent.

mod recorder;

use std::{fmt::Display, sync::Arc, time::Duration};

use axum::{
    extract::{Request, State},
    http::StatusCode,
    middleware::Next,
    response::Response,
};
pub use onceward_core::audit::AuditSection;
use onceward_core::{
    audit::{Actor, AuditEvent},
    cluster::NodeId,
};
use parking_lot::{Mutex, MutexGuard};
pub(crate) use recorder::AuditRecorder;
use recorder::StoreTask;

use crate::{
    auth::Caller,
    bounds::{AUDIT_NAME_BYTES_MAX, AUDIT_PATH_BYTES_MAX, AUDIT_WAIT_DIVISOR},
    call::{RequestContext, request_context, requested_timeout},
    problem::Problem,
    request_id, svix,
};

/// How an operation or a page is audited. The log section applies to a caller that has the permission and is not bound
/// to an account.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AuditMode {
    /// The call is data traffic, or it neither changes anything nor reveals a secret.
    Unaudited,
    Change(AuditSection),
    Secret(AuditSection),
}

tokio::task_local! {
    static CURRENT_CALL: Arc<AuditedCall>;
}

/// The state of an audited call in progress.
struct AuditedCall {
    audited: AuditMode,
    context: Arc<RequestContext>,
    /// How long the call waits for each of its events to be replicated.
    wait: Duration,
    draft: Mutex<PendingEvent>,
}

struct PendingEvent {
    event: AuditEvent,
    /// The log section, or `None` until the caller is identified. Unauthenticated calls aren't logged, because anybody
    /// could flood the log with them.
    section: Option<AuditSection>,
    started: Option<StoreTask>,
}

impl AuditedCall {
    fn new(audited: AuditMode, request: &Request) -> AuditedCall {
        let context = request_context(request.extensions());
        let request_id = request_id::from_headers_or_serial(request.headers(), context.serial);
        let event = AuditEvent {
            wall_ms: 0,
            node: NodeId(context.frontend.node),
            request_id: request_id.to_str().unwrap_or_default().to_owned(),
            actor: Actor::Anybody,
            client: context.client.to_string(),
            method: request.method().to_string(),
            path: truncate(request.uri().path(), AUDIT_PATH_BYTES_MAX),
            about: Vec::new(),
            status: None,
        };
        // An invalid timeout header needs no wait, because the call is rejected at once.
        let wait = requested_timeout(request.headers()).unwrap_or_default() / AUDIT_WAIT_DIVISOR;
        AuditedCall { audited, context, wait, draft: Mutex::new(PendingEvent { event, section: None, started: None }) }
    }

    fn draft(&self) -> MutexGuard<'_, PendingEvent> {
        self.draft.lock()
    }

    async fn record(&self, status: Option<StatusCode>) {
        let (section, mut event, started) = {
            let mut draft = self.draft();
            (draft.section, draft.event.clone(), draft.started.take())
        };
        let Some(section) = section else { return };
        event.wall_ms = self.context.frontend.service.wall_ms();
        event.status = status.map(|status| status.as_u16());
        let storing = self.context.frontend.recorder.record(section, event, started, self.wait).await;
        self.draft().started = storing;
    }
}

/// Runs the handler `answer`, and writes an audit event with its status. Nothing is written unless the handler has
/// called [`set_caller`].
pub(crate) async fn with_audit<F>(audited: AuditMode, request: Request, answer: impl FnOnce(Request) -> F) -> Response
where
    F: Future<Output = Response>,
{
    let call = Arc::new(AuditedCall::new(audited, &request));
    let is_webhooks = svix::is_webhooks_path(request.uri().path());
    let mut response = CURRENT_CALL.scope(call.clone(), answer(request)).await;
    if is_webhooks {
        // Rewrite first, because that may change the status.
        response = svix::rewrite_error_response(response);
    }
    // Prefer the problem's status, because a page may show an error in a 200 response.
    let status = response.extensions().get::<Problem>().map_or(response.status(), |problem| problem.status);
    call.record(Some(status)).await;
    response
}

/// The middleware for an audited page.
pub(crate) async fn page_middleware(State(audited): State<AuditMode>, request: Request, next: Next) -> Response {
    with_audit(audited, request, |request| next.run(request)).await
}

/// Records who makes the call, and whether they have the permission. Await this before changing anything. It does
/// nothing if the call is not audited.
pub async fn set_caller(caller: &Caller, has_permission: bool) {
    let Ok(call) = CURRENT_CALL.try_with(Arc::clone) else { return };
    let (AuditMode::Change(usual) | AuditMode::Secret(usual)) = call.audited else { return };
    let section = match caller.bound_to() {
        Some(_) => AuditSection::Tenants,
        None if has_permission => usual,
        None => AuditSection::Forbidden,
    };
    {
        let mut draft = call.draft();
        (draft.section, draft.event.actor) = (Some(section), caller.audit_actor());
    }
    if has_permission && matches!(call.audited, AuditMode::Change(_)) {
        call.record(None).await;
    }
}

/// Adds a named value to the current call's audit event, for information that is not in the request's path. Never pass
/// a secret.
pub fn add_event_detail(name: &str, value: impl Display) {
    // Do nothing if the call is not audited.
    let _ = CURRENT_CALL.try_with(|call| {
        let about = &mut call.draft().event.about;
        about.retain(|(known, _)| known != name);
        about.push((name.to_owned(), truncate(&value.to_string(), AUDIT_NAME_BYTES_MAX)));
    });
}

fn truncate(text: &str, bytes_max: usize) -> String {
    match text.char_indices().find(|(at, letter)| at + letter.len_utf8() > bytes_max) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}
