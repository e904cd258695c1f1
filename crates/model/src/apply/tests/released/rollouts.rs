//! Not a module of this crate: `record.sh` adds it to the tests of 0.5.0, the last release whose rollouts take turns.
//! It walks randomly through rollouts of two credentials, so that the histories fix far more combinations of holds,
//! aborts, revocations and failed instances than the release's own tests have.

use std::collections::BTreeMap;

use super::{
    Machine,
    machine::{adopt, alternating, consumer, credential, overlapping, revoke, schedule, single},
    name,
};
use crate::{
    caps,
    command::{
        AbortRotation, AcknowledgeEvents, Command, ConsumerAck, LiftRevocation, PutConsumer, PutCredential,
        RaiseLevel, Receipt, RemoveInstance, ReportInstance, TakeTurn, TriggerSchedule, WaiveReceipt,
    },
    feed::event::{ReasonCode, RevocationSubject},
    level::Level,
    name::RevocationId,
    process::attempt::Job,
    resource::credential::{Credential, Strategy},
    time::Span,
};

/// How many histories each feature level gets.
const HISTORIES: [(Level, u64); 3] = [(Level::THIRD, 10), (Level::FOURTH, 25), (Level::FIFTH, 115)];
const MOVES_PER_HISTORY: usize = 60;
const INSTANCES: [&str; 9] = ["a", "b", "c", "d", "e", "f", "g", "h", "i"];
/// Each must occur this often while an instance holds a turn.
const SITUATIONS: [&str; 9] =
    ["turn refused", "failure", "hold", "lift", "revocation", "abort", "departure", "arrival", "timeout"];
const MIN_OCCURRENCES: usize = 10;

#[test]
fn write_rollout_histories() {
    let (mut histories, mut seen) = (Vec::new(), BTreeMap::<&str, usize>::new());
    for (level, count) in HISTORIES {
        for seed in 0..count {
            let mut walk = RandomWalk::start(level, 1_000 * u64::from(level.0) + seed);
            for _ in 0..MOVES_PER_HISTORY {
                let has_turn = !walk.machine.consumer("edge").turns.is_empty();
                if let Some(situation) = walk.take_step().filter(|_| has_turn) {
                    *seen.entry(situation).or_default() += 1;
                }
            }
            histories.push(walk.machine.sent.clone());
        }
    }
    println!("{seen:?}");
    for situation in SITUATIONS {
        assert!(seen.get(situation).is_some_and(|count| *count >= MIN_OCCURRENCES), "{situation}: {seen:?}");
    }
    crate::recorder::save(&histories, "ROLLOUT_HISTORIES");
}

struct RandomWalk {
    machine: Machine,
    random: u64,
    /// One more than run at the start, so that a replacement can arrive.
    instance_count: usize,
    holds: Vec<RevocationId>,
    delivered: u64,
}

impl RandomWalk {
    fn start(level: Level, seed: u64) -> Self {
        let strategies = [alternating(), alternating(), overlapping(), alternating(), single()];
        let machine = Machine::with_credential(strategies[seed as usize % strategies.len()].clone());
        let mut walk = Self { machine, random: seed, instance_count: 0, holds: Vec::new(), delivered: 0 };
        let running = walk.pick(&[2, 2, 2, 3, 3, 8]);
        walk.instance_count = running + 1;
        let declared = walk.pick(&[0, running as u32]);
        walk.machine.ok(RaiseLevel { to: level });
        let strategy = Strategy::Overlapping { username: "billing".into() };
        walk.machine
            .ok(PutCredential { adopt: Some(adopt(&strategy)), ..credential("billing-db", strategy) });
        walk.machine.ok(schedule("billing", "billing-db"));
        walk.machine.ok(PutConsumer { instances: declared, ..consumer("edge", true) });
        for instance in &INSTANCES[..running] {
            walk.connect(instance);
        }
        walk.machine.trigger();
        walk.work();
        walk
    }

    /// Makes one random move, and names it if it was accepted and is one of [`SITUATIONS`].
    fn take_step(&mut self) -> Option<&'static str> {
        let instance = self.pick(&INSTANCES[..self.instance_count]);
        let credential = self.pick_credential();
        let (is_accepted, situation) = match self.below(100) {
            0..24 => (!self.take_turn(instance), "turn refused"),
            24..46 => (self.acknowledge(instance, Receipt::Enforced), ""),
            46..53 => (self.acknowledge(instance, Receipt::Failed { detail: "exited".into() }), "failure"),
            53..67 => (self.work(), ""),
            67..73 => {
                let schedule = self.pick(&["nightly", "nightly", "billing"]);
                (self.send(TriggerSchedule { name: name(schedule) }) && self.work(), "")
            }
            73..78 => (self.connect(instance), "arrival"),
            78..81 => {
                (self.send(RemoveInstance { consumer: name("edge"), instance: instance.into() }), "departure")
            }
            81..85 => (self.revoke(&credential, ReasonCode::Hold), "hold"),
            85..90 => {
                let id = self.holds.pop()?;
                (self.send(LiftRevocation { id, reason: "false alarm".into() }), "lift")
            }
            90..92 => (self.revoke(&credential, ReasonCode::KeyCompromise), "revocation"),
            92..95 => (self.send(AbortRotation { id: credential.rotation?, reason: "slow".into() }), "abort"),
            95..96 => {
                let (revision, reason) = (self.pick_revision(), "it is being replaced".to_owned());
                (self.send(WaiveReceipt { consumer: name("edge"), revision, reason, lasts: Span(0) }), "")
            }
            _ => (self.wait(), "timeout"),
        };
        is_accepted.then_some(situation)
    }

    /// Performs the pending steps of the rotations, sometimes not all of them.
    fn work(&mut self) -> bool {
        let limit = self.pick(&[1, 2, 8, 8, 8]);
        let open = Vec::from_iter(self.machine.state.credentials().values().filter_map(|it| it.rotation));
        for id in open {
            for _ in 0..limit {
                let Some((step, _)) = self.machine.state.pending_step(Job::Rotation(id)) else { break };
                self.machine.perform(id, &[step]);
            }
        }
        true
    }

    fn take_turn(&mut self, instance: &str) -> bool {
        let revision = self.pick_revision();
        self.send(TakeTurn { consumer: name("edge"), instance: instance.into(), revision });
        self.machine.consumer("edge").turns.contains_key(instance)
    }

    /// Usually comes from an instance that holds a turn, if there is one.
    fn acknowledge(&mut self, instance: &str, receipt: Receipt) -> bool {
        let holder = self.machine.consumer("edge").turns.keys().next().cloned();
        let instance = holder.filter(|_| self.below(3) > 0).unwrap_or_else(|| instance.to_owned());
        let last = self.pick_revision();
        let ranges = vec![(self.pick(&[1, last]), last)];
        let ack = ConsumerAck { basis: Default::default(), consumer: name("edge"), receipt, ranges };
        self.send(AcknowledgeEvents { acks: vec![ack], instances: vec![instance] })
    }

    fn connect(&mut self, instance: &str) -> bool {
        let credentials = if self.below(8) == 0 { vec![name("orders-db")] } else { Vec::new() };
        self.send(ReportInstance { consumer: name("edge"), instance: instance.into(), credentials })
    }

    /// Revokes or holds the newest version, the one before it, or the whole credential.
    fn revoke(&mut self, credential: &Credential, code: ReasonCode) -> bool {
        let newest = credential.current.unwrap_or(1);
        let subject = match self.below(6) {
            0 if code == ReasonCode::Hold => RevocationSubject::Credential(credential.name.clone()),
            1 => RevocationSubject::Version(credential.name.clone(), newest.saturating_sub(1).max(1)),
            _ => RevocationSubject::Version(credential.name.clone(), newest),
        };
        let is_accepted = self.send(revoke(subject, code));
        if is_accepted && code == ReasonCode::Hold {
            self.holds.extend(self.machine.state.revocations().values().last().map(|it| it.id));
        }
        is_accepted
    }

    /// Lets a turn time out. Most instances stay connected meanwhile, and the others vanish.
    fn wait(&mut self) -> bool {
        let is_long = self.below(6) == 0;
        for _ in 0..2 {
            self.machine.wait(if is_long { Span::minutes(31) } else { Span(caps::TURN_TIMEOUT.0 / 2 + 1) });
            let running =
                Vec::from_iter(self.machine.state.running_instances(&name("edge")).map(str::to_owned));
            for instance in running {
                if self.below(4) > 0 {
                    self.connect(&instance);
                }
            }
        }
        true
    }

    /// Delivers the events so far, and then sends the command. Returns whether it was accepted.
    fn send(&mut self, command: impl Into<Command>) -> bool {
        if self.delivered < self.machine.state.revision() {
            self.delivered = self.machine.state.revision();
            self.machine.deliver("edge");
        }
        self.machine.send("edge", command).is_ok()
    }

    fn pick_credential(&mut self) -> Credential {
        let credential = self.pick(&["orders-db", "orders-db", "orders-db", "billing-db"]);
        self.machine.state.credentials().get(&name(credential)).unwrap().clone()
    }

    /// Usually the newest event.
    fn pick_revision(&mut self) -> u64 {
        let age = self.pick(&[0, 0, 0, 0, 1, 2]);
        self.machine.state.revision().saturating_sub(age).max(1)
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    /// A linear congruential generator, because the model has no source of random numbers.
    fn below(&mut self, limit: usize) -> usize {
        self.random =
            self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) as usize % limit
    }
}
