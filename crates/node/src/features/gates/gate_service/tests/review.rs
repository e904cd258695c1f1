use model::{
    access::certificate::CertificateSubject,
    caps,
    command::{CreateRevocation, LockIdentity, RevokeCertificate, RevokeToken},
    feed::event::{ReasonCode, RevocationSubject},
    time::Span,
};

use super::*;

#[tokio::test]
async fn a_lock_ends_every_kind_of_session_of_its_identity_and_no_other() {
    let fixture = GateFixture::start();
    let sessions = [
        fixture.session(with_lease(&fixture.jwt("7"))).await,
        fixture.session(without_lease(&fixture.token)).await,
        fixed_password("orders"),
    ];
    for (index, session) in sessions.iter().enumerate() {
        for later in &sessions[index..] {
            assert_eq!(fixture.close_reason(later).await, None);
        }
        fixture.apply(LockIdentity { name: session.identity.parse().unwrap(), reason: "odd".into() });
        assert_eq!(
            fixture.close_reason(session).await,
            Some(format!("identity `{}` is locked", session.identity))
        );
    }
}

#[tokio::test]
async fn a_session_ends_with_its_token_or_its_certificate() {
    let fixture = GateFixture::start();
    let certificates = vec![fixture.certificate()];
    let certified = v1::AdmitRequest { certificates, ..without_lease("") };
    let by_certificate = fixture.session(certified.clone()).await;
    let by_token = fixture.session(with_lease(&fixture.token)).await;
    fixture.apply(RevokeToken { name: "job".parse().unwrap(), reason: "lost".into() });
    assert!(fixture.close_reason(&by_token).await.unwrap().contains("token"));
    assert_eq!(fixture.close_reason(&by_certificate).await, None);
    let party = CertificateSubject::Certificate(by_certificate.certificate.parse().unwrap());
    fixture.apply(RevokeCertificate { party, code: ReasonCode::KeyCompromise, reason: "lost".into() });
    assert!(fixture.close_reason(&by_certificate).await.unwrap().contains("was revoked"));
    assert_refused(fixture.admit(certified).await, "invalid_proof", "was revoked");
}

#[tokio::test]
async fn a_session_ends_when_its_lease_expires_but_not_when_its_exchanged_token_does() {
    let fixture = GateFixture::start();
    let leased = fixture.session(with_lease(&fixture.jwt("7"))).await;
    let unleased = fixture.session(without_lease(&fixture.jwt("7"))).await;
    fixture.node.cluster.advance(Span::hours(1));
    assert!(fixture.close_reason(&leased).await.unwrap().contains("expired"));
    assert_eq!(fixture.close_reason(&unleased).await, None);
}

#[tokio::test]
async fn the_end_of_a_task_ends_its_sessions_without_a_lease() {
    let fixture = GateFixture::start();
    let session = fixture.session(without_lease(&fixture.token)).await;
    assert_refused(fixture.end_task("mistyped").await, "unknown_lease", "mistyped");
    assert_eq!(fixture.close_reason(&session).await, None);
    fixture.end_task("nightly").await.unwrap();
    assert_eq!(fixture.close_reason(&session).await.unwrap(), "task `nightly` was ended by operator");
}

#[tokio::test]
async fn a_gate_learns_only_of_its_own_callers_and_credentials() {
    let fixture = GateFixture::start();
    let leased = fixture.session(with_lease(&fixture.jwt("7"))).await;
    let unleased = fixture.session(without_lease(&fixture.token)).await;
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
    let response = fixture.review_at("gate-1", request.clone()).await.unwrap();
    assert_eq!(response.ended.keys().copied().collect::<Vec<_>>(), [0, 1, 2]);
    assert_eq!(
        response.identities.iter().map(|identity| identity.name.as_str()).collect::<Vec<_>>(),
        ["agent", "job", "orders"]
    );
    let [credential] = response.credentials.as_slice() else { panic!("{response:?}") };
    assert_eq!((credential.identity.as_str(), credential.provider.as_str()), ("orders", "postgres"));

    let foreign = fixture.review_at("gate-2", request.clone()).await.unwrap();
    assert!(foreign.ended.len() == 6 && foreign.identities.is_empty() && foreign.credentials.is_empty());
    for name in ["agent", "job", "robot", "orders"] {
        fixture.apply(LockIdentity { name: name.parse().unwrap(), reason: "odd".into() });
    }
    assert_eq!(fixture.review_at("gate-2", request.clone()).await.unwrap().ended, foreign.ended);
    assert_refused(fixture.review_at("plain", request).await, "permission_denied", "is no gate");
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
async fn a_review_names_the_credential_of_each_event_that_the_gate_has_yet_to_enforce() {
    let fixture = GateFixture::start();
    fixture.apply(CreateRevocation {
        subject: RevocationSubject::Version("orders-db".parse().unwrap(), 1),
        code: ReasonCode::Hold,
        reason: "drill".into(),
        ack_within: Span::minutes(1),
    });
    let hold = (fixture.state().revision(), "orders-db".to_owned());
    for (gate, expected) in [("gate-1", vec![hold]), ("gate-2", Vec::new())] {
        let review = fixture.review_at(gate, v1::ReviewRequest::default()).await.unwrap();
        assert_eq!(Vec::from_iter(review.outstanding_events), expected, "{gate}");
    }
}

#[tokio::test]
async fn a_review_is_bounded_writes_nothing_and_needs_a_leader() {
    let fixture = GateFixture::start();
    let session = fixture.session(without_lease(&fixture.token)).await;
    let with_sessions =
        |count| v1::ReviewRequest { sessions: vec![session.clone(); count], ..Default::default() };
    let proposed = fixture.node.cluster.proposed_commands().len();
    assert!(
        fixture.review_at("gate-1", with_sessions(caps::MAX_GATE_SESSIONS)).await.unwrap().ended.is_empty()
    );
    assert_eq!(fixture.node.cluster.proposed_commands().len(), proposed);
    assert_refused(
        fixture.review_at("gate-1", with_sessions(caps::MAX_GATE_SESSIONS + 1)).await,
        "invalid_request",
        "sessions",
    );
    fixture.node.cluster.set_leaderless(true);
    assert_refused(fixture.review_at("gate-1", with_sessions(1)).await, "no_leader", "");
}

#[tokio::test]
async fn a_review_does_not_wait_for_calls_that_write() {
    let fixture = GateFixture::start_with(ServiceLimits {
        max_concurrent_calls: 1,
        max_waiting_calls: 0,
        ..ServiceLimits::default()
    });
    let _in_progress =
        fixture.node.context.authorize(&fixture.request("gate-1", ()), Action::RunGate).await.unwrap();
    assert_refused(fixture.admit(without_lease(&fixture.token)).await, "overloaded", "calls");
    assert_eq!(fixture.close_reason(&fixed_password("orders")).await, None);
}

fn fixed_password(identity: &str) -> v1::GateSession {
    v1::GateSession { identity: identity.into(), ..Default::default() }
}
