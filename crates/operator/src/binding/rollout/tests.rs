use super::*;
use crate::binding::users::SecretUser;

/// Seconds after the Secret changed.
fn at(seconds: i64) -> Timestamp {
    Timestamp::from_second(1_000_000 + seconds).unwrap()
}

fn rollout(now: i64) -> SecretRollout {
    SecretRollout {
        annotation: "rollout.revolve.dev/db".into(),
        version: 2,
        secret: SecretRevision { updated: at(0), is_first: false, is_external: false },
        ring: None,
        min_ready: Duration::from_secs(10),
        reload_grace: Duration::from_secs(180),
        is_old_login_dead: false,
        now: at(now),
    }
}

fn annotations() -> BTreeMap<String, String> {
    [(rollout(0).annotation, rollout(0).annotation_value())].into()
}

fn workload(kind: &str) -> WorkloadSummary {
    WorkloadSummary {
        id: WorkloadId { kind: kind.into(), name: "app".into() },
        wants_pods: kind != "Job",
        ..Default::default()
    }
}

fn pod(since: i64) -> PodSummary {
    let since = Some(at(since));
    PodSummary { scheduled: since, started: since, ready_since: since, ..Default::default() }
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
    let rolled = || WorkloadSummary { rollouts: annotations(), ..workload("Deployment") };
    assert_plan(&rollout(1), &users(rolled(), &[pod(-9)]), "Progressing", false);
    let terminating = PodSummary { is_terminating: true, ..pod(-9) };
    assert_plan(&rollout(60), &users(rolled(), &[terminating, pod(1)]), "1 of 2 pods", false);
    assert_plan(&rollout(10), &users(rolled(), &[pod(1)]), "minReady", false);
    assert_plan(&rollout(11), &users(rolled(), &[pod(1)]), "Complete", false);
}

#[test]
fn a_pod_from_the_second_of_the_change_is_old_unless_it_is_annotated() {
    assert!(!rollout(5).has_new_value(&pod(0), None));
    assert!(rollout(5).has_new_value(&PodSummary { rollouts: annotations(), ..pod(0) }, None));
}

#[test]
fn pods_that_waited_for_their_secret_are_not_restarted_but_those_of_a_deleted_secret_are() {
    let mut rollout = rollout(60);
    rollout.secret.is_first = true;
    assert!(rollout.has_new_value(&PodSummary { scheduled: Some(at(-9)), ..pod(3) }, None));
    assert!(!rollout.has_new_value(&pod(-9), None));
}

#[test]
fn scaling_holds_nothing_up_but_a_recreated_workload_must_come_back() {
    let scaled_to_zero = WorkloadSummary { wants_pods: false, ..workload("Deployment") };
    assert_plan(&rollout(0), &users(scaled_to_zero, &[]), "Complete", false);
    let unschedulable = PodSummary::default();
    assert_plan(
        &rollout(20),
        &users(workload("Deployment"), &[pod(1), pod(20), unschedulable]),
        "Complete",
        false,
    );
    assert_plan(&rollout(20), &users(workload("Deployment"), &[]), "no pod with the new value", false);
}

#[test]
fn a_crash_fails_the_rollout_even_if_no_old_pod_is_left() {
    let crashed = PodSummary { failure: Some("exited".into()), ready_since: None, ..pod(2) };
    let users = users(workload("Deployment"), &[pod(1), crashed]);
    assert_plan(&rollout(60), &users, "Failed(\"Deployment/app fails with version 2: exited", false);
}

#[test]
fn a_rollout_stalls_by_the_time_since_its_last_progress() {
    let paused = WorkloadSummary { hold_reason: Some("it is paused"), ..workload("Deployment") };
    let mut users = users(paused, &[pod(-9), pod(100)]);
    assert_plan(&rollout(699), &users, "Progressing", true);
    assert_plan(
        &rollout(700),
        &users,
        "has stalled: the previous value is still in 1 of 2 pods; it is paused",
        true,
    );
    users.workloads.clear();
    assert_plan(&rollout(700), &users, "the operator cannot restart them", false);
}

#[test]
fn a_job_is_awaited_without_a_deadline_and_never_restarted() {
    let job = |since| users(workload("Job"), &[PodSummary { is_job: true, ..pod(since) }]);
    assert_plan(&rollout(90_000), &job(-9), "WaitingForJob", false);
    assert_plan(&rollout(1), &job(1), "Complete", false);
}

#[test]
fn only_a_ready_pod_with_a_mounted_secret_counts_as_reloaded() {
    let reloading = |pod| users(WorkloadSummary { opts_out: true, ..workload("Deployment") }, &[pod]);
    let mounted = || PodSummary { can_reload: true, ..pod(-9) };
    assert_plan(&rollout(179), &reloading(mounted()), "time to reload", false);
    assert_plan(&rollout(180), &reloading(mounted()), "Complete", false);
    assert_plan(
        &rollout(180),
        &reloading(PodSummary { ready_since: None, ..mounted() }),
        "Progressing",
        false,
    );
    assert_plan(&rollout(180), &reloading(pod(-9)), "cannot reload", false);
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
fn only_unready_stateful_pods_without_a_login_are_deleted() {
    let pods =
        [pod(-9), PodSummary { ready_since: None, ..pod(-9) }, PodSummary { ready_since: None, ..pod(1) }];
    for (kind, is_old_login_dead, expected) in
        [("StatefulSet", true, 1), ("StatefulSet", false, 0), ("Deployment", true, 0)]
    {
        let users = users(workload(kind), &pods);
        assert_eq!(
            SecretRollout { is_old_login_dead, ..rollout(5) }.plan(&users).pods_to_delete.len(),
            expected
        );
    }
}
