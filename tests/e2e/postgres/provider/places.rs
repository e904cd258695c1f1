//! Tests the places where a login works: the server, its standbys, and the address that consumers are given.

use std::net::{IpAddr, SocketAddr};

use harness::{
    PgBouncer,
    certificates::{Client, now},
    port,
};
use model::{
    process::attempt::{FailureClass, PlaceStatus, Step, StepOutcome},
    resource::credential::Strategy,
    time::{Span, Time},
};
use provider_sdk::{IssueSeverity, Login, LoginActivity, Material, Probe, Requirements};
use secrecy::SecretString;
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpSocket},
};
use workers::task::{OpenedVersion, RotationContext, StepSubject};

use super::stage::{
    ADMIN_PASSWORD, ProviderFixture, expect_success, failure_class, is_session_alive, perform,
};

#[tokio::test]
async fn login_refused_by_a_pooler_is_not_published() {
    let mut stage = ProviderFixture::new().await;
    let run = stage.alternating_rotation();
    let first = stage.publish_version(&run, None, 1).await;
    let second = stage.prepare_version(&run, Some(&first), 2).await;
    let run = RotationContext { candidate: Some(second), current: Some(first.clone()), ..run };
    expect_success(&stage.perform(Step::Install, &run).await);

    let login = (first.login.principal.as_str(), first.login.password());
    let listed = [login];
    let (list_pooler, query_pooler) = tokio::join!(
        PgBouncer::start_with_auth_file(&stage.postgres, &listed),
        PgBouncer::start(&stage.postgres)
    );
    stage.set_param("consumer_port", list_pooler.port());
    let refused = stage.perform(Step::Verify, &run).await;
    assert_eq!(failure_class(&refused), FailureClass::RejectedByTarget, "{refused:?}");
    assert!(refused.to_string().contains("where consumers connect"), "{refused}");

    stage.set_param("consumer_port", query_pooler.port());
    let StepOutcome::Observed { note, places, .. } = stage.perform(Step::Verify, &run).await else {
        panic!()
    };
    assert!(note.contains("where consumers connect"), "{note}");
    assert_eq!(places.len(), 1, "{places:?}");
    // A consumer address that Revolve cannot reach says nothing about the login.
    stage.set_param("consumer_port", port::free());
    assert!(matches!(stage.perform(Step::Verify, &run).await, StepOutcome::Observed { .. }));
}

#[tokio::test]
async fn retired_login_that_works_at_a_pooler_stays_pending() {
    let mut stage = ProviderFixture::new().await;
    let run = stage.alternating_rotation();
    let old = stage.publish_version(&run, None, 1).await;
    let new = stage.publish_version(&run, Some(&old), 2).await;
    let listed = [(old.login.principal.as_str(), old.login.password())];
    let pooler = PgBouncer::start_with_auth_file(&stage.postgres, &listed).await;
    stage.set_param("consumer_port", pooler.port());
    // Leaves a server connection in the pool, which outlives the password.
    assert!(stage.provider().probe_for_consumers(&old.login).await.unwrap().1.is_accepted());
    let run = RotationContext { retiring: vec![old], survivor: Some(new), ..run };
    expect_success(&stage.perform(Step::Retire, &run).await);
    let outcome = stage.perform(Step::ProveRefused, &run).await;
    let StepOutcome::Observed { places, .. } = outcome else { panic!("{outcome:?}") };
    let found: Vec<_> = places.iter().map(|place| place.observation.found).collect();
    assert_eq!(found, [PlaceStatus::Refused, PlaceStatus::NotReached], "{places:?}");
    let closed = stage.perform(Step::Sever, &run).await;
    assert!(expect_success(&closed).contains("its open connections may still work"), "{closed:?}");

    assert!(matches!(&closed, StepOutcome::Observed { places, .. } if places.is_empty()), "{closed:?}");
    let closed_port = port::free();
    stage.set_param("consumer_port", closed_port);
    let planned = stage.perform(Step::ProveRefused, &run).await.to_string();
    assert!(planned.contains("could not be tried") && !planned.contains("except"), "{planned}");

    // For a revoked version, the pooler's clients and an address that cannot be tested are final exceptions.
    let mut run = run;
    run.proof.revoked = vec![1];
    let StepOutcome::Observed { places, .. } = stage.perform(Step::Sever, &run).await else { panic!() };
    let places = places.into_iter().map(|place| (place.version, vec![place.observation])).collect();
    let proof = stage.perform(Step::ProveRefused, &RotationContext { places, ..run }).await;
    let claim = format!("refused except at 127.0.0.1:{closed_port}, open sessions;");
    assert!(proof.to_string().contains(&claim) && proof.repeat_after().is_none(), "{proof:?}");
}

#[tokio::test]
async fn another_name_for_the_server_does_not_limit_the_proof() {
    let mut stage = ProviderFixture::new().await;
    let mut run = stage.alternating_rotation();
    let old = stage.publish_version(&run, None, 1).await;
    (run.retiring, run.proof.revoked) = (vec![old], vec![1]);
    stage.set_param("consumer_host", "localhost");
    let closed = stage.perform(Step::Sever, &run).await;
    assert!(matches!(&closed, StepOutcome::Observed { places, .. } if places.is_empty()), "{closed:?}");
    stage.set_param("consumer_port", port::free());
    let closed = stage.perform(Step::Sever, &run).await;
    assert!(expect_success(&closed).contains("`pooler: none`"), "{closed:?}");
}

#[tokio::test]
async fn connections_left_at_a_declared_pooler_limit_the_proof() {
    let mut stage = ProviderFixture::new().await;
    let run = stage.single_user_rotation();
    let old = stage.publish_version(&run, None, 1).await;
    let new = stage.publish_version(&run, Some(&old), 2).await;
    let pooler = PgBouncer::start_with_auth_file(&stage.postgres, &[("app", "another password")]).await;
    stage.set_param("consumer_port", pooler.port());
    stage.set_param("pooler", "pgbouncer");
    let run = RotationContext { retiring: vec![old], survivor: Some(new), ..run };
    let spared = stage.perform(Step::Sever, &run).await;
    assert!(expect_success(&spared).contains("`app` stays in use"), "{spared:?}");

    // The console does not admit Revolve.
    let mut run = RotationContext { survivor: None, ..run };
    let StepOutcome::Observed { places, .. } = stage.perform(Step::Sever, &run).await else { panic!() };
    run.places.insert(1, places.into_iter().map(|place| place.observation).collect());
    let StepOutcome::Observed { places, .. } = stage.perform(Step::ProveRefused, &run).await else {
        panic!()
    };
    assert!(places.iter().any(|place| place.observation.found == PlaceStatus::NotReached), "{places:?}");
}

#[tokio::test]
async fn new_sessions_with_an_old_login_are_detected() {
    let stage = ProviderFixture::new().await;
    let run = stage.alternating_rotation();
    let old = stage.publish_version(&run, None, 1).await;
    let _before = stage.session(&old).await;
    // Rounded up, because the session may have been opened within the current millisecond.
    let published = Time(u64::try_from(now().as_millis()).unwrap() + 1);
    let usage = async || stage.provider().inspector().logins_since(&old.login, published).await.unwrap();
    assert_eq!(
        usage().await,
        LoginActivity::Idle,
        "a session opened before publication may be about to close"
    );
    let session = stage.session(&old).await;
    session.batch_execute("SET application_name = 'shop'").await.unwrap();
    assert_eq!(usage().await, LoginActivity::Active("1 session of shop from 127.0.0.1".into()));
    // An application can have the same name as Revolve's own sessions.
    session.batch_execute("SET application_name = 'revolve'").await.unwrap();
    session.batch_execute("SELECT now()").await.unwrap();
    assert_eq!(usage().await, LoginActivity::Active("1 session of revolve from 127.0.0.1".into()));
    session.batch_execute("SELECT 1").await.unwrap();
    assert_eq!(usage().await, LoginActivity::Idle, "this is what a test login looks like");
}

#[tokio::test]
async fn a_standby_of_a_discovered_standby_limits_the_proof() {
    let mut stage = ProviderFixture::new().await;
    let certificate = stage.enable_tls("127.0.0.1,127.0.0.2").await;
    let standby_ip = IpAddr::from([127, 0, 0, 2]);
    stage.prepend_hba_rule("host replication all 127.0.0.2/32 scram-sha-256").await;
    let forwarder = start_forwarder(standby_ip, stage.postgres.address()).await;
    let standby =
        stage.postgres.start_standby_at((standby_ip, stage.postgres.port()).into(), forwarder).await;
    let _cascading = standby.start_standby().await;
    for server in [&stage.postgres, &standby] {
        let admin = server.admin().await;
        harness::eventually("a standby to report its progress", super::stage::POLL_TIMEOUT, async || {
            let query = "SELECT FROM pg_stat_replication WHERE replay_lsn IS NOT NULL";
            !admin.query(query, &[]).await.unwrap().is_empty()
        })
        .await;
    }
    stage.set_param("port", stage.postgres.port());
    stage.set_param("tls", "verify");
    stage.set_param("ca_file", certificate.display());
    let hidden = stage.provider().inspector().hidden_sessions().await.unwrap();
    assert!(hidden.as_ref().is_some_and(|it| it.contains("not terminated: 127.0.0.1")), "{hidden:?}");

    // The first standby still refuses a wrong password, but no longer shows the second one.
    let rules = standby.folder().join("data/pg_hba.conf");
    let allowed = std::fs::read_to_string(&rules).unwrap();
    std::fs::write(&rules, format!("host all revolve all reject\n{allowed}")).unwrap();
    standby.admin().await.batch_execute("SELECT pg_reload_conf()").await.unwrap();
    let ended = Login::new("nobody", SecretString::from("ended"));
    harness::eventually("the proof to name its gap", super::stage::POLL_TIMEOUT, async || {
        let probes = stage.provider().probe_everywhere(&ended).await;
        probes.iter().any(|(_, it)| matches!(it, Probe::Untestable(gap) if gap.contains("its own standbys")))
    })
    .await;
}

#[tokio::test]
async fn undeclared_standby_is_reported_and_severed_only_once_trusted() {
    let mut stage = ProviderFixture::new().await;
    let version = stage.publish_version(&stage.single_user_rotation(), None, 1).await;
    let certificate = stage.enable_tls("127.0.0.1").await;
    // Simulates a separate host that uses the same port as the primary.
    let standby_ip = IpAddr::from([127, 0, 0, 2]);
    stage.prepend_hba_rule("host replication all 127.0.0.2/32 scram-sha-256").await;
    let forwarder = start_forwarder(standby_ip, stage.postgres.address()).await;
    let standby =
        stage.postgres.start_standby_at((standby_ip, stage.postgres.port()).into(), forwarder).await;
    let primary = stage.postgres.admin().await;
    harness::eventually("the standby to report its progress", super::stage::POLL_TIMEOUT, async || {
        primary
            .query_opt("SELECT FROM pg_stat_replication WHERE replay_lsn IS NOT NULL", &[])
            .await
            .unwrap()
            .is_some()
    })
    .await;
    let (name, password) = (&version.login.principal, version.login.password());
    let session = standby.client(name, password, "postgres").await.unwrap();
    let retirement = RotationContext { retiring: vec![version.clone()], ..stage.single_user_rotation() };

    assert_use_is_unknown(&stage, &version).await;
    let message = stage.perform(Step::Sever, &retirement).await.to_string();
    assert!(message.contains("sessions there are not terminated: 127.0.0.2"), "{message}");
    assert!(is_session_alive(&session).await);
    let places = stage.provider().places().await.unwrap();
    let named: Vec<_> =
        places.iter().map(|place| (place.name.as_str(), place.unavailable_reason.is_some())).collect();
    assert_eq!(named, [(stage.proxy.address().to_string().as_str(), false), ("127.0.0.2", true)]);
    // Neither a standby that is down nor another address of the primary explains the replication connection.
    for declared in [port::loopback(port::free()), stage.postgres.address()] {
        stage.set_param("standbys", declared);
        assert_use_is_unknown(&stage, &version).await;
    }
    stage.target.params.remove("standbys");

    stage.set_param("port", stage.postgres.port());
    stage.set_param("tls", "verify");
    stage.set_param("ca_file", certificate.display());
    // The standby's certificate is for another address, so it receives no credentials.
    assert_use_is_unknown(&stage, &version).await;
    let message = stage.perform(Step::Sever, &retirement).await.to_string();
    assert!(message.contains("not at 127.0.0.2:"), "{message}");
    assert!(is_session_alive(&session).await);

    stage.set_param("tls", "disable");
    stage.target.params.remove("ca_file");
    stage.set_param("standbys", "127.0.0.2");
    let message = stage.perform(Step::Sever, &retirement).await.to_string();
    assert!(message.contains("1 session closed") && !message.contains("not terminated"), "{message}");
    assert!(!is_session_alive(&session).await);
}

#[tokio::test]
async fn an_inactive_replication_slot_limits_the_proof_unless_a_declared_standby_is_down() {
    let mut stage = ProviderFixture::new().await;
    let version = stage.publish_version(&stage.single_user_rotation(), None, 1).await;
    let slot = "SELECT pg_create_physical_replication_slot('reports')";
    stage.postgres.admin().await.batch_execute(slot).await.unwrap();
    let activity = stage.provider().inspector().logins_since(&version.login, Time::MAX).await;
    assert!(activity.is_ok(), "an abandoned slot must not hold up rotations: {activity:?}");
    let retirement = RotationContext { retiring: vec![version], ..stage.single_user_rotation() };
    expect_success(&stage.perform(Step::Retire, &retirement).await);
    for step in [Step::Sever, Step::ProveRefused] {
        let outcome = stage.perform(step, &retirement).await;
        assert!(expect_success(&outcome).contains("`reports`"), "{outcome:?}");
    }
    stage.set_param("standbys", port::loopback(port::free()));
    assert_eq!(stage.provider().inspector().hidden_sessions().await.unwrap(), None);
}

#[tokio::test]
async fn an_undeclared_standby_of_a_standby_limits_the_proof() {
    let mut stage = ProviderFixture::new().await;
    let standby = stage.postgres.start_standby().await;
    let _cascading = standby.start_standby().await;
    stage.set_param("standbys", standby.address());
    harness::eventually("the second standby to be named", super::stage::POLL_TIMEOUT, async || {
        stage.provider().inspector().hidden_sessions().await.unwrap().is_some()
    })
    .await;
}

async fn assert_use_is_unknown(stage: &ProviderFixture, version: &OpenedVersion) {
    let fault = stage.provider().inspector().logins_since(&version.login, Time::MAX).await.unwrap_err();
    assert!(fault.message.contains("127.0.0.2") && fault.message.contains("`standbys`"), "{fault}");
    assert_ne!(fault.class, FailureClass::Unreachable, "an outage would not hold the old login");
}

/// Starts a TCP forwarder through which the server sees `from` as the client's address.
async fn start_forwarder(from: IpAddr, server: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind((from, 0).into()).unwrap();
            let Ok(mut upstream) = socket.connect(server).await else { continue };
            tokio::spawn(async move { copy_bidirectional(&mut client, &mut upstream).await });
        }
    });
    address
}

#[tokio::test]
async fn preflight_check_finds_later_problems_without_changing_anything() {
    let stage = ProviderFixture::new().await;
    let admin = stage.postgres.admin().await;
    let version = stage.publish_version(&stage.single_user_rotation(), None, 1).await;
    let single = Strategy::SingleUser { username: "app".into() };
    let check = async || {
        let requirements = Requirements {
            current: Some(&version.login),
            lifetime: Some(Span::days(90)),
            ..Requirements::rotation(&single)
        };
        let found = stage.provider().check(requirements).await.unwrap();
        found.into_iter().map(|one| (one.severity, one.message)).collect::<Vec<_>>()
    };
    assert!(check().await.is_empty());
    let stored = "SELECT rolpassword FROM pg_authid WHERE rolname = 'app'";
    let password = async || -> String { admin.query_one(stored, &[]).await.unwrap().get(0) };
    let before = password().await;

    admin.batch_execute("ALTER ROLE app VALID UNTIL 'tomorrow'").await.unwrap();
    let found = check().await;
    assert!(
        matches!(&found[..], [(IssueSeverity::Notice, text)] if text.contains("may be before its next rotation")),
        "{found:?}"
    );
    admin.batch_execute("ALTER ROLE app VALID UNTIL 'infinity' REPLICATION").await.unwrap();
    admin.batch_execute("ALTER ROLE revolve SUPERUSER").await.unwrap();
    assert!(check().await.is_empty());
    assert_eq!(password().await, before, "the trial change was rolled back");

    let _standby = stage.postgres.start_standby_as(&version.login.principal, version.login.password()).await;
    let found = check().await;
    assert!(
        matches!(&found[..], [(IssueSeverity::Refused, text), ..] if text.contains("lock it out")),
        "{found:?}"
    );
    let candidate = OpenedVersion { number: 2, ..version.clone() };
    let run = RotationContext {
        candidate: Some(candidate),
        current: Some(version),
        ..stage.single_user_rotation()
    };
    assert_eq!(failure_class(&stage.perform(Step::Install, &run).await), FailureClass::RejectedByTarget);
}

#[tokio::test]
async fn a_server_that_asks_for_a_certificate_is_shown_one() {
    let mut stage = ProviderFixture::new().await;
    let first = stage.publish_version(&stage.single_user_rotation(), None, 1).await;
    let run = RotationContext { candidate: Some(first), ..stage.single_user_rotation() };
    let certificate = stage.enable_tls("127.0.0.1").await;
    let own = Client::named("revolve");
    stage.trust_client_ca(&own).await;
    stage.prepend_hba_rule("hostssl all all 127.0.0.1/32 scram-sha-256 clientcert=verify-ca").await;
    stage.prepend_hba_rule("hostssl all revolve 127.0.0.1/32 scram-sha-256 clientcert=verify-full").await;
    stage.set_param("ca_file", certificate.display());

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
    let access = own.admin_secrets(ADMIN_PASSWORD);
    for tls in ["verify", "require"] {
        let (login, administration) = verified(access.clone(), tls).await;
        expect_success(&login);
        expect_success(&administration);
    }
    stage.prepend_hba_rule("hostssl all app 127.0.0.1/32 scram-sha-256 clientcert=verify-full").await;
    let (foreign, _) = verified(access, "verify").await;
    assert!(foreign.to_string().contains("verify-ca"), "{foreign}");
}
