//! Free ports on the loopback address.

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

/// Below the range from which Linux takes the ports of outgoing connections, so that none of those takes a port
/// between the moment it was found free and the moment its server listens, or while the server is down.
const PORTS: Range<u16> = 20_000..32_000;
/// So many are taken at once by a process, and kept until it ends: another one may look for ports at the same time, and a
/// server that is down for a while has to find its own again.
const BLOCK: u16 = 50;

/// What this process has taken.
static TAKEN: Mutex<Taken> = Mutex::new(Taken { left: 0..0, locks: Vec::new() });

struct Taken {
    /// Not given to anybody yet.
    left: Range<u16>,
    locks: Vec<File>,
}

/// A port on which nothing listens, never the same twice.
///
/// # Panics
///
/// When every port of the range is taken.
#[must_use]
pub fn free() -> u16 {
    free_range(1)
}

/// The first of `count` neighbouring ports on which nothing listens, none of them given twice.
///
/// # Panics
///
/// When there are no such ports.
#[must_use]
pub fn free_range(count: u16) -> u16 {
    let mut taken = TAKEN.lock().unwrap_or_else(PoisonError::into_inner);
    loop {
        while taken.left.len() >= usize::from(count) {
            let first = taken.left.start;
            taken.left.start += count;
            if (first..first + count).all(|port| TcpListener::bind(loopback(port)).is_ok()) {
                return first;
            }
        }
        taken.more();
    }
}

impl Taken {
    /// Takes a block that no other process has.
    fn more(&mut self) {
        // A directory for each user, who could not open the lock files of another.
        let folder = std::env::temp_dir().join(format!("revolve-ports-{}", nix::unistd::geteuid()));
        std::fs::create_dir_all(&folder).expect("the folder for temporary files can be written");
        let (lock, first) = PORTS
            .step_by(usize::from(BLOCK))
            .find_map(|first| {
                let lock = File::create(folder.join(first.to_string())).ok()?;
                lock.try_lock().is_ok().then_some((lock, first))
            })
            .unwrap_or_else(|| panic!("no free ports between {} and {}", PORTS.start, PORTS.end));
        self.locks.push(lock);
        self.left = first..first + BLOCK;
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
    fn no_port_is_given_twice() {
        let ports: HashSet<u16> = (0..50).map(|_| free()).collect();
        assert_eq!(ports.len(), 50);
        assert!(ports.iter().all(|port| PORTS.contains(port)));
    }
}
