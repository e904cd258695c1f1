//! The network between the nodes of a cluster, in which each direction of a link can be cut separately.
//!
//! Network namespaces can simulate any partition: packets from one node to another are dropped, whichever side opened the
//! connection. They require root and iproute2. Proxies need no privileges: each ordered pair of nodes has a proxy that can hold
//! back the bytes of one direction. Proxies are less realistic because the kernel still acknowledges what the proxy has
//! received. Nothing is retransmitted, no connection times out for lack of acknowledgements, and bytes are delayed but never
//! lost.

mod namespaces;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use revolve_client::Options;

use crate::{Proxy, port};
use namespaces::Namespaces;

/// How the nodes are connected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Wiring {
    /// Directly over the loopback interface, which cannot be cut.
    #[default]
    Direct,
    /// A proxy for every ordered pair of nodes.
    Proxied,
    /// Each node in its own network namespace, with a router between them. Clients then need TLS.
    Namespaces,
}

impl Wiring {
    /// The wiring with the most realistic partitions that this process has the privileges for.
    #[must_use]
    pub fn cuttable() -> Self {
        if Namespaces::are_available() { Self::Namespaces } else { Self::Proxied }
    }
}

/// The addresses of the nodes and the links between them. Dropping it removes the links.
#[derive(Debug)]
pub struct Network {
    addresses: BTreeMap<u64, NodeAddresses>,
    links: Links,
}

/// The addresses on which a node listens.
#[derive(Clone, Copy, Debug)]
struct NodeAddresses {
    client: SocketAddr,
    peer: SocketAddr,
}

#[derive(Debug)]
enum Links {
    Direct,
    /// Keyed by the ids of the connecting node and the accepting node.
    Proxied(BTreeMap<(u64, u64), Proxy>),
    Namespaces(Namespaces),
}

impl Network {
    /// Creates the links between nodes 1 to `nodes`. Any files that they need are written to `directory`.
    pub(crate) async fn create(wiring: Wiring, nodes: u64, directory: &Path) -> Self {
        let loopback =
            || NodeAddresses { client: port::loopback(port::free()), peer: port::loopback(port::free()) };
        let ids = 1..=nodes;
        match wiring {
            Wiring::Direct => {
                Self { addresses: ids.map(|id| (id, loopback())).collect(), links: Links::Direct }
            }
            Wiring::Proxied => {
                let addresses: BTreeMap<u64, NodeAddresses> = ids.map(|id| (id, loopback())).collect();
                let mut proxies = BTreeMap::new();
                for from in addresses.keys() {
                    for (to, node_addresses) in addresses.iter().filter(|(to, _)| *to != from) {
                        proxies.insert((*from, *to), Proxy::start(node_addresses.peer).await);
                    }
                }
                Self { addresses, links: Links::Proxied(proxies) }
            }
            Wiring::Namespaces => {
                let namespaces = Namespaces::create(nodes, directory);
                let node_addresses = |id| NodeAddresses {
                    client: namespaces.address(id, port::free()),
                    peer: namespaces.address(id, port::free()),
                };
                Self {
                    addresses: ids.map(|id| (id, node_addresses(id))).collect(),
                    links: Links::Namespaces(namespaces),
                }
            }
        }
    }

    /// Blocks all traffic from `from` to `to`. The other direction is not affected.
    ///
    /// # Panics
    ///
    /// Panics if the wiring cannot be cut.
    pub fn cut(&self, from: u64, to: u64) {
        match &self.links {
            Links::Direct => panic!("the loopback cannot be cut: choose another wiring"),
            Links::Proxied(proxies) => {
                // One proxy carries what `from` sends on connections that it opened, the other on connections that it accepted.
                let (out, back) = (&proxies[&(from, to)], &proxies[&(to, from)]);
                out.hold_requests();
                back.hold_replies();
            }
            Links::Namespaces(namespaces) => namespaces.cut(from, to),
        }
    }

    /// Restores all links.
    pub fn heal(&self) {
        match &self.links {
            Links::Direct => {}
            Links::Proxied(proxies) => proxies.values().for_each(Proxy::pass),
            Links::Namespaces(namespaces) => namespaces.heal(),
        }
    }

    pub(crate) fn client(&self, id: u64) -> SocketAddr {
        self.addresses[&id].client
    }

    pub(crate) fn peer(&self, id: u64) -> SocketAddr {
        self.addresses[&id].peer
    }

    /// The peer addresses to configure on node `id`.
    pub(crate) fn peers_of(&self, id: u64) -> BTreeMap<u64, SocketAddr> {
        let address = |(other, node_addresses): (&u64, &NodeAddresses)| match &self.links {
            Links::Proxied(proxies) if *other != id => (*other, proxies[&(id, *other)].address()),
            Links::Direct | Links::Proxied(_) | Links::Namespaces(_) => (*other, node_addresses.peer),
        };
        self.addresses.iter().map(address).collect()
    }

    /// Wraps the command so that it runs in the network of node `id`.
    pub(crate) fn wrap_command(&self, id: u64, command: Command) -> Command {
        match &self.links {
            Links::Direct | Links::Proxied(_) => command,
            Links::Namespaces(namespaces) => namespaces.wrap_command(id, &command),
        }
    }

    pub(crate) fn url(&self, id: u64) -> String {
        let scheme = if self.tls().is_some() { "https" } else { "http" };
        format!("{scheme}://{}", self.client(id))
    }

    /// Makes the options trust the certificate of the client ports, if there is one.
    pub(crate) fn with_trusted_ca(&self, options: Options) -> Options {
        match self.ca_file() {
            Some(file) => {
                options.ca(std::fs::read_to_string(file).expect("failed to read the cluster's certificate"))
            }
            None => options,
        }
    }

    /// The file with the certificate that clients must trust.
    pub(crate) fn ca_file(&self) -> Option<PathBuf> {
        self.tls().map(|(certificate, _)| certificate)
    }

    /// The files with the certificate and key of the client ports.
    pub(crate) fn tls(&self) -> Option<(PathBuf, PathBuf)> {
        match &self.links {
            Links::Direct | Links::Proxied(_) => None,
            Links::Namespaces(namespaces) => Some(namespaces.tls()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    /// Long enough for a byte that is forwarded by mistake to arrive.
    const SILENCE_PERIOD: Duration = Duration::from_millis(200);
    /// The timeout for a forwarded byte, generous enough for a busy host.
    const TIMEOUT: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn a_proxied_cut_blocks_one_direction_whichever_node_connected() {
        let directory = tempfile::tempdir().unwrap();
        let network = Network::create(Wiring::Proxied, 2, directory.path()).await;
        let (mut one, mut two) = (connect_nodes(&network, 1, 2).await, connect_nodes(&network, 2, 1).await);

        network.cut(1, 2);
        // Node 1 has the first end of the first connection and the second end of the other.
        assert_held_back(&mut one.0, &mut one.1).await;
        assert_delivered(&mut one.1, &mut one.0).await;
        assert_delivered(&mut two.0, &mut two.1).await;
        assert_held_back(&mut two.1, &mut two.0).await;

        network.heal();
        assert_eq!(
            (one.1.read_u8().await.unwrap(), two.0.read_u8().await.unwrap()),
            (7, 7),
            "held bytes should be delayed, not lost"
        );
        assert_delivered(&mut one.0, &mut one.1).await;
        assert_delivered(&mut two.1, &mut two.0).await;
    }

    /// Connects one node to another, and returns both ends.
    async fn connect_nodes(network: &Network, from: u64, to: u64) -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind(network.peer(to)).await.unwrap();
        let opened = TcpStream::connect(network.peers_of(from)[&to]).await.unwrap();
        (opened, listener.accept().await.unwrap().0)
    }

    async fn assert_delivered(sender: &mut TcpStream, receiver: &mut TcpStream) {
        sender.write_u8(7).await.unwrap();
        tokio::time::timeout(TIMEOUT, receiver.read_u8()).await.expect("the byte should arrive").unwrap();
    }

    async fn assert_held_back(sender: &mut TcpStream, receiver: &mut TcpStream) {
        sender.write_u8(7).await.unwrap();
        tokio::time::timeout(SILENCE_PERIOD, receiver.read_u8())
            .await
            .expect_err("the byte should be held back");
    }
}
