//! The usage meter of one key under one policy. Customers see it too, so it shows nothing but the key's own numbers.

use maud::{Markup, Render, html};
use onceward_core::limits::{Override, PlanChoice, Policy, PolicySpec, UNLIMITED, bounds::PERIODS_MAX};
use onceward_duration::format_duration;
use onceward_http::problem::Problem;
use onceward_services::{
    Services,
    limits::{
        periods::{self, KeyPeriodBody},
        usage::{UsageBody, query_usage},
    },
};
use tokio::time::Instant;

use super::{
    text::{self, format_number, instant_in_zone, pluralize},
    ui::{Tone, badge, stacked_bar},
};

/// The usage percentage from which a meter shows a warning colour.
const WARN_AT_PERCENT: u64 = 80;

/// Returns the display name of an algorithm, given its name in the API.
pub fn algorithm_display_name(algorithm: &str) -> &'static str {
    match algorithm {
        "sliding_window" => "Sliding window",
        "calendar" => "Calendar quota",
        "concurrency" => "Concurrency",
        _ => "Token bucket",
    }
}

/// Formats the limit of a plan or an override.
pub fn limit_text(spec: &PolicySpec, given: Override) -> String {
    let Override::Limit { rate, burst } = given else { return "Denied".to_owned() };
    match spec.kind.rate_text(rate).as_deref().map(text::format_rate) {
        None => format!("{} at once", format_number(burst)),
        Some(_) if burst == 0 => "Prepaid".to_owned(),
        Some(text) if burst == rate.amount => text,
        Some(text) => format!("{text}, burst {}", format_number(burst)),
    }
}

/// Formats the limit of a plan, or of the default, with its overage.
pub fn plan_text(spec: &PolicySpec, plan: Option<&str>) -> String {
    let given = plan.and_then(|plan| spec.plans.get(plan)).copied().unwrap_or_else(|| default_limit(spec));
    match (limit_text(spec, given), spec.overage("", plan)) {
        (limit, 0) => limit,
        (limit, UNLIMITED) => format!("{limit}, unlimited overage"),
        (limit, units) => format!("{limit}, overage up to {}", format_number(units)),
    }
}

/// The limit of keys that have no plan.
pub fn default_limit(spec: &PolicySpec) -> Override {
    if spec.denies_default { Override::Deny } else { Override::Limit { rate: spec.rate, burst: spec.burst } }
}

/// A key's usage under one policy, with the description of its limit.
pub struct UsageMeter {
    pub usage: UsageBody,
    limit: String,
    /// The time zone in which the quota's periods begin.
    pub zone: String,
    overage_cap: u64,
    is_shadow: bool,
    pub periods: Vec<KeyPeriodBody>,
}

impl UsageMeter {
    /// Reads the meter of an already validated key, under the plan that its last check was counted under.
    pub async fn read(
        services: &Services,
        policy: &Policy,
        key: &str,
        deadline: Instant,
    ) -> Result<UsageMeter, Problem> {
        let (mut usage, periods) = tokio::try_join!(
            query_usage(services, policy, key, PlanChoice::Counted, deadline),
            periods::latest_periods(services, policy, key, PERIODS_MAX, deadline)
        )?;
        // An exempt key is counted under no plan, but keeps its assignment.
        let assigned = policy.spec.known_plan(usage.assignment.as_ref().and_then(|it| it.plan.as_deref()));
        usage.plan = usage.plan.or_else(|| assigned.map(str::to_owned));
        let (spec, overage_cap) = (&policy.spec, policy.spec.overage(key, usage.plan.as_deref()));
        let own = spec.overrides.get(&usage.key).or_else(|| spec.plans.get(usage.plan.as_deref()?));
        let zone = spec.kind.calendar().map_or("UTC", |calendar| &calendar.time_zone).to_owned();
        let limit = limit_text(spec, own.copied().unwrap_or_else(|| default_limit(spec)));
        Ok(UsageMeter { limit, zone, usage, overage_cap, is_shadow: spec.is_shadow, periods })
    }

    pub fn is_used(&self) -> bool {
        let has_credits = self.usage.billing.is_some_and(|billing| billing.credits > 0);
        let UsageBody { used, reserved, banned_for_ms, .. } = self.usage;
        used > 0 || reserved > 0 || banned_for_ms.is_some() || has_credits || !self.periods.is_empty()
    }

    /// Returns the assigned plan if the key's checks specify a different one.
    pub fn overridden_assigned_plan(&self) -> Option<&str> {
        let (assigned, counted) = (self.usage.assignment.as_ref()?.plan.as_deref()?, self.usage.plan.as_deref()?);
        (assigned != counted).then_some(assigned)
    }

    /// Returns the remaining tokens if this is a token bucket. Only those are meaningful, because after a change of the
    /// limit, the difference is not what the key has used.
    fn remaining_tokens(&self) -> Option<u64> {
        let UsageBody { algorithm, limit, used, reserved, .. } = self.usage;
        (algorithm == "token_bucket").then(|| limit.saturating_sub(used).saturating_sub(reserved))
    }

    /// Returns whether the key has a limit, and has spent or reserved all of it.
    pub fn is_used_up(&self) -> bool {
        let UsageBody { limit, used, reserved, remaining, banned_for_ms, exempt, .. } = self.usage;
        limit > 0 && remaining == 0 && (used > 0 || reserved > 0) && banned_for_ms.is_none() && !exempt
    }

    /// Returns whether the limit refuses the key's next request, for whatever reason.
    pub fn refuses(&self) -> bool {
        !self.usage.exempt && (self.usage.remaining == 0 || self.usage.banned_for_ms.is_some())
    }

    /// Returns what the key has used, including its reservations, as a period's history counts it.
    fn used(&self) -> u64 {
        self.usage.used.saturating_add(self.reserved_units())
    }

    fn reserved_units(&self) -> u64 {
        // A leased slot is already counted in `used`.
        if self.usage.algorithm == "concurrency" { 0 } else { self.usage.reserved }
    }

    /// Returns the used share of what the plan includes, in thousandths. Credits and overage take it above 1000.
    pub fn used_per_mille(&self) -> u128 {
        u128::from(self.used()) * 1_000 / u128::from(self.allowance().unwrap_or(0).max(1))
    }

    /// Renders the first line of [`UsageMeter::to_markup`] in a few words.
    pub fn summary(&self) -> Markup {
        match (self.allowance(), self.remaining_tokens()) {
            _ if self.usage.exempt => html! { "Unlimited" },
            _ if self.usage.banned_for_ms.is_some() => badge(self.tone(true, true), "Banned"),
            (None, _) => badge(self.tone(true, true), "No access"),
            (_, Some(tokens)) => {
                html! { (format_number(tokens)) " of " (pluralize(self.usage.limit, "token")) " left" }
            }
            (Some(0), None) if self.refuses() => badge(self.tone(true, true), "No credits left"),
            (Some(0), None) => html! { (format_number(self.used())) " used" },
            (Some(allowance), None) => html! { (format_number(self.used())) " of " (format_number(allowance)) },
        }
    }

    /// Returns the units that the plan includes, or `None` if the key is denied.
    fn allowance(&self) -> Option<u64> {
        self.usage.billing.map_or(Some(self.usage.limit).filter(|limit| *limit > 0), |billing| billing.allowance)
    }

    /// Renders the meter, with `name` as its heading and `footer` below it.
    pub fn to_markup(&self, name: impl Render, footer: impl Render) -> Markup {
        let usage = &self.usage;
        html! {
            div.meter {
                div.name {
                    h3 { (name) }
                    @if let Some(plan) = &usage.plan { (badge(Tone::Info, plan)) }
                    @if !usage.exempt && self.allowance().is_some() { span.quiet { (self.limit) } }
                }
                @if usage.exempt {
                    p.amount { strong { "Unlimited" } }
                    p.quiet { "Requests are not counted." }
                } @else if let Some(ms) = usage.banned_for_ms {
                    p.amount { strong { "Banned" } }
                    (stacked_bar(&[(self.tone(true, true).class(), 1)], 1))
                    p.quiet { (self.always_denied_text()) " for another " (format_duration(ms)) "." }
                } @else if let Some(allowance) = self.allowance() {
                    (self.remaining_tokens().map_or_else(|| self.render_quota_or_slots(allowance), |tokens| self.render_token_bucket(tokens)))
                } @else {
                    p.amount { strong { "No access" } }
                    (stacked_bar(&[(self.tone(true, true).class(), 1)], 1))
                    p.quiet { (self.always_denied_text()) "." }
                }
                (footer)
            }
        }
    }

    /// Returns the meter's colour. It is red only if the limit currently refuses requests.
    fn tone(&self, is_high: bool, is_reached: bool) -> Tone {
        match (is_high, is_reached) {
            _ if self.is_shadow => Tone::Neutral,
            (_, true) => Tone::Bad,
            (true, false) => Tone::Warning,
            (false, false) => Tone::Info,
        }
    }

    fn limit_reached_badge(&self) -> Markup {
        badge(self.tone(true, true), if self.is_shadow { "Would refuse" } else { "Limit reached" })
    }

    fn always_denied_text(&self) -> &'static str {
        if self.is_shadow { "Every request would be denied" } else { "Every request is denied" }
    }

    /// Renders a token bucket. The bar shows the missing tokens, so that a full bar means the same as for a quota.
    fn render_token_bucket(&self, tokens: u64) -> Markup {
        let UsageBody { limit, reserved, debt, more_after_ms, reset_after_ms, .. } = self.usage;
        let is_low = u128::from(tokens) * 100 <= u128::from(limit) * u128::from(100 - WARN_AT_PERCENT);
        let (tone, missing) = (self.tone(is_low, tokens == 0), limit.saturating_sub(tokens).saturating_sub(reserved));
        html! {
            p.amount {
                strong { (format_number(tokens)) } " of " (pluralize(limit, "token")) " left "
                @if tokens == 0 { (self.limit_reached_badge()) }
            }
            (stacked_bar(&[(tone.class(), missing), ("reserved", reserved)], limit))
            ul.facts {
                @if reserved > 0 { li { (format_number(reserved)) " reserved" } }
                @if debt > 0 { li { (format_number(debt)) " over the limit" } }
                @if let Some(ms) = more_after_ms.filter(|_| tokens < limit) { li { "Next token in " (format_duration(ms)) } }
                @if reset_after_ms > 0 { li { "Refilled in " (format_duration(reset_after_ms)) } }
            }
        }
    }

    fn render_quota_or_slots(&self, limit: u64) -> Markup {
        let UsageBody { remaining, debt, reset_after_ms, period, algorithm, billing, .. } = self.usage;
        let (is_slots, used, reserved) = (algorithm == "concurrency", self.used(), self.reserved_units());
        let percent = (u128::from(used) * 100).checked_div(limit.into()).unwrap_or(0) as u64;
        let tone = self.tone(percent >= WARN_AT_PERCENT, remaining == 0);
        html! {
            p.amount {
                strong { (format_number(used)) } @if limit > 0 { " of " (format_number(limit)) } @if is_slots { " in use" } @else { " used" } " "
                @if remaining == 0 { (self.limit_reached_badge()) } @else if limit > 0 { span.share { (percent) "%" } }
            }
            @if limit > 0 { (stacked_bar(&[(tone.class(), self.usage.used), ("reserved", reserved)], limit)) }
            ul.facts {
                @if self.overage_cap != UNLIMITED && limit > 0 { li { (format_number(remaining)) " remaining" } }
                @if let Some(billing) = billing {
                    @if billing.credits > 0 || limit == 0 { li { (pluralize(billing.credits, "credit")) " left" } }
                    @if billing.prepaid > 0 { li { (format_number(billing.prepaid)) " paid by credits" } }
                    @if (1..UNLIMITED).contains(&self.overage_cap) {
                        li { (format_number(billing.overage)) " of " (format_number(self.overage_cap)) " overage" }
                    } @else if billing.overage > 0 || self.overage_cap > 0 {
                        li { (format_number(billing.overage)) " overage" }
                    }
                }
                @if reserved > 0 { li { "Includes " (format_number(reserved)) " reserved" } }
                @if debt > 0 { li { (format_number(debt)) " over the limit" } }
                @if let Some(period) = period.filter(|_| limit > 0) {
                    li.period { "Resets in " (format_duration(reset_after_ms)) ", " (instant_in_zone(period.end, &self.zone)) }
                } @else if limit > 0 && !is_slots && reset_after_ms > 0 {
                    li { "Resets in " (format_duration(reset_after_ms)) }
                }
            }
        }
    }
}
