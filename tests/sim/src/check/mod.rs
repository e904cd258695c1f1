//! Checks the invariants at every step. A reference state applies each committed entry as soon as the first node has. Every node
//! and every request to the target is compared with it.

mod applications;
mod backup;
mod end;
mod endings;
mod invariant;
mod key_rings;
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
    feed::event::EventSubject,
    name::{CredentialName, NodeId, ScheduleName},
    outcome::CommandOutcome,
    process::attempt::{Job, Step},
    table::StateDigest,
    time::Time,
};
use tokio::sync::Notify;

pub use invariant::Invariant;
pub(crate) use key_rings::RingCopy;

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
    history: Mutex<CheckerHistory>,
    trace: Trace,
    /// Notified when a write is acknowledged or a node's Raft status changes.
    activity: Notify,
    /// Notified when a leader starts to change the voters.
    voter_change_started: Notify,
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
    next_index: u64,
    /// Term and digest after each entry.
    applied_entries: BTreeMap<u64, (u64, StateDigest)>,
    nodes: BTreeMap<NodeId, NodeObservation>,
    leaders: BTreeMap<u64, NodeId>,
    /// The votes cast, by term.
    votes: BTreeMap<u64, BTreeMap<NodeId, NodeId>>,
    /// The membership that was committed last.
    membership: SimMembership,
    /// The last membership in the log of each node: its index and its voters.
    appended_voters: BTreeMap<NodeId, (u64, Vec<BTreeSet<NodeId>>)>,
    /// The nodes that were admitted, each with its storage.
    admitted: BTreeMap<NodeId, [u8; 16]>,
    /// The nodes that were there before any was admitted.
    founders: BTreeSet<NodeId>,
    /// The number of voter changes that were started, and the leader that started the last one.
    voter_changes: u64,
    voter_change_leader: Option<NodeId>,
    /// Removed nodes that have left the membership.
    departed_nodes: BTreeSet<NodeId>,
    /// Every entry seen in any log, by index and term: the payload's checksum and the previous entry's term.
    entries: BTreeMap<(u64, u64), (u64, Option<u64>)>,
    /// Intents by fence.
    intents: BTreeMap<u64, (Job, Step)>,
    /// Rotations started for a due instant.
    fired_schedules: BTreeSet<(ScheduleName, Time)>,
    /// The logins of versions that were proven refused.
    destroyed_logins: BTreeSet<(String, Secret)>,
    /// The logins that the required consumer uses.
    consumer_logins: BTreeMap<CredentialName, applications::ConsumerLogin>,
    key_rings: BTreeMap<CredentialName, key_rings::RingUsage>,
    /// The audit log position of each client write, by its unique actor, and whether it was refused.
    committed_writes: BTreeMap<String, (u64, bool)>,
    /// The audit log position of the last acknowledged write.
    last_acknowledged_sequence: u64,
    acks: Vec<(String, u64)>,
    /// Writes that were reported as not proposed.
    unproposed: BTreeSet<String>,
    commands: u64,
    /// How often each situation that an invariant covers has occurred.
    situations: BTreeMap<&'static str, u64>,
    restored: Option<backup::RestoredState>,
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
            history: Mutex::default(),
            trace,
            activity: Notify::new(),
            voter_change_started: Notify::new(),
        }))
    }

    pub(crate) fn observer(&self) -> Arc<dyn NodeObserver> {
        Arc::clone(&self.0) as Arc<dyn NodeObserver>
    }

    /// Returns the first invariant violation.
    pub(crate) fn violation(&self) -> Option<Violation> {
        lock(&self.0.history).violation.clone()
    }

    /// How many commands were committed.
    pub(crate) fn commands(&self) -> u64 {
        lock(&self.0.history).commands
    }

    pub(crate) fn count_situation(&self, situation: &'static str) {
        lock(&self.0.history).count_situation(situation);
    }

    pub(crate) fn situations(&self) -> BTreeMap<&'static str, u64> {
        lock(&self.0.history).situations.clone()
    }

    /// The newest state that any node has applied.
    pub(crate) fn reference(&self) -> State {
        lock(&self.0.history).reference.clone()
    }

    /// Whether a node was admitted by a command.
    pub(crate) fn was_admitted(&self, node: NodeId) -> bool {
        lock(&self.0.history).admitted.contains_key(&node)
    }

    /// Whether a node was removed; it may still be in the membership.
    pub(crate) fn is_removed(&self, node: NodeId) -> bool {
        lock(&self.0.history).reference.removal_of(node).is_some()
    }

    /// Whether a node was removed and has left the membership.
    pub(crate) fn is_gone(&self, node: NodeId) -> bool {
        lock(&self.0.history).departed_nodes.contains(&node)
    }

    /// Records a violation. Only the first one is kept.
    pub(crate) fn fail(&self, invariant: Invariant, detail: String) {
        self.0.run_check(|_| Err(Violation { invariant, detail }));
    }

    /// A node restarts, and may have lost what it had applied.
    pub(crate) fn on_node_started(&self, node: NodeId) {
        lock(&self.0.history).nodes.entry(node).or_default().applied = None;
    }

    /// A node has lost its disk, and with it its term.
    pub(crate) fn on_disk_wiped(&self, node: NodeId) {
        lock(&self.0.history).nodes.remove(&node);
    }

    /// Starts from a restored state, which replaces all entries up to `index`.
    pub(crate) fn start_from_restored_state(&self, state: State, index: u64) {
        let mut history = lock(&self.0.history);
        (history.reference, history.next_index) = (state, index + 1);
    }

    /// The membership that was committed last.
    pub(crate) fn membership(&self) -> SimMembership {
        lock(&self.0.history).membership.clone()
    }

    /// Records that a client's write was acknowledged. `actor` is unique to that write.
    pub(crate) fn on_write_acknowledged(&self, actor: &str, outcome: &CommandOutcome) {
        self.0.run_check(|history| {
            let Some(&(sequence, was_refused)) = history.committed_writes.get(actor) else {
                return violated(
                    Invariant::AcknowledgedSurvive,
                    format!("{actor} was acknowledged but never committed"),
                );
            };
            ensure(was_refused == outcome.is_err(), Invariant::AcknowledgedSurvive, || {
                format!("{actor} received {outcome:?}, which differs from the committed outcome")
            })?;
            history.last_acknowledged_sequence = history.last_acknowledged_sequence.max(sequence);
            history.acks.push((actor.to_owned(), sequence));
            Ok(())
        });
        self.0.activity.notify_one();
    }

    /// Waits until a write is acknowledged or a node's Raft status changes. Supports a single waiter.
    pub(crate) async fn wait_for_activity(&self) {
        self.0.activity.notified().await;
    }

    /// Waits until a leader starts to change the voters, and returns that leader. Supports a single waiter.
    pub(crate) async fn wait_for_voter_change(&self) -> NodeId {
        let before = lock(&self.0.history).voter_changes;
        loop {
            self.0.voter_change_started.notified().await;
            let history = lock(&self.0.history);
            if history.voter_changes > before
                && let Some(leader) = history.voter_change_leader
            {
                return leader;
            }
        }
    }

    /// A client learned that its write was not proposed.
    pub(crate) fn on_write_not_proposed(&self, actor: &str) {
        self.0.run_check(|history| {
            history.unproposed.insert(actor.to_owned());
            let committed = history.committed_writes.contains_key(actor);
            ensure(!committed, Invariant::RefusedStayOut, || format!("{actor} was committed"))
        });
    }

    /// Returns the audit log position that a read starting now must include.
    pub(crate) fn last_acknowledged_sequence(&self) -> u64 {
        lock(&self.0.history).last_acknowledged_sequence
    }

    /// Checks that the `state` from a linearizable read includes the audit record `required_sequence`.
    pub(crate) fn check_read(&self, required_sequence: u64, state: &State) {
        let read_sequence = state.audit_head().sequence;
        self.0.run_check(|_| {
            ensure(read_sequence >= required_sequence, Invariant::ReadsAreFresh, || {
                format!(
                    "a read showed record {read_sequence}, but {required_sequence} was acknowledged before"
                )
            })
        });
    }

    /// Checks the revisions delivered to a consumer after `cursor`.
    pub(crate) fn check_delivery(&self, consumer: &str, cursor: u64, revisions: &[u64]) {
        self.0.run_check(|history| {
            let state = &history.reference;
            let row = state.consumers().values().find(|row| row.name.as_str() == consumer);
            let chosen = row.map(|row| &row.subscription.credentials).filter(|chosen| !chosen.is_empty());
            let is_subscribed = |revision: &u64| {
                let subject = state.events().get(revision).map(|event| &event.about);
                chosen.is_none_or(|chosen| {
                    matches!(subject, Some(EventSubject::Version { credential, .. }) if chosen.contains(credential))
                })
            };
            let expected = (cursor + 1..=revisions.last().copied().unwrap_or(cursor)).filter(is_subscribed);
            ensure(revisions.iter().copied().eq(expected), Invariant::FeedIsWhole, || {
                format!("{consumer} was at revision {cursor} and received {revisions:?}")
            })
        });
    }

    /// Checks a request that the target has executed, leaving it with `contents`.
    pub(crate) fn check_target_request(
        &self,
        job: Job,
        fence: u64,
        request: &TargetRequest,
        contents: &TargetContents,
    ) {
        self.0.run_check(|history| {
            target::check(history, job, fence, request, contents)?;
            backup::check_target(history, job, request, contents)?;
            applications::check_target(history, request, contents)
        });
    }

    /// The required consumer begins to use the current value of a credential.
    pub(crate) fn on_consumer_switched(&self, credential: &CredentialName) {
        applications::switch_to_current(&mut lock(&self.0.history), credential);
    }

    /// Checks the final `states` of all nodes.
    pub(crate) fn check_final_states(&self, states: &[(NodeId, Arc<State>)], contents: &TargetContents) {
        self.0.run_check(|history| end::check(history, states, contents));
    }
}

impl CheckerState {
    fn run_check(&self, check: impl FnOnce(&mut CheckerHistory) -> InvariantResult) {
        let mut history = lock(&self.history);
        if history.violation.is_some() {
            return;
        }
        if let Err(violation) = check(&mut history) {
            self.trace.line(format_args!("BROKEN {}: {}", violation.invariant, violation.detail));
            history.violation = Some(violation);
        }
    }
}

impl NodeObserver for CheckerState {
    fn on_appended(&self, node: NodeId, entry: AppendedEntry) {
        let is_membership = entry.voters.is_some();
        self.run_check(|history| raft::check_appended(history, node, entry));
        if is_membership {
            self.voter_change_started.notify_one();
        }
    }

    fn on_applied(
        &self,
        node: NodeId,
        applied: StateChange,
        entries: &dyn Fn(u64, u64) -> Vec<CommittedEntry>,
    ) {
        self.run_check(|history| raft::check_applied(history, &self.trace, node, &applied, entries));
    }

    fn on_voted(&self, node: NodeId, term: u64, candidate: NodeId) {
        lock(&self.history).votes.entry(term).or_default().insert(node, candidate);
    }

    fn on_status_changed(&self, node: NodeId, status: RaftStatus) {
        self.trace.line(format_args!("{node} term {} leads {}", status.term, status.is_leader));
        self.run_check(|history| raft::check_status(history, node, status));
        self.activity.notify_one();
    }

    fn on_stopped(&self, node: NodeId, reason: &str) {
        self.run_check(|_| violated(Invariant::NodesGoOn, format!("{node} stopped: {reason}")));
    }
}

type InvariantResult = Result<(), Violation>;

fn violated(invariant: Invariant, detail: String) -> InvariantResult {
    Err(Violation { invariant, detail })
}

fn ensure(condition: bool, invariant: Invariant, detail: impl FnOnce() -> String) -> InvariantResult {
    if condition { Ok(()) } else { violated(invariant, detail()) }
}
