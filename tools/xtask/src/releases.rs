//! Provides the binaries of earlier releases for the upgrade tests, either prebuilt or built from git history.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

use crate::cargo::{cargo, run_checked, test_env_dir, workspace_root};

/// Names a directory of prebuilt binaries: `<version or short commit>/revolve`, or the same compressed as `revolve.xz`.
pub const PREBUILT_DIR_VARIABLE: &str = "REVOLVE_TEST_RELEASES";

const RELEASES_FILE: &str = "tests/upgrade/releases.txt";
/// The length of git's shortest abbreviation of a commit.
const SHORT_COMMIT_LENGTH: usize = 7;

/// Describes what [`prepare`] would do, or returns `None` if all binaries are ready. Changes nothing.
///
/// # Errors
///
/// When a binary cannot be provided. The message says how to fix that.
pub fn describe_pending_work() -> Result<Option<String>> {
    let missing = missing_binaries()?;
    let Some((_, source)) = missing.first() else { return Ok(None) };
    let versions = missing.iter().map(|(release, _)| release.version.as_str()).collect::<Vec<_>>().join(", ");
    Ok(Some(match source {
        BinarySource::Prebuilt(_) => {
            format!("copy the released binaries ({versions}) from the directory in {PREBUILT_DIR_VARIABLE}")
        }
        BinarySource::History => format!(
            "build the released binaries ({versions}) from git history, which is slow but happens only once; \
             set {PREBUILT_DIR_VARIABLE} to use prebuilt ones"
        ),
    }))
}

/// Returns a directory that holds `<version>/revolve` for each release, after adding the binaries that are missing.
///
/// # Errors
///
/// As [`describe_pending_work`], and when unpacking or building fails.
pub fn prepare() -> Result<PathBuf> {
    for (release, source) in missing_binaries()? {
        install(&release, &source)
            .with_context(|| format!("failed to provide the binary of {}", release.version))?;
    }
    // The sources and intermediate files take gigabytes, and are only useful while a release is left to build.
    remove_directory(&build_directory())?;
    Ok(cache_directory())
}

struct Release {
    version: String,
    commit: String,
}

impl Release {
    fn binary(&self) -> PathBuf {
        cache_directory().join(&self.version).join("revolve")
    }

    /// Holds the commit of the cached binary. It is written last, so an interrupted run starts again.
    fn stamp_file(&self) -> PathBuf {
        self.binary().with_file_name("commit")
    }

    fn is_cached(&self) -> bool {
        self.binary().is_file()
            && fs::read_to_string(self.stamp_file()).is_ok_and(|commit| commit == self.commit)
    }
}

enum BinarySource {
    Prebuilt(PathBuf),
    History,
}

fn missing_binaries() -> Result<Vec<(Release, BinarySource)>> {
    let list = fs::read_to_string(workspace_root().join(RELEASES_FILE))
        .with_context(|| format!("failed to read {RELEASES_FILE}"))?;
    let mut missing = Vec::new();
    for line in list.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let [version, commit, _format_level] = line.split_whitespace().collect::<Vec<_>>()[..] else {
            bail!("expected a version, a commit and a format level in {RELEASES_FILE}, found `{line}`");
        };
        let release = Release { version: version.into(), commit: commit.into() };
        if !release.is_cached() {
            let source = find_source(&release)?;
            missing.push((release, source));
        }
    }
    Ok(missing)
}

fn find_source(release: &Release) -> Result<BinarySource> {
    if let Some(directory) = std::env::var_os(PREBUILT_DIR_VARIABLE).filter(|value| !value.is_empty()) {
        return find_prebuilt(&workspace_root().join(directory), release).map(BinarySource::Prebuilt);
    }
    let lookup = git().args(["cat-file", "-e", &format!("{}^{{commit}}", release.commit)]).output();
    ensure!(
        lookup
            .with_context(|| format!("failed to run `git`: install it, or set {PREBUILT_DIR_VARIABLE}"))?
            .status
            .success(),
        "the commit of release {} is not in this checkout: run `git fetch --unshallow` in a shallow clone, \
         or set {PREBUILT_DIR_VARIABLE} to a directory of prebuilt binaries",
        release.version
    );
    Ok(BinarySource::History)
}

fn find_prebuilt(directory: &Path, release: &Release) -> Result<PathBuf> {
    let abbreviations = (SHORT_COMMIT_LENGTH..=release.commit.len()).map(|length| &release.commit[..length]);
    let names = std::iter::once(release.version.as_str()).chain(abbreviations);
    let mut candidates =
        names.flat_map(|name| ["revolve", "revolve.xz"].map(|file| directory.join(name).join(file)));
    candidates.find(|path| path.is_file()).with_context(|| {
        format!(
            "{} has neither {1}/revolve nor {1}/revolve.xz: add one, or unset {PREBUILT_DIR_VARIABLE} to build from git history",
            directory.display(),
            release.version
        )
    })
}

fn install(release: &Release, source: &BinarySource) -> Result<()> {
    let directory = cache_directory().join(&release.version);
    remove_directory(&directory)?;
    fs::create_dir_all(&directory)?;
    let binary = release.binary();
    match source {
        BinarySource::Prebuilt(path) if path.extension().is_some() => {
            run_checked(Command::new("xz").arg("-dc").arg(path).stdout(File::create(&binary)?))?;
        }
        BinarySource::Prebuilt(path) => _ = fs::copy(path, &binary)?,
        BinarySource::History => _ = fs::copy(build(release)?, &binary)?,
    }
    fs::set_permissions(&binary, std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
    Ok(fs::write(release.stamp_file(), &release.commit)?)
}

/// Builds a release and returns the path of its binary. All releases share a target directory, so that their common
/// dependencies are compiled once.
fn build(release: &Release) -> Result<PathBuf> {
    let [sources, archive, target] =
        ["sources", "sources.tar", "target"].map(|name| build_directory().join(name));
    remove_directory(&sources)?;
    fs::create_dir_all(&sources)?;
    run_checked(git().args(["archive", &release.commit, "-o"]).arg(&archive))?;
    // Without `-m` the files would keep the date of their commit, and cargo would reuse the crates of another release.
    run_checked(Command::new("tar").current_dir(&sources).arg("-xmf").arg(&archive))?;

    // The package has had several names, but it has always been the default member, with a binary named `revolve`.
    let mut build = cargo();
    build.current_dir(&sources).args(["build", "--locked", "--bin", "revolve", "--target-dir"]).arg(&target);
    // Otherwise the build script would ask git, and report the commit of the enclosing checkout.
    build.env("REVOLVE_COMMIT", &release.commit[..SHORT_COMMIT_LENGTH]);
    run_checked(build.env("CARGO_INCREMENTAL", "0").env("CARGO_PROFILE_DEV_DEBUG", "false"))?;
    Ok(target.join("debug/revolve"))
}

fn git() -> Command {
    let mut git = Command::new("git");
    git.current_dir(workspace_root());
    git
}

fn remove_directory(path: &Path) -> Result<()> {
    if path.exists() {
        fs::remove_dir_all(path).with_context(|| format!("failed to remove {}", path.display()))?;
    }
    Ok(())
}

fn cache_directory() -> PathBuf {
    test_env_dir().join("releases")
}

fn build_directory() -> PathBuf {
    test_env_dir().join("release-build")
}
