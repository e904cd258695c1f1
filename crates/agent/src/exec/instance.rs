//! Chooses the name under which a replica acknowledges.

use std::{
    hash::{DefaultHasher, Hash, Hasher as _},
    io,
    os::unix::net::UnixDatagram,
};

use crate::{AgentError, host_name};

pub struct InstanceName {
    pub name: String,
    /// Stops other replicas on this host from choosing the name. The kernel releases it when this process exits.
    _reservation: Option<UnixDatagram>,
}

impl InstanceName {
    pub const fn explicit(name: String) -> Self {
        Self { name, _reservation: None }
    }

    /// Reserves the hostname, or `HOST-2`, `HOST-3` and so on for further replicas of the same `service`. Replicas
    /// with the same name would share a turn and restart together. A replacement replica reuses the freed name.
    pub fn reserve(service: &impl Hash) -> Result<Self, AgentError> {
        let host = host_name()?;
        let mut number = 1;
        loop {
            let name = if number == 1 { host.clone() } else { format!("{host}-{number}") };
            let mut hasher = DefaultHasher::new();
            (service, &name).hash(&mut hasher);
            match bind_abstract(&format!("revolve-instance-{:x}", hasher.finish())) {
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => number += 1,
                // A sandbox may forbid Unix sockets.
                reservation => return Ok(Self { name, _reservation: reservation.ok() }),
            }
        }
    }
}

#[cfg(target_os = "linux")]
fn bind_abstract(name: &str) -> io::Result<UnixDatagram> {
    use std::os::{linux::net::SocketAddrExt as _, unix::net::SocketAddr};
    UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(name)?)
}

#[cfg(not(target_os = "linux"))]
fn bind_abstract(_: &str) -> io::Result<UnixDatagram> {
    Err(io::ErrorKind::Unsupported.into())
}
