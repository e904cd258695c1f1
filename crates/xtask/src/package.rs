//! `cargo xtask package`: builds the release packages. The scripts are in deploy/package; this module provides their
//! tools, and those of tests/packages.

use std::fs::File;
use std::path::PathBuf;
use std::process::{Command, ExitCode};

use anyhow::{Context, Result};
use clap::Args;

use crate::cargo::{plain, root, succeed, test_env};
use crate::release;
use crate::steps::ended;
use crate::tools::catalog::{PACKAGE_VENV, PACKAGING};
use crate::tools::{self, CachedInstall};

/// The packages that the test host has in addition to a minimal Debian 12.
const MACHINE: &str = "systemd,dbus,procps,ca-certificates,openssh-server,redis-server";

/// The binary to package, and the output directory.
#[derive(Args)]
pub struct Package {
    /// Package this binary with fast compression, instead of a release build.
    #[arg(long, value_name = "PATH")]
    program: Option<PathBuf>,
    /// A new or empty directory [default: target/dist/VERSION, which is replaced]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

/// Builds the packages, and lists them with their sizes.
pub fn run(package: &Package) -> ExitCode {
    ended(make(package))
}

/// Returns a command that runs a script from deploy/package in its Python environment.
pub fn script(name: &str) -> Result<Command> {
    let mut command = plain(PACKAGE_VENV.prepare()?.join("python"));
    command.arg("-B").arg(root().join("deploy/package").join(name));
    Ok(command)
}

/// Installs the Debian 12 on which the tests install the .deb, and returns its directory.
pub fn prepare_test_host() -> Result<PathBuf> {
    let cache = CachedInstall { directory: test_env().join("debian"), packages: MACHINE };
    cache.prepare(|directory| {
        let log = directory.with_extension("log");
        // In a namespace, so that an interrupted run leaves nothing mounted.
        let mut install = Command::new("unshare");
        install.args([
            "--mount",
            "debootstrap",
            "--variant=minbase",
            &format!("--include={MACHINE}"),
            "bookworm",
        ]);
        install.arg(directory).stdout(File::create(&log)?);
        succeed(&mut install).with_context(|| format!("see `{}`", log.display()))
    })?;
    Ok(cache.directory)
}

fn make(package: &Package) -> Result<()> {
    tools::install(PACKAGING)?;
    let mut pack = script("pack.py")?;
    match &package.program {
        Some(program) => pack.arg("--quick").arg(program),
        None => pack.arg(release::build()?),
    };
    if let Some(out) = &package.out {
        pack.arg("--out").arg(out);
    }
    succeed(&mut pack)
}
