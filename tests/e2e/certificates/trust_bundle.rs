//! The kind `trust-bundle`: mutual TLS between curl and nginx while their CA changes.

use std::fs;

use harness::{
    Child, Openbao, port,
    stage::{SingleNode, WITHIN},
    sweep::{FaultSweep, SweptCalls},
};
use serde_json::json;

use super::{
    servers::Nginx,
    site::{declaration, save_current, wait_for_output, wait_for_rotation},
};

const POLICY: &str = r#"path "pki/root/rotate/internal" { capabilities = ["update"] }
                        path "pki/issuer/+" { capabilities = ["read"] }
                        path "pki/issuer/+/sign/web" { capabilities = ["update"] }
                        path "pki/sign/web" { capabilities = ["update"] }
                        path "pki/revoke" { capabilities = ["update"] }"#;
const REVOKE: &str =
    "revolve revocation create credential ca --reason-code key-compromise --reason leaked --yes";

#[tokio::test]
async fn mutual_tls_survives_changes_of_ca_and_refuses_a_revoked_one() {
    let node = &SingleNode::init();
    let (_process, bao, ports) = (node.start("").await, start_pki(node).await, [port::free(), port::free()]);
    run_bao(&bao, "write pki/root/generate/internal common_name=first key_type=ec ttl=365d").await;
    node.run(&format!("curl -fsS -o root.pem {}/v1/pki/ca/pem", bao.url()));
    let bundle = target(&bao, "trust-bundle", "permitted_domains: shop.test");
    node.run(&declaration("ca", &bundle, "adoptPassword: {file: root.pem}"));
    for name in ["shop", "client"] {
        declare_certificate(node, &bao, name, "");
        rotate(node, name).await;
    }
    let _agents = [start_agent(node, "a", "shop").await, start_agent(node, "curl", "client").await];
    let mut agent = start_agent(node, "b", "shop").await;
    let _servers = [start_nginx(node, "a", ports[0]).await, start_nginx(node, "b", ports[1]).await];
    // curl opens the file once for the certificate and once for the key, so it gets a copy that cannot change.
    let requests =
        ports.map(|port| format!("cp curl.pem used.pem; {}", request(port, "used.pem"))).join("; ");
    let script = format!("sh -ec 'until test -e stop; do {requests}; echo ok; sleep 0.05; done'");
    let mut traffic = node.spawn("traffic", &script);

    for round in 0..5 {
        let before = trusted_root(node);
        let id = if round == 2 {
            agent.kill();
            let id = trigger(node, "ca");
            wait_for_rotation(node, &id, "waitingFor", r#"["b"]"#).await;
            // A renewal in the first phase must still come from the CA that `b` knows.
            rotate(node, "client").await;
            node.run("openssl verify -CAfile b.ca curl.pem");
            wait_for_rotation(node, &id, "stage", "distribute").await;
            agent = spawn_agent(node, "b");
            id
        } else {
            trigger(node, "ca")
        };
        wait_for_rotation(node, &id, "stage", "settled").await;
        assert_ne!(trusted_root(node), before);
    }
    abort_in_both_phases(node).await;
    node.run("touch stop");
    assert!(traffic.wait(WITHIN).await.success(), "{}", traffic.tail());
    assert!(traffic.stdout().lines().count() > 20);

    node.run(&format!("cp curl.pem leaked.pem; {}", request(ports[0], "leaked.pem")));
    let revoked = trusted_root(node);
    node.run(REVOKE);
    for port in ports {
        wait_for_output(node, &request(port, "leaked.pem"), "The SSL certificate error").await;
        node.run_until_success(&request(port, "curl.pem")).await;
    }
    assert_ne!(trusted_root(node), revoked);
}

#[tokio::test]
async fn a_supplied_root_signs_through_its_intermediate_and_never_returns_after_a_revocation() {
    let node = &SingleNode::init();
    let (_process, bao, port) = (node.start("").await, start_pki(node).await, port::free());
    let supply = |file: &str| supplied_bundle(node, file);
    for name in ["first", "second"] {
        create_offline_root(node, &bao, name, true).await;
    }
    node.run(&supply("first.pem"));
    rotate(node, "ca").await;
    declare_certificate(node, &bao, "shop", "");
    rotate(node, "shop").await;
    save_current(node, "leaked");
    let (_agent, _nginx) = (start_agent(node, "a", "shop").await, start_nginx(node, "a", port).await);
    node.run(&format!("cat first.pem second.pem >curl.ca; {}", request(port, "leaked.pem")));
    node.run("openssl x509 -in leaked.pem -out leaf.pem");
    node.assert_refused(&supply("leaf.pem"), "is not a CA");
    node.assert_refused(
        &declaration("other", "provider: trust-bundle", "adoptPassword: {file: leaf.pem}"),
        "is not a CA",
    );

    // There is no replacement yet, so nginx must load a bundle without any CA.
    node.run(REVOKE);
    wait_for_output(node, &request(port, "leaked.pem"), "The SSL certificate error").await;
    let id = node.run("revolve credential get ca -o json | jq -ej .status.rotation");
    wait_for_output(node, &format!("revolve rotation get {id} -o json"), "already used the key").await;
    node.run(&supply("second.pem"));
    node.run_until_success(&request(port, "a.pem")).await;

    // The mount's default issuer is under the revoked root.
    declare_certificate(node, &bao, "pinned", "issuer: default");
    let id = trigger(node, "pinned");
    wait_for_output(node, &format!("revolve rotation get {id} -o json"), "does not chain to `CN=second`")
        .await;
}

#[tokio::test]
async fn a_root_stays_while_a_certificate_without_issued_by_needs_it() {
    let node = &SingleNode::init();
    let (_process, bao) = (node.start("").await, start_pki(node).await);
    run_bao(&bao, "write pki/root/generate/internal common_name=first key_type=ec ttl=365d").await;
    node.run(&format!("curl -fsS -o root.pem {}/v1/pki/ca/pem", bao.url()));
    let bundle = target(&bao, "trust-bundle", "permitted_domains: shop.test");
    node.run(&declaration("ca", &bundle, "adoptPassword: {file: root.pem}"));
    let issuer = target(&bao, "vault-pki", "pki_role: web, domains: shop.test, ttl: 1d");
    node.run(&declaration("shop", &issuer, ""));
    rotate(node, "shop").await;
    let report = node.run("revolve credential check ca -o json");
    assert!(report.contains("has issued `shop@1`"), "{report}");
    let id = trigger(node, "ca");
    wait_for_rotation(node, &id, "failure", "has issued `shop@1`").await;

    node.run(&declaration("shop", &issuer, "issuedBy: ca"));
    rotate(node, "shop").await;
    wait_for_rotation(node, &id, "stage", "settled").await;
}

#[tokio::test]
async fn a_new_certificate_under_a_dropped_root_is_held_back() {
    let node = &SingleNode::init();
    let (_process, bao) = (node.start("").await, start_pki(node).await);
    run_bao(&bao, "write pki/root/generate/internal common_name=first key_type=ec ttl=365d").await;
    node.run(&format!("curl -fsS -o root.pem {}/v1/pki/ca/pem", bao.url()));
    let bundle = target(&bao, "trust-bundle", "permitted_domains: shop.test");
    node.run(&declaration("ca", &bundle, "adoptPassword: {file: root.pem}"));
    rotate(node, "ca").await;

    // The mount's default issuer is still the first root.
    let issuer = target(&bao, "vault-pki", "pki_role: web, domains: shop.test, ttl: 1d");
    node.run(&declaration("shop", &issuer, ""));
    let id = trigger(node, "shop");
    wait_for_rotation(node, &id, "failure", "`CN=first` has left a trust bundle").await;

    node.run(&declaration("shop", &issuer, "issuedBy: ca"));
    wait_for_rotation(node, &id, "stage", "settled").await;
    save_current(node, "shop");
    node.run("test $(grep -c 'BEGIN CERT' shop.pem) = 1");
    wait_for_output(node, "openssl verify -CAfile root.pem shop.pem", "unable to get local issuer").await;
}

#[tokio::test]
async fn a_dropped_root_is_recognized_in_a_chain_that_omits_it() {
    for is_revoked in [false, true] {
        let node = &SingleNode::init();
        let (_process, bao) = (node.start("").await, start_pki(node).await);
        for name in ["first", "second"] {
            create_offline_root(node, &bao, name, false).await;
        }
        node.run(&supplied_bundle(node, "first.pem"));
        rotate(node, "ca").await;
        if is_revoked {
            node.run(REVOKE);
        } else {
            node.run(&supplied_bundle(node, "second.pem"));
            rotate(node, "ca").await;
        }

        // The mount's default issuer is under the first root.
        let issuer = |params: &str| {
            target(&bao, "vault-pki", &format!("pki_role: web, domains: shop.test, ttl: 1d, {params}"))
        };
        node.run(&declaration("shop", &issuer(""), ""));
        let id = trigger(node, "shop");
        wait_for_rotation(node, &id, "failure", "`CN=first` has left a trust bundle").await;

        // A root that was never dropped holds nothing back.
        let issuers = run_bao(&bao, "list pki/issuers").await;
        let default = run_bao(&bao, "read pki/config/issuers").await;
        let other = issuers.as_array().unwrap().iter().find(|id| **id != default["data"]["default"]);
        node.run(&declaration("other", &issuer(&format!("issuer: {}", other.unwrap())), ""));
        rotate(node, "other").await;
    }
}

fn supplied_bundle(node: &SingleNode, next_ca_file: &str) -> String {
    let pem = json!(fs::read_to_string(node.path(next_ca_file)).unwrap());
    declaration("ca", &format!("provider: trust-bundle, params: {{next_ca: {pem}}}"), "")
}

/// A consumer that never acknowledges holds the first phase as a verifier, and the second as a signer.
async fn abort_in_both_phases(node: &SingleNode) {
    let before = trusted_root(node);
    for role in ["verifier", "signer"] {
        node.run(&format!("revolve consumer register {role} --owner web --credential ca --key-role {role}"));
        let id = trigger(node, "ca");
        wait_for_rotation(node, &id, "waitingFor", &format!(r#"["{role}"]"#)).await;
        if role == "signer" {
            fs::write(node.path("before.pem"), &before).unwrap();
            wait_for_output(node, "openssl verify -CAfile before.pem curl.pem", "unable to get local issuer")
                .await;
        }
        node.run(&format!("revolve rotation abort {id} --reason test --yes"));
        // The abort would wait two more minutes for a consumer that is still required when it is deleted.
        node.run(&format!("revolve consumer register {role} --owner web --credential ca --optional"));
        node.run(&format!("revolve consumer delete {role} --yes"));
        wait_for_rotation(node, &id, "stage", "aborted").await;
        node.run_until_success("test $(cat *.ca | grep -c BEGIN) = 3").await;
        assert_eq!(trusted_root(node), before);
    }
}

/// Checks that all verifiers trust a single root, which has issued all certificates, and returns it.
fn trusted_root(node: &SingleNode) -> String {
    node.run("cmp a.ca b.ca; cmp a.ca curl.ca; openssl verify -CAfile a.ca a.pem b.pem curl.pem");
    let bundle = node.run("cat a.ca");
    assert_eq!(bundle.matches("BEGIN CERTIFICATE").count(), 1);
    bundle
}

fn request(port: u16, certificate: &str) -> String {
    format!(
        "curl -sS --fail-with-body --cacert curl.ca --cert {certificate} --resolve shop.test:{port}:127.0.0.1 \
         https://shop.test:{port}"
    )
}

fn trigger(node: &SingleNode, name: &str) -> String {
    node.run(&format!("revolve schedule trigger {name} -o json | jq -ej '.rotation // .id'"))
}

async fn rotate(node: &SingleNode, name: &str) {
    wait_for_rotation(node, &trigger(node, name), "stage", "settled").await;
}

fn declare_certificate(node: &SingleNode, bao: &Openbao, name: &str, params: &str) {
    let params = format!("pki_role: web, domains: shop.test, ttl: 1d, {params}");
    node.run(&declaration(name, &target(bao, "vault-pki", &params), "issuedBy: ca"));
    // Acknowledgements end the overlap, however long the agents take.
    let schedule = format!("credential: {name}, timing: {{every: 365d}}, policy: {{overlapMax: 1h}}");
    node.run(&SingleNode::apply("Schedule", name, &schedule));
}

#[tokio::test]
async fn openbao_passes_the_sweep() {
    let node = &SingleNode::init();
    let (bao, calls) = (start_pki(node).await, SweptCalls::default());
    let params = [("url", calls.relay_url(&bao.url()))];
    let mut sweep = FaultSweep::for_accounts(
        &calls,
        "trust-bundle",
        params,
        &[("token", &node.run("cat bao.token"))],
        &["ca"],
    );
    // A token that may not renew itself is reported when it is about to expire.
    sweep.optional_calls = &["POST /v1/auth/token/renew-self"];
    sweep.run().await;
}

fn target(bao: &Openbao, kind: &str, params: &str) -> String {
    format!(
        "provider: {kind}, access: {{token: {{file: bao.token}}}}, params: {{url: '{}', {params}}}",
        bao.url()
    )
}

async fn run_bao(bao: &Openbao, command: &str) -> serde_json::Value {
    bao.run(&Vec::from_iter(command.split(' ')), "").await.unwrap()
}

async fn start_pki(node: &SingleNode) -> Openbao {
    let bao = Openbao::start().await;
    run_bao(&bao, "secrets enable -max-lease-ttl=87600h pki").await;
    run_bao(&bao, "write pki/roles/web allowed_domains=shop.test allow_bare_domains=true key_type=ec").await;
    fs::write(node.path("bao.token"), bao.token("revolve", POLICY).await).unwrap();
    node.run("chmod 600 bao.token");
    bao
}

/// Creates the root `NAME.pem` with OpenSSL, and an intermediate CA under it at OpenBao.
async fn create_offline_root(node: &SingleNode, bao: &Openbao, name: &str, is_root_imported: bool) {
    let command = format!("write pki/intermediate/generate/internal common_name={name}-issuing key_type=ec");
    fs::write(node.path("ca.csr"), run_bao(bao, &command).await["data"]["csr"].as_str().unwrap()).unwrap();
    let sign = "openssl req -x509 -addext keyUsage=keyCertSign,cRLSign";
    node.run(&format!(
        "{sign} -newkey rsa:2048 -nodes -subj /CN={name} -keyout {name}.key -out {name}.pem
         {sign} -in ca.csr -CA {name}.pem -CAkey {name}.key -out issuing.pem"
    ));
    let root = if is_root_imported { format!("{name}.pem") } else { String::new() };
    let chain = node.run(&format!("cat issuing.pem {root}"));
    bao.run(&["write", "pki/intermediate/set-signed", "certificate=-"], &chain).await.unwrap();
}

async fn start_nginx(node: &SingleNode, name: &str, port: u16) -> Nginx {
    let server = format!(
        "listen 127.0.0.1:{port} ssl; ssl_certificate {name}.pem; ssl_certificate_key {name}.pem; \
         ssl_client_certificate {name}.ca; ssl_verify_client on; return 200;"
    );
    Nginx::start(node, name, port, &server).await
}

/// Starts an agent that writes the bundle to `NAME.ca` and a certificate to `NAME.pem`, and reloads that nginx.
async fn start_agent(node: &SingleNode, name: &str, certificate: &str) -> Child {
    node.run(&format!(
        "revolve consumer register {name} --owner web --credential ca --credential {certificate}"
    ));
    node.run(&format!("revolve token issue {name} --role consumer --consumer {name} --out {name}.token"));
    let path = node.path(name).display().to_string();
    let files = [("ca", "ca", "{{ca_bundle}}"), (certificate, "pem", "{{certificate}}{{private_key}}")];
    let credentials = files.map(|(credential, extension, template)| {
        json!({
            "name": credential,
            "files": [{ "path": format!("{path}.{extension}"), "format": "template", "template": template }],
            "exec": ["sh", "-c", "test ! -e $0.pid || kill -HUP $(cat $0.pid)", path],
            "grace": "1s",
        })
    });
    let configuration = json!({
        "cluster": { "tokenFile": format!("{name}.token") },
        "state": format!("{name}.state"),
        "credentials": credentials,
    });
    fs::write(node.path(&format!("{name}.yaml")), configuration.to_string()).unwrap();
    let agent = spawn_agent(node, name);
    node.run_until_success(&format!("test -s {name}.ca; test -s {name}.pem")).await;
    agent
}

fn spawn_agent(node: &SingleNode, name: &str) -> Child {
    node.spawn(
        &format!("{name}-agent"),
        &format!("env -u REVOLVE_TOKEN_FILE revolve agent --config {name}.yaml"),
    )
}
