//! Golden tests for the encodings that format 3 adds for plans, quotas, reservations and slots.

use bytes::Bytes;
use onceward_core::{
    codec::keys::Kind,
    command::{Command, Reply},
    format::Format,
    limits::*,
    query::Query,
    replay::LegacyHold,
};

use super::{assert_golden, bytes_of, hex};
use crate::kit::{Shard, ahead::SECOND, plans::*};

#[test]
fn format_3_adds_plans_quotas_leases_and_slots() {
    let mut shard = Shard::dated_at(Format::THREE, bucket("1/s:80", &[("pro", "2/s:160")]));
    shard.crash_and_recover();
    shard.policy("api", bucket("deny", &[("pro", "3/s:160"), ("closed", "deny")]));
    shard.policy("quota", quota("10/month", &[("pro", "100/month")]));
    shard.policy("slots", slots("1", &[("pro", "5")]));
    let on = |policy: &str, plan, lease_us| CheckItem {
        options: ItemOptions { plan, lease_us, ..ItemOptions::default() },
        ..CheckItem::new(policy, "k", 1)
    };
    let items = |quota_us| {
        vec![
            on("api", PlanChoice::Assigned, Some(SECOND)),
            on("quota", PlanChoice::Named("pro".into()), quota_us),
            on("slots", PlanChoice::IfKnown("pro".into()), Some(SECOND)),
        ]
    };
    let settling = |request_id: &str, cost| {
        let item =
            |policy: &str| LeaseItem { policy: policy.into(), key: "k".into(), action: LeaseAction::Settle { cost } };
        LeaseCommand { request_id: request_id.into(), items: vec![item("api"), item("quota")], by_tenant: false }.into()
    };
    let holding =
        |items| LegacyHold { id: HoldId(5), attempt: 1, items, request_id: Some("h".into()), lease_us: SECOND };
    let anchor = PeriodAnchor { wall_ms: DATE_MS, local_s: 1_769_302_800 };
    let fill = CachedFillLevel {
        policy: "api".into(),
        key: "x".into(),
        fill: FillLevel::Full,
        held: 0,
        plan: Some("pro".into()),
    };
    let extend = LeaseAction::Extend { lease_us: 2 * SECOND };
    let commands: [(&str, Command); 18] = [
        ("no-date", checking(items(None), Some("r"))),
        ("set-date", setting_date(DATE_MS, ZoneOffsets { changes: vec![(1_774_746_000, 3_600)], ..zone("UTC", 0) })),
        ("unknown-plan", assigning(AssignmentUpdate::Set("gold".into()), AssignmentUpdate::Remove).into()),
        ("assign", assigning(AssignmentUpdate::Set("pro".into()), AssignmentUpdate::Set(anchor)).into()),
        ("assign-nothing", assigning(AssignmentUpdate::Keep, AssignmentUpdate::Keep).into()),
        ("needs-lease", checking(vec![on("slots", PlanChoice::LastUsed, None)], None)),
        ("check", checking(items(Some(SECOND)), Some("r"))),
        ("hold", holding(items(None)).into()),
        ("extend", leasing("r", extend)),
        ("settle", settling("r", Some(200))),
        ("settle-again", settling("r", None)),
        ("extend-ended", leasing("r", extend)),
        ("no-lease", leasing("never", extend)),
        ("id-spent", checking(items(Some(SECOND)), Some("r"))),
        ("denied", checking(items(None), Some("d"))),
        (
            "no-policy",
            LeaseCommand {
                request_id: "r".into(),
                items: vec![LeaseItem { policy: "gone".into(), key: "k".into(), action: extend }],
                by_tenant: false,
            }
            .into(),
        ),
        ("note-refusal", RecordRefusalCommand { items: vec![item(1, Some("pro"), None)] }.into()),
        ("set-fills", Command::AnswerAhead(AnswerAheadCommand::SetFills(vec![fill]))),
    ];
    let mut lines: Vec<(String, Bytes)> = Vec::new();
    for (name, command) in commands {
        lines.push((name.to_owned(), bytes_of(&command)));
        lines.push((format!("{name}-reply"), bytes_of::<Reply>(&shard.apply(command))));
    }
    let page = AssignmentSelector::Page { after: Some("a".into()), limit: 9 };
    for (name, which) in [("assignment", AssignmentSelector::Key("k".into())), ("assignments", page)] {
        let query = Query::Assignments(AssignmentsQuery { policy: "api".into(), which });
        lines.extend([
            (name.to_owned(), bytes_of(&query)),
            (format!("{name}-answer"), bytes_of(&shard.run_query(query))),
        ]);
    }
    lines.push(("units".to_owned(), bytes_of(&[PeriodUnit::Day, PeriodUnit::Week, PeriodUnit::Month])));
    let new = [Kind::Assignment, Kind::Quota, Kind::Slots, Kind::Leases, Kind::Date, Kind::Zone];
    for kind in [Kind::PolicyChain, Kind::Bucket, Kind::DefaultBucket, Kind::LegacyHold].into_iter().chain(new) {
        assert!(shard.rows_of(kind) > 0, "{kind:?}");
        let rows = shard.rows.state.iter().filter(|(key, _)| Kind::from_key(key) == Some(kind));
        lines.extend(rows.map(|(key, value)| (format!("state {}", hex(key)), value.clone())));
    }
    assert_golden("format-3/plans.hex", &lines);
}
