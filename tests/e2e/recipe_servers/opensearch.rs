//! The recipe `opensearch-user`, against a node with the security plugin.

use std::{os::unix::process::CommandExt as _, path::Path, process::Command};

use harness::stage::{Deployment, Login, alternating_users, describe_rotation};
use harness::{Child, port, surroundings};
use serde_json::{Value, json};

use super::server::{Curl, run_checked, unprivileged_user};
use super::target::{RecipeTarget, assert_revokes_login, assert_rotates_under_traffic, start_single_node};

const API: &str = "/_plugins/_security/api";
const ACCESS: &str = "Tq7-maple-Lm3-gravel";
const ADOPTED: &str = "Xw4:harbor\"Pz8 tulip";

/// Its arguments are the directory of the archives, the HTTP port, the transport port and the user who runs the server.
const INSTALL: &str = r#"
"$OPENSEARCH_JAVA_HOME/bin/jar" xf "$1"/opensearch-[0-9]*.zip
mv opensearch-* server
cd server
chmod +x bin/*
mkdir plugins/security
(cd plugins/security && "$OPENSEARCH_JAVA_HOME/bin/jar" xf "$1"/opensearch-security-*.zip)
mv plugins/security/config config/opensearch-security
cd config
openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=node -keyout node.key -out node.pem
cat >opensearch.yml <<END
discovery.type: single-node
network.host: 127.0.0.1
http.port: $2
transport.port: $3
cluster.routing.allocation.disk.threshold_enabled: false
plugins.security:
  ssl.transport: {pemkey_filepath: node.key, pemcert_filepath: node.pem, pemtrustedcas_filepath: node.pem}
  allow_default_init_securityindex: true
  restapi.roles_enabled: [all_access, security_rest_api_access]
  password.hashing.bcrypt.rounds: 4
END
chown -R "$4" ../.."#;

#[tokio::test]
async fn users_conform_and_alternate_only_with_equal_rights() {
    let directory = tempfile::tempdir().unwrap();
    let (_process, opensearch) = start_opensearch(directory.path()).await;
    let admin = opensearch.with("--user", "admin:admin");
    let put = |path: &str, body: Value| admin.send("PUT", &format!("{API}/{path}"), body);
    let put_user = |name: &str, password: &str, role: &str| {
        let user = json!({ "password": password, "opendistro_security_roles": [role], "attributes": { "shop": "north" } });
        put(&format!("internalusers/{name}"), user);
    };
    let put_role = |name: &str, index: &str| {
        let permission = json!({ "index_patterns": [index], "allowed_actions": ["read"] });
        put(&format!("roles/{name}"), json!({ "index_permissions": [permission] }));
    };
    admin.call("PUT", "/orders-north");
    put_role("orders", "orders-${attr.internal.shop}");
    for name in ["app_a", "app_b", "tested", "caf%C3%A9%20a+b@c"] {
        put_user(name, ADOPTED, "orders");
    }
    let target = RecipeTarget {
        recipe: "opensearch-user",
        params: [("url", opensearch.url.clone()), ("admin_user", "revolve".into())].into(),
        access: ("password", ACCESS.into()),
    };
    put_user("revolve", ACCESS, "orders");
    target.assert_test_fails("tested", "restapi.roles_enabled");
    put_user("revolve", ACCESS, "security_rest_api_access");
    target.assert_conforms_only_with_passwords(&["tested", "café a+b@c"], &[ADOPTED, ADOPTED]);
    target.sweep(&["tested", "café a+b@c"]).await;
    target.assert_test_fails("revolve", "the user that Revolve signs in as");
    target.assert_test_fails("kibanaserver", "the user is reserved");
    put_role("deleted", "deleted");
    put_user("tested", ADOPTED, "deleted");
    admin.call("DELETE", &format!("{API}/roles/deleted"));
    target.assert_test_fails("tested", "until the missing role is removed");

    let deployment = start_single_node().await;
    deployment.apply(target.resources_with_strategy(&alternating_users(), ADOPTED)).await;
    put_role("reports", "reports-${user.name}");
    put("rolesmapping/reports", json!({ "users": ["app_a"] }));
    assert_rotation_aborts(&deployment, "`roles` loses `reports`").await;
    put("rolesmapping/reports", json!({ "users": ["app_*"] }));
    assert_rotation_aborts(&deployment, "`user_name_in_roles` is `app_b` instead of `app_a`").await;
    put_role("reports", "reports");

    let works = |login: &Login| {
        let client = opensearch.with("--user", &format!("{}:{}", login.username, login.password));
        client.is_accepted("GET", "/orders-north/_search", 401)
    };
    assert_rotates_under_traffic(&deployment, works).await;
    assert_revokes_login(&deployment, works).await;
}

async fn assert_rotation_aborts(deployment: &Deployment, reason: &str) {
    let id = deployment.trigger().await;
    let history = describe_rotation(&deployment.wait_for_rotation_stage(&id, "aborted").await);
    assert!(history.contains(reason), "{history}");
}

/// Returns a server with the plugin's demo users, and a client without a login.
async fn start_opensearch(directory: &Path) -> (Child, Curl) {
    let (user, http) = (unprivileged_user(), port::free());
    let java_home = &surroundings::jdk_17();
    let mut install = Command::new("sh");
    install.args(["-ec", INSTALL, "install"]).arg(surroundings::opensearch());
    install.args([http.to_string(), port::free().to_string(), user.name]);
    run_checked(install.env("OPENSEARCH_JAVA_HOME", java_home).current_dir(directory));

    let mut command = Command::new(directory.join("server/bin/opensearch"));
    command.env("OPENSEARCH_JAVA_HOME", java_home).env("OPENSEARCH_TMPDIR", directory);
    command.env("OPENSEARCH_JAVA_OPTS", "-Xms256m -Xmx256m -XX:TieredStopAtLevel=1");
    command.current_dir(directory).uid(user.uid.as_raw());
    let (mut server, client) = (Child::spawn("opensearch", directory, command), Curl::new("http", http));
    client.with("--user", "admin:admin").wait_until_ready(&mut server, &format!("{API}/roles")).await;
    (server, client)
}
