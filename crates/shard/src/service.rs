//! The calls that the front doors make on a node. They are a trait, so that the doors can be tested in-process with a
//! service that answers by script.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use futures::future::BoxFuture;
use onceward_core::{
    cluster::{NodeId, ShardId},
    command::{Command, Reply},
    format::Format,
    gates::{GateName, GateSpec},
    idempotency::{
        AbandonCommand, AbandonReply, Account, CompleteCommand, CompleteReply, DeleteRecordCommand, DeleteRecordReply,
        ExtendCommand, ExtendReply, Key, RecordPage, RecordState, RecordView, SettleRecordCommand, SettleRecordReply,
        Unsettled,
    },
    layout::{Layout, Order, OrderRefusal},
    limits::{
        AddCredits, AssignCommand, CreditsReply, GiveBackCommand, LeaseCommand, LeaseOutcome, Policy, PolicyName,
        PolicySpec, RefundCommand, RefundReply, Refusal, ResetCommand, ResetReply,
    },
    query::{Answer, Query},
    system::{Gate, NodeReply},
    webhooks::{AppView, Page, PageIn, ValidatedTypes, WebhookAnswer, WebhookQuery, WebhookReply},
};
use tokio::time::Instant;

use crate::{
    BackupStatus, BeginAnswer, BeginRequest, CheckRequest, Checked, ClusterStatus, Cursor, DomainWrite, Encrypt,
    Export, GateWrite, Gates, NodeStats, OnChecked, PolicyWrite, Readiness, Reencrypted, ServiceError, ShardStatus,
    Upgrade, WebhookCall,
};

/// The result of a call that may have been refused, or whose outcome may be unknown.
pub type Served<'a, T> = BoxFuture<'a, Result<T, ServiceError>>;

pub trait Service: Send + Sync + 'static {
    /// Decides a rate-limit check of 1–16 valid items.
    fn check<'a>(&'a self, request: CheckRequest<'a>) -> BoxFuture<'a, Checked>;
    /// Decides independent checks, and reports each as soon as it is decided.
    fn check_batch<'a>(&'a self, requests: &'a [CheckRequest<'a>], on_checked: OnChecked<'a>) -> BoxFuture<'a, ()>;
    fn refund(&self, command: RefundCommand, deadline: Instant) -> Served<'_, RefundReply>;
    /// Gives tokens back that belong to no known check.
    fn give_back(&self, command: GiveBackCommand, deadline: Instant) -> Served<'_, RefundReply>;
    fn reset(&self, command: ResetCommand, deadline: Instant) -> Served<'_, ResetReply>;
    /// Extends or settles leases, and returns an outcome for each item.
    fn lease(&self, command: LeaseCommand, deadline: Instant) -> Served<'_, Vec<LeaseOutcome>>;
    /// Changes assignments on one shard, and returns why nothing was changed.
    fn assign(&self, shard: ShardId, command: AssignCommand, deadline: Instant) -> Served<'_, Option<Refusal>>;
    /// Adds prepaid units to a key on this shard.
    fn add_credits(&self, shard: ShardId, command: AddCredits, deadline: Instant) -> Served<'_, CreditsReply>;
    /// Starts an attempt on a key, or returns why it can't start: another one runs, or the key is completed.
    fn begin(&self, request: BeginRequest) -> Served<'_, BeginAnswer>;
    /// Stores the outcome of a key's work.
    fn complete(&self, command: CompleteCommand, deadline: Instant) -> Served<'_, CompleteReply>;
    fn abandon(&self, command: AbandonCommand, deadline: Instant) -> Served<'_, AbandonReply>;
    fn extend(&self, command: ExtendCommand, deadline: Instant) -> Served<'_, ExtendReply>;
    fn record(&self, account: Account, key: Key, deadline: Instant) -> Served<'_, Option<RecordView>>;
    /// A page of an account's records, behind the key `after`.
    fn records(
        &self,
        account: Account,
        state: Option<RecordState>,
        after: Option<Key>,
        limit: u32,
        deadline: Instant,
    ) -> Served<'_, RecordPage>;
    /// Indeterminate records of all accounts, at most `limit` of each shard.
    fn unsettled(&self, limit: u32, deadline: Instant) -> Served<'_, Vec<Unsettled>>;
    fn delete_record(&self, command: DeleteRecordCommand, deadline: Instant) -> Served<'_, DeleteRecordReply>;
    /// Completes an indeterminate record, after a person found out that the work was done.
    fn settle_record(&self, command: SettleRecordCommand, deadline: Instant) -> Served<'_, SettleRecordReply>;
    fn put_policy(&self, name: PolicyName, spec: PolicySpec, deadline: Instant) -> Served<'_, PolicyWrite>;
    /// Returns the shards that still use the policy for a moment; `None` if there was no such policy.
    fn delete_policy(&self, name: PolicyName, deadline: Instant) -> Served<'_, Option<Vec<ShardId>>>;
    fn policy(&self, name: PolicyName, deadline: Instant) -> Served<'_, Option<Policy>>;
    /// All policies, by name.
    fn policies(&self, deadline: Instant) -> Served<'_, Vec<Policy>>;
    /// Creates or replaces a gate.
    fn put_gate(&self, name: GateName, spec: GateSpec, deadline: Instant) -> Served<'_, GateWrite>;
    /// Returns the nodes that still use the gate for a moment; `None` if there was no such gate.
    fn delete_gate(&self, name: GateName, deadline: Instant) -> Served<'_, Option<Vec<NodeId>>>;
    /// All gates, by name.
    fn gates(&self, deadline: Instant) -> Served<'_, Vec<Gate>>;
    /// Creates or replaces the limits of one of Envoy's domains.
    fn put_domain(&self, name: String, text: String, deadline: Instant) -> Served<'_, DomainWrite>;
    /// Returns the nodes that still use the domain for a moment; `None` if there was no such domain.
    fn delete_domain(&self, name: String, deadline: Instant) -> Served<'_, Option<Vec<NodeId>>>;
    /// The gates and domains that requests to this node meet. `None` if the node isn't a member of a cluster yet, or
    /// has a new disk and doesn't know them yet.
    fn gates_here(&self) -> Option<Arc<Gates>>;
    /// Applies a change of applications, endpoints, event types or messages.
    fn webhook(&self, call: WebhookCall, deadline: Instant) -> Served<'_, WebhookReply>;
    fn webhook_query(&self, query: WebhookQuery, deadline: Instant) -> Served<'_, WebhookAnswer>;
    /// The messages of an endpoint whose receiver polls. If there are none, it waits for some until `until`.
    fn poll(&self, query: WebhookQuery, until: Instant, deadline: Instant) -> Served<'_, WebhookAnswer>;
    /// The event types whose messages must match a schema, as this node knows them. `None`: nothing has changed since
    /// the revision `known`, or this node can't tell.
    fn validated_types(&self, known: Option<u64>) -> Option<ValidatedTypes>;
    /// A page of all applications, by age.
    fn apps(&self, page: PageIn, deadline: Instant) -> Served<'_, Page<AppView>>;
    /// The cluster as this node sees it. With `state_hash` it also hashes every replica here; if that takes long, the
    /// hashes are missing and a later call returns them.
    fn cluster(&self, state_hash: bool) -> BoxFuture<'_, ClusterStatus>;
    /// Allows `node` to come back with an empty data directory, because it lost its disk.
    fn replace(&self, node: NodeId, deadline: Instant) -> Served<'_, NodeReply>;
    /// Changes the nodes or replicas that the cluster should have, and returns the layout. The moves follow later.
    fn order(&self, order: Order, deadline: Instant) -> Served<'_, Result<Layout, OrderRefusal>>;
    /// Sends one command to the leader of a shard.
    fn submit(&self, shard: ShardId, command: Command, deadline: Instant) -> Served<'_, Reply>;
    /// Asks the leader of a shard.
    fn query(&self, shard: ShardId, query: Query, deadline: Instant) -> Served<'_, Answer>;
    /// The format of the cluster, as far as this node knows. A feature of a newer format must not be used yet.
    fn format(&self) -> Format;
    /// Raises the cluster to the newest format that all its nodes support. After that, no node can go back to an older
    /// build.
    fn finish_upgrade(&self, deadline: Instant) -> Served<'_, Upgrade>;
    /// Sets the date of quotas by the wall clocks, if they are on the day whose noon is `said_ms`. Both results have
    /// what they say.
    fn set_date(&self, said_ms: u64, deadline: Instant) -> Served<'_, Result<u64, u64>>;
    /// Replaces the confidential values of the next endpoints by what `encrypt` makes of them.
    fn reencrypt<'a>(&'a self, from: Cursor, encrypt: Encrypt<'a>, deadline: Instant) -> Served<'a, Reencrypted>;
    /// What a backup consists of, and the last good one.
    fn backup_status(&self, deadline: Instant) -> Served<'_, BackupStatus>;
    /// Reads a shard for a backup. The deadline is for finding its leader. `None`: there is no
    /// such shard.
    fn export(&self, shard: ShardId, bytes_per_s: u64, deadline: Instant) -> Served<'_, Option<Export>>;
    /// The shards as this node knows them, without asking anybody.
    fn shards(&self) -> Vec<ShardStatus>;
    /// Asks all nodes, this one too, and returns the answers of those that are reached soon.
    fn ask_all(&self, question: Bytes) -> BoxFuture<'_, BTreeMap<NodeId, Bytes>>;
    /// The wall clock of this node, in milliseconds since 1970.
    fn wall_ms(&self) -> u64;
    fn readiness(&self) -> Readiness;
    fn stats(&self) -> NodeStats;
}
