//! The bytes of what format 4 adds for paid APIs.

use onceward_core::{
    codec::keys::Kind,
    command::{Command, Reply},
    format::Format,
    gates::{Estimate, IdentifySpec, KeyTemplate, TokenOptions},
    limits::*,
    query::Query,
    system::{PolicyReply, SystemCommand},
};

use super::{assert_golden, bytes_of, hex};
use crate::kit::{Shard, ahead::SECOND, billing::*, plans::*, webhooks::DAY_US};

#[test]
fn format_4_adds_periods_overage_and_credits() {
    let mut shard = Shard::dated(keeping(2, "10/day+5", &[("pro", "0/day+unlimited")]));
    let adding: Command = adding("pay", 7, Some(DATE_MS + 1_000_000_000)).into();
    let mut lines = vec![("Command".to_owned(), bytes_of(&adding))];
    let mut replies = vec![shard.apply(adding), shard.apply(checking(vec![item(12, None, None)], None))];
    shard.now += DAY_US;
    shard.reserve("r", 18, SECOND);
    shard.policy("api", keeping(2, "10/week+5", &[]));
    replies.push(Reply::AddCredits(CreditsReply::NotAdded(CreditsRefusal::TooManyExpiries)));
    lines.extend(replies.iter().map(|reply| ("Reply".to_owned(), bytes_of(reply))));
    lines.push(("PolicyReply".to_owned(), bytes_of(&PolicyReply::KeepsPeriods)));
    for which in [WhichPeriods::OfKey("k".into()), JANUARY] {
        let query = Query::Periods(PeriodsQuery { policy: "api".into(), revision: 1, which, after: None, limit: 1 });
        lines.extend([("Query".to_owned(), bytes_of(&query)), ("Answer".to_owned(), bytes_of(&shard.ask(query)))]);
    }
    let is_new = |tag: u8| tag >= Kind::Period as u8 || tag == Kind::Quota as u8 || tag == Kind::PolicyChain as u8;
    let rows = shard.rows.state.into_iter().filter(|(key, _)| is_new(key[0]));
    lines.extend(rows.map(|(key, value)| (format!("state {}", hex(&key)), value)));
    assert_golden("format-4/billing.hex", &lines);
}

#[test]
fn format_4_adds_to_gates_what_a_paid_api_needs() {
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
    let estimate = Some(Estimate { from: vec![template("{body.max_tokens}")], min: 1, max: 9 });
    specs[2].routes[0].limits[0].options.tokens = TokenOptions { estimate, include_usage: Some(false) };
    specs[3].routes[0].timeouts.read_on_ms = Some(0);
    assert!(specs.iter().all(|spec| spec.needs().is_some_and(|(_, format)| format == Format::FOUR)));
    assert_golden("format-4/paid-gates.hex", &specs.map(|spec| ("gate-spec".to_owned(), bytes_of(&spec))));
}
