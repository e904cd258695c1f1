//! The kind `acme` at Pebble.

use harness::{
    eventually, port,
    stage::{SingleNode, WITHIN},
    sweep::{FaultSweep, SweptCalls, WireProtocol},
    tls_front::TlsFront,
};
use provider_sdk::Login;

use super::{
    servers::{Nginx, Pebble},
    site::{
        Traffic, declaration, rotate, save_current, served_serial, start_agent, trigger, wait_for_output,
        wait_for_rotation,
    },
};

const GUIDE: &str = include_str!("../../../docs/guides/tls-certificates.md");
const EXAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples");
const FINDINGS: &str = "revolve finding list -o json";

#[tokio::test]
async fn two_nginx_servers_fail_no_request_through_five_rotations_and_a_revocation() {
    let node = &SingleNode::init();
    let (_process, pebble) = (node.start("").await, Pebble::start(node).await);
    let [a, b] = [port::free(), port::free()];
    let params = format!("domains: 'shop.test, www.shop.test', addresses: '127.0.0.1:{a}, 127.0.0.1:{b}'");
    node.run(&declaration("shop", &pebble.target(&params), ""));
    let _challenges = answer_challenges(node, &pebble).await;
    rotate(node).await;
    let _agents = [start_agent(node, "a").await, start_agent(node, "b").await];
    let (_nginx_a, nginx_b) = (Nginx::serve_tls(node, "a", a).await, Nginx::serve_tls(node, "b", b).await);
    let (traffic_a, traffic_b) = (Traffic::start(node, a), Traffic::start(node, b));
    let assert_replaced = |old: &str| {
        let new = save_current(node, "current");
        assert_eq!([served_serial(node, a), served_serial(node, b)], [new.as_str(); 2]);
        assert_eq!([pebble.status(node, old), pebble.status(node, &new)], ["Revoked", "Valid"]);
        new
    };
    let mut serial = save_current(node, "current");
    for _ in 0..2 {
        rotate(node).await;
        serial = assert_replaced(&serial);
    }

    // One server acknowledges without loading the certificate, and is then stopped.
    node.run("touch b.stuck");
    let (id, stale) = (trigger(node), format!("127.0.0.1:{b}: it serves certificate {serial}"));
    wait_for_rotation(node, &id, "usedBy", &stale).await;
    wait_for_output(node, FINDINGS, &stale).await;
    wait_for_output(node, "revolve status", &format!("127.0.0.1:{b}")).await;
    traffic_b.assert_no_failure();
    drop(nginx_b);
    wait_for_rotation(node, &id, "usedBy", &format!("127.0.0.1:{b}: the TLS handshake failed")).await;
    assert_eq!(pebble.status(node, &serial), "Valid", "`overlapMax` should not end the wait");
    node.run("rm b.stuck");
    let (_nginx_b, traffic_b) = (Nginx::serve_tls(node, "b", b).await, Traffic::start(node, b));
    wait_for_rotation(node, &id, "stage", "settled").await;
    serial = assert_replaced(&serial);
    for _ in 0..2 {
        rotate(node).await;
        serial = assert_replaced(&serial);
    }

    node.run("touch b.stuck; cp b.pem leaked.pem");
    node.run("revolve revocation create credential shop --reason-code key-compromise --reason leaked --yes");
    node.run_until_success("cp b.pem new.pem && ! cmp -s new.pem leaked.pem").await;
    wait_for_output(node, FINDINGS, &format!("127.0.0.1:{b}: it still serves the old certificate")).await;
    node.run("kill -HUP $(cat b.pid)");
    node.run_until_success(
        "revolve revocation status rev-1 -o json | jq -e '., (.evidence[0].refused != null)'",
    )
    .await;
    assert_replaced(&serial);
    traffic_a.assert_no_failure();
    traffic_b.assert_no_failure();
}

#[tokio::test]
async fn a_wildcard_is_validated_by_dns_and_renewed_when_the_issuer_asks() {
    let node = &SingleNode::init();
    let pebble = Pebble::start(node).await;
    node.run(&format!(
        "mkdir programs; cp -r {EXAMPLES}/nsupdate programs; sed -i 's/ns1.example.com 53/127.0.0.1 {}/' programs/nsupdate/*
         sed -i '1i exec_folder = \"programs\"' node-1.toml",
        pebble.dns_port
    ));
    let _process = node.start("").await;
    let target = pebble.target(
        "domains: '*.shop.test, shop.test', challenge: dns-01, programs: nsupdate, key_type: rsa-2048",
    );
    node.assert_refused(&declaration("shop", &target.replace("dns-01", "http-01"), ""), "a wildcard needs");
    node.run(&declaration("shop", &target, ""));
    rotate(node).await;
    save_current(node, "first");
    node.run("openssl verify -CAfile root.pem -untrusted first.pem -verify_hostname any.shop.test first.pem");
    assert_eq!(
        node.run(&format!("dig +short @127.0.0.1 -p {} TXT _acme-challenge.shop.test", pebble.dns_port)),
        ""
    );

    // The renewal information of a revoked certificate asks for renewal at once, months before it expires.
    rotate(node).await;
    node.run(&declaration("adopted", &target, "adoptPassword: {file: first.pem}"));
    wait_for_output(node, "revolve secret get adopted -o json | jq '.version == 2'", "true").await;
}

#[tokio::test]
async fn a_failed_challenge_is_explained_and_a_foreign_certificate_is_replaced() {
    let node = &SingleNode::init();
    let (_process, pebble) = (node.start("").await, Pebble::start(node).await);
    let declare = declaration("shop", &pebble.target("domains: shop.test"), "adoptPassword: {file: own.pem}");
    node.run(
        "openssl genrsa -traditional -out own.key
         openssl req -x509 -key own.key -subj /CN=shop -addext subjectAltName=DNS:shop.test -out own.crt
         cat own.crt account.key >own.pem",
    );
    node.assert_refused(&declare, "the private key does not belong to the certificate");
    node.run(&format!("cat own.crt own.key >own.pem; {declare}"));

    let id = trigger(node);
    wait_for_rotation(node, &id, "failure", "must answer `/.well-known/acme-challenge/TOKEN`").await;
    node.run(&format!("revolve rotation abort {id} --reason misconfigured --yes"));
    wait_for_rotation(node, &id, "stage", "aborted").await;

    // The issuer's root is not that of the adopted certificate, so it has to be declared as trusted.
    node.run(&declaration("ca", "provider: trust-bundle", "adoptPassword: {file: root.pem}"));
    node.run(&declaration("shop", &pebble.target("domains: shop.test"), "issuedBy: ca"));
    let _challenges = answer_challenges(node, &pebble).await;
    let id = trigger(node);
    wait_for_rotation(node, &id, "stage", "settled").await;
    wait_for_rotation(node, &id, "history", "failed to revoke the certificate, which is valid until").await;
}

#[tokio::test]
async fn a_certificate_of_another_account_is_revoked_with_its_own_key() {
    let node = &SingleNode::init();
    let (_process, pebble) = (node.start("").await, Pebble::start(node).await);
    let target = |key_type: &str| pebble.target(&format!("domains: shop.test, key_type: {key_type}"));
    node.run(&declaration("shop", &target("ecdsa-p256"), ""));
    let _challenges = answer_challenges(node, &pebble).await;
    node.run("openssl ecparam -genkey -name prime256v1 -out other.key");
    for key_type in ["ecdsa-p256", "ecdsa-p384", "rsa-2048"] {
        node.run(&declaration("shop", &target(key_type), ""));
        rotate(node).await;
        let serial = save_current(node, key_type);
        node.run("revolve credential release shop --reason moved --yes");
        let other_account = target(key_type).replace("account.key", "other.key");
        node.run(&declaration(key_type, &other_account, &format!("adoptPassword: {{file: {key_type}.pem}}")));
        node.run(&format!(
            "revolve revocation create credential {key_type} --reason-code cessation-of-operation --reason leaked --yes"
        ));
        eventually("the revocation", WITHIN, async || pebble.status(node, &serial) == "Revoked").await;
    }
}

#[tokio::test]
async fn pebble_passes_the_sweep() {
    let node = &SingleNode::init();
    let (_process, pebble) = (node.start("").await, Pebble::start(node).await);
    node.run(&declaration("shop", &pebble.target("domains: shop.test"), ""));
    let _challenges = answer_challenges(node, &pebble).await;
    let (calls, mut front) = (SweptCalls::default(), TlsFront::default());
    let url = format!(
        "https://127.0.0.1:{}/dir",
        front.port(calls.relay(WireProtocol::HttpOverTls, pebble.port)).await
    );
    let ca_file = front.ca_file().display().to_string();
    let params = [("url", &*url), ("ca_file", &ca_file), ("accept_terms", "true"), ("domains", "shop.test")];
    let is_valid = |login: &Login| pebble.status(node, &login.principal.replace(':', "")) == "Valid";
    let mut sweep = FaultSweep::for_accounts(
        &calls,
        "acme",
        params,
        &[("account_key", &node.run("cat account.key"))],
        &["shop"],
    );
    sweep.is_valid = Some(&is_valid);
    sweep.run().await;
}

/// Starts nginx with the guide's rule for HTTP-01.
async fn answer_challenges(node: &SingleNode, pebble: &Pebble) -> Nginx {
    let check = node.run("revolve target check shop -o json");
    let thumbprint = check.split("`TOKEN.").nth(1).and_then(|rest| rest.split('`').next()).expect(&check);
    let rule = GUIDE.split("```nginx").nth(1).and_then(|rest| rest.split("```").next()).unwrap();
    let server = format!("listen 127.0.0.1:{}; {}", pebble.http_port, rule.replace("THUMBPRINT", thumbprint));
    Nginx::start(node, "challenges", pebble.http_port, &server).await
}
