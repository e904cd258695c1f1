//! What the tests of a running node share.

use std::net::{Ipv4Addr, SocketAddr};

use provider_registry as _;
use server::{
    config::NodeConfig,
    init::{InitPlan, NodeAddresses, init},
    node::{NodeListeners, Server, reserve_port},
};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

/// Starts a single-node cluster, and also returns its client address.
pub async fn start_node(dir: &std::path::Path) -> (SocketAddr, Server) {
    // Bind the ports first, so that no other process takes them.
    let any = (Ipv4Addr::LOCALHOST, 0);
    let listeners = NodeListeners {
        client: reserve_port(any.into()).unwrap(),
        peer: TcpListener::bind(any).await.unwrap(),
    };
    let address = listeners.client.local_addr().unwrap();
    let addresses = NodeAddresses { client: address, peer: listeners.peer.local_addr().unwrap() };
    let root = server::root_key::NewRootKeyFile::plain(server::root_key::RootKey::generate());
    init(&InitPlan { dir: dir.to_owned(), nodes: vec![addresses] }, &root).unwrap();
    let config = NodeConfig::load(&dir.join("node-1.toml")).unwrap();
    (address, Server::start(config, listeners, CancellationToken::new()).await.unwrap())
}
