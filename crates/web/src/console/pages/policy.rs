//! The page of one policy: its last hour, its limits, a form to change it, and the usage of a key.

use maud::{Markup, html};
use onceward_core::limits::{Policy, PolicySpec};
use onceward_duration::format_exact_duration;
use onceward_http::problem::Problem;
use onceward_services::limits::assignments::PageBody;
use onceward_traffic::{CheckCounts, PolicyEstimate};

use super::{
    CUSTOMERS, POLICIES, bans,
    chart::Chart,
    customer_path, key_actions, policy_form, policy_path,
    refusals::{self, RefusalTable},
    render_action_confirmation, warning,
};
use crate::{
    console::{
        ConsoleQuery,
        policy_form::{format_key_lines, labels::in_form_words},
    },
    page::{
        Form, icon,
        text::{format_number, format_percent, pluralize},
        ui::{self, Tone},
        usage::{UsageMeter, algorithm_display_name, limit_text, plan_text},
    },
};

/// The number of overrides on one page. A policy may have a thousand.
const OVERRIDES_SHOWN: usize = 50;

pub struct PolicyPage<'p> {
    pub policy: &'p Policy,
    pub warnings: Vec<String>,
    /// The check counts for each minute of the last hour.
    pub minutes: &'p [CheckCounts],
    /// The most frequent refusals, and whether there are more. `None` without the permission `support`.
    pub refusals: Option<Result<(RefusalTable, bool), Problem>>,
    /// The usage of the key that the user searched for.
    pub meter: Option<Result<UsageMeter, Problem>>,
    /// That key's ban, if its usage doesn't show it.
    pub hidden_ban: bans::CustomerBans,
    /// The first assignments of a policy with plans.
    pub assignments: Option<Result<PageBody, Problem>>,
    pub form: &'p Form,
    /// The form of the policy as it is stored.
    pub original: &'p Form,
    pub shown: &'p ConsoleQuery,
    /// The preview of the submitted form, or the reason why it wasn't saved.
    pub form_feedback: Option<Markup>,
    pub may_change: bool,
    pub may_reset: bool,
    pub may_ban: bool,
    pub sees_bans: bool,
}

impl PolicyPage<'_> {
    pub fn content(&self) -> Markup {
        let (name, spec) = (self.policy.name.as_str(), &self.policy.spec);
        let about = html! {
            (algorithm_display_name(spec.kind.name()))
            @if let Some(calendar) = spec.kind.calendar() { ", time zone " (calendar.time_zone) }
            @if spec.ban_ms > 0 { ", " (super::link_if(self.sees_bans, &bans::path("", name, ""), "bans")) " for " (format_exact_duration(spec.ban_ms)) }
        };
        let key = format_key_lines([self.shown.key.as_str()].into_iter());
        html! {
            (ui::back_link(POLICIES.address, POLICIES.name))
            (ui::heading(name, about, ui::search_form(&policy_path(name, &[]), "find", "Usage of a key", &key, "")))
            (self.render_confirmation())
            @if spec.is_shadow {
                (ui::notice(Tone::Info, "This policy is a shadow: it counts, but refuses nothing."))
            }
            @for text in &self.warnings { (warning(&in_form_words(text))) }
            @for text in self.meter.iter().flatten().flat_map(|meter| &meter.usage.warnings) { (warning(text)) }
            @if let Some(meter) = &self.meter { (self.render_key_usage(meter.as_ref())) }
            (self.hidden_ban.card(&policy_path(self.policy.name.as_str(), &[("key", &self.shown.key)])))
            (self.render_last_hour())
            @if let Some(table) = &self.refusals { (refusals::render_most_refused_keys(self.policy, table.as_ref())) }
            div.columns {
                div { (self.render_limits()) (self.assignments()) (self.render_overrides()) }
                @if self.may_change { (self.render_settings()) }
            }
        }
    }

    /// Renders the notice of the action that led here. It promises no effect, because a shadow or a warning below it may
    /// say otherwise.
    fn render_confirmation(&self) -> Markup {
        match self.shown.done.as_str() {
            "created" => ui::success_notice("The policy is created."),
            "changed" => ui::success_notice("The policy is saved."),
            "pending" => html! {
                div role="status" {
                    (ui::notice(Tone::Warning, "The policy is saved, but some shards were unavailable. Their keys get it when they are back."))
                }
            },
            other => render_action_confirmation(other),
        }
    }

    fn render_key_usage(&self, meter: Result<&UsageMeter, &Problem>) -> Markup {
        let (name, key) = (self.policy.name.as_str(), self.shown.key.as_str());
        let here = policy_path(name, &[("key", key)]);
        let actions = html! {
            a.button href=(customer_path(key)) { "View customer" }
            @if self.may_reset && meter.is_ok() { (key_actions::render_reset_dialog("reset", "Reset usage", (name, key), &here)) }
            @if self.may_ban && meter.is_ok() { (key_actions::render_ban_dialog("ban", &[name], Some(key), &here)) }
        };
        ui::card("Usage", actions, meter.map_or_else(ui::error_notice, |meter| meter.to_markup(key, "")))
    }

    fn render_last_hour(&self) -> Markup {
        let hour = self.minutes.iter().copied().sum::<CheckCounts>();
        if hour.total() == 0 {
            return ui::card(
                "Checks",
                "",
                ui::empty_state(icon::PULSE, "No checks in the last hour", "They appear here by minute."),
            );
        }
        let values = [hour.allowed, hour.refused, hour.would_refuse]
            .map(|part| format!("{} ({})", format_number(part), format_percent(part, hour.total())));
        Chart::from_checks("minutes", self.minutes, 60).render_scaled_card(1, "/min", |series| values[series].clone())
    }

    fn render_limits(&self) -> Markup {
        let spec = &self.policy.spec;
        let body = html! {
            table.compact {
                thead { tr { th { "Plan" } th { "Limit" } } }
                tbody {
                    tr { td { "Default" } td { (plan_text(spec, None)) } }
                    @for plan in spec.plans.keys() {
                        tr { td { (ui::badge(Tone::Info, plan)) } td { (plan_text(spec, Some(plan))) } }
                    }
                }
            }
        };
        ui::card("Limits", "", body)
    }

    fn assignments(&self) -> Markup {
        let found = match &self.assignments {
            None => return html! {},
            Some(Err(problem)) => return ui::card("Customers", "", ui::error_notice(problem)),
            Some(Ok(found)) => found,
        };
        let body = html! {
            @if found.data.is_empty() { p.quiet { "No customer has a plan assigned in this policy." } } @else {
                table.compact {
                    thead { tr { th { "Customer" } th { "Assigned plan" } } }
                    tbody {
                        @for assignment in &found.data {
                            tr {
                                td.name { a href=(customer_path(&assignment.key)) { (assignment.key) } }
                                td {
                                    @if let Some(plan) = self.policy.spec.known_plan(assignment.plan.as_deref()) {
                                        (ui::badge(Tone::Info, plan))
                                    } @else { "None" }
                                }
                            }
                        }
                    }
                }
            }
        };
        ui::card(
            "Customers",
            html! { @if !found.done { a.button.small href=(CUSTOMERS.address) { "View all" } } },
            body,
        )
    }

    fn render_settings(&self) -> Markup {
        let name = self.policy.name.as_str();
        let body = html! {
            // Turn off autocomplete. Otherwise, after Back, a browser would restore the old input next to a newer
            // hidden original.
            form.policy #policy-form method="post" autocomplete="off" action={ (policy_path(name, &[])) "#settings" } {
                (policy_form::render_feedback(self.form_feedback.as_ref()))
                (ui::lossless_hidden_field("key", &self.shown.key))
                (ui::original_form_field(self.original))
                (policy_form::render_fields(self.form, false))
                div.buttons {
                    @if self.policy.spec.is_plain_rate() {
                        button formaction={ (policy_path(name, &[])) "/preview#settings" } { "Preview on the last hour" }
                    }
                    button.primary { "Save" }
                }
            }
        };
        html! { div #settings { (ui::card("Settings", "", body)) } }
    }

    /// Renders one page of the overrides whose keys contain the search text, ordered by key.
    fn render_overrides(&self) -> Markup {
        let (name, spec, ConsoleQuery { q, after, .. }) = (self.policy.name.as_str(), &self.policy.spec, self.shown);
        let found: Vec<_> = spec.overrides.iter().filter(|(key, _)| key.contains(q.trim())).collect();
        let first = found.partition_point(|(key, _)| *key <= after);
        let end = found.len().min(first + OVERRIDES_SHOWN);
        let search = html! {
            @if !spec.overrides.is_empty() { (ui::search_form(&format!("/console/policy/{name}#overrides"), "q", "Key", q, "")) }
        };
        let body = html! {
            @if spec.overrides.is_empty() { p.quiet { "No key has a limit of its own." } }
            @else if first == end { p.quiet { "No override matches." } }
            @else {
                table.compact {
                    thead { tr { th { "Key" } th { "Limit" } } }
                    tbody {
                        @for (key, limit) in &found[first..end] {
                            tr { td.name { a href=(policy_path(name, &[("key", key)])) { (key) } } td { (limit_text(spec, **limit)) } }
                        }
                    }
                }
                div.pager {
                    span { (format_number(first as u64 + 1)) " to " (format_number(end as u64)) " of " (format_number(found.len() as u64)) }
                    @if end < found.len() {
                        a.button href={ (policy_path(name, &[("q", q), ("after", found[end - 1].0)])) "#overrides" } { "Next" }
                    }
                }
            }
        };
        html! { div #overrides { (ui::card("Overrides", search, body)) } }
    }
}

/// Renders the preview that compares how the current and the edited policy would have handled the last hour's requests.
pub fn render_edit_preview(present: (&PolicySpec, PolicyEstimate), wanted: (&PolicySpec, PolicyEstimate)) -> Markup {
    let (spec, PolicyEstimate { keys, keys_in_all, checks, refused }) = wanted;
    let [before, after] =
        [present, wanted].map(|(spec, it)| format_percent(if spec.is_shadow { 0 } else { it.refused }, checks));
    html! {
        div.result role="status" {
            @if checks == 0 {
                p { "There were no checks in the last hour to preview it on." }
            } @else {
                p {
                    "With these changes, " strong { (after) } " of the checks would have been denied, "
                    @if after == before { "as without them. " } @else { "not " (before) ". " }
                    @if spec.is_shadow { "As a shadow, the policy only counts the " (format_percent(refused, checks)) " that it would deny. " }
                    "Nothing is saved yet."
                }
                p.quiet {
                    "This is an estimate from the last hour of " (pluralize(keys, "key"))
                    @if keys_in_all > keys { ", of about " (format_number(keys_in_all)) }
                    ". It assumes that clients ask in the same way."
                    @if spec.ban_ms > 0 { " Bans would deny more." }
                }
            }
        }
    }
}
