use super::*;

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// A seed that somebody has saved must give the same plan in later versions.
#[test]
fn a_seed_means_the_same_plan_for_ever() {
    let in_turn = plan(&[Kind::KillLeader, Kind::SlowLinks], Order::InTurn, seconds(60), 7).to_string();
    assert_eq!(in_turn, include_str!("../golden/in-turn.txt"));
    // A list of names keeps its plan. `all` gets another one whenever a nemesis is added.
    let kinds = &Kind::ALL[..21];
    let combined = plan(kinds, Order::Combined, seconds(60), 7).to_string();
    assert_eq!(combined, include_str!("../golden/combined.txt"));
    assert_ne!(plan(kinds, Order::Combined, seconds(60), 8).to_string(), combined);
}

#[test]
fn in_turn_every_kind_acts_in_the_order_given_and_nothing_beside_it() {
    for seed in 0..200 {
        let bouts = plan(&Kind::ALL, Order::InTurn, seconds(600), seed).bouts;
        assert!(bouts.iter().all(|bout| bout.steps.len() == 1 && bout.steps[0].after.is_zero()));
        let first_round: Vec<Kind> = bouts.iter().take(Kind::ALL.len()).map(|bout| bout.steps[0].kind).collect();
        assert_eq!(first_round, Kind::ALL);
        let takes: Duration = bouts.iter().map(Bout::length).sum();
        assert!((seconds(570)..=seconds(600)).contains(&takes), "{takes:?}");
    }
}

#[test]
fn in_turn_a_short_run_shortens_what_acts_but_leaves_nothing_out() {
    let bouts = plan(&Kind::ALL, Order::InTurn, seconds(10), 1).bouts;
    assert_eq!(bouts.len(), Kind::ALL.len());
    for bout in bouts {
        let step = bout.steps[0];
        let least = step.kind.lasts().start().mul_f64(SHORTENED_MIN);
        assert!(step.lasts >= least && step.lasts <= *step.kind.lasts().end(), "{step}");
    }
}

#[test]
fn combined_nothing_overlaps_that_must_not_and_everything_acts() {
    for seed in 0..200 {
        let mut acted = std::collections::BTreeSet::new();
        for bout in plan(&Kind::ALL, Order::Combined, seconds(900), seed).bouts {
            assert!(bout.steps.is_sorted_by_key(|step| step.after));
            for (index, one) in bout.steps.iter().enumerate() {
                acted.insert(one.kind);
                let overlapping: Vec<&Step> =
                    bout.steps[index + 1..].iter().filter(|two| two.after < one.after + one.lasts + SLACK).collect();
                for two in &overlapping {
                    assert!(one.kind.goes_with(two.kind), "seed {seed}: {one} and {two}");
                }
                let destroys = |kind: Kind| matches!(kind, Kind::ReplaceNode);
                assert!(!(destroys(one.kind) && overlapping.iter().any(|two| destroys(two.kind))));
            }
        }
        assert_eq!(acted.len(), Kind::ALL.len(), "seed {seed}");
    }
}

#[test]
fn combined_several_act_at_once() {
    let bouts = plan(&Kind::ALL, Order::Combined, seconds(600), 3).bouts;
    let together = bouts.iter().flat_map(|bout| bout.steps.windows(2));
    let overlapping = together.filter(|pair| pair[1].after < pair[0].after + pair[0].lasts).count();
    assert!(overlapping > bouts.len() * 3, "{overlapping} overlaps in {} bouts", bouts.len());
}

#[test]
fn a_run_says_beforehand_which_nemeses_it_is_too_short_for() {
    assert_eq!(too_short(plan, &Kind::ALL, Order::InTurn, seconds(10), 1), None);
    assert_eq!(too_short(plan, &Kind::ALL, Order::Combined, seconds(600), 1), None);
    let kinds = &Kind::ALL[..21];
    let warning = too_short(plan, kinds, Order::Combined, seconds(60), 7).unwrap();
    assert!(warning.contains("kill-leader") && !warning.contains("slow-links"), "{warning}");
    let (_, enough) = warning.rsplit_once("--time ").unwrap();
    let enough = seconds(enough.trim_end_matches('s').parse().unwrap());
    assert_eq!(too_short(plan, kinds, Order::Combined, enough, 7), None);
}

#[test]
fn a_mixed_run_changes_builds_from_its_start_until_it_finishes_the_upgrade_and_then_goes_on() {
    for (seed, order) in (0..50).flat_map(|seed| [(seed, Order::InTurn), (seed, Order::Combined)]) {
        let bouts = mixed_plan(&Kind::ALL, order, seconds(1_800), seed).bouts;
        let kinds: Vec<Kind> = bouts.iter().flat_map(|bout| &bout.steps).map(|step| step.kind).collect();
        let parts: Vec<&[Kind]> = kinds.split(|kind| *kind == Kind::FinishUpgrade).collect();
        let [mixed, finished] = parts[..] else { panic!("seed {seed}: {kinds:?}") };
        assert_eq!(mixed[0], Kind::ChangeBuilds);
        assert!(mixed[1..].contains(&Kind::ChangeBuilds) && Kind::ALL.iter().all(|kind| mixed.contains(kind)));
        assert!(!finished.is_empty() && !finished.contains(&Kind::ChangeBuilds), "seed {seed}: {finished:?}");
        let takes: Duration = bouts.iter().map(Bout::length).sum();
        assert!((seconds(1_740)..=seconds(1_860)).contains(&takes), "seed {seed}: {takes:?}");
    }
}
