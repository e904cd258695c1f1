//! `revolve adopt` at MariaDB and MySQL.

use harness::{MySql, eventually, stage::WITHIN};

use crate::adoption::{Adopter, OLD_PASSWORD};

#[tokio::test]
async fn an_adopted_login_rotates_with_the_same_grants_and_its_events_keep_running() {
    adopt_and_rotate(&MySql::mariadb(&[]).await).await;
}

mod suite_mysql {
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
    let work = "SET GLOBAL event_scheduler = ON; GRANT EVENT ON shop.* TO app@'127.0.0.1'; CREATE TABLE shop.ticks (id int); \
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
    server.run("DELETE FROM shop.ticks").await;
    let mut client = server.open(&current.0, &current.1).await.unwrap();
    eventually("the event to run", WITHIN, async || {
        client.query("SELECT count(*) > 0 FROM shop.all_ticks").await.unwrap().trim() == "1"
    })
    .await;
}
