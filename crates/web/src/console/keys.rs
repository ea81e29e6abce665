//! Shows an idempotency key, lists the indeterminate keys, and settles them.

use std::sync::Arc;

use axum::{
    extract::{Query, State},
    response::Redirect,
};
use maud::Markup;
use onceward_http::{
    audit,
    auth::{
        AccessRequirement::{OrSupport, Unbound},
        Caller,
    },
    call::{Deadline, PathSegments},
    problem::{Code, Problem},
};
use onceward_services::idempotency::{self, read::RecordBody};
use onceward_settings::Permission;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{
    Console, ConsoleQuery,
    pages::{self, ErrorPage},
    session::ConsoleSession,
};
use crate::page::{Form, with_labels};

/// The most indeterminate keys of each shard that are shown at once. When they are settled, the next ones appear.
pub const UNSETTLED_MAX: u32 = 50;
const LABELS: [(&str, &str); 3] =
    [("response.status", "the status code"), ("response.headers", "the content type"), ("response.body", "the body")];

pub async fn list(
    State(console): State<Arc<Console>>,
    session: ConsoleSession,
    Deadline(deadline): Deadline,
    Query(shown): Query<ConsoleQuery>,
) -> Result<Markup, ErrorPage> {
    session.authorize(OrSupport(Permission::Keys))?;
    let found = console.services.node.list_indeterminate(UNSETTLED_MAX, deadline).await.map_err(Problem::from)?;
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
    let found = find(&console, &caller, (&account, &key), deadline).await?;
    let [sees_response, may_decide] = [Permission::Keys, Permission::Policies].map(|it| session.has_permission(it));
    let content = pages::key::content(&account, &key, found.as_ref(), sees_response, may_decide);
    Ok(session.render_subpage(pages::KEYS, "Idempotency key", content))
}

async fn find(
    console: &Console,
    caller: &Caller,
    (account, key): (&str, &str),
    deadline: Instant,
) -> Result<Option<RecordBody>, Problem> {
    match idempotency::read::fetch_record(&console.services, caller, account.to_owned(), key.to_owned(), deadline).await
    {
        Err(problem) if problem.code == Code::NotFound => Ok(None),
        found => found.map(Some),
    }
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
    let (services, [account, key]) = (&console.services, ["account", "key"].map(|name| form.first_value(name)));
    audit::add_event_detail("account", account);
    audit::add_event_detail("key", key);
    let stored = find(&console, &caller, (account, key), deadline).await?;
    let shown_wall_ms = form.first_value("created").parse().ok();
    if stored.zip(shown_wall_ms).is_some_and(|(record, shown): (_, u64)| record.created_at.wall_ms() != shown) {
        let detail = "nothing was changed: since this page was shown, the key was released, and another request has \
                      used it. Reload the page";
        return Err(Problem::new(Code::Conflict, detail).into());
    }
    match action.as_str() {
        "done" => {
            let body = json!({ "account": account, "key": key, "response": response_of(&form) }).to_string();
            let parsed = idempotency::settle::parse(body.as_bytes(), &caller, services.webhooks.retention_us());
            let parsed = parsed.map_err(|problem| with_labels(problem, &LABELS))?;
            idempotency::settle::record_outcome(services, &caller, parsed, deadline).await?;
            Ok(Redirect::to("/console/keys?done=settled"))
        }
        "free" => {
            match idempotency::delete::release(services, &caller, account.to_owned(), key.to_owned(), deadline).await {
                // A key that is gone is as good as released.
                Err(problem) if problem.code != Code::NotFound => Err(problem.into()),
                _ => Ok(Redirect::to("/console/keys?done=freed")),
            }
        }
        _ => Err(Problem::not_found("there is no such button").into()),
    }
}

/// Returns the response that a form describes, as the API takes it.
fn response_of(form: &Form) -> Value {
    let [status, kind] = ["status", "type"].map(|name| form.first_value(name).trim());
    // Anything that isn't a number stays a string, so that the API's validation says what is allowed.
    let status = status.parse::<u64>().map_or(json!(status), |number| json!(number));
    json!({ "status": status, "headers": { "content-type": kind }, "body": form.first_value("body") })
}
