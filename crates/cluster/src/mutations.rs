//! Mutation tests: each enables one deliberate bug and checks that the named test fails.

use std::process::Command;

use model::mutations::{MUTATION_ENV_VAR, Mutation};

#[test]
fn an_append_that_is_acknowledged_before_its_flush_is_caught() {
    assert_caught(Mutation::AckBeforeFlush, "log::tests::nothing_is_acknowledged_before_it_is_durable");
}

#[test]
fn a_vote_that_is_granted_before_its_flush_is_caught() {
    assert_caught(Mutation::VoteUnflushed, "log::tests::nothing_is_acknowledged_before_it_is_durable");
}

#[test]
fn a_wiped_node_that_is_admitted_is_caught() {
    assert_caught(
        Mutation::WipedVotes,
        "membership::verdict::tests::the_newest_membership_decides_about_the_storage",
    );
}

#[test]
fn campaigning_under_an_outdated_membership_is_caught() {
    let test = "membership::admission_task::tests::a_wiped_first_node_campaigns_only_once_its_own_log_lists_it_as_a_voter";
    assert_caught(Mutation::FormerMajority, test);
}

#[test]
fn a_storage_that_forgets_what_it_acknowledged_is_caught() {
    assert_caught(
        Mutation::PromiseForgotten,
        "membership::verdict::tests::a_rolled_back_storage_is_excluded",
    );
}

#[test]
fn a_frame_without_its_checksum_is_caught() {
    assert_caught(Mutation::FrameUnchecked, "machine::tests::a_damaged_snapshot_is_never_loaded");
}

#[test]
fn an_unknown_command_that_is_skipped_is_caught() {
    let test = "machine::tests::an_unknown_command_stops_the_node_and_nothing_of_its_entry_is_applied";
    assert_caught(Mutation::UnknownSkipped, test);
}

/// Runs one test of this binary twice: it must fail with the bug and pass without it.
fn assert_caught(bug: Mutation, test: &str) {
    for planted in [Some(bug), None] {
        let mut command = Command::new(std::env::current_exe().expect("the test binary has a path"));
        command.args([test, "--exact"]).env_remove(MUTATION_ENV_VAR);
        command.envs(planted.map(|bug| (MUTATION_ENV_VAR, bug.name())));
        let output = command.output().expect("the test binary can be started");
        let stdout = String::from_utf8_lossy(&output.stdout);
        let expected = if planted.is_some() { "0 passed; 1 failed" } else { "1 passed; 0 failed" };
        assert!(stdout.contains(expected), "`{test}` with {planted:?}: {stdout}");
    }
}
