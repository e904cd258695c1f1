//! Poll delivery (RFC 8936): a receiver acknowledges events and fetches the next ones.

use std::time::Duration;

use model::{
    State,
    feed::receipt::Receipt,
    name::ConsumerName,
    refusal::Code,
    resource::signals::{Delivery, StreamStatus},
};
use node::{
    consensus::shared_read::CompleteState,
    error::CallError,
    service::{
        call::Call,
        feed::{
            checkpoint,
            signals::{
                Recipient, SignalContent,
                set::{TokenHead, TokenId},
            },
            snapshot::snapshot,
            view::VisibleEvents,
        },
    },
};
use tokio::time::{Instant, sleep};

use super::{
    answers,
    answers::Answers,
    leases::{Lease, Leases},
    streams::{find, stream_in},
};

/// The default and maximum number of events in one response.
const EVENTS: usize = 100;
/// How long a poll waits if there are no events.
const WAIT: Duration = Duration::from_secs(30);
/// How often a waiting poll checks for changes that are not feed events: a verification, or a re-enabled stream.
const LOOK_PAUSE: Duration = Duration::from_millis(500);

pub(crate) struct TokenBatch {
    /// Pairs of id and token, oldest first.
    pub(crate) tokens: Vec<(String, String)>,
    pub(crate) has_more: bool,
    pub(crate) checkpoint: String,
}

#[derive(Default)]
struct Next {
    tokens: Vec<(String, String)>,
    /// The key under which each token is marked as outstanding.
    leased_as: Vec<String>,
    has_more: bool,
    /// An older token must be acknowledged first, so that events arrive in order.
    waits: bool,
    /// The last revision in `tokens` or `unwanted`.
    up_to: u64,
    /// The receiver has been sent every event up to this revision.
    complete_to: u64,
    /// The revisions of events whose type the receiver has not requested.
    unwanted: Vec<(u64, u64)>,
}

/// The call must have released its slot, because a long poll counts as a stream.
pub(crate) async fn poll(
    call: &Call,
    leases: &Leases,
    id: &str,
    request: Answers,
) -> Result<TokenBatch, CallError> {
    let (consumer, stream) = find(call, id).await?;
    if stream.settings.delivery != Delivery::Poll {
        return Err(CallError::refused(Code::UnknownStream, format!("stream `{id}` uses push delivery")));
    }
    let context = &call.context;
    let _permit = call.stream_permit()?;
    let max_events = request.most.unwrap_or(EVENTS).min(EVENTS);
    let until = Instant::now() + if request.at_once || max_events == 0 { Duration::ZERO } else { WAIT };
    answers::commit(call, leases, &consumer, &stream, &request).await?;
    let mut revisions = context.batches.revisions();
    let mut complete = context.shared_read.read().await?;
    loop {
        revisions.borrow_and_update();
        let next = next(call, leases, &complete.state, &consumer, id, max_events)?;
        if next.up_to > 0 {
            context.batches.deliver(&consumer, next.up_to).await?;
        }
        answers::record(call, &consumer, Receipt::Received, &next.unwanted).await?;
        if !next.tokens.is_empty() || Instant::now() >= until {
            call.caller.check_alive(&context.consensus.local(), call.now())?;
            leases.set(next.leased_as, Lease::Open);
            let checkpoint = checkpoint::sign(&context.keys, &complete, next.complete_to)?;
            return Ok(TokenBatch { tokens: next.tokens, has_more: next.has_more, checkpoint });
        }
        tokio::select! {
            changed = revisions.changed() => changed.map_err(|_| CallError::ShuttingDown)?,
            () = sleep(LOOK_PAUSE) => {}
            () = context.shutdown.cancelled() => return Err(CallError::ShuttingDown),
        }
        complete = if Instant::now() >= until {
            context.shared_read.read().await?
        } else {
            let state = context.consensus.local();
            CompleteState { at: state.now(), state }
        };
    }
}

fn next(
    call: &Call,
    leases: &Leases,
    state: &State,
    consumer: &ConsumerName,
    id: &str,
    most: usize,
) -> Result<Next, CallError> {
    let unknown = || CallError::refused(Code::UnknownStream, format!("stream `{id}` was removed"));
    let stream = stream_in(state, consumer, id).ok_or_else(unknown)?;
    let row = state.consumers().get(consumer).ok_or_else(unknown)?;
    let received = row.received.cursor();
    let mut next = Next { complete_to: received, ..Next::default() };
    if stream.status != StreamStatus::Enabled || most == 0 {
        return Ok(next);
    }
    let builder = BatchBuilder { call, leases, to: Recipient { state, row, stream }, most };
    for (number, verification) in &stream.verifications {
        builder.add(&mut next, &SignalContent::Verification(*number, verification))?;
    }
    if row.needs_snapshot {
        let snapshot = snapshot(state, &row.subscription);
        if builder.add(&mut next, &SignalContent::Snapshot(&snapshot, state.now()))? {
            (next.up_to, next.complete_to) = (snapshot.revision, snapshot.revision);
        }
        return Ok(next);
    }
    builder.add_events(&mut next)?;
    next.complete_to = if next.has_more || next.waits { next.up_to.max(received) } else { state.revision() };
    Ok(next)
}

struct BatchBuilder<'a> {
    call: &'a Call,
    leases: &'a Leases,
    to: Recipient<'a>,
    most: usize,
}

impl BatchBuilder<'_> {
    fn add_events(&self, next: &mut Next) -> Result<(), CallError> {
        let Recipient { state, row, .. } = self.to;
        let (visible, received) = (VisibleEvents::Kept(row), row.received.cursor());
        let mut previous = visible.last_up_to(state, received);
        for event in visible.after(state, received) {
            let wire = visible.show(event, previous);
            previous = event.revision;
            if row.received.contains(event.revision) {
                continue;
            }
            let content = SignalContent::Event(&wire);
            if content.token(self.to).is_none() {
                next.unwanted.push((event.revision, event.revision));
            } else if !self.add(next, &content)? {
                next.waits = true;
                break;
            }
            next.up_to = event.revision;
        }
        Ok(())
    }

    /// Adds the tokens of a message. Returns `false` if the receiver already has them or the batch is full. The
    /// companion goes first, because acknowledging the primary token completes the message.
    fn add(&self, next: &mut Next, content: &SignalContent<'_>) -> Result<bool, CallError> {
        let Some(token) = content.token(self.to) else { return Ok(false) };
        let leases = self.leases;
        let is_settled = |it: &TokenHead| matches!(leases.get(&it.jti), Some(Lease::Taken | Lease::Refused));
        for head in content.companion(self.to).filter(|it| !is_settled(it)).into_iter().chain([token]) {
            let leased_as = match content {
                // Use a stable key: until the receiver acknowledges, a new snapshot would differ only in its time.
                SignalContent::Snapshot(..) => {
                    let at = self.to.row.last_answer.unwrap_or_default();
                    TokenId::Snapshot { revision: 0, coverage: self.to.coverage(), at }.jti(self.to)
                }
                SignalContent::Event(_) | SignalContent::Verification(..) => head.jti.clone(),
            };
            if leases.get(&leased_as).is_some() {
                return Ok(false);
            }
            if next.tokens.len() >= self.most {
                next.has_more = true;
                return Ok(false);
            }
            let signed = content.sign(&head, &self.call.context.keys, self.to)?;
            next.tokens.push((head.jti, signed));
            next.leased_as.push(leased_as);
        }
        Ok(true)
    }
}
