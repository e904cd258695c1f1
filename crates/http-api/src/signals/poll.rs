//! Poll delivery (RFC 8936): a receiver acknowledges events and fetches the next ones.

use std::time::Duration;

use model::{
    State,
    feed::receipt::Receipt,
    name::ConsumerName,
    refusal::Code,
    resource::signals::{StreamDelivery, StreamStatus},
};
use node::consensus::shared_read::LinearizedState;
use node::error::CallError;
use node::service::call::ApiCall;
use node::service::feed::checkpoint;
use node::service::feed::signals::SignalContent;
use node::service::feed::signals::SignalRecipient;
use node::service::feed::signals::security_event_token::SecurityEventId;
use node::service::feed::signals::security_event_token::TokenIdentity;
use node::service::feed::snapshot::build_snapshot;
use node::service::feed::view::VisibleEvents;
use tokio::time::{Instant, sleep};

use super::streams::find_stream;
use super::streams::stream_in;
use crate::signals::acknowledgements;
use crate::signals::acknowledgements::SignalsPollRequest;
use crate::signals::polled_tokens::PolledTokenStatus;
use crate::signals::polled_tokens::PolledTokens;

/// The default and maximum number of events in one response.
const MAX_EVENTS: usize = 100;
/// How long a poll waits if there are no events.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(30);
/// How often a waiting poll checks for changes that are not feed events: a verification, or a re-enabled stream.
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) struct TokenBatch {
    /// Pairs of id and token, oldest first.
    pub(crate) tokens: Vec<(String, String)>,
    pub(crate) has_more: bool,
    pub(crate) checkpoint: String,
}

#[derive(Default)]
struct PendingTokenBatch {
    tokens: Vec<(String, String)>,
    /// The key under which each token is marked as outstanding.
    tracking_keys: Vec<String>,
    has_more: bool,
    /// An older token must be acknowledged first, so that events arrive in order.
    is_blocked: bool,
    /// The last revision in `tokens` or `unwanted`.
    up_to: u64,
    /// The receiver has been sent every event up to this revision.
    complete_to: u64,
    /// The revisions of events whose type the receiver has not requested.
    unrequested: Vec<(u64, u64)>,
}

/// The call must have released its slot, because a long poll counts as a stream.
pub(crate) async fn poll_stream(
    call: &ApiCall,
    leases: &PolledTokens,
    id: &str,
    request: SignalsPollRequest,
) -> Result<TokenBatch, CallError> {
    let (consumer, stream) = find_stream(call, id).await?;
    if stream.settings.delivery != StreamDelivery::Poll {
        return Err(CallError::refused(Code::UnknownStream, format!("stream `{id}` uses push delivery")));
    }
    let context = &call.context;
    let _permit = call.stream_permit()?;
    let max_events = request.max_events.unwrap_or(MAX_EVENTS).min(MAX_EVENTS);
    let until = Instant::now()
        + if request.return_immediately || max_events == 0 { Duration::ZERO } else { LONG_POLL_TIMEOUT };
    acknowledgements::commit_acknowledgements(call, leases, &consumer, &stream, &request).await?;
    let mut revisions = context.feed_batches.watch_revisions();
    let mut complete = context.shared_read.read().await?;
    loop {
        revisions.borrow_and_update();
        let next = build_batch(call, leases, &complete.state, &consumer, id, max_events)?;
        if next.up_to > 0 {
            context.feed_batches.record_delivery(&consumer, next.up_to).await?;
        }
        acknowledgements::record_receipts(call, &consumer, Receipt::Received, &next.unrequested).await?;
        if !next.tokens.is_empty() || Instant::now() >= until {
            call.caller.check_token_valid(&context.consensus.local(), call.now())?;
            leases.set(next.tracking_keys, PolledTokenStatus::Outstanding);
            let checkpoint = checkpoint::sign_checkpoint(&context.keys, &complete, next.complete_to)?;
            return Ok(TokenBatch { tokens: next.tokens, has_more: next.has_more, checkpoint });
        }
        tokio::select! {
            changed = revisions.changed() => changed.map_err(|_| CallError::ShuttingDown)?,
            () = sleep(RECHECK_INTERVAL) => {}
            () = context.shutdown.cancelled() => return Err(CallError::ShuttingDown),
        }
        complete = if Instant::now() >= until {
            context.shared_read.read().await?
        } else {
            let state = context.consensus.local();
            LinearizedState { at: state.now(), state }
        };
    }
}

fn build_batch(
    call: &ApiCall,
    leases: &PolledTokens,
    state: &State,
    consumer: &ConsumerName,
    id: &str,
    most: usize,
) -> Result<PendingTokenBatch, CallError> {
    let unknown = || CallError::refused(Code::UnknownStream, format!("stream `{id}` was removed"));
    let stream = stream_in(state, consumer, id).ok_or_else(unknown)?;
    let row = state.consumers().get(consumer).ok_or_else(unknown)?;
    let received = row.received.cursor();
    let mut next = PendingTokenBatch { complete_to: received, ..PendingTokenBatch::default() };
    if stream.status != StreamStatus::Enabled || most == 0 {
        return Ok(next);
    }
    let builder =
        BatchBuilder { call, leases, recipient: SignalRecipient { state, row, stream }, max_events: most };
    for (number, verification) in &stream.verifications {
        builder.add_message(&mut next, &SignalContent::Verification(*number, verification))?;
    }
    if row.needs_snapshot {
        let snapshot = build_snapshot(state, &row.subscription);
        if builder.add_message(&mut next, &SignalContent::Snapshot(&snapshot, state.now()))? {
            (next.up_to, next.complete_to) = (snapshot.revision, snapshot.revision);
        }
        return Ok(next);
    }
    builder.add_events(&mut next)?;
    next.complete_to =
        if next.has_more || next.is_blocked { next.up_to.max(received) } else { state.revision() };
    Ok(next)
}

struct BatchBuilder<'a> {
    call: &'a ApiCall,
    leases: &'a PolledTokens,
    recipient: SignalRecipient<'a>,
    max_events: usize,
}

impl BatchBuilder<'_> {
    fn add_events(&self, next: &mut PendingTokenBatch) -> Result<(), CallError> {
        let SignalRecipient { state, row, .. } = self.recipient;
        let (visible, received) = (VisibleEvents::Tracked(row), row.received.cursor());
        let mut previous = visible.last_revision_up_to(state, received);
        for event in visible.events_after(state, received) {
            let wire = visible.wire_event(event, previous);
            previous = event.revision;
            if row.received.contains(event.revision) {
                continue;
            }
            let content = SignalContent::Event(&wire);
            if content.primary_token(self.recipient).is_none() {
                next.unrequested.push((event.revision, event.revision));
            } else if !self.add_message(next, &content)? {
                next.is_blocked = true;
                break;
            }
            next.up_to = event.revision;
        }
        Ok(())
    }

    /// Adds the tokens of a message. Returns `false` if the receiver already has them or the batch is full. The
    /// companion goes first, because acknowledging the primary token completes the message.
    fn add_message(
        &self,
        next: &mut PendingTokenBatch,
        content: &SignalContent<'_>,
    ) -> Result<bool, CallError> {
        let Some(token) = content.primary_token(self.recipient) else { return Ok(false) };
        let leases = self.leases;
        let is_settled = |it: &TokenIdentity| {
            matches!(leases.get(&it.jti), Some(PolledTokenStatus::Acknowledged | PolledTokenStatus::Rejected))
        };
        for head in
            content.companion_token(self.recipient).filter(|it| !is_settled(it)).into_iter().chain([token])
        {
            let leased_as = match content {
                // Use a stable key: until the receiver acknowledges, a new snapshot would differ only in its time.
                SignalContent::Snapshot(..) => {
                    let at = self.recipient.row.last_answer.unwrap_or_default();
                    SecurityEventId::Snapshot {
                        revision: 0,
                        coverage: self.recipient.subscription_digest(),
                        at,
                    }
                    .jti(self.recipient)
                }
                SignalContent::Event(_) | SignalContent::Verification(..) => head.jti.clone(),
            };
            if leases.get(&leased_as).is_some() {
                return Ok(false);
            }
            if next.tokens.len() >= self.max_events {
                next.has_more = true;
                return Ok(false);
            }
            let signed = content.sign(&head, &self.call.context.keys, self.recipient)?;
            next.tokens.push((head.jti, signed));
            next.tracking_keys.push(leased_as);
        }
        Ok(true)
    }
}
