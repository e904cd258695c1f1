//! `cargo xtask sim`: many seeds on several threads, or one seed with its whole trace.
#![allow(clippy::print_stdout, reason = "a tool talks to its terminal")]

use std::{
    process::ExitCode,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

use clap::Parser;
use sim::{BACKUP_FROM, EXTENDED_FROM, Invariant, KEY_RINGS_FROM, MISHAPS_FROM, SimReport, SimStats};

/// How often progress is printed.
const PROGRESS_EVERY: Duration = Duration::from_secs(10);

/// Simulates whole clusters in virtual time, one world for each seed, and checks their invariants.
#[derive(Parser)]
#[command(name = "sim", bin_name = "cargo xtask sim")]
struct Options {
    /// How many seeds; every ten add one world of each further kind, such as those with key rings.
    #[arg(long, default_value_t = 300)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Threads; as many as there are processors by default.
    #[arg(long)]
    threads: Option<usize>,
    /// Print the whole trace of every world.
    #[arg(long)]
    trace: bool,
}

fn main() -> ExitCode {
    let options = Options::parse();
    let threads =
        options.threads.or_else(|| thread::available_parallelism().ok().map(Into::into)).unwrap_or(1);
    let (started_at, next) = (Instant::now(), AtomicU64::new(0));
    let run_count =
        options.seeds.saturating_add(if options.from < EXTENDED_FROM { options.seeds / 10 * 4 } else { 0 });
    let total = Mutex::new(Totals::default());
    thread::scope(|scope| {
        let (reports, received) = mpsc::channel();
        for _ in 0..threads.max(1) {
            let (reports, next) = (reports.clone(), &next);
            scope.spawn(move || {
                loop {
                    let run_index = next.fetch_add(1, Ordering::Relaxed);
                    let extended = run_index.checked_sub(options.seeds).map(|index| {
                        index / 4
                            + [EXTENDED_FROM, KEY_RINGS_FROM, MISHAPS_FROM, BACKUP_FROM]
                                [usize::try_from(index % 4).unwrap_or_default()]
                    });
                    let seed = options.from.saturating_add(extended.unwrap_or(run_index));
                    if run_index >= run_count || reports.send(sim::run(seed, options.trace)).is_err() {
                        return;
                    }
                }
            });
        }
        drop(reports);
        let mut last_progress = Instant::now();
        for report in received {
            let mut total = total.lock().unwrap_or_else(PoisonError::into_inner);
            total.add(&report);
            print_report(&report, options.trace);
            if last_progress.elapsed() >= PROGRESS_EVERY {
                last_progress = Instant::now();
                println!("{} of {run_count} seeds, {} broken", total.seeds, total.violations.len());
            }
        }
    });
    total.into_inner().unwrap_or_else(PoisonError::into_inner).summary(started_at.elapsed())
}

fn print_report(report: &SimReport, full_trace: bool) {
    if full_trace {
        report.trace.lines.iter().for_each(|line| println!("{line}"));
    }
    let Some(violation) = &report.violation else { return };
    println!("seed {}: `{}` is broken: {}", report.seed, violation.invariant, violation.detail);
    if !full_trace {
        println!("the last lines of its trace:");
        report.trace.lines.iter().for_each(|line| println!("  {line}"));
        println!("all of it: cargo xtask sim --seeds 1 --from {} --trace", report.seed);
    }
}

/// The totals of all runs.
#[derive(Default)]
struct Totals {
    seeds: u64,
    five_node_runs: u64,
    lines: u64,
    stats: SimStats,
    violations: Vec<(u64, Invariant)>,
}

impl Totals {
    fn add(&mut self, report: &SimReport) {
        self.seeds += 1;
        self.five_node_runs += u64::from(report.nodes == 5);
        self.lines += report.trace.count;
        self.stats.commands += report.stats.commands;
        self.stats.effects += report.stats.effects;
        self.stats.messages += report.stats.messages;
        self.stats.virtual_duration += report.stats.virtual_duration;
        for (kind, count) in &report.stats.faults {
            *self.stats.faults.entry(kind).or_default() += count;
        }
        for (kind, count) in &report.stats.situations {
            *self.stats.situations.entry(kind).or_default() += count;
        }
        self.violations.extend(report.violation.iter().map(|violation| (report.seed, violation.invariant)));
    }

    #[expect(clippy::cast_precision_loss, reason = "a rate for people")]
    fn summary(mut self, elapsed: Duration) -> ExitCode {
        let faults: u64 = self.stats.faults.values().sum();
        println!(
            "{} seeds ({} with five nodes, the others with three), {} events, {} commands committed, {} messages, {} \
             effects at the target, {} faults, {} virtual hours; {:.1} s, {:.1} seeds/s",
            self.seeds,
            self.five_node_runs,
            self.lines,
            self.stats.commands,
            self.stats.messages,
            self.stats.effects,
            faults,
            self.stats.virtual_duration.as_secs() / 3_600,
            elapsed.as_secs_f64(),
            self.seeds as f64 / elapsed.as_secs_f64(),
        );
        for (kind, count) in self.stats.faults.iter().chain(&self.stats.situations) {
            println!("  {kind}: {count}");
        }
        self.violations.sort_unstable();
        if self.violations.is_empty() {
            println!("all {} promises held", Invariant::ALL.len());
            return ExitCode::SUCCESS;
        }
        for (seed, invariant) in &self.violations {
            println!(
                "seed {seed}: `{invariant}` is broken; replay: cargo xtask sim --seeds 1 --from {seed} --trace"
            );
        }
        ExitCode::FAILURE
    }
}
