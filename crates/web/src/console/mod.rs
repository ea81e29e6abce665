//! The console: the web UI in which operators monitor a cluster and act on it. Every node serves it.
//!
//! The module [`nodes`] asks every node for its own statistics.

mod applications;
mod attention;
mod audit;
mod bans;
mod customer_list;
mod customers;
mod endpoint;
mod failing_endpoints;
mod form_merge;
mod history;
mod inbox;
mod keys;
mod nodes;
mod pages;
mod policies;
mod policy_form;
mod refusals;
mod session;

use std::sync::Arc;

use axum::{
    extract::State,
    http::{HeaderMap, header::ACCEPT},
    response::{IntoResponse, Redirect, Response},
    routing::{get, post},
};
use bytes::Bytes;
use maud::Markup;
use onceward_core::audit::AuditSection;
use onceward_gates::{Gateway, explain};
use onceward_http::{
    PageRouter,
    audit::AuditMode::{Change, Unaudited},
    auth::AccessRequirement::Unbound,
    call::Deadline,
    problem::Problem,
};
use onceward_services::Services;
use onceward_settings::Permission;
use pages::ErrorPage;
use serde::Deserialize;
use serde_json::json;
use session::ConsoleSession;

use crate::page::{self, Form, ui};

/// The state of the console.
pub struct Console {
    pub(crate) services: Services,
    gateway: Arc<Gateway>,
    /// The cached responses to the console's recent queries of all nodes.
    response_cache: nodes::ResponseCache,
    failing: failing_endpoints::FailingEndpointCache,
    history: history::ActivityHistory,
}

impl Console {
    pub fn new(services: Services, gateway: Arc<Gateway>) -> Arc<Console> {
        let (response_cache, failing, history) = Default::default();
        Arc::new(Console { services, gateway, response_cache, failing, history })
    }

    /// Starts recording the node's history, and returns the handler for queries from other nodes' consoles. The node
    /// keeps that handler, so it holds only a weak reference, to avoid a cycle.
    pub fn peer_request_handler(self: &Arc<Console>) -> impl Fn(&[u8]) -> Bytes + Send + Sync + use<> {
        history::start_recording(self);
        let console = Arc::downgrade(self);
        move |peer_request| {
            console.upgrade().map(|console| nodes::handle_query(&console, peer_request)).unwrap_or_default()
        }
    }
}

pub fn page_routes() -> PageRouter<Arc<Console>> {
    PageRouter::default()
        .route("/console", get(overview_page), Unaudited)
        .route("/console/overview", get(overview_fragment), Unaudited)
        .route("/console/limits", get(limits_page), Unaudited)
        .route("/console/now", get(limits_fragment), Unaudited)
        .route("/console/policies", get(policies::list), Unaudited)
        .route("/console/policies/new", get(policies::new_policy_page), Unaudited)
        .route("/console/policies/new", post(policies::create), Change(AuditSection::Cluster))
        .route("/console/policy/{policy}", get(policies::show), Unaudited)
        .route("/console/policy/{policy}", post(policies::submit_edit), Change(AuditSection::Cluster))
        .route("/console/policy/{policy}/preview", post(policies::preview_edit), Unaudited)
        .route("/console/policy/{policy}/fill", post(refusals::reset_key), Change(AuditSection::Cluster))
        .route("/console/refusals", get(refusals::list), Unaudited)
        .route("/console/bans", get(bans::list), Unaudited)
        .route("/console/bans", post(bans::ban), Change(AuditSection::Cluster))
        .route("/console/customers", get(customer_list::list), Unaudited)
        .route("/console/customers", post(customer_list::find_by_credential), Unaudited)
        .route("/console/customer", get(customers::show), Unaudited)
        .route("/console/customer/plan", post(customers::assign_plan_or_anchor), Change(AuditSection::Cluster))
        .route("/console/endpoint", get(endpoint::show), Unaudited)
        .route("/console/endpoint/resend", post(endpoint::resend), Change(AuditSection::Cluster))
        .route("/console/endpoint/skip", post(endpoint::skip), Change(AuditSection::Cluster))
        .route("/console/key", get(keys::show), Unaudited)
        .route("/console/keys", get(keys::list), Unaudited)
        .route("/console/keys/{action}", post(keys::settle), Change(AuditSection::Cluster))
        .route("/console/applications", get(applications::list), Unaudited)
        .route("/console/gates", get(gates_page), Unaudited)
        .route("/console/gates", post(explain_request), Unaudited)
        .route("/console/inbox/{gate}/{inbox}", get(inbox::show), Unaudited)
        .route("/console/inbox/{gate}/{inbox}/{event}", get(inbox::show_event), Unaudited)
        .route("/console/inbox/{gate}/{inbox}/{event}", post(inbox::resend_or_skip), Change(AuditSection::Cluster))
        .route("/console/webhooks", get(webhooks_page), Unaudited)
        .route("/console/webhooks/failing", get(webhooks_fragment), Unaudited)
        .route("/console/webhooks/open", post(applications::open_portal), Change(AuditSection::Cluster))
        .route("/console/cluster", get(cluster_page), Unaudited)
        .route("/console/cluster/now", get(cluster_fragment), Unaudited)
        .route("/console/audit", get(audit::list), Unaudited)
        .route("/console/session", post(session::handle_sign_in), Change(AuditSection::Cluster))
        .route("/console/sign-out", post(session::handle_sign_out), Change(AuditSection::Cluster))
        .with_guard(page::guard::unframed)
        .route("/console/assets/{file}", get(page::serve_asset), Unaudited)
        .route("/", get(redirect_to_console), Unaudited)
}

/// Redirects a browser to the console. Other clients get a 404.
async fn redirect_to_console(headers: HeaderMap) -> Result<Redirect, Problem> {
    match headers.get(ACCEPT).and_then(|accept| accept.to_str().ok()) {
        Some(accept) if accept.contains("text/html") => Ok(Redirect::to("/console")),
        _ => Err(Problem::not_found(
            "there is nothing at /; the console is at /console, and /openapi.json lists all paths",
        )),
    }
}

/// The URL query parameters of the console's pages. Each page uses some of them.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct ConsoleQuery {
    /// A customer, or a key whose usage is shown beside its policy.
    key: String,
    /// The account of an idempotency key.
    account: String,
    /// The ids of an application and of one of its endpoints.
    app: String,
    endpoint: String,
    /// The search text of a list.
    q: String,
    /// Filters the customers by this plan.
    plan: String,
    /// Filters the refusals or bans by this policy. If `order` is `count`, the most frequent refusals come first.
    policy: String,
    order: String,
    /// If this is `failed`, only failed events are listed.
    status: String,
    /// The pagination cursor: the list continues after this row.
    after: String,
    /// The pagination cursor of a newest-first list: only older rows are listed.
    before: String,
    /// A section of the audit log.
    section: String,
    /// The action that redirected to this page, for which a confirmation is shown.
    done: String,
}

async fn overview_page(State(console): State<Arc<Console>>, session: ConsoleSession) -> Response {
    if !session.has_permission(Permission::Cluster) {
        return Redirect::to(pages::CUSTOMERS.address).into_response();
    }
    session
        .render_page(pages::OVERVIEW, pages::overview::content(&render_overview_fragment(&console, &session).await))
        .into_response()
}

async fn overview_fragment(State(console): State<Arc<Console>>, session: ConsoleSession) -> Result<Markup, ErrorPage> {
    session.authorize(Permission::Cluster)?;
    Ok(render_overview_fragment(&console, &session).await)
}

async fn render_overview_fragment(console: &Console, session: &ConsoleSession) -> Markup {
    let (status, checks, activity) = tokio::join!(
        console.services.node.cluster_status(false),
        session.if_permitted(Permission::Limits, nodes::query_live_report(console)),
        session.if_permitted(Permission::Webhooks, nodes::query_activity(console)),
    );
    let findings = attention::collect_findings(console, session, &status).await;
    pages::overview::render_live_fragment(&findings, &status, checks.as_ref(), activity.as_ref())
}

async fn limits_page(State(console): State<Arc<Console>>, session: ConsoleSession) -> Result<Markup, ErrorPage> {
    session.authorize(Permission::Limits)?;
    Ok(session.render_page(pages::TRAFFIC, pages::limits::content(&render_limits_fragment(&console).await)))
}

async fn limits_fragment(State(console): State<Arc<Console>>, session: ConsoleSession) -> Result<Markup, ErrorPage> {
    session.authorize(Permission::Limits)?;
    Ok(render_limits_fragment(&console).await)
}

async fn render_limits_fragment(console: &Console) -> Markup {
    let figures = pages::limits::render_live_fragment(&nodes::query_live_report(console).await);
    nodes::with_missing_nodes(console, figures).await
}

async fn gates_page(
    State(console): State<Arc<Console>>,
    session: ConsoleSession,
    Deadline(deadline): Deadline,
) -> Result<Markup, ErrorPage> {
    session.authorize(Unbound(Permission::Gates))?;
    let gates = console.services.node.list_gates(deadline).await.map_err(Problem::from)?;
    let content =
        pages::gates::content(&session, &gates, &nodes::query_gate_reports(&console).await, &Form::default(), None);
    Ok(session.render_page(pages::GATES, nodes::with_missing_nodes(&console, content).await))
}

async fn explain_request(
    State(console): State<Arc<Console>>,
    session: ConsoleSession,
    Deadline(deadline): Deadline,
    form: Form,
) -> Result<Markup, ErrorPage> {
    session.authorize(Unbound(Permission::Gates))?;
    let gates = console.services.node.list_gates(deadline).await.map_err(Problem::from)?;
    let explained = match request_to_explain(&form) {
        Ok(request) => {
            explain::explain_request(&console.gateway, form.first_value("gate"), request.as_bytes(), deadline).await
        }
        Err(problem) => Err(problem),
    };
    let result_markup = match &explained {
        Ok(explained) => pages::gates::render_explanation(explained, session.has_permission(Permission::Limits)),
        Err(problem) => ui::error_notice(problem),
    };
    Ok(session.render_page(
        pages::GATES,
        pages::gates::content(
            &session,
            &gates,
            &nodes::query_gate_reports(&console).await,
            &form,
            Some(&result_markup),
        ),
    ))
}

/// Returns the API's JSON for the form that tests a request. A header that comes twice is two members with one name.
fn request_to_explain(form: &Form) -> Result<String, Problem> {
    let member = |line: &str| match line.split_once(':') {
        Some((name, value)) => Ok(format!("{}: {}", json!(name.trim()), json!(value.trim()))),
        None => Err(Problem::invalid("each header needs a colon after its name, like Idempotency-Key: 17")),
    };
    let lines = form.first_value("headers").lines().filter(|line| !line.trim().is_empty());
    let headers = lines.map(member).collect::<Result<Vec<_>, _>>()?.join(", ");
    let [method, path, body] = ["method", "path", "body"].map(|name| json!(form.first_value(name)));
    Ok(format!(r#"{{"method": {method}, "path": {path}, "headers": {{{headers}}}, "body": {body}}}"#))
}

async fn webhooks_page(State(console): State<Arc<Console>>, session: ConsoleSession) -> Result<Markup, ErrorPage> {
    session.authorize(Permission::Webhooks)?;
    Ok(session.render_page(pages::DELIVERIES, pages::webhooks::content(&render_webhooks_fragment(&console).await)))
}

async fn webhooks_fragment(State(console): State<Arc<Console>>, session: ConsoleSession) -> Result<Markup, ErrorPage> {
    session.authorize(Permission::Webhooks)?;
    Ok(render_webhooks_fragment(&console).await)
}

async fn render_webhooks_fragment(console: &Console) -> Markup {
    let (activity, failing, (slowed, more)) = tokio::join!(
        nodes::query_activity(console),
        failing_endpoints::list(console),
        failing_endpoints::throttled_endpoint_rows(&console.services)
    );
    let slowed = pages::webhooks::render_throttled_endpoints(&slowed, more);
    nodes::with_missing_nodes(console, pages::webhooks::render_live_fragment(&activity, &failing, &slowed)).await
}

async fn cluster_page(State(console): State<Arc<Console>>, session: ConsoleSession) -> Result<Markup, ErrorPage> {
    session.authorize(Permission::Cluster)?;
    Ok(session.render_page(pages::CLUSTER, pages::cluster::content(&render_cluster_fragment(&console).await)))
}

async fn cluster_fragment(State(console): State<Arc<Console>>, session: ConsoleSession) -> Result<Markup, ErrorPage> {
    session.authorize(Permission::Cluster)?;
    Ok(render_cluster_fragment(&console).await)
}

async fn render_cluster_fragment(console: &Console) -> Markup {
    let (status, reports, activity) = tokio::join!(
        console.services.node.cluster_status(false),
        nodes::query_node_reports(console),
        nodes::query_activity(console)
    );
    pages::cluster::render_live_fragment(&status, &reports, &activity)
}
