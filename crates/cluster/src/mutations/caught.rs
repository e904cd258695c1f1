//! Defines tests that activate a planted bug and expect another test to fail. The integration tests include this file too.

use std::process::Command;

use model::mutations::{Mutation, activate};

/// Set in the process that runs with the bug. A bug affects every thread, so other tests must not share that process.
const CHILD_VARIABLE: &str = "REVOLVE_TEST_WITH_BUG";

macro_rules! caught {
    ($($name:ident: $bug:ident fails $test:path;)*) => {
        $(#[test]
        fn $name() {
            let name = concat!("mutations::", stringify!($name));
            caught::assert_caught(name, model::mutations::Mutation::$bug, $test);
        })*
    };
}

/// Starts the test `name` again in a process of its own, in which it activates `bug` and calls `test`.
pub fn assert_caught(name: &str, bug: Mutation, test: fn()) {
    if std::env::var_os(CHILD_VARIABLE).is_some() {
        activate(Some(bug));
        return test();
    }
    let mut command = Command::new(std::env::current_exe().expect("the test binary has a path"));
    command.args([name, "--exact"]).env(CHILD_VARIABLE, "yes");
    let output = command.output().expect("the test binary can be started");
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(stdout.contains("0 passed; 1 failed"), "`{bug:?}` was not caught: {stdout}");
}
