//! Consul ACL tokens.

use std::{fs, path::Path, process::Command};

use harness::stage::revocation::revoke;
use harness::stage::{CREDENTIAL, Consumer, WITHIN, describe_rotation, schedule};
use harness::{Child, eventually, port, surroundings};
use revolve_client::v1;
use serde_json::json;

use super::server::{Curl, text};
use super::target::{RecipeTarget, assert_revokes, assert_rotates, start_single_node};

const ROOT_TOKEN: &str = "root-of-the-test";

#[tokio::test]
async fn tokens_conform_and_are_adopted_rotated_and_revoked() {
    let directory = tempfile::tempdir().unwrap();
    let (_server, consul) = start_consul(directory.path()).await;
    let put = |path, body| consul.with_token(ROOT_TOKEN).send("PUT", path, body);
    put("/v1/acl/policy", json!({ "Name": "revolve", "Rules": r#"acl = "write""# }));
    put("/v1/acl/policy", json!({ "Name": "settings", "Rules": r#"key "orders" { policy = "read" }"# }));
    put("/v1/acl/role", json!({ "Name": "orders", "Policies": [{ "Name": "settings" }] }));
    put("/v1/kv/orders", json!({}));
    let create_token =
        |link: &str, name: &str| text(&put("/v1/acl/token", json!({ link: [{ "Name": name }] }))["SecretID"]);
    let unusual = json!({ "Roles": [{ "Name": "orders" }], "Policies": [{ "Name": "settings" }], "ServiceIdentities": [{ "ServiceName": "shop" }], "Local": true });
    let (adopted, unrelated) =
        (text(&put("/v1/acl/token", unusual)["SecretID"]), create_token("Roles", "orders"));
    put("/v1/acl/role", json!({ "Name": "billing" }));
    let with_inherited_role = json!({ "Description": "Rotated by Revolve", "Roles": [{ "Name": "orders" }, { "Name": "billing" }] });
    let billing_token = text(&put("/v1/acl/token", with_inherited_role)["SecretID"]);
    let of_policy = json!({ "Description": "Rotated by Revolve", "Roles": [{ "Name": "orders" }], "Policies": [{ "Name": "settings" }] });
    let policy_token = text(&put("/v1/acl/token", of_policy)["SecretID"]);
    let target = RecipeTarget {
        recipe: "consul-acl-token",
        params: [("url", consul.url.clone())].into(),
        access: ("token", create_token("Policies", "revolve")),
    };

    target.assert_conforms(&["orders"]);
    target.sweep(&["orders"]).await;
    target.with_param("account_type", "policy").assert_conforms(&["settings"]);
    target.with_access(&unrelated).assert_test_fails("orders", r#"needs a policy with `acl = "write"`"#);

    let works = |token: &str| consul.with_token(token).is_accepted("GET", "/v1/kv/orders", 403);
    let deployment = start_single_node().await;
    deployment.apply(target.resources("orders", &adopted)).await;
    assert_rotates(&deployment, works).await;
    assert_revokes(&deployment, works).await;
    assert!(works(&unrelated));
    assert!(works(&billing_token), "another credential's token should be left alone");
    assert!(works(&policy_token), "a token that may be rotated by its policy should be left alone");
    let token = consul.with_token(&deployment.secret().await.password).call("GET", "/v1/acl/token/self");
    assert_eq!(token["Description"], "Rotated by Revolve (by role)");
    assert_eq!(
        (&token["ServiceIdentities"], &token["Local"]),
        (&json!([{ "ServiceName": "shop" }]), &json!(true))
    );
}

#[tokio::test]
async fn the_old_token_stays_if_the_new_one_cannot_replace_it_after_the_overlap() {
    let directory = tempfile::tempdir().unwrap();
    let (_server, consul) = start_consul(directory.path()).await;
    let put = |path: &str, body| consul.with_token(ROOT_TOKEN).send("PUT", path, body);
    let token_with = |policies: &[&str]| {
        let links: Vec<_> = policies.iter().map(|name| json!({ "Name": name })).collect();
        json!({ "Policies": links })
    };
    let create_token = |policy: &str| text(&put("/v1/acl/token", token_with(&[policy]))["SecretID"]);
    let path_of = |token: &str| {
        let own = consul.with_token(token).call("GET", "/v1/acl/token/self");
        format!("/v1/acl/token/{}", text(&own["AccessorID"]))
    };
    put("/v1/acl/policy", json!({ "Name": "revolve", "Rules": r#"acl = "write""# }));
    put("/v1/acl/policy", json!({ "Name": "extra" }));
    let target = RecipeTarget {
        recipe: "consul-acl-token",
        params: [("url", consul.url.clone()), ("account_type", "policy".to_owned())].into(),
        access: ("token", create_token("revolve")),
    };
    for (account, reason) in [
        ("deleted", "is refused"),
        ("widened", "`other_policies` loses"),
        ("emptied", "`linked_as` is `none`"),
    ] {
        put("/v1/acl/policy", json!({ "Name": account }));
        let (old, deployment) = (create_token(account), start_single_node().await);
        deployment.apply(target.resources(account, &old)).await;
        let client = deployment.consumer("application").await;
        deployment.apply(vec![schedule(v1::RotationPolicy::default()).into()]).await;
        let id = deployment.trigger().await;
        eventually("the overlap", WITHIN, async || deployment.rotation(&id).await.stage == "drain").await;

        let new = path_of(&deployment.secret().await.password);
        match account {
            "deleted" => consul.with_token(ROOT_TOKEN).call("DELETE", &new),
            "widened" => put(&path_of(&old), token_with(&[account, "extra"])),
            _ => put(&new, token_with(&[])),
        };
        let _acknowledging = Consumer::follow(&client);
        eventually(format!("the old token of `{account}` to be kept"), WITHIN, async || {
            let rotation = deployment.rotation(&id).await;
            if rotation.failure.contains(reason) { Ok(()) } else { Err(describe_rotation(&rotation)) }
        })
        .await;
        assert!(consul.with_token(&old).is_accepted("GET", "/v1/acl/token/self", 403), "{account}");
    }
}

#[tokio::test]
async fn a_role_or_policy_that_has_taken_over_the_name_gets_no_token() {
    let directory = tempfile::tempdir().unwrap();
    let (_server, consul) = start_consul(directory.path()).await;
    let put = |path: &str, body| consul.with_token(ROOT_TOKEN).send("PUT", path, body);
    let create_token =
        |link: &str, name: &str| text(&put("/v1/acl/token", json!({ link: [{ "Name": name }] }))["SecretID"]);
    put("/v1/acl/policy", json!({ "Name": "revolve", "Rules": r#"acl = "write""# }));
    // A check records the rights that the token has after the rename.
    for (account_type, link, is_checked) in [("policy", "Policies", true), ("role", "Roles", false)] {
        let target = RecipeTarget {
            recipe: "consul-acl-token",
            params: [("url", consul.url.clone()), ("account_type", account_type.to_owned())].into(),
            access: ("token", create_token("Policies", "revolve")),
        };
        let path = format!("/v1/acl/{account_type}");
        let id = text(&put(&path, json!({ "Name": "orders" }))["ID"]);
        let (old, deployment) = (create_token(link, "orders"), start_single_node().await);
        deployment.apply(target.resources("orders", &old)).await;
        put(&format!("{path}/{id}"), json!({ "ID": id, "Name": "renamed" }));
        put(&path, json!({ "Name": "orders" }));

        if is_checked {
            let output = deployment.cluster.cli(["credential", "check", CREDENTIAL, "-o", "json"]);
            assert!(format!("{output:?}").contains("now belongs to another account"), "{output:?}");
        }
        revoke(&deployment, "key-compromise", 120_000).await;
        let replacement = deployment.rotations().await.remove(0).id;
        let is_blocked =
            |rotation: &v1::Rotation| rotation.failure.contains("now belongs to another account");
        deployment.wait_for_rotation_state(&replacement, "no token is issued", is_blocked).await;
        eventually("the revoked token to be refused", WITHIN, async || {
            !consul.with_token(&old).is_accepted("GET", "/v1/acl/token/self", 403)
        })
        .await;
    }
}

async fn start_consul(directory: &Path) -> (Child, Curl) {
    let http = port::free();
    let configuration = json!({
        "node_name": "test",
        "bind_addr": "127.0.0.1",
        "disable_update_check": true,
        "ports": { "http": http, "server": port::free(), "serf_lan": port::free(), "serf_wan": -1, "dns": -1, "grpc": -1 },
        "acl": { "enabled": true, "default_policy": "deny", "tokens": { "master": ROOT_TOKEN, "agent": ROOT_TOKEN } },
    });
    fs::write(directory.join("consul.json"), configuration.to_string()).unwrap();
    let mut command = Command::new(surroundings::consul());
    command.args(["agent", "-dev", "-config-file=consul.json"]).current_dir(directory);
    let (mut server, consul) = (Child::spawn("consul", directory, command), Curl::new("http", http));
    consul.with_token(ROOT_TOKEN).wait_until_ready(&mut server, "/v1/acl/policies").await;
    (server, consul)
}
