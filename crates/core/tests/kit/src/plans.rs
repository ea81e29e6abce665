//! Test helpers for plans, quotas, slots and leases. They act on the key `k` of the policy `api`.

use onceward_core::{
    cluster::ShardId,
    command::{Command, Reply},
    format::Format,
    limits::*,
    query::Query,
    time::ShardTime,
};

use super::{
    Shard, decision,
    webhooks::{DAY_US, NONCE, operational, operational_ids},
};

pub const HOUR_US: u64 = DAY_US / 24;
/// 25 January 2026 at midnight in UTC, a Sunday.
pub const DATE_MS: u64 = 1_769_299_200_000;
/// A retention long enough that threshold messages never expire during a test.
const RETENTION_US: u64 = 400_000 * DAY_US;

/// Returns a policy of this algorithm. Each limit is `deny`, a number of slots, a rate, a rate and a burst like
/// `1/s:80`, or a quota and an overage like `5/day+3`.
pub fn draft(algorithm: &str, default: &str, plans: &[(&str, &str)]) -> PolicyDraft {
    let given = |text: &str| match (text.parse(), text.split_once(':')) {
        _ if text == "deny" => OverrideDraft::Text(text.into()),
        (Ok(limit), _) => OverrideDraft::Slots { limit },
        (_, Some((rate, burst))) => {
            OverrideDraft::Limit { rate: Some(rate.into()), burst: burst.parse().ok(), overage: None }
        }
        _ => {
            let (rate, overage) = text.split_once('+').unzip();
            let overage = overage.map(|units| units.parse().unwrap_or(UNLIMITED));
            OverrideDraft::Limit { rate: Some(rate.unwrap_or(text).into()), burst: None, overage }
        }
    };
    let plans = plans.iter().map(|&(name, text)| (name.to_owned(), given(text))).collect();
    let draft = PolicyDraft { algorithm: Some(algorithm.into()), plans, ..crate::base_draft() };
    match given(default) {
        OverrideDraft::Text(word) => PolicyDraft { default: Some(word), ..draft },
        OverrideDraft::Limit { rate, burst, overage } => PolicyDraft { rate, burst, overage, ..draft },
        OverrideDraft::Slots { limit } => PolicyDraft { limit: Some(limit), ..draft },
    }
}

pub fn bucket(default: &str, plans: &[(&str, &str)]) -> PolicySpec {
    draft("token_bucket", default, plans).validate().unwrap()
}

/// Returns a calendar quota in UTC, with threshold events at 80 % and 100 %.
pub fn quota(default: &str, plans: &[(&str, &str)]) -> PolicySpec {
    PolicyDraft { notify_at: vec![80, 100], ..draft("calendar", default, plans) }.validate().unwrap()
}

pub fn slots(default: &str, plans: &[(&str, &str)]) -> PolicySpec {
    draft("concurrency", default, plans).validate().unwrap()
}

pub fn zone(name: &str, offset_s: i32) -> ZoneOffsets {
    ZoneOffsets { name: name.into(), first_offset_s: offset_s, changes: Vec::new() }
}

pub fn setting_date(wall_ms: u64, zone: ZoneOffsets) -> Command {
    SetDate { wall_ms, zones: vec![zone], nonce: NONCE, retention_us: RETENTION_US, is_ordered: false }.into()
}

/// Returns the command with which an operator sets the date.
pub fn ordering_date(wall_ms: u64, zone: ZoneOffsets) -> Command {
    SetDate { wall_ms, zones: vec![zone], nonce: NONCE, retention_us: RETENTION_US, is_ordered: true }.into()
}

pub fn item(cost: u64, plan: Option<&str>, lease_us: Option<u64>) -> CheckItem {
    let plan = plan.map_or(PlanChoice::Assigned, |plan| PlanChoice::Named(plan.into()));
    CheckItem { options: ItemOptions { plan, lease_us, ..ItemOptions::default() }, ..CheckItem::new("api", "k", cost) }
}

pub fn checking(items: Vec<CheckItem>, request_id: Option<&str>) -> Command {
    Command::Check(CheckCommand { items, request_id: request_id.map(str::to_owned) })
}

/// Returns a hold command that uses `number` as both its id and its `request_id`.
pub fn holding(number: u128, attempt: u128, item: CheckItem) -> Command {
    let request_id = Some(number.to_string());
    HoldCommand { id: HoldId(number), attempt, decider: ShardId(2), items: vec![item], request_id }.into()
}

pub fn leasing(request_id: &str, action: LeaseAction) -> Command {
    let items = vec![LeaseItem { policy: "api".into(), key: "k".into(), action }];
    LeaseCommand { request_id: request_id.into(), items, by_tenant: false }.into()
}

pub fn assigning(plan: AssignmentUpdate<String>, anchor: AssignmentUpdate<PeriodAnchor>) -> AssignCommand {
    let changes = vec![AssignmentChange { key: "k".into(), plan, anchor }];
    AssignCommand { policy: "api".into(), created_revision: 1, changes }
}

pub fn result_of(reply: CheckReply) -> ItemResult {
    decision(reply).results.remove(0)
}

impl Shard {
    /// Returns an open shard with the policy `api`, the date [`DATE_MS`] and an operational endpoint.
    pub fn dated(spec: PolicySpec) -> Shard {
        Shard::dated_at(Format::NEWEST, spec)
    }

    pub fn dated_at(format: Format, spec: PolicySpec) -> Shard {
        let mut shard = Shard::opened_at(format, spec);
        shard.copy_operational(1, operational_ids(1).into_iter().map(operational).collect());
        shard.set_date(DATE_MS);
        shard
    }

    pub fn set_date(&mut self, wall_ms: u64) {
        assert_eq!(self.apply(setting_date(wall_ms, zone("UTC", 0))), Reply::Recorded);
    }

    pub fn order_date(&mut self, wall_ms: u64) {
        assert_eq!(self.apply(ordering_date(wall_ms, zone("UTC", 0))), Reply::Recorded);
    }

    pub fn check_items(&mut self, items: Vec<CheckItem>, request_id: Option<&str>) -> CheckReply {
        match self.apply(checking(items, request_id)) {
            Reply::Check(reply) => reply,
            other => panic!("{other:?}"),
        }
    }

    /// Returns whether the hold had that attempt.
    pub fn end_hold(&mut self, number: u128, attempt: u128, is_admitted: bool) -> bool {
        self.apply(EndHold { id: HoldId(number), attempt, is_admitted }.into()) == Reply::EndHold(true)
    }

    pub fn peek_item(&mut self, item: CheckItem) -> CheckReply {
        let peek = PeekQuery { items: vec![item], request_id: None, hold: None };
        peek.answer(&self.rows, &mut self.policies, None, ShardTime(self.now)).unwrap()
    }

    /// Checks a cost under the plan that the caller names.
    pub fn check_under(&mut self, plan: &str, cost: u64) -> ItemResult {
        result_of(self.check_items(vec![item(cost, Some(plan), None)], None))
    }

    pub fn reserve(&mut self, request_id: &str, cost: u64, lease_us: u64) -> ItemResult {
        result_of(self.check_items(vec![item(cost, None, Some(lease_us))], Some(request_id)))
    }

    pub fn lease(&mut self, request_id: &str, action: LeaseAction) -> LeaseOutcome {
        match self.apply(leasing(request_id, action)) {
            Reply::Lease(mut outcomes) => outcomes.remove(0),
            other => panic!("{other:?}"),
        }
    }

    pub fn settle_at(&mut self, request_id: &str, cost: u64) -> ItemResult {
        match self.lease(request_id, LeaseAction::Settle { cost: Some(cost) }) {
            LeaseOutcome::Done(result) => result,
            other => panic!("{other:?}"),
        }
    }

    pub fn assign(&mut self, plan: Option<&str>) {
        let plan = plan.map_or(AssignmentUpdate::Remove, |plan| AssignmentUpdate::Set(plan.into()));
        assert_eq!(self.apply(assigning(plan, AssignmentUpdate::Keep).into()), Reply::Assign(None));
    }

    pub fn set_anchor(&mut self, local_s: i64) {
        let anchor = AssignmentUpdate::Set(PeriodAnchor { wall_ms: local_s as u64 * 1_000, local_s });
        assert_eq!(self.apply(assigning(AssignmentUpdate::Keep, anchor).into()), Reply::Assign(None));
    }

    pub fn assignments(&self, which: AssignmentSelector) -> Vec<(String, Assignment)> {
        self.run_query(Query::Assignments(AssignmentsQuery { policy: "api".into(), which })).try_into().unwrap()
    }

    /// Returns the thresholds of all operational messages so far.
    pub fn thresholds(&self) -> Vec<u64> {
        let reached = self.notices().into_iter().filter(|notice| notice["type"] == "limit.threshold.reached");
        reached.map(|notice| notice["data"]["threshold"].as_u64().unwrap()).collect()
    }
}
