//! The parts of a node that exist only while it is a member of a cluster: its replicas, and the services that handle
//! requests.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use onceward_core::cluster::{Generation, MemberId, ShardId};
use tokio::time::timeout;
use tracing::{info, warn};

use crate::{
    actor::replicas::ReplicaManager,
    cluster::membership::replacement,
    config::{NodeConfig, StartError},
    context::MemberContext,
    routing::router::Router,
    services::{
        export::RunningExports,
        fallback::FallbackBuckets,
        gates::GateCache,
        idempotency::IdempotencyService,
        limits::{LimitService, date, overdue},
        policies::PolicyCache,
        reconcile::reconcile,
        webhooks::WebhookService,
    },
};

/// How long a stopping node tries to hand its leaderships over.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) struct ServingNode {
    pub router: Arc<Router>,
    pub limits: Arc<LimitService>,
    pub idempotency: IdempotencyService,
    pub webhooks: WebhookService,
    pub gates: Arc<GateCache>,
    pub exports: Arc<RunningExports>,
    pub replicas: ReplicaManager,
}

impl ServingNode {
    /// Opens the shards that this node holds. Their groups run once [`ServingNode::run`] is called.
    pub(crate) async fn start(config: &NodeConfig, context: Arc<MemberContext>) -> Result<ServingNode, StartError> {
        let replicas = ReplicaManager::open(config, context.clone()).await?;
        let router = Arc::new(Router::new(context.clone(), replicas.slots.clone()));
        let (policies, gates) = (Arc::new(PolicyCache::default()), Arc::new(GateCache::default()));
        let limits = Arc::new(LimitService {
            router: router.clone(),
            context: context.clone(),
            local: FallbackBuckets::new(context.clock.clone(), context.entropy.nonce()),
            policies: policies.clone(),
        });
        if let Some(system) = router.local_replica(ShardId::SYSTEM) {
            context.background.spawn(policies.sync_from_replica(system.clone()));
            context.background.spawn(gates.clone().sync_from_replica(system));
        }
        context.background.spawn(reconcile(router.clone()));
        context.background.spawn(date::keep_in_sync(router.clone()));
        context.background.spawn(overdue::run_recovery_loop(router.clone()));
        Ok(ServingNode {
            limits,
            idempotency: IdempotencyService::new(router.clone(), context.clone()),
            webhooks: WebhookService::new(router.clone(), context.clone()),
            gates,
            exports: Arc::default(),
            router,
            replicas,
        })
    }

    /// Starts the Raft groups. In a new cluster, it also initialises those whose first voter is this node.
    pub(crate) async fn run(&self) -> Result<(), StartError> {
        let MemberContext { me, manifest, background, .. } = self.router.context.as_ref();
        let has_initial_layout = !self.router.context.layout().is_stored();
        for shard in self.router.local_shards() {
            shard.group.run();
            // A node that joins or is replaced never bootstraps a Raft group, because its shards already exist on other
            // nodes.
            if has_initial_layout && me.generation == Generation(0) && manifest.voters(shard.id)[0] == me.node {
                let members =
                    manifest.voters(shard.id).iter().map(|node| MemberId::new(*node, Generation(0))).collect();
                shard.group.initialize(members).await?;
            }
        }
        background.spawn(replacement::run(self.router.clone()));
        info!(shards = self.router.local_shards().count(), "the node is a member of the cluster");
        Ok(())
    }

    /// Logs the checks that were answered from memory, hands this node's leaderships over, and stops the replicas.
    pub(crate) async fn stop(&self) {
        // Also close the shards that other nodes lead, so that this node answers nothing from memory if one is handed
        // to it.
        let shards: Vec<_> = self.router.local_shards().collect();
        let _closed = join_all(shards.iter().map(|shard| shard.suspend_memory_checks())).await;
        let others = &self.router.context.other_members().into_iter().collect();
        // A shard with a single voter can't be handed over.
        let led = shards.iter().filter(|shard| shard.check_leader().is_ok() && shard.group.status().voters.len() > 1);
        join_all(led.map(|shard| async move {
            match timeout(HANDOVER_TIMEOUT, shard.hand_over_while_suspended(others)).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => warn!(shard = %shard.id, %error, "leadership was not handed over"),
                Err(_) => warn!(shard = %shard.id, "leadership was not handed over in {HANDOVER_TIMEOUT:?}"),
            }
        }))
        .await;
        self.replicas.stop().await;
    }
}
