//! Passwords of InfluxDB 1.x users.

use std::{fs, path::Path, process::Command};

use harness::stage::{Login, WITHIN};
use harness::{Child, eventually, port, surroundings};
use model::resource::credential::Strategy;
use revolve_client::v1;

use super::server::{Curl, run_client};
use super::target::{RecipeTarget, assert_revokes_login, assert_rotates_under_traffic, start_single_node};

const SETUP: &str = r#"
    CREATE DATABASE shop; CREATE DATABASE archive;
    CREATE USER orders WITH PASSWORD 'password-of-orders'; GRANT ALL ON shop TO orders;
    CREATE USER "o'brien\\\"; b" WITH PASSWORD 'unused'; GRANT ALL ON shop TO "o'brien\\\"; b";
    CREATE USER reader WITH PASSWORD 'password-of-reader'; GRANT READ ON shop TO reader;
    CREATE USER spare_a WITH PASSWORD 'password-of-spare_a';
    CREATE USER spare_b WITH PASSWORD 'password-of-spare_b';
    GRANT READ ON archive TO spare_a; REVOKE READ ON archive FROM spare_a"#;

#[tokio::test]
async fn passwords_conform_and_are_adopted_rotated_and_revoked() {
    let (directory, http) = (tempfile::tempdir().unwrap(), port::free());
    let (server, influxdb) = start_influxdb(directory.path(), http).await;
    let admin = influxdb.with("--user", "revolve:password-of-revolve");
    for query in ["CREATE USER revolve WITH PASSWORD 'password-of-revolve' WITH ALL PRIVILEGES", SETUP] {
        let response = admin.with("--data-urlencode", &format!("q={query}")).call("POST", "/query");
        assert!(!response.to_string().contains("error"), "{response}");
    }
    let target = RecipeTarget {
        recipe: "influxdb-user",
        params: [("url", influxdb.url), ("admin_user", "revolve".into())].into(),
        access: ("password", "password-of-revolve".into()),
    };

    target.assert_conforms_only_with_passwords(
        &["spare_a", "spare_b"],
        &["password-of-spare_a", "password-of-spare_b"],
    );
    target.sweep(&["spare_a", "spare_b"]).await;
    target.assert_test_fails("revolve", "is Revolve's own user");
    target
        .with_param("admin_user", "reader")
        .with_access("password-of-reader")
        .assert_test_fails("spare_a", "needs `ALL PRIVILEGES`");
    target.assert_test_fails_with_accounts(&["reader", "spare_a"], "`grants` loses `READ ON shop`");

    let works = |login: &Login| {
        let mut influx = Command::new(surroundings::server("influx"));
        influx.args(["-host", "127.0.0.1", "-port", &http.to_string(), "-database", "shop"]);
        // Unlike `INSERT`, this statement reports its failure in the exit status.
        influx.args(["-execute", "SELECT * INTO copies FROM sales"]);
        influx.env("INFLUX_USERNAME", &login.username).env("INFLUX_PASSWORD", &login.password);
        run_client(&mut influx, "authorization failed").is_some()
    };
    admin.with("--data-binary", "sales total=1").call("POST", "/write?db=shop");
    let strategy = Strategy::AlternatingUsers { usernames: ["orders".into(), r#"o'brien\"; b"#.into()] };
    let deployment = start_single_node().await;
    let own_user = Strategy::SingleUser { username: "revolve".into() };
    let resources = target.resources_with_strategy(&own_user, "password-of-revolve");
    let request = v1::ApplyRequest { resources, dry_run: true, ..Default::default() };
    let refusal = eventually("the target to be checked", WITHIN, async || {
        deployment.client.apply(request.clone()).await.err().map(|error| error.to_string())
    })
    .await;
    assert!(refusal.contains("is Revolve's own user"), "{refusal}");
    deployment.apply(target.resources_with_strategy(&strategy, "password-of-orders")).await;
    assert_rotates_under_traffic(&deployment, works).await;
    assert_revokes_login(&deployment, works).await;
    let (password, log) = (deployment.secret().await.password, server.stderr());
    assert!(log.contains("SET PASSWORD") && !log.contains(&password), "the query log should hide passwords");
}

async fn start_influxdb(directory: &Path, http: u16) -> (Child, Curl) {
    // Debian's build and InfluxData's have different settings for usage reports.
    let configuration = format!(
        r#"
        reporting-enabled = false
        reporting-disabled = true
        bind-address = "127.0.0.1:{}"
        meta = {{ dir = "meta" }}
        data = {{ dir = "data", wal-dir = "wal" }}
        http = {{ bind-address = "127.0.0.1:{http}", auth-enabled = true }}"#,
        port::free()
    );
    fs::write(directory.join("influxdb.conf"), configuration).unwrap();
    let mut command = Command::new(surroundings::server("influxd"));
    command.args(["-config", "influxdb.conf"]).current_dir(directory);
    let (mut server, influxdb) = (Child::spawn("influxdb", directory, command), Curl::new("http", http));
    influxdb.wait_until_ready(&mut server, "/ping").await;
    (server, influxdb)
}
