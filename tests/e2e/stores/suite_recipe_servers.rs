//! A real Kubernetes API server and Gitea, which that suite installs.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use harness::{eventually, stage::WITHIN};
use provider_demo::DemoService;
use provider_sdk::Login;
use secrecy::SecretString;
use serde_json::json;
use tokio::net::TcpListener;

use super::fixture::{ADOPT, Estate, PASSWORD, secret_with_keys};
use crate::recipe_servers::{
    gitea::{ADMIN_PASSWORD, start_gitea},
    kubernetes::{ADMIN_TOKEN, start_control_plane},
    server::text,
};

const SECRETS: &str = "/api/v1/namespaces/shop/secrets";

#[tokio::test(flavor = "multi_thread")]
async fn a_namespace_is_scanned_in_pages_and_a_secret_is_adopted() {
    let (estate, directory) = (Estate::start().await, tempfile::tempdir().unwrap());
    let (_servers, api) = start_control_plane(directory.path()).await;
    let api = api.with_token(ADMIN_TOKEN);
    let login = |user: &str| Login::new(user, SecretString::from(format!("{PASSWORD}-{user}")));
    let service =
        DemoService::start(TcpListener::bind("127.0.0.1:0").await.unwrap(), &login("admin")).unwrap();
    let port = service.address().port();
    let target =
        format!("provider: demo, params: {{host: 127.0.0.1, port: {port}}}, adminPassword: {{env: SECRET}}");
    estate.declare("Target", "demo", &target, login("admin").password());
    let declare_store = |force: bool| {
        let params =
            format!("kubeconfig: {}/kubeconfig, force_conflicts: '{force}'", directory.path().display());
        estate.declare("Store", "estate", &format!("kind: kubernetes-secret, params: {{{params}}}"), "");
    };
    api.send("POST", "/api/v1/namespaces", json!({ "metadata": { "name": "shop" } }));
    for number in 0..100 {
        api.send("POST", SECRETS, json!({ "metadata": { "name": format!("empty-{number}") } }));
    }
    let owner = json!({ "apiVersion": "example.com/v1", "kind": "ExternalSecret", "name": "mail", "uid": "1", "controller": true });
    for (user, owners) in [("orders", json!([])), ("mail", json!([owner]))] {
        service.add_password(&login(user));
        let metadata = json!({ "name": user, "ownerReferences": owners });
        api.send(
            "POST",
            SECRETS,
            json!({ "metadata": metadata, "stringData": secret_with_keys(port, user) }),
        );
    }

    declare_store(false);
    estate.node.assert_refused("revolve store scan estate", "must name a namespace");
    let scan = estate.report("store scan estate --prefix shop/", 0);
    assert_eq!(scan.rows.len(), 102);
    assert!(scan.expect("shop/orders", "blocked", "force_conflicts")["changed"].is_string());

    declare_store(true);
    let adopted = estate.report(&format!("{ADOPT} --prefix shop/ --secret '*'"), 2);
    adopted.expect("shop/orders", "adopted", "overlapping");
    adopted.expect("shop/mail", "blocked", "ExternalSecret `mail` controls it");
    estate.node.run("revolve rotate shop-orders");
    let data = api.call("GET", &format!("{SECRETS}/orders"))["data"].take();
    let value = |key: &str| String::from_utf8(BASE64_STANDARD.decode(text(&data[key])).unwrap()).unwrap();
    assert_eq!([value("DB_USER"), value("MODE")], ["orders", "live"]);
    assert!(!value("DB_PASSWORD").contains(PASSWORD));
    assert!(estate.node.run("revolve secret get shop-orders -o json").contains(&value("DB_PASSWORD")));
}

#[tokio::test]
async fn an_issued_key_is_adopted_for_the_chosen_target_and_account() {
    let (estate, directory) = (Estate::start().await, tempfile::tempdir().unwrap());
    let (vault, (_server, gitea)) = tokio::join!(estate.add_vault(), start_gitea(directory.path()));
    let admin = gitea.with("--user", &format!("revolve:{ADMIN_PASSWORD}"));
    let user = json!({ "username": "orders", "email": "orders@example.com", "password": PASSWORD, "must_change_password": false });
    admin.send("POST", "/api/v1/admin/users", user);
    let old = text(
        &admin.send("POST", "/api/v1/users/orders/tokens", json!({ "name": "app-1", "scopes": ["all"] }))["sha1"],
    );
    let params =
        format!("url: '{}', admin_user: revolve, scopes: 'read:notification', name_prefix: app-", gitea.url);
    let spec = format!("provider: gitea-access-token, params: {{{params}}}, adminPassword: {{env: SECRET}}");
    estate.declare("Target", "gitea", &spec, ADMIN_PASSWORD);
    vault.put("ci", json!({ "GITEA_TOKEN": old, "SESSION_KEY": "unrelated" })).await;

    estate.report(
        &format!("{ADOPT} --secret 'ci#GITEA_TOKEN' --target gitea --account orders --overlap 1s"),
        0,
    );
    estate.node.run("revolve rotate ci");
    let works = |token: &str| gitea.with_token(token).is_accepted("GET", "/api/v1/notifications", 401);
    // Trying the old token would count as a use, and keep it working.
    let is_listed = || admin.call("GET", "/api/v1/users/orders/tokens").to_string().contains("\"app-1\"");
    eventually("the old token to end", WITHIN, async || !is_listed()).await;
    assert!(!works(&old));
    let secret = vault.get("ci").await;
    assert!(works(&text(&secret["GITEA_TOKEN"])) && secret["SESSION_KEY"] == "unrelated");
}
