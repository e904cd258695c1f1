//! The `vault-kv` store, tested against OpenBao's KV engine.

use std::fs;

use async_trait::async_trait;
use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use harness::{Openbao, openbao::ROOT_TOKEN, tls_front::TlsFront};
use model::process::attempt::FailureClass;
use rcgen::{KeyPair, PKCS_ED25519, SigningKey as _};
use serde_json::{Value, json};

use super::exam::{
    SecretContents, StoreConfig, StoreFixture, bundle, expected_contents, run_store_suite, values_as_text,
};

const POLICY: &str = r#"path "secret/data/prod/*" { capabilities = ["create", "read", "update"] }"#;
const READER: &str = r#"path "secret/data/prod/*" { capabilities = ["read"] }"#;

struct Vault {
    server: Openbao,
    token: String,
    reader: String,
}

impl Vault {
    async fn start() -> Self {
        let server = Openbao::start().await;
        let (token, reader) = (server.token("revolve", POLICY).await, server.token("reader", READER).await);
        Self { server, token, reader }
    }

    fn store_config(&self, params: &[(&str, &str)]) -> StoreConfig {
        let url = self.server.url();
        StoreConfig::new("vault-kv", &[&[("url", url.as_str())], params].concat())
    }

    async fn current_version(&self, path: &str) -> Value {
        let response = self.server.run(&["kv", "metadata", "get", "-mount=secret", path], "").await.unwrap();
        response["data"]["current_version"].clone()
    }
}

#[async_trait]
impl StoreFixture for Vault {
    fn store(&self) -> StoreConfig {
        self.store_config(&[]).with_secret("token", &self.token)
    }

    fn refused(&self) -> StoreConfig {
        self.store_config(&[]).with_secret("token", &self.reader)
    }

    fn path(&self, name: &str) -> String {
        format!("prod/{name}")
    }

    async fn read(&self, path: &str) -> SecretContents {
        let response = self.server.run(&["kv", "get", "-mount=secret", path], "").await;
        let data = response.map(|response| response["data"]["data"].clone()).unwrap_or_default();
        values_as_text(data.as_object().cloned().unwrap_or_default()).collect()
    }

    async fn write(&self, path: &str, key: &str, value: &str) {
        let pair = format!("{key}={value}");
        if self.read(path).await.is_empty() {
            self.server.run(&["kv", "put", "-mount=secret", path, &pair], "").await.unwrap();
            return;
        }
        // `kv patch` uses check-and-set with the version that it read, so retry when that version is stale.
        while let Err(error) = self.server.run(&["kv", "patch", "-mount=secret", path, &pair], "").await {
            assert!(error.contains("check-and-set"), "{error}");
        }
    }
}

#[tokio::test]
async fn vault_passes_the_store_conformance_suite() {
    run_store_suite(&Vault::start().await).await;
}

#[tokio::test]
async fn retries_create_no_extra_version_and_restore_recovers_external_values() {
    let vault = Vault::start().await;
    let store = vault.store().connect().await.unwrap();
    vault
        .server
        .run(&["kv", "put", "-mount=secret", "prod/a", "username=theirs", "port=1"], "")
        .await
        .unwrap();
    for _ in 0..2 {
        store.stage("prod/a", &bundle(1)).await.unwrap();
        store.promote("prod/a", &bundle(1)).await.unwrap();
    }
    assert_eq!(vault.current_version("prod/a").await, json!(2));
    vault.write("prod/a", "region", "eu").await;
    store.restore("prod/a", &bundle(1), None).await.unwrap();
    let external_keys = [("username", "theirs"), ("port", "1"), ("region", "eu")];
    assert_eq!(
        vault.read("prod/a").await,
        external_keys.map(|(key, value)| (key.into(), value.into())).into()
    );
    // A deleted secret is recreated, continuing after its last version.
    vault.server.run(&["kv", "delete", "-mount=secret", "prod/a"], "").await.unwrap();
    assert_eq!(store.deletion_time("prod/a").await.unwrap(), None);
    vault.server.run(&["write", "secret/metadata/prod/a", "delete_version_after=24h"], "").await.unwrap();
    store.promote("prod/a", &bundle(2)).await.unwrap();
    assert!(store.deletion_time("prod/a").await.unwrap().is_some());
    assert_eq!(vault.read("prod/a").await, expected_contents(2, &[]));
}

#[tokio::test]
async fn missing_access_is_reported_with_the_policy_line_to_add() {
    let vault = Vault::start().await;
    vault.server.run(&["secrets", "enable", "-path=old", "-version=1", "kv"], "").await.unwrap();
    let revoked = vault.server.token("ended", POLICY).await;
    vault.server.run(&["token", "revoke", &revoked], "").await.unwrap();
    let store_config =
        |token: &str, mount: &str| vault.store_config(&[("mount", mount)]).with_secret("token", token);
    let cases = [
        (
            store_config(&vault.reader, "secret"),
            FailureClass::RejectedByTarget,
            r#"lacks `path "secret/data/prod/a" { capabilities = ["create", "update"] }`"#,
        ),
        (
            store_config(&revoked, "secret"),
            FailureClass::WrongCredential,
            "the token has expired or was revoked",
        ),
        (
            store_config(ROOT_TOKEN, "old"),
            FailureClass::RejectedByTarget,
            "`old` is not a KV version 2 engine",
        ),
        (store_config(ROOT_TOKEN, "none"), FailureClass::RejectedByTarget, "there is no engine at `none`"),
        (vault.store_config(&[]), FailureClass::WrongCredential, "has no `token`"),
    ];
    for (store_config, class, expected_message) in cases {
        let store = store_config.connect().await.unwrap();
        let fault = store.stage("prod/a", &bundle(1)).await.unwrap_err();
        assert!(fault.class == class && fault.message.contains(expected_message), "{fault:?}");
        if class == FailureClass::WrongCredential {
            assert_eq!(store.test_access("prod/a", &bundle(1)).await.unwrap_err().class, class);
        }
    }
    assert_eq!(vault.read("prod/a").await, SecretContents::new());
}

#[tokio::test]
async fn a_private_ca_is_given_inline() {
    let (vault, mut front) = (Vault::start().await, TlsFront::default());
    let (_, url) = front.url(&vault.server.url()).await;
    let promote = async |trusted: &TlsFront| {
        let ca = fs::read_to_string(trusted.ca_file()).unwrap();
        let store_config = StoreConfig::new("vault-kv", &[("url", &url), ("ca_cert", &ca)])
            .with_secret("token", &vault.token);
        store_config.connect().await.unwrap().promote("prod/a", &bundle(1)).await
    };
    let fault = promote(&TlsFront::default()).await.unwrap_err();
    assert!(fault.message.contains("invalid peer certificate"), "{fault}");
    promote(&front).await.unwrap();
    assert_eq!(vault.read("prod/a").await, expected_contents(1, &[]));
}

#[tokio::test]
async fn the_engine_may_be_mounted_deeper_and_in_a_namespace() {
    let vault = Vault::start().await;
    let run = async |arguments: &[&str]| vault.server.run(arguments, "").await.unwrap();
    run(&["namespace", "create", "team"]).await;
    run(&["secrets", "enable", "-namespace=team", "-path=apps/kv", "-version=2", "kv"]).await;
    let store_config =
        vault.store_config(&[("namespace", "team"), ("mount", "apps/kv")]).with_secret("token", ROOT_TOKEN);
    let store = store_config.connect().await.unwrap();
    store.stage("a", &bundle(1)).await.unwrap();
    store.promote("a", &bundle(1)).await.unwrap();
    let response = run(&["kv", "get", "-namespace=team", "-mount=apps/kv", "a"]).await;
    assert_eq!(response["data"]["data"]["version"], json!(1));
}

#[tokio::test]
async fn node_logs_in_with_approle() {
    let vault = Vault::start().await;
    let run = async |arguments: &[&str]| vault.server.run(arguments, "").await.unwrap();
    run(&["auth", "enable", "-path=machines", "approle"]).await;
    run(&["write", "auth/machines/role/revolve", "token_policies=revolve", "secret_id_num_uses=1"]).await;
    let role = run(&["read", "auth/machines/role/revolve/role-id"]).await["data"]["role_id"].clone();
    let secret =
        run(&["write", "-f", "auth/machines/role/revolve/secret-id"]).await["data"]["secret_id"].clone();
    let mut store_config = vault.store_config(&[("auth", "approle"), ("auth_mount", "machines")]);
    store_config.access = Some(json!({ "role_id": role, "secret_id": secret }).to_string().into());
    // The `secret_id` is valid for only one login, although each step reconnects to the store.
    for version in 1..3 {
        store_config.connect().await.unwrap().promote("prod/a", &bundle(version)).await.unwrap();
    }
    assert_eq!(vault.read("prod/a").await, expected_contents(2, &[]));
    store_config.access = Some(json!({ "role_id": role, "secret_id": "another" }).to_string().into());
    let fault = store_config.connect().await.unwrap().stage("prod/a", &bundle(2)).await.unwrap_err();
    assert_eq!(fault.class, FailureClass::WrongCredential, "{fault}");
}

/// The `jwt` auth method stands in for `kubernetes`, which takes the same request but has a cluster verify the token.
#[tokio::test]
async fn node_rereads_its_jwt_file_to_log_in() {
    let vault = Vault::start().await;
    let key = KeyPair::generate_for(&PKCS_ED25519).unwrap();
    let run = async |arguments: &[&str], input: &str| vault.server.run(arguments, input).await.unwrap();
    run(&["auth", "enable", "-path=pods", "jwt"], "").await;
    let config = ["write", "auth/pods/config", "jwt_supported_algs=EdDSA", "jwt_validation_pubkeys=-"];
    run(&config, &key.public_key_pem()).await;
    let role = ["write", "auth/pods/role/nodes", "role_type=jwt", "user_claim=sub", "bound_audiences=vault"];
    run(&[&role[..], &["token_policies=revolve"]].concat(), "").await;
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("token");
    let params = [("auth", "kubernetes"), ("auth_mount", "pods"), ("role", "nodes")];
    let store_config = vault.store_config(&[&params[..], &[("jwt_file", file.to_str().unwrap())]].concat());
    for (expiry, is_live) in [(1_000, false), (4_000_000_000_u64, true)] {
        let part = |json: Value| BASE64_URL_SAFE_NO_PAD.encode(json.to_string());
        let claims = json!({ "sub": "node", "aud": "vault", "nbf": 1, "exp": expiry });
        let signed = format!("{}.{}", part(json!({ "alg": "EdDSA" })), part(claims));
        let signature = BASE64_URL_SAFE_NO_PAD.encode(key.sign(signed.as_bytes()).unwrap());
        fs::write(&file, format!("{signed}.{signature}\n")).unwrap();
        let promoted = store_config.connect().await.unwrap().promote("prod/a", &bundle(1)).await;
        let expected = if is_live { Ok(()) } else { Err(FailureClass::WrongCredential) };
        assert_eq!(promoted.map_err(|fault| fault.class), expected);
    }
    assert_eq!(vault.read("prod/a").await, expected_contents(1, &[]));
}

#[tokio::test]
async fn one_version_is_written_again_after_each_rollback_or_deletion() {
    let vault = Vault::start().await;
    let store = vault.store().connect().await.unwrap();
    for version in 1..3 {
        store.promote("prod/a", &bundle(version)).await.unwrap();
    }
    for change in ["rollback -version=1", "rollback -version=1", "delete", "metadata delete"] {
        let command = format!("kv {change} -mount=secret prod/a");
        vault.server.run(&Vec::from_iter(command.split(' ')), "").await.unwrap();
        let stored = store.read("prod/a").await.unwrap().unwrap();
        store.replace("prod/a", &stored, &bundle(2)).await.unwrap();
        assert_eq!(vault.read("prod/a").await, expected_contents(2, &[]), "{change}");
    }
}
