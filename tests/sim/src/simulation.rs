//! One simulation run: set up, inject faults for a while, then wait for the cluster to settle.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use cluster::sim::{SimMembership, SimNode, time};
use model::{
    State,
    command::{ApproveGrant, Command, PauseSchedule, RetryRotation, ReviewGrant},
    name::NodeId,
    process::{attempt::Job, grant::GrantStage, rotation::RotationStage},
};

use crate::bootstrap::StartState;
use crate::calendar;
use crate::check::Invariant;
use crate::check::Violation;
use crate::client::SimClient;
use crate::consumer::SimConsumer;
use crate::faults;
use crate::jobs;
use crate::key_rings;
use crate::member::SimHost;
use crate::member::any_node;
use crate::mishaps;
use crate::rng::SeededRng;
use crate::setup;
use crate::takeover;
use crate::target::TargetCondition;
use crate::trace::Trace;
use crate::trace::TraceRecord;
use crate::turnover;
use crate::worker_faults;
use crate::world::{BACKUP_FROM, EXTENDED_FROM, MISHAPS_FROM, POLL_INTERVAL, SimStats, World, leader};

/// Timeout for settling after the faults.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(1_800);
/// How long faults are injected, in milliseconds.
const FAULT_PHASE_MS: std::ops::RangeInclusive<u64> = 10_000..=35_000;
/// Extra time for an extended world, so that it crosses a minute boundary and a window closes.
const EXTENDED_BY: Duration = Duration::from_secs(55);
/// Extra time for a world with key rings, so that each goes through its three phases several times.
const KEY_RINGS_EXTENDED_BY: Duration = Duration::from_secs(100);
/// Extra time for a world with mishaps, so that a key is renewed several times.
const MISHAPS_EXTENDED_BY: Duration = Duration::from_secs(240);
const CLIENTS: u64 = 3;
const JOB_RUNNERS: u64 = 3;

/// The result of one simulation run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SimReport {
    pub seed: u64,
    /// The number of nodes.
    pub nodes: u64,
    /// The violated invariant, if any.
    pub violation: Option<Violation>,
    pub trace: TraceRecord,
    pub stats: SimStats,
}

/// Runs the world of a seed. All lines of its trace are kept if `full_trace` is set, and only the last ones otherwise.
#[must_use]
pub fn run(seed: u64, full_trace: bool) -> SimReport {
    let (requested_seed, has_backup) = (seed, seed >= BACKUP_FROM);
    // Every fourth basic world is at the newest level.
    let seed = if has_backup { (seed - BACKUP_FROM + 1) * 4 } else { seed };
    time::run(seed, async move {
        let trace = Trace::new(full_trace);
        let mut rng = SeededRng::new(seed, 0);
        let size = if rng.permille(350) { 5 } else { 3 };
        let start_state = if seed >= MISHAPS_FROM {
            StartState::Together
        } else {
            StartState::choose(SeededRng::new(seed, 5))
        };
        let world = Arc::new(World::new(seed, size, start_state.retention(), has_backup, trace.clone()));
        if simulate(&world, start_state, seed, &mut rng).await.is_none()
            && world.checker.violation().is_none()
        {
            world.checker.fail(Invariant::Settles, describe_pending_work(&world));
        }
        world.mark_over();
        let violation = world.checker.violation();
        SimReport {
            seed: requested_seed,
            nodes: size,
            violation,
            trace: trace.record(),
            stats: world.stats(),
        }
    })
}

/// Returns `None` on a timeout or an invariant violation.
async fn simulate(world: &Arc<World>, start_state: StartState, seed: u64, rng: &mut SeededRng) -> Option<()> {
    let mut operator = client(world, seed, 0);
    start_state.form_cluster(world, &mut operator, rng).await?;
    // The application is running with the adopted login.
    world.checker.on_consumer_switched(&setup::credential_name(0));
    // More clients would interrupt nearly every key rotation.
    let clients = if world.has_key_rings { 1 } else { CLIENTS };
    let clients = if world.has_mishaps { 0 } else { clients };
    for number in 1..=clients {
        time::spawn(client(world, seed, number).run(Arc::clone(world)));
    }
    for (index, name) in setup::CONSUMERS.iter().enumerate() {
        let consumer = SimConsumer {
            name: name.parse().expect("the names of a world are valid"),
            is_offline: Arc::clone(&world.consumers_offline[index]),
            rng: SeededRng::new(seed, 40 + index as u64),
            checker: world.checker.clone(),
            cursor: None,
            unenforced: BTreeSet::new(),
        };
        time::spawn(consumer.run(Arc::clone(world)));
    }
    if !world.has_mishaps {
        time::spawn(faults::run(Arc::clone(world), SeededRng::new(seed, 3)));
        time::spawn(turnover::run(Arc::clone(world), SeededRng::new(seed, 4)));
    }
    let mut faults_end_at = time::elapsed() + rng.millis(FAULT_PHASE_MS);
    if world.is_remote {
        time::spawn(worker_faults::run(Arc::clone(world), SeededRng::new(seed, 7)));
    }
    if world.has_mishaps {
        faults_end_at += MISHAPS_EXTENDED_BY;
        mishaps::spawn(world, seed, client(world, seed, 1), client(world, seed, 2));
    } else if world.has_key_rings {
        faults_end_at += KEY_RINGS_EXTENDED_BY;
        key_rings::spawn_consumers(world, seed);
    } else if seed >= EXTENDED_FROM {
        faults_end_at += EXTENDED_BY;
        time::spawn(calendar::run(Arc::clone(world), client(world, seed, CLIENTS + 1)));
        time::spawn(takeover::run(Arc::clone(world), client(world, seed, CLIENTS + 2)));
        for runner in 0..JOB_RUNNERS {
            time::spawn(jobs::run(Arc::clone(world), runner, SeededRng::new(seed, 60 + runner)));
        }
    }
    while time::elapsed() < faults_end_at {
        time::sleep(POLL_INTERVAL).await;
        if world.checker.violation().is_some() {
            return None;
        }
    }
    heal_faults(world).await;
    settle(world, &mut operator, rng).await
}

fn client(world: &World, seed: u64, number: u64) -> SimClient {
    SimClient {
        number,
        rng: SeededRng::new(seed, 20 + number),
        checker: world.checker.clone(),
        trace: world.trace.clone(),
        requests_sent: 0,
    }
}

async fn heal_faults(world: &World) {
    world.end_faults();
    world.trace.line("peace");
    world.network.heal();
    world.target.set_condition(TargetCondition::default());
    world.target.second_host().heal();
    for is_offline in &world.consumers_offline {
        is_offline.store(false, Ordering::Relaxed);
    }
    for (host_index, member) in world.members.iter().enumerate() {
        member.skew.set(0);
        world.reset_disk_latency(host_index);
        // A removed node is still needed to commit its own removal.
        if world.was_admitted(member.id) && !world.checker.is_gone(member.id) {
            member.start().await;
        }
    }
}

/// Acts as an operator who stops the schedules and makes pending decisions, until no work remains.
async fn settle(world: &World, operator: &mut SimClient, rng: &mut SeededRng) -> Option<()> {
    let deadline = time::elapsed() + SETTLE_TIMEOUT;
    while time::elapsed() < deadline {
        if world.checker.violation().is_some() {
            return None;
        }
        let running_nodes: Vec<_> = world.members.iter().filter_map(SimHost::node).collect();
        let state = world.checker.reference();
        let mut decisions = operator_decisions(&state);
        if world.has_key_rings || state.rotations().values().any(|row| state.blocking_hold(row).is_some()) {
            decisions.extend(key_rings::lift_holds(&state));
        }
        if let Some(command) = decisions.into_iter().next() {
            match any_node(&world.members, rng) {
                Some(node) => drop(operator.propose(&node, command).await),
                None => time::sleep(POLL_INTERVAL).await,
            }
            continue;
        }
        let digests_match = running_nodes.iter().all(|node| node.local_state().digest() == state.digest());
        if has_no_pending_work(&state) && digests_match && has_membership_converged(world, &running_nodes) {
            let states: Vec<_> = running_nodes.iter().map(|node| (node.id(), node.local_state())).collect();
            world.checker.check_final_states(&states, &world.target.contents());
            mishaps::check_second_host(world, &state);
            return Some(());
        }
        time::sleep(POLL_INTERVAL).await;
    }
    None
}

/// Whether exactly the expected members are running and voting.
fn has_membership_converged(world: &World, running_nodes: &[SimNode]) -> bool {
    let expected = world.expected_members();
    let voting = world.members.iter().filter(|member| expected.contains(&member.id));
    let settled = SimMembership {
        voters: vec![expected.clone()],
        members: expected.clone(),
        storages: voting.map(|member| (member.id, member.disk.storage())).collect(),
    };
    let running: BTreeSet<NodeId> = running_nodes.iter().map(SimNode::id).collect();
    running == expected && leader(world).is_some_and(|leader| leader.membership() == settled)
}

/// Returns the commands that resolve everything waiting for an operator.
fn operator_decisions(state: &State) -> Vec<Command> {
    let running = state.schedules().values().filter(|row| row.paused.is_none());
    let mut commands: Vec<Command> = running
        .map(|row| PauseSchedule { name: row.name.clone(), reason: "the end".into(), until: None }.into())
        .collect();
    for job in feasible_jobs(state) {
        match job {
            Job::Rotation(id) => {
                let stage = state.rotations().get(&id).map(|row| row.stage);
                if stage == Some(RotationStage::Quarantined) {
                    commands.push(RetryRotation { id }.into());
                }
            }
            Job::Grant(id) => match state.grants().get(&id).map(|row| row.stage) {
                Some(GrantStage::Requested) => commands.push(ApproveGrant { id }.into()),
                Some(GrantStage::AwaitingReview) => {
                    commands.push(ReviewGrant { id, note: "seen".into() }.into());
                }
                _ => {}
            },
        }
    }
    commands
}

/// The open jobs, except a rotation of the administrative user, which the target always refuses, and its follow-up, which
/// waits for that replacement as its control.
fn feasible_jobs(state: &State) -> impl Iterator<Item = Job> {
    let admin = state.credentials().get(&takeover::admin_credential()).filter(|row| row.rotation.is_some());
    let blocked = admin.map_or([None; 2], |row| [row.rotation, row.owed].map(|id| id.map(Job::Rotation)));
    state.open_jobs().filter(move |job| !blocked.contains(&Some(*job)))
}

fn has_no_pending_work(state: &State) -> bool {
    let caught_up =
        |consumer: &model::resource::consumer::Consumer| state.outstanding_events(consumer).next().is_none();
    feasible_jobs(state).next().is_none() && state.consumers().values().all(caught_up)
}

/// Describes the unfinished work for the report.
fn describe_pending_work(world: &World) -> String {
    let state = world.checker.reference();
    let nodes: Vec<String> = world
        .members
        .iter()
        .map(|member| match member.node() {
            Some(node) => format!("{} {:?} {:?}", member.id, node.progress(), node.membership()),
            None => format!("{} is down", member.id),
        })
        .collect();
    let jobs: Vec<String> = state
        .open_jobs()
        .map(|job| match job {
            Job::Rotation(id) => format!("{:?}", state.rotations().get(&id)),
            Job::Grant(id) => format!("{:?}", state.grants().get(&id)),
        })
        .collect();
    format!("nodes: {nodes:?}; now {}; open: {jobs:?}", state.now())
}
