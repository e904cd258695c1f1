//! The Kubernetes Secrets store.

use async_trait::async_trait;
use base64::{Engine as _, prelude::BASE64_STANDARD};
use harness::{
    Kubernetes,
    kubernetes::{Context, NAMESPACE},
};
use model::process::attempt::FailureClass;
use serde_json::json;

use super::exam::{SecretContents, StoreConfig, StoreFixture, bundle, expected_contents, run_store_suite};

struct Cluster {
    server: Kubernetes,
    /// Keeps the Secrets of different test runs apart when the cluster is reused.
    run: u32,
}

impl Cluster {
    async fn start() -> Self {
        Self { server: Kubernetes::start().await, run: rand::random() }
    }

    fn config_for(&self, context: Context, params: &[(&str, &str)]) -> StoreConfig {
        let file = self.server.kubeconfig().to_str().unwrap();
        let defaults = [("kubeconfig", file), ("context", context.name())];
        StoreConfig::new("kubernetes-secret", &[&defaults, params].concat())
    }
}

fn name(path: &str) -> &str {
    path.split_once('/').unwrap().1
}

#[async_trait]
impl StoreFixture for Cluster {
    fn store(&self) -> StoreConfig {
        self.config_for(Context::Revolve, &[])
    }

    fn refused(&self) -> StoreConfig {
        self.config_for(Context::Stranger, &[])
    }

    fn path(&self, name: &str) -> String {
        format!("{NAMESPACE}/{name}-{}", self.run)
    }

    async fn read(&self, path: &str) -> SecretContents {
        let secret = self.server.secret(name(path)).await;
        let text = |encoded: &str| String::from_utf8(BASE64_STANDARD.decode(encoded).unwrap()).unwrap();
        let data = secret["data"].as_object().cloned().unwrap_or_default();
        data.into_iter().map(|(key, encoded)| (key, text(encoded.as_str().unwrap()))).collect()
    }

    async fn write(&self, path: &str, key: &str, value: &str) {
        self.server.edit(name(path), json!({ "data": { key: BASE64_STANDARD.encode(value) } })).await;
    }
}

#[tokio::test]
async fn kubernetes_passes_the_store_conformance_suite() {
    run_store_suite(&Cluster::start().await).await;
}

#[tokio::test]
async fn key_of_another_field_manager_is_taken_over_only_when_forced() {
    let cluster = Cluster::start().await;
    let path = cluster.path("theirs");
    cluster.write(&path, "password", "theirs").await;
    let store = cluster.store().connect().await.unwrap();
    for fault in [store.stage(&path, &bundle(1)).await, store.promote(&path, &bundle(1)).await] {
        let fault = fault.unwrap_err();
        assert_eq!(fault.class, FailureClass::RejectedByTarget, "{fault}");
        assert!(fault.message.contains(r#"`.data.password`: conflict with "kubectl-edit""#), "{fault}");
    }
    assert_eq!(cluster.read(&path).await, SecretContents::from([("password".into(), "theirs".into())]));
    let forcing =
        cluster.config_for(Context::Revolve, &[("force_conflicts", "true")]).connect().await.unwrap();
    forcing.stage(&path, &bundle(1)).await.unwrap();
    forcing.promote(&path, &bundle(1)).await.unwrap();
    forcing.promote(&path, &bundle(2)).await.unwrap();
    assert_eq!(cluster.read(&path).await, expected_contents(2, &[]));
    let annotations = cluster.server.secret(name(&path)).await["metadata"]["annotations"].clone();
    assert_eq!(annotations, json!({ "revolve/credential": "orders-db", "revolve/version": "2" }));
}

#[tokio::test]
async fn missing_permissions_credentials_and_namespaces_are_reported() {
    let cluster = Cluster::start().await;
    let path = cluster.path("a");
    let cases = [
        (
            Context::Stranger,
            path.as_str(),
            FailureClass::RejectedByTarget,
            "a Role has to allow `get`, `create` and `patch`",
        ),
        (Context::Nobody, &path, FailureClass::WrongCredential, "Unauthorized"),
        (Context::Admin, "nowhere/a", FailureClass::RejectedByTarget, r#"namespaces "nowhere" not found"#),
    ];
    for (context, path, class, expected) in cases {
        let store = cluster.config_for(context, &[]).connect().await.unwrap();
        let fault = store.stage(path, &bundle(1)).await.unwrap_err();
        assert!(fault.class == class && fault.message.contains(expected), "{fault:?}");
        if class == FailureClass::WrongCredential {
            assert_eq!(store.test_access(path, &bundle(1)).await.unwrap_err().class, class);
        }
    }
}

#[tokio::test]
async fn a_check_with_the_current_value_finds_what_stops_the_next_one() {
    let cluster = Cluster::start().await;
    let (path, one) = (cluster.path("co-owned"), bundle(1));
    cluster.write(&path, "password", one.login.password()).await;
    let store = cluster.store().connect().await.unwrap();
    let fault = store.check(&path, &one).await.unwrap_err();
    assert!(fault.message.contains("force_conflicts"), "{fault}");

    let path = cluster.path("ours");
    store.promote(&path, &one).await.unwrap();
    store.check(&path, &one).await.unwrap();
    assert_eq!(cluster.read(&path).await, expected_contents(1, &[]));
}
