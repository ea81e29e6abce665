//! A backup source that reads a cluster through its HTTP API.

use std::{
    sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use axum::http::Method;
use futures::{StreamExt, stream};
use onceward_backup::{BackupSource, ClusterInfo, Error, Manifest, ShardStream};
use onceward_cli::client::{ApiRequest, Client, StreamingResponse};
use onceward_core::cluster::ShardId;
use serde_json::json;

/// How much longer than usual the client waits for a silent node. The node itself gives up on the shard's leader
/// sooner.
const EXTRA_TIMEOUT: Duration = Duration::from_secs(16);

pub(super) struct RemoteSource {
    client: Client,
    /// Selects the node that is called first. It advances after an error response, because that node may be cut off
    /// from the others.
    next_node: AtomicUsize,
    /// Whether the first call has been made. If that one reaches no node, the address is probably wrong, so it is not
    /// retried.
    has_called: AtomicBool,
}

impl RemoteSource {
    pub(super) fn new(client: Client) -> RemoteSource {
        RemoteSource { client, next_node: AtomicUsize::new(0), has_called: AtomicBool::new(false) }
    }

    /// Sends a request, and returns the response if it is a success.
    async fn send(&self, request: ApiRequest) -> Result<StreamingResponse, Error> {
        let is_first = !self.has_called.swap(true, Relaxed);
        let response = self.client.download(&request.extra_timeout(EXTRA_TIMEOUT), self.next_node.load(Relaxed)).await;
        let response = response.map_err(|failure| match is_first {
            true => Error::Refused(failure.to_string()),
            false => Error::Unavailable(failure.to_string().lines().next().unwrap_or_default().to_owned()),
        })?;
        if response.is_success() {
            return Ok(response);
        }
        self.next_node.fetch_add(1, Relaxed);
        let response = response.read_to_end().await.map_err(Error::Unavailable)?;
        let failure = response.to_error().to_string();
        Err(if response.status >= 500 { Error::Unavailable(failure) } else { Error::Refused(failure) })
    }
}

#[async_trait::async_trait]
impl BackupSource for RemoteSource {
    async fn cluster(&self) -> Result<ClusterInfo, Error> {
        let response = self.send(ApiRequest::get(&["v1", "cluster", "backup"])).await?;
        response
            .read_to_end()
            .await
            .map_err(Error::Unavailable)?
            .parse()
            .map_err(|failure| Error::Refused(failure.to_string()))
    }

    async fn shard(&self, shard: ShardId) -> Result<ShardStream, Error> {
        let response = self.send(ApiRequest::get(&["v1", "cluster", "backup", "shards", &shard.to_string()])).await?;
        let number = |name| response.header(name)?.parse().ok();
        let (Some(cluster_id), Some(term), Some(index)) = (
            response.header("onceward-cluster-id").map(str::to_owned),
            number("onceward-term"),
            number("onceward-index"),
        ) else {
            return Err(Error::Refused("the answer lacks Onceward's headers: does a proxy remove them?".to_owned()));
        };
        let parts = stream::try_unfold(response, |mut response| async move {
            Ok::<_, String>(response.next_chunk().await?.map(|part| (part, response)))
        });
        Ok(ShardStream { cluster_id, term, index, parts: parts.boxed() })
    }

    async fn record_backup(&self, manifest: &Manifest) -> Result<(), Error> {
        let body = json!({ "id": manifest.id, "began_ms": manifest.began_ms, "bytes": manifest.bytes() });
        self.send(ApiRequest::new(Method::PUT, &["v1", "cluster", "backup", "last"], Some(body))).await.map(drop)
    }
}
