//! MariaDB and MySQL in common multi-server deployments.

use async_trait::async_trait;
use harness::{MySql, eventually};
use provider_conformance::{BoxError, ServerOutage};
use provider_sdk::{InstallRequest, Login, RetireRequest};
use secrecy::SecretString;

use crate::mariadb::{App, SETUP, TIMEOUT, connect, may, overlapping, test_target};

/// A server that the suite kills and restarts.
struct Outage<'a>(&'a MySql);

#[async_trait(?Send)]
impl ServerOutage for Outage<'_> {
    async fn begin(&self) -> Result<(), BoxError> {
        // MariaDB does not update accounts and its replication position atomically, so a kill between the two breaks replication.
        // Stop replication first; it resumes when the server restarts.
        if self.0.run("SELECT @@read_only").await == "1" {
            self.0.run("STOP REPLICA").await;
        }
        self.0.kill();
        Ok(())
    }

    async fn end(&self) -> Result<(), BoxError> {
        self.0.start_existing().await;
        Ok(())
    }
}

/// The target declares one member of the cluster, and the other is discovered.
pub async fn galera() {
    let first = MySql::start_galera_member(None).await;
    first.run(SETUP).await;
    let second = MySql::start_galera_member(Some(&first)).await;
    let application = App(&second);
    let subject = test_target(&first, overlapping(), &application);
    may::check_lease_permissions_on_replica(&*connect(&subject), &first, &second).await;
    crate::exam::TestTarget { outage: Some(&Outage(&second)), ..subject }.run_suite().await;
}

pub async fn mariadb_with_a_replica() {
    let (primary, replica) = tokio::join!(
        MySql::mariadb(&["--server-id=1", "--log-bin=changes"]),
        MySql::mariadb(&["--server-id=2", "--read-only", "--innodb-flush-log-at-trx-commit=1"]),
    );
    start_mariadb_replication(&replica, &primary).await;
    run_suite_with_replica(&primary, &replica, SETUP).await;
}

/// Configures `replica` to replicate from `primary`.
pub async fn start_mariadb_replication(replica: &MySql, primary: &MySql) {
    primary
        .run("CREATE USER replica@'%' IDENTIFIED BY 'replica'; GRANT REPLICATION SLAVE ON *.* TO replica@'%'")
        .await;
    let source = format!(
        "CHANGE MASTER TO MASTER_HOST='127.0.0.1', MASTER_PORT={}, MASTER_USER='replica', MASTER_PASSWORD='replica', \
         MASTER_USE_GTID=slave_pos; START SLAVE",
        primary.port()
    );
    replica.run(&source).await;
}

pub async fn mysql_with_a_replica() {
    const GTID_OPTIONS: [&str; 2] = ["--gtid-mode=ON", "--enforce-gtid-consistency=ON"];
    let [one, two] = ["--server-id=1", "--server-id=2"].map(|id| [&GTID_OPTIONS[..], &[id]].concat());
    let (primary, replica) = tokio::join!(MySql::start_mysql(&one), MySql::start_mysql(&two));
    primary
        .run("CREATE USER replica@'%' IDENTIFIED BY 'replica'; GRANT REPLICATION SLAVE ON *.* TO replica@'%'")
        .await;
    let source = format!(
        "CHANGE REPLICATION SOURCE TO SOURCE_HOST='127.0.0.1', SOURCE_PORT={}, SOURCE_USER='replica', \
         SOURCE_PASSWORD='replica', SOURCE_AUTO_POSITION=1, GET_SOURCE_PUBLIC_KEY=1; START REPLICA; SET GLOBAL super_read_only = ON",
        primary.port()
    );
    replica.run(&source).await;
    run_suite_with_replica(&primary, &replica, crate::mysql::SETUP).await;
}

async fn run_suite_with_replica(primary: &MySql, replica: &MySql, setup: &str) {
    primary.run(setup).await;
    eventually("the accounts to be replicated", TIMEOUT, async || {
        replica.run("SELECT COUNT(*) FROM mysql.user WHERE User = 'app_b'").await == "1"
    })
    .await;
    let application = App(replica);
    let mut subject = test_target(primary, overlapping(), &application);
    subject.params.insert("endpoints", format!("127.0.0.1:{}", replica.port()));
    check_replication_survives_a_missing_account(primary, replica).await;
    may::check_lease_permissions_on_replica(&*connect(&subject), primary, replica).await;
    crate::exam::TestTarget { outage: Some(&Outage(replica)), ..subject }.run_suite().await;
}

async fn check_replication_survives_a_missing_account(primary: &MySql, replica: &MySql) {
    primary.run("SET sql_log_bin = 0; CREATE USER unreplicated@'%' ACCOUNT LOCK").await;
    let provider = connect(&test_target(primary, overlapping(), &App(primary)));
    let login = Login::new("unreplicated", SecretString::from("the old password"));
    provider.install(&InstallRequest::initial(&login)).await.unwrap();
    provider.retire(&RetireRequest { login: &login, survivor: None }).await.unwrap();
    primary.run("CREATE DATABASE marker").await;
    eventually("replication to continue", TIMEOUT, async || {
        replica.run("SELECT COUNT(*) FROM information_schema.SCHEMATA WHERE SCHEMA_NAME = 'marker'").await
            == "1"
    })
    .await;
}
