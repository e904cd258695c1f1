//! `cargo xtask test`: prepares what the chosen suites need, builds their tests, and runs them.

mod build;
mod jobs;
mod load;
mod part;
mod passed;
mod report;
mod runner;
mod slim;
mod suites;

use std::collections::BTreeMap;
use std::fs;
use std::num::NonZeroUsize;
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;
use clap::builder::PossibleValuesParser;

use self::build::Lints;
use self::jobs::{BuildOutputs, PreparedSuite};
use self::part::RunPart;
use self::passed::PassedJobs;
use self::report::TestReport;
use self::runner::{JobRunner, TestJob};
use self::suites::{ARM64, PACKAGES, QUICK, SLIM, SUITES, Suite};
use crate::cargo::{test_env_dir, workspace_root};
use crate::tools::{self, InstallPlan, catalog};
use crate::{package, verify};

const TEST_TIMEOUT: Duration = Duration::from_secs(20 * 60);

/// Which tests to run.
#[derive(Args)]
pub struct TestArgs {
    /// The suites to run [default: quick]
    #[arg(value_name = "SUITE", value_parser = PossibleValuesParser::new(SUITES.iter().map(|suite| suite.name)))]
    suites: Vec<String>,
    /// Describe the suites, and run nothing
    #[arg(long, exclusive = true)]
    list: bool,
    /// Run the quick tests and the other suites that CI runs
    #[arg(long)]
    core: bool,
    /// Run every suite
    #[arg(long)]
    all: bool,
    /// Run only the tests whose name contains this text; may be repeated
    #[arg(long = "filter", short, value_name = "TEXT")]
    filters: Vec<String>,
    /// Leave out the tests that have passed on this exact build
    #[arg(long)]
    resume: bool,
    /// Run one of several equal parts of the tests, such as `1/2`
    #[arg(long, value_name = "NUMBER/COUNT")]
    part: Option<RunPart>,
    /// How many tests run at a time [default: two for each core, and up to four while the cores are partly idle]
    #[arg(long, short)]
    jobs: Option<NonZeroUsize>,
    /// Also run the checks of `cargo xtask verify`, in the same build
    #[arg(long)]
    verify: bool,
    /// Use many more random cases, which takes hours
    #[arg(long)]
    thorough: bool,
}

/// Runs the tests. If any ran, the last line says how many passed.
pub fn run(args: &TestArgs) -> ExitCode {
    if args.list {
        print_suites();
        return ExitCode::SUCCESS;
    }
    let mut report = TestReport::default();
    if let Err(error) = run_suites(args, &mut report) {
        eprintln!("error: {error:#}");
        return ExitCode::FAILURE;
    }
    report.print_summary();
    if report.is_success() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

impl TestArgs {
    fn selected_suites(&self) -> Vec<&'static Suite> {
        let is_default = self.suites.is_empty();
        let is_selected = |suite: &&Suite| {
            self.all
                || (self.core && suite.is_core)
                || (is_default && suite.name == QUICK)
                || self.suites.iter().any(|name| name == suite.name)
        };
        SUITES.iter().filter(is_selected).collect()
    }
}

fn print_suites() {
    for suite in SUITES {
        println!("{:<16} {:<5} {}", suite.name, if suite.is_core { "core" } else { "" }, suite.description);
    }
    println!("\n`cargo xtask test` runs `{QUICK}`, which needs only Rust and a C compiler.");
    println!("The suites marked `core` run with `--core`, and so in CI; `--all` runs every suite.");
    println!(
        "Each suite prints what it will install before it starts. docs/testing.md lists what each needs."
    );
}

fn run_suites(args: &TestArgs, report: &mut TestReport) -> Result<()> {
    let suites = args.selected_suites();
    // Before the build, so that an edit during the build counts as a change.
    let checkout = match passed::fingerprint_checkout(workspace_root(), std::env::vars_os()) {
        Err(error) if args.resume => return Err(error).context("`--resume` needs a git checkout"),
        Err(error) => {
            eprintln!("warning: this run cannot be resumed, because that needs a git checkout: {error:#}");
            None
        }
        Ok(fingerprint) => Some(fingerprint),
    };
    let mut needed: Vec<_> = suites.iter().flat_map(|suite| suite.tools()).collect();
    if args.verify {
        needed.extend(catalog::LINTERS);
    }
    let plan = InstallPlan::new(&needed);
    plan.announce()?;
    plan.install_system_packages()?;
    // Before the build, so that a failed installation is reported at once.
    let prepared = suites.iter().map(|suite| prepare(suite, args.thorough)).collect::<Result<Vec<_>>>()?;

    let (started, lints) = (Instant::now(), if args.verify { Lints::Reported } else { Lints::Skipped });
    if args.verify && !verify::run_checks_without_build() {
        report.record_step_failure("the checks of `cargo xtask verify`");
    }
    let has_unit_tests = args.verify || suites.iter().any(|suite| suite.has_unit_tests());
    let needs_slim = has_unit_tests || suites.iter().any(|suite| suite.name == SLIM);
    let needs_full = args.verify || suites.iter().any(|suite| suite.name != QUICK);
    let slim = needs_slim.then(|| build::build_slim(has_unit_tests, lints)).transpose()?;
    let full = needs_full.then(|| build::build_full(&suites, lints)).transpose()?;
    let built = BuildOutputs { slim, full };
    if args.verify && built.slim.iter().chain(&built.full).any(|built| !built.warnings.is_empty()) {
        report.record_step_failure("the lints and the documentation");
    }
    println!("The build took {:.1?}.", started.elapsed());

    let mut jobs = jobs::collect(&prepared, &built, lints, &args.filters)?;
    ensure!(
        !jobs.is_empty(),
        "no test in {} has `{}` in its name. A test in tests/e2e or tests/conformance is in the suite that its directory is named after",
        Vec::from_iter(suites.iter().map(|suite| suite.name)).join(", "),
        args.filters.join("` or `"),
    );
    if let Some(part) = args.part {
        part.select(&mut jobs);
    }
    let passed = checkout.map(|it| PassedJobs::open(&test_env_dir().join("passed.txt"), it)).transpose()?;
    run_jobs(args, jobs, passed, report)
}

fn run_jobs(
    args: &TestArgs,
    mut jobs: Vec<TestJob>,
    mut passed: Option<PassedJobs>,
    report: &mut TestReport,
) -> Result<()> {
    let mut keys = BTreeMap::new();
    if let Some(passed) = &passed {
        jobs.retain(|job| {
            let key = passed.key_of(job);
            keys.insert(job.name.clone(), key);
            let earlier = if args.resume { passed.passed_tests(key) } else { None };
            earlier.inspect(|count| report.record_resumed(job.suite, *count)).is_none()
        });
    }
    // End-to-end tests spend much of their time waiting.
    let default_jobs = 2 * thread::available_parallelism()?.get();
    let run_directory = test_env_dir().join(format!("run-{}", std::process::id()));
    fs::create_dir_all(&run_directory)?;
    for job in &mut jobs {
        job.command.env("REVOLVE_TEST_SHARED", &run_directory);
    }
    let runner = JobRunner {
        parallel_jobs: args.jobs.map_or(default_jobs, NonZeroUsize::get),
        extra_jobs: if args.jobs.is_some() { 0 } else { default_jobs },
        timeout: if args.thorough { Duration::MAX } else { TEST_TIMEOUT },
        output_directory: &run_directory,
    };
    let (started, total_jobs) = (Instant::now(), jobs.len());
    let mut finished = |result: runner::JobResult| {
        if let Some(passed) = &mut passed {
            let count = result.outcome.is_ok().then(|| report::passed_tests(&result.output));
            if let Err(error) = passed.record(keys[&result.name], count) {
                report.record_step_failure(&format!("{error:#}"));
            }
        }
        report.record(result, total_jobs);
    };
    let (heavy, others) = jobs.into_iter().partition(|job| suites::HEAVY.contains(&job.suite));
    let parallel_jobs = args.jobs.map_or(default_jobs / 2, NonZeroUsize::get);
    JobRunner { parallel_jobs, extra_jobs: 0, ..runner }.run(heavy, &mut finished);
    runner.run(others, finished);
    fs::remove_dir_all(&run_directory)?;
    let times_file = test_env_dir().join("times.txt");
    fs::write(&times_file, report.times())?;
    println!("\nThe tests took {:.1?}. {} has the time of each.", started.elapsed(), times_file.display());
    if !report.is_success() && passed.is_some() {
        println!("Add `--resume` to the same command to run only the tests that have not passed.");
    }
    Ok(())
}

fn prepare(suite: &'static Suite, thorough: bool) -> Result<PreparedSuite> {
    let mut variables = tools::prepare(&suite.tools())?;
    if suite.name == PACKAGES {
        variables.insert("REVOLVE_TEST_MACHINE", package::prepare_test_host()?.into());
    }
    if suite.name == ARM64 {
        variables.insert("REVOLVE_TEST_ARM64", crate::release::build_arm64(false)?.into());
    }
    // Python packages are installed without bytecode. If the host forbids writing it, every process compiles them again.
    variables.insert("PYTHONDONTWRITEBYTECODE", "".into());
    variables.insert("PYTHONPYCACHEPREFIX", test_env_dir().join("python-bytecode").into());
    if thorough {
        variables.insert("REVOLVE_TEST_THOROUGH", "yes".into());
    }
    Ok(PreparedSuite { suite, variables })
}
