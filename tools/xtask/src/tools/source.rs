//! The source trees of other projects, which are downloaded for the tests that they contain.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use super::{CachedInstall, Venv};
use crate::cargo::{run_checked, test_env_dir};

/// One version of another project.
pub struct SourceTree {
    pub name: &'static str,
    pub version: &'static str,
    pub origin: SourceOrigin,
}

/// Where a source tree comes from.
pub enum SourceOrigin {
    /// The source distribution, downloaded with the pip of this environment.
    PyPi(&'static Venv),
    /// The URL of a git repository that has the version as a tag.
    Git(&'static str),
}

impl SourceTree {
    pub fn is_ready(&self) -> bool {
        self.cache().is_ready()
    }

    /// Downloads the tree if it is missing, and returns its directory.
    pub fn prepare(&self) -> Result<PathBuf> {
        let cache = self.cache();
        cache.prepare(|directory| match self.origin {
            SourceOrigin::PyPi(venv) => self.unpack_distribution(venv, directory),
            SourceOrigin::Git(url) => {
                let mut git = Command::new("git");
                run_checked(
                    git.args(["clone", "--quiet", "--depth=1", "--branch", self.version, url]).arg(directory),
                )
            }
        })?;
        Ok(cache.directory)
    }

    fn unpack_distribution(&self, venv: &Venv, directory: &Path) -> Result<()> {
        let Self { name, version, .. } = self;
        std::fs::create_dir(directory)?;
        let mut pip = Command::new(venv.prepare()?.join("python"));
        pip.args(["-m", "pip", "download", "--quiet", "--disable-pip-version-check", "--no-deps"]);
        run_checked(pip.args(["--no-binary", name, &format!("{name}=={version}")]).current_dir(directory))?;
        let mut tar = Command::new("tar");
        tar.args(["--extract", "--strip-components=1", "--file", &format!("{name}-{version}.tar.gz")]);
        run_checked(tar.current_dir(directory))
    }

    fn cache(&self) -> CachedInstall<'static> {
        CachedInstall {
            directory: test_env_dir().join(format!("source-{}", self.name)),
            packages: self.version,
        }
    }
}
