//! A simulated consumer. It fetches events from any available node, and acknowledges them with the same commands as the
//! feed service.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use cluster::sim::{SimNode, time};
use model::{
    command::{AcknowledgeEvents, ConsumerAck, Receipt, RecordDelivery},
    evidence::AckBasis,
    feed::event::EventSubject,
    name::ConsumerName,
};

use crate::check::Checker;
use crate::member::any_node;
use crate::rng::SeededRng;
use crate::setup::CONSUMERS;
use crate::world::World;

/// Maximum events per delivery.
const MAX_EVENTS_PER_DELIVERY: usize = 8;

pub(crate) struct SimConsumer {
    pub(crate) name: ConsumerName,
    pub(crate) is_offline: Arc<AtomicBool>,
    pub(crate) rng: SeededRng,
    pub(crate) checker: Checker,
    /// The last revision delivered to it. `None` until it knows its starting revision.
    pub(crate) cursor: Option<u64>,
    /// The revisions that it has not yet acknowledged as enforced.
    pub(crate) unenforced: BTreeSet<u64>,
}

impl SimConsumer {
    /// Runs until the world ends.
    pub(crate) async fn run(mut self, world: Arc<World>) {
        while !world.is_over() {
            let pause = self.rng.millis(100..=900);
            time::sleep(pause).await;
            if self.is_offline.load(Ordering::Relaxed) {
                continue;
            }
            let Some(node) = any_node(&world.members, &mut self.rng) else { continue };
            self.fetch_events(&node).await;
            self.acknowledge_some(&node).await;
        }
    }

    /// Fetches new events; the delivery is committed before they are returned.
    async fn fetch_events(&mut self, node: &SimNode) {
        let state = node.local_state();
        let Some(consumer) = state.consumers().get(&self.name) else { return };
        let cursor = *self.cursor.get_or_insert(consumer.since);
        let revisions: Vec<u64> = state
            .events_for_consumer(consumer, cursor)
            .take(MAX_EVENTS_PER_DELIVERY)
            .map(|event| event.revision)
            .collect();
        let Some(last) = revisions.last().copied() else { return };
        let deliver = RecordDelivery { upto: BTreeMap::from([(self.name.clone(), last)]) };
        let Ok(Ok(_)) = node.propose("system".into(), deliver.into()).await else { return };
        self.checker.check_delivery(self.name.as_str(), cursor, &revisions);
        self.cursor = Some(last);
        self.unenforced.extend(&revisions);
        let ranges = revisions.iter().map(|revision| (*revision, *revision)).collect();
        self.send_receipt(node, Receipt::Received, ranges).await;
    }

    /// Acknowledges some events as enforced, in random order, and occasionally reports one as failed.
    async fn acknowledge_some(&mut self, node: &SimNode) {
        let mut chosen: Vec<u64> = Vec::new();
        for revision in &self.unenforced {
            if self.rng.permille(600) {
                chosen.push(*revision);
            }
        }
        if chosen.is_empty() {
            return;
        }
        if self.rng.permille(50) {
            let detail = "not today".to_owned();
            self.send_receipt(node, Receipt::Failed { detail }, vec![(chosen[0], chosen[0])]).await;
            return;
        }
        self.switch_logins(&chosen);
        let ranges = chosen.iter().map(|revision| (*revision, *revision)).collect();
        if self.send_receipt(node, Receipt::Enforced, ranges).await {
            self.unenforced.retain(|revision| !chosen.contains(revision));
        }
        // A repeat does no harm.
        if self.rng.permille(100) {
            self.send_receipt(node, Receipt::Enforced, vec![(chosen[0], chosen[0])]).await;
        }
    }

    /// Switches to the current values of the credentials that these events are about. Only the required consumer's logins are
    /// checked, because rotations wait for no other.
    fn switch_logins(&self, revisions: &[u64]) {
        if self.name.as_str() != CONSUMERS[0] {
            return;
        }
        let state = self.checker.reference();
        for event in revisions.iter().filter_map(|revision| state.events().get(revision)) {
            if let EventSubject::Version { credential, .. } = &event.about {
                self.checker.on_consumer_switched(credential);
            }
        }
    }

    async fn send_receipt(&self, node: &SimNode, receipt: Receipt, ranges: Vec<(u64, u64)>) -> bool {
        let ack = ConsumerAck { basis: AckBasis::Unstated, consumer: self.name.clone(), receipt, ranges };
        let command = AcknowledgeEvents { acks: vec![ack], instances: Vec::new() };
        let response = node.propose(self.name.to_string().into(), command.into()).await;
        matches!(response, Ok(Ok(_)))
    }
}

/// How long a consumer may stay offline.
pub(crate) const ABSENCE_MS: std::ops::RangeInclusive<u64> = 2_000..=30_000;

/// Takes a consumer offline for `pause`.
pub(crate) fn take_offline(is_offline: &Arc<AtomicBool>, pause: Duration) {
    is_offline.store(true, Ordering::Relaxed);
    let is_offline = Arc::clone(is_offline);
    time::spawn(async move {
        time::sleep(pause).await;
        is_offline.store(false, Ordering::Relaxed);
    });
}
