//! PolicyDraft: a specification as somebody wrote it, and every fault that it has.

use std::collections::BTreeMap;

use super::parse_error::quoted;
use super::{
    Algorithm, Calendar, Escrow, Exemptions, OnUnavailable, Override, PeriodUnit, PolicyKind, PolicyName, PolicySpec,
    Rate, RateUnit,
};
use crate::codec;
use crate::limits::bounds::{
    BURST_MAX, EXEMPT_MAX, KEY_BYTES_MAX, OVERRIDES_MAX, PLANS_MAX, SPEC_BYTES_MAX, THRESHOLDS_MAX, TIMEOUT_MS_DEFAULT,
    TIMEOUT_MS_MAX, TIMEOUT_MS_MIN,
};

const HAS_NO_BURST: &str = "whose limit is the amount in its rate: leave it out";

/// The fields of `PUT /v1/policies/{policy}` as they come; `None` where one is missing.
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
    /// The caller has made sure that the zone exists.
    pub time_zone: Option<String>,
    pub notify_at: Vec<u64>,
    pub plans: BTreeMap<String, OverrideDraft>,
    pub default: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OverrideDraft {
    /// A text: only `deny` is one.
    Text(String),
    Limit {
        rate: Option<String>,
        burst: Option<u64>,
    },
    Slots {
        limit: u64,
    },
}

/// What is wrong with a field and what is allowed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FieldError {
    pub field: String,
    pub message: String,
}

/// The value of `algorithm`. A quota has the unit of the first rate that was read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Counting {
    Bucket(Algorithm),
    Quota(Option<PeriodUnit>),
    Slots,
}

/// Takes the value, or keeps the fault and a stand-in so that the other fields are looked at too.
struct Faults(Vec<FieldError>);

impl Faults {
    fn add(&mut self, field: impl Into<String>, message: impl Into<String>) {
        self.0.push(FieldError { field: field.into(), message: message.into() });
    }

    /// One of a few words, the first of which is the default.
    fn choice<T: Copy>(&mut self, field: &str, given: Option<&str>, choices: &[(&str, T)]) -> T {
        let Some(given) = given else { return choices[0].1 };
        let words: Vec<_> = choices.iter().map(|(word, _)| *word).collect();
        let at = words.iter().position(|word| *word == given);
        if at.is_none() {
            self.add(field, format!("{} is not one of {}", quoted(given), words.join(", ")));
        }
        choices[at.unwrap_or(0)].1
    }

    fn key(&mut self, field: &str, what: &str, key: &str) {
        if key.is_empty() || key.len() > KEY_BYTES_MAX {
            self.add(field, format!("{what} is 1 to {KEY_BYTES_MAX} bytes, this one has {}", key.len()));
        }
    }

    /// The limit of a policy, a plan or an override, in the fields that its kind has.
    fn limit_of(
        &mut self,
        at: &str,
        kind: &mut Counting,
        (rate, burst, slots): (Option<&str>, Option<u64>, Option<u64>),
    ) -> Option<(Rate, u64)> {
        if slots.is_some() && *kind != Counting::Slots {
            self.add(format!("{at}limit"), "is only for the algorithm concurrency: give a rate instead");
            return None;
        }
        match kind {
            Counting::Bucket(algorithm) => self.limit(at, *algorithm, rate, burst),
            Counting::Quota(unit) => self.quota(at, unit, rate, burst),
            Counting::Slots => {
                for (field, _) in [("rate", rate.is_some()), ("burst", burst.is_some())].iter().filter(|it| it.1) {
                    self.add(format!("{at}{field}"), "is not for concurrency, which has a limit: leave it out");
                }
                let slots = slots.filter(|slots| (1..=BURST_MAX).contains(slots));
                if slots.is_none() {
                    self.add(format!("{at}limit"), format!("is required for concurrency: 1 to {BURST_MAX} slots"));
                }
                slots.map(|amount| (Rate { amount, every: 1, unit: RateUnit::Day }, amount))
            }
        }
    }

    fn quota(
        &mut self,
        at: &str,
        unit: &mut Option<PeriodUnit>,
        rate: Option<&str>,
        burst: Option<u64>,
    ) -> Option<(Rate, u64)> {
        if burst.is_some() {
            self.add(format!("{at}burst"), format!("is not for a calendar, {HAS_NO_BURST}"));
        }
        let message = match rate.map(PeriodUnit::read) {
            None => "is required: write it like 1000/day, 5000/week or 100000/month".to_owned(),
            Some(Err(error)) => error.to_string(),
            Some(Ok((rate, _))) if rate.amount > BURST_MAX => format!("a quota is at most {BURST_MAX}"),
            Some(Ok((rate, own))) => match *unit.get_or_insert(own) {
                unit if unit == own => return Some((rate, rate.amount)),
                unit => format!("must be per {unit}, like the other rates of this policy"),
            },
        };
        self.add(format!("{at}rate"), message);
        None
    }

    /// An override or a plan at the path `at`.
    fn given(&mut self, at: &str, kind: &mut Counting, draft: OverrideDraft) -> Option<Override> {
        let (rate, burst, slots) = match draft {
            OverrideDraft::Text(word) if word == "deny" => return Some(Override::Deny),
            OverrideDraft::Text(word) => {
                let allowed = "else it is an object with rate and burst, or with limit";
                self.add(at, format!("{} is not \"deny\"; {allowed}", quoted(&word)));
                return None;
            }
            OverrideDraft::Limit { rate, burst } => (rate, burst, None),
            OverrideDraft::Slots { limit } => (None, None, Some(limit)),
        };
        let (rate, burst) = self.limit_of(&format!("{at}."), kind, (rate.as_deref(), burst, slots))?;
        Some(Override::Limit { rate, burst })
    }

    /// A rate and the capacity that goes with it; `at` is the path of the object they stand in, empty or ending in a dot.
    fn limit(&mut self, at: &str, algorithm: Algorithm, rate: Option<&str>, burst: Option<u64>) -> Option<(Rate, u64)> {
        let rate = rate.ok_or_else(|| "is required: write it like 2/s, 100/min, 1000 per day or 5000/15min".to_owned());
        let rate = rate.and_then(|text| text.parse::<Rate>().map_err(|error| error.to_string()));
        let rate = rate.map_err(|message| self.add(format!("{at}rate"), message)).ok();
        let is_window = algorithm == Algorithm::SlidingWindow;
        let mut fault = |field, message| self.add(format!("{at}{field}"), message);
        match burst {
            Some(_) if is_window => fault("burst", format!("is not for a sliding_window, {HAS_NO_BURST}")),
            Some(0) => fault("burst", format!("is 1 to {BURST_MAX}; to block a key, give it the override \"deny\"")),
            Some(burst) if burst > BURST_MAX => fault("burst", format!("is 1 to {BURST_MAX}, not {burst}")),
            _ if burst.is_some() || rate.is_none_or(|rate| rate.amount <= BURST_MAX) => {}
            _ if is_window => fault("rate", format!("a sliding_window's limit is at most {BURST_MAX}")),
            _ => fault(
                "burst",
                format!("is required where the amount in the rate is above {BURST_MAX}: 1 to {BURST_MAX}"),
            ),
        }
        rate.map(|rate| (rate, burst.unwrap_or(rate.amount)))
    }
}

impl PolicyDraft {
    /// The specification, or all that is wrong with it.
    pub fn check(self) -> Result<PolicySpec, Vec<FieldError>> {
        let mut faults = Faults(Vec::new());
        let kinds = [
            ("token_bucket", Counting::Bucket(Algorithm::TokenBucket)),
            ("sliding_window", Counting::Bucket(Algorithm::SlidingWindow)),
            ("calendar", Counting::Quota(None)),
            ("concurrency", Counting::Slots),
        ];
        let mut kind = faults.choice("algorithm", self.algorithm.as_deref(), &kinds);
        let denies_default = self.default.is_some();
        faults.choice("default", self.default.as_deref(), &[("deny", ())]);
        let own = (self.rate.as_deref(), self.burst, self.limit);
        let limit = if denies_default { None } else { faults.limit_of("", &mut kind, own) };
        let (local, allow, deny) =
            (("local", OnUnavailable::Local), ("allow", OnUnavailable::Allow), ("deny", OnUnavailable::Deny));
        let (auto, off) = (("auto", Escrow::Auto), ("off", Escrow::Off));
        let (modes, escrows): (&[_], &[_]) = match kind {
            Counting::Bucket(_) => (&[local, allow, deny], &[auto, off]),
            Counting::Quota(_) => (&[deny, allow, local], &[off]),
            Counting::Slots => (&[deny, allow], &[off]),
        };
        let on_unavailable = faults.choice("on_unavailable", self.on_unavailable.as_deref(), modes);
        let escrow = faults.choice("escrow", self.escrow.as_deref(), escrows);
        let timeout_ms = timeout(&mut faults, self.timeout_ms);
        let exempt = exemptions(&mut faults, self.exempt);
        let overrides = overrides(&mut faults, &mut kind, self.overrides);
        let has_plan = self.plans.values().any(|plan| !matches!(plan, OverrideDraft::Text(_)));
        if denies_default && (own != (None, None, None) || !has_plan) {
            faults.add("default", "stands instead of rate, burst and limit, and needs a plan that is not \"deny\"");
        }
        let plans = plans(&mut faults, &mut kind, limit.map(|(rate, _)| rate), self.plans);
        let kind = policy_kind(&mut faults, kind, self.time_zone, self.notify_at);
        let limit = limit.or_else(|| limits_of(&plans).map(|(_, limit)| limit).min_by_key(|(_, burst)| *burst));
        let Some((rate, burst)) = limit.filter(|_| faults.0.is_empty()) else { return Err(faults.0) };

        let spec = PolicySpec {
            kind,
            rate,
            burst,
            plans,
            denies_default,
            on_unavailable,
            timeout_ms,
            exempt,
            overrides,
            escrow,
        };
        let bytes = codec::encode(&spec).len();
        if bytes > SPEC_BYTES_MAX {
            let message = format!("exempt and overrides take {bytes} bytes together, {SPEC_BYTES_MAX} are allowed");
            return Err(vec![FieldError { field: "overrides".into(), message }]);
        }
        Ok(spec)
    }
}

fn timeout(faults: &mut Faults, given: Option<u64>) -> u32 {
    let ms = given.unwrap_or(TIMEOUT_MS_DEFAULT.into());
    if !(TIMEOUT_MS_MIN.into()..=TIMEOUT_MS_MAX.into()).contains(&ms) {
        faults.add("timeout_ms", format!("is {TIMEOUT_MS_MIN} to {TIMEOUT_MS_MAX}, not {ms}"));
    }
    ms as u32
}

fn exemptions(faults: &mut Faults, patterns: Vec<String>) -> Exemptions {
    if patterns.len() > EXEMPT_MAX {
        faults.add("exempt", format!("has {} entries, {EXEMPT_MAX} are allowed", patterns.len()));
        return Exemptions::default();
    }
    for (index, pattern) in patterns.iter().enumerate() {
        faults.key(&format!("exempt[{index}]"), "a key or prefix", pattern);
    }
    Exemptions::from(patterns)
}

fn policy_kind(faults: &mut Faults, kind: Counting, time_zone: Option<String>, mut notify_at: Vec<u64>) -> PolicyKind {
    let Counting::Quota(unit) = kind else {
        let given = [("time_zone", time_zone.is_some()), ("notify_at", !notify_at.is_empty())];
        given.iter().filter(|it| it.1).for_each(|(field, _)| faults.add(*field, "is only for the algorithm calendar"));
        return match kind {
            Counting::Bucket(Algorithm::TokenBucket) => PolicyKind::TokenBucket,
            Counting::Bucket(Algorithm::SlidingWindow) => PolicyKind::SlidingWindow,
            _ => PolicyKind::Slots,
        };
    };
    notify_at.sort_unstable();
    notify_at.dedup();
    if notify_at.len() > THRESHOLDS_MAX || notify_at.iter().any(|percent| !(1..=100).contains(percent)) {
        faults.add("notify_at", format!("is a list of at most {THRESHOLDS_MAX} percentages from 1 to 100"));
    }
    PolicyKind::Quota(Box::new(Calendar {
        // Without a unit, a rate has a fault.
        unit: unit.unwrap_or(PeriodUnit::Month),
        time_zone: time_zone.unwrap_or_else(|| "UTC".to_owned()),
        notify_at: notify_at.into_iter().map(|percent| percent as u8).collect(),
    }))
}

fn plans(
    faults: &mut Faults,
    kind: &mut Counting,
    default: Option<Rate>,
    drafts: BTreeMap<String, OverrideDraft>,
) -> BTreeMap<String, Override> {
    let mut checked = BTreeMap::new();
    if drafts.len() > PLANS_MAX {
        faults.add("plans", format!("has {} entries, {PLANS_MAX} are allowed", drafts.len()));
        return checked;
    }
    for (name, draft) in drafts {
        let at = format!("plans[{}]", quoted(&name));
        if let Err(error) = PolicyName::parse(&name) {
            faults.add(&at, format!("the name {error}"));
        }
        checked.extend(faults.given(&at, kind, draft).map(|given| (name, given)));
    }
    // A shorter window would forget what a key has used of a longer one.
    let mut first = default;
    for (name, (rate, _)) in limits_of(&checked).filter(|_| *kind == Counting::Bucket(Algorithm::SlidingWindow)) {
        if let first = *first.get_or_insert(rate)
            && first.window_us() != rate.window_us()
        {
            faults.add(format!("plans[{}].rate", quoted(name)), format!("must have the same window as {first}"));
        }
    }
    checked
}

fn limits_of(plans: &BTreeMap<String, Override>) -> impl Iterator<Item = (&str, (Rate, u64))> {
    plans.iter().filter_map(|(name, given)| match *given {
        Override::Limit { rate, burst } => Some((name.as_str(), (rate, burst))),
        Override::Deny => None,
    })
}

fn overrides(
    faults: &mut Faults,
    kind: &mut Counting,
    drafts: BTreeMap<String, OverrideDraft>,
) -> BTreeMap<String, Override> {
    if drafts.len() > OVERRIDES_MAX {
        faults.add("overrides", format!("has {} entries, {OVERRIDES_MAX} are allowed", drafts.len()));
        return BTreeMap::new();
    }
    let mut checked = BTreeMap::new();
    for (key, draft) in drafts {
        let at = format!("overrides[{}]", quoted(&key));
        faults.key(&at, "a key", &key);
        checked.extend(faults.given(&at, kind, draft).map(|given| (key, given)));
    }
    checked
}
