use harness::kube_cluster::wait_for;
use serde_json::json;

use super::Shop;

#[tokio::test]
async fn every_kind_of_workload_switches_and_a_running_job_keeps_its_login() {
    let shop = Shop::start().await;
    // The overlap ends long before the Job does, which must not end the Job's login.
    let policy = "{overlapQuiet: 2s, overlapMax: 20s, onOverlapEnd: retire}";
    let spec = format!("{{credential: orders, timing: {{every: 365d}}, policy: {policy}}}");
    shop.revolve_apply(&format!(
        "{{apiVersion: revolve/v1, kind: Schedule, metadata: {{name: orders}}, spec: {spec}}}"
    ))
    .await;
    shop.bind().await;
    shop.wait_for_status("have version 1").await;
    shop.cluster.apply(include_str!("workloads.yaml")).await;
    for workload in ["statefulset/ledger", "daemonset/collector", "deployment/reloading"] {
        shop.cluster.wait_for_rollout("shop", workload).await;
    }
    start_job(&shop, "first").await;
    let (old_url, reloading_pods) = (shop.url().await, shop.cluster.pod_names("shop", "app=reloading").await);

    let rotation = shop.start_rotation().await;
    let binding = shop.wait_for_status("WaitingForJob: Job/first").await;
    let expected =
        ["CronJob/import", "DaemonSet/collector", "Deployment/reloading", "Job/first", "StatefulSet/ledger"];
    assert_eq!(binding["status"]["workloads"], json!(expected));
    assert_pods_have_current_url(&shop).await;

    start_job(&shop, "second").await;
    shop.cluster.kubectl(&["-n", "shop", "exec", "job/first", "--", "sh", "-c", ": >/dev/shm/finish"]).await;
    shop.kubectl("wait --for=condition=Complete --timeout=2m job/first").await;
    // The second Job began with the new version, so it holds up nothing.
    shop.wait_for_stage(&rotation, "settled").await;
    assert!(!shop.can_log_in(&old_url).await);

    let leaked_url = shop.url().await;
    let end_job_after_the_login = async {
        wait_for("the revoked login to be refused", async || !shop.can_log_in(&leaked_url).await).await;
        shop.kubectl("delete job/second").await;
    };
    tokio::join!(shop.revoke(), end_job_after_the_login);
    assert_pods_have_current_url(&shop).await;
    assert_eq!(shop.cluster.pod_names("shop", "app=reloading").await, reloading_pods);
}

async fn start_job(shop: &Shop, name: &str) {
    shop.kubectl(&format!("create job {name} --from=cronjob/import")).await;
    shop.kubectl(&format!("wait --for=jsonpath={{.status.ready}}=1 --timeout=4m job/{name}")).await;
}

async fn assert_pods_have_current_url(shop: &Shop) {
    let url = shop.url().await;
    shop.cluster.wait_for_rollout("shop", "statefulset/ledger").await;
    for pod in ["ledger-0", "ledger-1", "daemonset/collector"] {
        let variable =
            shop.cluster.kubectl(&["-n", "shop", "exec", pod, "--", "sh", "-c", "echo $DATABASE_URL"]).await;
        assert_eq!(variable.trim_end(), url, "{pod}");
    }
    assert_eq!(shop.kubectl("exec deployment/reloading -- cat /login/DATABASE_URL").await, url);
}
