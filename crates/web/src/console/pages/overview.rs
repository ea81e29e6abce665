//! The page *Overview*: what needs attention, and how busy the cluster is.

use maud::{Markup, html};
use onceward_shard::ClusterStatus;
use onceward_traffic::LiveReport;

use super::{limits, live, pause_button, webhooks};
use crate::{
    console::{attention::AttentionItem, nodes::Activities},
    page::{
        text::{count, percent},
        ui::{self, Tone},
    },
};

pub fn content(now: &Markup) -> Markup {
    html! {
        (ui::heading("Overview", "What needs your attention, and what the cluster does right now.", pause_button()))
        (live("/console/overview", now))
    }
}

/// Renders the auto-refreshing part of the page. `checks` and `activity` are `None` if the session may not see them.
pub fn now(
    findings: &[AttentionItem],
    status: &ClusterStatus,
    checks: Option<&LiveReport>,
    activity: Option<&Activities>,
) -> Markup {
    let (checks, deliveries) = (checks.map(limits::chart), activity.map(webhooks::chart));
    let reachable = status.nodes.iter().filter(|node| node.reachable).count();
    html! {
        @if findings.is_empty() {
            (ui::notice(Tone::Good, "Nothing needs your attention."))
        } @else {
            (ui::card("Needs attention", count(findings.len() as u64, "item"), html! {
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
                @let (denied, all) = (chart.recent(1), chart.recent(0) + chart.recent(1));
                (ui::stat("Checks", chart.rate(all), "Last 10 seconds"))
                (ui::stat("Denied", percent(denied, all), "Last 10 seconds"))
            }
            @if let Some(chart) = &deliveries { (webhooks::success_rate(chart)) }
            (ui::stat("Nodes up", format!("{reachable} of {}", status.nodes.len()), count(status.shards.len() as u64, "shard")))
        }
        div.columns { @for chart in checks.iter().chain(&deliveries) { (chart.card()) } }
    }
}
