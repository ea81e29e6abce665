//! Tests of how the system shard stores gates: each host belongs to one gate, and the hash secret never changes.

use onceward_core::{
    codec,
    command::{Command, Reply},
    gates::Anonymous,
    gates::{
        GateName, GateSpec, HashSecret, IdempotencySpec, KeyTemplate, LimitSpec, PathMatching, PathPattern, RouteSpec,
        bounds::*,
    },
    idempotency::OnLeaseExpiry,
    limits::PolicyName,
    query::{Answer, Query},
    system::*,
    webhooks::Name,
};

use crate::kit::Shard;

fn spec(host: &str) -> GateSpec {
    let limit = LimitSpec {
        policy: PolicyName::parse("api").unwrap(),
        key: KeyTemplate::parse("{account}").unwrap(),
        cost: 1,
        options: Default::default(),
    };
    let keyed = IdempotencySpec {
        required: true,
        on_lease_expiry: OnLeaseExpiry::Hold,
        events: vec![Name::parse("payment.created").unwrap()],
        frees: vec![401],
        timeout_ms: 30_000,
        ttl_ms: 86_400_000,
    };
    let route = RouteSpec {
        anonymous: None,
        path: PathPattern::parse("/payments/{id}").unwrap(),
        methods: vec!["POST".into()],
        exempt: false,
        limits: vec![limit],
        idempotency: Some(keyed),
        timeouts: Default::default(),
        receive: None,
    };
    GateSpec {
        upstream: "http://127.0.0.1:8080".into(),
        hosts: vec![host.into()],
        account: Some(KeyTemplate::parse("{header.x-api-key|hash}").unwrap()),
        jwt: None,
        paths: PathMatching::Any,
        cors_origins: vec!["https://example.com".into()],
        routes: vec![route],
        options: Default::default(),
    }
}

#[test]
fn route_with_anonymous_callers_keeps_its_encoding() {
    let SystemCommand::PutGate { mut spec, .. } = put("shop", "a.test") else { unreachable!() };
    let before = codec::encode(&spec.routes[0]);
    spec.routes[0].anonymous = Some(Anonymous { plan: Some(PolicyName::parse("free").unwrap()) });
    // Three more fields follow: no timeouts, no `receive`, and the plan.
    let after = [&[before[0], 0x98], &before[2..], &[0x93, 0xc0, 0xc0, 0xc0, 0xc0, 0x91, 0xa4], b"free"].concat();
    assert_eq!(codec::encode(&spec.routes[0]), after);
    assert_eq!(codec::decode::<RouteSpec>(&after).unwrap(), spec.routes[0]);
}

/// Returns the command that stores a gate with one host.
pub fn put(name: &str, host: &str) -> SystemCommand {
    put_with(name, host, 7)
}

fn put_with(name: &str, host: &str, secret: u8) -> SystemCommand {
    let (name, secret) = (GateName::parse(name).unwrap(), HashSecret::new([secret; 32]));
    SystemCommand::PutGate { name, spec: Box::new(spec(host)), secret }
}

/// Returns the command that stores the limits of a domain.
pub fn put_domain(name: &str, text: &str) -> SystemCommand {
    SystemCommand::PutDomain { name: name.into(), text: text.into(), secret: HashSecret::new([7; 32]) }
}

fn apply(shard: &mut Shard, command: SystemCommand) -> GateReply {
    match shard.apply(Command::System(command)) {
        Reply::System(SystemReply::Gate(reply)) => reply,
        other => panic!("{other:?}"),
    }
}

fn revision(reply: GateReply) -> (u64, bool) {
    match reply {
        GateReply::Stored { gate, created } => (gate.revision, created),
        other => panic!("{other:?}"),
    }
}

fn page(shard: &Shard, after: Option<&str>) -> GatePage {
    match shard.run_query(Query::Gates { after: after.map(|name| GateName::parse(name).unwrap()) }) {
        Answer::Gates(page) => page,
        other => panic!("{other:?}"),
    }
}

#[test]
fn gate_changes_get_revisions_and_a_host_belongs_to_one_gate() {
    let mut shard = Shard::system();
    assert_eq!(page(&shard, None), GatePage { gates: vec![], more: false });
    assert_eq!(shard.run_query(Query::GateConfigHeader), Answer::GateConfigHeader(None));
    assert_eq!(revision(apply(&mut shard, put("a", "one"))), (1, true));
    assert_eq!(revision(apply(&mut shard, put("a", "one"))), (1, false));
    assert_eq!(revision(apply(&mut shard, put("a", "two"))), (2, false));
    let taken = GateReply::HostTaken { host: "two".into(), gate: GateName::parse("a").unwrap() };
    assert_eq!(apply(&mut shard, put("b", "two")), taken);
    assert_eq!(revision(apply(&mut shard, put("b", "one"))), (3, true));

    let delete = || SystemCommand::DeleteGate { name: GateName::parse("a").unwrap() };
    assert_eq!(apply(&mut shard, delete()), GateReply::Deleted { revision: 4 });
    assert_eq!(apply(&mut shard, delete()), GateReply::NotFound);
    let names: Vec<String> = page(&shard, None).gates.iter().map(|gate| gate.name.to_string()).collect();
    assert_eq!(names, ["b"]);
}

#[test]
fn envoy_domains_and_gates_share_one_revision_counter() {
    let mut shard = Shard::system();
    let stored = |revision, created| GateReply::DomainStored { revision, created };
    assert_eq!(apply(&mut shard, put_domain("a", "1")), stored(1, true));
    assert_eq!(apply(&mut shard, put_domain("a", "1")), stored(1, false));
    assert_eq!(revision(apply(&mut shard, put("a", "one"))), (2, true));
    assert_eq!(apply(&mut shard, put_domain("a", "2")), stored(3, false));
    let domain = EnvoyDomain { name: "a".into(), revision: 3, text: "2".into() };
    let GateSet { head, gates, domains } = gate_set_if_newer(&shard.rows, 2).unwrap().unwrap();
    assert_eq!((head.revision, gates.len(), domains), (3, 1, vec![domain]));
    assert_eq!(gate_set_if_newer(&shard.rows, 3).unwrap(), None);

    let delete = || SystemCommand::DeleteDomain { name: "a".into() };
    assert_eq!(apply(&mut shard, delete()), GateReply::Deleted { revision: 4 });
    assert_eq!(apply(&mut shard, delete()), GateReply::NotFound);
    for number in 0..DOMAINS_MAX {
        apply(&mut shard, put_domain(&number.to_string(), ""));
    }
    assert_eq!(apply(&mut shard, put_domain("more", "")), GateReply::TooMany { max: DOMAINS_MAX });
    assert_eq!(apply(&mut shard, put_domain("7", "more")), stored(DOMAINS_MAX + 5, false));
}

#[test]
fn hash_secret_of_the_first_gate_is_never_replaced() {
    let mut shard = Shard::system();
    apply(&mut shard, put_with("a", "one", 1));
    apply(&mut shard, put_with("b", "two", 2));
    for name in ["a", "b"] {
        apply(&mut shard, SystemCommand::DeleteGate { name: GateName::parse(name).unwrap() });
    }
    apply(&mut shard, put_with("a", "one", 3));
    let head = GateConfigHeader { revision: 5, secret: HashSecret::new([1; 32]) };
    assert_eq!(shard.run_query(Query::GateConfigHeader), Answer::GateConfigHeader(Some(head)));
}

#[test]
fn gate_count_and_page_size_are_limited() {
    let mut shard = Shard::system();
    for number in 0..GATES_MAX {
        apply(&mut shard, put(&format!("g{number:02}"), &format!("h{number}")));
    }
    assert_eq!(apply(&mut shard, put("more", "more")), GateReply::TooMany { max: GATES_MAX });
    assert_eq!(revision(apply(&mut shard, put("g07", "more"))), (GATES_MAX + 1, false));
    let rest = page(&shard, Some("g97"));
    assert_eq!((rest.gates.len(), rest.more), (2, false));

    // With long lists of hosts, a page has some gates only, and the next one continues.
    for number in 0..10 {
        let SystemCommand::PutGate { name, mut spec, secret } = put(&format!("g{number:02}"), "") else { panic!() };
        spec.hosts = (0..2_000).map(|host| format!("{host:0>90}.{number}")).collect();
        apply(&mut shard, SystemCommand::PutGate { name, spec, secret });
    }
    let first = page(&shard, None);
    assert_eq!((first.gates.len(), first.more), (5, true));
    assert_eq!(page(&shard, Some("g04")).gates[0].name.as_str(), "g05");
}
