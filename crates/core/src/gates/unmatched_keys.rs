//! Detects keys that an operator enters, but that no request at a gate can produce.
//!
//! Exemptions, overrides, plans, credits and bans all apply to a whole key. A gate builds its keys from templates, so
//! the form of a key can show that no template produces it: `sk-ann` is not a hash, and `10.0.0.1` doesn't look like
//! `{route}:{client}`.

use super::{GateSpec, KeyPart, KeyTemplate, LimitSpec, key::KeyPlaceholder};
use crate::{
    limits::{AddressKeys, parse_range, split_trailing_range},
    system::Gate,
};

/// The number of hexadecimal digits of a hash in a key.
const HASH_DIGITS: usize = 32;

/// A key or an exemption that an operator has entered.
#[derive(Debug, Clone, Copy)]
pub enum EnteredKey<'n> {
    Key(&'n str),
    /// An entry of `exempt`, which may also be a prefix or a range.
    Exemption(&'n str),
}

/// Returns a warning with the reason and the remedy, to follow "the key", if gates use the policy but never produce
/// this key.
pub fn unmatched_key_warning(gates: &[&Gate], policy: &str, named: EnteredKey<'_>) -> Option<String> {
    let (EnteredKey::Key(text) | EnteredKey::Exemption(text)) = named;
    let all = gates.iter().flat_map(|gate| gate.spec.limits().map(move |limit| (*gate, limit)));
    let limits: Vec<_> = all.filter(|(_, limit)| limit.policy.as_str() == policy).collect();
    let is_address = parse_range(text).is_some();
    // An operator who enters an address means every key with `{client}`, so one limit that combines it with other parts
    // is enough for a warning.
    let hides_address =
        |key: &KeyTemplate| is_address && key.uses_part(&KeyPart::Client) && key.only_placeholder().is_none();
    let is_produced = limits.iter().any(|(gate, limit)| gate.spec.may_produce_key(limit, named));
    let (gate, limit) =
        limits.iter().find(|(_, it)| hides_address(&it.key)).or(limits.first().filter(|_| !is_produced))?;
    let (name, key) = (gate.name.as_str(), &limit.key);
    let is_by_client = key.only_placeholder().is_some_and(|slot| slot.part == KeyPart::Client && !slot.is_hashed());
    let remedy = match AddressKeys::parse(text) {
        Some(keys) if is_by_client && is_address && matches!(named, EnteredKey::Exemption(_)) => {
            format!("write {}", keys.in_middleware)
        }
        Some(keys) if key.uses_part(&KeyPart::Client) && is_by_client == is_address && keys.at_gate != text => {
            format!("its key for that client is {}", keys.at_gate)
        }
        None if is_address && is_by_client => "only exempt takes a range".to_owned(),
        keys if is_address || (keys.is_none() && split_trailing_range(text).is_some()) => {
            "an address holds only for a limit whose whole key is {client}".to_owned()
        }
        _ if key.uses_part(&KeyPart::Account) => {
            format!("`onceward gate account {name}` names the account of a credential")
        }
        _ => "`onceward limit refused` shows keys as the gate writes them".to_owned(),
    };
    Some(format!("is never the key of the limit by {key} in the gate {name:?}; {remedy}"))
}

impl GateSpec {
    /// Returns false only if no request can have such a key under this limit.
    fn may_produce_key(&self, limit: &LimitSpec, named: EnteredKey<'_>) -> bool {
        let (EnteredKey::Key(text) | EnteredKey::Exemption(text)) = named;
        let is_pattern = matches!(named, EnteredKey::Exemption(_));
        let is_hex = |text: &str| text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        let has_client_as_written = AddressKeys::parse(text).is_some_and(|keys| keys.at_gate == text);
        let slot = limit.key.only_placeholder().and_then(|slot| match slot.part {
            KeyPart::Account if !slot.is_hashed() => self.account_placeholder(),
            _ => Some(slot),
        });
        match (slot, text.strip_suffix('*').filter(|_| is_pattern)) {
            (slot, Some(prefix)) => is_hex(prefix) || !slot.is_some_and(KeyPlaceholder::is_hashed),
            // Any key that is too long becomes its hash.
            _ if text.len() == HASH_DIGITS && is_hex(text) => true,
            (Some(slot), None) if slot.is_hashed() => false,
            (Some(slot), None) if slot.part == KeyPart::Client => {
                parse_range(text).is_some() && ((is_pattern && text.contains('/')) || has_client_as_written)
            }
            _ if limit.key.only_placeholder().is_some() => true,
            _ if limit.key.uses_part(&KeyPart::Client)
                && split_trailing_range(text).is_some()
                && !has_client_as_written =>
            {
                false
            }
            _ => parse_range(text).is_none() && limit.key.literals().all(|literal| text.contains(literal)),
        }
    }
}
