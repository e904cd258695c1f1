//! The restart budget in the whole state: with rotations, findings, timers and the agents of earlier releases.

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
        self.machine.ok(ConfirmConnections { connections: [(name("edge"), connections)].into() });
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
fn an_instance_that_goes_during_a_rollout_halts_it_until_it_is_back_replaced_or_forgotten() {
    let remedies: [fn(&mut Rollout); 3] =
        [|it| it.join("a", WEB, 2), |it| it.join("c", WEB, 2), |it| drop(it.machine.ok(forget()))];
    for (depart, remedy) in DEPARTURES.into_iter().flat_map(|it| remedies.map(|remedy| (it, remedy))) {
        let mut rollout = Rollout::rotating(0, &["a", "b"]);
        rollout.machine.refused(Code::InvalidRequest, forget());
        depart(&mut rollout);
        assert!(!rollout.may_restart("b"));
        assert!(rollout.halted()[0].contains("Instance `a`"));
        rollout.join("worker", WORKER, 2);
        rollout.outlast_ttl(&["b", "worker"]);
        assert!(!rollout.may_restart("b"), "neither time nor another program replaces it");
        remedy(&mut rollout);
        assert!(rollout.may_restart("b") && rollout.halted().is_empty());
    }
}

#[test]
fn outside_a_rollout_a_fleet_shrinks_by_itself_but_declared_replicas_never_count_as_one() {
    for (declared, may_restart) in [(0, true), (2, false)] {
        let mut rollout = Rollout::serving(Machine::alternating(), declared, &["a", "b", "c"]);
        rollout.leave("c");
        rollout.confirm(&["b"], false);
        rollout.outlast_ttl(&["a"]);
        rollout.publish(&["a"]);
        assert_eq!((rollout.may_restart("a"), rollout.halted().is_empty()), (may_restart, may_restart));
    }
}

#[test]
fn another_program_never_takes_the_place_of_a_declared_replica() {
    for (depart, is_long_ago) in DEPARTURES.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        // A job on the replica's host gets the name that has become free.
        for job in ["job", "a"] {
            let mut rollout = Rollout::serving(Machine::alternating(), 2, &["a", "b"]);
            depart(&mut rollout);
            if is_long_ago {
                rollout.outlast_ttl(&["b"]);
            }
            rollout.join(job, WORKER, 1);
            rollout.publish(&["b", job]);
            assert!(!rollout.may_restart("b"));
            assert!(rollout.halted()[0].contains("Instance `a"));
            rollout.join("c", WEB, 2);
            assert!(rollout.may_restart("b"));
        }
    }
}

#[test]
fn two_declared_programs_without_replicas_restart_after_a_deployment_or_its_rollback() {
    for (depart, [old, new]) in DEPARTURES[..2].iter().flat_map(|it| [(it, ["a", "b"]), (it, ["b", "a"])]) {
        let mut rollout = Rollout::serving(Machine::alternating(), 2, &[old]);
        rollout.join("worker", WORKER, 1);
        rollout.outlast_ttl(&[old, "worker"]);
        rollout.join(new, WEB, 1);
        depart(&mut rollout);
        rollout.outlast_ttl(&["b", "worker"]);
        rollout.publish(&["b", "worker"]);
        assert!(rollout.may_restart("b"));
    }
}

#[test]
fn a_job_or_a_spare_replica_that_went_before_the_rollout_does_not_halt_it() {
    for (depart, (program, declared)) in
        DEPARTURES.into_iter().flat_map(|it| [(it, (WEB, 2)), (it, (WORKER, 0))])
    {
        let mut rollout = Rollout::serving(Machine::alternating(), declared, &["b", "c"]);
        rollout.join("a", program, 1);
        depart(&mut rollout);
        rollout.publish(&["b", "c"]);
        assert!(rollout.may_restart("b") && !rollout.may_restart("c") && rollout.halted().is_empty());
    }
}

#[test]
fn a_program_that_ends_by_itself_halts_the_rollout_only_if_it_was_a_replica() {
    for (program, is_before) in [(WEB, true), (WEB, false), (WORKER, true), (WORKER, false)] {
        let mut rollout = Rollout::serving(Machine::alternating(), 0, &["b"]);
        rollout.join("a", program, 1);
        if is_before {
            rollout.report("a", Crashed, 1, false);
            rollout.publish(&["b"]);
        } else {
            rollout.publish(&["a", "b"]);
            assert!(rollout.may_restart("a"));
            rollout.report("a", Finished, 2, false);
            rollout.leave("a");
        }
        assert_eq!(rollout.may_restart("b"), program == WORKER);
    }
}

#[test]
fn a_command_that_has_finished_on_every_host_is_not_awaited_unless_it_was_a_failed_service() {
    for (has_failed, minutes) in [(false, 2), (true, 0), (true, 2)] {
        let mut rollout = Rollout::serving(Machine::alternating(), 0, &["b"]);
        ["x", "y"].iter().for_each(|it| rollout.join(it, WORKER, 1));
        rollout.machine.wait(Span::minutes(minutes));
        rollout.publish(&["b"]);
        if has_failed {
            rollout.fail("x");
        }
        for job in ["x", "y"] {
            rollout.report(job, Finished, 1, false);
            rollout.leave(job);
        }
        assert_eq!(rollout.may_restart("b"), !has_failed || minutes == 0);
    }
}

#[test]
fn a_rollout_continues_once_every_replica_runs_the_changed_program() {
    let mut rollout = Rollout::rotating(2, &["a", "b"]);
    for instance in ["a", "b"] {
        rollout.confirm(&[instance], false);
        rollout.join(instance, WORKER, 1);
        assert_eq!(rollout.may_restart("b"), instance == "b");
    }
}

#[test]
fn a_job_that_takes_the_name_of_a_stopped_agent_does_not_acknowledge_for_its_application() {
    let agent = WEB | (1 << 31);
    let mut rollout = Rollout::serving(Machine::alternating(), 0, &[]);
    rollout.join("a", agent, 1);
    rollout.publish(&["a"]);
    for program in [WORKER, agent] {
        rollout.confirm(&["a"], false);
        rollout.join("a", program, 2);
        rollout.enforce("a");
        assert_eq!(rollout.is_acknowledged(), program == agent);
    }
}

#[test]
fn overlapping_runs_of_a_job_that_ended_before_the_rollout_do_not_halt_it() {
    let mut rollout = Rollout::serving(Machine::alternating(), 2, &["a", "b"]);
    ["x", "y"].iter().for_each(|it| rollout.join(it, WORKER, 1));
    rollout.leave("x");
    rollout.report("y", Crashed, 1, false);
    rollout.publish(&["a", "b"]);
    assert!(rollout.may_restart("a"));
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

/// Replica `a` has restarted with version 2 and acknowledged it on this basis. `b` and `worker` still have version 1.
fn after_first_restart(basis: AckBasis) -> Rollout {
    let mut rollout = Rollout::serving(Machine::alternating(), 0, &["a", "b"]);
    rollout.join("worker", WORKER, 1);
    rollout.publish(&["a", "b", "worker"]);
    assert!(rollout.may_restart("a"));
    rollout.report("a", Starting, 2, false);
    let ranges = vec![(rollout.revision(), rollout.revision())];
    let ack = ConsumerAck { basis, consumer: name("edge"), receipt: Receipt::Enforced, ranges };
    rollout.machine.ok_by("edge", AcknowledgeEvents { acks: vec![ack], instances: vec!["a".into()] });
    rollout.report("a", Serving, 2, false);
    rollout
}

impl Rollout {
    /// Lets `span` pass, and then answers the check of the target that must be due.
    fn watch_after(&mut self, span: Span, outcome: StepOutcome) {
        self.machine.wait(span);
        self.confirm(&["a", "b", "worker"], true);
        self.machine.attempt(Job::Rotation(self.id), Step::Watch, outcome);
    }
}

fn old_login_in_use(new_use: Option<UseCheckResult>) -> StepOutcome {
    StepOutcome::InUse { by: "b".into(), retry_after: caps::WATCH_INTERVAL, new_use }
}

fn no_login_in_use() -> StepOutcome {
    let observation = PlaceObservation::new("", PlaceStatus::NotProven, "");
    StepOutcome::observed(String::new(), vec![VersionObservation { version: 2, observation }])
}

#[test]
fn a_replica_without_a_check_frees_the_next_turn_only_if_the_target_does_not_contradict_it() {
    // What the target shows, and whether `b` may restart after the first check and after a minute.
    let cases = [
        (old_login_in_use(Some(UseCheckResult::Seen("a".into()))), true, true),
        (old_login_in_use(Some(UseCheckResult::NotSeen)), false, false),
        (no_login_in_use(), false, true),
        (old_login_in_use(None), true, true),
        (StepOutcome::Done { note: String::new() }, true, true),
    ];
    for basis in AckBasis::ALL {
        for (outcome, at_once, later) in cases.clone() {
            let mut rollout = after_first_restart(basis);
            assert_eq!(rollout.may_restart("b"), !basis.is_weak(), "{basis:?}");
            if !basis.is_weak() {
                continue;
            }
            rollout.watch_after(Span(0), outcome.clone());
            assert_eq!(rollout.may_restart("b"), at_once, "{outcome:?}");
            assert!(rollout.halted().is_empty());
            if !at_once {
                rollout.watch_after(Span::minutes(1), outcome.clone());
                assert_eq!((rollout.may_restart("b"), rollout.halted().is_empty()), (later, later));
            }
            assert_eq!(rollout.machine.rotation(rollout.id).used_by, "", "the use by `b` is expected");
        }
    }
}

#[test]
fn the_wait_for_a_replicas_session_is_named_and_ends_with_a_session_or_with_the_old_login() {
    type Event = fn(&mut Rollout);
    let events: [(Event, bool); 5] = [
        (
            |it| {
                it.watch_after(caps::WATCH_INTERVAL, old_login_in_use(Some(UseCheckResult::Seen("a".into()))))
            },
            true,
        ),
        (|it| it.watch_after(caps::WATCH_INTERVAL, no_login_in_use()), false),
        (|it| it.watch_after(caps::WATCH_INTERVAL, old_login_in_use(None)), false),
        (
            |it| {
                it.outlast_ttl(&["a", "b", "worker"]);
                it.watch_after(caps::WATCH_INTERVAL, no_login_in_use());
            },
            true,
        ),
        (|it| (0..13).for_each(|_| it.outlast_ttl(&["a", "b", "worker"])), false),
    ];
    for (index, (event, may_restart)) in events.into_iter().enumerate() {
        let mut rollout = halted_for_session();
        event(&mut rollout);
        assert_eq!(rollout.may_restart("b"), may_restart, "{index}");
    }
    let mut rollout = halted_for_session();
    assert!(rollout.may_restart("worker"), "another program may be the one that uses the login");
    rollout.machine.ok(revoke(RevocationSubject::Version(name("orders-db"), 1), ReasonCode::Superseded));
    assert!(rollout.may_restart("b"));
}

fn halted_for_session() -> Rollout {
    let mut rollout = after_first_restart(AckBasis::PortListening);
    assert!(!rollout.may_restart("b"));
    rollout.watch_after(Span::minutes(1), old_login_in_use(Some(UseCheckResult::NotSeen)));
    let text = rollout.halted().remove(0);
    assert!(text.contains("Instance `a`") && text.contains("no session with the new login"), "{text}");
    rollout
}
