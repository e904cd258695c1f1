//! Simulates power cuts. Every node runs with a preloaded library that journals the changes to its data directory. After all
//! nodes are killed, each directory is rewritten to what a disk might have held: everything that was synced, and a part of the
//! rest that the seed determines.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use volatile::{Disk, Fate, Image};

use crate::{Cluster, surroundings};

/// Controls the power of a cluster that was set up with volatile disks.
#[derive(Debug, Default)]
pub struct Power {
    /// What each disk held when the power was last switched on.
    disks: BTreeMap<u64, Image>,
}

impl Power {
    /// The total size in bytes of the nodes' journals since the power was switched on.
    #[must_use]
    pub fn journal_bytes(cluster: &Cluster) -> u64 {
        let journals = cluster.running().into_iter().map(|id| journal(cluster.folder(), id));
        journals.filter_map(|journal| fs::metadata(journal).ok()).map(|found| found.len()).sum()
    }

    /// Kills all nodes and discards unsynced writes as the seed determines. Returns what happened to each disk.
    ///
    /// # Panics
    ///
    /// If a node's directory does not match its journal. The library has then missed a call, and the test would prove nothing.
    pub fn cut(&mut self, cluster: &mut Cluster, seed: u64) -> BTreeMap<u64, Fate> {
        let nodes = cluster.running();
        // Suspend all nodes before waiting for any of them, so that the power fails everywhere at once.
        for id in &nodes {
            cluster.pause_node(*id);
        }
        for id in &nodes {
            cluster.kill_node(*id);
        }
        nodes.into_iter().map(|id| (id, self.cut_disk(cluster.folder(), id, seed))).collect()
    }

    fn cut_disk(&mut self, cluster: &Path, id: u64, seed: u64) -> Fate {
        // Each node gets a different seed, which also differs from the seeds of the next cut.
        let seed = seed.wrapping_mul(1_000).wrapping_add(id);
        let (folder, journal) = (data(cluster, id), journal(cluster, id));
        let mut disk = Disk::new(&folder, self.disks.remove(&id).unwrap_or_default());
        let records = fs::read(&journal).expect("the node has kept a journal");
        disk.replay(&records);
        let found = Image::read(&folder).expect("the node's directory is accessible");
        // A call may have completed without being journaled when the node was killed. It affects one path, or two if it is a
        // rename.
        let differences = disk.current().differences(&found);
        assert!(differences.len() <= 2, "the journal is missing node {id}'s changes to {differences:?}");
        let fate = Fate::drawn(seed);
        let surviving = disk.cut(fate, seed);
        surviving.write(&folder).expect("the node's directory is accessible");
        fs::remove_file(journal).expect("the node's journal");
        self.disks.insert(id, surviving);
        fate
    }
}

/// Makes a node's command preload the journaling library.
pub(crate) fn preload_journaling(command: &mut Command, cluster: &Path, id: u64) {
    // Create the directory up front, because the node does not guarantee that its creation is durable.
    fs::create_dir_all(data(cluster, id)).expect("the test directory is writable");
    command
        .env("LD_PRELOAD", surroundings::volatile_layer())
        .env(volatile::FOLDER_VARIABLE, data(cluster, id))
        .env(volatile::JOURNAL_VARIABLE, journal(cluster, id));
}

fn data(cluster: &Path, id: u64) -> PathBuf {
    // The library compares this path with paths from the kernel, in which symbolic links are resolved.
    fs::canonicalize(cluster).expect("the test directory is writable").join(format!("node-{id}"))
}

fn journal(cluster: &Path, id: u64) -> PathBuf {
    cluster.join(format!("node-{id}.journal"))
}
