//! Programs from Debian unstable (sid). They are unpacked, not installed, and the host's apt sources stay as they are.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use super::CachedInstall;
use super::apt::apt_get;
use super::conda::server_cache_dir;
use crate::cargo::run_checked;

const KEYRING: &str = "/usr/share/keyrings/debian-archive-keyring.gpg";

/// Packages that run with the host's libraries. Their versions cannot be pinned, because sid keeps only the newest.
pub struct SidPackages {
    pub name: &'static str,
    /// Separated by spaces.
    pub packages: &'static str,
}

impl SidPackages {
    pub fn is_ready(&self) -> bool {
        self.cache().is_ready()
    }

    /// Unpacks the packages if they are missing, and returns their directory of programs.
    pub fn prepare(&self) -> Result<PathBuf> {
        let cache = self.cache();
        cache.prepare(|directory| self.unpack(directory))?;
        Ok(cache.directory.join("usr/bin"))
    }

    fn unpack(&self, directory: &Path) -> Result<()> {
        let scratch = directory.join("apt");
        fs::create_dir_all(scratch.join("lists/partial"))?;
        let mirror = debian_mirror().context("apt has no Debian mirror")?;
        fs::write(
            scratch.join("sources.list"),
            format!("deb [signed-by={KEYRING} target=Packages] {mirror} sid main\n"),
        )?;
        let private_apt = || {
            let mut command = apt_get();
            for (option, path) in
                [("Etc::SourceList", "sources.list"), ("State::Lists", "lists"), ("Cache", "")]
            {
                command.arg("-o").arg(format!("Dir::{option}={}", scratch.join(path).display()));
            }
            command.args(["-o", "Dir::Etc::SourceParts=-"]).current_dir(&scratch);
            command
        };
        run_checked(private_apt().arg("update"))?;
        run_checked(private_apt().arg("download").args(self.packages.split(' ')))?;
        for entry in fs::read_dir(&scratch)? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == "deb") {
                run_checked(Command::new("dpkg-deb").arg("--extract").arg(path).arg(directory))?;
            }
        }
        Ok(fs::remove_dir_all(scratch)?)
    }

    fn cache(&self) -> CachedInstall<'static> {
        CachedInstall {
            directory: server_cache_dir().join(format!("sid-{}", self.name)),
            packages: self.packages,
        }
    }
}

/// The Debian mirror in the host's apt sources. It is found even before the first `apt-get update`.
pub fn debian_mirror() -> Option<String> {
    let arguments = ["indextargets", "--no-release-info", "--format", "$(REPO_URI)", "Component: main"];
    let output = String::from_utf8(Command::new("apt-get").args(arguments).output().ok()?.stdout).ok()?;
    output.lines().find(|url| url.ends_with("/debian/")).map(str::to_owned)
}
