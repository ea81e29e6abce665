//! Golden tests for conditional policy writes and for the gate options that control request parsing, which format 7
//! adds.

use onceward_core::{
    command::{Command, Reply},
    gates::{KeyTemplate, PathMatching, RefusalTemplate},
    limits::PolicyName,
    system::{PolicyReply, SystemCommand, SystemReply, WriteCondition},
};

use super::{assert_golden, bytes_of};
use crate::kit::{Shard, round_trip, token_bucket};

#[test]
fn format_7_adds_conditional_policy_writes() {
    let put = |burst, condition| {
        let (name, spec) = (PolicyName::parse("api").unwrap(), token_bucket("1/s", burst));
        Command::from(SystemCommand::PutPolicyIf { name, spec, condition })
    };
    let (mut shard, mut lines) = (Shard::system(), Vec::new());
    for (burst, condition, revision) in [
        (1, WriteCondition::Present, None),
        (1, WriteCondition::Revisions(vec![0]), None),
        (1, WriteCondition::Absent, Some(1)),
        (2, WriteCondition::Absent, None),
        (2, WriteCondition::Revisions(vec![5, 1]), Some(2)),
        // This is a retry.
        (2, WriteCondition::Revisions(vec![1]), Some(2)),
        (3, WriteCondition::Revisions(vec![1]), None),
        (3, WriteCondition::Present, Some(3)),
    ] {
        let command = put(burst, condition);
        let reply = shard.apply(command.clone());
        match &reply {
            Reply::System(SystemReply::Policy(PolicyReply::Stored { policy, .. })) => {
                assert_eq!((Some(policy.revision), policy.spec.burst), (revision, burst));
            }
            other => assert_eq!((other, revision), (&Reply::System(SystemReply::Policy(PolicyReply::Changed)), None)),
        }
        lines.extend([("Command".to_owned(), bytes_of(&command)), ("Reply".to_owned(), bytes_of(&reply))]);
    }
    assert_golden("format-7/policies.hex", &lines);
}

#[test]
fn format_7_adds_gate_options_for_request_parsing() {
    let SystemCommand::PutGate { spec, .. } = crate::gates::put("shop", "example.com") else { panic!() };
    let [mut literal, mut for_rails, mut with_formats] = [(); 3].map(|()| spec.clone());
    with_formats.paths = PathMatching::Rails;
    literal.options.never_guesses = true;
    for_rails.routes[0].limits[0].key = KeyTemplate::parse("{path.id|stem}").unwrap();
    let named = [("guesses", literal), ("the-filter-stem", for_rails), ("rails-in-paths", with_formats)];
    let lines = named.map(|(name, spec)| (name.to_owned(), bytes_of(&round_trip(spec))));
    assert_golden("format-7/gates.hex", &lines);
}

#[test]
fn format_8_adds_custom_key_headers_and_refusal_bodies_to_gates() {
    let SystemCommand::PutGate { spec, .. } = crate::gates::put("shop", "example.com") else { panic!() };
    let [mut with_header, mut with_refusal] = [(); 2].map(|()| spec.clone());
    with_header.options.key_header = Some("X-Idempotency-Key".to_owned());
    with_refusal.options.refusal = Some(RefusalTemplate::parse(r#"{"wait": "{refusal.retry_after}"}"#).unwrap());
    let named = [("key_header", with_header), ("refusal", with_refusal)];
    let lines = named.map(|(name, spec)| (name.to_owned(), bytes_of(&round_trip(spec))));
    assert_golden("format-8/gates.hex", &lines);
}
