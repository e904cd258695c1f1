//! A write to a hosting platform does not switch the application.

use harness::{
    Setup, eventually, port,
    stage::{
        CREDENTIAL, Consumer, WITHIN, alternating_users, credential, demo::DemoStage, describe_rotation,
    },
};
use model::resource::credential::Strategy;
use revolve_client::v1;

use super::mock::MockStore;

#[tokio::test(flavor = "multi_thread")]
async fn the_old_value_works_until_the_pipeline_has_deployed() {
    let mock = MockStore::start("vercel-environment-variable", "default").await;
    let stage = DemoStage::with_credential(Setup::default()).await;
    let (pipeline, old) = (stage.consumer("pipeline").await, stage.secret().await);
    let stored = stored_credential(&Strategy::Overlapping { username: CREDENTIAL.into() }, &[]);
    let resources = vec![mock.resource("site").into(), stored.into()];
    assert!(planned_notes(&stage, &resources).await.contains("until it is deployed again"));
    stage.apply(resources).await;

    let id = stage.trigger().await;
    let history = describe_rotation(&stage.wait_for_rotation_stage(&id, "drain").await);
    assert!(history.contains("only with its next deployment"), "{history}");
    assert_eq!(mock.read_entry("PASSWORD").await.unwrap(), stage.secret().await.password);
    assert!(stage.log_in(&old).await.is_some());

    let _acknowledging = Consumer::follow(&pipeline);
    let settled = stage.wait_until_settled(&id).await;
    assert!(stage.log_in(&old).await.is_none());
    for step in ["publish", "retire"] {
        let mut notes = settled.history.iter().filter(|entry| entry.stage == step);
        let is_disclosed = notes.any(|entry| entry.note.contains("store `site` cannot be read back"));
        assert!(is_disclosed, "{step}: {}", describe_rotation(&settled));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_abort_waits_for_a_pipeline_that_may_be_deploying() {
    let mock = MockStore::start("vercel-environment-variable", "default").await;
    let stage = DemoStage::with_credential(Setup::default()).await;
    let pipeline = v1::Consumer {
        name: "pipeline".into(),
        owner: "team".into(),
        subscription: Some(v1::Subscription { credentials: vec![CREDENTIAL.into()], ..Default::default() }),
        required: true,
        listen_only: true,
        ..Default::default()
    };
    let stored = stored_credential(&Strategy::Overlapping { username: CREDENTIAL.into() }, &[]);
    stage.apply(vec![mock.resource("site").into(), stored.into(), pipeline.into()]).await;
    let id = stage.trigger().await;
    stage.wait_for_rotation_stage(&id, "drain").await;
    let deployed = stage.secret().await;

    let abort = stage.cluster.cli(["rotation", "abort", &id, "--reason", "test", "--yes"]);
    assert!(abort.status.success(), "{abort:?}");
    stage
        .wait_for_rotation_state(&id, "the way back", |it| {
            it.to_version == 1 && it.waiting_for == ["pipeline"]
        })
        .await;
    assert!(stage.log_in(&deployed).await.is_some());

    let _acknowledging =
        Consumer::follow(&stage.cluster.client(stage.cluster.consumer_token("pipeline").await));
    stage.wait_for_rotation_stage(&id, "aborted").await;
    assert!(stage.log_in(&deployed).await.is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_that_lacks_the_name_of_an_alternating_user_is_reported() {
    let mock = MockStore::start("vercel-environment-variable", "default").await;
    let stage = DemoStage::start(Setup::default()).await;
    stage.declare(&[]).await;
    let target = v1::Target {
        name: "etcd".into(),
        provider: "etcd-user".into(),
        params: [
            ("url".into(), format!("http://127.0.0.1:{}", port::free())),
            ("admin_user".into(), "root".into()),
        ]
        .into(),
        access: [("password".into(), "never-sent".into())].into(),
        ..Default::default()
    };
    stage.apply(vec![target.into(), mock.resource("site").into()]).await;
    for (keys, is_reported) in [(&[][..], true), (&[("USER", "username")], false)] {
        let stored =
            v1::Credential { target: "etcd".into(), ..stored_credential(&alternating_users(), keys) };
        // A plan omits a store that has not responded in time.
        let notes = eventually("the store to be checked", WITHIN, async || {
            let notes = planned_notes(&stage, &[stored.clone().into()]).await;
            let is_checked = notes.contains("only the password") || notes.contains("does not switch");
            if is_checked { Ok(notes) } else { Err(notes) }
        })
        .await;
        assert_eq!(notes.contains("only the password"), is_reported, "{notes}");
    }
}

fn stored_credential(strategy: &Strategy, keys: &[(&str, &str)]) -> v1::Credential {
    let keys = keys.iter().map(|(key, source)| ((*key).into(), (*source).into())).collect();
    let placement = v1::Placement { store: "site".into(), path: "PASSWORD".into(), keys };
    v1::Credential { stores: vec![placement], ..credential(strategy) }
}

async fn planned_notes(stage: &DemoStage, resources: &[v1::Resource]) -> String {
    let request = v1::ApplyRequest { resources: resources.to_vec(), dry_run: true, ..Default::default() };
    let changes = stage.client.apply(request).await.unwrap().changes;
    Vec::from_iter(changes.into_iter().flat_map(|change| change.notes)).join("\n")
}
