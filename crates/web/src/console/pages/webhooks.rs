//! The page *Deliveries*: the attempts of the last minutes, and the endpoints that fail.

use maud::{Markup, html};
use onceward_core::webhooks::{AppId, EndpointId, QualifiedInboxName};

use super::{
    auto_refreshing,
    chart::{Chart, Series},
    customer_path, endpoint, inbox, open_portal_button, pause_button,
};
use crate::{
    console::{
        failing_endpoints::{FailingEndpointList, FailingEndpointRow, ThrottledEndpointRow},
        history::{Activity, SLOT_S, SLOTS},
        nodes::ActivityByNode,
    },
    page::{
        icon,
        text::{format_number, format_percent, pluralize, relative_time},
        ui::{self, Tone},
    },
    slowed_endpoints::describe_pace,
};

pub fn content(now: &Markup) -> Markup {
    html! {
        (ui::heading("Deliveries", "The attempts to deliver webhooks, for all applications.", pause_button()))
        (auto_refreshing("/console/webhooks/failing", now))
    }
}

pub fn attempts_chart(activity: &ActivityByNode) -> Chart<'static> {
    let series = |name: &str, colour, count: fn(&Activity) -> u64| {
        let of_all_nodes = |slot: usize| activity.values().filter_map(|slots| slots.get(slot).map(count)).sum::<u64>();
        Series { name: name.to_owned(), colour, counts: (0..SLOTS as usize).map(of_all_nodes).collect() }
    };
    let series = vec![series("Succeeded", "good", |slot| slot.delivered), series("Failed", "bad", |slot| slot.failed)];
    Chart { id: "deliveries", title: "Delivery attempts", slot_s: SLOT_S, series }
}

/// Returns the total successful and failed attempts in a [`chart`].
fn attempt_totals(chart: &Chart<'_>) -> [u64; 2] {
    [0, 1].map(|series: usize| chart.series[series].counts.iter().sum())
}

pub fn success_rate(chart: &Chart<'_>) -> Markup {
    let [succeeded, failed] = attempt_totals(chart);
    let all = succeeded + failed;
    ui::stat(
        "Delivery success rate",
        format_percent(succeeded, all),
        format!("{} in 10 minutes", pluralize(all, "attempt")),
    )
}

pub fn render_live_fragment(activity: &ActivityByNode, list: &FailingEndpointList, slowed: &Markup) -> Markup {
    let chart = attempts_chart(activity);
    let [succeeded, failed] = attempt_totals(&chart);
    let more = html! { @if list.has_more { "These are the " (list.rows.len()) " that have been failing for the longest time. Others appear when these recover." } };
    html! {
        div.stats {
            (success_rate(&chart))
            (ui::stat("Succeeded", format_number(succeeded), "Last 10 minutes"))
            (ui::stat("Failed", format_number(failed), "Last 10 minutes"))
        }
        (chart.card())
        (slowed)
        (ui::card("Failing endpoints", more, html! {
            @if list.rows.is_empty() {
                (ui::empty_state(icon::CHECK, "No failing endpoints", "No endpoint is known to have failed its last attempt."))
            } @else {
                table {
                    thead {
                        tr { th { "Endpoint" } th { "Customer" } th { "Last response" } th { "Failing since" } th.number { "Failures" } td {} }
                    }
                    tbody { @for found in &list.rows { (render_failing_endpoint_row(found)) } }
                }
            }
        }))
    }
}

pub fn render_throttled_endpoints(rows: &[ThrottledEndpointRow], more: usize) -> Markup {
    let table = html! {
        table {
            thead { tr { th { "Endpoint" } th { "Customer" } th { "Early retries" } } }
            tbody {
                @for ThrottledEndpointRow { slowed, address, account } in rows {
                    tr {
                        td.name {
                            @if account.is_some() { (render_endpoint_link(slowed.endpoint.app, slowed.endpoint.endpoint, address)) } @else { (address) }
                        }
                        td data-label="Customer" {
                            @if let Some(account) = account { a href=(customer_path(account)) { (account) } } @else { "Operational endpoint" }
                        }
                        td data-label="Early retries" { "up to " (describe_pace(slowed)) }
                    }
                }
            }
        }
        @if more > 0 { div.pager { "There are " (more) " more." } }
    };
    html! { @if !rows.is_empty() { (ui::card("Slowed endpoints", "Their receivers have answered 429 in the last minute.", table)) } }
}

fn render_endpoint_link(app: AppId, id: EndpointId, address: &str) -> Markup {
    html! { a href=(endpoint::path(&app.to_string(), &id.to_string(), &[])) { (address) } }
}

fn render_failing_endpoint_row(
    FailingEndpointRow { reported, address, account, is_disabled, is_blocked }: &FailingEndpointRow,
) -> Markup {
    let (is_operational, inbox) = (reported.app == AppId::OPERATIONAL, QualifiedInboxName::from_url(&reported.url));
    html! {
        tr {
            td.name {
                @if is_operational || inbox.is_some() { (address) } @else { (render_endpoint_link(reported.app, reported.endpoint, address)) }
                @if *is_disabled { " " (ui::badge(Tone::Neutral, "Disabled")) }
                @if *is_blocked { " " (ui::badge(Tone::Bad, "Blocked")) }
            }
            td data-label="Customer" {
                @if is_operational { "Operational endpoint" }
                @else if let Some(inbox) = &inbox { a href=(inbox::path(inbox)) { "Inbox of a gate" } }
                @else if let Some(account) = account { a href=(customer_path(account)) { (account) } }
            }
            td.lines data-label="Last response" { (ui::status_code_badge(reported.status_code)) div.quiet { (reported.error) } }
            td.quiet data-label="Failing since" { (relative_time(reported.since_wall_ms)) }
            td.number data-label="Failures" { (format_number(reported.failures)) }
            td.end { @if !is_operational && inbox.is_none() { (open_portal_button(reported.endpoint.to_string(), reported.app.to_string(), address)) } }
        }
    }
}
