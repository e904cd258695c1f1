//! Mutation tests for what the simulation replaces, like the disk: each plants one bug, with which the named test must
//! fail.

#[macro_use]
#[path = "../../src/mutations/caught.rs"]
mod caught;

caught! {
    a_read_without_a_quorum_check_is_caught: StaleRead fails crate::three_nodes::a_minority_neither_commits_nor_reads;
}
