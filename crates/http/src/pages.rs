//! Routes for the HTML pages that a front end serves. Pages do their own authentication, and are not in the OpenAPI
//! document.

use axum::{
    Router,
    extract::Request,
    middleware::{Next, from_fn, from_fn_with_state},
    response::Response,
    routing::MethodRouter,
};

use crate::{
    Routes,
    audit::{self, AuditMode},
};

/// A router for HTML pages whose handlers share a state. Each page must declare how it is audited.
pub struct PageRouter<S>(Router<S>);

impl<S: Clone + Send + Sync + 'static> Default for PageRouter<S> {
    fn default() -> PageRouter<S> {
        PageRouter(Router::new())
    }
}

impl<S: Clone + Send + Sync + 'static> PageRouter<S> {
    /// Adds a page. A path may be added once for each method.
    pub fn route(self, path: &str, handler: MethodRouter<S>, audited: AuditMode) -> PageRouter<S> {
        let handler = match audited {
            AuditMode::Unaudited => handler,
            _ => handler.route_layer(from_fn_with_state(audited, audit::page_middleware)),
        };
        PageRouter(self.0.route(path, handler))
    }

    /// Wraps the pages that were added so far in the middleware `guard`.
    pub fn with_guard<F: Future<Output = Response> + Send + 'static>(
        self,
        guard: fn(Request, Next) -> F,
    ) -> PageRouter<S> {
        PageRouter(self.0.route_layer(from_fn(guard)))
    }

    pub fn with_state(self, state: S) -> Routes {
        Routes::pages(self.0.with_state(state))
    }
}
