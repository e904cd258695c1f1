//! Roles that reach all data are recognised. `stories::templates` has PostgreSQL.

use harness::{MySql, Redis};

use super::{mysql, redis};

#[tokio::test]
async fn a_role_with_every_key_of_redis_is_recognised() {
    let server = Redis::start("superuser").await;
    redis::prepare(&server).await;
    let provider = redis::connect(&redis::examined(&server, redis::overlapping(), &redis::App(&server)));
    for (rules, is_wide) in [("~app:*", false), ("allkeys", true), ("%R~*", true), ("~a (~* +get)", true)] {
        server.run(&format!("ACL SETUSER operators resetkeys clearselectors {rules}")).await;
        assert_eq!(provider.right_to_all_data("operators").await.unwrap().is_some(), is_wide, "{rules}");
    }
}

#[tokio::test]
async fn a_role_with_every_table_of_mariadb_is_recognised_through_other_roles() {
    let server = MySql::mariadb(&[]).await;
    server.run(mysql::SETUP).await;
    let provider = mysql::connect(&mysql::examined(&server, mysql::overlapping(), &mysql::App(&server)));
    assert_eq!(provider.right_to_all_data("orders").await.unwrap(), None);
    server.run("CREATE ROLE wide; GRANT SELECT ON *.* TO wide; GRANT wide TO orders").await;
    let found = provider.right_to_all_data("orders").await.unwrap();
    assert_eq!(found.as_deref(), Some("SELECT on *.* for `wide`"));
}
