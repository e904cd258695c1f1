//! Where a login is honoured: the server, those that follow it, and the address that consumers are given.

use std::net::{IpAddr, SocketAddr};

use harness::{
    PgBouncer,
    certificates::{Client, now},
    port,
};
use model::{
    process::attempt::{FailureClass, Step, StepOutcome},
    resource::credential::Strategy,
    time::{Span, Time},
};
use provider_sdk::{IssueSeverity, LoginActivity, Material, Requirements};
use secrecy::SecretString;
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpSocket},
};
use workers::task::{OpenedVersion, RotationContext, StepSubject};

use super::stage::{ADMIN_PASSWORD, Stage, alive, class, note, perform};

#[tokio::test]
async fn what_a_pooler_refuses_is_not_published() {
    let mut stage = Stage::new().await;
    let run = stage.alternating();
    let first = stage.introduced(&run, None, 1).await;
    let second = stage.prepared(&run, Some(&first), 2).await;
    let run = RotationContext { candidate: Some(second), current: Some(first.clone()), ..run };
    note(&stage.perform(Step::Install, &run).await);

    let login = (first.login.principal.as_str(), first.login.password());
    let listed = [login];
    let (listing, asking) =
        tokio::join!(PgBouncer::with_list(&stage.postgres, &listed), PgBouncer::start(&stage.postgres));
    stage.declare("consumer_port", listing.port());
    let refused = stage.perform(Step::Verify, &run).await;
    assert_eq!(class(&refused), FailureClass::RejectedByTarget, "{refused:?}");
    assert!(refused.to_string().contains("where consumers connect"), "{refused}");

    stage.declare("consumer_port", asking.port());
    let StepOutcome::Seen { note, places } = stage.perform(Step::Verify, &run).await else { panic!() };
    assert!(note.contains("where consumers connect"), "{note}");
    assert_eq!(places.len(), 1, "{places:?}");
    // One that nobody reaches from here says nothing of a login.
    stage.declare("consumer_port", port::free());
    assert!(matches!(stage.perform(Step::Verify, &run).await, StepOutcome::Seen { .. }));
}

#[tokio::test]
async fn whoever_opens_sessions_with_an_old_login_is_seen() {
    let stage = Stage::new().await;
    let run = stage.alternating();
    let old = stage.introduced(&run, None, 1).await;
    let _before = stage.session(&old).await;
    let published = Time(u64::try_from(now().as_millis()).unwrap());
    let usage = async || stage.provider().inspector().logins_since(&old.login, published).await.unwrap();
    assert_eq!(usage().await, LoginActivity::Idle, "what was open before may be about to close");
    let session = stage.session(&old).await;
    session.batch_execute("SET application_name = 'shop'").await.unwrap();
    assert_eq!(usage().await, LoginActivity::Active("1 session of shop from 127.0.0.1".into()));
}

#[tokio::test]
async fn a_standby_that_nobody_declared_is_named_and_its_sessions_are_cut_where_it_shows_who_it_is() {
    let mut stage = Stage::new().await;
    let held = stage.introduced(&stage.single(), None, 1).await;
    let certificate = stage.speak_tls("127.0.0.1").await;
    // As from a machine of its own, with the port that both have there.
    let there = IpAddr::from([127, 0, 0, 2]);
    stage.rule("host replication all 127.0.0.2/32 scram-sha-256").await;
    let way = way_from(there, stage.postgres.address()).await;
    let standby = stage.postgres.follow_at((there, stage.postgres.port()).into(), way).await;
    let (name, password) = (&held.login.principal, held.login.password());
    let session = standby.client(name, password, "postgres").await.unwrap();
    let ending = RotationContext { retiring: vec![held.clone()], ..stage.single() };

    let told = stage.perform(Step::Sever, &ending).await.to_string();
    assert!(told.contains("sessions there are not terminated: 127.0.0.2"), "{told}");
    assert!(alive(&session).await);
    let places = stage.provider().places().await.unwrap();
    let named: Vec<_> = places.iter().map(|place| (place.name.as_str(), place.hindrance.is_some())).collect();
    assert_eq!(named, [(stage.proxy.address().to_string().as_str(), false), ("127.0.0.2", true)]);

    stage.declare("port", stage.postgres.port());
    stage.declare("tls", "verify");
    stage.declare("ca_file", certificate.display());
    // Its certificate is for another address: whoever answers there is shown nothing.
    let told = stage.perform(Step::Sever, &ending).await.to_string();
    assert!(told.contains("not at 127.0.0.2:"), "{told}");
    assert!(alive(&session).await);

    stage.declare("tls", "disable");
    stage.target.params.remove("ca_file");
    stage.declare("standbys", "127.0.0.2");
    let told = stage.perform(Step::Sever, &ending).await.to_string();
    assert!(told.contains("1 session cut") && !told.contains("not terminated"), "{told}");
    assert!(!alive(&session).await);
}

/// A way to a server on which it sees `from` as the address of its client.
async fn way_from(from: IpAddr, server: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind((from, 0).into()).unwrap();
            let Ok(mut there) = socket.connect(server).await else { continue };
            tokio::spawn(async move { copy_bidirectional(&mut client, &mut there).await });
        }
    });
    address
}

#[tokio::test]
async fn what_would_go_wrong_later_is_found_before_anything_changes() {
    let stage = Stage::new().await;
    let admin = stage.postgres.admin().await;
    let held = stage.introduced(&stage.single(), None, 1).await;
    let single = Strategy::SingleUser { username: "app".into() };
    let check = async || {
        let wanted = Requirements {
            current: Some(&held.login),
            lifetime: Some(Span::days(90)),
            ..Requirements::rotation(&single)
        };
        let found = stage.provider().check(wanted).await.unwrap();
        found.into_iter().map(|one| (one.severity, one.message)).collect::<Vec<_>>()
    };
    assert!(check().await.is_empty());
    let stored = "SELECT rolpassword FROM pg_authid WHERE rolname = 'app'";
    let password = async || -> String { admin.query_one(stored, &[]).await.unwrap().get(0) };
    let before = password().await;

    admin.batch_execute("ALTER ROLE app VALID UNTIL 'tomorrow'").await.unwrap();
    let found = check().await;
    assert!(
        matches!(&found[..], [(IssueSeverity::Notice, what)] if what.contains("may be before its next rotation")),
        "{found:?}"
    );
    admin.batch_execute("ALTER ROLE app VALID UNTIL 'infinity' REPLICATION").await.unwrap();
    admin.batch_execute("ALTER ROLE revolve SUPERUSER").await.unwrap();
    assert!(check().await.is_empty());
    assert_eq!(password().await, before, "it was tried, and taken back");

    let _standby = stage.postgres.follow_as(&held.login.principal, held.login.password()).await;
    let found = check().await;
    assert!(
        matches!(&found[..], [(IssueSeverity::Refused, what), ..] if what.contains("lock it out")),
        "{found:?}"
    );
    let candidate = OpenedVersion { number: 2, ..held.clone() };
    let run = RotationContext { candidate: Some(candidate), current: Some(held), ..stage.single() };
    assert_eq!(class(&stage.perform(Step::Install, &run).await), FailureClass::RejectedByTarget);
}

#[tokio::test]
async fn a_server_that_asks_for_a_certificate_is_shown_one() {
    let mut stage = Stage::new().await;
    let first = stage.introduced(&stage.single(), None, 1).await;
    let run = RotationContext { candidate: Some(first), ..stage.single() };
    let certificate = stage.speak_tls("127.0.0.1").await;
    let own = Client::named("revolve");
    stage.trust(&own).await;
    stage.rule("hostssl all all 127.0.0.1/32 scram-sha-256 clientcert=verify-ca").await;
    stage.rule("hostssl all revolve 127.0.0.1/32 scram-sha-256 clientcert=verify-full").await;
    stage.declare("ca_file", certificate.display());

    let verified = async |access: Material, tls: &str| {
        let mut task = stage.task(Step::Verify, StepSubject::Rotation(run.clone()));
        task.access = Some(access);
        task.target.params.insert("tls".to_owned(), tls.to_owned());
        if tls == "require" {
            task.target.params.remove("ca_file");
        }
        let verified = perform(&task).await;
        task.step = Step::Install;
        (verified, perform(&task).await)
    };
    let (without, _) = verified(SecretString::from(ADMIN_PASSWORD).into(), "verify").await;
    assert!(!matches!(without, StepOutcome::Done { .. }), "{without:?}");
    let access = own.access(ADMIN_PASSWORD);
    for tls in ["verify", "require"] {
        let (login, administration) = verified(access.clone(), tls).await;
        note(&login);
        note(&administration);
    }
    stage.rule("hostssl all app 127.0.0.1/32 scram-sha-256 clientcert=verify-full").await;
    let (foreign, _) = verified(access, "verify").await;
    assert!(foreign.to_string().contains("verify-ca"), "{foreign}");
}
