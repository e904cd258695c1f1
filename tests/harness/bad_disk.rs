//! Disk fault injection. Every node runs with a preloaded library that makes calls on its data directory fail, stall or run out
//! of space. A test can change the faults between any two calls.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};

use volatile::orders::{Call, Fate, Order, Orders, Room};

use crate::{Cluster, surroundings};

/// Returns rules that fail or stall calls on files whose path within the data directory starts with `below`.
#[must_use]
pub fn fault_rules(call: Call, fate: Fate, below: &str) -> Orders {
    Orders { orders: vec![Order { call, fate, below: below.into() }], room: None }
}

/// Returns rules that let the node write only `bytes` more bytes.
#[must_use]
pub fn limit_free_space(bytes: u64) -> Orders {
    static NUMBER: AtomicU64 = AtomicU64::new(1);
    let room = Room { number: NUMBER.fetch_add(1, Ordering::Relaxed), bytes };
    Orders { orders: Vec::new(), room: Some(room) }
}

/// Sets the fault rules of a node's disk. The cluster must be set up with `bad_disks`. The default rules inject no faults.
///
/// # Panics
///
/// If the rules cannot be written.
pub fn set_disk_rules(cluster: &Cluster, id: u64, orders: &Orders) {
    let path = rules_path(cluster.folder(), id);
    let temporary = path.with_extension("draft");
    // Replace the file atomically, because the node may read it at any moment.
    fs::write(&temporary, orders.to_string()).expect("the test directory is writable");
    fs::rename(temporary, path).expect("the test directory is writable");
}

/// Makes a node's command preload the fault injection library.
pub(crate) fn command(command: &mut Command, cluster: &Path, id: u64) {
    // The library compares this path with paths from the kernel, in which symbolic links are resolved.
    let cluster = fs::canonicalize(cluster).expect("the test directory is writable");
    command
        .env("LD_PRELOAD", surroundings::volatile_layer())
        .env(volatile::FOLDER_VARIABLE, cluster.join(format!("node-{id}")))
        .env(volatile::ORDERS_VARIABLE, rules_path(&cluster, id));
}

fn rules_path(cluster: &Path, id: u64) -> PathBuf {
    cluster.join(format!("node-{id}.orders"))
}
