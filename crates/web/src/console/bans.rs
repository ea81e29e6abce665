//! Lists the running bans, and bans a key.

use std::sync::Arc;

use axum::{
    extract::{Query, State},
    response::Redirect,
};
use maud::Markup;
use onceward_api::limits::{ban, ban_list, reset};
use onceward_core::limits::ResetCommand;
use onceward_http::{
    audit,
    auth::Access::{Either, Unbound},
    call::Deadline,
    problem::Problem,
};
use onceward_settings::Right;

use super::{
    Console, Shown,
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

/// Without a page to go back to, this shows the key's own. That one warns if no request has such a key.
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
    ban::ban(&console.api, policy, key.clone(), duration::read_ban(form.one("for"))?, deadline).await?;
    Ok(pages::key_actions::go_back(&form, &key, "banned"))
}
