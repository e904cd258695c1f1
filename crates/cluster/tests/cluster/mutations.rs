//! Mutation tests for what the simulation replaces, like the disk: each plants one bug, with which the named test must
//! fail.

use std::process::Command;

use model::mutations::{MUTATION_ENV_VAR, Mutation};

#[test]
fn a_read_without_a_quorum_check_is_caught() {
    assert_caught(Mutation::StaleRead, "three_nodes::a_minority_neither_commits_nor_reads");
}

/// Runs one test of this binary in a process with the bug, and in one without it.
fn assert_caught(bug: Mutation, test: &str) {
    for planted in [Some(bug), None] {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args([test, "--exact"]).env_remove(MUTATION_ENV_VAR);
        command.envs(planted.map(|bug| (MUTATION_ENV_VAR, bug.name())));
        let output = command.output().unwrap();
        let stdout = String::from_utf8_lossy(&output.stdout);
        let expected = if planted.is_some() { "0 passed; 1 failed" } else { "1 passed; 0 failed" };
        assert!(stdout.contains(expected), "`{test}` with {planted:?}: {stdout}");
    }
}
