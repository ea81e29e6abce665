//! The console: pages where the operators of a cluster see what happens and act on it. Every node serves it.
//!
//! What all nodes know together is asked in [`nodes`].

mod failing;
mod nodes;
mod pages;
mod session;

use std::{sync::Arc, time::Duration};

use axum::{
    Extension, Router,
    extract::{Query, Request, State},
    middleware::from_fn,
    response::{IntoResponse, Redirect, Response},
    routing::{get, post},
};
use bytes::Bytes;
use maud::Markup;
use onceward_api::{App, idempotency, limits, now_ms, policies, webhooks::portal_token};
use onceward_core::{
    audit::{AuditQuery, Cursor, Section},
    limits::{CheckItem, Mode, PolicyName, bounds::SPEC_BYTES_MAX},
    webhooks::AppRef,
};
use onceward_gateway::{Gateway, gates::routes::explain};
use onceward_http::{
    audit,
    auth::Access::Unbound,
    call::{Deadline, PathSegments},
    problem::{Problem, policy_not_found},
};
use onceward_settings::Right;
use onceward_shard::{CheckError, CheckRequest};
use pages::Trouble;
use serde::Deserialize;
use serde_json::{Value, json};
use session::Session;
use tokio::time::Instant;

use crate::{page, page::Form, portal};

/// Keys of each shard that are shown at once. When they are settled, the next ones appear.
const UNSETTLED_MAX: u32 = 50;
/// Events of the audit log that are shown at once.
const EVENTS_MAX: usize = 50;
/// The form of a policy has all keys that are exempt or denied, and a browser may send three bytes for each of theirs.
const POLICY_FORM_BYTES_MAX: usize = 4 * SPEC_BYTES_MAX;
/// How long the page of an application stays open.
const PORTAL_TTL: Duration = Duration::from_secs(3_600);

/// The state of the console.
pub struct Console {
    pub(crate) api: App,
    gateway: Arc<Gateway>,
    /// What the console asked the nodes last.
    asked: nodes::Asked,
    failing: failing::Cache,
}

impl Console {
    pub fn new(api: App, gateway: Arc<Gateway>) -> Arc<Console> {
        Arc::new(Console { api, gateway, asked: nodes::Asked::default(), failing: failing::Cache::default() })
    }

    /// How this node answers the questions of other consoles. The node keeps this, so it must not keep the node.
    pub fn answer(self: &Arc<Console>) -> impl Fn(&[u8]) -> Bytes + Send + Sync + use<> {
        let console = Arc::downgrade(self);
        move |question| console.upgrade().map(|console| nodes::answer(&console, question)).unwrap_or_default()
    }
}

pub fn router() -> Router<Arc<Console>> {
    Router::new()
        .route("/console", get(limits_page))
        .route("/console/now", get(limits_part))
        .route("/console/policies", get(policies_page))
        .route("/console/policy/{policy}", get(policy_page).post(change_policy))
        .route("/console/policy/{policy}/fill", post(fill))
        .route("/console/keys", get(keys_page))
        .route("/console/keys/{action}", post(settle))
        .route("/console/gates", get(gates_page).post(explain_request))
        .route("/console/webhooks", get(webhooks_page))
        .route("/console/webhooks/failing", get(webhooks_part))
        .route("/console/webhooks/open", post(open_application))
        .route("/console/cluster", get(cluster_page))
        .route("/console/cluster/now", get(cluster_part))
        .route("/console/audit", get(audit_page))
        .route("/console/session", post(session::open))
        .route("/console/sign-out", post(session::close))
        .route_layer(from_fn(page::protect))
        .route("/console/assets/{file}", get(page::asset))
}

async fn limits_page(State(console): State<Arc<Console>>, session: Session) -> Response {
    // The first page of somebody who may only see the nodes.
    if session.check(Right::Limits).is_err() {
        return Redirect::to("/console/cluster").into_response();
    }
    session.page("Limits", pages::limits::content(&pages::limits::now(&nodes::now(&console).await))).into_response()
}

async fn limits_part(State(console): State<Arc<Console>>, session: Session) -> Result<Markup, Trouble> {
    session.check(Right::Limits)?;
    Ok(pages::limits::now(&nodes::now(&console).await))
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Search {
    q: String,
}

async fn policies_page(
    State(console): State<Arc<Console>>,
    session: Session,
    Deadline(deadline): Deadline,
    Query(search): Query<Search>,
) -> Result<Markup, Trouble> {
    session.check(Right::Limits)?;
    let all = console.api.service.policies(deadline).await.map_err(Problem::from)?;
    let found: Vec<_> = all.into_iter().filter(|policy| policy.name.as_str().contains(search.q.trim())).collect();
    let checks = nodes::policies(&console).await;
    Ok(session.page("Policies", pages::policies::content(&found, &checks, &search.q)))
}

/// The query of a page.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Shown {
    /// A key whose state is shown beside its policy.
    key: String,
    /// Only overrides whose keys contain this.
    q: String,
    /// Only overrides whose keys come after this one.
    after: String,
    /// What was done before this page was shown.
    done: String,
}

async fn policy_page(
    State(console): State<Arc<Console>>,
    session: Session,
    PathSegments(policy): PathSegments<String>,
    Deadline(deadline): Deadline,
    Query(shown): Query<Shown>,
) -> Result<Markup, Trouble> {
    session.check(Right::Limits)?;
    let stored = stored(&console, &policy, deadline).await?;
    let form = pages::policy::form(&stored);
    Ok(show_policy(&console, &session, &stored, &form, &shown, None, deadline).await?)
}

/// A policy as the API shows it, with its `warnings`.
async fn stored(console: &Console, policy: &str, deadline: Instant) -> Result<Value, Problem> {
    let found = policies::get(&console.api, policy, deadline).await?;
    let mut stored = serde_json::to_value(&found).expect("strings and numbers are JSON");
    let name = PolicyName::parse(policy).map_err(|_| policy_not_found(policy))?;
    if let Ok(spec) = policies::parse(&name, stored.to_string().as_bytes()) {
        stored["warnings"] = policies::warnings(&spec).into();
    }
    Ok(stored)
}

/// `told`: what a changed policy would have done, or why it can't be.
async fn show_policy(
    console: &Console,
    session: &Session,
    stored: &Value,
    form: &Form,
    shown: &Shown,
    told: Option<Markup>,
    deadline: Instant,
) -> Result<Markup, Problem> {
    let policy = stored["name"].as_str().expect("a policy has a name");
    let hour = nodes::hour(console, policy).await;
    let key = match shown.key.as_str() {
        "" => None,
        key => Some(bucket(console, policy, key, deadline).await?),
    };
    let content = pages::policy::content(policy, stored, form, &hour.minutes, key.as_ref(), shown, told.as_ref());
    Ok(session.page(policy, content))
}

/// What a check of the key would be answered now.
async fn bucket(
    console: &Console,
    policy: &str,
    key: &str,
    deadline: Instant,
) -> Result<pages::policy::Bucket, Problem> {
    let items = &[CheckItem::new(policy, key, 1)];
    let request = CheckRequest { mode: Mode::Peek, items, request_id: None, deadline };
    let answer = match console.api.service.check(request).await {
        Ok(answer) | Err(CheckError::DeniedUnavailable(answer)) => answer,
        Err(CheckError::Refused(refusal)) => return Err(refusal.into()),
        Err(CheckError::Service(error)) => return Err(error.into()),
    };
    let result = answer.decision.results.into_iter().next().ok_or_else(|| policy_not_found(policy))?;
    Ok(pages::policy::Bucket { key: key.to_owned(), result })
}

async fn change_policy(
    State(console): State<Arc<Console>>,
    session: Session,
    PathSegments(policy): PathSegments<String>,
    Deadline(deadline): Deadline,
    request: Request,
) -> Result<Response, Trouble> {
    session.check(Unbound(Right::Policies))?;
    let form = Form::read(request, POLICY_FORM_BYTES_MAX).await?;
    let name = PolicyName::parse(&policy).map_err(|_| policy_not_found(&policy))?;
    let before = stored(&console, &policy, deadline).await?;
    let body = pages::policy::changed(before.clone(), &form).to_string().into_bytes();
    let wanted = policies::parse(&name, &body);
    // The audit log takes the outcome from this, because the form is shown again with the status 200.
    let refused = wanted.as_ref().err().cloned().map(Extension);
    if form.one("try") == "true" {
        audit::about("saved", "no");
    }
    let told = match wanted {
        Err(problem) => pages::wrong(&problem),
        Ok(wanted) if form.one("try") == "true" => {
            let present = policies::parse(&name, before.to_string().as_bytes())?;
            let (hour, now_ms) = (nodes::hour(&console, &policy).await, now_ms());
            pages::policy::estimate(hour.estimate(&present, now_ms), hour.estimate(&wanted, now_ms))
        }
        Ok(wanted) => {
            policies::put(&console.api, name, wanted, deadline).await?;
            let back = page::query(&[("key", form.one("key")), ("done", "changed")]);
            return Ok(Redirect::to(&format!("/console/policy/{policy}?{back}")).into_response());
        }
    };
    let shown = Shown { key: form.one("key").to_owned(), ..Shown::default() };
    Ok((refused, show_policy(&console, &session, &before, &form, &shown, Some(told), deadline).await?).into_response())
}

/// Fills a key's bucket.
async fn fill(
    State(console): State<Arc<Console>>,
    session: Session,
    PathSegments(policy): PathSegments<String>,
    Deadline(deadline): Deadline,
    form: Form,
) -> Result<Redirect, Trouble> {
    session.check(Unbound(Right::Policies))?;
    let key = form.one("key").to_owned();
    audit::about("key", &key);
    let back = page::query(&[("key", &key), ("done", "filled")]);
    limits::reset::fill(&console.api, policy.clone(), key, deadline).await?;
    Ok(Redirect::to(&format!("/console/policy/{policy}?{back}")))
}

async fn keys_page(
    State(console): State<Arc<Console>>,
    session: Session,
    Deadline(deadline): Deadline,
    Query(shown): Query<Shown>,
) -> Result<Markup, Trouble> {
    session.check(Right::Keys)?;
    let found = console.api.service.unsettled(UNSETTLED_MAX, deadline).await.map_err(Problem::from)?;
    Ok(session.page("Keys", pages::keys::content(&found, &shown.done)))
}

/// The work of a key was done, or it was not.
async fn settle(
    State(console): State<Arc<Console>>,
    session: Session,
    PathSegments(action): PathSegments<String>,
    Deadline(deadline): Deadline,
    form: Form,
) -> Result<Redirect, Trouble> {
    let caller = session.check(Unbound(Right::Policies))?;
    let (account, key) = (form.one("account").to_owned(), form.one("key").to_owned());
    audit::about("account", &account);
    audit::about("key", &key);
    match action.as_str() {
        "done" => {
            let status =
                form.one("status").parse::<u16>().map_err(|_| Problem::invalid("the status must be a number"))?;
            let response =
                json!({ "status": status, "headers": { "content-type": form.one("type") }, "body": form.one("body") });
            let body = json!({ "account": account, "key": key, "response": response }).to_string();
            idempotency::settle::record(&console.api, idempotency::settle::parse(body.as_bytes(), &caller)?, deadline)
                .await?;
            Ok(Redirect::to("/console/keys?done=settled"))
        }
        "free" => {
            idempotency::delete::free(&console.api, &caller, account, key, deadline).await?;
            Ok(Redirect::to("/console/keys?done=freed"))
        }
        _ => Err(Problem::not_found("there is no such button").into()),
    }
}

async fn gates_page(
    State(console): State<Arc<Console>>,
    session: Session,
    Deadline(deadline): Deadline,
) -> Result<Markup, Trouble> {
    session.check(Unbound(Right::Gates))?;
    let gates = console.api.service.gates(deadline).await.map_err(Problem::from)?;
    Ok(session.page("Gates", pages::gates::content(&gates, &Form::default(), None)))
}

async fn explain_request(
    State(console): State<Arc<Console>>,
    session: Session,
    Deadline(deadline): Deadline,
    form: Form,
) -> Result<Markup, Trouble> {
    session.check(Unbound(Right::Gates))?;
    let gates = console.api.service.gates(deadline).await.map_err(Problem::from)?;
    let headers = form.one("headers").lines().filter_map(|line| line.split_once(':'));
    let headers: serde_json::Map<String, Value> =
        headers.map(|(name, value)| (name.trim().to_owned(), value.trim().into())).collect();
    let request = json!({ "method": form.one("method"), "path": form.one("path"), "headers": headers }).to_string();
    let explained = explain::explanation(&console.gateway, form.one("gate"), request.as_bytes(), deadline).await;
    let told = match &explained {
        Ok(explained) => pages::gates::explanation(explained),
        Err(problem) => pages::wrong(problem),
    };
    Ok(session.page("Gates", pages::gates::content(&gates, &form, Some(&told))))
}

async fn webhooks_page(State(console): State<Arc<Console>>, session: Session) -> Result<Markup, Trouble> {
    session.check(Right::Webhooks)?;
    let failing = pages::webhooks::failing(&failing::list(&console).await);
    Ok(session.page("Webhooks", pages::webhooks::content(&failing)))
}

async fn webhooks_part(State(console): State<Arc<Console>>, session: Session) -> Result<Markup, Trouble> {
    session.check(Right::Webhooks)?;
    Ok(pages::webhooks::failing(&failing::list(&console).await))
}

/// Opens the portal of an application, with its endpoints, messages and attempts.
async fn open_application(
    State(console): State<Arc<Console>>,
    session: Session,
    Deadline(deadline): Deadline,
    form: Form,
) -> Result<Response, Trouble> {
    session.check(Unbound(Right::Webhooks))?;
    let owner = AppRef::parse(form.one("app").trim()).map_err(|error| Problem::invalid(error.to_string()))?;
    audit::about("application", form.one("app").trim());
    let flags = Vec::new();
    let token = portal_token::create(&console.api, owner, flags, PORTAL_TTL, deadline).await?;
    Ok(portal::enter(&console.api, &token)?)
}

/// The query of the page of the audit log.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Events {
    section: String,
    /// Only events with smaller numbers are shown.
    before: String,
}

async fn audit_page(
    State(console): State<Arc<Console>>,
    session: Session,
    Deadline(deadline): Deadline,
    Query(shown): Query<Events>,
) -> Result<Markup, Trouble> {
    let (section, from) = (Section::parse(&shown.section), shown.before.parse().map_or(Cursor::NEWEST, Cursor::Before));
    let query = AuditQuery { section, from, limit: EVENTS_MAX as u32 + 1 };
    let mut entries = onceward_api::audit::page(&console.api, query, deadline).await?;
    let older = (entries.len() > EVENTS_MAX).then(|| entries[EVENTS_MAX - 1].number);
    entries.truncate(EVENTS_MAX);
    Ok(session.page("Audit", pages::audit::content(&entries, section, older)))
}

async fn cluster_page(State(console): State<Arc<Console>>, session: Session) -> Markup {
    session.page("Cluster", pages::cluster::content(&cluster_now(&console).await))
}

async fn cluster_part(State(console): State<Arc<Console>>, _: Session) -> Markup {
    cluster_now(&console).await
}

async fn cluster_now(console: &Console) -> Markup {
    let (status, reports) = tokio::join!(console.api.service.cluster(false), nodes::reports(console));
    pages::cluster::now(&status, &reports)
}
