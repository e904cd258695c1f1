//! The releases listed in releases.txt.

use std::path::{Path, PathBuf};

/// Names the directory that holds `<version>/revolve` for each release.
const BINARIES_VARIABLE: &str = "REVOLVE_TEST_RELEASE_BINARIES";

#[derive(Debug)]
pub struct Release {
    pub version: String,
    pub commit: String,
    pub format_level: u64,
}

impl Release {
    /// All releases, oldest first.
    pub fn all() -> Vec<Self> {
        let lines = include_str!("releases.txt").lines();
        lines.filter(|line| !line.is_empty() && !line.starts_with('#')).map(Self::parse).collect()
    }

    pub fn find(version: &str) -> Self {
        let found = Self::all().into_iter().find(|release| release.version == version);
        found.unwrap_or_else(|| panic!("releases.txt does not list {version}"))
    }

    /// Whether this is `version` or a later release.
    pub fn is_at_least(&self, version: &str) -> bool {
        let mut from_version = Self::all().into_iter().skip_while(|release| release.version != version);
        from_version.any(|release| release.version == self.version)
    }

    /// Whether it has continuous backup, which its scenario then turns on.
    pub fn has_archive(&self) -> bool {
        self.is_at_least("0.5.0")
    }

    pub fn binary(&self) -> PathBuf {
        let directory = std::env::var_os(BINARIES_VARIABLE).unwrap_or_else(|| {
            panic!("`{BINARIES_VARIABLE}` is not set: run the tests with `cargo xtask test upgrade`")
        });
        Path::new(&directory).join(&self.version).join("revolve")
    }

    pub fn fixture_path(&self) -> PathBuf {
        suite_directory().join(format!("fixtures/{}.tar.xz", self.version))
    }

    fn parse(line: &str) -> Self {
        let [version, commit, level] = line.split_whitespace().collect::<Vec<_>>()[..] else {
            panic!("expected a version, a commit and a format level in releases.txt, found `{line}`");
        };
        Self { version: version.into(), commit: commit.into(), format_level: level.parse().unwrap() }
    }
}

pub fn repository_root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

pub fn suite_directory() -> PathBuf {
    repository_root().join("tests/upgrade")
}
