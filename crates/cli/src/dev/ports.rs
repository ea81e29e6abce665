//! Finds free ports for a cluster, and keeps another `onceward dev` from choosing the same ones.

use std::{
    net::{Ipv4Addr, UdpSocket},
    process,
};

use crate::{error::CliError, local};

/// The number of ports in which ten clusters fit, with those for peers, gates and Envoy.
const BLOCK_SIZE: usize = 400;

/// Returns the first ports of ten clusters that share no port.
pub(super) fn first_ports_in_block(start: u16) -> impl Iterator<Item = u16> {
    (start..start + 100).step_by(10)
}

/// Returns first ports below those that the system gives to outgoing connections. Each process begins elsewhere, so that
/// late calls to a cluster that has just stopped don't reach the next one.
pub(super) fn any_first_ports() -> Vec<u16> {
    let mut ports: Vec<u16> = (10_001..19_600).step_by(BLOCK_SIZE).flat_map(first_ports_in_block).collect();
    let start = process::id() as usize % ports.len();
    ports.rotate_left(start);
    ports
}

/// Reserves the ports of the first of these clusters whose ports are free.
pub(super) fn reserve_first_free(nodes: u16, first_ports: Vec<u16>) -> Result<(u16, UdpSocket), CliError> {
    first_ports.iter().find_map(|&port| Some((port, reserve_ports(nodes, port).ok()?))).ok_or_else(|| {
        CliError::new(format!("all ports from {} are in use", first_ports[0])).with_advice("Choose others with --port.")
    })
}

/// Reserves a cluster's ports, or returns one that another program uses. Two commands that start at the same moment
/// would both find the TCP ports free, but only one of them can bind the UDP port, which no node uses.
pub(super) fn reserve_ports(nodes: u16, first: u16) -> Result<UdpSocket, u16> {
    let reservation = UdpSocket::bind((Ipv4Addr::LOCALHOST, first)).map_err(|_| first)?;
    local::port_in_use(nodes, first).map_or(Ok(reservation), Err)
}
