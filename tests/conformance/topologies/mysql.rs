//! MariaDB and MySQL with more than one server, as people run them.

use async_trait::async_trait;
use harness::{MySql, eventually};
use provider_conformance::{BoxError, ServerOutage};

use crate::mariadb::{App, SETUP, WITHIN, connect, examined, may, overlapping};

/// A server that goes away.
struct Away<'a>(&'a MySql);

#[async_trait(?Send)]
impl ServerOutage for Away<'_> {
    async fn begin(&self) -> Result<(), BoxError> {
        // MariaDB does not change accounts and its replication position atomically: killed between the two, it stops following.
        // Replication starts again with the server.
        if self.0.run("SELECT @@read_only").await == "1" {
            self.0.run("STOP REPLICA").await;
        }
        self.0.kill();
        Ok(())
    }

    async fn end(&self) -> Result<(), BoxError> {
        self.0.start_again().await;
        Ok(())
    }
}

/// Declared by one of its members: the other is found.
pub async fn galera() {
    let first = MySql::member(None).await;
    first.run(SETUP).await;
    let second = MySql::member(Some(&first)).await;
    let application = App(&second);
    let examined = examined(&first, overlapping(), &application);
    may::holds_at_another(&*connect(&examined), &first, &second).await;
    crate::exam::Examined { outage: Some(&Away(&second)), ..examined }.pass().await;
}

pub async fn mariadb_with_a_replica() {
    let (primary, replica) = tokio::join!(
        MySql::mariadb(&["--server-id=1", "--log-bin=changes"]),
        MySql::mariadb(&["--server-id=2", "--read-only", "--innodb-flush-log-at-trx-commit=1"]),
    );
    follow_mariadb(&replica, &primary).await;
    pass_with_a_replica(&primary, &replica, SETUP).await;
}

/// Makes one server follow another.
pub async fn follow_mariadb(replica: &MySql, primary: &MySql) {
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
    const GLOBAL_IDS: [&str; 2] = ["--gtid-mode=ON", "--enforce-gtid-consistency=ON"];
    let [one, two] = ["--server-id=1", "--server-id=2"].map(|id| [&GLOBAL_IDS[..], &[id]].concat());
    let (primary, replica) = tokio::join!(MySql::itself(&one), MySql::itself(&two));
    primary
        .run("CREATE USER replica@'%' IDENTIFIED BY 'replica'; GRANT REPLICATION SLAVE ON *.* TO replica@'%'")
        .await;
    let source = format!(
        "CHANGE REPLICATION SOURCE TO SOURCE_HOST='127.0.0.1', SOURCE_PORT={}, SOURCE_USER='replica', \
         SOURCE_PASSWORD='replica', SOURCE_AUTO_POSITION=1, GET_SOURCE_PUBLIC_KEY=1; START REPLICA; SET GLOBAL super_read_only = ON",
        primary.port()
    );
    replica.run(&source).await;
    pass_with_a_replica(&primary, &replica, crate::mysql::SETUP).await;
}

async fn pass_with_a_replica(primary: &MySql, replica: &MySql, setup: &str) {
    primary.run(setup).await;
    eventually("the accounts at the replica", WITHIN, async || {
        replica.run("SELECT COUNT(*) FROM mysql.user WHERE User = 'app_b'").await == "1"
    })
    .await;
    let application = App(replica);
    let mut examined = examined(primary, overlapping(), &application);
    examined.params.insert("endpoints", format!("127.0.0.1:{}", replica.port()));
    may::holds_at_another(&*connect(&examined), primary, replica).await;
    crate::exam::Examined { outage: Some(&Away(replica)), ..examined }.pass().await;
}
