//! Injects faults into a cluster. A seed determines the kind, node and duration of each fault. The timing depends on the cluster,
//! so a seed reproduces the plan but not the exact run.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use futures::future::join_all;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use revolve_client::{Client, v1};

use crate::{Cluster, eventually};

/// How long the remaining nodes may take to elect a new leader on a busy host.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a node may take to report its leader.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// One node is killed with SIGKILL and restarted.
    KillOne,
    /// All nodes are killed with SIGKILL and restarted.
    KillAll,
    /// One node is suspended with SIGSTOP and resumed with SIGCONT.
    Pause,
    /// Traffic between one node and the others is dropped in both directions.
    Partition,
    /// Traffic between one node and others is dropped in one direction.
    OneWay,
    /// The leader is killed, and restarted once another node leads.
    LeaderChange,
}

impl Fault {
    /// All kinds.
    pub const ALL: [Self; 6] =
        [Self::KillOne, Self::KillAll, Self::Pause, Self::Partition, Self::OneWay, Self::LeaderChange];
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::KillOne => "kill one",
            Self::KillAll => "kill all",
            Self::Pause => "pause",
            Self::Partition => "partition",
            Self::OneWay => "one-way partition",
            Self::LeaderChange => "leader change",
        })
    }
}

/// Chooses random faults and injects them.
#[derive(Debug)]
pub struct Nemesis {
    random: StdRng,
    /// How long a fault lasts, in milliseconds.
    duration_ms: RangeInclusive<u64>,
    /// The faults remaining in this round. Each round of six has every kind once.
    round: Vec<Fault>,
    started: Instant,
    injected: BTreeMap<Fault, usize>,
    log: Vec<String>,
}

/// The randomly chosen parameters of one fault.
#[derive(Clone, Debug, PartialEq, Eq)]
struct PlannedFault {
    fault: Fault,
    /// Whether the fault targets the current leader.
    at_leader: bool,
    /// The index of the targeted node, unless the fault targets the leader.
    victim: usize,
    /// For a one-way partition: whether the victim's outgoing traffic is dropped, rather than its incoming traffic.
    outgoing: bool,
    /// For a one-way partition: the index of the only other node that is affected, or `None` for all of them.
    single: Option<usize>,
    duration: Duration,
}

impl Nemesis {
    /// Creates a nemesis that derives its faults from `seed`, with durations in the given range.
    #[must_use]
    pub fn new(seed: u64, duration_ms: RangeInclusive<u64>) -> Self {
        Self {
            random: StdRng::seed_from_u64(seed),
            duration_ms,
            round: Vec::new(),
            started: Instant::now(),
            injected: BTreeMap::new(),
            log: Vec::new(),
        }
    }

    /// How many faults of each kind have been injected.
    #[must_use]
    pub fn injected(&self) -> &BTreeMap<Fault, usize> {
        &self.injected
    }

    /// The log of its actions, each with the seconds since the start.
    #[must_use]
    pub fn log(&self) -> &[String] {
        &self.log
    }

    /// Injects the next fault, waits for its duration, and repairs it.
    ///
    /// # Panics
    ///
    /// If the cluster does not elect a leader although a majority is available.
    pub async fn inject_next_fault(&mut self, cluster: &mut Cluster) {
        let planned = self.draw(cluster.ids().len());
        let ids = cluster.ids();
        let current_leader =
            eventually("a leader before the next fault", ELECTION_TIMEOUT, async || leader(cluster).await)
                .await;
        let victim = if planned.at_leader { current_leader } else { ids[planned.victim] };
        let others: Vec<u64> = ids.iter().copied().filter(|id| *id != victim).collect();
        let role = if victim == current_leader { "leader" } else { "follower" };
        self.note(format!("{} at node {victim} ({role}), {:?}", planned.fault, planned.duration));
        match planned.fault {
            Fault::KillOne => {
                cluster.kill_node(victim);
                tokio::time::sleep(planned.duration).await;
                cluster.start_node(victim);
            }
            Fault::KillAll => {
                ids.iter().for_each(|id| cluster.kill_node(*id));
                ids.iter().for_each(|id| cluster.start_node(*id));
            }
            Fault::Pause => {
                cluster.pause_node(victim);
                tokio::time::sleep(planned.duration).await;
                cluster.resume_node(victim);
            }
            Fault::Partition => {
                for other in &others {
                    cluster.network().cut(victim, *other);
                    cluster.network().cut(*other, victim);
                }
                tokio::time::sleep(planned.duration).await;
                cluster.network().heal();
            }
            Fault::OneWay => {
                let affected = planned.single.map_or(others.clone(), |index| vec![others[index]]);
                for other in affected {
                    let (from, to) = if planned.outgoing { (victim, other) } else { (other, victim) };
                    self.note(format!("  nothing from {from} arrives at {to}"));
                    cluster.network().cut(from, to);
                }
                tokio::time::sleep(planned.duration).await;
                cluster.network().heal();
            }
            Fault::LeaderChange => {
                cluster.kill_node(victim);
                let next = eventually("another leader", ELECTION_TIMEOUT, async || {
                    leader(cluster).await.filter(|next| *next != victim)
                })
                .await;
                self.note(format!("  node {next} leads"));
                cluster.start_node(victim);
            }
        }
        self.note("  healed");
        *self.injected.entry(planned.fault).or_default() += 1;
    }

    fn draw(&mut self, nodes: usize) -> PlannedFault {
        let random = &mut self.random;
        if self.round.is_empty() {
            self.round = Fault::ALL.to_vec();
            self.round.shuffle(random);
        }
        let fault = self.round.pop().expect("the round is not empty");
        PlannedFault {
            fault,
            at_leader: fault == Fault::LeaderChange || random.random_bool(0.5),
            victim: random.random_range(0..nodes),
            outgoing: random.random_bool(0.5),
            single: random.random_bool(0.3).then(|| random.random_range(0..nodes - 1)),
            duration: Duration::from_millis(random.random_range(self.duration_ms.clone())),
        }
    }

    /// Adds an entry to the log.
    pub(crate) fn note(&mut self, what: impl fmt::Display) {
        self.log.push(format!("{:8.3} s  {what}", self.started.elapsed().as_secs_f64()));
    }
}

/// The leader that a majority of the nodes reports, if any.
pub(crate) async fn leader(cluster: &Cluster) -> Option<u64> {
    let clients = cluster.running().into_iter().map(|id| cluster.client_of(id));
    let responses = join_all(clients.map(reported_leader)).await;
    let mut votes = BTreeMap::<u64, usize>::new();
    for leader in responses.into_iter().flatten() {
        *votes.entry(leader).or_default() += 1;
    }
    let majority = votes.into_iter().find(|(_, count)| *count * 2 > cluster.ids().len());
    majority.map(|(leader, _)| leader)
}

async fn reported_leader(client: Client) -> Option<u64> {
    let response = tokio::time::timeout(STATUS_TIMEOUT, client.get_cluster(v1::GetClusterRequest {})).await;
    response.ok()?.ok().map(|response| response.leader).filter(|leader| *leader != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_determines_the_faults_and_every_round_has_each_kind() {
        let drawn = |seed| {
            let mut nemesis = Nemesis::new(seed, 1_000..=10_000);
            (0..12).map(|_| nemesis.draw(3)).collect::<Vec<_>>()
        };
        assert_eq!(drawn(7), drawn(7));
        assert_ne!(drawn(7), drawn(8));
        for round in drawn(7).chunks(Fault::ALL.len()) {
            let mut kinds: Vec<_> = round.iter().map(|planned| planned.fault).collect();
            kinds.sort_unstable();
            assert_eq!(kinds, Fault::ALL);
        }
    }
}
