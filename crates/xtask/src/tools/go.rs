//! Sets of Go modules, each from a pinned `go.mod` and `go.sum`.

use std::ffi::OsStr;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use super::CachedInstall;
use crate::cargo::{run_checked, test_env_dir};

/// The content of one module cache.
pub struct GoModules {
    pub name: &'static str,
    pub go_mod: &'static str,
    pub go_sum: &'static str,
}

impl GoModules {
    pub fn is_ready(&self) -> bool {
        self.cache().is_ready()
    }

    /// Downloads the modules if they are missing. Returns a directory with `go.mod`, `go.sum` and the cache `modules`.
    pub fn prepare(&self, go: &OsStr) -> Result<PathBuf> {
        let cache = self.cache();
        cache.prepare(|directory| {
            fs::create_dir(directory)?;
            fs::write(directory.join("go.mod"), self.go_mod)?;
            fs::write(directory.join("go.sum"), self.go_sum)?;
            let mut download = Command::new(go);
            // Without `-modcacherw`, `cargo clean` could not remove the files.
            download.args(["mod", "download", "-modcacherw"]).env("GOMODCACHE", directory.join("modules"));
            run_checked(download.current_dir(directory))
        })?;
        Ok(cache.directory)
    }

    fn cache(&self) -> CachedInstall<'static> {
        CachedInstall { directory: test_env_dir().join(format!("go-{}", self.name)), packages: self.go_sum }
    }
}
