//! Which packages the slim build of `cargo dev` consists of.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};

use crate::cargo::{cargo, workspace_root};

const SLIM_BUILD: [&str; 5] = ["--package", "revolve", "--no-default-features", "--edges", "no-dev"];

/// The slim build's packages of this workspace, and the package with the quick end-to-end tests.
pub fn packages() -> Result<BTreeSet<String>> {
    let root = workspace_root().to_string_lossy();
    let own = dependencies(&SLIM_BUILD)?.into_iter().filter(|line| line.contains(&format!("({root}")));
    Ok(own.filter_map(|line| Some(line.split_once(' ')?.0.to_owned())).chain(["tests".to_owned()]).collect())
}

/// Returns one line for each crate that `selection` compiles, with its version, directory and features.
fn dependencies(selection: &[&str]) -> Result<BTreeSet<String>> {
    let mut command = cargo();
    command.args(["tree", "--locked", "--prefix", "none", "--format", "{p} [{f}]"]).args(selection);
    let output = command.output()?;
    ensure!(output.status.success(), "`cargo tree` failed: {}", String::from_utf8_lossy(&output.stderr));
    let lines = String::from_utf8(output.stdout)?;
    Ok(lines.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `aws-config` itself enables `test-util` in these crates. That adds functions which Revolve never calls.
    const AWS_TEST_HELPERS: [&str; 3] =
        ["aws-credential-types", "aws-smithy-runtime-api", "aws-smithy-types"];

    /// Asserts that `other` reuses everything that `selection` has compiled, except for the named packages.
    fn assert_reused(selection: &[&str], other: &[&str], except: &[&str], manifest: &str) {
        let (compiled, wanted) = (dependencies(selection).unwrap(), dependencies(other).unwrap());
        let mut differences = Vec::new();
        for line in compiled.difference(&wanted) {
            let (package, _) = line.split_once(" [").unwrap();
            if !except.iter().any(|name| package.starts_with(&format!("{name} "))) {
                let others: Vec<_> = wanted.iter().filter(|other| other.starts_with(package)).collect();
                differences.push(format!("{line} against {others:?}"));
            }
        }
        assert!(
            differences.is_empty(),
            "add the missing features to {manifest}:\n{}",
            differences.join("\n")
        );
    }

    #[test]
    fn the_tests_and_the_full_build_reuse_the_libraries_of_the_slim_build() {
        let manifest = "tools/shared-features/Cargo.toml";
        // Without build scripts and macros, whose features `cargo tree` does not keep apart from the program's.
        let program = ["--edges", "no-build,no-proc-macro"];
        let (slim, workspace) =
            ([&SLIM_BUILD[..], &program].concat(), [&["--workspace"][..], &program].concat());
        let except = [&["revolve", "provider-registry", "aws-smithy-async"][..], &AWS_TEST_HELPERS].concat();
        assert_reused(&slim, &workspace, &except, manifest);
    }

    #[test]
    fn a_binary_for_users_has_no_feature_for_tests_that_we_can_turn_off() {
        let is_for_tests =
            |features: &str| ["test", "fuzz", "crash", "mock"].iter().any(|it| features.contains(it));
        let with_test_features = |selection: &[&str]| {
            let lines = dependencies(selection).unwrap();
            // `behavior-version-latest` is not about tests.
            let features = |line: &str| line.rsplit_once('[').unwrap().1.replace("latest", "");
            let found = lines.iter().filter(|line| is_for_tests(&features(line)));
            Vec::from_iter(found.map(|line| line.split(' ').next().unwrap().to_owned()))
        };
        assert_eq!(with_test_features(&SLIM_BUILD), [""; 0]);
        assert_eq!(with_test_features(&["--package", "revolve", "--edges", "no-dev"]), AWS_TEST_HELPERS);
    }

    #[test]
    fn xtask_reuses_the_libraries_of_the_slim_build() {
        let xtask = ["--package", "xtask", "--edges", "no-dev"];
        assert_reused(&xtask, &SLIM_BUILD, &["xtask"], "tools/xtask/Cargo.toml");
    }
}
