//! Mutation tests: each enables one deliberate bug and checks that the named test fails.

#[macro_use]
mod caught;

use crate::{
    log, machine,
    membership::{admission_task, verdict},
};

caught! {
    an_append_that_is_acknowledged_before_its_flush_is_caught:
        AckBeforeFlush fails log::tests::nothing_is_acknowledged_before_it_is_durable;
    a_vote_that_is_granted_before_its_flush_is_caught:
        VoteUnflushed fails log::tests::nothing_is_acknowledged_before_it_is_durable;
    a_wiped_node_that_is_admitted_is_caught:
        WipedVotes fails verdict::tests::the_newest_membership_decides_about_the_storage;
    campaigning_under_an_outdated_membership_is_caught:
        FormerMajority fails admission_task::tests::a_wiped_first_node_campaigns_only_once_its_own_log_lists_it_as_a_voter;
    a_storage_that_forgets_what_it_acknowledged_is_caught:
        PromiseForgotten fails verdict::tests::a_rolled_back_storage_is_excluded;
    a_frame_without_its_checksum_is_caught:
        FrameUnchecked fails machine::tests::a_damaged_snapshot_is_never_loaded;
    an_unknown_command_that_is_skipped_is_caught:
        UnknownSkipped fails machine::tests::an_unknown_command_stops_the_node_and_nothing_of_its_entry_is_applied;
}
