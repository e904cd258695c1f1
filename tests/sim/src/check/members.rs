//! Invariants of the membership.

use std::collections::BTreeSet;

use cluster::sim::SimMembership;
use model::{
    command::Command,
    name::NodeId,
    outcome::{CommandEffect, CommandOutcome},
};

use super::{CheckerHistory, Invariant, InvariantResult, ensure};

/// A change of the membership was committed.
pub(super) fn on_membership_committed(
    history: &mut CheckerHistory,
    membership: &SimMembership,
) -> InvariantResult {
    for node in &membership.members {
        ensure(!history.departed_nodes.contains(node), Invariant::RemovedStayOut, || {
            format!("{node} was removed but is a member again")
        })?;
    }
    if history.founders.is_empty() {
        history.founders.clone_from(&membership.members);
    }
    let departed = history.membership.members.difference(&membership.members);
    let removed = departed.filter(|node| history.reference.removal_of(**node).is_some());
    history.departed_nodes.extend(removed.copied().collect::<Vec<_>>());
    history.membership = membership.clone();
    Ok(())
}

/// A command was applied.
pub(super) fn on_command_applied(
    history: &mut CheckerHistory,
    command: &Command,
    outcome: &CommandOutcome,
) -> InvariantResult {
    let (Command::AdmitNode(admit), Ok(CommandEffect::Admitted(node))) = (command, outcome) else {
        return Ok(());
    };
    let storage = *history.admitted.entry(*node).or_insert(admit.storage);
    let is_new = storage == admit.storage
        && !history.founders.contains(node)
        && !history.departed_nodes.contains(node);
    ensure(is_new, Invariant::NumbersNeverReused, || {
        format!("the id of {node} was already assigned to another node")
    })
}

/// Checks that the first leader seen in a term was elected by a majority of the current members. Votes count once they
/// are on disk, whether or not they arrive. Raft uses a membership as soon as it is appended, so the voters of a change
/// that is in the leader's log and not yet committed can elect it too.
pub(super) fn check_election(history: &CheckerHistory, leader: NodeId, term: u64) -> InvariantResult {
    ensure(!history.departed_nodes.contains(&leader), Invariant::RemovedStayOut, || {
        format!("{leader} was removed but is the leader in term {term}")
    })?;
    let votes = history.votes.get(&term);
    let voted_for_leader = |voter: &NodeId| {
        *voter == leader
            || votes.and_then(|votes| votes.get(voter)).is_some_and(|candidate| *candidate == leader)
    };
    let configurations = &history.membership.voters;
    let is_majority = |voters: &BTreeSet<NodeId>| {
        voters.iter().filter(|voter| voted_for_leader(voter)).count() * 2 > voters.len()
    };
    let uncommitted = history.appended_voters.get(&leader).filter(|(index, _)| *index >= history.next_index);
    let has_majority = configurations.iter().any(is_majority)
        || uncommitted.is_some_and(|(_, configurations)| configurations.iter().all(is_majority));
    ensure(has_majority || configurations.is_empty(), Invariant::MajorityChooses, || {
        format!("{leader} leads in term {term} with {votes:?}, which is no majority of {configurations:?}")
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use model::{
        command::{AdmitNode, RemoveNode, StampedCommand},
        time::Time,
    };

    use super::*;

    fn ids(ids: &[u64]) -> impl Iterator<Item = NodeId> {
        ids.iter().copied().map(NodeId)
    }

    fn membership(voters: &[&[u64]]) -> SimMembership {
        SimMembership {
            voters: voters.iter().map(|voters| ids(voters).collect()).collect(),
            members: voters.iter().flat_map(|voters| ids(voters)).collect(),
            ..SimMembership::default()
        }
    }

    fn violated_invariant(result: InvariantResult) -> Option<Invariant> {
        result.err().map(|violation| violation.invariant)
    }

    #[test]
    fn the_voters_of_a_change_count_only_while_it_is_uncommitted_and_in_the_log_of_the_leader() {
        let mut history = CheckerHistory { next_index: 10, ..CheckerHistory::default() };
        on_membership_committed(&mut history, &membership(&[&[1, 2, 3, 4]])).unwrap();
        history.votes = BTreeMap::from([(7, BTreeMap::from([(NodeId(2), NodeId(1))]))]);
        let refused = Some(Invariant::MajorityChooses);
        for (holder, index, expected) in [(1, 10, None), (1, 9, refused), (2, 10, refused)] {
            history.appended_voters =
                BTreeMap::from([(NodeId(holder), (index, vec![ids(&[1, 2, 3]).collect()]))]);
            assert_eq!(violated_invariant(check_election(&history, NodeId(1), 7)), expected);
        }
    }

    #[test]
    fn a_removed_node_cannot_lead_and_its_vote_does_not_count() {
        let mut history = CheckerHistory::default();
        on_membership_committed(&mut history, &membership(&[&[1, 2, 3, 4]])).unwrap();
        let command = RemoveNode { node: NodeId(4), reason: "a test".into(), highest: NodeId(4) }.into();
        let remove = StampedCommand { at: Time(1), actor: "test".into(), command };
        history.reference.apply(&remove).unwrap();
        on_membership_committed(&mut history, &membership(&[&[1, 2, 3, 4], &[1, 2, 3]])).unwrap();
        assert!(
            history.departed_nodes.is_empty(),
            "a removed node takes part until it has left the membership"
        );
        on_membership_committed(&mut history, &membership(&[&[1, 2, 3]])).unwrap();

        let vote = |voters: &[u64]| ids(voters).map(|voter| (voter, NodeId(1))).collect();
        history.votes = BTreeMap::from([(7, vote(&[1, 4])), (8, vote(&[2, 4]))]);
        assert_eq!(
            violated_invariant(check_election(&history, NodeId(1), 7)),
            Some(Invariant::MajorityChooses)
        );
        assert_eq!(violated_invariant(check_election(&history, NodeId(1), 8)), None);
        assert_eq!(
            violated_invariant(check_election(&history, NodeId(4), 9)),
            Some(Invariant::RemovedStayOut)
        );
        let readmitted = on_membership_committed(&mut history, &membership(&[&[1, 2, 3, 4]]));
        assert_eq!(violated_invariant(readmitted), Some(Invariant::RemovedStayOut));
    }

    #[test]
    fn a_node_id_is_assigned_only_once() {
        let mut history = CheckerHistory::default();
        on_membership_committed(&mut history, &membership(&[&[1, 2, 3]])).unwrap();
        let mut admit = |number, storage| {
            let peer_address = "n:1".into();
            let highest = NodeId(3);
            let command =
                AdmitNode { invitation: None, storage: [storage; 16], peer_address, learner: false, highest };
            violated_invariant(on_command_applied(
                &mut history,
                &command.into(),
                &Ok(CommandEffect::Admitted(NodeId(number))),
            ))
        };
        assert_eq!((admit(4, 1), admit(4, 1)), (None, None), "a repeated admission gets the same id");
        assert_eq!(admit(4, 2), Some(Invariant::NumbersNeverReused));
        assert_eq!(admit(3, 3), Some(Invariant::NumbersNeverReused));
    }
}
