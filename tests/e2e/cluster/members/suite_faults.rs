//! The leader dies in the middle of a membership change. The change must be atomic: the next leader completes it or rolls it
//! back, no acknowledged write is lost, and the command can be repeated.

use harness::eventually;
use revolve_client::v1;

use super::machines::{Hosts, expect_failure};
use super::writers::Writers;
use super::{WITHIN, assert_no_write_lost, wait_until_healthy};

/// A leader that has not heard from a majority for this long starts no change. It exceeds the lease, `election_max_ms`.
const LEASE_EXPIRED_MS: u64 = 3_000;
/// How often [`interrupt_promotion`] may lose its race before the test fails.
const MAX_ATTEMPTS: usize = 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_promotion_is_atomic_when_the_leader_dies_during_it() {
    let mut hosts = Hosts::start(3).await;
    let new_hosts = [hosts.prepare_host(), hosts.prepare_host()];
    let writers = Writers::start(&hosts.admin_of_each());
    for machine in new_hosts {
        let token = hosts.invite(&[]);
        hosts.join_at(machine, &token, &["--learner"]).await;
    }
    writers.wait_for_writes(50).await;

    // The other voters are paused, so they receive what the leader has sent when they resume.
    let (leader, others) = interrupt_promotion(&mut hosts, 4, &[1, 2, 3], PAUSED).await;
    hosts.kill(leader);
    for other in others {
        hosts.resume(other);
    }
    hosts.wait_until_settled(&[1, 2, 3, 4]).await;
    hosts.change_member("promote", 4, "it may be asked for again").await;
    hosts.start_node(leader);
    hosts.wait_for_voters(&[1, 2, 3, 4]).await;
    writers.wait_for_writes(50).await;

    // The other voters are killed before they learn of the change. The nodes that know of it die with the leader.
    let (leader, others) = interrupt_promotion(&mut hosts, 5, &[1, 2, 3, 4], KILLED).await;
    hosts.kill(leader);
    hosts.kill(5);
    for other in others {
        hosts.start_node(other);
    }
    hosts.wait_until_settled(&[1, 2, 3, 4]).await;
    writers.wait_for_writes(50).await;
    // Nodes that return with half a change in their log discard it. The promotion is still pending, and is carried out.
    hosts.start_node(leader);
    hosts.start_node(5);
    hosts.wait_for_voters(&[1, 2, 3, 4, 5]).await;
    hosts.wait_until_settled(&[1, 2, 3, 4, 5]).await;
    hosts.change_member("promote", 5, "it may be asked for again").await;

    writers.wait_for_writes(50).await;
    let written = writers.stop().await;
    assert_no_write_lost(&hosts, &[1, 2, 3, 4, 5], &written).await;
    wait_until_healthy(&hosts).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_dies_during_its_own_removal_stays_removed() {
    let mut hosts = Hosts::start(3).await;
    let writers = Writers::start(&hosts.admin_of_each());
    writers.wait_for_writes(50).await;

    // The leader dies after its removal is committed and before it has transferred leadership.
    let leader = hosts.leader().await;
    let name = format!("node-{leader}");
    hosts.crash_at("remove.committed");
    let removal =
        hosts.cli_at(leader, &["cluster", "remove", &name, "--reason", "it is the oldest", "--yes"]);
    assert!(!removal.status.success(), "{removal:?}");
    hosts.wait_for_exit(leader).await;
    let mut remaining: Vec<u64> = (1..=3).filter(|node| *node != leader).collect();
    hosts.wait_until_settled(&remaining).await;
    hosts.wait_for_voters(&remaining).await;
    hosts.change_member("remove", leader, "it may be asked for again").await;
    writers.wait_for_writes(50).await;

    hosts.start_node(leader);
    let log = hosts.wait_for_exit(leader).await;
    assert!(log.contains("was removed from the cluster: it is the oldest"), "{log}");
    remaining.push(hosts.join(&[]).await);
    assert_eq!(remaining[2], 4, "node IDs must not be reused");
    hosts.wait_for_voters(&remaining).await;

    writers.wait_for_writes(50).await;
    let written = writers.stop().await;
    assert_no_write_lost(&hosts, &remaining, &written).await;
    wait_until_healthy(&hosts).await;
}

/// How the other voters are made unavailable and then restored.
struct Outage {
    begin: fn(&mut Hosts, u64),
    end: fn(&mut Hosts, u64),
}

const PAUSED: Outage = Outage { begin: Hosts::pause, end: Hosts::resume };
const KILLED: Outage = Outage { begin: Hosts::kill, end: Hosts::start_node };

/// Stops the leader in the middle of promoting `learner`: the change has started but cannot commit, because `outage` takes the
/// other voters down. This races with the leader's lease, so it is retried. Returns the leader and the other voters.
async fn interrupt_promotion(
    hosts: &mut Hosts,
    learner: u64,
    voters: &[u64],
    outage: Outage,
) -> (u64, Vec<u64>) {
    // While the learner is unreachable, its promotion stays pending and does not start.
    hosts.pause(learner);
    wait_until_unreachable(hosts, learner, voters).await;
    let name = format!("node-{learner}");
    let promote = ["cluster", "promote", &name, "--reason", "it has proven itself", "--yes"];
    let stderr = expect_failure(&hosts.cli(&promote), 5);
    assert!(stderr.contains("does not respond"), "{stderr}");

    for _ in 0..MAX_ATTEMPTS {
        let leader = wait_until_unreachable(hosts, learner, voters).await;
        let others: Vec<u64> = voters.iter().copied().filter(|node| *node != leader).collect();
        for other in &others {
            (outage.begin)(hosts, *other);
        }
        hosts.resume(learner);
        if change_has_started(hosts, leader, &others).await {
            return (leader, others);
        }
        // The learner responded too late: an isolated leader starts no change once its lease has expired. Try again.
        hosts.pause(learner);
        // Otherwise the leader would still consider it responsive, and promote it as soon as the voters are back.
        eventually("the learner to be silent again", WITHIN, async || {
            let seen = hosts.seen_by(leader).await?;
            let is_learner_silent =
                seen.members.iter().any(|member| member.id == learner && is_silent(member));
            if is_learner_silent { Ok(()) } else { Err(format!("{seen:?}")) }
        })
        .await;
        for other in others {
            (outage.end)(hosts, other);
        }
    }
    let view = hosts.seen_by(hosts.leader().await).await;
    panic!(
        "the leader did not start promoting node {learner} in {MAX_ATTEMPTS} attempts; if that node is already a voter, \
         it was promoted between two attempts: {view:?}"
    );
}

/// Waits until the leader can reach `voters` but not `node`, and returns the leader.
async fn wait_until_unreachable(hosts: &Hosts, node: u64, voters: &[u64]) -> u64 {
    eventually(format!("node {node} to be unreachable and {voters:?} reachable"), WITHIN, async || {
        let leader = hosts.leader().await;
        check_unreachable(&hosts.seen_by(leader).await?, node, voters).map(|()| leader)
    })
    .await
}

/// Checks that `seen` is the view of a leader that can reach `voters` but not `node`.
fn check_unreachable(seen: &v1::GetClusterResponse, node: u64, voters: &[u64]) -> Result<(), String> {
    let is_expected = |member: &v1::Member| {
        if member.id == node { !member.reachable } else { member.reachable || !voters.contains(&member.id) }
    };
    let done = seen.leader == seen.node && seen.members.iter().all(is_expected);
    if done { Ok(()) } else { Err(format!("{seen:?}")) }
}

/// Waits until the leader has started a change (`true`), or has been cut off from `others` too long to start one (`false`).
async fn change_has_started(hosts: &Hosts, leader: u64, others: &[u64]) -> bool {
    eventually("the change to start or the lease to expire", WITHIN, async || {
        let seen = hosts.seen_by(leader).await?;
        let mut others = seen.members.iter().filter(|member| others.contains(&member.id));
        match (seen.changing && seen.leader == leader, others.all(is_silent)) {
            (true, _) => Ok(true),
            (false, true) => Ok(false),
            (false, false) => Err(format!("{seen:?}")),
        }
    })
    .await
}

fn is_silent(member: &v1::Member) -> bool {
    member.silent_ms.is_some_and(|silent| silent > LEASE_EXPIRED_MS)
}
