//! With two users, a rotation never takes a working application down.
//!
//! A psycopg pool and a HikariCP pool, fed by agents, and replicas behind a start script, run by `revolve exec`, take orders from
//! a steady stream of requests. Meanwhile, steps generated from a seed rotate their login, abort rotations, kill processes, scale
//! the replicas and switch the database over. No login, query or request may fail.

mod database;
mod fleet;
mod plan;
mod scenario;
mod traffic;

use std::io::Write as _;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::thread;
use std::time::Instant;

use scenario::Scenario;

/// One seed, or a range such as `1-20`.
const SEEDS_VARIABLE: &str = "REVOLVE_TEST_SEEDS";
/// Kinds of steps to leave out, separated by commas.
const SKIP_VARIABLE: &str = "REVOLVE_TEST_SKIP_STEPS";

#[test]
fn no_request_fails_during_rotations_aborts_crashes_scaling_and_switchover() {
    let skipped = std::env::var(SKIP_VARIABLE).unwrap_or_default();
    let skipped: Vec<&str> = skipped.split_terminator(',').collect();
    assert!(skipped.iter().all(|it| plan::KINDS.contains(it)), "`{SKIP_VARIABLE}` takes {:?}", plan::KINDS);
    let java_classes = fleet::compile_java();
    let (seeds, failed) = (Mutex::new(chosen_seeds()), Mutex::new(Vec::new()));
    let next_seed = || seeds.lock().unwrap().next();
    // The steady traffic keeps a core busy, so more seeds at a time would only make each of them longer.
    let parallel_seeds = thread::available_parallelism().unwrap().get();
    thread::scope(|scope| {
        for _ in 0..parallel_seeds {
            scope.spawn(|| {
                while let Some(seed) = next_seed() {
                    if let Err(report) = run_seed(seed, &skipped, java_classes.path(), None) {
                        failed.lock().unwrap().push(report);
                    }
                }
            });
        }
    });
    let failed = failed.into_inner().unwrap();
    assert!(failed.is_empty(), "{} of the seeds failed\n\n{}", failed.len(), failed.join("\n\n"));
}

mod suite_rollouts {
    use super::*;

    #[test]
    fn no_request_fails_with_the_agents_of_earlier_releases() {
        let (releases, java_classes) =
            (std::env::var_os("REVOLVE_TEST_RELEASE_BINARIES").unwrap(), fleet::compile_java());
        for release in ["0.4.0", "0.5.0"] {
            let agent = Path::new(&releases).join(release).join("revolve");
            if let Err(report) = run_seed(1, &[], java_classes.path(), Some(agent)) {
                panic!("with the agents of {release}: {report}");
            }
        }
    }
}

fn chosen_seeds() -> RangeInclusive<u64> {
    let text = std::env::var(SEEDS_VARIABLE).unwrap_or_else(|_| "1".to_owned());
    let (first, last) = text.split_once('-').unwrap_or((&text, &text));
    match (first.parse(), last.parse()) {
        (Ok(first), Ok(last)) if first <= last => first..=last,
        _ => panic!("`{SEEDS_VARIABLE}` is `{text}`; write a seed such as `7`, or a range such as `1-20`"),
    }
}

/// Runs one seed. The error contains the failure and the steps that led to it.
fn run_seed(seed: u64, skipped: &[&str], java_classes: &Path, agent: Option<PathBuf>) -> Result<(), String> {
    let (started, mut journal) = (Instant::now(), Vec::new());
    let run = async {
        let mut scenario = Scenario::start(java_classes, agent).await;
        for step in plan::draw(seed, skipped) {
            journal.push(format!("{:6.1} s  {step:?}", started.elapsed().as_secs_f64()));
            scenario.perform(&step).await;
        }
        scenario.finish().await
    };
    // The traffic and the proxies run on the worker thread, so they keep running while a step blocks.
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| runtime.block_on(run)));
    let (seconds, steps) = (started.elapsed().as_secs(), journal.join("\n"));
    match outcome {
        Ok(summary) => {
            // Unlike `println!`, this is not captured, so a long run shows its progress.
            writeln!(std::io::stdout().lock(), "seed {seed} passed in {seconds} s with {summary}\n{steps}")
                .unwrap();
            Ok(())
        }
        Err(panic) => Err(format!(
            "seed {seed} failed after {seconds} s: {}\nits steps until then:\n{steps}\n\
             repeat it with: {SEEDS_VARIABLE}={seed} cargo xtask test no-outage",
            panic.downcast_ref::<String>().map_or("see above", String::as_str),
        )),
    }
}
