//! Tests of an empty node whose peers run version 0.8.0 below the floor.

use onceward_transport::{BuildInfo, Hello, RequestHandler as _};

use super::*;

/// Starts an empty node beside two members. Returns the cluster, and a member's hello as if it ran version 0.8.0.
async fn empty_node_and_older_hello(max_format: Format) -> (TestCluster, Hello) {
    let mut cluster = TestCluster::start(3).await;
    cluster.lose_disk(3).await;
    let mut hello = PeerRequestHandler::new(&cluster.nodes[&1].local).hello();
    hello.introduction.as_mut().unwrap().build = BuildInfo { version: [0, 8, 0], max_format };
    (cluster, hello)
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_node_names_an_older_member_whose_connection_it_has_refused() {
    let (cluster, hello) = empty_node_and_older_hello(Format::EIGHT).await;
    let empty = &cluster.nodes[&3];
    PeerRequestHandler::new(&empty.local).admit(&hello).unwrap_err();
    let detail = empty.readiness().detail;
    assert!(detail.contains("node 1 (version 0.8.0) supports formats up to 8"), "{detail}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_node_refuses_to_be_adopted_by_an_older_cluster_and_says_so() {
    let (cluster, hello) = empty_node_and_older_hello(Format::NINE).await;
    let empty = &cluster.nodes[&3];
    let manifest = Manifest {
        cluster_id: hello.cluster_id.unwrap(),
        data_shards: 5,
        nodes: vec![empty.local.probe_response().to_node_entry(NodeId(3), Generation(1))],
        format: Format::EIGHT,
    };
    let request = InboundRequest {
        from: Peer { hello, address: ([127, 0, 0, 1], 1).into() },
        class: TrafficClass::Control,
        method: Method::Adoption.code(),
        shard: ShardId::SYSTEM,
        body: wire::encode(&wire::Adoption { manifest, layout: None }),
        deadline: Instant::now() + WAIT_MAX,
        caller: Arc::new(PartCollector(mpsc::unbounded_channel().0)),
    };
    PeerRequestHandler::new(&empty.local).handle(request).await.unwrap_err();
    assert_eq!(empty.local.identity.lock().cluster_id(), None);
    let detail = empty.readiness().detail;
    assert!(detail.contains("the cluster has format 8") && detail.contains("onceward upgrade finish"), "{detail}");
    cluster.stop().await;
}
