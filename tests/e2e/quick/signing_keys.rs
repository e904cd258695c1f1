//! Signing keys: who receives which half, the public JWKS, check URLs, stores and imports.

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    sync::{Arc, Mutex},
};

use axum::http::{HeaderMap, StatusCode};
use harness::{
    Cluster, Setup, eventually, http,
    process::Child,
    stage::{self, CREDENTIAL, Consumer, Deployment, TARGET, WITHIN, describe_rotation, revocation::revoke},
};
use jsonwebtoken::{DecodingKey, Validation, jwk::JwkSet};
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ED25519};
use revolve_client::{Client, v1};
use secrecy::ExposeSecret as _;
use serde_json::{Value, json};

const ALLOW_LOOPBACK: &str = "[webhooks]\nallow = [\"127.0.0.0/8\"]\n";

#[tokio::test]
async fn only_signers_get_the_private_key_and_only_current_nodes_serve_the_public_one() {
    let mut stage = start(3, "").await;
    let pair = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
    let key_ring = Some(v1::KeyRing { jwks_max_age_ms: 60_000, ..ring_policy() });
    let imported = v1::Credential { key_ring, adopt_password: pair.serialize_pem(), ..credential() };
    stage.apply(resources(target("ES256"), imported)).await;
    stage.apply(vec![consumer("issuer", "signer", "").into()]).await;
    let signer = stage.cluster.client(stage.cluster.consumer_token("issuer").await);
    let delivered = KeyPair::from_pem(&read(&signer).await.secrets["key"]).unwrap();
    assert_eq!(delivered.public_key_pem(), pair.public_key_pem());

    let token = stage.consumer_token("api").await;
    let public = read(&stage.cluster.client(token.clone())).await;
    assert!(public.secrets.is_empty() && public.password.is_empty());
    assert!(!public.connection.values().any(|value| value.contains("PRIVATE") || value.contains("\"d\"")));
    assert_eq!(public.connection["public_keys"], pair.public_key_pem());

    let secret_path = format!("/v1/credentials/{CREDENTIAL}/secret");
    let headers = format!("Authorization: Bearer {}\r\n{}: 1\r\n", token.expose_secret(), api::KEY_RINGS);
    let (status, _, body) = http::get_with_headers(&stage.cluster, 1, &secret_path, &headers).await;
    assert!(status == 200 && body.contains("PUBLIC KEY") && !body.contains("PRIVATE"), "{status}");
    let enforced = json!({ "stage": "enforced", "ranges": [{ "first": 1, "last": 1 }] });
    for (path, body) in [(&*secret_path, None), ("/v1/feed/acknowledgements", Some(&enforced))] {
        let (_, problem) =
            http::json_request(&stage.cluster, 1, path, token.expose_secret(), body).await.unwrap();
        assert!(problem.to_string().contains("this client does not support"), "{problem}");
    }

    let (leader, jwks_path) = (stage.cluster.leader().await, format!("/v1/jwks/{CREDENTIAL}"));
    let follower = leader % 3 + 1;
    let (_, headers, body) = http::get_with_headers(&stage.cluster, follower, &jwks_path, "").await;
    assert!(headers.contains("public, max-age="), "{headers}");
    assert_eq!(body, public.connection["jwks"]);
    stage.cluster.kill_node(leader);
    stage.cluster.kill_node(follower % 3 + 1);
    let (status, headers, _) = http::get_with_headers(&stage.cluster, follower, &jwks_path, "").await;
    assert!(status == 503 && headers.contains("no-store"), "{headers}");
}

#[tokio::test]
async fn a_new_ring_neither_waits_for_nor_breaks_a_reader_of_the_whole_feed() {
    let stage = start(1, "").await;
    let subscription = Some(v1::Subscription { all: true, ..Default::default() });
    let partner = v1::Consumer { subscription, keys: Vec::new(), ..consumer("partner", "", "") };
    stage.apply(vec![partner.into()]).await;
    let token = stage.cluster.consumer_token("partner").await;
    stage.apply(resources(target("ES256"), credential())).await;
    stage.rotate().await;

    http::json_request(&stage.cluster, 1, "/v1/feed?after=0", token.expose_secret(), None).await.unwrap();
    let enforced = json!({ "stage": "enforced", "ranges": [{ "first": 1, "last": 1 }] });
    let path = "/v1/feed/acknowledgements";
    let (status, body) =
        http::json_request(&stage.cluster, 1, path, token.expose_secret(), Some(&enforced)).await.unwrap();
    assert!(status == 200, "{body}");
    let path = format!("/v1/credentials/{CREDENTIAL}/secret");
    let headers = format!("Authorization: Bearer {}\r\n{}: 1\r\n", token.expose_secret(), api::KEY_RINGS);
    let (status, _, body) = http::get_with_headers(&stage.cluster, 1, &path, &headers).await;
    assert!(status != 200 && body.contains("does not include key rings"), "{status}");
}

#[tokio::test]
async fn an_unusable_key_is_refused_with_its_cause_and_a_shared_secret_is_never_published() {
    let stage = start(1, "").await;
    let [pair, other] = [(); 2].map(|()| KeyPair::generate_for(&PKCS_ED25519).unwrap());
    let key = pair.serialize_pem();
    let certificate = rcgen::CertificateParams::default().self_signed(&other).unwrap().pem();
    for (algorithm, text, cause) in [
        ("RS256", key.clone(), "the key is Ed25519, but the target's `algorithm` needs RSA"),
        ("EdDSA", key.clone() + &other.public_key_pem(), "the public key does not belong"),
        ("EdDSA", key.clone() + &certificate, "the certificate does not belong"),
        ("EdDSA", key[..80].to_owned(), "the PEM is malformed"),
        ("EdDSA", pair.public_key_pem(), "no private key"),
        ("EdDSA", r#"{"kty": "OKP"}"#.to_owned(), "it is a JWK"),
        ("random", key.clone(), "the target has shared secrets"),
        ("random", "one,two".to_owned(), "without a comma"),
    ] {
        let resources = resources(target(algorithm), v1::Credential { adopt_password: text, ..credential() });
        let error =
            stage.client.apply(v1::ApplyRequest { resources, ..Default::default() }).await.unwrap_err();
        assert!(error.to_string().contains(cause), "{cause}: {error}");
    }
    let key_ring = Some(v1::KeyRing { jwks_max_age_ms: 60_000, ..ring_policy() });
    let shared = v1::Credential { key_ring, adopt_password: "the-session-secret".into(), ..credential() };
    stage.apply(resources(target("random"), shared)).await;
    assert_eq!(read(&stage.client).await.secrets["keys"], "the-session-secret");
    assert_eq!(http::get(&stage.cluster, 1, &format!("/v1/jwks/{CREDENTIAL}"), None).await.0, 404);
}

#[tokio::test]
async fn a_worker_proves_at_a_check_url_that_the_new_key_is_accepted_and_the_old_one_refused() {
    let stage = start(1, ALLOW_LOOPBACK).await;
    let _worker = start_worker(&stage.cluster).await;
    let (url, trusted) = start_verifier().await;
    let remote = |algorithm| v1::Target { network: "dmz".into(), ..target(algorithm) };
    stage.apply(resources(remote("RS256"), credential())).await;
    stage.apply(vec![consumer("api", "both", &url).into()]).await;
    let _api = Consumer::follow(&stage.cluster.client(stage.cluster.consumer_token("api").await));
    let install_ring_after = async |id: &str, note: &str| {
        stage.wait_for_rotation_state(id, note, |rotation| describe_rotation(rotation).contains(note)).await;
        let jwks = serde_json::from_str(&read(&stage.client).await.connection["jwks"]).unwrap();
        *trusted.lock().unwrap() = Some(jwks);
    };

    let first = stage.trigger().await;
    install_ring_after(&first, "accepts a forged token").await;
    stage.wait_until_settled(&first).await;

    stage.apply(vec![remote("EdDSA").into()]).await;
    let second = stage.trigger().await;
    install_ring_after(&second, "`api` does not accept the new key").await;
    install_ring_after(&second, "is still accepted at api").await;
    let settled = describe_rotation(&stage.wait_until_settled(&second).await);
    assert!(settled.contains("at api: a test token got HTTP 401"), "{settled}");
}

#[tokio::test]
async fn a_check_url_that_refuses_every_key_proves_nothing() {
    let stage = start(1, ALLOW_LOOPBACK).await;
    let (url, trusted) = start_verifier().await;
    stage.apply(resources(target("EdDSA"), credential())).await;
    stage.apply(vec![consumer("api", "both", &url).into()]).await;
    let _api = Consumer::follow(&stage.cluster.client(stage.cluster.consumer_token("api").await));
    let wait_for = async |id: &str, note: &str| {
        stage.wait_for_rotation_state(id, note, |rotation| describe_rotation(rotation).contains(note)).await;
    };
    for note in ["accepts a forged token", "`api` does not accept the new key"] {
        let id = stage.trigger().await;
        wait_for(&id, note).await;
        let jwks = serde_json::from_str(&read(&stage.client).await.connection["jwks"]).unwrap();
        *trusted.lock().unwrap() = Some(jwks);
        if note.contains("forged") {
            stage.wait_until_settled(&id).await;
        }
    }
    wait_for("rot-2", "is still accepted at api").await;
    *trusted.lock().unwrap() = Some(JwkSet { keys: Vec::new() });
    let evidence = stage.wait_until_settled("rot-2").await.evidence;
    let test = evidence.iter().find(|test| test.result == "not proven");
    assert!(test.is_some_and(|test| test.note.contains("refuses the current value too")), "{evidence:?}");
    assert!(evidence.iter().all(|test| test.result != "refused"), "{evidence:?}");
}

#[tokio::test]
async fn stores_get_each_phase_and_the_private_key_only_on_request() {
    let stage = start(1, "").await;
    let programs = stage.cluster.folder().join("programs/log");
    fs::create_dir_all(&programs).unwrap();
    for verb in ["stage", "promote", "restore"] {
        fs::write(programs.join(verb), format!("#!/bin/sh\ncat >>{verb}.json; echo {{}}\n")).unwrap();
    }
    for name in ["..", ".", "stage", "promote", "restore"] {
        fs::set_permissions(programs.join(name), fs::Permissions::from_mode(0o755)).unwrap();
    }
    let mut stores = Vec::new();
    for (name, field) in [("verifiers", "jwks"), ("signers", "key")] {
        let params = [("programs".into(), "log".into())].into();
        stage
            .apply(vec![
                v1::Store { name: name.into(), kind: "exec".into(), params, ..Default::default() }.into(),
            ])
            .await;
        stores.push(v1::Placement {
            store: name.into(),
            path: name.into(),
            keys: [("JWT".into(), field.into())].into(),
        });
    }
    stage.apply(resources(target("ES384"), v1::Credential { stores, ..credential() })).await;
    stage.rotate().await;
    stage.rotate().await;
    revoke(&stage, "key-compromise", 60_000).await;
    stage.wait_until_settled(&stage.rotations().await[0].id).await;

    let _silent = stage.consumer("api").await;
    let id = stage.trigger().await;
    stage.wait_for_rotation_stage(&id, "distribute").await;
    stage.client.abort_rotation(v1::AbortRotationRequest { id, reason: "test".into() }).await.unwrap();
    eventually("the key to leave", WITHIN, async || read(&stage.client).await.connection["ring"] == "3")
        .await;

    let log = fs::read_to_string(programs.join("promote.json")).unwrap();
    let mut phases = Vec::new();
    for call in serde_json::Deserializer::from_str(&log).into_iter::<Value>().map(Result::unwrap) {
        let bundle = &call["bundle"];
        let may_sign = call["path"] == "signers" && bundle["version"] != 0;
        assert_eq!(bundle.to_string().contains("PRIVATE KEY"), may_sign);
        phases.push(format!("{}:{}", bundle["version"], bundle["ring"].as_str().unwrap()));
    }
    phases.dedup();
    assert_eq!(phases, ["0:1", "1:1", "1:1,2", "2:2,1", "2:2", "0:", "0:3", "3:3", "3:3,4", "3:3"]);
}

async fn start(nodes: u64, configuration: &str) -> Deployment {
    Deployment::new(
        Cluster::start_with(Setup { nodes, configuration: configuration.into(), ..Setup::default() }).await,
    )
}

async fn start_worker(cluster: &Cluster) -> Child {
    let command = |line: &str| {
        let mut command = cluster.command(line.split(' '));
        command.current_dir(cluster.folder());
        command
    };
    let invited = command("worker invite one --network dmz --reason test --out invitation").output().unwrap();
    assert!(invited.status.success(), "{invited:?}");
    let mut serve = command("worker --invitation invitation --dir worker --allow-check-urls 127.0.0.0/8");
    serve.env_remove("REVOLVE_TOKEN_FILE");
    let worker = Child::spawn("worker", cluster.folder(), serve);
    eventually("the worker to connect", WITHIN, async || worker.stderr().contains("connected")).await;
    worker
}

/// Returns a check URL and the keys that it trusts. It accepts every token until it is given keys.
async fn start_verifier() -> (String, Arc<Mutex<Option<JwkSet>>>) {
    let trusted = Arc::new(Mutex::new(None));
    let keys = Arc::clone(&trusted);
    let check = move |headers: HeaderMap| {
        let token = headers["authorization"].to_str().unwrap().trim_start_matches("Bearer ");
        let is_accepted = keys.lock().unwrap().as_ref().is_none_or(|keys| is_valid(token, keys));
        std::future::ready(if is_accepted { StatusCode::OK } else { StatusCode::UNAUTHORIZED })
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/check", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(check)).into_future());
    (url, trusted)
}

fn is_valid(token: &str, keys: &JwkSet) -> bool {
    let header = jsonwebtoken::decode_header(token).unwrap();
    let mut validation = Validation::new(header.alg);
    validation.set_audience(&["revolve-key-check"]);
    let key = keys.find(&header.kid.unwrap()).map(|jwk| DecodingKey::from_jwk(jwk).unwrap());
    key.is_some_and(|key| jsonwebtoken::decode::<Value>(token, &key, &validation).is_ok())
}

async fn read(client: &Client) -> v1::GetSecretResponse {
    client.get_secret(v1::GetSecretRequest { credential: CREDENTIAL.into() }).await.unwrap()
}

fn resources(target: v1::Target, credential: v1::Credential) -> Vec<v1::Resource> {
    vec![
        stage::identity().into(),
        target.into(),
        credential.into(),
        stage::schedule(stage::no_overlap()).into(),
    ]
}

fn target(algorithm: &str) -> v1::Target {
    let params = [("algorithm".into(), algorithm.into())].into();
    v1::Target { name: TARGET.into(), provider: "signing-key".into(), params, ..Default::default() }
}

fn ring_policy() -> v1::KeyRing {
    v1::KeyRing { token_lifetime_ms: 1, ..Default::default() }
}

fn credential() -> v1::Credential {
    v1::Credential {
        name: CREDENTIAL.into(),
        identity: stage::identity().name,
        target: TARGET.into(),
        key_ring: Some(ring_policy()),
        ..Default::default()
    }
}

fn consumer(name: &str, role: &str, check_url: &str) -> v1::Consumer {
    v1::Consumer {
        name: name.into(),
        owner: "platform".into(),
        required: true,
        subscription: Some(v1::Subscription { credentials: vec![CREDENTIAL.into()], ..Default::default() }),
        keys: vec![v1::ConsumerKey {
            credential: CREDENTIAL.into(),
            role: role.into(),
            check_url: check_url.into(),
        }],
        ..Default::default()
    }
}
