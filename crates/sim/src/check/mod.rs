//! Checks the invariants at every step. A reference state applies each committed entry as soon as the first node has. Every node
//! and every request to the target is compared with it.

mod applications;
mod end;
mod invariant;
mod members;
mod raft;
mod step;
mod target;
mod waiting;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
};

use cluster::sim::{AppendedEntry, CommittedEntry, NodeObserver, RaftStatus, SimMembership, StateChange};
use model::{
    State,
    name::{CredentialName, NodeId, ScheduleName},
    outcome::CommandOutcome,
    process::attempt::{Job, Step},
    table::StateDigest,
    time::Time,
};
use tokio::sync::Notify;

pub use invariant::Invariant;

use crate::{
    secrets::Secret,
    target_state::{TargetContents, TargetRequest},
    trace::{Trace, lock},
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    pub invariant: Invariant,
    pub detail: String,
}

/// A shared handle to the invariant checker of one run.
#[derive(Clone)]
pub(crate) struct Checker(Arc<CheckerState>);

struct CheckerState {
    book: Mutex<CheckerHistory>,
    trace: Trace,
    /// Notified when a write is acknowledged or a node's Raft status changes.
    moment: Notify,
    /// Notified when a leader starts to change the voters.
    change: Notify,
}

/// The last observed state of a node.
#[derive(Default)]
struct NodeObservation {
    applied: Option<u64>,
    term: u64,
}

/// The history that the checker keeps of a run.
#[derive(Default)]
struct CheckerHistory {
    reference: State,
    /// The index of the next entry the reference applies.
    next: u64,
    /// Term and digest after each entry.
    passed: BTreeMap<u64, (u64, StateDigest)>,
    nodes: BTreeMap<NodeId, NodeObservation>,
    leaders: BTreeMap<u64, NodeId>,
    /// The votes cast, by term.
    votes: BTreeMap<u64, BTreeMap<NodeId, NodeId>>,
    /// The membership that was committed last.
    membership: SimMembership,
    /// The nodes that were admitted, each with its storage.
    admitted: BTreeMap<NodeId, [u8; 16]>,
    /// The nodes that were there before any was admitted.
    founders: BTreeSet<NodeId>,
    /// How many changes of the voters were begun, and by whom the last one.
    changes: u64,
    changing: Option<NodeId>,
    /// Removed nodes that have left the membership.
    gone: BTreeSet<NodeId>,
    /// Every entry seen in any log, by index and term: the payload's checksum and the previous entry's term.
    entries: BTreeMap<(u64, u64), (u64, Option<u64>)>,
    /// Intents by fence.
    begun: BTreeMap<u64, (Job, Step)>,
    /// Rotations started for a due instant.
    fired: BTreeSet<(ScheduleName, Time)>,
    /// The logins of versions that were proven refused.
    destroyed: BTreeSet<(String, Secret)>,
    /// What the required consumer logs in with.
    held: BTreeMap<CredentialName, applications::HeldLogin>,
    /// The audit log position of each client write, by its unique actor, and whether it was refused.
    written: BTreeMap<String, (u64, bool)>,
    /// The audit log position of the last acknowledged write.
    acknowledged: u64,
    acks: Vec<(String, u64)>,
    /// Writes that were reported as not proposed.
    unproposed: BTreeSet<String>,
    commands: u64,
    /// How often each situation that an invariant covers has occurred.
    situations: BTreeMap<&'static str, u64>,
    violation: Option<Violation>,
}

impl CheckerHistory {
    fn count_situation(&mut self, situation: &'static str) {
        *self.situations.entry(situation).or_default() += 1;
    }
}

impl Checker {
    pub(crate) fn new(trace: Trace) -> Self {
        Self(Arc::new(CheckerState {
            book: Mutex::default(),
            trace,
            moment: Notify::new(),
            change: Notify::new(),
        }))
    }

    pub(crate) fn observer(&self) -> Arc<dyn NodeObserver> {
        Arc::clone(&self.0) as Arc<dyn NodeObserver>
    }

    /// Returns the first invariant violation.
    pub(crate) fn violation(&self) -> Option<Violation> {
        lock(&self.0.book).violation.clone()
    }

    /// How many commands were committed.
    pub(crate) fn commands(&self) -> u64 {
        lock(&self.0.book).commands
    }

    pub(crate) fn count_situation(&self, situation: &'static str) {
        lock(&self.0.book).count_situation(situation);
    }

    pub(crate) fn situations(&self) -> BTreeMap<&'static str, u64> {
        lock(&self.0.book).situations.clone()
    }

    /// The newest state that any node has applied.
    pub(crate) fn reference(&self) -> State {
        lock(&self.0.book).reference.clone()
    }

    /// Whether a node was admitted by a command.
    pub(crate) fn was_admitted(&self, node: NodeId) -> bool {
        lock(&self.0.book).admitted.contains_key(&node)
    }

    /// Whether a node was removed; it may still be in the membership.
    pub(crate) fn is_removed(&self, node: NodeId) -> bool {
        lock(&self.0.book).reference.removal_of(node).is_some()
    }

    /// Whether a node was removed and has left the membership.
    pub(crate) fn is_gone(&self, node: NodeId) -> bool {
        lock(&self.0.book).gone.contains(&node)
    }

    /// Records a violation. Only the first one is kept.
    pub(crate) fn fail(&self, invariant: Invariant, detail: String) {
        self.0.judge(|_| Err(Violation { invariant, detail }));
    }

    /// A node restarts, and may have lost what it had applied.
    pub(crate) fn started(&self, node: NodeId) {
        lock(&self.0.book).nodes.entry(node).or_default().applied = None;
    }

    /// A node has lost its disk, and with it its term.
    pub(crate) fn wiped(&self, node: NodeId) {
        lock(&self.0.book).nodes.remove(&node);
    }

    /// Starts from a restored state, which replaces all entries up to `index`.
    pub(crate) fn begins_with(&self, state: State, index: u64) {
        let mut book = lock(&self.0.book);
        (book.reference, book.next) = (state, index + 1);
    }

    /// The membership that was committed last.
    pub(crate) fn membership(&self) -> SimMembership {
        lock(&self.0.book).membership.clone()
    }

    /// Records that a client's write was acknowledged. `actor` is unique to that write.
    pub(crate) fn acknowledged(&self, actor: &str, outcome: &CommandOutcome) {
        self.0.judge(|book| {
            let Some(&(sequence, refused)) = book.written.get(actor) else {
                return violated(
                    Invariant::AcknowledgedSurvive,
                    format!("{actor} is nowhere in the history"),
                );
            };
            ensure(refused == outcome.is_err(), Invariant::AcknowledgedSurvive, || {
                format!("{actor} was told {outcome:?}, which is not what was committed")
            })?;
            book.acknowledged = book.acknowledged.max(sequence);
            book.acks.push((actor.to_owned(), sequence));
            Ok(())
        });
        self.0.moment.notify_one();
    }

    /// Waits until a write is acknowledged or a node's Raft status changes. Supports a single waiter.
    pub(crate) async fn wait_for_activity(&self) {
        self.0.moment.notified().await;
    }

    /// Waits until a leader starts to change the voters, and returns that leader. Supports a single waiter.
    pub(crate) async fn change_begun(&self) -> NodeId {
        let before = lock(&self.0.book).changes;
        loop {
            self.0.change.notified().await;
            let book = lock(&self.0.book);
            if let Some(leader) = book.changing.filter(|_| book.changes > before) {
                return leader;
            }
        }
    }

    /// A client learned that its write was not proposed.
    pub(crate) fn unproposed(&self, actor: &str) {
        self.0.judge(|book| {
            book.unproposed.insert(actor.to_owned());
            let committed = book.written.contains_key(actor);
            ensure(!committed, Invariant::RefusedStayOut, || format!("{actor} was committed"))
        });
    }

    /// Returns the audit log position that a read starting now must include.
    pub(crate) fn freshness(&self) -> u64 {
        lock(&self.0.book).acknowledged
    }

    /// A linearizable read has shown `state`.
    pub(crate) fn read(&self, wanted: u64, state: &State) {
        let shown = state.audit_head().sequence;
        self.0.judge(|_| {
            ensure(shown >= wanted, Invariant::ReadsAreFresh, || {
                format!("a read showed record {shown}, but {wanted} was acknowledged before")
            })
        });
    }

    /// Checks the revisions delivered to a consumer after `cursor`.
    pub(crate) fn check_delivery(&self, consumer: &str, cursor: u64, revisions: &[u64]) {
        self.0.judge(|_| {
            let whole = revisions.iter().copied().eq(cursor + 1..=cursor + revisions.len() as u64);
            ensure(whole, Invariant::FeedIsWhole, || {
                format!("{consumer} stood at {cursor} and was handed {revisions:?}")
            })
        });
    }

    /// Checks a request that the target has executed, leaving it with `holdings`.
    pub(crate) fn effect(&self, job: Job, fence: u64, request: &TargetRequest, holdings: &TargetContents) {
        self.0.judge(|book| {
            target::check(book, job, fence, request, holdings)?;
            applications::check_target(book, request, holdings)
        });
    }

    /// The required consumer begins to use the current value of a credential.
    pub(crate) fn consumer_switches(&self, credential: &CredentialName) {
        applications::switch_to_current(&mut lock(&self.0.book), credential);
    }

    /// Checks the final `states` of all nodes.
    pub(crate) fn ended(&self, states: &[(NodeId, Arc<State>)], holdings: &TargetContents) {
        self.0.judge(|book| end::check(book, states, holdings));
    }
}

impl CheckerState {
    fn judge(&self, check: impl FnOnce(&mut CheckerHistory) -> InvariantResult) {
        let mut book = lock(&self.book);
        if book.violation.is_some() {
            return;
        }
        if let Err(violation) = check(&mut book) {
            self.trace.line(format_args!("BROKEN {}: {}", violation.invariant, violation.detail));
            book.violation = Some(violation);
        }
    }
}

impl NodeObserver for CheckerState {
    fn on_appended(&self, node: NodeId, entry: AppendedEntry) {
        self.judge(|book| raft::appended(book, node, entry));
        if entry.begins_change {
            self.change.notify_one();
        }
    }

    fn on_applied(
        &self,
        node: NodeId,
        applied: StateChange,
        entries: &dyn Fn(u64, u64) -> Vec<CommittedEntry>,
    ) {
        self.judge(|book| raft::applied(book, &self.trace, node, &applied, entries));
    }

    fn on_voted(&self, node: NodeId, term: u64, candidate: NodeId) {
        lock(&self.book).votes.entry(term).or_default().insert(node, candidate);
    }

    fn on_status_changed(&self, node: NodeId, standing: RaftStatus) {
        self.trace.line(format_args!("{node} term {} leads {}", standing.term, standing.is_leader));
        self.judge(|book| raft::check_status(book, node, standing));
        self.moment.notify_one();
    }

    fn on_stopped(&self, node: NodeId, reason: &str) {
        self.judge(|_| violated(Invariant::NodesGoOn, format!("{node} stopped: {reason}")));
    }
}

type InvariantResult = Result<(), Violation>;

fn violated(invariant: Invariant, detail: String) -> InvariantResult {
    Err(Violation { invariant, detail })
}

fn ensure(promise: bool, invariant: Invariant, detail: impl FnOnce() -> String) -> InvariantResult {
    if promise { Ok(()) } else { violated(invariant, detail()) }
}
