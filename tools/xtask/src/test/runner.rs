//! Runs each test in a process of its own, several at a time, so that each has its own output, duration and time limit.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use rustix::io::{Errno, retry_on_intr};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

use super::load;

/// One test, or a script that runs several.
pub struct TestJob {
    pub suite: &'static str,
    pub name: String,
    pub command: Command,
}

/// How a job ended.
pub struct JobResult {
    pub suite: &'static str,
    pub name: String,
    pub outcome: Result<()>,
    /// Standard output and standard error, in the order in which they were written.
    pub output: String,
    pub duration: Duration,
    /// Of the job and the processes that it has waited for. Zero if the host does not report it.
    pub processor_time: Duration,
}

/// How jobs are run.
pub struct JobRunner<'a> {
    pub parallel_jobs: usize,
    /// How many more jobs may run. Each of them starts only when the processors have time to spare.
    pub extra_jobs: usize,
    /// A job is killed after this time.
    pub timeout: Duration,
    /// Holds the output of the jobs that are running.
    pub output_directory: &'a Path,
}

impl JobRunner<'_> {
    /// Starts the jobs in order, and passes each to `finished` when it has ended.
    pub fn run(&self, jobs: Vec<TestJob>, finished: impl FnMut(JobResult)) {
        let queue = Mutex::new(jobs.into_iter());
        let queue = || queue.lock().unwrap_or_else(PoisonError::into_inner);
        // Extra jobs start one after the other, so that each sample includes the load of the previous job.
        let sampling = Mutex::new(());
        let next = |is_extra: bool| {
            let _sampling = is_extra.then(|| sampling.lock());
            while is_extra && queue().len() > 0 && !load::has_spare_time()? {}
            queue().next()
        };
        let (sender, receiver) = mpsc::channel();
        thread::scope(|scope| {
            for slot in 0..self.parallel_jobs + self.extra_jobs {
                let (sender, next) = (sender.clone(), &next);
                scope.spawn(move || {
                    let log = self.output_directory.join(format!("output-{slot}.txt"));
                    while let Some(job) = next(slot >= self.parallel_jobs) {
                        sender.send(self.run_one(job, &log)).expect("the receiver outlives every sender");
                    }
                });
            }
            drop(sender);
            receiver.into_iter().for_each(finished);
        });
    }

    fn run_one(&self, mut job: TestJob, log: &Path) -> JobResult {
        let started = Instant::now();
        let (outcome, processor_time) =
            self.wait_for(&mut job.command, log).unwrap_or_else(|error| (Err(error), Duration::ZERO));
        // The file is removed, not reused: a process that the job left behind may still write to it.
        let (outcome, output) = match fs::read(log).and_then(|bytes| fs::remove_file(log).map(|()| bytes)) {
            Ok(bytes) => (outcome, String::from_utf8_lossy(&bytes).into_owned()),
            Err(error) => (outcome.and(Err(error).context("failed to read the output")), String::new()),
        };
        JobResult {
            suite: job.suite,
            name: job.name,
            outcome,
            output,
            duration: started.elapsed(),
            processor_time,
        }
    }

    /// Returns how the command has ended, and its processor time.
    fn wait_for(&self, command: &mut Command, log: &Path) -> Result<(Result<()>, Duration)> {
        let file = File::create(log).with_context(|| format!("failed to create `{}`", log.display()))?;
        command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file);
        let mut child = command.spawn().context("failed to start")?;
        let (pid, (sender, exited)) = (Pid::from_child(&child), mpsc::channel());
        // This leaves the process as a zombie, whose processor time can still be read.
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        thread::spawn(move || sender.send(retry_on_intr(|| waitid(WaitId::Pid(pid), options)).map(drop)));
        let has_timed_out = exited.recv_timeout(self.timeout).is_err();
        let processor_time = load::processor_time(child.id()).unwrap_or_default();
        if has_timed_out {
            // What a script has started would otherwise run on, and slow down the other jobs.
            let children = children_of(child.id());
            child.kill()?;
            for pid in children {
                // It may have exited meanwhile.
                kill_process(pid, Signal::TERM)
                    .or_else(|error| if error == Errno::SRCH { Ok(()) } else { Err(error) })?;
            }
        }
        let outcome = match child.wait()? {
            _ if has_timed_out => Err(anyhow!("killed after {:?}", self.timeout)),
            status if status.success() => Ok(()),
            status => Err(anyhow!("{status}")),
        };
        Ok((outcome, processor_time))
    }
}

/// The processes that the main thread of `pid` has started. Empty if the host does not list them.
fn children_of(pid: u32) -> Vec<Pid> {
    let listing = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
    listing.split_whitespace().filter_map(|child| Pid::from_raw(child.parse().ok()?)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(timeout: Duration, scripts: &[&str]) -> Vec<JobResult> {
        let jobs = scripts.iter().map(|script| {
            let mut command = Command::new("sh");
            command.args(["-c", script]);
            TestJob { suite: "suite", name: (*script).to_owned(), command }
        });
        let (directory, mut results) = (tempfile::tempdir().unwrap(), Vec::new());
        let runner =
            JobRunner { parallel_jobs: 2, extra_jobs: 1, timeout, output_directory: directory.path() };
        runner.run(jobs.collect(), |result| results.push(result));
        results.sort_by(|left, right| left.name.cmp(&right.name));
        results
    }

    #[test]
    fn every_job_runs_and_keeps_its_output_even_after_a_failure() {
        let results = run(Duration::MAX, &["exit 3", "echo one; echo two >&2; echo three", "true"]);
        let failures: Vec<_> =
            results.iter().map(|it| it.outcome.as_ref().err().map(ToString::to_string)).collect();
        assert_eq!(failures, [None, Some("exit status: 3".to_owned()), None]);
        assert_eq!(results[0].output, "one\ntwo\nthree\n");
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn the_processor_time_of_a_job_includes_its_children() {
        // The limit ends the child after one second of processor time.
        let results = run(Duration::MAX, &["(ulimit -t 1; while :; do :; done); true", "true"]);
        let [busy, idle] = [0, 1].map(|index| results[index].processor_time.as_secs_f64());
        assert!((0.8..2.0).contains(&busy) && idle < 0.5, "{busy} and {idle} seconds");
    }

    #[test]
    fn a_job_that_hangs_is_killed_and_fails() {
        let results = run(Duration::from_millis(50), &["exec tail -f /dev/null"]);
        assert_eq!(results[0].outcome.as_ref().unwrap_err().to_string(), "killed after 50ms");
    }
}
