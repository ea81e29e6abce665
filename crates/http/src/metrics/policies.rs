//! Counts the checks of each enforced policy. Callers choose the names, so their number is bounded.

use std::collections::HashMap;

use parking_lot::RwLock;
use prometheus_client::{
    metrics::{counter::Counter, family::Family},
    registry::Registry,
};

use crate::bounds::POLICY_LABELS_MAX;

/// The counters of denied and of allowed items, by policy.
type CountersByPolicy = HashMap<String, [Counter; 2]>;

pub(super) struct PolicyCounters {
    family: Family<[(&'static str, String); 2], Counter>,
    /// Stored policies and inline rates have separate bounds, so that neither can crowd out the others. A check finds
    /// its counter here without allocating a label.
    known: [RwLock<CountersByPolicy>; 2],
}

impl PolicyCounters {
    pub(super) fn register(registry: &mut Registry) -> PolicyCounters {
        let family = Family::default();
        let help = format!(
            "Check items under an enforced policy or an inline rate, by policy and outcome: allowed or denied. After \
             {POLICY_LABELS_MAX} policies, and as many rates, the label is empty"
        );
        registry.register("policy_checks", help, family.clone());
        PolicyCounters { family, known: Default::default() }
    }

    pub(super) fn record(&self, policy: &str, is_allowed: bool) {
        let known = &self.known[usize::from(policy.starts_with('='))];
        let count = |known: &CountersByPolicy| {
            let counters = known.get(policy).or_else(|| known.get(""));
            counters.map(|counters| counters[usize::from(is_allowed)].inc())
        };
        if count(&known.read()).is_some() {
            return;
        }
        let mut known = known.write();
        let name = if known.len() < POLICY_LABELS_MAX { policy } else { "" };
        let counters = ["denied", "allowed"].map(|outcome| {
            let labels = [("policy", name.trim_start_matches('=').to_owned()), ("outcome", outcome.to_owned())];
            self.family.get_or_create(&labels).clone()
        });
        known.insert(name.to_owned(), counters);
        count(&known);
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::encoding::text::encode;

    use super::*;

    #[test]
    fn inline_rates_beyond_the_bound_share_a_label_and_leave_policies_theirs() {
        let (mut registry, mut text) = (Registry::default(), String::new());
        let counters = PolicyCounters::register(&mut registry);
        (0..POLICY_LABELS_MAX + 7).for_each(|amount| counters.record(&format!("={amount}/s"), true));
        counters.record("login", false);
        counters.record("=0/s", true);
        encode(&mut text, &registry).unwrap();
        for sample in [r#""",outcome="allowed"} 7"#, r#""login",outcome="denied"} 1"#, r#""0/s",outcome="allowed"} 2"#]
        {
            assert!(text.contains(&format!("{{policy={sample}\n")), "{sample}");
        }
    }
}
