//! Prepaid credits, and the history of what keys were charged in each period.

use percent_encoding::utf8_percent_encode;
use reqwest::Method;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::{Error, Onceward, PATH_SEGMENT, calls::ApiCall};

/// The largest page size for a list of periods.
const PERIODS_MAX: u32 = 1_000;

/// A purchase of prepaid units.
#[derive(Debug, Clone, Copy, Serialize)]
pub struct Credits<'a> {
    id: &'a str,
    amount: u64,
    expires_at: Option<&'a str>,
}

/// The billing details of a quota that has credits or overage.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Billing {
    /// The units that the plan includes in each period. It is `None` if the key is denied.
    pub allowance: Option<u64>,
    /// The prepaid units that are left.
    pub credits: u64,
    /// The prepaid units that were spent in this period.
    pub prepaid: u64,
    /// The units that were admitted as overage in this period.
    pub overage: u64,
}

/// The units that a key was charged in one period.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct ChargedPeriod {
    /// The start of the period, as an RFC 3339 instant. `end` has the same format.
    pub start: String,
    pub end: String,
    /// The plan of the last charge. It is `None` for the default.
    pub plan: Option<String>,
    /// The units that the plan included in the period.
    pub limit: u64,
    pub charged: u64,
    /// The credits that were spent.
    pub prepaid: u64,
    pub overage: u64,
    /// Whether the numbers can't change any more.
    #[serde(rename = "final")]
    pub is_final: bool,
}

impl<'a> Credits<'a> {
    /// Creates a purchase. `purchase_id` identifies it, like the id of its payment. Each id adds credits to a key only
    /// once.
    pub fn new(purchase_id: &'a str, amount: u64) -> Credits<'a> {
        Credits { id: purchase_id, amount, expires_at: None }
    }

    /// Sets when the unused credits expire, like `2027-01-31T00:00:00Z` or `2027-01-31`.
    pub fn expires_at(self, time: &'a str) -> Credits<'a> {
        Credits { expires_at: Some(time), ..self }
    }
}

pub(crate) fn key_path(policy: &str, key: &str) -> String {
    format!("/v1/limits/{}/{}", utf8_percent_encode(policy, PATH_SEGMENT), utf8_percent_encode(key, PATH_SEGMENT))
}

impl Onceward {
    /// Adds prepaid units to a key. Returns the credits that the key has now.
    pub async fn add_credits(&self, policy: &str, key: &str, credits: Credits<'_>) -> Result<u64, Error> {
        #[derive(Deserialize)]
        struct CreditResponse {
            credits: u64,
        }
        let path = format!("{}/credits", key_path(policy, key));
        let answer = self.call(&ApiCall::post(&format!("{policy}\n{key}"), &path, &json!(credits))).await?;
        Ok(answer.expect(&[200, 201])?.parse::<CreditResponse>()?.credits)
    }

    /// Returns what a key was charged in each of its latest 1000 periods, newest first.
    pub async fn history(&self, policy: &str, key: &str) -> Result<Vec<ChargedPeriod>, Error> {
        #[derive(Deserialize)]
        struct PeriodPage {
            data: Vec<ChargedPeriod>,
        }
        let path = format!("{}/periods?limit={PERIODS_MAX}", key_path(policy, key));
        let answer = self.call(&ApiCall::new(&format!("{policy}\n{key}"), Method::GET, &path, None)).await?;
        Ok(answer.expect(&[200])?.parse::<PeriodPage>()?.data)
    }
}
