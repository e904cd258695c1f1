//! Fails each call to PostgreSQL in turn.

use harness::{
    Postgres,
    sweep::{SweptCalls, WireProtocol},
};

use super::{App, SETUP, test_target};

#[tokio::test]
async fn a_primary_with_a_standby() {
    let (server, calls) = (Postgres::start().await, SweptCalls::default());
    server.admin().await.batch_execute(SETUP).await.unwrap();
    let standby = server.start_standby().await;
    let (writer, reader) = (App(server.address()), App(standby.address()));
    let mut subject = test_target(&server, &writer);
    subject
        .params
        .insert("standbys", format!("127.0.0.1:{}", calls.relay(WireProtocol::Postgres, standby.port())));
    let mut sweep = subject.sweep(&calls, WireProtocol::Postgres);
    sweep.applications.push(&reader);
    sweep.run().await;
}
