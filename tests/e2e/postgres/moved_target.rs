//! A target is moved to another address while its logins still work on the old server.

use harness::stage::break_glass::{People, wait_for_grant_end};
use harness::stage::revocation::revoke;
use harness::stage::{
    GROUP, ROTATOR, ROTATOR_PASSWORD, Setup, Stage, TARGET, WITHIN, is_session_alive, no_overlap, single_user,
};
use harness::{Postgres, Proxy, eventually};
use revolve_client::v1;

async fn start_single_node() -> Stage {
    Stage::start(Setup::default(), &single_user(), no_overlap()).await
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
async fn revocation_and_grant_termination_reach_the_old_server() {
    let stage = start_single_node().await;
    let people = People::create(&stage).await;
    let ((grant, temporary), leaked) = (people.activate_grant(3_600_000).await, stage.secret().await);
    let sessions = [temporary.session(&stage.postgres).await, leaked.session(&stage.postgres).await];
    let new_server = move_to_new_server(&stage).await;

    revoke(&stage, "key-compromise", 60_000).await;
    eventually("the refusal to be proven", WITHIN, async || first_version(&stage).await.refused_ms > 0).await;
    assert!(!leaked.works(&stage.postgres).await && !is_session_alive(&sessions[1]).await);
    eventually("the replacement", WITHIN, async || stage.credential().await.current_version == 2).await;
    assert!(stage.secret().await.works(&new_server).await);

    stage.client.end_grant(v1::EndGrantRequest { id: grant.clone(), reason: "done".into() }).await.unwrap();
    wait_for_grant_end(&stage, &people.bob, &grant).await;
    assert!(
        !is_session_alive(&sessions[0]).await && !stage.postgres.roles().await.contains(&temporary.username)
    );
}

#[tokio::test]
async fn retirement_stays_unproven_until_an_unreachable_old_server_is_forgotten() {
    let mut stage = start_single_node().await;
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
    eventually("the first version to be destroyed", WITHIN, async || {
        first_version(&stage).await.state == "destroyed"
    })
    .await;
    assert!(is_session_alive(&session).await, "the retries did not terminate the new version's sessions");
}

#[tokio::test]
async fn new_address_for_the_same_server_keeps_the_new_login_working() {
    let stage = start_single_node().await;
    let (old, proxy) = (stage.secret().await, Proxy::start(stage.postgres.address()).await);
    declare_at(&stage, proxy.port()).await;
    stage.rotate().await;
    assert!(first_version(&stage).await.refused_ms > 0);
    assert!(stage.secret().await.works(&stage.postgres).await && !old.works(&stage.postgres).await);
}
