//! Remembers the jobs that have passed, so that `--resume` can leave them out.
//!
//! A result counts only for the same command, with the same binaries and settings, in an unchanged checkout. Tests also
//! read scripts, fixtures and the manual, so any file that git does not ignore is part of the build. Files are compared
//! by size and modification time, as cargo does, so an edit that was undone during a run is noticed too.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::io::{ErrorKind, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::runner::TestJob;

/// Identifies a job together with everything that decides its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct JobKey(u64);

/// The record of one build. Each line of its file has a job's key, and how many of its tests passed or that it failed.
pub struct PassedJobs {
    build: u64,
    earlier: BTreeMap<JobKey, u64>,
    file: File,
}

impl PassedJobs {
    /// Opens the record in `path`, and empties it if it is about another state of the checkout.
    pub fn open(path: &Path, checkout: u64) -> Result<Self> {
        let heading = format!("checkout {checkout:016x}\n");
        let text = match fs::read(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            other => other.with_context(|| format!("failed to read {}", path.display()))?,
        };
        let (text, mut earlier) = (String::from_utf8_lossy(&text), BTreeMap::new());
        let lines = text.strip_prefix(&heading);
        for (key, passed) in lines.unwrap_or_default().split_inclusive('\n').filter_map(parse_line) {
            match passed {
                Some(count) => earlier.insert(key, count),
                None => earlier.remove(&key),
            };
        }
        if lines.is_none() {
            fs::write(path, heading)?;
        }
        let file = File::options().append(true).open(path)?;
        Ok(Self { build: checkout, earlier, file })
    }

    /// Call it before the variables of a single run are added to the job's command.
    pub fn key_of(&self, job: &TestJob) -> JobKey {
        let mut hasher = DefaultHasher::new();
        (self.build, &job.name, Vec::from_iter(job.command.get_args())).hash(&mut hasher);
        hash_file(Path::new(job.command.get_program()), &mut hasher);
        for (name, value) in job.command.get_envs() {
            name.hash(&mut hasher);
            // Most variables name a binary or a tool.
            hash_file(Path::new(value.unwrap_or_default()), &mut hasher);
        }
        JobKey(hasher.finish())
    }

    /// How many tests of this job have passed in an earlier run, if its last run was successful.
    pub fn passed_tests(&self, key: JobKey) -> Option<u64> {
        self.earlier.get(&key).copied()
    }

    /// Records at once how many tests of a job have passed, or with `None` that it has failed.
    pub fn record(&mut self, key: JobKey, passed: Option<u64>) -> Result<()> {
        let result = passed.map_or_else(|| "failed".to_owned(), |count| count.to_string());
        let line = format!("{:016x} {result}\n", key.0);
        self.file.write_all(line.as_bytes()).context("failed to record a result for `--resume`")
    }
}

/// Summarizes the files of a git checkout, and the settings among `variables` that change what a test does.
pub fn fingerprint_checkout(
    root: &Path,
    variables: impl Iterator<Item = (OsString, OsString)>,
) -> Result<u64> {
    let mut git = Command::new("git");
    git.current_dir(root).args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"]);
    let listing = git.output().context("failed to start `git`")?;
    ensure!(listing.status.success(), "{}", String::from_utf8_lossy(&listing.stderr).trim());

    let mut hasher = DefaultHasher::new();
    for name in BTreeSet::from_iter(listing.stdout.split(|byte| *byte == 0)) {
        hash_file(&root.join(OsStr::from_bytes(name)), &mut hasher);
    }
    let is_setting = |name: &OsStr| {
        ["REVOLVE_", "PROPTEST_", "TRYCMD", "INSTA_"]
            .iter()
            .any(|it| name.as_bytes().starts_with(it.as_bytes()))
    };
    BTreeSet::from_iter(variables.filter(|(name, _)| is_setting(name))).hash(&mut hasher);
    Ok(hasher.finish())
}

/// Hashes a path, and its size and modification time if it is a file.
fn hash_file(path: &Path, hasher: &mut DefaultHasher) {
    let metadata = fs::metadata(path).ok().filter(fs::Metadata::is_file);
    (path, metadata.map(|metadata| (metadata.len(), metadata.modified().ok()))).hash(hasher);
}

/// Ignores a line that an interrupted run has left incomplete.
fn parse_line(line: &str) -> Option<(JobKey, Option<u64>)> {
    let (key, result) = line.strip_suffix('\n')?.split_once(' ')?;
    Some((JobKey(u64::from_str_radix(key, 16).ok()?), result.parse().ok()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(name: &str, binary: &Path) -> TestJob {
        let mut command = Command::new("test");
        command.env("REVOLVE_BIN", binary);
        TestJob { suite: "suite", name: name.to_owned(), command }
    }

    #[test]
    fn only_the_last_result_of_the_same_job_on_the_same_build_counts() {
        let directory = tempfile::tempdir().unwrap();
        let (path, binary) = (directory.path().join("passed.txt"), directory.path().join("revolve"));
        fs::write(&binary, "one build").unwrap();
        let mut record = PassedJobs::open(&path, 1).unwrap();
        for (name, passed) in [("a", Some(3)), ("b", Some(1)), ("b", None), ("c", None), ("c", Some(1))] {
            record.record(record.key_of(&job(name, &binary)), passed).unwrap();
        }
        let interrupted = format!("{:016x} 1", record.key_of(&job("d", &binary)).0);
        record.file.write_all(interrupted.as_bytes()).unwrap();
        let results = |checkout| {
            let record = PassedJobs::open(&path, checkout).unwrap();
            ["a", "b", "c", "d"].map(|name| record.passed_tests(record.key_of(&job(name, &binary))))
        };
        assert_eq!(results(1), [Some(3), None, Some(1), None]);

        let built = fs::metadata(&binary).unwrap().modified().unwrap();
        let set_time = |time| File::options().write(true).open(&binary).unwrap().set_modified(time).unwrap();
        set_time(std::time::UNIX_EPOCH);
        assert_eq!(results(1), [None; 4], "another binary");
        set_time(built);
        assert_eq!(results(1), [Some(3), None, Some(1), None]);
        assert_eq!(results(2), [None; 4], "another checkout");
        assert_eq!(results(1), [None; 4], "the results of the earlier checkout are gone");
    }

    #[test]
    fn every_file_that_git_does_not_ignore_and_every_setting_belongs_to_the_checkout() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        let fingerprint = |name: &str| fingerprint_checkout(root, [(name.into(), "1".into())].into_iter());
        assert!(fingerprint("TERM").is_err());
        assert!(Command::new("git").args(["init", "--quiet"]).arg(root).status().unwrap().success());
        fs::write(root.join(".gitignore"), "output").unwrap();
        let mut seen = BTreeSet::from([fingerprint("TERM").unwrap()]);

        fs::write(root.join("output"), "ignored").unwrap();
        assert!(seen.contains(&fingerprint("PAGER").unwrap()));
        assert!(seen.insert(fingerprint("REVOLVE_TEST_SEEDS").unwrap()));
        for content in ["new", "edited"] {
            fs::write(root.join("script.sh"), content).unwrap();
            assert!(seen.insert(fingerprint("TERM").unwrap()), "{content}");
        }
    }
}
