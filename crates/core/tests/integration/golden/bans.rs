//! Golden tests for the encodings that formats 7 and 8 add for bans and shadow policies.

use onceward_core::{
    codec::keys,
    command::{Command, Reply},
    limits::{BanCause, BanCommand, BanOrShadowStatus, BanReply, BansQuery, PlanChoice, PolicyName, PolicySpec},
    query::Query,
    system::SystemCommand,
};

use super::{assert_golden, bytes_of};
use crate::kit::{Shard, round_trip, token_bucket};

#[test]
fn format_7_has_bans_and_shadows() {
    let banning = PolicySpec { ban_ms: 7_200_000, ..token_bucket("1/h", 1) };
    let shadow = PolicySpec { is_shadow: true, ..token_bucket("1/h", 1) };
    let mut lines = vec![("PlanChoice", bytes_of(&PlanChoice::Counted))];
    for spec in [&banning, &shadow] {
        let put = SystemCommand::PutPolicy { name: PolicyName::parse("api").unwrap(), spec: spec.clone() };
        round_trip(Command::from(put));
        lines.push(("PolicySpec", bytes_of(spec)));
    }
    let mut shard = Shard::dated(banning);
    shard.check(1);
    let mut results = vec![shard.check(1)];
    for (cause, left_us) in [(BanCause::Refusal, 7_200_000_000), (BanCause::Person { for_us: 5 }, 5)] {
        let command = Command::from(BanCommand { policy: "api".into(), key: "k".into(), cause });
        let reply = shard.apply(command.clone());
        assert_eq!(reply, Reply::Ban(BanReply::Banned { left_us }));
        lines.extend([("Command", bytes_of(&command)), ("Reply", bytes_of(&reply))]);
        lines.push(("Bucket", shard.rows.state[&keys::bucket("api", "k")].clone()));
    }
    results.push(shard.check(1));
    shard.policy("api", shadow);
    results.push(shard.check(1));
    let statuses = Vec::from_iter(results.iter().map(|result| round_trip(result.clone()).ban_or_shadow));
    assert_eq!(
        statuses,
        [
            BanOrShadowStatus::OwesBan,
            BanOrShadowStatus::Banned { left_us: 5 },
            BanOrShadowStatus::Shadow { would_refuse: Some(true) }
        ]
    );
    lines.extend(results.iter().map(|result| ("ItemResult", bytes_of(result))));
    assert_golden("format-7/bans.hex", &Vec::from_iter(lines.into_iter().map(|(name, it)| (name.to_owned(), it))));
}

#[test]
fn format_8_lists_bans() {
    let mut shard = Shard::dated(token_bucket("1/h", 1));
    for key in ["k", "k2"] {
        shard.apply(BanCommand { policy: "api".into(), key: key.into(), cause: BanCause::Person { for_us: 5 } }.into());
    }
    let (row, texts) = (keys::ban_index("api", "k"), vec!["K".to_owned()]);
    let query =
        Query::Bans(BansQuery { policy: Some("api".into()), texts, after: Some(keys::ban_index("api", "")), limit: 1 });
    let answer = round_trip(shard.run_query(round_trip(query.clone())));
    let value = shard.rows.state[&row].clone();
    let lines = [("Key", row), ("Ban", value), ("Query", bytes_of(&query)), ("Answer", bytes_of(&answer))];
    assert_golden("format-8/bans.hex", &lines.map(|(name, it)| (name.to_owned(), it)));
}
