//! Golden tests for the encodings that formats 4 to 6 add for paid APIs.

use onceward_core::{
    codec::keys::Kind,
    command::{Command, Reply},
    format::{Format, RaiseFormat},
    gates::{CostEstimate, IdentifySpec, KeyTemplate, TokenOptions},
    limits::*,
    query::Query,
    system::{PolicyDeletionCommand, PolicyReply, SetOwner, SystemCommand},
};

use super::{assert_golden, bytes_of, hex};
use crate::kit::{Shard, ahead::SECOND, billing::*, plans::*, webhooks::DAY_US};

#[test]
fn format_4_adds_periods_overage_and_credits() {
    let mut shard = Shard::dated_at(Format::FOUR, quota_keeping_periods(2, "10/day+5", &[("pro", "0/day+unlimited")]));
    let adding: Command = adding("pay", 7, Some(DATE_MS + 1_000_000_000)).into();
    let mut lines = vec![("Command".to_owned(), bytes_of(&adding))];
    let mut replies = vec![shard.apply(adding), shard.apply(checking(vec![item(12, None, None)], None))];
    shard.now += DAY_US;
    shard.reserve("r", 18, SECOND);
    shard.policy("api", quota_keeping_periods(2, "10/week+5", &[]));
    replies.push(Reply::AddCredits(CreditsReply::NotAdded(CreditsRefusal::TooManyExpiries)));
    lines.extend(replies.iter().map(|reply| ("Reply".to_owned(), bytes_of(reply))));
    lines.push(("PolicyReply".to_owned(), bytes_of(&PolicyReply::KeepsPeriods)));
    for which in [PeriodSelector::OfKey("k".into()), JANUARY] {
        let query = Query::Periods(PeriodsQuery {
            policy: "api".into(),
            revision: 1,
            which,
            after: None,
            limit: 1,
            created_revision: None,
        });
        lines
            .extend([("Query".to_owned(), bytes_of(&query)), ("Answer".to_owned(), bytes_of(&shard.run_query(query)))]);
    }
    let is_new = |tag: u8| tag >= Kind::Period as u8 || tag == Kind::Quota as u8 || tag == Kind::PolicyChain as u8;
    let rows = shard.rows.state.into_iter().filter(|(key, _)| is_new(key[0]));
    lines.extend(rows.map(|(key, value)| (format!("state {}", hex(&key)), value)));
    assert_golden("format-4/billing.hex", &lines);
}

#[test]
fn format_4_adds_gate_options_for_paid_apis() {
    let SystemCommand::PutGate { spec: plain, .. } = crate::gates::put("shop", "example.com") else { panic!() };
    let template = |text| KeyTemplate::parse(text).unwrap();
    let mut specs = [(); 4].map(|()| plain.clone());
    specs[0].options.identify = Some(IdentifySpec {
        url: "http://127.0.0.1:8080/who".into(),
        credential: template("{header.x-key}"),
        cache_ms: 100,
        outage_ms: 200,
        unknown_rate: "3/min".parse().unwrap(),
    });
    specs[1].account = Some(template("{header.authorization|credential|hash}"));
    let estimate = Some(CostEstimate { from: vec![template("{body.max_tokens}")], min: 1, max: 9 });
    specs[2].routes[0].limits[0].options.tokens =
        TokenOptions { estimate, include_usage: Some(false), background: None };
    specs[3].routes[0].timeouts.read_on_ms = Some(0);
    assert_golden("format-4/paid-gates.hex", &specs.map(|spec| ("gate-spec".to_owned(), bytes_of(&spec))));
}

#[test]
fn format_5_adds_purchases_deleted_policies_and_owners() {
    let spec = PolicyDraft { notify_below: Some(3), keep_periods: Some(2), ..draft("calendar", "1/day+9", &[]) };
    let (spec, name) = (spec.validate().unwrap(), PolicyName::parse("api").unwrap());
    let (mut system, mut shard, mut lines) = (Shard::system(), Shard::dated_at(Format::FIVE, spec.clone()), Vec::new());
    shard.reserve_priced("r", 5, 2);
    shard.add_credits("pay", 7, None);
    shard.check(1);
    let (policy, key) = (|| "api".to_owned(), || "k".to_owned());
    let put = SystemCommand::PutPolicy { name: name.clone(), spec };
    let commands: [Command; 7] = [
        leasing("r", LeaseAction::Reprice { lease_us: SECOND, expiry_cost: 3 }),
        RevokeCredits { policy: policy(), key: key(), id: "pay".into() }.into(),
        put.clone().into(),
        SystemCommand::PolicyDeletion(PolicyDeletionCommand::Begin { name: name.clone(), wall_ms: DATE_MS }).into(),
        put.into(),
        SystemCommand::PolicyDeletion(PolicyDeletionCommand::Undo {
            name: name.clone(),
            created_revision: 3,
            wall_ms: DATE_MS,
        })
        .into(),
        SystemCommand::SetOwner(SetOwner { section: "policies".into(), name: policy(), owner: Some("a".into()) })
            .into(),
    ];
    for command in commands {
        lines.push(("Command".to_owned(), bytes_of(&command)));
        let reply = if matches!(command, Command::System(_)) { system.apply(command) } else { shard.apply(command) };
        lines.push(("Reply".to_owned(), bytes_of(&reply)));
    }
    let changes = Query::PolicyChanges { since: 1, bytes_max: 9_999 };
    for (asked, query) in [
        (&shard, Query::Purchases(PurchasesQuery { policy: policy(), key: key(), after: None, limit: 1 })),
        (&shard, Query::PolicyDataSummary { policy: name.clone() }),
        (&system, Query::DeletedPolicies { name }),
        (&system, Query::Owners { section: "policies".into() }),
        (&system, changes.clone()),
    ] {
        lines
            .extend([("Query".to_owned(), bytes_of(&query)), ("Answer".to_owned(), bytes_of(&asked.run_query(query)))]);
    }
    shard.apply(CopyPolicies::try_from(system.run_query(changes)).unwrap().into());
    shard.check(1);
    let kinds = [Kind::PolicyChain, Kind::Quota, Kind::Leases].map(|kind| kind as u8);
    let rows = shard.rows.state.into_iter().chain(system.rows.state);
    let rows = rows.filter(|(key, _)| key[0] >= Kind::CreditsId as u8 || kinds.contains(&key[0]));
    lines.extend(rows.map(|(key, value)| (format!("state {}", hex(&key)), value)));
    let tokens = TokenOptions { background: Some(false), ..TokenOptions::default() };
    lines.push(("TokenOptions".to_owned(), bytes_of(&tokens)));
    assert_golden("format-5/billing.hex", &lines);
}

#[test]
fn format_6_encodes_quota_journals_deleted_policies_and_exempt_ip_ranges() {
    let (spec, name) = (quota_keeping_periods(2, "1/day+9", &[]), PolicyName::parse("api").unwrap());
    let (mut system, mut shard, mut lines) = (Shard::system(), Shard::dated_at(Format::FOUR, spec.clone()), Vec::new());
    ["a", "b"].into_iter().for_each(|id| _ = shard.add_credits(id, 7, None));
    [&mut system, &mut shard].into_iter().for_each(|it| _ = it.apply(RaiseFormat { to: Format::SIX }.into()));
    shard.reserve("r", 5, 3 * DAY_US);
    shard.idle(DAY_US);
    shard.add_credits("c", 7, None);
    shard.check(2);
    shard.idle(DAY_US);
    shard.reset();
    let put = || SystemCommand::PutPolicy { name: name.clone(), spec: spec.clone() }.into();
    let delete =
        || SystemCommand::PolicyDeletion(PolicyDeletionCommand::Begin { name: name.clone(), wall_ms: DATE_MS }).into();
    let owner = SetOwner { section: "policies".into(), name: "api".into(), owner: Some("a".into()) };
    system.apply_all(vec![SystemCommand::SetOwner(owner).into(), put(), delete(), put(), delete()]);
    let purge: Command =
        SystemCommand::PolicyDeletion(PolicyDeletionCommand::Purge { name: name.clone(), created_revision: 1 }).into();
    let revoked = shard.apply(RevokeCredits { policy: "api".into(), key: "k".into(), id: "a".into() }.into());
    lines.extend([("Command".to_owned(), bytes_of(&purge)), ("Reply".to_owned(), bytes_of(&revoked))]);
    shard.policy("api", quota_keeping_periods(0, "1/day+9", &[]));
    shard.check(1);
    let rows = |shard: &Shard| {
        let is_new = |tag: u8| tag == Kind::Quota as u8 || tag >= Kind::CreditsId as u8;
        let rows = shard.rows.state.iter().filter(|(key, _)| is_new(key[0]));
        Vec::from_iter(rows.map(|(key, value)| (format!("state {}", hex(key)), value.clone())))
    };
    lines.extend(rows(&system).into_iter().chain(rows(&shard)));
    let periods = PeriodsQuery {
        policy: "api".into(),
        revision: 0,
        which: JANUARY,
        after: None,
        limit: 1,
        created_revision: Some(1),
    };
    let span = CalendarSpan { year: 2026, month: 1, day: None };
    for query in [
        Query::Periods(periods),
        Query::OtherGenerations(OtherGenerationsQuery { policy: name.clone(), except: 3, span }),
    ] {
        lines
            .extend([("Query".to_owned(), bytes_of(&query)), ("Answer".to_owned(), bytes_of(&shard.run_query(query)))]);
    }
    shard.copy("api", None);
    shard.idle(2 * DAY_US);
    lines.extend(rows(&shard));
    let exempt = PolicyDraft { exempt: vec!["10.0.0.0/8".into()], ..draft("token_bucket", "1/s", &[]) };
    lines.push(("Exemptions".to_owned(), bytes_of(&exempt.validate().unwrap().exempt)));
    assert_golden("format-6/billing.hex", &lines);
}
