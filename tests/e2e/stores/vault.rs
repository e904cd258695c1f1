//! Copies, lockout limits and static roles, at OpenBao and PostgreSQL.

use std::{io::ErrorKind, net::TcpListener, time::Duration};

use api::v1;
use harness::{
    Postgres, eventually,
    stage::{SingleNode, WITHIN},
};
use serde_json::json;

use super::fixture::{
    ADOPT, Estate, PASSWORD, log_in, secret_with_keys, secret_with_url, wait_until_disabled,
};

const FAILURE: &str = "password authentication failed for user \"shop\"";

#[tokio::test]
async fn copies_are_rotated_together_or_block_the_adoption() {
    let estate = Estate::start().await;
    let (vault, postgres) =
        tokio::join!(estate.add_vault(), estate.add_postgres(&["shop", "mail", "crm", "crm_b"]));
    for user in ["shop", "mail", "crm"] {
        vault.put(&format!("prod/{user}"), secret_with_keys(postgres.port(), user)).await;
    }
    vault.put("reports/shop", secret_with_url(postgres.port(), "shop")).await;
    vault.put("legacy", json!({ ".env": format!("A=1\nPW={PASSWORD}-mail\n") })).await;

    let scan = estate.report("store scan estate", 0);
    let row = scan.expect("prod/shop", "ready", "alternating-users");
    assert!(
        row["copies"] == json!(["reports/shop"]) && row["works"] == true && row["changed"].is_string(),
        "{row}"
    );
    scan.expect("prod/mail", "blocked", "would not update the password in `legacy`");
    scan.expect("prod/crm", "blocked", "--reuse-second-users");
    estate.node.run("revolve adopt --from-store estate --owner o --secret prod/shop --dry-run >plan.yaml; revolve plan -f plan.yaml || [ $? = 2 ]");

    let adopted = estate.report(&format!("{ADOPT} --secret 'prod/*' --overlap 1s"), 2);
    assert_eq!((adopted.count("adopted"), adopted.count("blocked")), (2, 2));
    let before = vault.get("prod/shop").await;
    assert_eq!(before, secret_with_keys(postgres.port(), "shop"));
    estate.node.run("revolve rotate prod-shop");
    wait_until_disabled(&postgres, "shop", WITHIN).await;
    log_in(&before).await.unwrap_err();
    for path in ["prod/shop", "reports/shop"] {
        assert_eq!(log_in(&vault.get(path).await).await.unwrap(), "shop_b");
    }

    let forced = estate.report(&format!("{ADOPT} --secret prod/mail --secret '*/shop' --leave-copies"), 0);
    assert_eq!((forced.count("adopted"), forced.count("managed")), (1, 2));
    assert!(forced.notes.contains("will not update its password in `legacy`"), "{}", forced.notes);
    estate.assert_no_password_on_disk();
}

#[tokio::test]
async fn a_second_user_that_appears_after_the_adoption_is_not_taken_over() {
    let estate = Estate::start().await;
    let (vault, postgres) = tokio::join!(estate.add_vault(), estate.add_postgres(&["shop"]));
    vault.put("shop", secret_with_keys(postgres.port(), "shop")).await;
    estate.report(&format!("{ADOPT} --secret shop"), 0);
    let (node, admin) = (&estate.node, postgres.admin().await);
    admin.batch_execute("CREATE ROLE shop_b LOGIN PASSWORD 'another-team' ADMIN revolve").await.unwrap();
    for command in ["revolve credential check shop", "revolve rotate shop"] {
        node.assert_refused(command, "since the adoption");
    }
    postgres.try_login("shop_b", "another-team").await.unwrap();

    admin.batch_execute("ALTER ROLE shop_b NOLOGIN").await.unwrap();
    node.run("revolve rotation retry rot-1");
    eventually("the new login", WITHIN, async || vault.get("shop").await["DB_USER"] == "shop_b").await;
    node.run_until_success("revolve credential check shop").await;
}

#[tokio::test]
async fn a_revocation_spares_the_foreign_user_that_has_stopped_the_rotation() {
    let estate = Estate::start().await;
    let (vault, postgres) = tokio::join!(estate.add_vault(), estate.add_postgres(&["shop"]));
    vault.put("shop", secret_with_keys(postgres.port(), "shop")).await;
    estate.report(&format!("{ADOPT} --secret shop"), 0);
    let (node, admin) = (&estate.node, postgres.admin().await);
    admin.batch_execute("CREATE ROLE shop_b LOGIN PASSWORD 'another-team' ADMIN revolve").await.unwrap();
    node.assert_refused("revolve rotate shop", "since the adoption");

    node.run(
        "revolve revocation create credential shop --reason-code privilege-withdrawn --reason test --yes",
    );
    wait_until_disabled(&postgres, "shop", WITHIN).await;
    for _ in 0..2 {
        node.run_until_success("[ -z \"$(revolve rotation list --open -o name)\" ]").await;
        // The check ends users that are enabled again.
        node.run("revolve target check pg || true");
    }
    postgres.try_login("shop_b", "another-team").await.unwrap();
}

#[tokio::test]
async fn a_restored_server_gets_a_new_login_for_the_user_that_readers_do_not_have() {
    let estate = Estate::start().await;
    let (vault, postgres) = tokio::join!(estate.add_vault(), estate.add_postgres(&["shop"]));
    let (node, old) = (&estate.node, secret_with_keys(postgres.port(), "shop"));
    vault.put("shop", old.clone()).await;
    estate.report(&format!("{ADOPT} --secret shop --overlap 1s"), 0);
    node.run("revolve rotate shop");
    node.run_until_success("revolve rotation list | grep 'rot-1 .*completed'").await;

    let restore = format!("DROP ROLE shop_b; ALTER ROLE shop LOGIN PASSWORD '{PASSWORD}-shop'");
    postgres.admin().await.batch_execute(&restore).await.unwrap();
    vault.put("shop", old).await;
    node.assert_refused("revolve credential check shop", "does not log in");
    wait_until_disabled(&postgres, "shop", WITHIN).await;
    assert_eq!(log_in(&vault.get("shop").await).await.unwrap(), "shop_b");
}

#[tokio::test]
async fn an_adopted_secret_keeps_its_shape_through_edits_rotations_and_an_undo() {
    let estate = Estate::start().await;
    let (vault, postgres) = tokio::join!(estate.add_vault(), estate.add_postgres(&["shop"]));
    let secret = |pooled: &str, login: &str| {
        let direct = format!("postgres://{login}@{}/postgres", postgres.address());
        json!({ "DATABASE_URL": format!("postgres://{login}@{pooled}"), "DIRECT_URL": direct, "PORT": 8080, "version": "x" })
    };
    let (path, old) = ("café/shop%20%5Beu%5D%3F%25", format!("shop:{PASSWORD}-shop"));
    vault.put(path, secret("pooler:6432/postgres", &old)).await;
    estate.report("store scan estate", 0).expect("café/shop [eu]?%", "unmatched", "--map-host");
    estate.report(&format!("{ADOPT} --secret '*' --map-host pooler:6432=pg --overlap 1s"), 0);
    let (edited, node) = ("pooler:6432/postgres?sslmode=verify-full", &estate.node);
    vault.put(path, secret(edited, "reports:another")).await;
    node.assert_refused("revolve credential check caf-shop-eu", "now holds the login of another user");
    vault.put(path, secret(edited, &old)).await;
    node.run("revolve rotate caf-shop-eu; revolve credential check caf-shop-eu");
    let password = node.run("revolve secret get caf-shop-eu --field password");
    assert_eq!(vault.get(path).await, secret(edited, &format!("shop_b:{}", password.trim())));

    node.run(&format!("echo '{}' >superuser.password", postgres.password()));
    node.run_until_success("revolve unadopt caf-shop-eu --yes --superuser-password-file superuser.password")
        .await;
    let password = node.run("cat caf-shop-eu.password");
    assert_eq!(vault.get(path).await, secret(edited, &format!("shop:{}", password.trim())));
    postgres.try_login("shop", password.trim()).await.unwrap();
    assert!(!postgres.roles().await.contains(&"shop_b".to_owned()));
    assert_eq!(node.run("revolve target list -o name"), "pg\n");
}

#[tokio::test]
async fn failed_logins_are_limited_across_copies_runs_and_restarts() {
    let mut estate = Estate::start().await;
    let (vault, postgres) = tokio::join!(estate.add_vault(), estate.add_postgres(&["shop"]));
    for statement in ["ALTER SYSTEM SET log_connections = on", "SELECT pg_reload_conf()"] {
        postgres.admin().await.batch_execute(statement).await.unwrap();
    }
    for number in 0..12 {
        let mut secret = secret_with_keys(postgres.port(), "shop");
        secret["DB_PASSWORD"] = format!("{PASSWORD}-{}", number / 2).into();
        vault.put(&format!("old/{number}"), secret).await;
    }
    let failures = || postgres.count_in_log(FAILURE);
    assert_eq!((estate.report("store scan estate --no-login", 0).count("untested"), failures()), (12, 0));
    vault.put("current", secret_with_keys(postgres.port(), "shop")).await;
    let scan = estate.report("store scan estate", 0);
    scan.expect("current", "ready", "");
    scan.expect("old/11", "blocked", "refuses the password");
    scan.expect("old/0", "blocked", "limit of failed test logins");
    // Two outdated passwords, and the deliberately wrong one in the preflight of the working login.
    assert_eq!(failures(), 3);

    estate.server.kill();
    estate.server = estate.node.start("").await;
    estate.report(&format!("{ADOPT} --secret 'old/*'"), 2).expect("old/11", "blocked", "not tried again");
    assert_eq!(failures(), 3);
    estate.report(&format!("{ADOPT} --secret current"), 0).expect("current", "adopted", "");
    let log = std::fs::read_to_string(postgres.folder().join("postgres.stderr")).unwrap();
    let is_attempt =
        |line: &&str| line.contains(FAILURE) || line.contains("connection authorized: user=shop ");
    let attempts = log.lines().filter(is_attempt);
    let attempts: String = attempts.map(|line| if line.contains(FAILURE) { 'F' } else { '.' }).collect();
    assert!(attempts.contains("FF") && !attempts.contains("FFF") && attempts.ends_with('.'), "{attempts}");
}

#[tokio::test]
async fn a_store_that_hangs_neither_delays_nor_hides_the_replacement_of_a_revoked_login() {
    let estate = Estate::start().await;
    let (vault, postgres) = tokio::join!(estate.add_vault(), estate.add_postgres(&["shop"]));
    vault.put("shop", secret_with_keys(postgres.port(), "shop")).await;
    estate.report(&format!("{ADOPT} --secret shop"), 0);
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let spec = format!(
        "kind: vault-kv, params: {{url: 'http://{}'}}, access: {{token: {{env: SECRET}}}}",
        silent.local_addr().unwrap()
    );
    estate.declare("Store", "estate", &spec, "token");

    let _revoke = estate
        .node
        .spawn("revoke", "sh -c 'revolve revoke shop --yes >revoke.out 2>&1; echo $? >revoke.code'");
    // A call to the store times out after 15 seconds.
    eventually("the replacement", Duration::from_secs(14), async || {
        estate.node.try_run("revolve secret get shop -o json | jq -e '.version == 2'")
    })
    .await;
    estate.node.run_until_success("grep -qx 2 revoke.code").await;
    let status = estate.node.run("revolve revocation status $(revolve revocation list -o name) 2>&1");
    for text in [estate.node.run("cat revoke.out"), status] {
        assert!(text.contains("get version 2, but") && text.contains("store `estate`"), "{text}");
    }
}

#[tokio::test]
async fn apply_refuses_a_key_that_no_rotation_could_fill() {
    let estate = Estate::start().await;
    let _servers = tokio::join!(estate.add_vault(), estate.add_postgres(&["shop"]));
    estate.declare(
        "Identity",
        "shop",
        "owner: team, purpose: orders, workload: shop, environment: production",
        "",
    );
    for source in ["'{{url}}'", "url"] {
        let credential = format!(
            "identity: shop, target: pg, strategy: single-user, usernames: [shop], \
             stores: [{{store: estate, path: shop, keys: {{DATABASE_URL: {source}}}}}]"
        );
        estate
            .node
            .assert_refused(&SingleNode::apply("Credential", "shop", &credential), "there is no field `url`");
    }
}

#[tokio::test]
async fn a_scan_of_an_unreachable_store_can_be_repeated() {
    let estate = Estate::start().await;
    let address = harness::port::loopback(harness::port::free());
    let spec =
        format!("kind: vault-kv, params: {{url: 'http://{address}'}}, access: {{token: {{env: SECRET}}}}");
    estate.declare("Store", "estate", &spec, "token");
    for command in ["scan", "static-roles"] {
        let error = estate.node.try_run(&format!("revolve store {command} estate")).unwrap_err();
        assert!(error.contains("[target_unready]") && error.contains("can reach the store"), "{error}");
    }
}

#[tokio::test]
async fn only_admins_scan_and_passwords_go_only_to_declared_targets() {
    let estate = Estate::start().await;
    let (vault, _postgres) = tokio::join!(estate.add_vault(), estate.add_postgres(&["shop", "mail"]));
    let undeclared = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = undeclared.local_addr().unwrap();
    vault.put("pooled", secret_with_url(address.port(), "shop")).await;
    vault.put("bare", json!({ "password": format!("{PASSWORD}-mail") })).await;

    let scan = estate.report("store scan estate --secret '*' --target pg --account mail", 0);
    scan.expect("pooled", "unmatched", "--map-host");
    scan.expect("bare", "blocked", "single-user");
    estate.report(&format!("store scan estate --map-host {address}=pg"), 0).expect("pooled", "ready", "");
    estate.report(&format!("{ADOPT} --secret bare --target pg --account mail --strategy single-user"), 0);
    undeclared.set_nonblocking(true).unwrap();
    assert_eq!(undeclared.accept().unwrap_err().kind(), ErrorKind::WouldBlock);

    vault.put("private/one", json!({ "a": "b" })).await;
    estate.report("store scan estate", 2).expect("private/", "unreadable", "permission denied");
    let node = &estate.node;
    node.run("revolve token issue ops --role operator --out ops.token");
    node.assert_refused("revolve store scan estate --token-file ops.token", "may not perform store.scan");
    node.assert_refused("revolve store scan estate --resume ops.token", "is not from a scan");
    node.assert_refused("revolve store scan estate --secret none", "matches none");
    node.assert_refused("revolve adopt --from-store estate --owner o", "--secret");
    node.assert_refused("revolve store scan estate --secret bare --secret pooeld", "pooeld");
    node.assert_refused(&format!("revolve {ADOPT} --secret pooled"), "--leave-copies");
    node.assert_refused("revolve adopt no-such-kind", "the name of a recipe");
    let audit = node.run("revolve audit list -o json");
    assert!(audit.contains("read 2 secrets") && audit.contains("store.test-login"), "{audit}");
}

#[tokio::test]
async fn the_yaml_for_a_static_role_replaces_it() {
    let estate = Estate::start().await;
    let (vault, postgres) = tokio::join!(estate.add_vault(), Postgres::start());
    postgres.admin().await.batch_execute("CREATE ROLE shop LOGIN").await.unwrap();
    vault.call("POST", "sys/mounts/database", json!({ "type": "database" })).await;
    let connection = json!({
        "plugin_name": "postgresql-database-plugin", "allowed_roles": "*",
        "connection_url": format!("postgresql://{}@{}/postgres?sslmode=disable", "{{username}}:{{password}}", postgres.address()),
        "username": postgres.superuser(), "password": postgres.password(),
    });
    vault.call("POST", "database/config/main", connection).await;
    let role = json!({ "db_name": "main", "username": "shop", "rotation_period": "2400h" });
    vault.call("POST", "database/static-roles/shop", role).await;
    let old = vault.call("GET", "database/static-creds/shop", json!({})).await["data"].take();

    let node = &estate.node;
    let yaml = node.run("revolve store static-roles estate --owner team-shop >roles.yaml; cat roles.yaml");
    assert!(yaml.contains("every: 100d") && !yaml.contains(postgres.password()), "{yaml}");
    node.run(&format!("printf %s '{}' >main.password; revolve apply -f roles.yaml", postgres.password()));
    node.assert_refused("revolve store static-roles estate", "delete the role in Vault");
    vault.call("DELETE", "database/static-roles/shop", json!({})).await;
    postgres.try_login("shop", old["password"].as_str().unwrap()).await.unwrap();
    node.run("revolve rotate shop");
    let new = vault.get("database/static-creds/shop").await;
    postgres.try_login("shop", new["password"].as_str().unwrap()).await.unwrap();
    postgres.try_login("shop", old["password"].as_str().unwrap()).await.unwrap_err();
}

#[tokio::test]
async fn overlapping_adoptions_of_one_login_create_one_credential() {
    let estate = Estate::start().await;
    let (vault, postgres) = tokio::join!(estate.add_vault(), estate.add_postgres(&["shop"]));
    vault.put("shop", secret_with_keys(postgres.port(), "shop")).await;
    let (admin, store) = (estate.node.admin(), || "estate".to_owned());
    let mut pages =
        admin.scan_store(v1::ScanStoreRequest { store: store(), ..Default::default() }).await.unwrap();
    let value_id = pages.message().await.unwrap().unwrap().secrets[0].logins[0].value_id;
    let login = v1::StoredLogin {
        paths: vec!["shop".into()],
        value_id,
        username: "shop".into(),
        target: "pg".into(),
        ..Default::default()
    };
    let request = v1::CheckStoredLoginsRequest {
        store: store(),
        logins: vec![login.clone()],
        max_failed_logins: 1,
        ..Default::default()
    };
    let mut checks = admin.check_stored_logins(request).await.unwrap();
    let plan = checks.message().await.unwrap().unwrap().plan.unwrap();

    let adoptions = ["shop", "shop", "shop-2"].map(|name| {
        let identity = v1::Identity {
            name: name.into(),
            owner: "team-shop".into(),
            purpose: "sells".into(),
            workload: "shop".into(),
            environment: "test".into(),
            review_by_ms: 4_000_000_000_000,
            ..Default::default()
        };
        let credential = v1::Credential { name: name.into(), identity: name.into(), ..plan.clone() };
        v1::StoredLoginAdoption {
            login: Some(login.clone()),
            resources: vec![identity.into(), credential.into()],
        }
    });
    let request =
        v1::AdoptStoredLoginsRequest { store: store(), adoptions: adoptions.into(), max_failed_logins: 1 };
    let (mut results, mut managed_by) = (admin.adopt_stored_logins(request).await.unwrap(), Vec::new());
    while let Some(result) = results.message().await.unwrap() {
        assert_eq!(result.error, "");
        managed_by.push(result.managed_by);
    }
    managed_by.sort();
    let identities = estate.node.run("revolve identity list -o name");
    assert_eq!(managed_by, ["", identities.trim(), identities.trim()]);
}
