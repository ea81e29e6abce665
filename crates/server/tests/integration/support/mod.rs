//! A fake service with scripted replies, and the API on top of it, called in-process.

mod shards;

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr},
    sync::{Arc, Mutex},
};

use axum::{
    body::Body,
    http::{HeaderValue, Request, header::HOST},
    response::Response,
};
use bytes::Bytes;
use futures::future::{BoxFuture, ready};
use http_body_util::{BodyExt, Full};
use onceward_core::{
    cluster::{Generation, NodeEntry, NodeId, ShardId},
    format::Format,
    gates::{GateName, GateSpec, HashSecret},
    idempotency::{
        AbandonAttemptCommand, AbandonCommand, AbandonReply, Account, Body as StoredBody, CompleteCommand,
        CompleteReply, DeleteRecordCommand, DeleteRecordReply, ExtendCommand, ExtendReply, Key, Lease, RecordPage,
        RecordState, RecordView, Replay, Response as Stored, SettleRecordCommand, SettleRecordReply, UnsettledRecord,
    },
    layout::{Layout, LayoutChange, LayoutChangeError},
    limits::{
        BanCommand, BanReply, Decision, GiveBackCommand, ItemResult, Policy, PolicyDataSummary, PolicyName, PolicySpec,
        RefundCommand, RefundReply, ResetCommand, ResetReply, RevokeCredits,
    },
    system::{EnvoyDomain, Gate, GateConfigHeader, GateSet, NodeRecord, NodeReply, ReplaceState},
    webhooks::{
        AppView, EventTypesWithSchema, ListPage, PageRequest, RecordOutcomes, WebhookAnswer, WebhookQuery, WebhookReply,
    },
};
use onceward_dispatch::SsrfGuard;
use onceward_http::HttpService;
use onceward_server::Frontends;
use onceward_services::webhooks::url_guard::UrlGuard;
use onceward_settings::{List, Permission, Role, Secret, Settings, TokenSettings};
use onceward_shard::{
    BeginOutcome, BeginRequest, BuildInfo, CheckDecision, CheckError, CheckRequest, ClusterCalls, ClusterStatus,
    GateCalls, GateTable, IdempotencyCalls, LimitCalls, NodeStats, NodeStatus, PutDomainOutcome, PutGateOutcome,
    PutPolicyOutcome, Readiness, ReencryptCursor, ReencryptFn, ReencryptProgress, ResponseFuture, ServiceError,
    ShardStatus, StateHashStatus, UpgradeOutcome, WebhookCalls, WebhookWrite,
};
use serde_json::Value;
use shards::MemoryShards;
use tokio::time::Instant;
use tokio_rustls::{
    TlsConnector,
    rustls::{ClientConfig, RootCertStore},
};

/// Returns a TLS client that trusts these CAs.
pub fn tls_client_trusting(roots: RootCertStore) -> TlsConnector {
    let config = ClientConfig::builder_with_provider(onceward_tls::crypto_provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    TlsConnector::from(Arc::new(config))
}

pub const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// The replies that the fake service returns, and a record of the calls that it has received.
pub struct FakeScript {
    pub check: Result<CheckDecision, CheckError>,
    pub refund: Result<RefundReply, ServiceError>,
    pub reset: Result<ResetReply, ServiceError>,
    pub begin: Result<BeginOutcome, ServiceError>,
    /// Whether a `begin` with `wait_ms` returns only after that time.
    pub waits: bool,
    pub complete: Result<CompleteReply, ServiceError>,
    /// The last `complete` command that was received.
    pub completed: Option<CompleteCommand>,
    /// An error with which all webhook calls fail, instead of reaching the in-memory shards.
    pub webhooks: Result<(), ServiceError>,
    /// How many webhook calls succeed before the error in `webhooks` takes effect.
    pub webhooks_before_error: usize,
    pub shards: MemoryShards,
    pub abandon: Result<AbandonReply, ServiceError>,
    pub extend: Result<ExtendReply, ServiceError>,
    pub record: Result<Option<RecordView>, ServiceError>,
    pub records: Result<RecordPage, ServiceError>,
    pub delete_record: Result<DeleteRecordReply, ServiceError>,
    pub settle_record: Result<SettleRecordReply, ServiceError>,
    pub created: bool,
    pub pending_shards: Vec<ShardId>,
    pub limit_reached: bool,
    pub exists: bool,
    pub policies: Result<(), ServiceError>,
    pub gates: Vec<Gate>,
    pub domains: Vec<EnvoyDomain>,
    pub ready: bool,
    pub calls: Vec<String>,
    pub time_left_ms: u64,
}

#[derive(Clone)]
pub struct FakeService(Arc<Mutex<FakeScript>>);

impl FakeService {
    pub fn set(&self, change: impl FnOnce(&mut FakeScript)) {
        change(&mut self.0.lock().unwrap());
    }

    pub fn completed(&self) -> Option<CompleteCommand> {
        self.0.lock().unwrap().completed.take()
    }

    pub fn stored(&self) -> Option<Stored> {
        self.completed().map(|command| command.response.to_uncompressed().unwrap())
    }

    /// Records outcomes of deliveries.
    pub fn record(&self, outcomes: RecordOutcomes) {
        self.0.lock().unwrap().shards.record(outcomes);
    }

    fn webhooks<T: Send + 'static>(
        &self,
        what: String,
        deadline: Instant,
        answer: impl FnOnce(&mut MemoryShards) -> T,
    ) -> ResponseFuture<'_, T> {
        let mut script = self.0.lock().unwrap();
        script.calls.push(what);
        script.time_left_ms = deadline.saturating_duration_since(Instant::now()).as_millis() as u64;
        let outcome = if script.webhooks_before_error > 0 { Ok(()) } else { script.webhooks.clone() };
        script.webhooks_before_error = script.webhooks_before_error.saturating_sub(1);
        Box::pin(ready(outcome.map(|()| answer(&mut script.shards))))
    }

    pub fn calls(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock().unwrap().calls)
    }

    pub fn time_left_ms(&self) -> u64 {
        self.0.lock().unwrap().time_left_ms
    }

    fn call<T>(&self, what: String, deadline: Instant, answer: impl FnOnce(&FakeScript) -> T) -> BoxFuture<'static, T>
    where
        T: Send + 'static,
    {
        let mut script = self.0.lock().unwrap();
        script.calls.push(what);
        script.time_left_ms = deadline.saturating_duration_since(Instant::now()).as_millis() as u64;
        Box::pin(ready(answer(&script)))
    }
}

impl LimitCalls for FakeService {
    fn check<'a>(&'a self, request: CheckRequest<'a>) -> BoxFuture<'a, Result<CheckDecision, CheckError>> {
        let what = format!("check {:?} {:?} {:?}", request.mode, request.items, request.request_id);
        if request.items.iter().all(|item| item.policy.starts_with('=')) {
            // Policies for inline rates aren't stored, so the in-memory shard decides these checks without a script.
            let answer = self.0.lock().unwrap().shards.check(request.mode, request.items.to_vec());
            return self.call(what, request.deadline, |_| Ok(answer));
        }
        self.call(what, request.deadline, |script| script.check.clone())
    }

    fn check_batch<'a>(
        &'a self,
        requests: &'a [CheckRequest<'a>],
        on_checked: onceward_shard::OnCheckResult<'a>,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            for (index, request) in requests.iter().enumerate() {
                on_checked(index, self.check(*request).await);
            }
        })
    }

    fn refund(&self, command: RefundCommand, deadline: Instant) -> ResponseFuture<'_, RefundReply> {
        self.call(format!("{command:?}"), deadline, |script| script.refund.clone())
    }

    fn give_back_tokens(&self, command: GiveBackCommand, deadline: Instant) -> ResponseFuture<'_, RefundReply> {
        let reply = self.0.lock().unwrap().shards.give_back(command);
        self.call("credit".to_owned(), deadline, |_| Ok(reply))
    }

    fn reset(&self, command: ResetCommand, deadline: Instant) -> ResponseFuture<'_, ResetReply> {
        self.call(format!("{command:?}"), deadline, |script| script.reset.clone())
    }

    fn extend_or_settle_lease(
        &self,
        command: onceward_core::limits::LeaseCommand,
        deadline: Instant,
    ) -> ResponseFuture<'_, Vec<onceward_core::limits::LeaseOutcome>> {
        self.call(format!("{command:?}"), deadline, |_| Err(ServiceError::Unknown))
    }

    fn assign_plans(
        &self,
        _: onceward_core::cluster::ShardId,
        command: onceward_core::limits::AssignCommand,
        deadline: Instant,
    ) -> ResponseFuture<'_, Option<onceward_core::limits::LimitRefusal>> {
        self.call(format!("{command:?}"), deadline, |_| Err(ServiceError::Unknown))
    }

    fn add_credits(
        &self,
        _: onceward_core::cluster::ShardId,
        command: onceward_core::limits::AddCredits,
        deadline: Instant,
    ) -> ResponseFuture<'_, onceward_core::limits::CreditsReply> {
        self.call(format!("{command:?}"), deadline, |_| Err(ServiceError::Unknown))
    }

    fn put_policy(
        &self,
        name: PolicyName,
        spec: PolicySpec,
        _: Option<onceward_core::system::WriteCondition>,
        deadline: Instant,
    ) -> ResponseFuture<'_, PutPolicyOutcome> {
        self.call(format!("put {name}"), deadline, |script| {
            script.policies.clone()?;
            Ok(match script.limit_reached {
                true => PutPolicyOutcome::LimitReached { what: "policies".to_owned(), max: 10_000 },
                false => PutPolicyOutcome::Stored {
                    policy: Policy { name, revision: 7, created_revision: 7, spec, placement: Default::default() },
                    created: script.created,
                    pending_shards: script.pending_shards.clone(),
                },
            })
        })
    }

    fn revoke_credits(
        &self,
        _: ShardId,
        _: RevokeCredits,
        _: Instant,
    ) -> ResponseFuture<'_, onceward_core::limits::CreditsReply> {
        Box::pin(std::future::ready(Err(ServiceError::Unknown)))
    }

    fn restore_policy(&self, _: PolicyName, _: u64, _: Instant) -> ResponseFuture<'_, Option<PutPolicyOutcome>> {
        Box::pin(std::future::ready(Ok(None)))
    }

    fn policy_data_summary(&self, _: PolicyName, _: Instant) -> ResponseFuture<'_, PolicyDataSummary> {
        Box::pin(std::future::ready(Ok(PolicyDataSummary::default())))
    }

    fn test_policy(&self, name: &str, test: fn(&PolicySpec) -> bool) -> Option<bool> {
        self.cached_policy(name).map(|policy| test(&policy.spec))
    }

    fn ban(&self, command: BanCommand, deadline: Instant) -> ResponseFuture<'_, BanReply> {
        self.call(format!("{command:?}"), deadline, |_| Ok(BanReply::Banned { left_us: 1_000_000 }))
    }

    fn cached_policy(&self, _: &str) -> Option<Arc<Policy>> {
        None
    }

    fn delete_policy(
        &self,
        name: PolicyName,
        _: onceward_shard::PolicyRemoval,
        deadline: Instant,
    ) -> ResponseFuture<'_, Option<Vec<ShardId>>> {
        self.call(format!("delete {name}"), deadline, |script| {
            script.policies.clone()?;
            Ok(script.exists.then(|| script.pending_shards.clone()))
        })
    }

    fn policy(&self, name: PolicyName, deadline: Instant) -> ResponseFuture<'_, Option<Policy>> {
        self.call(format!("get {name}"), deadline, |script| {
            script.policies.clone()?;
            Ok(script.exists.then(|| policy(name.as_str())))
        })
    }

    fn list_policies(&self, deadline: Instant) -> ResponseFuture<'_, Vec<Policy>> {
        self.call("list".to_owned(), deadline, |script| {
            script.policies.clone()?;
            Ok(vec![policy("a"), policy("b")])
        })
    }

    fn set_quota_date(&self, said_ms: u64, deadline: Instant) -> ResponseFuture<'_, Result<u64, u64>> {
        self.call(format!("set date {said_ms}"), deadline, move |script| {
            script.policies.clone()?;
            Ok(Ok(said_ms))
        })
    }
}

impl IdempotencyCalls for FakeService {
    fn begin(&self, request: BeginRequest) -> ResponseFuture<'_, BeginOutcome> {
        let (deadline, wait_ms) = (request.deadline, request.wait_ms);
        let what = format!(
            "begin {:?} {:?} {:?} ttl {} lease {} {:?} {:?} wait {wait_ms}",
            request.account.as_str(),
            request.key.as_str(),
            request.fingerprint,
            request.ttl_ms,
            request.lease_ms,
            request.on_lease_expiry,
            request.attempt_id,
        );
        let answering = self.call(what, deadline, |script| script.begin.clone());
        if wait_ms == 0 || !self.0.lock().unwrap().waits {
            return answering;
        }
        Box::pin(async move {
            tokio::time::sleep(std::time::Duration::from_millis(wait_ms)).await;
            answering.await
        })
    }

    fn complete(&self, command: CompleteCommand, deadline: Instant) -> ResponseFuture<'_, CompleteReply> {
        let CompleteCommand { account, key, token, .. } = &command;
        let what = format!("complete {:?} {:?} {token}", account.as_str(), key.as_str());
        self.0.lock().unwrap().completed = Some(command);
        self.call(what, deadline, |script| script.complete.clone())
    }

    fn decide_keys<'a>(
        &'a self,
        requests: Vec<(usize, onceward_shard::KeyRequest)>,
        deadline: Instant,
        on_result: onceward_shard::OnKeyResult<'a>,
    ) -> BoxFuture<'a, ()> {
        use onceward_shard::{KeyRequest, KeyResult};
        let all = futures::future::join_all(requests.into_iter().map(|(index, request)| async move {
            let result = match request {
                KeyRequest::Begin(request) => KeyResult::Begin(self.begin(request).await),
                KeyRequest::Complete(command) => KeyResult::Complete(self.complete(command, deadline).await),
            };
            on_result(index, result);
        }));
        Box::pin(async { drop(all.await) })
    }

    fn abandon(&self, command: AbandonCommand, deadline: Instant) -> ResponseFuture<'_, AbandonReply> {
        let AbandonCommand { account, key, token, retires } = command;
        let retires = if retires { " and retire" } else { "" };
        let what = format!("abandon {:?} {:?} {token}{retires}", account.as_str(), key.as_str());
        self.call(what, deadline, |script| script.abandon.clone())
    }

    fn abandon_attempt(&self, command: AbandonAttemptCommand, deadline: Instant) -> ResponseFuture<'_, AbandonReply> {
        let AbandonAttemptCommand { account, key, attempt_id } = command;
        let what = format!("abandon {:?} {:?} of {attempt_id}", account.as_str(), key.as_str());
        self.call(what, deadline, |script| script.abandon.clone())
    }

    fn extend(&self, command: ExtendCommand, deadline: Instant) -> ResponseFuture<'_, ExtendReply> {
        let ExtendCommand { account, key, token, lease_us, .. } = command;
        let what = format!("extend {:?} {:?} {token} {}", account.as_str(), key.as_str(), lease_us / 1_000);
        self.call(what, deadline, |script| script.extend.clone())
    }

    fn get_record(&self, account: Account, key: Key, deadline: Instant) -> ResponseFuture<'_, Option<RecordView>> {
        let what = format!("read {:?} {:?}", account.as_str(), key.as_str());
        self.call(what, deadline, |script| script.record.clone())
    }

    fn list_records(
        &self,
        account: Account,
        state: Option<RecordState>,
        after: Option<Key>,
        limit: u32,
        deadline: Instant,
    ) -> ResponseFuture<'_, RecordPage> {
        let after = after.as_ref().map(Key::as_str);
        let what = format!("list {:?} {state:?} {after:?} {limit}", account.as_str());
        self.call(what, deadline, |script| script.records.clone())
    }

    fn list_indeterminate(&self, limit: u32, deadline: Instant) -> ResponseFuture<'_, Vec<UnsettledRecord>> {
        self.call(format!("unsettled {limit}"), deadline, |_| Ok(Vec::new()))
    }

    fn delete_record(&self, command: DeleteRecordCommand, deadline: Instant) -> ResponseFuture<'_, DeleteRecordReply> {
        let DeleteRecordCommand { account, key, only_indeterminate } = command;
        let verb = if only_indeterminate { "release" } else { "delete" };
        let what = format!("{verb} {:?} {:?}", account.as_str(), key.as_str());
        self.call(what, deadline, |script| script.delete_record.clone())
    }

    fn settle_record(&self, command: SettleRecordCommand, deadline: Instant) -> ResponseFuture<'_, SettleRecordReply> {
        let SettleRecordCommand { account, key, response, .. } = command;
        let what = format!("settle {:?} {:?} {}", account.as_str(), key.as_str(), response.status);
        self.call(what, deadline, |script| script.settle_record.clone())
    }
}

impl GateCalls for FakeService {
    fn put_gate(&self, name: GateName, spec: GateSpec, deadline: Instant) -> ResponseFuture<'_, PutGateOutcome> {
        let what = format!("put gate {name}");
        let (gate, created) = {
            let mut script = self.0.lock().unwrap();
            let gate = Gate { name, revision: 7, spec };
            let before = script.gates.len();
            script.gates.retain(|other| other.name != gate.name);
            let created = script.gates.len() == before;
            script.gates.push(gate.clone());
            (gate, created)
        };
        self.call(what, deadline, |_| {
            Ok(PutGateOutcome::Stored { gate: Box::new(gate), created, pending_nodes: Vec::new() })
        })
    }

    fn delete_gate(&self, name: GateName, deadline: Instant) -> ResponseFuture<'_, Option<Vec<NodeId>>> {
        let exists = {
            let mut script = self.0.lock().unwrap();
            let before = script.gates.len();
            script.gates.retain(|gate| gate.name != name);
            script.gates.len() < before
        };
        self.call(format!("delete gate {name}"), deadline, |_| Ok(exists.then(Vec::new)))
    }

    fn list_gates(&self, deadline: Instant) -> ResponseFuture<'_, Vec<Gate>> {
        self.call("list gates".to_owned(), deadline, |script| Ok(script.gates.clone()))
    }

    fn put_domain(&self, name: String, text: String, deadline: Instant) -> ResponseFuture<'_, PutDomainOutcome> {
        let created = {
            let domains = &mut self.0.lock().unwrap().domains;
            let (before, revision) = (domains.len(), domains.iter().map(|domain| domain.revision).max());
            domains.retain(|domain| domain.name != name);
            domains.push(EnvoyDomain { name: name.clone(), revision: revision.unwrap_or(7) + 1, text });
            domains.len() > before
        };
        let stored = PutDomainOutcome::Stored { created, pending_nodes: Vec::new() };
        self.call(format!("put domain {name}"), deadline, |_| Ok(stored))
    }

    fn delete_domain(&self, name: String, deadline: Instant) -> ResponseFuture<'_, Option<Vec<NodeId>>> {
        let exists = {
            let domains = &mut self.0.lock().unwrap().domains;
            let before = domains.len();
            domains.retain(|domain| domain.name != name);
            domains.len() < before
        };
        self.call(format!("delete domain {name}"), deadline, |_| Ok(exists.then(Vec::new)))
    }

    fn local_gates(&self) -> Option<Arc<GateTable>> {
        let script = self.0.lock().unwrap();
        let revision = script.domains.iter().map(|domain| domain.revision).max().unwrap_or(7);
        let head = GateConfigHeader { revision, secret: HashSecret::new([7; 32]) };
        let (gates, domains) = (script.gates.clone(), script.domains.clone());
        Some(Arc::new(GateTable::new(GateSet { head, gates, domains })))
    }
}

impl WebhookCalls for FakeService {
    fn webhook_write(&self, call: WebhookWrite, deadline: Instant) -> ResponseFuture<'_, WebhookReply> {
        self.webhooks(format!("{:?}", call.action), deadline, |shards| shards.call(call))
    }

    fn webhook_query(&self, query: WebhookQuery, deadline: Instant) -> ResponseFuture<'_, WebhookAnswer> {
        self.webhooks(format!("{query:?}"), deadline, |shards| shards.query(query))
    }

    fn poll_messages(&self, query: WebhookQuery, _: Instant, deadline: Instant) -> ResponseFuture<'_, WebhookAnswer> {
        self.webhook_query(query, deadline)
    }

    fn event_types_with_schemas(&self, known: Option<u64>) -> Option<EventTypesWithSchema> {
        self.0.lock().unwrap().shards.validated_types(known)
    }

    fn list_apps(&self, page: PageRequest, deadline: Instant) -> ResponseFuture<'_, ListPage<AppView>> {
        self.webhooks(format!("apps {page:?}"), deadline, |shards| shards.apps(page))
    }

    fn reencrypt<'a>(
        &'a self,
        from: ReencryptCursor,
        _: ReencryptFn<'a>,
        deadline: Instant,
    ) -> ResponseFuture<'a, ReencryptProgress> {
        self.call(format!("reencrypt {from:?}"), deadline, |script| {
            script.policies.clone()?;
            Ok(ReencryptProgress { replaced: 0, next: None })
        })
    }
}

impl ClusterCalls for FakeService {
    fn cluster_status(&self, state_hash: bool) -> BoxFuture<'_, ClusterStatus> {
        Box::pin(ready(ClusterStatus {
            cluster_id: Some(0xabc),
            node: NodeId(1),
            format: Some(Format::TWO),
            warnings: Vec::new(),
            notices: Vec::new(),
            never_backed_up: false,
            broken_links: Vec::new(),
            layout: None,
            awaited: BTreeMap::new(),
            nodes: vec![NodeStatus {
                build: Some(BuildInfo { version: [0, 1, 0], max_format: Format::TWO }),
                not_ready: None,
                slow_disk: None,
                damaged_file: None,
                id: NodeId(1),
                http_address: "127.0.0.1:4001".to_owned(),
                peer_address: "127.0.0.1:4101".to_owned(),
                reachable: true,
                refusal: None,
                wall_clock_offset_ms: Some(0),
            }],
            shards: vec![ShardStatus {
                id: ShardId(0),
                leader: Some(NodeId(1)),
                term: Some(3),
                format: Some(Format::TWO),
                last_log_index: Some(10),
                applied_index: Some(9),
                members: vec![NodeId(1)],
                state_hash: state_hash.then(|| StateHashStatus { applied_index: 9, hash: "00ff".to_owned() }),
            }],
        }))
    }

    fn replace_node(&self, node: NodeId, deadline: Instant) -> ResponseFuture<'_, Result<NodeReply, String>> {
        self.call(format!("replace {node}"), deadline, |script| {
            script.policies.clone()?;
            let entry = NodeEntry {
                id: node,
                generation: Generation(2),
                incarnation: 1,
                http_address: String::new(),
                peer_address: String::new(),
            };
            let record = NodeRecord::new(entry, ReplaceState::Awaited);
            Ok(Ok(if script.exists { NodeReply::Recorded(record) } else { NodeReply::NotFound }))
        })
    }

    fn cancel_replacement(&self, node: NodeId, deadline: Instant) -> ResponseFuture<'_, NodeReply> {
        self.call(format!("cancel the replacement of {node}"), deadline, |script| {
            script.policies.clone().map(|_| NodeReply::NotFound)
        })
    }

    fn change_layout(
        &self,
        order: LayoutChange,
        deadline: Instant,
    ) -> ResponseFuture<'_, Result<Layout, LayoutChangeError>> {
        self.call(format!("order {order:?}"), deadline, |script| {
            script.policies.clone()?;
            Ok(Err(LayoutChangeError::TooManyNodes))
        })
    }

    fn submit(
        &self,
        _: ShardId,
        _: onceward_core::command::Command,
        _: Instant,
    ) -> ResponseFuture<'_, onceward_core::command::Reply> {
        Box::pin(std::future::ready(Err(ServiceError::Unknown)))
    }

    fn query(
        &self,
        _: ShardId,
        _: onceward_core::query::Query,
        _: Instant,
    ) -> ResponseFuture<'_, onceward_core::query::Answer> {
        Box::pin(std::future::ready(Err(ServiceError::Unknown)))
    }

    fn format(&self) -> Format {
        Format::NEWEST
    }

    fn finish_upgrade(&self, deadline: Instant) -> ResponseFuture<'_, UpgradeOutcome> {
        self.call("finish upgrade".to_owned(), deadline, |script| {
            script.policies.clone()?;
            Ok(UpgradeOutcome::Finished { from: Format::TWO, to: Format::THREE })
        })
    }

    fn backup_status(&self, deadline: Instant) -> ResponseFuture<'_, onceward_shard::BackupStatus> {
        self.call("backup status".to_owned(), deadline, |script| {
            script.policies.clone()?;
            Ok(onceward_shard::BackupStatus { cluster_id: 7, data_shards: 8, last: None })
        })
    }

    fn export_shard(
        &self,
        shard: ShardId,
        _: u64,
        deadline: Instant,
    ) -> ResponseFuture<'_, Option<onceward_shard::ShardExport>> {
        self.call(format!("export {shard}"), deadline, |script| script.policies.clone().map(|_| None))
    }

    fn shard_statuses(&self) -> Vec<ShardStatus> {
        Vec::new()
    }

    fn query_all_nodes(&self, _: Bytes) -> BoxFuture<'_, BTreeMap<NodeId, Bytes>> {
        Box::pin(ready(BTreeMap::new()))
    }

    fn wall_ms(&self) -> u64 {
        onceward_services::now_ms()
    }

    fn readiness(&self) -> Readiness {
        let ready = self.0.lock().unwrap().ready;
        let waiting_shards = if ready { Vec::new() } else { vec![ShardId(2)] };
        Readiness { ready, detail: "as the script says".to_owned(), waiting_shards }
    }

    fn record_failed_backup(&self, _: String) {}

    fn record_failed_retention(&self, _: u64, _: String) {}

    fn stats(&self) -> NodeStats {
        NodeStats::default()
    }
}

pub fn policy(name: &str) -> Policy {
    let body = br#"{"rate": "2/s", "burst": 20, "exempt": ["health", "internal-*"],
        "overrides": {"vip": {"rate": "5000/15min"}, "bad": "deny"}}"#;
    let name = PolicyName::parse(name).unwrap();
    let spec = onceward_services::policies::parse(&name, body, None).unwrap();
    Policy { name, revision: 7, created_revision: 3, spec, placement: Default::default() }
}

/// A fixed wall-clock time for tests: 2026-01-02T03:04:05.006Z.
pub const WALL_MS: u64 = 1_767_323_045_006;

/// Returns a lease whose remaining time includes a fraction of a millisecond, which responses must round down.
pub fn lease() -> Lease {
    Lease { expires_wall_ms: WALL_MS, remaining_us: 29_999_999 }
}

/// Returns the result of a check on a full bucket of 20 tokens at 2/s.
pub fn allowed() -> ItemResult {
    ItemResult {
        allowed: true,
        exempt: false,
        limit: 20,
        remaining: 19,
        retry_after_us: Some(0),
        reset_after_us: 500_000,
        window_us: 10_000_000,
        ..ItemResult::default()
    }
}

/// Returns the result of a check on the bucket of [`allowed`] when it is empty.
pub fn denied() -> ItemResult {
    ItemResult { allowed: false, remaining: 0, retry_after_us: Some(1_234_001), reset_after_us: 9_000_001, ..allowed() }
}

/// Returns a replay whose body takes six times `text_bytes` in JSON.
pub fn large_replay(text_bytes: usize) -> BeginOutcome {
    let response = Stored { status: 200, headers: Vec::new(), body: StoredBody::Text("\u{1}".repeat(text_bytes)) };
    BeginOutcome::Completed(Replay { response, completed_wall_ms: WALL_MS })
}

pub fn answer(results: Vec<ItemResult>) -> CheckDecision {
    let degraded = vec![None; results.len()];
    CheckDecision { decision: Decision { allowed: results.iter().all(|result| result.allowed), results }, degraded }
}

/// The HTTP API on top of a fake service.
pub struct TestApi {
    pub frontends: Frontends,
    pub edge: HttpService,
    pub fake: FakeService,
}

pub fn api() -> TestApi {
    api_with(&Settings::default())
}

pub fn api_with(settings: &Settings) -> TestApi {
    let guard =
        SsrfGuard { allow: settings.webhooks.allow_private.0.clone(), https_only: settings.webhooks.https_only };
    api_with_guard(settings, Arc::new(NoDnsGuard(guard)))
}

/// Returns an API whose DNS lookups never finish.
pub fn api_with_slow_dns() -> TestApi {
    api_with_guard(&Settings::default(), Arc::new(SlowDnsGuard))
}

fn api_with_guard(settings: &Settings, guard: Arc<dyn UrlGuard>) -> TestApi {
    let fake = FakeService(Arc::new(Mutex::new(FakeScript {
        check: Ok(answer(vec![allowed()])),
        refund: Ok(RefundReply::Refunded { credited: 1, limit: 20, remaining: 20 }),
        reset: Ok(ResetReply::Done),
        begin: Ok(BeginOutcome::Started { token: 4711, lease: lease() }),
        waits: false,
        complete: Ok(CompleteReply::Completed {
            completed_wall_ms: WALL_MS,
            expires_wall_ms: WALL_MS + 86_400_000,
            messages: Vec::new(),
        }),
        completed: None,
        webhooks: Ok(()),
        webhooks_before_error: 0,
        shards: MemoryShards::default(),
        abandon: Ok(AbandonReply::Abandoned),
        extend: Ok(ExtendReply::Extended(lease())),
        record: Ok(None),
        records: Ok(RecordPage { records: Vec::new(), next: None }),
        delete_record: Ok(DeleteRecordReply::Deleted),
        settle_record: Ok(SettleRecordReply::Completed {
            completed_wall_ms: WALL_MS,
            expires_wall_ms: WALL_MS + 1_000,
            messages: Vec::new(),
        }),
        created: true,
        pending_shards: Vec::new(),
        limit_reached: false,
        exists: true,
        policies: Ok(()),
        gates: Vec::new(),
        domains: Vec::new(),
        ready: true,
        calls: Vec::new(),
        time_left_ms: 0,
    })));
    let frontends = Frontends::new(settings, Arc::new(fake.clone()), guard).unwrap();
    TestApi { edge: frontends.http_service(), frontends, fake }
}

/// A URL guard that checks URLs without DNS lookups.
struct NoDnsGuard(SsrfGuard);

impl UrlGuard for NoDnsGuard {
    fn check<'a>(&'a self, url: &'a str) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(ready(self.0.check_url(url).map(drop).map_err(|error| error.to_string())))
    }
}

struct SlowDnsGuard;

impl UrlGuard for SlowDnsGuard {
    fn check<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(std::future::pending())
    }
}

/// An HTTP response whose body has been read.
pub struct TestResponse {
    pub status: u16,
    pub headers: axum::http::HeaderMap,
    pub body: Bytes,
}

impl TestResponse {
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error}: {:?}", self.body))
    }

    pub fn code(&self) -> String {
        self.json()["code"].as_str().unwrap_or_else(|| panic!("no code in {:?}", self.body)).to_owned()
    }

    pub fn detail(&self) -> String {
        match &self.json()["detail"] {
            Value::String(detail) => detail.clone(),
            // A list is the format of Svix's validation errors.
            Value::Array(places) => places.iter().map(validation_error_text).collect::<Vec<_>>().join("; "),
            _ => panic!("no detail in {:?}", self.body),
        }
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(|value| value.to_str().unwrap())
    }

    /// Asserts that this is an error in the format of `/api/v1`, with this status and code.
    #[track_caller]
    pub fn assert_error(&self, status: u16, code: &str) {
        assert_eq!((self.status, self.code().as_str()), (status, code), "{}", self.detail());
        assert_eq!(self.header("content-type"), Some("application/json"));
        let body = self.json();
        assert_eq!(body["detail"].is_array(), status == 422, "{body}");
        let members: Vec<&String> = body.as_object().unwrap().keys().collect();
        assert_eq!(members, ["code", "detail"]);
    }

    /// Asserts that this is an RFC 9457 problem with this status and code.
    #[track_caller]
    pub fn assert_problem(&self, status: u16, code: &str) {
        assert_eq!((self.status, self.code().as_str()), (status, code), "{}", self.detail());
        assert_eq!(self.header("content-type"), Some("application/problem+json"));
        let body = self.json();
        assert_eq!(body["status"], status);
        assert!(body["type"].is_string() && body["title"].is_string(), "{body}");
    }
}

fn validation_error_text(place: &Value) -> String {
    assert_eq!(place["type"], "value_error");
    let steps = place["loc"].as_array().unwrap().iter().map(|step| step.as_str().unwrap());
    format!("{} {}", steps.collect::<Vec<_>>().join("."), place["msg"].as_str().unwrap())
}

impl TestApi {
    /// Sends a request, and adds a Host header if it has none.
    pub async fn send(&self, request: Request<impl Into<Bytes>>) -> TestResponse {
        let mut request = request.map(|body| Full::new(body.into()));
        request.headers_mut().entry(HOST).or_insert(HeaderValue::from_static("localhost"));
        read(self.edge.respond(CLIENT, request).await).await
    }

    /// Sends a request, with a JSON content type if there is a body.
    pub async fn call(&self, method: &str, target: &str, body: impl Into<Bytes>) -> TestResponse {
        read(self.call_streaming(method, target, body, &[]).await).await
    }

    /// Like [`TestApi::call`], but with extra headers, and without reading the response body.
    pub async fn call_streaming(
        &self,
        method: &str,
        target: &str,
        body: impl Into<Bytes>,
        headers: &[(&str, &str)],
    ) -> Response<Body> {
        let body = body.into();
        let mut request = Request::builder().method(method).uri(target).header(HOST, "localhost");
        if !body.is_empty() {
            request = request.header("content-type", "application/json");
        }
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        self.edge.respond(CLIENT, request.body(Full::new(body)).unwrap()).await
    }

    pub async fn check(&self, body: &str) -> TestResponse {
        self.call("POST", "/v1/limits/check", body.to_owned()).await
    }
}

/// Returns settings with four API tokens: for an admin, a service, the metrics, and one that is bound to the account
/// `acme`.
pub fn with_tokens() -> Settings {
    let token = |name: &str, role, rights: &[Permission], account: Option<&str>| TokenSettings {
        name: name.to_owned(),
        secret: Some(Secret::new(format!("{name}-secret"))),
        role,
        rights: role.is_none().then(|| List(rights.to_vec())),
        account: account.map(str::to_owned),
        ..TokenSettings::default()
    };
    let bound = [Permission::Limits, Permission::Keys, Permission::Publish, Permission::Webhooks];
    let mut settings = Settings::default();
    settings.auth.tokens = vec![
        token("admin", Some(Role::Admin), &[], None),
        token("service", Some(Role::Service), &[], None),
        token("metrics", None, &[Permission::Metrics], None),
        token("acme", None, &bound, Some("acme")),
    ];
    settings
}

/// Sends a request with the named token of [`with_tokens`], or without a token if `name` is empty.
pub async fn call_as(api: &TestApi, name: &str, method: &str, target: &str, body: &str) -> TestResponse {
    let token = format!("Bearer {name}-secret");
    let headers = if name.is_empty() { vec![] } else { vec![("authorization", token.as_str())] };
    read(api.call_streaming(method, target, body.to_owned(), &headers).await).await
}

pub async fn read(response: Response<Body>) -> TestResponse {
    let (parts, body) = response.into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    TestResponse { status: parts.status.as_u16(), headers: parts.headers, body }
}
