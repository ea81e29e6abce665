//! Fuzz tests of plans, quotas, leases and slots, with arbitrary numbers, dates and time zones, and with damaged rows.

use std::collections::BTreeMap;

use onceward_core::{
    cluster::ShardId,
    command::*,
    limits::*,
    query::Query,
    replay::{EndLegacyHold, LegacyHold},
    time::ShardTime,
};
use proptest::{
    collection::{btree_map, vec},
    option,
    prelude::*,
    sample::{Index, select},
};

use super::{DamagedShardPair, ahead_command, key_text, number, policy_text, rate, spec};
use crate::kit::{Shard, ahead::SECOND, billing::*, plans::*};

fn plan_text() -> impl Strategy<Value = String> {
    select(vec!["pro", "pro", "max", "", "a/b"]).prop_map(str::to_owned)
}

pub fn plan() -> impl Strategy<Value = Option<String>> {
    option::of(plan_text())
}

fn signed() -> impl Strategy<Value = i64> {
    prop_oneof![number().prop_map(|number| number as i64), Just(i64::MAX), 1_700_000_000_i64..1_800_000_000]
}

/// Generates a policy's kind, its plans, and whether it denies keys without a plan.
pub fn options() -> impl Strategy<Value = (PolicyKind, BTreeMap<String, Override>, bool)> {
    let unit = select(vec![PeriodUnit::Day, PeriodUnit::Week, PeriodUnit::Month]);
    let billing = (select(vec![0, 1, u16::MAX]), number(), btree_map(plan_text(), number(), 0..3)).prop_map(
        |(keep_periods, overage, overage_of_plans)| BillingSettings {
            notify_below: overage / 2,
            keep_periods,
            overage,
            overage_of_plans,
            ..BillingSettings::default()
        },
    );
    let calendar = (unit, select(vec!["UTC", "UTC", ""]), vec(any::<u8>(), 0..4), billing).prop_map(
        |(unit, zone, notify_at, billing)| {
            PolicyKind::Quota(Calendar { unit, time_zone: zone.into(), notify_at, billing }.into())
        },
    );
    let kind = prop_oneof![1 => select(vec![PolicyKind::TokenBucket, PolicyKind::SlidingWindow]), 1 => calendar, 1 => Just(PolicyKind::Slots)];
    let limit = (rate(), number()).prop_map(|(rate, burst)| Override::Limit { rate, burst });
    let plans = btree_map(plan_text(), prop_oneof![1 => Just(Override::Deny), 4 => limit], 0..4);
    (kind, plans, prop::bool::weighted(0.2))
}

pub fn item_options() -> impl Strategy<Value = ItemOptions> {
    let plan = prop_oneof![
        4 => Just(PlanChoice::Assigned),
        1 => plan_text().prop_map(PlanChoice::Named),
        2 => plan_text().prop_map(PlanChoice::IfKnown),
        1 => Just(PlanChoice::LastUsed),
    ];
    (plan, option::of(number()), option::of(number())).prop_map(|(plan, lease_us, expiry_cost)| ItemOptions {
        plan,
        lease_us,
        expiry_cost,
        ..ItemOptions::default()
    })
}

fn change<T: Clone + std::fmt::Debug>(value: impl Strategy<Value = T>) -> impl Strategy<Value = AssignmentUpdate<T>> {
    (0..4, value).prop_map(|(which, value)| match which {
        0 => AssignmentUpdate::Keep,
        1 => AssignmentUpdate::Remove,
        _ => AssignmentUpdate::Set(value),
    })
}

fn set_date() -> impl Strategy<Value = Command> {
    let offset = || prop_oneof![any::<i32>(), -90_000..90_000];
    (number(), offset(), vec((signed(), offset()), 0..4), number()).prop_map(
        |(wall_ms, first, changes, retention_us)| {
            SetDate {
                wall_ms,
                zones: vec![ZoneOffsets { changes, ..zone("UTC", first) }],
                nonce: [0; 6],
                retention_us,
                is_ordered: retention_us % 2 == 1,
            }
            .into()
        },
    )
}

/// Generates the commands specific to plans, quotas and leases, for the policies and keys from `names`.
fn command_on(names: BoxedStrategy<(String, String)>) -> impl Strategy<Value = Command> {
    let action = prop_oneof![
        number().prop_map(|lease_us| LeaseAction::Extend { lease_us }),
        (number(), number()).prop_map(|(lease_us, expiry_cost)| LeaseAction::Reprice { lease_us, expiry_cost }),
        option::of(number()).prop_map(|cost| LeaseAction::Settle { cost }),
    ];
    let leased = (names.clone(), action).prop_map(|((policy, key), action)| LeaseItem { policy, key, action });
    let anchor = (number(), signed()).prop_map(|(wall_ms, local_s)| PeriodAnchor { wall_ms, local_s });
    prop_oneof![
        4 => (select(vec!["1", "2"]), vec(leased, 0..3))
            .prop_map(|(id, items)| LeaseCommand { request_id: id.into(), items, by_tenant: false }.into()),
        2 => (names.clone(), change(plan_text()), change(anchor)).prop_map(|((policy, key), plan, anchor)| {
            AssignCommand { policy, created_revision: 1, changes: vec![AssignmentChange { key, plan, anchor }] }.into()
        }),
        1 => set_date(),
        1 => (names.clone(), plan_text(), number(), option::of(number()))
            .prop_map(|((policy, key), id, units, expires_ms)| AddCredits { policy, key, id, units, expires_ms }.into()),
        1 => (names, number(), item_options()).prop_map(|((policy, key), cost, options)| {
            RecordRefusalCommand { items: vec![CheckItem { policy, key, cost, options }] }.into()
        }),
    ]
}

pub fn command() -> impl Strategy<Value = Command> {
    command_on((policy_text(), key_text()).boxed())
}

/// Generates commands that all target one key, so that they reach deeper states than commands on random keys.
fn command_on_one_key() -> impl Strategy<Value = Command> {
    let asked = || {
        let item = (prop_oneof![1_u64..4, number()], item_options())
            .prop_map(|(cost, options)| CheckItem { options, ..CheckItem::new("api", "k", cost) });
        (vec(item, 1..3), select(vec!["1", "2"]).prop_map(|id| Some(id.to_owned())))
    };
    let (policy, key) = (|| "api".to_owned(), || "k".to_owned());
    prop_oneof![
        8 => command_on(Just((policy(), key())).boxed()),
        6 => asked().prop_map(|(items, request_id)| Command::Check(CheckCommand { items, request_id })),
        2 => (asked(), number()).prop_map(|((items, request_id), lease_us)| {
            LegacyHold { id: HoldId(1), attempt: 1, items, request_id, lease_us }.into()
        }),
        2 => any::<bool>().prop_map(|spent| EndLegacyHold { id: HoldId(1), attempt: 1, spent }.into()),
        3 => (asked(), 0_u128..3).prop_map(|((items, request_id), attempt)| {
            HoldCommand { id: HoldId(attempt / 2), attempt, decider: ShardId(2), items, request_id }.into()
        }),
        3 => (0_u128..3, any::<bool>()).prop_map(|(attempt, is_admitted)| EndHold { id: HoldId(attempt / 2), attempt, is_admitted }.into()),
        1 => (asked(), 0_u128..3).prop_map(|((items, request_id), attempt)| {
            DecideCommand { id: HoldId(1), attempt, holders: vec![ShardId(2)], check: CheckCommand { items, request_id } }.into()
        }),
        1 => (0_u128..3).prop_flat_map(|attempt| select(vec![FenceCommand { attempt }.into(), ForgetOutcome { attempt }.into()])),
        1 => number().prop_map(move |cost| RefundCommand { policy: policy(), key: key(), cost, request_id: "1".into(), by_tenant: false }.into()),
        1 => number().prop_map(move |cost| GiveBackCommand { policy: policy(), key: key(), cost }.into()),
        1 => Just(ResetCommand { policy: policy(), key: key(), only_rates: false }.into()),
        1 => Just(Command::Expire { up_to: ShardTime(u64::MAX), limit: 100 }),
        1 => ahead_command().prop_map(Command::AnswerAhead),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: ProptestConfig::default().cases.max(1_000),
        ..ProptestConfig::default()
    })]

    #[test]
    fn any_commands_on_one_key_are_applied_and_none_overflows(
        rounds in vec((spec(), options(), number(), vec(command_on_one_key(), 1..16)), 1..4),
    ) {
        let mut shard = Shard::dated(slots("1", &[]));
        for (spec, options, wait_us, commands) in rounds {
            let (kind, plans, denies_default) = options;
            shard.policy("api", PolicySpec { kind, plans, denies_default, ..spec });
            shard.now = shard.now.saturating_add(wait_us);
            for command in commands {
                let mut other = shard.reopened();
                prop_assert_eq!(shard.apply(command.clone()), other.apply(command));
                prop_assert_eq!(&shard.rows, &other.rows);
                shard.peek_item(item(1, None, None));
                shard.history();
                shard.periods(&JANUARY);
            }
        }
    }

    #[test]
    fn a_damaged_row_of_a_key_with_a_plan_is_reported_and_never_panics(
        meter in 0_usize..3,
        (row, byte, flip) in (any::<Index>(), any::<Index>(), 1_u8..=255),
        cost in number(),
    ) {
        let plans = [("pro", "100/month")];
        let specs = [bucket("10/day", &plans), quota_keeping_periods(1, "10/month", &plans), slots("1", &[("pro", "100")])];
        let mut shard = Shard::opened(specs[meter].clone());
        shard.apply(setting_date(DATE_MS, ZoneOffsets { changes: vec![(1_774_746_000, 3_600)], ..zone("UTC", 0) }));
        shard.assign(Some("pro"));
        shard.set_anchor(1_769_817_600);
        shard.reserve("1", 2, u64::MAX);
        shard.reserve("2", 2, SECOND);
        let items = vec![item(2, None, Some(SECOND))];
        shard.apply(LegacyHold { id: HoldId(1), attempt: 1, items, request_id: Some("3".into()), lease_us: u64::MAX }.into());
        shard.add_credits("a", 5, None);
        shard.settle_at("2", 120);
        let damage = DamagedShardPair::new(shard, row, byte, flip);
        for command in [
            checking(vec![item(cost, None, Some(cost))], Some("4")),
            leasing("1", LeaseAction::Extend { lease_us: cost }),
            leasing("1", LeaseAction::Settle { cost: Some(cost) }),
            EndLegacyHold { id: HoldId(1), attempt: 1, spent: false }.into(),
            assigning(AssignmentUpdate::Remove, AssignmentUpdate::Remove).into(),
            setting_date(cost, zone("UTC", 0)),
            Command::Expire { up_to: ShardTime(u64::MAX), limit: 100 },
        ] {
            damage.assert_command_at(ShardTime(601 * SECOND), command.clone());
            damage.assert_command(command);
        }
        let which = AssignmentSelector::Page { after: None, limit: u32::MAX };
        damage.assert_query(&Query::Assignments(AssignmentsQuery { policy: "api".into(), which }));
    }
}
