//! The recipe for version 1 of the KV engine, tested against OpenBao.

mod suite_recipe_servers {
    use async_trait::async_trait;
    use harness::{Openbao, openbao::ROOT_TOKEN};
    use model::{
        process::attempt::FailureClass::{RejectedByTarget, WrongCredential},
        time::Span,
    };
    use serde_json::json;

    use crate::stores::exam::{
        SecretContents, StoreConfig, StoreFixture, bundle, run_store_suite, values_as_text,
    };

    const POLICY: &str = r#"path "apps/kv/prod/*" { capabilities = ["create", "read", "update", "delete"] }"#;
    const READER: &str = r#"path "apps/kv/prod/*" { capabilities = ["read"] }"#;
    const MOUNT: &str = "apps/kv";

    struct Vault {
        server: Openbao,
        token: String,
        reader: String,
    }

    impl Vault {
        async fn start() -> Self {
            let server = Openbao::start().await;
            server.run(&["secrets", "enable", "-path", MOUNT, "-version=1", "kv"], "").await.unwrap();
            let (token, reader) =
                (server.token("revolve", POLICY).await, server.token("reader", READER).await);
            Self { server, token, reader }
        }

        fn store_config(&self, mount: &str, token: &str) -> StoreConfig {
            StoreConfig::new("vault-kv1", &[("url", &self.server.url()), ("mount", mount)])
                .with_secret("token", token)
        }

        async fn read_json(&self, path: &str) -> serde_json::Value {
            match self.server.run(&["read", &format!("{MOUNT}/{path}")], "").await {
                Ok(mut response) => response["data"].take(),
                Err(error) if error.contains("No value found") => json!({}),
                Err(error) => panic!("{error}"),
            }
        }
    }

    #[async_trait]
    impl StoreFixture for Vault {
        fn store(&self) -> StoreConfig {
            self.store_config(MOUNT, &self.token)
        }

        fn refused(&self) -> StoreConfig {
            self.store_config(MOUNT, &self.reader)
        }

        fn path(&self, name: &str) -> String {
            format!("prod/{name}")
        }

        fn has_conditional_writes(&self) -> bool {
            false
        }

        async fn read(&self, path: &str) -> SecretContents {
            values_as_text(self.read_json(path).await.as_object().unwrap().clone()).collect()
        }

        async fn write(&self, path: &str, key: &str, value: &str) {
            let mut data = self.read_json(path).await;
            data[key] = value.into();
            self.server.run(&["write", &format!("{MOUNT}/{path}"), "-"], &data.to_string()).await.unwrap();
        }
    }

    #[tokio::test]
    async fn passes_the_store_conformance_suite() {
        run_store_suite(&Vault::start().await).await;
    }

    #[tokio::test]
    async fn the_cache_time_follows_a_ttl_key_that_writes_keep() {
        let vault = Vault::start().await;
        let store = vault.store().connect().await.unwrap();
        assert_eq!(store.cache_time("prod/a").await, Ok(None));
        store.promote("prod/a", &bundle(1)).await.unwrap();
        assert_eq!(store.cache_time("prod/a").await, Ok(Some(Span::days(32))));
        vault.write("prod/a", "ttl", "5m").await;
        store.promote("prod/a", &bundle(2)).await.unwrap();
        assert_eq!(store.cache_time("prod/a").await, Ok(Some(Span::minutes(5))));
    }

    #[tokio::test]
    async fn a_wrong_token_policy_or_mount_is_reported() {
        let vault = Vault::start().await;
        let cases = [
            (MOUNT, "no-such-token", "prod/a", WrongCredential, "give a valid `token`"),
            (MOUNT, &vault.reader, "prod/a", RejectedByTarget, r#"needs `path "apps/kv/prod/a""#),
            (MOUNT, &vault.token, "test/a", RejectedByTarget, r#"needs `path "apps/kv/test/a""#),
            ("secret", ROOT_TOKEN, "prod/a", RejectedByTarget, "not a KV version 1 engine"),
            ("none", ROOT_TOKEN, "prod/a", RejectedByTarget, "there is no engine at `none`"),
        ];
        for (mount, token, path, class, message) in cases {
            let store = vault.store_config(mount, token).connect().await.unwrap();
            let fault = store.stage(path, &bundle(1)).await.unwrap_err();
            assert!(fault.class == class && fault.message.contains(message), "{message}: {fault:?}");
        }
    }

    #[tokio::test]
    async fn approle_signs_in_to_a_namespace_once_and_again_after_its_token_is_revoked() {
        let server = Openbao::start().await;
        let run =
            async |command: &str| server.run(&Vec::from_iter(command.split(' ')), POLICY).await.unwrap();
        run("namespace create team").await;
        run("secrets enable -ns=team -path=apps/kv -version=1 kv").await;
        run("policy write -ns=team revolve -").await;
        run("auth enable -ns=team approle").await;
        run("write -ns=team auth/approle/role/revolve token_policies=revolve secret_id_num_uses=2").await;
        let access = json!({
            "role_id": run("read -ns=team auth/approle/role/revolve/role-id").await["data"]["role_id"],
            "secret_id": run("write -ns=team -f auth/approle/role/revolve/secret-id").await["data"]["secret_id"],
        });
        let mut config =
            StoreConfig::new("vault-kv1", &[("url", &server.url()), ("mount", MOUNT), ("namespace", "team")]);
        config.access = Some(access.to_string().into());
        for version in 1..=2 {
            config.connect().await.unwrap().stage("prod/a", &bundle(version)).await.unwrap();
            config.connect().await.unwrap().promote("prod/a", &bundle(version)).await.unwrap();
            assert_eq!(run("read -ns=team apps/kv/prod/a").await["data"]["version"], version);
            run("lease revoke -ns=team -sync -prefix auth/approle/login").await;
        }
    }
}
