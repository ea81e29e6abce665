//! Queries read a shard's rows and change nothing. The caller makes sure that the rows are up to date (ReadIndex on the
//! leader).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    audit::{AuditPage, AuditQuery},
    backup::{self, Backups},
    cluster::ShardId,
    codec::compile_codec_here,
    gates::GateName,
    idempotency::{self, Account, Key, RecordPage, RecordState, RecordView, Replay, Unsettled},
    layout::Layout,
    limits::{
        self, Assignment, AssignmentsQuery, CheckReply, CopyPolicies, DecodedPolicies, Holdings, PeekQuery,
        PeriodsPage, PeriodsQuery, Policy, PolicyChange, PolicyName, PurchasesPage, PurchasesQuery,
    },
    machine,
    operation::answers,
    restored::Restored,
    rows::{ReadRows, RowsError, read_clock},
    system::{self, DeletedPolicy, GatePage, GatesHead, NodeRecord},
    time::ShardTime,
    webhooks::{self, ConfidentialPage, EndpointKey, WebhookAnswer, WebhookQuery},
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum Query {
    /// System shard: one policy.
    Policy {
        name: String,
    },
    /// System shard: policies by name, at most `limit`, starting after the name `after`.
    Policies {
        after: Option<String>,
        limit: u32,
    },
    /// System shard: the changes after revision `since`, in order, about `bytes_max` bytes of them. There is always at
    /// least one change if there are any, so that a caller can go on from the last one.
    PolicyChanges {
        since: u64,
        bytes_max: u32,
    },
    /// Data shard: the revision up to which it has every policy.
    SyncedRevision,
    /// System shard: the node registry.
    Nodes,
    /// Any shard.
    Clock,
    /// Data shard: one idempotency record.
    Record {
        account: Account,
        key: Key,
    },
    /// Data shard: the stored response of a completed record, if its fingerprint is this one.
    Replay {
        account: Account,
        key: Key,
        fingerprint: String,
    },
    /// Data shard: whether the attempt with `token` no longer holds the key.
    HasMovedOn {
        account: Account,
        key: Key,
        token: u64,
    },
    /// Data shard: records of an account, at most `limit`, starting after the key `after`; all, or those in one state.
    Records {
        account: Account,
        state: Option<RecordState>,
        after: Option<Key>,
        limit: u32,
    },
    Webhook(WebhookQuery),
    /// Data shard: the answer that a check would get now.
    Peek(PeekQuery),
    /// System shard.
    GatesHead,
    /// System shard: gates by name, starting after `after`.
    Gates {
        after: Option<GateName>,
    },
    /// Data shard: the first indeterminate records of all accounts, at most `limit`.
    Unsettled {
        limit: u32,
    },
    /// From format 3 on: the confidential values of the endpoints after this one.
    Confidential {
        after: Option<EndpointKey>,
    },
    /// System shard, from format 3 on: the stored layout and the node registry.
    Layout,
    /// System shard, from format 3 on.
    Audit(AuditQuery),
    /// System shard, from format 3 on.
    Backups,
    /// Any shard, from format 3 on.
    Restored,
    /// Data shard, from format 3 on.
    Assignments(AssignmentsQuery),
    /// Data shard, from format 4 on.
    Periods(PeriodsQuery),
    /// Data shard, from format 5 on like the queries below.
    Purchases(PurchasesQuery),
    /// Data shard.
    Holdings {
        policy: PolicyName,
    },
    /// System shard: the deleted policies of this name that can be restored.
    DeletedPolicies {
        name: PolicyName,
    },
    /// System shard: the owner of each entry in a section of the configuration.
    Owners {
        section: String,
    },
    /// Data shard, from format 6 on.
    Namesakes(limits::NamesakesQuery),
    /// Data shard, from format 8 on.
    Bans(limits::BansQuery),
}

impl Query {
    /// Whether a shard of this kind can answer it.
    fn belongs_on(&self, shard: ShardId) -> bool {
        match self {
            Query::Clock | Query::Confidential { .. } | Query::Restored => true,
            Query::Webhook(query) => query.belongs_on(shard),
            Query::Policy { .. }
            | Query::Policies { .. }
            | Query::PolicyChanges { .. }
            | Query::Nodes
            | Query::Layout
            | Query::Audit(_)
            | Query::Backups
            | Query::GatesHead
            | Query::DeletedPolicies { .. }
            | Query::Owners { .. }
            | Query::Gates { .. } => shard.is_system(),
            Query::SyncedRevision
            | Query::Record { .. }
            | Query::Replay { .. }
            | Query::HasMovedOn { .. }
            | Query::Records { .. }
            | Query::Unsettled { .. }
            | Query::Assignments(_)
            | Query::Periods(_)
            | Query::Purchases(_)
            | Query::Holdings { .. }
            | Query::Namesakes(_)
            | Query::Bans(_)
            | Query::Peek(_) => !shard.is_system(),
        }
    }

    /// Whether it may read many rows, which takes some milliseconds.
    pub fn is_list(&self) -> bool {
        match self {
            Query::Policies { .. }
            | Query::PolicyChanges { .. }
            | Query::Confidential { .. }
            | Query::Audit(_)
            | Query::Assignments(_)
            | Query::Periods(_)
            | Query::Records { .. }
            | Query::Gates { .. }
            | Query::Purchases(_)
            | Query::Holdings { .. }
            | Query::DeletedPolicies { .. }
            | Query::Owners { .. }
            | Query::Namesakes(_)
            | Query::Bans(_)
            | Query::Unsettled { .. } => true,
            Query::Webhook(query) => query.is_list(),
            Query::Policy { .. }
            | Query::SyncedRevision
            | Query::Nodes
            | Query::Layout
            | Query::Backups
            | Query::Restored
            | Query::Clock
            | Query::GatesHead
            | Query::Record { .. }
            | Query::Replay { .. }
            | Query::HasMovedOn { .. }
            | Query::Peek(_) => false,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum Answer {
    Policy(Option<Policy>),
    /// `more`: the list continues after the last one.
    Policies {
        policies: Vec<Policy>,
        more: bool,
    },
    /// Every change in (`from`, `to`]; `head` is the newest revision.
    PolicyChanges {
        from: u64,
        to: u64,
        changes: Vec<PolicyChange>,
        head: u64,
    },
    SyncedRevision(u64),
    /// By ascending id.
    Nodes(Vec<NodeRecord>),
    /// The shard clock in the rows, and when the first row is due.
    Clock {
        clock: ShardTime,
        next_due: Option<ShardTime>,
    },
    /// The query belongs on the other kind of shard: a bug of the sender.
    Misrouted,
    Record(Option<RecordView>),
    Replay(Option<Replay>),
    HasMovedOn(bool),
    Records(RecordPage),
    Webhook(WebhookAnswer),
    Peek(CheckReply),
    /// `None` if there never was a gate.
    GatesHead(Option<GatesHead>),
    Gates(GatePage),
    Unsettled(Vec<Unsettled>),
    Confidential(ConfidentialPage),
    Layout(Option<Box<Layout>>, Vec<NodeRecord>),
    Audit(AuditPage),
    Backups(Box<Backups>),
    Restored(Option<Box<Restored>>),
    Assignments(Vec<(String, Assignment)>),
    /// `None`: the shard does not have that revision of the policy.
    Periods(Option<PeriodsPage>),
    Purchases(Result<PurchasesPage, limits::CreditsRefusal>),
    Holdings(Holdings),
    DeletedPolicies(Vec<DeletedPolicy>),
    Owners(BTreeMap<String, String>),
    Namesakes(limits::Namesakes),
    Bans(limits::BansPage),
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
    bool { Answer::HasMovedOn(moved_on) => moved_on }
    RecordPage { Answer::Records(page) => page }
    WebhookAnswer { Answer::Webhook(answer) => answer }
    CheckReply { Answer::Peek(reply) => reply }
    Option<GatesHead> { Answer::GatesHead(head) => head }
    GatePage { Answer::Gates(page) => page }
    Vec<Unsettled> { Answer::Unsettled(records) => records }
    ConfidentialPage { Answer::Confidential(page) => page }
    (Option<Box<Layout>>, Vec<NodeRecord>) { Answer::Layout(layout, records) => (layout, records) }
    Vec<(String, Assignment)> { Answer::Assignments(found) => found }
    Option<PeriodsPage> { Answer::Periods(page) => page }
    Result<PurchasesPage, limits::CreditsRefusal> { Answer::Purchases(page) => page }
    Holdings { Answer::Holdings(holdings) => holdings }
    Vec<DeletedPolicy> { Answer::DeletedPolicies(deleted) => deleted }
    BTreeMap<String, String> { Answer::Owners(owners) => owners }
    limits::Namesakes { Answer::Namesakes(found) => found }
    limits::BansPage { Answer::Bans(page) => page }
    AuditPage { Answer::Audit(page) => page }
    Backups { Answer::Backups(backups) => *backups }
    Option<Restored> { Answer::Restored(restored) => restored.map(|restored| *restored) }
}

/// Answers a query from a shard's rows.
pub fn answer(shard: ShardId, rows: &dyn ReadRows, query: &Query) -> Result<Answer, RowsError> {
    if !query.belongs_on(shard) {
        return Ok(Answer::Misrouted);
    }
    Ok(match query {
        Query::Clock => Answer::Clock { clock: read_clock(rows)?, next_due: machine::next_due(rows)? },
        Query::SyncedRevision => Answer::SyncedRevision(limits::synced_revision(rows)?),
        Query::Policy { name } => Answer::Policy(system::policy(rows, name)?),
        Query::Policies { after, limit } => {
            let (policies, more) = system::policies(rows, after.as_deref(), *limit)?;
            Answer::Policies { policies, more }
        }
        Query::PolicyChanges { since, bytes_max } => {
            let (to, changes, head) = system::policy_changes(rows, *since, *bytes_max)?;
            Answer::PolicyChanges { from: *since, to, changes, head }
        }
        Query::Nodes => Answer::Nodes(system::nodes(rows)?),
        Query::Layout => Answer::Layout(system::layout(rows)?.map(Box::new), system::nodes(rows)?),
        Query::Assignments(query) => Answer::Assignments(query.answer(rows)?),
        Query::Audit(query) => Answer::Audit(query.answer(rows)?),
        Query::Backups => Answer::Backups(Box::new(backup::backups(rows)?)),
        Query::Restored => Answer::Restored(Restored::of(rows)?.map(Box::new)),
        Query::GatesHead => Answer::GatesHead(system::gates_head(rows)?),
        Query::Gates { after } => Answer::Gates(system::gates(rows, after.as_ref())?),
        Query::Record { account, key } => Answer::Record(idempotency::read_record(rows, account, key)?),
        Query::Replay { account, key, fingerprint } => {
            Answer::Replay(idempotency::replay(rows, account, key, fingerprint)?)
        }
        Query::HasMovedOn { account, key, token } => {
            Answer::HasMovedOn(idempotency::has_moved_on(rows, account, key, *token)?)
        }
        Query::Records { account, state, after, limit } => {
            Answer::Records(idempotency::list(rows, account, *state, after.as_ref(), *limit)?)
        }
        Query::Unsettled { limit } => Answer::Unsettled(idempotency::unsettled(rows, *limit)?),
        Query::Holdings { policy } => Answer::Holdings(Holdings::of(rows, policy.as_str())?),
        Query::DeletedPolicies { name } => Answer::DeletedPolicies(system::deleted_policies(rows, name.as_str())?),
        Query::Owners { section } => Answer::Owners(system::owners(rows, section)?),
        Query::Namesakes(query) => Answer::Namesakes(query.answer(rows)?),
        // Only a committed entry ends a month. By a later clock, a charge could still be on its way into the log, or a
        // restart could take that time back.
        Query::Periods(periods) => Answer::Periods(periods.answer(rows, ShardTime::ZERO)?),
        // These use the clock in the rows. A leader knows the present time of its shard, and calls `answer` of these
        // three directly.
        Query::Peek(peek) => Answer::Peek(peek.answer(rows, &mut DecodedPolicies::default(), None, ShardTime::ZERO)?),
        Query::Purchases(purchases) => Answer::Purchases(purchases.answer(rows, ShardTime::ZERO)?),
        Query::Bans(bans) => Answer::Bans(bans.answer(rows, ShardTime::ZERO)?),
        Query::Confidential { after } => Answer::Confidential(webhooks::confidential(rows, *after)?),
        Query::Webhook(query) => Answer::Webhook(webhooks::answer(rows, query)?),
    })
}
