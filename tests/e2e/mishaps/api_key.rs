//! A Gitea token. The second place is a store at OpenBao.

use std::fs;

use harness::{Child, Openbao, Proxy, stage::SingleNode};
use tempfile::TempDir;

use super::site::{Mishap, SecretKind, declare, set_unreachable};
use crate::recipe_servers::gitea::{ADMIN_PASSWORD, start_gitea};

const POLICY: &str = r#"path "secret/*" { capabilities = ["create", "read", "update", "patch", "delete"] }"#;
const READ_ONLY_POLICY: &str = r#"path "secret/*" { capabilities = ["read"] }"#;

pub struct ApiKey {
    url: String,
    store: Openbao,
    store_proxy: Proxy,
    issuer_proxy: Proxy,
    _gitea: (Child, TempDir),
}

impl SecretKind for ApiKey {
    const FILES: &[(&str, &str, Option<&str>)] = &[("shop", "value", Some("{{password}}"))];

    async fn start(node: &SingleNode) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let ((process, gitea), (store, store_proxy)) =
            (start_gitea(directory.path()).await, start_store(node).await);
        let issuer_proxy = proxy_for(&gitea.url).await;
        node.run(&format!("printf {ADMIN_PASSWORD} >admin.password"));
        let target = format!(
            "provider: gitea-access-token, access: {{password: {{file: admin.password}}}}, \
             params: {{url: 'http://{}', admin_user: revolve, scopes: 'read:user'}}",
            issuer_proxy.address()
        );
        let credential = "strategy: overlapping, usernames: [revolve], stores: [{store: vault, path: shop}]";
        declare(node, "shop", &target, credential);
        Self { url: gitea.url, store, store_proxy, issuer_proxy, _gitea: (process, directory) }
    }

    fn use_value(&self, application: &str) -> String {
        format!(r#"curl -fsS --oauth2-bearer "$(cat {application}.value)" {}/api/v1/user"#, self.url)
    }

    /// A store that still hands the copy out counts too.
    fn use_copy(&self) -> String {
        let read = read_stored_password(&self.store);
        format!(r#"{} || test "$({read})" != "$(cat web1.value)""#, self.use_value("copy"))
    }

    async fn set_mishap(&mut self, _: &SingleNode, mishap: Mishap, is_on: bool) -> String {
        match mishap {
            Mishap::PlaceDown => drop(set_unreachable(&self.store_proxy, is_on)),
            Mishap::PlaceRejects => {
                let policy = if is_on { READ_ONLY_POLICY } else { POLICY };
                self.store.run(&["policy", "write", "revolve", "-"], policy).await.unwrap();
            }
            Mishap::IssuerFails | Mishap::ConsumerDead => {
                set_unreachable(&self.issuer_proxy, is_on);
                return "gitea-access-token.yaml".to_owned();
            }
        }
        "store `vault`".to_owned()
    }
}

/// Declares the store `vault`, which Revolve reaches through the returned proxy.
pub async fn start_store(node: &SingleNode) -> (Openbao, Proxy) {
    let store = Openbao::start().await;
    let proxy = proxy_for(&store.url()).await;
    fs::write(node.path("bao.token"), store.token("revolve", POLICY).await).unwrap();
    node.run("chmod 600 bao.token");
    let address = proxy.address();
    let spec = format!(
        "kind: vault-kv, access: {{token: {{file: bao.token}}}}, params: {{url: 'http://{address}'}}"
    );
    node.run(&SingleNode::apply("Store", "vault", &spec));
    (store, proxy)
}

/// A script that prints the password of `shop` in the store.
pub fn read_stored_password(store: &Openbao) -> String {
    format!(
        r#"curl -fsS -H "X-Vault-Token: $(cat bao.token)" {}/v1/secret/data/shop | jq -r .data.data.password"#,
        store.url()
    )
}

pub async fn proxy_for(url: &str) -> Proxy {
    Proxy::start(url.trim_start_matches("http://").parse().unwrap()).await
}
