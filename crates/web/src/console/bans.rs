//! Lists the active bans, and bans a key.

use std::sync::Arc;

use axum::{
    extract::{Query, State},
    response::Redirect,
};
use maud::Markup;
use onceward_core::limits::{
    BansQuery, ResetCommand,
    bounds::{BAN_MS_MAX, BAN_MS_MIN, BANS_MAX},
};
use onceward_duration::parse_duration;
use onceward_http::{
    audit,
    auth::AccessRequirement::{Either, Unbound},
    call::Deadline,
    json::truncate_for_error,
    problem::Problem,
};
use onceward_services::{
    Services,
    limits::{
        ban,
        ban_list::{self, BannedBody, BansBody},
        refusal_list, reset,
    },
};
use onceward_settings::Permission;
use onceward_traffic::RefusalSearch;
use tokio::time::Instant;

use super::{
    Console, ConsoleQuery, customers, nodes,
    pages::{self, ErrorPage, bans::CustomerBans},
    session::ConsoleSession,
};
use crate::page::Form;

/// The most bans that a customer page shows.
const BANS_SHOWN: usize = 20;

pub async fn list(
    State(console): State<Arc<Console>>,
    session: ConsoleSession,
    Deadline(deadline): Deadline,
    Query(shown): Query<ConsoleQuery>,
) -> Result<Markup, ErrorPage> {
    session.authorize(Either(Permission::Policies, Permission::Support))?;
    let given = [("q", shown.q.trim()), ("policy", &shown.policy), ("iterator", &shown.after)].into_iter();
    let parameters = given.filter(|(_, value)| !value.is_empty()).map(|(name, it)| (name.to_owned(), it.to_owned()));
    let found = ban_list::handle_list_request(&console.services, parameters.collect(), deadline).await?;
    let policies = console.services.node.list_policies(deadline).await.map_err(Problem::from)?;
    let bannable = Vec::from_iter(policies.iter().filter(|it| session.may_ban(it)).map(|it| it.name.as_str()));
    Ok(session.render_page(pages::BANS, pages::bans::content(&found, &bannable, &shown, session.sees_customers())))
}

/// Finds the active bans for a customer page, with the best matches first.
pub async fn find_customer_bans(
    services: &Services,
    session: &ConsoleSession,
    searches: &[RefusalSearch],
    deadline: Instant,
) -> CustomerBans {
    if !session.sees_bans() {
        return CustomerBans::default();
    }
    let texts = searches.iter().flat_map(RefusalSearch::search_terms).collect();
    let query = BansQuery { texts, limit: BANS_MAX as u32, ..BansQuery::default() };
    let BansBody { data: mut bans, done, .. } = match ban_list::find_bans(services, query, deadline).await {
        Ok(found) => found,
        Err(problem) => return CustomerBans { bans: Vec::new(), incomplete: Some(problem.detail) },
    };
    let best_match = |ban: &BannedBody| searches.iter().filter_map(|search| search.match_key(&ban.key)).min();
    bans.retain(|ban| best_match(ban).is_some());
    bans.sort_by_cached_key(best_match);
    let incomplete = (!done || bans.len() > BANS_SHOWN)
        .then(|| "many banned keys are similar, and the page Bans has all".to_owned());
    bans.truncate(BANS_SHOWN);
    CustomerBans { bans, incomplete }
}

/// Bans a key, and redirects back to the page that had the form, or else to the key's customer page.
pub async fn ban(
    State(console): State<Arc<Console>>,
    session: ConsoleSession,
    Deadline(deadline): Deadline,
    form: Form,
) -> Result<Redirect, ErrorPage> {
    session.authorize(Unbound(Permission::Policies))?;
    let key = if form.has("key") { form.first_value("key") } else { form.first_value("typed_key").trim() };
    audit::add_event_detail("policy", form.first_value("policy"));
    audit::add_event_detail("key", key);
    let ResetCommand { policy, key, .. } =
        reset::build_reset_command(form.first_value("policy").to_owned(), key.to_owned())?;
    let (services, ban_ms) = (&console.services, parse_ban_duration(form.first_value("for"))?);
    let before = customers::read_usage_meter(
        services,
        &reset::resolve_policy(services, &policy, deadline).await?,
        &key,
        deadline,
    )
    .await;
    ban::ban(services, policy.clone(), key.clone(), ban_ms, deadline).await?;
    // A bucket that has refilled looks unused, so the requests of the last hour decide.
    let is_unused = before.is_ok_and(|meter| !meter.is_used())
        && nodes::query_policy_hour_report(&console, &policy).await.proves_unused(&key)
        && !refusal_list::has_refused(services, &policy, &key).await;
    Ok(pages::key_actions::redirect_back(&session, &form, &key, if is_unused { "banned-unused" } else { "banned" }))
}

pub fn parse_ban_duration(text: &str) -> Result<u64, Problem> {
    const _: () = assert!(BAN_MS_MIN == 1_000 && BAN_MS_MAX == 31_536_000_000);
    parse_duration(text).filter(|ms| (BAN_MS_MIN..=BAN_MS_MAX).contains(ms)).ok_or_else(|| {
        let given = truncate_for_error(text);
        Problem::invalid(format!("a ban lasts from 1s to 365d: enter it like 15min, 2h or 7d, not {given:?}"))
    })
}
