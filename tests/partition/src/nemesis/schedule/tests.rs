use super::*;

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// A seed that somebody has saved must give the same plan in later versions.
#[test]
fn plan_for_a_seed_matches_the_golden_file() {
    let in_turn = plan(&[NemesisKind::KillLeader, NemesisKind::SlowLinks], Order::InTurn, seconds(60), 7).to_string();
    assert_eq!(in_turn, include_str!("../golden/in-turn.txt"));
    // A list of names keeps its plan. `all` gets another one whenever a nemesis is added.
    let kinds = &NemesisKind::ALL[..21];
    let combined = plan(kinds, Order::Combined, seconds(60), 7).to_string();
    assert_eq!(combined, include_str!("../golden/combined.txt"));
    assert_ne!(plan(kinds, Order::Combined, seconds(60), 8).to_string(), combined);
}

#[test]
fn in_turn_plan_runs_each_nemesis_alone_in_the_given_order() {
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
fn short_in_turn_plan_shortens_nemeses_but_omits_none() {
    let rounds = plan(&NemesisKind::ALL, Order::InTurn, seconds(10), 1).rounds;
    assert_eq!(rounds.len(), NemesisKind::ALL.len());
    for round in rounds {
        let step = round.steps[0];
        let least = step.kind.duration_range().start().mul_f64(SHORTENED_MIN);
        assert!(step.lasts >= least && step.lasts <= *step.kind.duration_range().end(), "{step}");
    }
}

#[test]
fn combined_plan_runs_every_nemesis_and_never_overlaps_incompatible_ones() {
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
fn combined_plan_overlaps_nemeses() {
    let rounds = plan(&NemesisKind::ALL, Order::Combined, seconds(600), 3).rounds;
    let together = rounds.iter().flat_map(|round| round.steps.windows(2));
    let overlapping = together.filter(|pair| pair[1].after < pair[0].after + pair[0].lasts).count();
    assert!(overlapping > rounds.len() * 3, "{overlapping} overlaps in {} bouts", rounds.len());
}

#[test]
fn too_short_run_warns_which_nemeses_would_be_left_out() {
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
fn mixed_plan_changes_builds_until_the_upgrade_is_finished_and_then_continues() {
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
