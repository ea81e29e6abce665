//! The handle through which the server uses the node.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use onceward_core::{
    backup::backups,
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
    system::{Gate, NodeReply, SystemCommand},
    webhooks::{AppView, Page, PageIn, ValidatedTypes, WebhookAnswer, WebhookQuery, WebhookReply, validated_types},
};
use onceward_transport::{Build, Lane, Request};
use tokio::time::Instant;
use tracing::{info, warn};

use crate::{
    actor::shard_port::ShardPort,
    background::blocking,
    config::{NodeConfig, StartError},
    entering::enter,
    layout::{orders, stalls},
    membership::{
        format1,
        formats::{self, Upgrade},
        founding,
        identity::{Identity, Membership},
        local_node::LocalNode,
        replacing,
        serving::Serving,
        starts::Starts,
    },
    peer_port::PeerPort,
    protocol::{outcome::ServiceError, wire::Method},
    service::{Served, Service},
    services::{
        export::{self, BackupStatus, Export},
        gates::{self, DomainWrite, GateWrite, Gates},
        idempotency::{BeginAnswer, BeginRequest},
        limits::{CheckError, CheckRequest, Checked, OnChecked},
        policies::{self, PolicyWrite},
        reencrypt::{self, Cursor, Encrypt, Reencrypted},
        webhooks::WebhookCall,
    },
    stats::NodeStats,
    status::{self, ClusterStatus, Readiness, ShardStatus},
    watermark,
};

/// How long the other nodes may take to answer [`Service::ask_all`].
const ASK_TIMEOUT: Duration = Duration::from_millis(500);

/// A handle to the node that runs in this process.
#[derive(Clone)]
pub struct Node {
    local: Arc<LocalNode>,
}

impl Node {
    /// Loads the node's identity and opens its links. The node serves once it is a member, see [`Service::readiness`].
    pub async fn start(config: NodeConfig) -> Result<Node, StartError> {
        founding::check_nodes(&config).map_err(StartError::Config)?;
        match config.store.format() {
            Format::ONE => {
                let config = config.clone();
                blocking(move || format1::convert(&config)).await?;
            }
            format if format > config.tuning.max_format => {
                return Err(StartError::Config(format!(
                    "the data directory has format {format}: remove node.max_format"
                )));
            }
            _ => {}
        }
        let store = config.store.as_ref();
        let identity = match Identity::load(store, config.node)? {
            Some(identity) => identity,
            None => {
                let identity = Identity::new(config.node, Membership::Empty, config.entropy.as_ref());
                identity.save(store)?;
                identity
            }
        };
        let (store, accepts_old_copy) = (config.store.clone(), config.tuning.accepts_old_copy);
        let starts =
            Starts::begin(config.node, identity.incarnation, store, config.entropy.as_ref(), accepts_old_copy)?;
        let local = Arc::new(LocalNode::new(config, identity.clone(), starts));
        watch_disk(&local);
        let port = Arc::new(PeerPort::new(&local));
        local.set_links(local.config.network.open(port.clone(), port).await?);
        match identity.membership {
            Membership::Member { manifest } => enter(&local, manifest, None).await?,
            Membership::Founder { cluster_id, data_shards } => {
                local.background.spawn(found_cluster(local.clone(), cluster_id, data_shards));
            }
            Membership::Empty => info!(
                "the data directory is empty: standing by until a founder (`onceward init` on one node) takes this node in"
            ),
        }
        Ok(Node { local })
    }

    /// The node is about to stop: answers all callers that wait for another attempt.
    pub fn stop_waiting(&self) {
        if let Some(serving) = self.local.serving.load().as_ref() {
            serving.idempotency.stop_waiting();
            serving.webhooks.stop_waiting();
        }
    }

    /// A port for each data shard. Waits until the node serves; the ports work until it stops.
    pub async fn shard_ports(&self) -> Vec<ShardPort> {
        self.local.entered.wait().await;
        let serving = self.local.serving.load();
        let slots = serving.iter().flat_map(|serving| (0..).zip(&serving.replicas.slots).skip(1));
        slots.map(|(id, slot)| ShardPort::new(ShardId(id), slot.clone())).collect()
    }

    /// Waits until the node serves. Fails if most members encrypt with a key that it lacks.
    pub async fn expect_keys(&self) -> Result<(), String> {
        self.local.entered.wait().await;
        let Some(serving) = self.local.serving.load_full() else { return Ok(()) };
        status::expect_keys_of_most(&serving.router).await
    }

    /// Sets how this node answers [`Service::ask_all`]. Only the first call counts.
    pub fn answer_with(&self, answer: impl Fn(&[u8]) -> Bytes + Send + Sync + 'static) {
        let _ = self.local.answer.set(Box::new(answer));
    }

    /// Hands leaderships over, then stops everything. The store is let go with the last handle to the node.
    pub async fn stop(&self) {
        self.local.stop().await;
        info!("the node has stopped");
    }

    fn serving(&self) -> Result<Arc<Serving>, ServiceError> {
        self.local
            .serving
            .load_full()
            .ok_or_else(|| ServiceError::Unavailable { reason: self.local.why_standing_by(), retry_after_ms: 1_000 })
    }
}

impl Service for Node {
    fn check<'a>(&'a self, request: CheckRequest<'a>) -> BoxFuture<'a, Checked> {
        Box::pin(async move {
            let serving = self.serving().map_err(CheckError::Service)?;
            serving.limits.check(request).await
        })
    }

    fn check_batch<'a>(&'a self, requests: &'a [CheckRequest<'a>], on_checked: OnChecked<'a>) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            match self.serving() {
                Ok(serving) => serving.limits.check_batch(requests, on_checked).await,
                Err(error) => {
                    (0..requests.len()).for_each(|at| on_checked(at, Err(CheckError::Service(error.clone()))))
                }
            }
        })
    }

    fn refund(&self, command: RefundCommand, deadline: Instant) -> Served<'_, RefundReply> {
        Box::pin(async move { self.serving()?.limits.refund(&command, deadline).await })
    }

    fn give_back(&self, command: GiveBackCommand, deadline: Instant) -> Served<'_, RefundReply> {
        Box::pin(async move {
            self.serving()?
                .limits
                .submit(&command, (&command.policy, &command.key), RefundReply::Misplaced, deadline)
                .await
        })
    }

    fn reset(&self, command: ResetCommand, deadline: Instant) -> Served<'_, ResetReply> {
        Box::pin(async move {
            self.serving()?
                .limits
                .submit(&command, (&command.policy, &command.key), ResetReply::Misplaced, deadline)
                .await
        })
    }

    fn lease(&self, command: LeaseCommand, deadline: Instant) -> Served<'_, Vec<LeaseOutcome>> {
        Box::pin(async move { self.serving()?.limits.lease(&command, deadline).await })
    }

    fn assign(&self, shard: ShardId, command: AssignCommand, deadline: Instant) -> Served<'_, Option<Refusal>> {
        Box::pin(
            async move { self.serving()?.limits.submit_with_date(shard, &command, Option::as_ref, deadline).await },
        )
    }

    fn add_credits(&self, shard: ShardId, command: AddCredits, deadline: Instant) -> Served<'_, CreditsReply> {
        Box::pin(async move {
            self.serving()?.limits.submit_with_date(shard, &command, CreditsReply::refusal, deadline).await
        })
    }

    fn begin(&self, request: BeginRequest) -> Served<'_, BeginAnswer> {
        Box::pin(async move { self.serving()?.idempotency.begin(request).await })
    }

    fn complete(&self, command: CompleteCommand, deadline: Instant) -> Served<'_, CompleteReply> {
        Box::pin(async move { self.serving()?.idempotency.complete(command, deadline).await })
    }

    fn abandon(&self, command: AbandonCommand, deadline: Instant) -> Served<'_, AbandonReply> {
        Box::pin(async move { self.serving()?.idempotency.abandon(command, deadline).await })
    }

    fn extend(&self, command: ExtendCommand, deadline: Instant) -> Served<'_, ExtendReply> {
        Box::pin(async move { self.serving()?.idempotency.extend(command, deadline).await })
    }

    fn record(&self, account: Account, key: Key, deadline: Instant) -> Served<'_, Option<RecordView>> {
        Box::pin(async move { self.serving()?.idempotency.record(account, key, deadline).await })
    }

    fn records(
        &self,
        account: Account,
        state: Option<RecordState>,
        after: Option<Key>,
        limit: u32,
        deadline: Instant,
    ) -> Served<'_, RecordPage> {
        Box::pin(async move { self.serving()?.idempotency.records(account, state, after, limit, deadline).await })
    }

    fn unsettled(&self, limit: u32, deadline: Instant) -> Served<'_, Vec<Unsettled>> {
        Box::pin(async move { self.serving()?.idempotency.unsettled(limit, deadline).await })
    }

    fn delete_record(&self, command: DeleteRecordCommand, deadline: Instant) -> Served<'_, DeleteRecordReply> {
        Box::pin(async move { self.serving()?.idempotency.delete(command, deadline).await })
    }

    fn settle_record(&self, command: SettleRecordCommand, deadline: Instant) -> Served<'_, SettleRecordReply> {
        Box::pin(async move { self.serving()?.idempotency.settle(command, deadline).await })
    }

    fn put_policy(&self, name: PolicyName, spec: PolicySpec, deadline: Instant) -> Served<'_, PolicyWrite> {
        Box::pin(async move {
            let serving = self.serving()?;
            policies::put(&serving.router, name, spec, deadline).await
        })
    }

    fn delete_policy(&self, name: PolicyName, deadline: Instant) -> Served<'_, Option<Vec<ShardId>>> {
        Box::pin(async move {
            let serving = self.serving()?;
            policies::delete(&serving.router, name, deadline).await
        })
    }

    fn policy(&self, name: PolicyName, deadline: Instant) -> Served<'_, Option<Policy>> {
        Box::pin(async move { policies::get(&self.serving()?.router, name.as_str(), deadline).await })
    }

    fn policies(&self, deadline: Instant) -> Served<'_, Vec<Policy>> {
        Box::pin(async move { policies::list(&self.serving()?.router, deadline).await })
    }

    fn put_gate(&self, name: GateName, spec: GateSpec, deadline: Instant) -> Served<'_, GateWrite> {
        Box::pin(async move {
            let serving = self.serving()?;
            serving.gates.put(&serving.router, name, spec, deadline).await
        })
    }

    fn delete_gate(&self, name: GateName, deadline: Instant) -> Served<'_, Option<Vec<NodeId>>> {
        Box::pin(async move {
            let serving = self.serving()?;
            serving.gates.delete(&serving.router, SystemCommand::DeleteGate { name }, deadline).await
        })
    }

    fn gates(&self, deadline: Instant) -> Served<'_, Vec<Gate>> {
        Box::pin(async move { gates::list(&self.serving()?.router, deadline).await })
    }

    fn put_domain(&self, name: String, text: String, deadline: Instant) -> Served<'_, DomainWrite> {
        Box::pin(async move {
            let serving = self.serving()?;
            serving.gates.put_domain(&serving.router, name, text, deadline).await
        })
    }

    fn delete_domain(&self, name: String, deadline: Instant) -> Served<'_, Option<Vec<NodeId>>> {
        Box::pin(async move {
            let serving = self.serving()?;
            serving.gates.delete(&serving.router, SystemCommand::DeleteDomain { name }, deadline).await
        })
    }

    fn gates_here(&self) -> Option<Arc<Gates>> {
        self.local.serving.load().as_ref()?.gates.now()
    }

    fn webhook(&self, call: WebhookCall, deadline: Instant) -> Served<'_, WebhookReply> {
        Box::pin(async move { self.serving()?.webhooks.call(call, deadline).await })
    }

    fn webhook_query(&self, query: WebhookQuery, deadline: Instant) -> Served<'_, WebhookAnswer> {
        Box::pin(async move { self.serving()?.webhooks.query(query, deadline).await })
    }

    fn poll(&self, query: WebhookQuery, until: Instant, deadline: Instant) -> Served<'_, WebhookAnswer> {
        Box::pin(async move { self.serving()?.webhooks.poll(query, until, deadline).await })
    }

    fn validated_types(&self, known: Option<u64>) -> Option<ValidatedTypes> {
        let serving = self.serving().ok()?;
        let system = serving.router.local(ShardId::SYSTEM)?;
        system.group.read(|rows| validated_types(rows, known)).unwrap_or_else(|error| {
            warn!(%error, "the event types of this replica can't be read");
            None
        })
    }

    fn apps(&self, page: PageIn, deadline: Instant) -> Served<'_, Page<AppView>> {
        Box::pin(async move { self.serving()?.webhooks.apps(page, deadline).await })
    }

    fn cluster(&self, state_hash: bool) -> BoxFuture<'_, ClusterStatus> {
        Box::pin(async move {
            match self.local.serving.load_full() {
                Some(serving) => status::cluster(&self.local, &serving.router, state_hash).await,
                None => ClusterStatus::standing_by(self.local.config.node),
            }
        })
    }

    fn replace(&self, node: NodeId, deadline: Instant) -> Served<'_, NodeReply> {
        Box::pin(async move {
            let serving = self.serving()?;
            let reply = replacing::begin(&serving.router, node, deadline).await?;
            // It may be connected with its empty directory already. Only a new connection lets it in.
            self.local.links().drop_connections_of(node);
            Ok(reply)
        })
    }

    fn order(&self, order: Order, deadline: Instant) -> Served<'_, Result<Layout, OrderRefusal>> {
        Box::pin(async move { orders::give(&self.local, &self.serving()?.router, &order, deadline).await })
    }

    fn submit(&self, shard: ShardId, command: Command, deadline: Instant) -> Served<'_, Reply> {
        Box::pin(async move { self.serving()?.router.submit_any(shard, &command, deadline).await.into_result() })
    }

    fn query(&self, shard: ShardId, query: Query, deadline: Instant) -> Served<'_, Answer> {
        Box::pin(async move { self.serving()?.router.ask(shard, query, deadline).await.into_result() })
    }

    fn format(&self) -> Format {
        self.serving().map(|serving| serving.router.cluster_format()).unwrap_or_default()
    }

    fn finish_upgrade(&self, deadline: Instant) -> Served<'_, Upgrade> {
        Box::pin(async move { formats::finish(&self.local, &self.serving()?.router, deadline).await })
    }

    fn set_date(&self, said_ms: u64, deadline: Instant) -> Served<'_, Result<u64, u64>> {
        Box::pin(async move { crate::services::limits::date::order(&self.serving()?.router, said_ms, deadline).await })
    }

    fn reencrypt<'a>(&'a self, from: Cursor, encrypt: Encrypt<'a>, deadline: Instant) -> Served<'a, Reencrypted> {
        Box::pin(async move { reencrypt::page(&self.serving()?.router, from, encrypt, deadline).await })
    }

    fn backup_status(&self, deadline: Instant) -> Served<'_, BackupStatus> {
        Box::pin(async move { export::status(&self.serving()?.router, deadline).await })
    }

    fn export(&self, shard: ShardId, bytes_per_s: u64, deadline: Instant) -> Served<'_, Option<Export>> {
        Box::pin(async move {
            let serving = self.serving()?;
            export::begin(serving.router.clone(), serving.exports.clone(), shard, bytes_per_s, deadline).await
        })
    }

    fn shards(&self) -> Vec<ShardStatus> {
        self.local.serving.load().as_ref().map_or_else(Vec::new, |serving| status::shards(&serving.router))
    }

    fn ask_all(&self, question: Bytes) -> BoxFuture<'_, BTreeMap<NodeId, Bytes>> {
        Box::pin(async move {
            let (me, links) = (self.local.config.node, self.local.links());
            let own = self.local.answer.get().map(|answer| (me, answer(&question)));
            let others = self.serving().map(|serving| serving.router.context.others()).unwrap_or_default();
            let ask = |node| {
                let request = Request {
                    lane: Lane::Data,
                    method: Method::Ask.code(),
                    shard: ShardId::SYSTEM,
                    body: question.clone(),
                    timeout: ASK_TIMEOUT,
                };
                async move { Some((node, links.call(node, request).await.ok()?)) }
            };
            join_all(others.into_iter().map(ask)).await.into_iter().flatten().chain(own).collect()
        })
    }

    fn wall_ms(&self) -> u64 {
        self.local.config.clock.wall_ms()
    }

    fn readiness(&self) -> Readiness {
        status::readiness(&self.local)
    }

    fn stats(&self) -> NodeStats {
        let mut stats = self.local.stats.read();
        stats.log_writer = self.local.config.log_writer.stats();
        stats.store = self.local.config.store.stats();
        stats.disk_free_bytes = self.local.disk.free_bytes();
        stats.build = Some(Build::own(self.local.config.tuning.max_format));
        stats.disk_is_low = self.local.disk.is_low();
        if let Some(serving) = self.local.serving.load().as_ref() {
            stats.format = Some(serving.router.cluster_format());
            stats.stalls = stalls::here(&serving.router).len() as u64;
            if let Some(restored) = status::restored(&serving.router) {
                (stats.holds_deliveries, stats.doubts_keys) = (restored.holds_deliveries, restored.doubts_keys);
            }
            let system = serving.router.local(ShardId::SYSTEM);
            let last_backup = system.and_then(|system| system.group.read(|rows| backups(rows)).ok()?.last);
            stats.last_backup_ms = last_backup.map(|backup| backup.began_ms);
            for shard in serving.router.local_shards() {
                let leadership = *shard.group.leadership().borrow();
                stats.commands_queued += shard.queued() as u64;
                stats.shards_led += u64::from(leadership.am_leader);
                stats.terms += leadership.term;
                let applying = shard.group.apply_stats();
                stats.apply_time += applying.time;
                stats.apply_engine_reads += applying.engine_reads;
                stats.expiry_late = stats.expiry_late.max(shard.expiry_late().unwrap_or_default());
                stats.log_kept_bytes += shard.group.log_bytes();
                stats.replicas_left_behind += shard.group.left_behind();
                stats.checks_lease_lapsed += shard.group.lease_found_lapsed();
            }
        }
        stats
    }
}

fn watch_disk(local: &Arc<LocalNode>) {
    let node = Arc::downgrade(local);
    let router = move || Some(node.upgrade()?.serving.load_full()?.router.clone());
    local.background.spawn(watermark::watch(local.disk.clone(), local.config.store.clone(), router));
}

/// Founds the cluster once every other node answers, and enters it.
async fn found_cluster(local: Arc<LocalNode>, cluster_id: u128, data_shards: u16) {
    let manifest = founding::gather(&local, cluster_id, data_shards).await;
    let entered = match manifest {
        Some(manifest) => {
            info!(cluster_id = format!("{cluster_id:032x}"), "the cluster is founded");
            enter(&local, manifest, None).await
        }
        None => local.stand_by().await,
    };
    if let Err(error) = entered {
        (local.config.on_fatal)(format!("founding the cluster: {error}"));
    }
}

#[cfg(test)]
#[path = "node_tests.rs"]
mod tests;
