//! A policy keeps the placement that it was created with, and a shard refuses the buckets of other shards.

use onceward_core::{
    command::{Command, Reply},
    limits::*,
    machine::ShardStateMachine,
    placement::{Placement, ShardIdAndCount},
    system::{PolicyReply, SystemCommand, SystemReply},
    time::ShardTime,
};

use crate::kit::{Shard, ahead::standard_bucket, items_of, token_bucket};

#[test]
fn a_policy_keeps_the_placement_of_the_format_at_which_it_was_created() {
    let name = |text| PolicyName::parse(text).unwrap();
    let put = |shard: &mut Shard, policy, burst| {
        let command = SystemCommand::PutPolicy { name: name(policy), spec: token_bucket("1/s", burst) };
        match shard.apply(Command::System(command)) {
            Reply::System(SystemReply::Policy(PolicyReply::Stored { policy, .. })) => policy.placement,
            other => panic!("{other:?}"),
        }
    };
    let mut shard = Shard::system();
    assert_eq!(put(&mut shard, "old", 1), Placement::PolicyAndKey);
    shard.upgrade_to_format_3();
    for burst in [1, 2] {
        assert_eq!(put(&mut shard, "old", burst), Placement::PolicyAndKey);
        assert_eq!(put(&mut shard, "new", burst), Placement::Key);
    }
    shard.apply(Command::System(SystemCommand::DeletePolicy { name: name("old") }));
    assert_eq!(put(&mut shard, "old", 1), Placement::Key);
}

#[test]
fn shard_rejects_a_bucket_that_the_policys_placement_assigns_to_another_shard() {
    for placement in [Placement::Key, Placement::PolicyAndKey] {
        let mut shard = Shard { term: 1, ..Shard::data() };
        let shard_and_count = ShardIdAndCount { shard: shard.id, data_shards: 8 };
        shard.machine = ShardStateMachine::new(shard_and_count.shard).with_data_shards(shard_and_count.data_shards);
        shard.upgrade_to_format_3();
        shard.ahead(AnswerAheadCommand::Open);
        for spec in [token_bucket("2/s", 80), standard_bucket()] {
            shard.copy("api", Some(Policy { placement, ..shard.next_policy("api", spec) }));
        }
        let [own, other] = [placement, placement.opposite()].map(|by| {
            let is_here =
                |by: Placement, key: &str| by.shard("api", key, shard_and_count.data_shards) == shard_and_count.shard;
            (0..1_000).map(|n| n.to_string()).find(|key| is_here(by, key) && !is_here(by.opposite(), key)).unwrap()
        });
        let (items, before) = ([("api", own.as_str(), 1), ("api", other.as_str(), 1)], shard.rows.clone());
        let (policy, key) = (|| "api".to_owned(), || other.clone());
        let misplaced = || LimitRefusal::Misplaced { policy: policy() };

        assert_eq!(shard.check_as(CheckMode::Enforce, &items, Some("id")), CheckReply::Refused(misplaced()));
        assert_eq!(shard.hold(1, 1, &items, 1_000), HoldReply::Refused(misplaced()));
        let refund = RefundCommand { policy: policy(), key: key(), cost: 1, request_id: "id".into(), by_tenant: false };
        let credit = GiveBackCommand { policy: policy(), key: key(), cost: 1 };
        let reset = ResetCommand { policy: policy(), key: key(), only_rates: false };
        assert_eq!(shard.apply(Command::Refund(refund)), Reply::Refund(RefundReply::Misplaced));
        assert_eq!(shard.apply(Command::GiveBack(credit)), Reply::Refund(RefundReply::Misplaced));
        assert_eq!(shard.apply(Command::Reset(reset)), Reply::Reset(ResetReply::Misplaced));
        assert_eq!(shard.rows, before);

        let (mut memory, now) = (LeaderBuckets::new(1, shard_and_count), ShardTime(shard.now));
        memory.on_entry_applied(shard.term, shard.machine.take_limit_changes());
        let peek = PeekQuery { items: items_of(&items), request_id: None, hold: None };
        let peeked = peek.answer(&shard.rows, &mut shard.policies, Some(&memory), now).unwrap();
        assert_eq!(peeked, CheckReply::Refused(misplaced()));
        let leading = LeadershipProof { term: shard.term, now, renewed: now };
        assert_eq!(memory.decide_from_memory(&peek.items, CheckMode::Enforce, leading, &shard.rows), None);
        assert_eq!(
            memory.reserve_hold(HoldId(2), &peek.items, OtherShardsStatus::Unknown, leading, &shard.rows),
            MemoryHoldReply::NeedsLog
        );

        assert!(memory.decide_from_memory(&peek.items[..1], CheckMode::Enforce, leading, &shard.rows).is_some());
        assert!(shard.checks(&items[..1]).allowed);
    }
}
