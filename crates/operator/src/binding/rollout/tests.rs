use super::*;
use crate::binding::{
    references::{ReadMode, SecretReference},
    users::{ANY_SECRET, SecretUser, summarize},
};

/// Seconds after the Secret changed.
fn at(seconds: i64) -> Timestamp {
    Timestamp::from_second(1_000_000 + seconds).unwrap()
}

fn rollout(now: i64) -> SecretRollout {
    SecretRollout {
        annotation: "rollout.revolve.dev/db".into(),
        version: 2,
        secret: SecretRevision { updated: at(0), ..Default::default() },
        was_right_until: None,
        ring: None,
        min_ready: Duration::from_secs(10),
        reload_grace: Duration::from_secs(180),
        is_old_login_dead: false,
        contested: [].into(),
        now: at(now),
    }
}

fn annotations() -> BTreeMap<String, String> {
    [(rollout(0).annotation, rollout(0).annotation_value())].into()
}

fn workload(kind: &str) -> WorkloadSummary {
    WorkloadSummary {
        id: WorkloadId { kind: kind.into(), name: "app".into() },
        replicas: (kind != "Job").into(),
        has_template: true,
        ..Default::default()
    }
}

fn rolled() -> WorkloadSummary {
    WorkloadSummary { rollouts: annotations(), ..workload("Deployment") }
}

fn reader(mode: ReadMode, scheduled: i64, started: Option<i64>) -> PodSummary {
    let started = started.map(at);
    let references = vec![SecretReference { mode, started, ..Default::default() }];
    PodSummary { scheduled: Some(at(scheduled)), references, ready_since: started, ..Default::default() }
}

fn pod(since: i64) -> PodSummary {
    reader(ReadMode::Variable, since, Some(since))
}

fn stuck(since: i64) -> PodSummary {
    PodSummary { failure: Some("no image".into()), ..reader(ReadMode::Variable, since, None) }
}

fn unready(since: i64) -> PodSummary {
    PodSummary { ready_since: None, ..pod(since) }
}

fn locked_out(now: i64) -> SecretRollout {
    SecretRollout { is_old_login_dead: true, ..rollout(now) }
}

fn users(workload: WorkloadSummary, pods: &[PodSummary]) -> SecretUsers {
    let pods = pods.iter().map(|pod| PodSummary { workload: workload.id.clone(), ..pod.clone() }).collect();
    let mut users = SecretUsers { pods, ..Default::default() };
    users.add(SecretUser::Workload(workload));
    users
}

#[track_caller]
fn assert_plan(rollout: &SecretRollout, users: &SecretUsers, state: &str, rolls: bool) {
    let plan = rollout.plan(users);
    assert!(format!("{:?}", plan.state).contains(state), "{plan:?}");
    assert_eq!(!plan.workloads_to_roll.is_empty(), rolls, "{plan:?}");
}

#[test]
fn a_workload_is_rolled_once_and_its_terminating_pods_are_awaited() {
    assert_plan(&rollout(1), &users(workload("Deployment"), &[pod(-9)]), "1 of 1 pods", true);
    assert_plan(&rollout(1), &users(rolled(), &[pod(-9)]), "Progressing", false);
    assert_plan(&rollout(10), &users(rolled(), &[pod(1)]), "minReady", false);
    assert_plan(&rollout(11), &users(rolled(), &[pod(1)]), "Complete", false);
    let draining = users(rolled(), &[PodSummary { terminates_by: Some(at(3_600)), ..pod(-9) }, pod(1)]);
    assert_plan(
        &rollout(3_600),
        &draining,
        "Progressing(\"Deployment/app: the previous value is still in 1 of 2",
        false,
    );
    assert_plan(&rollout(4_200), &draining, "has stalled", false);
}

#[test]
fn the_value_of_a_pod_follows_from_when_its_containers_started() {
    use {PodValue::*, ReadMode::*};
    for (mode, scheduled, started, now, expected) in [
        (Variable, 0, Some(0), 9, Old),
        (Variable, 1, Some(1), 9, New),
        (Variable, -9, Some(2), 9, Old),
        (Variable, -9, Some(6), 9, New),
        (FixedFile, -9, Some(60), 99, Old),
        (FixedFile, -9, Some(91), 99, New),
        (Driver, -9, Some(500), 999, Old),
        (Driver, -9, None, 999, Old),
        (Variable, -9, None, 1, Settling),
        (Variable, -9, None, 5, Unread),
        (UpdatedFile, -9, None, 5, Settling),
    ] {
        let value = rollout(now).value_in(&reader(mode, scheduled, started), None);
        assert_eq!(value, expected, "{mode:?}, scheduled at {scheduled}, started at {started:?}");
    }
    assert_eq!(rollout(5).value_in(&PodSummary { rollouts: annotations(), ..pod(0) }, None), New);
    let mut with_init_container = reader(Variable, -9, Some(50));
    with_init_container.references.extend(pod(-9).references);
    assert_eq!(rollout(60).value_in(&with_init_container, None), Old);
}

#[test]
fn pods_that_waited_for_their_secret_are_not_restarted_but_those_of_a_deleted_secret_are() {
    let mut rollout = rollout(60);
    rollout.secret.created = Some(at(0));
    assert_eq!(rollout.value_in(&reader(ReadMode::Variable, -9, Some(3)), None), PodValue::New);
    assert_eq!(rollout.value_in(&pod(-9), None), PodValue::Old);
}

#[test]
fn a_pod_that_reads_only_an_unchanged_key_is_neither_restarted_nor_blamed() {
    let mut rollout = rollout(60);
    rollout.secret.key_times = [("username".into(), at(-99)), ("password".into(), at(0))].into();
    let mut database = PodSummary { failure: Some("exited".into()), ..pod(-9) };
    database.references[0].keys = Some(["username".into()].into());
    assert_plan(&rollout, &users(workload("StatefulSet"), &[database]), "Complete", false);
}

#[test]
fn an_abort_replaces_only_the_pods_that_started_with_the_aborted_value() {
    let abort = |now| SecretRollout { was_right_until: Some(at(-50)), ..rollout(now) };
    let paused = || WorkloadSummary { hold_reason: Some("it is paused".into()), ..workload("Deployment") };
    assert_plan(&abort(1), &users(paused(), &[pod(-99), stuck(-40)]), "Complete", false);
    assert_plan(&abort(1), &users(paused(), &[pod(-99), pod(-40)]), "1 of 2 pods", true);
    let restarted = reader(ReadMode::Variable, -99, Some(-40));
    assert_plan(&abort(1), &users(paused(), &[restarted]), "1 of 1 pods", true);
    let mounted = users(paused(), &[reader(ReadMode::UpdatedFile, -99, Some(-99))]);
    assert_plan(&abort(89), &mounted, "the kubelet is given time", false);
    assert_plan(&abort(90), &mounted, "Complete", false);
}

#[test]
fn scaling_and_pods_that_never_started_hold_nothing_up_but_a_recreated_workload_must_come_back() {
    assert_plan(&rollout(0), &users(WorkloadSummary { replicas: 0, ..rolled() }, &[]), "Complete", false);
    let unschedulable = PodSummary::default;
    assert_plan(
        &rollout(20),
        &users(rolled(), &[pod(1), pod(20), unschedulable(), stuck(5)]),
        "Complete",
        false,
    );
    assert_plan(&rollout(0), &users(workload("Deployment"), &[stuck(-9)]), "Complete", false);
    assert_plan(
        &rollout(0),
        &SecretUsers { pods: vec![unschedulable()], ..Default::default() },
        "Complete",
        false,
    );
    assert_plan(&rollout(20), &users(rolled(), &[]), "no pod with the new value", false);
}

#[test]
fn a_crash_or_a_replacement_that_cannot_start_fails_the_rollout() {
    let crashed = PodSummary { failure: Some("exited".into()), ready_since: None, ..pod(2) };
    let failure = "Failed(\"Deployment/app fails with version 2";
    for pods in [vec![pod(1), crashed], vec![pod(-9), stuck(1)], vec![stuck(1)]] {
        assert_plan(&rollout(60), &users(rolled(), &pods), failure, false);
    }
}

#[test]
fn after_its_rollout_a_workload_fails_only_if_no_pod_works() {
    let crashed = || PodSummary { failure: Some("exited".into()), ..unready(2) };
    let mut restarted = pod(70);
    restarted.references[0].has_restarted = true;
    for (pods, replicas, is_recovering, expected) in [
        (vec![crashed(), crashed()], 2, false, "Failed"),
        (vec![PodSummary { unready_since: Some(at(30)), ..unready(2) }], 1, false, "Failed"),
        (vec![crashed(), pod(2)], 2, true, "Complete"),
        (vec![unready(90)], 1, false, "Complete"),
        (vec![unready(90)], 1, true, "Progressing"),
        (vec![restarted.clone()], 1, false, "Complete"),
        (vec![restarted], 1, true, "Progressing"),
        (vec![crashed()], 0, true, "Complete"),
        (vec![], 1, true, "Complete"),
        (vec![PodSummary { is_job: true, ..crashed() }], 1, true, "Complete"),
    ] {
        let state =
            rollout(100).health(&users(WorkloadSummary { replicas, ..rolled() }, &pods), is_recovering);
        assert!(format!("{state:?}").starts_with(expected), "{state:?}: {pods:?}");
    }
}

/// The states after a series of passes, each at the time 100 and with these pods of one Deployment.
fn states_with(passes: &[&[PodSummary]]) -> Vec<RolloutState> {
    let (rollout, mut failed) = (rollout(100), BTreeSet::new());
    let pass = |pods: &&[PodSummary]| {
        let users = users(WorkloadSummary { replicas: pods.len(), ..rolled() }, pods);
        rollout.track_failures(&users, &mut failed, rollout.plan(&users).state)
    };
    passes.iter().map(pass).collect()
}

#[test]
fn a_failure_outlasts_its_pods_until_the_workload_has_worked() {
    let crashed = || PodSummary { failure: Some("exited".into()), ..unready(90) };
    for (pods, is_remembered) in [
        (vec![pod(-9), crashed()], true),
        (vec![pod(-9), unready(2)], true),
        (vec![pod(-9), unready(90)], false),
        (vec![pod(-9), stuck(2)], false),
        (vec![pod(2), crashed()], false),
        (vec![PodSummary { terminates_by: Some(at(120)), ..crashed() }], false),
    ] {
        let states = states_with(&[&pods, &[], &[pod(99)], &[], &[pod(2)], &[]]);
        for scaled_to_zero in [&states[1], &states[3]] {
            let is_halted =
                format!("{scaled_to_zero:?}").contains("Failed(\"Deployment/app failed with version 2");
            assert_eq!(is_halted, is_remembered, "{states:?}: {pods:?}");
        }
        assert_eq!(states[4..], [RolloutState::Complete, RolloutState::Complete], "{pods:?}");
    }
}

#[test]
fn a_cron_job_whose_last_run_has_failed_keeps_the_old_login_until_a_run_succeeds() {
    let summary = |kind: &str, owners, status| {
        let metadata = serde_json::json!({ "name": "app", "ownerReferences": owners });
        let object = serde_json::json!({ "apiVersion": "batch/v1", "kind": kind, "metadata": metadata, "status": status });
        summarize(kind, &serde_json::from_value(object).unwrap()).remove(ANY_SECRET).unwrap()
    };
    let owner = serde_json::json!({ "apiVersion": "batch/v1", "kind": "CronJob", "name": "app", "uid": "1" });
    let (rollout, mut failed) = (rollout(100), BTreeSet::new());
    // When the last run began, when a run last succeeded, and the failures of the active run's pods.
    for (scheduled, succeeded, active, is_halted) in [
        (-9, -50, None, false),
        (10, -50, Some(0), false),
        (10, -50, Some(1), true),
        (10, -50, Some(0), true),
        (20, 25, None, false),
        (30, 25, None, true),
        (40, 45, None, false),
    ] {
        let status = serde_json::json!({
            "lastScheduleTime": at(scheduled).to_string(),
            "lastSuccessfulTime": at(succeeded).to_string(),
            "active": Vec::from_iter(active.map(|_| "a job")),
        });
        let mut users = SecretUsers::default();
        users.add(summary("CronJob", Vec::new(), status));
        if let Some(failures) = active {
            let status = serde_json::json!({ "startTime": at(scheduled).to_string(), "failed": failures });
            users.add(summary("Job", vec![owner.clone()], status));
        }
        let state = rollout.track_failures(&users, &mut failed, RolloutState::Complete);
        assert_eq!(
            format!("{state:?}").contains("Failed(\"CronJob/app"),
            is_halted,
            "{scheduled}: {state:?}"
        );
    }
}

#[test]
fn a_job_halts_the_rotation_while_its_container_keeps_crashing() {
    for has_restarted in [false, true] {
        let mut exited = PodSummary { is_job: true, failure: Some("exited".into()), ..unready(2) };
        exited.references[0].has_restarted = has_restarted;
        let (users, mut failed) = (users(workload("Job"), &[exited]), BTreeSet::new());
        let state = rollout(100).track_failures(&users, &mut failed, RolloutState::Complete);
        assert_eq!((state != RolloutState::Complete, failed.len()), (has_restarted, 0));
    }
}

#[test]
fn an_exit_with_the_old_value_does_not_fail_the_rollout() {
    let mut restarted = reader(ReadMode::Variable, -99, Some(20));
    (restarted.failure, restarted.failed_run, restarted.ready_since) =
        (Some("exited".into()), Some(at(-99)), None);
    assert_plan(&rollout(21), &users(rolled(), &[restarted]), "Progressing", false);
}

#[test]
fn a_rollout_stalls_by_the_time_since_its_last_progress_and_at_once_if_pods_are_locked_out() {
    let full = WorkloadSummary { replica_failure: Some("exceeded quota".into()), ..workload("Deployment") };
    let mut users = users(full, &[pod(-9), pod(100)]);
    assert_plan(&rollout(699), &users, "Progressing", true);
    assert_plan(
        &rollout(700),
        &users,
        "stalled: the previous value is still in 1 of 2 pods; exceeded quota",
        true,
    );
    assert_plan(&SecretRollout { is_old_login_dead: true, ..rollout(101) }, &users, "Failed", true);
    users.workloads.clear();
    assert_plan(&rollout(700), &users, "the operator cannot restart these pods", false);
}

#[test]
fn a_job_is_awaited_without_a_deadline_and_never_restarted() {
    let job = |pod| users(workload("Job"), &[PodSummary { is_job: true, ..pod }]);
    assert_plan(&rollout(90_000), &job(pod(-9)), "WaitingForJob", false);
    assert_plan(&rollout(1), &job(pod(1)), "Complete", false);
    assert_plan(&rollout(1), &job(stuck(-9)), "Complete", false);
}

#[test]
fn only_a_ready_pod_with_a_mounted_secret_counts_as_reloaded() {
    let reloading = |pod| users(WorkloadSummary { opts_out: true, ..workload("Deployment") }, &[pod]);
    let mounted = |mode| reader(mode, -9, Some(-9));
    assert_plan(&rollout(179), &reloading(mounted(ReadMode::UpdatedFile)), "time to reload", false);
    assert_plan(&rollout(180), &reloading(mounted(ReadMode::UpdatedFile)), "Complete", false);
    let unready = PodSummary { ready_since: None, ..mounted(ReadMode::UpdatedFile) };
    assert_plan(&rollout(180), &reloading(unready.clone()), "Progressing", false);
    let broken = PodSummary { unready_since: Some(at(60)), ..unready };
    assert_plan(&rollout(180), &reloading(broken), "Failed(\"Deployment/app has not been ready since", false);
    for mode in [ReadMode::Variable, ReadMode::FixedFile, ReadMode::Driver] {
        assert_plan(&rollout(180), &reloading(mounted(mode)), "cannot reload", false);
        assert_eq!(obstacles(&reloading(mounted(mode))).len(), 1);
    }
}

#[test]
fn reloader_goes_first_except_after_a_revocation() {
    let with = |pods| users(WorkloadSummary { has_reloader: true, ..workload("Deployment") }, pods);
    let (untouched, under_way, done) = ([pod(-9)], [pod(-9), pod(25)], [pod(0), pod(25)]);
    assert_plan(&rollout(29), &with(&untouched), "Progressing", false);
    assert_plan(&rollout(30), &with(&untouched), "Progressing", true);
    assert_plan(&rollout(40), &with(&under_way), "Progressing", false);
    assert_plan(&rollout(40), &with(&done), "Complete", false);
    assert_plan(
        &SecretRollout { is_old_login_dead: true, ..rollout(0) },
        &with(&untouched),
        "Progressing",
        true,
    );
}

#[test]
fn only_unready_pods_without_a_login_are_deleted() {
    let terminating = PodSummary { terminates_by: Some(at(60)), ..unready(-9) };
    let opted_out = PodSummary { opts_out: true, ..unready(-9) };
    let pods = [unready(-9), pod(-9), unready(1), stuck(-9), terminating, opted_out];
    for kind in ["Deployment", "StatefulSet", "DaemonSet", ARGO_ROLLOUT] {
        let mut users = users(workload(kind), &pods);
        assert_eq!(locked_out(1).plan(&users).pods_to_delete, [&users.pods[0]], "{kind}");
        assert!(rollout(1).plan(&users).pods_to_delete.is_empty(), "the old login still works");
        assert!(locked_out(0).plan(&users).pods_to_delete.is_empty(), "a replacement would count as old");
        let paused = WorkloadSummary { hold_reason: Some("it is paused".into()), ..workload(kind) };
        users.add(SecretUser::Workload(paused));
        assert_eq!(locked_out(1).plan(&users).pods_to_delete.len(), usize::from(kind == ARGO_ROLLOUT));
        users.workloads.clear();
        assert!(locked_out(1).plan(&users).pods_to_delete.is_empty(), "no known controller replaces it");
    }
}

#[test]
fn unready_pods_without_a_login_do_not_wait_for_a_disruption_budget() {
    let rollout = SecretRollout { contested: [workload("Deployment").id].into(), ..locked_out(5) };
    let users = users(workload("Deployment"), &[unready(-9), unready(-9), pod(-9)]);
    let plan = rollout.plan(&users);
    assert_eq!((plan.pods_to_delete.len(), plan.pods_to_evict.len()), (2, 0));
}

#[test]
fn an_argo_restart_that_is_scheduled_for_later_does_not_count() {
    for (requested, now, rolls) in [(3_600, 30, true), (20, 30, false), (1, 0, false)] {
        let argo = WorkloadSummary { replicas: 2, restart_at: Some(at(requested)), ..workload(ARGO_ROLLOUT) };
        assert_plan(&rollout(now), &users(argo, &[pod(-9), pod(-9)]), "Progressing", rolls);
    }
}

#[test]
fn the_pods_that_a_cancelled_argo_restart_has_left_are_evicted() {
    let terminating = PodSummary { terminates_by: Some(at(60)), ..pod(-9) };
    for (requested, ended, pods, is_cancelled, evictions) in [
        (-50, Some(-50), [pod(-9), pod(-9)], false, 0),
        (1, None, [pod(-9), pod(2)], false, 0),
        (1, Some(-50), [pod(-9), pod(2)], false, 0),
        (1, Some(1), [terminating, pod(2)], false, 0),
        (1, Some(1), [pod(-9), unready(2)], true, 0),
        (1, Some(1), [pod(-9), pod(2)], true, 1),
    ] {
        let (restart_at, restarted_at) = (Some(at(requested)), ended.map(at));
        let argo = WorkloadSummary { replicas: 2, restart_at, restarted_at, ..workload(ARGO_ROLLOUT) };
        let users = users(argo, &pods);
        let plan = rollout(30).plan(&users);
        assert_eq!(plan.pods_to_evict.len(), evictions, "{plan:?}");
        assert_eq!(plan.workloads_to_roll.len(), usize::from(requested < 0), "{plan:?}");
        assert_eq!(format!("{:?}", plan.state).contains("cancelled"), is_cancelled, "{plan:?}");
    }
}

#[test]
fn a_contested_workload_loses_one_pod_at_a_time_and_never_its_only_one() {
    let rollout = SecretRollout { contested: [workload("Deployment").id].into(), ..rollout(30) };
    let owned = |replicas| WorkloadSummary {
        replicas,
        other_writer: Some("Grafana/main".into()),
        ..workload("Deployment")
    };
    let terminating = PodSummary { terminates_by: Some(at(60)), ..pod(-9) };
    for (pods, evictions) in [
        (vec![pod(-9), pod(-9)], 1),
        (vec![pod(-9), terminating, pod(1)], 0),
        (vec![pod(-9)], 0),
        (vec![pod(-9), stuck(1)], 0),
        (vec![pod(-9), pod(25)], 0),
        (vec![pod(-9), pod(15)], 1),
    ] {
        assert_eq!(rollout.plan(&users(owned(2), &pods)).pods_to_evict.len(), evictions, "{pods:?}");
    }
    let single = users(owned(1), &[pod(-9)]);
    assert_plan(&rollout, &single, "`Grafana/main` keeps undoing the restart", false);
    assert!(rollout.plan(&single).pods_to_evict.is_empty());
}

#[test]
fn an_unfinished_rollout_is_an_obstacle_even_if_no_pod_reports_a_failure() {
    for (updated, expected) in [(1, 1), (2, 0)] {
        let deployment = serde_json::json!({
            "apiVersion": "apps/v1",
            "kind": "Deployment",
            "metadata": {"name": "app"},
            "status": {"replicas": 2, "updatedReplicas": updated},
        });
        let deployment: kube::api::DynamicObject = serde_json::from_value(deployment).unwrap();
        let mut users = users(workload("Deployment"), &[pod(-9)]);
        users.add(summarize("Deployment", &deployment).remove(ANY_SECRET).unwrap());
        assert_eq!(obstacles(&users).len(), expected);
    }
}

#[test]
fn every_failed_workload_is_remembered() {
    let fleet = |pods: Vec<PodSummary>| {
        let mut users = SecretUsers::default();
        for (number, pod) in pods.into_iter().enumerate() {
            let id = WorkloadId { kind: "Deployment".into(), name: format!("app-{number:02}") };
            users.pods.push(PodSummary { workload: id.clone(), ..pod });
            users.add(SecretUser::Workload(WorkloadSummary { id, ..rolled() }));
        }
        users
    };
    let (rollout, mut failed) = (rollout(100), std::collections::BTreeSet::new());
    for count in [25, 26, 60] {
        let users = fleet(vec![PodSummary { failure: Some("exited".into()), ..unready(90) }; count]);
        rollout.track_failures(&users, &mut failed, rollout.plan(&users).state);
        assert_eq!(failed.len(), count);
    }
}

fn without_probe() -> WorkloadSummary {
    WorkloadSummary { replicas: 2, lacks_readiness_check: true, ..workload("Deployment") }
}

#[test]
fn a_workload_that_would_lose_every_pod_to_a_crash_tries_one_pod_first() {
    let crashing = PodSummary { failure: Some("exited".into()), ..unready(2) };
    let recreating = WorkloadSummary { replicas: 2, recreates_pods: true, ..workload("Deployment") };
    for summary in [without_probe(), recreating] {
        for (now, pods, evictions, state, rolls) in [
            (0, [pod(-9), pod(-9)], 0, "Progressing", false),
            (1, [pod(-9), pod(-9)], 1, "Progressing", false),
            (100, [pod(-9), PodSummary { terminates_by: Some(at(90)), ..pod(-9) }], 0, "Progressing", false),
            (11, [pod(-9), pod(2)], 0, "Progressing", false),
            (12, [pod(-9), pod(2)], 0, "Progressing", true),
            (300, [pod(-9), crashing.clone()], 0, "Failed", false),
            (300, [pod(-9), stuck(2)], 0, "Failed", false),
            // A disruption budget has refused the eviction.
            (60, [pod(-9), pod(-9)], 0, "Progressing", true),
        ] {
            let users = users(summary.clone(), &pods);
            assert_plan(&rollout(now), &users, state, rolls);
            assert_eq!(rollout(now).plan(&users).pods_to_evict.len(), evictions, "{now}: {pods:?}");
        }
    }
}

#[test]
fn a_workload_that_cannot_spare_a_pod_or_has_lost_its_login_is_rolled_at_once() {
    for (rollout, summary) in [
        (rollout(1), WorkloadSummary { replicas: 1, ..without_probe() }),
        (rollout(1), WorkloadSummary { hold_reason: Some("it is paused".into()), ..without_probe() }),
        (locked_out(1), without_probe()),
    ] {
        let users = users(summary, &[pod(-9), pod(-9)]);
        let plan = rollout.plan(&users);
        assert_eq!((plan.workloads_to_roll.len(), plan.pods_to_evict.len()), (1, 0), "{plan:?}");
    }
}
