//! The snippets of docs/guides/connection-pools.md work in the real frameworks, each under `revolve exec` and beside an agent.

mod application;
mod readme;
mod running_work;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use application::{Application, Delivery, Framework, Host};
use futures::future::join_all;
use harness::stage::revocation::{revoke, wait_for_revocation_state};
use harness::stage::{CREDENTIAL, Setup, Stage, WITHIN, alternating_users, describe_rotation};
use harness::{Child, eventually};
use revolve_client::v1;
use secrecy::ExposeSecret as _;

const CONSUMER: &str = "orders";
const CONCURRENT_REQUESTS: usize = 3;
const REQUEST_INTERVAL: Duration = Duration::from_millis(300);
/// Five applications restart in turn during a rotation.
const ROTATION_WITHIN: Duration = Duration::from_secs(400);

#[tokio::test]
async fn every_framework_follows_two_rotations_and_recovers_from_a_revocation() {
    let policy = v1::RotationPolicy { overlap_quiet_ms: 2_000, ..Default::default() };
    let stage = Stage::start(Setup::default(), &alternating_users(), policy).await;
    let host = register_consumer(&stage).await;
    let _agent = start_agent(&host).await;
    let frameworks = [Framework::Go, Framework::Spring, Framework::Django, Framework::Rails, Framework::Node];
    let start = |framework| [Delivery::Exec, Delivery::Agent].map(|delivery| host.start(framework, delivery));
    let applications = Vec::from_iter(frameworks.into_iter().flat_map(start));
    wait_for_current_user(&stage, &applications).await;

    let rotations = async {
        for _ in 0..2 {
            rotate(&stage).await;
            wait_for_current_user(&stage, &applications).await;
        }
    };
    under_traffic(&applications, rotations, |application, response| {
        let may_be_restarting = application.delivery == Delivery::Exec && response.is_empty();
        assert!(may_be_restarting, "a request to {} failed: {response:?}", application.name);
    })
    .await;

    let revocation = async {
        let revoked = stage.secret().await;
        let id = revoke(&stage, "key-compromise", 120_000).await;
        wait_for_revocation_state(&stage, &id, "every instance has the replacement", |status| {
            !status.receipts.is_empty() && status.receipts.iter().all(|receipt| receipt.enforced)
        })
        .await;
        eventually("the revoked login to be refused, and replaced", WITHIN, async || {
            stage.postgres.try_login(&revoked.username, &revoked.password).await.is_err()
                && stage
                    .client
                    .get_secret(v1::GetSecretRequest { credential: CREDENTIAL.into() })
                    .await
                    .is_ok()
        })
        .await;
    };
    under_traffic(&applications, revocation, |_, _| {}).await;
    wait_for_current_user(&stage, &applications).await;
}

async fn register_consumer(stage: &Stage) -> Host {
    let subscription = Some(v1::Subscription { credentials: vec![CREDENTIAL.into()], ..Default::default() });
    let (name, owner) = (CONSUMER.into(), "team-orders".into());
    stage
        .apply(vec![v1::Consumer { name, owner, subscription, required: true, ..Default::default() }.into()])
        .await;
    let cluster = &stage.cluster;
    let addresses = cluster.ids().into_iter().map(|id| format!("http://{}", cluster.client_address(id)));
    let host = Host {
        directory: tempfile::tempdir().unwrap(),
        cluster_addresses: Vec::from_iter(addresses).join(","),
    };
    fs::write(host.path("token"), cluster.consumer_token(CONSUMER).await.expose_secret()).unwrap();
    fs::set_permissions(host.path("token"), fs::Permissions::from_mode(0o600)).unwrap();
    host
}

async fn start_agent(host: &Host) -> Child {
    // The replicas of `revolve exec` already go by the name of this host.
    fs::write(host.path("agent.yaml"), format!("instance: agent\n{}\n", host.snippets("agent")[0])).unwrap();
    let mut agent =
        Child::spawn("agent", host.directory.path(), host.shell("exec revolve agent --config agent.yaml"));
    eventually("the agent to write its files", WITHIN, async || {
        assert_eq!(agent.exit_status(), None, "the agent has exited");
        ["pg_service.conf", "db.properties", "url"].iter().all(|file| host.path(file).exists())
    })
    .await;
    agent
}

async fn rotate(stage: &Stage) {
    let (old, id) = (stage.secret().await, stage.trigger().await);
    eventually("the rotation to settle", ROTATION_WITHIN, async || {
        tokio::time::sleep(REQUEST_INTERVAL).await;
        let rotation = stage.rotation(&id).await;
        if rotation.stage == "settled" { Ok(()) } else { Err(describe_rotation(&rotation)) }
    })
    .await;
    assert!(stage.postgres.try_login(&old.username, &old.password).await.is_err());
}

async fn wait_for_current_user(stage: &Stage, applications: &[Application]) {
    let user = stage.secret().await.username;
    for application in applications {
        eventually(format!("{} to serve as {user}", application.name), WITHIN, async || {
            assert_eq!(
                application.process.borrow_mut().exit_status(),
                None,
                "{} has exited",
                application.name
            );
            let responses = join_all((0..CONCURRENT_REQUESTS).map(|_| application.request())).await;
            if responses.iter().all(|it| it.as_ref() == Ok(&user)) { Ok(()) } else { Err(responses) }
        })
        .await;
    }
}

/// Sends requests to every application until `work` is done, and passes each failed one to `on_failure`.
async fn under_traffic(
    applications: &[Application],
    work: impl Future<Output = ()>,
    on_failure: fn(&Application, &str),
) {
    let send_requests = async |application: &Application| {
        loop {
            let responses = join_all((0..CONCURRENT_REQUESTS).map(|_| application.request())).await;
            responses
                .into_iter()
                .filter_map(Result::err)
                .for_each(|response| on_failure(application, &response));
            tokio::time::sleep(REQUEST_INTERVAL).await;
        }
    };
    tokio::select! {
        () = work => {}
        _ = join_all(applications.iter().map(&send_requests)) => unreachable!("the traffic never ends"),
    }
}
