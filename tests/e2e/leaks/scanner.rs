//! Runs the scanners on a Git repository. They never try the secrets that they find, and never check for updates.

use std::{fs, process::Command};

use harness::{cluster::revolve, surroundings};
use tempfile::TempDir;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scanner {
    Gitleaks,
    TruffleHog,
    Kingfisher,
}

pub struct Repository {
    directory: TempDir,
    /// Holds the rules and the scanners' caches.
    home: TempDir,
}

impl Repository {
    /// Creates a repository with one commit of one file.
    pub fn commit(file: &str, text: &str) -> Self {
        let repository = Self { directory: tempfile::tempdir().unwrap(), home: tempfile::tempdir().unwrap() };
        fs::write(repository.directory.path().join(file), text).unwrap();
        for line in ["init", "add .", "-c user.name=dev -c user.email=dev@example.com commit -m settings"] {
            repository.run(Command::new(surroundings::server("git")).args(line.split(' ')), 0);
        }
        repository
    }

    /// Scans with the rules that the binary ships, and returns the report, which must have findings.
    pub fn scan(&self, scanner: Scanner, format: &str, options: &[&str]) -> Vec<u8> {
        let name = format!("{scanner:?}").to_lowercase();
        let (line, rules, exit_code) = match scanner {
            Scanner::Gitleaks => (format!("git --exit-code 9 -r - -f {format} --config"), "rules.toml", 9),
            Scanner::TruffleHog => (
                format!("git file://. --no-update --no-verification --fail --{format} --config"),
                "rules.yaml",
                183,
            ),
            Scanner::Kingfisher => (
                format!("scan . --no-update-check --no-validate -f {format} --rules-path"),
                "rules.yaml",
                200,
            ),
        };
        let rules = self.home.path().join(rules);
        fs::write(&rules, self.run(&mut revolve(["leak", "rules", &name]), 0)).unwrap();
        self.run(
            Command::new(surroundings::scanner(&name)).args(line.split(' ')).arg(rules).args(options),
            exit_code,
        )
    }

    fn run(&self, command: &mut Command, exit_code: i32) -> Vec<u8> {
        let output = command.current_dir(&self.directory).env("HOME", self.home.path()).output().unwrap();
        assert_eq!(output.status.code(), Some(exit_code), "{command:?}: {output:?}");
        output.stdout
    }
}
