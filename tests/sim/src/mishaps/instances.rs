//! A service whose two instances restart for each new login, and take turns as `revolve exec` does.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use cluster::sim::{SimNode, time};
use model::{
    State,
    command::{AcknowledgeEvents, Command, ConsumerAck, Receipt, RecordDelivery, ReportInstance, TakeTurn},
    evidence::AckBasis,
    feed::{
        event::{EventKind, EventSubject},
        turn::SwitchPermission,
    },
    name::ConsumerName,
    outcome::CommandEffect,
};

use super::{LOGIN, current_version};
use crate::{check::Invariant, member::any_node, rng::SeededRng, setup::parsed, trace::lock, world::World};

pub(super) const CONSUMER: &str = "service";
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Clone, Default)]
pub(super) struct SharedService(Arc<Mutex<ServiceState>>);

#[derive(Default)]
struct ServiceState {
    /// Until then, the second instance fails when it starts.
    broken_until: Duration,
    /// The second instance has failed, and the cluster has confirmed its report.
    is_second_down: bool,
}

impl SharedService {
    pub(super) fn break_second_instance(&self, world: &World, duration: Duration) {
        let broken_until = &mut lock(&self.0).broken_until;
        if *broken_until <= time::elapsed() {
            world.record_fault("instance-broken");
            *broken_until = time::elapsed() + duration;
        }
    }
}

pub(super) fn spawn(world: &Arc<World>, seed: u64) -> SharedService {
    let service = SharedService::default();
    for number in [1, 2] {
        let instance = SimInstance {
            name: format!("instance-{number}"),
            is_second: number == 2,
            world: Arc::clone(world),
            service: service.clone(),
            version: None,
            enforced: 0,
        };
        time::spawn(instance.run(SeededRng::new(seed, 70 + number)));
    }
    service
}

struct SimInstance {
    name: String,
    is_second: bool,
    world: Arc<World>,
    service: SharedService,
    /// `None` while it is down.
    version: Option<u32>,
    /// The last revision that it has acknowledged.
    enforced: u64,
}

impl SimInstance {
    async fn run(mut self, mut rng: SeededRng) {
        let mut next_report = Duration::ZERO;
        while !self.world.is_over() {
            time::sleep(rng.millis(300..=1_500)).await;
            let Some(node) = any_node(&self.world.members, &mut rng) else { continue };
            let report =
                ReportInstance { consumer: consumer(), instance: self.name.clone(), credentials: Vec::new() };
            if next_report <= time::elapsed() && propose(&node, report.into()).await.is_some() {
                next_report = time::elapsed() + REPORT_INTERVAL;
            }
            self.follow(&node).await;
        }
    }

    /// Returns `None` if it has to try again later.
    async fn follow(&mut self, node: &SimNode) -> Option<()> {
        let state = self.world.checker.reference();
        let row = state.consumers().get(&consumer())?;
        let last = state.events_for_consumer(row, self.enforced).last()?.revision;
        let wanted = current_version(&state, LOGIN)?.number;
        let is_down = self.is_second && lock(&self.service.0).is_second_down;
        if is_down && self.is_broken() {
            return None;
        }
        propose(node, RecordDelivery { upto: BTreeMap::from([(consumer(), last)]) }.into()).await?;
        if self.version != Some(wanted) {
            let revision = announcement_of(&state, wanted)?;
            if self.version.is_some() {
                self.take_turn(node, revision).await?;
                self.check_restart();
            }
            if self.is_broken() {
                self.version = None;
                let failed = Receipt::Failed { detail: "it has exited".to_owned() };
                self.acknowledge(node, failed, (revision, revision)).await?;
                lock(&self.service.0).is_second_down = true;
                return None;
            }
            self.version = Some(wanted);
            lock(&self.service.0).is_second_down &= !self.is_second;
        }
        self.acknowledge(node, Receipt::Enforced, (self.enforced + 1, last)).await?;
        self.enforced = last;
        Some(())
    }

    fn is_broken(&self) -> bool {
        self.is_second
            && !self.world.have_faults_ended()
            && time::elapsed() < lock(&self.service.0).broken_until
    }

    async fn take_turn(&self, node: &SimNode, revision: u64) -> Option<()> {
        let state = self.world.checker.reference();
        match state.switch_permission(state.consumers().get(&consumer())?, &self.name, revision) {
            SwitchPermission::Now => Some(()),
            SwitchPermission::Later => {
                if lock(&self.service.0).is_second_down {
                    self.world.checker.count_situation("rollout-halts");
                }
                None
            }
            SwitchPermission::WithTurn => {
                let turn = TakeTurn { consumer: consumer(), instance: self.name.clone(), revision };
                propose(node, turn.into()).await?;
                let state = self.world.checker.reference();
                let permission =
                    state.switch_permission(state.consumers().get(&consumer())?, &self.name, revision);
                (permission == SwitchPermission::Now).then_some(())
            }
        }
    }

    /// The last healthy instance restarts only if its login was revoked.
    fn check_restart(&self) {
        let state = self.world.checker.reference();
        let own = self.version.and_then(|number| state.versions().get(&(parsed(LOGIN), number)));
        if !self.is_second && lock(&self.service.0).is_second_down && own.is_some_and(|it| it.state.is_live())
        {
            let detail =
                format!("`{}` restarts with version {:?} while the other is down", self.name, self.version);
            self.world.checker.fail(Invariant::RolloutsKeepCapacity, detail);
        }
    }

    async fn acknowledge(
        &self,
        node: &SimNode,
        receipt: Receipt,
        range: (u64, u64),
    ) -> Option<CommandEffect> {
        let ack =
            ConsumerAck { basis: AckBasis::Unstated, consumer: consumer(), receipt, ranges: vec![range] };
        propose(node, AcknowledgeEvents { acks: vec![ack], instances: vec![self.name.clone()] }.into()).await
    }
}

/// The latest event that asks for this version.
fn announcement_of(state: &State, number: u32) -> Option<u64> {
    let subject = EventSubject::Version { credential: parsed(LOGIN), version: number };
    let mut events = state.events().values().rev();
    events
        .find(|event| event.about == subject && event.kind != EventKind::CredentialRevoked)
        .map(|it| it.revision)
}

fn consumer() -> ConsumerName {
    parsed(CONSUMER)
}

async fn propose(node: &SimNode, command: Command) -> Option<CommandEffect> {
    node.propose(CONSUMER.into(), command).await.ok()?.ok()
}
