//! What a run prints: progress, the output of failed tests, the most expensive tests, and the totals.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::{Duration, Instant};

use super::runner::JobResult;

const MOST_EXPENSIVE_SHOWN: usize = 30;
const PANIC_LINES: usize = 5;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// The results so far.
#[derive(Default)]
pub struct TestReport {
    suites: BTreeMap<&'static str, SuiteTotals>,
    /// The processor time, the duration and the name of each job that has run.
    times: Vec<(Duration, Duration, String)>,
    /// How many of the passed tests are from an earlier run.
    resumed: u64,
    /// The summary entry of each failed test or other step.
    failures: Vec<String>,
    last_progress: Option<Instant>,
}

#[derive(Default)]
struct SuiteTotals {
    passed: u64,
    failed: u64,
    processor_time: Duration,
}

impl TestReport {
    /// Records one of `total_jobs` jobs, and prints its output if it failed.
    pub fn record(&mut self, result: JobResult, total_jobs: usize) {
        let totals = self.suites.entry(result.suite).or_default();
        totals.processor_time += result.processor_time;
        match result.outcome {
            Ok(()) => totals.passed += passed_tests(&result.output),
            Err(error) => {
                totals.failed += 1;
                println!("\nFAILED {} ({error:#})\n{}", result.name, result.output);
                let rerun = format!("cargo xtask test {} -f '{}'", result.suite, result.name);
                self.failures.push(format!(
                    "{}\n{}  rerun: {rerun}",
                    result.name,
                    first_panic(&result.output)
                ));
            }
        }
        self.times.push((result.processor_time, result.duration, result.name));
        if self.last_progress.is_none_or(|last| last.elapsed() >= PROGRESS_INTERVAL) {
            println!("[{}/{total_jobs}] {}", self.times.len(), result.suite);
            self.last_progress = Some(Instant::now());
        }
    }

    /// Counts tests that have passed in an earlier run.
    pub fn record_resumed(&mut self, suite: &'static str, passed: u64) {
        self.suites.entry(suite).or_default().passed += passed;
        self.resumed += passed;
    }

    /// Records that a step other than a test failed.
    pub fn record_step_failure(&mut self, step: &str) {
        self.failures.push(step.to_owned());
    }

    pub fn is_success(&self) -> bool {
        self.failures.is_empty()
    }

    /// A table of all jobs that have run, ordered by their processor time.
    pub fn times(&self) -> String {
        let mut sorted: Vec<_> = self.times.iter().collect();
        sorted.sort_by(|left, right| right.cmp(left));
        sorted.iter().fold("Processor  Duration  Test\n".to_owned(), |text, (processor, duration, name)| {
            text + &format!("{:7.1} s {:7.1} s  {name}\n", processor.as_secs_f64(), duration.as_secs_f64())
        })
    }

    /// Prints the summary. Its last line has the number of tests.
    pub fn print_summary(&self) {
        let mut text = String::from("\n");
        text.extend(self.times().split_inclusive('\n').take(1 + MOST_EXPENSIVE_SHOWN));
        text.push_str("\nSuite             Passed  Failed  Processor\n");
        for (name, SuiteTotals { passed, failed, processor_time }) in &self.suites {
            writeln!(text, "{name:<17}{passed:>7}{failed:>8}{:>9.1} s", processor_time.as_secs_f64())
                .expect("a String can be written to");
        }
        if self.resumed > 0 {
            writeln!(text, "\nThis includes {} tests that passed in an earlier run.", self.resumed)
                .expect("a String can be written to");
        }
        text.extend(self.failures.iter().map(|failure| format!("\nFAILED {failure}")));
        let passed: u64 = self.suites.values().map(|suite| suite.passed).sum();
        println!("{text}\n{passed} passed, {} failed", self.failures.len());
    }
}

/// The location and the first lines of the message of a test's first panic, indented.
fn first_panic(output: &str) -> String {
    let from_panic = output.lines().skip_while(|line| !line.contains(" panicked at "));
    let message = from_panic
        .take_while(|line| !["stack backtrace:", "note: ", "--- "].iter().any(|end| line.starts_with(end)));
    message.take(PANIC_LINES).fold(String::new(), |text, line| text + &format!("  {line:.300}\n"))
}

/// The sum over the lines `test result: ok. 3 passed; …`, which Rust's tests and the scripts print.
pub fn passed_tests(output: &str) -> u64 {
    let count = |line: &str| line.strip_prefix("test result: ok. ")?.split(' ').next()?.parse::<u64>().ok();
    output.lines().filter_map(count).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passed_tests_are_added_up_over_result_lines() {
        let output = "test one ... ok\ntest result: ok. 3 passed; 0 failed\n12 passed\ntest result: ok. many\n\
                      test result: ok. 2 passed; 0 failed";
        assert_eq!(passed_tests(output), 5);
    }

    #[test]
    fn the_summary_repeats_the_panic_without_the_logs() {
        let output =
            "running 1 test\nthread 'a' panicked at a.rs:1:2:\nnot equal\n--- node-1 stderr\nINFO started";
        assert_eq!(first_panic(output), "  thread 'a' panicked at a.rs:1:2:\n  not equal\n");
    }

    #[test]
    fn a_failed_job_fails_the_run_and_the_slowest_comes_first() {
        let mut report = TestReport::default();
        let result = |name: &str, seconds, outcome| JobResult {
            suite: "suite",
            name: name.into(),
            outcome,
            output: String::new(),
            duration: Duration::from_secs(30),
            processor_time: Duration::from_secs(seconds),
        };
        report.record(result("fast", 1, Ok(())), 2);
        assert!(report.is_success());
        report.record(result("slow", 20, Err(anyhow::anyhow!("exit status: 101"))), 2);
        assert!(!report.is_success());
        assert_eq!(
            report.times(),
            "Processor  Duration  Test\n   20.0 s    30.0 s  slow\n    1.0 s    30.0 s  fast\n"
        );
    }
}
