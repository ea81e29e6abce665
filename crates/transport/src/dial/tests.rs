//! Tests of calls to a fake peer that authenticates correctly, and then behaves as each test scripts it.

use futures::future::BoxFuture;
use onceward_core::cluster::{Generation, ShardId};
use onceward_core::format::Format;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

use super::*;
use crate::context::LinkTiming;
use crate::limits::UNAUTHENTICATED_MAX;
use crate::links::{
    BuildInfo, InboundRequest, Introduction, Links, NodeLinks as _, PROTOCOL_VERSION, PeerAuthorizer, RequestHandler,
};
use crate::outbox::ResponseQueue;
use crate::tcp::{TcpConfig, TcpLinks};

const SECRET: &[u8] = b"a secret of the cluster";
const WAIT_MAX: Duration = Duration::from_secs(30);

struct AdmitAll(u16);

impl PeerAuthorizer for AdmitAll {
    fn hello(&self) -> Hello {
        let (node, generation) = (NodeId(self.0), Generation(1));
        let build = BuildInfo::of_this_binary(Format::NEWEST);
        let introduction = Some(Introduction { build, start: 1, start_seen: None });
        Hello { version: PROTOCOL_VERSION, introduction, cluster_id: Some(1), node, generation, incarnation: 1 }
    }

    fn admit(&self, _: &Hello) -> Result<(), String> {
        Ok(())
    }
}

/// A handler that responds with the request's body.
struct Echo;

impl RequestHandler for Echo {
    fn handle(&self, request: InboundRequest) -> BoxFuture<'static, Result<Bytes, CallRefusal>> {
        Box::pin(async move { Ok(request.body) })
    }
}

async fn node(number: u16, peers: &[(u16, String)], timing: LinkTiming) -> Arc<TcpLinks> {
    let config = TcpConfig {
        listen: ([127, 0, 0, 1], 0).into(),
        peers: peers.iter().map(|(node, address)| (NodeId(*node), address.clone())).collect(),
        security: PeerAuth::Hmac { secret: SECRET.to_vec(), accepted: None },
        timing,
    };
    TcpLinks::start(config, Arc::new(AdmitAll(number)), Arc::new(Echo)).await.unwrap()
}

/// Starts a fake peer (node 2) that performs only the handshake. It yields the connection of each traffic class as soon
/// as it is up.
async fn fake_peer() -> (String, mpsc::Receiver<(TrafficClass, TcpStream)>) {
    let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (sender, receiver) = mpsc::channel(16);
    tokio::spawn(async move {
        let security = PeerAuth::Hmac { secret: SECRET.to_vec(), accepted: None };
        while let Ok((mut stream, _)) = listener.accept().await {
            handshake::accept_preamble(&mut stream, &security).await.unwrap();
            let proofs = Credentials::Secret { secret: SECRET, accepted: None, is_local: true };
            let class = handshake::accept(&mut stream, &proofs, &AdmitAll(2)).await.unwrap().class;
            if sender.send((class, stream)).await.is_err() {
                return;
            }
        }
    });
    (address, receiver)
}

/// Returns the first connection of the data class, and those of the other two classes that are always kept up.
async fn accept_connections(
    peer: &mut mpsc::Receiver<(TrafficClass, TcpStream)>,
) -> (TcpStream, [(TrafficClass, TcpStream); 2]) {
    let mut streams = Vec::new();
    for _ in 0..3 {
        streams.push(peer.recv().await.unwrap());
    }
    streams.sort_by_key(|(class, _)| *class);
    let [data, control, log] = streams.try_into().unwrap();
    assert_eq!([data.0, control.0, log.0], [TrafficClass::Data, TrafficClass::Control, TrafficClass::Log]);
    (data.1, [control, log])
}

/// Serves a connection correctly, by echoing each request.
fn echo(stream: TcpStream, class: TrafficClass) {
    let (read, write) = stream.into_split();
    let outbox = Arc::new(ResponseQueue::default());
    let writer = FrameWriter { half: Box::new(write), outbox: outbox.clone(), ping_every: None, dead_after: WAIT_MAX };
    tokio::spawn(writer.run());
    tokio::spawn(async move {
        let mut reader = FrameReader::new(Box::new(read), class, WAIT_MAX);
        while let Ok(frame) = reader.next().await {
            match frame {
                Frame::Request { id, body, .. } => outbox.push(Frame::Response { id, body }, None),
                Frame::Ping => outbox.push(Frame::Pong, None),
                other => panic!("a peer that dials sent {other:?}"),
            }
        }
    });
}

fn request(class: TrafficClass, body: Vec<u8>) -> Request {
    Request { class, method: 1, shard: ShardId(0), body: body.into(), timeout: WAIT_MAX }
}

async fn eventually(what: &str, condition: impl Fn() -> bool) {
    let wait = async {
        while !condition() {
            sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(WAIT_MAX, wait).await.unwrap_or_else(|_| panic!("never: {what}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn blocked_data_connection_delays_no_other_class_and_fails_calls_as_lost_or_not_sent() {
    let (address, mut peer) = fake_peer().await;
    let links = node(1, &[(2, address)], LinkTiming::default()).await;
    let (clogged, others) = accept_connections(&mut peer).await;
    others.into_iter().for_each(|(class, stream)| echo(stream, class));
    eventually("connected", || links.is_connected(NodeId(2))).await;

    // These calls exceed the socket buffers but fit in the queue, so the first is being sent while the last is still
    // queued.
    let body = || request(TrafficClass::Data, vec![7; 8 << 20]);
    let mut calls: Vec<_> = (0..4).map(|_| links.call(NodeId(2), body())).collect();
    for call in &mut calls {
        assert!(futures::poll!(call).is_pending());
        tokio::task::yield_now().await;
    }
    // Once the peer sees the first byte, the first call has been written to the socket.
    clogged.peek(&mut [0]).await.unwrap();
    for number in 0..100_u8 {
        for class in [TrafficClass::Control, TrafficClass::Log] {
            assert_eq!(links.call(NodeId(2), request(class, vec![number])).await, Ok(vec![number].into()));
        }
    }
    drop(clogged);
    let outcomes = futures::future::join_all(calls).await;
    assert!(matches!(outcomes[0], Err(CallError::Lost(_))), "{:?}", outcomes[0]);
    assert!(matches!(outcomes[3], Err(CallError::NotSent(_))), "{:?}", outcomes[3]);
    links.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_peer_is_pinged_and_then_disconnected() {
    let (address, mut peer) = fake_peer().await;
    let brisk = Duration::from_millis(50);
    let timing = LinkTiming { ping_every: brisk, dead_after: 4 * brisk, ..LinkTiming::default() };
    let links = node(1, &[(2, address)], timing).await;
    let (mut data, _others) = accept_connections(&mut peer).await;
    let mut received = bytes::BytesMut::new();
    Frame::Ping.encode_head(&mut received);
    let mut ping = vec![0; received.len()];
    data.read_exact(&mut ping).await.unwrap();
    assert_eq!(ping, received);
    // The ping gets no response, so the node dials again and closes the old connection.
    peer.recv().await.unwrap();
    data.read_to_end(&mut Vec::new()).await.unwrap();
    links.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_connection_is_dialled_on_demand_and_closed_when_idle() {
    let (address, mut peer) = fake_peer().await;
    let timing = LinkTiming { snapshot_idle: Duration::from_secs(1), ..LinkTiming::default() };
    let links = node(1, &[(2, address)], timing).await;
    let _lanes = accept_connections(&mut peer).await;
    for _ in 0..2 {
        let call = tokio::spawn(links.call(NodeId(2), request(TrafficClass::Snapshot, vec![1])));
        let (class, mut stream) = peer.recv().await.unwrap();
        assert_eq!(class, TrafficClass::Snapshot);
        let mut frame = [0; 16];
        let mut received = bytes::BytesMut::new();
        let decoder = crate::frame::FrameDecoder::new(class);
        let id = loop {
            let read = stream.read(&mut frame).await.unwrap();
            assert!(read > 0, "closed before its call came");
            received.extend_from_slice(&frame[..read]);
            if let Some(Frame::Request { id, .. }) = decoder.next(&mut received).unwrap() {
                break id;
            }
        };
        let mut answer = bytes::BytesMut::new();
        Frame::Response { id, body: Bytes::new() }.encode_head(&mut answer);
        stream.write_all(&answer).await.unwrap();
        assert_eq!(call.await.unwrap(), Ok(Bytes::new()));
        assert_eq!(stream.read_to_end(&mut Vec::new()).await.unwrap(), 0, "closed without another frame");
    }
    links.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn garbage_before_or_after_the_handshake_does_not_affect_other_connections() {
    let one = node(1, &[], LinkTiming::default()).await;
    let address = one.local_addr().to_string();
    let two = node(2, &[(1, address.clone())], LinkTiming::default()).await;
    eventually("connected", || two.is_connected(NodeId(1))).await;

    for seed in 0..200_u64 {
        let mut noise: Vec<u8> =
            (0..64_u64).map(|at| ((seed * 0x9e37_79b9 + at * at * 0x85eb_ca6b) >> 7) as u8).collect();
        let mut stream = TcpStream::connect(&address).await.unwrap();
        match seed % 4 {
            0 => {}
            1 => noise[..8].copy_from_slice(b"1WRD\0\x01\x01\0"),
            2 => noise[..12].copy_from_slice(b"1WRD\0\x01\x01\0\xff\xff\xff\xff"),
            _ => {
                let security = PeerAuth::Hmac { secret: SECRET.to_vec(), accepted: None };
                handshake::dial_preamble(&mut stream, &security).await.unwrap();
                let proofs = Credentials::Secret { secret: SECRET, accepted: None, is_local: true };
                handshake::dial(&mut stream, &proofs, &AdmitAll(3), NodeId(1), TrafficClass::Data).await.unwrap();
            }
        }
        // Either side may hang up first.
        let _ = stream.write_all(&noise).await;
        let _ = stream.shutdown().await;
        let _ = stream.read_to_end(&mut Vec::new()).await;
    }
    assert_eq!(two.call(NodeId(1), request(TrafficClass::Data, vec![5])).await, Ok(vec![5].into()));
    one.stop().await;
    two.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_unauthenticated_connections_are_limited_and_timed_out() {
    let timing = LinkTiming { handshake: Duration::from_millis(300), ..LinkTiming::default() };
    let one = node(1, &[], timing).await;
    let address = one.local_addr().to_string();
    let mut silent = Vec::new();
    for _ in 0..UNAUTHENTICATED_MAX + 8 {
        silent.push(TcpStream::connect(&address).await.unwrap());
    }
    for mut stream in silent {
        // The connection has ended, whether it was reset or closed.
        let _ = timeout(WAIT_MAX, stream.read_to_end(&mut Vec::new())).await.expect("cut off");
    }
    let two = node(2, &[(1, address)], LinkTiming::default()).await;
    eventually("connected", || two.is_connected(NodeId(1))).await;
    one.stop().await;
    two.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn peer_connects_while_silent_connections_hold_all_places() {
    let one = node(1, &[], LinkTiming { handshake: 10 * WAIT_MAX, ..LinkTiming::default() }).await;
    let address = one.local_addr().to_string();
    let mut silent = Vec::new();
    for _ in 0..UNAUTHENTICATED_MAX {
        silent.push(TcpStream::connect(&address).await.unwrap());
    }
    let two = node(2, &[(1, address)], LinkTiming::default()).await;
    eventually("connected", || two.is_connected(NodeId(1))).await;
    let _ = timeout(WAIT_MAX, silent[0].read_to_end(&mut Vec::new())).await.expect("the oldest has made room");
    one.stop().await;
    two.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stop_fails_sent_calls_as_lost_and_new_calls_as_not_sent() {
    let (address, mut peer) = fake_peer().await;
    let links = node(1, &[(2, address)], LinkTiming::default()).await;
    let (data, _others) = accept_connections(&mut peer).await;
    eventually("connected", || links.is_connected(NodeId(2))).await;
    let sent = tokio::spawn(links.call(NodeId(2), request(TrafficClass::Data, vec![1])));
    data.peek(&mut [0]).await.unwrap();
    links.stop().await;
    assert!(matches!(sent.await.unwrap(), Err(CallError::Lost(_))));
    let after = links.call(NodeId(2), request(TrafficClass::Data, vec![1])).await;
    assert!(matches!(after, Err(CallError::NotSent(_))));
}
