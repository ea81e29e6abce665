//! Warns when an operator names a key that real requests probably never have.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use onceward_core::{
    gates::{EnteredKey, unmatched_key_warning},
    limits::{AddressKeys, CheckItem, Policy},
};
use onceward_http::json::truncate_for_error;
use tracing::warn;

use crate::{Services, now_ms};

/// The minimum interval between a node's log messages about missed exemptions.
const LOG_EVERY_MS: u64 = 600_000;

/// Returns a warning with the reason and the remedy, if requests probably never have this key.
pub fn unlikely_key_warning(services: &Services, policy: &Policy, key: &str) -> Option<String> {
    let gates = services.node.local_gates();
    let gates: Vec<_> = gates.iter().flat_map(|gates| gates.all()).map(Arc::as_ref).collect();
    let at_gate = unmatched_key_warning(&gates, policy.name.as_str(), EnteredKey::Key(key));
    at_gate.map(|why| format!("{:?} {why}", truncate_for_error(key))).or_else(|| AddressKeys::spelling_hint(key))
}

/// Returns a warning if a denied key like `login:10.0.0.1` contains an address that the policy exempts.
pub fn missed_exemption_warning(policy: &Policy, key: &str) -> Option<String> {
    let address = policy.spec.exempt.trailing_exempt_address(key)?;
    Some(format!(
        "{:?} has refused {address} although it is exempt, because the address is only a part of the key; an exemption \
         holds for whole keys, so limit by the address alone, without a scope",
        policy.name.as_str()
    ))
}

/// Logs denials of exempt addresses, at a limited rate. These can't be detected when the policy is written, because the
/// scope that middleware adds to a key only shows in checks.
#[derive(Default)]
pub(crate) struct ExemptDenialLogger {
    next_ms: AtomicU64,
}

impl ExemptDenialLogger {
    pub(crate) fn record_denial(&self, services: &Services, item: &CheckItem) {
        if item.key.contains([':', ' '])
            && let Some(policy) =
                services.node.cached_policy(&item.policy).filter(|it| !it.spec.exempt.patterns().is_empty())
            && now_ms() >= self.next_ms.load(Ordering::Relaxed)
            && let Some(warning) = missed_exemption_warning(&policy, &item.key)
        {
            self.next_ms.store(now_ms() + LOG_EVERY_MS, Ordering::Relaxed);
            warn!("{warning}");
        }
    }
}
