//! Commits the acknowledgements and errors that a polling receiver sends for its tokens.

use std::collections::BTreeMap;

use model::{
    caps,
    command::{Answer, ChangeStream},
    feed::receipt::Receipt,
    name::ConsumerName,
    resource::signals::{Stream, StreamChange},
};
use node::{
    error::CallError,
    service::{
        call::Call,
        feed::signals::{Recipient, set::TokenId},
    },
};
use workers::channel::set::SetError;

use super::leases::{Lease, Leases};

pub(crate) struct Answers {
    pub(crate) most: Option<usize>,
    pub(crate) at_once: bool,
    /// The ids of acknowledged events.
    pub(crate) taken: Vec<String>,
    /// The ids of rejected events, with reasons.
    pub(crate) refused: BTreeMap<String, SetError>,
}

/// A receiver's acknowledgements and errors, grouped by outcome.
#[derive(Default)]
struct Sorted {
    received: Vec<(u64, u64)>,
    failed: Vec<((u64, u64), String)>,
    verified: Vec<u64>,
    /// The transient error for which a token must be sent again.
    transient: Option<String>,
}

/// Ignores unknown and already acknowledged ids.
pub(super) async fn commit(
    call: &Call,
    leases: &Leases,
    consumer: &ConsumerName,
    stream: &Stream,
    request: &Answers,
) -> Result<(), CallError> {
    let state = call.local_state();
    let Some(row) = state.consumers().get(consumer) else { return Ok(()) };
    let to = Recipient { state: &state, row, stream };
    note_companions(leases, to, request);
    let Sorted { received, failed, verified, transient } = sort(leases, to, request);
    record(call, consumer, Receipt::Received, &received).await?;
    for (range, detail) in failed {
        tracing::warn!(%consumer, revision = range.1, why = detail, "a receiver rejected an event");
        record(call, consumer, Receipt::Failed { detail }, &[range]).await?;
    }
    if !verified.is_empty() {
        let change = StreamChange::Verified { numbers: verified };
        call.propose(ChangeStream { consumer: consumer.clone(), stream: stream.id.clone(), change }).await?;
    }
    if let Some(detail) = transient.filter(|detail| *detail != row.undelivered) {
        let receipt = Receipt::Undelivered { detail };
        let answer = Answer { consumer: consumer.clone(), receipt, ranges: Vec::new() };
        call.context.batches.answer(answer, String::new()).await?;
    }
    Ok(())
}

pub(super) async fn record(
    call: &Call,
    consumer: &ConsumerName,
    receipt: Receipt,
    ranges: &[(u64, u64)],
) -> Result<(), CallError> {
    for ranges in ranges.chunks(caps::ACK_RANGES) {
        let answer = Answer { consumer: consumer.clone(), receipt: receipt.clone(), ranges: ranges.to_vec() };
        call.context.batches.answer(answer, String::new()).await?;
    }
    Ok(())
}

/// Keeps the results for companion tokens in memory only, because the event's primary token is still unacknowledged.
fn note_companions(leases: &Leases, to: Recipient<'_>, request: &Answers) {
    let is_open = |jti: &&String| {
        matches!(TokenId::read(jti, to), Some(TokenId::Companion(revision))
            if to.state.events().get(&revision).is_some() && !to.row.received.contains(revision))
    };
    let refused = request.refused.iter().filter(|(_, error)| !error.is_transient()).map(|(jti, _)| jti);
    leases.set(refused.filter(is_open).cloned().collect(), Lease::Refused);
    leases.set(request.taken.iter().filter(is_open).cloned().collect(), Lease::Taken);
}

fn sort(leases: &Leases, to: Recipient<'_>, request: &Answers) -> Sorted {
    let Recipient { state, row, stream } = to;
    let (mut sorted, pending_snapshot) = (Sorted::default(), row.needs_snapshot.then(|| to.coverage()));
    let acknowledged = request.taken.iter().map(|jti| (jti, None));
    for (jti, error) in acknowledged.chain(request.refused.iter().map(|(jti, error)| (jti, Some(error)))) {
        let (range, is_companion_acknowledged) = match TokenId::read(jti, to) {
            Some(TokenId::Verification(number)) if stream.verifications.contains_key(&number) => {
                sorted.verified.push(number);
                continue;
            }
            Some(TokenId::Event(revision))
                if revision <= row.delivered
                    && !row.received.contains(revision)
                    && state.events().get(&revision).is_none_or(|event| row.is_owed(event)) =>
            {
                let companion = leases.get(&TokenId::Companion(revision).jti(to));
                ((revision, revision), companion == Some(Lease::Taken))
            }
            Some(TokenId::Snapshot { revision, coverage, .. })
                if pending_snapshot == Some(coverage) && revision <= row.delivered =>
            {
                ((0, revision), false)
            }
            Some(_) | None => continue,
        };
        match error {
            Some(error) if error.is_transient() => sorted.transient = Some(error.text()),
            Some(error) if !is_companion_acknowledged => sorted.failed.push((range, error.text())),
            Some(_) | None => sorted.received.push(range),
        }
    }
    sorted
}
