//! The servers and tools that suites, linters and benchmarks need: how each is found, and how it is installed.
//!
//! Tests receive them in the environment variables that `tests/harness/surroundings.rs` reads.

mod apt;
pub mod catalog;
mod conda;
mod go;
mod maven;
mod npm;
mod sid;
mod source;
mod venv;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};

pub use self::apt::{DebianPackage, find_on_path, is_root};
pub use self::conda::CondaEnvironment;
pub use self::go::GoModules;
pub use self::maven::MavenJars;
pub use self::npm::NpmPackages;
pub use self::sid::SidPackages;
pub use self::source::{SourceOrigin, SourceTree};
pub use self::venv::Venv;
use crate::cargo::test_env_dir;
use crate::releases;

/// The variable that lists the programs of all [`Tool::Program`]s. A test cannot start one that its suite has not declared.
const PROGRAMS_VARIABLE: &str = "REVOLVE_TEST_PROGRAMS";

/// Environment variables for a test.
pub type TestVariables = BTreeMap<&'static str, OsString>;

/// Something that has to be on the host before a test can run.
#[derive(Clone, Copy)]
pub enum Tool {
    /// A program of the system, and the Debian package that has it.
    Program(DebianPackage),
    /// Another file of the system, which is passed in a variable. Setting the variable beforehand chooses another.
    File(&'static str, DebianPackage),
    /// A Python environment; the variable receives the path of one of its programs.
    Python(&'static str, &'static Venv, &'static str),
    /// Node.js packages; the variable receives their `node_modules`.
    Npm(&'static str, &'static NpmPackages),
    /// Java libraries; the variable receives the directory of their jars.
    Maven(&'static str, &'static MavenJars),
    /// Go modules, which must follow [`catalog::GO`] in a list of tools; the variable receives their directory.
    Go(&'static str, &'static GoModules),
    /// Environments from conda-forge; the variable receives a list with the given path in each. Setting the variable
    /// beforehand chooses other installations.
    Conda(&'static str, &'static [CondaEnvironment], &'static str),
    /// The sources of another project; the variable receives their directory. Setting it beforehand chooses another.
    Source(&'static str, &'static SourceTree),
    /// Packages of Debian unstable; the variable receives their directory of programs. Setting it beforehand chooses
    /// another.
    Sid(&'static str, &'static SidPackages),
    /// The binaries of the earlier releases.
    Releases,
    /// Root privileges, and what they are needed for.
    Root(&'static str),
}

/// What is missing on this host for a set of tools.
#[derive(Default)]
pub struct InstallPlan {
    debian: BTreeSet<&'static str>,
    /// What will be installed without the system's package manager.
    local: BTreeSet<String>,
    /// What the user has to do first.
    problems: BTreeSet<String>,
}

impl InstallPlan {
    /// Checks what is missing, without changing anything.
    pub fn new(tools: &[Tool]) -> Self {
        let mut plan = Self::default();
        tools.iter().for_each(|tool| plan.add(*tool));
        if !plan.debian.is_empty() && !apt::can_install() {
            let packages = Vec::from_iter(plan.debian.iter().copied()).join(" ");
            plan.problems.insert(format!(
                "system packages are missing. On Debian 12, run: sudo apt-get install --no-install-recommends {packages}"
            ));
        }
        plan
    }

    /// Prints what will be installed, or fails with everything that the user has to do first.
    pub fn announce(&self) -> Result<()> {
        if !self.problems.is_empty() {
            let problems: Vec<_> = self.problems.iter().map(|problem| format!("\n  - {problem}")).collect();
            bail!("this host is not ready, and nothing was installed:{}", problems.concat());
        }
        if !self.debian.is_empty() {
            println!("Will install with apt-get: {}", Vec::from_iter(self.debian.iter().copied()).join(" "));
        }
        if !self.local.is_empty() {
            println!("Will prepare, by default in {}:", test_env_dir().display());
            self.local.iter().for_each(|item| println!("  {item}"));
        }
        Ok(())
    }

    /// Installs the system packages. [`prepare`] installs the rest.
    pub fn install_system_packages(&self) -> Result<()> {
        apt::install(&Vec::from_iter(self.debian.iter().copied()))
    }

    fn add_system_package(&mut self, package: DebianPackage) {
        if package.find().is_some() {
            return;
        }
        if let Some((file, release)) = catalog::NEWER_THAN_DEBIAN.iter().find(|it| it.0 == package.file) {
            self.problems.insert(format!(
                "`{file}` is missing, and Debian 12's version is too old. Put {release} on your PATH"
            ));
        } else {
            self.debian.insert(package.name);
        }
    }

    fn add(&mut self, tool: Tool) {
        match tool {
            Tool::File(variable, _)
            | Tool::Conda(variable, ..)
            | Tool::Source(variable, _)
            | Tool::Sid(variable, _)
                if std::env::var_os(variable).is_some() => {}
            Tool::Program(package) | Tool::File(_, package) => self.add_system_package(package),
            Tool::Python(_, venv, _) if !venv.is_ready() => {
                self.debian.extend(venv::missing_package());
                self.local.insert(format!("the Python environment `{}`", venv.name));
            }
            Tool::Npm(_, packages) => {
                catalog::NODE.iter().for_each(|tool| self.add(*tool));
                if !packages.is_ready() {
                    self.local.insert(format!("the npm packages `{}`", packages.name));
                }
            }
            Tool::Maven(_, jars) if !jars.is_ready() => {
                self.add(catalog::MAVEN);
                self.local.insert(format!("the Java libraries `{}`", jars.name));
            }
            Tool::Go(_, modules) if !modules.is_ready() => {
                self.local.insert(format!("the Go modules `{}`", modules.name));
            }
            Tool::Conda(variable, environments, _) => {
                for environment in environments.iter().filter(|it| !it.is_ready()) {
                    self.local.insert(environment.description());
                    self.problems.extend(conda::missing_installer(variable));
                }
            }
            Tool::Source(_, tree) if !tree.is_ready() => {
                self.local.insert(format!("the sources of {} {}", tree.name, tree.version));
            }
            Tool::Sid(variable, sid @ SidPackages { packages, .. }) if !sid.is_ready() => {
                self.local.insert(format!("{packages} from Debian unstable"));
                if sid::debian_mirror().is_none() {
                    self.problems.insert(format!(
                        "apt has no Debian mirror. Set `{variable}` to a directory with: {packages}"
                    ));
                }
            }
            Tool::Releases => match releases::describe_pending_work() {
                Ok(work) => self.local.extend(work),
                Err(error) => self.problems.extend([format!("{error:#}")]),
            },
            Tool::Root(purpose) if !is_root() => {
                let arguments = Vec::from_iter(std::env::args().skip(1)).join(" ");
                self.problems.insert(format!(
                    "root is needed to {purpose}. Use a virtual machine or a separate clone, because root will own the \
                     build files, and run: sudo -E env PATH=\"$PATH\" cargo xtask {arguments}"
                ));
            }
            Tool::Python(..)
            | Tool::Maven(..)
            | Tool::Go(..)
            | Tool::Source(..)
            | Tool::Sid(..)
            | Tool::Root(_) => {}
        }
    }
}

/// Announces and installs what is missing of `tools`, and returns the variables that point to them.
pub fn install(tools: &[Tool]) -> Result<TestVariables> {
    let plan = InstallPlan::new(tools);
    plan.announce()?;
    plan.install_system_packages()?;
    prepare(tools)
}

/// Installs what is missing except system packages, and returns the variables that point to all of `tools`.
pub fn prepare(tools: &[Tool]) -> Result<TestVariables> {
    let (mut variables, mut programs, mut go_tools) = (TestVariables::new(), Vec::new(), Vec::new());
    for tool in tools {
        match *tool {
            Tool::File(variable, _)
            | Tool::Conda(variable, ..)
            | Tool::Source(variable, _)
            | Tool::Sid(variable, _)
                if let Some(chosen) = std::env::var_os(variable) =>
            {
                for path in std::env::split_paths(&chosen) {
                    ensure!(path.exists(), "`{variable}` names `{}`, which does not exist", path.display());
                }
                variables.insert(variable, chosen);
            }
            Tool::Program(package) => programs.push(package.require()?),
            Tool::File(variable, package) => {
                variables.insert(variable, package.require()?.into());
            }
            Tool::Python(variable, venv, program) => {
                variables.insert(variable, venv.prepare()?.join(program).into());
            }
            Tool::Npm(variable, packages) => {
                variables.insert(variable, packages.prepare()?.into());
            }
            Tool::Maven(variable, jars) => {
                variables.insert(variable, jars.prepare()?.into());
            }
            Tool::Go(variable, modules) => {
                let go =
                    variables.get(catalog::GO_VARIABLE).context("Go must be listed before its modules")?;
                let directory = modules.prepare(go)?;
                go_tools.push(directory.join("bin"));
                variables.insert(variable, directory.into());
            }
            Tool::Conda(variable, environments, path) => {
                let paths = environments.iter().map(|it| Ok(it.prepare()?.join(path)));
                variables.insert(variable, std::env::join_paths(paths.collect::<Result<Vec<_>>>()?)?);
            }
            Tool::Source(variable, tree) => {
                variables.insert(variable, tree.prepare()?.into());
            }
            Tool::Sid(variable, packages) => {
                variables.insert(variable, packages.prepare()?.into());
            }
            Tool::Releases => {
                variables.insert("REVOLVE_TEST_RELEASE_BINARIES", releases::prepare()?.into());
            }
            Tool::Root(_) => {}
        }
    }
    if let Some(go) = variables.get(catalog::GO_VARIABLE) {
        variables.extend(go::script_variables(go.as_ref(), go_tools)?);
    }
    variables.insert(PROGRAMS_VARIABLE, std::env::join_paths(programs)?);
    Ok(variables)
}

/// A directory that is filled once, and again when its list of packages changes.
pub struct CachedInstall<'a> {
    pub directory: PathBuf,
    pub packages: &'a str,
}

impl CachedInstall<'_> {
    pub fn is_ready(&self) -> bool {
        fs::read_to_string(self.directory.with_extension("installed")).is_ok_and(|text| text == self.packages)
    }

    /// Makes the next [`Self::prepare`] install again.
    pub fn invalidate(&self) -> Result<()> {
        Ok(fs::write(self.directory.with_extension("installed"), "")?)
    }

    /// Calls `install` with the path of the directory, which does not exist then, unless it is ready.
    pub fn prepare(&self, install: impl FnOnce(&Path) -> Result<()>) -> Result<()> {
        fs::create_dir_all(self.directory.parent().context("the directory has no parent")?)?;
        // Two runs would otherwise fill the same directory at once.
        let lock = File::create(self.directory.with_extension("lock"))?;
        lock.lock().context("failed to lock the test environment")?;
        if self.is_ready() {
            return Ok(());
        }
        self.invalidate()?;
        if self.directory.exists() {
            fs::remove_dir_all(&self.directory)?;
        }
        println!("Installing {}", self.directory.display());
        install(&self.directory)
            .with_context(|| format!("failed to install `{}`", self.directory.display()))?;
        Ok(fs::write(self.directory.with_extension("installed"), self.packages)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MISSING: Tool = Tool::Program(DebianPackage { name: "some-package", file: "no-such-program" });

    #[test]
    fn a_plan_lists_only_what_is_missing() {
        let present = Tool::Program(DebianPackage { name: "dash", file: "sh" });
        assert_eq!(Vec::from_iter(InstallPlan::new(&[present, MISSING, MISSING]).debian), ["some-package"]);
        InstallPlan::new(&[present]).announce().unwrap();
    }

    #[test]
    fn a_missing_program_is_an_error_that_names_its_package() {
        let error = prepare(&[MISSING]).unwrap_err().to_string();
        assert!(error.contains("no-such-program") && error.contains("some-package"), "{error}");
    }
}
