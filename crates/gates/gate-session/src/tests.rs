use std::time::Duration;

use api::v1::{
    self,
    EventKind::{CredentialRestored, CredentialRevoked, CredentialRotated, HoldLifted},
};
use futures::FutureExt as _;
use gate_policy::{GateRequest, RefusalCause};
use secrecy::ExposeSecret as _;

use crate::{
    CallerProof, CallerSession, TaskLimits, UpstreamLogin, VerifyLoginError,
    config::ListenerConfig,
    feed::{PendingAcks, is_final_refusal},
    review::ReviewLoop,
    testing::{CREDENTIAL, IDENTITY, TestGate, event, listener, review, secret},
};

const GET: GateRequest<'static> = GateRequest::Http { method: "GET", path: "/" };

async fn login(session: &CallerSession) -> UpstreamLogin {
    session.login().await.unwrap().unwrap()
}

/// Acknowledges all enforced revisions, and returns their ranges.
fn acknowledge_all(pending: &mut PendingAcks, fixture: &TestGate) -> Vec<(u64, u64)> {
    let next = || {
        pending.next_enforced_range(&fixture.gate).inspect(|revisions| pending.mark_acknowledged(revisions))
    };
    std::iter::from_fn(next).map(|revisions| revisions.into_inner()).collect()
}

#[tokio::test]
async fn a_rotation_is_acknowledged_once_the_last_old_login_is_dropped_and_blocks_no_other_event() {
    let (fixture, mut pending) = (TestGate::ready(listener()).await, PendingAcks::default());
    let session = fixture.admit().await.unwrap();
    let old = login(&session).await;
    let other = |revision| v1::Event { credential: "other".into(), ..event(revision, CredentialRevoked, 1) };
    for event in [other(2), event(5, CredentialRotated, 2), other(6), other(9)] {
        pending.apply_event(&fixture.gate, &event);
    }
    assert_eq!(acknowledge_all(&mut pending, &fixture), [(1, 2), (6, 9)]);
    assert!(!old.is_superseded(), "the newer version has not been fetched yet");

    fixture.complete_fetch(2).await;
    let (new, clone) = (login(&session).await, old.clone());
    assert_eq!((old.is_superseded(), new.username()), (true, "app_2"));
    assert!(old.ended().now_or_never().is_none());
    drop(old);
    assert_eq!(acknowledge_all(&mut pending, &fixture), []);
    drop(clone);
    assert_eq!(acknowledge_all(&mut pending, &fixture), [(3, 5)]);
}

#[tokio::test]
async fn events_received_during_an_acknowledgement_stay_pending() {
    let (fixture, mut pending) = (TestGate::ready(listener()).await, PendingAcks::default());
    pending.apply_event(&fixture.gate, &event(1, CredentialRevoked, 7));
    let sent = pending.next_enforced_range(&fixture.gate).unwrap();
    pending.apply_event(&fixture.gate, &v1::Event { revision: 2, ..Default::default() });
    pending.mark_acknowledged(&sent);
    assert_eq!(acknowledge_all(&mut pending, &fixture), [(2, 2)]);
}

#[tokio::test]
async fn a_hold_ends_logins_at_once_and_a_stale_fetch_does_not_restore_them() {
    let (fixture, mut pending) = (TestGate::ready(listener()).await, PendingAcks::default());
    let (session, credential) = (fixture.admit().await.unwrap(), fixture.gate.credential(CREDENTIAL));
    let held_login = login(&session).await;
    credential.invalidate();
    let generation = credential.wait_until_stale().await;
    let hold = v1::Event {
        revocation: "rev-3".into(),
        reason_code: "hold".into(),
        ..event(1, CredentialRevoked, 1)
    };
    pending.apply_event(&fixture.gate, &hold);
    assert_eq!(
        held_login.ended().now_or_never().unwrap().message,
        "version 1 of `orders-db` is on hold (rev-3)"
    );
    credential.accept_version(generation, secret(1));
    let refusal = credential.acquire_login(session.caller(), None, Duration::ZERO).await.unwrap_err();
    assert!(refusal.message.contains("on hold"), "{refusal}");
    assert_eq!(acknowledge_all(&mut pending, &fixture), []);
    drop(held_login);
    assert_eq!(acknowledge_all(&mut pending, &fixture), [(1, 1)]);

    pending.apply_event(&fixture.gate, &event(2, HoldLifted, 1));
    assert_eq!(acknowledge_all(&mut pending, &fixture), []);
    fixture.complete_fetch(1).await;
    assert!(login(&session).await.ended().now_or_never().is_none());
    assert_eq!(acknowledge_all(&mut pending, &fixture), [(2, 2)]);
}

#[tokio::test]
async fn a_rotation_that_is_rolled_back_leaves_the_old_version_in_use() {
    let (fixture, mut pending) = (TestGate::ready(listener()).await, PendingAcks::default());
    let session = fixture.admit().await.unwrap();
    let first = login(&session).await;
    pending.apply_event(&fixture.gate, &event(1, CredentialRotated, 2));
    fixture.complete_fetch(2).await;
    let second = login(&session).await;
    pending.apply_event(&fixture.gate, &event(2, CredentialRevoked, 2));
    pending.apply_event(&fixture.gate, &event(3, CredentialRestored, 1));
    fixture.complete_fetch(1).await;
    assert!(second.ended().now_or_never().is_some() && first.ended().now_or_never().is_none());
    assert_eq!(login(&session).await.username(), "app_1");
    drop((first, second));
    assert_eq!(acknowledge_all(&mut pending, &fixture), [(1, 3)]);
}

#[tokio::test]
async fn a_snapshot_ends_unlisted_versions_and_is_acknowledged_once_all_have_moved() {
    let (fixture, mut pending) = (TestGate::ready(listener()).await, PendingAcks::default());
    let session = fixture.admit().await.unwrap();
    let first = login(&session).await;
    pending.apply_event(&fixture.gate, &event(1, CredentialRotated, 2));
    fixture.complete_fetch(2).await;
    let second = login(&session).await;
    let listed_version = |version, state: &str| v1::VersionStanding {
        credential: CREDENTIAL.into(),
        version,
        state: state.into(),
    };
    pending.apply_snapshot(
        &fixture.gate,
        &v1::Snapshot {
            revision: 90,
            versions: vec![listed_version(2, "tainted"), listed_version(3, "active")],
        },
    );
    assert!(first.ended().now_or_never().is_some() && second.ended().now_or_never().is_none());
    drop(first);
    fixture.complete_fetch(3).await;
    assert_eq!(acknowledge_all(&mut pending, &fixture), [(1, 1)]);
    drop(second);
    assert_eq!(acknowledge_all(&mut pending, &fixture), [(2, 90)]);
}

#[tokio::test]
async fn a_version_newer_than_a_snapshot_ends_only_with_the_result_of_a_later_fetch() {
    let (fixture, mut pending) = (TestGate::ready(listener()).await, PendingAcks::default());
    let session = fixture.admit().await.unwrap();
    let (held, credential) = (login(&session).await, fixture.gate.credential(CREDENTIAL));
    pending.apply_snapshot(&fixture.gate, &v1::Snapshot { revision: 1, versions: Vec::new() });
    let generation = credential.wait_until_stale().await;
    credential.end_unlisted_version(generation - 1);
    assert!(credential.has_login() && held.ended().now_or_never().is_none());
    assert_eq!(acknowledge_all(&mut pending, &fixture), []);
    credential.end_unlisted_version(generation);
    assert!(!credential.has_login() && held.ended().now_or_never().is_some());
}

#[tokio::test]
async fn a_credential_that_the_gate_is_not_meant_to_read_does_not_block_a_snapshot() {
    for (code, is_subscribed, expected) in [
        ("no_secret", true, vec![(1, 9)]),
        ("consumer_suspended", true, vec![(1, 9)]),
        ("permission_denied", false, vec![(1, 9)]),
        ("permission_denied", true, vec![]),
        ("key_unavailable", true, vec![]),
    ] {
        let (fixture, mut pending) = (TestGate::new(listener()), PendingAcks::default());
        let (gate, credential) = (&fixture.gate, fixture.gate.credential(CREDENTIAL));
        let credentials = if is_subscribed { review().credentials } else { Vec::new() };
        fixture.apply_review(v1::ReviewResponse { credentials, ..review() }).await;
        pending.apply_snapshot(gate, &v1::Snapshot { revision: 9, versions: Vec::new() });
        let generation = credential.wait_until_stale().await;
        credential.record_fetch_failure(generation, code, is_final_refusal(gate, CREDENTIAL, code));
        assert_eq!(acknowledge_all(&mut pending, &fixture), expected, "{code}, subscribed: {is_subscribed}");
    }
}

/// Starts the gate from a snapshot at revision 9, which lists `versions`. Revision 5 has published version 2.
async fn start_during_rotation(fixture: &TestGate, versions: &[(u32, &str)]) -> PendingAcks {
    let rotation = v1::GateRotation { credential: CREDENTIAL.into(), new_version: 2 };
    fixture.apply_review(v1::ReviewResponse { rotations: [(5, rotation)].into(), ..review() }).await;
    let versions = versions.iter().map(|&(version, state)| v1::VersionStanding {
        credential: CREDENTIAL.into(),
        version,
        state: state.into(),
    });
    let mut pending = PendingAcks::default();
    pending.apply_snapshot(&fixture.gate, &v1::Snapshot { revision: 9, versions: versions.collect() });
    fixture.complete_fetch(2).await;
    pending
}

#[tokio::test]
async fn after_a_snapshot_a_failing_upstream_neither_fails_nor_blocks_another_credentials_rotation() {
    let fixture = TestGate::with_credentials(listener(), &[CREDENTIAL, "other"]);
    let mut pending = start_during_rotation(&fixture, &[(1, "tainted"), (2, "active")]).await;
    let other = fixture.gate.credential("other");
    let generation = other.wait_until_stale().await;
    let failure = VerifyLoginError { message: "down".into(), works_elsewhere: false };
    other.reject_version(generation, failure, Some(secret(1)));
    let later = tokio::time::Instant::now() + Duration::from_secs(1);
    for expected in [6..=9, 1..=4] {
        let (revisions, detail) = pending.unreported_failure(&fixture.gate, later).unwrap();
        assert_eq!(revisions, expected);
        pending.mark_reported(&revisions, detail);
    }
    assert_eq!(pending.unreported_failure(&fixture.gate, later), None);
    assert_eq!(acknowledge_all(&mut pending, &fixture), [(5, 5)]);
    other.accept_version(generation, secret(1));
    assert_eq!(acknowledge_all(&mut pending, &fixture), [(1, 4), (6, 9)]);
}

#[tokio::test]
async fn after_a_snapshot_a_revocation_waits_only_for_its_own_credential() {
    let fixture = TestGate::with_credentials(listener(), &[CREDENTIAL, "other"]);
    let (gate, mut pending) = (&fixture.gate, PendingAcks::default());
    pending.apply_snapshot(gate, &v1::Snapshot { revision: 9, versions: Vec::new() });
    let events = [(1, ""), (4, CREDENTIAL), (6, "other"), (9, CREDENTIAL)];
    let outstanding_events = events.map(|(revision, name)| (revision, name.to_owned())).into();
    fixture.apply_review(v1::ReviewResponse { outstanding_events, ..review() }).await;
    assert_eq!(acknowledge_all(&mut pending, &fixture), [(1, 1)], "a grant's event waits for no credential");

    fixture.complete_fetch(2).await;
    assert_eq!(acknowledge_all(&mut pending, &fixture), [(4, 4), (9, 9)]);
    let other = gate.credential("other");
    other.accept_version(other.wait_until_stale().await, secret(1));
    assert_eq!(acknowledge_all(&mut pending, &fixture), [(2, 3), (5, 8)]);
}

#[tokio::test]
async fn after_a_snapshot_a_refusal_of_the_new_key_is_reported_while_the_old_key_works() {
    let listed = [(1, "tainted"), (2, "active")];
    for (versions, expected) in [(&listed[..], Some(5..=5)), (&listed[1..], None)] {
        let fixture = TestGate::new(listener());
        let (gate, mut pending) = (&fixture.gate, start_during_rotation(&fixture, versions).await);
        assert_eq!(acknowledge_all(&mut pending, &fixture), [(1, 9)]);

        let new = login(&fixture.admit().await.unwrap()).await;
        new.record_response(401);
        assert_eq!(pending.next_enforced_range(gate), None);
        let failure = pending.unreported_failure(gate, tokio::time::Instant::now() + Duration::from_secs(1));
        assert_eq!(failure.map(|(revisions, _)| revisions), expected);
        new.record_response(200);
        assert_eq!(pending.next_enforced_range(gate), expected);
    }
}

#[tokio::test]
async fn a_refused_login_is_followed_by_the_next_version_once_that_is_published() {
    let fixture = TestGate::ready(listener()).await;
    let session = fixture.admit().await.unwrap();
    let refused = login(&session).await;
    let mut next = Box::pin(session.wait_for_newer_login(&refused));
    assert!((&mut next).now_or_never().is_none());
    PendingAcks::default().apply_event(&fixture.gate, &event(1, CredentialRotated, 2));
    fixture.complete_fetch(2).await;
    assert_eq!(next.await.unwrap().username(), "app_2");
}

#[tokio::test]
async fn a_login_fills_templates_and_shows_no_secret() {
    let fixture = TestGate::ready(listener()).await;
    let login = login(&fixture.admit().await.unwrap()).await;
    let filled =
        login.fill_template("{{username}} {{password|url}} {{ password | json }} {{basic}}").unwrap();
    assert_eq!(filled.expose_secret(), r#"app_1 p%40ss%20%221%22 "p@ss \"1\"" YXBwXzE6cEBzcyAiMSI="#);
    let refusal = login.fill_template("{{password}}{{pasword}}").unwrap_err();
    assert!(refusal.message.ends_with("no field `pasword`; it has username, password"), "{refusal}");
    assert!(!format!("{login:?}").contains("p@ss"));
}

#[tokio::test]
async fn no_caller_is_admitted_before_the_first_review() {
    let fixture = TestGate::new(listener());
    let mut admission = Box::pin(fixture.admit());
    assert!((&mut admission).now_or_never().is_none());
    assert!(fixture.gate.check_cluster_contact(&listener()).is_err());
    fixture.apply_review(review()).await;
    let caller = admission.await.unwrap().caller().clone();
    assert_eq!((&*caller.identity, &*caller.task, &*caller.proof), (IDENTITY, "orders", "password"));
    let token =
        fixture.listener.admit(CallerProof::Token("old".into()), "", caller.address, Duration::ZERO).await;
    assert_eq!(token.unwrap_err().cause, RefusalCause::Unauthenticated);
}

#[tokio::test]
async fn callers_share_a_session_which_lingers_unless_it_is_closed() {
    let fixture = TestGate::ready(listener()).await;
    let lingering =
        || fixture.listener.admit(CallerProof::Password, "", [127, 0, 0, 1].into(), Duration::from_secs(600));
    let (one, other) = tokio::join!(lingering(), lingering());
    let id = one.unwrap().id();
    assert_eq!(other.unwrap().id(), id);
    fixture.gate.sweep();
    let rejoined = lingering().await.unwrap();
    assert_eq!(rejoined.id(), id);
    rejoined.close();
    drop(rejoined);
    assert_ne!(lingering().await.unwrap().id(), id);
}

#[tokio::test]
async fn an_unchanged_or_stale_review_does_not_update_the_rules() {
    let fixture = TestGate::new(listener());
    let mut reviewer = ReviewLoop::new(&fixture.gate);
    reviewer.handle_response(&reviewer.build_request(0).0, review()).await;
    let session = fixture.admit().await.unwrap();
    let rules = session.watch_rules();
    reviewer.handle_response(&reviewer.build_request(0).0, review()).await;
    assert!(!rules.has_changed().unwrap());
    session.authorize(&GET).unwrap();

    let (slow, _) = reviewer.build_request(0);
    let forbid = r#"forbid (principal, action == Action::"request", resource);"#;
    let policies = [("closed".to_owned(), forbid.to_owned())].into();
    let newer = v1::ReviewResponse { policy_version: "2".into(), policies, ..review() };
    reviewer.handle_response(&reviewer.build_request(0).0, newer).await;
    reviewer.handle_response(&slow, v1::ReviewResponse { policy_version: "0".into(), ..review() }).await;
    assert!(rules.has_changed().unwrap());
    assert!(session.authorize(&GET).unwrap_err().message.contains("closed"));
}

#[tokio::test]
async fn a_lock_refuses_a_fixed_password_and_unsubscribing_ends_its_logins() {
    let fixture = TestGate::ready(listener()).await;
    let session = fixture.admit().await.unwrap();
    let held_login = login(&session).await;
    let mut locked = review();
    locked.identities[0].locked = true;
    locked.ended.insert(session.id(), "identity `orders-service` is locked".into());
    fixture.apply_review(locked).await;
    assert_eq!(session.count_request().unwrap_err().cause, RefusalCause::Ended);
    assert!(fixture.admit().await.unwrap_err().message.contains("is locked"));

    fixture.apply_review(review()).await;
    let session = fixture.admit().await.unwrap();
    fixture.apply_review(v1::ReviewResponse { credentials: Vec::new(), ..review() }).await;
    assert!(held_login.ended().now_or_never().is_some() && session.ended().now_or_never().is_some());
    assert!(fixture.admit().await.unwrap_err().message.contains("does not subscribe"));
}

#[tokio::test]
async fn a_listener_past_its_max_stale_admits_no_caller() {
    let fixture =
        TestGate::ready(ListenerConfig { max_stale: Some(Duration::from_secs(30)), ..listener() }).await;
    let session = fixture.admit().await.unwrap();
    fixture
        .gate
        .last_review
        .send_modify(|review| review.as_mut().unwrap().sent_at -= Duration::from_secs(31));
    fixture.gate.sweep();
    assert!(session.ended().now_or_never().unwrap().message.contains("for 30s (`maxStale`"));
    assert_eq!(fixture.admit().await.unwrap_err().cause, RefusalCause::Unavailable);

    fixture.apply_review(review()).await;
    fixture.admit().await.unwrap();
    *crate::lock(&fixture.gate.feed_updated_at) -= Duration::from_secs(41);
    assert!(fixture.admit().await.is_err(), "reviews do not report revoked versions");
}

#[tokio::test]
async fn the_limits_of_a_fixed_password_reset_each_day() {
    let limits = TaskLimits { rows: Some(10), ..TaskLimits::default() };
    let fixture = TestGate::ready(ListenerConfig { limits, ..listener() }).await;
    let review_at_hour =
        |hour: u64| fixture.apply_review(v1::ReviewResponse { now_ms: hour * 3_600_000, ..review() });
    let session = fixture.admit().await.unwrap();
    for (hour, is_reset) in [(1, true), (23, false), (24, true), (23, false), (25, false)] {
        review_at_hour(hour).await;
        fixture.gate.sweep();
        assert_eq!(session.charge_usage(10, 0).is_ok(), is_reset, "{hour}");
    }
    drop(session);
    review_at_hour(48).await;
    fixture.admit().await.unwrap().charge_usage(10, 0).unwrap();
}

#[tokio::test]
async fn a_change_to_another_identity_does_not_change_a_sessions_rules() {
    let fixture = TestGate::ready(listener()).await;
    let session = fixture.admit().await.unwrap();
    let mut changed = Box::pin(session.rules_changed());
    let identity =
        |name: &str| vec![v1::GateIdentity { name: name.into(), locked: true, ..Default::default() }];
    fixture.gate.update_rules(None, identity("another"));
    assert!((&mut changed).now_or_never().is_none());
    fixture.gate.update_rules(None, identity(IDENTITY));
    assert!(changed.now_or_never().is_some());

    let changed = session.rules_changed();
    fixture.gate.update_rules(Some(gate_policy::judge::GatePolicies::parse(&[].into()).into()), Vec::new());
    assert!(changed.now_or_never().is_some());
}

#[tokio::test]
async fn a_lock_received_after_an_upstream_disconnect_is_reported_as_its_cause() {
    let fixture = TestGate::ready(listener()).await;
    let session = fixture.admit().await.unwrap();
    let held_login = login(&session).await;
    assert_eq!(session.disconnect_cause(&held_login, Duration::ZERO).await, None);
    let mut cause = Box::pin(session.disconnect_cause(&held_login, Duration::from_secs(60)));
    assert!((&mut cause).now_or_never().is_none());
    fixture
        .apply_review(v1::ReviewResponse { ended: [(session.id(), "locked".into())].into(), ..review() })
        .await;
    assert_eq!(cause.await.unwrap().message, "locked");
}

#[tokio::test]
async fn a_login_with_which_a_server_process_fails_is_not_acknowledged_until_one_responds() {
    let (fixture, mut pending) = (TestGate::ready(listener()).await, PendingAcks::default());
    let (gate, session) = (&fixture.gate, fixture.admit().await.unwrap());
    gate.mark_tested_only_by_callers(CREDENTIAL);
    login(&session).await.record_process(true);
    pending.apply_event(gate, &event(1, CredentialRotated, 2));
    fixture.complete_fetch(2).await;
    assert_eq!(pending.next_enforced_range(gate), None, "no process has started yet");

    let (new, later) = (login(&session).await, tokio::time::Instant::now() + Duration::from_secs(1));
    new.record_process(false);
    assert_eq!(pending.next_enforced_range(gate), None);
    assert!(pending.unreported_failure(gate, later).unwrap().1.contains("does not start"));

    new.record_process(true);
    assert_eq!(pending.next_enforced_range(gate), Some(1..=1));
    assert_eq!(pending.basis_of(&(1..=1)), "process-alive", "a start does not prove that the login works");
}
