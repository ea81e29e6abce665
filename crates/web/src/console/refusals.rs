//! Lists the keys that were refused in the last day, and resets a key under one limit.

use std::sync::Arc;

use axum::{
    extract::{Query, State},
    response::Redirect,
};
use futures::future::{join_all, try_join_all};
use maud::Markup;
use onceward_core::limits::Policy;
use onceward_http::{
    audit,
    auth::AccessRequirement::{Either, Unbound},
    call::{Deadline, PathSegments},
    problem::Problem,
};
use onceward_services::{
    Services,
    limits::{
        ban_list::ban_of_key,
        refusal_list::{self, RefusalsBody, RefusedBody},
        reset,
    },
};
use onceward_settings::Permission;
use onceward_traffic::{RefusalFilter, RefusalSearch};
use tokio::time::Instant;

use super::{
    Console, ConsoleQuery,
    pages::{
        self, ErrorPage,
        refusals::{BanState, RefusalTable, RefusedKeyState},
    },
    session::ConsoleSession,
};
use crate::page::Form;

/// The most refused keys that a policy's page shows.
const POLICY_REFUSALS_SHOWN: usize = 10;

pub async fn list(
    State(console): State<Arc<Console>>,
    session: ConsoleSession,
    Deadline(deadline): Deadline,
    Query(shown): Query<ConsoleQuery>,
) -> Result<Markup, ErrorPage> {
    session.authorize(Unbound(Permission::Support))?;
    let selection = refusal_list::parse_filter(&shown.policy, &shown.order)?;
    let search = RefusalSearch { text: shown.q.trim().to_owned(), only_parts: false, selection };
    let table = build_refusal_table(
        &console.services,
        &session,
        refusal_list::collect_refusals(&console.services, &search).await?,
        deadline,
    )
    .await;
    Ok(session.render_page(pages::REFUSALS, pages::refusals::content(&table, &search, &shown.done)))
}

/// Returns the searches for the keys that contain `text` anywhere, and for those that have one of the `customers` as a
/// complete segment.
pub fn build_searches(text: Option<&str>, customers: &[&str]) -> Vec<RefusalSearch> {
    let wanted = customers.iter().map(|key| (*key, true)).chain(text.map(|text| (text, false)));
    wanted
        .map(|(text, only_parts)| RefusalSearch { text: text.to_owned(), only_parts, ..RefusalSearch::default() })
        .collect()
}

pub async fn find(
    services: &Services,
    session: &ConsoleSession,
    searches: &[RefusalSearch],
    deadline: Instant,
) -> Result<RefusalTable, Problem> {
    let lists = try_join_all(searches.iter().map(|search| refusal_list::collect_refusals(services, search))).await?;
    let mut all = RefusalsBody::default();
    for RefusalsBody { data, incomplete, warnings } in lists {
        extend_unique(&mut all.data, data, |row| (row.policy.clone(), row.key.clone(), row.shadow));
        extend_unique(&mut all.incomplete, incomplete, String::clone);
        extend_unique(&mut all.warnings, warnings, String::clone);
    }
    Ok(build_refusal_table(services, session, all, deadline).await)
}

fn extend_unique<T, K: PartialEq>(all: &mut Vec<T>, more: Vec<T>, identity: impl Fn(&T) -> K) {
    let known = Vec::from_iter(all.iter().map(&identity));
    all.extend(more.into_iter().filter(|it| !known.contains(&identity(it))));
}

/// Returns the keys that a policy has refused most often, and whether there are more.
pub async fn most_refused_keys(
    services: &Services,
    session: &ConsoleSession,
    policy: &Policy,
    deadline: Instant,
) -> Result<(RefusalTable, bool), Problem> {
    // For a shadow policy, leave out the real refusals from before it became one.
    let selection =
        RefusalFilter { policy: Some(policy.name.to_string()), by_count: true, only_shadow: policy.spec.is_shadow };
    let mut found =
        refusal_list::collect_refusals(services, &RefusalSearch { selection, ..RefusalSearch::default() }).await?;
    let has_more = found.data.len() > POLICY_REFUSALS_SHOWN;
    found.data.truncate(POLICY_REFUSALS_SHOWN);
    // The policy's page already shows these among the policy's own warnings.
    found.warnings.clear();
    Ok((build_refusal_table(services, session, found, deadline).await, has_more))
}

async fn build_refusal_table(
    services: &Services,
    session: &ConsoleSession,
    found: RefusalsBody,
    deadline: Instant,
) -> RefusalTable {
    let state = async |row: &RefusedBody| {
        let Some(policy) = services.node.cached_policy(&row.policy) else {
            return RefusedKeyState { may_reset: false, may_ban: false, ban: BanState::Over };
        };
        let may_be_banned = ["banned", "rate", "no_plan"].contains(&row.reason) && !row.shadow;
        let ban =
            if may_be_banned { read_ban_state(services, &policy, &row.key, deadline).await } else { BanState::Unknown };
        RefusedKeyState { may_reset: session.may_reset(&policy), may_ban: session.may_ban(&policy), ban }
    };
    RefusalTable { states: join_all(found.data.iter().map(state)).await, found }
}

async fn read_ban_state(services: &Services, policy: &Policy, key: &str, deadline: Instant) -> BanState {
    match ban_of_key(services, policy, key, deadline).await {
        Ok(Some(ban)) => BanState::Running { left_ms: ban.banned_for_ms, is_enforced: ban.enforced },
        Ok(None) => BanState::Over,
        Err(_) => BanState::Unknown,
    }
}

pub async fn reset_key(
    State(console): State<Arc<Console>>,
    session: ConsoleSession,
    PathSegments(policy): PathSegments<String>,
    Deadline(deadline): Deadline,
    form: Form,
) -> Result<Redirect, ErrorPage> {
    let caller = session.authorize(Either(Permission::Policies, Permission::Support))?;
    let key = form.first_value("key");
    audit::add_event_detail("key", key);
    let (services, lifts_ban) = (&console.services, form.has("ban"));
    let command = reset::build_reset_command(policy.clone(), key.to_owned())?;
    let stored = reset::resolve_policy(services, &command.policy, deadline).await?;
    let is_banned = ban_of_key(services, &stored, &command.key, deadline).await?.is_some();
    if lifts_ban && !is_banned {
        audit::add_event_detail("changed", "nothing");
        return Ok(pages::key_actions::redirect_back(&session, &form, key, "not-banned"));
    }
    reset::reset_bucket(services, &caller, policy, key.to_owned(), deadline).await?;
    if is_banned {
        audit::add_event_detail("ban", "lifted");
    }
    Ok(pages::key_actions::redirect_back(&session, &form, key, if is_banned { "lifted" } else { "filled" }))
}
