//! Validates a policy as a user wrote it, and reports all of its errors at once.

use std::{collections::BTreeMap, iter::Take};

use super::parse_error::quoted;
use super::{
    BillingSettings, Calendar, Escrow, Exemptions, OnUnavailable, Override, PeriodUnit, PolicyKind, PolicyName,
    PolicySpec, Rate, RateUnit, UNLIMITED,
};
use crate::codec;
use crate::limits::bounds::{
    BAN_MS_MAX, BAN_MS_MIN, BURST_MAX, EXEMPT_MAX, KEY_BYTES_MAX, OVERRIDES_MAX, PERIODS_MAX, PLANS_MAX,
    SPEC_BYTES_MAX, THRESHOLDS_MAX, TIMEOUT_MS_DEFAULT, TIMEOUT_MS_MAX, TIMEOUT_MS_MIN,
};

const HAS_NO_BURST: &str = "whose limit is the amount in its rate: leave it out";

/// The unvalidated fields of `PUT /v1/policies/{policy}`. A missing field is `None`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PolicyDraft {
    pub algorithm: Option<String>,
    pub rate: Option<String>,
    pub burst: Option<u64>,
    pub on_unavailable: Option<String>,
    pub timeout_ms: Option<u64>,
    pub exempt: Vec<String>,
    pub overrides: BTreeMap<String, OverrideDraft>,
    pub escrow: Option<String>,
    pub limit: Option<u64>,
    /// The name of the time zone. The caller has checked that it exists.
    pub time_zone: Option<String>,
    pub notify_at: Vec<u64>,
    pub plans: BTreeMap<String, OverrideDraft>,
    pub default: Option<String>,
    pub keep_periods: Option<u64>,
    pub overage: Option<u64>,
    pub notify_below: Option<u64>,
    pub shadow: bool,
    pub ban_ms: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OverrideDraft {
    /// A plain string. Only `deny` is valid.
    Text(String),
    Limit {
        rate: Option<String>,
        burst: Option<u64>,
        overage: Option<u64>,
    },
    Slots {
        limit: u64,
    },
}

/// A validation error for one field, which says what is wrong and what is allowed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FieldError {
    pub field: String,
    pub message: String,
}

/// The validator of a policy draft. It records each error and continues with a fallback value, so that the other fields
/// are validated too.
struct DraftValidator {
    errors: Vec<FieldError>,
    kind: PolicyKind,
    /// The period unit of a quota's first rate, which all its other rates must share.
    unit: Option<PeriodUnit>,
}

/// The fields `rate`, `burst` and `limit` of a policy, a plan or an override.
type LimitFields<'a> = (Option<&'a str>, Option<u64>, Option<u64>);

impl PolicyDraft {
    /// Validates the draft, and returns the specification or all errors.
    pub fn validate(self) -> Result<PolicySpec, Vec<FieldError>> {
        use PolicyKind::{Quota, SlidingWindow, Slots, TokenBucket};
        let mut reader = DraftValidator { errors: Vec::new(), kind: TokenBucket, unit: None };
        let kinds = [TokenBucket, SlidingWindow, Quota(Calendar::monthly_utc().into()), Slots];
        reader.kind =
            reader.parse_choice("algorithm", self.algorithm.as_deref(), &kinds.map(|kind| (kind.name(), kind)));
        let denies_default = self.default.is_some();
        reader.parse_choice("default", self.default.as_deref(), &[("deny", ())]);
        let own = (self.rate.as_deref(), self.burst, self.limit);
        let limit = if denies_default { None } else { reader.limit("", own) };
        let (local, allow, deny) =
            (("local", OnUnavailable::Local), ("allow", OnUnavailable::Allow), ("deny", OnUnavailable::Deny));
        let (auto, off) = (("auto", Escrow::Auto), ("off", Escrow::Off));
        let (modes, escrows): (&[_], &[_]) = match reader.kind {
            TokenBucket | SlidingWindow => (&[local, allow, deny], &[auto, off]),
            Quota(_) => (&[deny, allow, local], &[off]),
            Slots => (&[deny, allow], &[off]),
        };
        let on_unavailable = reader.parse_choice("on_unavailable", self.on_unavailable.as_deref(), modes);
        let escrow = reader.parse_choice("escrow", self.escrow.as_deref(), escrows);
        let timeout_ms = reader.timeout_ms(self.timeout_ms);
        let (is_shadow, ban_ms) = reader.parse_shadow_and_ban(self.shadow, self.ban_ms.unwrap_or(0));
        let exempt = reader.parse_exemptions(self.exempt);
        let billing = BillingSettings {
            keep_periods: reader.keep_periods(self.keep_periods),
            overage: reader.overage("overage", self.overage),
            overage_of_plans: reader.parse_overages("plans", &self.plans),
            overage_of_keys: reader.parse_overages("overrides", &self.overrides),
            notify_below: reader.notify_below(self.notify_below),
        };
        if denies_default && billing.overage > 0 {
            reader.add_error("overage", "is for keys without a plan, and those are denied: write it in a plan");
        }
        let overrides = reader
            .parse_overrides_or_plans("overrides", self.overrides, OVERRIDES_MAX, |key| key_length_error("a key", key));
        let has_plan = self.plans.values().any(|plan| !matches!(plan, OverrideDraft::Text(_)));
        if denies_default && (own != (None, None, None) || !has_plan) {
            reader
                .add_error("default", "stands instead of rate, burst and limit, and needs a plan that is not \"deny\"");
        }
        let name_error = |name: &str| PolicyName::parse(name).err().map(|error| format!("the name {error}"));
        let plans = reader.parse_overrides_or_plans("plans", self.plans, PLANS_MAX, name_error);
        reader.require_same_window(limit.map(|(rate, _)| rate), &plans);
        reader.apply_calendar_settings(self.time_zone, self.notify_at, billing);
        let limit = limit.or_else(|| plan_limits(&plans).map(|(_, limit)| limit).min_by_key(|(_, burst)| *burst));
        let Some((rate, burst)) = limit.filter(|_| reader.errors.is_empty()) else { return Err(reader.errors) };

        let spec = PolicySpec {
            kind: reader.kind,
            rate,
            burst,
            plans,
            denies_default,
            on_unavailable,
            timeout_ms,
            exempt,
            overrides,
            escrow,
            is_shadow,
            ban_ms,
        };
        let bytes = codec::encode(&spec).len();
        if bytes > SPEC_BYTES_MAX {
            let message = format!("exempt and overrides take {bytes} bytes together, {SPEC_BYTES_MAX} are allowed");
            return Err(vec![FieldError { field: "overrides".into(), message }]);
        }
        Ok(spec)
    }
}

impl DraftValidator {
    fn add_error(&mut self, field: impl Into<String>, message: impl Into<String>) {
        self.errors.push(FieldError { field: field.into(), message: message.into() });
    }

    /// Parses a field that must be one of a few words. The first choice is the default.
    fn parse_choice<T: Clone>(&mut self, field: &str, given: Option<&str>, choices: &[(&str, T)]) -> T {
        let at = choices.iter().position(|(word, _)| Some(*word) == given);
        if let (Some(given), None) = (given, at) {
            let words: Vec<_> = choices.iter().map(|(word, _)| *word).collect();
            self.add_error(field, format!("{} is not one of {}", quoted(given), words.join(", ")));
        }
        choices[at.unwrap_or(0)].1.clone()
    }

    /// Returns the entries of a list. If there are more than `max`, it records an error and returns none.
    fn check_max_entries<I: ExactSizeIterator>(&mut self, field: &str, entries: I, max: usize) -> Take<I> {
        let is_too_long = entries.len() > max;
        if is_too_long {
            self.add_error(field, format!("has {} entries, {max} are allowed", entries.len()));
        }
        entries.take(if is_too_long { 0 } else { max })
    }

    fn timeout_ms(&mut self, given: Option<u64>) -> u32 {
        let ms = given.unwrap_or(TIMEOUT_MS_DEFAULT.into());
        if !(TIMEOUT_MS_MIN.into()..=TIMEOUT_MS_MAX.into()).contains(&ms) {
            self.add_error("timeout_ms", format!("is {TIMEOUT_MS_MIN} to {TIMEOUT_MS_MAX}, not {ms}"));
        }
        ms as u32
    }

    fn parse_shadow_and_ban(&mut self, is_shadow: bool, ban_ms: u64) -> (bool, u64) {
        for (field, is_given) in [("shadow", is_shadow), ("ban_ms", ban_ms > 0)] {
            if is_given && !self.kind.is_rate() {
                self.add_error(field, "is only for the algorithms token_bucket and sliding_window");
            }
        }
        if ban_ms > 0 && !(BAN_MS_MIN..=BAN_MS_MAX).contains(&ban_ms) {
            self.add_error("ban_ms", format!("is {BAN_MS_MIN} to {BAN_MS_MAX}, or 0 for no bans, not {ban_ms}"));
        }
        (is_shadow, ban_ms)
    }

    fn parse_exemptions(&mut self, patterns: Vec<String>) -> Exemptions {
        for (index, pattern) in self.check_max_entries("exempt", patterns.iter(), EXEMPT_MAX).enumerate() {
            key_length_error("a key or prefix", pattern)
                .into_iter()
                .for_each(|it| self.add_error(format!("exempt[{index}]"), it));
        }
        Exemptions::from(patterns)
    }

    /// Validates the overrides or the plans.
    fn parse_overrides_or_plans(
        &mut self,
        field: &str,
        drafts: BTreeMap<String, OverrideDraft>,
        max: usize,
        name_error: impl Fn(&str) -> Option<String>,
    ) -> BTreeMap<String, Override> {
        let mut checked = BTreeMap::new();
        for (name, draft) in self.check_max_entries(field, drafts.into_iter(), max) {
            let at = format!("{field}[{}]", quoted(&name));
            name_error(&name).into_iter().for_each(|fault| self.add_error(&at, fault));
            checked.extend(self.parse_override_or_plan(&at, &draft).map(|given| (name, given)));
        }
        checked
    }

    /// Validates one override or plan, whose field path is `at`.
    fn parse_override_or_plan(&mut self, at: &str, draft: &OverrideDraft) -> Option<Override> {
        let fields = match draft {
            OverrideDraft::Text(word) if word == "deny" => return Some(Override::Deny),
            OverrideDraft::Text(word) => {
                let allowed = "else it is an object with rate and burst, or with limit";
                self.add_error(at, format!("{} is not \"deny\"; {allowed}", quoted(word)));
                return None;
            }
            OverrideDraft::Limit { rate, burst, .. } => (rate.as_deref(), *burst, None),
            OverrideDraft::Slots { limit } => (None, None, Some(*limit)),
        };
        self.limit(&format!("{at}."), fields).map(|(rate, burst)| Override::Limit { rate, burst })
    }

    /// Validates a rate and its capacity. `at` is the field path of the enclosing object, which is empty or ends in a
    /// dot.
    fn limit(&mut self, at: &str, (rate, burst, slots): LimitFields<'_>) -> Option<(Rate, u64)> {
        let mut fault = |field: &str, message| self.errors.push(FieldError { field: format!("{at}{field}"), message });
        match self.kind {
            PolicyKind::Slots => parse_slots_limit((rate, burst, slots), fault),
            _ if slots.is_some() => {
                fault("limit", "is only for the algorithm concurrency: give a rate instead".to_owned());
                None
            }
            PolicyKind::Quota(_) => {
                burst.iter().for_each(|_| fault("burst", format!("is not for a calendar, {HAS_NO_BURST}")));
                parse_quota_limit(rate, &mut self.unit).map_err(|message| fault("rate", message)).ok()
            }
            _ => parse_bucket_limit(self.kind == PolicyKind::SlidingWindow, rate, burst, fault),
        }
    }

    /// Requires all plans of a sliding window to have the same window length. A shorter window would forget what a key
    /// has used under a longer one.
    fn require_same_window(&mut self, mut first: Option<Rate>, plans: &BTreeMap<String, Override>) {
        for (name, (rate, _)) in plan_limits(plans) {
            let first = *first.get_or_insert(rate);
            if self.kind == PolicyKind::SlidingWindow && first.window_us() != rate.window_us() {
                self.add_error(
                    format!("plans[{}].rate", quoted(name)),
                    format!("must have the same window as {first}"),
                );
            }
        }
    }

    /// Validates a numeric field that only quotas may have. A missing one is 0.
    fn parse_quota_only_number(
        &mut self,
        field: &str,
        given: Option<u64>,
        is_allowed: impl Fn(u64) -> bool,
        allowed: &str,
    ) -> u64 {
        match given {
            Some(_) if self.kind.calendar().is_none() => self.add_error(field, "is only for the algorithm calendar"),
            Some(number) if !is_allowed(number) => self.add_error(field, format!("is {allowed}, not {number}")),
            _ => {}
        }
        given.unwrap_or(0)
    }

    fn keep_periods(&mut self, given: Option<u64>) -> u16 {
        self.parse_quota_only_number(
            "keep_periods",
            given,
            |it| it <= PERIODS_MAX as u64,
            &format!("0 to {PERIODS_MAX}"),
        ) as u16
    }

    fn notify_below(&mut self, given: Option<u64>) -> u64 {
        self.parse_quota_only_number("notify_below", given, |it| it <= BURST_MAX, &format!("0 to {BURST_MAX}"))
    }

    fn overage(&mut self, field: &str, given: Option<u64>) -> u64 {
        let is_allowed = |units| units <= BURST_MAX || units == UNLIMITED;
        self.parse_quota_only_number(field, given, is_allowed, &format!("0 to {BURST_MAX} or \"unlimited\""))
    }

    fn parse_overages(&mut self, field: &str, drafts: &BTreeMap<String, OverrideDraft>) -> BTreeMap<String, u64> {
        let of_draft = |(name, draft): (&String, &OverrideDraft)| {
            let OverrideDraft::Limit { overage, .. } = draft else { return None };
            let units = self.overage(&format!("{field}[{}].overage", quoted(name)), *overage);
            (units > 0).then(|| (name.clone(), units))
        };
        drafts.iter().filter_map(of_draft).collect()
    }

    fn apply_calendar_settings(
        &mut self,
        time_zone: Option<String>,
        mut notify_at: Vec<u64>,
        billing: BillingSettings,
    ) {
        let PolicyKind::Quota(calendar) = &mut self.kind else {
            let given = [("time_zone", time_zone.is_some()), ("notify_at", !notify_at.is_empty())];
            return given
                .iter()
                .filter(|it| it.1)
                .for_each(|it| self.add_error(it.0, "is only for the algorithm calendar"));
        };
        notify_at.sort_unstable();
        notify_at.dedup();
        calendar.billing = billing;
        calendar.unit = self.unit.unwrap_or(calendar.unit);
        calendar.time_zone = time_zone.unwrap_or_else(|| calendar.time_zone.clone());
        calendar.notify_at = notify_at.iter().map(|&percent| percent as u8).collect();
        if notify_at.len() > THRESHOLDS_MAX || notify_at.iter().any(|percent| !(1..=100).contains(percent)) {
            self.add_error("notify_at", format!("is a list of at most {THRESHOLDS_MAX} percentages from 1 to 100"));
        }
    }
}

fn key_length_error(what: &str, key: &str) -> Option<String> {
    let is_wrong = key.is_empty() || key.len() > KEY_BYTES_MAX;
    is_wrong.then(|| format!("{what} is 1 to {KEY_BYTES_MAX} bytes, this one has {}", key.len()))
}

fn parse_bucket_limit(
    is_window: bool,
    rate: Option<&str>,
    burst: Option<u64>,
    mut fault: impl FnMut(&str, String),
) -> Option<(Rate, u64)> {
    let rate = rate.ok_or_else(|| "is required: write it like 2/s, 100/min, 1000 per day or 5000/15min".to_owned());
    let rate = rate.and_then(|text| text.parse::<Rate>().map_err(|error| error.to_string()));
    let rate = rate.map_err(|message| fault("rate", message)).ok();
    match burst {
        Some(_) if is_window => fault("burst", format!("is not for a sliding_window, {HAS_NO_BURST}")),
        Some(0) => fault("burst", format!("is 1 to {BURST_MAX}; to block a key, give it the override \"deny\"")),
        Some(burst) if burst > BURST_MAX => fault("burst", format!("is 1 to {BURST_MAX}, not {burst}")),
        _ if burst.is_some() || rate.is_none_or(|rate| rate.amount <= BURST_MAX) => {}
        _ if is_window => fault("rate", format!("a sliding_window's limit is at most {BURST_MAX}")),
        _ => fault("burst", format!("is required where the amount in the rate is above {BURST_MAX}: 1 to {BURST_MAX}")),
    }
    rate.map(|rate| (rate, burst.unwrap_or(rate.amount)))
}

fn parse_quota_limit(rate: Option<&str>, first_unit: &mut Option<PeriodUnit>) -> Result<(Rate, u64), String> {
    let text = rate.ok_or("is required: write it like 1000/day, 5000/week or 100000/month")?;
    match PeriodUnit::parse_quota(text).map_err(|error| error.to_string())? {
        (rate, _) if rate.amount > BURST_MAX => Err(format!("a quota is at most {BURST_MAX}")),
        (rate, own) => match *first_unit.get_or_insert(own) {
            unit if unit == own => Ok((rate, rate.amount)),
            unit => Err(format!("must be per {unit}, like the other rates of this policy")),
        },
    }
}

fn parse_slots_limit(
    (rate, burst, slots): LimitFields<'_>,
    mut fault: impl FnMut(&str, String),
) -> Option<(Rate, u64)> {
    for (field, _) in [("rate", rate.is_some()), ("burst", burst.is_some())].into_iter().filter(|it| it.1) {
        fault(field, "is not for concurrency, which has a limit: leave it out".to_owned());
    }
    let slots = slots.filter(|slots| (1..=BURST_MAX).contains(slots));
    if slots.is_none() {
        fault("limit", format!("is required for concurrency: 1 to {BURST_MAX} slots"));
    }
    slots.map(|amount| (Rate { amount, every: 1, unit: RateUnit::Day }, amount))
}

fn plan_limits(plans: &BTreeMap<String, Override>) -> impl Iterator<Item = (&str, (Rate, u64))> {
    plans.iter().filter_map(|(name, given)| match *given {
        Override::Limit { rate, burst } => Some((name.as_str(), (rate, burst))),
        Override::Deny => None,
    })
}
