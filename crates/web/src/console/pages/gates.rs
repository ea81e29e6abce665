//! The *Gates* page: the routes of each gate, and a form that explains how a request would be handled.

use maud::{Markup, html};
use onceward_core::{
    gates::{GateSpec, LimitSpec},
    system::Gate,
    webhooks::QualifiedInboxName,
};
use onceward_gates::{
    definition::response::warnings,
    explain::ExplanationBody,
    traffic::{self, CountsByRoute, RouteId},
};
use onceward_settings::Permission;

use super::{inbox, link_if, policy_path, warning};
use crate::{
    console::{nodes::GatesReport, session::ConsoleSession},
    page::{
        Form, icon,
        text::{NONE, format_number, to_sentence},
        ui::{self, Tone, badge},
    },
};

pub fn content(
    session: &ConsoleSession,
    gates: &[Gate],
    reports: &[GatesReport],
    form: &Form,
    result_markup: Option<&Markup>,
) -> Markup {
    let last_hour = traffic::sum(reports.iter().map(|report| &report.last_hour));
    html! {
        (ui::heading("Gates", "A gate is a proxy that adds limits and idempotency keys to an API, and receives its webhooks.", ""))
        @if gates.is_empty() {
            div.card { (ui::empty_state(icon::GATE, "No gates yet", html! { "Create one with " code { "onceward gate put" } "." })) }
        } @else {
            (ui::card("Test a request", "Nothing is counted, and the upstream is not called.", html! {
                @if let Some(result_markup) = result_markup { (result_markup) }
                (render_explain_form(gates, form))
            }))
        }
        @for gate in gates { (ui::card(gate.name.as_str(), "Answers in the last hour", render_routes(session, gate, &last_hour, reports))) }
    }
}

fn render_explain_form(gates: &[Gate], form: &Form) -> Markup {
    html! {
        form method="post" {
            div.fields {
                div.field {
                    label for="gate" { "Gate" }
                    select #gate name="gate" {
                        @for gate in gates { option selected[gate.name.as_str() == form.first_value("gate")] { (gate.name) } }
                    }
                }
                div.field {
                    label for="method" { "Method" }
                    input #method name="method" value=(non_empty_or(form.first_value("method"), "GET")) required spellcheck="false";
                }
                div.field {
                    label for="path" { "Path" }
                    input #path name="path" value=(non_empty_or(form.first_value("path"), "/")) required spellcheck="false";
                }
            }
            div.field {
                label for="headers" { "Headers" }
                textarea #headers name="headers" rows="2" spellcheck="false" aria-describedby="headers-hint" { (form.first_value("headers")) }
                p.hint #headers-hint { "One on each line, like Idempotency-Key: 17." }
            }
            div.field {
                label for="body" { "Body" }
                textarea #body name="body" rows="2" spellcheck="false" { (form.first_value("body")) }
            }
            button.primary { "Explain" }
        }
    }
}

fn render_routes(
    session: &ConsoleSession,
    Gate { name, spec: gate, .. }: &Gate,
    last_hour: &CountsByRoute,
    reports: &[GatesReport],
) -> Markup {
    let backlogs = || reports.iter().flat_map(|report| &report.backlogs).filter(|backlog| backlog.events > 0);
    let errors = |tone, count| html! { @if count > 0 { (badge(tone, format_number(count))) } @else { "0" } };
    html! {
        p.quiet {
            "Requests to " code { (gate.hosts.join(", ")) } " go to " (render_upstreams(gate)) "."
            @if let Some(name) = &gate.options.key_header { " Idempotency keys come in " code { (name) } "." }
        }
        @for text in warnings(gate) { (warning(&text)) }
        table {
            thead {
                tr {
                    th { "Route" } th { "Methods" } th { "Limits" } th { "Idempotency key" }
                    th.number { "Requests" } th.number { "4xx" } th.number { "5xx" }
                }
            }
            tbody {
                @for route in &gate.routes {
                    tr {
                        td.name.mono { (route.path) }
                        td data-label="Methods" { (non_empty_or(&route.methods.join(", "), "All")) }
                        td.lines data-label="Limits" {
                            @if let Some(spec) = &route.receive {
                                @let inbox = QualifiedInboxName::new(name, &spec.inbox);
                                div {
                                    "Receives from " (inbox::provider_name(spec)) " into "
                                    (link_if(session.has_permission(Permission::Webhooks), &inbox::path(&inbox), spec.inbox.as_str()))
                                    @if let Some(backlog) = backlogs().find(|backlog| backlog.inbox == inbox) {
                                        " " (badge(Tone::Warning, format!("{} waiting", format_number(backlog.events))))
                                    }
                                }
                            } @else if route.exempt { "Exempt" } @else if route.limits.is_empty() { (NONE) }
                            @for limit in &route.limits { (render_route_limit(limit, session.has_permission(Permission::Limits))) }
                        }
                        td data-label="Idempotency key" {
                            @match &route.idempotency {
                                Some(spec) if spec.required => (badge(Tone::Info, "Required")),
                                Some(_) => (badge(Tone::Neutral, "Optional")),
                                None => span.quiet { "Off" },
                            }
                        }
                        @let answers = last_hour.get(&RouteId::new(name, route)).copied().unwrap_or_default();
                        td.number data-label="Requests" { (format_number(answers.all)) }
                        td.number data-label="4xx" { (errors(Tone::Warning, answers.client_errors)) }
                        td.number data-label="5xx" { (errors(Tone::Bad, answers.server_errors)) }
                    }
                }
            }
        }
    }
}

fn render_route_limit(limit: &LimitSpec, sees_policies: bool) -> Markup {
    let statuses: Vec<String> = limit.options.counts.iter().map(u16::to_string).collect();
    let resets: Vec<String> = limit.options.resets.iter().map(u16::to_string).collect();
    html! {
        div {
            (link_if(sees_policies, &policy_path(limit.policy.as_str(), &[]), limit.policy.as_str()))
            span.quiet {
                " by " code { (limit.key.as_str()) }
                @if let Some(plan) = &limit.options.plan { ", plan " code { (plan.as_str()) } }
                @if limit.cost != 1 { ", cost " (format_number(limit.cost)) }
                @if let Some(source) = limit.options.settle { ", settled by " code { (source.as_str()) } }
                @if !statuses.is_empty() { ", counts only " (statuses.join(", ")) }
                @if !resets.is_empty() { ", reset by " (resets.join(", ")) }
            }
        }
    }
}

fn render_upstreams(gate: &GateSpec) -> Markup {
    html! {
        @for (at, server) in gate.upstream_urls().enumerate() {
            @if at > 0 { ", " }
            code { (server) }
        }
        @if gate.upstream_urls().count() > 1 { " in turn" }
    }
}

fn non_empty_or<'t>(text: &'t str, other: &'t str) -> &'t str {
    if text.is_empty() { other } else { text }
}

pub fn render_explanation(said: &ExplanationBody, sees_policies: bool) -> Markup {
    html! {
        div.result role="status" {
            p {
                @if let Some(status) = said.status { (ui::status_code_badge(status)) " " }
                (to_sentence(&said.detail))
            }
            @if let Some(route) = &said.route { p { "Route " (route.number + 1) ": " code { (route.path) } } }
            @if let Some(account) = &said.account { p { "Account: " code { (account) } } }
            @for limit in &said.limits {
                p {
                    "Counts against "
                    (link_if(sees_policies, &policy_path(&limit.policy, &[("key", &limit.key)]), format!("{} for {}", limit.policy, limit.key)))
                    @if limit.guessed { ", by a guess at how the API may read it" }
                    @if !limit.missing.is_empty() {
                        ". The client's address stands in for " code { (limit.missing.join(", ")) } ", which the request lacks."
                    }
                }
            }
        }
        @for text in &said.warnings { (warning(text)) }
    }
}
