//! Tests of how bans interact with plans, holds, reservations and leader changes. The exact model covers bans on a
//! plain bucket.

use onceward_core::{
    command::Command,
    format::{Format, RaiseFormat},
    time::ShardTime,
};

use super::*;

fn banning(algorithm: &str) -> Shard {
    Shard::dated(PolicySpec { ban_ms: 60_000, ..draft(algorithm, "10/day", &[("pro", "100/day")]).validate().unwrap() })
}

fn ban(shard: &mut Shard, for_us: u64) -> Reply {
    shard.apply(BanCommand { policy: "api".into(), key: "k".into(), cause: BanCause::Person { for_us } }.into())
}

#[test]
fn ban_is_triggered_only_by_spent_tokens_not_by_holds_or_reservations() {
    for mut shard in ["token_bucket", "sliding_window"].map(banning) {
        assert!(shard.check(2).allowed && shard.reserve("call", 4, 60 * SECOND).allowed);
        shard.apply(holding(1, 1, item(4, None, None)));
        let marks = [1, 5, 8, 9, 11].map(|cost| {
            let CheckReply::Decided(mut it) = shard.peek_item(item(cost, None, None)) else {
                return BanOrShadowStatus::None;
            };
            assert!(!it.allowed);
            it.results.remove(0).ban_or_shadow
        });
        assert_eq!(
            marks,
            [
                BanOrShadowStatus::None,
                BanOrShadowStatus::None,
                BanOrShadowStatus::None,
                BanOrShadowStatus::OwesBan,
                BanOrShadowStatus::None
            ]
        );
    }
}

#[test]
fn ban_survives_plan_changes_edits_and_expiry_and_leaves_no_row_when_it_ends() {
    let mut shard = banning("token_bucket");
    ban(&mut shard, 100 * DAY_US);
    shard.assign(Some("pro"));
    shard.policy("api", window("5/s"));
    assert_eq!(rows_after(&mut shard, 99 * DAY_US, Kind::Bucket), 1);
    let refused = shard.check(1);
    assert_eq!((refused.reason(), refused.retry_after_us), (Some(DenialReason::Banned), Some(DAY_US)));
    assert_eq!(rows_after(&mut shard, 50 * DAY_US, Kind::Bucket), 0);
    assert!(shard.check(5).allowed);
}

#[test]
fn ban_waits_until_the_previous_leader_can_no_longer_admit_the_key() {
    let mut shard = Shard::opened_at(Format::NEWEST, bucket("100/s", &[]));
    shard.change_leader();
    assert_eq!(ban(&mut shard, SECOND), Reply::Ban(BanReply::Waits));
    shard.now += 10 * SECOND;
    assert_eq!(ban(&mut shard, SECOND), Reply::Ban(BanReply::Banned { left_us: SECOND }));
}

/// Returns the bans of all pages, as the API merges them.
fn list_all_bans(shards: &[Shard], mut query: BansQuery) -> Vec<ListedBan> {
    let mut all = Vec::new();
    loop {
        let pages = shards.iter().map(|shard| query.answer(&shard.rows, ShardTime(shard.now)).unwrap());
        let page = BansPage::merged(pages.collect(), query.limit as usize);
        all.extend(page.bans);
        query.after = page.more_after;
        if query.after.is_none() {
            return all;
        }
    }
}

fn active_bans(shard: &Shard) -> Vec<(u64, bool)> {
    let found = list_all_bans(std::slice::from_ref(shard), BansQuery { limit: 10, ..BansQuery::default() });
    found.into_iter().map(|ban| (ban.left_us, ban.is_by_person)).collect()
}

#[test]
fn a_ban_is_listed_exactly_while_it_refuses_or_a_shadow_hides_it_and_then_leaves_no_row() {
    let spec = PolicySpec { ban_ms: 60_000, ..bucket("10/day", &[]) };
    let by_policy = |shard: &mut Shard| {
        shard.apply(BanCommand { policy: "api".into(), key: "k".into(), cause: BanCause::Refusal }.into());
    };
    let steps: [&dyn Fn(&mut Shard); 10] = [
        &by_policy,
        &|shard| drop(ban(shard, 9 * DAY_US)),
        &|shard| drop(ban(shard, SECOND)),
        &|shard| drop(shard.reset()),
        &|shard| shard.now += 2 * SECOND,
        &|shard| _ = rows_after(shard, 2 * DAY_US, Kind::Ban),
        &|shard| shard.policy("api", spec.clone()),
        &|shard| shard.policy("api", PolicySpec { is_shadow: true, ..spec.clone() }),
        &|shard| shard.policy("api", slots("1", &[])),
        &|shard| shard.policy_of_creation("api", spec.clone(), shard.revision + 1),
    ];
    for story in 0..10_000 {
        let (mut shard, mut taken) = (Shard::dated(spec.clone()), Vec::new());
        for digit in [1, 10, 100, 1_000] {
            taken.push(story / digit % 10);
            steps[story / digit % 10](&mut shard);
            let [first_edit, to_shadow] = [6, 7];
            let refused = if taken.iter().rfind(|step| **step >= first_edit) == Some(&to_shadow) {
                let mut enforced = Shard::dated(spec.clone());
                taken.iter().chain([&first_edit]).for_each(|step| steps[*step](&mut enforced));
                enforced.peek(1)
            } else {
                shard.peek(1)
            };
            let left_us =
                if let BanOrShadowStatus::Banned { left_us } = refused.ban_or_shadow { Some(left_us) } else { None };
            assert_eq!(Vec::from_iter(active_bans(&shard).iter().map(|it| it.0)), Vec::from_iter(left_us), "{story}");
        }
        assert_eq!(rows_after(&mut shard, 10 * DAY_US, Kind::Ban), 0, "{story}");
    }
}

#[test]
fn the_bans_from_before_format_8_are_listed_right_after_the_upgrade() {
    let mut shard = Shard::dated_at(Format::SEVEN, bucket("10/day", &[]));
    let cause = BanCause::Person { for_us: DAY_US };
    let ban = |number| BanCommand { policy: "api".into(), key: format!("{number:04}"), cause }.into();
    shard.apply_all((0..2_500).map(ban).collect());
    assert_eq!(shard.rows_of(Kind::Ban), 0);
    shard.apply(Command::RaiseFormat(RaiseFormat { to: Format::EIGHT }));
    assert_eq!([1; 3].map(|us| rows_after(&mut shard, us, Kind::BanBackfill)), [1, 1, 0]);
    assert_eq!(list_all_bans(&[shard], BansQuery { limit: 1_000, ..BansQuery::default() }).len(), 2_500);
}

#[test]
fn listing_bans_across_shards_returns_each_ban_once() {
    let mut shards = [(); 2].map(|()| banning("token_bucket"));
    let keys = Vec::from_iter((0..2 * bounds::BANS_SEARCHED_MAX).map(|number| format!("Key-{number:05}")));
    // One shard's index needs several scans, and the other's only one.
    for (at, shard) in shards.iter_mut().enumerate() {
        let own = keys.iter().enumerate().filter(|(number, _)| usize::from(number % 7 == 0) == at);
        let ban = |key: &String| BanCommand { policy: "api".into(), key: key.clone(), cause: BanCause::Refusal };
        shard.apply_all(own.map(|(_, key)| ban(key).into()).collect());
    }
    for (text, limit) in [("key", 1_000), ("999", 3), ("KEY-081", 1_000), ("nobody", 1)] {
        let query = BansQuery { policy: Some("api".into()), texts: vec![text.into()], after: None, limit };
        let expected = keys.iter().filter(|key| key.to_lowercase().contains(&text.to_lowercase()));
        assert!(list_all_bans(&shards, query).iter().map(|ban| &ban.key).eq(expected), "{text}");
    }
}

#[test]
fn one_query_passes_many_bans_that_no_longer_hold() {
    let mut shard = banning("token_bucket");
    let ban = |number: u32| BanCommand { policy: "api".into(), key: number.to_string(), cause: BanCause::Refusal };
    shard.apply_all((0..3_000).map(|number| ban(number).into()).collect());
    shard.copy("api", None);
    assert_eq!(shard.rows_of(Kind::Ban), 3_000);
    let page = BansQuery { limit: 1, ..BansQuery::default() }.answer(&shard.rows, ShardTime(shard.now)).unwrap();
    assert_eq!((page.bans.len(), page.more_after), (0, None));
}
