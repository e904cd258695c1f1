//! Free ports on the loopback address.

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

/// These ports are below Linux's ephemeral range, so an outgoing connection cannot take one before its server binds it, or while
/// the server is down.
const PORTS: Range<u16> = 20_000..32_000;
/// A process reserves this many ports at once and keeps them until it exits. Other processes may be looking for ports at the same
/// time, and a server that restarts needs its port back.
const BLOCK_SIZE: u16 = 50;

/// The ports that this process has reserved.
static RESERVED: Mutex<ReservedPorts> = Mutex::new(ReservedPorts { unused: 0..0, locks: Vec::new() });

struct ReservedPorts {
    /// The reserved ports that have not been handed out yet.
    unused: Range<u16>,
    locks: Vec<File>,
}

/// Returns a free port. No port is returned twice.
///
/// # Panics
///
/// If every port of the range is taken.
#[must_use]
pub fn free() -> u16 {
    free_range(1)
}

/// Returns the first of `count` consecutive free ports. No port is returned twice.
///
/// # Panics
///
/// If there are no such ports.
#[must_use]
pub fn free_range(count: u16) -> u16 {
    let mut reserved = RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
    loop {
        while reserved.unused.len() >= usize::from(count) {
            let first = reserved.unused.start;
            reserved.unused.start += count;
            if (first..first + count).all(|port| TcpListener::bind(loopback(port)).is_ok()) {
                return first;
            }
        }
        reserved.reserve_block();
    }
}

impl ReservedPorts {
    /// Reserves a block that no other process holds.
    fn reserve_block(&mut self) {
        // Each user has a separate directory, because one user cannot open another's lock files.
        let folder = std::env::temp_dir().join(format!("revolve-ports-{}", nix::unistd::geteuid()));
        std::fs::create_dir_all(&folder).expect("the temporary directory is writable");
        let (lock, first) = PORTS
            .step_by(usize::from(BLOCK_SIZE))
            .find_map(|first| {
                let lock = File::create(folder.join(first.to_string())).ok()?;
                lock.try_lock().is_ok().then_some((lock, first))
            })
            .unwrap_or_else(|| panic!("no free ports between {} and {}", PORTS.start, PORTS.end));
        self.locks.push(lock);
        self.unused = first..first + BLOCK_SIZE;
    }
}

/// `port` on the loopback address.
#[must_use]
pub fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn no_port_is_returned_twice() {
        let ports: HashSet<u16> = (0..50).map(|_| free()).collect();
        assert_eq!(ports.len(), 50);
        assert!(ports.iter().all(|port| PORTS.contains(port)));
    }
}
