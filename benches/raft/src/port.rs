//! Free ports on the loopback address.

use std::net::{Ipv4Addr, TcpListener};
use std::ops::Range;
use std::sync::atomic::{AtomicU16, Ordering};

use anyhow::{Context, Result};

/// These ports are below Linux's ephemeral range, so that an outgoing connection cannot take the port of a server that is briefly
/// down.
const PORTS: Range<u16> = 20_000..32_000;

static OFFSET: AtomicU16 = AtomicU16::new(0);

/// Returns a free port, never the same one twice in a process.
pub fn free() -> Result<u16> {
    let size = PORTS.end - PORTS.start;
    let start = u16::try_from(std::process::id() * 97 % u32::from(size))?;
    (0..size)
        .map(|_| PORTS.start + (start + OFFSET.fetch_add(1, Ordering::Relaxed) % size) % size)
        .find(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok())
        .context("no port is free")
}
