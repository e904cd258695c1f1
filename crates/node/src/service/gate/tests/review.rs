use model::{
    access::certificate::CertificateSubject,
    caps,
    command::{LockIdentity, RevokeCertificate, RevokeToken},
    feed::event::ReasonCode,
    time::Span,
};

use super::*;

#[tokio::test]
async fn a_lock_ends_every_kind_of_session_of_its_identity_and_no_other() {
    let scene = GateFixture::start();
    let sessions = [
        scene.session(with_lease(&scene.jwt("7"))).await,
        scene.session(without_lease(&scene.token)).await,
        fixed_password("orders"),
    ];
    for (at, session) in sessions.iter().enumerate() {
        for later in &sessions[at..] {
            assert_eq!(scene.close_reason(later).await, None);
        }
        scene.apply(LockIdentity { name: session.identity.parse().unwrap(), reason: "odd".into() });
        assert_eq!(
            scene.close_reason(session).await,
            Some(format!("identity `{}` is locked", session.identity))
        );
    }
}

#[tokio::test]
async fn a_session_ends_with_its_token_or_its_certificate() {
    let scene = GateFixture::start();
    let certificates = vec![scene.certificate()];
    let certified = v1::AdmitRequest { certificates, ..without_lease("") };
    let by_certificate = scene.session(certified.clone()).await;
    let by_token = scene.session(with_lease(&scene.token)).await;
    scene.apply(RevokeToken { name: "job".parse().unwrap(), reason: "lost".into() });
    assert!(scene.close_reason(&by_token).await.unwrap().contains("token"));
    assert_eq!(scene.close_reason(&by_certificate).await, None);
    let party = CertificateSubject::Certificate(by_certificate.certificate.parse().unwrap());
    scene.apply(RevokeCertificate { party, code: ReasonCode::KeyCompromise, reason: "lost".into() });
    assert!(scene.close_reason(&by_certificate).await.unwrap().contains("was revoked"));
    assert_refused(scene.admit(certified).await, "invalid_proof", "was revoked");
}

#[tokio::test]
async fn a_lease_that_expires_ends_its_session_and_the_exchanged_token_does_not() {
    let scene = GateFixture::start();
    let leased = scene.session(with_lease(&scene.jwt("7"))).await;
    let unleased = scene.session(without_lease(&scene.jwt("7"))).await;
    scene.node.cluster.advance(Span::hours(1));
    assert!(scene.close_reason(&leased).await.unwrap().contains("expired"));
    assert_eq!(scene.close_reason(&unleased).await, None);
}

#[tokio::test]
async fn the_end_of_a_task_ends_its_sessions_without_a_lease() {
    let scene = GateFixture::start();
    let session = scene.session(without_lease(&scene.token)).await;
    assert_refused(scene.end_task("mistyped").await, "unknown_lease", "mistyped");
    assert_eq!(scene.close_reason(&session).await, None);
    scene.end_task("nightly").await.unwrap();
    assert_eq!(scene.close_reason(&session).await.unwrap(), "task `nightly` was ended by operator");
}

#[tokio::test]
async fn a_gate_learns_only_of_its_own_callers_and_credentials() {
    let scene = GateFixture::start();
    let leased = scene.session(with_lease(&scene.jwt("7"))).await;
    let unleased = scene.session(without_lease(&scene.token)).await;
    let claimed = |session: &v1::GateSession| v1::GateSession { identity: "robot".into(), ..session.clone() };
    let sessions = [
        claimed(&leased),
        claimed(&unleased),
        fixed_password("robot"),
        leased,
        unleased,
        fixed_password("orders"),
    ];
    let request = v1::ReviewRequest {
        sessions: sessions
            .into_iter()
            .zip(0..)
            .map(|(session, id)| v1::GateSession { id, ..session })
            .collect(),
        credentials: vec!["orders-db".into(), "nothing".into()],
        ..Default::default()
    };
    let own = scene.review_at("gate-1", request.clone()).await.unwrap();
    assert_eq!(own.ended.keys().copied().collect::<Vec<_>>(), [0, 1, 2]);
    assert_eq!(
        own.identities.iter().map(|it| it.name.as_str()).collect::<Vec<_>>(),
        ["agent", "job", "orders"]
    );
    let [credential] = own.credentials.as_slice() else { panic!("{own:?}") };
    assert_eq!((credential.identity.as_str(), credential.provider.as_str()), ("orders", "postgres"));

    let foreign = scene.review_at("gate-2", request.clone()).await.unwrap();
    assert!(foreign.ended.len() == 6 && foreign.identities.is_empty() && foreign.credentials.is_empty());
    for name in ["agent", "job", "robot", "orders"] {
        scene.apply(LockIdentity { name: name.parse().unwrap(), reason: "odd".into() });
    }
    assert_eq!(scene.review_at("gate-2", request.clone()).await.unwrap().ended, foreign.ended);
    assert_refused(scene.review_at("plain", request).await, "permission_denied", "is no gate");
}

#[tokio::test]
async fn policies_are_sent_whenever_their_texts_differ() {
    let [one, other] = [GateFixture::start(), GateFixture::start()];
    let since = |version: &str| v1::ReviewRequest { policy_version: version.into(), ..Default::default() };
    let none = one.review_at("gate-1", since("")).await.unwrap();
    assert!(!none.policy_version.is_empty() && none.gate == "gate-1");
    one.policy("permit (principal, action, resource);");
    other.policy("forbid (principal, action, resource);");
    let first = one.review_at("gate-1", since(&none.policy_version)).await.unwrap();
    assert!(first.policies["guard"].starts_with("permit"));
    assert!(one.review_at("gate-1", since(&first.policy_version)).await.unwrap().policies.is_empty());
    // `other` has had the same number of changes, as can happen after a restore.
    let restored = other.review_at("gate-1", since(&first.policy_version)).await.unwrap();
    assert!(restored.policies["guard"].starts_with("forbid"));
}

#[tokio::test]
async fn a_review_is_bounded_writes_nothing_and_needs_a_leader() {
    let scene = GateFixture::start();
    let session = scene.session(without_lease(&scene.token)).await;
    let of = |count| v1::ReviewRequest { sessions: vec![session.clone(); count], ..Default::default() };
    let proposed = scene.node.cluster.proposed_commands().len();
    assert!(scene.review_at("gate-1", of(caps::MAX_GATE_SESSIONS)).await.unwrap().ended.is_empty());
    assert_eq!(scene.node.cluster.proposed_commands().len(), proposed);
    assert_refused(
        scene.review_at("gate-1", of(caps::MAX_GATE_SESSIONS + 1)).await,
        "invalid_request",
        "sessions",
    );
    scene.node.cluster.set_leaderless(true);
    assert_refused(scene.review_at("gate-1", of(1)).await, "no_leader", "");
}

#[tokio::test]
async fn a_review_does_not_wait_for_calls_that_write() {
    let scene = GateFixture::start_with(ServiceLimits {
        max_concurrent_calls: 1,
        max_waiting_calls: 0,
        ..ServiceLimits::default()
    });
    let _under_way =
        scene.node.context.authorize(&scene.request("gate-1", ()), Action::RunGate).await.unwrap();
    assert_refused(scene.admit(without_lease(&scene.token)).await, "overloaded", "calls");
    assert_eq!(scene.close_reason(&fixed_password("orders")).await, None);
}

fn fixed_password(identity: &str) -> v1::GateSession {
    v1::GateSession { identity: identity.into(), ..Default::default() }
}
