//! Reads and changes the state of rate-limited keys, and turns the result of a check into headers and errors. This file
//! parses the names of policies and keys, and finds their shards.

pub mod assignments;
pub mod ban;
pub mod ban_list;
pub mod denial;
pub mod headers;
pub mod key_warnings;
pub mod paging;
pub mod periods;
pub mod refusal_list;
pub mod reset;
pub mod result;
pub mod shadows;
pub mod usage;

use onceward_core::{
    cluster::ShardId,
    format::Capability,
    limits::{
        CheckItem, OnUnavailable, Policy, PolicyName, Rate,
        bounds::{BURST_MAX, KEY_BYTES_MAX},
    },
};
use onceward_http::json::{Field, Validator};

use crate::Services;

impl Services {
    /// Returns whether the named policy is a quota, or may be one that this node hasn't heard of yet.
    pub fn may_be_quota(&self, policy: &str) -> bool {
        Policy::rate_from_implicit_name(policy).is_none()
            && self.node.test_policy(policy, |spec| spec.kind.calendar().is_some()) != Some(false)
    }

    /// Leaves the mark of an address only on the items of quotas, and only if the cluster's format has it.
    pub fn unmark_other_addresses(&self, items: &mut [CheckItem]) {
        for item in items.iter_mut().filter(|item| item.options.is_address) {
            item.options.is_address =
                self.may_be_quota(&item.policy) && self.node.format().supports(Capability::OnlyBilledPeriods);
        }
    }

    /// Returns what a client must know of a check's item to decide by itself while it reaches no node.
    pub fn fallback_hints(&self, policy: &str, key: &str) -> FallbackHints {
        // Most policies have nothing to say, and their checks needn't share a reference count.
        let has_hints = self
            .node
            .test_policy(policy, |spec| spec.on_unavailable != OnUnavailable::Local || !spec.overrides.is_empty());
        let policy = has_hints.filter(|has_hints| *has_hints).and_then(|_| self.node.cached_policy(policy));
        policy.map_or_default(|policy| FallbackHints {
            on_unavailable: match policy.spec.on_unavailable {
                _ if policy.spec.is_shadow => None,
                OnUnavailable::Local => None,
                OnUnavailable::Allow => Some("allow"),
                OnUnavailable::Deny => Some("deny"),
            },
            is_overridden: policy.spec.overrides.contains_key(key),
        })
    }
}

/// What a check's result tells a client for the time when no node responds.
#[derive(Clone, Copy, Default)]
pub struct FallbackHints {
    /// `deny` or `allow` if the policy fails closed or open. It is `None` for `local` and for a shadow.
    pub on_unavailable: Option<&'static str>,
    /// Whether the key has an override, so that its limit says nothing about other keys.
    pub is_overridden: bool,
}

/// Returns the number of data shards. Call it after reading a policy: a node that has returned one is serving, so it
/// knows its shards.
pub fn data_shard_count(services: &Services) -> u16 {
    (services.node.shard_statuses().len() as u16).max(2) - 1
}

pub fn shard_of(services: &Services, policy: &Policy, key: &str) -> ShardId {
    policy.placement.shard(policy.name.as_str(), key, data_shard_count(services))
}

/// Validates the syntax of a policy's name. Whether the policy exists is found out later, when it is looked up.
pub fn parse_policy_name(validator: &mut Validator, field: Field<String>, path: impl Fn() -> String) -> Option<String> {
    let name = validator.required(field, &path, "the name of a policy")?;
    let parsed = PolicyName::parse(&name).map_err(|error| validator.reject(path(), error.to_string()));
    parsed.is_ok().then_some(name)
}

/// Parses an inline rate, and returns the name of the implicit policy for it: a sliding window that is never stored.
pub fn parse_inline_rate(validator: &mut Validator, field: Field<String>, path: impl Fn() -> String) -> Option<String> {
    let text = validator.required(field, &path, "a string like \"100/min\"")?;
    let rate: Rate = text.parse().map_err(|error| validator.reject(path(), format!("{error}"))).ok()?;
    if rate.amount > BURST_MAX {
        validator.reject(path(), format!("must allow at most {BURST_MAX} tokens in its window"));
        return None;
    }
    Some(Policy::implicit_name_for_rate(rate))
}

pub fn parse_key(validator: &mut Validator, field: Field<String>, path: impl Fn() -> String) -> Option<String> {
    const _: () = assert!(KEY_BYTES_MAX == 512);
    validator.text(field.accept_integer(), path, KEY_BYTES_MAX, "a string of 1 to 512 bytes")
}
