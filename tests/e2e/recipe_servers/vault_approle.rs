//! Secret IDs of an AppRole at OpenBao.

use std::process::Command;

use harness::stage::revocation::{revoke, wait_for_revocation_state};
use harness::stage::{CREDENTIAL, Login, WITHIN, credential};
use harness::{Openbao, eventually, surroundings};
use model::resource::credential::Strategy;
use revolve_client::v1;
use serde_json::{Value, json};

use super::server::{run_client, text};
use super::target::{RecipeTarget, assert_revokes_login, assert_rotates_under_traffic, start_single_node};

const ROLE: &str = "auth/approle/role/orders";
const POLICY: &str = r#"
    path "auth/approle/role/orders" { capabilities = ["read"] }
    path "auth/approle/role/orders/secret-id*" { capabilities = ["list", "update"] }"#;

#[tokio::test]
async fn secret_ids_conform_without_a_login() {
    let (bao, target) = start_openbao().await;
    let without_destroy =
        format!("{POLICY}\npath \"{ROLE}/secret-id-accessor/destroy\" {{ capabilities = [\"deny\"] }}");
    target
        .with_access(&bao.token("weak", &without_destroy).await)
        .assert_test_fails("orders", "policy needs");

    // Any login would spend the only use, or fail for its address.
    write(&bao, ROLE, json!({ "secret_id_num_uses": 1, "secret_id_bound_cidrs": "192.0.2.0/24" })).await;
    let count_tokens =
        async || bao.run(&["list", "auth/token/accessors"], "").await.unwrap().as_array().unwrap().len();
    let tokens = count_tokens().await;
    target.assert_conforms(&["orders"]);
    target.sweep(&["orders"]).await;
    assert_eq!(count_tokens().await, tokens);

    target.with_param("num_uses", "2").assert_test_fails("orders", "set the target's `num_uses`");
    write(&bao, ROLE, json!({ "bind_secret_id": false })).await;
    target.assert_test_fails("orders", "accepts logins without a secret ID");
}

#[tokio::test]
async fn a_secret_id_keeps_its_restrictions_through_rotations_and_a_revocation() {
    let (bao, target) = start_openbao().await;
    bao.run(&["policy", "write", "orders", "-"], r#"path "secret/*" { capabilities = ["read"] }"#)
        .await
        .unwrap();
    write(&bao, "secret/data/orders", json!({ "data": { "currency": "EUR" } })).await;
    let create =
        async |body: Value| text(&write(&bao, &format!("{ROLE}/secret-id"), body).await["data"]["secret_id"]);
    let unusual = json!({
        "cidr_list": ["127.0.0.0/8"],
        "token_bound_cidrs": ["127.0.0.0/24"],
        "metadata": r#"{"team": "R&D"}"#,
        "ttl": "480h",
        "num_uses": 5000,
    });
    let (adopted, unrelated) = (create(unusual).await, create(json!({})).await);

    let works = |login: &Login| read_secret(&bao, &login.password);
    let deployment = start_single_node().await;
    deployment.apply(target.with_param("num_uses", "5000").resources("orders", &adopted)).await;
    assert_rotates_under_traffic(&deployment, works).await;
    assert_revokes_login(&deployment, works).await;
    assert!(read_secret(&bao, &unrelated));
    let shown =
        deployment.cluster.cli(["rotation", "get", &deployment.rotations().await[0].id, "-o", "json"]);
    let shown = String::from_utf8(shown.stdout).unwrap();
    assert!(shown.contains("a lookup of the value") && !shown.contains("logged in"), "{shown}");

    let lookup = json!({ "secret_id": deployment.secret().await.password });
    let found = write(&bao, &format!("{ROLE}/secret-id/lookup"), lookup).await;
    assert_eq!(found["data"]["cidr_list"], json!(["127.0.0.0/8"]));
    assert_eq!(found["data"]["token_bound_cidrs"], json!(["127.0.0.0/24"]));
    assert_eq!(found["data"]["metadata"], json!({ "team": "R&D", "rotated_by": "revolve" }));
    assert_eq!(found["data"]["secret_id_ttl"], 480 * 3600);
    assert_eq!(found["data"]["secret_id_num_uses"], 4999, "only the application should have logged in");
}

#[tokio::test]
async fn a_replacement_keeps_its_networks_although_its_uses_cannot_be_inherited() {
    let (bao, target) = start_openbao().await;
    let limited = json!({ "cidr_list": ["192.0.2.0/24"], "num_uses": 50 });
    let adopted = text(&write(&bao, &format!("{ROLE}/secret-id"), limited).await["data"]["secret_id"]);
    let deployment = start_single_node().await;
    deployment.apply(target.resources("orders", &adopted)).await;
    revoke(&deployment, "key-compromise", 120_000).await;
    eventually("the replacement", WITHIN, async || {
        deployment.versions().await.contains(&(2, "active".into()))
    })
    .await;
    let lookup = json!({ "secret_id": deployment.secret().await.password });
    let found = write(&bao, &format!("{ROLE}/secret-id/lookup"), lookup).await;
    assert_eq!(found["data"]["cidr_list"], json!(["192.0.2.0/24"]));
}

#[tokio::test]
async fn a_role_of_the_same_name_at_a_new_mount_gets_no_key_and_proves_no_refusal() {
    let (bao, target) = start_openbao().await;
    let adopted = text(&write(&bao, &format!("{ROLE}/secret-id"), json!({})).await["data"]["secret_id"]);
    let deployment = start_single_node().await;
    deployment.apply(target.resources("orders", &adopted)).await;
    write(&bao, "sys/remount", json!({ "from": "auth/approle", "to": "auth/moved" })).await;
    eventually("the mount's path to become free", WITHIN, async || {
        bao.run(&["write", "sys/auth/approle", "type=approle"], "").await.is_ok()
    })
    .await;
    write(&bao, ROLE, json!({ "role_id": "orders", "token_policies": "orders" })).await;

    let output = deployment.cluster.cli(["credential", "check", CREDENTIAL, "-o", "json"]);
    assert!(format!("{output:?}").contains("now belongs to another account"), "{output:?}");

    let id = revoke(&deployment, "key-compromise", 120_000).await;
    let replacement = deployment.rotations().await.remove(0).id;
    let is_blocked = |rotation: &v1::Rotation| rotation.failure.contains("now belongs to another account");
    deployment.wait_for_rotation_state(&replacement, "no key is issued", is_blocked).await;

    // The message's steps accept the other account.
    revoke(&deployment, "cessation-of-operation", 120_000).await;
    deployment.wait_until_settled(&replacement).await;
    deployment.rotate().await;
    let status = wait_for_revocation_state(&deployment, &id, "the refusal is not proven", |status| {
        let mut tests = status.evidence.iter().flat_map(|evidence| &evidence.tests);
        tests.any(|test| test.result == "not proven" && !test.provisional)
    })
    .await;
    assert!(status.evidence.iter().all(|evidence| evidence.refused_ms == 0), "{status:?}");
}

#[tokio::test]
async fn a_role_name_with_capitals_is_reported() {
    let (bao, target) = start_openbao().await;
    let both_spellings = format!("{POLICY}{}", POLICY.replace("orders", "Orders"));
    let token = bao.token("capitals", &both_spellings).await;
    let deployment = start_single_node().await;
    deployment.apply(target.with_access(&token).resources("Orders", "")).await;
    let output = deployment.cluster.cli(["credential", "check", CREDENTIAL, "-o", "json"]);
    assert!(format!("{output:?}").contains("write it as `orders`"), "{output:?}");

    let strategy = Strategy::Overlapping { username: "orders".into() };
    let second = v1::Credential { name: "second".into(), ..credential(&strategy) };
    let request = v1::ApplyRequest { resources: vec![second.into()], ..Default::default() };
    let error = deployment.client.apply(request).await.unwrap_err().to_string();
    assert!(error.contains("ignores the case"), "{error}");
}

/// Logs in and reads a secret. Returns false if the secret ID is refused.
fn read_secret(bao: &Openbao, secret_id: &str) -> bool {
    let run = |token: &str, arguments: &[&str]| {
        let mut command = Command::new(surroundings::openbao());
        command.args(arguments).env("BAO_ADDR", bao.url()).env("BAO_TOKEN", token);
        run_client(&mut command, "invalid role or secret ID")
    };
    let secret_id = format!("secret_id={secret_id}");
    run("none", &["write", "-field=token", "auth/approle/login", "role_id=orders", &secret_id])
        .and_then(|token| run(token.trim(), &["read", "secret/data/orders"]))
        .is_some()
}

async fn write(bao: &Openbao, path: &str, body: Value) -> Value {
    bao.run(&["write", path, "-"], &body.to_string()).await.unwrap()
}

async fn start_openbao() -> (Openbao, RecipeTarget) {
    let bao = Openbao::start().await;
    write(&bao, "sys/auth/approle", json!({ "type": "approle" })).await;
    write(&bao, ROLE, json!({ "role_id": "orders", "token_policies": "orders" })).await;
    let target = RecipeTarget {
        recipe: "vault-approle-secret-id",
        params: [("url", bao.url())].into(),
        access: ("token", bao.token("revolve", POLICY).await),
    };
    (bao, target)
}
