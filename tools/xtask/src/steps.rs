//! Runs and times named steps, continues after a failure, and prints one summary at the end.

use std::process::ExitCode;
use std::time::Instant;

use anyhow::Result;

/// Converts a task's result to an exit code, and prints an error to standard error.
pub fn exit_code(outcome: Result<()>) -> ExitCode {
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// How much a successful step checked.
pub enum StepCoverage {
    /// The step checked everything.
    Complete,
    /// An external resource was unavailable; the text says what was not checked.
    Partial(String),
}

/// The results of the steps so far.
#[derive(Default)]
pub struct StepRunner {
    failed: Vec<&'static str>,
    unchecked: Vec<String>,
}

impl StepRunner {
    /// Runs one step under a heading and prints its duration. A failure does not stop later steps.
    pub fn run(&mut self, name: &'static str, step: impl FnOnce() -> Result<StepCoverage>) {
        println!("\n== {name}");
        let start = Instant::now();
        let verdict = match step() {
            Ok(StepCoverage::Complete) => "ok",
            Ok(StepCoverage::Partial(skipped)) => {
                println!("NOT CHECKED: {skipped}");
                self.unchecked.push(skipped);
                "not checked"
            }
            Err(error) => {
                println!("error: {error:#}");
                self.failed.push(name);
                "FAILED"
            }
        };
        println!("== {name}: {verdict}, {:.1} s", start.elapsed().as_secs_f64());
    }

    /// Prints the summary; the exit code is a failure when any step failed.
    pub fn finish(self, task: &str) -> ExitCode {
        if self.print_summary(task) { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }

    /// Prints the summary, and returns whether no step failed.
    pub fn print_summary(self, task: &str) -> bool {
        println!();
        for skipped in &self.unchecked {
            println!("{task}: not checked: {skipped}");
        }
        if self.failed.is_empty() {
            println!("{task}: passed");
            return true;
        }
        println!("{task}: failed: {}", self.failed.join(", "));
        false
    }
}
