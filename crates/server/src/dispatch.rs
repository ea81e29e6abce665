//! Connects the shards of a node to their webhook dispatchers. No other module depends on both.

use std::sync::{Arc, OnceLock};

use futures::{
    future::BoxFuture,
    stream::{BoxStream, StreamExt},
};
use onceward_core::{
    cluster::ShardId,
    rows::{ReadRows, RowsError},
    time::ShardTime,
    webhooks::RecordOutcomes,
};
use onceward_dispatch::{
    ChangedEndpoints, DispatchConfig, DispatchService, OutboundProxy, RecordResult, ShardFeed, StartError,
    SystemResolver, TransportConfig,
};
use onceward_http::tls::KeyPair;
use onceward_settings::WebhookSettings;
use onceward_shard::{DispatchHandle, Node, OsEntropy};
use onceward_tasks::abort_on_panic;
use tokio::{task::AbortHandle, time::Instant};

use crate::{file_descriptors::DescriptorBudget, node};

/// A handle to this node's webhook dispatchers, which start once the node is serving.
pub struct RunningDispatchers {
    dispatch: Arc<OnceLock<DispatchService>>,
    startup: AbortHandle,
}

impl RunningDispatchers {
    /// Starts the dispatchers in the background. `dispatch` is set once they run, and `on_fatal` is called if they
    /// can't start.
    pub fn start(
        node: Node,
        config: DispatchConfig,
        dispatch: Arc<OnceLock<DispatchService>>,
        on_fatal: Arc<dyn Fn(String) + Send + Sync>,
    ) -> RunningDispatchers {
        let started = dispatch.clone();
        let startup = tokio::spawn(abort_on_panic(async move {
            match start_dispatch(node.dispatch_handles().await, config).await {
                // This can't fail, because only this task sets it, once.
                Ok(dispatch) => drop(started.set(dispatch)),
                Err(error) => on_fatal(error.to_string()),
            }
        }));
        RunningDispatchers { dispatch, startup: startup.abort_handle() }
    }

    /// Stops the dispatchers. Call this before the node stops, so that the outcomes of running attempts are still
    /// recorded.
    pub async fn stop(&self) {
        self.startup.abort();
        if let Some(dispatch) = self.dispatch.get() {
            dispatch.stop().await;
        }
    }
}

/// Builds the transport settings for webhook deliveries, and loads their certificates. An error names the invalid
/// setting.
pub fn transport_config(
    settings: &WebhookSettings,
    client: Option<Arc<KeyPair>>,
    budget: &DescriptorBudget,
) -> Result<TransportConfig, String> {
    let authorities = settings.ca.as_ref().map(|ca| onceward_tls::read_certificates("webhooks.ca", ca)).transpose()?;
    let (client, idle_max) = (client.map(|pair| pair as _), Some(budget.idle_to_receivers as usize));
    let proxy = settings.proxy.as_ref().and_then(|proxy| OutboundProxy::parse(proxy.reveal()));
    let no_proxy = settings.no_proxy.0.clone();
    Ok(TransportConfig {
        extra_cas: authorities.unwrap_or_default(),
        client,
        proxy,
        no_proxy,
        http2: settings.http2,
        idle_max,
    })
}

/// Adapts a node's shards to the interface through which the dispatchers read them.
pub fn shard_feeds(ports: Vec<DispatchHandle>) -> Vec<Arc<dyn ShardFeed>> {
    ports.into_iter().map(|port| Arc::new(LocalShardFeed(port)) as Arc<dyn ShardFeed>).collect()
}

async fn start_dispatch(ports: Vec<DispatchHandle>, config: DispatchConfig) -> Result<DispatchService, StartError> {
    let feeds = shard_feeds(ports);
    DispatchService::start(config, feeds, Box::new(SystemResolver), node::clock(), Arc::new(OsEntropy)).await
}

/// The dispatcher's view of a shard, backed by whichever replica of it this node has.
struct LocalShardFeed(DispatchHandle);

impl ShardFeed for LocalShardFeed {
    fn shard(&self) -> ShardId {
        self.0.shard()
    }

    fn leader_terms(&self) -> BoxStream<'static, Option<u64>> {
        self.0.watch_leader_term().boxed()
    }

    fn catch_up(&self) -> BoxFuture<'_, bool> {
        Box::pin(self.0.read_barrier())
    }

    fn is_leader(&self) -> bool {
        self.0.is_leader()
    }

    fn now(&self) -> Option<ShardTime> {
        self.0.now()
    }

    fn changed_endpoints(&self) -> BoxFuture<'_, ChangedEndpoints> {
        Box::pin(async {
            match self.0.changed_endpoints().await {
                onceward_shard::ChangedEndpoints::Endpoints(endpoints) => ChangedEndpoints::Endpoints(endpoints),
                onceward_shard::ChangedEndpoints::All => ChangedEndpoints::All,
            }
        })
    }

    fn read(&self, read: &mut dyn FnMut(&dyn ReadRows) -> Result<(), RowsError>) -> Result<(), RowsError> {
        self.0.read(read)
    }

    fn record_outcomes(&self, report: RecordOutcomes, deadline: Instant) -> BoxFuture<'_, RecordResult> {
        Box::pin(async move {
            match self.0.record_outcomes(report, deadline).await {
                onceward_shard::RecordOutcomesResult::Applied { .. } => RecordResult::Applied,
                onceward_shard::RecordOutcomesResult::NotApplied => RecordResult::NotApplied,
                onceward_shard::RecordOutcomesResult::Unknown => RecordResult::Unknown,
            }
        })
    }
}
