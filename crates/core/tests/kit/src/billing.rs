//! Test helpers for periods and credits. They act on the key `k` of the policy `api`.

use bytes::Bytes;
use onceward_core::{codec::keys::Kind, command::Reply, limits::*, time::ShardTime};

use super::{
    Shard,
    plans::{draft, item, result_of},
};

pub const JANUARY: PeriodSelector = PeriodSelector::EndingIn { year: 2026, month: 1, day: None };

pub fn quota_keeping_periods(periods: u64, default: &str, plans: &[(&str, &str)]) -> PolicySpec {
    PolicyDraft { keep_periods: Some(periods), ..draft("calendar", default, plans) }.validate().unwrap()
}

pub fn adding(id: &str, units: u64, expires_ms: Option<u64>) -> AddCredits {
    AddCredits { policy: "api".into(), key: "k".into(), id: id.into(), units, expires_ms }
}

impl Shard {
    pub fn add_credits(&mut self, id: &str, units: u64, expires_ms: Option<u64>) -> CreditsReply {
        match self.apply(adding(id, units, expires_ms).into()) {
            Reply::AddCredits(reply) => reply,
            other => panic!("{other:?}"),
        }
    }

    /// Revokes a purchase. Returns the credits taken back, and the credits that the key has afterwards.
    pub fn revoke(&mut self, id: &str) -> Option<[u64; 2]> {
        match self.apply(RevokeCredits { policy: "api".into(), key: "k".into(), id: id.into() }.into()) {
            Reply::AddCredits(CreditsReply::Revoked { credits, revoked, .. }) => Some([revoked, credits]),
            _ => None,
        }
    }

    /// Returns what is left and what was revoked of each purchase, the oldest first.
    pub fn purchases(&self) -> Vec<[u64; 2]> {
        let query = PurchasesQuery { policy: "api".into(), key: "k".into(), after: None, limit: u32::MAX };
        let listed = query.answer(&self.rows, ShardTime(self.now)).unwrap().unwrap().purchases;
        listed.iter().rev().map(|it| [it.left, it.purchase.history.revoked.unwrap_or(0)]).collect()
    }

    pub fn periods_page(&self, which: PeriodSelector, after: Option<Bytes>, limit: u32) -> PeriodsPage {
        let query = PeriodsQuery { policy: "api".into(), revision: 1, which, after, limit, created_revision: None };
        query.answer(&self.rows, ShardTime(self.now)).unwrap().unwrap()
    }

    /// Reads all pages of a list.
    pub fn periods(&self, which: &PeriodSelector) -> Vec<ListedPeriod> {
        let (mut all, mut after) = (Vec::new(), None);
        loop {
            let page = self.periods_page(which.clone(), after, 2);
            assert!(page.periods.len() <= 2);
            all.extend(page.periods);
            after = page.next;
            if after.is_none() {
                return all;
            }
        }
    }

    /// Returns the key's periods, the oldest first.
    pub fn history(&self) -> Vec<ListedPeriod> {
        self.periods(&PeriodSelector::OfKey("k".into())).into_iter().rev().collect()
    }

    /// Advances the clock by `us`, and then runs expiry until nothing is due.
    pub fn idle(&mut self, us: u64) {
        self.now += us;
        loop {
            self.now += 1;
            if self.expire() == 0 {
                return;
            }
        }
    }

    /// Returns the `data` of each `limit.period.closed` so far.
    pub fn closed(&self) -> Vec<serde_json::Value> {
        self.events_of_type("limit.period.closed")
    }

    /// Reserves `cost` for a second, with the cost to charge if the reservation expires.
    pub fn reserve_priced(&mut self, request_id: &str, cost: u64, expiry_cost: u64) {
        let mut item = item(cost, None, Some(1_000_000));
        item.options.expiry_cost = Some(expiry_cost);
        assert!(result_of(self.check_items(vec![item], Some(request_id))).allowed);
    }

    pub fn events_of_type(&self, event_type: &str) -> Vec<serde_json::Value> {
        self.notices().into_iter().filter(|it| it["type"] == event_type).map(|mut it| it["data"].take()).collect()
    }

    pub fn rows_of_periods(&self) -> [usize; 5] {
        [Kind::Period, Kind::PeriodOfKey, Kind::DuePeriod, Kind::Closer, Kind::QuotaRefreshScan]
            .map(|kind| self.rows_of(kind))
    }
}
