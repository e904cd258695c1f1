//! The console blocks of the Kubernetes tutorial run as written.

use harness::kube_cluster::{KubeCluster, expect_success, wait_for};

const TUTORIAL: &str = include_str!("../../../docs/tutorials/on-kubernetes.md");

#[tokio::test]
async fn five_commands_lead_from_an_empty_cluster_to_a_rotation() {
    let (steps, rest) = TUTORIAL.split_once("## What happened").unwrap();
    let (inspection, cleanup) = rest.split_once("## Clean up").unwrap();
    assert_eq!(commands(steps).count(), 5);
    let cluster = KubeCluster::start().await;
    run_commands(&cluster, steps).await;
    run_commands(&cluster, inspection).await;

    let query = "SELECT rolname FROM pg_roles WHERE rolcanlogin AND rolname LIKE 'orders%'";
    let psql = ["-n", "revolve-trial", "exec", "deployment/postgres", "--", "psql", "-Atc", query];
    wait_for("the old login to be disabled", async || cluster.kubectl(&psql).await == "orders_b\n").await;
    let status = ["-n", "revolve", "exec", "revolve-1", "--", "revolve", "status"];
    let status = cluster.kubectl(&status).await;
    assert!(status.to_lowercase().contains("nothing needs attention"), "{status}");

    run_commands(&cluster, cleanup).await;
    cluster.kubectl(&["get", "crd/credentialbindings.revolve.dev"]).await;
}

/// Returns each command with the output that the page shows.
fn commands(page: &str) -> impl Iterator<Item = (&str, &str)> {
    let blocks = page.split("```console").skip(1).map(|rest| rest.split_once("```").unwrap().0);
    blocks.flat_map(|block| block.split("\n$ ").skip(1)).map(|entry| entry.split_once('\n').unwrap())
}

async fn run_commands(cluster: &KubeCluster, page: &str) {
    for (command, shown) in commands(page) {
        let output = expect_success(cluster.run("sh", &["-c", command], "").await);
        let mut lines = output.lines();
        for expected in shown.lines().filter(|line| *line != "...") {
            assert!(lines.any(|line| line == expected), "`{command}` did not print `{expected}`:\n{output}");
        }
    }
}
