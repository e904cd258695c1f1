//! Turns the chosen suites into jobs: one for each Rust test, one for the doctests, and one for each script.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, bail, ensure};

use super::build::{self, BuildOutput, Lints, TestBinary};
use super::runner::TestJob;
use super::suites::{DASHBOARD, FULL, QUICK, Suite, check_not_quick_list, suite_of};
use crate::cargo::{clean_command, workspace_root};
use crate::tools::TestVariables;

/// A suite whose tools are installed.
pub struct PreparedSuite {
    pub suite: &'static Suite,
    pub variables: TestVariables,
}

/// The builds that the chosen suites need. The quick tests start the slim `revolve`, and all others the full one.
pub struct BuildOutputs {
    pub slim: Option<BuildOutput>,
    pub full: Option<BuildOutput>,
}

/// The jobs of `suites` whose name contains one of `filters`, or all if there is no filter.
pub fn collect(
    suites: &[PreparedSuite],
    builds: &BuildOutputs,
    lints: Lints,
    filters: &[String],
) -> Result<Vec<TestJob>> {
    let job = |prepared: &PreparedSuite, built: &BuildOutput, name: String, mut command: Command| {
        command.envs(&prepared.variables).env("REVOLVE_BIN", &built.revolve);
        command.envs(builds.slim.iter().map(|slim| ("REVOLVE_SLIM_BIN", &slim.revolve)));
        command.envs(built.volatile_layer.iter().map(|library| ("REVOLVE_TEST_VOLATILE", library)));
        TestJob { suite: prepared.suite.name, name, command }
    };
    let mut jobs = Vec::new();
    for (prepared, built) in suites.iter().filter_map(|prepared| Some((prepared, builds.full.as_ref()?))) {
        for script in prepared.suite.scripts {
            jobs.push(job(prepared, built, (*script).to_owned(), script_command(script, &built.revolve)));
        }
        if prepared.suite.name == FULL {
            jobs.push(job(prepared, built, "doctests".to_owned(), build::doctest_command(lints)));
        }
    }
    let (mut all_tests, mut names) = (Vec::new(), BTreeMap::new());
    for (built, is_slim) in [(&builds.slim, true), (&builds.full, false)] {
        for binary in built.iter().flat_map(|built| &built.test_binaries) {
            for test in list_tests(binary)? {
                let name = format!("{} {test}", binary.label());
                // A test that both builds have runs only in the slim one.
                if let Some(was_slim) = names.insert(name.clone(), is_slim) {
                    ensure!(was_slim != is_slim, "two tests are named `{name}`; rename one");
                    continue;
                }
                let suite = match suite_of(&binary.target, &test) {
                    Some(suite) if suite.name == QUICK && !is_slim => FULL,
                    Some(suite) => suite.name,
                    None => bail!("`{name}` belongs to no suite; see tools/xtask/src/test/suites.rs"),
                };
                let started = if suite == QUICK { &builds.slim } else { &builds.full };
                let prepared = suites.iter().find(|prepared| prepared.suite.name == suite);
                if let Some((prepared, started)) = prepared.zip(started.as_ref()) {
                    let mut command = binary.command();
                    // `#[ignore]` keeps a test out of `cargo test`; here its suite decides.
                    command.args(["--exact", &test, "--include-ignored"]);
                    jobs.push(job(prepared, started, name, command));
                }
                all_tests.push((binary.target.as_str(), test));
            }
        }
    }
    for PreparedSuite { suite, .. } in suites {
        ensure!(jobs.iter().any(|job| job.suite == suite.name), "the suite `{}` has no tests", suite.name);
    }
    if suites.iter().any(|prepared| prepared.suite.name == FULL) {
        check_not_quick_list(&all_tests)?;
    }
    jobs.retain(|job| filters.is_empty() || filters.iter().any(|filter| job.name.contains(filter)));
    // A browser does its work on one thread, so it runs before the load tests, whose many threads would starve it. The
    // quick tests are short and keep the cores busy while the last long tests finish.
    jobs.sort_by_key(|job| (job.suite != DASHBOARD, job.suite == QUICK, job.suite == FULL));
    Ok(jobs)
}

fn script_command(script: &str, revolve: &Path) -> Command {
    let (path, arguments) = script.split_once(' ').unwrap_or((script, ""));
    let mut command = clean_command(workspace_root().join(path));
    command.arg(revolve).args(arguments.split_whitespace());
    command
}

fn list_tests(binary: &TestBinary) -> Result<Vec<String>> {
    let output = binary.command().args(["--list", "--format", "terse"]).output()?;
    ensure!(output.status.success(), "failed to list the tests of `{}`: {output:?}", binary.label());
    let listing = String::from_utf8(output.stdout)?;
    Ok(listing.lines().filter_map(|line| line.strip_suffix(": test")).map(str::to_owned).collect())
}
