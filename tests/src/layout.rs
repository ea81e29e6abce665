//! Where the nodes of a cluster listen, and at which addresses nodes, clients and observers find them on each kind of
//! network.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use crate::{
    client::ApiClient,
    config::{NodeAddress, TOKEN},
    links::{Flow, Namespaces, Network, NetworkKind, Party, Proxies, Route, namespaces},
    ports::free_port,
};

pub struct Layout {
    /// Where the nodes listen.
    pub addresses: Vec<NodeAddress>,
    pub network: Option<Network>,
}

impl Layout {
    pub fn new(kind: NetworkKind, nodes: u16) -> Layout {
        let ids = 1..=nodes;
        let on_loopback = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let free = |id| NodeAddress {
            id,
            http: on_loopback(free_port()),
            peer: on_loopback(free_port()),
            gate: on_loopback(free_port()),
        };
        match kind {
            NetworkKind::Direct => Layout { addresses: ids.map(free).collect(), network: None },
            NetworkKind::Proxies => {
                let addresses: Vec<NodeAddress> = ids.map(free).collect();
                let proxies = Proxies::start(&routes(&addresses));
                Layout { addresses, network: Some(Network::Proxies(proxies)) }
            }
            NetworkKind::Namespaces => {
                let made = Namespaces::start(nodes);
                let at = |id, port| SocketAddr::from((made.node_address(id), port));
                let addresses = ids.map(|id| NodeAddress {
                    id,
                    http: at(id, namespaces::HTTP_PORT),
                    peer: at(id, namespaces::PEER_PORT),
                    gate: at(id, namespaces::GATE_PORT),
                });
                Layout { addresses: addresses.collect(), network: Some(Network::Namespaces(made)) }
            }
        }
    }

    /// The addresses at which a node dials its peers, together with its own.
    pub fn as_seen_by(&self, id: u16) -> Vec<NodeAddress> {
        let mut seen = self.addresses.clone();
        if let Some(Network::Proxies(proxies)) = &self.network {
            for address in seen.iter_mut().filter(|address| address.id != id) {
                address.peer.set_port(proxies.port(Flow::between_nodes(id, address.id)));
            }
        }
        seen
    }

    /// The address at which clients can listen for connections from nodes.
    pub fn clients_address(&self) -> Ipv4Addr {
        match &self.network {
            Some(Network::Namespaces(made)) => made.clients_address(),
            Some(Network::Proxies(_)) | None => Ipv4Addr::LOCALHOST,
        }
    }

    /// A client over a link that never fails.
    pub fn observer(&self, id: u16) -> ApiClient {
        let url = self.url(id);
        match &self.network {
            Some(Network::Namespaces(made)) => ApiClient::with_token(url, TOKEN, IpAddr::V4(made.observers_address())),
            Some(Network::Proxies(_)) | None => ApiClient::new(url),
        }
    }

    /// A client over a link that can fail, if the network has such links.
    pub fn client(&self, id: u16) -> ApiClient {
        match &self.network {
            Some(Network::Namespaces(made)) => {
                ApiClient::with_token(self.url(id), TOKEN, IpAddr::V4(made.clients_address()))
            }
            Some(Network::Proxies(proxies)) => {
                let port = proxies.port(Flow::new(Party::Clients, Party::Node(id)));
                ApiClient::new(format!("http://127.0.0.1:{port}"))
            }
            None => ApiClient::new(self.url(id)),
        }
    }

    /// Returns a client for a node's gates, over a link that never fails. It has no token.
    pub fn gate(&self, id: u16) -> ApiClient {
        ApiClient::new(format!("http://{}", self.addresses[usize::from(id) - 1].gate))
    }

    fn url(&self, id: u16) -> String {
        format!("http://{}", self.addresses[usize::from(id) - 1].http)
    }
}

/// The routes of a cluster: each node dials every other one, and clients dial all nodes.
fn routes(addresses: &[NodeAddress]) -> Vec<Route> {
    let mut routes = Vec::new();
    for to in addresses {
        routes.push(Route { flow: Flow::new(Party::Clients, Party::Node(to.id)), target: to.http });
        for from in addresses.iter().filter(|from| from.id != to.id) {
            routes.push(Route { flow: Flow::between_nodes(from.id, to.id), target: to.peer });
        }
    }
    routes
}
