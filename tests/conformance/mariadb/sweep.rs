//! Fails each call to MariaDB in turn.

use harness::{
    MySql, eventually, port,
    sweep::{SweptCalls, WireProtocol},
};

use super::{App, SETUP, TIMEOUT, alternating, start_mariadb_replication, test_target};

#[tokio::test]
async fn a_primary_with_a_discovered_replica() {
    let (calls, relay) = (SweptCalls::default(), port::free());
    let options =
        ["--server-id=2", "--read-only", "--report-host=127.0.0.1", &format!("--report-port={relay}")];
    let (primary, replica) =
        tokio::join!(MySql::mariadb(&["--server-id=1", "--log-bin=changes"]), MySql::mariadb(&options));
    calls.relay_from(relay, WireProtocol::MySql, replica.port());
    start_mariadb_replication(&replica, &primary).await;
    primary.run(SETUP).await;
    eventually("the accounts to be replicated", TIMEOUT, async || {
        replica.run("SELECT default_role FROM mysql.user WHERE User = 'app_b'").await == "orders"
    })
    .await;
    let (writer, reader) = (App(&primary), App(&replica));
    let mut subject = test_target(&primary, alternating(), &writer);
    subject.params.insert("tls", "disable".into());
    let mut sweep = subject.sweep(&calls, WireProtocol::MySql);
    sweep.applications.push(&reader);
    sweep.run().await;
}
