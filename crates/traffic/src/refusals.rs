//! A searchable table of the keys that were denied in the last day, with one row per limit and key.
//!
//! All limits share one memory budget. When it is exceeded, the limit that uses the most evicts its oldest rows. So a
//! single limit may use all of it, but a flood under one limit never pushes another below an equal share.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashMap},
};

use onceward_core::limits::{AddressKeys, DenialReason};
use serde::{Deserialize, Serialize};

use crate::{
    CheckedItem,
    day_count::{DayCount, is_recent},
};

pub const REFUSALS_KEPT_MS: u64 = 86_400_000;
/// The most rows that a search returns.
pub const REFUSALS_SHOWN: usize = 200;
/// The most limits that are tracked. Beyond that, the one whose last denial is oldest is evicted.
const LIMITS_MAX: usize = 200;
/// The memory budget for the rows of all limits. While a table is rebuilt, the old one takes up to as much again.
const BYTES_MAX: usize = 11 << 20;
/// The memory overhead of a row beyond its strings and counts: its slot in a hash table that may be less than half
/// full, and its allocations.
const ROW_BYTES: usize = 184;

/// A summary of the last day's denials of one key under one limit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefusedKey {
    pub policy: String,
    pub key: String,
    /// Whether the limit is in shadow mode, so that these requests were let through anyway.
    pub is_shadow: bool,
    /// The key's plan at its last denial. `reason` is from that denial too, and is `None` if an outage caused it.
    pub plan: Option<String>,
    pub names_plan: bool,
    pub reason: Option<DenialReason>,
    pub count: u64,
    pub first_ms: u64,
    pub last_ms: u64,
}

/// A case-insensitive search for denied keys that contain a text. An IPv6 address also matches the keys of its /64
/// prefix.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefusalSearch {
    pub text: String,
    /// Whether the text must be a whole segment of the key: `cus_1` matches `view:cus_1`, but not `cus_12` or
    /// `cus_1_eu`.
    pub only_parts: bool,
    /// The filter and the sort order.
    #[serde(default, skip_serializing_if = "RefusalFilter::is_default")]
    pub selection: RefusalFilter,
}

/// Filters denied keys by their limit, and chooses their sort order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefusalFilter {
    /// The limit to filter by: a policy's name, or a rate with or without its leading `=`.
    pub policy: Option<String>,
    /// Whether to sort by the number of denials, instead of by the time of the last one.
    pub by_count: bool,
    /// Whether to include only denials in shadow mode, whose requests were let through.
    pub only_shadow: bool,
}

impl RefusalSearch {
    /// Returns the search terms in lower case. A matching key contains at least one of them.
    pub fn search_terms(&self) -> Vec<String> {
        let SearchTerms { given, client_keys } = SearchTerms::from_search(self);
        client_keys.into_iter().chain([given]).collect()
    }

    /// Returns how well a key matches the search, or `None` if it doesn't.
    pub fn match_key(&self, key: &str) -> Option<KeyMatch> {
        SearchTerms::from_search(self).match_key(key).filter(|it| *it == KeyMatch::WholeSegment || !self.only_parts)
    }
}

impl RefusalFilter {
    fn is_default(&self) -> bool {
        *self == RefusalFilter::default()
    }

    fn matches_policy(&self, policy: &str) -> bool {
        self.policy.as_deref().is_none_or(|wanted| wanted.trim_start_matches('=') == policy.trim_start_matches('='))
    }

    fn matches_policy_and_mode(&self, policy: &str, is_shadow: bool) -> bool {
        self.matches_policy(policy) && (is_shadow || !self.only_shadow)
    }

    fn sort_key(&self, count: u64, last_ms: u64) -> Reverse<(u64, u64)> {
        Reverse((if self.by_count { count } else { 0 }, last_ms))
    }
}

/// The result of a search for denied keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefusalList {
    /// The matching keys. Those with the text as a whole segment come first. Among equals, real denials come
    /// before a shadow's, and then the latest or most often denied.
    pub rows: Vec<RefusedKey>,
    /// Whether more than [`REFUSALS_SHOWN`] keys have matched.
    pub has_more: bool,
    /// The limits that have evicted denials of the last day, each with the time of the latest evicted denial.
    pub forgotten: BTreeMap<String, u64>,
    /// If whole limits were evicted, the time of their latest denial, provided that it was in the last day.
    pub limits_forgotten_ms: Option<u64>,
}

#[derive(Debug, Default)]
pub(crate) struct RefusalTable {
    /// The denials of each policy: at index 0 for enforced checks, and at index 1 for shadow mode.
    shares: [HashMap<String, LimitRefusals>; 2],
    bytes: usize,
    limits_forgotten_ms: u64,
}

/// The denied keys of one limit, and the memory that they take.
#[derive(Debug, Default)]
struct LimitRefusals {
    rows: HashMap<Box<str>, RefusalRow>,
    bytes: usize,
    last_ms: u64,
    forgotten_ms: u64,
}

#[derive(Debug, Default)]
struct RefusalRow {
    plan: Option<Box<str>>,
    names_plan: bool,
    reason: Option<DenialReason>,
    denials: DayCount,
}

impl RefusalRow {
    fn size_bytes(&self, key: &str) -> usize {
        ROW_BYTES + key.len() + self.plan.as_deref().map_or(0, str::len) + self.denials.heap_bytes()
    }
}

impl RefusalTable {
    pub(crate) fn record(&mut self, checked: CheckedItem<'_>, reason: Option<DenialReason>, now_ms: u64) {
        let side = usize::from(checked.is_shadow);
        let share = match self.shares[side].get_mut(checked.policy) {
            Some(share) => share,
            None => {
                self.evict_limit_if_full();
                self.shares[side].entry(checked.policy.to_owned()).or_default()
            }
        };
        let before = share.bytes;
        share.record(checked, reason, now_ms);
        self.bytes = self.bytes - before + share.bytes;
        if self.bytes > BYTES_MAX
            && let Some(largest) = self.shares.iter_mut().flat_map(HashMap::values_mut).max_by_key(|it| it.bytes)
        {
            self.bytes -= largest.bytes;
            largest.evict_oldest();
            self.bytes += largest.bytes;
        }
    }

    fn iter_limits(&self) -> impl Iterator<Item = (bool, &String, &LimitRefusals)> {
        let sides = [false, true].into_iter().zip(&self.shares);
        sides.flat_map(|(is_shadow, shares)| shares.iter().map(move |(policy, share)| (is_shadow, policy, share)))
    }

    fn evict_limit_if_full(&mut self) {
        let oldest = self
            .iter_limits()
            .min_by_key(|(.., share)| share.last_ms)
            .filter(|_| self.iter_limits().count() >= LIMITS_MAX);
        let Some((side, policy)) = oldest.map(|(is_shadow, policy, _)| (usize::from(is_shadow), policy.clone())) else {
            return;
        };
        if let Some(share) = self.shares[side].remove(&policy) {
            self.bytes -= share.bytes;
            self.limits_forgotten_ms = self.limits_forgotten_ms.max(share.last_ms);
        }
    }

    pub(crate) fn find_matching(&self, search: &RefusalSearch, now_ms: u64) -> RefusalList {
        let (text, mut list, mut found) = (SearchTerms::from_search(search), RefusalList::default(), Vec::new());
        let selection = &search.selection;
        for (is_shadow, policy, share) in
            self.iter_limits().filter(|(is_shadow, policy, _)| selection.matches_policy_and_mode(policy, *is_shadow))
        {
            if is_recent(share.forgotten_ms, now_ms) {
                list.record_eviction(policy.clone(), share.forgotten_ms);
            }
            for (key, row) in &share.rows {
                let Some((count, first_ms)) = row.denials.count_and_first_ms(now_ms) else { continue };
                let key_match = text.match_key(key).filter(|it| *it == KeyMatch::WholeSegment || !search.only_parts);
                found.extend(key_match.map(|key_match| {
                    (
                        (key_match, is_shadow, selection.sort_key(count, row.denials.last_ms)),
                        is_shadow,
                        policy,
                        key,
                        row,
                        count,
                        first_ms,
                    )
                }));
            }
        }
        found.sort_unstable_by_key(|(order, ..)| *order);
        list.has_more = found.len() > REFUSALS_SHOWN;
        for (_, is_shadow, policy, key, row, count, first_ms) in found.into_iter().take(REFUSALS_SHOWN) {
            let (policy, key, plan) = (policy.clone(), key.to_string(), row.plan.as_deref().map(str::to_owned));
            let (names_plan, reason, last_ms) = (row.names_plan, row.reason, row.denials.last_ms);
            list.rows.push(RefusedKey { policy, key, is_shadow, plan, names_plan, reason, count, first_ms, last_ms });
        }
        RefusalList { limits_forgotten_ms: Some(self.limits_forgotten_ms).filter(|at| is_recent(*at, now_ms)), ..list }
    }
}

impl LimitRefusals {
    fn record(
        &mut self,
        CheckedItem { key, plan, names_plan, .. }: CheckedItem<'_>,
        reason: Option<DenialReason>,
        now_ms: u64,
    ) {
        self.last_ms = self.last_ms.max(now_ms);
        let (bytes_before, row) = match self.rows.get_mut(key) {
            Some(row) => (row.size_bytes(key), row),
            None => (0, self.rows.entry(key.into()).or_default()),
        };
        if row.plan.as_deref() != plan {
            row.plan = plan.map(Box::from);
        }
        (row.names_plan, row.reason) = (names_plan, reason);
        row.denials.record(now_ms);
        self.bytes = self.bytes - bytes_before + row.size_bytes(key);
    }

    /// Evicts the oldest quarter of the rows. It rebuilds the hash table, because that never shrinks by itself.
    fn evict_oldest(&mut self) {
        let mut rows = Vec::from_iter(std::mem::take(&mut self.rows));
        let kept = rows.len() * 3 / 4;
        rows.select_nth_unstable_by_key(kept, |(_, row)| Reverse(row.denials.last_ms));
        self.forgotten_ms = self.forgotten_ms.max(rows[kept].1.denials.last_ms);
        rows.truncate(kept);
        self.bytes = rows.iter().map(|(key, row)| row.size_bytes(key)).sum();
        self.rows = rows.into_iter().collect();
    }
}

/// How closely a key matches a search text. The better match sorts first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeyMatch {
    /// The text is a whole segment of the key: no letter, digit or one of `_-.@+` is next to it.
    WholeSegment,
    Substring,
}

/// The terms that a search looks for, in lower case.
struct SearchTerms {
    given: String,
    /// If the search text ends with an IP address, the keys that gates and middleware use for that client. That
    /// includes the escaped form that a gate puts inside a longer key.
    client_keys: Vec<String>,
}

impl SearchTerms {
    fn from_search(search: &RefusalSearch) -> SearchTerms {
        let keys = AddressKeys::parse(&search.text).into_iter();
        let client_keys = keys.flat_map(|it| [it.at_gate.replace(':', "%3A"), it.at_gate, it.in_middleware]);
        SearchTerms {
            given: search.text.to_lowercase(),
            client_keys: client_keys.map(|key| key.to_lowercase()).collect(),
        }
    }

    fn match_key(&self, key: &str) -> Option<KeyMatch> {
        let has_client = self.client_keys.iter().any(|text| match_term(key, text) == Some(KeyMatch::WholeSegment));
        if has_client { Some(KeyMatch::WholeSegment) } else { match_term(key, &self.given) }
    }
}

/// Returns how closely `key` matches `text`, which must be in lower case.
fn match_term(key: &str, text: &str) -> Option<KeyMatch> {
    if text.is_empty() {
        return Some(KeyMatch::Substring);
    }
    let key = key.to_lowercase();
    let is_of_id = |char: char| char.is_alphanumeric() || "_-.@+".contains(char);
    let kind = |(at, _)| match key[..at].ends_with(is_of_id) || key[at + text.len()..].starts_with(is_of_id) {
        true => KeyMatch::Substring,
        false => KeyMatch::WholeSegment,
    };
    key.match_indices(text).map(kind).min()
}

impl RefusalList {
    /// Merges another node's result of the same search into this one.
    pub fn merge(&mut self, other: RefusalList, search: &RefusalSearch) {
        let selection = &search.selection;
        for row in other.rows {
            let name = (&row.policy, &row.key, row.is_shadow);
            let Some(known) = self.rows.iter_mut().find(|it| (&it.policy, &it.key, it.is_shadow) == name) else {
                self.rows.push(row);
                continue;
            };
            (known.count, known.first_ms) = (known.count + row.count, known.first_ms.min(row.first_ms));
            if row.last_ms > known.last_ms {
                (known.last_ms, known.plan, known.reason) = (row.last_ms, row.plan, row.reason);
                known.names_plan = row.names_plan;
            }
        }
        let text = SearchTerms::from_search(search);
        self.rows.sort_by_cached_key(|row| {
            (text.match_key(&row.key), row.is_shadow, selection.sort_key(row.count, row.last_ms))
        });
        self.has_more |= other.has_more || self.rows.len() > REFUSALS_SHOWN;
        self.rows.truncate(REFUSALS_SHOWN);
        other.forgotten.into_iter().for_each(|(policy, at_ms)| self.record_eviction(policy, at_ms));
        self.limits_forgotten_ms = self.limits_forgotten_ms.max(other.limits_forgotten_ms);
    }

    fn record_eviction(&mut self, policy: String, at_ms: u64) {
        let known = self.forgotten.entry(policy).or_default();
        *known = at_ms.max(*known);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{CheckOutcome, tests::checked};

    const AT: u64 = 1_800_000_000_000;

    fn refuse(refusals: &mut RefusalTable, policy: &str, key: &str, at_ms: u64) {
        refusals.record(
            checked(policy, key, CheckOutcome::Denied(Some(DenialReason::Rate))),
            Some(DenialReason::Rate),
            at_ms,
        );
    }

    fn search(text: &str) -> RefusalSearch {
        RefusalSearch { text: text.to_owned(), ..RefusalSearch::default() }
    }

    fn keys(list: &RefusalList) -> Vec<&str> {
        list.rows.iter().map(|row| row.key.as_str()).collect()
    }

    #[test]
    fn refusals_of_two_nodes_are_merged_and_expire_after_a_day() {
        let (mut one, mut other, all) = (RefusalTable::default(), RefusalTable::default(), search(""));
        refuse(&mut one, "api", "ann", AT + 1);
        refuse(&mut one, "api", "ann", AT + 2);
        refuse(&mut other, "api", "ann", AT);
        refuse(&mut other, "api", "bob", AT + 3);
        let mut list = one.find_matching(&all, AT + 3);
        list.merge(other.find_matching(&all, AT + 3), &all);
        let rows = Vec::from_iter(list.rows.iter().map(|it| (&*it.key, it.count, it.first_ms, it.last_ms)));
        assert_eq!(rows, [("bob", 1, AT + 3, AT + 3), ("ann", 3, AT, AT + 2)]);

        let tomorrow = AT + 2 + REFUSALS_KEPT_MS;
        assert_eq!(keys(&one.find_matching(&all, tomorrow - 1)), ["ann"]);
        assert_eq!(one.find_matching(&all, tomorrow), RefusalList::default());
        refuse(&mut one, "api", "ann", tomorrow);
        assert_eq!(one.find_matching(&all, tomorrow).rows[0].count, 1);
    }

    #[test]
    fn search_without_a_filter_is_encoded_as_in_format_7() {
        assert_eq!(onceward_core::codec::encode(&search("a")), onceward_core::codec::encode(&("a", false)));
    }

    #[test]
    fn whole_segment_match_ranks_above_keys_that_only_contain_the_text() {
        let mut refusals = RefusalTable::default();
        refuse(&mut refusals, "=5/d", "View:cus_1", AT);
        (0..1_000).for_each(|n| refuse(&mut refusals, "=5/d", &format!("View:cus_1{n}"), AT + 1));
        ["cus_1_eu", "eu-cus_1", "cus_1@b.example"].into_iter().for_each(|key| refuse(&mut refusals, "=5/d", key, AT));
        let list = refusals.find_matching(&search("CUS_1"), AT + 1);
        assert_eq!((keys(&list)[0], list.rows.len(), list.has_more), ("View:cus_1", REFUSALS_SHOWN, true));
        assert_eq!(
            keys(&refusals.find_matching(&RefusalSearch { only_parts: true, ..search("cus_1") }, AT + 1)),
            ["View:cus_1"]
        );
    }

    #[test]
    fn flood_under_one_limit_evicts_no_other_limits_rows_and_stays_within_the_budget() {
        let mut refusals = RefusalTable::default();
        for (limit, key) in (1..LIMITS_MAX).flat_map(|limit| (0..100).map(move |key| (limit, key))) {
            refuse(&mut refusals, &format!("calm-{limit}"), &format!("{limit}:{key}"), AT);
        }
        for n in 0..1_000_000 {
            refuse(&mut refusals, "flooded", &format!("bot-{n}"), AT + n);
        }
        let tables = refusals
            .iter_limits()
            .map(|(.., it)| it.rows.capacity() * 8 / 7 * (size_of::<(Box<str>, RefusalRow)>() + 1));
        let texts =
            refusals.iter_limits().flat_map(|(.., it)| it.rows.keys()).map(|key| key.len().next_multiple_of(16));
        let counts = refusals.iter_limits().flat_map(|(.., it)| it.rows.values()).map(|row| row.denials.heap_bytes());
        assert!(tables.chain(texts).chain(counts).sum::<usize>() <= BYTES_MAX);
        let found = |text| refusals.find_matching(&RefusalSearch { only_parts: true, ..search(text) }, AT + 1_000_000);
        assert_eq!([found("7").rows.len(), found("bot-999999").rows.len(), found("bot-0").rows.len()], [200, 1, 0]);
        assert!(refusals.iter_limits().all(|(_, policy, share)| policy == "flooded" || share.rows.len() == 100));
        assert_eq!(Vec::from_iter(found("7").forgotten.into_keys()), ["flooded"]);
        assert_eq!(found("7").limits_forgotten_ms, None);

        refuse(&mut refusals, "one-more", "k", AT + 1_000_000);
        assert_eq!(refusals.find_matching(&search("k"), AT + 1_000_000).limits_forgotten_ms, Some(AT));
    }
}
