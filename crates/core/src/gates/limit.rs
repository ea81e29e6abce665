//! A limit of a route: which policy, key and plan a request counts against, and how the response changes its cost.

use serde::{Deserialize, Serialize, Serializer};

use super::{
    HashSecret, KeyPart, KeyTemplate, PlanError, RequestPartLookup, gate::is_default, request_plan::find_part,
};
use crate::limits::{Override, PlanChoice, PolicyName, PolicySpec};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LimitSpec {
    pub policy: PolicyName,
    pub key: KeyTemplate,
    /// The cost of a request. It is only an estimate if the limit has [`LimitOptions::settle`].
    pub cost: u64,
    /// Further options. Old rows lack them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub options: LimitOptions,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub struct LimitOptions {
    /// The name of a plan, or the JWT claim or trusted proxy's header that carries the name.
    pub plan: Option<KeyTemplate>,
    pub settle: Option<CostSource>,
    /// The response statuses that are charged; any other status costs nothing. If the list is empty, all are charged.
    pub counts: Vec<u16>,
    /// The options for metering LLM tokens.
    #[serde(default)]
    pub tokens: TokenOptions,
    /// A response with one of these statuses resets the key's counter.
    #[serde(default)]
    pub resets: Vec<u16>,
}

/// Fields are encoded by position, so only trailing fields can be omitted.
impl Serialize for LimitOptions {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let LimitOptions { plan, settle, counts, tokens, resets } = self;
        match (is_default(tokens), resets.is_empty()) {
            (true, true) => (plan, settle, counts).serialize(serializer),
            (false, true) => (plan, settle, counts, tokens).serialize(serializer),
            (_, false) => (plan, settle, counts, tokens, resets).serialize(serializer),
        }
    }
}

/// The options for metering LLM tokens, for a limit with [`LimitOptions::settle`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenOptions {
    pub estimate: Option<CostEstimate>,
    /// Whether the gate asks the upstream to include the usage in a stream. With `None`, it asks only on the paths of
    /// completions.
    pub include_usage: Option<bool>,
    /// Whether a request may ask the upstream to work in the background. `None` allows it, and only gates that an
    /// earlier release has stored have that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub background: Option<bool>,
}

/// How to estimate a request's cost: the greatest number in the parts `from`, clamped to `min` and `max`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CostEstimate {
    pub from: Vec<KeyTemplate>,
    pub min: u64,
    pub max: u64,
}

impl CostEstimate {
    /// Parses one value into an estimate. Servers read 0, -1 and unparsable values as unlimited, so those get the
    /// maximum.
    fn parse_cost(&self, text: &str) -> u64 {
        let number = text.trim().parse::<f64>().ok().filter(|number| *number > 0.0);
        number.map_or(self.max, |number| (number.ceil() as u64).min(self.max).max(self.min))
    }

    fn parse_field(&self, name: &str, fields: &[(String, String)]) -> Option<u64> {
        fields.iter().filter(|(path, _)| path.eq_ignore_ascii_case(name)).map(|(_, text)| self.parse_cost(text)).max()
    }

    /// Returns the names of the fields in the body that it reads.
    pub fn field_names(&self) -> impl Iterator<Item = &str> {
        let parts = self.from.iter().flat_map(KeyTemplate::placeholders).map(|slot| &slot.part);
        parts.filter_map(|part| if let KeyPart::Body(name) = part { Some(name.as_str()) } else { None })
    }

    /// Returns the greatest estimate among these fields of a body.
    pub fn in_fields(&self, fields: &[(String, String)]) -> Option<u64> {
        self.field_names().filter_map(|name| self.parse_field(name, fields)).max()
    }
}

/// Where the upstream's response reports the real cost of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CostSource {
    Header,
    OpenAi,
    Anthropic,
    Gemini,
}

impl CostSource {
    pub const ALL: [CostSource; 4] =
        [CostSource::Header, CostSource::OpenAi, CostSource::Anthropic, CostSource::Gemini];

    pub fn as_str(self) -> &'static str {
        match self {
            CostSource::Header => "header",
            CostSource::OpenAi => "openai",
            CostSource::Anthropic => "anthropic",
            CostSource::Gemini => "gemini",
        }
    }
}

impl LimitOptions {
    /// Returns whether the cost is only known from the response.
    pub fn cost_depends_on_response(&self) -> bool {
        self.settle.is_some() || !self.counts.is_empty()
    }

    /// Makes the statuses in `resets` cost nothing, for a check whose key must not be reset.
    pub(super) fn make_reset_statuses_free(&mut self) {
        let counts = |status: &u16| self.counts.is_empty() || self.counts.contains(status);
        self.counts = (100..600).filter(counts).filter(|status| !self.resets.contains(status)).collect();
    }

    /// Returns the name of an option that is set and needs the upstream's response.
    pub fn field_needing_response(&self) -> Option<&'static str> {
        let fields = [
            ("settle", self.settle.is_some()),
            ("counts", !self.counts.is_empty()),
            ("resets", !self.resets.is_empty()),
        ];
        fields.into_iter().find_map(|(name, is_used)| is_used.then_some(name))
    }

    /// Returns whether the cost is in the body of the response.
    pub fn reads_usage_from_body(&self) -> bool {
        self.settle.is_some_and(|source| source != CostSource::Header)
    }

    /// Returns whether an upgrade to a WebSocket would evade the cost that the response should report.
    pub fn websocket_evades_cost(&self) -> bool {
        self.reads_usage_from_body()
            || (self.settle.is_some() && !self.counts.is_empty() && !self.counts.contains(&101))
    }

    /// Returns the estimate if it reads the request's body.
    pub fn estimate_from_body(&self) -> Option<&CostEstimate> {
        self.tokens.estimate.as_ref().filter(|estimate| estimate.field_names().next().is_some())
    }

    /// Returns the plan if it is the same for all requests.
    pub fn fixed_plan(&self) -> Option<&str> {
        self.plan.as_ref().filter(|plan| plan.placeholders().next().is_none()).map(KeyTemplate::as_str)
    }
}

impl LimitSpec {
    pub(super) fn templates(&self) -> impl Iterator<Item = &KeyTemplate> {
        [&self.key]
            .into_iter()
            .chain(&self.options.plan)
            .chain(self.options.tokens.estimate.iter().flat_map(|it| &it.from))
    }

    /// Returns what a request costs, or its estimate. `early_fields` are those in the start of a body that is streamed.
    /// If they have no estimate, it may come later, so the maximum is reserved.
    pub(super) fn cost(
        &self,
        parts: &impl RequestPartLookup,
        early_fields: Option<&[(String, String)]>,
    ) -> Result<u64, PlanError> {
        let Some(estimate) = &self.options.tokens.estimate else { return Ok(self.cost) };
        let (mut greatest, mut otherwise) = (None, self.cost);
        for slot in estimate.from.iter().flat_map(KeyTemplate::placeholders) {
            greatest = greatest.max(match (&slot.part, early_fields) {
                (KeyPart::Body(name), Some(fields)) => {
                    otherwise = estimate.max;
                    estimate.parse_field(name, fields)
                }
                (part, _) => find_part(parts, part)?.map(|text| estimate.parse_cost(&text)),
            });
        }
        Ok(greatest.unwrap_or(otherwise))
    }

    /// Returns a warning, to follow "the cost", for the default limit and for each plan that is too small to ever admit
    /// this cost. Credits may still pay for any cost.
    pub(super) fn never_admitted_warnings(&self, policy: &PolicySpec) -> Vec<String> {
        let (name, fixed) = (self.policy.as_str(), self.options.fixed_plan());
        let word = if policy.kind.is_rate() { "burst" } else { "limit" };
        let default = Override::Limit { rate: policy.rate, burst: policy.burst };
        let default = (fixed.is_none() && !policy.denies_default).then_some((None, &default));
        let plans = policy.plans.iter().filter(|(plan, _)| fixed.is_none_or(|fixed| fixed == *plan));
        let why = |(plan, given): (Option<&str>, &Override)| {
            let Override::Limit { burst: burst @ 1.., .. } = *given else { return None };
            let under = match plan {
                Some(plan) => format!(" under the plan {plan:?}"),
                None => if policy.plans.is_empty() { "" } else { " without a plan" }.to_owned(),
            };
            let is_small = self.cost > burst.saturating_add(policy.overage("", plan));
            is_small.then(|| format!("is never admitted{under}, because {name:?} has a {word} of {burst}"))
        };
        default.into_iter().chain(plans.map(|(plan, given)| (Some(plan.as_str()), given))).filter_map(why).collect()
    }

    /// Returns the plan for a request. It comes only from sources that a client can't choose.
    pub(super) fn plan(&self, parts: &impl RequestPartLookup, secret: &HashSecret) -> Result<PlanChoice, PlanError> {
        let Some(template) = &self.options.plan else {
            let reported =
                parts.identity().filter(|_| self.key.uses_part(&KeyPart::Account)).and_then(|it| it.plan.as_ref());
            return Ok(reported.map_or(PlanChoice::Assigned, |plan| PlanChoice::IfKnown(plan.to_string())));
        };
        let name = match template.only_placeholder() {
            None => Some(template.as_str().into()),
            Some(slot) if matches!(slot.part, KeyPart::Claim(_)) || parts.is_from_trusted_proxy() => {
                find_part(parts, &slot.part)?.and_then(|value| slot.apply_filters(value, secret))
            }
            Some(_) => None,
        };
        let name = name.filter(|name| PolicyName::parse(name).is_ok());
        Ok(name.map_or(PlanChoice::Assigned, |name| PlanChoice::IfKnown(name.into_owned())))
    }
}
