//! A deleted policy keeps its data until it is restored or purged.

use onceward_core::{
    format::{Format, RaiseFormat},
    limits::bounds::RESTORABLE_MAX,
    query::{Answer, Query},
    system::{DeletedPolicy, PolicyDeletionCommand, SetOwner, SystemCommand},
};

use super::{credits::balances, *};

pub(super) struct SystemAndDataShards {
    pub system: Shard,
    pub data: Shard,
}

pub(super) fn name() -> PolicyName {
    PolicyName::parse("api").unwrap()
}

fn spec() -> PolicySpec {
    quota_keeping_periods(90, "1/day", &[("pro", "10/day")])
}

impl SystemAndDataShards {
    pub fn at(format: Format) -> SystemAndDataShards {
        let mut both = SystemAndDataShards { system: Shard::system(), data: Shard::dated_at(format, spec()) };
        both.system.apply(RaiseFormat { to: format }.into());
        both.create();
        both
    }

    pub fn deleted(&self) -> Vec<DeletedPolicy> {
        self.system.run_query(Query::DeletedPolicies { name: name() }).try_into().unwrap()
    }

    /// Returns shards in which the key has a plan, credits, a final period and an open period.
    fn new() -> SystemAndDataShards {
        let mut both = SystemAndDataShards::at(Format::NEWEST);
        both.data.assign(Some("pro"));
        both.data.add_credits("a", 50, None);
        both.data.check(12);
        both.data.idle(DAY_US);
        both.data.check(13);
        both
    }

    fn create(&mut self) {
        self.system.apply(SystemCommand::PutPolicy { name: name(), spec: spec() }.into());
    }

    pub fn delete(&mut self) {
        self.system
            .apply(SystemCommand::PolicyDeletion(PolicyDeletionCommand::Begin { name: name(), wall_ms: 0 }).into());
    }

    pub fn restore(&mut self, created_revision: u64) {
        self.system.apply(
            SystemCommand::PolicyDeletion(PolicyDeletionCommand::Undo { name: name(), created_revision, wall_ms: 0 })
                .into(),
        );
        self.copy();
    }

    pub fn copy(&mut self) {
        let changes = self.system.run_query(Query::PolicyChanges { since: self.data.revision, bytes_max: u32::MAX });
        let copy = CopyPolicies::try_from(changes).unwrap();
        self.data.revision = copy.to;
        self.system.apply(SystemCommand::ForgetDeletedPolicies { through: copy.to }.into());
        self.data.apply(copy.into());
    }

    fn pass_days(&mut self, days: u32) {
        for _ in 0..days {
            self.system.idle(DAY_US);
            self.copy();
            self.data = self.data.reopened();
            self.data.idle(DAY_US);
        }
    }

    /// Returns the key's credits, and the amount charged in each final period.
    fn credits_and_charges(&mut self) -> (u64, Vec<u64>) {
        let periods = self.data.history().into_iter().filter(|it| it.is_final);
        (balances(&mut self.data)[0], periods.map(|it| it.count.charged).collect())
    }
}

#[test]
fn restoring_a_policy_brings_back_its_data_with_pending_leases_and_holds_ended() {
    let mut both = SystemAndDataShards::new();
    both.data.reserve_priced("r", 20, 2);
    both.data.apply(holding(1, 1, item(7, None, None)));
    both.delete();
    both.copy();
    both.data.end_hold(1, 1, false);
    assert!(matches!(
        both.data.peek_item(item(1, None, None)),
        CheckReply::Refused(LimitRefusal::PolicyNotFound { .. })
    ));
    both.pass_days(29);
    (0..2).for_each(|_| both.restore(1));
    both.pass_days(3);
    assert_eq!((both.credits_and_charges(), both.data.closed().len()), ((43, vec![12, 15]), 2));
    assert_eq!(both.data.peek(0).remaining, 53);
}

#[test]
fn new_policy_with_a_deleted_name_starts_empty_and_both_keep_their_own_data() {
    for misses_deletion in [false, true] {
        let mut both = SystemAndDataShards::new();
        both.delete();
        both.pass_days((!misses_deletion).into());
        both.create();
        both.copy();
        assert_eq!((both.credits_and_charges(), both.data.peek(0).remaining), ((0, vec![]), 1));
        both.data.add_credits("a", 9, None);
        both.data.check(3);
        for (created_revision, books) in [(1, (45, vec![12, 13])), (3, (7, vec![3]))] {
            both.pass_days(3);
            both.restore(created_revision);
            assert_eq!(both.credits_and_charges(), books);
        }
    }
}

#[test]
fn many_deletions_keep_the_first_policy_restorable_and_leave_no_rows_in_the_end() {
    for purges in [false, true] {
        let mut both = SystemAndDataShards::new();
        for _ in 0..2 * RESTORABLE_MAX {
            both.create();
            both.copy();
            both.data.add_credits("b", 1, None);
            both.delete();
        }
        let kept = both.deleted();
        assert_eq!((kept.len(), kept[0].created_revision), (RESTORABLE_MAX, 1));
        if purges {
            both.system.apply(SystemCommand::PolicyDeletion(PolicyDeletionCommand::Finish { name: name() }).into());
        }
        both.pass_days(if purges { 2 } else { 32 });
        both.restore(1);
        for kind in Kind::DELETED_WITH_POLICY.into_iter().chain([Kind::Quota, Kind::DeletedChain, Kind::PolicyChain]) {
            assert_eq!(both.data.rows_of(kind), 0, "{kind:?}");
        }
    }
}

#[test]
fn deleted_policy_records_whether_it_is_the_latest_and_regains_its_owner_on_restore() {
    let mut both = SystemAndDataShards::new();
    let set_owner = |owner: Option<&str>| {
        let (section, name) = ("policies".into(), "api".into());
        SystemCommand::SetOwner(SetOwner { section, name, owner: owner.map(str::to_owned) }).into()
    };
    both.system.apply(set_owner(Some("billing")));
    both.delete();
    both.system.apply(set_owner(None));
    for is_last in [true, false] {
        both.system.apply(SystemCommand::DeletePolicy { name: name() }.into());
        assert_eq!(both.deleted()[0].is_last, is_last);
        both.create();
    }
    both.restore(1);
    let owners = both.system.run_query(Query::Owners { section: "policies".into() });
    assert_eq!(owners, Answer::Owners([("api".into(), "billing".into())].into()));
    both.restore(both.deleted()[0].created_revision);
    assert_eq!(both.system.run_query(Query::Owners { section: "policies".into() }), Answer::Owners([].into()));
}
