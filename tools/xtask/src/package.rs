//! `cargo xtask package`: builds the release packages. The scripts are in deploy/package; this module provides their
//! tools, and those of tests/packages.

use std::fs::File;
use std::path::PathBuf;
use std::process::{Command, ExitCode};

use anyhow::{Context, Result};
use clap::Args;

use crate::cargo::{clean_command, run_checked, test_env_dir, workspace_root};
use crate::release;
use crate::steps::exit_code;
use crate::tools::catalog::{ARM64_COMPILER, PACKAGE_VENV, PACKAGING};
use crate::tools::{self, CachedInstall};

/// The packages that the test host has in addition to a minimal Debian 12.
const TEST_HOST_PACKAGES: &str = "systemd,dbus,procps,ca-certificates,openssh-server,redis-server";

/// The binary to package, and the output directory.
#[derive(Args)]
pub struct PackageArgs {
    /// Package this binary with fast compression, instead of a release build.
    #[arg(long, value_name = "PATH")]
    program: Option<PathBuf>,
    /// With `--program`, also package this binary for arm64.
    #[arg(long, value_name = "PATH", requires = "program")]
    arm64: Option<PathBuf>,
    /// A new or empty directory [default: target/dist/VERSION, which is replaced]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

/// Builds the packages, and lists them with their sizes.
pub fn run(package: &PackageArgs) -> ExitCode {
    exit_code(build_packages(package))
}

/// Returns a command that runs a script from deploy/package in its Python environment.
pub fn script_command(name: &str) -> Result<Command> {
    let mut command = clean_command(PACKAGE_VENV.prepare()?.join("python"));
    command.arg("-B").arg(workspace_root().join("deploy/package").join(name));
    Ok(command)
}

/// Installs the Debian 12 on which the tests install the .deb, and returns its directory.
pub fn prepare_test_host() -> Result<PathBuf> {
    let cache = CachedInstall { directory: test_env_dir().join("debian"), packages: TEST_HOST_PACKAGES };
    cache.prepare(|directory| {
        let log = directory.with_extension("log");
        // In a namespace, so that an interrupted run leaves nothing mounted.
        let mut install = Command::new("unshare");
        install.args([
            "--mount",
            "debootstrap",
            "--variant=minbase",
            &format!("--include={TEST_HOST_PACKAGES}"),
            "bookworm",
        ]);
        install.arg(directory).stdout(File::create(&log)?);
        run_checked(&mut install).with_context(|| format!("see `{}`", log.display()))
    })?;
    Ok(cache.directory)
}

fn build_packages(package: &PackageArgs) -> Result<()> {
    let variables = tools::install(PACKAGING)?;
    let mut pack = script_command("pack.py")?;
    pack.envs(variables);
    if package.program.is_none() || package.arm64.is_some() {
        tools::install(ARM64_COMPILER)?;
        pack.arg("--arm64").arg(package.arm64.clone().map_or_else(|| release::build_arm64(true), Ok)?);
    }
    match &package.program {
        Some(program) => pack.arg("--quick").arg(program),
        None => pack.arg(release::build()?),
    };
    if let Some(out) = &package.out {
        pack.arg("--out").arg(out);
    }
    run_checked(&mut pack)
}
