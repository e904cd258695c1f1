//! The examples of docs/guides/signing-keys.md run under steady traffic while their keys rotate.

mod scenario;
mod site;
mod traffic;

use harness::{stage::SingleNode, surroundings};

use self::{
    site::{Program, Role, Site},
    traffic::{Traffic, Validity},
};

#[tokio::test]
async fn pyjwt_and_jose_accept_every_token_until_its_key_is_revoked() {
    let mut site = Site::declare("access-tokens").await;
    site.add("orders", Role::Verifier, Program::Flask("token_server:app")).await;
    site.add("login", Role::Signer, Program::Flask("token_server:app")).await;
    site.add("billing", Role::Both, Program::Node("./tokens.mjs")).await;
    site.add("gateway", Role::JwksPoller, Program::Node("./gateway.mjs")).await;
    site.create_first_key().await;

    scenario::rotate_and_revoke(&site, Validity::TokenLifetime).await;
    assert!(!site.services[0].ring().to_string().contains("PRIVATE KEY"));
    assert!(site.services[1].ring().to_string().contains("PRIVATE KEY"));
}

#[tokio::test]
async fn django_users_stay_signed_in_until_the_key_is_revoked() {
    let mut site = Site::declare("django-secret").await;
    site.add("web", Role::Both, Program::Django).await;
    site.add("web-2", Role::Both, Program::Django).await;
    assert!(site.services[0].ring()["key"] == site::IMPORTED_SECRET);
    site.run("python -m django migrate").await;

    scenario::rotate_and_revoke(&site, Validity::Unlimited).await;
}

#[tokio::test]
async fn a_receiver_accepts_every_webhook_until_its_secret_is_revoked() {
    let mut site = Site::declare("webhook-secret").await;
    site.add("shipping", Role::Verifier, Program::Flask("webhook_server:app")).await;
    site.add("payments", Role::Signer, Program::Flask("webhook_server:app")).await;
    site.create_first_key().await;

    scenario::rotate_and_revoke(&site, Validity::TokenLifetime).await;
}

#[tokio::test]
async fn stored_data_stays_readable_because_its_key_waits_for_reencryption() {
    let mut site = Site::declare("notes-key").await;
    site.add("notes", Role::Both, Program::Flask("note_server:app")).await;
    site.add("notes-2", Role::Both, Program::Flask("note_server:app")).await;
    site.create_first_key().await;

    let traffic = Traffic::new(&site, Validity::Unlimited);
    let rotations = async {
        for version in 2..=6 {
            site.run_guide_command("rotate-data-key", &[("version 2", &format!("version {version}"))]).await;
            traffic.wait_for_rounds().await;
            site.wait_for_ring(&format!("{version},{}", version - 1)).await;
            site.run_guide_command("reencrypt", &[]).await;
            site.stage.wait_until_settled(&site.newest_rotation().await).await;
            site.wait_for_ring(&version.to_string()).await;
        }

        site.run("revolve rotate notes-key").await;
        traffic.wait_for_rounds().await;
        let id = site.newest_rotation().await;
        site.run_guide_command("abort", &[("rot-7", &id)]).await;
        site.wait_for_ring("6,7").await;
        let is_ready =
            |it: &revolve_client::v1::Rotation| it.awaits_reencryption && it.waiting_for.is_empty();
        site.stage.wait_for_rotation_state(&id, "only re-encryption is missing", is_ready).await;
        site.run_guide_command("reencrypt", &[]).await;
        site.wait_for_ring("6").await;

        let refusal = site.run("! revolve revoke notes-key --yes 2>&1").await;
        assert!(refusal.contains("encryptsData"), "{refusal}");
    };
    traffic.run_during(rotations).await;
}

#[tokio::test]
async fn pyjwt_reads_the_keys_of_every_asymmetric_algorithm() {
    let node = SingleNode::init();
    let _process = node.start("").await;
    let identity = "owner: web, purpose: signs, workload: login, environment: test, reviewBy: 2099-12-31";
    node.run(&SingleNode::apply("Identity", "login", identity));
    let verify = "import jwt, sys; key = jwt.PyJWKSet.from_json(sys.stdin.read()).keys[0]; \
        jwt.decode(jwt.encode({}, open(\"key\").read(), sys.argv[1]), key, [sys.argv[1]])";
    for (algorithm, key) in [
        ("RS384", "RSA"),
        ("RS512", "RSA"),
        ("PS256", "RSA"),
        ("ES384", "EC -pkeyopt ec_paramgen_curve:P-384"),
        ("ES512", "EC -pkeyopt ec_paramgen_curve:P-521"),
        ("EdDSA", "ED25519"),
    ] {
        let name = algorithm.to_lowercase();
        node.run(&format!("openssl genpkey -algorithm {key} | tee key | base64 >wrapped"));
        let target = format!("provider: signing-key, params: {{algorithm: {algorithm}}}");
        node.run(&SingleNode::apply("Target", &name, &target));
        let credential = format!(
            "identity: login, target: {name}, keyRing: {{tokenLifetime: 1h}}, adoptPassword: {{file: wrapped}}"
        );
        node.run(&SingleNode::apply("Credential", &name, &credential));
        // A leaked key matches in whichever format OpenSSL or OpenSSH converts it to.
        let conversions = [
            "openssl pkey -in key -outform DER",
            "openssl pkey -in key -traditional",
            "install -m 600 key copy && ssh-keygen -q -p -N '' -f copy >&2 && cat copy",
        ];
        for convert in conversions.iter().take(if algorithm == "EdDSA" { 1 } else { 3 }) {
            node.run(&format!("({convert}) | revolve leak check | grep 'credential/{name} '"));
        }
        let python = surroundings::keys_python();
        node.run(&format!(
            "revolve secret get {name} --field jwks | {} -c '{verify}' {algorithm}",
            python.display()
        ));
    }
}
