//! Lists and searches customers, which are the keys that have an assignment. A search also finds the accounts of
//! applications, an exact key that has used a limit, and refusals.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use axum::{
    extract::{Query, State},
    response::Redirect,
};
use futures::future::{join_all, try_join_all};
use maud::Markup;
use onceward_api::{App, limits::assignments};
use onceward_core::{
    limits::{AddressKeys, Policy},
    system::Gate,
};
use onceward_gateway::api::gates::account::account_of;
use onceward_http::{
    auth::AccessRequirement::{Either, OrSupport},
    call::Deadline,
    problem::Problem,
};
use onceward_settings::Permission;
use tokio::time::Instant;

use super::{
    Console, ConsoleQuery, applications, bans,
    customers::{READ_CONCURRENCY, read_customer_usage, read_usage_meter},
    pages::{self, ErrorPage, customers::OtherSearchResults},
    refusals,
    session::ConsoleSession,
};
use crate::page::{Form, usage::UsageMeter};

const CUSTOMERS_SHOWN: usize = 50;
/// The most customers for which a search by name looks up refusals and usage. Each costs a query to all nodes and
/// policies.
const NAMES_LOOKED_UP: usize = 10;
/// How many assignments of each policy a search scans for one page. There is no index by plan or by substring.
pub const ASSIGNMENTS_READ: usize = 1_000;

#[derive(Default)]
pub struct CustomerRow<'p> {
    /// The name of the customer's application.
    pub name: Option<String>,
    /// For each of the customer's plans, the policies in which it is assigned.
    pub plans: BTreeMap<&'p str, Vec<&'p Policy>>,
    /// The customer's usage under one policy, preferably a quota.
    pub meter: Option<UsageMeter>,
}

pub struct CustomerListPage<'p> {
    pub by_key: BTreeMap<String, CustomerRow<'p>>,
    /// The next page begins after this key.
    pub more_after: Option<String>,
}

pub async fn list(
    State(console): State<Arc<Console>>,
    session: ConsoleSession,
    Deadline(deadline): Deadline,
    Query(shown): Query<ConsoleQuery>,
) -> Result<Markup, ErrorPage> {
    session.authorize(OrSupport(Permission::Limits))?;
    let (app, typed, text) = (&console.api, shown.q.trim(), shown.q.trim().to_lowercase());
    let sees_names = session.has_permission(Permission::Webhooks) || session.has_permission(Permission::Support);
    let mut policies = app.service.list_policies(deadline).await.map_err(Problem::from)?;
    policies.retain(|policy| !policy.spec.plans.is_empty());
    let count = if text.is_empty() && shown.plan.is_empty() { CUSTOMERS_SHOWN } else { ASSIGNMENTS_READ };
    let CustomerListPage { mut by_key, mut more_after } =
        read_assignments(app, &policies, &shown.after, count, deadline).await?;
    let mut has_unread_names = false;
    if sees_names && !text.is_empty() {
        let (found, older) = applications::search(app, &text, None, deadline).await?;
        has_unread_names = older.is_some();
        for found in found.into_iter().chain(applications::find(app, typed, deadline).await?) {
            by_key.entry(found.account()).or_default().name = Some(found.spec.name.clone());
        }
    }
    // An IPv6 address is counted under the key of its /64.
    let of_address = AddressKeys::parse(typed).into_iter().flat_map(|keys| [keys.at_gate, keys.in_middleware]);
    let exact_keys: BTreeSet<String> = of_address.chain([typed.to_owned()]).collect();
    let mut found = OtherSearchResults { has_unread_names, bans: Default::default(), refusals: None };
    if !text.is_empty() {
        let named = by_key.iter().filter(|(key, customer)| customer.name.is_some() && **key > shown.after);
        let named = Vec::from_iter(named.map(|(key, _)| key.as_str()));
        let (looked_up, left_out) = named.split_at(named.len().min(NAMES_LOOKED_UP));
        let keys = BTreeSet::from_iter(exact_keys.iter().map(String::as_str).chain(looked_up.iter().copied()));
        let searches = &refusals::build_searches(Some(typed), looked_up);
        let (bans, used, refused) = tokio::join!(
            bans::find_customer_bans(app, &session, searches, deadline),
            try_join_all(keys.iter().map(|key| most_used_meter(app, key, deadline))),
            session.if_permitted(Permission::Support, refusals::find(app, &session, searches, deadline))
        );
        (found.bans, found.refusals) = (bans, refused.transpose()?);
        if let Some(table) = found.refusals.as_mut().filter(|_| !left_out.is_empty()) {
            let why = format!("only the first {NAMES_LOOKED_UP} customers with such a name were looked up");
            table.found.incomplete.insert(0, why);
        }
        for meter in used?.into_iter().flatten() {
            let customer = by_key.entry(meter.usage.key.clone()).or_default();
            customer.meter = Some(meter);
        }
    }
    by_key.retain(|key, customer| {
        (*key > shown.after && more_after.as_ref().is_none_or(|last| key <= last))
            && (customer.name.is_some() || key.to_lowercase().contains(&text) || exact_keys.contains(key))
            && (shown.plan.is_empty() || customer.plans.contains_key(shown.plan.as_str()))
    });
    if let Some(first_hidden) = by_key.keys().nth(CUSTOMERS_SHOWN).cloned() {
        by_key.split_off(&first_hidden);
        more_after = by_key.keys().next_back().cloned();
    }
    join_all(by_key.iter_mut().map(|(key, customer)| customer.load_details(app, key, sees_names, deadline))).await;
    let content = pages::customers::content(
        &CustomerListPage { by_key, more_after },
        &found,
        &policies,
        &gates_with_opaque_account_ids(app),
        &shown,
    );
    Ok(session.render_page(pages::CUSTOMERS, content))
}

/// Returns the gates whose account ids don't reveal the API key, and so are safe to put in a URL.
fn gates_with_opaque_account_ids(app: &App) -> Vec<Arc<Gate>> {
    let here = app.service.local_gates();
    here.iter()
        .flat_map(|gates| gates.all())
        .filter(|gate| gate.spec.account_differs_from_credential())
        .cloned()
        .collect()
}

/// Redirects to the page of the customer who has an API key. The key is sent in the body, and is neither logged nor
/// shown.
pub async fn find_by_credential(
    State(console): State<Arc<Console>>,
    session: ConsoleSession,
    form: Form,
) -> Result<Redirect, ErrorPage> {
    session.authorize(Either(Permission::Limits, Permission::Support))?;
    let gate = gates_with_opaque_account_ids(&console.api)
        .into_iter()
        .find(|gate| gate.name.as_str() == form.first_value("gate"));
    let gate = gate.ok_or_else(|| Problem::not_found("there is no such gate that knows customers by API keys"))?;
    let account = account_of(&console.gateway, gate.name.as_str(), form.first_value("credential").trim()).await?;
    Ok(Redirect::to(&pages::customer_path(&account)))
}

/// Returns the meter under which this exact key has the smallest share left, if it has used any.
async fn most_used_meter(app: &App, key: &str, deadline: Instant) -> Result<Option<UsageMeter>, Problem> {
    let enforced = read_customer_usage(app, key, deadline)
        .await?
        .policies
        .into_iter()
        .filter(|(policy, _)| !policy.spec.is_shadow);
    let used = enforced.filter_map(|(_, meter)| meter.ok()).filter(UsageMeter::is_used);
    Ok(used.min_by_key(|it| u128::from(it.usage.remaining) * 1_000 / u128::from(it.usage.limit.max(1))))
}

/// Reads `count` assignments of each policy. Keys after `more_after` may be missing some of their plans.
async fn read_assignments<'p>(
    app: &App,
    policies: &'p [Policy],
    after: &str,
    count: usize,
    deadline: Instant,
) -> Result<CustomerListPage<'p>, Problem> {
    let mut all = CustomerListPage { by_key: BTreeMap::new(), more_after: None };
    let after = Some(after.to_owned()).filter(|after| !after.is_empty());
    for batch in policies.chunks(READ_CONCURRENCY) {
        let read = |policy| assignments::list_page(app, policy, after.clone(), count, deadline);
        for (policy, found) in batch.iter().zip(try_join_all(batch.iter().map(read)).await?) {
            let last = found.data.last().filter(|_| !found.done).map(|last| last.key.clone());
            all.more_after = all.more_after.into_iter().chain(last).min();
            for assignment in found.data {
                let customer = all.by_key.entry(assignment.key).or_default();
                if let Some((plan, _)) = assignment.plan.and_then(|plan| policy.spec.plans.get_key_value(&plan)) {
                    customer.plans.entry(plan).or_default().push(policy);
                }
            }
        }
    }
    Ok(all)
}

impl CustomerRow<'_> {
    /// Loads the customer's name and usage. A value that can't be read stays empty.
    async fn load_details(&mut self, app: &App, key: &str, sees_names: bool, deadline: Instant) {
        if sees_names && self.name.is_none() {
            self.name = applications::find(app, key, deadline).await.ok().flatten().map(|found| found.spec.name);
        }
        let metered = self.plans.values().flatten().copied().min_by_key(|policy| policy.spec.kind.calendar().is_none());
        if let Some(policy) = metered.filter(|_| self.meter.is_none()) {
            self.meter = read_usage_meter(app, policy, key, deadline).await.ok();
        }
    }
}
