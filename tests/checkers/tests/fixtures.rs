//! Tests of the checkers on pairs of fixtures. Each checker must reject a history with one broken line, with a message
//! that names the fault. All checkers must accept the same history with that line corrected.

use std::{fs, path::Path};

use onceward_checkers::{
    all,
    history::{History, Saturation},
    verdict::Verdict,
};

/// The name of each fixture, and the text that a violation of its broken version must contain. The name begins with the
/// id of the guarantee.
const FIXTURES: &[(&str, &str)] = &[
    ("g1-burst", "bucket api/k: admitted 6 between 1.010000 s and 1.061000 s, where at most 5.5"),
    ("g1-refill", "admitted 12"),
    ("g1-window", "admitted 4 between"),
    ("g1-window-raised", "bucket api/k: 1 denied at 1.007000 s, although at most 1 of at least 5 were taken"),
    ("g1-window-restored", "bucket api/k: admitted 10"),
    ("g1-request-id", "bucket api/k: admitted 3"),
    ("g1-reset", "bucket api/k: admitted 4"),
    ("g1-refund", "bucket api/k: admitted 4"),
    ("g1-refunded-id", "bucket api/k: admitted 2"),
    ("g1-policy-change", "bucket api/k: admitted 9"),
    ("g1-policy-refilled", "bucket api/k: admitted 6"),
    ("g1-override", "bucket api/k: admitted 9"),
    ("g1-crashes", "bucket api/k: 15 denied at 1.001000 s, although at most 0 of at least 15 were taken"),
    ("g1-crashes-slow", "bucket api/k: 40 denied at 1.001000 s, although at most 0 of at least 40 were taken"),
    ("g1-denied-in-company", "1 denied at 3.001000 s, although at most 2 of at least 5"),
    ("g1-degraded", "bucket api/k: admitted 3"),
    ("g1-level", "not linearizable"),
    ("g1-level-request-id", "not linearizable"),
    ("g1-level-refunded-id", "not linearizable"),
    ("g1-level-company", "not linearizable"),
    ("g1-refund-once", "not linearizable"),
    ("g1-rate", "bucket =6/h/k: admitted 7"),
    ("g1-ban", "bucket api/k: banned by 1.001000 s, but admitted at 5.001000 s"),
    ("g1-ban-reset", "bucket api/k: banned by 1.001000 s"),
    ("g1-ban-by-policy", "bucket api/k: banned by 1.101000 s"),
    ("g1-ban-without-cause", "bucket api/k: 1 denied at 5.001000 s"),
    ("g1-local-burst", "share of node 1 in api/k: admitted 3 between 1.000000 s and 1.101000 s"),
    ("g1-local-rate", "share of node 1 in api/k: admitted 3"),
    ("g1-local-anew", "share of node 1 in =6/h/k: admitted 3"),
    ("g1-local-restart", "share of node 1 in =6/h/k: admitted 4"),
    ("g1-local-members", "share of node 1 in =6/h/k: admitted 2"),
    ("g1-local-changed", "share of node 1 in api/k: admitted 5"),
    ("g1-local-first", "1 refused at 1.001000 s, although at most 0 of 2 were missing"),
    ("g1-local-refilled", "1 refused at 2.101000 s, although at most 1 of 2 were missing"),
    ("g1-local-window", "2 refused at 2.101000 s, although at most 0 of 2"),
    ("g1-local-unknown", "1 refused at 2.001000 s"),
    ("g1-local-wait", "the refusal at 2.001000 s names a wait of 1001 ms"),
    ("g1-local-emptied", "1 refused at 2.001000 s, although at most 0 of 2"),
    ("g1-local-emptied-refilled", "1 refused at 2.101000 s, although at most 1 of 2"),
    ("g2-token-goes-back", "a2 got token 6"),
    ("g2-token-shared", "token 7 given to a1 and"),
    ("g2-fenced-completes", "fenced token 7 completed it"),
    ("g2-fenced-extends", "fenced token 7 extended it"),
    ("g2-lease-broken", "no order of calls explains Begin"),
    ("g2-two-owners", "no order of calls explains"),
    ("g2-replay-changed", "but nobody had stored it"),
    ("g2-replay-status", "replayed with different statuses"),
    ("g2-completed-twice", "no order of calls explains Complete"),
    ("g2-deleted-owner-completes", "no order of calls explains Complete"),
    ("g2-retry-is-another", "no order of calls explains Begin"),
    ("g2-late-copy", "no order of calls explains Begin"),
    ("g2-gate-calls-twice", "payment p1: a gate called the API at 1.000100 s and 2.000100 s"),
    ("g2-gate-answer", "payment p1: the answer at 2.001000 s is not that of the first call"),
    ("g2-gate-forgets", "payment p1: open again at 2.001000 s, although it was answered at 1.001000 s"),
    ("g3-policy", "policy api: at 3.001000 s node 1 has"),
    ("g3-endpoint", "endpoint acct/hook: at 3.001000 s node 2 has"),
    ("g3-completion", "key acct/k: completed with \"one\" at 2.001000 s, but"),
    ("g3-attempt", "key acct/k: begun at 1.001000 s, but"),
    ("g3-message", "message acct/e1: accepted by 1.001000 s, but lost"),
    ("g3-app", "application acct: not found at 2.001000 s"),
    ("g3-request-id", "request_id r1, admitted by 1.001000 s, is denied"),
    ("g3-refunded-id", "request_id r1, admitted by 1.001000 s, is denied"),
    ("g3-unanswered", "message acct/e1: acknowledged, but no final read of it was answered until 3.102000 s"),
    ("g3-unanswered-key", "key acct/k: acknowledged, but no final read of it was answered until 3.001000 s"),
    ("g4-missing", "completed with \"one\", but its message e2 does not exist"),
    ("g4-content", "has the digest d-other instead of d-e1"),
    ("g4-content-shared", "has the digest d-other instead of d-e1"),
    ("g4-unstored", "the completion with \"one\" was not stored, but its message e1 exists"),
    ("g4-unknown-but-stored", "completed with \"one\", but its message e1 does not exist"),
    ("g4-conflict", "the completion with \"one\" was not stored, but its message e2 exists"),
    ("g4-fenced", "the completion with \"one\" was not stored, but its message e1 exists"),
    ("g5-never-arrived", "message e2, accepted by 1.003000 s, never arrived (1 requests, none answered 2xx)"),
    (
        "g5-ended",
        "message e1, accepted by 1.001000 s, never arrived (1 requests, none answered 2xx) and is still pending",
    ),
    (
        "g5-disabled",
        "message e1, accepted by 1.001000 s, never arrived (0 requests, none answered 2xx) and is still pending",
    ),
    (
        "g5-vanished",
        "message e1, accepted by 1.001000 s, never arrived (0 requests, none answered 2xx) and has no delivery",
    ),
    ("g5-recovered", "message e2, accepted by 1.003000 s, never arrived (1 requests, none answered 2xx)"),
    ("g5-given-up", "never arrived (1 requests, none answered 2xx) and was given up too early"),
    (
        "g5-queue-stalled",
        "message e2, accepted by 1.003000 s, never arrived (0 requests, none answered 2xx) and is still pending",
    ),
    (
        "g5-queue-blocked-earlier",
        "message e2, accepted by 1.003000 s, never arrived (0 requests, none answered 2xx) and is still pending",
    ),
    (
        "g5-queue-ahead-of-blocker",
        "message e2, accepted by 0.501000 s, never arrived (0 requests, none answered 2xx) and is still pending",
    ),
    (
        "g5-queue-blocker-pending",
        "message e1, accepted by 1.001000 s, never arrived (1 requests, none answered 2xx) and is still pending",
    ),
    ("g5-queue-resend-ignored", "never arrived (1 requests, none answered 2xx) and was resent without another attempt"),
    ("g5-signature", "message e1 at 2.000000 s has an invalid signature"),
    ("g5-repeat", "message e1 came at 2.000000 s as"),
    ("g5-repeat-id", "has the id msg_other, but the publisher was told"),
    ("g5-content", "has the digest d-other, but"),
    ("g5-unpublished", "message e2 at 2.100000 s was never published"),
    ("g5-two-contents", "message acct/e1 was accepted with 2 contents"),
    ("g5-conflict", "is a conflict at 2.001000 s, although nobody published another content"),
    ("g6-gap", "1 numbers up to 4 never arrived, the first one is 3"),
    ("g6-gap-absent", "1 numbers up to 3 never arrived, the first one is 2, but only 0 messages may still arrive"),
    ("g6-order", "e3 has number 2, but was sent at 1.004000 s, after e2 with number 3"),
    ("g6-queue", "endpoint acct/fifo: number 2 came at 2.100000 s, before number 1 was accepted"),
    ("g6-number-twice", "number 2 belongs to e2 and"),
    ("g7-policy", "policy api: no order of calls explains GetPolicy"),
    ("g7-policy-revision", "policy api: no order of calls explains PutPolicy"),
    ("g7-policy-as-it-stands", "policy api: no order of calls explains PutPolicy"),
    ("g7-endpoint", "endpoint acct/hook: no order of calls explains GetEndpoint"),
    ("g7-disabled", "endpoint acct/hook: no order of calls explains GetEndpoint"),
    ("g7-record", "key acct/k: no order of calls explains GetRecord"),
    ("g7-deleted-record", "key acct/k: no order of calls explains GetRecord"),
    ("g7-message", "message acct/e1 on node 2 at 3.001000 s: not found, although it existed by 2.001000 s"),
    ("g7-message-id", "message acct/e1 has the ids"),
    ("g8-states", "shard 2 at index 70: node 1 had aa11"),
    ("g9-policy", "policy api: PolicyLimit"),
    ("g9-endpoint", "endpoint acct/hook: \"v2\": refused at 2.001000 s, but read at 3.001000 s"),
    ("g9-publish", "message acct/e1: refused at 1.001000 s, but delivered at 2.000000 s"),
    ("g9-completion", "completion with \"one\": refused at 2.001000 s, but replayed"),
    ("g9-begin", "key acct/k: refused at 1.001000 s, but there at 2.001000 s"),
    ("g9-minority", "node 1, without a majority, answered Started { token: 7 } at 2.001000 s"),
    ("g9-lease", "node 1, without a majority, answered Checked"),
    ("g9-forged", "node 1, without a majority, answered Received"),
    ("g9-signed", "node 1, without a majority, answered Unverified"),
    ("g9-received", "node 1, without a majority, answered Received"),
    ("g9-unexpected", "node 1 answered 500"),
    ("g10-healing", "healing at 9.000000 s took 5.100000 s"),
    ("g10-lasting", "shard 0 did not serve through node 1 at 11.000000 s"),
    ("g10-lasting-unlinked", "shard 0 did not serve through node 1 at 11.000000 s"),
    ("g10-lasting-unsound", "shard 0 did not serve through node 1 at 11.000000 s"),
    ("g10-lasting-star", "shard 0 did not serve through node 1 at 11.000000 s"),
    ("g10-leader-loss", "kill-leader: loss of a leader at 9.000000 s took 2.600000 s"),
    ("g10-median", "the median loss of a leader took 1.600000 s"),
    ("g11-denied-after-crash", "1 denied at 3.001000 s, although at most 1 of 5"),
    ("g11-half", "has taken from api/a by 4.001000 s, and nothing from api/b at 5.001000 s"),
    ("g11-denied", "bucket api/owner: 1 denied at 3.001000 s, although at most 1 of 5 were taken"),
    ("g11-held-ahead", "bucket api/owner: 15 denied at 3.001000 s, although at most 0 of 15 were taken"),
    ("g2-restored-token", "account acct: token 7 was given after restore 1, and token 7 before it"),
    ("g2-restored-taken-over", "no order of calls explains Begin"),
    ("g2-restored-gate", "payment p1: a gate called the API at"),
    ("g3-restored-message", "message acct/e1: accepted by 1.001000 s, but lost"),
    ("g6-restored-number", "number 1 was given after the restore at 5.000000 s, and number 1 before it"),
    ("g6-restored-gap", "never arrived, the first one is 1800000000000001"),
    ("g7-restored-endpoint", "endpoint acct/hook: no order of calls explains GetEndpoint"),
    ("g8-restored-states", "shard 2 at index 70: node 1 had aa11"),
    ("g8-replica-name", "shard 2 came back to node 4 at 3.000000 s with its old serial 1"),
    ("g9-restored-alone", "node 1, without a majority, answered Started"),
    ("g12-assigned", "counted under the default at 2.001000 s, instead of pro"),
    ("g12-refused", "counted under pro at 2.001000 s, instead of the default"),
    ("g12-former-leader", "counted under the default at 2.501000 s"),
    ("g12-named", "counted under the default at 1.001000 s, instead of pro"),
    ("g12-from-memory", "counts 26, although at most 25"),
    ("g12-billed", "the limit 16 at"),
    ("g12-lost-edit", "the limit 5 at 2.001000 s is not that of the default"),
    ("g12-pending-edit", "the limit 5 at 2.001000 s is not that of the default"),
    ("g12-limit", "the limit 5 at 2.001000 s is not that of pro"),
    ("g12-switch", "admitted 25 between 2.000000 s and 4.001000 s, where at most 22 fit"),
    ("g12-downgrade", "the admission at 4.001000 s makes at least 9 of 5"),
    ("g12-window", "admitted 6 between"),
    ("g13-billed", "where at most 15 fit"),
    ("g13-quota", "admitted 12 between 1.000000 s and 2.001000 s, where at most 10 fit"),
    ("g13-degraded", "admitted 12 between"),
    ("g13-request-id", "admitted 12 between"),
    ("g13-late-repeat", "counts 9, although at most 6"),
    ("g13-lost", "counts 0, although at least 3 were taken"),
    ("g13-refused", "counts 3, although at most 0 were taken"),
    ("g13-all-or-nothing", "counts 3, although at most 0 were taken"),
    ("g13-refused-hold", "counts 3, although at most 0 were taken"),
    ("g13-charged-twice", "counts 6, although at most 3 were taken"),
    ("g13-lapsed-hold", "has 3 as used, although checks of at most 0 were admitted"),
    ("g13-denied", "4 denied at 2.001000 s, although at most 6 of 10 were taken"),
    ("g13-restored", "counts 0, although at least 3 were taken"),
    ("g13-one-clock", "before a majority of clocks says so"),
    ("g13-goes-back", "the period at 2.001000 s is before that at 1.001000 s"),
    ("g13-untold", "50 % were reached at 1.001000 s, and never told"),
    ("g13-untold-under-a-higher-plan", "100 % were reached at 3.001000 s, and never told"),
    ("g13-told-twice", "50 % were told at 1.100000 s and at 2.000000 s"),
    ("g13-told-id", "with the id of another message"),
    ("g13-told-restored", "50 % were told at 1.100000 s and at 7.100000 s"),
    ("g14-estimates", "admitted 12 between"),
    ("g14-charged", "counts 6, although at most 4 were taken"),
    ("g14-expired", "counts 0, although at least 6 were taken"),
    ("g14-billed", "counts 5, although at most 1"),
    ("g14-debt", "the admission at 3.001000 s makes at least 7 of 5"),
    ("g14-next-period", "counts 0, although at least 3 were taken"),
    ("g14-repeated", "the settlement of r1 at 4.001000 s gets another answer than the first"),
    ("g14-second-cost", "is accepted with a second cost"),
    ("g14-one-cost", "is refused, although none had another cost"),
    ("g14-no-lease", "the settlement of r1 at 2.001000 s finds no lease"),
    ("g15-limit", "2 of 1 slots were held at 2.001000 s"),
    ("g15-extended", "2 of 1 slots were held"),
    ("g15-released", "2 of 1 slots were held"),
    ("g15-late-release", "counts 0 slots, although at least 1 were held"),
    ("g15-plan", "the admission at 2.001000 s makes at least 2 of 1 slots"),
    ("g15-kept", "counts 1 slots, although at most 0 were held"),
    ("g15-denied", "a slot is denied at 2.001000 s, although at most 0 of 1 were held"),
    ("g15-leak", "1 slots are in use at 30.001000 s, long after the last lease"),
    ("g16-lost", "answered with 200 at 1.001000 s, but the upstream never accepted it"),
    ("g16-twice", "stored more than once"),
    ("g16-overwritten", "stored more than once"),
    ("g16-called-new", "called new at 2.001000 s"),
    ("g16-forged", "a forged copy was answered with 200"),
    ("g16-unverified", "a signed copy was answered with 401"),
    ("g16-refused", "that no gate had taken"),
    ("g16-signature", "a wrong signature at 1.002000 s"),
    ("g16-restored", "stored more than once"),
    ("g17-lost", "add up to 2, although 3 to 7 were charged"),
    ("g17-twice", "add up to 8, although 3 to 7 were charged"),
    ("g17-estimate", "add up to 5, although 1 to 1 were charged"),
    ("g17-overage", "an overage of 6, where 5 are allowed"),
    ("g17-unpaid", "has 15, which nothing has paid for"),
    ("g17-credits-twice", "14 credits are left or spent, although 7 to 7 were added"),
    ("g17-credits-lost", "6 credits are left or spent, although 7 to 7"),
    ("g17-changed", "final at 3.001000 s has changed by 4.001000 s"),
    ("g17-untold", "never told with that count"),
    ("g17-told-twice", "told at 4.000000 s and at 5.000000 s"),
    ("g17-not-kept", "is not kept with that count"),
];

fn text(name: &str, twin: &str) -> String {
    let path = format!("tests/fixtures/{name}.{twin}.jsonl");
    fs::read_to_string(path).expect("it is in the repository")
}

fn check_history(name: &str, twin: &str) -> Vec<Verdict> {
    let history = History::read(text(name, twin).as_bytes()).expect("every line is a record");
    onceward_checkers::check_history(&history)
}

#[test]
fn broken_histories_are_rejected() {
    for (name, says) in FIXTURES {
        let promise = name.split('-').next().unwrap().to_uppercase();
        let verdicts = check_history(name, "broken");
        let verdict = verdicts.iter().find(|verdict| verdict.promise == promise).unwrap();
        let said = verdict.violations.iter().any(|violation| violation.contains(says));
        assert!(said, "{name}: {promise} should say {says:?}, and says {:#?}", verdict.violations);
    }
}

#[test]
fn corrected_histories_are_accepted() {
    for (name, _) in FIXTURES {
        for verdict in check_history(name, "correct") {
            assert!(verdict.holds(), "{name}: {} says {:#?}", verdict.promise, verdict.violations);
        }
    }
}

#[test]
fn broken_and_corrected_fixtures_differ_in_one_line() {
    for (name, _) in FIXTURES {
        let (broken, correct) = (text(name, "broken"), text(name, "correct"));
        assert_eq!(broken.lines().count(), correct.lines().count(), "{name}");
        assert_eq!(broken.lines().zip(correct.lines()).filter(|(one, other)| one != other).count(), 1, "{name}");
    }
}

#[test]
fn every_guarantee_is_tested_by_a_correct_fixture() {
    for checker in all() {
        let promise = checker.promise().to_lowercase() + "-";
        let mut fixtures = FIXTURES.iter().filter(|(name, _)| name.starts_with(&promise));
        let tested =
            |name: &str| check_history(name, "correct").iter().any(|v| v.promise == checker.promise() && v.tested());
        assert!(fixtures.any(|(name, _)| tested(name)), "{promise}");
    }
}

#[test]
fn every_fixture_is_listed() {
    let dir = Path::new("tests/fixtures");
    for entry in fs::read_dir(dir).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        assert!(FIXTURES.iter().any(|(listed, _)| name.split('.').next() == Some(*listed)), "{name}");
    }
}

#[test]
fn cpu_saturation_makes_only_missed_deadlines_inconclusive() {
    let read = |name: &str| History::read(text(name, "broken").as_bytes()).unwrap();
    let is_excused = |history: History, until_us| {
        let verdicts = onceward_checkers::check_history(&History {
            saturations: vec![Saturation { from_us: 0, until_us }],
            ..history
        });
        let is_kept = verdicts.iter().all(Verdict::holds);
        assert_eq!(verdicts.iter().any(|verdict| !verdict.inconclusive.is_empty() && !verdict.tested()), is_kept);
        is_kept
    };
    for (name, _) in FIXTURES {
        assert_eq!(is_excused(read(name), u64::MAX), name.starts_with("g10-"), "{name}");
        assert!(!is_excused(read(name), 1_200_000), "{name}: it was saturated at another time");
    }
    let mut wrong = read("g10-lasting");
    wrong.lasting_faults[0].probes[0].failure = Some("begin got 409".to_owned());
    assert!(!is_excused(wrong, u64::MAX));
    let mut never_healed = read("g10-healing");
    never_healed.recoveries[1].took_us = onceward_checkers::bounds::NEVER_HEALED_US;
    assert!(!is_excused(never_healed, u64::MAX));
}
