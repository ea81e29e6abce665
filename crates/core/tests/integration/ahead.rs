//! Tests of the debit: the tokens that a leader change costs the buckets of a shard whose leader answers ahead. Only
//! the log determines it.

use std::collections::BTreeMap;

use onceward_core::{
    codec::{
        self,
        keys::{self, Kind},
    },
    command::{Command, Reply},
    limits::{
        AnswerAheadCommand::{Close, Open, SetFills},
        bounds::{BURST_MAX, DEBITS_MAX, LIMIT_CHANGES_MAX},
        *,
    },
    placement::ShardIdAndCount,
};
use serde::de::IgnoredAny;

use crate::kit::{
    Shard,
    ahead::{SECOND, standard_bucket},
    denying, items_of, sliding_window, token_bucket,
};

const HOUR: u64 = 3_600 * SECOND;

fn without_escrow(spec: PolicySpec) -> PolicySpec {
    PolicySpec { escrow: Escrow::Off, ..spec }
}

fn overriding(mut spec: PolicySpec, overrides: &[(&str, &str, u64)]) -> PolicySpec {
    for &(key, rate, burst) in overrides {
        spec.overrides.insert(key.into(), Override::Limit { rate: rate.parse().unwrap(), burst });
    }
    spec
}

fn is_open(shard: &mut Shard) -> bool {
    let mut memory = LeaderBuckets::new(0, ShardIdAndCount::default());
    memory.on_entry_applied(shard.term, shard.machine.take_limit_changes());
    !memory.is_closed()
}

/// Returns the command that sets a bucket of the `standard_bucket` policy to this many tokens.
fn set_fill(policy: &str, key: &str, tokens: u64, held: u64) -> AnswerAheadCommand {
    let spelt = codec::encode(&BTreeMap::from([("t", (u128::from(tokens * SECOND), SECOND, 80))]));
    SetFills(vec![CachedFillLevel {
        policy: policy.into(),
        key: key.into(),
        fill: codec::decode(&spelt).unwrap(),
        held,
        plan: None,
    }])
}

/// Returns the advance stored in a bucket's row, as its Raft term and its number of tokens.
fn row_advance(shard: &Shard, key: &str) -> Option<(u64, u64)> {
    type Row = (u64, u64, u64, u64, FillLevel, IgnoredAny, Option<(u64, u64)>);
    codec::decode::<Row>(&shard.rows.state[&keys::bucket("api", key)]).unwrap().6
}

#[test]
fn leader_crash_costs_each_key_the_tokens_of_its_policys_advance() {
    let advances = [
        (token_bucket("100/min", 100), 12),
        (token_bucket("10/s", 20), 2),
        (token_bucket("5000/h", 5_000), 20),
        (token_bucket("5/min", 5), 1),
        (token_bucket("1000/day", 1_000), 0),
        (token_bucket("1/s", 4), 0),
        (token_bucket("1/s", 5), 1),
        (token_bucket("1/s", 15), 1),
        (token_bucket("1/s", 16), 2),
        (token_bucket("4/min", 100), 1),
        (token_bucket("239/h", 100), 0),
        (token_bucket("1000000/ms", BURST_MAX), 15_000_000_000),
        (sliding_window("100/min"), 6),
        (sliding_window("15/s"), 0),
        (sliding_window("16/s"), 1),
        (sliding_window("7200/h"), 30),
        (sliding_window("7320/61min"), 0),
        (without_escrow(token_bucket("100/min", 100)), 0),
    ];
    for (spec, advance) in advances {
        let mut shard = Shard::opened(spec.clone());
        shard.crash_and_recover();
        assert_eq!(spec.burst - shard.tokens("k"), advance, "{spec:?}");
    }
}

#[test]
fn debit_is_withheld_until_the_previous_leaders_lease_ends_and_then_charged() {
    let mut shard = Shard::opened(standard_bucket());
    shard.check(40);
    shard.change_leader();
    assert!(!is_open(&mut shard));
    let crashed = shard.now;
    for (after, tokens) in [(0, [30, 70]), (2 * SECOND - 1, [31, 70]), (2 * SECOND, [32, 70]), (3 * SECOND, [33, 71])] {
        shard.now = crashed + after;
        assert_eq!(["k", "no row"].map(|key| shard.tokens(key)), tokens, "after {after} µs");
    }
    assert_eq!(shard.rows_of(Kind::Bucket), 1, "a debit writes no bucket");
    assert_eq!(shard.check(3).remaining, 30);
    assert_eq!(shard.reopened().tokens("k"), 30, "a row that has paid doesn't pay again");
}

#[test]
fn pending_debits_add_up_but_never_take_a_bucket_below_zero() {
    let mut shard = Shard::opened(standard_bucket());
    shard.check(80);
    shard.change_leader();
    shard.ahead(Open);
    shard.change_leader();
    assert_eq!(["k", "no row"].map(|key| shard.tokens(key)), [0, 60]);
    shard.now += 3 * SECOND;
    assert_eq!(["k", "no row"].map(|key| shard.tokens(key)), [1, 61]);
}

#[test]
fn new_leader_adds_no_debit_if_the_shard_was_closed() {
    let mut shard = Shard::opened(standard_bucket());
    shard.check(40);
    shard.ahead(Close);
    shard.change_leader();
    assert_eq!(["k", "no row"].map(|key| shard.tokens(key)), [40, 80]);
    shard.ahead(Open);
    shard.change_leader();
    shard.change_leader();
    assert_eq!(shard.tokens("k"), 30, "only the leader that opened the shard leaves a debit");
}

#[test]
fn after_four_crashes_answering_from_memory_stays_off_until_the_first_is_two_minutes_old() {
    let mut shard = Shard::opened(standard_bucket());
    let first_debit = shard.now + 2 * SECOND;
    for _ in 0..4 {
        assert!(is_open(&mut shard));
        shard.crash_and_recover();
    }
    for (after, opens) in [(120 * SECOND - 1, false), (120 * SECOND, true)] {
        shard.now = first_debit + after;
        shard.ahead(Open);
        assert_eq!(is_open(&mut shard), opens);
    }
}

#[test]
fn each_debit_uses_the_advance_of_the_policy_in_force_at_the_time() {
    let mut shard = Shard::opened(standard_bucket());
    shard.check(40);
    shard.crash_and_recover();
    shard.policy("api", token_bucket("1/s", 160));
    shard.crash_and_recover();
    assert_eq!(["k", "no row"].map(|key| shard.tokens(key)), [40 + 4 - 10 - 15, 80 - 10 + 2 - 15]);
}

#[test]
fn a_debit_costs_nothing_while_escrow_is_off() {
    let spec = token_bucket("1/s", 800);
    let mut shard = Shard::opened(spec.clone());
    shard.check(400);
    for next in [without_escrow(spec.clone()), spec.clone(), without_escrow(spec)] {
        shard.crash_and_recover();
        shard.policy("api", next);
    }
    assert_eq!(["k", "no row"].map(|key| shard.tokens(key)), [400 + 6 - 2 * 15, 800 + 4 - 2 * 15]);
}

#[test]
fn sliding_window_counts_a_debit_for_as_long_as_it_counts_a_check() {
    let mut shard = Shard::opened(sliding_window("100/min"));
    let released = shard.now + 60 * SECOND * 17 / 16;
    shard.crash_and_recover();
    shard.now = released - 1;
    assert_eq!(shard.tokens("no row"), 94);
    shard.now = released;
    assert_eq!(shard.tokens("no row"), 100);
}

#[test]
fn bucket_older_than_the_debit_history_is_assumed_emptied_unless_it_had_no_advance() {
    const BURST: u64 = 1_000_000;
    let (spec, debits) = (token_bucket("1/s", BURST), DEBITS_MAX as u64);
    let since_empty = (debits + 1) * 40 - 2 - debits * 15;
    for (spec, tokens) in
        [(spec.clone(), since_empty), (without_escrow(spec), BURST), (token_bucket("1/h", BURST), BURST)]
    {
        let mut shard = Shard::opened(spec);
        shard.check(1);
        for forgets in (0..=debits).map(|debit| debit == debits) {
            shard.crash_and_recover();
            shard.now += 38 * SECOND;
            shard.ahead(Open);
            assert!(forgets || shard.tokens("k") >= BURST - 1);
        }
        assert_eq!(["k", "no row"].map(|key| shard.tokens(key)), [tokens, BURST]);
    }
}

#[test]
fn debit_older_than_the_limit_history_empties_the_bucket() {
    for (command, changes, tokens) in
        [(Open, LIMIT_CHANGES_MAX - 1, 32), (Open, LIMIT_CHANGES_MAX, 0), (Close, LIMIT_CHANGES_MAX, 40)]
    {
        let mut shard = Shard::opened(standard_bucket());
        shard.check(40);
        shard.ahead(command);
        shard.crash_and_recover();
        (0..changes).for_each(|change| shard.policy("api", token_bucket(&format!("{}/s", change + 2), 80)));
        assert_eq!(shard.tokens("k"), tokens, "after {changes} changes");
    }
}

#[test]
fn policy_changes_wait_until_the_previous_leaders_lease_ends() {
    let mut shard = Shard::opened(standard_bucket());
    shard.change_leader();
    let changes = vec![PolicyChange { name: "api".into(), revision: 2, policy: None, restorable: Vec::new() }];
    let copy = Command::CopyPolicies(CopyPolicies { from: 1, to: 2, changes });
    for (wait, synced_revision) in [(2 * SECOND - 1, 1), (1, 2)] {
        shard.now += wait;
        assert_eq!(shard.apply(copy.clone()), Reply::CopyPolicies { synced_revision });
    }
}

#[test]
fn keys_without_a_row_keep_their_debit_when_the_rate_changes() {
    let mut shard = Shard::opened(standard_bucket());
    shard.policy("api", token_bucket("2/s", 80));
    assert_eq!(shard.rows_of(Kind::DefaultBucket), 0, "a full default bucket needs no row");
    shard.crash_and_recover();
    shard.policy("api", token_bucket("1/h", 80));
    assert_eq!([Kind::DefaultBucket, Kind::Bucket].map(|kind| shard.rows_of(kind)), [1, 0]);
    shard.now += HOUR;
    shard.policy("api", token_bucket("1/h", 800));
    assert_eq!(shard.check(1).remaining, 70);
    assert_eq!(shard.reopened().tokens("no row"), 71);

    shard.copy("api", None);
    shard.policy_of_creation("api", standard_bucket(), shard.revision + 1);
    assert_eq!(["k", "no row"].map(|key| shard.tokens(key)), [80, 80], "a new policy begins with full buckets");
}

#[test]
fn policy_change_stores_the_buckets_of_overridden_keys_unless_they_are_full() {
    let kept = [("keeps", "1/s", 40), ("slow", "1/h", 90)];
    let mut shard = Shard::opened(overriding(overriding(standard_bucket(), &kept), &[("loses", "1/s", 40)]));
    shard.crash_and_recover();
    shard.policy("api", overriding(overriding(standard_bucket(), &kept), &[("gets", "1/h", 1_000)]));
    assert_eq!(["keeps", "loses", "gets", "slow", "other"].map(|key| shard.tokens(key)), [35, 35, 70, 90, 70]);
    assert_eq!(shard.rows_of(Kind::Bucket), 3);
}

#[test]
fn flushed_fill_replaces_the_stored_fill_at_the_time_of_its_entry() {
    let mut shard = Shard::opened(denying(standard_bucket(), "denied"));
    shard.ahead(set_fill("gone", "k", 3, 0));
    shard.ahead(set_fill("api", "denied", 3, 0));
    assert_eq!(shard.rows_of(Kind::Bucket), 0);
    shard.check(40);
    for tokens in [3, 60] {
        shard.now += 5 * SECOND;
        shard.ahead(set_fill("api", "k", tokens, 0));
        assert_eq!(shard.tokens("k"), tokens);
    }
    shard.change_leader();
    shard.ahead(set_fill("api", "k", 30, 0));
    shard.now += 2 * SECOND;
    assert_eq!(shard.tokens("k"), 22, "a debit that was to come is still paid");
}

#[test]
fn holds_in_a_flushed_fill_count_only_within_the_same_log_entry() {
    let mut shard = Shard::opened(standard_bucket());
    let check = |cost| Command::Check(CheckCommand { items: items_of(&[("api", "k", cost)]), request_id: None });
    let replies = shard.apply_all(vec![Command::AnswerAhead(set_fill("api", "k", 5, 3)), check(6), check(3), check(2)]);
    assert!(
        matches!(
            replies[1..],
            [
                Reply::Check(CheckReply::Decided(Decision { allowed: false, .. })),
                Reply::Check(CheckReply::AwaitsHolds(_)),
                Reply::Check(CheckReply::Decided(Decision { allowed: true, .. })),
            ]
        ),
        "{replies:?}"
    );
    assert!(shard.check(3).allowed);
}

#[test]
fn expiry_rewrites_a_bucket_with_an_unapplied_debit_and_removes_it_once_full() {
    for (command, tokens) in [(Open, 96_400 - 15), (Close, 96_400)] {
        // Expiry visits such a row after a day, when it is not full yet.
        let mut shard = Shard::opened(token_bucket("1/s", 100_000));
        shard.check(90_000);
        let row = keys::bucket("api", "k");
        let written = shard.rows.state[&row].clone();
        shard.ahead(command.clone());
        shard.change_leader();
        shard.now += 24 * HOUR;
        assert_eq!(shard.expire(), 1);
        assert_eq!((shard.rows.state[&row] != written, shard.tokens("k")), (command == Open, tokens));
        shard.now += 2 * HOUR;
        shard.expire();
        assert_eq!((shard.rows_of(Kind::Bucket), shard.tokens("k")), (0, 100_000));
    }
}

#[test]
fn expiry_rewrites_the_default_bucket_after_a_policy_change_and_removes_it_once_full() {
    let mut shard = Shard::opened(standard_bucket());
    shard.crash_and_recover();
    shard.policy("api", token_bucket("1/h", 80));
    let row = keys::default_bucket("api", None);
    let written = shard.rows.state[&row].clone();
    shard.now += HOUR;
    assert_eq!(shard.expire(), 1);
    assert_eq!((shard.rows.state[&row] != written, shard.tokens("no row")), (true, 71));
    shard.now += 10 * HOUR;
    shard.expire();
    assert_eq!((shard.rows_of(Kind::DefaultBucket), shard.tokens("no row")), (0, 80));
}

#[test]
fn reported_wait_times_allow_for_pending_debits() {
    let specs = [standard_bucket(), token_bucket("50/s", 80), sliding_window("80/s"), sliding_window("80/min")];
    for (spec, taken, debits) in specs.iter().flat_map(|spec| [(spec, 1, 1), (spec, 60, 2), (spec, 80, 1)]) {
        let mut shard = Shard::opened(spec.clone());
        shard.check(taken);
        for _ in 0..debits {
            shard.ahead(Open);
            shard.change_leader();
            shard.now += SECOND / 2;
        }
        for cost in 1..=80 {
            let result = shard.peek(cost);
            let after = |us| Shard { now: shard.now + us, ..shard.reopened() };
            assert!(after(result.retry_after_us.unwrap()).check(cost).allowed, "{cost} of {spec:?}: {result:?}");
            assert_eq!(after(result.reset_after_us).tokens("k"), 80, "{spec:?}: {result:?}");
        }
    }
    let mut shard = Shard::opened(standard_bucket());
    shard.check(80);
    shard.change_leader();
    assert_eq!(shard.check(1).retry_after_us, Some(3 * SECOND), "the debit takes all that came until then");
}

#[test]
fn answer_ahead_commands_do_nothing_at_format_2() {
    let mut shard = Shard::with_leader(standard_bucket());
    let before = shard.rows.clone();
    for command in [Open, set_fill("api", "k", 3, 0), Close] {
        shard.ahead(command);
        assert_eq!(shard.rows, before);
    }
}

#[test]
fn format_2_bucket_rows_get_the_same_advance_as_on_format_2_replicas() {
    let advances = [
        (token_bucket("100/min", 100), Some(1)),
        (token_bucket("10/s", 20), Some(2)),
        (token_bucket("10/s", 800), Some(10)),
        (token_bucket("1/365d", 8), Some(1)),
        (token_bucket("1/s", 7), None),
        (sliding_window("1000/s"), Some(62)),
        (sliding_window("1000/day"), Some(1)),
        (sliding_window("15/s"), None),
        (without_escrow(standard_bucket()), None),
    ];
    for (spec, tokens) in advances {
        let mut shard = Shard::with_leader(spec.clone());
        let advance_after = |shard: &mut Shard, wait, key| {
            shard.now += wait;
            shard.checks(&[("api", key, 1)]);
            row_advance(shard, key)
        };
        assert_eq!(advance_after(&mut shard, 0, "first"), tokens.map(|tokens| (1, tokens)), "{spec:?}");
        shard.change_leader();
        assert_eq!(advance_after(&mut shard, 32 * SECOND - 1, "in the pause"), None);
        assert_eq!(advance_after(&mut shard, 1, "after it"), tokens.map(|tokens| (2, tokens)), "{spec:?}");
    }
}

#[test]
fn per_row_advance_is_charged_once_and_not_granted_after_the_shard_opens() {
    // Rows of this policy get an advance of 1, and debits cost it nothing.
    let mut shard = Shard::with_leader(token_bucket("1/day", 80));
    shard.checks(&[("api", "k", 1), ("api", "idle", 5)]);
    shard.change_leader();
    shard.upgrade_to_format_3();
    shard.ahead(Open);
    assert_eq!((shard.check(1).remaining, row_advance(&shard, "k")), (77, Some((1, 1))));
    shard.now += 2 * SECOND;
    assert_eq!((shard.check(1).remaining, row_advance(&shard, "k")), (76, None));

    shard.ahead(Close);
    shard.change_leader();
    shard.now += HOUR;
    shard.checks(&[("api", "new", 1)]);
    assert_eq!(["k", "idle", "new"].map(|key| shard.tokens(key)), [76, 74, 79]);
    shard.now += 23 * HOUR;
    shard.expire();
    assert_eq!(["idle", "new"].map(|key| row_advance(&shard, key)), [None, None]);
    assert_eq!(shard.tokens("idle"), 75);
}

#[test]
fn policy_change_resent_with_the_next_one_is_applied_only_once() {
    let [once, twice] = [1, 0].map(|from| {
        let mut shard = Shard::opened(standard_bucket());
        shard.now += HOUR;
        let change = |name: &str, revision| {
            let policy = Some(Policy { revision, ..shard.next_policy(name, standard_bucket()) });
            PolicyChange { name: name.into(), revision, policy, restorable: Vec::new() }
        };
        let changes = [change("api", 1), change("other", 2)][from..].to_vec();
        shard.apply(Command::CopyPolicies(CopyPolicies { from: from as u64, to: 2, changes }));
        shard.rows
    });
    assert_eq!(once, twice);
}
