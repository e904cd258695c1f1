//! Turns the chosen suites into jobs: one for each Rust test, one for the doctests, and one for each script.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::build::{self, BuildOutput, Lints, TestBinary};
use super::runner::TestJob;
use super::suites::{QUICK, Suite, suite_of};
use crate::cargo::{clean_command, workspace_root};
use crate::tools::TestVariables;

/// A suite whose tools are installed.
pub struct PreparedSuite {
    pub suite: &'static Suite,
    pub variables: TestVariables,
}

/// The jobs of `suites` whose name contains one of `filters`, or all if there is no filter.
pub fn collect(
    suites: &[PreparedSuite],
    built: &BuildOutput,
    lints: Lints,
    filters: &[String],
) -> Result<Vec<TestJob>> {
    let revolve = built.copy_revolve()?;
    let job = |prepared: &PreparedSuite, name: String, mut command: Command| {
        command.envs(&prepared.variables).env("REVOLVE_BIN", &revolve);
        command.envs(built.volatile_layer.iter().map(|library| ("REVOLVE_TEST_VOLATILE", library)));
        TestJob { suite: prepared.suite.name, name, command }
    };
    let mut jobs = Vec::new();
    for prepared in suites {
        for script in prepared.suite.scripts {
            jobs.push(job(prepared, (*script).to_owned(), script_command(script, &revolve)));
        }
        if prepared.suite.name == QUICK {
            let mut doctests = build::workspace_command("test", lints);
            doctests.arg("--doc");
            jobs.push(job(prepared, "doctests".to_owned(), doctests));
        }
    }
    for binary in &built.test_binaries {
        for test in list_tests(binary)? {
            let suite = suite_of(&binary.target, &test).with_context(|| {
                format!(
                    "`{test}` in `{}` belongs to no suite; see crates/xtask/src/test/suites.rs",
                    binary.target
                )
            })?;
            if let Some(prepared) = suites.iter().find(|prepared| prepared.suite.name == suite.name) {
                let mut command = binary.command();
                // `#[ignore]` keeps a test out of `cargo test`; here its suite decides.
                command.args(["--exact", &test, "--include-ignored"]);
                jobs.push(job(prepared, format!("{} {test}", binary.label()), command));
            }
        }
    }
    for PreparedSuite { suite, .. } in suites {
        ensure!(jobs.iter().any(|job| job.suite == suite.name), "the suite `{}` has no tests", suite.name);
    }
    jobs.retain(|job| filters.is_empty() || filters.iter().any(|filter| job.name.contains(filter)));
    // The quick tests are short and keep the cores busy while the last long tests finish.
    jobs.sort_by_key(|job| job.suite == QUICK);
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
