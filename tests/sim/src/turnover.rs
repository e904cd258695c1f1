//! Nodes join and are removed by commands, and the leader changes the membership step by step, as in a real cluster.

use std::{sync::Arc, time::Duration};

use cluster::sim::{CrashLoss, SimNode, time};
use model::{
    command::{AdmitNode, Command, RemoveNode},
    name::NodeId,
};

use crate::member::SimHost;
use crate::rng::SeededRng;
use crate::world::{World, leader, start_later};

/// The minimum number of voters left after a removal.
const MIN_VOTERS: usize = 3;
/// How often the leader checks for a pending membership change.
const RECONCILE_INTERVAL: Duration = Duration::from_millis(500);
/// A learner may vote when it lags by at most this many entries.
const CAUGHT_UP_ENTRIES: u64 = 256;
/// How long to wait for a change of voters to begin.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(3);
/// The delay between the start of a change and the leader's crash. The range runs from before the other nodes have
/// received the change until after it may have been committed.
const CRASH_DELAY_MS: std::ops::RangeInclusive<u64> = 0..=15;

/// Reconciles the Raft membership with admissions and removals until the simulation ends.
pub(crate) async fn run(world: Arc<World>, mut rng: SeededRng) {
    while !world.is_over() {
        time::sleep(RECONCILE_INTERVAL).await;
        start_admitted_nodes(&world).await;
        stop_removed_nodes(&world, &mut rng);
        if let Some(leader) = leader(&world) {
            reconcile_membership(&world, &leader).await;
        }
    }
}

/// Starts an admitted node for the first time; later, the fault that stops it also restarts it.
async fn start_admitted_nodes(world: &World) {
    for member in &world.members {
        if world.is_expected_member(member.id) && !member.has_run() {
            member.start().await;
        }
    }
}

/// A removed node exits some time later, when it learns of its removal.
fn stop_removed_nodes(world: &World, rng: &mut SeededRng) {
    for member in &world.members {
        if world.checker.is_gone(member.id) && (world.have_faults_ended() || rng.permille(150)) {
            member.crash(CrashLoss::Nothing);
        }
    }
}

/// Makes one pending membership change. A failed one is retried.
async fn reconcile_membership(world: &World, leader: &SimNode) {
    let (state, membership) = (leader.local_state(), leader.membership());
    if membership.voters.len() > 1 {
        return drop(leader.finish_change().await);
    }
    let voters = leader.voters();
    if let Some(removed) = membership.members.iter().find(|id| state.removal_of(**id).is_some()) {
        return if *removed == leader.id() {
            let reachable = leader.reachable_peers();
            let successor = voters.iter().find(|id| *id != removed && reachable.contains(id));
            if let Some(successor) = successor {
                leader.transfer_leadership(*successor).await;
            }
        } else {
            drop(leader.remove_member(*removed).await);
        };
    }
    for member in world.members.iter().filter(|member| world.is_expected_member(member.id)) {
        let id = member.id;
        if !membership.members.contains(&id) {
            return drop(leader.add_learner(id, member.disk.storage()).await);
        }
        let has_caught_up = leader.lag(id).is_some_and(|lag| lag <= CAUGHT_UP_ENTRIES);
        if !voters.contains(&id) && has_caught_up && leader.reachable_peers().contains(&id) {
            if leader.promote(id).await.is_ok() {
                world.record_fault("node-promoted");
            }
            return;
        }
    }
}

/// Whether the cluster can survive the loss of any one disk: every expected member is running, is a voter with its
/// current disk, and knows of no membership change in progress.
pub(crate) fn can_lose_a_disk(world: &World) -> bool {
    let (committed, expected) = (world.checker.membership(), world.expected_members());
    let is_current_voter = |member: &SimHost| {
        committed.storages.get(&member.id) == Some(&member.disk.storage())
            && member.node().is_some_and(|node| node.membership() == committed)
    };
    expected.len() >= MIN_VOTERS
        && committed.voters == [expected.clone()]
        && committed.members == expected
        && world.members.iter().filter(|member| expected.contains(&member.id)).all(is_current_voter)
}

/// Whether a voter has lost its disk. Losing another voter could then cost the majority.
pub(crate) fn has_voter_with_lost_disk(world: &World) -> bool {
    let committed = world.checker.membership();
    let is_lost = |member: &SimHost| {
        let known = committed.storages.get(&member.id);
        known.is_some_and(|storage| *storage != member.disk.storage())
    };
    world.members.iter().any(is_lost)
}

/// Admits a node if a spare host is available.
pub(crate) fn admit(world: &World) {
    let Some(leader) = leader(world) else { return };
    let ids = || world.members.iter().map(|member| member.id);
    let Some(new_id) = ids().find(|id| !world.was_admitted(*id)) else { return };
    let highest = ids().filter(|id| world.was_admitted(*id)).max();
    world.record_fault("node-let-in");
    let command = AdmitNode {
        invitation: None,
        storage: [u8::try_from(new_id.0).unwrap_or_default(); 16],
        peer_address: format!("{new_id}:1"),
        learner: false,
        highest: highest.unwrap_or_default(),
    };
    spawn_proposal(leader, command);
}

/// Removes a voter permanently, often the one that leads, when enough are left.
pub(crate) fn remove_voter(world: &World, rng: &mut SeededRng) {
    let Some(leader) = leader(world) else { return };
    let voters: Vec<NodeId> =
        leader.voters().into_iter().filter(|id| !world.checker.is_removed(*id)).collect();
    if voters.len() <= MIN_VOTERS || has_voter_with_lost_disk(world) {
        return;
    }
    let leader_id = leader.id();
    let node = if rng.permille(400) { Some(leader_id) } else { rng.one_of(&voters).copied() };
    let Some(node) = node.filter(|node| voters.contains(node)) else { return };
    world.record_fault(if node == leader_id { "leader-turned-out" } else { "node-turned-out" });
    spawn_proposal(leader, RemoveNode { node, reason: "a fault".into(), highest: node });
}

fn spawn_proposal(leader: SimNode, command: impl Into<Command>) {
    let command = command.into();
    time::spawn(async move { drop(leader.propose("operator".into(), command).await) });
}

/// Crashes the leader during a change of the voters, before it knows whether that is committed.
pub(crate) async fn crash_during_change(world: &Arc<World>, rng: &mut SeededRng) {
    let Some(leader) = time::with_timeout(CHANGE_TIMEOUT, world.checker.wait_for_voter_change()).await else {
        return;
    };
    time::sleep(rng.millis(CRASH_DELAY_MS)).await;
    let Some(host_index) = world.members.iter().position(|member| member.id == leader) else { return };
    if world.have_faults_ended() {
        return;
    }
    world.record_fault("leader-crash-in-a-change");
    world.members[host_index].crash(if rng.permille(500) {
        CrashLoss::Nothing
    } else {
        CrashLoss::Unflushed
    });
    start_later(world, host_index, rng.millis(100..=8_000));
}
