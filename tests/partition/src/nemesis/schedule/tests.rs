use super::*;

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// A seed that somebody has saved must give the same plan in later versions.
#[test]
fn a_seed_means_the_same_plan_for_ever() {
    let in_turn = plan(&[NemesisKind::KillLeader, NemesisKind::SlowLinks], Order::InTurn, seconds(60), 7).to_string();
    assert_eq!(in_turn, include_str!("../golden/in-turn.txt"));
    // A list of names keeps its plan. `all` gets another one whenever a nemesis is added.
    let kinds = &NemesisKind::ALL[..21];
    let combined = plan(kinds, Order::Combined, seconds(60), 7).to_string();
    assert_eq!(combined, include_str!("../golden/combined.txt"));
    assert_ne!(plan(kinds, Order::Combined, seconds(60), 8).to_string(), combined);
}

#[test]
fn in_turn_every_kind_acts_in_the_order_given_and_nothing_beside_it() {
    for seed in 0..200 {
        let rounds = plan(&NemesisKind::ALL, Order::InTurn, seconds(600), seed).rounds;
        assert!(rounds.iter().all(|round| round.steps.len() == 1 && round.steps[0].after.is_zero()));
        let first_round: Vec<NemesisKind> =
            rounds.iter().take(NemesisKind::ALL.len()).map(|round| round.steps[0].kind).collect();
        assert_eq!(first_round, NemesisKind::ALL);
        let takes: Duration = rounds.iter().map(Round::length).sum();
        assert!((seconds(570)..=seconds(600)).contains(&takes), "{takes:?}");
    }
}

#[test]
fn in_turn_a_short_run_shortens_what_acts_but_leaves_nothing_out() {
    let rounds = plan(&NemesisKind::ALL, Order::InTurn, seconds(10), 1).rounds;
    assert_eq!(rounds.len(), NemesisKind::ALL.len());
    for round in rounds {
        let step = round.steps[0];
        let least = step.kind.duration_range().start().mul_f64(SHORTENED_MIN);
        assert!(step.lasts >= least && step.lasts <= *step.kind.duration_range().end(), "{step}");
    }
}

#[test]
fn combined_nothing_overlaps_that_must_not_and_everything_acts() {
    for seed in 0..200 {
        let mut acted = std::collections::BTreeSet::new();
        for round in plan(&NemesisKind::ALL, Order::Combined, seconds(900), seed).rounds {
            assert!(round.steps.is_sorted_by_key(|step| step.after));
            for (index, one) in round.steps.iter().enumerate() {
                acted.insert(one.kind);
                let overlapping: Vec<&Step> =
                    round.steps[index + 1..].iter().filter(|two| two.after < one.after + one.lasts + SLACK).collect();
                for two in &overlapping {
                    assert!(one.kind.can_overlap(two.kind), "seed {seed}: {one} and {two}");
                }
                let destroys = |kind: NemesisKind| matches!(kind, NemesisKind::ReplaceNode);
                assert!(!(destroys(one.kind) && overlapping.iter().any(|two| destroys(two.kind))));
            }
        }
        assert_eq!(acted.len(), NemesisKind::ALL.len(), "seed {seed}");
    }
}

#[test]
fn combined_several_act_at_once() {
    let rounds = plan(&NemesisKind::ALL, Order::Combined, seconds(600), 3).rounds;
    let together = rounds.iter().flat_map(|round| round.steps.windows(2));
    let overlapping = together.filter(|pair| pair[1].after < pair[0].after + pair[0].lasts).count();
    assert!(overlapping > rounds.len() * 3, "{overlapping} overlaps in {} bouts", rounds.len());
}

#[test]
fn a_run_says_beforehand_which_nemeses_it_is_too_short_for() {
    assert_eq!(too_short(plan, &NemesisKind::ALL, Order::InTurn, seconds(10), 1), None);
    assert_eq!(too_short(plan, &NemesisKind::ALL, Order::Combined, seconds(600), 1), None);
    let kinds = &NemesisKind::ALL[..21];
    let warning = too_short(plan, kinds, Order::Combined, seconds(60), 7).unwrap();
    assert!(warning.contains("kill-leader") && !warning.contains("slow-links"), "{warning}");
    let (_, enough) = warning.rsplit_once("--time ").unwrap();
    let enough = seconds(enough.trim_end_matches('s').parse().unwrap());
    assert_eq!(too_short(plan, kinds, Order::Combined, enough, 7), None);
}

#[test]
fn a_mixed_run_changes_builds_from_its_start_until_it_finishes_the_upgrade_and_then_goes_on() {
    for (seed, order) in (0..50).flat_map(|seed| [(seed, Order::InTurn), (seed, Order::Combined)]) {
        let rounds = mixed_plan(&NemesisKind::ALL, order, seconds(1_800), seed).rounds;
        let kinds: Vec<NemesisKind> = rounds.iter().flat_map(|round| &round.steps).map(|step| step.kind).collect();
        let parts: Vec<&[NemesisKind]> = kinds.split(|kind| *kind == NemesisKind::FinishUpgrade).collect();
        let [mixed, finished] = parts[..] else { panic!("seed {seed}: {kinds:?}") };
        assert_eq!(mixed[0], NemesisKind::ChangeBuilds);
        assert!(
            mixed[1..].contains(&NemesisKind::ChangeBuilds) && NemesisKind::ALL.iter().all(|kind| mixed.contains(kind))
        );
        assert!(!finished.is_empty() && !finished.contains(&NemesisKind::ChangeBuilds), "seed {seed}: {finished:?}");
        let takes: Duration = rounds.iter().map(Round::length).sum();
        assert!((seconds(1_740)..=seconds(1_860)).contains(&takes), "seed {seed}: {takes:?}");
    }
}
