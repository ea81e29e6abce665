//! Finds applications, and opens their portals.

use std::{sync::Arc, time::Duration};

use axum::{
    extract::{Query, State},
    response::Response,
};
use maud::Markup;
use onceward_core::webhooks::{
    AppId, AppRef, AppView, EndpointView, ListPage, PageRequest, WebhookQuery, bounds::PAGE_MAX,
};
use onceward_http::{
    audit,
    auth::AccessRequirement::Unbound,
    call::Deadline,
    problem::{Code, Problem},
};
use onceward_services::{
    Services,
    webhooks::{portal_token, request::run_query},
};
use onceward_settings::Permission;
use tokio::time::Instant;

use super::{
    Console, ConsoleQuery,
    pages::{self, ErrorPage},
    session::ConsoleSession,
};
use crate::{
    page::Form,
    portal::{self, deliveries::EndpointHealth},
};

/// How many pages of applications the list reads and then sorts by name, because names have no index.
const PAGES_READ: u32 = 8;
/// The most pages that a search reads. It also stops when half of its time is used up.
const PAGES_SEARCHED: u32 = 400;
const APPLICATIONS_SHOWN: usize = 50;
/// How long a portal session that the console opens stays valid.
const PORTAL_TTL: Duration = Duration::from_secs(3_600);

/// One page of the applications that were found.
pub struct ApplicationListPage {
    pub items: Vec<AppView>,
    /// The index of the first item among all matches. `found` is their total number.
    pub first: usize,
    pub found: usize,
    /// The cursor for the older applications that were not read, if there are any.
    pub older: Option<AppId>,
}

pub async fn list(
    State(console): State<Arc<Console>>,
    session: ConsoleSession,
    Deadline(deadline): Deadline,
    Query(shown): Query<ConsoleQuery>,
) -> Result<Markup, ErrorPage> {
    session.authorize(Unbound(Permission::Webhooks))?;
    let (mut items, older) =
        search(&console.services, &shown.q, AppId::parse(&shown.before), APPLICATIONS_SHOWN, deadline).await?;
    // An exact id or uid finds its application even if the search didn't read that far back.
    let named = find(&console.services, shown.q.trim(), deadline).await?;
    let named = named.filter(|named| items.iter().all(|app| app.id != named.id));
    items.extend(named);
    items.sort_by_cached_key(|app| (app.spec.name.to_lowercase(), app.id));
    let (found, first) = (items.len(), shown.after.parse::<usize>().unwrap_or(0).min(items.len()));
    let items = items.into_iter().skip(first).take(APPLICATIONS_SHOWN).collect();
    Ok(session.render_page(
        pages::APPLICATIONS,
        pages::applications::content(&ApplicationListPage { items, first, found, older }, &shown),
    ))
}

/// Returns the applications before the cursor `older` whose name or account contains the text, and the cursor at which
/// the search stopped. It may stop once it has more than `enough`.
pub async fn search(
    services: &Services,
    text: &str,
    mut older: Option<AppId>,
    enough: usize,
    deadline: Instant,
) -> Result<(Vec<AppView>, Option<AppId>), Problem> {
    let (text, mut items) = (text.trim().to_lowercase(), Vec::new());
    let matches = |services: &AppView| {
        [&services.spec.name, &services.account()].iter().any(|own| own.to_lowercase().contains(&text))
    };
    let half_time = deadline - deadline.saturating_duration_since(Instant::now()) / 2;
    let goes_on = |found: usize| !text.is_empty() && found <= enough && Instant::now() < half_time;
    for pages in 1..=PAGES_SEARCHED {
        let page = PageRequest { cursor: older.map(|id| id.0), backwards: false, descending: true, limit: PAGE_MAX };
        let found = services.node.list_apps(page, deadline).await?;
        older = found.cursor.map(AppId).or(found.items.last().map(|last| last.id)).filter(|_| !found.done);
        items.extend(found.items.into_iter().filter(matches));
        if older.is_none() || (pages >= PAGES_READ && !goes_on(items.len())) {
            break;
        }
    }
    Ok((items, older))
}

pub async fn find(services: &Services, name: &str, deadline: Instant) -> Result<Option<AppView>, Problem> {
    let Ok(owner) = AppRef::parse(name) else {
        return Ok(None);
    };
    match run_query(services, WebhookQuery::App { app: owner }, deadline).await {
        Err(problem) if problem.code == Code::NotFound => Ok(None),
        found => found.map(Some),
    }
}

/// An application with its newest endpoints, and the health of each.
pub struct ApplicationWithEndpoints {
    pub view: AppView,
    pub endpoints: ListPage<EndpointView>,
    pub health: Vec<EndpointHealth>,
}

pub async fn load_with_endpoints(
    services: &Services,
    name: &str,
    deadline: Instant,
) -> Result<Option<ApplicationWithEndpoints>, Problem> {
    let Some(view) = find(services, name, deadline).await? else { return Ok(None) };
    let (endpoints, health) = portal::deliveries::list_endpoints_with_health(services, view.id, None, deadline).await?;
    Ok(Some(ApplicationWithEndpoints { view, endpoints, health }))
}

/// Opens the portal of an application, with its endpoints, messages and attempts.
pub async fn open_portal(
    State(console): State<Arc<Console>>,
    session: ConsoleSession,
    Deadline(deadline): Deadline,
    form: Form,
) -> Result<Response, ErrorPage> {
    session.authorize(Unbound(Permission::Webhooks))?;
    let owner = AppRef::parse(form.first_value("app").trim()).map_err(|error| Problem::invalid(error.to_string()))?;
    audit::add_event_detail("application", form.first_value("app").trim());
    let flags = Vec::new();
    let token = portal_token::create(&console.services, owner, flags, PORTAL_TTL, deadline).await?;
    Ok(portal::set_cookie_and_redirect(&console.services, &token)?)
}
