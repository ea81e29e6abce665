//! Tests of the audit log's guarantees: one event per call, in order, within the size limit of its section.

use onceward_core::{
    audit::*,
    cluster::NodeId,
    codec::{self, keys},
    command::{Command, Reply},
    format::Format,
    format::RaiseFormat,
    query::{Answer, Query, answer},
    restore::RestoreRecord,
    system::{SystemCommand, SystemReply},
};

use crate::{
    golden::{assert_golden, bytes_of},
    kit::Shard,
};

fn shard_with_audit_log() -> Shard {
    let mut shard = Shard::system();
    shard.apply(RaiseFormat { to: Format::THREE }.into());
    shard
}

fn command(section: AuditSection, path: &str, status: Option<u16>) -> AuditCommand {
    let event = AuditEvent {
        wall_ms: 1_767_323_045_006,
        node: NodeId(2),
        request_id: "r".into(),
        actor: Actor::Token { name: "ops".into(), account: Some("shop".into()) },
        client: "192.0.2.1".into(),
        method: "PUT".into(),
        path: path.into(),
        about: vec![("key".into(), "ü".into())],
        status,
    };
    AuditCommand { section, event: Box::new(event), replaces: None, is_resent: false }
}

fn append(shard: &mut Shard, command: AuditCommand) -> Option<u64> {
    match shard.apply(SystemCommand::Audit(command).into()) {
        Reply::System(SystemReply::Audit(AuditReply(number))) => number,
        other => panic!("{other:?}"),
    }
}

fn page(shard: &Shard, section: Option<AuditSection>, from: AuditCursor, limit: u32) -> Vec<AuditEntry> {
    let answer = answer(shard.id, &shard.rows, &Query::Audit(AuditQuery { section, from, limit })).unwrap();
    AuditPage::try_from(answer).unwrap().0
}

fn numbers(shard: &Shard, section: Option<AuditSection>, from: AuditCursor, limit: u32) -> Vec<u64> {
    page(shard, section, from, limit).iter().map(|entry| entry.number).collect()
}

#[test]
fn audit_events_are_not_stored_before_the_format_upgrade() {
    let mut shard = Shard::system();
    assert_eq!(append(&mut shard, command(AuditSection::Cluster, "/a", None)), None);
    assert!(shard.rows.state.keys().all(|key| !key.starts_with(&keys::AUDIT_HEAD)));
}

#[test]
fn outcome_event_replaces_its_start_event_and_a_resent_event_is_stored_once() {
    let mut shard = shard_with_audit_log();
    let started = append(&mut shard, command(AuditSection::Cluster, "/a", None));
    append(&mut shard, command(AuditSection::Cluster, "/killed", None));
    let ended = AuditCommand { replaces: started, is_resent: true, ..command(AuditSection::Cluster, "/a", Some(200)) };
    assert_eq!([append(&mut shard, ended.clone()), append(&mut shard, ended)], [Some(3); 2]);
    let entries = page(&shard, None, AuditCursor::After(0), 10);
    let told: Vec<_> = entries.iter().map(|entry| (entry.event.path.as_str(), entry.event.outcome())).collect();
    assert_eq!(told, [("/killed", AuditOutcome::Started), ("/a", AuditOutcome::Done)]);
}

#[test]
fn audit_pages_merge_all_sections_in_both_directions() {
    let mut shard = shard_with_audit_log();
    for section in AuditSection::ALL.into_iter().cycle().take(300) {
        append(&mut shard, command(section, "/a", Some(200)));
    }
    assert_eq!(numbers(&shard, None, AuditCursor::After(2), 4), [3, 4, 5, 6]);
    assert_eq!(numbers(&shard, None, AuditCursor::NEWEST, 3), [300, 299, 298]);
    assert_eq!(numbers(&shard, Some(AuditSection::Services), AuditCursor::Before(10), 9), [6, 2]);
    assert_eq!(numbers(&shard, None, AuditCursor::After(0), u32::MAX).len(), PAGE_MAX as usize);
    assert!(numbers(&shard, None, AuditCursor::After(u64::MAX), 9).is_empty());
}

#[test]
fn full_audit_section_drops_only_its_own_oldest_events() {
    let mut shard = shard_with_audit_log();
    append(&mut shard, command(AuditSection::Cluster, "/first", Some(200)));
    // A call counts once, although it has two events. Each flood of calls is one log entry, because the test kit checks
    // all rows after each entry.
    let calls = (1..=SECTION_EVENTS_MAX + 2).flat_map(|call| {
        let ended = AuditCommand { replaces: Some(2 * call), ..command(AuditSection::Tenants, "/small", Some(200)) };
        [command(AuditSection::Tenants, "/small", None), ended]
    });
    shard.apply_all(calls.map(|append| SystemCommand::Audit(append).into()).collect());
    assert_eq!(numbers(&shard, None, AuditCursor::After(0), 3), [1, 7, 9]);

    let large = command(AuditSection::Tenants, &"x".repeat(2_000), Some(200));
    let fit = SECTION_BYTES_MAX / codec::encode(&large.event).len() as u64;
    shard.apply_all(vec![SystemCommand::Audit(large.clone()).into(); fit as usize]);
    let last = append(&mut shard, large).unwrap();
    assert_eq!(numbers(&shard, None, AuditCursor::After(0), 2), [1, last - fit + 1]);
}

#[test]
fn restore_event_is_numbered_above_all_events_of_the_old_cluster() {
    let mut shard = shard_with_audit_log();
    append(&mut shard, command(AuditSection::Tenants, "/before", Some(200)));
    let restored = RestoreRecord {
        source: "backup 7".into(),
        previous_cluster_id: 1,
        lost_from_wall_ms: 4,
        restored_wall_ms: 5,
        indeterminate: 0,
        holds_deliveries: true,
        doubts_keys: false,
    };
    record_restore(&mut shard.rows, NodeId(1), &restored).unwrap();
    append(&mut shard, command(AuditSection::Tenants, "/after", Some(200)));
    assert_eq!(numbers(&shard, None, AuditCursor::After(0), 9), [1, 5_001, 5_002]);
    assert_eq!(page(&shard, Some(AuditSection::Cluster), AuditCursor::NEWEST, 1)[0].event.about[0].1, "backup 7");
}

#[test]
fn format_3_audit_encoding_matches_the_golden_file() {
    let actors = [
        Actor::Anybody,
        Actor::Token { name: "ops".into(), account: None },
        Actor::Token { name: "shop".into(), account: Some("shop".into()) },
        Actor::Customer { link: "7".into(), account: "shop".into() },
    ];
    let (mut shard, mut lines) = (shard_with_audit_log(), Vec::new());
    for (section, actor) in AuditSection::ALL.into_iter().zip(actors) {
        let mut append = AuditCommand { replaces: Some(9), is_resent: true, ..command(section, "/a", Some(201)) };
        append.event.actor = actor;
        let command = Command::from(SystemCommand::Audit(append));
        lines.push(("command".to_owned(), bytes_of(&command)));
        lines.push(("reply".to_owned(), bytes_of(&shard.apply(command))));
    }
    for (section, from) in [(None, AuditCursor::After(3)), (Some(AuditSection::Cluster), AuditCursor::Before(2))] {
        let query = Query::Audit(AuditQuery { section, from, limit: 7 });
        lines.push(("query".to_owned(), bytes_of(&query)));
        lines.push(("answer".to_owned(), bytes_of::<Answer>(&answer(shard.id, &shard.rows, &query).unwrap())));
    }
    for (key, value) in shard.rows.state.iter().filter(|(key, _)| key.starts_with(&keys::AUDIT_HEAD)) {
        lines.extend([("key".to_owned(), key.clone()), ("row".to_owned(), value.clone())]);
    }
    assert_golden("format-3/audit.hex", &lines);
}
