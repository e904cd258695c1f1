//! The remote worker's side of a connection to one node.

use std::{future::poll_fn, pin::pin, sync::Arc, task::Poll, time::Duration};

use futures::{Stream, StreamExt as _, stream::FuturesUnordered};
use provider_sdk::Fault;
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, MissedTickBehavior, interval, timeout_at},
};

use super::{
    HEARTBEAT_INTERVAL, Payload, SILENCE_TIMEOUT, ToNode, ToWorker,
    call::{ProviderCall, encode_failure},
    millis,
};
use crate::{StepTools, thread_pool};

/// Executes a node's calls until it disconnects or times out. Calls still in progress are then abandoned.
pub async fn serve_node(
    tools: Arc<dyn StepTools>,
    incoming: impl Stream<Item = ToWorker>,
    outgoing: mpsc::Sender<ToNode>,
) {
    let (mut incoming, mut running) = (pin!(incoming), FuturesUnordered::new());
    let epoch = Instant::now();
    let to_instant = |clock_ms| epoch.checked_add(Duration::from_millis(clock_ms)).unwrap_or(epoch);
    let (trusted_until_sender, trusted_until) = watch::channel(epoch + SILENCE_TIMEOUT);
    let mut heartbeats = interval(HEARTBEAT_INTERVAL);
    heartbeats.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while Instant::now() < *trusted_until.borrow() {
        tokio::select! {
            biased;
            _ = heartbeats.tick() => {
                if outgoing.try_send(ToNode::Heartbeat { clock_ms: millis(epoch.elapsed()) }).is_err() {
                    return;
                }
            }
            Some((id, payload)) = running.next() => {
                if outgoing.try_send(ToNode::Response { id, payload }).is_err() {
                    return;
                }
            }
            message = incoming.next() => match message {
                None => return,
                Some(ToWorker::HeartbeatAck { clock_ms }) => {
                    trusted_until_sender.send_replace(to_instant(clock_ms).min(Instant::now()) + SILENCE_TIMEOUT);
                }
                Some(ToWorker::Call { id, deadline_ms, payload }) => {
                    let result = execute_fenced(payload, Arc::clone(&tools), to_instant(deadline_ms), trusted_until.clone());
                    running.push(async move { (id, result.await.unwrap_or_else(encode_failure)) });
                }
            },
        }
    }
}

async fn execute_fenced(
    call: Payload,
    tools: Arc<dyn StepTools>,
    deadline: Instant,
    trusted_until: watch::Receiver<Instant>,
) -> Result<Payload, Fault> {
    let call = ProviderCall::read(&call)?;
    let deadline_fault = || Fault::response_lost("the worker was not done in time, and has given up");
    thread_pool::run(call.secrets(), async move {
        let mut work = pin!(call.execute(&*tools));
        // A suspended process resumes before its timers fire, so check the clock on every poll.
        let fenced = poll_fn(|context| {
            let is_late = Instant::now() >= deadline.min(*trusted_until.borrow());
            if is_late { Poll::Ready(Err(deadline_fault())) } else { work.as_mut().poll(context) }
        });
        timeout_at(deadline, fenced).await.unwrap_or_else(|_| Err(deadline_fault()))
    })
    .await?
}
