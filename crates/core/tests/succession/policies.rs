//! Simulates the system shard: it generates policies, changes them, and makes the copies for the data shard.

use std::collections::BTreeMap;

use onceward_core::{
    command::Command,
    limits::{bounds::OVERRIDE_CHANGES_MAX, *},
    placement::Placement,
};

use crate::{
    dice::SeededRng,
    plans::{PLANS, PlanMode},
};

/// The policies and keys that callers check. Elsewhere, a bucket is identified by its index in this list.
pub const BUCKETS: [(&str, &str); 4] = [("api", "a"), ("api", "b"), ("api", "c"), ("web", "a")];

pub fn item(bucket: usize, cost: u64) -> CheckItem {
    let (policy, key) = BUCKETS[bucket];
    CheckItem::new(policy, key, cost)
}

pub fn bucket_of(policy: &str, key: &str) -> usize {
    BUCKETS.iter().position(|known| *known == (policy, key)).unwrap()
}

pub struct Policies {
    revision: u64,
    /// Each policy's latest change, and its number of changes since it was created.
    latest: BTreeMap<&'static str, (PolicyChange, usize)>,
    reshapes: bool,
    plans: PlanMode,
}

impl Policies {
    pub fn new(reshapes: bool, plans: PlanMode, dice: &mut SeededRng) -> Policies {
        let mut policies = Policies { revision: 0, latest: BTreeMap::new(), reshapes, plans };
        policies.create("api", dice);
        policies.create("web", dice);
        policies
    }

    /// Returns the commands for a shard that has the revisions up to `synced`, if it lacks any.
    pub fn copy(&self, synced: u64) -> Vec<Command> {
        let changes = self.latest.values().map(|(change, _)| change).filter(|change| change.revision > synced);
        let mut changes: Vec<PolicyChange> = changes.cloned().collect();
        changes.sort_by_key(|change| change.revision);
        if changes.is_empty() {
            return Vec::new();
        }
        let api = self.latest["api"].0.policy.as_ref();
        let assignment = api.and_then(|policy| self.plans.first_assignment(policy.created_revision));
        [CopyPolicies { from: synced, to: self.revision, changes }.into()].into_iter().chain(assignment).collect()
    }

    pub fn change_anything(&mut self, dice: &mut SeededRng) {
        let (name, key) = dice.pick(&BUCKETS);
        let Some(mut spec) = self.spec(name) else { return self.create(name, dice) };
        // A bucket skips the limits that its shard has forgotten. The checker doesn't, which matters only if the
        // algorithm or the window changes.
        if dice.one_in(20) || self.reshapes && self.latest[name].1 + 1 >= OVERRIDE_CHANGES_MAX {
            return self.put(name, None);
        }
        let (rate, burst) = self.numbers_for(&spec, dice);
        match dice.below(13) {
            roll @ (10 | 11) if self.plans != PlanMode::None => {
                let given = if roll == 11 && dice.one_in(4) { Override::Deny } else { Override::Limit { rate, burst } };
                spec.plans.insert(dice.pick(&PLANS).to_owned(), given);
            }
            0 | 1 => drop(spec.overrides.insert(key.to_owned(), Override::Limit { rate, burst })),
            2 => drop(spec.overrides.insert(key.to_owned(), Override::Limit { rate: spec.rate, burst: spec.burst })),
            3 => drop(spec.overrides.insert(key.to_owned(), Override::Deny)),
            4 | 5 => drop(spec.overrides.pop_first()),
            6 if spec.exempt.patterns().is_empty() => spec.exempt = vec![key.to_owned()].into(),
            7 if spec.escrow == Escrow::Auto => spec.escrow = Escrow::Off,
            6..=8 => (spec.exempt, spec.escrow) = (Exemptions::default(), Escrow::Auto),
            9 if self.reshapes => spec = self.draw(dice),
            _ => (spec.rate, spec.burst) = (rate, burst),
        }
        self.put(name, Some(spec));
    }

    /// Changes a policy's rate or burst for the keys without an override.
    pub fn change_limit(&mut self, name: &'static str, dice: &mut SeededRng) {
        let Some(mut spec) = self.spec(name) else { return self.create(name, dice) };
        let before = (spec.rate, spec.burst);
        while (spec.rate, spec.burst) == before {
            (spec.rate, spec.burst) = self.numbers_for(&spec, dice);
        }
        self.put(name, Some(spec));
    }

    fn numbers_for(&self, spec: &PolicySpec, dice: &mut SeededRng) -> (Rate, u64) {
        let (mut rate, burst) = draw_numbers(spec.kind.algorithm(), dice);
        if spec.kind.algorithm() == Algorithm::SlidingWindow && (!self.reshapes || dice.one_in(2)) {
            rate.every = spec.rate.every;
        }
        (rate, burst)
    }

    fn spec(&self, name: &str) -> Option<PolicySpec> {
        self.latest[name].0.policy.as_ref().map(|policy| policy.spec.clone())
    }

    fn create(&mut self, name: &'static str, dice: &mut SeededRng) {
        self.put(name, Some(self.draw(dice)));
    }

    fn draw(&self, dice: &mut SeededRng) -> PolicySpec {
        let mut spec = draw_spec(dice);
        for plan in PLANS.into_iter().filter(|_| self.plans != PlanMode::None) {
            let (rate, burst) = draw_numbers(spec.kind.algorithm(), dice);
            spec.plans.insert(plan.to_owned(), Override::Limit { rate, burst });
        }
        with_one_window(spec)
    }

    fn put(&mut self, name: &'static str, spec: Option<PolicySpec>) {
        self.revision += 1;
        let revision = self.revision;
        let earlier = self.latest.get(name).and_then(|(change, count)| Some((change.policy.as_ref()?, count)));
        let (created_revision, count) =
            earlier.map_or((revision, 0), |(policy, count)| (policy.created_revision, count + 1));
        let policy = spec.map(with_one_window).map(|spec| Policy {
            name: PolicyName::parse(name).unwrap(),
            revision,
            created_revision,
            spec,
            placement: Placement::default(),
        });
        self.latest
            .insert(name, (PolicyChange { name: name.to_owned(), revision, policy, restorable: Vec::new() }, count));
    }
}

/// Gives all plans of a sliding window the policy's window length.
fn with_one_window(mut spec: PolicySpec) -> PolicySpec {
    let algorithm = spec.kind.algorithm();
    for given in spec.plans.values_mut() {
        if let (Override::Limit { rate, .. }, Algorithm::SlidingWindow) = (given, algorithm) {
            rate.every = spec.rate.every;
        }
    }
    spec
}

fn draw_spec(dice: &mut SeededRng) -> PolicySpec {
    let algorithm = if dice.one_in(3) { Algorithm::SlidingWindow } else { Algorithm::TokenBucket };
    let (rate, burst) = draw_numbers(algorithm, dice);
    PolicySpec {
        kind: if algorithm == Algorithm::TokenBucket { PolicyKind::TokenBucket } else { PolicyKind::SlidingWindow },
        rate,
        burst,
        on_unavailable: OnUnavailable::Deny,
        timeout_ms: 250,
        exempt: Exemptions::default(),
        overrides: BTreeMap::new(),
        escrow: Escrow::Auto,
        plans: BTreeMap::new(),
        denies_default: false,
        is_shadow: false,
        ban_ms: 0,
    }
}

/// Returns a rate and a burst. Every window divides a day.
fn draw_numbers(algorithm: Algorithm, dice: &mut SeededRng) -> (Rate, u64) {
    let ((amount, every), burst) = match algorithm {
        Algorithm::TokenBucket => {
            let rates = [(1_000, 86_400), (4, 60), (20, 60), (1, 1), (1, 1), (3, 2), (4, 1), (10, 1), (40, 1)];
            (dice.pick(&rates), dice.pick(&[4, 5, 8, 16, 16, 24, 40, 64, 5_000]))
        }
        Algorithm::SlidingWindow => {
            let limit = dice.pick(&[16, 32, 48, 100]);
            ((limit, dice.pick(&[1, 2, 4, 10, 60, 180])), limit)
        }
    };
    (Rate { amount, every, unit: RateUnit::Second }, burst)
}
