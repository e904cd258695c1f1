//! Redis with several servers, each with users of its own: a replica, a cluster, Sentinel.

use async_trait::async_trait;
use harness::{Redis, eventually, port, redis::Sentinel};
use provider_conformance::{BoxError, ServerOutage};
use provider_sdk::{InstallRequest, IssueSeverity, Probe, Requirements, RetireRequest};
use tokio::{runtime::Handle, sync::Mutex, task::block_in_place};

use super::{App, connect, examined, login, may, overlapping, prepare};

const WITHIN: std::time::Duration = std::time::Duration::from_secs(60);

/// A server that is killed, and started again with what is in its files.
struct Away<'a> {
    server: Mutex<Redis>,
    /// What it shares its data with.
    other: Option<&'a Redis>,
    /// Whether the other one takes its place.
    is_replaced: bool,
}

#[async_trait(?Send)]
impl ServerOutage for Away<'_> {
    async fn begin(&self) -> Result<(), BoxError> {
        block_in_place(|| Handle::current().block_on(self.kill()));
        Ok(())
    }

    async fn end(&self) -> Result<(), BoxError> {
        block_in_place(|| Handle::current().block_on(self.bring_back()));
        Ok(())
    }
}

impl Away<'_> {
    async fn kill(&self) {
        self.server.lock().await.kill();
        if let Some(successor) = self.other.filter(|_| self.is_replaced) {
            eventually("another primary", WITHIN, async || {
                let told = successor.read("INFO replication").await?;
                if told.contains("role:master") { Ok(()) } else { Err(told) }
            })
            .await;
        }
    }

    async fn bring_back(&self) {
        let mut server = self.server.lock().await;
        server.begin().await;
        if let Some(other) = self.other {
            eventually("one that copies the other", WITHIN, async || {
                let told = server.read("INFO replication").await? + &other.read("INFO replication").await?;
                if told.contains("master_link_status:up") { Ok(()) } else { Err(told) }
            })
            .await;
        }
    }
}

async fn start() -> Redis {
    let server = Redis::start("superuser").await;
    prepare(&server).await;
    server
}

/// The replica goes away and comes back.
pub async fn a_replica() {
    let (primary, replica) = tokio::join!(start(), start());
    replica.follow(&primary).await;
    may::holds_at_each(&[&primary, &replica]).await;
    let application = App(&primary);
    let away = Away { server: Mutex::new(replica), other: Some(&primary), is_replaced: false };
    let mut examined = examined(&primary, overlapping(), &application);
    examined.outage = Some(&away);
    examined.pass().await;
}

/// Declared by one master; another one goes away and comes back.
pub async fn a_cluster() {
    let [first, second, third] = Redis::start_cluster("superuser").await;
    for server in [&first, &second, &third] {
        prepare(server).await;
    }
    may::holds_at_each(&[&first, &second, &third]).await;
    let application = App(&second);
    let away = Away { server: Mutex::new(third), other: None, is_replaced: false };
    let mut examined = examined(&first, overlapping(), &application);
    examined.outage = Some(&away);
    examined.pass().await;
}

/// Declared by the replica, which takes the place of its primary. Sentinel knows the primary while it is away.
pub async fn sentinel() {
    let (primary, replica) = tokio::join!(start(), start());
    replica.follow(&primary).await;
    let sentinel = Sentinel::start(&primary, &[&replica]).await;
    let application = App(&replica);
    let away = Away { server: Mutex::new(primary), other: Some(&replica), is_replaced: true };
    let mut examined = examined(&replica, overlapping(), &application);
    examined.params.insert("sentinels", format!("127.0.0.1:{}", sentinel.port()));
    examined.outage = Some(&away);
    examined.pass().await;
}

#[tokio::test]
async fn a_login_ends_at_every_redis_that_answers_and_later_at_the_others() {
    let (first, mut second) = tokio::join!(start(), start());
    let application = App(&first);
    let mut examined = examined(&first, overlapping(), &application);
    examined.params.insert("endpoints", format!("127.0.0.1:{}", second.port()));
    let provider = connect(&examined);
    let [old, new, newest] = ["the_old_password", "the_new_password", "the_newest_password"].map(login);
    provider.install(&InstallRequest::initial(&old)).await.unwrap();
    let mut sessions =
        [first.open("app", old.password()).await.unwrap(), second.open("app", old.password()).await.unwrap()];
    provider.install(&InstallRequest { current: Some(&old), ..InstallRequest::initial(&new) }).await.unwrap();
    let ending = RetireRequest { login: &old, survivor: Some(&new) };
    provider.retire(&ending).await.unwrap();
    assert_eq!(provider.sever(&ending).await.unwrap().count, 2);
    for session in &mut sessions {
        assert!(session.ask("SET app:key 1").await.is_err());
    }
    let seen = provider.probe_everywhere(&old).await;
    assert!(seen.len() == 2 && seen.iter().all(|(_, probe)| matches!(probe, Probe::Refused(_))), "{seen:?}");

    // While one is away nothing is changed, unless nobody has a login.
    second.kill();
    let ordinary = InstallRequest { current: Some(&new), ..InstallRequest::initial(&newest) };
    provider.install(&ordinary).await.unwrap_err();
    assert_eq!(
        connect(&examined).places().await.unwrap().iter().filter(|it| it.hindrance.is_some()).count(),
        1
    );
    let leaked = RetireRequest { login: &new, survivor: None };
    provider.retire(&leaked).await.unwrap();
    assert_eq!(provider.sever(&leaked).await.unwrap().missed.len(), 1);
    provider.install(&InstallRequest { is_urgent: true, ..InstallRequest::initial(&newest) }).await.unwrap();
    let places = provider.verify(&newest).await.unwrap().places;
    assert!(matches!(&places[..], [(_, Probe::Live), (_, Probe::Unknown(_))]), "{places:?}");

    // It comes back with what it had, and learns of both.
    second.begin().await;
    assert!(matches!(provider.probe(&newest).await, Probe::Refused(_)));
    provider.retire(&RetireRequest { login: &new, survivor: Some(&newest) }).await.unwrap();
    assert_eq!(provider.probe(&newest).await, Probe::Live);
    // Whoever uses the new one elsewhere is left alone.
    let mut session = first.open("app", newest.password()).await.unwrap();
    let ending = RetireRequest { login: &new, survivor: Some(&newest) };
    provider.sever_at(&ending, &[format!("127.0.0.1:{}", second.port())]).await.unwrap();
    session.ask("SET app:key 1").await.unwrap();
    let seen = provider.probe_everywhere(&new).await;
    assert!(seen.len() == 2 && seen.iter().all(|(_, probe)| matches!(probe, Probe::Refused(_))), "{seen:?}");
}

#[tokio::test]
async fn the_login_by_which_a_replica_follows_is_not_rotated() {
    let (primary, replica) = tokio::join!(start(), start());
    replica.follow(&primary).await;
    let application = App(&primary);
    let provider = connect(&examined(&primary, overlapping(), &application));
    let found = provider.check(Requirements::rotation(&overlapping())).await.unwrap();
    assert!(
        matches!(&found[..], [one] if one.severity == IssueSeverity::Notice && one.message.contains("endpoints")),
        "{found:?}"
    );
    replica.run("CONFIG SET masteruser app").await;
    let found = provider.check(Requirements::rotation(&overlapping())).await.unwrap();
    let shared = found.iter().find(|one| one.severity == IssueSeverity::Missing).unwrap();
    assert!(shared.message.contains(&format!("127.0.0.1:{} replicates from", replica.port())), "{found:?}");
}

#[tokio::test]
async fn a_replica_that_announces_an_address_of_its_own_network_is_named_until_it_is_declared() {
    let (primary, replica) = tokio::join!(start(), start());
    replica.run(&format!("CONFIG SET replica-announce-port {}", port::free())).await;
    replica.follow(&primary).await;
    let application = App(&primary);
    let mut examined = examined(&primary, overlapping(), &application);
    let places = connect(&examined).places().await.unwrap();
    let advice =
        places.iter().filter_map(|place| place.hindrance.as_ref()).filter(|why| why.contains("`endpoints`"));
    assert_eq!((places.len(), advice.count()), (2, 1), "{places:?}");

    examined.params.insert("endpoints", format!("127.0.0.1:{}", replica.port()));
    let places = connect(&examined).places().await.unwrap();
    assert!(places.len() == 2 && places.iter().all(|place| place.hindrance.is_none()), "{places:?}");
}
