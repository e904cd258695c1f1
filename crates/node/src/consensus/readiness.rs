//! Whether a node is ready to serve calls.

use cluster::{Admission, Status};
use model::name::NodeId;

/// Returns one reason for each unmet readiness condition, or nothing if the node is ready.
pub fn unready(status: &Status, is_stopping: bool) -> Vec<String> {
    let mut reasons = Vec::new();
    if is_stopping {
        reasons.push("this node is stopping".to_owned());
    }
    match &status.admission {
        Admission::Admitted => {}
        Admission::Asking => reasons.push("this node is waiting for its peers to admit it".to_owned()),
        Admission::Excluded(exclusion) => reasons.push(exclusion.to_string()),
    }
    if status.leader.is_none() {
        reasons.push("no leader is known".to_owned());
    }
    // A partitioned leader does not know yet that it has lost leadership.
    if status.is_leader && !reaches_majority(status) {
        reasons.push("this node is the leader but cannot reach a majority of the voters".to_owned());
    }
    reasons.extend(status.fatal.clone());
    reasons
}

fn reaches_majority(status: &Status) -> bool {
    let is_reachable =
        |id: &&NodeId| **id == status.node || status.peers.get(*id).is_some_and(|peer| peer.reachable);
    status.voters.iter().filter(is_reachable).count() * 2 > status.voters.len()
}

#[cfg(test)]
mod tests {
    use cluster::{ExclusionReason, PeerStatus};

    use super::*;

    fn status() -> Status {
        Status { leader: Some(NodeId(2)), admission: Admission::Admitted, ..Status::default() }
    }

    #[test]
    fn a_node_is_ready_when_it_is_admitted_and_knows_a_leader() {
        assert!(unready(&status(), false).is_empty());
        assert_eq!(unready(&status(), true), ["this node is stopping"]);
        assert_eq!(unready(&Status { leader: None, ..status() }, false), ["no leader is known"]);
        let voters = (1..=3).map(NodeId).collect();
        let leads = Status { node: NodeId(2), is_leader: true, voters, ..status() };
        assert_eq!(unready(&leads, false).len(), 1, "no peer is reachable");
        let peers = [(NodeId(3), PeerStatus { reachable: true, matched: None, silent_for: None })].into();
        assert!(unready(&Status { peers, ..leads }, false).is_empty());
        let excluded = Admission::Excluded(ExclusionReason::NoMember);
        let causes = unready(&Status { admission: excluded, ..status() }, false);
        assert_eq!(causes, [ExclusionReason::NoMember.to_string()]);
    }
}
