//! Tests of how a restore rewrites rows, and of the work that a restored shard suspends.

use onceward_core::{
    cluster::*,
    codec::keys::{self, Kind},
    command::{Command, Reply},
    format::{Format, RaiseFormat},
    idempotency::{bounds::TOKEN_MAX, *},
    layout::Layout,
    limits::{self, *},
    placement::ShardIdAndCount,
    query::{Answer, Query},
    restore::*,
    system::{NodeRecord, PolicyDeletionCommand, SystemCommand},
    webhooks::*,
};

use crate::{
    golden::{assert_golden, bytes_of},
    kit::{
        Shard,
        ahead::{SECOND, standard_bucket},
        idempotency::{TTL_US, account, key, response},
        plans::{self, DATE_MS, item},
        token_bucket,
        webhooks::{acme, catch_all_endpoint, message, publishing},
    },
};

const RESTORED_MS: u64 = 1_800_000_000_000;
const FLOOR: u64 = RESTORED_MS * 1_000;

fn restored_at(restored_wall_ms: u64) -> RestoreRecord {
    RestoreRecord {
        source: "the backup b".to_owned(),
        previous_cluster_id: 7,
        lost_from_wall_ms: RESTORED_MS - 60_000,
        restored_wall_ms,
        indeterminate: 0,
        holds_deliveries: true,
        doubts_keys: false,
    }
}

fn manifest(cluster_id: u128, nodes: &[u16]) -> Manifest {
    let entry = |id: &u16| NodeEntry {
        id: NodeId(*id),
        generation: Generation(0),
        incarnation: cluster_id,
        http_address: format!("h:{id}"),
        peer_address: format!("p:{id}"),
    };
    Manifest { cluster_id, data_shards: 1, nodes: nodes.iter().map(entry).collect(), format: Format::THREE }
}

/// Rewrites both shards for a new cluster that consists of node 2, and returns the data shard's record of the restore.
fn restore_with(system: &mut Shard, data: &mut Shard, restored: &RestoreRecord) -> RestoreRecord {
    let (manifest, mut copied) = (manifest(8, &[2]), HighestSyncedRevisions::default());
    copied.raise_to_shard(&data.rows).unwrap();
    let layout = Layout::restored(&manifest, 3, Default::default());
    let copies = rewrite_system_shard(&mut system.rows, &manifest, &layout, copied, restored).unwrap();
    let mut rewrite = DataShardRewriter::begin(&mut data.rows, ShardIdAndCount::default(), restored, &copies).unwrap();
    let done = std::iter::repeat_with(|| rewrite.next_batch(&mut data.rows).unwrap()).flatten().next().unwrap();
    (*system, *data) = (system.reopened(), data.reopened());
    done
}

fn restore(data: &mut Shard, restored: &RestoreRecord) -> RestoreRecord {
    restore_with(&mut Shard::system(), data, restored)
}

fn put_policy(system: &mut Shard, name: &str, spec: PolicySpec) {
    system.apply(SystemCommand::PutPolicy { name: PolicyName::parse(name).unwrap(), spec }.into());
}

fn delete_policy(system: &mut Shard, name: &str) {
    system.apply(SystemCommand::DeletePolicy { name: PolicyName::parse(name).unwrap() }.into());
}

/// Copies the missing policy changes to the data shard, as the leader of the system shard does.
fn copy(system: &Shard, data: &mut Shard) {
    let since = data.run_query(Query::SyncedRevision).try_into().unwrap();
    let changes: CopyPolicies =
        system.run_query(Query::PolicyChanges { since, bytes_max: u32::MAX }).try_into().unwrap();
    data.apply(changes.into());
}

/// Returns the limit of a policy on a data shard, if it has the policy.
fn limit(data: &mut Shard, policy: &str) -> Option<u64> {
    match data.check_as(CheckMode::Peek, &[(policy, "k", 0)], None) {
        CheckReply::Decided(decision) => Some(decision.results[0].limit),
        _ => None,
    }
}

#[test]
fn restore_makes_running_attempts_indeterminate_and_fences_their_owners() {
    let mut shard = Shard::data();
    let named = |shard: &Shard, name: &str| BeginCommand { key: key(name), ..shard.begin_command("1") };
    shard.start(named(&shard, "expired"));
    shard.now += 2 * TTL_US;
    let token = shard.start(shard.begin_command("1"));
    // These records take more than one batch.
    shard.apply_all((0..2_500).map(|number| named(&shard, &number.to_string()).into()).collect());
    let mut completed = shard.reopened();
    completed.complete(token, response("paid"));

    assert_eq!(restore(&mut shard, &restored_at(RESTORED_MS)).indeterminate, 2_501);
    assert_eq!(shard.list("acme", Some(RecordState::Indeterminate), 250).len(), 2_501);
    assert_eq!(shard.begin(shard.begin_command("1")), BeginReply::Indeterminate);
    assert_eq!(shard.abandon(token), AbandonReply::Fenced);
    assert_eq!(shard.extend(token, SECOND), ExtendReply::Fenced);
    assert_eq!(shard.complete(token, response("late")), CompleteReply::Fenced);
    shard.now += 2 * TTL_US;
    shard.expire();
    assert_eq!(shard.begin(shard.begin_command("2")), BeginReply::Indeterminate);
    assert!(matches!(shard.settle_record(response("paid")), SettleRecordReply::Completed { .. }));

    assert_eq!(restore(&mut completed, &restored_at(RESTORED_MS)).indeterminate, 2_500);
    assert_eq!(completed.replay("f").unwrap().response, response("paid"));
}

#[test]
fn two_restores_of_the_same_backup_never_reuse_a_fencing_token() {
    let mut backup = Shard::data();
    let token = backup.start(backup.begin_command("1"));
    backup.abandon(token);
    for (restored_ms, first) in [(RESTORED_MS, FLOOR + 1), (RESTORED_MS + 1, FLOOR + 1_001)] {
        let mut shard = backup.reopened();
        restore(&mut shard, &restored_at(restored_ms));
        assert_eq!(shard.start(shard.begin_command("2")), first);
    }
    restore(&mut backup, &restored_at(u64::MAX));
    assert!(backup.start(backup.begin_command("2")) <= TOKEN_MAX / 2);
}

#[test]
fn an_attempt_from_before_a_restore_cannot_free_its_key_by_its_id() {
    let mut shard = Shard::data();
    shard.start(shard.holding("1"));
    restore(&mut shard, &restored_at(RESTORED_MS));
    shard.apply(AbandonAttemptCommand { account: account("acme"), key: key("k"), attempt_id: "1".to_owned() }.into());
    assert_eq!(shard.begin(shard.holding("2")), BeginReply::Indeterminate);
}

#[test]
fn after_a_restore_unknown_keys_are_indeterminate_until_settled_or_trusted() {
    let mut shard = Shard::data();
    assert_eq!(shard.apply(ResumeAfterRestore::UnknownKeys.into()), Reply::ResumeAfterRestore(None));
    restore(&mut shard, &RestoreRecord { doubts_keys: true, ..restored_at(RESTORED_MS) });
    shard.apply(ResumeAfterRestore::Deliveries.into());
    assert_eq!(shard.begin(shard.begin_command("1")), BeginReply::Indeterminate);
    assert_eq!(shard.record(), None);

    let mut trusting = shard.reopened();
    trusting.apply(ResumeAfterRestore::UnknownKeys.into());
    assert_eq!(trusting.settle_record(response("paid")), SettleRecordReply::NotFound);
    trusting.start(trusting.begin_command("1"));

    assert!(matches!(shard.settle_record(response("paid")), SettleRecordReply::Completed { .. }));
    assert_eq!(shard.settle_record(response("other")), SettleRecordReply::AlreadyCompleted);
    shard.apply(ResumeAfterRestore::UnknownKeys.into());
    assert_eq!(shard.begin(shard.begin_command("1")), BeginReply::Completed);
    assert_eq!(shard.replay("any fingerprint").unwrap().response, response("paid"));
}

#[test]
fn a_key_that_is_released_while_keys_are_doubted_is_free_until_the_next_restore() {
    let doubting = RestoreRecord { doubts_keys: true, ..restored_at(RESTORED_MS) };
    let release = DeleteRecordCommand { account: account("acme"), key: key("k"), only_indeterminate: true };
    for was_in_progress in [true, false] {
        let mut shard = Shard::data();
        shard.apply(RaiseFormat { to: Format::TEN }.into());
        if was_in_progress {
            shard.start(shard.holding("0"));
        }
        restore(&mut shard, &doubting);
        let abandon = AbandonAttemptCommand { account: account("acme"), key: key("k"), attempt_id: "9".to_owned() };
        shard.apply(abandon.into());
        assert_eq!(shard.begin(shard.begin_command("1")), BeginReply::Indeterminate);
        assert_eq!(shard.apply(release.clone().into()), Reply::DeleteRecord(DeleteRecordReply::Deleted));
        let row = shard.rows.state[&keys::record("acme", "k")].clone();
        assert_golden("format-10/released_keys.hex", &[("Record".to_owned(), row)]);
        shard.idle(9 * TTL_US);
        let token = shard.start(shard.begin_command("1"));
        shard.abandon(token);

        let mut again = shard.reopened();
        restore(&mut again, &doubting);
        assert_eq!(again.begin(again.begin_command("2")), BeginReply::Indeterminate);
        let mut trusting = shard.reopened();
        trusting.apply(ResumeAfterRestore::UnknownKeys.into());
        trusting.idle(9 * TTL_US);
        assert_eq!(trusting.rows_of(Kind::Record), 0);
        shard.start(shard.begin_command("2"));
    }
}

#[test]
fn restore_holds_deliveries_and_marks_the_skipped_sequence_numbers() {
    let mut shard = Shard::with_acme();
    let endpoint = shard.endpoint(catch_all_endpoint());
    let numbers = |shard: &Shard, message| {
        let pending = pending_delivery(&shard.rows, endpoint, message).unwrap().unwrap();
        (pending.sequence.unwrap(), pending.skipped.map(|skipped| (skipped.first, skipped.last)))
    };
    let old = shard.publish(message("{}"));
    restore(&mut shard, &restored_at(RESTORED_MS - 1));
    // No message has reported the first gap in the sequence, so the second gap must include it.
    restore(&mut shard, &restored_at(RESTORED_MS));
    let new = [shard.publish(message("{}")), shard.publish(message("{}"))];
    restore(&mut shard, &restored_at(RESTORED_MS + 1));
    let newest = shard.publish(message("{}"));
    assert_eq!(numbers(&shard, old), (1, None));
    assert_eq!(new.map(|id| numbers(&shard, id)), [(FLOOR + 1, Some((2, FLOOR))), (FLOOR + 2, Some((2, FLOOR)))]);
    assert_eq!(numbers(&shard, newest), (FLOOR + 1_001, Some((FLOOR + 3, FLOOR + 1_000))));

    shard.apply(ResumeAfterRestore::UnknownKeys.into());
    assert_eq!(shard.target_of(endpoint), None);
    shard.machine.take_changed_keys();
    shard.apply(ResumeAfterRestore::Deliveries.into());
    assert_eq!(shard.machine.take_changed_keys(), std::slice::from_ref(&keys::RESTORE_RECORD));
    assert!(shard.target_of(endpoint).is_some());
    assert_eq!(shard.due_now(endpoint).len(), 4);
}

#[test]
fn restore_drops_portal_tokens_and_the_stored_replies_that_contain_them() {
    let mut shard = Shard::with_acme();
    let create = CreatePortalToken { app: acme(), hash: [1; 32], ttl_us: SECOND, feature_flags: Vec::new() };
    shard.act_once("portal", "1", 1, WebhookAction::CreatePortalToken(create));
    shard.act_once("publish", "1", 1, publishing(message("{}")));
    restore(&mut shard, &restored_at(RESTORED_MS));
    assert_eq!((shard.rows_of(Kind::PortalToken), shard.rows_of(Kind::Request)), (0, 1));
    shard.now += 2 * SECOND;
    shard.expire();
}

#[test]
fn a_data_shard_gets_the_policies_and_operational_endpoints_whichever_shard_is_older() {
    let (mut system, mut data) = (Shard::system(), Shard::data());
    for name in ["api", "changed", "deleted"] {
        put_policy(&mut system, name, token_bucket("1/h", 10));
    }
    system.endpoint_of(AppRef::Operational, None, catch_all_endpoint());
    copy(&system, &mut data);
    data.check(4);
    let (mut old_system, mut old_data) = (system.reopened(), data.reopened());
    put_policy(&mut system, "changed", token_bucket("1/h", 20));
    put_policy(&mut system, "created", token_bucket("1/h", 30));
    delete_policy(&mut system, "deleted");
    copy(&system, &mut data);
    data.copy_operational(5, Vec::new());
    system.apply(SystemCommand::ForgetDeletedPolicies { through: u64::MAX }.into());

    restore_with(&mut system, &mut old_data, &restored_at(RESTORED_MS));
    restore_with(&mut old_system, &mut data, &restored_at(RESTORED_MS));
    let cases = [(system, old_data, [Some(20), Some(30), None]), (old_system, data, [Some(10), None, Some(10)])];
    for (mut system, mut data, limits) in cases {
        assert_eq!(["changed", "created", "deleted"].map(|name| limit(&mut data, name)), limits);
        assert_eq!(data.tokens("k"), 6);
        assert_eq!(data.rows_of(Kind::Endpoint), 1);
        let revisions = [&system, &data].map(|shard| shard.query_webhooks(WebhookQuery::OperationalRevision));
        assert_eq!(revisions[0], revisions[1]);
        put_policy(&mut system, "changed", token_bucket("1/h", 40));
        copy(&system, &mut data);
        assert_eq!(limit(&mut data, "changed"), Some(40));
    }
}

#[test]
fn a_deleted_policy_can_be_restored_whichever_shard_has_missed_its_deletion() {
    for (system_knows, data_knows) in [(true, true), (true, false), (false, true)] {
        let (spec, name) = (plans::quota("0/month", &[]), PolicyName::parse("api").unwrap());
        let (mut old_system, mut data) = (Shard::system(), Shard::dated(spec.clone()));
        put_policy(&mut old_system, "api", spec);
        data.add_credits("a", 7, None);
        let mut system = old_system.reopened();
        system.apply(
            SystemCommand::PolicyDeletion(PolicyDeletionCommand::Begin { name: name.clone(), wall_ms: 0 }).into(),
        );
        copy(if data_knows { &system } else { &old_system }, &mut data);
        let mut system = if system_knows { system } else { old_system };
        restore_with(&mut system, &mut data, &restored_at(RESTORED_MS));
        data.idle(72 * plans::HOUR_US);
        system.apply(
            SystemCommand::PolicyDeletion(PolicyDeletionCommand::Undo { name, created_revision: 1, wall_ms: 0 }).into(),
        );
        copy(&system, &mut data);
        assert_eq!(data.add_credits("a", 7, None), CreditsReply::Added { credits: 7, is_new: false });
    }
}

#[test]
fn first_leader_after_a_restore_charges_the_debit() {
    let (mut system, mut data) = (Shard::system(), Shard::opened(standard_bucket()));
    put_policy(&mut system, "api", standard_bucket());
    restore_with(&mut system, &mut data, &restored_at(RESTORED_MS));
    data.change_leader();
    assert_eq!(data.tokens("k"), 70);
}

#[test]
fn restore_keeps_assignments_quotas_and_leases_and_quotas_wait_for_the_date() {
    let (mut system, mut data) = (Shard::system(), Shard::opened(plans::quota("10/month", &[("pro", "100/month")])));
    put_policy(&mut system, "api", plans::quota("10/month", &[("pro", "100/month")]));
    data.set_date(DATE_MS);
    data.assign(Some("pro"));
    data.check(20);
    data.reserve("r", 30, 60 * SECOND);
    let mut without_policy = data.reopened();
    restore_with(&mut system, &mut data, &restored_at(RESTORED_MS));
    data.change_leader();
    assert!(matches!(data.peek_item(item(1, None, None)), CheckReply::Refused(limits::LimitRefusal::NoDate { .. })));
    data.set_date(DATE_MS + 1_000);
    assert_eq!([data.peek(0).remaining, data.settle_at("r", 5).remaining], [50, 75]);

    restore(&mut without_policy, &restored_at(RESTORED_MS));
    without_policy.now += SECOND;
    without_policy.expire();
    assert_eq!(without_policy.rows_of(Kind::Assignment), 0);
}

#[test]
fn restore_removes_the_old_nodes_and_backups_from_the_system_shard() {
    let (mut system, mut data, old) = (Shard::system(), Shard::data(), manifest(7, &[1, 2, 3]));
    system.apply(SystemCommand::RecordManifest { manifest: old.clone() }.into());
    system.apply(SystemCommand::PutLayout(Box::new(Layout::restored(&old, 3, Default::default()))).into());
    system.rows.state.insert(keys::BACKUPS.clone(), bytes_of(&()));
    restore_with(&mut system, &mut data, &restored_at(RESTORED_MS));

    let new = manifest(8, &[2]);
    let (layout, nodes): (Option<Box<Layout>>, Vec<NodeRecord>) = system.run_query(Query::Layout).try_into().unwrap();
    assert_eq!(*layout.unwrap(), Layout::restored(&new, 3, Default::default()));
    assert_eq!(nodes.into_iter().map(|node| node.entry).collect::<Vec<_>>(), new.nodes);
    assert_eq!(system.rows.state[&keys::MANIFEST], bytes_of(&new));
    assert_eq!(system.rows_of(Kind::Backups), 0);
    assert_eq!([&system, &data].map(|shard| Format::load(&shard.rows).unwrap()), [Format::THREE; 2]);
}

#[test]
fn restore_encoding_matches_the_golden_file() {
    let mut shard = Shard::with_acme();
    let endpoint = shard.endpoint(catch_all_endpoint());
    let restored = Box::new(restore(&mut shard, &RestoreRecord { doubts_keys: true, ..restored_at(RESTORED_MS) }));
    shard.settle_record(response("paid"));
    let row = |key| shard.rows.state[&key].clone();
    let lines = [
        ("key", keys::RESTORE_RECORD.clone()),
        ("row", row(keys::RESTORE_RECORD.clone())),
        ("endpoint_state", row(keys::endpoint_state(endpoint))),
        ("never_begun", row(keys::record("acme", "k"))),
        ("resume_deliveries", bytes_of(&Command::ResumeAfterRestore(ResumeAfterRestore::Deliveries))),
        ("resume_unknown_keys", bytes_of(&Command::ResumeAfterRestore(ResumeAfterRestore::UnknownKeys))),
        ("reply", bytes_of(&Reply::ResumeAfterRestore(Some(restored.clone())))),
        ("query", bytes_of(&Query::RestoreRecord)),
        ("answer", bytes_of(&Answer::RestoreRecord(Some(restored)))),
    ];
    assert_golden("format-3/restore.hex", &lines.map(|(name, bytes)| (name.to_owned(), bytes)));
}
