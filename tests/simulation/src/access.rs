//! How the clients of a simulation reach the nodes. The calls are those of the partition suite, which also reads their
//! answers. Between client and node there is a simulated network.

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use onceward_checkers::history::{CallOutcome, ClientCall};
use onceward_core::cluster::NodeId;
use onceward_partition::{
    recorder::Recorder,
    wire::{
        self, NodeAccess, ReceiverUrls,
        batches::{Batch, BatchResponse},
    },
};
use tokio::time::{sleep, timeout};

use crate::{cluster::ClusterHandle, machine::HttpResponse};

/// How long a client waits for an answer. This is more than the product's own deadline of 2 s.
const WAIT_MAX: Duration = Duration::from_secs(3);

pub fn access(controls: &ClusterHandle) -> Vec<Arc<dyn NodeAccess>> {
    let access =
        |node: &NodeId| Arc::new(SimulatedAccess { node: *node, controls: controls.clone() }) as Arc<dyn NodeAccess>;
    controls.nodes.iter().map(access).collect()
}

struct SimulatedAccess {
    node: NodeId,
    controls: ClusterHandle,
}

impl SimulatedAccess {
    /// Sends a request, and returns the complete response. If there is none, the error is the outcome of the call.
    async fn send(&self, method: &'static str, path: String, body: String) -> Result<HttpResponse, CallOutcome> {
        self.network_delay().await;
        let Some(answer) = self.controls.call(self.node, method, path, body).await else {
            return Err(CallOutcome::Refused);
        };
        let Ok(Ok(answer)) = timeout(WAIT_MAX, answer).await else { return Err(CallOutcome::Unknown) };
        self.network_delay().await;
        Ok(answer)
    }

    async fn network_delay(&self) {
        sleep(Duration::from_millis(self.controls.world.between(0, 2))).await;
    }
}

impl NodeAccess for SimulatedAccess {
    fn perform<'c>(&'c self, targets: &'c ReceiverUrls, call: &'c ClientCall) -> BoxFuture<'c, CallOutcome> {
        Box::pin(async move {
            let (method, path, body) = wire::request(targets, call);
            match self.send(method, path, body.map(|body| body.to_string()).unwrap_or_default()).await {
                Ok((status, body)) => wire::outcome(call, status, &body),
                Err(outcome) => outcome,
            }
        })
    }

    fn send_batch<'c>(
        &'c self,
        batch: Batch,
        recorder: &'c Recorder,
    ) -> BoxFuture<'c, Result<BatchResponse, CallOutcome>> {
        Box::pin(async move {
            let (status, body) = self.send("POST", batch.path.to_owned(), batch.body).await?;
            Ok(BatchResponse::complete(status, body, recorder.now_us()))
        })
    }
}
