//! A rotation keeps the old value working until its consumers have switched, and then proves that it is refused. It
//! does so exactly once, even if the leader dies midway.

use harness::Setup;
use harness::stage::demo::DemoStage;
use harness::stage::{Consumer, describe_rotation};
use revolve_client::v1::EventKind::{CredentialRevoked, CredentialRotated};
use revolve_client::{ReceiptStage, SubscribeOptions, Update, v1};

#[tokio::test]
async fn old_value_works_until_the_consumer_switches_then_is_refused() {
    let stage = DemoStage::with_credential(Setup::default()).await;
    let billing = stage.consumer("billing").await;
    let old = stage.secret().await;
    let mut session = stage.log_in(&old).await.expect("the first version works");

    let id = stage.trigger().await;
    let waiting = stage.wait_for_rotation_stage(&id, "drain").await;
    assert_eq!(waiting.waiting_for, ["billing"], "{}", describe_rotation(&waiting));
    let new = stage.secret().await;
    assert_ne!(new.password, old.password);
    assert!(stage.log_in(&new).await.is_some());
    assert!(
        stage.log_in(&old).await.is_some() && session.is_alive().await,
        "both versions work during the overlap"
    );

    let _billing = Consumer::follow(&billing);
    stage.wait_until_settled(&id).await;
    assert!(stage.log_in(&old).await.is_none());
    assert!(!session.is_alive().await);
    assert!(stage.log_in(&new).await.is_some());
    assert_eq!(
        stage.event_kinds_and_versions().await,
        [(CredentialRotated, 1), (CredentialRotated, 2), (CredentialRevoked, 1)]
    );
    stage.assert_nodes_agree().await;
}

#[tokio::test]
async fn one_of_two_unnamed_replicas_does_not_end_the_overlap() {
    let stage = DemoStage::with_credential(Setup::default()).await;
    let billing = stage.consumer("billing").await;
    let old = stage.secret().await;
    let mut replicas = [(); 2].map(|()| billing.subscribe(SubscribeOptions::default()));
    for replica in &mut replicas {
        while !matches!(replica.next().await.unwrap(), Update::CaughtUp { .. }) {}
    }

    let id = stage.trigger().await;
    let asks_for_names = |rotation: &v1::Rotation| {
        rotation
            .waits
            .iter()
            .any(|it| it.code == "full-overlap" && it.text.contains("give each replica a name"))
    };
    stage.wait_for_rotation_state(&id, "the replicas are noticed", asks_for_names).await;
    let revision = loop {
        if let Update::Event(event) = replicas[0].next().await.unwrap() {
            break event.revision;
        }
    };
    replicas[0].acknowledge(ReceiptStage::Enforced, [revision..=revision]).await.unwrap();
    let waiting = stage.wait_for_rotation_state(&id, "acknowledged", |it| it.waiting_for.is_empty()).await;
    assert!(waiting.stage == "drain" && asks_for_names(&waiting), "{}", describe_rotation(&waiting));
    assert!(stage.log_in(&old).await.is_some(), "the other replica still needs the old login");

    // A second stream that closes this soon may have been left behind by a reconnect.
    let [_first, second] = replicas;
    drop(second);
    stage.wait_until_settled(&id).await;
}

#[tokio::test]
async fn a_rotation_finishes_exactly_once_when_the_leader_is_killed_midway() {
    let mut stage = DemoStage::with_credential(Setup::three_nodes()).await;
    let billing = stage.consumer("billing").await;
    let old = stage.secret().await;
    let id = stage.trigger().await;
    stage.wait_for_rotation_stage(&id, "drain").await;
    let new = stage.secret().await;

    let killed = stage.kill_leader().await;
    assert_eq!(stage.wait_for_rotation_stage(&id, "drain").await.waiting_for, ["billing"]);
    assert_eq!(stage.secret().await, new, "the new leader has the same value");
    assert!(stage.log_in(&old).await.is_some(), "the old value still works");

    let _billing = Consumer::follow(&billing);
    stage.wait_until_settled(&id).await;
    assert!(stage.log_in(&old).await.is_none());
    assert!(stage.log_in(&new).await.is_some());
    assert_eq!(stage.rotations().await.len(), 2, "the first version, and this rotation");
    assert_eq!(
        stage.event_kinds_and_versions().await,
        [(CredentialRotated, 1), (CredentialRotated, 2), (CredentialRevoked, 1)]
    );
    stage.cluster.start_node(killed);
    stage.assert_nodes_agree().await;
}
