//! Fails each call to Redis in turn.

use harness::{
    eventually,
    stage::WITHIN,
    sweep::{SweptCalls, WireProtocol},
};
use model::resource::credential::Strategy;

use super::{App, start, test_target};

#[tokio::test]
async fn a_primary_with_a_discovered_replica() {
    let ((primary, replica), calls) = (tokio::join!(start(), start()), SweptCalls::default());
    let port = calls.relay(WireProtocol::Redis, replica.port());
    replica.run(&format!("CONFIG SET replica-announce-port {port} replica-read-only no")).await;
    replica.replicate_from(&primary).await;
    eventually("the replica to be online", WITHIN, async || {
        primary.read("INFO replication").await.unwrap().contains("state=online")
    })
    .await;
    let (writer, reader) = (App(&primary), App(&replica));
    let strategy = Strategy::AlternatingUsers { usernames: ["app_a".into(), "app_b".into()] };
    let mut sweep = test_target(&primary, strategy, &writer).sweep(&calls, WireProtocol::Redis);
    sweep.applications.push(&reader);
    // A login is tested at the declared server even if that has forgotten Revolve's user.
    sweep.optional_calls = &["admin login"];
    sweep
        .run_with(async |login| {
            replica.run(&format!("ACL SETUSER {} resetpass", login.principal)).await;
        })
        .await;
}
