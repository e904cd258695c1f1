//! Sets of Node.js packages, each from one pinned list.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use super::CachedInstall;
use crate::cargo::{run_checked, test_env_dir};

/// The content of one `node_modules`.
pub struct NpmPackages {
    pub name: &'static str,
    /// One `name@version` per line, including the indirect dependencies.
    pub packages: &'static str,
}

impl NpmPackages {
    pub fn is_ready(&self) -> bool {
        self.cache().is_ready()
    }

    /// Installs the packages if they are missing, and returns their `node_modules`.
    pub fn prepare(&self) -> Result<PathBuf> {
        let cache = self.cache();
        cache.prepare(|directory| {
            std::fs::create_dir(directory)?;
            let mut npm = Command::new("npm");
            npm.args([
                "install",
                "--ignore-scripts",
                "--no-audit",
                "--no-fund",
                "--loglevel=error",
                "--prefix",
            ]);
            run_checked(npm.arg(directory).args(self.packages.lines()))
        })?;
        Ok(cache.directory.join("node_modules"))
    }

    fn cache(&self) -> CachedInstall<'static> {
        CachedInstall {
            directory: test_env_dir().join(format!("npm-{}", self.name)),
            packages: self.packages,
        }
    }
}
