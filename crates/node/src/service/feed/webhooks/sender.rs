//! Posts one consumer's messages in order, and commits the receipts.

use std::{
    convert::Infallible,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use api::v1;
use model::{
    command::{Answer, ChangeStream},
    feed::receipt::Receipt,
    name::ConsumerName,
    resource::signals::{Stream, StreamChange},
};
use tokio::time::{Instant, sleep, sleep_until};

use super::{
    super::{
        cursor::{Cursor, Next},
        signals::SignalContent,
        view::View,
    },
    Client,
    message::OpenedKeys,
};
use crate::{error::CallError, service::context::ServiceContext};

/// The pause before restarting after a receipt failed to commit.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How long receipts are batched, because each commit costs work on every node.
const GATHERED_FOR: Duration = Duration::from_millis(100);

pub(super) struct Sender {
    pub(super) context: Arc<ServiceContext>,
    pub(super) client: Arc<Client>,
    pub(super) consumer: ConsumerName,
    /// The seed of this consumer's webhook message ids.
    pub(super) origin: Vec<u8>,
    /// The last revision whose receipt is committed.
    pub(super) passed: Arc<AtomicU64>,
    /// The received revision plus one when the failure was recorded; 0 until then.
    pub(super) stuck_at: AtomicU64,
}

/// A range of revisions with the same receipt, not yet committed.
struct PendingReceipts {
    receipt: Receipt,
    first: u64,
    last: u64,
    since: Instant,
}

impl PendingReceipts {
    fn new(receipt: Receipt, first: u64, last: u64) -> Self {
        Self { receipt, first, last, since: Instant::now() }
    }
}

impl Sender {
    pub(super) async fn run(self: Arc<Self>) {
        loop {
            let Err(error) = self.follow().await;
            tracing::debug!(consumer = %self.consumer, %error, "restarting webhook delivery from the committed position");
            sleep(RETRY_PAUSE).await;
        }
    }

    pub(super) async fn verify(self: Arc<Self>) {
        let state = self.context.consensus.local();
        let row = state.consumers().get(&self.consumer);
        let Some(stream) = row.and_then(|row| row.channel.stream()) else { return };
        if let Err(error) = self.post_verifications(stream).await {
            tracing::debug!(consumer = %self.consumer, %error, "failed to complete a verification; retrying");
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn post_verifications(&self, stream: &Stream) -> Result<(), CallError> {
        for (number, verification) in &stream.verifications {
            let consensus = &self.context.consensus;
            let received =
                consensus.local().consumers().get(&self.consumer).map_or(0, |row| row.received.cursor());
            self.post(
                SignalContent::Verification(*number, verification),
                received,
                &mut OpenedKeys::default(),
            )
            .await?;
            let change = StreamChange::Verified { numbers: vec![*number] };
            let command = ChangeStream { consumer: self.consumer.clone(), stream: stream.id.clone(), change };
            let outcome = consensus.propose(consensus.view().node.to_string(), command.into()).await?;
            outcome.map_err(CallError::RefusedByModel)?;
        }
        Ok(())
    }

    async fn follow(&self) -> Result<Infallible, CallError> {
        let (consensus, batches) = (&self.context.consensus, &self.context.batches);
        let mut revisions = batches.revisions();
        let received =
            consensus.local().consumers().get(&self.consumer).map_or(0, |row| row.received.cursor());
        let mut cursor = Cursor::new(View::Kept(self.consumer.clone()), received);
        let mut pending = None;
        loop {
            revisions.borrow_and_update();
            match cursor.next(&consensus.local())? {
                Next::Events(events) => {
                    let last = events.last().map_or(0, |event| event.revision);
                    cursor.deliver(batches, last).await?;
                    let mut keys = OpenedKeys::default();
                    for event in &events {
                        let receipt = self.post_and_save(event, &mut keys, &mut pending).await?;
                        self.gather(&mut pending, receipt, event.revision).await?;
                    }
                    cursor.pass(last);
                }
                Next::Snapshot(snapshot) => {
                    self.save(pending.take()).await?;
                    cursor.deliver(batches, snapshot.revision).await?;
                    let content = SignalContent::Snapshot(&snapshot, consensus.now());
                    let receipt = self.post(content, snapshot.revision, &mut OpenedKeys::default()).await?;
                    self.save(Some(PendingReceipts::new(receipt, 0, snapshot.revision))).await?;
                    cursor.pass_snapshot(snapshot.revision);
                }
                Next::Nothing if pending.is_some() => self.save(pending.take()).await?,
                Next::Nothing => revisions.changed().await.map_err(|_| CallError::ShuttingDown)?,
            }
        }
    }

    /// Posts an event. If that takes long, commits the pending receipts meanwhile.
    async fn post_and_save(
        &self,
        event: &v1::Event,
        keys: &mut OpenedKeys,
        pending: &mut Option<PendingReceipts>,
    ) -> Result<Receipt, CallError> {
        let mut posting = pin!(self.post(SignalContent::Event(event), event.revision, keys));
        if let Some(batch) = pending {
            tokio::select! {
                receipt = &mut posting => return receipt,
                () = sleep_until(batch.since + GATHERED_FOR) => {}
            }
        }
        Ok(tokio::try_join!(posting, self.save(pending.take()))?.0)
    }

    /// Adds a receipt to the pending range. If the receipts differ, commits that range and starts a new one.
    async fn gather(
        &self,
        pending: &mut Option<PendingReceipts>,
        receipt: Receipt,
        revision: u64,
    ) -> Result<(), CallError> {
        if let Some(batch) = pending.as_mut().filter(|batch| batch.receipt == receipt) {
            batch.last = revision;
            return Ok(());
        }
        self.save(pending.replace(PendingReceipts::new(receipt, revision, revision))).await
    }

    async fn save(&self, pending: Option<PendingReceipts>) -> Result<(), CallError> {
        let Some(PendingReceipts { receipt, first, last, .. }) = pending else { return Ok(()) };
        let answer = Answer { consumer: self.consumer.clone(), receipt, ranges: vec![(first, last)] };
        self.context.batches.answer(answer, String::new()).await?;
        self.passed.store(last, Ordering::SeqCst);
        Ok(())
    }
}
