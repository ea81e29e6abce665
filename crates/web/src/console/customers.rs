//! The handlers of a customer's page: plans and usage, idempotency keys, and endpoints.
//!
//! A customer is not stored anywhere. It is just a name that is used as a rate-limit key, as an account, and as the uid
//! of an application.

use std::sync::Arc;

use axum::{
    extract::{Query, State},
    response::Redirect,
};
use futures::future::join_all;
use maud::Markup;
use onceward_core::{
    idempotency::{Account, RecordState, RecordSummary},
    limits::Policy,
};
use onceward_http::{
    audit,
    auth::AccessRequirement::{OrSupport, Unbound},
    call::Deadline,
    problem::Problem,
};
use onceward_services::{
    Services,
    limits::{assignments, reset},
};
use onceward_settings::Permission;
use serde_json::{Map, Value};
use tokio::time::Instant;

use super::{
    Console, ConsoleQuery, applications, bans,
    pages::{self, ErrorPage, customer::CustomerPage},
    refusals,
    session::ConsoleSession,
};
use crate::page::{self, Form, usage::UsageMeter, with_labels};

/// The most policies whose usage a customer's page reads. Those with plans come first.
const POLICIES_SHOWN: usize = 100;
/// The number of policies that are read concurrently.
pub const READ_CONCURRENCY: usize = 8;
const KEYS_SHOWN: u32 = 10;
/// The form value that means "no plan". No plan can have this name.
pub const NO_PLAN: &str = "-";

/// Shows a customer's page. Each section needs its own permission, and can fail without affecting the others.
pub async fn show(
    State(console): State<Arc<Console>>,
    session: ConsoleSession,
    Deadline(deadline): Deadline,
    Query(shown): Query<ConsoleQuery>,
) -> Result<Markup, ErrorPage> {
    if !session.sees_customers() {
        session.authorize(OrSupport(Permission::Limits))?;
    }
    let (services, key) = (&console.services, shown.key.as_str());
    if key.is_empty() {
        return Err(Problem::invalid("enter the key or account of a customer").into());
    }
    let searches = &refusals::build_searches(None, &[key]);
    let (bans, refusals, usage, keys, application) = tokio::join!(
        bans::find_customer_bans(services, &session, searches, deadline),
        session.if_permitted(Permission::Support, refusals::find(services, &session, searches, deadline)),
        session.if_permitted_or_support(Permission::Limits, read_customer_usage(services, key, deadline)),
        session.if_permitted_or_support(Permission::Keys, list_idempotency_records(services, key, deadline)),
        session
            .if_permitted_or_support(Permission::Webhooks, applications::load_with_endpoints(services, key, deadline)),
    );
    let page = CustomerPage { key, bans, refusals, usage, keys, application, session: &session };
    Ok(session.render_subpage(pages::CUSTOMERS, key, page.content(&shown.done)))
}

pub async fn read_usage_meter(
    services: &Services,
    policy: &Policy,
    key: &str,
    deadline: Instant,
) -> Result<UsageMeter, Problem> {
    let key = reset::build_reset_command(policy.name.to_string(), key.to_owned())?.key;
    UsageMeter::read(services, policy, &key, deadline).await
}

/// A customer's usage under each policy.
pub struct CustomerUsage {
    pub policies: Vec<(Policy, Result<UsageMeter, Problem>)>,
    pub left_out: usize,
}

/// Moves the policies that a customer's page shows to the front, and returns their number.
pub fn sort_shown_policies(policies: &mut [Policy]) -> usize {
    policies.sort_by_key(|policy| (policy.spec.plans.is_empty(), policy.spec.is_plain_rate()));
    policies.len().min(POLICIES_SHOWN)
}

pub async fn read_customer_usage(services: &Services, key: &str, deadline: Instant) -> Result<CustomerUsage, Problem> {
    let mut policies = services.node.list_policies(deadline).await?;
    let shown = sort_shown_policies(&mut policies);
    let left_out = policies.split_off(shown).len();
    let mut meters = Vec::new();
    for batch in policies.chunks(READ_CONCURRENCY) {
        meters.extend(join_all(batch.iter().map(|policy| read_usage_meter(services, policy, key, deadline))).await);
    }
    Ok(CustomerUsage { policies: policies.into_iter().zip(meters).collect(), left_out })
}

/// Returns some idempotency keys of an account, and whether there are more. Indeterminate keys come first.
async fn list_idempotency_records(
    services: &Services,
    account: &str,
    deadline: Instant,
) -> Result<(Vec<RecordSummary>, bool), Problem> {
    let Ok(account) = Account::parse(account) else { return Ok((Vec::new(), false)) };
    let read = |state| services.node.list_records(account.clone(), state, None, KEYS_SHOWN, deadline);
    let (waiting, all) = tokio::try_join!(read(Some(RecordState::Indeterminate)), read(None))?;
    let mut records = waiting.records;
    let others: Vec<_> =
        all.records.into_iter().filter(|record| records.iter().all(|it| it.key != record.key)).collect();
    records.extend(others);
    Ok((records, all.next.is_some()))
}

/// Gives a customer a plan or an anchor, in one policy or in all to which it applies.
pub async fn assign_plan_or_anchor(
    State(console): State<Arc<Console>>,
    session: ConsoleSession,
    Deadline(deadline): Deadline,
    form: Form,
) -> Result<Redirect, ErrorPage> {
    session.authorize(Unbound(Permission::Policies))?;
    let [key, plan, anchor, only] = ["key", "plan", "anchor", "policy"].map(|name| form.first_value(name));
    for (name, value) in [("key", key), ("plan", plan), ("anchor", anchor), ("policy", only)] {
        if !value.is_empty() {
            audit::add_event_detail(name, value);
        }
    }
    let policies = console.services.node.list_policies(deadline).await.map_err(Problem::from)?;
    let chosen = policies.iter().filter(|policy| only.is_empty() || policy.name.as_str() == only);
    let mut changes: Vec<_> = chosen.map(|policy| (policy, assignment_fields(policy, plan, anchor))).collect();
    changes.retain(|(_, change)| !change.is_empty());
    let is_applied = |name: &str, value: &str| value.is_empty() || changes.iter().any(|(_, it)| it.contains_key(name));
    let fault = match (is_applied("plan", plan), is_applied("anchor", anchor)) {
        (false, _) => Some("none of the chosen policies has this plan"),
        (_, false) => Some("only a calendar quota has a billing anchor, and this changes no quota"),
        _ => changes.is_empty().then_some("choose a plan or a billing anchor"),
    };
    if let Some(fault) = fault {
        return Err(Problem::invalid(fault).into());
    }
    // Write the changes with an anchor first, so that nothing is stored if the anchor is invalid.
    changes.sort_by_key(|(_, change)| !change.contains_key("anchor"));
    let mut saved = Vec::new();
    for (policy, change) in changes {
        let (name, body) = (policy.name.as_str(), Value::from(change).to_string());
        let stored = assignments::assign_key(&console.services, name, key.to_owned(), body.as_bytes(), deadline).await;
        stored.map_err(|problem| match saved.is_empty() {
            true => with_labels(problem, &[("anchor", "the billing anchor")]),
            false => Problem::unavailable(format!("this is saved only for {} so far. Try again", saved.join(", "))),
        })?;
        saved.push(name);
    }
    Ok(Redirect::to(&format!("/console/customer?{}", page::query_string(&[("key", key), ("done", "assigned")]))))
}

/// Returns the part of the form that applies to a policy, as a body for the API.
fn assignment_fields(policy: &Policy, plan: &str, anchor: &str) -> Map<String, Value> {
    let (spec, mut change) = (&policy.spec, Map::new());
    if plan == NO_PLAN && !spec.plans.is_empty() {
        change.insert("plan".to_owned(), Value::Null);
    } else if spec.plans.contains_key(plan) {
        change.insert("plan".to_owned(), plan.into());
    }
    let lacks_plan = !plan.is_empty() && change.is_empty();
    if !anchor.is_empty() && spec.kind.calendar().is_some() && !lacks_plan {
        change.insert("anchor".to_owned(), anchor.into());
    }
    change
}
