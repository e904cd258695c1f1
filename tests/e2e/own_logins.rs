//! Revolve rotates the logins that it uses itself, and keeps working with the new passwords.

use harness::{Postgres, mysql::MySql, openbao::Openbao, redis::Redis, surroundings};
use serde_json::Value;

use harness::stage::SingleNode;

const INITIAL_PASSWORD: &str = "first-password-of-revolve";

fn declare_credential(node: &SingleNode, name: &str, spec: &str) {
    node.run(&SingleNode::apply(
        "Identity",
        name,
        "owner: o, purpose: p, workload: w, environment: test, reviewBy: 2099-01-01",
    ));
    node.run(&SingleNode::apply("Credential", name, &format!("identity: {name}, {spec}")));
    node.run(&SingleNode::apply(
        "Schedule",
        name,
        &format!("credential: {name}, timing: {{every: 300d}}, policy: {{overlapMax: 1s}}"),
    ));
}

/// Rotates a credential, and returns the new password once the target is proven to refuse the old one.
async fn rotate(node: &SingleNode, name: &str) -> String {
    node.run(&format!("revolve schedule trigger {name}"));
    wait_for_rotated_password(node, name).await
}

async fn wait_for_rotated_password(node: &SingleNode, name: &str) -> String {
    node.run_until_success(&format!("revolve rotation list --credential {name} --limit 1 -o json > last; cat last; grep -q '\"stage\": \"settled' last")).await;
    let secret: Value =
        serde_json::from_str(&node.run(&format!("revolve secret get {name} -o json 2>/dev/null"))).unwrap();
    secret["password"].as_str().unwrap().to_owned()
}

fn declare_resources(node: &SingleNode, provider: &str, port: u16, strategy: &str) {
    node.run(&format!("echo {INITIAL_PASSWORD} > first"));
    let params = format!("host: 127.0.0.1, port: '{port}', admin_user: revolve");
    node.run(&SingleNode::apply(
        "Target",
        "db",
        &format!("provider: {provider}, params: {{{params}}}, adminPassword: {{file: first}}"),
    ));
    declare_credential(node, "app", "target: db, usernames: [app]");
    declare_credential(
        node,
        "own",
        &format!(
            "target: db, usernames: [revolve], strategy: {strategy}, adoptPassword: {{file: first}}, accessFor: target/db"
        ),
    );
}

mod suite_topologies {
    use super::*;

    #[tokio::test]
    async fn postgres_admin_login_rotates_itself_across_a_crash() {
        let postgres = Postgres::start_version(surroundings::other_postgres().last().unwrap()).await;
        let roles = format!(
            "CREATE ROLE revolve LOGIN CREATEROLE PASSWORD '{INITIAL_PASSWORD}'; CREATE ROLE app LOGIN; \
             GRANT app TO revolve WITH ADMIN OPTION"
        );
        postgres.admin().await.batch_execute(&roles).await.unwrap();
        let node = SingleNode::init();
        let mut child = node.start("REVOLVE_CRASH_AT=install.after").await;
        declare_resources(&node, "postgres", postgres.port(), "single-user");
        node.run("revolve schedule trigger own");
        assert!(!child.wait(harness::stage::WITHIN).await.success());
        assert!(
            postgres.try_login("revolve", INITIAL_PASSWORD).await.is_err(),
            "the crash came after the change"
        );
        let _child = node.start("").await;
        postgres.try_login("revolve", &wait_for_rotated_password(&node, "own").await).await.unwrap();
        let app = rotate(&node, "app").await;
        postgres.try_login("app", &app).await.unwrap();

        node.assert_refused(
            "revolve revocation create credential own --reason-code key-compromise --reason r --yes",
            "lock Revolve out",
        );
        node.assert_refused("revolve identity lock own --reason r --yes", "lock Revolve out");
        node.assert_refused("revolve credential release own --reason r --yes", "accessFor");
        node.run(
        "revolve revocation create --selector target=db --reason-code key-compromise --reason r --yes --wait=refused",
    );
        assert!(postgres.try_login("app", &app).await.is_err());
        postgres.try_login("revolve", &rotate(&node, "own").await).await.unwrap();

        node.run("revolve consumer register all --owner o --all; revolve token issue all --role consumer --consumer all --out all");
        node.assert_refused("revolve --token-file all secret get own", "not covered");
        node.run("revolve token issue op --role operator --out op");
        let moved = "provider: postgres, params: {host: 127.0.0.2, admin_user: revolve}, adminPassword: {file: first}";
        node.assert_refused(
            &format!("REVOLVE_TOKEN_FILE=op {}", SingleNode::apply("Target", "db", moved)),
            "an admin has to declare it",
        );
    }
}

mod suite_postgres {
    use super::*;

    #[tokio::test]
    async fn targets_that_share_an_administrative_login_follow_its_rotation() {
        let postgres = Postgres::start().await;
        let admin = postgres.admin().await;
        let roles = format!(
            "CREATE ROLE revolve LOGIN CREATEROLE PASSWORD '{INITIAL_PASSWORD}'; CREATE ROLE app LOGIN; \
             CREATE ROLE billing LOGIN"
        );
        admin
            .batch_execute(&format!("{roles}; GRANT pg_signal_backend, pg_read_all_stats TO revolve"))
            .await
            .unwrap();
        admin.batch_execute("CREATE DATABASE invoices").await.unwrap();
        let node = SingleNode::init();
        let _child = node.start("").await;
        declare_resources(&node, "postgres", postgres.port(), "single-user");
        let apply_second_target = |password_file: &str| {
            let params = format!("host: 127.0.0.1, port: '{}', admin_user: revolve", postgres.port());
            let spec =
                format!("provider: postgres, params: {{{params}}}, adminPassword: {{file: {password_file}}}");
            SingleNode::apply("Target", "second", &spec)
        };

        node.run("revolve token issue op --role operator --out op; echo guessed > other");
        node.assert_refused(
            &format!("REVOLVE_TOKEN_FILE=op {}", apply_second_target("first")),
            "an admin has to declare it",
        );
        node.run(&apply_second_target("other"));
        node.assert_refused(
            "revolve credential check own >&2",
            "target `second` has the same administrative user, but",
        );

        node.run(&apply_second_target("first"));
        declare_credential(&node, "billing", "target: second, usernames: [billing], database: invoices");
        rotate(&node, "own").await;
        assert!(postgres.try_login("revolve", INITIAL_PASSWORD).await.is_err());
        postgres.client("billing", &rotate(&node, "billing").await, "invoices").await.unwrap();
        let secret = node.run("revolve secret get billing -o json 2>/dev/null");
        assert!(secret.contains(r#""dbname": "invoices""#), "{secret}");
        let redirected = "identity: billing, target: second, usernames: [billing], consumerHost: 127.0.0.2";
        let redirected = SingleNode::apply("Credential", "billing", redirected);
        node.assert_refused(&format!("REVOLVE_TOKEN_FILE=op {redirected}"), "an admin has to declare it");
    }
}

mod suite_redis {
    use super::*;

    #[tokio::test]
    async fn redis_admin_login_rotates_itself() {
        let redis = Redis::start(INITIAL_PASSWORD).await;
        redis.run(&format!("ACL SETUSER revolve on >{INITIAL_PASSWORD} +@all")).await;
        redis.run("ACL SETUSER app on +ping").await;
        let node = SingleNode::init();
        let _child = node.start("").await;
        declare_resources(&node, "redis", redis.port(), "overlapping");
        rotate(&node, "own").await;
        assert!(redis.open("revolve", INITIAL_PASSWORD).await.is_err());
        redis.run(&format!("ACL SETUSER revolve resetpass >{INITIAL_PASSWORD}")).await;
        rotate(&node, "own").await;
        assert!(
            redis.open("revolve", INITIAL_PASSWORD).await.is_err(),
            "a manually set password is revoked too"
        );
        assert!(redis.open("app", &rotate(&node, "app").await).await.is_ok());
    }
}

mod suite_mariadb {
    use super::*;

    #[tokio::test]
    async fn mariadb_admin_login_rotates_itself() {
        let server = MySql::mariadb(&[]).await;
        server
            .run(&format!(
                "CREATE OR REPLACE USER revolve IDENTIFIED BY '{INITIAL_PASSWORD}', app IDENTIFIED BY 'x'; \
             GRANT ALL ON *.* TO revolve"
            ))
            .await;
        let node = SingleNode::init();
        let _child = node.start("").await;
        declare_resources(&node, "mysql", server.port(), "single-user");
        rotate(&node, "own").await;
        assert!(server.open("revolve", INITIAL_PASSWORD).await.is_err());
        server.run(&format!("ALTER USER revolve IDENTIFIED BY '{INITIAL_PASSWORD}'")).await;
        rotate(&node, "own").await;
        assert!(
            server.open("revolve", INITIAL_PASSWORD).await.is_err(),
            "a manually set password is revoked too"
        );
        assert!(server.open("app", &rotate(&node, "app").await).await.is_ok());
    }
}

mod suite_stores {
    use super::*;

    #[tokio::test]
    async fn the_secret_id_of_a_store_rotates() {
        let (bao, redis) = tokio::join!(Openbao::start(), Redis::start(INITIAL_PASSWORD));
        redis.run("ACL SETUSER app on +ping").await;
        let run_bao = async |line: &str| bao.run(&line.split(' ').collect::<Vec<_>>(), "").await;
        bao.token(
            "store",
            r#"path "secret/*" { capabilities = ["create", "read", "update", "patch", "delete"] }"#,
        )
        .await;
        let token =
            bao.token("ids", r#"path "auth/approle/role/revolve/*" { capabilities = ["update"] }"#).await;
        for line in [
            "write sys/auth/approle type=approle",
            "write auth/approle/role/revolve role_id=revolve token_policies=store",
            &format!("write auth/approle/role/revolve/custom-secret-id secret_id={INITIAL_PASSWORD}"),
        ] {
            run_bao(line).await.unwrap();
        }
        let node = SingleNode::init();
        let _child = node.start("").await;
        let recipe = include_str!("../../examples/http/vault-approle.yaml")
            .replace("https://vault.example.com:8200", &bao.url());
        std::fs::write(node.path("approle.yaml"), recipe).unwrap();
        node.run(&format!(
            "echo {token} > approle.token; echo {INITIAL_PASSWORD} > first; echo revolve > role; \
             revolve apply -f approle.yaml"
        ));
        let access = "access: {role_id: {file: role}, secret_id: {file: first}}";
        node.run(&SingleNode::apply(
            "Store",
            "vault",
            &format!("kind: vault-kv, params: {{url: '{}', auth: approle}}, {access}", bao.url()),
        ));
        declare_credential(
            &node,
            "own",
            "target: approle, usernames: [revolve], strategy: overlapping, adoptPassword: {file: first}, accessFor: 'store/vault#secret_id'",
        );
        rotate(&node, "own").await;
        assert!(
            run_bao(&format!("write auth/approle/login role_id=revolve secret_id={INITIAL_PASSWORD}"))
                .await
                .is_err()
        );

        node.run(&SingleNode::apply(
            "Target",
            "db",
            &format!(
                "provider: redis, params: {{host: 127.0.0.1, port: '{}'}}, adminPassword: {{file: first}}",
                redis.port()
            ),
        ));
        declare_credential(&node, "app", "target: db, usernames: [app], stores: [{store: vault, path: app}]");
        let password = rotate(&node, "app").await;
        assert_eq!(run_bao("read secret/data/app").await.unwrap()["data"]["data"]["password"], password);
    }
}
