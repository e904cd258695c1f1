//! The hosts, network, target and checker that all participants of a run share.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use cluster::{
    LogRetention,
    sim::{SimNetwork, SimNode, TrafficStats, time},
};
use model::name::NodeId;

use crate::check::Checker;
use crate::member::SharedEnvironment;
use crate::member::SimHost;
use crate::remote::Workers;
use crate::rng::SeededRng;
use crate::rng::derive;
use crate::setup;
use crate::target::SimTarget;
use crate::trace::Trace;
use crate::trace::lock;

/// Worlds from this seed on also have windows, freezes, jobs, remote workers and unadopted logins. Lower seeds must keep drawing the
/// same numbers, because the planted bugs are searched from their seeds.
pub const EXTENDED_FROM: u64 = 1_000_000_000;
/// Worlds from this seed on have key rings with signers and verifiers instead.
pub const KEY_RINGS_FROM: u64 = 2_000_000_000;
/// Worlds from this seed on have values that expire, two hosts and two instances instead, and long mishaps.
pub const MISHAPS_FROM: u64 = 3_000_000_000;
/// Worlds from this seed on are basic ones at the newest feature level, with a continuous backup.
pub const BACKUP_FROM: u64 = 4_000_000_000;

/// Timeout for forming the cluster.
pub(crate) const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How often to check whether the cluster has settled.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Spare hosts for nodes that join during a run.
const SPARE_HOSTS: u64 = 2;
/// The latency range of a healthy disk.
const HEALTHY_DISK_LATENCY: (Duration, Duration) = (Duration::from_micros(200), Duration::from_millis(2));

/// Activity counters of one run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SimStats {
    pub commands: u64,
    /// Requests executed at the target and the store.
    pub effects: u64,
    /// Messages handed to the network.
    pub messages: u64,
    pub virtual_duration: Duration,
    /// Faults by kind.
    pub faults: BTreeMap<&'static str, u64>,
    /// How often each situation of interest occurred.
    pub situations: BTreeMap<&'static str, u64>,
}

/// The state shared by all participants of a run.
pub(crate) struct World {
    pub(crate) members: Vec<SimHost>,
    pub(crate) network: SimNetwork,
    pub(crate) target: SimTarget,
    pub(crate) workers: Workers,
    pub(crate) trace: Trace,
    /// For each consumer, whether it is offline.
    pub(crate) consumers_offline: Vec<Arc<AtomicBool>>,
    pub(crate) checker: Checker,
    /// Whether no node runs an older release. True in every fourth world, and in the extended ones.
    pub(crate) uses_newest_level: bool,
    /// Whether only remote workers reach the target: in three of four extended worlds.
    pub(crate) is_remote: bool,
    pub(crate) has_key_rings: bool,
    pub(crate) has_mishaps: bool,
    /// The nodes that the cluster was formed of.
    pub(crate) founders: BTreeSet<NodeId>,
    faults_ended: AtomicBool,
    over: AtomicBool,
    faults: Mutex<BTreeMap<&'static str, u64>>,
}

impl World {
    pub(crate) fn new(seed: u64, size: u64, retention: LogRetention, has_backup: bool, trace: Trace) -> Self {
        let checker = Checker::new(trace.clone());
        let network = SimNetwork::new(derive(seed, 1));
        let target = SimTarget::new(SeededRng::new(seed, 2), checker.clone(), trace.clone());
        prepare_target(&target, seed < KEY_RINGS_FROM);
        let workers = Workers::new(SeededRng::new(seed, 6), checker.clone());
        let founders: BTreeSet<NodeId> = (1..=size).map(NodeId).collect();
        let all_ids: BTreeSet<NodeId> = (1..=size + SPARE_HOSTS).map(NodeId).collect();
        let environment = SharedEnvironment {
            network: network.clone(),
            target: target.clone(),
            workers: workers.clone(),
            checker: checker.clone(),
            archive_rng: has_backup.then(|| Arc::new(Mutex::new(SeededRng::new(seed, 8)))),
            trace: trace.clone(),
        };
        let members = all_ids
            .iter()
            .map(|id| SimHost::new(*id, &all_ids, retention, seed, environment.clone()))
            .collect();
        Self {
            members,
            network,
            target,
            workers,
            trace,
            consumers_offline: setup::CONSUMERS.iter().map(|_| Arc::default()).collect(),
            checker,
            uses_newest_level: (seed > 0 && seed.is_multiple_of(4)) || seed >= EXTENDED_FROM,
            is_remote: (EXTENDED_FROM..KEY_RINGS_FROM).contains(&seed) && seed % 4 != 3,
            has_key_rings: (KEY_RINGS_FROM..MISHAPS_FROM).contains(&seed),
            has_mishaps: seed >= MISHAPS_FROM,
            founders,
            faults_ended: AtomicBool::new(false),
            over: AtomicBool::new(false),
            faults: Mutex::default(),
        }
    }

    /// Whether faults have ended.
    pub(crate) fn have_faults_ended(&self) -> bool {
        self.faults_ended.load(Ordering::Relaxed)
    }

    pub(crate) fn end_faults(&self) {
        self.faults_ended.store(true, Ordering::Relaxed);
    }

    pub(crate) fn mark_over(&self) {
        self.over.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_over(&self) -> bool {
        self.over.load(Ordering::Relaxed)
    }

    /// Whether a node is a founder or was admitted later.
    pub(crate) fn was_admitted(&self, node: NodeId) -> bool {
        self.founders.contains(&node) || self.checker.was_admitted(node)
    }

    /// Whether a node should be a member: it was admitted and not removed.
    pub(crate) fn is_expected_member(&self, node: NodeId) -> bool {
        self.was_admitted(node) && !self.checker.is_removed(node)
    }

    /// Returns the nodes that should be members.
    pub(crate) fn expected_members(&self) -> BTreeSet<NodeId> {
        self.members.iter().map(|member| member.id).filter(|id| self.is_expected_member(*id)).collect()
    }

    pub(crate) fn record_fault(&self, fault: &'static str) {
        *lock(&self.faults).entry(fault).or_default() += 1;
        self.trace.line(format_args!("fault {fault}"));
    }

    pub(crate) fn reset_disk_latency(&self, host_index: usize) {
        self.members[host_index].disk.set_latency(HEALTHY_DISK_LATENCY.0, HEALTHY_DISK_LATENCY.1);
    }

    pub(crate) fn stats(&self) -> SimStats {
        let TrafficStats { sent, .. } = self.network.traffic();
        SimStats {
            commands: self.checker.commands(),
            effects: self.target.effects(),
            messages: sent,
            virtual_duration: time::elapsed(),
            faults: lock(&self.faults).clone(),
            situations: self.checker.situations(),
        }
    }
}

/// Returns a node that believes it is the leader.
pub(crate) fn leader(world: &World) -> Option<SimNode> {
    world.members.iter().filter_map(SimHost::node).find(|node| node.progress().is_leader)
}

pub(crate) fn start_later(world: &Arc<World>, host_index: usize, pause: Duration) {
    let world = Arc::clone(world);
    time::spawn(async move {
        time::sleep(pause).await;
        let member = &world.members[host_index];
        // A removed node may be restarted while faults last.
        if world.was_admitted(member.id) && !(world.checker.is_gone(member.id) && world.have_faults_ended()) {
            member.start().await;
        }
    });
}

/// Sets up the target to accept the administrative user and the logins that will be adopted.
fn prepare_target(target: &SimTarget, adopts_logins: bool) {
    target.add_user(setup::ADMIN, setup::ADMIN_SECRET);
    target.set_protected(setup::ADMIN, true);
    if adopts_logins {
        for (user, secret) in setup::adopted_logins() {
            target.add_user(&user, secret);
        }
    }
}
