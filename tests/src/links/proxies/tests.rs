use std::time::Duration;

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    time::{Instant, timeout},
};

use super::{Proxies, Route};
use crate::links::{Flow, LinkCondition, Party};

const FORWARD: Flow = Flow { from: Party::Node(1), to: Party::Node(2) };
/// The longest wait for data that must arrive. It is enough for a few bytes over loopback on a loaded machine.
const WAIT_MAX: Duration = Duration::from_secs(20);
/// How long to wait for data that must not arrive.
const SILENCE: Duration = Duration::from_millis(300);

struct Pair {
    proxies: Proxies,
    listener: TcpListener,
    dialler: TcpStream,
    acceptor: TcpStream,
}

/// A connection through a proxy.
async fn pair() -> Pair {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxies = Proxies::start(&[Route { flow: FORWARD, target: listener.local_addr().unwrap() }]);
    let mut dialler = TcpStream::connect(("127.0.0.1", proxies.port(FORWARD))).await.unwrap();
    let (mut acceptor, _) = timeout(WAIT_MAX, listener.accept()).await.unwrap().unwrap();
    // Until this arrives, the proxy may still be dialling.
    dialler.write_all(b"!").await.unwrap();
    arrives(&mut acceptor, b"!").await;
    Pair { proxies, listener, dialler, acceptor }
}

async fn arrives(at: &mut TcpStream, bytes: &[u8]) {
    let mut received = vec![0; bytes.len()];
    timeout(WAIT_MAX, at.read_exact(&mut received)).await.expect("it arrives").unwrap();
    assert_eq!(received, bytes);
}

async fn is_silent(at: &mut TcpStream) {
    assert!(timeout(SILENCE, at.read_u8()).await.is_err(), "nothing arrives, not even an end");
}

#[tokio::test]
async fn held_flow_buffers_data_until_healed_while_the_other_direction_works() {
    let mut pair = pair().await;
    pair.proxies.set(FORWARD, LinkCondition::hold());
    pair.dialler.write_all(b"there").await.unwrap();
    pair.acceptor.write_all(b"back").await.unwrap();
    arrives(&mut pair.dialler, b"back").await;
    is_silent(&mut pair.acceptor).await;
    assert_eq!(pair.proxies.counters()["bytes_held"], 5);
    pair.proxies.heal();
    arrives(&mut pair.acceptor, b"there").await;
}

#[tokio::test]
async fn held_flow_delays_the_close_of_a_connection() {
    let mut pair = pair().await;
    pair.proxies.set(FORWARD, LinkCondition::hold());
    drop(pair.dialler);
    is_silent(&mut pair.acceptor).await;
    pair.proxies.heal();
    assert_eq!(timeout(WAIT_MAX, pair.acceptor.read(&mut [0])).await.expect("it is told now").unwrap_or(0), 0);
}

#[tokio::test]
async fn held_connection_attempt_completes_after_healing_unless_the_client_gave_up() {
    let pair = pair().await;
    pair.proxies.set(FORWARD.reversed(), LinkCondition::hold());
    let mut patient = TcpStream::connect(("127.0.0.1", pair.proxies.port(FORWARD))).await.unwrap();
    let mut hasty = TcpStream::connect(("127.0.0.1", pair.proxies.port(FORWARD))).await.unwrap();
    patient.write_all(b"patient").await.unwrap();
    hasty.write_all(b"hasty").await.unwrap();
    drop(hasty);
    assert!(timeout(SILENCE, pair.listener.accept()).await.is_err());
    pair.proxies.heal();
    let (mut acceptor, _) = timeout(WAIT_MAX, pair.listener.accept()).await.unwrap().unwrap();
    arrives(&mut acceptor, b"patient").await;
    assert!(timeout(SILENCE, pair.listener.accept()).await.is_err());
}

#[tokio::test]
async fn reset_reaches_both_ends_as_connection_reset() {
    let mut pair = pair().await;
    pair.proxies.reset(FORWARD.reversed());
    for end in [&mut pair.dialler, &mut pair.acceptor] {
        let error = timeout(WAIT_MAX, end.read(&mut [0])).await.expect("it is told").unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
    }
    assert_eq!(pair.proxies.counters()["connections_reset"], 1);
}

#[tokio::test]
async fn reset_condition_resets_existing_and_new_connections() {
    let mut pair = pair().await;
    pair.proxies.set(FORWARD, LinkCondition::reset());
    assert!(timeout(WAIT_MAX, pair.dialler.read(&mut [0])).await.unwrap().is_err());
    let mut again = TcpStream::connect(("127.0.0.1", pair.proxies.port(FORWARD))).await.unwrap();
    assert!(timeout(WAIT_MAX, again.read(&mut [0])).await.unwrap().is_err());
}

#[tokio::test]
async fn a_half_closed_flow_ends_and_the_other_direction_goes_on() {
    let mut pair = pair().await;
    pair.dialler.write_all(b"before").await.unwrap();
    arrives(&mut pair.acceptor, b"before").await;
    pair.proxies.half_close(FORWARD);
    assert_eq!(timeout(WAIT_MAX, pair.acceptor.read(&mut [0])).await.unwrap().unwrap(), 0);
    pair.acceptor.write_all(b"still").await.unwrap();
    arrives(&mut pair.dialler, b"still").await;
}

#[tokio::test]
async fn delay_and_bandwidth_limit_slow_data_by_at_least_the_configured_amount() {
    const DELAY: Duration = Duration::from_millis(200);
    let mut pair = pair().await;
    pair.proxies.set(FORWARD, LinkCondition { delay: DELAY, ..LinkCondition::default() });
    let began = Instant::now();
    pair.dialler.write_all(b"late").await.unwrap();
    arrives(&mut pair.acceptor, b"late").await;
    assert!(began.elapsed() >= DELAY);

    pair.proxies.set(FORWARD, LinkCondition { bytes_per_s: Some(10_000), ..LinkCondition::default() });
    let began = Instant::now();
    pair.dialler.write_all(&[7; 5000]).await.unwrap();
    arrives(&mut pair.acceptor, &[7; 5000]).await;
    assert!(began.elapsed() >= Duration::from_millis(400), "half a second less the last pause");
    assert_eq!(pair.proxies.counters()["bytes_slowed"], 5004);
}

#[tokio::test]
async fn a_delay_costs_no_throughput() {
    const DELAY: Duration = Duration::from_millis(300);
    const CHUNKS: usize = 20;
    let mut pair = pair().await;
    pair.proxies.set(FORWARD, LinkCondition { delay: DELAY, ..LinkCondition::default() });
    let began = Instant::now();
    for _ in 0..CHUNKS {
        pair.dialler.write_all(&[7; 100]).await.unwrap();
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    arrives(&mut pair.acceptor, &[7; 100 * CHUNKS]).await;
    assert!(began.elapsed() < DELAY * CHUNKS as u32 / 2, "one after the other they would take six seconds");
}

#[tokio::test]
async fn a_corrupting_flow_changes_as_many_bytes_as_it_counts() {
    const SENT: usize = 1 << 20;
    let pair = pair().await;
    pair.proxies.set(FORWARD, LinkCondition { corrupt_per_1000: 500, ..LinkCondition::default() });
    let Pair { proxies, mut dialler, mut acceptor, .. } = pair;
    let sending = tokio::spawn(async move {
        dialler.write_all(&vec![0; SENT]).await.unwrap();
        dialler
    });
    let mut received = vec![0; SENT];
    timeout(WAIT_MAX, acceptor.read_exact(&mut received)).await.expect("all of it arrives").unwrap();
    sending.await.unwrap();
    let changed = received.iter().filter(|byte| **byte != 0).count() as u64;
    assert!(changed > 0);
    assert_eq!(proxies.counters()["bytes_corrupted"], changed);
}

#[tokio::test]
async fn connections_to_a_node_that_is_down_are_refused() {
    let mut pair = pair().await;
    let port = pair.proxies.port(FORWARD);
    pair.proxies.down(FORWARD.to);
    let refused = timeout(WAIT_MAX, async { while TcpStream::connect(("127.0.0.1", port)).await.is_ok() {} });
    refused.await.expect("the listener goes away");
    pair.proxies.up(FORWARD.to);
    let taken = timeout(WAIT_MAX, async { while TcpStream::connect(("127.0.0.1", port)).await.is_err() {} });
    taken.await.expect("it listens again");
}
