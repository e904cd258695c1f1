//! Instances of consumers: which of them a rotation waits for, their turns, and what halts a rollout.

use super::{
    Machine,
    findings::findings_of,
    machine::{consumer, revoke, schedule},
    name,
};
use crate::{
    caps,
    command::{
        AbortRotation, AcknowledgeEvents, ConsumerAck, LiftRevocation, PutConsumer, RaiseLevel, Receipt,
        ReleaseCredential, RemoveInstance, ReportInstance, TakeTurn, WaiveReceipt,
    },
    feed::{
        event::{ReasonCode, RevocationSubject},
        turn::SwitchPermission,
    },
    finding::Kind,
    level::Level,
    name::{CredentialName, RevocationId, RotationId},
    process::{attempt::Step, rotation::RotationStage},
    refusal::Code,
    resource::schedule::OverlapEndAction,
    time::Span,
};

/// A rotation of two users whose new version was announced to the consumer `edge`.
pub(super) struct Rollout {
    pub(super) machine: Machine,
    pub(super) id: RotationId,
}

impl Rollout {
    pub(super) fn start(declared: u32, running: &[&str]) -> Self {
        Self::start_with(Machine::alternating(), Level::NEWEST, declared, running)
    }

    /// With the rules of feature level 5.
    pub(super) fn with_turns(declared: u32, running: &[&str]) -> Self {
        Self::start_with(Machine::alternating(), Level::FIFTH, declared, running)
    }

    pub(super) fn start_with(mut machine: Machine, level: Level, declared: u32, running: &[&str]) -> Self {
        machine.ok(RaiseLevel { to: level });
        machine.ok(PutConsumer { instances: declared, ..consumer("edge", true) });
        let id = machine.trigger();
        let mut rollout = Self { machine, id };
        for instance in running {
            rollout.connect(instance);
        }
        rollout.machine.perform(id, &[Step::Prepare, Step::Install, Step::Verify, Step::Publish]);
        rollout.machine.deliver("edge");
        rollout
    }

    pub(super) fn revision(&self) -> u64 {
        self.machine.rotation(self.id).published_revision.unwrap()
    }

    pub(super) fn connect(&mut self, instance: &str) {
        self.connect_for(instance, Vec::new());
    }

    fn connect_for(&mut self, instance: &str, credentials: Vec<CredentialName>) {
        self.machine.ok(ReportInstance { consumer: name("edge"), instance: instance.into(), credentials });
    }

    pub(super) fn leave(&mut self, instance: &str) {
        self.machine.ok(RemoveInstance { consumer: name("edge"), instance: instance.into() });
    }

    /// Revokes a version, and delivers its replacement.
    fn revoke(&mut self, version: u32) {
        let subject = RevocationSubject::Version(name("orders-db"), version);
        self.machine.ok(revoke(subject, ReasonCode::KeyCompromise));
        self.id = self.machine.credential().rotation.unwrap();
        self.machine.run(self.id);
        self.machine.deliver("edge");
    }

    fn send_receipt(&mut self, instance: &str, receipt: Receipt) {
        self.send_receipt_for((1, self.revision()), instance, receipt);
    }

    fn send_receipt_for(&mut self, range: (u64, u64), instance: &str, receipt: Receipt) {
        let answer =
            ConsumerAck { basis: Default::default(), consumer: name("edge"), receipt, ranges: vec![range] };
        self.machine
            .ok_by("edge", AcknowledgeEvents { acks: vec![answer], instances: vec![instance.into()] });
    }

    pub(super) fn enforce(&mut self, instance: &str) {
        self.send_receipt(instance, Receipt::Enforced);
    }

    pub(super) fn fail(&mut self, instance: &str) {
        self.send_receipt(instance, Receipt::Failed { detail: "exited with 1".into() });
    }

    pub(super) fn gets_turn(&mut self, instance: &str, revision: u64) -> bool {
        self.machine.ok(TakeTurn { consumer: name("edge"), instance: instance.into(), revision });
        self.machine.state.switch_permission(&self.machine.consumer("edge"), instance, revision)
            == SwitchPermission::Now
    }

    pub(super) fn may_switch(&mut self, instance: &str) -> bool {
        self.gets_turn(instance, self.revision())
    }

    pub(super) fn is_acknowledged(&self) -> bool {
        self.machine.rotation(self.id).is_acknowledged
    }

    pub(super) fn halted(&self) -> Vec<String> {
        findings_of(&self.machine, Kind::RolloutHalted).into_iter().map(|finding| finding.text).collect()
    }
}

#[test]
fn every_running_instance_is_awaited_and_named_however_few_are_declared() {
    for declared in [0, 2] {
        let mut rollout = Rollout::start(declared, &["a", "b", "c", "d"]);
        rollout.enforce("a");
        rollout.enforce("b");
        assert!(!rollout.is_acknowledged());
        let pending = findings_of(&rollout.machine, Kind::ReceiptPending).remove(0).text;
        assert!(pending.contains("is waiting for instances `c`, `d`. Check that"), "{pending}");
        rollout.enforce("c");
        rollout.leave("d");
        assert!(rollout.is_acknowledged());
    }
}

#[test]
fn an_instance_is_awaited_only_for_the_credentials_that_it_follows() {
    let mut rollout = Rollout::start(0, &["a"]);
    let rotated = rollout.machine.rotation(rollout.id).credential.clone();
    rollout.connect_for("b", vec![rotated, name("other")]);
    rollout.connect_for("c", vec![name("other")]);
    rollout.enforce("a");
    assert!(!rollout.is_acknowledged());
    rollout.enforce("b");
    assert!(rollout.is_acknowledged());
}

#[test]
fn a_declared_instance_is_expected_unless_it_has_left_cleanly() {
    let mut rollout = Rollout::start(3, &["a", "b"]);
    rollout.leave("b");
    rollout.leave("b");
    rollout.enforce("a");
    assert!(!rollout.is_acknowledged(), "the third one was never seen, and leaving twice counts once");
    rollout.enforce("c");
    assert!(rollout.is_acknowledged());
}

#[test]
fn a_replacement_is_expected_like_the_instance_that_it_replaces() {
    let mut rollout = Rollout::with_turns(2, &["a", "b"]);
    rollout.leave("b");
    rollout.connect("c");
    rollout.enforce("a");
    rollout.machine.wait(caps::INSTANCE_TTL);
    assert_eq!(rollout.machine.state.running_instances(&name("edge")).count(), 0);
    assert!(!rollout.is_acknowledged(), "`c` has lost its connection, and may still run");
}

#[test]
fn an_undeclared_instance_that_vanishes_is_awaited_for_its_ttl_of_cluster_uptime() {
    let mut rollout = Rollout::with_turns(1, &["a", "b"]);
    rollout.enforce("a");
    rollout.machine.wait(Span(2 * caps::INSTANCE_TTL.0));
    assert!(!rollout.is_acknowledged(), "the cluster was down, so `b` could not connect");
    rollout.machine.wait(caps::INSTANCE_TTL);
    assert!(rollout.is_acknowledged());
}

#[test]
fn instances_switch_one_after_the_other_until_the_old_version_is_revoked() {
    let mut rollout = Rollout::start(3, &[]);
    let revision = rollout.revision();
    assert!(rollout.may_switch("a") && rollout.may_switch("a") && !rollout.may_switch("b"));
    rollout.enforce("a");
    assert!(rollout.may_switch("b") && !rollout.may_switch("c"));
    rollout.machine.ok(revoke(RevocationSubject::Version(name("orders-db"), 1), ReasonCode::KeyCompromise));
    assert!(rollout.gets_turn("c", revision));
}

#[test]
fn a_turn_expires_only_below_level_4() {
    for (level, expires) in [(Level::THIRD, true), (Level::FOURTH, false)] {
        let mut rollout = Rollout::start_with(Machine::alternating(), level, 2, &[]);
        assert!(rollout.may_switch("a"));
        rollout.machine.wait(Span(caps::TURN_TIMEOUT.0 + 1));
        assert_eq!((rollout.may_switch("b"), rollout.halted().is_empty()), (expires, expires));
    }
}

#[test]
fn a_failed_instance_halts_the_rollout_until_it_or_a_replacement_works() {
    for recovered in ["a", "replacement"] {
        let mut rollout = Rollout::with_turns(8, &["a", "b", "c", "d", "e", "f", "g", "h"]);
        assert!(rollout.may_switch("a"));
        rollout.fail("a");
        assert!(!rollout.may_switch("b"), "although two of eight may switch at once");
        let halted = rollout.halted().remove(0);
        assert!(
            halted.contains("Instance `a` of consumer `edge`") && halted.contains("exited with 1"),
            "{halted}"
        );
        rollout.enforce(recovered);
        assert!(rollout.may_switch("b") && rollout.halted().is_empty());
    }
}

#[test]
fn a_halted_rollout_keeps_the_old_login_even_if_the_policy_retires_it() {
    let mut machine = Machine::alternating();
    let mut retiring = schedule("nightly", "orders-db");
    retiring.policy.on_overlap_end = OverlapEndAction::Retire;
    machine.ok(retiring);
    let mut rollout = Rollout::start_with(machine, Level::NEWEST, 2, &["a", "b"]);
    rollout.fail("a");
    rollout.machine.wait(Span::hours(1));
    assert_eq!(rollout.machine.stage(rollout.id), RotationStage::Quarantined);
    assert!(!rollout.may_switch("b"));
}

#[test]
fn a_crash_after_the_last_acknowledgement_holds_the_old_login_until_it_is_waived() {
    let mut rollout = Rollout::start(1, &["a"]);
    rollout.enforce("a");
    rollout.fail("a");
    assert!(!rollout.is_acknowledged() && rollout.halted().len() == 1);
    let (revision, reason) = (rollout.revision(), "it crashed for another reason".to_owned());
    rollout.machine.ok(WaiveReceipt { consumer: name("edge"), revision, reason, lasts: Span(0) });
    assert!(rollout.is_acknowledged() && rollout.halted().is_empty());
}

#[test]
fn no_instance_gets_a_turn_while_a_declared_one_is_missing() {
    let mut rollout = Rollout::with_turns(2, &["a"]);
    assert!(!rollout.may_switch("a"));
    assert!(rollout.halted()[0].contains("has fewer running instances than it declares"));
    rollout.connect("b");
    assert!(rollout.may_switch("a") && rollout.halted().is_empty());
}

#[test]
fn a_failed_instance_also_halts_the_rollout_of_the_next_version() {
    let mut rollout = Rollout::with_turns(2, &["a", "b"]);
    assert!(rollout.may_switch("a"));
    rollout.fail("a");
    rollout.machine.ok(revoke(RevocationSubject::Version(name("orders-db"), 2), ReasonCode::Superseded));
    rollout.machine.run(rollout.id);
    rollout.machine.deliver("edge");
    assert!(!rollout.may_switch("b") && rollout.halted().len() == 1);
    rollout.enforce("a");
    assert!(rollout.may_switch("b"));
}

#[test]
fn revoking_the_new_version_gives_no_waiting_instance_a_turn() {
    let mut rollout = Rollout::with_turns(2, &["a", "b"]);
    let revision = rollout.revision();
    assert!(rollout.may_switch("a"));
    rollout.revoke(2);
    assert!(!rollout.gets_turn("b", revision));
    rollout.revoke(1);
    assert!(rollout.gets_turn("b", revision));
}

#[test]
fn waiting_instances_keep_running_until_those_that_a_revocation_or_hold_stopped_are_back() {
    use ReasonCode::{Hold, KeyCompromise};
    for codes in [&[KeyCompromise][..], &[Hold], &[Hold, KeyCompromise]] {
        for [first, second] in [["a", "b"], ["b", "a"]] {
            let mut rollout = Rollout::with_turns(3, &["a", "b", "c"]);
            assert!(rollout.may_switch("a"));
            rollout.enforce("a");
            assert!(rollout.may_switch("b"));
            for code in codes {
                rollout.machine.ok(revoke(RevocationSubject::Version(name("orders-db"), 2), *code));
                rollout.machine.deliver("edge");
                for instance in ["a", "b", "c"] {
                    rollout.send_receipt_for(
                        (1, rollout.machine.state.revision()),
                        instance,
                        Receipt::Enforced,
                    );
                }
            }
            if codes == [Hold] {
                rollout.leave("b");
                rollout.connect("b");
                rollout.machine.ok(LiftRevocation { id: RevocationId(1), reason: "false alarm".into() });
            }
            rollout.machine.run(rollout.id);
            rollout.machine.deliver("edge");
            for stopped in [first, second] {
                assert!(!rollout.may_switch("c") && rollout.halted().is_empty(), "{codes:?}, {stopped}");
                rollout.enforce(stopped);
            }
            assert!(rollout.may_switch("c"), "{codes:?}");
        }
    }
}

#[test]
fn a_failure_outlasts_the_replacements_of_revoked_values_until_the_instance_works() {
    for recovers in [false, true] {
        let mut rollout = Rollout::with_turns(2, &["a", "b"]);
        rollout.enforce("a");
        rollout.enforce("b");
        rollout.machine.run(rollout.id);
        rollout.revoke(2);
        rollout.fail("a");
        rollout.revoke(3);
        rollout.enforce("b");
        if recovers {
            rollout.send_receipt_for((rollout.revision(), rollout.revision()), "a", Receipt::Enforced);
        }
        rollout.id = rollout.machine.trigger();
        rollout.machine.run(rollout.id);
        assert_eq!(rollout.may_switch("b"), recovers);
    }
}

#[test]
fn an_abort_does_not_return_to_a_version_on_hold() {
    let mut rollout = Rollout::start(1, &["a"]);
    rollout.machine.ok(revoke(RevocationSubject::Version(name("orders-db"), 1), ReasonCode::Hold));
    rollout.machine.refused(Code::PastAbort, AbortRotation { id: rollout.id, reason: "slow".into() });
}

#[test]
fn an_abort_waits_for_an_optional_consumer_that_runs() {
    let mut machine = Machine::alternating();
    machine.ok(RaiseLevel { to: Level::NEWEST });
    machine.ok(consumer("edge", false));
    let mut rollout = Rollout { id: machine.trigger(), machine };
    rollout.connect("a");
    rollout.machine.run(rollout.id);
    rollout.machine.ok(AbortRotation { id: rollout.id, reason: "not today".into() });
    assert_eq!(rollout.machine.run(rollout.id), [Step::Rollback]);
    assert!(rollout.machine.version_state(2).is_live());
    assert_eq!(rollout.machine.rotation(rollout.id).reverting, Some([name("edge")].into()));
    rollout.machine.deliver("edge");
    rollout.enforce("a");
    // Without a required consumer, other applications get the full overlap to switch back.
    assert_eq!(rollout.machine.run(rollout.id), []);
    rollout.machine.wait(Span::hours(1));
    rollout.machine.run(rollout.id);
    assert_eq!(rollout.machine.stage(rollout.id), RotationStage::Aborted);
}

#[test]
fn a_gate_is_told_of_a_halt_after_a_restart_under_any_name() {
    let halted_version = |rollout: &Rollout| {
        let machine = &rollout.machine;
        machine.state.halted_version_of(&name("edge"), &machine.credential())
    };
    for (stops_cleanly, successor) in [(true, "a"), (true, "b"), (false, "a")] {
        let mut rollout = Rollout::start(0, &["a"]);
        assert_eq!(halted_version(&rollout), None);
        rollout.fail("a");
        if stops_cleanly {
            rollout.leave("a");
        }
        rollout.machine.wait(Span::seconds(1));
        rollout.connect(successor);
        assert_eq!(halted_version(&rollout), Some(2), "{stops_cleanly} {successor}");
        rollout.enforce(successor);
        assert_eq!(halted_version(&rollout), None, "{stops_cleanly} {successor}");
    }
}

#[test]
fn a_credential_is_not_released_while_a_pool_watches_it() {
    for is_killed in [false, true] {
        let mut machine = Machine::alternating();
        machine.ok(RaiseLevel { to: Level::SIXTH });
        machine.ok(consumer("edge", true));
        let credentials = vec![name("orders-db")];
        machine.ok(ReportInstance { consumer: name("edge"), instance: "pool".into(), credentials });
        // A reader that lists no credentials, such as a revocation set, has no pool.
        machine.ok(ReportInstance {
            consumer: name("edge"),
            instance: "set".into(),
            credentials: Vec::new(),
        });
        let release = || ReleaseCredential { name: name("orders-db"), reason: "moved".into() };
        machine.refused(Code::InUse, release());
        if is_killed {
            machine.wait(Span(caps::INSTANCE_GONE_AFTER.0 + 1));
        } else {
            machine.ok(RemoveInstance { consumer: name("edge"), instance: "pool".into() });
        }
        machine.ok(release());
    }
}
