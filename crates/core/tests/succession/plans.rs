//! Simulates the plans and leases of keys. Callers name plans, the administrator assigns them, and calls cost more than
//! estimated.

use onceward_core::{command::Command, limits::*};

use crate::{
    plan::SECOND_US,
    policies::{BUCKETS, item},
    world::World,
};

pub const PLANS: [&str; 2] = ["pro", "max"];
/// The length of a lease, which is longer than any schedule.
pub const LEASE_US: u64 = 86_400 * SECOND_US;
/// The bucket whose constant plan is assigned. Callers name the plans of the other buckets.
const ASSIGNED: usize = 1;

/// How the keys of a schedule use plans.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlanMode {
    None,
    /// Each key keeps its plan, whose limit may change. It is checked like a key without a plan.
    Constant,
    /// Keys change their plans. They are checked against the greatest burst and the greatest rate.
    Switching,
}

impl PlanMode {
    /// Returns the plan that a bucket has at first.
    pub fn of(self, bucket: usize) -> Option<&'static str> {
        [Some(PLANS[0]), Some(PLANS[1]), None, Some(PLANS[0])][bucket].filter(|_| self != PlanMode::None)
    }

    pub fn named(self, bucket: usize) -> Option<&'static str> {
        self.of(bucket).filter(|_| bucket != ASSIGNED)
    }

    /// Returns the command that goes with each copy of policies.
    pub fn first_assignment(self, created_revision: u64) -> Option<Command> {
        self.of(ASSIGNED).map(|plan| assigning(ASSIGNED, Some(plan), created_revision))
    }

    /// Returns the limit that the checker enforces for a bucket, or `None` if the key is denied.
    pub fn effective_limit(self, spec: &PolicySpec, bucket: usize) -> Option<EffectiveLimit> {
        if self != PlanMode::Switching {
            return limit_under(spec, bucket, self.of(bucket));
        }
        let all = || limits_by_plan(spec, bucket).into_iter().flatten();
        let fastest = all().max_by_key(|terms| terms.amount() * (86_400 * SECOND_US / terms.window_us()))?;
        let rate =
            Rate { amount: fastest.amount(), every: (fastest.window_us() / SECOND_US) as u32, unit: RateUnit::Second };
        Some(EffectiveLimit::new(fastest.algorithm(), rate, all().map(|terms| terms.burst()).max()?))
    }
}

/// Returns a bucket's effective limit under the default and under each plan. `None` means denied.
pub fn limits_by_plan(spec: &PolicySpec, bucket: usize) -> [Option<EffectiveLimit>; 3] {
    [None, Some(PLANS[0]), Some(PLANS[1])].map(|plan| limit_under(spec, bucket, plan))
}

fn limit_under(spec: &PolicySpec, bucket: usize, plan: Option<&str>) -> Option<EffectiveLimit> {
    let counted = PolicySpec { exempt: Exemptions::default(), ..spec.clone() };
    if let EffectiveRule::Limit(terms) = counted.resolve_rule(BUCKETS[bucket].1, plan) { Some(terms) } else { None }
}

fn assigning(bucket: usize, plan: Option<&str>, created_revision: u64) -> Command {
    let (CheckItem { policy, key, .. }, plan) =
        (item(bucket, 0), plan.map_or(AssignmentUpdate::Remove, |plan| AssignmentUpdate::Set(plan.into())));
    AssignCommand {
        policy,
        created_revision,
        changes: vec![AssignmentChange { key, plan, anchor: AssignmentUpdate::Keep }],
    }
    .into()
}

impl World {
    /// Returns a check item for the leader at index `at`. Items for previous leaders name the previous plan.
    pub fn item(&self, at: usize, bucket: usize, cost: u64) -> CheckItem {
        let named = self.named[bucket][usize::from(at + 1 < self.leaders.len())];
        let plan = named.map_or(PlanChoice::Assigned, |plan| PlanChoice::Named(plan.into()));
        CheckItem { options: ItemOptions { plan, lease_us: None, ..ItemOptions::default() }, ..item(bucket, cost) }
    }

    pub fn switch_plan(&mut self) {
        let (bucket, plan) = (self.dice.index(BUCKETS.len()), self.dice.pick(&[None, Some(PLANS[0]), Some(PLANS[1])]));
        match self.log.rules[bucket].filter(|_| self.dice.one_in(3)) {
            Some(rule) => self.newest().queue.push(assigning(bucket, plan, rule.created_revision)),
            None => self.named[bucket] = [plan, self.named[bucket][0]],
        }
    }

    /// Settles some leases at their estimates or above.
    pub fn settle_leases(&mut self) {
        for (request_id, &(bucket, estimate)) in &self.log.leases {
            if self.dice.one_in(3) {
                let CheckItem { policy, key, cost, .. } = item(bucket, estimate + self.dice.pick(&[0, 1, 3, 8, 30]));
                let items = vec![LeaseItem { policy, key, action: LeaseAction::Settle { cost: Some(cost) } }];
                self.leaders
                    .last_mut()
                    .unwrap()
                    .queue
                    .push(LeaseCommand { request_id: request_id.clone(), items, by_tenant: false }.into());
            }
        }
    }
}
