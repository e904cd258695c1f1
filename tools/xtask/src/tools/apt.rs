//! Finds and installs Debian packages.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};

use crate::cargo::run_checked;

/// Where Debian keeps servers that are not on an ordinary user's `PATH`.
const SERVER_DIRECTORIES: [&str; 2] = ["/usr/sbin", "/usr/lib/rabbitmq/bin"];

/// A package, and a file by which it is recognized on any system.
#[derive(Clone, Copy)]
pub struct DebianPackage {
    pub name: &'static str,
    /// The name of a program, or an absolute path in which one directory may be `*`.
    pub file: &'static str,
}

impl DebianPackage {
    /// The file, if it is installed.
    pub fn find(self) -> Option<PathBuf> {
        if let Some((parent, rest)) = self.file.split_once("/*/") {
            let matches = std::fs::read_dir(parent).ok()?.flatten().map(|entry| entry.path().join(rest));
            return matches.filter(|path| path.exists()).max();
        }
        let servers = SERVER_DIRECTORIES.iter().map(|directory| Path::new(directory).join(self.file));
        find_on_path(self.file).into_iter().chain(servers).find(|path| path.exists())
    }

    /// The file, which has to be installed.
    pub fn require(self) -> Result<PathBuf> {
        self.find()
            .with_context(|| format!("`{}` was not found; Debian has it in `{}`", self.file, self.name))
    }
}

pub fn is_root() -> bool {
    nix::unistd::geteuid().is_root()
}

pub fn can_install() -> bool {
    is_root() && find_on_path("apt-get").is_some()
}

pub fn install(packages: &[&str]) -> Result<()> {
    if packages.is_empty() {
        return Ok(());
    }
    // One unreachable mirror fails the update even if the others work, so only a failed installation is an error.
    if let Err(error) = run_checked(apt_get().arg("update")) {
        eprintln!("warning: {error:#}");
    }
    run_checked(apt_get().args(["install", "--yes", "--no-install-recommends"]).args(packages))
}

/// The first program called `name` on `PATH`.
pub fn find_on_path(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|dir| dir.join(name)).find(|program| program.is_file())
}

pub fn apt_get() -> Command {
    let mut command = Command::new("apt-get");
    command.args(["-qq", "-o", "DPkg::Lock::Timeout=600"]).stdout(Stdio::null());
    // The runlevel keeps packages from starting their servers: the tests start their own.
    command.env("DEBIAN_FRONTEND", "noninteractive").env("RUNLEVEL", "1");
    command
}
