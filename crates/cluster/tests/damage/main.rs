//! Damages a file of a stopped node, and starts the node again beside two healthy ones. Whatever the file and the damage,
//! it must become a voter again, with the state and the log of the others. If it does not report the damage, that must
//! be harmless: the node is started once more from a copy of the damaged files, without the others, and must have
//! everything that it had before.
//!
//! An ordinary run has a few trials; `cargo xtask test --thorough` runs many of each kind and prints a table.

#![allow(clippy::unwrap_used)]

mod log_output;
#[path = "../cluster/nodes.rs"]
#[allow(dead_code, reason = "shared with the other tests")]
mod nodes;
mod trial;

use std::collections::BTreeMap;

use fuzzing::cases;
use trial::{Damage, DamageTrials, Outcome};

/// Of each kind in an ordinary run.
const TRIALS: u32 = 10;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_damaged_file_is_noticed_or_harmless_and_the_node_comes_back() {
    let trials = u64::from(cases(TRIALS));
    log_output::capture();
    let mut damaged = DamageTrials::prepare().await;
    let mut table: BTreeMap<(Damage, &'static str), [u64; 3]> = BTreeMap::new();
    for seed in 0..trials {
        for damage in Damage::ALL {
            let (file, outcome) = damaged.trial(damage, seed).await;
            let row = table.entry((damage, file)).or_default();
            row[0] += 1;
            row[1] += u64::from(outcome == Outcome::Detected);
            row[2] += u64::from(outcome == Outcome::Harmless);
        }
    }
    let mut lines = String::from("| damage | file | trials | detected | harmless |\n|---|---|---|---|---|\n");
    for ((damage, file), [trials, detected, harmless]) in &table {
        lines += &format!("| {damage:?} | {file} | {trials} | {detected} | {harmless} |\n");
    }
    println!("{lines}");
    let run: u64 = table.values().map(|row| row[0]).sum();
    assert_eq!(run, trials * Damage::ALL.len() as u64);
    damaged.end().await;
}
