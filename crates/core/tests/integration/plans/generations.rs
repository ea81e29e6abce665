//! Property test that a list of periods is complete and final exactly if it has every charge made under the policy's
//! name, including under earlier generations of that name. The model is a list of charges, each with its day and its
//! policy.

use onceward_core::{
    format::Format,
    query::Query,
    system::{PolicyDeletionCommand, SystemCommand},
    time::ShardTime,
};
use proptest::{prelude::*, sample::Index};

use super::{
    deletions::{SystemAndDataShards, name},
    *,
};

#[derive(Debug, Clone)]
enum Step {
    /// Creates or edits the policy, so that it keeps this many periods.
    Put(u64),
    Delete,
    Purge,
    PurgeDeleted(Index),
    Restore(Index),
    Call {
        estimate: u64,
    },
    Settle(Index),
    WaitHours(u64),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => prop::sample::select(&[0, 3, 90, 90][..]).prop_map(Step::Put),
        2 => Just(Step::Delete),
        1 => Just(Step::Purge),
        1 => any::<Index>().prop_map(Step::PurgeDeleted),
        2 => any::<Index>().prop_map(Step::Restore),
        5 => (1_u64..9).prop_map(|estimate| Step::Call { estimate }),
        3 => any::<Index>().prop_map(Step::Settle),
        4 => prop::sample::select(&[0, 1, 13, 24][..]).prop_map(Step::WaitHours),
    ]
}

struct Charge {
    day: u64,
    policy: u64,
    units: u64,
    is_open: bool,
}

struct ModelRun {
    both: SystemAndDataShards,
    began_us: u64,
    charges: Vec<Charge>,
}

impl ModelRun {
    fn today(&self) -> u64 {
        (self.both.data.now - self.began_us) / DAY_US
    }

    fn live(&self) -> Option<Policy> {
        self.both.system.run_query(Query::Policy { name: "api".into() }).try_into().unwrap()
    }

    fn is_purged(&self, policy: u64) -> bool {
        let deleted = self.both.deleted().into_iter().map(|it| it.created_revision);
        deleted.chain(self.live().map(|it| it.created_revision)).all(|id| id != policy)
    }

    fn order(&mut self, command: SystemCommand) {
        self.both.system.apply(command.into());
    }

    fn step(&mut self, step: &Step) {
        let deleted = |both: &SystemAndDataShards, which: &Index| {
            Some(both.deleted()).filter(|all| !all.is_empty()).map_or(0, |all| which.get(&all).created_revision)
        };
        match step {
            Step::Put(kept) => self
                .order(SystemCommand::PutPolicy { name: name(), spec: quota_keeping_periods(*kept, "999/day", &[]) }),
            Step::Delete => self.both.delete(),
            Step::Purge => self.order(SystemCommand::DeletePolicy { name: name() }),
            Step::PurgeDeleted(which) => {
                let created_revision = deleted(&self.both, which);
                self.order(SystemCommand::PolicyDeletion(PolicyDeletionCommand::Purge {
                    name: name(),
                    created_revision,
                }));
            }
            Step::Restore(which) => self.both.restore(deleted(&self.both, which)),
            &Step::Call { estimate } => {
                let Some(policy) = self.live().map(|it| it.created_revision) else { return };
                if self.both.data.reserve(&self.charges.len().to_string(), estimate, 40 * DAY_US).allowed {
                    self.charges.push(Charge { day: self.today(), policy, units: estimate, is_open: true });
                }
            }
            Step::Settle(_) if self.charges.is_empty() => {}
            Step::Settle(which) => self.settle(which.index(self.charges.len())),
            Step::WaitHours(hours) => self.both.data.idle(hours * HOUR_US),
        }
        self.both.copy();
    }

    /// Settles a charge at a cost of 1, even if its policy has been deleted.
    fn settle(&mut self, at: usize) {
        if std::mem::take(&mut self.charges[at].is_open) && !self.is_purged(self.charges[at].policy) {
            self.both.data.settle_at(&at.to_string(), 1);
            self.charges[at].units = 1;
        }
    }

    /// Returns the sum of a policy's list for a day, and whether the list says that it is complete and final.
    fn list(&self, policy: u64, CalendarSpan { year, month, day }: CalendarSpan) -> (u64, bool) {
        let (which, created_revision) = (PeriodSelector::EndingIn { year, month, day }, Some(policy));
        let query = PeriodsQuery { policy: "api".into(), revision: 0, which, after: None, limit: 9, created_revision };
        let page = query.answer(&self.both.data.rows, ShardTime(self.both.data.now)).unwrap().unwrap();
        let is_final = page.is_complete && page.periods.iter().all(|period| period.is_final);
        (page.periods.iter().map(|period| period.count.charged).sum(), is_final)
    }

    /// Asserts that no export is final unless it has all charges. If `is_quiet`, every export that has them must be
    /// final.
    fn judge(&self, is_quiet: bool) {
        let Some(live) = self.live().filter(|it| it.spec.keep_periods() > 0).map(|it| it.created_revision) else {
            return;
        };
        for day in 0..=self.today() {
            let (month, date) = if day < 7 { (1, 25 + day) } else { (2, day - 6) };
            let span = CalendarSpan { year: 2026, month, day: Some(date as u8) };
            let judge = |(listed, succeeds): (u64, bool), is_meant: &dyn Fn(u64) -> bool| {
                let charges = self.charges.iter().filter(|it| it.day == day && is_meant(it.policy));
                let has_all = listed == charges.map(|it| it.units).sum::<u64>();
                assert!(succeeds == has_all || !succeeds && (!is_quiet || day == self.today()), "{span:?}: {succeeds}");
            };
            let query = Query::OtherGenerations(OtherGenerationsQuery { policy: name(), except: live, span });
            let others = OtherGenerations::try_from(self.both.data.run_query(query)).unwrap();
            let (listed, is_final) = self.list(live, span);
            let accepting = is_final && others.restorable.is_empty();
            judge((listed, accepting && !others.has_purged), &|_| true);
            judge((listed, accepting), &|policy| !self.is_purged(policy));
            for id in self.both.deleted().iter().map(|it| it.created_revision) {
                let (listed, is_final) = self.list(id, span);
                judge((listed, is_final), &|policy| policy == id);
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: ProptestConfig::default().cases.max(500), ..ProptestConfig::default() })]

    #[test]
    fn export_is_final_exactly_when_it_has_every_charge(steps in prop::collection::vec(step(), 1..25)) {
        let both = SystemAndDataShards::at(Format::NEWEST);
        let mut trial = ModelRun { began_us: both.data.now, both, charges: Vec::new() };
        for step in [Step::Put(90), Step::WaitHours(1)].iter().chain(&steps) {
            trial.step(step);
            trial.judge(false);
        }
        (0..trial.charges.len()).for_each(|at| trial.settle(at));
        [Step::Put(90), Step::WaitHours(24), Step::WaitHours(26)].iter().for_each(|step| trial.step(step));
        trial.judge(true);
    }
}
