//! Records the history of many concurrent clients that write, remove and linearizably read registers through the public API of
//! every node. The start and end of each operation are measured on one monotonic clock.
//!
//! A register is the `purpose` field of an identity. A group of clients shares it until its history has the planned length. The
//! history is then checked, and the clients move on to a new register. At the end, every register is read again.

mod caller;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use futures::future::join_all;
use futures::{StreamExt as _, stream};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use revolve_client::Client;
use tokio::task::JoinHandle;

use crate::linear::{self, Effect, Operation, Verdict};
use caller::Caller;

/// The maximum number of clients per register. With many more, the search could take too long.
pub const CLIENTS_MAX: usize = 12;
/// The number of prefixes after which the linearizability search gives up.
const MAX_SEARCH_STEPS: usize = 2_000_000;
/// The timeout for one request to succeed on a cluster without faults.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of registers that are read concurrently at the end.
const FINAL_READ_CONCURRENCY: usize = 64;

/// The load to put on the cluster.
#[derive(Clone, Debug)]
pub struct Load {
    /// Determines which requests are sent to which nodes.
    pub seed: u64,
    /// The number of registers in use at the same time.
    pub registers: usize,
    /// The number of clients per register, at most [`CLIENTS_MAX`].
    pub clients: usize,
    /// The number of requests to a register before its clients move on to the next.
    pub calls: usize,
}

/// The number of operations by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Operations that succeeded or returned what they found.
    pub answered: usize,
    /// Operations whose response guaranteed that they had no effect.
    pub refused: usize,
    /// Operations that were sent but received no response.
    pub unknown: usize,
}

/// A register whose history is not linearizable, or for which the search gave up.
#[derive(Clone, Debug)]
pub struct Finding {
    /// The name of the identity.
    pub register: String,
    /// The result of the check.
    pub verdict: Verdict,
    /// All recorded operations on the register.
    pub history: Vec<Operation>,
}

/// The result of a run.
#[derive(Debug)]
pub struct Recording {
    /// The number of operations by outcome.
    pub counts: Counts,
    /// The number of failed requests by error code or kind.
    pub reasons: BTreeMap<String, usize>,
    /// The number of registers checked.
    pub registers: usize,
    /// The registers that failed the check.
    pub findings: Vec<Finding>,
}

/// A running set of clients.
#[derive(Debug)]
pub struct Recorder {
    shared: Arc<Shared>,
    workers: Vec<JoinHandle<Vec<CheckedRegister>>>,
}

/// The state that the clients share.
#[derive(Debug)]
struct Shared {
    /// Connections to each node.
    nodes: BTreeMap<u64, Vec<Client>>,
    load: Load,
    clock: Instant,
    stopping: AtomicBool,
    answered: AtomicUsize,
    refused: AtomicUsize,
    unknown: AtomicUsize,
    reasons: Mutex<BTreeMap<String, usize>>,
}

/// A register that is no longer in use and has been checked.
#[derive(Debug)]
struct CheckedRegister {
    register: String,
    finding: Option<Finding>,
    /// The final write, which ran alone, and the operations that may still take effect. The last read must agree with them.
    final_operations: Vec<Operation>,
}

impl Recorder {
    /// Starts the clients on the given connections, of which there are several per node.
    ///
    /// # Panics
    ///
    /// Panics if the load has more clients per register than can be checked.
    #[must_use]
    pub fn start(nodes: BTreeMap<u64, Vec<Client>>, load: Load) -> Self {
        assert!((1..=CLIENTS_MAX).contains(&load.clients), "1 to {CLIENTS_MAX} clients can be checked");
        let workers = load.registers;
        let shared = Arc::new(Shared {
            nodes,
            load,
            clock: Instant::now(),
            stopping: AtomicBool::new(false),
            answered: AtomicUsize::new(0),
            refused: AtomicUsize::new(0),
            unknown: AtomicUsize::new(0),
            reasons: Mutex::default(),
        });
        let workers = (0..workers).map(|worker| tokio::spawn(Arc::clone(&shared).run_worker(worker)));
        Self { workers: workers.collect(), shared }
    }

    /// The number of operations so far, by outcome.
    #[must_use]
    pub fn counts(&self) -> Counts {
        Counts {
            answered: self.shared.answered.load(Ordering::Relaxed),
            refused: self.shared.refused.load(Ordering::Relaxed),
            unknown: self.shared.unknown.load(Ordering::Relaxed),
        }
    }

    /// Stops the clients and reads every register once more. All faults must have been healed.
    ///
    /// # Panics
    ///
    /// Panics if the cluster does not respond or a client failed.
    pub async fn finish(mut self) -> Recording {
        self.shared.stopping.store(true, Ordering::Relaxed);
        let mut checked = Vec::new();
        for worker in join_all(std::mem::take(&mut self.workers)).await {
            checked.extend(worker.expect("a worker task panicked"));
        }
        let registers = checked.len();
        let last_reads = stream::iter(checked).enumerate().map(|(index, checked)| {
            let shared = Arc::clone(&self.shared);
            async move { shared.read_last(index, checked).await }
        });
        let findings =
            last_reads.buffer_unordered(FINAL_READ_CONCURRENCY).filter_map(async |finding| finding);
        let findings = findings.collect().await;
        let reasons = std::mem::take(&mut *self.shared.reasons());
        Recording { counts: self.counts(), reasons, registers, findings }
    }
}

impl Drop for Recorder {
    fn drop(&mut self) {
        self.workers.iter().for_each(JoinHandle::abort);
    }
}

impl Shared {
    fn now(&self) -> u64 {
        u64::try_from(self.clock.elapsed().as_nanos()).expect("the elapsed nanoseconds should fit in a u64")
    }

    fn stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }

    fn reasons(&self) -> MutexGuard<'_, BTreeMap<String, usize>> {
        self.reasons.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Exercises one register after another until the recorder is stopped.
    async fn run_worker(self: Arc<Self>, worker: usize) -> Vec<CheckedRegister> {
        let mut done = Vec::new();
        while !self.stopping() {
            let register = format!("r{worker}-{}", done.len());
            let seed = self.load.seed ^ (worker as u64) << 40 ^ (done.len() as u64) << 16;
            done.push(self.exercise_register(register, seed).await);
        }
        done
    }

    /// Runs all clients of one register and checks their history.
    async fn exercise_register(self: &Arc<Self>, register: String, seed: u64) -> CheckedRegister {
        let calls_left = Arc::new(AtomicUsize::new(self.load.calls));
        let clients = (0..self.load.clients).map(|client| {
            let random = StdRng::seed_from_u64(seed ^ client as u64);
            let caller = Caller::new(self, &register, client, random);
            tokio::spawn(Arc::clone(self).run_client(caller, Arc::clone(&calls_left)))
        });
        let (mut callers, mut histories) = (Vec::new(), Vec::new());
        for joined in join_all(clients).await {
            let (caller, history) = joined.expect("a client panicked");
            callers.push(caller);
            histories.push(history);
        }
        let mut history = histories.concat();
        let last = write_last(&mut callers[0], &mut history).await;
        let search =
            tokio::task::spawn_blocking(move || (linear::check(&history, MAX_SEARCH_STEPS), history));
        let (verdict, history) = search.await.expect("the search panicked");
        let final_operations =
            history.iter().filter(|op| **op == last || may_take_effect(op)).copied().collect();
        CheckedRegister { finding: finding(&register, verdict, history), register, final_operations }
    }

    /// Runs one client until its register has received the planned number of requests.
    async fn run_client(
        self: Arc<Self>,
        mut caller: Caller,
        calls_left: Arc<AtomicUsize>,
    ) -> (Caller, Vec<Operation>) {
        let mut history = Vec::new();
        while !self.stopping() && try_decrement(&calls_left) {
            history.push(caller.call().await);
        }
        (caller, history)
    }

    /// Checks that a write that was acknowledged long ago has not been lost.
    async fn read_last(self: Arc<Self>, index: usize, mut checked: CheckedRegister) -> Option<Finding> {
        let random = StdRng::seed_from_u64(self.load.seed ^ index as u64);
        let mut caller = Caller::new(&self, &checked.register, 0, random);
        let read = async {
            loop {
                let operation = caller.read().await;
                if matches!(operation.effect, Effect::Read(_)) {
                    return operation;
                }
            }
        };
        let read = tokio::time::timeout(RESPONSE_TIMEOUT, read).await;
        checked.final_operations.push(read.expect("a cluster without faults should respond to a read"));
        let verdict = linear::check(&checked.final_operations, MAX_SEARCH_STEPS);
        checked.finding.or_else(|| finding(&checked.register, verdict, checked.final_operations))
    }

    fn count(&self, effect: Effect) {
        let count = match effect {
            Effect::Wrote(_) | Effect::Read(_) | Effect::Removed | Effect::FoundNothing => &self.answered,
            Effect::MayHaveWritten(_) | Effect::MayHaveRemoved | Effect::NotRead => &self.unknown,
            Effect::NotWritten(_) | Effect::NotRemoved => &self.refused,
        };
        count.fetch_add(1, Ordering::Relaxed);
    }
}

/// Retries a write until it is acknowledged. No other client is running at this point.
async fn write_last(caller: &mut Caller, history: &mut Vec<Operation>) -> Operation {
    let write = async {
        loop {
            let operation = caller.write().await;
            history.push(operation);
            if matches!(operation.effect, Effect::Wrote(_)) {
                return operation;
            }
        }
    };
    let written = tokio::time::timeout(RESPONSE_TIMEOUT, write).await;
    written.expect("the cluster should acknowledge a write once its faults end")
}

fn try_decrement(left: &AtomicUsize) -> bool {
    left.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).is_ok()
}

fn may_take_effect(operation: &Operation) -> bool {
    matches!(operation.effect, Effect::MayHaveWritten(_) | Effect::MayHaveRemoved)
}

fn finding(register: &str, verdict: Verdict, history: Vec<Operation>) -> Option<Finding> {
    (verdict != Verdict::Linearizable).then(|| Finding { register: register.to_owned(), verdict, history })
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { answered, refused, unknown } = self;
        write!(f, "{answered} answered, {refused} without effect, {unknown} unknown")
    }
}

/// Prints the verdict and then one operation per line, sorted by start time. Times are in microseconds.
impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}: {:?}", self.register, self.verdict)?;
        let mut history = self.history.clone();
        history.sort_by_key(|operation| operation.start);
        for Operation { client, node, start, end, effect } in history {
            writeln!(
                f,
                "{:>12} {:>12}  client {client:>2}  node {node}  {effect:?}",
                start / 1_000,
                end / 1_000
            )?;
        }
        Ok(())
    }
}
