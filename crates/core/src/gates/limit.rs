//! A limit of a route: what a request counts against, under which plan, and what its answer does to its cost.

use serde::{Deserialize, Serialize};

use super::{
    HashSecret, KeyTemplate, Part, Parts, PlanError,
    gate::{find, is_default},
};
use crate::limits::{PlanChoice, PolicyName};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LimitSpec {
    pub policy: PolicyName,
    pub key: KeyTemplate,
    /// This is an estimate if the limit has [`LimitOptions::settle`].
    pub cost: u64,
    /// Format 3.
    #[serde(default, skip_serializing_if = "is_default")]
    pub options: LimitOptions,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LimitOptions {
    /// The name of a plan, or the claim or the header of a trusted proxy that has it.
    pub plan: Option<KeyTemplate>,
    pub settle: Option<CostSource>,
    /// An answer with another status costs nothing. Empty: all statuses count.
    pub counts: Vec<u16>,
}

/// Where the answer of an API says what the call has cost.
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
    /// Returns whether the cost is only known from the answer.
    pub fn awaits_answer(&self) -> bool {
        self.settle.is_some() || !self.counts.is_empty()
    }

    /// Returns the plan if it is the same for all requests.
    pub fn fixed_plan(&self) -> Option<&str> {
        self.plan.as_ref().filter(|plan| plan.slots().next().is_none()).map(KeyTemplate::as_str)
    }
}

impl LimitSpec {
    pub(super) fn templates(&self) -> impl Iterator<Item = &KeyTemplate> {
        [&self.key].into_iter().chain(&self.options.plan)
    }

    /// Returns the plan that a request names. A client can't choose its own.
    pub(super) fn plan(&self, parts: &impl Parts, secret: &HashSecret) -> Result<PlanChoice, PlanError> {
        let Some(template) = &self.options.plan else { return Ok(PlanChoice::Assigned) };
        let name = match template.only_slot() {
            None => Some(template.as_str().into()),
            Some(slot) if matches!(slot.part, Part::Claim(_)) || parts.is_from_trusted_proxy() => {
                find(parts, &slot.part)?.and_then(|value| slot.filter(value, secret))
            }
            Some(_) => None,
        };
        let name = name.filter(|name| PolicyName::parse(name).is_ok());
        Ok(name.map_or(PlanChoice::Assigned, |name| PlanChoice::IfKnown(name.into_owned())))
    }
}
