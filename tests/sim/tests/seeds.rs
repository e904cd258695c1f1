//! Checks that the invariants hold for many seeds and that each seed is deterministic.

#![allow(clippy::unwrap_used)]

mod worlds;

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::atomic::{AtomicU64, Ordering},
    thread,
};

use fuzzing::cases;
use worlds::{BACKUP_SEEDS, FIRST_SEEDS, MISHAP_SEEDS};

/// The number of worlds in the suite `scale`.
const SEEDS: u32 = 40;
/// The membership faults that must occur in some of the runs.
const MEMBERSHIP_FAULTS: [&str; 6] = [
    "membership-change",
    "node-let-in",
    "node-promoted",
    "node-turned-out",
    "leader-turned-out",
    "leader-crash-in-a-change",
];
/// The number of extended worlds in an ordinary run, and the situations that must occur in them.
const EXTENDED_SEEDS: u32 = 3;
/// A further world, with a revocation during a job.
const RARE_SITUATIONS_SEED: u64 = sim::EXTENDED_FROM + 4;
const SITUATIONS: [&str; 12] = [
    "window-defers",
    "freeze-defers",
    "job-defers",
    "job-extends-overlap",
    "job-expires",
    "revocation-while-closed",
    "revocation-during-a-job",
    "worker-answers",
    "worker-lost-in-a-call",
    "abort-spares-an-unadopted-login",
    "abort-spares-the-admin",
    "consumer-switches-user",
];
/// The same for worlds with key rings.
const KEY_RING_SEEDS: u32 = 1;
/// The first world that has all of these situations.
const FIRST_KEY_RING_SEED: u64 = sim::KEY_RINGS_FROM + 3;
const KEY_RING_SITUATIONS: [&str; 5] =
    ["signer-switches-key", "signer-switches-back", "key-dropped", "key-revoked", "data-reencrypted"];
/// The same for worlds with long mishaps.
const MISHAP_SITUATIONS: [&str; 3] =
    ["renewal-without-consumer", "replacement-beside-a-broken-host", "rollout-halts"];

#[test]
fn invariants_hold_for_the_first_seeds() {
    assert_seeds_pass(FIRST_SEEDS);
}

#[test]
fn invariants_hold_with_windows_freezes_jobs_remote_workers_and_unadopted_logins() {
    let mut reports =
        assert_seeds_pass(sim::EXTENDED_FROM..sim::EXTENDED_FROM + u64::from(cases(EXTENDED_SEEDS)));
    reports.extend(assert_seeds_pass(RARE_SITUATIONS_SEED..RARE_SITUATIONS_SEED + 1));
    assert_situations_occur(&reports, &SITUATIONS);
}

#[test]
fn no_signer_uses_a_key_that_a_required_verifier_lacks() {
    let reports =
        assert_seeds_pass(FIRST_KEY_RING_SEED..FIRST_KEY_RING_SEED + u64::from(cases(KEY_RING_SEEDS)));
    assert_situations_occur(&reports, &KEY_RING_SITUATIONS);
}

#[test]
fn one_broken_party_does_not_take_the_healthy_ones_down() {
    let reports = assert_seeds_pass(scaled(MISHAP_SEEDS));
    assert_situations_occur(&reports, &MISHAP_SITUATIONS);
}

#[test]
fn losing_every_disk_loses_no_value() {
    let reports = assert_seeds_pass(scaled(BACKUP_SEEDS));
    assert_situations_occur(&reports, &["archive-fails", "restore-has-the-value"]);
}

/// Continues the range in a thorough run.
fn scaled(seeds: Range<u64>) -> Range<u64> {
    seeds.start..seeds.start + (seeds.end - seeds.start) * u64::from(cases(1))
}

fn assert_situations_occur(reports: &[sim::SimReport], expected: &[&str]) {
    let situations: Vec<_> = reports.iter().map(|report| &report.stats.situations).collect();
    for situation in expected {
        assert!(
            situations.iter().any(|counts| counts.contains_key(situation)),
            "{situation} never occurs: {situations:#?}"
        );
    }
}

#[test]
fn the_same_seed_gives_the_same_trace_byte_for_byte() {
    let is_thorough = cases(SEEDS) > SEEDS;
    let mut hashes = std::collections::BTreeSet::new();
    let seeds: &[u64] = if is_thorough { &[1, 7, 42, 4_711, sim::EXTENDED_FROM] } else { &[42, 4_711] };
    for &seed in seeds {
        let (first, second) = (sim::run(seed, true), sim::run(seed, true));
        assert!(first.trace.count > 200, "the trace is too short");
        let differs = first.trace.lines.iter().zip(&second.trace.lines).position(|(one, two)| one != two);
        assert_eq!(
            differs.map(|index| (&first.trace.lines[index], &second.trace.lines[index])),
            None,
            "seed {seed}"
        );
        assert_eq!(first, second);
        assert!(hashes.insert(first.trace.hash), "different seeds must give different traces");
    }
}

#[test]
fn invariant_names_are_unique() {
    let names: std::collections::BTreeSet<&str> =
        sim::Invariant::ALL.iter().map(|invariant| invariant.name()).collect();
    assert_eq!(names.len(), sim::Invariant::ALL.len());
    assert!(names.len() >= 16);
}

/// Runs the worlds, and asserts that no invariant was violated.
fn assert_seeds_pass(seeds: Range<u64>) -> Vec<sim::SimReport> {
    let next = AtomicU64::new(seeds.start);
    let threads = thread::available_parallelism().map_or(2, usize::from);
    let reports: Vec<sim::SimReport> = thread::scope(|scope| {
        let work = || {
            let next_seeds = std::iter::from_fn(|| Some(next.fetch_add(1, Ordering::Relaxed)));
            next_seeds
                .take_while(|seed| *seed < seeds.end)
                .map(|seed| sim::run(seed, false))
                .collect::<Vec<_>>()
        };
        let runs: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        runs.into_iter().flat_map(|run| run.join().unwrap()).collect()
    });
    let violations = reports.iter().filter_map(|report| Some(describe(report, report.violation.as_ref()?)));
    let violations: Vec<String> = violations.collect();
    assert!(violations.is_empty(), "{}", violations.join("\n\n"));
    reports
}

fn describe(report: &sim::SimReport, violation: &sim::Violation) -> String {
    format!(
        "seed {}: `{}` is broken: {}\n{}\nreplay: cargo xtask sim --seeds 1 --from {} --trace",
        report.seed,
        violation.invariant,
        violation.detail,
        report.trace.lines.join("\n"),
        report.seed,
    )
}

mod suite_scale {
    use super::*;

    /// A rotation takes over the overlap of an abort, a follow-up starts outside a window, a rollback is interrupted
    /// before it closes sessions, and a host comes back just before publication.
    #[test]
    #[ignore = "`cargo xtask test scale` runs it"]
    fn invariants_hold_in_rare_situations() {
        for seed in [88, sim::EXTENDED_FROM + 50, sim::EXTENDED_FROM + 144, sim::MISHAPS_FROM + 82] {
            assert_seeds_pass(seed..seed + 1);
        }
    }

    #[test]
    #[ignore = "`cargo xtask test scale` runs it"]
    fn invariants_hold_for_many_seeds() {
        let seeds = u64::from(cases(SEEDS));
        let reports = assert_seeds_pass(0..seeds);
        let mut faults = BTreeMap::<&str, u64>::new();
        for (kind, count) in reports.iter().flat_map(|report| &report.stats.faults) {
            *faults.entry(kind).or_default() += count;
        }
        println!("{faults:#?}");
        let min_count = (seeds / 50).max(1);
        for kind in MEMBERSHIP_FAULTS {
            assert!(faults.get(kind).is_some_and(|count| *count >= min_count), "{kind} is rare: {faults:#?}");
        }
    }
}
