//! The page *Traffic*: the checks of the last minutes, and the busiest keys.

use maud::{Markup, html};
use onceward_core::limits::{DenialReason, Policy};
use onceward_traffic::{KEYS_SHOWN, KeyRate, LiveReport};

use super::{CUSTOMERS, auto_refreshing, chart::Chart, pause_button, policy_path, refusals::reason_label};
use crate::page::{
    icon,
    text::format_decimal,
    ui::{self, Tone},
};

pub fn content(now: &Markup) -> Markup {
    html! {
        (ui::heading("Traffic", "The checks of all policies, on all nodes.", pause_button()))
        (auto_refreshing("/console/now", now))
    }
}

pub fn checks_chart(now: &LiveReport) -> Chart<'static> {
    // Leave out the current second, which is incomplete.
    Chart::from_checks("seconds", &now.seconds[..now.seconds.len().saturating_sub(1)], 1)
}

pub fn render_live_fragment(report: &LiveReport) -> Markup {
    html! {
        (checks_chart(report).card())
        div.columns {
            (ui::card("Most denied keys", "", render_key_rates("denied", "No denied requests", &report.refused)))
            (ui::card("Most active keys", "", render_key_rates("checked", "No checks", &report.busiest)))
        }
    }
}

fn render_key_rates(id: &str, none: &str, rates: &[KeyRate]) -> Markup {
    html! {
        @if rates.is_empty() { (ui::empty_state(icon::PULSE, none, "This list covers the last 10 to 20 seconds.")) } @else {
            table.compact {
                thead { tr { th { "Key" } th { "Policy" } th.number { "Per second" } } }
                tbody {
                    @for rate in rates.iter().take(KEYS_SHOWN) {
                        @let path = policy_path(&rate.policy, &[("key", &rate.key)]);
                        tr {
                            td.name {
                                // The id keeps the focus on the link when the table is reloaded.
                                @if is_stored_policy(&rate.policy) { a id={ (id) (rate.reason.map_or("", DenialReason::as_str)) (path) } href=(path) { (rate.key) } } @else { (rate.key) }
                            }
                            td { (rate.policy.trim_start_matches('=')) @if let Some(reason) = rate.reason { " " (ui::badge(Tone::Warning, reason_label(reason.as_str()))) } }
                            td.number { (format_decimal(rate.per_s)) }
                        }
                    }
                }
            }
        }
        @if rates.len() >= KEYS_SHOWN {
            p.quiet.unused { "These are the first " (KEYS_SHOWN) ". Search " a href=(CUSTOMERS.address) { "Customers" } " for any other key." }
        }
    }
}

/// Returns whether this names a stored policy. A check or an Envoy descriptor may have an inline rate instead.
fn is_stored_policy(policy: &str) -> bool {
    Policy::rate_from_implicit_name(policy).is_none()
}
