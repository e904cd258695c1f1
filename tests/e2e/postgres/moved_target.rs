//! A target is declared at another address while logins of it still work on the old server.

use client::v1;
use harness::stage::break_glass::{People, ended};
use harness::stage::revocation::revoke;
use harness::stage::{
    GROUP, ROTATOR, ROTATOR_PASSWORD, Setup, Stage, TARGET, WITHIN, alive, no_overlap, single_user,
};
use harness::{Postgres, Proxy, eventually};

async fn one_node() -> Stage {
    let cluster = harness::Setup { nodes: 1, ..harness::Setup::default() };
    Stage::start(Setup { cluster, ..Setup::default() }, &single_user(), no_overlap()).await
}

async fn declare_at(stage: &Stage, port: u16) {
    let mut target = stage.target(ROTATOR_PASSWORD);
    target.params.insert("port".into(), port.to_string());
    stage.apply(vec![target.into()]).await;
}

async fn move_to_new_server(stage: &Stage) -> Postgres {
    let server = Postgres::start().await;
    let roles = format!(
        "CREATE ROLE {ROTATOR} LOGIN CREATEROLE PASSWORD '{ROTATOR_PASSWORD}'; \
         GRANT pg_signal_backend, pg_read_all_stats TO {ROTATOR}; CREATE ROLE {GROUP}; CREATE ROLE app LOGIN IN ROLE {GROUP}"
    );
    server.admin().await.batch_execute(&roles).await.unwrap();
    declare_at(stage, server.port()).await;
    server
}

async fn first_version(stage: &Stage) -> v1::Version {
    stage.credential().await.versions.remove(0)
}

#[tokio::test]
async fn a_revocation_and_the_end_of_a_grant_reach_the_old_server() {
    let stage = one_node().await;
    let people = People::of(&stage).await;
    let ((grant, temporary), leaked) = (people.granted(3_600_000).await, stage.secret().await);
    let sessions = [temporary.session(&stage.postgres).await, leaked.session(&stage.postgres).await];
    let new_server = move_to_new_server(&stage).await;

    revoke(&stage, "key-compromise", 60_000).await;
    eventually("the proof", WITHIN, async || first_version(&stage).await.refused_ms > 0).await;
    assert!(!leaked.works(&stage.postgres).await && !alive(&sessions[1]).await);
    eventually("the replacement", WITHIN, async || stage.credential().await.current_version == 2).await;
    assert!(stage.secret().await.works(&new_server).await);

    stage.client.end_grant(v1::EndGrantRequest { id: grant.clone(), reason: "done".into() }).await.unwrap();
    ended(&stage, &people.bob, &grant).await;
    assert!(!alive(&sessions[0]).await && !stage.postgres.roles().await.contains(&temporary.username));
}

#[tokio::test]
async fn an_old_server_that_is_down_leaves_the_end_unproven_until_it_is_forgotten() {
    let mut stage = one_node().await;
    let new_server = move_to_new_server(&stage).await;
    stage.postgres.stop().await;
    stage.rotate().await;
    let session = stage.secret().await.session(&new_server).await;
    let version = first_version(&stage).await;
    assert_eq!((version.state.as_str(), version.refused_ms), ("revoked", 0));
    let status = String::from_utf8(stage.cluster.cli(["status"]).stdout).unwrap();
    assert!(status.contains("old server") && status.contains("forget-old-servers"), "{status}");

    let forgotten =
        stage.cluster.cli(["target", "forget-old-servers", TARGET, "--reason", "shut down", "--yes"]);
    assert!(forgotten.status.success(), "{forgotten:?}");
    eventually("the end", WITHIN, async || first_version(&stage).await.state == "destroyed").await;
    assert!(alive(&session).await, "the retries have not cut the sessions of the new version");
}

#[tokio::test]
async fn a_new_address_of_the_same_server_does_not_harm_the_new_login() {
    let stage = one_node().await;
    let (old, proxy) = (stage.secret().await, Proxy::start(stage.postgres.address()).await);
    declare_at(&stage, proxy.port()).await;
    stage.rotate().await;
    assert!(first_version(&stage).await.refused_ms > 0);
    assert!(stage.secret().await.works(&stage.postgres).await && !old.works(&stage.postgres).await);
}
