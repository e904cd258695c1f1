//! Key rings with signers and verifiers. Each instance keeps its own copy of a ring, installs a new copy some time
//! after reading it, and only then acknowledges.

use std::sync::Arc;

use async_trait::async_trait;
use cluster::sim::{SimNode, time};
use model::{
    State,
    command::{
        AcknowledgeEvents, Command, ConsumerAck, LiftRevocation, PutConsumer, PutCredential, PutTarget,
        Receipt, RecordDelivery, ReportReencryption,
    },
    evidence::AckBasis,
    feed::event::ReasonCode,
    name::{ConsumerName, CredentialName},
    resource::{
        consumer::{Channel, ConsumerSettings, Subscription},
        credential::{CredentialSettings, Strategy},
        key_ring::{KeyRingPolicy, KeyRole},
        target::ProviderProfile,
    },
    time::Span,
};
use provider_sdk::{
    ClosedSessions, Fault, InstallRequest, Login, PreflightIssue, Probe, Provider, Requirements,
    RetireRequest,
};

use crate::{
    check::RingCopy,
    member::any_node,
    rng::SeededRng,
    secrets::{login, secret_of},
    setup::{self, parsed},
    world::World,
};

/// The numbers of the credentials: a key that signs, one that is also published as a JWKS, and one that encrypts data.
const SESSION_KEY: u64 = 100;
const JWKS_KEY: u64 = 101;
const DATA_KEY: u64 = 102;
const TARGET: &str = "keys";

/// The credential, name, role and number of instances of each consumer. `late` registers while keys are rotating.
const CONSUMERS: [(u64, &str, KeyRole, u32); 8] = [
    (SESSION_KEY, "web", KeyRole::Both, 2),
    (SESSION_KEY, "proxy", KeyRole::Verifier, 1),
    (SESSION_KEY, "late", KeyRole::Verifier, 1),
    (JWKS_KEY, "login", KeyRole::Signer, 1),
    (JWKS_KEY, "api", KeyRole::Verifier, 2),
    (JWKS_KEY, "late-api", KeyRole::Verifier, 1),
    (DATA_KEY, "documents", KeyRole::Both, 1),
    (DATA_KEY, "reports", KeyRole::Both, 1),
];

/// Returns the commands that declare the key rings.
pub(crate) fn commands(rng: &mut SeededRng) -> Vec<Command> {
    let mut target =
        PutTarget { name: parsed(TARGET), admin: None, break_glass_roles: Vec::new(), ..setup::target() };
    target.set_profile(ProviderProfile { has_key_ring: true, ..Default::default() });
    let mut commands = vec![target.into()];
    for number in [SESSION_KEY, JWKS_KEY, DATA_KEY] {
        let policy = KeyRingPolicy {
            token_lifetime: Span::seconds(rng.number(1..=5)),
            jwks_max_age: (number == JWKS_KEY).then(|| Span::seconds(rng.number(1..=5))),
            encrypts_data: number == DATA_KEY,
        };
        let credential = PutCredential {
            target: parsed(TARGET),
            strategy: Strategy::Overlapping { username: format!("key_{number}") },
            stores: Vec::new(),
            settings: CredentialSettings { key_ring: Some(Box::new(policy)), ..Default::default() },
            ..setup::credential(number, None)
        };
        commands.extend([credential.into(), setup::schedule(number, rng).into()]);
    }
    commands
}

pub(crate) fn spawn_consumers(world: &Arc<World>, seed: u64) {
    let mut streams = (100..).map(|stream| SeededRng::new(seed, stream));
    for (number, name, role, instances) in CONSUMERS {
        for (index, rng) in (0..instances).zip(&mut streams) {
            let instance = KeyInstance {
                credential: setup::credential_name(number),
                consumer: parsed(name),
                name: format!("{name}-{index}"),
                role,
                instances,
                rng,
                acknowledged: None,
            };
            time::spawn(instance.run(Arc::clone(world)));
        }
    }
}

/// Returns the commands that lift every hold, because a rotation waits while its new key is on hold.
pub(crate) fn lift_holds(state: &State) -> impl Iterator<Item = Command> {
    let holds =
        state.revocations().values().filter(|row| row.code == ReasonCode::Hold && row.lifted.is_none());
    holds.map(|row| LiftRevocation { id: row.id, reason: "the end".into() }.into())
}

struct KeyInstance {
    credential: CredentialName,
    consumer: ConsumerName,
    name: String,
    role: KeyRole,
    instances: u32,
    rng: SeededRng,
    /// The last revision that it has acknowledged. `None` until it has a ring.
    acknowledged: Option<u64>,
}

impl KeyInstance {
    async fn run(mut self, world: Arc<World>) {
        if self.name.starts_with("late") {
            time::sleep(self.rng.millis(10_000..=60_000)).await;
        }
        while !world.is_over() {
            time::sleep(self.rng.millis(100..=900)).await;
            if !world.have_faults_ended() && self.rng.permille(8) {
                // The application keeps signing and verifying with the keys that it has.
                world.record_fault("key-consumer-cut-off");
                time::sleep(self.rng.millis(2_000..=25_000)).await;
            }
            if let Some(node) = any_node(&world.members, &mut self.rng) {
                self.follow_feed(&world, &node).await;
            }
        }
    }

    /// Returns `None` if a request has failed. The next round repeats it.
    async fn follow_feed(&mut self, world: &World, node: &SimNode) -> Option<()> {
        let state = node.local_state();
        let Some(consumer) = state.consumers().get(&self.consumer) else {
            return self.propose(node, self.registration()).await;
        };
        let after = self.acknowledged.unwrap_or(consumer.since);
        let last = state.events_for_consumer(consumer, after).last().map(|event| event.revision);
        if last.is_none() && self.acknowledged.is_some() {
            return self.reencrypt(world, node, &state).await;
        }
        let ring = RingCopy::read(&*node.read().await.ok()?, &self.credential)?;
        time::sleep(self.rng.millis(0..=800)).await;
        world.trace.line(format_args!("{} installs {ring:?}", self.name));
        world.checker.on_ring_installed(&self.credential, &self.consumer, &self.name, self.role, ring);
        if let Some(last) = last {
            self.propose(node, RecordDelivery { upto: [(self.consumer.clone(), last)].into() }).await?;
            let ack = ConsumerAck {
                basis: AckBasis::Unstated,
                consumer: self.consumer.clone(),
                receipt: Receipt::Enforced,
                ranges: vec![(after + 1, last)],
            };
            self.propose(node, AcknowledgeEvents { acks: vec![ack], instances: vec![self.name.clone()] })
                .await?;
        }
        self.acknowledged = last.or(Some(after));
        Some(())
    }

    /// Now and then, re-encrypts the instance's data if a rotation is waiting for that.
    async fn reencrypt(&mut self, world: &World, node: &SimNode, state: &State) -> Option<()> {
        let rotation =
            state.credentials().get(&self.credential).and_then(|row| state.rotations().get(&row.rotation?));
        let is_awaited =
            rotation.is_some_and(|row| state.awaited_reencryption(row).any(|row| row.name == self.consumer));
        if !is_awaited || self.rng.permille(850) {
            return Some(());
        }
        let version = world.checker.on_reencrypted(&self.credential, &self.name)?;
        let (credential, consumer) = (self.credential.clone(), Some(self.consumer.clone()));
        self.propose(node, ReportReencryption { credential, version, consumer, reason: String::new() }).await
    }

    fn registration(&self) -> PutConsumer {
        PutConsumer {
            name: self.consumer.clone(),
            owner: "keys team".into(),
            subscription: Subscription {
                credentials: [self.credential.clone()].into(),
                ..Default::default()
            },
            required: true,
            instances: self.instances,
            channel: Channel::Feed,
            labels: Default::default(),
            silence: Default::default(),
            settings: ConsumerSettings { key_role: self.role, ..Default::default() },
        }
    }

    async fn propose(&self, node: &SimNode, command: impl Into<Command>) -> Option<()> {
        matches!(node.propose(self.name.as_str().into(), command.into()).await, Ok(Ok(_))).then_some(())
    }
}

/// A key has no server, so its steps change nothing outside the cluster.
pub(crate) struct KeyProvider(pub(crate) Arc<State>);

#[async_trait]
impl Provider for KeyProvider {
    async fn check(&self, _: Requirements<'_>) -> Result<Vec<PreflightIssue>, Fault> {
        Ok(Vec::new())
    }

    async fn probe(&self, key: &Login) -> Probe {
        let mut live = self.0.versions().values().filter(|version| version.state.is_live()).filter_map(login);
        if live.any(|(_, secret)| secret == secret_of(key)) {
            Probe::Live
        } else {
            Probe::Refused("unknown key".to_owned())
        }
    }

    async fn install(&self, _: &InstallRequest<'_>) -> Result<String, Fault> {
        Ok(String::new())
    }

    async fn retire(&self, _: &RetireRequest<'_>) -> Result<String, Fault> {
        Ok(String::new())
    }

    async fn sever(&self, _: &RetireRequest<'_>) -> Result<ClosedSessions, Fault> {
        Ok(0.into())
    }
}
