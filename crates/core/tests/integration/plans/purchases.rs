//! Tests of listing and revoking credit purchases, and of the events for low credits, exhausted credits and capped
//! overage.

use onceward_core::{
    format::{Format, RaiseFormat},
    limits::bounds::JOURNAL_STEPS_MAX,
    time::ShardTime,
};

use super::{credits::balances, *};

fn remaining_per_purchase(shard: &Shard) -> Vec<String> {
    let page = |after| {
        let query = PurchasesQuery { policy: "api".into(), key: "k".into(), after, limit: 2 };
        query.answer(&shard.rows, ShardTime(shard.now)).unwrap().unwrap()
    };
    let pages =
        std::iter::successors(Some(page(None)), |it| it.has_more.then(|| page(Some(it.purchases[1].id.clone()))));
    pages.flat_map(|page| page.purchases).map(|it| format!("{} {}", it.id, it.left)).collect()
}

fn shard_with_purchases(purchases: &[(&str, Option<u64>)]) -> Shard {
    let spec = PolicyDraft { notify_below: Some(5), ..draft("calendar", "0/day", &[("pro", "0/day+10")]) };
    let mut shard = Shard::dated(spec.validate().unwrap());
    for (id, expires_ms) in purchases {
        shard.now += SECOND;
        shard.add_credits(id, 10, *expires_ms);
    }
    shard
}

#[test]
fn revocation_takes_back_only_the_unspent_credits_and_only_once() {
    let mut shard = shard_with_purchases(&[("z", None), ("y", None), ("x", None), ("soon", Some(DATE_MS + 60_000))]);
    shard.check(13);
    assert_eq!(remaining_per_purchase(&shard), ["soon 0", "x 10", "y 10", "z 7"]);
    assert_eq!(["y", "y", "other"].map(|id| shard.revoke(id)), [Some([10, 17]), Some([10, 17]), None]);
    assert_eq!(shard.add_credits("y", 10, None), CreditsReply::Added { credits: 17, is_new: false });
    shard.check(5);
    assert_eq!(remaining_per_purchase(&shard), ["soon 0", "x 10", "y 0", "z 2"]);
}

#[test]
fn revoked_credits_do_not_return_with_a_settlement() {
    for (id, credits) in [("a", 10), ("b", 8)] {
        let mut shard = shard_with_purchases(&[("a", None), ("b", None)]);
        shard.reserve("r", 15, HOUR_US);
        shard.revoke(id);
        shard.settle_at("r", 2);
        assert_eq!(balances(&mut shard), [credits, 2, 0, 0]);
    }
}

#[test]
fn credit_shortage_events_fire_once_and_never_for_an_estimate() {
    let told = |shard: &Shard| {
        ["credits.low", "credits.exhausted", "overage.capped"]
            .map(|it| shard.events_of_type(&format!("limit.{it}")).len())
    };
    let mut shard = shard_with_purchases(&[("a", None)]);
    shard.reserve("r", 10, HOUR_US);
    shard.check(1);
    shard.settle_at("r", 1);
    for (cost, expected) in [(999, [0; 3]), (5, [1, 0, 0]), (1, [1, 0, 0]), (4, [1, 1, 0]), (3, [1, 2, 0])] {
        shard.check(cost);
        assert_eq!(told(&shard), expected, "{cost}");
    }
    shard.add_credits("b", 10, None);
    for (cost, expected) in [(11, [2, 3, 0]), (9, [2, 3, 1]), (1, [2, 3, 1])] {
        shard.check_under("pro", cost);
        assert_eq!(told(&shard), expected, "{cost}");
    }
    shard.add_credits("c", 10, Some(DATE_MS + 60_000));
    shard.idle(2 * DAY_US);
    assert_eq!(told(&shard), [3, 4, 1], "they have expired");
    (0..3).for_each(|_| _ = shard.check_under("pro", 6));
    assert_eq!(told(&shard), [3, 4, 2]);
}

#[test]
fn revocation_takes_back_its_purchase_as_if_the_estimate_had_been_exact() {
    let mut shard = Shard::dated(quota_keeping_periods(9, "1000/month", &[]));
    shard.add_credits("january", 1_000, None);
    shard.check(2_000);
    shard.idle(10 * DAY_US);
    shard.add_credits("february", 1_000, None);
    shard.reserve("r", 1_000, HOUR_US);
    shard.revoke("january");
    shard.check(800);
    shard.settle_at("r", 100);
    assert_eq!(shard.purchases(), [[0, 0], [1_000, 0]]);
    // The second reservation is made before the upgrade.
    for format in [Format::NEWEST, Format::FIVE] {
        let mut shard = Shard::dated_at(format, quota_keeping_periods(9, "0/month+unlimited", &[]));
        shard.add_credits("a", 100_000, None);
        shard.reserve("r", 64_000, HOUR_US);
        shard.apply(RaiseFormat { to: Format::NEWEST }.into());
        shard.revoke("a");
        shard.check(800);
        shard.settle_at("r", 500);
        assert_eq!((balances(&mut shard), shard.revoke("a")), ([0, 500, 800, 0], Some([99_500, 0])));
    }
}

#[test]
fn any_number_of_top_ups_during_a_reservation_leaves_no_false_overage() {
    for top_ups in [20, JOURNAL_STEPS_MAX as u64] {
        let mut shard = Shard::dated(quota_keeping_periods(9, "0/month+unlimited", &[]));
        shard.add_credits("first", 1_000, None);
        shard.reserve("r", 64_000, HOUR_US);
        for number in 0..top_ups {
            shard.add_credits(&number.to_string(), 100, None);
            shard.check(101);
        }
        shard.settle_at("r", 30);
        assert_eq!(balances(&mut shard), [970 - top_ups, 101 * top_ups + 30, 0, 0]);
    }
}

#[test]
fn revocation_reports_when_it_had_to_guess_the_order_of_purchases() {
    for (spent, expected) in [(0, false), (5, true), (20, false)] {
        let mut shard = Shard::dated_at(Format::FOUR, quota("0/day", &[]));
        ["b", "a"].into_iter().for_each(|id| _ = shard.add_credits(id, 10, None));
        shard.apply(RaiseFormat { to: Format::NEWEST }.into());
        shard.add_credits("dated", 10, None);
        shard.check(spent);
        for (id, expected) in [("dated", false), ("a", expected), ("a", expected)] {
            let reply = shard.apply(RevokeCredits { policy: "api".into(), key: "k".into(), id: id.into() }.into());
            assert!(
                matches!(reply, Reply::AddCredits(CreditsReply::Revoked { is_guessed, .. }) if is_guessed == expected)
            );
        }
    }
}

#[test]
fn revocation_recovers_reserved_credits_even_after_the_journal_overflows() {
    let (steps, expiries) = (2 * JOURNAL_STEPS_MAX as u64, [None, Some(2 * DATE_MS)]);
    for (are_top_ups, expected) in [(false, [0, 500, steps - 1, 0]), (true, [steps, 500, 0, 0])] {
        let mut shard = Shard::dated(quota_keeping_periods(
            9,
            "0/month+unlimited",
            &[("a", "0/month+9000"), ("b", "1/month+9000")],
        ));
        shard.add_credits("revoked", 100_000, None);
        shard.reserve("r", 64_000, HOUR_US);
        shard.revoke("revoked");
        for number in 0..steps {
            match are_top_ups {
                true => _ = shard.add_credits(&number.to_string(), 1, expiries[number as usize % 2]),
                false => _ = shard.check_under(["a", "b"][number as usize % 2], 1),
            }
        }
        shard.settle_at("r", 500);
        assert_eq!((balances(&mut shard), shard.revoke("revoked").unwrap()[0]), (expected, 99_500));
    }
}

#[test]
fn credits_reserved_before_a_reset_or_period_end_do_not_count_as_exhausted() {
    for (is_reset, cost) in [(true, 0), (false, 0), (false, 10)] {
        let mut shard = shard_with_purchases(&[("a", None)]);
        shard.reserve("r", 10, 2 * DAY_US);
        if is_reset {
            _ = shard.reset()
        } else {
            shard.idle(DAY_US)
        }
        shard.check(1);
        assert!(shard.events_of_type("limit.credits.exhausted").is_empty());
        shard.settle_at("r", cost);
        assert_eq!(shard.events_of_type("limit.credits.exhausted").len(), usize::from(cost > 0));
    }
}
