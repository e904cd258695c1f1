//! Sets of Java libraries, each from one pinned list. Maven downloads them from the repositories that the host has configured.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use super::CachedInstall;
use crate::cargo::{run_checked, test_env_dir};

const COPY_GOAL: &str = "org.apache.maven.plugins:maven-dependency-plugin:3.6.1:copy";

/// The content of one directory of jars.
pub struct MavenJars {
    pub name: &'static str,
    /// One `group:artifact:version` per line, including the indirect dependencies: nothing else is installed.
    pub artifacts: &'static str,
}

impl MavenJars {
    pub fn is_ready(&self) -> bool {
        self.cache().is_ready()
    }

    /// Downloads the jars if they are missing, and returns their directory.
    pub fn prepare(&self) -> Result<PathBuf> {
        let cache = self.cache();
        cache.prepare(|directory| {
            std::fs::create_dir(directory)?;
            self.artifacts.lines().try_for_each(|artifact| {
                let mut maven = Command::new("mvn");
                maven.env("JDK_JAVA_OPTIONS", "-XX:TieredStopAtLevel=1");
                maven.args(["--batch-mode", "--quiet", COPY_GOAL, "-DoutputDirectory=."]);
                run_checked(maven.arg(format!("-Dartifact={artifact}")).current_dir(directory))
            })
        })?;
        Ok(cache.directory)
    }

    fn cache(&self) -> CachedInstall<'static> {
        CachedInstall {
            directory: test_env_dir().join(format!("maven-{}", self.name)),
            packages: self.artifacts,
        }
    }
}
