//! Nomad ACL tokens.

use std::{fs, path::Path, process::Command};

use harness::stage::Login;
use harness::{Child, port, surroundings};
use revolve_client::v1;
use serde_json::json;

use super::server::{Curl, run_client, text};
use super::target::{RecipeTarget, assert_revokes_login, assert_rotates_under_traffic, start_single_node};

const WRITE_VARIABLES: &str =
    r#"namespace "default" { variables { path "orders" { capabilities = ["write", "read"] } } }"#;

#[tokio::test]
async fn tokens_conform_and_are_adopted_rotated_and_revoked() {
    let directory = tempfile::tempdir().unwrap();
    let (_server, nomad) = start_nomad(directory.path()).await;
    let management = text(&nomad.call("POST", "/v1/acl/bootstrap")["SecretID"]);
    let post = |path, body| nomad.with_token(&management).send("POST", path, body);
    post("/v1/acl/policy/variables", json!({ "Name": "variables", "Rules": WRITE_VARIABLES }));
    post("/v1/acl/policy/nodes", json!({ "Name": "nodes", "Rules": r#"node { policy = "read" }"# }));
    let role = post("/v1/acl/role", json!({ "Name": "writer", "Policies": [{ "Name": "variables" }] }));
    let unusual = json!({
        "Name": "orders",
        "Type": "client",
        "Policies": ["nodes"],
        "Roles": [{ "Name": "writer" }],
        "Global": true,
        "ExpirationTTL": "23h30m",
    });
    let adopted = post("/v1/acl/token", unusual.clone());
    let unrelated = text(&post("/v1/acl/token", unusual)["SecretID"]);
    let target = RecipeTarget {
        recipe: "nomad-acl-token",
        params: [("url", nomad.url.clone())].into(),
        access: ("token", management.clone()),
    };

    target
        .with_param("policies", "nodes, variables")
        .with_param("roles", "writer")
        .assert_conforms_with_any_account(&["orders"]);
    target.with_param("policies", "nodes, variables").with_param("roles", "writer").sweep(&["orders"]).await;
    target.assert_test_fails("orders", "set the target's `policies` or `roles`");
    target.with_param("policies", "missing").assert_test_fails("orders", "no policy `missing`");
    target.with_access(&unrelated).assert_test_fails("orders", "must be a valid management token");

    let write_variable = |token: &str| {
        let mut command = Command::new(surroundings::nomad());
        command.args(["var", "put", "-force", "orders", "currency=EUR"]);
        command.env("NOMAD_ADDR", &nomad.url).env("NOMAD_TOKEN", token);
        run_client(&mut command, "Permission denied").is_some()
    };
    let works = |login: &Login| write_variable(&login.password);
    let deployment = start_single_node().await;
    deployment.apply(target.resources("orders", &text(&adopted["SecretID"]))).await;
    let mut resources = target.resources("billing", &text(&adopted["SecretID"]));
    for resource in &mut resources {
        if let Some(v1::resource::Kind::Credential(credential)) = &mut resource.kind {
            credential.name = "billing".into();
        }
    }
    let request = v1::ApplyRequest { resources, ..Default::default() };
    let refusal = deployment.client.apply(request).await.unwrap_err().to_string();
    assert!(refusal.contains("holds the same key"), "{refusal}");
    assert_rotates_under_traffic(&deployment, works).await;
    let renamed = json!({ "ID": role["ID"], "Name": "editor", "Policies": role["Policies"] });
    nomad.with_token(&management).send("POST", &format!("/v1/acl/role/{}", text(&role["ID"])), renamed);
    assert_revokes_login(&deployment, works).await;
    assert!(write_variable(&unrelated));
    let token = nomad.with_token(&deployment.secret().await.password).call("GET", "/v1/acl/token/self");
    assert_eq!(token["Roles"][0]["ID"], role["ID"]);
    for field in ["Type", "Policies", "Global", "ExpirationTTL"] {
        assert_eq!(token[field], adopted[field], "{field}");
    }
}

/// Starts only a server, because a client would query the metadata addresses of cloud providers.
async fn start_nomad(directory: &Path) -> (Child, Curl) {
    let http = port::free();
    let configuration = json!({
        "data_dir": directory.join("data"),
        "bind_addr": "127.0.0.1",
        "advertise": { "http": "127.0.0.1", "rpc": "127.0.0.1", "serf": "127.0.0.1" },
        "ports": { "http": http, "rpc": port::free(), "serf": port::free() },
        "disable_update_check": true,
        "server": { "enabled": true, "bootstrap_expect": 1 },
        "acl": { "enabled": true },
        // By default, Nomad registers with the host's Consul agent.
        "consul": {
            "address": port::loopback(port::free()).to_string(),
            "auto_advertise": false,
            "server_auto_join": false,
            "client_auto_join": false,
        },
    });
    fs::write(directory.join("nomad.json"), configuration.to_string()).unwrap();
    let mut command = Command::new(surroundings::nomad());
    command.args(["agent", "-config=nomad.json"]).current_dir(directory);
    let (mut server, nomad) = (Child::spawn("nomad", directory, command), Curl::new("http", http));
    nomad.wait_until_ready(&mut server, "/v1/agent/health").await;
    (server, nomad)
}
