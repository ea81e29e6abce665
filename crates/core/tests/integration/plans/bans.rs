//! Bans beside plans, holds, reservations and leaders. The exact model has them on a plain bucket.

use super::*;

fn banning(algorithm: &str) -> Shard {
    Shard::dated(PolicySpec { ban_ms: 60_000, ..draft(algorithm, "10/day", &[("pro", "100/day")]).check().unwrap() })
}

fn ban(shard: &mut Shard, for_us: u64) -> Reply {
    shard.apply(BanCommand { policy: "api".into(), key: "k".into(), cause: BanCause::Person { for_us } }.into())
}

#[test]
fn only_what_a_key_has_spent_owes_a_ban() {
    for mut shard in ["token_bucket", "sliding_window"].map(banning) {
        assert!(shard.check(2).allowed && shard.reserve("call", 4, 60 * SECOND).allowed);
        shard.apply(holding(1, 1, item(4, None, None)));
        let marks = [1, 5, 8, 9, 11].map(|cost| {
            let CheckReply::Decided(mut it) = shard.peek_item(item(cost, None, None)) else { return Mark::None };
            assert!(!it.allowed);
            it.results.remove(0).mark
        });
        assert_eq!(marks, [Mark::None, Mark::None, Mark::None, Mark::OwesBan, Mark::None]);
    }
}

#[test]
fn a_ban_outlasts_plans_edits_and_expiry_and_then_leaves_no_row() {
    let mut shard = banning("token_bucket");
    ban(&mut shard, 100 * DAY_US);
    shard.assign(Some("pro"));
    shard.policy("api", window("5/s"));
    assert_eq!(rows_after(&mut shard, 99 * DAY_US, Kind::Bucket), 1);
    let refused = shard.check(1);
    assert_eq!((refused.reason(), refused.retry_after_us), (Some(Reason::Banned), Some(DAY_US)));
    assert_eq!(rows_after(&mut shard, 50 * DAY_US, Kind::Bucket), 0);
    assert!(shard.check(5).allowed);
}

#[test]
fn a_ban_waits_until_no_former_leader_can_admit_its_key() {
    let mut shard = Shard::opened_at(onceward_core::format::Format::NEWEST, bucket("100/s", &[]));
    shard.change_leader();
    assert_eq!(ban(&mut shard, SECOND), Reply::Ban(BanReply::Waits));
    shard.now += 10 * SECOND;
    assert_eq!(ban(&mut shard, SECOND), Reply::Ban(BanReply::Banned { left_us: SECOND }));
}
