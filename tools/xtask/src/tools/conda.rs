//! Programs from conda-forge, for the versions that Debian 12 does not have. They need no root.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use super::{CachedInstall, find_on_path, is_root};
use crate::cargo::{run_checked, test_env_dir};

const INSTALLER: &str = "micromamba";

/// An environment with a package and its dependencies.
pub struct CondaEnvironment {
    /// The name of its directory.
    pub name: &'static str,
    /// Such as `postgresql=17`. Packages that belong together are separated by spaces.
    pub package: &'static str,
}

impl CondaEnvironment {
    pub fn is_ready(&self) -> bool {
        self.cache().is_ready()
    }

    /// Describes the package and its installation directory.
    pub fn description(&self) -> String {
        format!("`{}` from conda-forge, in {}", self.package, self.cache().directory.display())
    }

    /// Installs the environment if it is missing, and returns its directory.
    pub fn prepare(&self) -> Result<PathBuf> {
        let cache = self.cache();
        cache.prepare(|directory| {
            let mut create = Command::new(INSTALLER);
            create.args(["create", "--yes", "--quiet", "--override-channels", "--channel", "conda-forge"]);
            run_checked(create.arg("--prefix").arg(directory).args(self.package.split_whitespace()))
        })?;
        Ok(cache.directory)
    }

    fn cache(&self) -> CachedInstall<'static> {
        CachedInstall {
            directory: server_cache_dir().join(format!("conda-{}", self.name)),
            packages: self.package,
        }
    }
}

/// Under root the servers run as another user, who may not be able to read the build directory. An environment cannot be
/// moved after its installation.
pub fn server_cache_dir() -> PathBuf {
    if is_root() { PathBuf::from("/var/cache/revolve-tests") } else { test_env_dir() }
}

/// Returns instructions for the user if the installer is missing.
pub fn missing_installer(variable: &str) -> Option<String> {
    find_on_path(INSTALLER).is_none().then(|| {
        format!(
            "`{INSTALLER}` is not on the PATH. Install it (https://mamba.readthedocs.io; with conda, run: conda install \
             -c conda-forge {INSTALLER}), or set `{variable}` as docs/testing.md describes"
        )
    })
}
