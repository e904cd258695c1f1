use std::time::Duration;

use harness::kube_cluster::{expect_success, wait_for};
use serde_json::json;

use super::{Shop, manifest};

const BINDINGS: usize = 1_000;
const OPERATOR: &str = "system:serviceaccount:revolve:revolve-operator";
/// How long the operator is observed. It is no wait for a state.
const IDLE_PERIOD: Duration = Duration::from_secs(60);

#[tokio::test]
async fn a_thousand_bindings_take_under_150_mib_and_no_writes_while_idle() {
    let shop = Shop::start().await;
    let spec = json!({"credential": "orders"});
    let bindings: String = (0..BINDINGS)
        .map(|number| manifest("CredentialBinding", "shop", &format!("b{number}"), &spec))
        .collect();
    expect_success(shop.cluster.run("kubectl", &["create", "-f", "-"], &bindings).await);
    wait_until_rolled_out(&shop, 1).await;
    let rotation = shop.start_rotation().await;
    wait_until_rolled_out(&shop, 2).await;
    shop.wait_for_stage(&rotation, "settled").await;

    let writes = || {
        let mut writes = shop.cluster.write_requests(OPERATOR);
        // The leader must renew its Lease.
        writes.remove("leases");
        writes
    };
    let before = writes();
    assert_eq!(before["secrets"], 2 * BINDINGS);
    // A changed rule makes the operator check every binding, as it also does every ten minutes.
    shop.allow(&["orders", "unused"]).await;
    tokio::time::sleep(IDLE_PERIOD).await;
    assert_eq!(writes(), before);

    let peak_mib =
        shop.cluster.peak_memory_bytes("revolve", &shop.operator_pod().await, "operator").await >> 20;
    println!("{peak_mib} MiB at the peak; writes: {before:?}");
    assert!(peak_mib < 150, "{peak_mib} MiB");
}

async fn wait_until_rolled_out(shop: &Shop, version: usize) {
    // Counting requests is much cheaper than listing the bindings.
    for count in ((version - 1) * BINDINGS..=version * BINDINGS).step_by(BINDINGS / 4) {
        wait_for("the Secrets", async || {
            shop.cluster.write_requests(OPERATOR).get("secrets") >= Some(&count)
        })
        .await;
    }
    wait_for("every binding's status", async || {
        let versions = shop.kubectl("get credentialbindings -o jsonpath={.items[*].status.version}").await;
        versions.split(' ').filter(|shown| shown.parse() == Ok(version)).count() == BINDINGS
    })
    .await;
}
