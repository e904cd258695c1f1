//! Checks that the invariants hold for many seeds and that each seed is deterministic.

#![allow(clippy::unwrap_used)]

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::atomic::{AtomicU64, Ordering},
    thread,
};

use fuzzing::cases;

/// Seeds of the quick tests, and of the suite `scale`.
const QUICK_SEEDS: u64 = 8;
const SEEDS: u32 = 40;
/// What is to happen to the membership in some of them.
const TURNOVER: [&str; 6] = [
    "membership-change",
    "node-let-in",
    "node-promoted",
    "node-turned-out",
    "leader-turned-out",
    "leader-crash-in-a-change",
];
/// Extended worlds of an ordinary run, and what is to come up in them.
const EXTENDED: u32 = 3;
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

#[test]
fn every_promise_holds_in_the_first_worlds() {
    run_whole(0..QUICK_SEEDS);
}

#[test]
fn every_promise_holds_with_windows_freezes_jobs_remote_workers_and_unadopted_logins() {
    let reports = run_whole(sim::EXTENDED_FROM..sim::EXTENDED_FROM + u64::from(cases(EXTENDED)));
    let seen: Vec<_> = reports.iter().map(|report| &report.tally.situations).collect();
    for situation in SITUATIONS {
        assert!(seen.iter().any(|it| it.contains_key(situation)), "{situation} never comes up: {seen:#?}");
    }
}

#[test]
fn the_same_seed_gives_the_same_trace_byte_for_byte() {
    // An extended world costs as much as all the others.
    let is_thorough = cases(SEEDS) > SEEDS;
    let mut hashes = std::collections::BTreeSet::new();
    for seed in [1, 7, 42, 4_711].into_iter().chain(is_thorough.then_some(sim::EXTENDED_FROM)) {
        let (first, second) = (sim::run(seed, true), sim::run(seed, true));
        assert!(first.trace.count > 200, "something happens");
        let differs = first.trace.lines.iter().zip(&second.trace.lines).position(|(one, two)| one != two);
        assert_eq!(differs.map(|at| (&first.trace.lines[at], &second.trace.lines[at])), None, "seed {seed}");
        assert_eq!(first, second);
        assert!(hashes.insert(first.trace.hash), "another seed is another world");
    }
}

#[test]
fn every_promise_has_a_name_of_its_own() {
    let names: std::collections::BTreeSet<&str> =
        sim::Invariant::ALL.iter().map(|invariant| invariant.name()).collect();
    assert_eq!(names.len(), sim::Invariant::ALL.len());
    assert!(names.len() >= 16);
}

/// Runs the worlds, and asserts that no promise was broken.
fn run_whole(seeds: Range<u64>) -> Vec<sim::SimReport> {
    let next = AtomicU64::new(seeds.start);
    let threads = thread::available_parallelism().map_or(2, usize::from);
    let reports: Vec<sim::SimReport> = thread::scope(|scope| {
        let work = || {
            let drawn = std::iter::from_fn(|| Some(next.fetch_add(1, Ordering::Relaxed)));
            drawn.take_while(|seed| *seed < seeds.end).map(|seed| sim::run(seed, false)).collect::<Vec<_>>()
        };
        let runs: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        runs.into_iter().flat_map(|run| run.join().unwrap()).collect()
    });
    let broken = reports.iter().filter_map(|report| Some(describe(report, report.violation.as_ref()?)));
    let broken: Vec<String> = broken.collect();
    assert!(broken.is_empty(), "{}", broken.join("\n\n"));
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

    #[test]
    #[ignore = "`cargo xtask test scale` runs it"]
    fn every_promise_holds_in_every_world() {
        let seeds = u64::from(cases(SEEDS));
        let reports = run_whole(0..seeds);
        let mut faults = BTreeMap::<&str, u64>::new();
        for (kind, count) in reports.iter().flat_map(|report| &report.tally.faults) {
            *faults.entry(kind).or_default() += count;
        }
        println!("{faults:#?}");
        let least = (seeds / 50).max(1);
        for kind in TURNOVER {
            assert!(faults.get(kind).is_some_and(|count| *count >= least), "{kind} is rare: {faults:#?}");
        }
    }
}
