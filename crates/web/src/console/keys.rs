//! Shows an idempotency key, lists the indeterminate keys, and settles them.

use std::sync::Arc;

use axum::{
    extract::{Query, State},
    response::Redirect,
};
use maud::Markup;
use onceward_api::idempotency;
use onceward_http::{
    audit,
    auth::AccessRequirement::{OrSupport, Unbound},
    call::{Deadline, PathSegments},
    problem::{Code, Problem},
};
use onceward_settings::Permission;
use serde_json::json;

use super::{
    Console, ConsoleQuery,
    pages::{self, ErrorPage},
    session::ConsoleSession,
};
use crate::page::Form;

/// The most indeterminate keys of each shard that are shown at once. When they are settled, the next ones appear.
pub const UNSETTLED_MAX: u32 = 50;

pub async fn list(
    State(console): State<Arc<Console>>,
    session: ConsoleSession,
    Deadline(deadline): Deadline,
    Query(shown): Query<ConsoleQuery>,
) -> Result<Markup, ErrorPage> {
    session.authorize(OrSupport(Permission::Keys))?;
    let found = console.api.service.list_indeterminate(UNSETTLED_MAX, deadline).await.map_err(Problem::from)?;
    Ok(session.render_page(
        pages::KEYS,
        pages::keys::content(&found, &shown.done, session.has_permission(Permission::Policies)),
    ))
}

pub async fn show(
    State(console): State<Arc<Console>>,
    session: ConsoleSession,
    Deadline(deadline): Deadline,
    Query(ConsoleQuery { account, key, .. }): Query<ConsoleQuery>,
) -> Result<Markup, ErrorPage> {
    let caller = session.authorize(OrSupport(Permission::Keys))?;
    let found =
        match idempotency::read::fetch_record(&console.api, &caller, account.clone(), key.clone(), deadline).await {
            Err(problem) if problem.code == Code::NotFound => None,
            found => Some(found?),
        };
    let content = pages::key::content(&account, &key, found.as_ref(), session.has_permission(Permission::Keys));
    Ok(session.render_subpage(pages::KEYS, "Idempotency key", content))
}

/// Resolves an indeterminate key: `done` stores a response for it, and `free` releases it.
pub async fn settle(
    State(console): State<Arc<Console>>,
    session: ConsoleSession,
    PathSegments(action): PathSegments<String>,
    Deadline(deadline): Deadline,
    form: Form,
) -> Result<Redirect, ErrorPage> {
    let caller = session.authorize(Unbound(Permission::Policies))?;
    let (account, key) = (form.first_value("account").to_owned(), form.first_value("key").to_owned());
    audit::add_event_detail("account", &account);
    audit::add_event_detail("key", &key);
    match action.as_str() {
        "done" => {
            let status = form
                .first_value("status")
                .parse::<u16>()
                .map_err(|_| Problem::invalid("the status must be a number"))?;
            let response = json!({ "status": status, "headers": { "content-type": form.first_value("type") }, "body": form.first_value("body") });
            let body = json!({ "account": account, "key": key, "response": response }).to_string();
            idempotency::settle::record_outcome(
                &console.api,
                &caller,
                idempotency::settle::parse(body.as_bytes(), &caller, console.api.webhooks.retention_us())?,
                deadline,
            )
            .await?;
            Ok(Redirect::to("/console/keys?done=settled"))
        }
        "free" => {
            idempotency::delete::release(&console.api, &caller, account, key, deadline).await?;
            Ok(Redirect::to("/console/keys?done=freed"))
        }
        _ => Err(Problem::not_found("there is no such button").into()),
    }
}
