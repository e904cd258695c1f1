//! Many leaked logins at one MariaDB or MySQL server.

use harness::{
    MySql,
    break_in::{FIRST_PASSWORD, LoginServer},
};

use crate::break_in::BreakIn;

async fn end_together(server: MySql) {
    let mut break_in = BreakIn::start(LoginServer::mysql(server).await).await;
    // The same password works for another host too.
    break_in.server.run(&format!("CREATE USER app4@'10.%' IDENTIFIED BY '{FIRST_PASSWORD}'")).await;
    break_in.server.leak(&harness::break_in::user_names("app", 12)).await;
    assert_eq!(break_in.server.count_working().await, 13);
    break_in.check_all_are_ended_together().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leaked_logins_are_ended_together() {
    end_together(MySql::mariadb(&[]).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leaked_login_that_holds_the_global_read_lock_does_not_keep_the_others_alive() {
    let mut break_in = BreakIn::start(LoginServer::mysql(MySql::mariadb(&[]).await).await).await;
    break_in.server.run("GRANT RELOAD ON *.* TO app9").await;
    let LoginServer::MySql(server, _) = &break_in.server else { unreachable!() };
    let mut dump = server.open("app9", FIRST_PASSWORD).await.unwrap();
    dump.query("FLUSH TABLES WITH READ LOCK").await.unwrap();
    break_in.revoke();
    break_in.wait_for_progress("12 of 12 logins ended, 12 proven, 12 replaced").await;
    assert_eq!(break_in.server.count_working().await, 0);
    assert!(!break_in.audit_log().contains("left for an attempt of its own"));
}

mod suite_mysql {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn leaked_logins_are_ended_together() {
        end_together(MySql::start_mysql(&[]).await).await;
    }
}
