//! Lists and searches customers, which are the keys that have an assignment. A search also finds the accounts of
//! applications, keys with an override, an exact key that has used a limit, and refusals.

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
use onceward_core::{
    limits::{AddressKeys, Policy},
    system::Gate,
};
use onceward_gates::account::account_of;
use onceward_http::{
    auth::AccessRequirement::{Either, OrSupport},
    call::Deadline,
    problem::Problem,
};
use onceward_services::{
    Services,
    limits::assignments::{self, AssignmentBody},
};
use onceward_settings::Permission;
use tokio::time::Instant;

use super::{
    Console, ConsoleQuery, applications, bans,
    customers::{READ_CONCURRENCY, read_usage_meter, sort_shown_policies},
    pages::{self, ErrorPage, customers::OtherSearchResults},
    refusals,
    session::ConsoleSession,
};
use crate::page::{Form, usage::UsageMeter};

const CUSTOMERS_SHOWN: usize = 50;
/// The most customers for which a search by name looks up refusals and usage. Each costs a query to all nodes and
/// policies.
const NAMES_LOOKED_UP: usize = 10;
/// How many assignments of a policy a search reads at once. There is no index by plan or by substring.
pub const ASSIGNMENTS_READ: usize = 1_000;
/// How many such reads a search makes in any case. It makes further ones until half of its time is used up.
const READS_ASSURED: usize = 8;

#[derive(Default)]
pub struct CustomerRow<'p> {
    /// The name of the customer's application.
    pub name: Option<String>,
    /// The customer's usage under the policies that their own page shows. It is `None` until it is loaded.
    meters: Option<Vec<(&'p Policy, UsageMeter)>>,
    /// Whether the usage under one of those policies could not be read.
    pub has_unread_usage: bool,
}

#[derive(Default)]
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
    let (services, typed, text) = (&console.services, shown.q.trim(), shown.q.trim().to_lowercase());
    let sees_names = session.has_permission(Permission::Webhooks) || session.has_permission(Permission::Support);
    let mut policies = services.node.list_policies(deadline).await.map_err(Problem::from)?;
    let metered = sort_shown_policies(&mut policies);
    let metered = &policies[..metered];
    let mut found = OtherSearchResults { sees_names, ..OtherSearchResults::default() };
    let mut names = BTreeMap::new();
    if sees_names && !text.is_empty() {
        let (named, older) = applications::search(services, &text, None, usize::MAX, deadline).await?;
        found.has_unread_names = older.is_some();
        let named = named.into_iter().chain(applications::find(services, typed, deadline).await?);
        names.extend(named.map(|found| (found.account(), found.spec.name)).filter(|(key, _)| *key > shown.after));
    }
    // An IPv6 address is counted under the key of its /64.
    let of_address = AddressKeys::parse(typed).into_iter().flat_map(|keys| [keys.at_gate, keys.in_middleware]);
    let exact_keys: BTreeSet<String> = of_address.chain([typed.to_owned()]).collect();
    let matches = |key: &str| names.contains_key(key) || exact_keys.contains(key) || key.to_lowercase().contains(&text);
    let is_wanted =
        |it: &AssignmentBody| matches(&it.key) && (shown.plan.is_empty() || it.plan.as_ref() == Some(&shown.plan));
    let at_once = if text.is_empty() && shown.plan.is_empty() { CUSTOMERS_SHOWN } else { ASSIGNMENTS_READ };
    let mut page = find_assigned(services, &policies, &shown.after, at_once, &is_wanted, deadline).await?;
    if !text.is_empty() {
        let looked_up = Vec::from_iter(names.keys().take(NAMES_LOOKED_UP).map(String::as_str));
        let keys = BTreeSet::from_iter(exact_keys.iter().map(String::as_str).chain(looked_up.iter().copied()));
        let mut rows = Vec::from_iter(keys.into_iter().map(|key| (key, CustomerRow::default())));
        let searches = &refusals::build_searches(Some(typed), &looked_up);
        let (bans, _, refused) = tokio::join!(
            bans::find_customer_bans(services, &session, searches, deadline),
            join_all(rows.iter_mut().map(|(key, customer)| customer.load_usage(services, metered, key, deadline))),
            session.if_permitted(Permission::Support, refusals::find(services, &session, searches, deadline))
        );
        (found.bans, found.refusals) = (bans, refused.transpose()?);
        if let Some(table) = found.refusals.as_mut().filter(|_| names.len() > NAMES_LOOKED_UP) {
            let why = format!("only the first {NAMES_LOOKED_UP} customers with such a name were looked up");
            table.found.incomplete.insert(0, why);
        }
        found.has_unread_usage = rows.iter().any(|(_, customer)| customer.has_unread_usage);
        rows.retain(|(_, customer)| customer.is_known_with_plan(&shown.plan));
        page.by_key.extend(rows.into_iter().map(|(key, customer)| (key.to_owned(), customer)));
        let overridden = policies.iter().flat_map(|policy| policy.spec.overrides.keys()).filter(|key| matches(key));
        for key in names.keys().chain(overridden).filter(|_| shown.plan.is_empty()) {
            page.by_key.entry(key.clone()).or_default();
        }
    }
    page.keep_first_after(&shown.after);
    for batch in Vec::from_iter(&mut page.by_key).chunks_mut(READ_CONCURRENCY) {
        join_all(batch.iter_mut().map(|(key, customer)| async {
            customer.load_usage(services, metered, key, deadline).await;
            if sees_names {
                customer.name = applications::find(services, key, deadline).await.ok().flatten().map(|it| it.spec.name);
            }
            customer.name = customer.name.take().or_else(|| names.get(*key).cloned());
        }))
        .await;
    }
    let content = pages::customers::content(&page, &found, &policies, &gates_with_opaque_account_ids(services), &shown);
    Ok(session.render_page(pages::CUSTOMERS, content))
}

/// Returns the gates whose account ids don't reveal the API key, and so are safe to put in a URL.
fn gates_with_opaque_account_ids(services: &Services) -> Vec<Arc<Gate>> {
    let here = services.node.local_gates();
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
    let gate = gates_with_opaque_account_ids(&console.services)
        .into_iter()
        .find(|gate| gate.name.as_str() == form.first_value("gate"));
    let gate = gate.ok_or_else(|| Problem::not_found("there is no such gate that knows customers by API keys"))?;
    let account = account_of(&console.gateway, gate.name.as_str(), form.first_value("credential").trim()).await;
    // The API calls it a credential.
    let account = account.map_err(|it| Problem { detail: it.detail.replace("credential", "API key"), ..it })?;
    Ok(Redirect::to(&pages::customer_path(&account)))
}

/// Finds the keys after `after` that have a wanted assignment. It reads each policy until it has enough for a page, or
/// its time is up. Keys after the result's `more_after` may be missing.
async fn find_assigned<'p>(
    services: &Services,
    policies: &[Policy],
    after: &str,
    at_once: usize,
    is_wanted: &(impl Fn(&AssignmentBody) -> bool + Sync),
    deadline: Instant,
) -> Result<CustomerListPage<'p>, Problem> {
    let half_time = deadline - deadline.saturating_duration_since(Instant::now()) / 2;
    let scan = async |policy: &Policy| {
        let (mut keys, mut cursor) = (Vec::new(), Some(after.to_owned()).filter(|after| !after.is_empty()));
        for reads in 1.. {
            let found = assignments::list_page(services, policy, cursor, at_once, deadline).await?;
            cursor = found.data.last().filter(|_| !found.done).map(|last| last.key.clone());
            keys.extend(found.data.into_iter().filter(is_wanted).map(|assignment| assignment.key));
            let is_late = reads >= READS_ASSURED && Instant::now() >= half_time;
            if cursor.is_none() || keys.len() >= CUSTOMERS_SHOWN || is_late {
                break;
            }
        }
        Ok::<_, Problem>((keys, cursor))
    };
    let assignable = policies.iter().filter(|it| !it.spec.plans.is_empty() || it.spec.kind.calendar().is_some());
    let (assignable, mut all) = (Vec::from_iter(assignable), CustomerListPage::default());
    for batch in assignable.chunks(READ_CONCURRENCY) {
        for (keys, cursor) in try_join_all(batch.iter().map(|policy| scan(policy))).await? {
            all.by_key.extend(keys.into_iter().map(|key| (key, CustomerRow::default())));
            all.more_after = all.more_after.into_iter().chain(cursor).min();
        }
    }
    Ok(all)
}

impl CustomerListPage<'_> {
    /// Keeps one page of customers. The next page never begins after a key that wasn't read, so it may repeat some.
    fn keep_first_after(&mut self, after: &str) {
        self.by_key.retain(|key, _| key.as_str() > after);
        if let Some(first_hidden) = self.by_key.keys().nth(CUSTOMERS_SHOWN).cloned() {
            self.by_key.split_off(&first_hidden);
            self.more_after = self.more_after.take().into_iter().chain(self.by_key.keys().next_back().cloned()).min();
        }
    }
}

impl<'p> CustomerRow<'p> {
    async fn load_usage(&mut self, services: &Services, policies: &'p [Policy], key: &str, deadline: Instant) {
        if self.meters.is_some() {
            return;
        }
        let mut meters = Vec::new();
        for batch in policies.chunks(READ_CONCURRENCY) {
            let read = join_all(batch.iter().map(|policy| read_usage_meter(services, policy, key, deadline))).await;
            meters.extend(batch.iter().zip(read).filter_map(|(policy, meter)| Some((policy, meter.ok()?))));
        }
        (self.has_unread_usage, self.meters) = (meters.len() < policies.len(), Some(meters));
    }

    /// Returns the meters of the policies that the customer has used, or in which they have a plan or an override.
    fn own_meters(&self) -> impl DoubleEndedIterator<Item = &(&'p Policy, UsageMeter)> {
        self.meters.iter().flatten().filter(|(policy, meter)| {
            let has_override = policy.spec.overrides.contains_key(&meter.usage.key);
            meter.is_used() || meter.usage.plan.is_some() || meter.usage.assignment.is_some() || has_override
        })
    }

    /// Returns whether a policy knows the customer, and under this plan unless it is empty.
    fn is_known_with_plan(&self, plan: &str) -> bool {
        self.own_meters().any(|(_, meter)| {
            plan.is_empty() || [meter.usage.plan.as_deref(), meter.overridden_assigned_plan()].contains(&Some(plan))
        })
    }

    /// Returns the names of the policies by the plan that `plan_of` finds in their meters.
    pub fn policies_by_plan(&self, plan_of: fn(&UsageMeter) -> Option<&str>) -> BTreeMap<&str, BTreeSet<&str>> {
        let mut plans = BTreeMap::<_, BTreeSet<_>>::new();
        for (policy, meter) in self.own_meters() {
            if let Some(plan) = plan_of(meter) {
                plans.entry(plan).or_default().insert(policy.name.as_str());
            }
        }
        plans
    }

    /// Returns the enforced limit that refuses the customer, or else the one of which they have used the largest share.
    /// Among equals, a quota comes first.
    pub fn tightest_meter(&self) -> Option<&UsageMeter> {
        let enforced = self.own_meters().rev().filter(|(policy, _)| !policy.spec.is_shadow);
        let tightest = enforced.max_by_key(|(policy, meter)| {
            let is_banned = meter.usage.banned_for_ms.is_some();
            (is_banned, meter.refuses(), meter.used_per_mille(), policy.spec.kind.calendar().is_some())
        });
        tightest.map(|(_, meter)| meter)
    }
}
