//! The sockets of a node, which the caller opens before starting it.

use std::{io, net::SocketAddr};

use node::config::NodeConfig;
use tokio::net::{TcpListener, TcpSocket};

use super::error::ServerError;

#[derive(Debug)]
pub struct NodeListeners {
    /// Bound but not listening until the node is ready, so that clients fail over to the next node immediately.
    pub client: TcpSocket,
    pub peer: TcpListener,
}

impl NodeListeners {
    pub async fn bind(config: &NodeConfig) -> Result<Self, ServerError> {
        let failed = |address| move |source| ServerError::Listen { address, source };
        let (client, peer) = (config.listen.client, config.listen.peer);
        Ok(Self {
            client: reserve_port(client).map_err(failed(client))?,
            peer: TcpListener::bind(peer).await.map_err(failed(peer))?,
        })
    }
}

/// Binds a port without listening on it yet.
pub fn reserve_port(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // Allow binding while connections of a previous process are still in TIME_WAIT.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use tokio::net::TcpStream;

    use super::*;

    #[tokio::test]
    async fn connections_are_refused_until_the_node_listens() {
        let reserved = reserve_port((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let address = reserved.local_addr().unwrap();
        let early = TcpStream::connect(address).await.map_err(|error| error.kind());
        assert_eq!(early.err(), Some(io::ErrorKind::ConnectionRefused));
        let _listener = reserved.listen(1).unwrap();
        assert!(TcpStream::connect(address).await.is_ok());
        let taken = reserve_port(address).map_err(|error| error.kind());
        assert_eq!(taken.err(), Some(io::ErrorKind::AddrInUse));
    }
}
