//! Keycloak client secrets. They have one test, because Keycloak takes about a minute to start.

mod process;
mod teams;

use std::{fs, path::Path, process::Command};

use harness::stage::{CREDENTIAL, Deployment, WITHIN, describe_rotation, schedule};
use harness::{Child, Cluster, eventually, surroundings};
use revolve_client::v1;
use secrecy::ExposeSecret as _;
use serde_json::{Value, json};

use super::server::{Curl, text};
use super::target::{RecipeTarget, assert_revokes, assert_rotates, start_single_node};

const ADMIN_PASSWORD: &str = "admin-of-the-test";
const TOKEN_PATH: &str = "/realms/shop/protocol/openid-connect/token";
const CONSUMER: &str = "orders";
const ROTATIONS: u32 = 4;

#[tokio::test]
async fn secrets_conform_and_rotate_under_a_running_client_without_a_failed_request() {
    let (_process, keycloak) = process::start_keycloak().await;
    let realm = serde_saphyr::from_str(include_str!("keycloak/realm.yaml")).unwrap();
    sign_in_as_admin(&keycloak).send("POST", "/admin/realms", realm);
    let target = RecipeTarget {
        recipe: "keycloak-client-secret",
        params: [("url", keycloak.url.clone()), ("realm", "shop".into()), ("client_id", "revolve".into())]
            .into(),
        access: ("client_secret", "secret-of-revolve".into()),
    };

    target.assert_conforms_only_with_passwords(&["tested"], &["secret-of-tested"]);
    target.sweep(&["tested"]).await;
    target.assert_conforms_only_with_passwords(&["web-a", "web-b"], &["secret-of-web-a", "secret-of-web-b"]);
    target.assert_test_fails("revolve", "the client that Revolve signs in as");
    target.assert_test_fails("public", "has no secret");
    let viewer = target.with_param("client_id", "viewer").with_access("secret-of-viewer");
    viewer.assert_test_fails("tested", "needs the role `manage-clients`");
    assert_rotation_fails_safely(&keycloak, &target, "no-policy", "cannot have two secrets").await;
    assert_rotation_fails_safely(&keycloak, &target, "short-lived", "the secret would expire").await;

    let settings = client_settings(&keycloak, "orders");
    rotate_and_revoke_under_traffic(&keycloak, &target).await;
    assert_eq!(client_settings(&keycloak, "orders"), settings);
}

async fn rotate_and_revoke_under_traffic(keycloak: &Curl, target: &RecipeTarget) {
    let mut deployment = Deployment::new(Cluster::start_three_nodes().await);
    deployment.apply(target.resources("orders", "secret-of-orders")).await;
    let policy = v1::RotationPolicy { overlap_quiet_ms: 1_000, ..Default::default() };
    deployment.apply(vec![schedule(policy).into()]).await;
    let directory = tempfile::tempdir().unwrap();
    let _agent = start_agent(&deployment, directory.path()).await;
    let mut command = Command::new(surroundings::oauth_python());
    command.args(["-c", include_str!("keycloak/oauth_client.py"), &format!("{}{TOKEN_PATH}", keycloak.url)]);
    command.env("OAUTHLIB_INSECURE_TRANSPORT", "1").current_dir(&directory);
    let mut client = Child::spawn("client", directory.path(), command);
    wait_for_another_token(&mut client, 1).await;

    let works = |secret: &str| gets_token(keycloak, "orders", secret);
    for rotation in 1..=ROTATIONS {
        if rotation == ROTATIONS {
            deployment.kill_leader().await;
        }
        assert_rotates(&deployment, works).await;
        wait_for_another_token(&mut client, rotation + 1).await;
    }
    assert!(client.stdout().lines().all(|line| line.starts_with("ok")), "{}", client.stdout());

    assert_revokes(&deployment, works).await;
    wait_for_another_token(&mut client, ROTATIONS + 2).await;
    assert!(client.stdout().contains(&format!("failed {} unauthorized_client", ROTATIONS + 1)));
    deployment.wait_until_settled(&deployment.rotations().await[0].id).await;

    // Without the client, the overlap does not end, so this revocation has to remove two secrets.
    client.kill();
    let previous = deployment.secret().await;
    let id = deployment.trigger().await;
    deployment.wait_for_rotation_stage(&id, "drain").await;
    assert!(works(&previous.password));
    assert_revokes(&deployment, works).await;
    assert!(!works(&previous.password));
}

/// Starts an agent that acknowledges a version once the client has received a token with it.
async fn start_agent(deployment: &Deployment, directory: &Path) -> Child {
    let subscription = Some(v1::Subscription { credentials: vec![CREDENTIAL.into()], ..Default::default() });
    let (name, owner) = (CONSUMER.into(), "team-orders".into());
    let consumer = v1::Consumer { name, owner, subscription, required: true, ..Default::default() };
    deployment.apply(vec![consumer.into()]).await;
    let (_, token_file) = tempfile::NamedTempFile::new_in(directory).unwrap().keep().unwrap();
    fs::write(&token_file, deployment.cluster.consumer_token(CONSUMER).await.expose_secret()).unwrap();
    let login = directory.join("login.json");
    let credential = json!({
        "name": CREDENTIAL,
        "files": [{ "path": login, "format": "json" }],
        "check": ["/bin/sh", "-c", r#"grep -qx "ok $REVOLVE_VERSION" "$0""#, directory.join("client.stdout")],
        "checkWithin": "2m",
    });
    let configuration = json!({ "state": directory, "credentials": [credential] });
    fs::write(directory.join("agent.yaml"), configuration.to_string()).unwrap();
    let mut command = deployment.cluster.command(["agent", "--config", "agent.yaml"]);
    command.env("REVOLVE_TOKEN_FILE", token_file).current_dir(directory);
    let mut agent = Child::spawn("agent", directory, command);
    eventually("the agent to write the login", WITHIN, async || {
        assert_eq!(agent.exit_status(), None, "the agent has exited");
        login.exists()
    })
    .await;
    agent
}

async fn wait_for_another_token(client: &mut Child, version: u32) {
    let start = client.stdout().len();
    eventually(format!("the client to get a token with version {version}"), WITHIN, async || {
        assert_eq!(client.exit_status(), None, "the client has exited");
        client.stdout()[start..].contains(&format!("ok {version}\n"))
    })
    .await;
}

async fn assert_rotation_fails_safely(keycloak: &Curl, target: &RecipeTarget, client: &str, message: &str) {
    let (deployment, secret) = (start_single_node().await, format!("secret-of-{client}"));
    deployment.apply(target.resources(client, &secret)).await;
    let id = deployment.trigger().await;
    deployment.wait_for_rotation_state(&id, message, |it| describe_rotation(it).contains(message)).await;
    assert!(gets_token(keycloak, client, &secret));
}

fn gets_token(keycloak: &Curl, client: &str, secret: &str) -> bool {
    let form = keycloak.with("--data", &format!("grant_type=client_credentials&client_id={client}"));
    form.with("--data-urlencode", &format!("client_secret={secret}")).is_accepted("POST", TOKEN_PATH, 401)
}

fn sign_in_as_admin(keycloak: &Curl) -> Curl {
    let form = format!("grant_type=password&client_id=admin-cli&username=admin&password={ADMIN_PASSWORD}");
    let response =
        keycloak.with("--data", &form).call("POST", "/realms/master/protocol/openid-connect/token");
    keycloak.with_token(&text(&response["access_token"]))
}

/// Everything about a client except its secrets and their times.
fn client_settings(keycloak: &Curl, client: &str) -> Value {
    let path = format!("/admin/realms/shop/clients?clientId={client}");
    let mut client = sign_in_as_admin(keycloak).call("GET", &path)[0].take();
    client["secret"].take();
    for unordered in ["defaultClientScopes", "optionalClientScopes"] {
        client[unordered].as_array_mut().unwrap().sort_by_key(text);
    }
    client["attributes"].as_object_mut().unwrap().retain(|name, _| !name.starts_with("client.secret."));
    client
}
