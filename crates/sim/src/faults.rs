//! Faults drawn from the seed. At most a few are active at once, and each heals by itself.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use cluster::sim::{CrashLoss, LinkQuality, time};
use model::name::NodeId;

use crate::consumer::ABSENCE_MS;
use crate::consumer::leave;
use crate::member::SimHost;
use crate::rng::SeededRng;
use crate::target::TargetCondition;
use crate::turnover::admit;
use crate::turnover::can_lose_a_disk;
use crate::turnover::crash_during_change;
use crate::turnover::misses_a_disk;
use crate::turnover::remove_voter;
use crate::world::{World, leader, start_later};

/// How long a fault waits for its trigger.
const TRIGGER_TIMEOUT: Duration = Duration::from_secs(5);

/// Injects faults until the fault phase ends.
pub(crate) async fn run(world: Arc<World>, mut chance: SeededRng) {
    loop {
        let pause = chance.millis(300..=4_000);
        time::sleep(pause).await;
        if world.is_quiet() {
            return;
        }
        match chance.number(0..=119) {
            0..=13 => crash_one(&world, &mut chance, CrashLoss::Nothing),
            14..=27 => crash_one(&world, &mut chance, CrashLoss::Unflushed),
            28..=29 => crash_all(&world, &mut chance),
            30..=34 => crash_all_after_ack(&world, &mut chance).await,
            35..=38 => crash_after_a_vote(&world, &mut chance).await,
            39..=42 => cut_one_way(&world, &mut chance),
            43..=48 => isolate(&world, &mut chance),
            49..=51 => split(&world, &mut chance),
            52..=58 => degrade_network(&world, &mut chance),
            59..=66 => jump_clock(&world, &mut chance),
            67..=71 => slow_disk(&world, &mut chance),
            72..=83 => degrade_target(&world, &mut chance),
            84..=89 => consumer_away(&world, &mut chance),
            90..=95 => change_membership(&world, &mut chance),
            96..=99 => transfer_leadership(&world, &mut chance).await,
            100..=103 => admit(&world),
            104..=107 => remove_voter(&world, &mut chance),
            108..=113 => interrupt_a_change(&world, &mut chance).await,
            _ => lose_disk(&world, &mut chance).await,
        }
    }
}

fn crash_one(world: &Arc<World>, chance: &mut SeededRng, loss: CrashLoss) {
    let Some(place) = any_host_index(world, chance) else { return };
    world.count(if loss == CrashLoss::Nothing { "crash" } else { "power-loss" });
    world.members[place].crash(loss);
    start_later(world, place, chance.millis(100..=8_000));
}

/// A node loses its disk, and is killed a few times while it catches up.
async fn lose_disk(world: &Arc<World>, chance: &mut SeededRng) {
    let first = chance.permille(500).then_some(0);
    let Some(place) = first
        .filter(|first| world.is_expected_member(world.members[*first].id))
        .or_else(|| any_host_index(world, chance))
    else {
        return;
    };
    if !can_lose_a_disk(world) {
        return;
    }
    world.count("disk-lost");
    let member = &world.members[place];
    member.lose_disk();
    member.start().await;
    for _ in 0..chance.number(0..=3) {
        // Its log lists it with its old disk, or not at all.
        let is_on_its_way = || {
            let seen = member.node().map(|node| node.membership()).unwrap_or_default();
            !seen.members.is_empty() && seen.storages.get(&member.id) != Some(&member.disk.storage())
        };
        let end = time::elapsed() + TRIGGER_TIMEOUT;
        while !is_on_its_way() && time::elapsed() < end && !world.is_quiet() {
            time::sleep(Duration::from_millis(1)).await;
        }
        time::sleep(chance.millis(0..=10)).await;
        if world.is_quiet() || !is_on_its_way() {
            return;
        }
        world.count("crash-while-it-catches-up");
        member.crash(if chance.permille(500) { CrashLoss::Nothing } else { CrashLoss::Unflushed });
        time::sleep(chance.millis(1..=100)).await;
        member.start().await;
    }
}

/// All nodes lose power.
fn crash_all(world: &Arc<World>, chance: &mut SeededRng) {
    world.count("power-loss-of-all");
    for place in 0..world.members.len() {
        world.members[place].crash(CrashLoss::Unflushed);
        start_later(world, place, chance.millis(100..=5_000));
    }
}

/// All nodes lose power right after a write is acknowledged.
async fn crash_all_after_ack(world: &Arc<World>, chance: &mut SeededRng) {
    let before = world.checker.freshness();
    if wait_until(world, || world.checker.freshness() > before).await {
        world.count("power-loss-after-an-answer");
        crash_all(world, chance);
    }
}

/// A node loses power right after it enters a new term, in which it may have voted. It restarts soon.
async fn crash_after_a_vote(world: &Arc<World>, chance: &mut SeededRng) {
    if let Some(leader) = leader(world).filter(|_| chance.permille(700)) {
        let place = world.members.iter().position(|member| member.id == leader.id());
        place.into_iter().for_each(|place| fail(world, chance, place, 2_000..=4_000));
    }
    let term = |place: usize| world.members[place].node().map(|node| node.progress().term);
    let terms: Vec<_> = (0..world.members.len()).map(term).collect();
    let voted = || (0..terms.len()).find(|place| terms[*place].is_some() && term(*place) > terms[*place]);
    if wait_until(world, || voted().is_some()).await
        && let Some(place) = voted()
    {
        world.count("power-loss-after-a-vote");
        fail(world, chance, place, 1..=100);
    }
}

fn fail(world: &Arc<World>, chance: &mut SeededRng, place: usize, away_ms: std::ops::RangeInclusive<u64>) {
    world.members[place].crash(CrashLoss::Unflushed);
    start_later(world, place, chance.millis(away_ms));
}

/// Rechecks `holds` after each acknowledged write and each new term. Gives up after a few seconds, or when faults end.
async fn wait_until(world: &World, holds: impl Fn() -> bool + Sync) -> bool {
    let looking = async {
        while !holds() && !world.is_quiet() {
            world.checker.wait_for_activity().await;
        }
    };
    time::with_timeout(TRIGGER_TIMEOUT, looking).await.is_some() && !world.is_quiet()
}

fn cut_one_way(world: &Arc<World>, chance: &mut SeededRng) {
    let (Some(from), Some(to)) = (any_id(world, chance), any_id(world, chance)) else { return };
    if from == to {
        return;
    }
    world.count("partition-one-way");
    relink(world, chance, &[(from, to)], LinkQuality { cut: true, ..LinkQuality::default() });
}

/// One node is cut off from all others, both ways.
fn isolate(world: &Arc<World>, chance: &mut SeededRng) {
    let Some(alone) = any_id(world, chance) else { return };
    world.count("isolation");
    let others = world.members.iter().map(|member| member.id).filter(|id| *id != alone);
    let links: Vec<_> = others.flat_map(|other| [(alone, other), (other, alone)]).collect();
    relink(world, chance, &links, LinkQuality { cut: true, ..LinkQuality::default() });
}

/// Partitions the nodes into two groups.
fn split(world: &Arc<World>, chance: &mut SeededRng) {
    world.count("partition");
    let one: BTreeSet<NodeId> =
        world.members.iter().map(|member| member.id).filter(|_| chance.permille(500)).collect();
    let links: Vec<_> =
        pairs(world).into_iter().filter(|(from, to)| one.contains(from) != one.contains(to)).collect();
    relink(world, chance, &links, LinkQuality { cut: true, ..LinkQuality::default() });
}

/// Drops, delays and duplicates messages on all links.
fn degrade_network(world: &Arc<World>, chance: &mut SeededRng) {
    world.count("bad-network");
    let share =
        |chance: &mut SeededRng, most: u64| u32::try_from(chance.number(0..=most)).unwrap_or_default();
    let link = LinkQuality {
        cut: false,
        loss_per_mille: share(chance, 250),
        duplicates_per_mille: share(chance, 250),
        min_latency: Duration::from_millis(1),
        max_latency: chance.millis(2..=300),
    };
    let links = pairs(world);
    relink(world, chance, &links, link);
}

fn relink(world: &Arc<World>, chance: &mut SeededRng, links: &[(NodeId, NodeId)], link: LinkQuality) {
    let pause = chance.millis(300..=10_000);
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

fn jump_clock(world: &Arc<World>, chance: &mut SeededRng) {
    let Some(place) = any_host_index(world, chance) else { return };
    world.count("clock-jump");
    let millis = chance.number(0..=2 * MAX_CLOCK_SKEW_MS);
    let millis =
        i64::try_from(millis).unwrap_or_default() - i64::try_from(MAX_CLOCK_SKEW_MS).unwrap_or_default();
    let member: &SimHost = &world.members[place];
    member.skew.set(millis);
    world.trace.line(format_args!("{} has its clock wrong by {millis} ms", member.id));
}

fn slow_disk(world: &Arc<World>, chance: &mut SeededRng) {
    let Some(place) = any_host_index(world, chance) else { return };
    world.count("slow-disk");
    let most = chance.millis(20..=1_500);
    world.members[place].disk.set_latency(Duration::from_millis(1), most);
    let (world, pause) = (Arc::clone(world), chance.millis(1_000..=8_000));
    time::spawn(async move {
        time::sleep(pause).await;
        world.reset_disk_latency(place);
    });
}

fn degrade_target(world: &Arc<World>, chance: &mut SeededRng) {
    let mut condition = TargetCondition::default();
    match chance.number(0..=3) {
        0 => {
            world.count("target-slow");
            condition.slowest_ms = chance.number(500..=6_000);
        }
        1 => {
            world.count("target-failing");
            condition.fails = chance.number(100..=900);
        }
        2 => {
            world.count("target-unreachable");
            condition.unreachable = true;
        }
        _ => {
            world.count("reply-lost");
            condition.loses_replies = chance.number(100..=700);
        }
    }
    world.target.set_condition(condition);
    world.trace.line(format_args!("target {condition:?}"));
    let (world, pause) = (Arc::clone(world), chance.millis(500..=8_000));
    time::spawn(async move {
        time::sleep(pause).await;
        world.target.set_condition(TargetCondition::default());
    });
}

fn consumer_away(world: &Arc<World>, chance: &mut SeededRng) {
    let Some(away) = chance.one_of(&world.away) else { return };
    world.count("consumer-away");
    leave(away, chance.millis(ABSENCE_MS));
}

/// Starts a change of the voters, and crashes the leader during it.
async fn interrupt_a_change(world: &Arc<World>, chance: &mut SeededRng) {
    match chance.number(0..=2) {
        0 => admit(world),
        1 => remove_voter(world, chance),
        _ => change_membership(world, chance),
    }
    crash_during_change(world, chance).await;
}

/// Demotes one voter, or promotes all members again.
fn change_membership(world: &Arc<World>, chance: &mut SeededRng) {
    let Some(leader) = leader(world).filter(|_| !misses_a_disk(world)) else { return };
    world.count("membership-change");
    let mut voters = leader.voters();
    let members = leader.membership().members;
    let everyone: BTreeSet<NodeId> = members.into_iter().filter(|id| world.is_expected_member(*id)).collect();
    let leaves: Vec<NodeId> = voters.iter().copied().collect();
    match chance.one_of(&leaves) {
        Some(leaving) if voters.len() > 2 => drop(voters.remove(leaving)),
        _ => voters = everyone,
    }
    let trace = world.trace.clone();
    time::spawn(async move {
        let changed = leader.change_voters(&voters).await;
        trace.line(format_args!("voters {voters:?}: {}", if changed.is_ok() { "done" } else { "not done" }));
    });
}

async fn transfer_leadership(world: &Arc<World>, chance: &mut SeededRng) {
    let (Some(leader), Some(to)) = (leader(world), any_id(world, chance)) else { return };
    if leader.id() != to && leader.voters().contains(&to) {
        world.count("leader-handed-over");
        leader.transfer_leadership(to).await;
    }
}

fn any_host_index(world: &World, chance: &mut SeededRng) -> Option<usize> {
    let mut places: Vec<usize> = (0..world.members.len()).collect();
    places.retain(|place| world.is_expected_member(world.members[*place].id));
    chance.one_of(&places).copied()
}

fn any_id(world: &World, chance: &mut SeededRng) -> Option<NodeId> {
    any_host_index(world, chance).map(|place| world.members[place].id)
}

fn pairs(world: &World) -> Vec<(NodeId, NodeId)> {
    let ids: Vec<NodeId> = world.members.iter().map(|member| member.id).collect();
    ids.iter()
        .flat_map(|from| ids.iter().map(move |to| (*from, *to)))
        .filter(|(from, to)| from != to)
        .collect()
}
