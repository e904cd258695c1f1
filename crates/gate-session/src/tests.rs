use std::time::Duration;

use api::v1::{
    self,
    EventKind::{CredentialRestored, CredentialRevoked, CredentialRotated, HoldLifted},
};
use futures::FutureExt as _;
use gate_policy::{Cause, Request};
use secrecy::ExposeSecret as _;

use crate::{
    Limits, Login, Proof, Session,
    config::Listener,
    feed::Owed,
    review::Reviewer,
    testing::{CREDENTIAL, IDENTITY, Scene, event, listener, review, secret},
};

const GET: Request<'static> = Request::Http { method: "GET", path: "/" };

async fn login(session: &Session) -> Login {
    session.login().await.unwrap().unwrap()
}

/// Acknowledges all enforced revisions, and returns their ranges.
fn acknowledged(pending: &mut Owed, scene: &Scene) -> Vec<(u64, u64)> {
    let next = || pending.enforced(&scene.gate).inspect(|revisions| pending.settle(revisions));
    std::iter::from_fn(next).map(|revisions| revisions.into_inner()).collect()
}

#[tokio::test]
async fn a_rotation_is_acknowledged_once_the_last_old_login_is_dropped_and_blocks_no_other_event() {
    let (scene, mut pending) = (Scene::ready(listener()).await, Owed::default());
    let session = scene.admit().await.unwrap();
    let old = login(&session).await;
    let other = |revision| v1::Event { credential: "other".into(), ..event(revision, CredentialRevoked, 1) };
    for event in [other(2), event(5, CredentialRotated, 2), other(6), other(9)] {
        pending.observe(&scene.gate, &event);
    }
    assert_eq!(acknowledged(&mut pending, &scene), [(1, 2), (6, 9)]);
    assert!(!old.is_superseded(), "the newer one is not ready");

    scene.fetch(2).await;
    let (new, clone) = (login(&session).await, old.clone());
    assert_eq!((old.is_superseded(), new.username()), (true, "app_2"));
    assert!(old.ended().now_or_never().is_none());
    drop(old);
    assert_eq!(acknowledged(&mut pending, &scene), []);
    drop(clone);
    assert_eq!(acknowledged(&mut pending, &scene), [(3, 5)]);
}

#[tokio::test]
async fn events_received_during_an_acknowledgement_stay_pending() {
    let (scene, mut pending) = (Scene::ready(listener()).await, Owed::default());
    pending.observe(&scene.gate, &event(1, CredentialRevoked, 7));
    let sent = pending.enforced(&scene.gate).unwrap();
    pending.observe(&scene.gate, &v1::Event { revision: 2, ..Default::default() });
    pending.settle(&sent);
    assert_eq!(acknowledged(&mut pending, &scene), [(2, 2)]);
}

#[tokio::test]
async fn a_hold_ends_logins_at_once_and_a_stale_fetch_does_not_restore_them() {
    let (scene, mut pending) = (Scene::ready(listener()).await, Owed::default());
    let (session, credential) = (scene.admit().await.unwrap(), scene.gate.credential(CREDENTIAL));
    let held = login(&session).await;
    credential.doubt();
    let generation = credential.unsettled().await;
    let hold = v1::Event {
        revocation: "rev-3".into(),
        reason_code: "hold".into(),
        ..event(1, CredentialRevoked, 1)
    };
    pending.observe(&scene.gate, &hold);
    assert_eq!(held.ended().now_or_never().unwrap().message, "version 1 of `orders-db` is on hold (rev-3)");
    credential.take(generation, secret(1));
    let refusal = credential.lend(session.caller(), None, Duration::ZERO).await.unwrap_err();
    assert!(refusal.message.contains("on hold"), "{refusal}");
    assert_eq!(acknowledged(&mut pending, &scene), []);
    drop(held);
    assert_eq!(acknowledged(&mut pending, &scene), [(1, 1)]);

    pending.observe(&scene.gate, &event(2, HoldLifted, 1));
    assert_eq!(acknowledged(&mut pending, &scene), []);
    scene.fetch(1).await;
    assert!(login(&session).await.ended().now_or_never().is_none());
    assert_eq!(acknowledged(&mut pending, &scene), [(2, 2)]);
}

#[tokio::test]
async fn a_rotation_that_is_rolled_back_leaves_the_old_version_in_use() {
    let (scene, mut pending) = (Scene::ready(listener()).await, Owed::default());
    let session = scene.admit().await.unwrap();
    let first = login(&session).await;
    pending.observe(&scene.gate, &event(1, CredentialRotated, 2));
    scene.fetch(2).await;
    let second = login(&session).await;
    pending.observe(&scene.gate, &event(2, CredentialRevoked, 2));
    pending.observe(&scene.gate, &event(3, CredentialRestored, 1));
    scene.fetch(1).await;
    assert!(second.ended().now_or_never().is_some() && first.ended().now_or_never().is_none());
    assert_eq!(login(&session).await.username(), "app_1");
    drop((first, second));
    assert_eq!(acknowledged(&mut pending, &scene), [(1, 3)]);
}

#[tokio::test]
async fn a_snapshot_ends_unlisted_versions_and_is_acknowledged_once_all_have_moved() {
    let (scene, mut pending) = (Scene::ready(listener()).await, Owed::default());
    let session = scene.admit().await.unwrap();
    let first = login(&session).await;
    pending.observe(&scene.gate, &event(1, CredentialRotated, 2));
    scene.fetch(2).await;
    let second = login(&session).await;
    let row = |version, state: &str| v1::VersionStanding {
        credential: CREDENTIAL.into(),
        version,
        state: state.into(),
    };
    pending.observe_snapshot(
        &scene.gate,
        &v1::Snapshot { revision: 90, versions: vec![row(2, "tainted"), row(3, "active")] },
    );
    assert!(first.ended().now_or_never().is_some() && second.ended().now_or_never().is_none());
    drop(first);
    scene.fetch(3).await;
    assert_eq!(acknowledged(&mut pending, &scene), [(1, 1)]);
    drop(second);
    assert_eq!(acknowledged(&mut pending, &scene), [(2, 90)]);
}

#[tokio::test]
async fn a_refused_login_is_followed_by_the_next_version_once_that_is_published() {
    let scene = Scene::ready(listener()).await;
    let session = scene.admit().await.unwrap();
    let refused = login(&session).await;
    let mut next = Box::pin(session.login_after(&refused));
    assert!((&mut next).now_or_never().is_none());
    Owed::default().observe(&scene.gate, &event(1, CredentialRotated, 2));
    scene.fetch(2).await;
    assert_eq!(next.await.unwrap().username(), "app_2");
}

#[tokio::test]
async fn a_login_fills_templates_and_shows_no_secret() {
    let scene = Scene::ready(listener()).await;
    let login = login(&scene.admit().await.unwrap()).await;
    let filled = login.fill("{{username}} {{password|url}} {{ password | json }} {{basic}}").unwrap();
    assert_eq!(filled.expose_secret(), r#"app_1 p%40ss%20%221%22 "p@ss \"1\"" YXBwXzE6cEBzcyAiMSI="#);
    let wrong = login.fill("{{password}}{{pasword}}").unwrap_err();
    assert!(wrong.message.ends_with("no field `pasword`; it has username, password"), "{wrong}");
    assert!(!format!("{login:?}").contains("p@ss"));
}

#[tokio::test]
async fn no_caller_is_admitted_before_the_first_review() {
    let scene = Scene::new(listener());
    let mut admission = Box::pin(scene.admit());
    assert!((&mut admission).now_or_never().is_none());
    assert!(scene.gate.check_standing(&listener()).is_err());
    scene.hear(review()).await;
    let caller = admission.await.unwrap().caller().clone();
    assert_eq!((&*caller.identity, &*caller.task, &*caller.proof), (IDENTITY, "orders", "password"));
    let token = scene.entrance.admit(Proof::Token("old".into()), "", caller.address, Duration::ZERO).await;
    assert_eq!(token.unwrap_err().cause, Cause::Unproven);
}

#[tokio::test]
async fn callers_share_a_session_which_lingers_unless_it_is_closed() {
    let scene = Scene::ready(listener()).await;
    let lingering =
        || scene.entrance.admit(Proof::Password, "", [127, 0, 0, 1].into(), Duration::from_secs(600));
    let (one, other) = tokio::join!(lingering(), lingering());
    let id = one.unwrap().id();
    assert_eq!(other.unwrap().id(), id);
    scene.gate.sweep();
    let again = lingering().await.unwrap();
    assert_eq!(again.id(), id);
    again.close();
    drop(again);
    assert_ne!(lingering().await.unwrap().id(), id);
}

#[tokio::test]
async fn an_unchanged_or_stale_review_does_not_update_the_rules() {
    let scene = Scene::new(listener());
    let mut reviewer = Reviewer::new(&scene.gate);
    reviewer.take(&reviewer.question(0).0, review()).await;
    let session = scene.admit().await.unwrap();
    let rules = session.rules();
    reviewer.take(&reviewer.question(0).0, review()).await;
    assert!(!rules.has_changed().unwrap());
    session.judge(&GET).unwrap();

    let (slow, _) = reviewer.question(0);
    let forbid = r#"forbid (principal, action == Action::"request", resource);"#;
    let policies = [("closed".to_owned(), forbid.to_owned())].into();
    let newer = v1::ReviewResponse { policy_version: "2".into(), policies, ..review() };
    reviewer.take(&reviewer.question(0).0, newer).await;
    reviewer.take(&slow, v1::ReviewResponse { policy_version: "0".into(), ..review() }).await;
    assert!(rules.has_changed().unwrap());
    assert!(session.judge(&GET).unwrap_err().message.contains("closed"));
}

#[tokio::test]
async fn a_lock_keeps_a_fixed_password_out_and_a_lost_subscription_ends_its_logins() {
    let scene = Scene::ready(listener()).await;
    let session = scene.admit().await.unwrap();
    let held = login(&session).await;
    let mut locked = review();
    locked.identities[0].locked = true;
    locked.ended.insert(session.id(), "identity `orders-service` is locked".into());
    scene.hear(locked).await;
    assert_eq!(session.count_request().unwrap_err().cause, Cause::Ended);
    assert!(scene.admit().await.unwrap_err().message.contains("is locked"));

    scene.hear(review()).await;
    let session = scene.admit().await.unwrap();
    scene.hear(v1::ReviewResponse { credentials: Vec::new(), ..review() }).await;
    assert!(held.ended().now_or_never().is_some() && session.ended().now_or_never().is_some());
    assert!(scene.admit().await.unwrap_err().message.contains("does not subscribe"));
}

#[tokio::test]
async fn a_listener_past_its_max_stale_admits_no_caller() {
    let scene = Scene::ready(Listener { max_stale: Some(Duration::from_secs(30)), ..listener() }).await;
    let session = scene.admit().await.unwrap();
    scene.gate.standing.send_modify(|it| it.as_mut().unwrap().asked_at -= Duration::from_secs(31));
    scene.gate.sweep();
    assert!(session.ended().now_or_never().unwrap().message.contains("for 30s (`maxStale`"));
    assert_eq!(scene.admit().await.unwrap_err().cause, Cause::Unavailable);

    scene.hear(review()).await;
    scene.admit().await.unwrap();
    *crate::lock(&scene.gate.feed_heard_at) -= Duration::from_secs(41);
    assert!(scene.admit().await.is_err(), "reviews do not report revoked versions");
}

#[tokio::test]
async fn the_limits_of_a_fixed_password_reset_each_day() {
    let limits = Limits { rows: Some(10), ..Limits::default() };
    let scene = Scene::ready(Listener { limits, ..listener() }).await;
    let review_at_hour = |hour: u64| scene.hear(v1::ReviewResponse { now_ms: hour * 3_600_000, ..review() });
    let session = scene.admit().await.unwrap();
    for (hour, is_reset) in [(1, true), (23, false), (24, true), (23, false), (25, false)] {
        review_at_hour(hour).await;
        scene.gate.sweep();
        assert_eq!(session.spend(10, 0).is_ok(), is_reset, "{hour}");
    }
    drop(session);
    review_at_hour(48).await;
    scene.admit().await.unwrap().spend(10, 0).unwrap();
}

#[tokio::test]
async fn a_change_to_another_identity_does_not_change_a_sessions_rules() {
    let scene = Scene::ready(listener()).await;
    let session = scene.admit().await.unwrap();
    let mut changed = Box::pin(session.rules_changed());
    let identity =
        |name: &str| vec![v1::GateIdentity { name: name.into(), locked: true, ..Default::default() }];
    scene.gate.update_rules(None, identity("another"));
    assert!((&mut changed).now_or_never().is_none());
    scene.gate.update_rules(None, identity(IDENTITY));
    assert!(changed.now_or_never().is_some());

    let changed = session.rules_changed();
    scene.gate.update_rules(Some(gate_policy::judge::Policies::read(&[].into()).into()), Vec::new());
    assert!(changed.now_or_never().is_some());
}

#[tokio::test]
async fn a_lock_received_after_an_upstream_disconnect_is_reported_as_its_cause() {
    let scene = Scene::ready(listener()).await;
    let session = scene.admit().await.unwrap();
    let held = login(&session).await;
    assert_eq!(session.cause_of_loss(&held, Duration::ZERO).await, None);
    let mut cause = Box::pin(session.cause_of_loss(&held, Duration::from_secs(60)));
    assert!((&mut cause).now_or_never().is_none());
    scene.hear(v1::ReviewResponse { ended: [(session.id(), "locked".into())].into(), ..review() }).await;
    assert_eq!(cause.await.unwrap().message, "locked");
}
