//! Whether a node is ready to serve calls.

use cluster::{AdmissionStatus, ClusterNodeStatus};
use model::name::NodeId;

/// Returns one reason for each unmet readiness condition, or nothing if the node is ready.
pub fn unready_reasons(status: &ClusterNodeStatus, is_stopping: bool) -> Vec<String> {
    let mut reasons = Vec::new();
    if is_stopping {
        reasons.push("this node is stopping".to_owned());
    }
    match &status.admission {
        AdmissionStatus::Admitted => {}
        AdmissionStatus::Pending => reasons.push("this node is waiting for its peers to admit it".to_owned()),
        AdmissionStatus::Excluded(exclusion) => reasons.push(exclusion.to_string()),
    }
    if status.leader.is_none() {
        reasons.push("no leader is known".to_owned());
    }
    // A partitioned leader does not know yet that it has lost leadership.
    if status.is_leader && !reaches_majority(status) {
        reasons.push("this node is the leader but cannot reach a majority of the voters".to_owned());
    }
    reasons.extend(status.fatal_error.clone());
    reasons
}

fn reaches_majority(status: &ClusterNodeStatus) -> bool {
    let is_reachable =
        |id: &&NodeId| **id == status.node || status.peers.get(*id).is_some_and(|peer| peer.reachable);
    status.voters.iter().filter(is_reachable).count() * 2 > status.voters.len()
}

#[cfg(test)]
mod tests {
    use cluster::{ExclusionReason, PeerStatus};

    use super::*;

    fn status() -> ClusterNodeStatus {
        ClusterNodeStatus {
            leader: Some(NodeId(2)),
            admission: AdmissionStatus::Admitted,
            ..ClusterNodeStatus::default()
        }
    }

    #[test]
    fn a_node_is_ready_when_it_is_admitted_and_knows_a_leader() {
        assert!(unready_reasons(&status(), false).is_empty());
        assert_eq!(unready_reasons(&status(), true), ["this node is stopping"]);
        assert_eq!(
            unready_reasons(&ClusterNodeStatus { leader: None, ..status() }, false),
            ["no leader is known"]
        );
        let voters = (1..=3).map(NodeId).collect();
        let leader_status = ClusterNodeStatus { node: NodeId(2), is_leader: true, voters, ..status() };
        assert_eq!(unready_reasons(&leader_status, false).len(), 1, "no peer is reachable");
        let peers = [(NodeId(3), PeerStatus { reachable: true, matched: None, silent_for: None })].into();
        assert!(unready_reasons(&ClusterNodeStatus { peers, ..leader_status }, false).is_empty());
        let excluded = AdmissionStatus::Excluded(ExclusionReason::NotMember);
        let reasons = unready_reasons(&ClusterNodeStatus { admission: excluded, ..status() }, false);
        assert_eq!(reasons, [ExclusionReason::NotMember.to_string()]);
    }
}
