//! Assigns plans to keys, and reads their usage.

use std::time::Duration;

use percent_encoding::utf8_percent_encode;
use reqwest::Method;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::json;

use crate::{Billing, Error, Onceward, PATH_SEGMENT, Period, billing::key_path, calls::ApiCall};

/// A change to a key's plan or anchor. Fields that aren't set stay as they are.
#[derive(Debug, Clone, Copy, Serialize)]
pub struct Assign<'a> {
    key: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    plan: Option<Option<&'a str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    anchor: Option<Option<&'a str>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Assignment {
    pub plan: Option<String>,
    /// The instant from which the key's periods count, in RFC 3339.
    pub anchor: Option<String>,
}

/// A key's usage of its limit.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Usage {
    /// `token_bucket`, `sliding_window`, `calendar` or `concurrency`.
    pub algorithm: String,
    /// The plan that the key is counted under. It is `None` for the default.
    pub plan: Option<String>,
    /// Whether the key is never counted.
    pub exempt: bool,
    pub limit: u64,
    /// The units that are spent and still count, or the slots in use.
    pub used: u64,
    pub remaining: u64,
    /// The units reserved by checks that are not settled yet.
    pub reserved: u64,
    /// The units used beyond the limit, which must be paid off before the next admission.
    pub debt: u64,
    /// The time until the bucket is full again, or the quota is renewed.
    #[serde(rename = "reset_after_ms", deserialize_with = "milliseconds")]
    pub reset_after: Duration,
    /// The current period, if the policy is a quota.
    pub period: Option<Period>,
    pub assignment: Option<Assignment>,
    /// The billing details, if the policy is a quota with credits or overage.
    pub billing: Option<Billing>,
}

fn milliseconds<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
    u64::deserialize(from).map(Duration::from_millis)
}

impl<'a> Assign<'a> {
    pub fn key(key: &'a str) -> Assign<'a> {
        Assign { key, plan: None, anchor: None }
    }

    /// Sets the key's plan. `None` removes it.
    pub fn plan(self, plan: impl Into<Option<&'a str>>) -> Assign<'a> {
        Assign { plan: Some(plan.into()), ..self }
    }

    /// Sets the day and time at which the key's quota periods begin, like `2026-01-31T00:00:00Z` or `2026-01-31`.
    /// `None` removes the anchor.
    pub fn anchor(self, anchor: impl Into<Option<&'a str>>) -> Assign<'a> {
        Assign { anchor: Some(anchor.into()), ..self }
    }
}

impl Onceward {
    /// Returns a key's usage of its limit, without taking any tokens. With a `plan`, it reports the usage under that
    /// plan, as a check that names it would.
    pub async fn usage(&self, policy: &str, key: &str, plan: Option<&str>) -> Result<Usage, Error> {
        let query = plan.map(|plan| format!("?plan={}", utf8_percent_encode(plan, PATH_SEGMENT))).unwrap_or_default();
        let (routing_key, path) = (format!("{policy}\n{key}"), key_path(policy, key) + &query);
        self.call(&ApiCall::new(&routing_key, Method::GET, &path, None)).await?.expect(&[200])?.parse()
    }

    /// Gives up to 1000 keys a plan or an anchor.
    pub async fn assign(&self, policy: &str, assignments: &[Assign<'_>]) -> Result<(), Error> {
        let path = format!("/v1/policies/{}/assignments", utf8_percent_encode(policy, PATH_SEGMENT));
        self.request(Method::POST, &path, Some(&json!({ "assignments": assignments }))).await?.expect(&[200])?;
        Ok(())
    }
}
