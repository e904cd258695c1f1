//! Faults drawn from the seed. At most a few are active at once, and each heals by itself.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use cluster::sim::{CrashLoss, LinkQuality, time};
use model::name::NodeId;

use crate::consumer::ABSENCE_MS;
use crate::consumer::take_offline;
use crate::member::SimHost;
use crate::rng::SeededRng;
use crate::target::TargetCondition;
use crate::turnover::admit;
use crate::turnover::can_lose_a_disk;
use crate::turnover::crash_during_change;
use crate::turnover::has_voter_with_lost_disk;
use crate::turnover::remove_voter;
use crate::world::{World, leader, start_later};

/// How long a fault waits for its trigger.
const TRIGGER_TIMEOUT: Duration = Duration::from_secs(5);

/// Injects faults until the fault phase ends.
pub(crate) async fn run(world: Arc<World>, mut rng: SeededRng) {
    loop {
        let pause = rng.millis(300..=4_000);
        time::sleep(pause).await;
        if world.have_faults_ended() {
            return;
        }
        match rng.number(0..=119) {
            0..=13 => crash_one(&world, &mut rng, CrashLoss::Nothing),
            14..=27 => crash_one(&world, &mut rng, CrashLoss::Unflushed),
            28..=29 => crash_all(&world, &mut rng),
            30..=34 => crash_all_after_ack(&world, &mut rng).await,
            35..=38 => crash_after_a_vote(&world, &mut rng).await,
            39..=42 => cut_one_way(&world, &mut rng),
            43..=48 => isolate(&world, &mut rng),
            49..=51 => split(&world, &mut rng),
            52..=58 => degrade_network(&world, &mut rng),
            59..=66 => jump_clock(&world, &mut rng),
            67..=71 => slow_disk(&world, &mut rng),
            72..=83 => degrade_target(&world, &mut rng),
            84..=89 => take_consumer_offline(&world, &mut rng),
            90..=95 => change_membership(&world, &mut rng),
            96..=99 => transfer_leadership(&world, &mut rng).await,
            100..=103 => admit(&world),
            104..=107 => remove_voter(&world, &mut rng),
            108..=113 => interrupt_a_change(&world, &mut rng).await,
            _ => lose_disk(&world, &mut rng).await,
        }
    }
}

fn crash_one(world: &Arc<World>, rng: &mut SeededRng, loss: CrashLoss) {
    let Some(host_index) = any_host_index(world, rng) else { return };
    world.record_fault(if loss == CrashLoss::Nothing { "crash" } else { "power-loss" });
    world.members[host_index].crash(loss);
    start_later(world, host_index, rng.millis(100..=8_000));
}

/// A node loses its disk, and is killed a few times while it catches up.
async fn lose_disk(world: &Arc<World>, rng: &mut SeededRng) {
    let first = rng.permille(500).then_some(0);
    let Some(host_index) = first
        .filter(|first| world.is_expected_member(world.members[*first].id))
        .or_else(|| any_host_index(world, rng))
    else {
        return;
    };
    if !can_lose_a_disk(world) {
        return;
    }
    world.record_fault("disk-lost");
    let member = &world.members[host_index];
    member.lose_disk();
    member.start().await;
    for _ in 0..rng.number(0..=3) {
        // The node is catching up while its own log lists it with its old disk, or not at all.
        let is_catching_up = || {
            let membership = member.node().map(|node| node.membership()).unwrap_or_default();
            !membership.members.is_empty()
                && membership.storages.get(&member.id) != Some(&member.disk.storage())
        };
        let deadline = time::elapsed() + TRIGGER_TIMEOUT;
        while !is_catching_up() && time::elapsed() < deadline && !world.have_faults_ended() {
            time::sleep(Duration::from_millis(1)).await;
        }
        time::sleep(rng.millis(0..=10)).await;
        if world.have_faults_ended() || !is_catching_up() {
            return;
        }
        world.record_fault("crash-while-it-catches-up");
        member.crash(if rng.permille(500) { CrashLoss::Nothing } else { CrashLoss::Unflushed });
        time::sleep(rng.millis(1..=100)).await;
        member.start().await;
    }
}

/// All nodes lose power.
fn crash_all(world: &Arc<World>, rng: &mut SeededRng) {
    world.record_fault("power-loss-of-all");
    for host_index in 0..world.members.len() {
        world.members[host_index].crash(CrashLoss::Unflushed);
        start_later(world, host_index, rng.millis(100..=5_000));
    }
}

/// All nodes lose power right after a write is acknowledged.
async fn crash_all_after_ack(world: &Arc<World>, rng: &mut SeededRng) {
    let before = world.checker.last_acknowledged_sequence();
    if wait_until(world, || world.checker.last_acknowledged_sequence() > before).await {
        world.record_fault("power-loss-after-an-answer");
        crash_all(world, rng);
    }
}

/// A node loses power right after it enters a new term, in which it may have voted. It restarts soon.
async fn crash_after_a_vote(world: &Arc<World>, rng: &mut SeededRng) {
    if let Some(leader) = leader(world)
        && rng.permille(700)
    {
        let host_index = world.members.iter().position(|member| member.id == leader.id());
        host_index.into_iter().for_each(|host_index| power_off_for(world, rng, host_index, 2_000..=4_000));
    }
    let term = |host_index: usize| world.members[host_index].node().map(|node| node.progress().term);
    let terms: Vec<_> = (0..world.members.len()).map(term).collect();
    let voted = || {
        (0..terms.len())
            .find(|host_index| terms[*host_index].is_some() && term(*host_index) > terms[*host_index])
    };
    if wait_until(world, || voted().is_some()).await
        && let Some(host_index) = voted()
    {
        world.record_fault("power-loss-after-a-vote");
        power_off_for(world, rng, host_index, 1..=100);
    }
}

fn power_off_for(
    world: &Arc<World>,
    rng: &mut SeededRng,
    host_index: usize,
    downtime_ms: std::ops::RangeInclusive<u64>,
) {
    world.members[host_index].crash(CrashLoss::Unflushed);
    start_later(world, host_index, rng.millis(downtime_ms));
}

/// Rechecks `condition` after each acknowledged write and each new term. Gives up after a few seconds, or when faults end.
async fn wait_until(world: &World, condition: impl Fn() -> bool + Sync) -> bool {
    let waiting = async {
        while !condition() && !world.have_faults_ended() {
            world.checker.wait_for_activity().await;
        }
    };
    time::with_timeout(TRIGGER_TIMEOUT, waiting).await.is_some() && !world.have_faults_ended()
}

fn cut_one_way(world: &Arc<World>, rng: &mut SeededRng) {
    let (Some(from), Some(to)) = (any_node_id(world, rng), any_node_id(world, rng)) else { return };
    if from == to {
        return;
    }
    world.record_fault("partition-one-way");
    degrade_links(world, rng, &[(from, to)], LinkQuality { cut: true, ..LinkQuality::default() });
}

/// One node is cut off from all others, both ways.
fn isolate(world: &Arc<World>, rng: &mut SeededRng) {
    let Some(isolated) = any_node_id(world, rng) else { return };
    world.record_fault("isolation");
    let others = world.members.iter().map(|member| member.id).filter(|id| *id != isolated);
    let links: Vec<_> = others.flat_map(|other| [(isolated, other), (other, isolated)]).collect();
    degrade_links(world, rng, &links, LinkQuality { cut: true, ..LinkQuality::default() });
}

/// Partitions the nodes into two groups.
fn split(world: &Arc<World>, rng: &mut SeededRng) {
    world.record_fault("partition");
    let mut first_group = BTreeSet::<NodeId>::new();
    for member in &world.members {
        if rng.permille(500) {
            first_group.insert(member.id);
        }
    }
    let links: Vec<_> = all_links(world)
        .into_iter()
        .filter(|(from, to)| first_group.contains(from) != first_group.contains(to))
        .collect();
    degrade_links(world, rng, &links, LinkQuality { cut: true, ..LinkQuality::default() });
}

/// Drops, delays and duplicates messages on all links.
fn degrade_network(world: &Arc<World>, rng: &mut SeededRng) {
    world.record_fault("bad-network");
    let random_per_mille =
        |rng: &mut SeededRng, max: u64| u32::try_from(rng.number(0..=max)).unwrap_or_default();
    let link = LinkQuality {
        cut: false,
        loss_per_mille: random_per_mille(rng, 250),
        duplicates_per_mille: random_per_mille(rng, 250),
        min_latency: Duration::from_millis(1),
        max_latency: rng.millis(2..=300),
    };
    let links = all_links(world);
    degrade_links(world, rng, &links, link);
}

fn degrade_links(world: &Arc<World>, rng: &mut SeededRng, links: &[(NodeId, NodeId)], link: LinkQuality) {
    let pause = rng.millis(300..=10_000);
    for (from, to) in links {
        world.network.set_link(*from, *to, link);
    }
    world.trace.line(format_args!("network {link:?} on {links:?}"));
    let (world, links) = (Arc::clone(world), links.to_vec());
    time::spawn(async move {
        time::sleep(pause).await;
        for (from, to) in links {
            world.network.set_link(from, to, LinkQuality::default());
        }
    });
}

/// The maximum error of a clock that a node trusts. A node follows no larger jump, and a majority agrees within a
/// second.
const MAX_CLOCK_SKEW_MS: u64 = 500;

fn jump_clock(world: &Arc<World>, rng: &mut SeededRng) {
    let Some(host_index) = any_host_index(world, rng) else { return };
    world.record_fault("clock-jump");
    let millis = rng.number(0..=2 * MAX_CLOCK_SKEW_MS);
    let millis =
        i64::try_from(millis).unwrap_or_default() - i64::try_from(MAX_CLOCK_SKEW_MS).unwrap_or_default();
    let member: &SimHost = &world.members[host_index];
    member.skew.set(millis);
    world.trace.line(format_args!("{} has its clock wrong by {millis} ms", member.id));
}

fn slow_disk(world: &Arc<World>, rng: &mut SeededRng) {
    let Some(host_index) = any_host_index(world, rng) else { return };
    world.record_fault("slow-disk");
    let max = rng.millis(20..=1_500);
    world.members[host_index].disk.set_latency(Duration::from_millis(1), max);
    let (world, pause) = (Arc::clone(world), rng.millis(1_000..=8_000));
    time::spawn(async move {
        time::sleep(pause).await;
        world.reset_disk_latency(host_index);
    });
}

fn degrade_target(world: &Arc<World>, rng: &mut SeededRng) {
    let mut condition = TargetCondition::default();
    match rng.number(0..=3) {
        0 => {
            world.record_fault("target-slow");
            condition.slowest_ms = rng.number(500..=6_000);
        }
        1 => {
            world.record_fault("target-failing");
            condition.fails = rng.number(100..=900);
        }
        2 => {
            world.record_fault("target-unreachable");
            condition.unreachable = true;
        }
        _ => {
            world.record_fault("reply-lost");
            condition.loses_replies = rng.number(100..=700);
        }
    }
    world.target.set_condition(condition);
    world.trace.line(format_args!("target {condition:?}"));
    let (world, pause) = (Arc::clone(world), rng.millis(500..=8_000));
    time::spawn(async move {
        time::sleep(pause).await;
        world.target.set_condition(TargetCondition::default());
    });
}

fn take_consumer_offline(world: &Arc<World>, rng: &mut SeededRng) {
    let Some(is_offline) = rng.one_of(&world.consumers_offline) else { return };
    world.record_fault("consumer-away");
    take_offline(is_offline, rng.millis(ABSENCE_MS));
}

/// Starts a change of the voters, and crashes the leader during it.
async fn interrupt_a_change(world: &Arc<World>, rng: &mut SeededRng) {
    match rng.number(0..=2) {
        0 => admit(world),
        1 => remove_voter(world, rng),
        _ => change_membership(world, rng),
    }
    crash_during_change(world, rng).await;
}

/// Demotes one voter, or promotes all members again.
fn change_membership(world: &Arc<World>, rng: &mut SeededRng) {
    let Some(leader) = leader(world) else { return };
    if has_voter_with_lost_disk(world) {
        return;
    }
    world.record_fault("membership-change");
    let mut voters = leader.voters();
    let members = leader.membership().members;
    let expected_members: BTreeSet<NodeId> =
        members.into_iter().filter(|id| world.is_expected_member(*id)).collect();
    let candidates: Vec<NodeId> = voters.iter().copied().collect();
    match rng.one_of(&candidates) {
        Some(leaving) if voters.len() > 2 => drop(voters.remove(leaving)),
        _ => voters = expected_members,
    }
    let trace = world.trace.clone();
    time::spawn(async move {
        let changed = leader.change_voters(&voters).await;
        trace.line(format_args!("voters {voters:?}: {}", if changed.is_ok() { "done" } else { "not done" }));
    });
}

async fn transfer_leadership(world: &Arc<World>, rng: &mut SeededRng) {
    let (Some(leader), Some(to)) = (leader(world), any_node_id(world, rng)) else { return };
    if leader.id() != to && leader.voters().contains(&to) {
        world.record_fault("leader-handed-over");
        leader.transfer_leadership(to).await;
    }
}

fn any_host_index(world: &World, rng: &mut SeededRng) -> Option<usize> {
    let mut indexes: Vec<usize> = (0..world.members.len()).collect();
    indexes.retain(|host_index| world.is_expected_member(world.members[*host_index].id));
    rng.one_of(&indexes).copied()
}

fn any_node_id(world: &World, rng: &mut SeededRng) -> Option<NodeId> {
    any_host_index(world, rng).map(|host_index| world.members[host_index].id)
}

fn all_links(world: &World) -> Vec<(NodeId, NodeId)> {
    let ids: Vec<NodeId> = world.members.iter().map(|member| member.id).collect();
    ids.iter()
        .flat_map(|from| ids.iter().map(move |to| (*from, *to)))
        .filter(|(from, to)| from != to)
        .collect()
}
