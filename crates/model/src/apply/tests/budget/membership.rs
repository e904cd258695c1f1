//! Which instances a fleet still needs after they have gone.

use super::*;
use crate::{command::PutSchedule, resource::schedule::ScheduleSettings};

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

const AGENT: u32 = WEB | caps::SIDECAR_BIT;

impl Rollout {
    /// The agent `a` has vanished long before a rotation, in which the `others` have switched.
    fn with_lost_agent(declared: u32, others: &[&str]) -> Self {
        let mut rollout = Self::serving(Machine::alternating(), declared, &[]);
        rollout.join("a", AGENT, 1);
        others.iter().for_each(|it| rollout.join(it, AGENT, 1));
        rollout.confirm(&["a"], false);
        rollout.outlast_ttl(others);
        rollout.switch_to(2, others);
        rollout
    }

    fn switch_to(&mut self, version: u32, instances: &[&str]) {
        self.publish(&[]);
        for instance in instances {
            self.report(instance, Serving, version, false);
            self.enforce(instance);
        }
    }
}

#[test]
fn an_instance_that_vanished_long_ago_keeps_the_old_login_until_it_is_accounted_for() {
    let remedies: [fn(&mut Rollout); 4] = [
        |it| {
            it.join("a", AGENT, 2);
            assert!(!it.is_acknowledged(), "it has yet to acknowledge");
            it.enforce("a");
        },
        |it| it.join("d", AGENT, 2),
        |it| it.leave("a"),
        |it| drop(it.machine.ok(forget())),
    ];
    for (declared, others) in [(0, &["b"][..]), (0, &["b", "c"][..]), (2, &["b", "c"][..])] {
        for (index, remedy) in remedies.into_iter().enumerate() {
            let mut rollout = Rollout::with_lost_agent(declared, others);
            assert!(!rollout.is_acknowledged() && rollout.halted().is_empty(), "{declared} {others:?}");
            rollout.join("a", WORKER, 2);
            rollout.enforce("a");
            rollout.leave("a");
            assert!(!rollout.is_acknowledged(), "a job on its host does not speak for it");
            remedy(&mut rollout);
            assert!(rollout.is_acknowledged(), "{declared} {others:?} {index}");
        }
    }
}

#[test]
fn an_instance_that_is_killed_after_its_acknowledgement_keeps_the_old_login_past_the_minimum_overlap() {
    let remedies: [fn(&mut Rollout, u32); 4] = [
        |it, program| it.join("a", program, 2),
        |it, program| it.join("b", program, 2),
        |it, _| it.leave("a"),
        |it, _| drop(it.machine.ok(forget())),
    ];
    // The instance expires before the longer minimum has passed.
    for (program, minutes) in [(WEB, 1), (WEB, 10), (AGENT, 1), (AGENT, 10)] {
        for (index, remedy) in remedies.into_iter().enumerate() {
            let mut rollout = Rollout::serving(Machine::alternating(), 0, &[]);
            let settings = ScheduleSettings { overlap_min: Span::minutes(minutes), ..Default::default() };
            rollout.machine.ok(PutSchedule { settings, ..schedule("nightly", "orders-db") });
            rollout.join("a", program, 1);
            rollout.switch_to(2, &["a"]);
            rollout.confirm(&["a"], false);
            for _ in 0..minutes {
                rollout.machine.wait(Span::minutes(1));
            }
            assert!(!rollout.is_acknowledged(), "{program} {minutes}");
            assert_eq!(
                rollout.machine.state.lost_instances_of(&rollout.machine.rotation(rollout.id)),
                ["edge/a"]
            );
            remedy(&mut rollout, program);
            assert!(rollout.is_acknowledged(), "{program} {minutes} {index}");
        }
    }
}

#[test]
fn an_instance_that_never_returns_delays_one_rotation_until_its_deadline_and_is_named() {
    let mut rollout = Rollout::with_lost_agent(0, &["b"]);
    assert_eq!(rollout.machine.run(rollout.id), []);
    rollout.machine.wait(Span::hours(1));
    rollout.machine.run(rollout.id);
    let rotation = rollout.machine.rotation(rollout.id);
    assert_eq!(rotation.stage, RotationStage::Settled);
    assert!(rotation.history.iter().any(|entry| entry.note.describe().contains("edge/a")));
    rollout.confirm(&["b"], true);
    rollout.switch_to(3, &["b"]);
    assert!(rollout.is_acknowledged());
}

#[test]
fn each_new_instance_of_a_deployment_replaces_one_that_was_killed() {
    for starts_first in [false, true] {
        for (new, is_complete) in [(&["c"][..], false), (&["c", "d"][..], true)] {
            let mut rollout = Rollout::serving(Machine::alternating(), 0, &["a", "b"]);
            rollout.outlast_ttl(&["a", "b"]);
            if !starts_first {
                rollout.confirm(&["a", "b"], false);
            }
            new.iter().for_each(|it| rollout.join(it, WEB, 1));
            rollout.confirm(&["a", "b"], false);
            rollout.outlast_ttl(new);
            rollout.switch_to(2, new);
            assert_eq!(rollout.is_acknowledged(), is_complete, "{starts_first} {new:?}");
        }
    }
}

#[test]
fn an_instance_that_resumes_the_feed_after_it_has_expired_keeps_its_receipts() {
    for replays_feed in [false, true] {
        let mut rollout = Rollout::serving(Machine::alternating(), 0, &[]);
        rollout.connect("a");
        rollout.connect("b");
        rollout.machine.ok(revoke(RevocationSubject::Version(name("orders-db"), 1), ReasonCode::Hold));
        rollout.machine.deliver("edge");
        let revision = rollout.machine.state.revision();
        let enforce = |machine: &mut Machine, instance: &str| {
            let (receipt, ranges) = (Receipt::Enforced, vec![(1, revision)]);
            let ack = ConsumerAck { basis: AckBasis::Unstated, consumer: name("edge"), receipt, ranges };
            machine.ok_by("edge", AcknowledgeEvents { acks: vec![ack], instances: vec![instance.into()] });
        };
        enforce(&mut rollout.machine, "a");
        for _ in 0..6 {
            rollout.machine.wait(Span::minutes(1));
            rollout.connect("b");
        }
        assert!(rollout.machine.state.running_instances(&name("edge")).eq(["b"]));
        let reader = ReportInstance { consumer: name("edge"), instance: "a".into(), credentials: Vec::new() };
        rollout.machine.ok(ConnectInstance { reader, connection: STREAM, program: 0, replays_feed });
        enforce(&mut rollout.machine, "b");
        // One that replays the feed is a new process, which has to acknowledge by itself.
        assert_eq!(rollout.machine.consumer("edge").has_settled(revision), !replays_feed);
    }
}
