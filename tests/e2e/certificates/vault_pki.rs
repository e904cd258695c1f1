//! The kind `vault-pki` at OpenBao.

use std::{fs, time::Duration};

use harness::{
    Openbao, eventually, port,
    stage::{SingleNode, WITHIN},
    sweep::{FaultSweep, SweptCalls},
};
use provider_sdk::Login;

use super::{
    servers::Nginx,
    site::{
        Traffic, declaration, rotate, save_current, served_serial, start_agent, trigger, wait_for_output,
        wait_for_rotation,
    },
};

const POLICY: &str = r#"path "pki/sign/web" { capabilities = ["update"] }
                        path "pki/revoke" { capabilities = ["update"] }"#;

#[tokio::test]
async fn an_abort_restores_the_certificate_and_clients_refuse_a_revoked_one() {
    let node = &SingleNode::init();
    let (_process, bao, port) = (node.start("").await, start_pki(node).await, port::free());
    node.run(&declaration("shop", &target(&bao, &format!("ttl: 1d, addresses: '127.0.0.1:{port}'")), ""));
    node.run("revolve target check shop");
    rotate(node).await;
    let (_agent, _nginx) = (start_agent(node, "a").await, Nginx::serve_tls(node, "a", port).await);
    let traffic = Traffic::start(node, port);
    let request = |port| {
        format!(
            "curl -fsS -o crl.pem {}/v1/pki/crl/pem; curl -fsS --cacert root.pem --crlfile crl.pem https://127.0.0.1:{port}",
            bao.url()
        )
    };
    rotate(node).await;
    let serial = save_current(node, "leaked");

    // A second consumer never acknowledges, which keeps the overlap open.
    node.run("revolve consumer register absent --owner web --credential shop");
    let id = trigger(node);
    wait_for_rotation(node, &id, "waitingFor", r#"["absent"]"#).await;
    node.run(&format!("revolve rotation abort {id} --reason test --yes"));
    wait_for_rotation(node, &id, "stage", "aborted").await;
    assert_eq!(served_serial(node, port), serial);

    let copy_port = port::free();
    let _copy = Nginx::serve_tls(node, "leaked", copy_port).await;
    node.run(&request(copy_port));
    node.run("revolve revocation create credential shop --reason-code key-compromise --reason leaked --yes");
    wait_for_output(node, &request(copy_port), "certificate revoked").await;
    node.run_until_success(&request(port)).await;
    traffic.assert_no_failure();
    node.assert_refused(
        &declaration("again", &target(&bao, ""), "adoptPassword: {file: leaked.pem}"),
        "which was revoked",
    );
}

#[tokio::test]
async fn a_short_lived_certificate_is_renewed_although_an_address_is_down() {
    let node = &SingleNode::init();
    let (_process, bao) = (node.start("").await, start_pki(node).await);
    let address = port::loopback(port::free());
    node.run(&declaration("shop", &target(&bao, &format!("ttl: 24s, addresses: '{address}'")), ""));
    rotate(node).await;
    wait_for_output(node, "revolve secret get shop -o json | jq '.version > 2'", "true").await;
    wait_for_output(node, "revolve finding list -o json", &format!("{address}: the TLS handshake failed"))
        .await;
    wait_for_output(node, "revolve secret get shop -o json | jq '.version > 3'", "true").await;
    wait_for_one_pending_version(node).await;
}

#[tokio::test]
async fn fifty_renewals_outlast_a_dead_server_and_an_issuer_that_fails_every_third_order() {
    let node = &SingleNode::init();
    let (_process, bao) = (node.start("").await, start_pki(node).await);
    let ([front, closed, healthy, dead], issuer) = ([(); 4].map(|()| port::free()), bao.url());
    let http = format!(
        "upstream orders {{ server {} weight=2 max_fails=0; server 127.0.0.1:{closed} max_fails=0; }}
         server {{ listen 127.0.0.1:{front}; location / {{ proxy_pass {issuer}; }}
                   location /v1/pki/sign/ {{ proxy_pass http://orders; proxy_next_upstream off; }} }}",
        issuer.trim_start_matches("http://")
    );
    let orders = Nginx::start_with(node, "front", front, &http).await;
    let target = target(&bao, &format!("ttl: 24s, addresses: '127.0.0.1:{healthy}, 127.0.0.1:{dead}'"));
    node.run(&declaration("shop", &target.replace(&issuer, &format!("http://127.0.0.1:{front}")), ""));
    rotate(node).await;
    let (_agent, _nginx) = (start_agent(node, "a").await, Nginx::serve_tls(node, "a", healthy).await);
    start_agent(node, "b").await.kill();

    let (traffic, mut served) = (Traffic::start(node, healthy), served_serial(node, healthy));
    for _ in 0..50 {
        served = eventually("the next certificate", WITHIN, async || {
            tokio::time::sleep(Duration::from_secs(1)).await;
            Some(served_serial(node, healthy)).filter(|serial| *serial != served)
        })
        .await;
    }
    traffic.assert_no_failure();
    assert!(orders.log().matches("Connection refused").count() >= 25, "{}", orders.log());
    wait_for_one_pending_version(node).await;
}

#[tokio::test]
async fn a_revoked_rsa_certificate_is_found_beside_an_ecdsa_one() {
    let node = &SingleNode::init();
    let (_process, bao, port) = (node.start("").await, start_pki(node).await, port::free());
    let role = "write pki/roles/web allowed_domains=shop.test allow_bare_domains=true key_type=any";
    bao.run(&Vec::from_iter(role.split(' ')), "").await.unwrap();
    node.run(&declaration(
        "shop",
        &target(&bao, &format!("ttl: 1d, key_type: rsa-2048, addresses: '127.0.0.1:{port}'")),
        "",
    ));
    rotate(node).await;
    save_current(node, "rsa");
    node.run(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=shop.test -keyout ec.key -out ec.pem",
    );
    let server = format!(
        "listen 127.0.0.1:{port} ssl; ssl_certificate ec.pem; ssl_certificate_key ec.key; \
         ssl_certificate rsa.pem; ssl_certificate_key rsa.pem; return 200;"
    );
    let _nginx = Nginx::start(node, "both", port, &server).await;
    node.run("revolve revocation create credential shop --reason-code key-compromise --reason leaked --yes");
    wait_for_output(node, "revolve revocation status rev-1", "still serves").await;
    assert!(node.try_run("revolve revocation status rev-1").is_err());
}

#[tokio::test]
async fn changed_names_are_announced_and_a_changed_subject_or_usage_stops_the_renewal() {
    let node = &SingleNode::init();
    let (_process, bao) = (node.start("").await, start_pki(node).await);
    let change_role = async |settings: &str| {
        let command = format!("patch pki/roles/web allow_subdomains=true {settings}");
        bao.run(&Vec::from_iter(command.split(' ')), "").await.unwrap();
    };
    change_role("client_flag=true ou=ops").await;
    node.run(&declaration("shop", &target(&bao, "ttl: 1d"), ""));
    rotate(node).await;
    let renamed = target(&bao, "ttl: 1d").replace("shop.test, 127.0.0.1", "127.0.0.1, www.shop.test");
    let output = node.run(&SingleNode::apply("Target", "shop", &renamed));
    let output = Vec::from_iter(output.split_whitespace()).join(" ");
    assert!(output.contains("`domains` loses `shop.test`, and gains `www.shop.test`"), "{output}");
    assert!(output.contains("`common_name` is `www.shop.test` instead of `shop.test`"), "{output}");
    let id = trigger(node);
    wait_for_rotation(node, &id, "stage", "settled").await;
    wait_for_output(node, &format!("revolve rotation get {id} -o json"), "`domains` loses `shop.test`").await;
    let serial = save_current(node, "renamed");
    node.run("openssl x509 -in renamed.pem -noout -ext subjectAltName | grep DNS:www.shop.test");

    change_role("ou=web").await;
    node.assert_refused("revolve rotate shop", "`client_subject` loses `OU=ops`");
    change_role("client_flag=false").await;
    node.assert_refused("revolve rotate shop", "`usages` loses `client`");
    assert_eq!(save_current(node, "kept"), serial);
}

#[tokio::test]
async fn a_certificate_under_another_root_replaces_only_a_revoked_one() {
    let node = &SingleNode::init();
    let (_process, bao) = (node.start("").await, start_pki(node).await);
    node.run(&declaration("shop", &target(&bao, "ttl: 1d"), ""));
    rotate(node).await;
    let serial = save_current(node, "first");
    // The new root has the name of the old one, so only its key tells them apart.
    for command in [
        "write pki/root/rotate/internal common_name=root issuer_name=second key_type=ec",
        "write pki/root/replace default=second",
    ] {
        bao.run(&Vec::from_iter(command.split(' ')), "").await.unwrap();
    }
    let id = trigger(node);
    wait_for_rotation(node, &id, "failure", "name it in `issuedBy`").await;
    assert_eq!(save_current(node, "kept"), serial);

    node.run("revolve revocation create credential shop --reason-code key-compromise --reason leaked --yes");
    wait_for_output(node, "revolve secret get shop -o json | jq '.version > 1'", "true").await;
}

#[tokio::test]
async fn a_certificate_that_another_credential_holds_is_not_adopted() {
    let node = &SingleNode::init();
    let (_process, bao) = (node.start("").await, start_pki(node).await);
    node.run(&declaration("shop", &target(&bao, "ttl: 1d"), ""));
    rotate(node).await;
    save_current(node, "whole");
    node.run("openssl x509 -in whole.pem >leaf.pem; openssl pkey -in whole.pem >>leaf.pem");
    for file in ["whole.pem", "leaf.pem"] {
        let adopt = format!("adoptPassword: {{file: {file}}}");
        node.assert_refused(&declaration("api", &target(&bao, "ttl: 1d"), &adopt), "holds the same");
    }
}

#[tokio::test]
async fn the_old_certificate_stays_valid_if_the_issuer_has_revoked_the_new_one() {
    let node = &SingleNode::init();
    let (_process, bao) = (node.start("").await, start_pki(node).await);
    let resources = declaration("shop", &target(&bao, "ttl: 1d"), "");
    node.run(&resources);
    rotate(node).await;
    save_current(node, "old");
    // The overlap lasts until the consumer is waived.
    node.run(&resources.replace("overlapMax: 2s", "overlapMax: 1h"));
    node.run("revolve consumer register absent --owner web --credential shop");
    let id = trigger(node);
    wait_for_rotation(node, &id, "waitingFor", r#"["absent"]"#).await;
    save_current(node, "new");
    node.run("openssl x509 -in new.pem -out new.crt");
    let certificate = format!("certificate={}", fs::read_to_string(node.path("new.crt")).unwrap());
    bao.run(&["write", "pki/revoke", certificate.as_str()], "").await.unwrap();
    node.run("revolve consumer waive absent --reason stopped");
    wait_for_rotation(node, &id, "failure", "the old certificate is kept").await;
    node.run(&format!(
        "curl -fsS -o crl.pem {}/v1/pki/crl/pem; openssl verify -CAfile root.pem -crl_check -CRLfile crl.pem old.pem",
        bao.url()
    ));
}

/// Of the expired certificates, only the latest waits for an address that is down.
async fn wait_for_one_pending_version(node: &SingleNode) {
    let filter = r#"[.status.versions[] | select(.state == "revoked")] | length == 1"#;
    wait_for_output(node, &format!("revolve credential get shop -o json | jq '{filter}'"), "true").await;
}

#[tokio::test]
async fn openbao_passes_the_sweep() {
    let node = &SingleNode::init();
    let (bao, calls) = (start_pki(node).await, SweptCalls::default());
    let params = [
        ("url", &*calls.relay_url(&bao.url())),
        ("pki_role", "web"),
        ("domains", "shop.test"),
        ("ttl", "1d"),
    ];
    let is_valid = |login: &Login| {
        let list = node.run(&format!("curl -fsS {}/v1/pki/crl/pem | openssl crl -noout -text", bao.url()));
        !list.contains(&login.principal.replace(':', "").to_uppercase())
    };
    let mut sweep = FaultSweep::for_accounts(
        &calls,
        "vault-pki",
        params,
        &[("token", &node.run("cat bao.token"))],
        &["shop"],
    );
    sweep.is_valid = Some(&is_valid);
    // A token that may not renew itself is reported when it is about to expire.
    sweep.optional_calls = &["POST /v1/auth/token/renew-self"];
    sweep.run().await;
}

async fn start_pki(node: &SingleNode) -> Openbao {
    let bao = Openbao::start().await;
    for command in [
        "secrets enable pki",
        "write pki/root/generate/internal common_name=root key_type=ec",
        "write pki/roles/web allowed_domains=shop.test allow_bare_domains=true key_type=ec",
    ] {
        bao.run(&Vec::from_iter(command.split(' ')), "").await.unwrap();
    }
    fs::write(node.path("bao.token"), bao.token("revolve", POLICY).await).unwrap();
    node.run(&format!("chmod 600 bao.token; curl -fsS -o root.pem {}/v1/pki/ca/pem", bao.url()));
    bao
}

fn target(bao: &Openbao, params: &str) -> String {
    format!(
        "provider: vault-pki, access: {{token: {{file: bao.token}}}}, \
         params: {{url: '{}', pki_role: web, domains: 'shop.test, 127.0.0.1', {params}}}",
        bao.url()
    )
}
