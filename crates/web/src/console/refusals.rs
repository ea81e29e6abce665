//! Lists the keys that were refused in the last day, and resets a key under one limit.

use std::sync::Arc;

use axum::{
    extract::{Query, State},
    response::Redirect,
};
use maud::Markup;
use onceward_api::limits::{refused, reset};
use onceward_http::{
    audit,
    auth::Access::{Either, Unbound},
    call::{Deadline, PathSegments},
    problem::Problem,
};
use onceward_settings::Right;
use onceward_traffic::{Search, Selection};

use super::{
    Console, Shown,
    pages::{self, Back, ErrorPage, refusals::RefusalTable},
    session::Session,
};
use crate::page::Form;

pub async fn list(
    State(console): State<Arc<Console>>,
    session: Session,
    Query(shown): Query<Shown>,
) -> Result<Markup, ErrorPage> {
    session.check(Unbound(Right::Support))?;
    let selection = refused::selection(&shown.policy, &shown.order)?;
    let search = Search { text: shown.q.trim().to_owned(), only_parts: false, selection };
    let table = search_table(&console, &session, &search).await?;
    Ok(session.page(pages::REFUSALS, pages::refusals::content(&table, &search, &shown.done)))
}

/// See [`Search`] for the arguments.
pub async fn find(console: &Console, session: &Session, text: &str, only_parts: bool) -> Result<RefusalTable, Problem> {
    search_table(console, session, &Search { text: text.to_owned(), only_parts, ..Search::default() }).await
}

/// Finds the keys that a policy has refused most often.
pub async fn of_policy(console: &Console, session: &Session, policy: &str) -> Result<RefusalTable, Problem> {
    let selection = Selection { policy: Some(policy.to_owned()), by_count: true };
    search_table(console, session, &Search { selection, ..Search::default() }).await
}

async fn search_table(console: &Console, session: &Session, search: &Search) -> Result<RefusalTable, Problem> {
    let found = refused::list(&console.api, search).await?;
    let policy_of = |name: &str| console.api.service.policy_here(name);
    let may_reset = found.data.iter().map(|row| policy_of(&row.policy).is_some_and(|it| session.may_reset(&it)));
    Ok(RefusalTable { may_reset: may_reset.collect(), found })
}

pub async fn reset(
    State(console): State<Arc<Console>>,
    session: Session,
    PathSegments(policy): PathSegments<String>,
    Deadline(deadline): Deadline,
    form: Form,
) -> Result<Redirect, ErrorPage> {
    let caller = session.check(Either(Right::Policies, Right::Support))?;
    let key = form.one("key");
    audit::about("key", key);
    reset::fill(&console.api, &caller, policy.clone(), key.to_owned(), deadline).await?;
    let about = if form.has("about") { form.one("about") } else { key };
    Ok(Redirect::to(&Back::named(form.one("back"), about).path(&policy, "filled")))
}
