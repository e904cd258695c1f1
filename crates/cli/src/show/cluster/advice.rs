//! Suggests next steps for nodes. Never advises removing a node that is merely unreachable: the reporting node may be
//! partitioned or have a wrong clock.

use model::time::Span;

use super::{Cluster, Member};

pub(super) fn next_steps(cluster: &Cluster) -> Vec<String> {
    if has_reachable_majority(cluster) {
        return cluster.members.iter().filter_map(member_advice).collect();
    }
    vec![format!(
        "node-{} hears no majority, and cannot tell whether the others run: ask them too (`--addr`), start those that \
             do not run, and look at the network and the clocks between them.\nRemove no node, and delete no data: \
             `revolve help do-not-panic`",
        cluster.node
    )]
}

/// Whether there is a leader and a majority of voters is reachable. Only then are the per-node reports reliable.
fn has_reachable_majority(cluster: &Cluster) -> bool {
    let voters = || cluster.members.iter().filter(|member| member.voter);
    let reachable = voters().filter(|member| member.reachable).count();
    cluster.leader.is_some() && reachable > voters().count() / 2
}

fn member_advice(member: &Member) -> Option<String> {
    let name = format!("node-{}", member.id);
    if member.awaited {
        Some(format!(
            "{name} has joined but never connected: start it, or run `revolve cluster remove {name}`"
        ))
    } else if !member.reachable {
        let since = member.silent_ms.map_or_else(String::new, |ms| format!(" since {}", Span(ms)));
        Some(format!(
            "{name} does not answer{since}: start it, or repair its network; only if its machine is permanently lost, \
                 replace it: `revolve help replace-a-node`"
        ))
    } else if member.stays_learner && !member.voter {
        Some(format!("{name} does not vote until `revolve cluster promote {name}`"))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use api::v1;

    use super::*;

    /// Returns the advice of node 1 in a three-node cluster, when it can reach the nodes in `reachable` (including itself).
    fn advice(leader: u64, reachable: &[u64], change: impl FnOnce(&mut v1::GetClusterResponse)) -> String {
        let member =
            |id| v1::Member { id, voter: true, reachable: reachable.contains(&id), ..Default::default() };
        let members = (1..=3).map(member).collect();
        let mut response = v1::GetClusterResponse { node: 1, leader, members, ..Default::default() };
        change(&mut response);
        next_steps(&Cluster::from(&response)).join("\n")
    }

    #[test]
    fn a_healthy_cluster_gets_no_advice() {
        assert_eq!(advice(2, &[1, 2, 3], |_| {}), "");
    }

    #[test]
    fn a_node_without_a_majority_never_advises_removing_nodes() {
        let awaited = |response: &mut v1::GetClusterResponse| response.members[2].awaited = true;
        for advice in [
            advice(0, &[1], |_| {}),
            // Its clock is wrong, so the other nodes reject it.
            advice(0, &[1], |response| response.clock_off_ms = Some(7_920_000)),
            // It is still the leader, but has just lost contact with the others.
            advice(1, &[1], |_| {}),
            advice(0, &[1, 2, 3], awaited),
        ] {
            assert!(advice.contains("Remove no node") && !advice.contains("cluster remove"), "{advice}");
            assert!(advice.contains("ask them too"), "{advice}");
        }
    }

    #[test]
    fn the_advice_for_an_unreachable_node_is_to_restart_it() {
        let advice = advice(1, &[1, 2], |response| response.members[2].silent_ms = Some(9_000));
        assert!(advice.starts_with("node-3 does not answer since 9s: start it"), "{advice}");
        assert!(
            advice.contains("only if its machine is permanently lost") && !advice.contains("cluster remove")
        );
    }

    #[test]
    fn a_node_that_never_connected_may_be_removed() {
        let advice = advice(1, &[1, 2, 3], |response| response.members[2].awaited = true);
        assert!(advice.contains("`revolve cluster remove node-3`"), "{advice}");
    }
}
