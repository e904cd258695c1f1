//! The other tests assert that there are no failed requests and no API writes. This one shows that the harness would see them.

use harness::kube_cluster::{KubeCluster, Traffic, wait_for};

use crate::fixture::{Fixture, app_manifest, database_url};

#[tokio::test]
async fn the_harness_detects_failed_requests_writes_and_crashes() {
    let fixture = Fixture::without_revolve().await;
    let cluster = &fixture.cluster;
    fixture.sql("CREATE ROLE app LOGIN PASSWORD 'first'").await;
    let url = database_url("app", "first");
    cluster.create_namespace("shop").await;
    let literal = format!("--from-literal=DATABASE_URL={url}");
    cluster.kubectl(&["-n", "shop", "create", "secret", "generic", "login", &literal]).await;
    assert_eq!(cluster.secret_value("shop", "login", "DATABASE_URL").await.unwrap(), url);
    cluster.apply(&app_manifest("shop", "orders", "login", 1)).await;
    cluster.wait_for_rollout("shop", "deployment/orders").await;
    assert_eq!(cluster.write_requests("admin")["secrets"], 1);

    let traffic = Traffic::start(cluster, "shop", "orders");
    let old_pod = cluster.pod_names("shop", "app=orders").await.remove(0);
    cluster.kubectl(&["-n", "shop", "rollout", "restart", "deployment/orders"]).await;
    cluster.kubectl(&["-n", "shop", "wait", "--for=delete", "--timeout=4m", "pod", &old_pod]).await;
    let report = traffic.report();
    assert!(report.failures.is_empty() && report.users["app"] > 0, "{report:#?}");

    assert!(fixture.can_log_in(&url).await);
    fixture.sql("ALTER ROLE app PASSWORD 'second'").await;
    assert!(!fixture.can_log_in(&url).await);
    wait_for("a failed request", async || !traffic.report().failures.is_empty()).await;
    let report = traffic.stop().await;
    assert!(report.failures[0].contains("password authentication failed"), "{report:#?}");

    let pod = cluster.pod_names("shop", "app=orders").await.remove(0);
    let peak_mib = cluster.peak_memory_bytes("shop", &pod, "app").await >> 20;
    assert!((5..100).contains(&peak_mib), "{peak_mib} MiB");
    cluster.kill_container("shop", &pod, "app").await;
    wait_for_exit_code(cluster, "137").await;
    cluster.kubectl(&["-n", "shop", "set", "env", "deployment/orders", "CRASH_AS_USER=app"]).await;
    wait_for_exit_code(cluster, "1").await;

    assert_eq!(cluster.run("ip", &["route", "show", "default"], "").await.unwrap(), "");
    let directory = cluster.directory().to_owned();
    drop(fixture);
    assert!(!directory.exists());
}

async fn wait_for_exit_code(cluster: &KubeCluster, expected: &str) {
    wait_for(format!("a container to exit with code {expected}"), async || {
        let codes = cluster.kubectl(&["-n", "shop", "get", "pods", "-o", "jsonpath={..exitCode}"]).await;
        codes.split(' ').any(|code| code == expected)
    })
    .await;
}
