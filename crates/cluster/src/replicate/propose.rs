//! Queues proposals and groups them into batches. Each batch becomes one log entry; see [`super::commit`].

use std::{
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use model::{
    Actor,
    command::{Command, StampedCommand},
    outcome::CommandOutcome,
    time::Time,
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot},
    time::Instant,
};
use tokio_util::sync::CancellationToken;
use tracing::{Instrument as _, Span};

use super::commit::commit_batch;
use crate::{
    context::NodeContext, error::ProposeError, peer::ProposalResult, raft::MAX_COMMAND_BYTES, trace,
};

/// Maximum number of proposals in flight; further ones wait. openraft stalls with many more. Proposals that were
/// forwarded to a previous leader count neither here nor towards [`MAX_BATCHES_IN_FLIGHT`].
const MAX_PROPOSALS_IN_FLIGHT: usize = 256;
/// Maximum number of batches in flight. Meanwhile, proposals accumulate for the next batch. On three nodes, the
/// overhead of an entry is about the cost of ten commands, so fewer and larger entries are more efficient.
const MAX_BATCHES_IN_FLIGHT: usize = 1;
const MAX_BATCH_COMMANDS: usize = 256;
/// A batch is closed when its commands reach this many bytes.
const BATCH_BYTES: usize = 512 * 1024;

struct ProposalOrigin {
    /// Whether another node forwarded the proposal.
    forwarded: bool,
    trace: String,
}

/// Tracks whether a proposal has been sent. A caller that times out needs to know whether its command may be committed,
/// and an abandoned proposal must not be sent.
#[derive(Debug, Default)]
pub(super) struct ProposalState(AtomicU8);

const WAITING: u8 = 0;
const SENT: u8 = 1;
const ABANDONED: u8 = 2;

impl ProposalState {
    /// Marks the proposal as sent. Returns false if the caller has abandoned it.
    pub(super) fn mark_sent(&self) -> bool {
        self.transition(WAITING, SENT)
    }

    /// Reverts [`Self::mark_sent`] when the command turns out not to have been proposed.
    pub(super) fn mark_unsent(&self) {
        self.transition(SENT, WAITING);
    }

    /// Marks the proposal as abandoned. Returns false if it has already been sent.
    fn abandon(&self) -> bool {
        self.transition(WAITING, ABANDONED)
    }

    fn transition(&self, from: u8, to: u8) -> bool {
        self.0.compare_exchange(from, to, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }
}

pub(super) struct Proposal {
    command: StampedCommand,
    pub(super) state: Arc<ProposalState>,
    /// Whether it came from another node. It is never forwarded again.
    pub(super) forwarded: bool,
    pub(super) deadline: Instant,
    pub(super) span: Span,
    pub(super) trace: String,
    pub(super) result: oneshot::Sender<ProposalResult>,
    /// One of the [`MAX_PROPOSALS_IN_FLIGHT`] permits.
    pub(super) permit: Option<OwnedSemaphorePermit>,
}

impl Proposal {
    pub(super) fn finish(self, result: ProposalResult) {
        // The caller may have gone away.
        drop(self.result.send(result));
    }
}

/// Proposals with their encoded commands.
pub(super) type ProposalBatch = Vec<(Bytes, Proposal)>;

#[derive(Clone)]
pub(crate) struct Proposer {
    queue: mpsc::Sender<Proposal>,
    /// Permits for the proposals of this node's callers.
    local_permits: Arc<Semaphore>,
    /// Permits for proposals that other nodes forwarded.
    forwarded_permits: Arc<Semaphore>,
    shutdown: CancellationToken,
}

impl Proposer {
    /// The caller must spawn [`ProposalQueue::run`] to process the queue.
    pub(crate) fn new(shutdown: CancellationToken) -> (Self, ProposalQueue) {
        let (queue, proposals) = mpsc::channel(2 * MAX_PROPOSALS_IN_FLIGHT);
        let semaphore = || Arc::new(Semaphore::new(MAX_PROPOSALS_IN_FLIGHT));
        (
            Self { queue, local_permits: semaphore(), forwarded_permits: semaphore(), shutdown },
            ProposalQueue(proposals),
        )
    }

    /// Proposes a command for a local caller. Returns the outcome and the index of the entry.
    pub(crate) async fn propose(
        &self,
        actor: Actor,
        command: Command,
        timeout: Duration,
    ) -> Result<(CommandOutcome, u64), ProposeError> {
        // The timestamp is set when the command joins a batch.
        let command = StampedCommand { at: Time::default(), actor, command };
        let size = command.encode().len();
        if size > MAX_COMMAND_BYTES {
            return Err(ProposeError::TooLarge(size));
        }
        let origin = ProposalOrigin { forwarded: false, trace: trace::current_trace() };
        match self.enqueue(&self.local_permits, command, origin, timeout).await {
            ProposalResult::Committed(outcome, index) => Ok((outcome, index)),
            ProposalResult::NotLeader(_) if self.shutdown.is_cancelled() => Err(ProposeError::Stopped),
            ProposalResult::NotLeader(_) => Err(ProposeError::NoLeader),
            ProposalResult::Unknown => Err(ProposeError::Unknown),
            ProposalResult::Unsupported(reason) => Err(ProposeError::Unsupported(reason)),
            ProposalResult::DiskFull => Err(ProposeError::DiskFull),
        }
    }

    /// Proposes a command that another node has forwarded.
    pub(crate) async fn propose_forwarded(
        &self,
        command: &[u8],
        trace: String,
        timeout: Duration,
    ) -> ProposalResult {
        match StampedCommand::decode(command) {
            Ok(command) => {
                let origin = ProposalOrigin { forwarded: true, trace };
                self.enqueue(&self.forwarded_permits, command, origin, timeout).await
            }
            Err(error) => ProposalResult::Unsupported(error.to_string()),
        }
    }

    async fn enqueue(
        &self,
        permits: &Arc<Semaphore>,
        command: StampedCommand,
        ProposalOrigin { forwarded, trace }: ProposalOrigin,
        timeout: Duration,
    ) -> ProposalResult {
        let deadline = Instant::now() + timeout;
        let span = trace::propose_span(command.command.action(), forwarded, &trace);
        let caller_span = span.clone();
        let state = Arc::new(ProposalState::default());
        let (sender, mut result) = oneshot::channel();
        let attempt = async {
            let permit = Some(Arc::clone(permits).acquire_owned().await.ok()?);
            let state = Arc::clone(&state);
            let proposal =
                Proposal { command, state, forwarded, deadline, span, trace, result: sender, permit };
            self.queue.send(proposal).await.ok()?;
            Some((&mut result).await)
        };
        match tokio::time::timeout_at(deadline, attempt).instrument(caller_span).await {
            Ok(Some(Ok(result))) => result,
            // The proposal was dropped without a result or timed out, and it had been sent, so it may be committed.
            Ok(Some(Err(_))) | Err(_) if !state.abandon() => ProposalResult::Unknown,
            // It was not proposed, and now never will be.
            Ok(_) | Err(_) => ProposalResult::NotLeader(None),
        }
    }
}

pub(crate) struct ProposalQueue(mpsc::Receiver<Proposal>);

impl ProposalQueue {
    /// Gathers proposals into batches and commits them, until the node stops.
    pub(crate) async fn run(mut self, context: Arc<NodeContext>) {
        let slots = Arc::new(Semaphore::new(MAX_BATCHES_IN_FLIGHT));
        let mut timestamps = Timestamps { base: Time::default(), base_at: Instant::now() };
        loop {
            // Acquire a slot first, so that proposals accumulate while none is free.
            let next = async {
                let slot = BatchSlot::acquire(&slots).await;
                Some((slot, self.0.recv().await?))
            };
            let (slot, first) = tokio::select! {
                next = next => match next {
                    Some(next) => next,
                    None => return,
                },
                () = context.shutdown.cancelled() => return,
            };
            // Timestamps also never fall behind those of previous leaders.
            let now =
                timestamps.at_least(context.view.state().now().max(context.clock.now()), Instant::now());
            let mut batch = ProposalBatchBuilder::default();
            batch.add(first, now);
            while !batch.is_full()
                && let Ok(more) = self.0.try_recv()
            {
                batch.add(more, now);
            }
            let context = Arc::clone(&context);
            tokio::spawn(async move { commit_batch(&context, batch.proposals, slot).await });
        }
    }
}

/// A leader's timestamps never decrease. While they are ahead of the clock, as after the cluster has run with
/// a fast one, they advance at half speed. Tokens then still expire and schedules run, and the clock catches
/// up.
struct Timestamps {
    base: Time,
    base_at: Instant,
}

impl Timestamps {
    fn at_least(&mut self, earliest: Time, now: Instant) -> Time {
        let advance_ms = u64::try_from(now.duration_since(self.base_at).as_millis() / 2).unwrap_or_default();
        let advanced = Time(self.base.0.saturating_add(advance_ms));
        if earliest > advanced {
            *self = Self { base: earliest, base_at: now };
        }
        advanced.max(earliest)
    }
}

#[derive(Default)]
struct ProposalBatchBuilder {
    proposals: ProposalBatch,
    bytes: usize,
}

impl ProposalBatchBuilder {
    fn add(&mut self, mut proposal: Proposal, now: Time) {
        proposal.command.at = now;
        let bytes = Bytes::from(proposal.command.encode());
        self.bytes += bytes.len();
        self.proposals.push((bytes, proposal));
    }

    fn is_full(&self) -> bool {
        self.proposals.len() >= MAX_BATCH_COMMANDS || self.bytes >= BATCH_BYTES
    }
}

/// One of the [`MAX_BATCHES_IN_FLIGHT`] slots.
pub(super) struct BatchSlot {
    slots: Arc<Semaphore>,
    permit: Option<OwnedSemaphorePermit>,
}

impl BatchSlot {
    async fn acquire(slots: &Arc<Semaphore>) -> Self {
        let mut slot = Self { slots: Arc::clone(slots), permit: None };
        slot.reacquire().await;
        slot
    }

    /// Frees the slot for another batch.
    pub(super) fn release(&mut self) {
        self.permit = None;
    }

    /// Waits for a slot if this one was released.
    pub(super) async fn reacquire(&mut self) {
        if self.permit.is_none() {
            let permit = Arc::clone(&self.slots).acquire_owned().await;
            self.permit = Some(permit.expect("the semaphore is never closed"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_that_are_ahead_advance_at_half_speed_until_the_clock_catches_up() {
        let start = Instant::now();
        let mut timestamps = Timestamps { base: Time::default(), base_at: start };
        let mut last = Time(1_000);
        for clock_ms in 0..3_000 {
            last = timestamps.at_least(last.max(Time(clock_ms)), start + Duration::from_millis(clock_ms));
            assert_eq!(last, Time(clock_ms.max(1_000 + clock_ms / 2)));
        }
    }
}
