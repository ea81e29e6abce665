//! The sections of a configuration file, and the API paths of their entries.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
#[value(rename_all = "snake_case")]
pub enum Section {
    Policies,
    Gates,
    EventTypes,
    EnvoyDomains,
    OperationalEndpoints,
}

impl Section {
    pub const ALL: [Section; 5] =
        [Section::Policies, Section::Gates, Section::EventTypes, Section::EnvoyDomains, Section::OperationalEndpoints];

    /// Returns the section's name in a file, the noun for one of its entries, and its API path.
    fn names_and_path(self) -> (&'static str, &'static str, &'static [&'static str]) {
        match self {
            Section::Policies => ("policies", "policy", &["v1", "policies"]),
            Section::Gates => ("gates", "gate", &["v1", "gates"]),
            Section::EventTypes => ("event_types", "event type", &["api", "v1", "event-type"]),
            Section::EnvoyDomains => ("envoy_domains", "Envoy domain", &["v1", "envoy", "domains"]),
            Section::OperationalEndpoints => {
                ("operational_endpoints", "operational endpoint", &["api", "v1", "operational-webhook", "endpoint"])
            }
        }
    }

    pub fn name(self) -> &'static str {
        self.names_and_path().0
    }

    pub fn entry_noun(self) -> &'static str {
        self.names_and_path().1
    }

    /// Returns the section's API path, followed by the segments `below`.
    pub fn api_path<'p>(self, below: &[&'p str]) -> Vec<&'p str> {
        [self.names_and_path().2, below].concat()
    }
}
