//! Progress messages. They go to standard error, because standard output is for the tables.

use std::time::Instant;

/// Prints progress messages with the elapsed time.
#[derive(Debug)]
pub struct Progress(Instant);

impl Progress {
    /// Starts the clock.
    pub fn new() -> Self {
        Self(Instant::now())
    }

    /// Prints one line.
    #[expect(clippy::print_stderr, reason = "this is the place that talks to the terminal")]
    pub fn tell(&self, what: &str) {
        eprintln!("[{:4} s] {what}", self.0.elapsed().as_secs());
    }
}
