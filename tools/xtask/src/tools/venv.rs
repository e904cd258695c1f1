//! Python virtual environments, each from one pinned list.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use super::CachedInstall;
use crate::cargo::{run_checked, test_env_dir};

/// The content of one virtual environment.
pub struct Venv {
    pub name: &'static str,
    /// All packages in pip's requirements format, including the indirect dependencies: nothing else is installed.
    pub requirements: &'static str,
}

impl Venv {
    pub fn is_ready(&self) -> bool {
        self.cache().is_ready() && self.is_working()
    }

    /// Creates the environment if it is missing, and returns its directory of programs.
    pub fn prepare(&self) -> Result<PathBuf> {
        let cache = self.cache();
        if cache.is_ready() && !self.is_working() {
            cache.invalidate()?;
        }
        cache.prepare(|directory| {
            run_checked(Command::new("python3").args(["-m", "venv"]).arg(directory))?;
            let list = directory.join("requirements.txt");
            std::fs::write(&list, self.requirements)?;
            let mut pip = Command::new(directory.join("bin/python"));
            // Most modules are never imported, so compiling them all would waste time.
            pip.args(["-m", "pip", "install", "--no-deps", "--no-compile", "--quiet"]);
            run_checked(pip.args(["--disable-pip-version-check", "--requirement"]).arg(list))
        })?;
        Ok(cache.directory.join("bin"))
    }

    /// An environment breaks when the system's Python is upgraded, or when the checkout is moved.
    fn is_working(&self) -> bool {
        exits_successfully(Command::new(self.cache().directory.join("bin/pip")).arg("--version"))
    }

    fn cache(&self) -> CachedInstall<'static> {
        CachedInstall {
            directory: test_env_dir().join(format!("python-{}", self.name)),
            packages: self.requirements,
        }
    }
}

/// The Debian package to install if `python3` cannot create virtual environments.
pub fn missing_package() -> Option<&'static str> {
    (!exits_successfully(Command::new("python3").args(["-c", "import venv, ensurepip"])))
        .then_some("python3-venv")
}

fn exits_successfully(command: &mut Command) -> bool {
    command.output().is_ok_and(|output| output.status.success())
}
