//! The operator's decisions, against a real API server and PostgreSQL. No controller or kubelet runs, so each scenario
//! creates and replaces its pods itself. The scenarios share the servers, and each has a namespace and a credential.

mod clock;
mod delivery;
mod fields;
mod other_tools;
mod overlap;
mod users;
mod world;

use world::World;

// The scenarios block their thread with commands, so other threads must answer the connection's keep-alive pings.
#[tokio::test(flavor = "multi_thread")]
async fn the_operator_is_safe_for_existing_applications() {
    let mut world = World::start().await;
    tokio::join!(
        Box::pin(fields::every_field_of_a_pod_that_names_a_secret_is_known(&world)),
        Box::pin(users::a_dry_run_predicts_that_only_users_of_bound_keys_restart(&world)),
        Box::pin(users::an_abort_waits_for_exactly_the_pods_with_the_aborted_value(&world)),
        Box::pin(users::an_argo_rollout_is_restarted(&world)),
        Box::pin(delivery::an_immutable_secret_holds_up_the_only_password(&world)),
        Box::pin(delivery::a_forced_rotation_that_locks_pods_out_is_critical(&world)),
        Box::pin(delivery::withdrawn_access_is_a_finding(&world)),
        Box::pin(other_tools::an_overwritten_key_is_repaired_three_times(&world)),
        Box::pin(other_tools::a_pod_that_started_with_a_wrong_value_is_replaced(&world)),
        Box::pin(other_tools::pods_are_evicted_if_an_owner_undoes_the_restart(&world)),
    );
    tokio::join!(
        Box::pin(overlap::a_failure_after_the_acknowledgement_keeps_the_old_login(&world)),
        Box::pin(overlap::a_binding_that_is_created_during_the_overlap_keeps_the_old_login(&world)),
        Box::pin(delivery::pods_are_not_trusted_after_an_immutable_secret_is_recreated(&world)),
        Box::pin(other_tools::a_missing_probe_and_the_keys_of_a_deleted_secret_are_named(&world)),
    );
    delivery::the_only_password_waits_for_a_killed_operator(&mut world).await;
    Box::pin(overlap::the_old_login_outlasts_an_operator_that_is_killed_after_it_has_acknowledged(
        &mut world,
    ))
    .await;
    Box::pin(clock::a_wrong_clock_shortens_no_wait(&mut world)).await;
}
