//! Runs a cluster under load while injecting faults, and checks its guarantees: no acknowledged write is lost, and no
//! linearizable read is stale.

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use revolve_client::{Client, Options};

use crate::cluster::QUICK;
use crate::linear::Verdict;
use crate::nemesis::{Fault, Nemesis};
use crate::network::Wiring;
use crate::recorder::{Load, Recorder, Recording};
use crate::{Cluster, Setup, eventually};

/// The request timeout of each connection. The longest lets a node report that it has no leader, which guarantees that the call
/// had no effect. Clients with shorter timeouts switch nodes sooner and observe the effects of the calls they abandoned.
const CLIENT_TIMEOUTS: [Duration; 4] = [
    Duration::from_millis(1_500),
    Duration::from_millis(2_000),
    Duration::from_millis(2_500),
    Duration::from_millis(7_500),
];
/// Progress is measured in batches of this many responses. The timeout for a batch allows for a fault on a busy host.
const PROGRESS_BATCH: usize = 200;
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(120);
/// The log filter of the nodes.
const LOG_FILTER: &str = "info";

/// The parameters of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The seed that determines the calls and faults.
    pub seed: u64,
    /// How the nodes are connected.
    pub wiring: Wiring,
    /// How many operations must complete before the run ends.
    pub operations: usize,
    /// The minimum duration of the run.
    pub lasts: Duration,
    /// How long a fault lasts, in milliseconds.
    pub fault_ms: RangeInclusive<u64>,
    /// How many operations complete between two faults.
    pub between_faults: usize,
    /// How many registers are in use at a time.
    pub registers: usize,
    /// The number of clients per register.
    pub clients: usize,
    /// The number of calls per register.
    pub calls: usize,
}

impl Plan {
    /// The plan of the test suites.
    #[must_use]
    pub fn short(seed: u64) -> Self {
        Self {
            seed,
            wiring: Wiring::cuttable(),
            operations: 50_000,
            lasts: Duration::ZERO,
            fault_ms: 1_000..=2_500,
            between_faults: 6_000,
            registers: 16,
            clients: 12,
            calls: 400,
        }
    }

    /// A plan of at least this length, with faults up to ten seconds long.
    #[must_use]
    pub fn long(seed: u64, lasts: Duration) -> Self {
        Self { lasts, fault_ms: 1_000..=10_000, ..Self::short(seed) }
    }
}

/// The result of a run.
#[derive(Debug)]
pub struct Report {
    /// The seed of its plan.
    pub seed: u64,
    /// How the nodes were connected.
    pub wiring: Wiring,
    /// How long it took.
    pub took: Duration,
    /// Faults injected, by kind.
    pub faults: BTreeMap<Fault, usize>,
    /// What the nemesis did, and when.
    pub log: Vec<String>,
    /// The nodes that exited although no fault stopped them.
    pub ended: Vec<u64>,
    /// What the clients saw.
    pub recording: Recording,
}

/// Runs a plan against a cluster of three.
///
/// # Panics
///
/// If the cluster does not recover from a fault.
pub async fn run(plan: Plan) -> Report {
    let environment = vec![("REVOLVE_LOG".to_owned(), LOG_FILTER.to_owned())];
    let setup = Setup { wiring: plan.wiring, timing: QUICK, environment, ..Setup::three_nodes() };
    let mut cluster = Cluster::start_with(setup).await;
    let started = Instant::now();
    let connections = cluster.ids().into_iter().map(|id| (id, connections(&cluster, id))).collect();
    let load = Load { seed: plan.seed, registers: plan.registers, clients: plan.clients, calls: plan.calls };
    let recorder = Recorder::start(connections, load);
    let mut nemesis = Nemesis::new(plan.seed, plan.fault_ms);
    let mut ended = Vec::new();
    loop {
        wait_for_operations(&recorder, plan.between_faults).await;
        nemesis.note(format!("  {}", recorder.counts()));
        let all_faults_injected = nemesis.injected().len() == Fault::ALL.len();
        let enough = recorder.counts().answered >= plan.operations && started.elapsed() >= plan.lasts;
        if all_faults_injected && enough {
            break;
        }
        nemesis.inject_next_fault(&mut cluster).await;
        for id in cluster.reap() {
            ended.push(id);
            cluster.start_node(id);
        }
    }
    let recording = recorder.finish().await;
    ended.extend(cluster.reap());
    Report {
        seed: plan.seed,
        wiring: plan.wiring,
        took: started.elapsed(),
        faults: nemesis.injected().clone(),
        log: nemesis.log().to_vec(),
        ended,
        recording,
    }
}

fn connections(cluster: &Cluster, id: u64) -> Vec<Client> {
    let connection = |timeout| {
        let options = Options { timeout, ..cluster.options_of(id) };
        Client::connect(options).expect("the address is valid")
    };
    CLIENT_TIMEOUTS.into_iter().map(connection).collect()
}

/// Waits until this many more operations have completed.
async fn wait_for_operations(recorder: &Recorder, operations: usize) {
    let before = recorder.counts().answered;
    for more in (0..=operations).step_by(PROGRESS_BATCH) {
        eventually(format!("{PROGRESS_BATCH} more responses"), PROGRESS_TIMEOUT, async || {
            let now = recorder.counts();
            if now.answered >= before + more { Ok(()) } else { Err(now) }
        })
        .await;
    }
}

impl Report {
    /// Whether the run showed conclusively that every guarantee held.
    #[must_use]
    pub fn passed(&self) -> bool {
        self.recording.findings.is_empty() && self.ended.is_empty()
    }

    /// Summarizes the result of the linearizability check.
    #[must_use]
    pub fn verdict(&self) -> &'static str {
        let findings = &self.recording.findings;
        if findings.iter().any(|finding| finding.verdict != Verdict::Unknown) {
            "NOT linearizable"
        } else if findings.is_empty() {
            "linearizable"
        } else {
            "unknown"
        }
    }

    /// Writes the fault log, and the history of each register that failed the check, to `folder`.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn write_findings(&self, folder: &Path) -> std::io::Result<Vec<PathBuf>> {
        fs::create_dir_all(folder)?;
        let mut written = vec![folder.join("faults.txt")];
        fs::write(&written[0], self.log.join("\n") + "\n")?;
        for finding in &self.recording.findings {
            let path = folder.join(format!("{}.txt", finding.register));
            fs::write(&path, finding.to_string())?;
            written.push(path);
        }
        Ok(written)
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Recording { counts, reasons, registers, findings } = &self.recording;
        writeln!(f, "seed {}, {:?}, {:.1} s", self.seed, self.wiring, self.took.as_secs_f64())?;
        let faults: Vec<_> = self.faults.iter().map(|(fault, count)| format!("{fault} {count}")).collect();
        writeln!(f, "faults: {}", faults.join(", "))?;
        writeln!(f, "operations: {counts}; {registers} registers")?;
        for (reason, count) in reasons {
            writeln!(f, "  {count:>7}  {reason}")?;
        }
        for id in &self.ended {
            writeln!(f, "node {id} ended by itself")?;
        }
        for finding in findings {
            writeln!(f, "{}: {:?}", finding.register, finding.verdict)?;
        }
        write!(f, "verdict: {}", self.verdict())
    }
}
