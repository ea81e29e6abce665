//! Tests that random sequences of rate-limit commands produce the same rows and replies as in the release that
//! introduced their format. Otherwise replicas of two builds would diverge, and so would a log that is replayed after
//! an upgrade.

use std::panic::catch_unwind;

use bytes::Bytes;
use onceward_core::{
    cluster::ShardId,
    codec,
    command::{Command, EntryBatch, Reply},
    format::{Format, RaiseFormat},
    limits::*,
    replay::{EndLegacyHold, LegacyHold, SpendCommand},
    time::ShardTime,
};
use xxhash_rust::xxh3::Xxh3;

use super::assert_golden;
use crate::{
    dice::SeededRng,
    kit::{
        Shard,
        ahead::SECOND,
        plans::{DATE_MS, HOUR_US, draft, item, setting_date, zone},
        webhooks::{DAY_US, operational, operational_ids},
    },
};

const POLICIES: [&str; 2] = ["api", "other"];
const ZONES: [(&str, i32); 3] = [("UTC", 0), ("Asia/Tokyo", 32_400), ("Pacific/Honolulu", -36_000)];

struct History {
    dice: SeededRng,
    shard: Shard,
    is_checked: bool,
    has_plans: bool,
    has_ledger: bool,
    has_purchases: bool,
    algorithms: Vec<&'static str>,
    wall_ms: u64,
    hash: Xxh3,
}

impl History {
    fn hash_of(format: Format, seed: u64, is_checked: bool) -> Bytes {
        let (mut dice, has_plans) = (SeededRng::new(seed), format >= Format::THREE);
        let all = ["token_bucket", "sliding_window", "calendar", "concurrency"];
        let has_purchases = format >= Format::FIVE;
        // Most of what format 5 adds is about quotas.
        let among = if has_purchases && seed >= 100 { &all[2..3] } else { &all[..if has_plans { 4 } else { 2 }] };
        let algorithms = (0..2).map(|_| dice.pick(among)).collect();
        let shard = Shard { term: 1, now: 600 * SECOND, ..Shard::data() };
        let has_ledger = format >= Format::FOUR;
        let mut history = History {
            dice,
            shard,
            is_checked,
            has_plans,
            has_ledger,
            has_purchases,
            algorithms,
            wall_ms: DATE_MS,
            hash: Xxh3::new(),
        };
        history.shard.apply(RaiseFormat { to: format }.into());
        history.shard.copy_operational(1, operational_ids(1).into_iter().map(operational).collect());
        POLICIES.into_iter().for_each(|name| history.edit(name));
        (0..250).for_each(|_| history.step());
        Bytes::copy_from_slice(&history.hash.digest().to_be_bytes())
    }

    fn step(&mut self) {
        let waits_us = [SECOND / 100, SECOND / 4, SECOND / 4, SECOND, 5 * SECOND, 90 * SECOND];
        let most_us = if self.dice.one_in(40) { 2 * DAY_US } else { self.dice.pick(&waits_us) };
        self.shard.now += self.dice.below(most_us);
        self.shard.term += u64::from(self.dice.one_in(50));
        if self.dice.one_in(20) {
            let name = self.dice.pick(&POLICIES);
            self.edit(name);
        }
        let commands = (0..=self.dice.below(2)).map(|_| self.command()).collect();
        let replies = self.apply(commands);
        self.hash.update(&codec::encode(&replies));
        let peek = PeekQuery { items: self.items(), request_id: self.id(), hold: Some(HoldId(1)) };
        let reply = peek.answer(&self.shard.rows, &mut self.shard.policies, None, ShardTime(self.shard.now + 1));
        self.hash.update(&codec::encode(&reply.unwrap()));
        for (key, value) in self.shard.rows.state.iter().chain(&self.shard.rows.expiry) {
            self.hash.update(key);
            self.hash.update(value);
        }
    }

    /// Applies an entry. The kit then checks the rows, unless the history is only hashed.
    fn apply(&mut self, commands: Vec<Command>) -> Vec<Reply> {
        let shard = &mut self.shard;
        if self.is_checked {
            return shard.apply_all(commands);
        }
        let entry = EntryBatch { stamp: ShardTime(shard.now), commands, term: shard.term };
        shard.machine.apply(&mut shard.rows, &entry).unwrap()
    }

    fn edit(&mut self, name: &str) {
        let (algorithm, unit) = (self.dice.pick(&self.algorithms), self.dice.pick(&["day", "day", "week", "month"]));
        let window = self.dice.pick(&["s", "16s", "min"]);
        let [default, pro, max, own] = [(); 4].map(|()| match (self.dice.pick(&[4, 10, 20, 48]), algorithm) {
            (limit, "token_bucket") => format!("{}:{limit}", self.dice.pick(&["1/s", "7/min", "20/s", "50/day"])),
            (limit, "sliding_window") => format!("{limit}/{window}"),
            (limit, "calendar") => format!("{limit}/{unit}"),
            (limit, _) => limit.to_string(),
        });
        let plans = [("pro", pro.as_str()), ("max", if self.dice.one_in(4) { "deny" } else { max.as_str() })];
        let plans = &plans[..if self.has_plans { self.dice.pick(&[0, 1, 2, 2]) } else { 0 }];
        let mut policy =
            draft(algorithm, if !plans.is_empty() && self.dice.one_in(8) { "deny" } else { &default }, plans);
        if self.dice.one_in(4) {
            policy.overrides =
                draft(algorithm, &default, &[("k", if self.dice.one_in(3) { "deny" } else { &own })]).plans;
        }
        policy.exempt.extend(self.dice.one_in(10).then(|| "k".to_owned()));
        if algorithm == "calendar" {
            (policy.time_zone, policy.notify_at) = (Some(self.dice.pick(&ZONES).0.into()), vec![50, 100]);
            if self.has_ledger {
                policy.keep_periods = self.dice.pick(&[None, Some(2), Some(2)]);
                policy.overage = self.dice.pick(&[None, Some(5)]).filter(|_| policy.rate.is_some());
            }
            if self.has_purchases {
                policy.notify_below = self.dice.pick(&[None, Some(3)]);
            }
        }
        let (from, to) = (self.shard.revision, self.shard.revision + 1);
        let (mut policy, mut restorable) = (Some(self.shard.next_policy(name, policy.validate().unwrap())), Vec::new());
        if self.has_purchases && self.dice.one_in(8) {
            // Delete the policy, and sometimes create a new one with the same name. The next edit restores it.
            policy = policy.filter(|_| self.dice.one_in(2)).map(|policy| Policy { created_revision: to, ..policy });
            restorable.extend((to > 1).then_some(1));
        }
        let changes = vec![PolicyChange { name: name.into(), revision: to, policy, restorable }];
        let reply = self.apply(vec![CopyPolicies { from, to, changes }.into()]).remove(0);
        self.shard.revision += u64::from(reply == Reply::CopyPolicies { synced_revision: to });
    }

    fn names(&mut self) -> (String, String) {
        (self.dice.pick(&["api", "api", "other"]).into(), self.dice.pick(&["k", "k", "k", "j"]).into())
    }

    /// Returns a request id from a small pool that changes every hour, so that ids recur within minutes.
    fn request_id(&mut self) -> String {
        (self.shard.now / HOUR_US * 10 + self.dice.below(8)).to_string()
    }

    fn id(&mut self) -> Option<String> {
        let id = self.request_id();
        (!self.dice.one_in(4)).then_some(id)
    }

    fn items(&mut self) -> Vec<CheckItem> {
        let one = |this: &mut History| {
            let plan = this.dice.pick(&[None, None, None, Some("pro"), Some("max")]).filter(|_| this.has_plans);
            let lease_us = this.dice.pick(&[None, Some(SECOND), Some(60 * SECOND), Some(DAY_US)]);
            let ((policy, key), cost) = (this.names(), this.dice.pick(&[1, 1, 3, 3, 9, 30]));
            let mut item = CheckItem { policy, key, ..item(cost, plan, lease_us.filter(|_| this.has_plans)) };
            if this.has_purchases && lease_us.is_some() {
                item.options.expiry_cost = this.dice.pick(&[None, Some(2)]);
            }
            item
        };
        (0..self.dice.pick(&[1, 1, 1, 2])).map(|_| one(self)).collect()
    }

    fn command(&mut self) -> Command {
        let ((policy, key), cost) = (self.names(), self.dice.pick(&[0, 1, 3, 9, 70]));
        let (id, attempt) =
            (HoldId(self.dice.below(3).into()), u128::from(self.shard.now / (20 * SECOND) + self.dice.below(2)));
        match self.dice.below(if self.has_plans { 40 } else { 24 }) {
            drawn if self.has_purchases && (8..14).contains(&drawn) => {
                let id = self.dice.below(12).to_string();
                let expires_ms = self.dice.one_in(3).then_some(self.wall_ms + (self.shard.now + HOUR_US) / 1_000);
                match self.dice.below(8) {
                    0..4 => AddCredits { policy, key, id, units: cost + 1, expires_ms }.into(),
                    4..6 => RevokeCredits { policy, key, id }.into(),
                    6 => ResetCommand { policy, key, only_rates: true }.into(),
                    _ => {
                        let action = LeaseAction::Reprice { lease_us: SECOND, expiry_cost: cost };
                        let items = vec![LeaseItem { policy, key, action }];
                        LeaseCommand { request_id: self.request_id(), items, by_tenant: false }.into()
                    }
                }
            }
            8..18 if self.has_ledger => match self.dice.below(10) {
                0..3 => {
                    HoldCommand { id, attempt, decider: ShardId(2), items: self.items(), request_id: self.id() }.into()
                }
                3..6 => EndHold { id, attempt, is_admitted: self.dice.one_in(2) }.into(),
                6 => {
                    let check = CheckCommand { items: self.items(), request_id: self.id() };
                    DecideCommand { id, attempt, holders: vec![ShardId(2)], check }.into()
                }
                7 => FenceCommand { attempt }.into(),
                8 => ForgetOutcome { attempt }.into(),
                _ => AddCredits { policy, key, id: self.request_id(), units: cost + 1, expires_ms: None }.into(),
            },
            0..8 => CheckCommand { items: self.items(), request_id: self.id() }.into(),
            8..13 => {
                LegacyHold { id, attempt, items: self.items(), request_id: self.id(), lease_us: 5 * SECOND }.into()
            }
            13..18 => EndLegacyHold { id, attempt, spent: self.dice.one_in(2) }.into(),
            18..20 => RefundCommand { policy, key, cost, request_id: self.request_id(), by_tenant: false }.into(),
            20 => GiveBackCommand { policy, key, cost }.into(),
            21 if self.dice.one_in(3) => ResetCommand { policy, key, only_rates: false }.into(),
            21 => Command::Spend(SpendCommand { items: vec![CheckItem::new(policy, key, cost)] }),
            22..24 => Command::Expire { up_to: ShardTime(u64::MAX), limit: 100 },
            24..32 => {
                let settle = LeaseAction::Settle { cost: (!self.dice.one_in(5)).then_some(cost) };
                let action = self.dice.pick(&[settle, settle, LeaseAction::Extend { lease_us: 60 * SECOND }]);
                LeaseCommand {
                    request_id: self.request_id(),
                    items: vec![LeaseItem { policy, key, action }],
                    by_tenant: false,
                }
                .into()
            }
            32..34 => {
                let plan = [
                    AssignmentUpdate::Keep,
                    AssignmentUpdate::Remove,
                    AssignmentUpdate::Set("pro".into()),
                    AssignmentUpdate::Set("max".into()),
                ];
                let anchor =
                    PeriodAnchor { wall_ms: 0, local_s: (DATE_MS / 1_000 + self.dice.below(3_000_000)) as i64 };
                let anchor = if self.dice.one_in(3) { AssignmentUpdate::Set(anchor) } else { AssignmentUpdate::Keep };
                let changes = vec![AssignmentChange { key, plan: plan[self.dice.index(4)].clone(), anchor }];
                AssignCommand { policy, created_revision: 1, changes }.into()
            }
            34..38 => {
                self.wall_ms += self.dice.pick(&[0, 0, 0, 0, 0, 0, 50_000_000, 900_000_000]);
                let (name, offset_s) = self.dice.pick(&ZONES);
                setting_date(self.wall_ms + self.shard.now / 1_000, zone(name, offset_s))
            }
            38 => RecordRefusalCommand { items: self.items() }.into(),
            _ => {
                let fills = vec![CachedFillLevel { policy, key, fill: FillLevel::Full, held: cost.min(3), plan: None }];
                let commands = [
                    AnswerAheadCommand::Open,
                    AnswerAheadCommand::Open,
                    AnswerAheadCommand::Close,
                    AnswerAheadCommand::SetFills(fills),
                ];
                Command::AnswerAhead(commands[self.dice.index(4)].clone())
            }
        }
    }
}

#[test]
fn random_limit_histories_give_the_same_results_as_in_each_formats_release() {
    let line = |(format, seed)| {
        (format!("format {format}, seed {seed}"), History::hash_of(format, seed, format < Format::EIGHT))
    };
    let runs = (0..40).map(|seed| (Format::TWO, seed)).chain((0..200).map(|seed| (Format::THREE, seed)));
    assert_golden("format-3/histories.hex", &runs.map(line).collect::<Vec<_>>());
    for format in [Format::FOUR, Format::FIVE, Format::SIX, Format::SEVEN, Format::EIGHT, Format::NINE] {
        let lines: Vec<_> = (0..200).map(|seed| line((format, seed))).collect();
        assert_golden(&format!("format-{format}/histories.hex"), &lines);
    }
}

#[test]
fn the_kit_finds_no_new_fault_in_the_histories_of_a_served_format() {
    let faulty = |format| {
        Vec::from_iter((0..200).filter(|&seed| catch_unwind(|| History::hash_of(format, seed, true)).is_err()))
    };
    // Format 9 drops a quota's row while its policy is a deleted rate, and reviews no row before a new time zone has
    // arrived. A released format never changes.
    assert_eq!([Format::NINE, Format::TEN].map(faulty), [vec![98, 116, 119], vec![]]);
}
