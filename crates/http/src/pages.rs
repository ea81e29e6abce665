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
pub struct Pages<S>(Router<S>);

impl<S: Clone + Send + Sync + 'static> Default for Pages<S> {
    fn default() -> Pages<S> {
        Pages(Router::new())
    }
}

impl<S: Clone + Send + Sync + 'static> Pages<S> {
    /// Adds a page. A path may be added once for each method.
    pub fn route(self, path: &str, handler: MethodRouter<S>, audited: AuditMode) -> Pages<S> {
        let handler = match audited {
            AuditMode::Unaudited => handler,
            _ => handler.route_layer(from_fn_with_state(audited, audit::page_middleware)),
        };
        Pages(self.0.route(path, handler))
    }

    /// Wraps the pages that were added so far in the middleware `guard`.
    pub fn guarded_by<F: Future<Output = Response> + Send + 'static>(self, guard: fn(Request, Next) -> F) -> Pages<S> {
        Pages(self.0.route_layer(from_fn(guard)))
    }

    pub fn with_state(self, state: S) -> Routes {
        Routes::pages(self.0.with_state(state))
    }
}
