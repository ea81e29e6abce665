//! Tests of the leader's bucket cache: which checks it answers from memory, what it flushes to the log, and how large
//! it gets.

use onceward_core::{
    codec::keys::Kind,
    command::{Command, EntryBatch, Reply},
    limits::{
        bounds::{CACHED_BUCKETS_MAX, FLUSH_BATCH_MAX, HOLD_LEASE_US},
        *,
    },
    placement::ShardIdAndCount,
    time::ShardTime,
};
use proptest::{collection::vec, prelude::*};

use crate::kit::{
    Shard,
    ahead::{SECOND, standard_bucket},
    decision, items_of,
    plans::*,
    sliding_window, token_bucket,
};

/// A simulated leader that never loses its lease, and whose entries are applied at once.
struct Leader {
    shard: Shard,
    memory: LeaderBuckets,
    /// The number of fills in each entry that had any.
    fills: Vec<usize>,
}

impl Leader {
    fn of(shard: Shard) -> Leader {
        let mut leader = Leader { shard, memory: LeaderBuckets::new(1, ShardIdAndCount::default()), fills: Vec::new() };
        leader.entry(Vec::new());
        leader
    }

    fn with(spec: PolicySpec) -> Leader {
        Leader::of(Shard::opened(spec))
    }

    /// Applies one log entry, and returns the reply to its last command.
    fn entry(&mut self, mut commands: Vec<Command>) -> Option<Reply> {
        let Shard { machine, rows, term, now, .. } = &mut self.shard;
        let stamp = self.memory.prepare_entry(&mut commands, *term, ShardTime(*now), rows);
        if let Some(Command::AnswerAhead(AnswerAheadCommand::SetFills(fills))) = commands.first() {
            self.fills.push(fills.len());
        }
        let mut replies = machine.apply(rows, &EntryBatch { stamp, commands, term: *term }).unwrap();
        self.memory.on_entry_applied(*term, machine.take_limit_changes());
        replies.pop()
    }

    /// Lets time pass, and makes an entry if one is due then.
    fn wait(&mut self, us: u64) {
        self.shard.now += us;
        if self.memory.next_entry_deadline().is_some_and(|due| due.0 <= self.shard.now) {
            self.entry(Vec::new());
        }
    }

    fn leading(&self) -> LeadershipProof {
        let now = ShardTime(self.shard.now);
        LeadershipProof { term: self.shard.term, now, renewed: ShardTime(now.0 - SECOND / 4) }
    }

    fn answer(&mut self, key: &str, cost: u64) -> Option<CheckReply> {
        self.memory.decide_from_memory(
            &items_of(&[("api", key, cost)]),
            CheckMode::Enforce,
            self.leading(),
            &self.shard.rows,
        )
    }

    /// Returns whether a check is admitted, or `None` if it has to wait for its entry.
    fn admits(&mut self, key: &str, cost: u64) -> Option<bool> {
        self.answer(key, cost).map(|reply| decision(reply).allowed)
    }

    /// Returns the result of a check of the key `k`, if it can be answered from memory.
    fn answer_under(&mut self, plan: Option<&str>, cost: u64) -> Option<ItemResult> {
        self.memory
            .decide_from_memory(&[item(cost, plan, None)], CheckMode::Enforce, self.leading(), &self.shard.rows)
            .map(result_of)
    }

    fn check_in_log(&mut self, cost: u64) -> CheckReply {
        let check = CheckCommand { items: items_of(&[("api", "k", cost)]), request_id: None };
        match self.entry(vec![Command::Check(check)]) {
            Some(Reply::Check(reply)) => reply,
            other => panic!("{other:?}"),
        }
    }

    fn holds(&mut self, id: u128, cost: u64) -> bool {
        matches!(self.hold(id, cost, OtherShardsStatus::Unknown), MemoryHoldReply::Held { .. })
    }

    fn hold(&mut self, id: u128, cost: u64, others: OtherShardsStatus) -> MemoryHoldReply {
        self.memory.reserve_hold(HoldId(id), &items_of(&[("api", "k", cost)]), others, self.leading(), &self.shard.rows)
    }

    /// Admits one check on each of this many new keys, and waits `pause_us` after each.
    fn admit_new_keys(&mut self, keys: usize, pause_us: u64) {
        for key in 0..keys {
            assert_eq!(self.admits(&key.to_string(), 1), Some(true), "key {key}");
            assert!(self.memory.bucket_count() <= CACHED_BUCKETS_MAX);
            self.wait(pause_us);
        }
    }
}

#[test]
fn leader_admits_its_advance_from_memory_and_more_after_each_flush() {
    let mut leader = Leader::with(standard_bucket());
    for round in 1..=8 {
        assert_eq!(leader.admits("k", 10), Some(true));
        assert_eq!(leader.admits("k", 1), (round == 8).then_some(false));
        assert_eq!(leader.shard.tokens("k"), 90 - 10 * round);
        leader.wait(1_000);
        assert_eq!(leader.shard.tokens("k"), 80 - 10 * round);
    }
}

#[test]
fn leader_can_deny_but_not_admit_from_memory_before_its_shard_is_open() {
    let mut shard = Shard::with_leader(standard_bucket());
    shard.upgrade_to_format_3();
    shard.apply(Command::Check(CheckCommand { items: items_of(&[("api", "k", 75)]), request_id: None }));
    let mut leader = Leader::of(shard);
    assert_eq!([6, 5].map(|cost| leader.admits("k", cost)), [Some(false), None]);
    leader.wait(0);
    assert_eq!(leader.admits("k", 5), Some(true));
}

/// The system shard has no buckets, so its leader's cache is never told of an applied entry.
#[test]
fn cache_that_has_seen_no_entry_of_its_term_asks_for_none() {
    let mut memory = LeaderBuckets::new(1, ShardIdAndCount::default());
    memory.enter_term(1);
    assert_eq!(memory.next_entry_deadline(), None);
}

#[test]
fn a_million_cold_keys_are_answered_from_bounded_memory_and_none_is_logged() {
    let mut leader = Leader::with(token_bucket("100/min", 100));
    leader.admit_new_keys(1_000_000, 250);
    assert!(leader.fills.is_empty(), "{:?}", leader.fills);
}

#[test]
fn sliding_windows_beyond_the_cache_capacity_are_flushed_and_evicted() {
    let (mut leader, keys) = (Leader::with(sliding_window("100/min")), 2 * CACHED_BUCKETS_MAX);
    leader.admit_new_keys(keys, 250);
    assert_eq!(leader.shard.rows_of(Kind::Bucket) + leader.memory.bucket_count(), keys);
    for key in (0..keys).step_by(100) {
        assert_eq!(decision(leader.answer(&key.to_string(), 1).unwrap()).results[0].remaining, 98);
    }
}

#[test]
fn policy_change_waits_until_its_buckets_are_flushed_in_batches() {
    let (mut leader, keys) = (Leader::with(standard_bucket()), 2 * FLUSH_BATCH_MAX + 5);
    leader.admit_new_keys(keys, 0);
    let policy = Some(leader.shard.next_policy("api", token_bucket("2/s", 80)));
    let changes = vec![PolicyChange { name: "api".into(), revision: 2, policy, restorable: Vec::new() }];
    let copy = Command::CopyPolicies(CopyPolicies { from: 1, to: 2, changes });
    for (synced_revision, admits) in [(1, None), (1, None), (2, Some(true))] {
        assert_eq!(leader.entry(vec![copy.clone()]), Some(Reply::CopyPolicies { synced_revision }));
        assert_eq!(leader.admits("k", 1), admits);
    }
    assert_eq!(leader.fills, [FLUSH_BATCH_MAX, FLUSH_BATCH_MAX, 5]);
    assert!((0..keys).all(|key| leader.shard.tokens(&key.to_string()) == 79));
}

#[test]
fn shard_closes_after_its_buckets_are_flushed_in_batches() {
    let (mut leader, keys) = (Leader::with(standard_bucket()), 2 * FLUSH_BATCH_MAX + 5);
    leader.admit_new_keys(keys, 0);
    leader.memory.set_closing(true);
    assert_eq!(leader.admits("k", 1), None);
    for is_closed in [false, false, true] {
        leader.wait(0);
        assert_eq!(leader.memory.is_closed(), is_closed);
    }
    assert_eq!(leader.fills, [FLUSH_BATCH_MAX, FLUSH_BATCH_MAX, 5]);
    leader.shard.change_leader();
    assert!((0..keys).all(|key| leader.shard.tokens(&key.to_string()) == 79));
}

#[test]
fn shard_stays_open_until_its_holds_end_and_an_expired_hold_is_spent() {
    let mut leader = Leader::with(sliding_window("100/min"));
    assert!(leader.holds(1, 3));
    leader.memory.set_closing(true);
    for (wait, is_closed) in [(HOLD_LEASE_US - 1, false), (1, true)] {
        leader.shard.now += wait;
        leader.entry(Vec::new());
        assert_eq!(leader.memory.is_closed(), is_closed);
    }
    assert_eq!(leader.shard.tokens("k"), 97);
}

#[test]
fn reset_time_counts_in_memory_holds_as_spent() {
    let mut leader = Leader::with(standard_bucket());
    assert!(leader.holds(1, 4));
    assert_eq!(leader.answer_under(None, 1).unwrap().reset_after_us, 5 * SECOND);
}

proptest! {
    /// Each step lets time pass, and then begins, commits or aborts one of three holds.
    #[test]
    fn in_memory_hold_leaves_as_many_tokens_as_a_logged_hold(
        is_window: bool,
        steps in vec((0..HOLD_LEASE_US / 12, 0..3_usize, 1..=3_u64, any::<bool>()), 1..12),
    ) {
        let spec = || if is_window { sliding_window("160/3s") } else { standard_bucket() };
        let (mut leader, mut log, mut held) = (Leader::with(spec()), Shard::opened(spec()), [None; 3]);
        for (number, (wait_us, at, cost, is_spent)) in (0..).zip(steps) {
            (leader.shard.now, log.now) = (log.now + wait_us, log.now + wait_us);
            if let Some(number) = held[at].take() {
                prop_assert!(leader.memory.settle_hold(HoldId(number), is_spent, ShardTime(log.now)));
                prop_assert!(log.end_hold(number, 1, is_spent));
                // The entry frees the advance for the next holds.
                leader.entry(vec![RecordRefusalCommand { items: vec![item(0, None, None)] }.into()]);
            } else {
                prop_assert!(leader.holds(number, cost));
                log.apply(holding(number, 1, item(cost, None, None)));
                held[at] = Some(number);
            }
            let peeked = leader.memory.decide_from_memory(&[item(0, None, None)], CheckMode::Peek, leader.leading(), &leader.shard.rows);
            prop_assert_eq!(result_of(peeked.unwrap()).remaining, log.tokens("k"));
        }
    }
}

#[test]
fn check_that_waits_for_holds_blocks_new_holds_for_a_second() {
    for is_in_log in [false, true] {
        let mut leader = Leader::with(standard_bucket());
        leader.check_in_log(75);
        assert!(leader.holds(1, 2) && leader.holds(2, 1));
        let reply = if is_in_log { leader.check_in_log(3) } else { leader.answer("k", 3).unwrap() };
        assert!(matches!(reply, CheckReply::AwaitsHolds(_)), "{reply:?}");
        assert!(leader.memory.settle_hold(HoldId(1), false, ShardTime(leader.shard.now)));
        assert!(!leader.holds(3, 1));
        assert_eq!(leader.admits("k", 3), Some(true));
        leader.wait(SECOND - 1);
        assert!(!leader.holds(3, 1));
        leader.wait(1);
        assert!(leader.holds(3, 1));
    }
}

#[test]
fn check_that_fits_its_other_shards_may_hold_while_new_holds_are_blocked() {
    let mut leader = Leader::with(standard_bucket());
    leader.check_in_log(75);
    assert!(leader.holds(1, 2));
    assert_eq!(leader.hold(2, 4, OtherShardsStatus::Unknown), MemoryHoldReply::NeedsLog);
    assert!(
        matches!(leader.hold(2, 4, OtherShardsStatus::HadCapacity), MemoryHoldReply::AwaitsHolds(decision) if !decision.allowed)
    );
    assert!(matches!(leader.hold(2, 6, OtherShardsStatus::HadCapacity), MemoryHoldReply::Denied(_)));
    assert!(!leader.holds(2, 1));
    assert!(matches!(leader.hold(2, 1, OtherShardsStatus::HadCapacity), MemoryHoldReply::Held { .. }));
}

#[test]
fn key_with_a_plan_is_answered_from_memory_and_only_a_plan_switch_needs_the_log() {
    let mut leader = Leader::with(bucket("1/s:80", &[("pro", "2/s:160")]));
    let left = |leader: &mut Leader, plan| leader.answer_under(plan, 5).map(|result| result.remaining);
    assert_eq!([Some("pro"), Some("pro"), None].map(|plan| left(&mut leader, plan)), [Some(155), Some(150), None]);
    assert_eq!(leader.shard.rows_of(Kind::Bucket), 0);
    leader.check_in_log(5);
    assert_eq!([None, Some("pro")].map(|plan| left(&mut leader, plan)), [Some(60), None]);
    assert!(leader.holds(1, 3));
    leader.entry(vec![assigning(AssignmentUpdate::Set("pro".into()), AssignmentUpdate::Keep).into()]);
    assert_eq!([None, Some("pro")].map(|plan| left(&mut leader, plan)), [Some(132), Some(127)]);
}

#[test]
fn quotas_slots_and_their_refusals_are_never_answered_from_memory() {
    for spec in [quota("1000000/day", &[]), slots("1000000", &[])] {
        let mut leader = Leader::of(Shard::dated(spec));
        assert_eq!([1, 1_000_000].map(|cost| leader.answer_under(None, cost)), [None, None]);
    }
}

#[test]
fn plan_switch_is_noticed_when_expiry_visits_the_row_in_the_same_entry() {
    let mut leader = Leader::with(bucket("80/day", &[("pro", "100/s:160")]));
    leader.entry(vec![checking(vec![item(1, Some("pro"), None)], None)]);
    leader.wait(61 * SECOND);
    let expire = Command::Expire { up_to: ShardTime(u64::MAX), limit: 9 };
    leader.entry(vec![expire, checking(vec![item(1, None, None)], None)]);
    assert_eq!(leader.answer_under(None, 80).map(|result| (result.limit, result.remaining)), Some((80, 79)));
}

#[test]
fn settlement_that_causes_debt_waits_for_in_memory_holds() {
    let mut leader = Leader::with(standard_bucket());
    leader.entry(vec![checking(vec![item(1, None, Some(SECOND))], Some("r"))]);
    assert!(leader.holds(1, 10));
    let settling = || vec![leasing("r", LeaseAction::Settle { cost: Some(77) })];
    assert_eq!(leader.entry(settling()), Some(Reply::Lease(vec![LeaseOutcome::Refused(LimitRefusal::DebtWaits)])));
    assert!(leader.memory.settle_hold(HoldId(1), true, ShardTime(leader.shard.now)));
    leader.entry(settling());
    assert_eq!(leader.answer_under(None, 1).unwrap().retry_after_us, Some(8 * SECOND));
}

#[test]
fn switching_plans_after_a_crash_gives_a_key_without_a_row_no_extra_tokens() {
    for (slow, from_memory) in [("1/h:70", 10), ("1/h:76", 4), ("1/h:80", 0)] {
        let mut leader = Leader::with(bucket("deny", &[("fast", "1/s:80"), ("slow", slow)]));
        let admitted = (0..20).filter(|_| leader.answer_under(Some("fast"), 1).is_some()).count() as u64;
        leader.shard.change_leader();
        assert_eq!((admitted, admitted + leader.shard.check_under("slow", 0).remaining), (from_memory, 80));
    }
}

#[test]
fn peek_under_a_plan_does_not_switch_the_key_to_that_plan() {
    let mut leader = Leader::with(bucket("1/s:80", &[("pro", "100/s:160")]));
    leader.memory.decide_from_memory(
        &[item(0, Some("pro"), None)],
        CheckMode::Peek,
        leader.leading(),
        &leader.shard.rows,
    );
    assert_eq!(leader.answer_under(None, 1).map(|result| result.limit), Some(80));
}

#[test]
fn peek_query_uses_the_leader_cache_only_in_the_same_term() {
    let mut leader = Leader::with(standard_bucket());
    leader.admits("k", 4);
    let peek = |Leader { shard, memory, .. }: &mut Leader| {
        let query = PeekQuery { items: vec![item(0, None, None)], request_id: None, hold: None };
        result_of(query.answer(&shard.rows, &mut shard.policies, Some(memory), ShardTime(shard.now)).unwrap()).remaining
    };
    assert_eq!(peek(&mut leader), 76);
    leader.shard.change_leader();
    assert_eq!(peek(&mut leader), 70);
}

#[test]
fn leader_cache_answers_only_in_its_own_term() {
    let mut leader = Leader::with(standard_bucket());
    leader.shard.term += 1;
    assert_eq!(leader.admits("k", 1), None);
}
