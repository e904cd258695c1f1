//! The restart budget in the whole state: with rotations, findings, timers and the agents of earlier releases.

mod membership;
mod new_login;
mod replica_session;
mod unnamed_streams;

use super::{
    Machine,
    instances::Rollout,
    machine::{adopt, consumer, credential, identity, revoke, schedule, single, target},
    name,
};
use crate::{
    caps,
    command::{
        AbortRotation, AcknowledgeEvents, ConfirmConnections, ConnectInstance, ConsumerAck, ForgetInstances,
        LiftRevocation, PutConsumer, PutCredential, PutTarget, RaiseLevel, Receipt, ReportInstance,
        ReportInstanceState, StampedCommand,
    },
    evidence::{AckBasis, UseCheckResult},
    feed::{
        budget::{
            InstanceConnection,
            InstanceState::{self, Crashed, Down, Finished, Serving, Starting},
            InstanceStatus, StateReport, ValueCondition,
        },
        event::{ReasonCode, RevocationSubject},
    },
    level::Level,
    name::{RevocationId, RotationId},
    process::attempt::{Job, PlaceObservation, PlaceStatus, Step, StepOutcome, VersionObservation},
    process::rotation::RotationStage,
    refusal::Code,
    resource::schedule::OverlapEndAction,
    time::Span,
};

const WEB: u32 = 1;
const WORKER: u32 = 2;
const STREAM: InstanceConnection = InstanceConnection::Stream(1);
/// The ways in which instance `a` can go.
const DEPARTURES: [fn(&mut Rollout); 3] =
    [|it| it.confirm(&["a"], false), |it| it.leave("a"), |it| it.report("a", Crashed, 1, false)];

impl Rollout {
    /// Instances that serve with version 1, before any rotation.
    fn serving(mut machine: Machine, declared: u32, instances: &[&str]) -> Self {
        machine.ok(RaiseLevel { to: Level::NEWEST });
        machine.ok(PutConsumer { instances: declared, ..consumer("edge", true) });
        let mut rollout = Self { machine, id: RotationId(0) };
        instances.iter().for_each(|instance| rollout.join(instance, WEB, 1));
        rollout
    }

    fn rotating(declared: u32, instances: &[&str]) -> Self {
        let mut rollout = Self::serving(Machine::alternating(), declared, instances);
        rollout.publish(instances);
        rollout
    }

    fn of_single_user(provider: &str) -> Self {
        let mut machine = Machine::new();
        machine.ok(identity("orders"));
        machine.ok(PutTarget { provider: provider.into(), ..target("db") });
        machine.ok(PutCredential { adopt: Some(adopt(&single())), ..credential("orders-db", single()) });
        machine.ok(schedule("nightly", "orders-db"));
        let mut rollout = Self::serving(machine, 2, &["a", "b"]);
        rollout.publish(&["a", "b"]);
        rollout
    }

    fn publish(&mut self, serving: &[&str]) {
        self.id = self.machine.trigger();
        self.machine.run(self.id);
        self.machine.deliver("edge");
        serving.iter().for_each(|instance| self.report(instance, Serving, 1, false));
    }

    fn join(&mut self, instance: &str, program: u32, version: u32) {
        self.machine.wait(Span(1));
        let reader =
            ReportInstance { consumer: name("edge"), instance: instance.into(), credentials: Vec::new() };
        self.machine.ok(ConnectInstance { reader, connection: STREAM, program, replays_feed: true });
        self.report(instance, Serving, version, false);
    }

    fn status(&self, instance: &str) -> InstanceStatus {
        self.machine.state.instances().get(&(name("edge"), instance.into())).unwrap().status
    }

    fn report(&mut self, instance: &str, state: InstanceState, version: u32, wants_restart: bool) {
        self.machine.ok(ReportInstanceState {
            consumer: name("edge"),
            instance: instance.into(),
            report: StateReport { sequence: self.status(instance).sequence, state, wants_restart },
            versions: [(name("orders-db"), version)].into(),
            problem: String::new(),
            listens: false,
        });
    }

    fn may_restart(&mut self, instance: &str) -> bool {
        self.report(instance, Serving, 1, true);
        self.status(instance).may_restart()
    }

    fn may_restart_while_down(&mut self, instance: &str, version: u32) -> bool {
        self.machine.wait(Span(1));
        self.report(instance, Down, version, true);
        self.status(instance).may_restart()
    }

    fn roll_back(&mut self) {
        self.machine.ok(AbortRotation { id: self.id, reason: "test".into() });
        self.machine.run(self.id);
        self.machine.deliver("edge");
    }

    fn confirm(&mut self, instances: &[&str], is_open: bool) {
        let connections = instances.iter().map(|it| ((*it).to_owned(), STREAM, is_open)).collect();
        self.machine.ok(ConfirmConnections {
            connections: [(name("edge"), connections)].into(),
            ..Default::default()
        });
    }

    fn outlast_ttl(&mut self, connected: &[&str]) {
        for _ in 0..=caps::INSTANCE_TTL.0 / 60_000 {
            self.machine.wait(Span::minutes(1));
            self.confirm(connected, true);
        }
    }
}

fn forget() -> ForgetInstances {
    ForgetInstances { consumer: name("edge"), reason: "decommissioned".into() }
}

#[test]
fn a_new_agent_never_restarts_together_with_a_released_one() {
    let mut rollout = Rollout::rotating(0, &["a", "b", "c", "d", "e", "f", "g", "h"]);
    rollout.join("old", 0, 1);
    assert!(rollout.may_switch("old") && !rollout.may_restart("a"));
}

#[test]
fn a_version_that_a_restore_has_lost_is_replaced_in_turn_and_a_halt_is_reported_without_a_rotation() {
    let mut rollout = Rollout::serving(Machine::alternating(), 0, &["a", "b"]);
    ["a", "b"].iter().for_each(|it| rollout.report(it, Serving, 2, true));
    assert!(rollout.status("a").may_restart() && rollout.halted().is_empty());
    rollout.report("a", Crashed, 1, false);
    assert!(!rollout.status("b").may_restart() && rollout.halted()[0].contains("Instance `a`"));
    rollout.machine.ok(revoke(RevocationSubject::Version(name("orders-db"), 1), ReasonCode::KeyCompromise));
    rollout.report("b", Serving, 2, true);
    assert!(rollout.status("b").may_restart());
}

#[test]
fn an_expiring_value_overrides_a_halt_but_not_a_restart_in_progress() {
    let mut rollout = Rollout::rotating(0, &["a", "b", "c"]);
    rollout.report("a", Crashed, 1, false);
    assert!(!rollout.may_restart("b"));
    let state = &rollout.machine.state;
    let mut fleet = state.fleet_of(state.consumers().get(&name("edge")).unwrap(), state.now());
    let granted = [1, 2].map(|index| {
        let report =
            StateReport { sequence: fleet.instances[index].sequence, state: Serving, wants_restart: true };
        fleet.report(index, report, ValueCondition::AboutToExpire);
        fleet.instances[index].may_restart()
    });
    assert_eq!(granted, [true, false]);
}

#[test]
fn an_instance_that_is_down_keeps_its_value_if_another_may_have_failed_on_the_new_one() {
    let failures: [fn(&mut Rollout); 2] = [
        |it| it.report("a", Down, 2, false),
        // It is in a crash loop.
        |it| [Down, Starting].into_iter().for_each(|state| it.report("a", state, 2, false)),
    ];
    for fail in DEPARTURES.into_iter().chain(failures) {
        let mut rollout = Rollout::rotating(2, &["a", "b"]);
        assert!(rollout.may_restart("a"));
        fail(&mut rollout);
        assert!(!rollout.may_restart_while_down("b", 1));
    }
}

#[test]
fn instances_that_are_all_down_get_a_new_value_in_turn() {
    let mut rollout = Rollout::serving(Machine::alternating(), 3, &["a", "b", "c"]);
    rollout.report("c", Crashed, 1, false);
    rollout.publish(&[]);
    rollout.confirm(&["a", "b"], true);
    let turns = ["a", "b", "a", "b"].map(|it| rollout.may_restart_while_down(it, 1));
    assert_eq!(turns, [false, false, true, false]);
    rollout.report("a", Serving, 2, false);
    assert!(rollout.may_restart_while_down("b", 1));
}

#[test]
fn an_instance_that_is_down_leaves_an_aborted_version_although_another_has_crashed() {
    let mut rollout = Rollout::rotating(2, &["a", "b"]);
    rollout.report("b", Serving, 2, false);
    rollout.report("a", Crashed, 2, false);
    rollout.roll_back();
    assert!(rollout.may_restart_while_down("b", 2));
}

#[test]
fn an_abort_names_the_crashed_instance_that_it_waits_for() {
    let mut rollout = Rollout::rotating(2, &["a", "b"]);
    rollout.report("a", Crashed, 2, false);
    rollout.roll_back();
    rollout.report("b", Serving, 1, false);
    rollout.enforce("b");
    assert!(!rollout.is_acknowledged());
    assert!(rollout.halted()[0].contains("Instance `a` of consumer `edge` has stopped"));
    rollout.machine.ok(forget());
    assert!(rollout.halted().is_empty());
}

#[test]
fn a_late_crash_of_every_instance_keeps_the_old_login_until_one_serves_again() {
    for recovered in ["b", "replacement"] {
        let mut rollout = Rollout::rotating(2, &["a", "b"]);
        for instance in ["a", "b"] {
            rollout.report(instance, Serving, 2, false);
            rollout.enforce(instance);
        }
        rollout.report("a", Crashed, 2, false);
        assert!(rollout.is_acknowledged() && rollout.halted().is_empty(), "`b` still serves");
        rollout.report("b", Crashed, 2, false);
        assert!(!rollout.is_acknowledged());
        assert!(rollout.halted()[0].contains("Instance `b` of consumer `edge` has failed"));

        if recovered != "b" {
            rollout.join("a", WEB, 2);
        }
        rollout.join(recovered, WEB, 2);
        rollout.enforce(recovered);
        assert!(rollout.is_acknowledged() && rollout.halted().is_empty(), "{recovered}");
    }
}

#[test]
fn a_halt_warns_against_restarts_and_says_when_nothing_serves() {
    let mut rollout = Rollout::rotating(2, &["a", "b"]);
    rollout.report("a", Down, 2, false);
    rollout.fail("a");
    for (state, version) in [(Serving, 1), (Starting, 2)] {
        rollout.report("b", state, version, false);
        let text = rollout.halted().remove(0);
        assert!(text.contains("do not restart one that still works"), "{text}");
        assert_eq!(text.contains("No instance is known to serve."), state != Serving, "{text}");
    }
}

#[test]
fn a_halted_rollout_of_an_optional_consumer_keeps_the_old_login_past_the_deadline() {
    let mut machine = Machine::alternating();
    let mut retiring = schedule("nightly", "orders-db");
    retiring.policy.on_overlap_end = OverlapEndAction::Retire;
    machine.ok(retiring);
    let mut rollout = Rollout::serving(machine, 2, &["a", "b"]);
    rollout.machine.ok(PutConsumer { instances: 2, ..consumer("edge", false) });
    rollout.publish(&["a", "b"]);
    rollout.report("a", Down, 2, false);
    assert!(!rollout.may_restart("b"));
    for _ in 0..61 {
        rollout.machine.wait(Span::minutes(1));
        rollout.confirm(&["a", "b"], true);
    }
    assert_eq!(rollout.machine.stage(rollout.id), RotationStage::Drain);
    rollout.report("a", Serving, 2, false);
    assert_eq!(rollout.machine.stage(rollout.id), RotationStage::Drain, "`b` has yet to get its turn");
    rollout.report("b", Serving, 2, false);
    assert_eq!(rollout.machine.stage(rollout.id), RotationStage::Retire);
}

#[test]
fn an_optional_consumer_keeps_the_old_login_during_its_turns_although_the_required_ones_have_switched() {
    for has_failed in [false, true] {
        let mut rollout = Rollout::serving(Machine::alternating(), 2, &["a", "b"]);
        rollout.machine.ok(PutConsumer { instances: 2, ..consumer("edge", false) });
        rollout.machine.ok(consumer("api", true));
        rollout.publish(&["a", "b"]);
        assert!(rollout.may_restart("a"));
        if has_failed {
            rollout.report("a", Down, 2, false);
            rollout.fail("a");
        } else {
            assert!(!rollout.may_restart("b"));
        }
        let revision = rollout.revision();
        rollout.machine.deliver("api");
        rollout.machine.enforce("api", revision);
        rollout.machine.run(rollout.id);
        assert_eq!(rollout.machine.stage(rollout.id), RotationStage::Drain, "{has_failed}");
        assert!(!rollout.may_restart("b"));

        rollout.report("a", Serving, 2, false);
        rollout.enforce("a");
        assert!(!rollout.is_acknowledged(), "`b` has yet to get its turn");
        assert!(rollout.may_restart("b") && rollout.is_acknowledged());
    }
}

#[test]
fn a_failure_of_an_optional_consumer_that_blocks_the_next_rotation_is_a_finding() {
    let mut rollout = Rollout::serving(Machine::alternating(), 2, &["a", "b"]);
    rollout.machine.ok(PutConsumer { instances: 2, ..consumer("edge", false) });
    rollout.publish(&["a", "b"]);
    rollout.report("a", Down, 2, false);
    rollout.fail("a");
    assert_eq!(rollout.machine.state.blocking_rotation(&name("orders-db")), Some(rollout.id));
    for is_waiting in [false, true] {
        rollout.report("b", Serving, 1, is_waiting);
        let findings = rollout.halted();
        assert!(findings.len() == 1 && findings[0].contains("Instance `a`"), "{findings:?}");
    }
}

#[test]
fn a_quarter_restarts_at_a_time_but_never_all_replicas_of_one_program() {
    let web = ["a", "b", "c", "d", "e", "f", "g", "h"];
    let mut rollout = Rollout::rotating(0, &web);
    assert_eq!(web.iter().filter(|it| rollout.may_restart(it)).count(), 2);
    let mut rollout = Rollout::rotating(0, &web);
    ["x", "y"].iter().for_each(|it| rollout.join(it, WORKER, 1));
    assert!(rollout.may_restart("x") && !rollout.may_restart("y") && rollout.may_restart("a"));
}

#[test]
fn an_instance_serves_only_with_a_report_since_the_event_and_a_confirmed_stream() {
    let mut rollout = Rollout::serving(Machine::alternating(), 0, &["a", "b"]);
    rollout.publish(&[]);
    assert!(!rollout.may_restart("a"));
    rollout.report("b", Starting, 1, false);
    assert!(!rollout.may_restart("a"));
    rollout.report("b", Serving, 1, false);
    rollout.machine.wait(Span(caps::STREAM_CONFIRMED_FOR.0 + 1));
    assert!(!rollout.may_restart("a"));
    rollout.confirm(&["b"], true);
    assert!(rollout.may_restart("a"));
}

#[test]
fn instances_restart_together_only_if_their_value_has_ended() {
    for (provider, is_together) in [("postgres", true), ("redis", false), ("mysql", false)] {
        let mut rollout = Rollout::of_single_user(provider);
        assert_eq!((rollout.may_restart("a"), rollout.may_restart("b")), (true, is_together), "{provider}");
        rollout
            .machine
            .ok(revoke(RevocationSubject::Version(name("orders-db"), 1), ReasonCode::KeyCompromise));
        assert!(rollout.may_restart("b"));
    }
}

#[test]
fn an_abort_keeps_the_new_password_of_a_single_user_where_both_work() {
    for (provider, is_kept) in [("postgres", false), ("redis", true)] {
        let Rollout { machine, id } = &mut Rollout::of_single_user(provider);
        machine.ok(AbortRotation { id: *id, reason: "test".into() });
        machine.run(*id);
        assert_eq!(machine.version_state(2).is_live(), is_kept, "{provider}");
    }
}

#[test]
fn an_earlier_addition_replaces_a_lost_instance_only_if_it_is_not_the_last_one() {
    for (added, may_restart) in [(&["b"][..], false), (&["b", "c"], true)] {
        let mut rollout = Rollout::serving(Machine::alternating(), 0, &["a"]);
        rollout.machine.wait(Span::minutes(2));
        added.iter().for_each(|it| rollout.join(it, WEB, 1));
        rollout.confirm(&["a"], false);
        rollout.publish(added);
        assert_eq!(rollout.may_restart("b"), may_restart);
    }
}

#[test]
fn the_old_value_is_kept_for_an_instance_that_returns_with_it_after_the_last_acknowledgement() {
    let mut rollout = Rollout::rotating(0, &["a"]);
    rollout.report("a", Serving, 2, false);
    rollout.enforce("a");
    assert!(rollout.is_acknowledged());
    rollout.join("b", WEB, 1);
    assert!(!rollout.is_acknowledged());
    rollout.report("b", Serving, 2, false);
    assert!(rollout.is_acknowledged());
}

#[test]
fn a_released_agent_serves_once_it_asks_or_acknowledges_and_not_while_its_version_is_on_hold() {
    let mut rollout = Rollout::start(2, &["a", "b"]);
    assert!(!rollout.may_switch("a"), "`b` may be starting");
    assert!(rollout.may_switch("b") && !rollout.may_switch("a"));
    rollout.enforce("b");
    let reader = ReportInstance { consumer: name("edge"), instance: "b".into(), credentials: Vec::new() };
    rollout.machine.ok(ConnectInstance { reader, connection: STREAM, program: 0, replays_feed: true });
    assert!(!rollout.may_switch("a"), "`b` is a new process");
    rollout.enforce("b");
    rollout.machine.ok(revoke(RevocationSubject::Version(name("orders-db"), 2), ReasonCode::Hold));
    assert!(!rollout.may_switch("a"));
    rollout.machine.ok(LiftRevocation { id: RevocationId(1), reason: "test".into() });
    rollout.machine.deliver("edge");
    assert!(!rollout.may_switch("a"));
    rollout.enforce("b");
    assert!(rollout.may_switch("a"));
}

#[test]
fn a_turn_and_a_failure_outlast_the_upgrade_to_level_6() {
    for has_failed in [false, true] {
        let mut rollout = Rollout::start_with(Machine::alternating(), Level::FIFTH, 2, &["a", "b"]);
        assert!(rollout.may_switch("a"));
        if has_failed {
            rollout.fail("a");
        }
        rollout.machine.ok(RaiseLevel { to: Level::SIXTH });
        assert_eq!((rollout.may_switch("b"), rollout.halted().len()), (false, has_failed.into()));
        rollout.enforce("a");
        assert!(rollout.may_switch("b"));
    }
}

#[test]
fn a_full_fleet_refuses_another_program_without_renaming_the_sidecar() {
    let connect = |instance: usize, program| {
        let reader = ReportInstance {
            consumer: name("edge"),
            instance: instance.to_string(),
            credentials: Vec::new(),
        };
        ConnectInstance { reader, connection: STREAM, program, replays_feed: true }
    };
    let mut machine = Rollout::serving(Machine::alternating(), 0, &[]).machine;
    // `Machine::ok` would check the whole state after each command.
    for instance in 0..caps::MAX_INSTANCES {
        let command = connect(instance, caps::SIDECAR_BIT).into();
        machine.state.apply(&StampedCommand { at: machine.now, actor: "edge".into(), command }).unwrap();
    }
    machine.refused(Code::TooLong, connect(0, WEB));
    assert!(machine.state.instances().contains(&(name("edge"), "0".into())));
}

#[test]
fn an_instance_that_is_evicted_from_a_full_fleet_counts_as_lost() {
    let connect = |instance: usize, program| {
        let reader = ReportInstance {
            consumer: name("edge"),
            instance: instance.to_string(),
            credentials: Vec::new(),
        };
        ConnectInstance { reader, connection: STREAM, program, replays_feed: true }
    };
    let mut rollout = Rollout::serving(Machine::alternating(), 0, &[]);
    for instance in 0..caps::MAX_INSTANCES {
        // This skips the checks of the whole state that `ok` makes after each command.
        let (at, command) = (rollout.machine.now, connect(instance, WEB).into());
        rollout.machine.state.apply(&StampedCommand { at, actor: "edge".into(), command }).unwrap();
    }
    rollout.confirm(&["0"], false);
    rollout.machine.ok(connect(caps::MAX_INSTANCES, WORKER));
    assert!(rollout.machine.consumer("edge").lost_instances.contains_key("0"));
}
