//! Multi-server Redis setups, in which each server has its own users: a replica, a cluster, and Sentinel.

use std::collections::BTreeSet;

use async_trait::async_trait;
use harness::{Redis, eventually, port, redis::Sentinel};
use model::resource::credential::Strategy;
use provider_conformance::{BoxError, ServerOutage};
use provider_sdk::{InstallRequest, IssueSeverity, Probe, Requirements, RetireRequest};
use tokio::{runtime::Handle, sync::Mutex, task::block_in_place};

use super::{App, connect, create_users, login, may, overlapping, test_target};

const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(60);

/// A server that the suite kills and then restarts from its files.
struct Outage<'a> {
    server: Mutex<Redis>,
    /// The server's replication peer.
    peer: Option<&'a Redis>,
    /// Whether the peer is promoted in its place.
    is_replaced: bool,
}

#[async_trait(?Send)]
impl ServerOutage for Outage<'_> {
    async fn begin(&self) -> Result<(), BoxError> {
        block_in_place(|| Handle::current().block_on(self.kill()));
        Ok(())
    }

    async fn end(&self) -> Result<(), BoxError> {
        block_in_place(|| Handle::current().block_on(self.restart()));
        Ok(())
    }
}

impl Outage<'_> {
    async fn kill(&self) {
        self.server.lock().await.kill();
        if self.is_replaced
            && let Some(successor) = self.peer
        {
            eventually("the replica to be promoted", TIMEOUT, async || {
                let info = successor.read("INFO replication").await?;
                if info.contains("role:master") { Ok(()) } else { Err(info) }
            })
            .await;
        }
    }

    async fn restart(&self) {
        let mut server = self.server.lock().await;
        server.start_existing().await;
        if let Some(peer) = self.peer {
            eventually("replication to resume", TIMEOUT, async || {
                let info = server.read("INFO replication").await? + &peer.read("INFO replication").await?;
                if info.contains("master_link_status:up") { Ok(()) } else { Err(info) }
            })
            .await;
        }
    }
}

async fn start() -> Redis {
    let server = Redis::start("superuser").await;
    create_users(&server).await;
    server
}

#[tokio::test]
async fn the_other_servers_are_watched_while_one_is_down() {
    let (server, mut down) = tokio::join!(start(), start());
    let provider = {
        let application = App(&server);
        let mut subject = test_target(&server, overlapping(), &application);
        subject.params.insert("endpoints", format!("127.0.0.1:{}", down.port()));
        connect(&subject)
    };
    down.kill();
    let (inspector, users) = (provider.inspector(), BTreeSet::from(["app".to_owned()]));
    assert!(inspector.list_sessions().await.unwrap_err().is_partial());
    let sessions = inspector.survey_sessions().await.unwrap().unwrap();
    assert!(!sessions.found.is_empty() && sessions.unread.is_some(), "{sessions:?}");

    server.run("ACL SETUSER app off").await;
    assert!(inspector.enabled_users(&users).await.unwrap_err().is_partial());
    server.run("ACL SETUSER app on >returned").await;
    let listed = inspector.survey_users(&users).await.unwrap().unwrap();
    assert!(listed.found.1.contains_key("app") && listed.unread.is_some(), "{listed:?}");
    assert_eq!(inspector.enabled_users(&users).await.unwrap().unwrap(), users);
}

/// The suite stops and restarts the replica.
pub async fn with_a_replica() {
    let (primary, replica) = tokio::join!(start(), start());
    replica.replicate_from(&primary).await;
    may::check_lease_permissions_on_all(&[&primary, &replica]).await;
    let application = App(&primary);
    let outage = Outage { server: Mutex::new(replica), peer: Some(&primary), is_replaced: false };
    let mut subject = test_target(&primary, overlapping(), &application);
    subject.outage = Some(&outage);
    subject.run_suite().await;
}

/// The target declares one master, and the suite stops and restarts another.
pub async fn with_a_cluster() {
    let [first, second, third] = Redis::start_cluster("superuser").await;
    for server in [&first, &second, &third] {
        create_users(server).await;
    }
    may::check_lease_permissions_on_all(&[&first, &second, &third]).await;
    let application = App(&second);
    let outage = Outage { server: Mutex::new(third), peer: None, is_replaced: false };
    let mut subject = test_target(&first, overlapping(), &application);
    subject.outage = Some(&outage);
    subject.run_suite().await;
}

/// The target declares the replica, which is promoted. Sentinel still knows the old primary while it is down.
pub async fn with_sentinel() {
    let (primary, replica) = tokio::join!(start(), start());
    replica.replicate_from(&primary).await;
    let sentinel = Sentinel::start(&primary, &[&replica]).await;
    let application = App(&replica);
    let outage = Outage { server: Mutex::new(primary), peer: Some(&replica), is_replaced: true };
    let mut subject = test_target(&replica, overlapping(), &application);
    subject.params.insert("sentinels", format!("127.0.0.1:{}", sentinel.port()));
    subject.outage = Some(&outage);
    subject.run_suite().await;
}

#[tokio::test]
async fn login_is_retired_on_reachable_servers_first_and_on_others_later() {
    let (first, mut second) = tokio::join!(start(), start());
    let application = App(&first);
    let mut subject = test_target(&first, overlapping(), &application);
    subject.params.insert("endpoints", format!("127.0.0.1:{}", second.port()));
    let provider = connect(&subject);
    let [old, new, newest] = ["the_old_password", "the_new_password", "the_newest_password"].map(login);
    provider.install(&InstallRequest::initial(&old)).await.unwrap();
    let mut sessions =
        [first.open("app", old.password()).await.unwrap(), second.open("app", old.password()).await.unwrap()];
    provider.install(&InstallRequest { current: Some(&old), ..InstallRequest::initial(&new) }).await.unwrap();
    let retirement = RetireRequest { login: &old, survivor: Some(&new) };
    provider.retire(&retirement).await.unwrap();
    assert_eq!(provider.sever(&retirement).await.unwrap().count, 2);
    for session in &mut sessions {
        assert!(session.command("SET app:key 1").await.is_err());
    }
    let probes = provider.probe_everywhere(&old).await;
    assert!(
        probes.len() == 2 && probes.iter().all(|(_, probe)| matches!(probe, Probe::Refused(_))),
        "{probes:?}"
    );

    // While a server is down, nothing is installed unless no working login is left.
    second.kill();
    let ordinary = InstallRequest { current: Some(&new), ..InstallRequest::initial(&newest) };
    provider.install(&ordinary).await.unwrap_err();
    assert_eq!(
        connect(&subject).places().await.unwrap().iter().filter(|it| it.unavailable_reason.is_some()).count(),
        1
    );
    let leaked = RetireRequest { login: &new, survivor: None };
    provider.retire(&leaked).await.unwrap();
    assert_eq!(provider.sever(&leaked).await.unwrap().missed.len(), 1);
    provider.install(&InstallRequest { is_urgent: true, ..InstallRequest::initial(&newest) }).await.unwrap();
    let places = provider.verify(&newest).await.unwrap().places;
    assert!(matches!(&places[..], [(_, Probe::Live), (_, Probe::Unknown(_))]), "{places:?}");

    // The server restarts with its old passwords, and then receives both the retirement and the new password.
    second.start_existing().await;
    assert!(matches!(provider.probe(&newest).await, Probe::Refused(_)));
    provider.retire(&RetireRequest { login: &new, survivor: Some(&newest) }).await.unwrap();
    assert_eq!(provider.probe(&newest).await, Probe::Live);
    // Sessions that use the new password on other servers stay open.
    let mut session = first.open("app", newest.password()).await.unwrap();
    let retirement = RetireRequest { login: &new, survivor: Some(&newest) };
    provider.sever_at(&retirement, &[format!("127.0.0.1:{}", second.port())]).await.unwrap();
    session.command("SET app:key 1").await.unwrap();
    let probes = provider.probe_everywhere(&new).await;
    assert!(
        probes.len() == 2 && probes.iter().all(|(_, probe)| matches!(probe, Probe::Refused(_))),
        "{probes:?}"
    );
}

#[tokio::test]
async fn replication_login_is_not_rotated() {
    let (primary, replica) = tokio::join!(start(), start());
    replica.replicate_from(&primary).await;
    let application = App(&primary);
    let provider = connect(&test_target(&primary, overlapping(), &application));
    let issues = provider.check(Requirements::rotation(&overlapping())).await.unwrap();
    assert!(
        matches!(&issues[..], [issue] if issue.severity == IssueSeverity::Notice && issue.message.contains("endpoints")),
        "{issues:?}"
    );
    replica.run("CONFIG SET masteruser app").await;
    let issues = provider.check(Requirements::rotation(&overlapping())).await.unwrap();
    let shared = issues.iter().find(|issue| issue.severity == IssueSeverity::Missing).unwrap();
    assert!(shared.message.contains(&format!("127.0.0.1:{} replicates from", replica.port())), "{issues:?}");
}

#[tokio::test]
async fn replica_that_announces_an_unreachable_address_is_reported_until_declared() {
    let (primary, replica) = tokio::join!(start(), start());
    replica.run(&format!("CONFIG SET replica-announce-port {}", port::free())).await;
    replica.replicate_from(&primary).await;
    let application = App(&primary);
    let mut subject = test_target(&primary, overlapping(), &application);
    let places = connect(&subject).places().await.unwrap();
    let advice = places
        .iter()
        .filter_map(|place| place.unavailable_reason.as_ref())
        .filter(|reason| reason.contains("`endpoints`"));
    assert_eq!((places.len(), advice.count()), (2, 1), "{places:?}");

    subject.params.insert("endpoints", format!("127.0.0.1:{}", replica.port()));
    let places = connect(&subject).places().await.unwrap();
    assert!(places.len() == 2 && places.iter().all(|place| place.unavailable_reason.is_none()), "{places:?}");
}

#[tokio::test]
async fn servers_that_are_declared_by_name_and_report_each_other_by_address_are_found_once() {
    let (primary, replica) = tokio::join!(start(), start());
    replica.replicate_from(&primary).await;
    let application = App(&primary);
    let mut subject = test_target(&primary, overlapping(), &application);
    subject.params.insert("host", "localhost".into());
    subject.params.insert("endpoints", format!("localhost:{}", replica.port()));
    let provider = connect(&subject);
    let places = tokio::time::timeout(TIMEOUT, provider.places()).await.expect("the discovery ends").unwrap();
    assert!(places.len() == 2 && places.iter().all(|place| place.unavailable_reason.is_none()), "{places:?}");
}

#[tokio::test]
async fn users_that_differ_at_an_undeclared_replica_block_a_planned_rotation() {
    let (primary, replica) = tokio::join!(start(), start());
    replica.replicate_from(&primary).await;
    let strategy = Strategy::AlternatingUsers { usernames: ["app".into(), "app_b".into()] };
    let provider = connect(&test_target(&primary, strategy.clone(), &App(&primary)));
    let current = login("the_old_password");
    provider.install(&InstallRequest::initial(&current)).await.unwrap();
    let urgent = Requirements::rotation(&strategy);
    for change in ["ACL SETUSER app_b resetkeys", "ACL DELUSER app_b"] {
        replica.run(change).await;
        let fault = provider.preflight(Requirements { current: Some(&current), ..urgent }).await.unwrap_err();
        assert!(fault.message.contains(&format!("127.0.0.1:{}", replica.port())), "{fault}");
        provider.preflight(urgent).await.unwrap();
    }
}
