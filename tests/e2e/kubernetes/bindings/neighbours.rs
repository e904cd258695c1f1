//! Other namespaces and other tools. The tools are represented by their requests to the API server.

use harness::kube_cluster::expect_success;
use serde_json::json;

use super::{Shop, manifest};
use crate::fixture::{app_manifest, database_url};

#[tokio::test]
async fn a_binding_coexists_with_other_namespaces_and_tools() {
    let shop = Shop::start().await;
    another_namespace_cannot_read_the_credential(&shop).await;
    a_secret_that_another_tool_writes_is_awaited(&shop).await;
    a_workload_with_reloader_restarts_once(&shop).await;
    a_deleted_binding_serves_until_its_secret_is_unused(&shop).await;
}

async fn another_namespace_cannot_read_the_credential(shop: &Shop) {
    shop.cluster.create_namespace("blog").await;
    let own_rule = json!({"namespaces": ["blog"], "credentials": ["orders"]});
    shop.cluster.apply(&manifest("NamespaceAccess", "blog", "mine", &own_rule)).await;
    shop.cluster
        .apply(&manifest("CredentialBinding", "blog", "orders", &json!({"credential": "orders"})))
        .await;
    shop.wait_for_binding("blog", "orders", "namespace `blog` has no access to a credential `orders`").await;
    assert_eq!(shop.cluster.kubectl(&["-n", "blog", "get", "secrets", "-o", "name"]).await, "");
    assert_eq!(shop.revolve_json(&["consumer", "list"]).await, json!([]));
}

async fn a_secret_that_another_tool_writes_is_awaited(shop: &Shop) {
    let (deployment, old_url) =
        (app_manifest("shop", "orders", "orders", 1), copy_login_to_secret(shop).await);
    apply_as(shop, "kustomize-controller", &deployment).await;
    shop.cluster.wait_for_rollout("shop", "deployment/orders").await;
    shop.bind().await;
    shop.wait_for_status(
        "FieldConflict: key `DATABASE_URL` of Secret `orders` is managed by `external-secrets`",
    )
    .await;
    shop.kubectl(
        r#"patch credentialbinding/orders --type=merge -p {"spec":{"writeSecret":false,"keys":null}}"#,
    )
    .await;
    shop.wait_for_status("have version 1").await;

    let rotation = shop.start_rotation().await;
    shop.wait_for_status("waiting for another tool to write version 2").await;
    assert!(shop.url().await == old_url && shop.can_log_in(&old_url).await);
    copy_login_to_secret(shop).await;
    shop.wait_for_stage(&rotation, "settled").await;

    // A sync from Git neither conflicts with the rollout nor undoes it.
    apply_as(shop, "kustomize-controller", &deployment).await;
    assert_eq!(shop.kubectl("get deployment/orders -o jsonpath={.metadata.generation}").await, "2");
}

async fn a_workload_with_reloader_restarts_once(shop: &Shop) {
    shop.kubectl("annotate deployment/orders reloader.stakater.com/auto=true").await;
    let rotation = shop.start_rotation().await;
    shop.wait_for_status("waiting for another tool to write version 3").await;
    copy_login_to_secret(shop).await;
    shop.kubectl("set env deployment/orders --field-manager=Reloader STAKATER_ORDERS_SECRET=changed").await;
    shop.wait_for_stage(&rotation, "settled").await;
    assert_eq!(shop.kubectl("get replicasets -o name").await.lines().count(), 3);
    shop.kubectl("annotate deployment/orders reloader.stakater.com/auto-").await;
}

async fn a_deleted_binding_serves_until_its_secret_is_unused(shop: &Shop) {
    shop.kubectl(r#"patch credentialbinding/orders --type=merge -p {"spec":{"writeSecret":true,"keys":{"DATABASE_URL":"url"}}}"#).await;
    shop.kubectl("delete credentialbinding/orders --wait=false").await;
    shop.wait_for_stage(&shop.start_rotation().await, "settled").await;
    shop.wait_for_status(
        "InUse: the binding is deleted once Secret `orders` is no longer used by Deployment/orders",
    )
    .await;

    shop.allow(&[]).await;
    shop.wait_for_status("has no access").await;
    shop.kubectl("delete deployment/orders").await;
    shop.kubectl("wait --for=delete --timeout=2m credentialbinding/orders").await;
    assert_eq!(shop.revolve_json(&["consumer", "list"]).await, json!([]));
    assert!(shop.can_log_in(&shop.url().await).await);
}

/// Does what External Secrets Operator does at a refresh, and returns the URL.
async fn copy_login_to_secret(shop: &Shop) -> String {
    let login = shop.revolve_json(&["secret", "get", "orders"]).await;
    let url = database_url(login["username"].as_str().unwrap(), login["password"].as_str().unwrap());
    let create =
        format!("create secret generic orders --from-literal=DATABASE_URL={url} --dry-run=client -o yaml");
    apply_as(shop, "external-secrets", &shop.kubectl(&create).await).await;
    url
}

/// Fails if another field manager owns one of the fields.
async fn apply_as(shop: &Shop, manager: &str, manifest: &str) {
    let args = ["apply", "--server-side", "--field-manager", manager, "-f", "-"];
    expect_success(shop.cluster.run("kubectl", &args, manifest).await);
}
