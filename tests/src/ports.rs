//! Ports for the nodes of a test. A node keeps its port while it is down. So the ports are below the range from which
//! the system takes local ports for outgoing connections: a peer that dials a dead node must not occupy its port.

use std::{
    mem,
    net::{Ipv4Addr, TcpListener, UdpSocket},
    sync::atomic::{AtomicU32, Ordering},
};

const FIRST: u16 = 20_000;
/// By default, the ephemeral range of Linux begins at 32768.
const COUNT: u32 = 12_000;
/// A multiplier that spreads the ports of processes with consecutive ids, such as parallel runs. It is 2^32 divided by
/// the golden ratio.
const SPREAD: u32 = 2_654_435_769;

/// Returns a free loopback port, another one for each call. This process holds the UDP port of the same number until it
/// exits, so that no other test takes the port while its node is down.
pub fn free_port() -> u16 {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let start = std::process::id().wrapping_mul(SPREAD);
    for _ in 0..COUNT {
        let port = FIRST + (start.wrapping_add(NEXT.fetch_add(1, Ordering::Relaxed)) % COUNT) as u16;
        if let Ok(reservation) = UdpSocket::bind((Ipv4Addr::LOCALHOST, port))
            && TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
        {
            mem::forget(reservation);
            return port;
        }
    }
    panic!("no free port from {FIRST} to {}", u32::from(FIRST) + COUNT - 1);
}
