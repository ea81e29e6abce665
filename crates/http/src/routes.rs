//! The route table that a front end exports, and the dispatch of a request to its handler.
//!
//! An operation is declared once: its handler's `#[utoipa::path]` has the method and the path, and
//! [`routes!`](crate::routes!) adds the required permission and how it is audited. The router, the metrics and the
//! OpenAPI document are all derived from that.

use std::{future::ready, sync::Arc};

use axum::{
    Router,
    body::{Body, HttpBody},
    extract::Request,
    handler::Handler,
    http::{Method, Uri},
    response::{IntoResponse, Response},
    routing::{MethodFilter, on},
};
use futures::future::BoxFuture;
use utoipa::{Modify, openapi::OpenApi};

use crate::{
    arriving_bodies::BodyReservation,
    audit::{self, AuditMode},
    auth::{self, AccessRequirement, Caller},
    call::{Deadline, RequestContext, request_context, require_no_fields},
    frontend::OperationSummary,
    problem::{Code, Problem},
    snake_case, svix,
};

/// Builds the [`Routes`] for handlers that share a state. Each line has a handler, the access that it requires, how it
/// is audited, and its maximum body size if it takes a body: `refund => Permission::Limits, Unaudited,
/// LIMITS_BODY_BYTES_MAX;`
#[macro_export]
macro_rules! routes {
    ($state:expr; $($handler:path => $access:expr, $audited:expr $(, $body_bytes_max:expr)?;)*) => {{
        let mut routes = $crate::Routes::default();
        $({
            #[derive(utoipa::OpenApi)]
            #[openapi(paths($handler))]
            struct Description;
            static DESCRIPTION: std::sync::LazyLock<utoipa::openapi::OpenApi> =
                std::sync::LazyLock::new(<Description as utoipa::OpenApi>::openapi);
            routes.add(&DESCRIPTION, $access.into(), $audited, 0 $(+ $body_bytes_max)?, $handler, $state.clone());
        })*
        routes
    }};
}

/// An API operation: its method and path, the access that it requires, and how it is audited.
#[derive(Debug, Clone, Copy)]
pub struct Operation {
    pub method: &'static str,
    pub path: &'static str,
    pub access: AccessRequirement,
    pub audited: AuditMode,
    /// The maximum body size. `http.max_body_bytes` may be lower. If this is 0, it takes no body.
    pub body_bytes_max: usize,
}

/// An operation with its handler. The handler's type is erased, so that the router's code is compiled only once.
#[derive(Clone)]
pub(crate) struct Route {
    pub operation: Operation,
    pub description: &'static OpenApi,
    handler: ErasedHandler,
}

pub(crate) type ErasedHandler = Arc<dyn Fn(Request) -> BoxFuture<'static, Response> + Send + Sync>;

/// The routes that one or more front ends serve on the node's HTTP port. An operation that isn't listed here cannot be
/// reached.
#[derive(Default)]
pub struct Routes {
    pub(crate) routes: Vec<Route>,
    pub(crate) modifiers: Vec<&'static (dyn Modify + Sync)>,
    pub(crate) shortcut: Option<Route>,
    pages: Router,
}

impl Routes {
    /// Adds a route. [`routes!`](crate::routes!) calls this. `description` must have exactly one operation.
    pub fn add<H, T, S>(
        &mut self,
        description: &'static OpenApi,
        access: AccessRequirement,
        audited: AuditMode,
        body_bytes_max: usize,
        handler: H,
        state: S,
    ) where
        H: Handler<T, S, Future = BoxFuture<'static, Response>>,
        S: Clone + Send + Sync + 'static,
    {
        let (method, path, _) = operation_summary(description);
        let handler = Arc::new(move |request| handler.clone().call(request, state.clone()));
        let operation = Operation { method, path, access, audited, body_bytes_max };
        self.routes.push(Route { operation, description, handler });
    }

    pub(crate) fn pages(pages: Router) -> Routes {
        Routes { pages, ..Routes::default() }
    }

    pub fn merge(mut self, other: Routes) -> Routes {
        self.routes.extend(other.routes);
        self.modifiers.extend(other.modifiers);
        Routes { shortcut: self.shortcut.or(other.shortcut), pages: self.pages.merge(other.pages), ..self }
    }

    /// Moves the handlers to other paths. A modifier must add the new paths to the OpenAPI document.
    pub fn map_paths(mut self, to: impl Fn(&str) -> &'static str) -> Routes {
        self.routes.iter_mut().for_each(|route| route.operation.path = to(route.operation.path));
        self
    }

    /// Accepts snake_case spellings of camelCase fields, on the paths for which `chosen` returns true.
    pub fn with_snake_case_aliases(mut self, chosen: fn(&str) -> bool) -> Routes {
        for route in self.routes.iter_mut().filter(|it| it.operation.body_bytes_max > 0 && chosen(it.operation.path)) {
            route.handler = snake_case::wrap_handler(route.handler.clone(), route.description);
        }
        self
    }

    /// Adds a modifier that edits the OpenAPI document after all operations are in it.
    pub fn with_openapi_modifier(mut self, modifier: &'static (dyn Modify + Sync)) -> Routes {
        self.modifiers.push(modifier);
        self
    }

    /// Lets requests for the first operation bypass the router. Its path must have no parameters, and it must not be
    /// audited.
    pub fn with_fast_path(self) -> Routes {
        let shortcut = self.routes.first().cloned();
        assert!(shortcut.iter().all(|route| route.operation.audited == AuditMode::Unaudited), "the router audits");
        Routes { shortcut, ..self }
    }

    pub fn operations(&self) -> impl Iterator<Item = Operation> {
        self.routes.iter().map(|route| route.operation)
    }

    pub(crate) fn audited_summaries(&self) -> Vec<OperationSummary> {
        let audited = self.routes.iter().filter(|route| route.operation.audited != AuditMode::Unaudited);
        audited
            .map(|route| (route.operation.method, route.operation.path, operation_summary(route.description).2))
            .collect()
    }

    pub(crate) fn into_router(self) -> Router {
        let mut router = self.pages;
        for route in self.routes {
            let filter = Method::try_from(route.operation.method).ok().and_then(|method| method.try_into().ok());
            let filter: MethodFilter = filter.expect("operations have methods that the router knows");
            let path = route.operation.path;
            // Don't use tower layers for this, because each layer costs several allocations per request.
            let answer = match route.operation.audited {
                AuditMode::Unaudited => on(filter, async move |request: Request| route.respond(request).await),
                audited => on(filter, async move |request: Request| {
                    audit::with_audit(audited, request, |request| route.respond(request)).await
                }),
            };
            router = router.route(path, answer);
        }
        router.fallback(unknown_path).method_not_allowed_fallback(unknown_method)
    }
}

fn operation_summary(description: &'static OpenApi) -> OperationSummary {
    let (path, item) = description.paths.paths.first_key_value().expect("a handler has a path");
    let methods = [
        ("GET", &item.get),
        ("PUT", &item.put),
        ("POST", &item.post),
        ("PATCH", &item.patch),
        ("DELETE", &item.delete),
    ];
    let found = methods.into_iter().find_map(|(method, operation)| Some((method, operation.as_ref()?)));
    let (method, operation) = found.expect("a handler has a method");
    (method, path, operation.summary.as_deref().unwrap_or_default())
}

impl Route {
    pub(crate) fn matches<B>(&self, request: &Request<B>) -> bool {
        request.uri().path() == self.operation.path && request.method() == self.operation.method
    }

    /// Authenticates the request and calls the handler. For most requests, this returns the handler's own future, so
    /// nothing more is allocated.
    pub(crate) fn respond(&self, request: Request) -> BoxFuture<'_, Response> {
        let context = request_context(request.extensions());
        context.operation.set(self.operation).expect("a request is routed once");
        let access = self.operation.access;
        // A proxy that queries a gate forwards its client's `Authorization` header, which may contain anything.
        let may_be_customer = !matches!(access, AccessRequirement::Open | AccessRequirement::Proxy(_));
        let is_customers = |token: &&str| may_be_customer && !context.frontend.authenticator.has_token(token);
        let caller = match auth::portal_token(request.headers()).filter(is_customers).map(str::to_owned) {
            Some(token) => {
                let deadline = Deadline::from_headers(&context, request.headers());
                return Box::pin(async move {
                    let caller = authenticate_customer(&context, &token, deadline).await;
                    self.audit_and_call(context, caller, request).await
                });
            }
            None if access == AccessRequirement::Open => return (self.handler)(request),
            None if may_be_customer => context.frontend.authenticator.identify(request.headers(), context.client),
            None => {
                context.frontend.authenticator.identify(&auth::proxy_auth_headers(request.headers()), context.client)
            }
        };
        match self.operation.audited {
            AuditMode::Unaudited => self.authorize_and_call(&context, caller, request),
            _ => Box::pin(self.audit_and_call(context, caller, request)),
        }
    }

    async fn audit_and_call(
        &self,
        context: Arc<RequestContext>,
        caller: Result<Caller, Problem>,
        request: Request,
    ) -> Response {
        if let Ok(caller) = &caller {
            audit::set_caller(caller, caller.check_access(self.operation.access).is_ok()).await;
        }
        self.authorize_and_call(&context, caller, request).await
    }

    /// Calls the handler if the caller has the required permission.
    fn authorize_and_call(
        &self,
        context: &RequestContext,
        caller: Result<Caller, Problem>,
        request: Request,
    ) -> BoxFuture<'static, Response> {
        match caller.and_then(|caller| caller.check_access(self.operation.access).map(|()| caller)) {
            Ok(caller) => context.caller.set(caller).expect("a request is routed once"),
            Err(problem) => {
                // Many wrong tokens get 429, which otherwise is a check's usual denial.
                if problem.code == Code::RateLimited {
                    context.frontend.metrics.record_rejected(self.operation.method, self.operation.path);
                }
                return Box::pin(ready(problem.into_response()));
            }
        }
        let Operation { method, path, body_bytes_max, .. } = self.operation;
        // HTTP gives the body of a GET no meaning, and some wrappers send one with every call.
        if body_bytes_max == 0 && method != "GET" && !request.body().is_end_stream() && svix::is_webhooks_path(path) {
            let (handler, frontend, client, (head, body)) =
                (self.handler.clone(), context.frontend.clone(), context.client, request.into_parts());
            return Box::pin(async move {
                match require_no_fields(body, BodyReservation::new(&frontend, client)).await {
                    Ok(()) => handler(Request::from_parts(head, Body::empty())).await,
                    Err(problem) => problem.into_response(),
                }
            });
        }
        (self.handler)(request)
    }
}

async fn authenticate_customer(
    context: &RequestContext,
    token: &str,
    deadline: Result<Deadline, Problem>,
) -> Result<Caller, Problem> {
    let (id, view) = auth::customer::authenticate(&context.frontend, token, context.client, deadline?.0).await?;
    Ok(Caller::from_portal_token(id, view))
}

async fn unknown_path(uri: Uri) -> Problem {
    if let Some(problem) = svix::unsupported_path_problem(uri.path()) {
        return problem;
    }
    let shown: String = uri.path().chars().take(128).collect();
    Problem::not_found(format!("there is nothing at {shown}; /openapi.json lists all paths"))
}

/// Responds with 405. The router adds the `Allow` header.
async fn unknown_method(method: Method, uri: Uri) -> Problem {
    if let Some(problem) = svix::unsupported_path_problem(uri.path()) {
        return problem;
    }
    let (method, path): (String, String) =
        (method.as_str().chars().take(32).collect(), uri.path().chars().take(128).collect());
    Problem::new(Code::MethodNotAllowed, format!("{path} doesn't support {method}; the Allow header lists its methods"))
}
