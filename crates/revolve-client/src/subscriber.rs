//! A subscriber of the feed: it reconnects where it stopped, fails over to the next address, drops duplicates and never
//! skips a gap.

use std::{
    ops::RangeInclusive,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use backoff::{ExponentialBackoffBuilder, backoff::Backoff as _};
use futures::{FutureExt as _, Stream, stream};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use tonic::{Code, Streaming};

use crate::{
    Client, Error, ReceiptStage,
    connection::{Effect, instance_metadata},
    v1::{
        self, WatchRequest, WatchResponse, checkpoint_service_client::CheckpointServiceClient,
        watch_response::Message,
    },
};

/// Shortest and longest wait before connecting again; doubled each time, and a random part of it is taken.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(4);
/// Longest wait for a stream to open at one address.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// Missed heartbeats after which the connection counts as lost.
const MISSED_HEARTBEATS: u32 = 3;
/// Most updates of [`Subscriber::next_batch`].
const BATCH: usize = 256;

/// What to follow, and from where.
#[derive(Debug, Clone)]
pub struct SubscribeOptions {
    /// The last revision that was received; 0 at first.
    pub after: u64,
    /// Time between heartbeats while nothing happens; at least a second.
    pub heartbeat: Duration,
    /// The consumer whose stream to read, for roles that may read any. `None` for the token's consumer.
    pub consumer: Option<String>,
    /// Every event, for roles that may see them.
    pub all: bool,
    /// How long to go on without reaching any address before giving up. `None` for ever.
    pub patience: Option<Duration>,
}

impl Default for SubscribeOptions {
    fn default() -> Self {
        Self { after: 0, heartbeat: Duration::from_secs(10), consumer: None, all: false, patience: None }
    }
}

/// What a subscriber receives.
#[derive(Debug, Clone, PartialEq)]
pub enum Update {
    /// The whole state at a revision, which replaces what was known before. Sent when the older events are no longer kept.
    Snapshot(v1::Snapshot),
    /// The next event.
    Event(v1::Event),
    /// Everything up to this revision was received.
    CaughtUp {
        /// The revision.
        revision: u64,
        /// When the server said so, in milliseconds since the Unix epoch.
        at_ms: u64,
    },
}

/// Follows the feed. See [`Client::subscribe`].
#[derive(Debug)]
pub struct Subscriber {
    client: Client,
    /// Empty if it follows as no instance.
    instance: String,
    /// The credentials that the instance follows, separated by commas; empty for all.
    credentials: String,
    options: SubscribeOptions,
    progress: Progress,
    stream: Option<Streaming<WatchResponse>>,
    /// Connection attempts since the last message.
    attempt: u32,
    /// Index of the address that was tried last.
    address: usize,
    /// How many addresses in a row failed because of a certificate.
    certificate_failures: usize,
    not_before: Instant,
    unreached_since: Instant,
    /// The event before which others were missing. If they still are after a reconnect, that is an error.
    gap_at: Option<u64>,
    /// The error that ended the last batch, for the next call.
    failure: Option<Error>,
}

/// The progress of a subscriber, readable while it waits. Clones share it.
#[derive(Debug, Clone)]
pub struct Progress(Arc<Mutex<Inner>>);

#[derive(Debug)]
struct Inner {
    position: u64,
    updated_at: Instant,
    duplicates: u64,
    gaps: u64,
    connections: u64,
}

impl Progress {
    fn new(position: u64) -> Self {
        let updated_at = Instant::now();
        Self(Arc::new(Mutex::new(Inner { position, updated_at, duplicates: 0, gaps: 0, connections: 0 })))
    }

    /// The revision up to which everything was returned: where to resume after a restart.
    #[must_use]
    pub fn position(&self) -> u64 {
        self.lock().position
    }

    /// How long ago the server last confirmed that this position is current. A consumer that must fail closed does so when
    /// this exceeds its limit.
    #[must_use]
    pub fn staleness(&self) -> Duration {
        self.lock().updated_at.elapsed()
    }

    /// Messages that were dropped as duplicates.
    #[must_use]
    pub fn duplicates(&self) -> u64 {
        self.lock().duplicates
    }

    /// Gaps in the feed, each followed by a reconnect.
    #[must_use]
    pub fn gaps(&self) -> u64 {
        self.lock().gaps
    }

    /// Streams that were opened.
    #[must_use]
    pub fn connections(&self) -> u64 {
        self.lock().connections
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn advance(&self, revision: u64) {
        let mut inner = self.lock();
        inner.position = inner.position.max(revision);
        inner.updated_at = Instant::now();
    }
}

enum Action {
    Return(Update),
    Skip,
    Reconnect,
}

impl Subscriber {
    pub(crate) fn new(client: Client, instance: String, options: SubscribeOptions) -> Self {
        let now = Instant::now();
        Self {
            progress: Progress::new(options.after),
            client,
            instance,
            credentials: String::new(),
            options,
            stream: None,
            attempt: 0,
            address: 0,
            certificate_failures: 0,
            not_before: now,
            unreached_since: now,
            gap_at: None,
            failure: None,
        }
    }

    /// Declares that the instance uses only these of its consumer's credentials, so that rotations of the others do not wait for
    /// it. It still receives their events. An instance that names more than 32 counts for all.
    #[must_use]
    pub fn with_credentials(mut self, credentials: &[String]) -> Self {
        // A longer list could exceed the size of a request's metadata.
        const MOST: usize = 32;
        self.credentials = if credentials.len() <= MOST { credentials.join(",") } else { String::new() };
        self
    }

    /// A handle to its progress.
    #[must_use]
    pub fn progress(&self) -> Progress {
        self.progress.clone()
    }

    /// Waits for the next update, and reconnects as often as needed. Dropping the future loses nothing.
    ///
    /// # Errors
    /// Only what a retry does not solve: the token or the request is refused, no address accepts our certificate or has a valid
    /// one, the feed has a gap ([`Error::Gap`]) or too large a message, or nothing was received for longer than `patience`.
    pub async fn next(&mut self) -> Result<Update, Error> {
        if let Some(error) = self.failure.take() {
            return Err(error);
        }
        loop {
            if self.stream.is_none() {
                self.open().await?;
            } else if let Some(update) = self.receive().await? {
                return Ok(update);
            }
        }
    }

    /// Waits for the next update, and adds those that have arrived with it, up to 256 in all. Each acknowledgement waits for a
    /// quorum, so one for the whole batch is much quicker than one for each event. Dropping the future loses nothing.
    ///
    /// ```no_run
    /// # use revolve_client::{Error, ReceiptStage, Subscriber, Update};
    /// # async fn follow(feed: &mut Subscriber) -> Result<(), Error> {
    /// let mut enforced = Vec::new();
    /// for update in feed.next_batch().await? {
    ///     if let Update::Event(event) = update {
    ///         // Enforce it.
    ///         enforced.push(event.revision);
    ///     }
    /// }
    /// if let (Some(first), Some(last)) = (enforced.first(), enforced.last()) {
    ///     feed.acknowledge(ReceiptStage::Enforced, [*first..=*last]).await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Subscriber::next`]. An error that follows an update is returned by the next call.
    pub async fn next_batch(&mut self) -> Result<Vec<Update>, Error> {
        let mut updates = vec![self.next().await?];
        while updates.len() < BATCH {
            match self.receive().now_or_never() {
                Some(Ok(Some(update))) => updates.push(update),
                Some(Ok(None)) | None => break,
                Some(Err(error)) => {
                    self.failure = Some(error);
                    break;
                }
            }
        }
        Ok(updates)
    }

    /// The updates as a stream, which ends after the first error.
    pub fn into_stream(self) -> impl Stream<Item = Result<Update, Error>> + Send {
        stream::unfold(Some(self), |subscriber| async move {
            let mut subscriber = subscriber?;
            match subscriber.next().await {
                Ok(update) => Some((Ok(update), Some(subscriber))),
                Err(error) => Some((Err(error), None)),
            }
        })
    }

    /// Acknowledges that events were received or are enforced, as its instance if it has one. See [`Client::acknowledge`].
    ///
    /// # Errors
    /// As [`Client::acknowledge`].
    pub async fn acknowledge(
        &self,
        stage: ReceiptStage,
        ranges: impl IntoIterator<Item = RangeInclusive<u64>>,
    ) -> Result<u64, Error> {
        self.client.acknowledge_as(&self.instance, stage, ranges, "").await
    }

    /// Closes the stream and, if it follows as an instance, reports a clean shutdown. See [`Client::leave_as`].
    ///
    /// # Errors
    /// As [`Client::leave_as`].
    pub async fn leave(mut self) -> Result<(), Error> {
        self.stream = None;
        if self.instance.is_empty() { Ok(()) } else { self.client.leave_as(&self.instance).await }
    }

    /// A signed statement of where this feed ends at present, as a JWS with `revision` and `iat`: when [`Progress::position`] stays
    /// behind it, somebody on the way keeps events back. Every node must support it.
    ///
    /// # Errors
    /// [`Error`] says whether it was refused, or why no node has answered.
    pub async fn checkpoint(&self) -> Result<String, Error> {
        let request = v1::GetCheckpointRequest {
            consumer: self.options.consumer.clone().unwrap_or_default(),
            all: self.options.all,
        };
        let answer = self.client.call(Effect::Read, request, |channel, request| async move {
            CheckpointServiceClient::new(channel).get_checkpoint(request).await
        });
        Ok(answer.await?.checkpoint)
    }

    /// Opens a stream after the backoff, which is kept when this future is dropped.
    async fn open(&mut self) -> Result<(), Error> {
        let metadata = [
            (api::INSTANCE, instance_metadata(&self.instance)?),
            (api::INSTANCE_CREDENTIALS, instance_metadata(&self.credentials)?),
        ];
        sleep_until(self.not_before).await;
        let attempt = self.attempt;
        self.address = self.client.address_after((attempt > 0).then_some(self.address));
        self.attempt = attempt.saturating_add(1);
        self.not_before = Instant::now() + backoff(attempt);
        let request = WatchRequest {
            after_revision: self.progress.position(),
            heartbeat_ms: self.options.heartbeat.as_millis().try_into().unwrap_or(u64::MAX),
            consumer: self.options.consumer.clone().unwrap_or_default(),
            all: self.options.all,
        };
        let opened =
            timeout_at(Instant::now() + OPEN_TIMEOUT, self.client.watch(request, metadata, self.address));
        let unanswered = || Error::Unknown { message: format!("no answer within {OPEN_TIMEOUT:?}") };
        match opened.await.unwrap_or_else(|_| Err(unanswered())) {
            Ok(stream) => {
                self.progress.lock().connections += 1;
                self.stream = Some(stream);
                Ok(())
            }
            Err(error) => self.retry_or_fail(error),
        }
    }

    /// Reads one message. Returns `None` if it brings no update, or the stream is lost.
    async fn receive(&mut self) -> Result<Option<Update>, Error> {
        let Some(stream) = &mut self.stream else { return Ok(None) };
        let silence = self.options.heartbeat.max(Duration::from_secs(1)) * MISSED_HEARTBEATS;
        match timeout(silence, stream.message()).await {
            Ok(Ok(Some(WatchResponse { message: Some(message) }))) => match self.handle(message)? {
                Action::Return(update) => return Ok(Some(update)),
                Action::Skip => {}
                Action::Reconnect => self.disconnect("an event is missing"),
            },
            Ok(Ok(Some(WatchResponse { message: None }))) => {}
            Ok(Ok(None)) => self.disconnect("the server ended the stream"),
            Ok(Err(status)) => {
                self.stream = None;
                let error = Error::from_status("feed", &status);
                // The same message would be too large again.
                if status.code() == Code::OutOfRange {
                    return Err(error);
                }
                self.retry_or_fail(error)?;
            }
            Err(_) => self.disconnect("no heartbeat"),
        }
        Ok(None)
    }

    /// Fails with errors that a retry does not solve.
    fn retry_or_fail(&mut self, error: Error) -> Result<(), Error> {
        let is_certificate = matches!(error, Error::Certificate { .. });
        self.certificate_failures = if is_certificate { self.certificate_failures + 1 } else { 0 };
        let has_untried_address = is_certificate && self.certificate_failures < self.client.addresses();
        if !error.is_transient() && !has_untried_address && !matches!(error, Error::Failed { .. }) {
            return Err(error);
        }
        let patience = self.options.patience.unwrap_or(Duration::MAX);
        if self.unreached_since.elapsed() >= patience {
            return Err(error);
        }
        tracing::debug!(%error, "the feed is lost; trying again");
        Ok(())
    }

    fn disconnect(&mut self, why: &str) {
        tracing::debug!(why, position = self.progress.position(), "the feed is lost; trying again");
        self.stream = None;
    }

    fn handle(&mut self, message: Message) -> Result<Action, Error> {
        (self.attempt, self.certificate_failures) = (0, 0);
        self.unreached_since = Instant::now();
        let held = self.progress.position();
        match message {
            Message::Snapshot(snapshot) if snapshot.revision < held => Ok(self.skip_duplicate()),
            Message::Snapshot(snapshot) => {
                self.gap_at = None;
                self.progress.advance(snapshot.revision);
                Ok(Action::Return(Update::Snapshot(snapshot)))
            }
            Message::Event(event) if event.revision <= held => Ok(self.skip_duplicate()),
            Message::Event(event) if event.previous_revision > held => self.handle_gap(&event, held),
            Message::Event(event) => {
                self.gap_at = None;
                self.progress.advance(event.revision);
                Ok(Action::Return(Update::Event(event)))
            }
            // From a node that lags behind, so that it does not confirm our position.
            Message::Heartbeat(beat) if beat.revision < held => Ok(Action::Skip),
            Message::Heartbeat(beat) => {
                self.progress.advance(beat.revision);
                Ok(Action::Return(Update::CaughtUp { revision: beat.revision, at_ms: beat.at_ms }))
            }
        }
    }

    fn skip_duplicate(&self) -> Action {
        self.progress.lock().duplicates += 1;
        Action::Skip
    }

    fn handle_gap(&mut self, event: &v1::Event, held: u64) -> Result<Action, Error> {
        self.progress.lock().gaps += 1;
        if self.gap_at.replace(event.revision) == Some(event.revision) {
            self.stream = None;
            return Err(Error::Gap { revision: event.revision, previous: event.previous_revision, held });
        }
        Ok(Action::Reconnect)
    }
}

/// The wait after `attempt`, with jitter.
fn backoff(attempt: u32) -> Duration {
    let mut waits = ExponentialBackoffBuilder::new()
        .with_initial_interval(BACKOFF_MIN)
        .with_max_interval(BACKOFF_MAX)
        .with_multiplier(2.0)
        .with_randomization_factor(0.25)
        .with_max_elapsed_time(None)
        .build();
    (0..=attempt.min(10)).filter_map(|_| waits.next_backoff()).last().unwrap_or(BACKOFF_MAX)
}
