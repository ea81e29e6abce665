//! The meter of one key under one policy. Customers see it too, so it shows nothing but the key's own numbers.

use maud::{Markup, Render, html};
use onceward_api::limits::usage::UsageBody;
use onceward_core::limits::{Override, PolicySpec};

use super::{
    text::{self, duration, instant_in, number},
    ui::{Tone, badge, bar},
};

/// From this percentage on, a meter warns.
const WARN_AT_PERCENT: u64 = 80;

/// Names an algorithm of the API.
pub fn kind(algorithm: &str) -> &'static str {
    match algorithm {
        "sliding_window" => "Sliding window",
        "calendar" => "Calendar quota",
        "concurrency" => "Concurrency",
        _ => "Token bucket",
    }
}

/// Writes the limit of a plan or an override.
pub fn limit_text(spec: &PolicySpec, given: Override) -> String {
    let Override::Limit { rate, burst } = given else { return "Denied".to_owned() };
    match spec.kind.rate_text(rate).as_deref().map(text::rate) {
        None => format!("{} at once", number(burst)),
        Some(text) if burst == rate.amount => text,
        Some(text) => format!("{text}, burst {}", number(burst)),
    }
}

/// The limit of keys that have no plan.
pub fn default_limit(spec: &PolicySpec) -> Override {
    if spec.denies_default { Override::Deny } else { Override::Limit { rate: spec.rate, burst: spec.burst } }
}

/// A key's usage, and its limit in words.
pub struct Meter {
    pub usage: UsageBody,
    limit: String,
    /// The periods of a quota begin by its clocks.
    pub zone: String,
}

impl Meter {
    pub fn new(spec: &PolicySpec, usage: UsageBody) -> Meter {
        let own = spec.overrides.get(&usage.key).or_else(|| spec.plans.get(usage.plan.as_deref()?));
        let zone = spec.kind.calendar().map_or("UTC", |calendar| &calendar.time_zone).to_owned();
        Meter { limit: limit_text(spec, own.copied().unwrap_or_else(|| default_limit(spec))), zone, usage }
    }

    pub fn is_used(&self) -> bool {
        self.usage.used > 0 || self.usage.reserved > 0
    }

    /// `name` is the heading of the meter, and `footer` stands below it.
    pub fn show(&self, name: impl Render, footer: impl Render) -> Markup {
        let usage = &self.usage;
        html! {
            div.meter {
                div.name {
                    h3 { (name) }
                    @if let Some(plan) = &usage.plan { (badge(Tone::Info, plan)) }
                    @if !usage.exempt && usage.limit > 0 { span.quiet { (self.limit) } }
                }
                @if usage.exempt {
                    p.amount { strong { "Unlimited" } }
                    p.quiet { "Requests are not counted." }
                } @else if usage.limit == 0 {
                    p.amount { strong { "No access" } }
                    p.quiet { "Every request is denied." }
                } @else {
                    (self.amounts())
                }
                (footer)
            }
        }
    }

    fn amounts(&self) -> Markup {
        let UsageBody { limit, used, remaining, reserved, debt, reset_after_ms, period, algorithm, .. } = self.usage;
        let is_slots = algorithm == "concurrency";
        // The lease of a slot is in `used` already.
        let reserved = if is_slots { 0 } else { reserved };
        let percent = (u128::from(used) * 100 / u128::from(limit)) as u64;
        let tone = match remaining {
            0 => Tone::Bad,
            _ if percent >= WARN_AT_PERCENT => Tone::Warning,
            _ => Tone::Info,
        };
        html! {
            p.amount {
                strong { (number(used)) } " of " (number(limit)) @if is_slots { " in use" } @else { " used" } " "
                @if remaining == 0 { (badge(tone, "Limit reached")) } @else { span.share { (percent) "%" } }
            }
            (bar(&[(tone.class(), used), ("reserved", reserved)], limit))
            ul.facts {
                li { (number(remaining)) " remaining" }
                @if reserved > 0 { li { (number(reserved)) " reserved" } }
                @if debt > 0 { li { (number(debt)) " over the limit" } }
                @if let Some(period) = period {
                    li.period { "Resets in " (duration(reset_after_ms)) ", " (instant_in(period.end, &self.zone)) }
                } @else if !is_slots && reset_after_ms > 0 {
                    li { "Resets in " (duration(reset_after_ms)) }
                }
            }
        }
    }
}
