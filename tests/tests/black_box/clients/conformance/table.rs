//! Reads the files in `tests/clients/conformance`. `tests/clients/README.md` explains their fields.

use std::{collections::BTreeMap, fs};

use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Map, Value};

use crate::clients::ROOT;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Table {
    pub policies: Map<String, Value>,
    pub setups: BTreeMap<String, Setup>,
    #[serde(skip)]
    pub rules: Vec<Rule>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Setup {
    pub layers: Vec<Value>,
    pub gate: Option<Map<String, Value>>,
    #[serde(default)]
    pub gate_fields: Map<String, Value>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rule {
    pub rule: String,
    pub setup: String,
    /// Each becomes a [`Step`] once it is known who takes it.
    #[serde(default)]
    pub steps: Vec<Map<String, Value>>,
    #[serde(default)]
    pub while_down: Vec<Map<String, Value>>,
}

/// A request, and what must come of it.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Step {
    pub times: Option<usize>,
    pub method: Option<String>,
    pub path: Option<String>,
    pub user: Value,
    pub key: Value,
    pub headers: Map<String, Value>,
    pub body: Option<String>,
    pub chunked: bool,
    pub handler: Map<String, Value>,
    pub gets: Value,
    pub has: BTreeMap<String, Option<String>>,
    pub json: Map<String, Value>,
    pub used: BTreeMap<String, u64>,
    pub events: Option<usize>,
    pub invoiced: BTreeMap<String, bool>,
}

impl Table {
    pub fn read() -> Table {
        Table { rules: read("rules.yaml"), ..read("setups.yaml") }
    }
}

fn read<T: DeserializeOwned>(name: &str) -> T {
    let text = fs::read_to_string(format!("{ROOT}/tests/clients/conformance/{name}")).unwrap();
    serde_saphyr::from_str(&text).unwrap_or_else(|error| panic!("{name}: {error}"))
}

impl Step {
    /// Returns the step as it is for an application with these labels, with the placeholders replaced.
    pub fn new(written: &Map<String, Value>, labels: &[&str], placeholders: &[(&str, String)]) -> Step {
        let mut fields = written.clone();
        let exceptions = fields.remove("except").unwrap_or_default();
        fields.extend(labels.iter().filter_map(|label| exceptions[label].as_object().cloned()).flatten());
        let mut text = Value::Object(fields).to_string();
        for (placeholder, value) in placeholders {
            text = text.replace(placeholder, value);
        }
        while let Some((before, after)) = text.split_once(" bytes>") {
            let (before, count) = before.rsplit_once('<').unwrap();
            text = format!("{before}{}{after}", "x".repeat(count.parse().unwrap()));
        }
        serde_json::from_str(&text).unwrap_or_else(|error| panic!("{written:?}: {error}"))
    }
}
