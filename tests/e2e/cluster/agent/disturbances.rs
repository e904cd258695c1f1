//! Every disturbance at every moment of a rollout over two replicas. A client sends requests throughout, and one of the
//! replicas must always answer. The suite `rollouts` runs the whole table, and `no-outage` a sample.
//!
//! The tests need several threads, because a blocking request waits for the demo target, which runs in the same process.

mod service;

use harness::stage::{CREDENTIAL, WITHIN, schedule};
use harness::{Child, eventually};
use revolve_client::v1;

use self::service::{Delivery, SECOND_CREDENTIAL, Service};
use super::{CONSUMER, HOUR_MS, policy, rollout::instances_with};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Moment {
    BeforeFirstRestart,
    DuringFirstRestart,
    BetweenRestarts,
    DuringLastRestart,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Disturbance {
    Crash,
    /// Its replacement has another name.
    HostLoss,
    Deployment,
    /// `exec` or the agent is stopped. The agent's application keeps running.
    Stop,
    /// A host is lost, and another program of the consumer starts.
    AddedWorker,
    Abort,
    Hold,
    Revocation,
    SecondRotation,
    Snapshot,
    NodeRestart,
}

async fn survive(delivery: Delivery, disturbance: Disturbance, moment: Moment) {
    let mut service = Service::start(delivery, format!("{disturbance:?} {moment:?}")).await;
    let (rotation, victim) = advance_to(&mut service, moment).await;
    if moment == Moment::DuringLastRestart
        && matches!(disturbance, Disturbance::Hold | Disturbance::Revocation)
    {
        // Both replicas have the version that ends, so both must stop.
        service.expect_outage();
    }
    let _worker = disturb(&mut service, disturbance, victim).await;
    // No application can finish starting yet, so a restart beyond the budget would leave the requests unanswered.
    service.resume_replicas();
    service.wait_for_requests(60).await;

    service.allow_starts();
    match disturbance {
        Disturbance::Crash | Disturbance::Stop | Disturbance::AddedWorker => service.revive(victim, "web"),
        Disturbance::HostLoss => {
            service.revive(victim, "replacement");
            service.wait_for_current_values().await;
            // The lost host might still hold the old value, so the rotation would wait five more minutes.
            service.run(&format!("consumer forget {CONSUMER} --reason lost --yes"));
        }
        Disturbance::Hold => service.run("revocation lift rev-1 --reason test"),
        Disturbance::Deployment
        | Disturbance::Abort
        | Disturbance::Revocation
        | Disturbance::SecondRotation
        | Disturbance::Snapshot
        | Disturbance::NodeRestart => {}
    }
    let end = if disturbance == Disturbance::Abort { "aborted" } else { "settled" };
    service.env.wait_for_rotation(&rotation, end, |it| it.stage == end).await;
    service.wait_for_current_values().await;
    service.wait_for_requests(2).await;
}

/// The cluster is restored from a backup that lacks the version that both replicas use, so both have to switch back.
async fn survive_restore(delivery: Delivery) {
    let mut service = Service::start(delivery, "a restore".into()).await;
    let folder = service.env.stage.cluster.folder().display().to_string();
    service.run(&format!("cluster snapshot save {folder}/backup --reason test"));
    advance_to(&mut service, Moment::DuringLastRestart).await;
    service.env.stage.cluster.kill_node(1);
    service.allow_starts();

    std::fs::remove_dir_all(format!("{folder}/node-1")).unwrap();
    let restore = format!(
        "cluster snapshot restore {folder}/backup --config {folder}/node-1.toml --accept-loss --reason test --yes"
    );
    let output = service.env.stage.cluster.cli(restore.split(' '));
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    service.env.stage.cluster.start_node(1);
    service.env.stage.cluster.ready(1).await;
    let count = async |words| instances_with(&service.env, words).await.len();
    // If the restore interrupts the last replica's start, it counts as starting until it can read a value again.
    eventually("both replicas to report", WITHIN, async || count(&["@2"][..]).await == 2).await;

    service.block_starts();
    service.run("cluster snapshot confirm --reason test --yes");
    eventually("a replica to wait", WITHIN, async || count(&["waiting to restart"]).await == 1).await;
    service.wait_for_requests(20).await;
    service.allow_starts();
    service.wait_for_current_values().await;
    service.wait_for_requests(2).await;
}

/// Both replicas have acknowledged, and then fail their checks while `overlapMin` keeps the old login.
async fn survive_failed_checks_during_overlap(delivery: Delivery) {
    let mut service = Service::start(delivery, "failed checks during the overlap".into()).await;
    let check = "#!/bin/bash\n[ ! -e unhealthy ] && exec 3<>/dev/tcp/127.0.0.1/$PORT && grep -q . <&3";
    service.env.write("next-check", check, 0o700);
    std::fs::rename(service.env.path("next-check"), service.env.path("check")).unwrap();
    let long_overlap = v1::RotationPolicy { overlap_min_ms: HOUR_MS / 2, ..policy() };
    service.env.stage.apply(vec![schedule(long_overlap).into()]).await;
    let rotation = service.env.trigger().await;
    let is_acknowledged = |it: &v1::Rotation| it.stage == "drain" && it.waiting_for.is_empty();
    service.env.wait_for_rotation(&rotation, "published", |it| it.stage == "drain").await;
    service.wait_for_current_values().await;
    service.env.wait_for_rotation(&rotation, "acknowledged", is_acknowledged).await;

    service.block_starts();
    service.env.write("unhealthy", "", 0o600);
    wait_for_health(&service, false).await;
    if delivery == Delivery::Agent {
        // The next process has to clear the failure that this one has reported.
        service.stop(0).await;
        service.revive(0, "web");
    }
    std::fs::remove_file(service.env.path("unhealthy")).unwrap();
    wait_for_health(&service, true).await;

    service.env.write("unhealthy", "", 0o600);
    wait_for_health(&service, false).await;
    service.run(&format!(
        "revocation create version {CREDENTIAL}@1 --reason-code superseded --reason test --yes"
    ));
    service.env.wait_until_settled(&rotation).await;
    assert!(!service.is_starting(0) && !service.is_starting(1), "a failed check must restart nothing");
    service.wait_for_requests(2).await;
}

/// Waits until both replicas serve and the rollout is not halted, or the opposite.
async fn wait_for_health(service: &Service, is_healthy: bool) {
    eventually("the cluster to learn the result of the checks", WITHIN, async || {
        let findings = service.env.stage.status().await.findings;
        let is_halted = findings.iter().any(|it| it.kind == "rollout-halted");
        let replicas = instances_with(&service.env, &[if is_healthy { "serving" } else { "down" }]).await;
        if is_halted != is_healthy && replicas.len() == 2 { Ok(()) } else { Err((is_halted, replicas)) }
    })
    .await;
}

/// Starts a rotation and stops it at `moment`. Returns it, and the replica that the service can do without then.
async fn advance_to(service: &mut Service, moment: Moment) -> (String, usize) {
    service.block_starts();
    if moment == Moment::BeforeFirstRestart {
        (0..2).for_each(|replica| service.pause(replica));
    }
    let rotation = service.env.trigger().await;
    service.env.wait_for_rotation(&rotation, "published", |it| it.stage == "drain").await;
    if moment == Moment::BeforeFirstRestart {
        return (rotation, 0);
    }
    let first =
        eventually("the first restart", WITHIN, async || (0..2).find(|it| service.is_starting(*it))).await;
    if moment == Moment::DuringFirstRestart {
        return (rotation, first);
    }
    if moment == Moment::BetweenRestarts {
        service.pause(1 - first);
    }
    service.allow_start(first);
    service.env.wait_for_rotation(&rotation, "half done", |it| it.waiting_for_instances.len() == 1).await;
    service.block_starts();
    if moment == Moment::BetweenRestarts {
        return (rotation, first);
    }
    eventually("the last restart", WITHIN, async || service.is_starting(1 - first)).await;
    (rotation, 1 - first)
}

async fn disturb(service: &mut Service, disturbance: Disturbance, victim: usize) -> Option<Child> {
    let revoke =
        |code| format!("revocation create version {CREDENTIAL}@2 --reason-code {code} --reason test --yes");
    match disturbance {
        Disturbance::Crash => service.crash_application(victim).await,
        Disturbance::HostLoss => service.kill_host(victim).await,
        Disturbance::Deployment => {
            service.stop(victim).await;
            service.kill_application(victim);
            service.revive(victim, "web");
        }
        Disturbance::Stop => service.stop(victim).await,
        Disturbance::AddedWorker => {
            service.kill_host(victim).await;
            let mut command =
                service.env.revolve(["exec", "--credential", CREDENTIAL, "--consumer", CONSUMER]);
            command.args(["--grace", "10ms", "--", "sh", "-c", "while kill -0 $PPID; do sleep 1; done"]);
            return Some(Child::spawn("worker", service.env.folder.path(), command));
        }
        Disturbance::Abort => service.run(&format!("rotation abort {CREDENTIAL} --reason test --yes")),
        Disturbance::Hold => service.run(&revoke("hold")),
        Disturbance::Revocation => service.run(&revoke("superseded")),
        Disturbance::SecondRotation => service.run(&format!("schedule trigger {SECOND_CREDENTIAL}")),
        Disturbance::Snapshot => {
            super::rollout::send_snapshot_after_unrelated_event(&service.env, service::consumer()).await
        }
        Disturbance::NodeRestart => {
            service.env.stage.cluster.kill_node(1);
            service.env.stage.cluster.start_node(1);
            service.env.stage.cluster.ready(1).await;
        }
    }
    None
}

mod suite_no_outage {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn exec_survives_an_abort_during_the_last_restart() {
        survive(Delivery::Exec, Disturbance::Abort, Moment::DuringLastRestart).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn exec_survives_the_loss_of_a_host_during_the_first_restart() {
        survive(Delivery::Exec, Disturbance::HostLoss, Moment::DuringFirstRestart).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_agent_survives_a_crash_between_the_restarts() {
        survive(Delivery::Agent, Disturbance::Crash, Moment::BetweenRestarts).await;
    }
}

mod suite_rollouts {
    use super::*;

    async fn at_every_moment(delivery: Delivery, disturbance: Disturbance) {
        for moment in [
            Moment::BeforeFirstRestart,
            Moment::DuringFirstRestart,
            Moment::BetweenRestarts,
            Moment::DuringLastRestart,
        ] {
            survive(delivery, disturbance, moment).await;
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn replicas_switch_back_in_turn_after_a_restore() {
        survive_restore(Delivery::Exec).await;
        survive_restore(Delivery::Agent).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn checks_that_fail_after_the_last_acknowledgement_halt_the_rotation() {
        survive_failed_checks_during_overlap(Delivery::Exec).await;
        survive_failed_checks_during_overlap(Delivery::Agent).await;
    }

    macro_rules! table {
        ($($name:ident: $disturbance:ident,)*) => {$(
            mod $name {
                use super::*;

                #[tokio::test(flavor = "multi_thread")]
                async fn under_exec() {
                    at_every_moment(Delivery::Exec, Disturbance::$disturbance).await;
                }

                #[tokio::test(flavor = "multi_thread")]
                async fn under_the_agent() {
                    at_every_moment(Delivery::Agent, Disturbance::$disturbance).await;
                }
            }
        )*};
    }

    table! {
        crash: Crash,
        host_loss: HostLoss,
        deployment: Deployment,
        stop: Stop,
        added_worker: AddedWorker,
        abort: Abort,
        hold: Hold,
        revocation: Revocation,
        second_rotation: SecondRotation,
        snapshot: Snapshot,
        node_restart: NodeRestart,
    }
}
