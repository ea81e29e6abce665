//! The keys that were refused in the last day, with a row for each limit and key.
//!
//! All limits share one budget of memory. When it is spent, the limit that takes the most forgets its oldest rows. So
//! one limit alone can use all of it, and a flood under one never takes another below an equal share.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashMap},
};

use onceward_core::limits::{AddressKeys, Reason};
use serde::{Deserialize, Serialize};

use crate::Checked;

pub const REFUSALS_KEPT_MS: u64 = 86_400_000;
/// The rows in one list.
pub const REFUSALS_SHOWN: usize = 200;
/// Beyond this many limits, the one that has refused longest ago is forgotten.
const LIMITS_MAX: usize = 200;
/// The budget. While a table is rebuilt, the old one takes up to as much again.
const BYTES_MAX: usize = 11 << 20;
/// What a row takes besides its texts: its slot in a table that may be less than half full, and two allocations.
const ROW_BYTES: usize = 184;

/// The refusals of one key under one limit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refused {
    pub policy: String,
    pub key: String,
    /// These requests were let through.
    pub is_shadow: bool,
    /// The plan and the reason are those of the last refusal. An outage has no reason.
    pub plan: Option<String>,
    pub names_plan: bool,
    pub reason: Option<Reason>,
    pub count: u64,
    pub first_ms: u64,
    pub last_ms: u64,
}

/// Selects keys by a text in them, in any case. An IPv6 address also selects the keys with its /64.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Search {
    pub text: String,
    /// The text must be a whole part of the key: `cus_1` is one of `view:cus_1`, but not of `cus_12` or `cus_1_eu`.
    pub only_parts: bool,
    /// From format 8 on.
    #[serde(default, skip_serializing_if = "Selection::is_default")]
    pub selection: Selection,
}

/// Selects the limit of the rows, and their order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Selection {
    /// A policy, or a rate with or without its `=`.
    pub policy: Option<String>,
    /// The rows with the most refusals come first, instead of the latest.
    pub by_count: bool,
    /// Only requests that a shadow has let through.
    pub only_shadow: bool,
}

impl Search {
    /// Returns the texts of which a matching key contains one, in lower case.
    pub fn texts(&self) -> Vec<String> {
        let Texts { given, of_client } = Texts::of(self);
        of_client.into_iter().chain([given]).collect()
    }

    /// Returns how well a key matches, if it does.
    pub fn match_in(&self, key: &str) -> Option<Match> {
        Texts::of(self).match_in(key).filter(|it| *it == Match::Part || !self.only_parts)
    }
}

impl Selection {
    fn is_default(&self) -> bool {
        *self == Selection::default()
    }

    fn has(&self, policy: &str) -> bool {
        self.policy.as_deref().is_none_or(|wanted| wanted.trim_start_matches('=') == policy.trim_start_matches('='))
    }

    fn has_rows(&self, policy: &str, is_shadow: bool) -> bool {
        self.has(policy) && (is_shadow || !self.only_shadow)
    }

    fn rank(&self, count: u64, last_ms: u64) -> Reverse<(u64, u64)> {
        Reverse((if self.by_count { count } else { 0 }, last_ms))
    }
}

/// The refusals that a search has found.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefusalList {
    /// Keys that have the text as a whole part come first, and then the latest or the most frequent.
    pub rows: Vec<Refused>,
    /// There are more than [`REFUSALS_SHOWN`].
    pub has_more: bool,
    /// The limits that have forgotten refusals of the last day, with the time of the latest of those.
    pub forgotten: BTreeMap<String, u64>,
    /// The same for limits that are forgotten altogether.
    pub limits_forgotten_ms: Option<u64>,
}

#[derive(Debug, Default)]
pub(crate) struct Refusals {
    /// The rows of enforced checks and those of shadows, each by policy.
    shares: [HashMap<String, Share>; 2],
    bytes: usize,
    limits_forgotten_ms: u64,
}

/// The rows of one limit.
#[derive(Debug, Default)]
struct Share {
    rows: HashMap<Box<str>, Row>,
    bytes: usize,
    last_ms: u64,
    forgotten_ms: u64,
}

#[derive(Debug)]
struct Row {
    plan: Option<Box<str>>,
    names_plan: bool,
    reason: Option<Reason>,
    count: u64,
    first_ms: u64,
    last_ms: u64,
}

fn is_recent(at_ms: u64, now_ms: u64) -> bool {
    at_ms > now_ms.saturating_sub(REFUSALS_KEPT_MS)
}

fn bytes_of(key: &str, plan: Option<&str>) -> usize {
    ROW_BYTES + key.len() + plan.map_or(0, str::len)
}

impl Refusals {
    pub(crate) fn note(&mut self, checked: Checked<'_>, reason: Option<Reason>, now_ms: u64) {
        let side = usize::from(checked.is_shadow);
        let share = match self.shares[side].get_mut(checked.policy) {
            Some(share) => share,
            None => {
                self.make_room_for_limit();
                self.shares[side].entry(checked.policy.to_owned()).or_default()
            }
        };
        let before = share.bytes;
        share.note(checked, reason, now_ms);
        self.bytes = self.bytes - before + share.bytes;
        if self.bytes > BYTES_MAX
            && let Some(largest) = self.shares.iter_mut().flat_map(HashMap::values_mut).max_by_key(|it| it.bytes)
        {
            self.bytes -= largest.bytes;
            largest.forget_oldest();
            self.bytes += largest.bytes;
        }
    }

    fn all(&self) -> impl Iterator<Item = (bool, &String, &Share)> {
        let sides = [false, true].into_iter().zip(&self.shares);
        sides.flat_map(|(is_shadow, shares)| shares.iter().map(move |(policy, share)| (is_shadow, policy, share)))
    }

    fn make_room_for_limit(&mut self) {
        let oldest = self.all().min_by_key(|(.., share)| share.last_ms).filter(|_| self.all().count() >= LIMITS_MAX);
        let Some((side, policy)) = oldest.map(|(is_shadow, policy, _)| (usize::from(is_shadow), policy.clone())) else {
            return;
        };
        if let Some(share) = self.shares[side].remove(&policy) {
            self.bytes -= share.bytes;
            self.limits_forgotten_ms = self.limits_forgotten_ms.max(share.last_ms);
        }
    }

    pub(crate) fn list(&self, search: &Search, now_ms: u64) -> RefusalList {
        let (text, mut list, mut found) = (Texts::of(search), RefusalList::default(), Vec::new());
        let selection = &search.selection;
        for (is_shadow, policy, share) in
            self.all().filter(|(is_shadow, policy, _)| selection.has_rows(policy, *is_shadow))
        {
            if is_recent(share.forgotten_ms, now_ms) {
                list.note_forgotten(policy.clone(), share.forgotten_ms);
            }
            for (key, row) in share.rows.iter().filter(|(_, row)| is_recent(row.last_ms, now_ms)) {
                let place = text.match_in(key).filter(|it| *it == Match::Part || !search.only_parts);
                found.extend(
                    place.map(|place| ((place, selection.rank(row.count, row.last_ms)), is_shadow, policy, key, row)),
                );
            }
        }
        found.sort_unstable_by_key(|(order, ..)| *order);
        list.has_more = found.len() > REFUSALS_SHOWN;
        for (_, is_shadow, policy, key, row) in found.into_iter().take(REFUSALS_SHOWN) {
            let (policy, key, plan) = (policy.clone(), key.to_string(), row.plan.as_deref().map(str::to_owned));
            let Row { names_plan, reason, count, first_ms, last_ms, .. } = *row;
            list.rows.push(Refused { policy, key, is_shadow, plan, names_plan, reason, count, first_ms, last_ms });
        }
        RefusalList { limits_forgotten_ms: Some(self.limits_forgotten_ms).filter(|at| is_recent(*at, now_ms)), ..list }
    }
}

impl Share {
    fn note(&mut self, Checked { key, plan, names_plan, .. }: Checked<'_>, reason: Option<Reason>, now_ms: u64) {
        self.last_ms = self.last_ms.max(now_ms);
        let Some(row) = self.rows.get_mut(key) else {
            let row =
                Row { plan: plan.map(Box::from), names_plan, reason, count: 1, first_ms: now_ms, last_ms: now_ms };
            self.rows.insert(key.into(), row);
            self.bytes += bytes_of(key, plan);
            return;
        };
        if !is_recent(row.last_ms, now_ms) {
            (row.count, row.first_ms) = (0, now_ms);
        }
        if row.plan.as_deref() != plan {
            self.bytes = self.bytes - bytes_of(key, row.plan.as_deref()) + bytes_of(key, plan);
            row.plan = plan.map(Box::from);
        }
        (row.names_plan, row.reason, row.count) = (names_plan, reason, row.count + 1);
        (row.first_ms, row.last_ms) = (row.first_ms.min(now_ms), row.last_ms.max(now_ms));
    }

    /// Forgets a quarter of the rows. The table is built anew, because one never shrinks by itself.
    fn forget_oldest(&mut self) {
        let mut rows = Vec::from_iter(std::mem::take(&mut self.rows));
        let kept = rows.len() * 3 / 4;
        rows.select_nth_unstable_by_key(kept, |(_, row)| Reverse(row.last_ms));
        self.forgotten_ms = self.forgotten_ms.max(rows[kept].1.last_ms);
        rows.truncate(kept);
        self.bytes = rows.iter().map(|(key, row)| bytes_of(key, row.plan.as_deref())).sum();
        self.rows = rows.into_iter().collect();
    }
}

/// How a key has a text, the better way first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Match {
    /// No letter or digit stands next to the text.
    Part,
    Within,
}

/// What a search looks for, in lower case.
struct Texts {
    given: String,
    /// If that ends with an address: the keys of that client, also as a gate escapes one inside a longer key.
    of_client: Vec<String>,
}

impl Texts {
    fn of(search: &Search) -> Texts {
        let keys = AddressKeys::of(&search.text).into_iter();
        let of_client = keys.flat_map(|it| [it.at_gate.replace(':', "%3A"), it.at_gate, it.in_middleware]);
        Texts { given: search.text.to_lowercase(), of_client: of_client.map(|key| key.to_lowercase()).collect() }
    }

    fn match_in(&self, key: &str) -> Option<Match> {
        let has_client = self.of_client.iter().any(|text| match_of(key, text) == Some(Match::Part));
        if has_client { Some(Match::Part) } else { match_of(key, &self.given) }
    }
}

/// `text` is in lower case.
fn match_of(key: &str, text: &str) -> Option<Match> {
    if text.is_empty() {
        return Some(Match::Within);
    }
    let key = key.to_lowercase();
    let is_of_id = |char: char| char.is_alphanumeric() || "_-.@+".contains(char);
    let kind = |(at, _)| match key[..at].ends_with(is_of_id) || key[at + text.len()..].starts_with(is_of_id) {
        true => Match::Within,
        false => Match::Part,
    };
    key.match_indices(text).map(kind).min()
}

impl RefusalList {
    /// Adds what another node has found for the same search. That node may not have known the selection.
    pub fn add(&mut self, other: RefusalList, search: &Search) {
        let selection = &search.selection;
        for row in other.rows.into_iter().filter(|row| selection.has_rows(&row.policy, row.is_shadow)) {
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
        let text = Texts::of(search);
        self.rows.sort_by_cached_key(|row| (text.match_in(&row.key), selection.rank(row.count, row.last_ms)));
        self.has_more |= other.has_more || self.rows.len() > REFUSALS_SHOWN;
        self.rows.truncate(REFUSALS_SHOWN);
        other
            .forgotten
            .into_iter()
            .filter(|(policy, _)| selection.has(policy))
            .for_each(|(policy, at_ms)| self.note_forgotten(policy, at_ms));
        self.limits_forgotten_ms = self.limits_forgotten_ms.max(other.limits_forgotten_ms);
    }

    fn note_forgotten(&mut self, policy: String, at_ms: u64) {
        let known = self.forgotten.entry(policy).or_default();
        *known = at_ms.max(*known);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{CheckOutcome, tests::checked};

    const AT: u64 = 1_800_000_000_000;

    fn refuse(refusals: &mut Refusals, policy: &str, key: &str, at_ms: u64) {
        refusals.note(checked(policy, key, CheckOutcome::Denied(Some(Reason::Rate))), Some(Reason::Rate), at_ms);
    }

    fn search(text: &str) -> Search {
        Search { text: text.to_owned(), ..Search::default() }
    }

    fn keys(list: &RefusalList) -> Vec<&str> {
        list.rows.iter().map(|row| row.key.as_str()).collect()
    }

    #[test]
    fn the_rows_of_two_nodes_add_up_and_last_for_a_day() {
        let (mut one, mut other, all) = (Refusals::default(), Refusals::default(), search(""));
        refuse(&mut one, "api", "ann", AT + 1);
        refuse(&mut one, "api", "ann", AT + 2);
        refuse(&mut other, "api", "ann", AT);
        refuse(&mut other, "api", "bob", AT + 3);
        let mut list = one.list(&all, AT + 3);
        list.add(other.list(&all, AT + 3), &all);
        let rows = Vec::from_iter(list.rows.iter().map(|it| (&*it.key, it.count, it.first_ms, it.last_ms)));
        assert_eq!(rows, [("bob", 1, AT + 3, AT + 3), ("ann", 3, AT, AT + 2)]);

        let tomorrow = AT + 2 + REFUSALS_KEPT_MS;
        assert_eq!(keys(&one.list(&all, tomorrow - 1)), ["ann"]);
        assert_eq!(one.list(&all, tomorrow), RefusalList::default());
        refuse(&mut one, "api", "ann", tomorrow);
        assert_eq!(one.list(&all, tomorrow).rows[0].count, 1);
    }

    #[test]
    fn a_search_without_a_selection_has_the_bytes_of_format_7() {
        assert_eq!(onceward_core::codec::encode(&search("a")), onceward_core::codec::encode(&("a", false)));
    }

    #[test]
    fn a_customer_is_found_among_many_with_longer_ids() {
        let mut refusals = Refusals::default();
        refuse(&mut refusals, "=5/d", "View:cus_1", AT);
        (0..1_000).for_each(|n| refuse(&mut refusals, "=5/d", &format!("View:cus_1{n}"), AT + 1));
        ["cus_1_eu", "eu-cus_1", "cus_1@b.example"].into_iter().for_each(|key| refuse(&mut refusals, "=5/d", key, AT));
        let list = refusals.list(&search("CUS_1"), AT + 1);
        assert_eq!((keys(&list)[0], list.rows.len(), list.has_more), ("View:cus_1", REFUSALS_SHOWN, true));
        assert_eq!(keys(&refusals.list(&Search { only_parts: true, ..search("cus_1") }, AT + 1)), ["View:cus_1"]);
    }

    #[test]
    fn a_flood_under_one_limit_spares_the_others_and_stays_within_the_budget() {
        let mut refusals = Refusals::default();
        for (limit, key) in (1..LIMITS_MAX).flat_map(|limit| (0..100).map(move |key| (limit, key))) {
            refuse(&mut refusals, &format!("calm-{limit}"), &format!("{limit}:{key}"), AT);
        }
        for n in 0..1_000_000 {
            refuse(&mut refusals, "flooded", &format!("bot-{n}"), AT + n);
        }
        let tables = refusals.all().map(|(.., it)| it.rows.capacity() * 8 / 7 * (size_of::<(Box<str>, Row)>() + 1));
        let texts = refusals.all().flat_map(|(.., it)| it.rows.keys()).map(|key| key.len().next_multiple_of(16));
        assert!(tables.chain(texts).sum::<usize>() <= BYTES_MAX);
        let found = |text| refusals.list(&Search { only_parts: true, ..search(text) }, AT + 1_000_000);
        assert_eq!([found("7").rows.len(), found("bot-999999").rows.len(), found("bot-0").rows.len()], [200, 1, 0]);
        assert!(refusals.all().all(|(_, policy, share)| policy == "flooded" || share.rows.len() == 100));
        assert_eq!(Vec::from_iter(found("7").forgotten.into_keys()), ["flooded"]);
        assert_eq!(found("7").limits_forgotten_ms, None);

        refuse(&mut refusals, "one-more", "k", AT + 1_000_000);
        assert_eq!(refusals.list(&search("k"), AT + 1_000_000).limits_forgotten_ms, Some(AT));
    }
}
