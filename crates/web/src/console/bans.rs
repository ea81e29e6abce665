//! Lists the running bans, and bans a key.

use std::sync::Arc;

use axum::{
    extract::{Query, State},
    response::Redirect,
};
use maud::Markup;
use onceward_api::{
    App,
    limits::{
        ban,
        ban_list::{self, BannedBody},
        reset,
    },
};
use onceward_core::limits::{BansQuery, ResetCommand, bounds::BANS_MAX};
use onceward_http::{
    audit,
    auth::Access::{Either, Unbound},
    call::Deadline,
    problem::Problem,
};
use onceward_settings::Right;
use onceward_traffic::Search;
use tokio::time::Instant;

use super::{
    Console, Shown, customers,
    pages::{self, ErrorPage},
    session::Session,
};
use crate::page::{Form, duration};

pub async fn list(
    State(console): State<Arc<Console>>,
    session: Session,
    Deadline(deadline): Deadline,
    Query(shown): Query<Shown>,
) -> Result<Markup, ErrorPage> {
    session.check(Either(Right::Policies, Right::Support))?;
    let given = [("q", shown.q.trim()), ("policy", &shown.policy), ("iterator", &shown.after)].into_iter();
    let parameters = given.filter(|(_, value)| !value.is_empty()).map(|(name, it)| (name.to_owned(), it.to_owned()));
    let found = ban_list::page(&console.api, parameters.collect(), deadline).await?;
    let policies = console.api.service.policies(deadline).await.map_err(Problem::from)?;
    let bannable = Vec::from_iter(policies.iter().filter(|it| session.may_ban(it)).map(|it| it.name.as_str()));
    Ok(session.page(pages::BANS, pages::bans::content(&found, &bannable, &shown)))
}

/// Finds the running bans for a page about customers. Such a page also works without them, so a failure gives none.
pub async fn find(app: &App, session: &Session, searches: &[Search], deadline: Instant) -> Vec<BannedBody> {
    if !session.may(Right::Policies) && !session.may(Right::Support) {
        return Vec::new();
    }
    let texts = searches.iter().flat_map(Search::texts).collect();
    let found =
        ban_list::find(app, BansQuery { texts, limit: BANS_MAX as u32, ..BansQuery::default() }, deadline).await;
    let all = found.into_iter().flat_map(|found| found.data);
    all.filter(|ban| searches.iter().any(|search| search.matches(&ban.key))).collect()
}

/// Without a page to go back to, this shows the key's own.
pub async fn ban(
    State(console): State<Arc<Console>>,
    session: Session,
    Deadline(deadline): Deadline,
    form: Form,
) -> Result<Redirect, ErrorPage> {
    session.check(Unbound(Right::Policies))?;
    let key = if form.has("key") { form.one("key") } else { form.one("typed_key").trim() };
    audit::about("policy", form.one("policy"));
    audit::about("key", key);
    let ResetCommand { policy, key, .. } = reset::command(form.one("policy").to_owned(), key.to_owned())?;
    let (app, ban_ms) = (&console.api, duration::read_ban(form.one("for"))?);
    let before = customers::meter(app, &reset::named(app, &policy, deadline).await?, &key, deadline).await;
    ban::ban(app, policy, key.clone(), ban_ms, deadline).await?;
    let is_unused = before.is_ok_and(|meter| !meter.is_used());
    Ok(pages::key_actions::go_back(&form, &key, if is_unused { "banned-unused" } else { "banned" }))
}
