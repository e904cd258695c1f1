//! Steps share their admin sessions, so one that is cancelled must leave nothing behind.

use std::time::Duration;

use harness::{Postgres, eventually};
use model::resource::credential::Strategy;
use provider_sdk::{InstallRequest, Login, Probe, Requirements};
use secrecy::SecretString;

use super::{SETUP, shop::Shop};

#[tokio::test]
async fn a_cancelled_check_does_not_swallow_the_next_password() {
    let shop = Shop { server: Postgres::start().await, standby: None };
    shop.run(SETUP).await;
    let (blocker, observer) = (shop.server.admin().await, shop.server.admin().await);
    blocker.batch_execute("BEGIN; ALTER ROLE orders_a CONNECTION LIMIT 50").await.unwrap();
    let is_trial_waiting = async || {
        let query = "SELECT FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND query LIKE '%PASSWORD%'";
        !observer.query(query, &[]).await.unwrap().is_empty()
    };

    let strategy = Strategy::AlternatingUsers { usernames: ["orders_a".into(), "orders_b".into()] };
    let checking = shop.provider();
    tokio::select! {
        issues = checking.check(Requirements { strategy: Some(&strategy), ..Requirements::default() }) => {
            panic!("the check did not wait for the role: {issues:?}");
        }
        _ = eventually("the trial password to wait for the role", Duration::from_secs(30), is_trial_waiting) => {}
    }
    blocker.batch_execute("ROLLBACK").await.unwrap();
    drop(checking);

    let login = Login::new("orders_b", SecretString::from("the-next-password"));
    shop.provider().install(&InstallRequest::initial(&login)).await.unwrap();
    assert_eq!(shop.provider().probe(&login).await, Probe::Live);
}
