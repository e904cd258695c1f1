//! Sets of Go modules, each from a pinned `go.mod` and `go.sum`.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use super::{CachedInstall, TestVariables};
use crate::cargo::{run_checked, test_env_dir};

/// With the same settings everywhere, builds in different directories share Go's build cache. Compiling takes a third
/// less time without inlining and debug information, and with fewer garbage collections.
const BUILD_SETTINGS: [(&str, &str); 4] = [
    ("CGO_ENABLED", "0"),
    ("GOFLAGS", "-trimpath -ldflags=-w '-gcflags=all=-l -dwarf=false'"),
    ("GOGC", "400"),
    ("GOTOOLCHAIN", "local"),
];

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

    /// Downloads the modules if they are missing. Returns a directory with `go.mod`, `go.sum`, the cache `modules`,
    /// and in `bin` the tools that `go.mod` names.
    pub fn prepare(&self, go: &OsStr) -> Result<PathBuf> {
        let cache = self.cache();
        cache.prepare(|directory| {
            fs::create_dir(directory)?;
            fs::write(directory.join("go.mod"), self.go_mod)?;
            fs::write(directory.join("go.sum"), self.go_sum)?;
            let mut download = Command::new(go);
            // Without `-modcacherw`, `cargo clean` could not remove the files.
            download.args(["mod", "download", "-modcacherw"]).env("GOMODCACHE", directory.join("modules"));
            run_checked(download.current_dir(directory))?;
            if self.go_mod.contains("\ntool ") {
                let mut install = Command::new(go);
                install.args(["install", "-modcacherw", "tool"]).envs(BUILD_SETTINGS);
                install.env("GOMODCACHE", directory.join("modules")).env("GOBIN", directory.join("bin"));
                run_checked(install.current_dir(directory))?;
            }
            Ok(())
        })?;
        Ok(cache.directory)
    }

    fn cache(&self) -> CachedInstall<'static> {
        CachedInstall { directory: test_env_dir().join(format!("go-{}", self.name)), packages: self.go_sum }
    }
}

/// The variables with which scripts find `go`, `gofmt` and the tools in `directories` by name.
pub fn script_variables(go: &Path, mut directories: Vec<PathBuf>) -> Result<TestVariables> {
    directories.extend(go.canonicalize()?.parent().map(Path::to_owned));
    directories.extend(std::env::var_os("PATH").iter().flat_map(std::env::split_paths));
    let mut variables = TestVariables::from(BUILD_SETTINGS.map(|(name, value)| (name, value.into())));
    variables.insert("PATH", std::env::join_paths(directories)?);
    Ok(variables)
}
