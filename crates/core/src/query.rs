//! Queries read a shard's rows and change nothing. The caller makes sure that the rows are up to date (ReadIndex on the
//! leader).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    audit::{AuditPage, AuditQuery},
    backup::{self, BackupState},
    cluster::ShardId,
    codec::compile_codec_here,
    gates::GateName,
    idempotency::{self, Account, Key, RecordPage, RecordState, RecordView, Replay, UnsettledRecord},
    layout::Layout,
    limits::{
        self, Assignment, AssignmentsQuery, CheckReply, CopyPolicies, DecodedPolicies, PeekQuery, PeriodsPage,
        PeriodsQuery, Policy, PolicyChange, PolicyDataSummary, PolicyName, PurchasesPage, PurchasesQuery,
    },
    machine,
    operation::answers,
    restore_record::RestoreRecord,
    rows::{ReadRows, RowsError, read_clock},
    system::{self, DeletedPolicy, GateConfigHeader, GatePage, NodeRecord},
    time::ShardTime,
    webhooks::{self, EndpointKey, SecretsPage, WebhookAnswer, WebhookQuery},
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum Query {
    /// Reads one policy from the system shard.
    Policy {
        name: String,
    },
    /// Lists at most `limit` policies of the system shard in name order, starting after the name `after`.
    Policies {
        after: Option<String>,
        limit: u32,
    },
    /// Lists the system shard's policy changes after revision `since`, in order, up to about `bytes_max` bytes. If
    /// there are any changes, at least one is returned, so that the caller always makes progress.
    PolicyChanges {
        since: u64,
        bytes_max: u32,
    },
    /// Reads the revision up to which a data shard has copied all policy changes.
    SyncedRevision,
    /// Reads the node registry from the system shard.
    Nodes,
    /// Reads the shard clock and the next expiry time from any shard.
    Clock,
    /// Reads one idempotency record from a data shard.
    Record {
        account: Account,
        key: Key,
    },
    /// Reads the stored response of a completed idempotency record from a data shard, if the record has this
    /// fingerprint.
    Replay {
        account: Account,
        key: Key,
        fingerprint: String,
        /// A larger response is not read, and the answer is [`Answer::ReplayTooLarge`].
        #[serde(default, skip_serializing_if = "Option::is_none")]
        bytes_max: Option<u32>,
    },
    /// Asks a data shard whether the attempt with `token` no longer holds the idempotency key.
    #[serde(rename = "HasMovedOn")]
    HasAttemptEnded {
        account: Account,
        key: Key,
        token: u64,
    },
    /// Lists at most `limit` idempotency records of an account on a data shard, starting after the key `after`, and
    /// optionally only those in one state.
    Records {
        account: Account,
        state: Option<RecordState>,
        after: Option<Key>,
        limit: u32,
    },
    Webhook(WebhookQuery),
    /// Computes on a data shard the result that a rate-limit check would get now, without taking tokens.
    Peek(PeekQuery),
    /// Reads the header row of the gate configuration from the system shard.
    #[serde(rename = "GatesHead")]
    GateConfigHeader,
    /// Lists the system shard's gates in name order, starting after `after`.
    Gates {
        after: Option<GateName>,
    },
    /// Lists the first `limit` indeterminate idempotency records of a data shard, across all accounts.
    Unsettled {
        limit: u32,
    },
    /// Lists the secrets of the endpoints after `after`, on any shard.
    #[serde(rename = "Confidential")]
    Secrets {
        after: Option<EndpointKey>,
    },
    /// Reads the stored layout and the node registry from the system shard.
    Layout,
    /// Lists audit events from the system shard.
    Audit(AuditQuery),
    /// Reads the backup state from the system shard.
    Backups,
    /// Reads the record of the latest restore from any shard.
    #[serde(rename = "Restored")]
    RestoreRecord,
    /// Lists plan assignments on a data shard.
    Assignments(AssignmentsQuery),
    /// Lists quota periods on a data shard.
    Periods(PeriodsQuery),
    /// Lists purchases of credits on a data shard.
    Purchases(PurchasesQuery),
    /// Reads whether a data shard has assignments, credits or quota usage for a policy, and which of its plans are in
    /// use.
    #[serde(rename = "Holdings")]
    PolicyDataSummary {
        policy: PolicyName,
    },
    /// Lists the system shard's deleted policies of this name that can still be restored.
    DeletedPolicies {
        name: PolicyName,
    },
    /// Reads from the system shard the owner of each item in a section of the configuration.
    Owners {
        section: String,
    },
    /// Lists the generations of a policy name on a data shard.
    #[serde(rename = "Namesakes")]
    OtherGenerations(limits::OtherGenerationsQuery),
    /// Lists banned keys on a data shard.
    Bans(limits::BansQuery),
    /// Reads from the system shard the policy of this name that was deleted last, if it can still be restored.
    LastDeletedPolicy {
        name: PolicyName,
    },
}

impl Query {
    /// Returns whether this kind of shard, system or data, can answer the query.
    fn is_allowed_on_shard(&self, shard: ShardId) -> bool {
        match self {
            Query::Clock | Query::Secrets { .. } | Query::RestoreRecord => true,
            Query::Webhook(query) => query.is_allowed_on_shard(shard),
            Query::Policy { .. }
            | Query::Policies { .. }
            | Query::PolicyChanges { .. }
            | Query::Nodes
            | Query::Layout
            | Query::Audit(_)
            | Query::Backups
            | Query::GateConfigHeader
            | Query::DeletedPolicies { .. }
            | Query::LastDeletedPolicy { .. }
            | Query::Owners { .. }
            | Query::Gates { .. } => shard.is_system(),
            Query::SyncedRevision
            | Query::Record { .. }
            | Query::Replay { .. }
            | Query::HasAttemptEnded { .. }
            | Query::Records { .. }
            | Query::Unsettled { .. }
            | Query::Assignments(_)
            | Query::Periods(_)
            | Query::Purchases(_)
            | Query::PolicyDataSummary { .. }
            | Query::OtherGenerations(_)
            | Query::Bans(_)
            | Query::Peek(_) => !shard.is_system(),
        }
    }

    /// Returns whether the query may read many rows, which takes a few milliseconds.
    pub fn is_list(&self) -> bool {
        match self {
            Query::Policies { .. }
            | Query::PolicyChanges { .. }
            | Query::Secrets { .. }
            | Query::Audit(_)
            | Query::Assignments(_)
            | Query::Periods(_)
            | Query::Records { .. }
            | Query::Gates { .. }
            | Query::Purchases(_)
            | Query::PolicyDataSummary { .. }
            | Query::DeletedPolicies { .. }
            | Query::LastDeletedPolicy { .. }
            | Query::Owners { .. }
            | Query::OtherGenerations(_)
            | Query::Bans(_)
            | Query::Unsettled { .. } => true,
            Query::Webhook(query) => query.is_list(),
            Query::Policy { .. }
            | Query::SyncedRevision
            | Query::Nodes
            | Query::Layout
            | Query::Backups
            | Query::RestoreRecord
            | Query::Clock
            | Query::GateConfigHeader
            | Query::Record { .. }
            | Query::Replay { .. }
            | Query::HasAttemptEnded { .. }
            | Query::Peek(_) => false,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum Answer {
    Policy(Option<Policy>),
    /// A page of policies. `more` is true if the list continues after it.
    Policies {
        policies: Vec<Policy>,
        more: bool,
    },
    /// Every policy change with a revision in (`from`, `to`]. `head` is the newest revision.
    PolicyChanges {
        from: u64,
        to: u64,
        changes: Vec<PolicyChange>,
        head: u64,
    },
    SyncedRevision(u64),
    /// The registered nodes, sorted by id.
    Nodes(Vec<NodeRecord>),
    /// The stored shard clock, and when the first entry of the expiry table is due.
    Clock {
        clock: ShardTime,
        next_due: Option<ShardTime>,
    },
    /// The query is for a data shard but reached the system shard, or the reverse. That is a bug in the sender.
    Misrouted,
    Record(Option<RecordView>),
    Replay(Option<Replay>),
    #[serde(rename = "HasMovedOn")]
    HasAttemptEnded(bool),
    Records(RecordPage),
    Webhook(WebhookAnswer),
    Peek(CheckReply),
    /// The header row of the gate configuration, or `None` if no gate was ever created.
    #[serde(rename = "GatesHead")]
    GateConfigHeader(Option<GateConfigHeader>),
    Gates(GatePage),
    Unsettled(Vec<UnsettledRecord>),
    #[serde(rename = "Confidential")]
    Secrets(SecretsPage),
    Layout(Option<Box<Layout>>, Vec<NodeRecord>),
    Audit(AuditPage),
    Backups(Box<BackupState>),
    #[serde(rename = "Restored")]
    RestoreRecord(Option<Box<RestoreRecord>>),
    Assignments(Vec<(String, Assignment)>),
    /// A page of quota periods, or `None` if the shard doesn't have the requested revision of the policy.
    Periods(Option<PeriodsPage>),
    Purchases(Result<PurchasesPage, limits::CreditsRefusal>),
    #[serde(rename = "Holdings")]
    PolicyDataSummary(PolicyDataSummary),
    DeletedPolicies(Vec<DeletedPolicy>),
    Owners(BTreeMap<String, String>),
    #[serde(rename = "Namesakes")]
    OtherGenerations(limits::OtherGenerations),
    Bans(limits::BansPage),
    ReplayTooLarge,
}

compile_codec_here!(Query, Answer);

answers! {
    Answer:
    Option<Policy> { Answer::Policy(policy) => policy }
    (Vec<Policy>, bool) { Answer::Policies { policies, more } => (policies, more) }
    CopyPolicies { Answer::PolicyChanges { from, to, changes, .. } => CopyPolicies { from, to, changes } }
    u64 { Answer::SyncedRevision(revision) => revision }
    Vec<NodeRecord> { Answer::Nodes(records) => records }
    Option<RecordView> { Answer::Record(record) => record }
    Option<Replay> { Answer::Replay(replay) => replay }
    bool { Answer::HasAttemptEnded(moved_on) => moved_on }
    RecordPage { Answer::Records(page) => page }
    WebhookAnswer { Answer::Webhook(answer) => answer }
    CheckReply { Answer::Peek(reply) => reply }
    Option<GateConfigHeader> { Answer::GateConfigHeader(head) => head }
    GatePage { Answer::Gates(page) => page }
    Vec<UnsettledRecord> { Answer::Unsettled(records) => records }
    SecretsPage { Answer::Secrets(page) => page }
    (Option<Box<Layout>>, Vec<NodeRecord>) { Answer::Layout(layout, records) => (layout, records) }
    Vec<(String, Assignment)> { Answer::Assignments(found) => found }
    Option<PeriodsPage> { Answer::Periods(page) => page }
    Result<PurchasesPage, limits::CreditsRefusal> { Answer::Purchases(page) => page }
    PolicyDataSummary { Answer::PolicyDataSummary(summary) => summary }
    Vec<DeletedPolicy> { Answer::DeletedPolicies(deleted) => deleted }
    BTreeMap<String, String> { Answer::Owners(owners) => owners }
    limits::OtherGenerations { Answer::OtherGenerations(found) => found }
    limits::BansPage { Answer::Bans(page) => page }
    AuditPage { Answer::Audit(page) => page }
    BackupState { Answer::Backups(backups) => *backups }
    Option<RestoreRecord> { Answer::RestoreRecord(restored) => restored.map(|restored| *restored) }
}

/// Answers a query from a shard's rows.
pub fn answer(shard: ShardId, rows: &dyn ReadRows, query: &Query) -> Result<Answer, RowsError> {
    if !query.is_allowed_on_shard(shard) {
        return Ok(Answer::Misrouted);
    }
    Ok(match query {
        Query::Clock => Answer::Clock { clock: read_clock(rows)?, next_due: machine::next_expiry_due(rows)? },
        Query::SyncedRevision => Answer::SyncedRevision(limits::synced_revision(rows)?),
        Query::Policy { name } => Answer::Policy(system::policy(rows, name)?),
        Query::Policies { after, limit } => {
            let (policies, more) = system::list_policies(rows, after.as_deref(), *limit)?;
            Answer::Policies { policies, more }
        }
        Query::PolicyChanges { since, bytes_max } => {
            let (to, changes, head) = system::policy_changes(rows, *since, *bytes_max)?;
            Answer::PolicyChanges { from: *since, to, changes, head }
        }
        Query::Nodes => Answer::Nodes(system::nodes(rows)?),
        Query::Layout => Answer::Layout(system::read_layout(rows)?.map(Box::new), system::nodes(rows)?),
        Query::Assignments(query) => Answer::Assignments(query.answer(rows)?),
        Query::Audit(query) => Answer::Audit(query.answer(rows)?),
        Query::Backups => Answer::Backups(Box::new(backup::read_backup_state(rows)?)),
        Query::RestoreRecord => Answer::RestoreRecord(RestoreRecord::load(rows)?.map(Box::new)),
        Query::GateConfigHeader => Answer::GateConfigHeader(system::gate_config_header(rows)?),
        Query::Gates { after } => Answer::Gates(system::gates(rows, after.as_ref())?),
        Query::Record { account, key } => Answer::Record(idempotency::read_record(rows, account, key)?),
        Query::Replay { account, key, fingerprint, bytes_max } => {
            idempotency::find_replay(rows, account, key, fingerprint, *bytes_max)?
        }
        Query::HasAttemptEnded { account, key, token } => {
            Answer::HasAttemptEnded(idempotency::has_attempt_ended(rows, account, key, *token)?)
        }
        Query::Records { account, state, after, limit } => {
            Answer::Records(idempotency::list(rows, account, *state, after.as_ref(), *limit)?)
        }
        Query::Unsettled { limit } => Answer::Unsettled(idempotency::list_unsettled(rows, *limit)?),
        Query::PolicyDataSummary { policy } => {
            Answer::PolicyDataSummary(PolicyDataSummary::scan(rows, policy.as_str())?)
        }
        Query::DeletedPolicies { name } => Answer::DeletedPolicies(system::deleted_policies(rows, name.as_str())?),
        Query::LastDeletedPolicy { name } => Answer::Policy(system::last_deleted_policy(rows, name.as_str())?),
        Query::Owners { section } => Answer::Owners(system::read_owners(rows, section)?),
        Query::OtherGenerations(query) => Answer::OtherGenerations(query.answer(rows)?),
        // Use the stored clock, so that only a committed entry can close a quota period. With a later time, a charge
        // could still be on its way into the log, or a restart could set the clock back.
        Query::Periods(periods) => Answer::Periods(periods.answer(rows, ShardTime::ZERO)?),
        // These three use the stored clock. A leader knows the current time of its shard, so it calls their `answer`
        // methods directly.
        Query::Peek(peek) => Answer::Peek(peek.answer(rows, &mut DecodedPolicies::default(), None, ShardTime::ZERO)?),
        Query::Purchases(purchases) => Answer::Purchases(purchases.answer(rows, ShardTime::ZERO)?),
        Query::Bans(bans) => Answer::Bans(bans.answer(rows, ShardTime::ZERO)?),
        Query::Secrets { after } => Answer::Secrets(webhooks::list_secrets(rows, *after)?),
        Query::Webhook(query) => Answer::Webhook(webhooks::answer(rows, query)?),
    })
}
