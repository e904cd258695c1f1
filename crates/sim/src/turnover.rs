//! Nodes join and are removed by commands, and the leader changes the membership step by step, as in a real cluster.

use std::{sync::Arc, time::Duration};

use cluster::sim::{Loss, Node, time};
use model::{
    command::{AdmitNode, Command, RemoveNode},
    name::NodeId,
};

use crate::{
    chance::Chance,
    faults::{leader, start_later},
    member::Member,
    world::World,
};

/// Spare hosts for nodes that join during a run.
pub(crate) const SPARE: u64 = 2;
/// The minimum number of voters left after a removal.
const FEWEST: usize = 3;
/// How often the leader checks for a pending membership change.
const TIDY_EVERY: Duration = Duration::from_millis(500);
/// A learner may vote when it lags by at most this many entries.
const CAUGHT_UP_ENTRIES: u64 = 256;
/// How long to wait for a change of voters to begin.
const WATCHED: Duration = Duration::from_secs(3);
/// The delay between the start of a change and the leader's crash. The range runs from before the other nodes have
/// received the change until after it may have been committed.
const MIDST_MS: std::ops::RangeInclusive<u64> = 0..=15;

/// Reconciles the Raft membership with admissions and removals until the simulation ends.
pub(crate) async fn run(world: Arc<World>, mut chance: Chance) {
    while !world.is_over() {
        time::sleep(TIDY_EVERY).await;
        start_who_was_let_in(&world).await;
        end_who_is_gone(&world, &mut chance);
        if let Some(leader) = leader(&world) {
            tidy(&world, &leader).await;
        }
    }
}

/// Starts an admitted node for the first time; later, the fault that stops it also restarts it.
async fn start_who_was_let_in(world: &World) {
    for member in &world.members {
        if world.is_let_in(member.id) && !member.has_run() {
            member.start().await;
        }
    }
}

/// A removed node exits some time later, when it learns of its removal.
fn end_who_is_gone(world: &World, chance: &mut Chance) {
    for member in &world.members {
        if world.checker.is_gone(member.id) && (world.is_quiet() || chance.permille(150)) {
            member.crash(Loss::Nothing);
        }
    }
}

/// Makes one pending membership change. A failed one is retried.
async fn tidy(world: &World, leader: &Node) {
    let (state, membership) = (leader.local(), leader.membership());
    if membership.voters.len() > 1 {
        return drop(leader.finish_change().await);
    }
    let voters = leader.voters();
    if let Some(gone) = membership.members.iter().find(|id| state.removal_of(**id).is_some()) {
        return if *gone == leader.id() {
            let heard = leader.heard();
            let next = voters.iter().find(|id| *id != gone && heard.contains(id));
            if let Some(next) = next {
                leader.hand_over(*next).await;
            }
        } else {
            drop(leader.take_out(*gone).await);
        };
    }
    for member in world.members.iter().filter(|member| world.is_let_in(member.id)) {
        let id = member.id;
        if !membership.members.contains(&id) {
            return drop(leader.add_learner(id, member.disk.storage()).await);
        }
        let has_caught_up = leader.lag(id).is_some_and(|lag| lag <= CAUGHT_UP_ENTRIES);
        if !voters.contains(&id) && has_caught_up && leader.heard().contains(&id) {
            if leader.promote(id).await.is_ok() {
                world.count("node-promoted");
            }
            return;
        }
    }
}

/// Whether the cluster can survive the loss of any one disk: every expected member is running, is a voter with its
/// current disk, and knows of no membership change in progress.
pub(crate) fn can_lose_a_disk(world: &World) -> bool {
    let (committed, present) = (world.checker.membership(), world.present());
    let votes = |member: &Member| {
        committed.storages.get(&member.id) == Some(&member.disk.storage())
            && member.node().is_some_and(|node| node.membership() == committed)
    };
    present.len() >= FEWEST
        && committed.voters == [present.clone()]
        && committed.members == present
        && world.members.iter().filter(|member| present.contains(&member.id)).all(votes)
}

/// Whether a voter has lost its disk. Losing another voter could then cost the majority.
pub(crate) fn misses_a_disk(world: &World) -> bool {
    let committed = world.checker.membership();
    let is_lost = |member: &Member| {
        let known = committed.storages.get(&member.id);
        known.is_some_and(|storage| *storage != member.disk.storage())
    };
    world.members.iter().any(is_lost)
}

/// Admits a node if a spare host is available.
pub(crate) fn admit(world: &World) {
    let Some(leader) = leader(world) else { return };
    let ids = || world.members.iter().map(|member| member.id);
    let Some(new) = ids().find(|id| !world.was_let_in(*id)) else { return };
    let highest = ids().filter(|id| world.was_let_in(*id)).max();
    world.count("node-let-in");
    let command = AdmitNode {
        invitation: None,
        storage: [u8::try_from(new.0).unwrap_or_default(); 16],
        peer_address: format!("{new}:1"),
        learner: false,
        highest: highest.unwrap_or_default(),
    };
    order(leader, command);
}

/// Removes a voter permanently, often the one that leads, when enough are left.
pub(crate) fn turn_out(world: &World, chance: &mut Chance) {
    let Some(leader) = leader(world) else { return };
    let voters: Vec<NodeId> =
        leader.voters().into_iter().filter(|id| !world.checker.is_turned_out(*id)).collect();
    if voters.len() <= FEWEST || misses_a_disk(world) {
        return;
    }
    let leads = leader.id();
    let node = if chance.permille(400) { Some(leads) } else { chance.one_of(&voters).copied() };
    let Some(node) = node.filter(|node| voters.contains(node)) else { return };
    world.count(if node == leads { "leader-turned-out" } else { "node-turned-out" });
    order(leader, RemoveNode { node, reason: "a fault".into(), highest: node });
}

fn order(leader: Node, command: impl Into<Command>) {
    let command = command.into();
    time::spawn(async move { drop(leader.propose("operator".into(), command).await) });
}

/// Crashes the leader during joint consensus, before it knows whether both the old and the new voters agree.
pub(crate) async fn crash_in_a_change(world: &Arc<World>, chance: &mut Chance) {
    let Some(leader) = time::within(WATCHED, world.checker.change_begun()).await else { return };
    time::sleep(chance.millis(MIDST_MS)).await;
    let Some(place) = world.members.iter().position(|member| member.id == leader) else { return };
    if world.is_quiet() {
        return;
    }
    world.count("leader-crash-in-a-change");
    world.members[place].crash(if chance.permille(500) { Loss::Nothing } else { Loss::Unflushed });
    start_later(world, place, chance.millis(100..=8_000));
}
