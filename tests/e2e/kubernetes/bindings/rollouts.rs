use harness::kube_cluster::{Traffic, wait_for};

use super::{Shop, user_of};

#[tokio::test]
async fn an_unmodified_deployment_loses_no_request_through_rotations_scaling_and_failures() {
    let shop = Shop::start().await;
    shop.bind().await;
    shop.deploy("orders", 3).await;
    let binding = shop.wait_for_status("have version 1").await;
    assert_eq!(binding["status"]["observedGeneration"], binding["metadata"]["generation"]);

    let traffic = Traffic::start(&shop.cluster, "shop", "orders");
    for version in 2..=6 {
        let (old_url, rotation) = (shop.url().await, shop.start_rotation().await);
        shop.wait_for_status("RollingOut").await;
        match version {
            3 => drop(shop.kubectl("scale deployment/orders --replicas=5").await),
            4 => drop(shop.kubectl("scale deployment/orders --replicas=3").await),
            5 => shop.cluster.kill_container("revolve", &shop.operator_pod().await, "operator").await,
            _ => {}
        }
        shop.wait_for_stage(&rotation, "settled").await;
        shop.wait_for_status(&format!("have version {version}")).await;
        assert!(!shop.can_log_in(&old_url).await);
        assert_eq!(traffic.report().last_user.unwrap(), user_of(&shop.url().await));
    }
    let rollouts = shop.kubectl("get replicasets -o name").await;
    assert_eq!(rollouts.lines().count(), 6, "one rollout for each rotation, and none at the start");

    a_crash_keeps_the_old_login_and_an_abort_restores_the_secret(&shop).await;
    let report = traffic.stop().await;
    println!("{report:?}");
    assert!(report.failures.is_empty() && report.successes > 200, "{report:#?}");

    a_revocation_reaches_the_pods_and_is_proven(&shop).await;
    shop.kubectl("scale deployment/orders --replicas=0").await;
    shop.wait_for_stage(&shop.start_rotation().await, "settled").await;
}

async fn a_crash_keeps_the_old_login_and_an_abort_restores_the_secret(shop: &Shop) {
    let old_url = shop.url().await;
    let next_user = if user_of(&old_url) == "orders_a" { "orders_b" } else { "orders_a" };
    // Pausing makes the faulty setting and the new version part of the same rollout.
    shop.kubectl(r#"patch deployment/orders -p {"spec":{"paused":true,"progressDeadlineSeconds":3}}"#).await;
    shop.kubectl(&format!("set env deployment/orders CRASH_AS_USER={next_user}")).await;
    let rotation = shop.start_rotation().await;
    shop.wait_for_output(&["finding", "list"], "Deployment/orders has stalled").await;

    shop.kubectl(r#"patch deployment/orders -p {"spec":{"paused":false,"progressDeadlineSeconds":600}}"#)
        .await;
    let findings = shop.wait_for_output(&["finding", "list"], "Deployment/orders fails with version 7").await;
    assert!(findings.to_string().contains("rollout-halted"), "{findings}");
    assert!(
        shop.kubectl("events --for credentialbinding/orders --types Warning").await.contains("RolloutFailed")
    );
    let aborted_url = shop.url().await;
    assert!(aborted_url != old_url && shop.can_log_in(&old_url).await);

    shop.revolve(&["rotation", "abort", &rotation, "--reason", "it crashes", "--yes"]).await;
    shop.kubectl("set env deployment/orders CRASH_AS_USER-").await;
    shop.wait_for_stage(&rotation, "aborted").await;
    assert_eq!(shop.url().await, old_url);
    assert!(shop.can_log_in(&old_url).await && !shop.can_log_in(&aborted_url).await);
}

async fn a_revocation_reaches_the_pods_and_is_proven(shop: &Shop) {
    let leaked_url = shop.url().await;
    let revocation = shop.revoke().await;
    assert!(revocation["evidence"][0]["refused"].is_string(), "{revocation}");
    assert!(!shop.can_log_in(&leaked_url).await);

    let traffic = Traffic::start(&shop.cluster, "shop", "orders");
    wait_for("requests", async || traffic.report().successes >= 20).await;
    assert_eq!(traffic.stop().await.failures, [""; 0]);

    let password = leaked_url.split([':', '@']).nth(2).unwrap();
    let log = shop.cluster.kubectl(&["-n", "revolve", "logs", &shop.operator_pod().await]).await;
    let objects = shop.kubectl("get credentialbindings,deployments,events -o yaml").await;
    assert!(log.contains("rolling out") && !log.contains(password) && !objects.contains(password));
}
