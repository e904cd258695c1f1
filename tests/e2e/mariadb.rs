//! `revolve adopt` at MariaDB and MySQL.

mod break_in;
mod incidents;

use harness::{MySql, eventually, stage::WITHIN};

use crate::adoption::{Adopter, OLD_PASSWORD};

#[tokio::test]
async fn an_adopted_login_rotates_with_the_same_grants_and_its_events_keep_running() {
    adopt_and_rotate(&MySql::mariadb(&[]).await).await;
}

/// The privileges that Azure documents for its admin. The master user of RDS has these too. Both end sessions through a
/// procedure.
const MANAGED_ADMIN: &str = "SELECT, INSERT, UPDATE, DELETE, CREATE, DROP, RELOAD, PROCESS, REFERENCES, INDEX, ALTER, \
    SHOW DATABASES, CREATE TEMPORARY TABLES, LOCK TABLES, EXECUTE, REPLICATION SLAVE, REPLICATION CLIENT, CREATE VIEW, \
    SHOW VIEW, CREATE ROUTINE, ALTER ROUTINE, CREATE USER, EVENT, TRIGGER";

async fn create_shop(server: &MySql) -> String {
    let setup = format!(
        "CREATE DATABASE shop; CREATE USER app@'%' IDENTIFIED BY '{OLD_PASSWORD}'; GRANT SELECT, INSERT ON shop.* TO app@'%'; \
         CREATE USER dba@'%' IDENTIFIED BY 'administrator'; GRANT {MANAGED_ADMIN} ON *.* TO dba@'%' WITH GRANT OPTION"
    );
    server.run(&setup).await;
    format!("mysql://app@127.0.0.1:{}/shop", server.port())
}

fn create_kill_procedure(name: &str) -> String {
    format!("CREATE PROCEDURE mysql.{name}(IN thread BIGINT) SQL SECURITY DEFINER KILL CONNECTION thread")
}

async fn adopt_and_undo(server: &MySql, vendor_setup: &str) {
    let url = create_shop(server).await;
    server.run(vendor_setup).await;
    Adopter::start("administrator").await.adopt_and_undo_under_traffic(
        &url,
        "--superuser dba",
        async |user, password| server.open(user, password).await?.query("USE shop").await.map(drop),
        async || {
            let tables =
                ["User, Host FROM mysql.user", "* FROM mysql.db", "User, Routine_name FROM mysql.procs_priv"];
            server.run(&tables.map(|table| format!("SELECT {table} ORDER BY User")).join("; ")).await
        },
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_admin_of_a_managed_server_can_adopt_and_undo_without_a_failed_login_or_a_trace() {
    adopt_and_undo(&MySql::mariadb(&[]).await, &create_kill_procedure("rds_kill")).await;
}

#[tokio::test]
async fn someone_else_can_run_the_statements_and_each_account_gets_a_target_that_fits() {
    adopt_by_hand(&MySql::mariadb(&[]).await).await;
}

async fn adopt_by_hand(server: &MySql) {
    let (url, adopter) = (create_shop(server).await, Adopter::start("administrator").await);
    let node = &adopter.node;
    adopter.adopt_by_hand(&url, async |sql| drop(server.run(sql.trim_end_matches(';')).await)).await;
    assert!(
        node.run("revolve credential import mysql-main -o json | jq -c").contains(r#""databases":["shop"]"#)
    );
    server.run("GRANT ALL ON *.* TO dba@'%' WITH GRANT OPTION").await;
    for (user, host) in [("blog", "127.0.0.1"), ("wiki", "%")] {
        server.run(&format!("CREATE USER {user}@'{host}' IDENTIFIED BY '{OLD_PASSWORD}'")).await;
        let string = format!("Server=127.0.0.1;Port={};Uid={user}", server.port());
        node.run(&Adopter::command(
            &string,
            &format!("--yes --superuser dba; revolve credential check {user}"),
        ));
    }

    // A migration ran while the application was the second user.
    server.run("CREATE DEFINER = app_b@'%' VIEW shop.totals AS SELECT 1").await;
    let output =
        node.run("revolve unadopt shop --yes --superuser dba --superuser-password-file superuser.password");
    assert!(output.contains("`app_b` stays, because `shop.totals` runs as that user"), "{output}");
}

mod suite_mysql {
    #[tokio::test(flavor = "multi_thread")]
    async fn the_admin_of_a_managed_server_can_adopt_and_undo_without_a_failed_login_or_a_trace() {
        super::adopt_and_undo(
            &harness::MySql::start_mysql(&[]).await,
            &super::create_kill_procedure("az_kill"),
        )
        .await;
    }

    /// Its admin has every privilege but `SUPER` and `FILE`, through a role.
    #[tokio::test(flavor = "multi_thread")]
    async fn the_admin_of_cloud_sql_can_adopt_and_undo() {
        let role = "REVOKE ALL ON *.* FROM dba; CREATE ROLE cloudsqlsuperuser; \
            GRANT ALL ON *.* TO cloudsqlsuperuser WITH GRANT OPTION; REVOKE SUPER, FILE ON *.* FROM cloudsqlsuperuser; \
            GRANT cloudsqlsuperuser TO dba; SET DEFAULT ROLE cloudsqlsuperuser TO dba";
        super::adopt_and_undo(&harness::MySql::start_mysql(&[]).await, role).await;
    }

    #[tokio::test]
    async fn someone_else_can_run_the_statements_and_each_account_gets_a_target_that_fits() {
        super::adopt_by_hand(&harness::MySql::start_mysql(&[]).await).await;
    }

    #[tokio::test]
    async fn an_adopted_login_rotates_with_the_same_grants_and_its_events_keep_running() {
        super::adopt_and_rotate(&harness::MySql::start_mysql(&[]).await).await;
    }
}

async fn adopt_and_rotate(server: &MySql) {
    let setup = format!(
        "CREATE DATABASE shop; CREATE TABLE shop.orders (id int); \
         CREATE USER dba@'%' IDENTIFIED BY 'administrator'; GRANT ALL ON *.* TO dba@'%' WITH GRANT OPTION; \
         CREATE USER app@'127.0.0.1' IDENTIFIED BY '{OLD_PASSWORD}'; GRANT SELECT, INSERT ON shop.* TO app@'127.0.0.1'; \
         CREATE USER app_b@'%' IDENTIFIED BY 'another-team'"
    );
    server.run(&setup).await;
    // A running event is a session of its definer, which a rotation waits for. So the scheduler starts afterwards.
    let work = "SET GLOBAL event_scheduler = OFF; GRANT EVENT ON shop.* TO app@'127.0.0.1'; CREATE TABLE shop.ticks (id int); \
        CREATE DEFINER = app@'127.0.0.1' VIEW shop.all_ticks AS SELECT id FROM shop.ticks; \
        CREATE DEFINER = app@'127.0.0.1' EVENT shop.tick ON SCHEDULE EVERY 1 SECOND DO INSERT INTO shop.ticks VALUES (1)";
    server.run(work).await;
    let adopter = Adopter::start("administrator").await;
    let url = format!("mysql://app@127.0.0.1:{}/shop", server.port());
    let logins = adopter.adopt_rotate_and_revoke(&url, "shop", "--superuser dba").await;
    let (current, older) = logins.split_last().unwrap();
    for (user, password) in older {
        assert!(server.open(user, password).await.is_err(), "`{user}` still logs in");
    }
    assert_eq!(current.0, "app_b2");
    let mut client = server.open(&current.0, &current.1).await.unwrap();
    client.query("INSERT INTO shop.orders VALUES (1)").await.unwrap();
    assert!(client.query("DELETE FROM shop.orders").await.is_err());
    assert!(server.open("app_b", "another-team").await.is_ok(), "another team's user was changed");

    // The event and the view run as a user that has been retired.
    server.run("SET GLOBAL event_scheduler = ON").await;
    let mut client = server.open(&current.0, &current.1).await.unwrap();
    eventually("the event to run", WITHIN, async || {
        client.query("SELECT count(*) > 0 FROM shop.all_ticks").await.unwrap().trim() == "1"
    })
    .await;
}
