//! `--wait`: polls until done, prints each change once, and survives a leader change.

use std::time::Duration;

use api::document::Span;
use indicatif::{ProgressBar, ProgressStyle};
use tokio::time::{Instant, sleep};

use crate::{
    app,
    exit::{CommandError, Exit},
    output::Output,
};

/// The polling interval starts short, since most operations are quick.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// How often the spinner turns.
const TICK: Duration = Duration::from_millis(120);

/// Default of `--timeout`.
pub const DEFAULT_LIMIT: &str = "5m";

pub enum Poll<T> {
    Done(T),
    /// Carries a one-line status.
    Pending(String),
}

/// Polls until done, retrying transient errors; exits 124 after `limit`. `resume` is the command that continues watching.
pub async fn until<T>(
    output: &Output,
    limit: Span,
    resume: &str,
    mut poll: impl AsyncFnMut() -> Result<Poll<T>, CommandError>,
) -> Result<T, CommandError> {
    app::on_interrupt_say(Some(format!("the operation continues; watch it with `{resume}`")));
    let deadline = Instant::now() + Duration::from_millis(limit.0);
    let mut reporter = Reporter::new(output);
    let mut pause = FIRST_PAUSE;
    loop {
        let status = match poll().await {
            Ok(Poll::Done(value)) => {
                reporter.finish();
                app::on_interrupt_say(None);
                return Ok(value);
            }
            Ok(Poll::Pending(status)) => status,
            Err(CommandError::Client(error)) if error.is_transient() => format!("no response: {error}"),
            Err(failure) => return Err(failure),
        };
        reporter.say(&status);
        if Instant::now() + pause > deadline {
            reporter.finish();
            return Err(CommandError::Said {
                exit: Exit::TimedOut,
                message: format!("still running after {limit}: {status}"),
                next: resume.to_owned(),
            });
        }
        sleep(pause).await;
        pause = (pause * 2).min(LONGEST_PAUSE);
    }
}

/// Shows progress: a spinner on a terminal, otherwise a line per change.
struct Reporter<'a> {
    output: &'a Output,
    spinner: Option<ProgressBar>,
    last: String,
}

impl<'a> Reporter<'a> {
    fn new(output: &'a Output) -> Self {
        let spinner = output.is_live().then(|| {
            let style = ProgressStyle::with_template("{spinner} {msg} ({elapsed})");
            let spinner = ProgressBar::new_spinner();
            spinner.set_style(style.unwrap_or_else(|_| ProgressStyle::default_spinner()));
            spinner.enable_steady_tick(TICK);
            spinner
        });
        Self { output, spinner, last: String::new() }
    }

    fn say(&mut self, status: &str) {
        if self.last == status {
            return;
        }
        status.clone_into(&mut self.last);
        match &self.spinner {
            Some(spinner) => spinner.set_message(self.last.clone()),
            None => self.output.note(status),
        }
    }

    fn finish(&self) {
        if let Some(spinner) = &self.spinner {
            spinner.finish_and_clear();
        }
    }
}
