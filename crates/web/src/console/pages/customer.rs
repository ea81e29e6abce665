//! The page of one customer: plan, refusals, usage, endpoints and idempotency keys.

use std::collections::BTreeSet;

use maud::{Markup, html};
use onceward_core::{
    idempotency::{RecordState, RecordSummary},
    limits::Policy,
    webhooks::EndpointView,
};
use onceward_http::problem::Problem;
use onceward_services::limits::assignments::idle_plan_warning;
use onceward_settings::Permission;

use super::{
    CUSTOMERS, KEYS, bans::CustomerBans, customer_path, endpoint, key, key_actions, keys::render_key_link,
    open_portal_button, policy_path, refusals::RefusalTable, render_action_confirmation, warning,
};
use crate::{
    console::{
        applications::ApplicationWithEndpoints,
        customers::{CustomerUsage, NO_PLAN},
        session::ConsoleSession,
    },
    page::{
        history, icon, query_string,
        text::{instant_in_zone, relative_time, to_sentence},
        ui::{self, Dialog, Tone, badge},
        usage::UsageMeter,
    },
    portal,
};

/// The data of one section of the page. It is `None` if the session may not see it.
type SectionData<T> = Option<Result<T, Problem>>;

pub struct CustomerPage<'p> {
    pub key: &'p str,
    pub bans: CustomerBans,
    pub refusals: SectionData<RefusalTable>,
    pub usage: SectionData<CustomerUsage>,
    /// The first idempotency keys, and whether there are more.
    pub keys: SectionData<(Vec<RecordSummary>, bool)>,
    pub application: SectionData<Option<ApplicationWithEndpoints>>,
    pub session: &'p ConsoleSession,
}

fn render_section<T>(title: &str, section: &SectionData<T>, show: impl Fn(&T) -> (Markup, Markup)) -> Markup {
    match section {
        None => html! {},
        Some(Err(problem)) => ui::card(title, "", ui::error_notice(problem)),
        Some(Ok(found)) => {
            let (aside, body) = show(found);
            ui::card(title, aside, body)
        }
    }
}

impl CustomerPage<'_> {
    pub fn content(&self, what: &str) -> Markup {
        let policies = self.usage.iter().flatten().flat_map(|usage| &usage.policies);
        let plans: BTreeSet<&str> =
            policies.clone().filter_map(|(_, meter)| meter.as_ref().ok()?.usage.plan.as_deref()).collect();
        let bannable = policies.clone().map(|(policy, _)| policy).filter(|policy| self.session.may_ban(policy));
        let (bannable, here) = (Vec::from_iter(bannable.map(|policy| policy.name.as_str())), customer_path(self.key));
        let assignable: Vec<&Policy> =
            policies.map(|(policy, _)| policy).filter(|policy| takes_assignments(policy)).collect();
        let name = self
            .application
            .iter()
            .flatten()
            .flatten()
            .map(|found| found.view.spec.name.as_str())
            .find(|name| !name.trim().is_empty());
        let about = html! {
            @if name.is_some() { code { (self.key) } " " }
            @if !plans.is_empty() { "Plan " } @else if !assignable.is_empty() { "No plan" }
            @for plan in plans { (badge(Tone::Info, plan)) " " }
        };
        let actions = html! {
            @if self.session.has_permission(Permission::Policies) && !assignable.is_empty() { (self.render_assign_form(&assignable)) }
            (key_actions::render_ban_dialog("ban", &bannable, Some(self.key), &here))
        };
        html! {
            @if self.usage.is_some() { (ui::back_link(CUSTOMERS.address, CUSTOMERS.name)) }
            (ui::heading(name.unwrap_or(self.key), about, actions))
            (render_action_confirmation(what))
            @for text in self.warnings() { (warning(text)) }
            @for text in self.idle_plan_warnings() { (warning(&text)) }
            @if self.has_no_data() {
                (ui::notice(Tone::Info, html! {
                    "Nothing is known of this key. Keys are case-sensitive. "
                    a href={ (CUSTOMERS.address) "?" (query_string(&[("q", self.key)])) } { "Search for similar customers" }
                }))
            }
            (self.bans.card(&here))
            (render_section("Refusals in the last 24 hours", &self.refusals, |table| (self.render_similar_keys_link(), table.to_markup(&here))))
            (render_section("Usage", &self.usage, |usage| (html! {}, self.usage(usage))))
            (history::render_period_cards(self.usage.iter().flatten().flat_map(|usage| &usage.policies).flat_map(|(_, meter)| meter)))
            (render_section("Endpoints", &self.application, |found| render_endpoints(found.as_ref(), self.session.has_permission(Permission::Webhooks))))
            (render_section("Idempotency keys", &self.keys, |(records, has_more)| keys(self.key, records, *has_more)))
        }
    }

    /// Returns the warnings that requests probably don't use this key. There are none if a request has used it.
    fn warnings(&self) -> BTreeSet<&str> {
        let meters = self.usage.iter().flatten().flat_map(|usage| &usage.policies).flat_map(|(_, meter)| meter);
        let is_used = meters.clone().any(|meter| meter.usage.used > 0 && meter.usage.warnings.is_empty());
        meters.flat_map(|meter| &meter.usage.warnings).filter(|_| !is_used).map(String::as_str).collect()
    }

    /// Returns the API's warning for each assigned plan that has no effect.
    fn idle_plan_warnings(&self) -> impl Iterator<Item = String> {
        let has_plan = |meter: &UsageMeter| meter.usage.assignment.as_ref().is_some_and(|it| it.plan.is_some());
        let policies = self.usage.iter().flatten().flat_map(|usage| &usage.policies);
        let assigned = policies.filter(move |(_, meter)| meter.as_ref().is_ok_and(has_plan));
        assigned.filter_map(|(policy, _)| idle_plan_warning(policy, self.key))
    }

    /// Returns whether none of the sections that the session may see has any data for this key.
    pub fn has_no_data(&self) -> bool {
        let is_unused = |(policy, meter): &(Policy, Result<UsageMeter, Problem>)| {
            let is_fresh =
                |meter: &UsageMeter| !meter.is_used() && meter.usage.assignment.is_none() && !meter.usage.exempt;
            !policy.spec.overrides.contains_key(self.key) && meter.as_ref().is_ok_and(is_fresh)
        };
        matches!(&self.usage, Some(Ok(usage)) if usage.policies.iter().all(is_unused))
            && self.bans.is_empty()
            && self.refusals.iter().all(|table| table.as_ref().is_ok_and(|table| table.found.data.is_empty()))
            && self.keys.iter().all(|keys| keys.as_ref().is_ok_and(|(records, _)| records.is_empty()))
            && self.application.iter().all(|found| matches!(found, Ok(None)))
    }

    fn usage(&self, usage: &CustomerUsage) -> Markup {
        let concerns = |(policy, meter): &&(Policy, Result<UsageMeter, Problem>)| {
            let is_listed = policy.spec.overrides.contains_key(self.key) || !policy.spec.is_plain_rate();
            is_listed || !meter.as_ref().is_ok_and(|meter| !meter.is_used() && !meter.usage.exempt)
        };
        let (shown, unused): (Vec<_>, Vec<_>) = usage.policies.iter().partition(concerns);
        let link = |policy: &Policy| match self.session.has_permission(Permission::Limits) {
            true => html! { a href=(policy_path(policy.name.as_str(), &[("key", self.key)])) { (policy.name) } },
            false => html! { (policy.name) },
        };
        html! {
            @if shown.is_empty() { (ui::empty_state(icon::GAUGE, "No usage", "No policy counts anything for this key right now.")) }
            div.meters {
                @for (policy, meter) in shown {
                    @match meter {
                        Ok(meter) => (meter.to_markup(link(policy), self.render_meter_footer(policy, meter))),
                        Err(problem) => div.meter { div.name { h3 { (link(policy)) } } p.quiet { (to_sentence(&problem.detail)) } },
                    }
                }
            }
            @if !unused.is_empty() {
                p.quiet.unused { "No usage under " @for (at, (policy, _)) in unused.iter().enumerate() { @if at > 0 { ", " } (link(policy)) } "." }
            }
            @if usage.left_out > 0 { p.quiet.unused { (usage.left_out) " more policies are not shown. Look the key up on their pages." } }
        }
    }

    /// Renders a link to all refused keys that contain this one. The page itself lists `cus_1` and `view:cus_1`, but
    /// only a person can tell whether `login_cus_1` is the same customer.
    fn render_similar_keys_link(&self) -> Markup {
        html! { a href={ (super::REFUSALS.address) "?" (query_string(&[("q", self.key)])) } { "All keys that contain this id" } }
    }

    /// Returns the plan that the key's last refused check under this policy specified.
    fn plan_of_last_refusal(&self, policy: &str) -> Option<&str> {
        let refused = &self.refusals.as_ref()?.as_ref().ok()?.found.data;
        refused.iter().find(|it| it.policy == policy && it.key == self.key && it.names_plan)?.plan.as_deref()
    }

    fn render_meter_footer(&self, policy: &Policy, meter: &UsageMeter) -> Markup {
        let name = policy.name.as_str();
        html! {
            @if let Some(anchor) = meter.usage.assignment.as_ref().and_then(|assignment| assignment.anchor) {
                p.quiet { "Billing anchor " (instant_in_zone(anchor, &meter.zone)) }
            }
            @if let Some(assigned) = meter.overridden_assigned_plan() {
                p.quiet { "Its checks name this plan, so the assigned plan " (badge(Tone::Neutral, assigned)) " doesn't count." }
            }
            @if let Some(named) = self.plan_of_last_refusal(name).filter(|named| meter.usage.plan.as_deref() != Some(*named)) {
                p.wrong { "Its last refused check named the plan " (badge(Tone::Neutral, named)) ". No assignment changes such checks." }
            }
            @if policy.spec.is_shadow { p.quiet { "This policy is a shadow, and refuses nothing." } }
            @if self.session.may_reset(policy) && meter.is_used() {
                div.foot { (key_actions::render_reset_dialog(&format!("reset/{name}"), "Reset usage", (name, self.key), &customer_path(self.key))) }
            }
        }
    }

    fn render_assign_form(&self, policies: &[&Policy]) -> Markup {
        let plans: BTreeSet<&String> = policies.iter().flat_map(|policy| policy.spec.plans.keys()).collect();
        let dialog = Dialog {
            id: "assign",
            opener: "Assign plan",
            title: "Assign a plan",
            action: "/console/customer/plan",
            confirm: "Assign",
            is_destructive: false,
        };
        dialog.render_with_body(html! {
            (ui::lossless_hidden_field("key", self.key))
            div.field {
                label for="plan" { "Plan" }
                select #plan name="plan" aria-describedby="plan-hint" {
                    option value="" { "Keep the current plan" }
                    @for plan in plans { option { (plan) } }
                    option value=(NO_PLAN) { "No plan (the default limits)" }
                }
                p.hint #plan-hint { "It takes effect at once. What the customer has used stays used." }
            }
            div.field {
                label for="policy" { "Apply to" }
                select #policy name="policy" {
                    option value="" { "All policies that have this plan" }
                    @for policy in policies { option { (policy.name) } }
                }
            }
            @if policies.iter().any(|policy| is_quota(policy)) {
                div.field {
                    label for="anchor" { "Billing anchor" }
                    input #anchor name="anchor" type="date" aria-describedby="anchor-hint";
                    p.hint #anchor-hint { "Optional. The periods of the chosen calendar quotas begin on this day." }
                }
            }
        })
    }
}

fn is_quota(policy: &Policy) -> bool {
    policy.spec.kind.calendar().is_some()
}

fn takes_assignments(policy: &Policy) -> bool {
    !policy.spec.plans.is_empty() || is_quota(policy)
}

fn render_endpoints(application: Option<&ApplicationWithEndpoints>, sees_secrets: bool) -> (Markup, Markup) {
    let Some(ApplicationWithEndpoints { view, endpoints, health }) = application else {
        return (
            html! {},
            ui::empty_state(
                icon::SEND,
                "No application",
                "No application has this key as its UID, so it gets no webhooks.",
            ),
        );
    };
    let link = |it: &EndpointView| {
        let path = endpoint::path(&view.id.to_string(), &it.id.to_string(), &[]);
        html! { a href=(path) { (endpoint::display_url(it, sees_secrets)) } }
    };
    let body = html! {
        @if endpoints.items.is_empty() {
            (ui::empty_state(icon::SEND, "No endpoints", "The customer can add some in the portal."))
        } @else {
            (portal::pages::endpoints::table(&endpoints.items, health, link))
        }
        @if !endpoints.done { div.pager { "The portal has the older endpoints." } }
    };
    (html! { @if sees_secrets { (open_portal_button("portal", view.id.to_string(), &view.account())) } }, body)
}

fn keys(account: &str, records: &[RecordSummary], has_more: bool) -> (Markup, Markup) {
    let waits = records.iter().any(|record| record.state == RecordState::Indeterminate);
    let body = html! {
        @if records.is_empty() { (ui::empty_state(icon::KEY, "No idempotency keys", "Keys appear here until they expire.")) } @else {
            table {
                thead { tr { th { "Key" } th { "State" } th { "Created" } } }
                tbody {
                    @for record in records {
                        tr {
                            td.name.mono { (render_key_link(account, record)) }
                            td data-label="State" {
                                (match record.state {
                                    RecordState::InProgress => badge(Tone::Info, "In progress"),
                                    RecordState::Completed => badge(Tone::Good, "Completed"),
                                    RecordState::Indeterminate => badge(Tone::Warning, "Needs a decision"),
                                })
                            }
                            td.quiet data-label="Created" { (relative_time(record.created_wall_ms)) }
                        }
                    }
                }
            }
        }
        @if has_more { div.pager { span { "There are more. " code { "GET /v1/idempotency/{account}" } " lists all." } } }
    };
    (
        html! { @if waits { a.button.small href=(KEYS.address) { "Review keys" } } @if has_more { (key::render_account_search_form(account)) } },
        body,
    )
}
