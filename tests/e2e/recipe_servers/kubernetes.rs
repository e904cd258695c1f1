//! Kubernetes service account tokens, at a control plane without nodes.

use std::{fs, path::Path, process::Command};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use harness::certificates::{SERVER_CERTIFICATE_FILE, write_self_signed};
use harness::{Child, eventually, port, stage::WITHIN, surroundings};
use revolve_client::v1;
use serde_json::json;

use super::server::{Curl, text};
use super::target::{RecipeTarget, assert_revokes, assert_rotates, start_single_node};

pub const ADMIN_TOKEN: &str = "admin-of-the-test";
const SHOP: &str = "/api/v1/namespaces/shop";
const SHOP_RBAC: &str = "/apis/rbac.authorization.k8s.io/v1/namespaces/shop";
/// The API server's limit, which is far less than the schedule requests.
const MAX_LIFETIME_MS: u64 = 48 * 3_600_000;

#[tokio::test]
async fn tokens_conform_and_are_adopted_rotated_and_revoked() {
    let directory = tempfile::tempdir().unwrap();
    let (_servers, api) = start_control_plane(directory.path()).await;
    let admin = api.with_token(ADMIN_TOKEN);
    admin.send("POST", "/api/v1/namespaces", json!({ "metadata": { "name": "shop" } }));
    let rights = [
        ("get", "serviceaccounts"),
        ("create", "serviceaccounts/token"),
        ("create", "secrets"),
        ("list", "secrets"),
        ("delete", "secrets"),
    ];
    let unbound = create_service_account(&admin, "orders", &rights[..4]);
    let ca = fs::read_to_string(directory.path().join(SERVER_CERTIFICATE_FILE)).unwrap();
    let target = RecipeTarget {
        recipe: "kubernetes-service-account-token",
        params: [("url", api.url.clone()), ("namespace", "shop".into()), ("ca_cert", ca)].into(),
        access: ("token", create_service_account(&admin, "revolve", &rights)),
    };
    let adopted = create_legacy_token(&admin).await;

    target.assert_conforms(&["orders"]);
    target.sweep(&["orders"]).await;
    target.with_access(&unbound).assert_test_fails("revolve", "needs `delete` on `secrets`");

    let secrets = format!("{SHOP}/secrets");
    let works = |token: &str| api.with_token(token).is_accepted("GET", &secrets, 401);
    let deployment = start_single_node().await;
    let request = v1::ApplyRequest { resources: target.resources("orders", &unbound), ..Default::default() };
    let refusal = deployment.client.apply(request).await.unwrap_err().to_string();
    assert!(refusal.contains("not bound to a Secret"), "{refusal}");
    deployment.apply(target.resources("orders", &adopted)).await;
    assert_rotates(&deployment, works).await;
    let version = deployment.credential().await.versions.into_iter().find(|it| it.number == 2).unwrap();
    assert!(version.expires_ms.abs_diff(version.created_ms + MAX_LIFETIME_MS) < 600_000, "{version:?}");
    assert_revokes(&deployment, works).await;
    assert!(works(&unbound));
    assert_eq!(admin.call("GET", &secrets)["items"].as_array().unwrap().len(), 1);
}

/// Returns a token of the new account that is not bound to any object.
fn create_service_account(admin: &Curl, name: &str, rights: &[(&str, &str)]) -> String {
    let metadata = json!({ "name": name });
    let rules = rights
        .iter()
        .map(|(verb, resource)| json!({ "apiGroups": [""], "verbs": [verb], "resources": [resource] }));
    let binding = json!({
        "metadata": metadata,
        "roleRef": { "kind": "Role", "name": name },
        "subjects": [{ "kind": "ServiceAccount", "name": name }],
    });
    let post = |path: String, body| admin.send("POST", &path, body);
    post(format!("{SHOP}/serviceaccounts"), json!({ "metadata": metadata }));
    post(format!("{SHOP_RBAC}/roles"), json!({ "metadata": metadata, "rules": Vec::from_iter(rules) }));
    post(format!("{SHOP_RBAC}/rolebindings"), binding);
    text(&post(format!("{SHOP}/serviceaccounts/{name}/token"), json!({}))["status"]["token"])
}

async fn create_legacy_token(admin: &Curl) -> String {
    let secret = json!({
        "type": "kubernetes.io/service-account-token",
        "metadata": { "name": "orders-token", "annotations": { "kubernetes.io/service-account.name": "orders" } },
    });
    admin.send("POST", &format!("{SHOP}/secrets"), secret);
    let token = eventually("the controller to write the token", WITHIN, async || {
        admin.call("GET", &format!("{SHOP}/secrets/orders-token"))["data"].get("token").map(text)
    })
    .await;
    String::from_utf8(BASE64_STANDARD.decode(token).unwrap()).unwrap()
}

pub async fn start_control_plane(directory: &Path) -> ([Child; 3], Curl) {
    let ([api_server, etcd], api) = start_api_server(directory).await;
    write_kubeconfig(directory, &api, ADMIN_TOKEN);
    let arguments = "--kubeconfig=kubeconfig --leader-elect=false --secure-port=0 --controllers=serviceaccount-token \
                     --service-account-private-key-file=server.key";
    ([start_component(directory, "kube-controller-manager", arguments), api_server, etcd], api)
}

fn start_component(directory: &Path, program: &str, arguments: &str) -> Child {
    let mut command = Command::new(surroundings::kubernetes_bin().join(program));
    // The variable trades memory for processor time.
    command.args(arguments.split(' ')).current_dir(directory).env("GOGC", "400");
    Child::spawn(program, directory, command)
}

/// Starts an API server and its etcd, without controllers.
pub async fn start_api_server(directory: &Path) -> ([Child; 2], Curl) {
    let start = |program: &str, arguments: &str| start_component(directory, program, arguments);
    let [etcd_url, peer_url] = [(); 2].map(|()| format!("http://127.0.0.1:{}", port::free()));
    let etcd = start(
        "etcd",
        &format!(
            "--listen-client-urls={etcd_url} --advertise-client-urls={etcd_url} --listen-peer-urls={peer_url} --unsafe-no-fsync"
        ),
    );

    let (https, [certificate, _]) = (port::free(), write_self_signed(directory));
    fs::write(directory.join("tokens.csv"), format!("{ADMIN_TOKEN},admin,1,system:masters")).unwrap();
    let arguments = format!(
        "--etcd-servers={etcd_url} --secure-port={https} --bind-address=127.0.0.1 --advertise-address=127.0.0.1 \
         --endpoint-reconciler-type=none --tls-cert-file=server.pem --tls-private-key-file=server.key \
         --token-auth-file=tokens.csv --authorization-mode=RBAC --service-account-issuer=https://127.0.0.1:{https} \
         --service-account-key-file=server.pem --service-account-signing-key-file=server.key \
         --service-account-max-token-expiration={MAX_LIFETIME_MS}ms"
    );
    let mut api_server = start("kube-apiserver", &arguments);
    let api = Curl::new("https", https).with("--cacert", certificate.to_str().unwrap());
    api.with_token(ADMIN_TOKEN).wait_until_ready(&mut api_server, "/readyz").await;
    ([api_server, etcd], api)
}

/// Writes the file `kubeconfig`.
pub fn write_kubeconfig(directory: &Path, api: &Curl, token: &str) {
    let certificate = directory.join(SERVER_CERTIFICATE_FILE);
    let kubeconfig = json!({
        "clusters": [{ "name": "test", "cluster": { "server": api.url, "certificate-authority": certificate } }],
        "users": [{ "name": "test", "user": { "token": token } }],
        "contexts": [{ "name": "test", "context": { "cluster": "test", "user": "test" } }],
        "current-context": "test",
    });
    fs::write(directory.join("kubeconfig"), kubeconfig.to_string()).unwrap();
}
