//! Long polling of the feed.

use std::time::Duration;

use api::v1;
use model::{State, resource::consumer::Subscription, time::Time};
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;

use super::{snapshot, view::FeedView, watch::check_cursor};
use crate::{consensus::shared_read::LinearizedState, error::CallError, service::call::ApiCall};

/// A changed subscription adds no event to the feed, so a waiting poll has to check for it.
const SUBSCRIPTION_CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub struct PollOptions {
    pub watch: v1::WatchRequest,
    /// How long to wait if there are no events.
    pub wait: Duration,
    pub limit: usize,
    /// The reading instance, as named in the query.
    pub instance: Option<String>,
}

pub struct PollResult {
    pub events: Vec<v1::Event>,
    /// The response is complete up to this revision.
    pub up_to: u64,
    pub at: Time,
    /// The digest of the subscription.
    pub subscription: String,
    /// The signed form of `up_to`.
    pub checkpoint: String,
}

pub(super) async fn poll_events(
    call: &ApiCall,
    view: &FeedView,
    options: PollOptions,
) -> Result<PollResult, CallError> {
    let context = &call.context;
    let _permit = call.stream_permit()?;
    let (after, deadline) = (options.watch.after_revision, Instant::now() + options.wait);
    let mut revisions = context.feed_batches.watch_revisions();
    let mut linearized = context.shared_read.read().await?;
    check_cursor(call, view, after, &linearized.state).await?;
    let subscribed = view.visible_events(&linearized.state)?.subscription();
    let is_unchanged =
        |state: &State| view.visible_events(state).is_ok_and(|it| it.subscription() == subscribed);
    loop {
        // Mark the revision as seen before reading the state, so that an event in between wakes the loop again.
        revisions.borrow_and_update();
        let (events, up_to) = events_after(&linearized.state, view, after, options.limit)?;
        if !events.is_empty() || !is_unchanged(&linearized.state) || Instant::now() >= deadline {
            call.caller.check_token_valid(&context.consensus.local(), call.now())?;
            if !events.is_empty()
                && let Some(consumer) = view.delivery_consumer()
            {
                context.feed_batches.record_delivery(consumer, up_to).await?;
            }
            let checkpoint = super::checkpoint::sign_checkpoint(&context.keys, &linearized, up_to)?;
            let subscription = subscription_digest(&view.visible_events(&linearized.state)?.subscription());
            return Ok(PollResult { events, up_to, at: linearized.as_of, subscription, checkpoint });
        }
        let subscription_changed = async {
            while is_unchanged(&call.local_state()) {
                tokio::time::sleep(SUBSCRIPTION_CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            () = subscription_changed => linearized = context.shared_read.read().await?,
            changed = revisions.changed() => {
                changed.map_err(|_| CallError::ShuttingDown)?;
                let state = context.consensus.local();
                linearized = LinearizedState { as_of: state.now(), state };
            }
            () = tokio::time::sleep_until(deadline) => linearized = context.shared_read.read().await?,
            () = context.shutdown.cancelled() => return Err(CallError::ShuttingDown),
        }
    }
}

/// Returns the events after a revision, and the revision up to which they are complete.
fn events_after(
    state: &State,
    view: &FeedView,
    after: u64,
    limit: usize,
) -> Result<(Vec<v1::Event>, u64), CallError> {
    let visible = view.visible_events(state)?;
    if visible.needs_snapshot(state, after) {
        let starts_after = state.history_starts_after().max(visible.start_revision());
        return Err(CallError::HistoryGone { starts_after });
    }
    let mut previous = visible.last_revision_up_to(state, after);
    let mut events = Vec::new();
    for event in visible.events_after(state, after).take(limit) {
        events.push(visible.wire_event(event, previous));
        previous = event.revision;
    }
    let up_to = if events.len() == limit { previous } else { state.revision().max(after) };
    Ok((events, up_to))
}

/// Returns a signed checkpoint for the last revision of a stream.
pub(super) async fn get_checkpoint(
    call: &ApiCall,
    view: &FeedView,
) -> Result<v1::GetCheckpointResponse, CallError> {
    let linearized = call.context.shared_read.read().await?;
    let state = &linearized.state;
    let revision = view.visible_events(state)?.last_revision_up_to(state, state.revision());
    let checkpoint = super::checkpoint::sign_checkpoint(&call.context.keys, &linearized, revision)?;
    Ok(v1::GetCheckpointResponse { revision, checkpoint })
}

/// Returns a snapshot and the subscription's digest, for a reader that has lost its position.
pub async fn get_snapshot(call: &ApiCall, view: &FeedView) -> Result<(v1::Snapshot, String), CallError> {
    let state = call.current_state().await?;
    snapshot::check_revocations_complete(&state)?;
    let subscription = view.visible_events(&state)?.subscription();
    let snapshot = snapshot::build_snapshot(&state, &subscription);
    if let Some(consumer) = view.delivery_consumer() {
        call.context.feed_batches.record_delivery(consumer, snapshot.revision).await?;
    }
    Ok((snapshot, subscription_digest(&subscription)))
}

/// Lets a reader detect that its subscription changed between polls.
fn subscription_digest(subscription: &Subscription) -> String {
    // Keep this format: nodes of earlier releases hash the same text, as long as nothing is excluded.
    let Subscription { all, credentials, targets, excluded } = subscription;
    let mut text =
        format!("Subscription {{ all: {all}, credentials: {credentials:?}, targets: {targets:?} }}");
    text.extend(excluded.iter().map(|name| format!(" {name}")));
    hex::encode(&Sha256::digest(text)[..8])
}
