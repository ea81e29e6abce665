//! Checks that the three records of a period agree: its tally in the quota's row, its own row, and its due date.

use std::collections::BTreeMap;

use bytes::Bytes;
use onceward_core::{
    codec::{
        self,
        keys::{self, Kind},
    },
    format::Format,
    limits::{Day, PeriodCharges, PolicyChain, ShardDate, parse_range},
    rows::{ReadRows, Row, Table},
    time::ShardTime,
};
use serde::{Deserialize, de::IgnoredAny as Any};

use super::Shard;

/// The row encoding of a quota. The first field is the revision that created its policy, and the last is its accounting
/// state.
#[derive(Deserialize)]
struct StoredQuota(
    u64,
    Any,
    Any,
    Any,
    Any,
    Any,
    Any,
    Any,
    Any,
    #[serde(default)] Any,
    #[serde(default)] StoredAccounting,
);

#[derive(Default, Deserialize)]
struct StoredAccounting(Any, Vec<StoredTally>, #[serde(default)] Any, #[serde(default)] bool);

/// The row encoding of a tally: its first epoch, its count and its last day, and near the end the day and the date
/// under which it is scheduled.
#[derive(Deserialize)]
struct StoredTally(
    u64,
    Any,
    PeriodCharges,
    Day,
    Any,
    Any,
    Any,
    Any,
    Any,
    Any,
    Option<(Day, u64)>,
    #[serde(default)] Any,
);

#[derive(Deserialize)]
struct StoredCloser(ShardTime, Bytes, #[serde(default)] (Vec<Bytes>, Option<Bytes>));

impl Shard {
    /// Asserts that each period's row is scheduled once, where the closing task will find it in time. From format 8 on,
    /// the open rows of a policy that keeps periods must be exactly those of its tallies, and each final one must also
    /// be listed for its key.
    pub(super) fn assert_tallies_are_scheduled(&self) {
        // At the end of time, every row expires.
        if self.now == u64::MAX {
            return;
        }
        let filed = self.rows_under(&Kind::DuePeriod.prefix());
        let dates: BTreeMap<Bytes, u64> =
            filed.iter().map(|(key, _)| keys::parse_due_period(key).unwrap()).map(|(ms, row)| (row, ms)).collect();
        assert_eq!(dates.len(), filed.len(), "a period is due twice");
        if !filed.is_empty() {
            self.assert_closer_finds(&filed);
        }
        if Format::load(&self.rows).unwrap() < Format::EIGHT {
            return;
        }
        for (row, chain) in [Kind::PolicyChain, Kind::DeletedChain].iter().flat_map(|it| self.rows_under(&it.prefix()))
        {
            let chain: PolicyChain = codec::decode(&chain).unwrap();
            let policy = match Kind::from_key(&row) {
                Some(Kind::PolicyChain) => str::from_utf8(&row[1..]).unwrap(),
                _ => keys::parse_generation_policy(&row).unwrap(),
            };
            if self.can_be_complete(policy, &chain) {
                let (open, named) = (self.open_periods(policy, &chain, &dates), self.scheduled_tallies(policy, &chain));
                for row in open.keys().chain(named.keys()).filter(|row| open.get(*row) != named.get(*row)) {
                    assert!(
                        self.is_recorded_as_lost(row),
                        "{row:?}: {:?}, by its tally {:?}",
                        open.get(row),
                        named.get(row)
                    );
                }
            }
        }
    }

    /// Returns whether a policy keeps periods, has no review pending, and has its time zone on this shard.
    fn can_be_complete(&self, policy: &str, chain: &PolicyChain) -> bool {
        let has = |row: Bytes| self.rows.state.contains_key(&row);
        chain.spec().keep_periods() > 0
            && chain.spec().kind.calendar().is_some_and(|calendar| has(keys::time_zone(&calendar.time_zone)))
            && !has(keys::quota_refresh_scan(policy))
            && !has(keys::deleted_quota_refresh_scan(policy, chain.created_revision))
    }

    fn rows_under(&self, prefix: &[u8]) -> Vec<Row> {
        self.rows.scan(Table::State, prefix, None, usize::MAX).unwrap()
    }

    /// Returns whether the period is recorded as lost, which happens when its policy has had another algorithm for a
    /// while.
    fn is_recorded_as_lost(&self, row: &[u8]) -> bool {
        let keys::PeriodKey { policy, created_revision, last_day, .. } = keys::parse_period(row).unwrap();
        self.rows.state.get(&keys::period_losses(policy, created_revision)).is_some_and(|losses| {
            let (lost, _, _): (BTreeMap<(u16, u8), u32>, Any, Any) = codec::decode(losses).unwrap();
            lost.get(&(last_day.year, last_day.month)).is_some_and(|days| days & 1 << last_day.day != 0)
        })
    }

    fn assert_closer_finds(&self, filed: &[Row]) {
        let closer = self.rows.state.get(&keys::CLOSER).expect("periods are filed, so there is a closer");
        let (StoredCloser(due, after, (turns, _)), first) = (codec::decode(closer).unwrap(), &filed[0].0);
        for (entry, _) in filed.iter().take_while(|(entry, _)| *entry <= after) {
            // The kind, the date, the kind of the period's row, and its policy's name with its length.
            let group = &entry[..11 + usize::from(entry[10])];
            assert!(turns.iter().any(|it| it.starts_with(group) && it < entry), "the closer has passed {entry:?}");
        }
        assert!(
            self.rows.expiry.contains_key(&keys::expiry_entry(due, &keys::CLOSER)),
            "the closer is not filed at {due:?}"
        );
        let (due_ms, _) = keys::parse_due_period(first).unwrap();
        let date = ShardDate::load(&self.rows).unwrap().unwrap();
        // The date has a resolution of one millisecond.
        let earlier = ShardTime(due.0.saturating_sub(2_000));
        assert!(earlier.0 <= self.now || date.now_ms(earlier) < due_ms, "the closer is late for {first:?}");
    }

    /// Returns the rows of a policy's periods that are not final, with their due dates.
    fn open_periods(&self, policy: &str, chain: &PolicyChain, dates: &BTreeMap<Bytes, u64>) -> BTreeMap<Bytes, u64> {
        let mut open = BTreeMap::new();
        for (row, value) in self.rows_under(&keys::generation_key(Kind::Period, policy, chain.created_revision, &[])) {
            let due_ms = *dates.get(&row).unwrap_or_else(|| panic!("{row:?} is never due"));
            let period = keys::parse_period(&row).unwrap();
            let of_key = keys::period_by_key(policy, chain.created_revision, period.key, period.epoch);
            let is_final = codec::decode::<Option<PeriodCharges>>(&value).unwrap().is_some();
            assert_eq!(self.rows.state.get(&of_key), is_final.then(|| codec::encode(&period.last_day)).as_ref());
            if !is_final {
                open.insert(row, due_ms);
            }
        }
        open
    }

    /// Returns the rows and the due dates that a policy's tallies name.
    fn scheduled_tallies(&self, policy: &str, chain: &PolicyChain) -> BTreeMap<Bytes, u64> {
        let mut named = BTreeMap::new();
        for (row, value) in self.rows_under(&chain.quota_row_key(policy, "")) {
            let StoredQuota(created_revision, .., StoredAccounting(_, tallies, _, is_address)) =
                codec::decode(&value).unwrap();
            let (_, key) = keys::parse_counter(&row).unwrap();
            let own = tallies.into_iter().filter(|_| created_revision == chain.created_revision);
            for StoredTally(epoch, _, count, last_day, .., filed, _) in own {
                let needs_no_row = count.charged == 0 || is_address || parse_range(key).is_some();
                if filed.is_none() && needs_no_row && Format::load(&self.rows).unwrap() >= Format::TEN {
                    continue;
                }
                let (day, due_ms) = filed.unwrap_or_else(|| panic!("{key} has no row for {count:?}"));
                assert!(day == last_day && due_ms >= count.end_ms, "{key} has filed {count:?} as {filed:?}");
                named.insert(keys::period(policy, created_revision, day, key, epoch), due_ms);
            }
        }
        named
    }
}
