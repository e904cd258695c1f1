//! The feed subscriber. It resumes where it stopped, fails over to the next address, drops duplicates and never skips a
//! gap.

use std::{
    num::NonZeroU32,
    ops::RangeInclusive,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use backoff::{ExponentialBackoffBuilder, backoff::Backoff as _};
use futures::{FutureExt as _, Stream, stream};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use tokio_util::task::AbortOnDropHandle;
use tonic::{Code, Streaming, metadata::AsciiMetadataValue};

use crate::{
    Client, Error, ReceiptStage,
    connection::{Effect, instance_metadata},
    v1::{self, WatchRequest, WatchResponse, watch_response::Message},
};

/// The bounds of the delay before reconnecting. The delay doubles with each attempt, and has random jitter.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(4);
/// The timeout for opening a stream at one address.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// Missed heartbeats after which the connection counts as lost.
const MISSED_HEARTBEATS: u32 = 3;
/// The maximum number of updates that [`Subscriber::next_batch`] returns.
const MAX_BATCH_SIZE: usize = 256;

/// Which feed to follow, and where to start.
#[derive(Debug, Clone)]
pub struct SubscribeOptions {
    /// The last revision that was received; 0 to start from the beginning.
    pub after: u64,
    /// The interval between heartbeats while there are no events; at least one second.
    pub heartbeat: Duration,
    /// The consumer whose stream to read, for roles that may read any. `None` for the token's consumer.
    pub consumer: Option<String>,
    /// Whether to follow all events, for roles that may see them.
    pub all: bool,
    /// How long to keep retrying while no address can be reached. `None` retries forever.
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
    /// The full state at a revision, which replaces all earlier state. Sent when older events are no longer retained.
    Snapshot(v1::Snapshot),
    /// The next event.
    Event(v1::Event),
    /// Everything up to this revision was received.
    CaughtUp {
        /// The revision.
        revision: u64,
        /// When the server confirmed this, in milliseconds since the Unix epoch.
        at_ms: u64,
    },
}

/// Follows the feed. See [`Client::subscribe`].
#[derive(Debug)]
pub struct Subscriber {
    client: Client,
    /// Empty if the subscriber is not a named instance.
    instance: String,
    /// The credentials that the instance follows, separated by commas; empty or `*` for all.
    credentials: String,
    program: Option<NonZeroU32>,
    options: SubscribeOptions,
    progress: Progress,
    stream: Option<Streaming<WatchResponse>>,
    /// The header with which the stream was opened.
    authorization: Option<AsciiMetadataValue>,
    /// Connection attempts since the last message.
    attempt: u32,
    /// Index of the address that was tried last.
    address_index: usize,
    /// How many addresses in a row failed because of a certificate.
    certificate_failures: usize,
    /// The earliest time of the next connection attempt.
    not_before: Instant,
    last_contact: Instant,
    /// When the wait for the stream's next message began. It is kept here so that a cancelled call does not restart it.
    waiting_since: Option<Instant>,
    /// The revision of the event that followed a gap. If the gap is still there after a reconnect, that is an error.
    gap_at: Option<u64>,
    /// The error that ended the last batch, which the next call returns.
    pending_error: Option<Error>,
    certificate_renewal: Option<AbortOnDropHandle<()>>,
}

/// The progress of a subscriber, which can be read while the subscriber waits. Clones share the same state.
#[derive(Debug, Clone)]
pub struct Progress(Arc<Mutex<ProgressState>>);

#[derive(Debug)]
struct ProgressState {
    position: u64,
    updated_at: Instant,
    duplicates: u64,
    gaps: u64,
    connections: u64,
}

impl Client {
    /// Follows the feed, starting after `options.after`, without an instance name.
    ///
    /// Replicas without a name count as one, so the first acknowledges for all. If your application has several
    /// replicas and acknowledges events, use [`Client::subscribe_as`].
    #[must_use]
    pub fn subscribe(&self, options: SubscribeOptions) -> Subscriber {
        self.subscribe_as("", options)
    }

    /// Follows the feed as a named instance of the token's consumer. An empty name means no instance.
    ///
    /// Rotations wait until every running instance has acknowledged, so call [`Subscriber::leave`] on a clean shutdown.
    #[must_use]
    pub fn subscribe_as(&self, instance: &str, options: SubscribeOptions) -> Subscriber {
        Subscriber::new(self.clone(), instance.to_owned(), options)
    }
}

impl Progress {
    fn new(position: u64) -> Self {
        let updated_at = Instant::now();
        Self(Arc::new(Mutex::new(ProgressState {
            position,
            updated_at,
            duplicates: 0,
            gaps: 0,
            connections: 0,
        })))
    }

    /// Returns the revision up to which all updates were returned. Resume from here after a restart.
    #[must_use]
    pub fn position(&self) -> u64 {
        self.lock().position
    }

    /// Returns how long ago the server last confirmed that the position is current. A consumer that must fail closed
    /// should do so when this exceeds its limit.
    #[must_use]
    pub fn staleness(&self) -> Duration {
        self.lock().updated_at.elapsed()
    }

    /// Returns the number of messages that were dropped as duplicates.
    #[must_use]
    pub fn duplicates(&self) -> u64 {
        self.lock().duplicates
    }

    /// Returns the number of gaps in the feed. The subscriber reconnects after each one.
    #[must_use]
    pub fn gaps(&self) -> u64 {
        self.lock().gaps
    }

    /// Returns the number of streams that were opened.
    #[must_use]
    pub fn connections(&self) -> u64 {
        self.lock().connections
    }

    fn lock(&self) -> MutexGuard<'_, ProgressState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn advance(&self, revision: u64) {
        let mut inner = self.lock();
        inner.position = inner.position.max(revision);
        inner.updated_at = Instant::now();
    }
}

enum MessageAction {
    Return(Update),
    Skip,
    Reconnect,
}

impl Subscriber {
    fn new(client: Client, instance: String, options: SubscribeOptions) -> Self {
        let now = Instant::now();
        Self {
            progress: Progress::new(options.after),
            client,
            instance,
            credentials: String::new(),
            program: None,
            options,
            stream: None,
            authorization: None,
            attempt: 0,
            address_index: 0,
            certificate_failures: 0,
            not_before: now,
            last_contact: now,
            waiting_since: None,
            gap_at: None,
            pending_error: None,
            certificate_renewal: None,
        }
    }

    /// Declares that the instance uses only these of its consumer's credentials, so that rotations of the others do not
    /// wait for it. It still receives their events. A list of more than 32 is treated as all credentials.
    #[must_use]
    pub fn with_credentials(mut self, credentials: &[String]) -> Self {
        // A longer list could exceed the size limit of request metadata. Nodes treat an invalid one as all credentials.
        const MAX_CREDENTIALS: usize = 32;
        self.credentials =
            if credentials.len() <= MAX_CREDENTIALS { credentials.join(",") } else { "*".to_owned() };
        self
    }

    /// Declares that the instance calls [`Client::report_state`]. Replicas of one program give the same number, and only
    /// they can replace each other.
    #[must_use]
    pub const fn with_program(mut self, program: NonZeroU32) -> Self {
        self.program = Some(program);
        self
    }

    /// Returns a handle to the subscriber's progress.
    #[must_use]
    pub fn progress(&self) -> Progress {
        self.progress.clone()
    }

    /// Waits for the next update, and reconnects as often as needed. This method is cancel safe.
    ///
    /// # Errors
    /// Fails only if a retry would not help: the token or the request is refused, a certificate is rejected at every
    /// address, the feed has a gap ([`Error::Gap`]), a message is too large, or nothing was received for longer than
    /// `patience`.
    pub async fn next(&mut self) -> Result<Update, Error> {
        if let Some(error) = self.pending_error.take() {
            return Err(error);
        }
        // Move to a new token early, because the server ends the stream when the old one expires.
        let current = self.client.workload_login().and_then(|login| login.cached_header(&self.client));
        if self.client.workload_login().is_some() && current != self.authorization {
            self.stream = None;
        }
        loop {
            if self.stream.is_none() {
                self.open_stream().await?;
            } else if let Some(update) = self.receive().await? {
                return Ok(update);
            }
        }
    }

    /// Waits for the next update, and returns it with any others that have already arrived, up to 256 in total.
    ///
    /// Each acknowledgement waits for a quorum, so acknowledging a whole batch is much faster than acknowledging each
    /// event. This method is cancel safe.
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
        while updates.len() < MAX_BATCH_SIZE {
            match self.receive().now_or_never() {
                Some(Ok(Some(update))) => updates.push(update),
                Some(Ok(None)) => break,
                None => {
                    // The time that the caller spends on this batch is no sign of a lost connection.
                    self.waiting_since = None;
                    break;
                }
                Some(Err(error)) => {
                    self.pending_error = Some(error);
                    break;
                }
            }
        }
        Ok(updates)
    }

    /// Converts the subscriber to a stream of updates, which ends after the first error.
    pub fn into_stream(self) -> impl Stream<Item = Result<Update, Error>> + Send {
        stream::unfold(Some(self), |subscriber| async move {
            let mut subscriber = subscriber?;
            match subscriber.next().await {
                Ok(update) => Some((Ok(update), Some(subscriber))),
                Err(error) => Some((Err(error), None)),
            }
        })
    }

    /// Acknowledges events, as the subscriber's instance if it has one. See [`Client::acknowledge`].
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

    /// Closes the stream and, for a named instance, reports a clean shutdown. See [`Client::leave_as`].
    ///
    /// # Errors
    /// As [`Client::leave_as`].
    pub async fn leave(mut self) -> Result<(), Error> {
        self.stream = None;
        if self.instance.is_empty() { Ok(()) } else { self.client.leave_as(&self.instance).await }
    }

    /// Returns a signed statement of the feed's current revision, as a JWS with `revision` and `iat`. If
    /// [`Progress::position`] stays behind it, an intermediary is withholding events. Every node must support this.
    ///
    /// # Errors
    /// [`Error`] tells whether the call was refused, or why no node responded.
    pub async fn checkpoint(&self) -> Result<String, Error> {
        let request = v1::GetCheckpointRequest {
            consumer: self.options.consumer.clone().unwrap_or_default(),
            all: self.options.all,
        };
        let response: v1::GetCheckpointResponse =
            self.client.rpc(Effect::Read, "/revolve.v1.CheckpointService/GetCheckpoint", request).await?;
        Ok(response.checkpoint)
    }

    /// Waits for the backoff, then opens a stream. Dropping the future does not reset the backoff.
    async fn open_stream(&mut self) -> Result<(), Error> {
        let metadata = [
            (api::INSTANCE, instance_metadata(&self.instance)?),
            (api::INSTANCE_CREDENTIALS, instance_metadata(&self.credentials)?),
            (api::INSTANCE_PROGRAM, self.program.map(|program| program.get().into())),
        ];
        sleep_until(self.not_before).await;
        let attempt = self.attempt;
        self.address_index = self.client.address_after((attempt > 0).then_some(self.address_index));
        self.attempt = attempt.saturating_add(1);
        self.not_before = Instant::now() + backoff(attempt);
        let request = WatchRequest {
            after_revision: self.progress.position(),
            heartbeat_ms: self.options.heartbeat.as_millis().try_into().unwrap_or(u64::MAX),
            consumer: self.options.consumer.clone().unwrap_or_default(),
            all: self.options.all,
        };
        self.authorization = None;
        match self.client.authorization().await {
            Ok(header) => self.authorization = header,
            Err(error) => return self.retry_or_fail(error),
        }
        let opened = timeout_at(
            Instant::now() + OPEN_TIMEOUT,
            self.client.watch(self.authorization.as_ref(), request, metadata, self.address_index),
        );
        let timed_out = || Error::Unknown { message: format!("no response within {OPEN_TIMEOUT:?}") };
        match opened.await.unwrap_or_else(|_| Err(timed_out())) {
            Ok(stream) => {
                self.progress.lock().connections += 1;
                (self.stream, self.waiting_since) = (Some(stream), None);
                if self.certificate_renewal.is_none() {
                    self.certificate_renewal = self.client.start_certificate_renewal();
                }
                Ok(())
            }
            Err(error) => self.retry_or_fail(error),
        }
    }

    /// Reads one message. Returns `None` if the message yields no update, or the stream is lost.
    async fn receive(&mut self) -> Result<Option<Update>, Error> {
        let Some(stream) = &mut self.stream else { return Ok(None) };
        let idle_timeout = self.options.heartbeat.max(Duration::from_secs(1)) * MISSED_HEARTBEATS;
        let waited = self.waiting_since.get_or_insert_with(Instant::now).elapsed();
        let received = timeout(idle_timeout.saturating_sub(waited), stream.message()).await;
        self.waiting_since = None;
        match received {
            Ok(Ok(Some(WatchResponse { message: Some(message) }))) => match self.handle_message(message)? {
                MessageAction::Return(update) => return Ok(Some(update)),
                MessageAction::Skip => {}
                MessageAction::Reconnect => self.disconnect("an event is missing"),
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

    /// Returns the error if a retry would not help or `patience` has run out, and `Ok` if the caller should retry.
    fn retry_or_fail(&mut self, error: Error) -> Result<(), Error> {
        let is_certificate = matches!(error, Error::Certificate { .. });
        self.certificate_failures = if is_certificate { self.certificate_failures + 1 } else { 0 };
        let has_untried_address = is_certificate && self.certificate_failures < self.client.address_count();
        let can_sign_in_again = self.client.discard_rejected_token(self.authorization.as_ref(), &error);
        let is_server_failure = matches!(error, Error::Failed { .. });
        let may_retry = error.is_transient() || has_untried_address || can_sign_in_again || is_server_failure;
        if !may_retry {
            return Err(error);
        }
        let patience = self.options.patience.unwrap_or(Duration::MAX);
        if self.last_contact.elapsed() >= patience {
            return Err(error);
        }
        tracing::debug!(%error, "lost the feed connection; reconnecting");
        Ok(())
    }

    fn disconnect(&mut self, reason: &str) {
        tracing::debug!(
            why = reason,
            position = self.progress.position(),
            "lost the feed connection; reconnecting"
        );
        self.stream = None;
    }

    fn handle_message(&mut self, message: Message) -> Result<MessageAction, Error> {
        (self.attempt, self.certificate_failures) = (0, 0);
        self.last_contact = Instant::now();
        let position = self.progress.position();
        match message {
            Message::Snapshot(snapshot) if snapshot.revision < position => Ok(self.skip_duplicate()),
            Message::Snapshot(snapshot) => {
                self.gap_at = None;
                self.progress.advance(snapshot.revision);
                Ok(MessageAction::Return(Update::Snapshot(snapshot)))
            }
            Message::Event(event) if event.revision <= position => Ok(self.skip_duplicate()),
            Message::Event(event) if event.previous_revision > position => self.handle_gap(&event, position),
            Message::Event(event) => {
                self.gap_at = None;
                self.progress.advance(event.revision);
                Ok(MessageAction::Return(Update::Event(event)))
            }
            // This heartbeat comes from a lagging node, so it does not confirm our position.
            Message::Heartbeat(heartbeat) if heartbeat.revision < position => Ok(MessageAction::Skip),
            Message::Heartbeat(heartbeat) => {
                self.progress.advance(heartbeat.revision);
                Ok(MessageAction::Return(Update::CaughtUp {
                    revision: heartbeat.revision,
                    at_ms: heartbeat.at_ms,
                }))
            }
        }
    }

    fn skip_duplicate(&self) -> MessageAction {
        self.progress.lock().duplicates += 1;
        MessageAction::Skip
    }

    fn handle_gap(&mut self, event: &v1::Event, position: u64) -> Result<MessageAction, Error> {
        self.progress.lock().gaps += 1;
        if self.gap_at.replace(event.revision) == Some(event.revision) {
            self.stream = None;
            return Err(Error::Gap {
                revision: event.revision,
                previous: event.previous_revision,
                held: position,
            });
        }
        Ok(MessageAction::Reconnect)
    }
}

/// Returns the delay after `attempt`, with jitter.
fn backoff(attempt: u32) -> Duration {
    let mut waits = ExponentialBackoffBuilder::new()
        .with_initial_interval(BACKOFF_MIN)
        .with_max_interval(BACKOFF_MAX)
        .with_multiplier(2.0)
        .with_randomization_factor(0.25)
        .with_max_elapsed_time(None)
        .build();
    // The delay has reached `BACKOFF_MAX` well before ten doublings.
    (0..=attempt.min(10)).filter_map(|_| waits.next_backoff()).last().unwrap_or(BACKOFF_MAX)
}
