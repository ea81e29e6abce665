//! Renders what one key was charged in each period that its quotas keep.

use maud::{Markup, html};
use onceward_services::limits::periods::KeyPeriodBody;
use onceward_shard::time_zones;

use super::{
    text::{format_number, pluralize},
    ui::{Tone, badge, card},
    usage::UsageMeter,
};

/// The number of periods shown: the current one and the twelve before it. Older ones are collapsed.
const PERIODS_SHOWN: usize = 13;

/// Returns a card for each meter that has periods.
pub fn render_period_cards<'m>(meters: impl IntoIterator<Item = &'m UsageMeter>) -> Markup {
    html! {
        @for meter in meters.into_iter().filter(|meter| !meter.periods.is_empty()) {
            @let (latest, older) = meter.periods.split_at(meter.periods.len().min(PERIODS_SHOWN));
            (card(&format!("History of {}", meter.usage.policy), html! { span.quiet { "Time zone " (meter.zone) } }, html! {
                (render_periods_table(meter, latest))
                @if !older.is_empty() {
                    details.fold { summary { (pluralize(older.len() as u64, "older period")) } (render_periods_table(meter, older)) }
                }
            }))
        }
    }
}

fn render_periods_table(meter: &UsageMeter, periods: &[KeyPeriodBody]) -> Markup {
    let local = |instant: String| {
        let text = time_zones::format_local_time(&instant, &meter.zone).unwrap_or(instant);
        text.trim_end_matches(" 00:00:00").to_owned()
    };
    let has = |units: fn(&KeyPeriodBody) -> u64| meter.periods.iter().any(|period| units(period) > 0);
    let (has_prepaid, has_overage) = (has(|period| period.prepaid), has(|period| period.overage));
    let has_debt = has(|period| period.carried_debt);
    html! {
        table {
            thead { tr {
                th { "From" } th { "Until" } th { "Plan" } th.number { "Included" } th.number { "Used" }
                @if has_debt { th.number { "Carried debt" } }
                @if has_prepaid { th.number { "Paid by credits" } }
                @if has_overage { th.number { "Overage" } }
                th { "Status" }
            } }
            tbody {
                @for period in periods {
                    tr {
                        td data-label="From" { (local(period.start.to_string())) }
                        td data-label="Until" { (local(period.end.to_string())) }
                        td data-label="Plan" { (period.plan.as_deref().unwrap_or("–")) }
                        td.number data-label="Included" { (format_number(period.limit)) }
                        td.number data-label="Used" { (format_number(period.charged)) }
                        @if has_debt { td.number data-label="Carried debt" { (format_number(period.carried_debt)) } }
                        @if has_prepaid { td.number data-label="Credits" { (format_number(period.prepaid)) } }
                        @if has_overage { td.number data-label="Overage" { (format_number(period.overage)) } }
                        td data-label="Status" { @if period.is_final { "Final" } @else { (badge(Tone::Info, "Open")) } }
                    }
                }
            }
        }
    }
}
