//! The stored layout of a policy specification: the fields of a rate, followed by options that can make it a quota or
//! slots.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize, Serializer};

use super::chain::BucketRules;
use super::{Algorithm, Calendar, Escrow, Exemptions, OnUnavailable, Override, PolicyKind, PolicySpec, Rate};
use crate::codec;

#[derive(Serialize, Deserialize)]
pub(super) struct StoredSpec {
    algorithm: Algorithm,
    rate: Rate,
    burst: u64,
    on_unavailable: OnUnavailable,
    timeout_ms: u32,
    exempt: Exemptions,
    overrides: BTreeMap<String, Override>,
    escrow: Escrow,
    #[serde(default, skip_serializing_if = "codec::is_default")]
    options: StoredOptions,
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct StoredOptions {
    stored_kind: StoredKind,
    plans: BTreeMap<String, Override>,
    denies_default: bool,
    #[serde(default, skip_serializing_if = "codec::is_default")]
    enforcement: Enforcement,
}

/// The settings for shadows and bans.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Enforcement {
    is_shadow: bool,
    ban_ms: u64,
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
enum StoredKind {
    #[default]
    Rate,
    Quota(Box<Calendar>),
    Slots,
}

impl From<StoredSpec> for PolicySpec {
    fn from(stored: StoredSpec) -> PolicySpec {
        let StoredSpec { algorithm, rate, burst, on_unavailable, timeout_ms, exempt, overrides, escrow, options } =
            stored;
        let StoredOptions { stored_kind, plans, denies_default, enforcement: Enforcement { is_shadow, ban_ms } } =
            options;
        let kind = match (stored_kind, algorithm) {
            (StoredKind::Rate, Algorithm::TokenBucket) => PolicyKind::TokenBucket,
            (StoredKind::Rate, Algorithm::SlidingWindow) => PolicyKind::SlidingWindow,
            (StoredKind::Quota(calendar), _) => PolicyKind::Quota(calendar),
            (StoredKind::Slots, _) => PolicyKind::Slots,
        };
        PolicySpec {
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
            is_shadow,
            ban_ms,
        }
    }
}

impl From<PolicySpec> for StoredSpec {
    fn from(spec: PolicySpec) -> StoredSpec {
        let PolicySpec {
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
            is_shadow,
            ban_ms,
        } = spec;
        let algorithm = kind.algorithm();
        let stored_kind = match kind {
            PolicyKind::TokenBucket | PolicyKind::SlidingWindow => StoredKind::Rate,
            PolicyKind::Quota(calendar) => StoredKind::Quota(calendar),
            PolicyKind::Slots => StoredKind::Slots,
        };
        let options =
            StoredOptions { stored_kind, plans, denies_default, enforcement: Enforcement { is_shadow, ban_ms } };
        StoredSpec { algorithm, rate, burst, on_unavailable, timeout_ms, exempt, overrides, escrow, options }
    }
}

/// Omits trailing fields that have their defaults, so that the bytes stay those that older releases wrote.
impl Serialize for BucketRules {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let BucketRules { placement, for_debits, plans, quota_edits, is_apart } = self;
        match quota_edits {
            _ if *is_apart => (placement, for_debits, plans, quota_edits, is_apart).serialize(serializer),
            None if plans.is_empty() => (placement, for_debits).serialize(serializer),
            None => (placement, for_debits, plans).serialize(serializer),
            Some(_) => (placement, for_debits, plans, quota_edits).serialize(serializer),
        }
    }
}
