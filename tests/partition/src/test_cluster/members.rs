//! Drains nodes and lets them join again, through the API that an operator uses. Every node has a process all the time.
//! A node that is not a member stands by with an empty data directory.

use std::time::Duration;

use anyhow::{Result, anyhow};
use onceward_checkers::history::{Members, Record};
use onceward_tests::{client::ApiResponse, cluster::Cluster};
use serde_json::{Value, json};
use tokio::{
    sync::OwnedMutexGuard,
    time::{sleep, timeout},
};

use super::{POLL_INTERVAL, READY_MAX, RESPONSE_TIMEOUT, TestCluster};

/// The shards have this many replicas between two nemeses.
pub const REPLICAS: u8 = 3;
/// How long a membership change may take. Other nemeses may block it for as long as they act.
pub(super) const CHANGE_MAX: Duration = Duration::from_secs(120);
pub(super) const ADMIN_RETRY_INTERVAL: Duration = Duration::from_millis(200);

impl TestCluster {
    pub(crate) fn members(&self) -> Vec<u16> {
        self.inner.members.lock().iter().copied().collect()
    }

    pub(crate) fn is_member(&self, node: u16) -> bool {
        self.inner.members.lock().contains(&node)
    }

    /// Returns the nodes that stand by.
    pub(crate) fn standby_nodes(&self) -> Vec<u16> {
        self.nodes().into_iter().filter(|node| !self.is_member(*node)).collect()
    }

    /// Like [`TestCluster::lock_links`], for the members and their directories. Take this lock before those for links
    /// and processes.
    pub(crate) async fn lock_layout(&self) -> OwnedMutexGuard<()> {
        self.inner.layout.clone().lock_owned().await
    }

    /// Drains these nodes at the same time, and lets each stand by as soon as the cluster has let it go.
    pub(crate) async fn drain(&self, nodes: &[u16]) -> Result<()> {
        self.record_members(None);
        let drain = async |node: &u16| -> Result<()> {
            // A node may show an old layout, but the response to a drain request comes from the newest one.
            let path = format!("/v1/cluster/nodes/{node}/drain");
            self.admin_request("POST", &path, json!({}), |answer| answer.status == 404).await?;
            self.inner.members.lock().remove(node);
            let mut cluster = self.inner.cluster.lock().await;
            cluster.kill(*node);
            cluster.node(*node).wipe();
            self.start_answering(&mut cluster, &[*node]).await;
            Ok(())
        };
        futures::future::try_join_all(nodes.iter().map(drain)).await.map(drop)
    }

    /// Adds the standby nodes to the cluster. Replicas move to them afterwards.
    pub(crate) async fn join_standby_nodes(&self) -> Result<()> {
        self.record_members(None);
        let admit = async |node: u16| -> Result<()> {
            let (host, _) = self.direct_client(node).url.rsplit_once(':').expect("a node has a port");
            let port = self.inner.cluster.lock().await.node(node).peer_port;
            let body = json!({ "peer_address": format!("{}:{port}", host.trim_start_matches("http://")) });
            let is_in = |answer: &ApiResponse| answer.status == 200 && answer.json()["state"] == "member";
            self.admin_request("POST", &format!("/v1/cluster/nodes/{node}/join"), body, is_in).await?;
            self.inner.members.lock().insert(node);
            Ok(())
        };
        futures::future::try_join_all(self.standby_nodes().into_iter().map(admit)).await.map(drop)
    }

    /// Gives the shards this many replicas, and waits until they have them.
    pub(crate) async fn set_replicas(&self, replicas: u8) -> Result<()> {
        self.admin_request("PUT", "/v1/cluster/replicas", json!({ "replicas": replicas }), |answer| {
            answer.status == 200
        })
        .await?;
        self.wait_settled(replicas).await
    }

    /// Waits until all members say that nothing moves any more.
    pub(crate) async fn wait_settled(&self, replicas: u8) -> Result<()> {
        let members = self.inner.members.lock().clone();
        let wait = async {
            while !self.observed(|observed| observed.layouts.are_settled(&members, replicas)) {
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(CHANGE_MAX, wait).await.map_err(|_| self.stuck(&format!("the nodes {members:?} don't settle")))?;
        self.record_members(u16::try_from(members.len()).ok());
        Ok(())
    }

    /// Records how many members all nodes know of from now on, if that has changed. `None` means that they may
    /// disagree.
    pub(super) fn record_members(&self, count: Option<u16>) {
        let recorder = &self.inner.recorder;
        if recorder.with(|history| history.members.last().map_or(Some(self.inner.nodes), |last| last.count)) != count {
            recorder.record(Record::Members(Members { at_us: recorder.now_us(), count }));
        }
    }

    /// Retries an admin request on one member after the other, until `is_done` accepts the response. It also waits for
    /// the response of a frozen node, which might otherwise apply the request after a later, opposite one.
    pub(super) async fn admin_request(
        &self,
        method: &str,
        path: &str,
        body: Value,
        is_done: impl Fn(&ApiResponse) -> bool,
    ) -> Result<()> {
        let mut last = String::new();
        let insist = async {
            for turn in 0.. {
                let members = self.members();
                let answer = self.direct_client(members[turn % members.len()]).try_json(method, path, &body).await;
                match answer {
                    Ok(answer) if is_done(&answer) => return,
                    Ok(ApiResponse { status: 200 | 409 | 503 | 504, body, .. }) => last = body,
                    Ok(ApiResponse { status, body, .. }) => {
                        self.record_failure(format!("{path} was answered with {status}: {body}"))
                    }
                    Err(_) => {}
                }
                sleep(ADMIN_RETRY_INTERVAL).await;
            }
        };
        timeout(CHANGE_MAX, insist).await.map_err(|_| self.stuck(&format!("{path} is still answered with {last}")))
    }

    fn stuck(&self, how: &str) -> anyhow::Error {
        anyhow!("{how} after {CHANGE_MAX:?}: {}", self.observed(|observed| observed.layouts.describe()))
    }

    /// Starts nodes and waits until they respond. Before that, a SIGTERM from another nemesis would not shut them down
    /// gracefully.
    pub(super) async fn start_answering(&self, cluster: &mut Cluster, nodes: &[u16]) {
        nodes.iter().for_each(|node| self.launch(cluster, *node));
        let wait = async {
            for &node in nodes {
                let ask = || timeout(RESPONSE_TIMEOUT, self.direct_client(node).try_get("/readyz"));
                while cluster.node(node).is_running() && !matches!(ask().await, Ok(Ok(_))) {
                    sleep(POLL_INTERVAL).await;
                }
            }
        };
        // If a node never responds, the next step that waits for it reports that.
        let _ = timeout(READY_MAX, wait).await;
    }
}
