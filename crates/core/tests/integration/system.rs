//! Tests of the system shard: policies share one sequence of revisions, and the node registry admits each replacement
//! of a node once.

use onceward_core::{
    audit::{Actor, AuditCursor, AuditEvent, AuditQuery},
    cluster::{Generation, Manifest, NodeEntry, NodeId},
    command::{Command, Reply},
    format::{Format, RaiseFormat},
    limits::{Policy, PolicyName},
    query::{Answer, Query, answer},
    system::*,
};

use crate::kit::{Shard, token_bucket};

fn apply(shard: &mut Shard, command: SystemCommand) -> SystemReply {
    match shard.apply(Command::System(command)) {
        Reply::System(reply) => reply,
        other => panic!("{other:?}"),
    }
}

fn name(text: &str) -> PolicyName {
    PolicyName::parse(text).unwrap()
}

fn put(shard: &mut Shard, policy: &str, burst: u64) -> (Policy, bool) {
    let command = SystemCommand::PutPolicy { name: name(policy), spec: token_bucket("1/s", burst) };
    match apply(shard, command) {
        SystemReply::Policy(PolicyReply::Stored { policy, created }) => (policy, created),
        other => panic!("{other:?}"),
    }
}

fn delete(shard: &mut Shard, policy: &str) -> PolicyReply {
    match apply(shard, SystemCommand::DeletePolicy { name: name(policy) }) {
        SystemReply::Policy(reply) => reply,
        other => panic!("{other:?}"),
    }
}

fn query_shard(shard: &Shard, query: Query) -> Answer {
    answer(shard.id, &shard.rows, &query).unwrap()
}

/// Queries the policy changes after `since`. Returns the revision reached, each change's revision and whether its
/// policy still exists, and the newest revision.
fn changes(shard: &Shard, since: u64, bytes_max: u32) -> (u64, Vec<(u64, bool)>, u64) {
    match query_shard(shard, Query::PolicyChanges { since, bytes_max }) {
        Answer::PolicyChanges { to, changes, head, .. } => {
            (to, changes.iter().map(|change| (change.revision, change.policy.is_some())).collect(), head)
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn storing_an_unchanged_policy_keeps_its_revision() {
    let mut shard = Shard::system();
    let (first, created) = put(&mut shard, "a", 1);
    assert_eq!((first.revision, created), (1, true));
    assert_eq!(put(&mut shard, "a", 1), (first, false));
    let (changed, created) = put(&mut shard, "a", 2);
    assert_eq!((changed.revision, changed.created_revision, created), (2, 1, false));
}

#[test]
fn recreated_policy_gets_a_new_creation_revision() {
    let mut shard = Shard::system();
    put(&mut shard, "a", 1);
    assert_eq!(delete(&mut shard, "a"), PolicyReply::Deleted { revision: 2 });
    assert_eq!(delete(&mut shard, "a"), PolicyReply::NotFound);
    assert_eq!(query_shard(&shard, Query::Policy { name: "a".into() }), Answer::Policy(None));
    let (again, created) = put(&mut shard, "a", 1);
    assert_eq!((again.revision, again.created_revision, created), (3, 3, true));
    assert_eq!(changes(&shard, 0, u32::MAX), (3, vec![(3, true)], 3));
}

#[test]
fn policy_changes_are_returned_in_order_in_batches_that_always_make_progress() {
    let mut shard = Shard::system();
    for (policy, burst) in [("a", 1), ("b", 1), ("c", 1), ("a", 2)] {
        put(&mut shard, policy, burst);
    }
    delete(&mut shard, "b");
    assert_eq!(changes(&shard, 0, u32::MAX), (5, vec![(3, true), (4, true), (5, false)], 5));
    assert_eq!(changes(&shard, 0, 0), (3, vec![(3, true)], 5));
    assert_eq!(changes(&shard, 3, 0), (4, vec![(4, true)], 5));
    assert_eq!(changes(&shard, 4, 0), (5, vec![(5, false)], 5));
    assert_eq!(changes(&shard, 5, 0), (5, vec![], 5));
}

#[test]
fn tombstones_are_removed_once_every_shard_has_seen_them() {
    let mut shard = Shard::system();
    put(&mut shard, "a", 1);
    put(&mut shard, "b", 1);
    delete(&mut shard, "a");
    delete(&mut shard, "b");
    apply(&mut shard, SystemCommand::ForgetDeletedPolicies { through: 3 });
    assert_eq!(changes(&shard, 0, u32::MAX), (4, vec![(4, false)], 4));
    apply(&mut shard, SystemCommand::ForgetDeletedPolicies { through: 4 });
    assert_eq!(changes(&shard, 0, u32::MAX), (4, vec![], 4));
}

#[test]
fn policies_are_listed_by_name_in_pages() {
    let mut shard = Shard::system();
    for n in 0..150 {
        put(&mut shard, &format!("p{n:03}"), 1);
    }
    delete(&mut shard, "p001");
    let page = |after: Option<&str>, limit| match query_shard(
        &shard,
        Query::Policies { after: after.map(str::to_owned), limit },
    ) {
        Answer::Policies { policies, more } => {
            (policies.iter().map(|policy| policy.name.to_string()).collect::<Vec<_>>(), more)
        }
        other => panic!("{other:?}"),
    };
    assert_eq!(page(None, 2), (vec!["p000".into(), "p002".into()], true));
    assert_eq!(page(Some("p147"), 2), (vec!["p148".into(), "p149".into()], false));
    assert_eq!(page(None, u32::MAX).0.len(), 149);
}

#[test]
fn policy_and_tombstone_counts_are_limited() {
    let mut shard = Shard::system();
    let limited = |shard: &mut Shard, policy: &str| {
        let command = SystemCommand::PutPolicy { name: name(policy), spec: token_bucket("1/s", 1) };
        matches!(apply(shard, command), SystemReply::Policy(PolicyReply::LimitReached { .. }))
    };
    for n in 0..POLICIES_MAX {
        assert!(!limited(&mut shard, &format!("p{n}")));
    }
    assert!(limited(&mut shard, "one-more"));
    put(&mut shard, "p1", 2);
    for n in 0..POLICIES_MAX {
        delete(&mut shard, &format!("p{n}"));
    }
    assert!(limited(&mut shard, "one-more"));
    put(&mut shard, "p1", 2);
}

#[test]
fn total_size_of_policies_is_limited() {
    let mut shard = Shard::system();
    let mut spec = token_bucket("1/s", 1);
    spec.exempt = (0..500).map(|n| format!("{n:0>500}")).collect::<Vec<_>>().into();
    let stored = (0..100)
        .take_while(|n| {
            let command = SystemCommand::PutPolicy { name: name(&format!("p{n}")), spec: spec.clone() };
            matches!(apply(&mut shard, command), SystemReply::Policy(PolicyReply::Stored { .. }))
        })
        .count();
    assert_eq!(stored as u64, POLICIES_BYTES_MAX / 251_600);

    // A page of large policies ends early, and the next page continues after it.
    let Answer::Policies { policies, more } = query_shard(&shard, Query::Policies { after: None, limit: u32::MAX })
    else {
        panic!()
    };
    assert_eq!((policies.len(), more), (4, true));
    let after = policies.last().map(|policy| policy.name.to_string());
    let Answer::Policies { policies: next, .. } = query_shard(&shard, Query::Policies { after, limit: u32::MAX })
    else {
        panic!()
    };
    assert!(next[0].name > policies[3].name);
}

fn entry(id: u16, incarnation: u128) -> NodeEntry {
    NodeEntry {
        id: NodeId(id),
        generation: Generation(1),
        incarnation,
        http_address: format!("h{id}"),
        peer_address: format!("p{id}"),
    }
}

fn node(shard: &mut Shard, command: SystemCommand) -> NodeReply {
    match apply(shard, command) {
        SystemReply::Node(reply) => reply,
        other => panic!("{other:?}"),
    }
}

#[test]
fn replaced_node_gets_the_next_generation_and_every_step_is_idempotent() {
    let mut shard = Shard::system();
    let manifest =
        Manifest { cluster_id: 1, data_shards: 8, nodes: vec![entry(1, 11), entry(2, 22)], format: Default::default() };
    apply(&mut shard, SystemCommand::RecordManifest { manifest: manifest.clone() });
    let admit = || SystemCommand::AdmitReplacement { entry: entry(2, 99) };
    let recorded = |incarnation, generation, replace| {
        let generation = Generation(generation);
        NodeReply::Recorded(NodeRecord::new(NodeEntry { generation, ..entry(2, incarnation) }, replace))
    };

    assert!(matches!(node(&mut shard, admit()), NodeReply::NotAwaited(_)));
    for _ in 0..2 {
        let begun = node(&mut shard, SystemCommand::BeginReplace { node: NodeId(2) });
        assert_eq!(begun, recorded(22, 1, ReplaceState::Awaited));
    }
    for _ in 0..2 {
        assert_eq!(node(&mut shard, admit()), recorded(99, 2, ReplaceState::Filling));
    }
    let other = SystemCommand::AdmitReplacement { entry: entry(2, 100) };
    assert!(matches!(node(&mut shard, other), NodeReply::NotAwaited(_)));
    let finish = |generation| SystemCommand::FinishReplace { node: NodeId(2), generation: Generation(generation) };
    assert!(matches!(node(&mut shard, finish(1)), NodeReply::NotAwaited(_)));
    for _ in 0..2 {
        assert_eq!(node(&mut shard, finish(2)), recorded(99, 2, ReplaceState::No));
    }
    // Recording the bootstrap manifest again doesn't undo the replacement.
    apply(&mut shard, SystemCommand::RecordManifest { manifest });
    let Answer::Nodes(nodes) = query_shard(&shard, Query::Nodes) else { panic!() };
    assert_eq!(nodes.iter().map(|node| node.entry.incarnation).collect::<Vec<_>>(), [11, 99]);
    assert_eq!(node(&mut shard, SystemCommand::BeginReplace { node: NodeId(3) }), NodeReply::NotFound);
}

const DAY_US: u64 = 86_400_000_000;

pub fn permit(node: u16, former: u128, incarnation: u128) -> SystemCommand {
    let event = Box::new(AuditEvent {
        wall_ms: 1,
        node: NodeId(1),
        request_id: String::new(),
        actor: Actor::Anybody,
        client: String::new(),
        method: "HEAL".to_owned(),
        path: String::new(),
        about: Vec::new(),
        status: Some(200),
    });
    SystemCommand::GrantPermit(GrantPermit {
        node: NodeId(node),
        current_incarnation: former,
        incarnation,
        every_us: DAY_US,
        event,
    })
}

#[test]
fn heal_permits_are_granted_one_at_a_time_for_one_data_directory_and_once_a_day() {
    let mut shard = Shard::system();
    let manifest =
        Manifest { cluster_id: 1, data_shards: 8, nodes: vec![entry(1, 11), entry(2, 22)], format: Format::SEVEN };
    apply(&mut shard, SystemCommand::RecordManifest { manifest });
    shard.apply(RaiseFormat { to: Format::SEVEN }.into());
    let admit = |id, incarnation| SystemCommand::AdmitReplacement { entry: entry(id, incarnation) };
    let finish = |id, generation| SystemCommand::FinishReplace { node: NodeId(id), generation: Generation(generation) };
    let steps = [
        (0, permit(2, 21, 98), false),
        (0, permit(2, 22, 98), true),
        (0, permit(2, 22, 98), true),
        (0, permit(1, 11, 97), false),
        (0, admit(2, 99), false),
        (PERMIT_US, admit(2, 98), false),
        // An unused permit doesn't count toward the limit of one per day.
        (0, permit(2, 22, 99), true),
        (0, admit(2, 99), true),
        (0, permit(1, 11, 97), false),
        (0, finish(2, 2), true),
        (DAY_US - 1, permit(2, 99, 100), false),
        (1, permit(2, 99, 100), true),
        // A replacement begun by an operator accepts any data directory, and a permit can't restrict it.
        (0, SystemCommand::BeginReplace { node: NodeId(2) }, true),
        (0, permit(2, 99, 100), false),
        (PERMIT_US, admit(2, 101), true),
        (0, finish(2, 3), true),
        (0, permit(1, 11, 97), true),
    ];
    for (step, (after_us, command, is_accepted)) in steps.into_iter().enumerate() {
        shard.now += after_us;
        assert_eq!(matches!(node(&mut shard, command), NodeReply::Recorded(_)), is_accepted, "step {step}");
    }
    let audited = query_shard(&shard, Query::Audit(AuditQuery { section: None, from: AuditCursor::NEWEST, limit: 10 }));
    assert!(matches!(&audited, Answer::Audit(page) if page.0.len() == 3), "{audited:?}");
}

#[test]
fn queries_to_the_wrong_kind_of_shard_are_reported_as_misrouted() {
    let (system, data) = (Shard::system(), Shard::with("1/s", 1));
    assert_eq!(query_shard(&system, Query::SyncedRevision), Answer::Misrouted);
    assert_eq!(query_shard(&data, Query::SyncedRevision), Answer::SyncedRevision(1));
    assert_eq!(query_shard(&data, Query::Nodes), Answer::Misrouted);
    assert!(matches!(query_shard(&data, Query::Clock), Answer::Clock { next_due: None, .. }));
}
