//! The KV engine of OpenBao.

use std::fs;

use async_trait::async_trait;
use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use harness::{Openbao, openbao::ROOT_TOKEN, tls_front::TlsFront};
use model::process::attempt::FailureClass;
use rcgen::{KeyPair, PKCS_ED25519, SigningKey as _};
use serde_json::{Value, json};

use super::exam::{Held, Opened, Place, bundle, examine, held, texts};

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

    fn opened(&self, params: &[(&str, &str)]) -> Opened {
        let url = self.server.url();
        Opened::new("vault-kv", &[&[("url", url.as_str())], params].concat())
    }

    async fn newest(&self, path: &str) -> Value {
        let found = self.server.run(&["kv", "metadata", "get", "-mount=secret", path], "").await.unwrap();
        found["data"]["current_version"].clone()
    }
}

#[async_trait]
impl Place for Vault {
    fn store(&self) -> Opened {
        self.opened(&[]).with("token", &self.token)
    }

    fn refused(&self) -> Opened {
        self.opened(&[]).with("token", &self.reader)
    }

    fn path(&self, name: &str) -> String {
        format!("prod/{name}")
    }

    async fn read(&self, path: &str) -> Held {
        let found = self.server.run(&["kv", "get", "-mount=secret", path], "").await;
        let data = found.map(|found| found["data"]["data"].clone()).unwrap_or_default();
        texts(data.as_object().cloned().unwrap_or_default()).collect()
    }

    async fn write(&self, path: &str, key: &str, value: &str) {
        let pair = format!("{key}={value}");
        if self.read(path).await.is_empty() {
            self.server.run(&["kv", "put", "-mount=secret", path, &pair], "").await.unwrap();
            return;
        }
        // It names the version that it has read, and reads again when that is an old one.
        while let Err(error) = self.server.run(&["kv", "patch", "-mount=secret", path, &pair], "").await {
            assert!(error.contains("check-and-set"), "{error}");
        }
    }
}

#[tokio::test]
async fn vault_keeps_every_promise_of_a_store() {
    examine(&Vault::start().await).await;
}

#[tokio::test]
async fn a_repeated_verb_makes_no_second_version_and_the_value_of_others_comes_back() {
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
    assert_eq!(vault.newest("prod/a").await, json!(2));
    vault.write("prod/a", "region", "eu").await;
    store.restore("prod/a", &bundle(1), None).await.unwrap();
    let theirs = [("username", "theirs"), ("port", "1"), ("region", "eu")];
    assert_eq!(vault.read("prod/a").await, theirs.map(|(key, value)| (key.into(), value.into())).into());
    // A deleted secret begins anew, after its last version.
    vault.server.run(&["kv", "delete", "-mount=secret", "prod/a"], "").await.unwrap();
    store.promote("prod/a", &bundle(2)).await.unwrap();
    assert_eq!(vault.read("prod/a").await, held(2, &[]));
}

#[tokio::test]
async fn what_is_missing_is_named_with_the_line_that_adds_it() {
    let vault = Vault::start().await;
    vault.server.run(&["secrets", "enable", "-path=old", "-version=1", "kv"], "").await.unwrap();
    let ended = vault.server.token("ended", POLICY).await;
    vault.server.run(&["token", "revoke", &ended], "").await.unwrap();
    let opened = |token: &str, mount: &str| vault.opened(&[("mount", mount)]).with("token", token);
    let cases = [
        (
            opened(&vault.reader, "secret"),
            FailureClass::RejectedByTarget,
            r#"lacks `path "secret/data/prod/a" { capabilities = ["create", "update"] }`"#,
        ),
        (opened(&ended, "secret"), FailureClass::WrongCredential, "the token has expired or was revoked"),
        (opened(ROOT_TOKEN, "old"), FailureClass::RejectedByTarget, "`old` is not a KV version 2 engine"),
        (opened(ROOT_TOKEN, "none"), FailureClass::RejectedByTarget, "there is no engine at `none`"),
        (vault.opened(&[]), FailureClass::WrongCredential, "has no `token`"),
    ];
    for (opened, class, said) in cases {
        let store = opened.connect().await.unwrap();
        let fault = store.stage("prod/a", &bundle(1)).await.unwrap_err();
        assert!(fault.class == class && fault.message.contains(said), "{fault:?}");
    }
    assert_eq!(vault.read("prod/a").await, Held::new());
}

#[tokio::test]
async fn a_private_ca_is_given_inline() {
    let (vault, mut front) = (Vault::start().await, TlsFront::default());
    let (_, url) = front.url(&vault.server.url()).await;
    let promote = async |trusted: &TlsFront| {
        let ca = fs::read_to_string(trusted.ca_file()).unwrap();
        let opened = Opened::new("vault-kv", &[("url", &url), ("ca_cert", &ca)]).with("token", &vault.token);
        opened.connect().await.unwrap().promote("prod/a", &bundle(1)).await
    };
    let fault = promote(&TlsFront::default()).await.unwrap_err();
    assert!(fault.message.contains("invalid peer certificate"), "{fault}");
    promote(&front).await.unwrap();
    assert_eq!(vault.read("prod/a").await, held(1, &[]));
}

#[tokio::test]
async fn the_engine_may_be_mounted_deeper_and_in_a_namespace() {
    let vault = Vault::start().await;
    let run = async |arguments: &[&str]| vault.server.run(arguments, "").await.unwrap();
    run(&["namespace", "create", "team"]).await;
    run(&["secrets", "enable", "-namespace=team", "-path=apps/kv", "-version=2", "kv"]).await;
    let opened = vault.opened(&[("namespace", "team"), ("mount", "apps/kv")]).with("token", ROOT_TOKEN);
    let store = opened.connect().await.unwrap();
    store.stage("a", &bundle(1)).await.unwrap();
    store.promote("a", &bundle(1)).await.unwrap();
    let found = run(&["kv", "get", "-namespace=team", "-mount=apps/kv", "a"]).await;
    assert_eq!(found["data"]["data"]["version"], json!(1));
}

#[tokio::test]
async fn a_node_logs_in_by_approle() {
    let vault = Vault::start().await;
    let run = async |arguments: &[&str]| vault.server.run(arguments, "").await.unwrap();
    run(&["auth", "enable", "-path=machines", "approle"]).await;
    run(&["write", "auth/machines/role/revolve", "token_policies=revolve", "secret_id_num_uses=1"]).await;
    let role = run(&["read", "auth/machines/role/revolve/role-id"]).await["data"]["role_id"].clone();
    let secret =
        run(&["write", "-f", "auth/machines/role/revolve/secret-id"]).await["data"]["secret_id"].clone();
    let mut opened = vault.opened(&[("auth", "approle"), ("auth_mount", "machines")]);
    opened.access = Some(json!({ "role_id": role, "secret_id": secret }).to_string().into());
    // Its `secret_id` is good for one login, and each step opens the store anew.
    for version in 1..3 {
        opened.connect().await.unwrap().promote("prod/a", &bundle(version)).await.unwrap();
    }
    assert_eq!(vault.read("prod/a").await, held(2, &[]));
    opened.access = Some(json!({ "role_id": role, "secret_id": "another" }).to_string().into());
    let fault = opened.connect().await.unwrap().stage("prod/a", &bundle(2)).await.unwrap_err();
    assert_eq!(fault.class, FailureClass::WrongCredential, "{fault}");
}

/// The method `jwt` stands for `kubernetes`, which takes the same request and asks a cluster about the token.
#[tokio::test]
async fn a_node_logs_in_by_a_token_that_is_replaced_in_its_file() {
    let vault = Vault::start().await;
    let key = KeyPair::generate_for(&PKCS_ED25519).unwrap();
    let run = async |arguments: &[&str], input: &str| vault.server.run(arguments, input).await.unwrap();
    run(&["auth", "enable", "-path=pods", "jwt"], "").await;
    let config = ["write", "auth/pods/config", "jwt_supported_algs=EdDSA", "jwt_validation_pubkeys=-"];
    run(&config, &key.public_key_pem()).await;
    let role = ["write", "auth/pods/role/nodes", "role_type=jwt", "user_claim=sub", "bound_audiences=vault"];
    run(&[&role[..], &["token_policies=revolve"]].concat(), "").await;
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("token");
    let params = [("auth", "kubernetes"), ("auth_mount", "pods"), ("role", "nodes")];
    let opened = vault.opened(&[&params[..], &[("jwt_file", file.to_str().unwrap())]].concat());
    for (end, is_live) in [(1_000, false), (4_000_000_000_u64, true)] {
        let part = |json: Value| BASE64_URL_SAFE_NO_PAD.encode(json.to_string());
        let claims = json!({ "sub": "node", "aud": "vault", "nbf": 1, "exp": end });
        let signed = format!("{}.{}", part(json!({ "alg": "EdDSA" })), part(claims));
        let signature = BASE64_URL_SAFE_NO_PAD.encode(key.sign(signed.as_bytes()).unwrap());
        fs::write(&file, format!("{signed}.{signature}\n")).unwrap();
        let promoted = opened.connect().await.unwrap().promote("prod/a", &bundle(1)).await;
        let expected = if is_live { Ok(()) } else { Err(FailureClass::WrongCredential) };
        assert_eq!(promoted.map_err(|fault| fault.class), expected);
    }
    assert_eq!(vault.read("prod/a").await, held(1, &[]));
}
