//! The plans that keys are assigned to, and what keys have used.

use std::time::Duration;

use percent_encoding::utf8_percent_encode;
use reqwest::Method;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::json;

use crate::{Billing, Error, Onceward, Period, SEGMENT, billing::key_path, calls::Call};

/// A change of a key's assignment. What it doesn't name stays as it is.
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
    /// An instant of RFC 3339.
    pub anchor: Option<String>,
}

/// What a key has used of its limit.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Usage {
    /// `token_bucket`, `sliding_window`, `calendar` or `concurrency`.
    pub algorithm: String,
    /// It is `None` for the default.
    pub plan: Option<String>,
    /// Whether the key is never counted.
    pub exempt: bool,
    pub limit: u64,
    /// What is spent and still counts, or the slots in use.
    pub used: u64,
    pub remaining: u64,
    /// The estimates of calls that are not settled yet.
    pub reserved: u64,
    /// What has to be paid off before the next admission.
    pub debt: u64,
    /// The time until the bucket is full again, or the quota is renewed.
    #[serde(rename = "reset_after_ms", deserialize_with = "milliseconds")]
    pub reset_after: Duration,
    /// Only a quota has one.
    pub period: Option<Period>,
    pub assignment: Option<Assignment>,
    /// Only a quota with credits or overage has it.
    pub billing: Option<Billing>,
}

fn milliseconds<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
    u64::deserialize(from).map(Duration::from_millis)
}

impl<'a> Assign<'a> {
    pub fn key(key: &'a str) -> Assign<'a> {
        Assign { key, plan: None, anchor: None }
    }

    /// `None` removes the plan.
    pub fn plan(self, plan: impl Into<Option<&'a str>>) -> Assign<'a> {
        Assign { plan: Some(plan.into()), ..self }
    }

    /// The periods of the key's quota begin on this day, at this time: like `2026-01-31T00:00:00Z` or `2026-01-31`.
    /// `None` removes the anchor.
    pub fn anchor(self, anchor: impl Into<Option<&'a str>>) -> Assign<'a> {
        Assign { anchor: Some(anchor.into()), ..self }
    }
}

impl Onceward {
    /// Tells what a key has used of its limit, and takes nothing. With a `plan`, it counts as a check that names it
    /// would.
    pub async fn usage(&self, policy: &str, key: &str, plan: Option<&str>) -> Result<Usage, Error> {
        let query = plan.map(|plan| format!("?plan={}", utf8_percent_encode(plan, SEGMENT))).unwrap_or_default();
        let (about, path) = (format!("{policy}\n{key}"), key_path(policy, key) + &query);
        self.call(&Call::new(&about, Method::GET, &path, None)).await?.expect(&[200])?.parse()
    }

    /// Gives up to 1000 keys a plan or an anchor.
    pub async fn assign(&self, policy: &str, assignments: &[Assign<'_>]) -> Result<(), Error> {
        let path = format!("/v1/policies/{}/assignments", utf8_percent_encode(policy, SEGMENT));
        self.request(Method::POST, &path, Some(&json!({ "assignments": assignments }))).await?.expect(&[200])?;
        Ok(())
    }
}
