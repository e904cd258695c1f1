//! Named steps that all run, each timed, with one summary at the end.

use std::process::ExitCode;
use std::time::Instant;

use anyhow::Result;

/// The exit code of a task. An error is printed on standard error.
pub fn ended(outcome: Result<()>) -> ExitCode {
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// How a step ended that did not fail.
pub enum Coverage {
    /// Everything the step stands for was checked.
    Whole,
    /// Something outside this machine was missing; the words say what was not checked.
    Partly(String),
}

/// What has run so far.
#[derive(Default)]
pub struct Steps {
    failed: Vec<&'static str>,
    unchecked: Vec<String>,
}

impl Steps {
    /// Runs one step under a heading and says how long it took. A failure does not stop the later ones.
    pub fn run(&mut self, name: &'static str, step: impl FnOnce() -> Result<Coverage>) {
        println!("\n== {name}");
        let start = Instant::now();
        let verdict = match step() {
            Ok(Coverage::Whole) => "ok",
            Ok(Coverage::Partly(what)) => {
                println!("NOT CHECKED: {what}");
                self.unchecked.push(what);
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
    pub fn close(self, task: &str) -> ExitCode {
        if self.print_summary(task) { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }

    /// Prints the summary, and returns whether no step failed.
    pub fn print_summary(self, task: &str) -> bool {
        println!();
        for what in &self.unchecked {
            println!("{task}: not checked: {what}");
        }
        if self.failed.is_empty() {
            println!("{task}: passed");
            return true;
        }
        println!("{task}: failed: {}", self.failed.join(", "));
        false
    }
}
