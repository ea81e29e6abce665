//! Tests the billing guarantee (G17) that an export that claims to be complete has every period. Twelve keys use a
//! quota while the date jumps, leaders change and the closing of periods lags. Meanwhile a client polls the export of
//! May. The model is a ledger of the calls and their dates.
//!
//! `ONCEWARD_STORIES` sets the number of random scenarios.

use bytes::Bytes;
use onceward_core::{
    command::{Command, Reply},
    limits::*,
    time::ShardTime,
};

use crate::{
    dice::SeededRng,
    kit::{Shard, ahead::SECOND, billing::adding, plans::*, webhooks::DAY_US},
};

const STORIES: u64 = 150;
const KEYS: u64 = 12;
const DAY_MS: u64 = DAY_US / 1_000;
const MARCH_20_MS: u64 = DATE_MS + 54 * DAY_MS;
const MAY_2_MS: u64 = MARCH_20_MS + 43 * DAY_MS;
const JUNE_1_MS: u64 = MAY_2_MS + 30 * DAY_MS;
const MAY: PeriodSelector = PeriodSelector::EndingIn { year: 2026, month: 5, day: None };

struct Charge {
    key: String,
    date_ms: u64,
    units: u64,
}

/// An admitted check that may be refunded or settled. Its `request_id` is the index of its charge.
struct OpenCall {
    charge: usize,
    is_reserved: bool,
}

struct ExportScenario {
    dice: SeededRng,
    shard: Shard,
    zone: ZoneOffsets,
    /// How far the wall clocks are ahead of the shard's clock, in milliseconds.
    ahead_ms: u64,
    ledger: Vec<Charge>,
    calls: Vec<OpenCall>,
    /// The lines of each export whose pages were all complete.
    exports: Vec<Vec<ListedPeriod>>,
}

impl ExportScenario {
    fn new(seed: u64) -> ExportScenario {
        let mut dice = SeededRng::new(seed);
        let unit = dice.pick(&["month", "month", "month", "week", "day"]);
        let [default, pro] = [20, 60].map(|limit| format!("{limit}/{unit}+{}", dice.pick(&[0, 10, 70, UNLIMITED])));
        let (name, offset_s) = dice.pick(&[("UTC", 0), ("UTC", 0), ("Etc/GMT-9", 32_400), ("Etc/GMT+5", -18_000)]);
        let draft = draft("calendar", &default, &[("pro", &pro)]);
        let spec = PolicyDraft { keep_periods: Some(1_000), time_zone: Some(name.into()), ..draft }.validate().unwrap();
        let (shard, zone) = (Shard::dated(spec), zone(name, offset_s));
        let mut story =
            ExportScenario { dice, shard, zone, ahead_ms: 0, ledger: vec![], calls: vec![], exports: vec![] };
        story.jump_to(MARCH_20_MS);
        story.set_date();
        for key in (0..KEYS).filter(|_| story.dice.one_in(4)).collect::<Vec<_>>() {
            let wall_ms = DATE_MS + story.dice.below(40 * 86_400) * 1_000;
            let anchor = PeriodAnchor { wall_ms, local_s: (wall_ms / 1_000) as i64 + i64::from(offset_s) };
            story.assign(key.to_string(), AssignmentUpdate::Keep, AssignmentUpdate::Set(anchor));
        }
        story
    }

    /// Returns how many exports were complete before the end.
    fn run(mut self) -> usize {
        self.run_random_steps();
        let to_ms = if self.dice.one_in(2) { MAY_2_MS } else { MARCH_20_MS + self.dice.below(72 * DAY_MS) };
        self.jump_to(to_ms);
        self.run_random_steps();
        let midnight_ms = JUNE_1_MS.saturating_add_signed(-1_000 * i64::from(self.zone.first_offset_s));
        let to_ms = midnight_ms - 2_000 + self.dice.pick(&[0, 1_990, 2_000, 60_000, 40 * DAY_MS]);
        if self.dice.one_in(4) {
            self.shard.now += to_ms.saturating_sub(self.wall_ms()) * 1_000;
        }
        self.jump_to(to_ms);
        for _ in 0..30 {
            self.step();
            self.export();
        }
        self.set_date();
        (0..2).for_each(|_| self.shard.idle(40 * DAY_US));
        self.assert_exports();
        self.exports.len()
    }

    fn run_random_steps(&mut self) {
        (0..self.dice.pick(&[0, 3, 20, 80])).for_each(|_| self.step());
    }

    fn wall_ms(&self) -> u64 {
        self.shard.now / 1_000 + self.ahead_ms
    }

    fn date_ms(&self) -> u64 {
        ShardDate::load(&self.shard.rows).unwrap().unwrap().now_ms(ShardTime(self.shard.now))
    }

    /// Advances the wall clocks. The leader may be killed before or after it has updated the shard's date.
    fn jump_to(&mut self, wall_ms: u64) {
        self.ahead_ms += wall_ms.saturating_sub(self.wall_ms());
        if !self.dice.one_in(3) {
            self.set_date();
        }
        if self.dice.one_in(2) {
            self.kill();
        }
    }

    fn set_date(&mut self) {
        self.shard.apply(setting_date(self.wall_ms(), self.zone.clone()));
    }

    /// Begins a new term. The shard's clock may lose the time in between.
    fn kill(&mut self) {
        self.ahead_ms += self.dice.pick(&[0, 5, 3_000]);
        self.shard = self.shard.reopened();
        self.shard.change_leader();
    }

    fn step(&mut self) {
        self.shard.now += self.dice.pick(&[0, 1, 700, 20_000, 400_000]);
        let key = self.dice.below(KEYS).to_string();
        match self.dice.below(20) {
            0..=2 => self.check(key, false),
            3..=6 => self.check(key, true),
            7..=10 => self.end_call(),
            11 => {
                let expires_ms = self.dice.one_in(2).then(|| self.date_ms() + self.dice.below(60 * DAY_MS));
                let purchase = adding(&self.shard.now.to_string(), 1 + self.dice.below(40), expires_ms);
                self.shard.apply(AddCredits { key, ..purchase }.into());
            }
            12 => {
                let plan =
                    if self.dice.one_in(2) { AssignmentUpdate::Set("pro".into()) } else { AssignmentUpdate::Remove };
                self.assign(key, plan, AssignmentUpdate::Keep);
            }
            13 => self.shard.now += self.dice.pick(&[3 * SECOND, 61 * SECOND, 2 * HOUR_US]),
            14 => self.kill(),
            15..=16 => self.set_date(),
            _ => {
                let limit = self.dice.pick(&[1, 24, 1_024]);
                self.shard.apply(Command::Expire { up_to: ShardTime(self.shard.now), limit });
            }
        }
    }

    fn assign(&mut self, key: String, plan: AssignmentUpdate<String>, anchor: AssignmentUpdate<PeriodAnchor>) {
        let changes = vec![AssignmentChange { key, plan, anchor }];
        self.shard.apply(AssignCommand { changes, ..assigning(AssignmentUpdate::Keep, AssignmentUpdate::Keep) }.into());
    }

    fn check(&mut self, key: String, is_reserved: bool) {
        let (units, charge) = (1 + self.dice.below(32), self.ledger.len());
        let lease_us = is_reserved.then(|| self.dice.pick(&[SECOND, 600 * SECOND]));
        let item = CheckItem { key: key.clone(), ..item(units, None, lease_us) };
        let request_id = (is_reserved || !self.dice.one_in(3)).then(|| charge.to_string());
        match self.shard.check_items(vec![item], request_id.as_deref()) {
            CheckReply::Refused(LimitRefusal::NoDate { .. }) => self.set_date(),
            reply => {
                if result_of(reply).allowed {
                    self.ledger.push(Charge { key, date_ms: self.date_ms(), units });
                    self.calls.extend(request_id.map(|_| OpenCall { charge, is_reserved }));
                }
            }
        }
    }

    /// Refunds or settles a call. Any excess over the estimate is billed at the time of the settlement, and may leave a
    /// debt.
    fn end_call(&mut self) {
        if self.calls.is_empty() {
            return;
        }
        let OpenCall { charge, is_reserved } = self.calls.swap_remove(self.dice.index(self.calls.len()));
        let (policy, request_id) = ("api".to_owned(), charge.to_string());
        let (key, units) = (self.ledger[charge].key.clone(), self.ledger[charge].units);
        let cost = if is_reserved { self.dice.pick(&[0, units / 2, units, units + 30, units + 400]) } else { 0 };
        let command = if is_reserved {
            let items = vec![LeaseItem { policy, key: key.clone(), action: LeaseAction::Settle { cost: Some(cost) } }];
            LeaseCommand { request_id, items, by_tenant: false }.into()
        } else {
            Command::Refund(RefundCommand { policy, key: key.clone(), cost: units, request_id, by_tenant: false })
        };
        let has_ended = match self.shard.apply(command) {
            Reply::Lease(outcomes) => matches!(outcomes[..], [LeaseOutcome::Done(_)]),
            reply => matches!(reply, Reply::Refund(RefundReply::Refunded { .. })),
        };
        if has_ended {
            self.ledger[charge].units = units.min(cost);
            let date_ms = self.date_ms();
            self.ledger.extend((cost > units).then(|| Charge { key, date_ms, units: cost - units }));
        }
    }

    /// Reads the pages of May's export, with further steps on the shard between the pages.
    fn export(&mut self) {
        let (mut lines, mut after, limit) = (Vec::new(), None::<Bytes>, self.dice.pick(&[5, 1_000]));
        loop {
            let page = self.shard.periods_page(MAY, after, limit);
            if !page.is_complete {
                return;
            }
            lines.extend(page.periods);
            after = page.next;
            if after.is_none() {
                return self.exports.push(lines);
            }
            if self.dice.one_in(8) {
                self.step();
            }
        }
    }

    fn assert_exports(&self) {
        let may = self.shard.periods(&MAY);
        assert!(self.shard.periods_page(MAY, None, 1).is_complete && may.iter().all(|line| line.is_final));
        let name = |line: &ListedPeriod| (line.key.clone(), line.count.end_ms);
        for export in &self.exports {
            // A line that wasn't final is gone if all its calls were refunded.
            let has_stayed = |line: &&ListedPeriod| line.is_final || may.iter().any(|it| name(it) == name(line));
            let export = Vec::from_iter(export.iter().filter(has_stayed).cloned());
            assert_eq!(
                Vec::from_iter(export.iter().map(name)),
                Vec::from_iter(may.iter().map(name)),
                "a line is missing"
            );
            assert!(export.iter().zip(&may).all(|(then, now)| !then.is_final || then == now), "a final line changed");
        }
        let months = (3..=12).map(|month| PeriodSelector::EndingIn { year: 2026, month, day: None });
        let lines: Vec<_> = months.flat_map(|month| self.shard.periods(&month)).collect();
        let has = |line: &ListedPeriod, charge: &Charge| {
            line.key == charge.key && (line.count.start_ms..line.count.end_ms).contains(&charge.date_ms)
        };
        for line in &lines {
            let charged: u64 = self.ledger.iter().filter(|charge| has(line, charge)).map(|charge| charge.units).sum();
            assert_eq!(line.count.charged, charged, "{line:?}");
        }
        for charge in self.ledger.iter().filter(|charge| charge.units > 0) {
            assert_eq!(
                lines.iter().filter(|line| has(line, charge)).count(),
                1,
                "{} at {}",
                charge.key,
                charge.date_ms
            );
        }
    }
}

#[test]
fn complete_export_has_every_period_despite_date_jumps_and_leader_changes() {
    let stories = std::env::var_os("ONCEWARD_STORIES").map_or(STORIES, |it| it.to_str().unwrap().parse().unwrap());
    let mut exports = 0;
    for seed in 0..stories {
        let found = std::panic::catch_unwind(|| ExportScenario::new(seed).run());
        exports += found.unwrap_or_else(|_| panic!("the story of seed {seed} has failed")) as u64;
        if (seed + 1).is_multiple_of(1_000) {
            println!("{} stories with {exports} complete exports", seed + 1);
        }
    }
    assert!(exports >= 5 * stories, "only {exports} exports were complete");
}
