//! `cargo xtask docs`: builds the manual as a site with mdBook, and checks its links with lychee.

pub mod preprocessor;

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::cargo::{clean_command, run_checked, target_dir, workspace_root};
use crate::tools::{self, TestVariables, catalog};

/// Builds the site, and checks links and anchors both there and in the Markdown files of the repository.
pub fn build_and_check() -> Result<()> {
    let programs = tools::install(catalog::SITE)?;
    let files = repository_files()?;
    let summary = std::fs::read_to_string(workspace_root().join("docs/SUMMARY.md"))?;
    let markdown: Vec<_> = files.iter().filter(|file| file.ends_with(".md")).collect();
    for page in markdown.iter().filter_map(|file| file.strip_prefix("docs/")) {
        let is_listed = page == "SUMMARY.md" || summary.contains(&format!("]({page})"));
        ensure!(is_listed, "`docs/{page}` is not on the site; add it to docs/SUMMARY.md");
    }
    // The sources come first, because errors in them name the file to edit.
    run_checked(lychee(&programs).args(markdown)).map_err(|_| broken_links("the Markdown files"))?;
    run_checked(&mut mdbook(&programs, "build")?)?;
    run_checked(lychee(&programs).arg(site_dir())).map_err(|_| broken_links("the site"))?;
    println!("The site is in {}", site_dir().display());
    Ok(())
}

/// Serves the site on localhost, and rebuilds it when a page changes.
pub fn serve() -> Result<()> {
    run_checked(&mut mdbook(&tools::install(catalog::SITE)?, "serve")?)
}

fn site_dir() -> PathBuf {
    target_dir().join("site")
}

fn broken_links(place: &str) -> anyhow::Error {
    anyhow::anyhow!("the link check of {place} failed; see the output above")
}

fn mdbook(programs: &TestVariables, verb: &str) -> Result<Command> {
    let mut command = clean_command(&programs[catalog::MDBOOK_VARIABLE]);
    command.arg(verb).arg("--dest-dir").arg(site_dir()).current_dir(workspace_root());
    // The command in book.toml goes through cargo, which would wait for any build that is running.
    let xtask = std::env::current_exe()?.display().to_string().replace('\'', r"'\''");
    command.env("MDBOOK_PREPROCESSOR__REPOSITORY__COMMAND", format!("'{xtask}' docs-preprocessor"));
    Ok(command)
}

fn lychee(programs: &TestVariables) -> Command {
    let mut command = clean_command(&programs[catalog::LYCHEE_VARIABLE]);
    command.args(["--offline", "--include-fragments", "--no-progress", "--no-ignore"]);
    command.current_dir(workspace_root());
    command
}

/// The paths of all files that git does not ignore, relative to the root.
fn repository_files() -> Result<Vec<String>> {
    let mut git = Command::new("git");
    git.args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"]).current_dir(workspace_root());
    let output = git.output().context("failed to start `git`")?;
    ensure!(output.status.success(), "`git ls-files` failed: {}", String::from_utf8_lossy(&output.stderr));
    let files = String::from_utf8(output.stdout)?;
    let existing = files.split_terminator('\0').filter(|file| workspace_root().join(file).is_file());
    Ok(existing.map(str::to_owned).collect())
}
