//! The page *Overview*: what needs attention, and how busy the cluster is.

use maud::{Markup, html};
use onceward_shard::ClusterStatus;
use onceward_traffic::LiveReport;

use super::{auto_refreshing, limits, pause_button, webhooks};
use crate::{
    console::{attention::AttentionItem, nodes::ActivityByNode},
    page::{
        text::{format_percent, pluralize},
        ui::{self, Tone},
    },
};

pub fn content(now: &Markup) -> Markup {
    html! {
        (ui::heading("Overview", "What needs your attention, and what the cluster does right now.", pause_button()))
        (auto_refreshing("/console/overview", now))
    }
}

/// Renders the auto-refreshing part of the page. `checks` and `activity` are `None` if the session may not see them.
pub fn render_live_fragment(
    findings: &[AttentionItem],
    status: &ClusterStatus,
    checks: Option<&LiveReport>,
    activity: Option<&ActivityByNode>,
) -> Markup {
    let (checks, deliveries) = (checks.map(limits::checks_chart), activity.map(webhooks::attempts_chart));
    let reachable = status.nodes.iter().filter(|node| node.reachable).count();
    html! {
        @if findings.is_empty() {
            (ui::notice(Tone::Good, "Nothing needs your attention."))
        } @else {
            (ui::card("Needs attention", pluralize(findings.len() as u64, "item"), html! {
                ul.rows.findings {
                    @for AttentionItem { tone, text, link } in findings {
                        li {
                            span class=(tone.class()) { (tone.icon()) }
                            div { (text) }
                            @if let Some((address, name)) = link { a.button.small href=(address) { (name) } }
                        }
                    }
                }
            }))
        }
        div.stats {
            @if let Some(chart) = &checks {
                @let (denied, all) = (chart.recent_sum(1), chart.recent_sum(0) + chart.recent_sum(1));
                (ui::stat("Checks", chart.format_rate(all), "Last 10 seconds"))
                (ui::stat("Denied", format_percent(denied, all), "Last 10 seconds"))
            }
            @if let Some(chart) = &deliveries { (webhooks::success_rate(chart)) }
            (ui::stat("Nodes up", format!("{reachable} of {}", status.nodes.len()), pluralize(status.shards.len() as u64, "shard")))
        }
        div.columns { @for chart in checks.iter().chain(&deliveries) { (chart.card()) } }
    }
}
