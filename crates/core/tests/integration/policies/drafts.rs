//! Tests of a policy's defaults and validation errors.

use std::collections::BTreeMap;

use onceward_core::limits::{bounds::*, *};

fn draft(rate: &str) -> PolicyDraft {
    PolicyDraft { rate: Some(rate.into()), ..PolicyDraft::default() }
}

fn faulty_fields(draft: PolicyDraft) -> Vec<String> {
    draft.validate().expect_err("faults").into_iter().map(|error| error.field).collect()
}

#[test]
fn policy_defaults_match_the_api_contract() {
    let spec = draft("100/min").validate().expect("valid");
    assert_eq!((&spec.kind, spec.burst, spec.timeout_ms), (&PolicyKind::TokenBucket, 100, 2_000));
    assert_eq!((spec.on_unavailable, spec.escrow), (OnUnavailable::Local, Escrow::Auto));
}

#[test]
fn validation_reports_all_errors_at_once() {
    let fields = faulty_fields(PolicyDraft {
        algorithm: Some("leaky".into()),
        rate: Some("1/fortnight".into()),
        burst: Some(0),
        on_unavailable: Some("panic".into()),
        timeout_ms: Some(9),
        exempt: vec!["ok".into(), String::new()],
        overrides: BTreeMap::from([
            ("a".into(), OverrideDraft::Text("allow".into())),
            ("b".into(), OverrideDraft::Limit { rate: None, burst: Some(BURST_MAX + 1), overage: None }),
            ("c".repeat(KEY_BYTES_MAX + 1), OverrideDraft::Text("deny".into())),
        ]),
        escrow: Some("on".into()),
        ..PolicyDraft::default()
    });
    let long_key = format!("overrides[\"{}\"]", "c".repeat(64));
    assert_eq!(
        fields,
        [
            "algorithm",
            "rate",
            "burst",
            "on_unavailable",
            "escrow",
            "timeout_ms",
            "exempt[1]",
            "overrides[\"a\"]",
            "overrides[\"b\"].rate",
            "overrides[\"b\"].burst",
            long_key.as_str()
        ]
    );
}

#[test]
fn validation_error_truncates_a_long_invalid_value() {
    let long = || Some("x".repeat(100_000));
    let draft = PolicyDraft { rate: long(), algorithm: long(), on_unavailable: long(), ..PolicyDraft::default() };
    let faults = draft.validate().expect_err("faults");
    assert_eq!(faults.len(), 3);
    assert!(faults.iter().all(|fault| fault.message.len() < 300), "{faults:?}");
}

#[test]
fn response_for_a_sliding_window_policy_omits_the_burst_field() {
    let sliding = |rate: &str, burst| PolicyDraft { algorithm: Some("sliding_window".into()), burst, ..draft(rate) };
    assert_eq!(sliding("7/s", None).validate().expect("valid").burst, 7);
    assert_eq!(faulty_fields(sliding("7/s", Some(7))), ["burst"]);
    assert_eq!(faulty_fields(sliding("1000000000001/h", None)), ["rate"]);
}

#[test]
fn burst_and_list_size_limits_are_enforced() {
    assert!(PolicyDraft { burst: Some(BURST_MAX), ..draft("1/365d") }.validate().is_ok());
    assert_eq!(faulty_fields(draft("2000000000000/h")), ["burst"]);
    assert_eq!(faulty_fields(PolicyDraft::default()), ["rate"]);
    assert_eq!(faulty_fields(PolicyDraft { exempt: vec!["a".into(); EXEMPT_MAX + 1], ..draft("1/s") }), ["exempt"]);
    let many = (0..=OVERRIDES_MAX).map(|n| (n.to_string(), OverrideDraft::Text("deny".into()))).collect();
    assert_eq!(faulty_fields(PolicyDraft { overrides: many, ..draft("1/s") }), ["overrides"]);
    let long = (0..600).map(|n| (format!("{n:0>512}"), OverrideDraft::Text("deny".into()))).collect();
    assert_eq!(faulty_fields(PolicyDraft { overrides: long, ..draft("1/s") }), ["overrides"]);
}
