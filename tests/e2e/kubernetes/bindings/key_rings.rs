//! Bindings of a key ring: who may sign, and what a rotation and a revocation roll.

use serde_json::{Value, json};

use super::{Shop, manifest};

const RING: &str = "apiVersion: revolve/v1
kind: Target
metadata: {name: keys}
spec: {provider: signing-key, params: {algorithm: ES256}}
---
apiVersion: revolve/v1
kind: Credential
metadata: {name: tokens}
spec: {identity: orders, target: keys, keyRing: {tokenLifetime: 1s}}
---
apiVersion: revolve/v1
kind: Schedule
metadata: {name: tokens}
spec: {credential: tokens, timing: {every: 365d}, policy: {overlapMin: 0s}}
";

#[tokio::test]
async fn pods_receive_each_phase_of_a_ring_and_only_allowed_namespaces_sign() {
    let shop = Shop::start().await;
    shop.revolve_apply(RING).await;
    shop.allow(&["orders", "tokens"]).await;
    shop.bind().await;
    let signer = json!({"credential": "tokens", "keyRole": "both", "secretType": "example.com/key", "keys": {"KEY": "key", "RING": "ring"}, "minReady": "1s"});
    shop.cluster.apply(&manifest("CredentialBinding", "shop", "signer", &signer)).await;
    shop.cluster
        .apply(&manifest("CredentialBinding", "shop", "verifier", &json!({"credential": "tokens"})))
        .await;
    shop.wait_for_binding("shop", "signer", "may not sign with `tokens`").await;
    let access =
        json!({"namespaces": ["shop"], "credentials": ["orders", "tokens"], "signingKeys": ["tokens"]});
    shop.cluster.apply(&manifest("NamespaceAccess", "revolve", "shop", &access)).await;
    shop.wait_for_binding("shop", "signer", "NoValidVersion").await;
    shop.revolve(&["rotate", "tokens"]).await;
    shop.wait_for_binding("shop", "signer", "have version 1").await;
    assert_eq!(shop.kubectl("get secret/signer -o jsonpath={.type}").await, "example.com/key");

    shop.deploy("orders", 1).await;
    shop.kubectl("set env deployment/orders --from=secret/signer").await;
    shop.cluster.wait_for_rollout("shop", "deployment/orders").await;
    shop.revolve(&["rotate", "tokens"]).await;
    assert_ring(&shop, "2").await;

    let hold = revoke(&shop, "hold").await;
    shop.wait_for_binding("shop", "signer", "NoValidVersion").await;
    shop.wait_for_binding("shop", "verifier", "have version 0").await;
    assert!(shop.kubectl("get secret/signer -o jsonpath={.data.KEY}").await.is_empty());
    assert_eq!(shop.cluster.secret_value("shop", "verifier", "jwks").await.unwrap(), r#"{"keys":[]}"#);
    shop.revolve(&["revocation", "lift", hold["id"].as_str().unwrap(), "--reason", "test"]).await;
    shop.wait_for_binding("shop", "signer", "have version 2").await;

    revoke(&shop, "key-compromise").await;
    for binding in ["signer", "verifier"] {
        shop.wait_for_binding("shop", binding, "have version 3").await;
    }
    assert_ring(&shop, "3").await;
}

async fn revoke(shop: &Shop, code: &str) -> Value {
    let line = format!("revocation create credential tokens --reason-code {code} --reason test --yes");
    shop.revolve_json(&Vec::from_iter(line.split(' '))).await
}

async fn assert_ring(shop: &Shop, ring: &str) {
    let print_ring = ["-n", "shop", "exec", "deployment/orders", "--", "sh", "-c", "echo $RING"];
    assert_eq!(shop.cluster.kubectl(&print_ring).await.trim(), ring);
    assert_eq!(shop.cluster.secret_value("shop", "verifier", "ring").await.unwrap(), ring);
    assert!(shop.kubectl("get secret/verifier -o jsonpath={.data.key}").await.is_empty());
}
