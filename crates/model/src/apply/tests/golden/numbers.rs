//! The numbers of tables and of enum variants.

use super::*;

#[test]
fn tables_keep_their_numbers() {
    let tags = [
        StateCounters::TAG,
        crate::access::worker::WorkerNetwork::TAG,
        Identity::TAG,
        Target::TAG,
        Store::TAG,
        Credential::TAG,
        Version::TAG,
        Schedule::TAG,
        Rotation::TAG,
        Event::TAG,
        Revocation::TAG,
        Consumer::TAG,
        Grant::TAG,
        Token::TAG,
        Node::TAG,
        AuditRecord::TAG,
        Certificate::TAG,
        RevokedNode::TAG,
        Membership::TAG,
        JoinToken::TAG,
        LedgerHead::TAG,
        RestoreRecord::TAG,
        LostSecret::TAG,
        DataKey::TAG,
        RootKey::TAG,
        LastBackup::TAG,
        LoginCheck::TAG,
        Notification::TAG,
        SigningKey::TAG,
        LeaseTemplate::TAG,
        Policy::TAG,
        SignIn::TAG,
        Task::TAG,
        IdentityActivity::TAG,
        Departure::TAG,
        finding::RecordedFinding::TAG,
        RecordedRequest::TAG,
        crate::features::misuse::WatchedAccount::TAG,
        crate::features::misuse::LeaseRate::TAG,
        crate::process::consumer_job::ConsumerJob::TAG,
        crate::features::people::person::Person::TAG,
        crate::resource::freeze::Freeze::TAG,
        crate::features::leases::origin::RequestOrigin::TAG,
    ];
    assert_eq!(
        tags,
        [
            0, 110, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 20, 21, 22, 23, 24, 25, 26, 27, 28, 29,
            30, 40, 33, 71, 72, 73, 74, 75, 76, 77, 78, 79, 80, 105, 90, 100, 140
        ]
    );
}

#[test]
fn plain_enums_keep_their_numbers() {
    use RotationStage as S;
    assert_numbered(&[
        S::Prepare,
        S::Install,
        S::Uncertain,
        S::Verify,
        S::Publish,
        S::Drain,
        S::Retire,
        S::Sever,
    ]);
    let stages = [S::ProveRefused, S::Rollback, S::Quarantined, S::Settled, S::Aborted];
    assert_eq!(stages.map(|stage| stage as u8), [8, 9, 10, 11, 12]);
    assert_eq!([S::Prepare, S::Drain].map(|stage| stage as u8), [0, 5], "also the bits of `CompletedStages`");
    use GrantStage as G;
    assert_numbered(&[G::Requested, G::Prepare, G::Install, G::Uncertain, G::Active, G::Retire, G::Sever]);
    let stages =
        [G::ProveRefused, G::Remove, G::AwaitingReview, G::Reviewed, G::Denied, G::Lapsed, G::Scheduled];
    assert_eq!(stages.map(|stage| stage as u8), [7, 8, 9, 10, 11, 12, 13]);
    use Step as T;
    assert_numbered(&[T::Prepare, T::Install, T::Probe, T::Verify, T::Publish, T::Retire, T::Sever]);
    assert_eq!([T::ProveRefused, T::Rollback, T::Remove].map(|step| step as u8), [7, 8, 9]);
    use VersionState as V;
    assert_numbered(&[V::Prepared, V::Active, V::Tainted, V::Revoked, V::Destroyed]);
    use EventKind as E;
    assert_numbered(&[
        E::CredentialRotated,
        E::CredentialRevoked,
        E::CredentialRestored,
        E::HoldLifted,
        E::GrantEnded,
    ]);
    use FailureClass as F;
    assert_numbered(&[F::Retryable, F::RejectedByTarget, F::WrongCredential, F::Unreachable, F::Permanent]);
    assert_numbered(&[Liveness::Live, Liveness::Refused, Liveness::Absent, Liveness::Unknown]);
    assert_numbered(&[RotationOrder::OverlapFirst, RotationOrder::RevokeFirst, RotationOrder::RevokeOnly]);
    assert_numbered(&[MisfirePolicy::RunOnce, MisfirePolicy::Skip]);
    assert_numbered(&[OverlapEndAction::Retire, OverlapEndAction::Hold, OverlapEndAction::Abort]);
    assert_numbered(&[Alphabet::Alphanumeric, Alphabet::UrlSafe, Alphabet::Symbols]);
    assert_numbered(&Role::ALL);
    assert_numbered(&ReasonCode::ALL);
    assert_numbered(&Autonomy::ALL);
    assert_numbered(&RiskLevel::ALL);
    assert_numbered(&[DataKeyState::Active, DataKeyState::Retiring, DataKeyState::Destroyed]);
    use RootKeyState as K;
    assert_numbered(&[K::Held, K::Active, K::Leaving, K::Retired]);
    use ReasonCode as R;
    let first = [R::Unspecified, R::KeyCompromise, R::AffiliationChanged, R::Superseded];
    let last = [R::CessationOfOperation, R::Hold, R::PrivilegeWithdrawn, R::BreakGlassEnded];
    assert_eq!(R::ALL, [first, last].concat()[..]);
}

#[test]
fn enums_with_content_keep_their_numbers() {
    let user = || "u".to_owned();
    assert_numbered(&[
        Strategy::SingleUser { username: user() },
        Strategy::AlternatingUsers { usernames: [user(), user()] },
        Strategy::Overlapping { username: user() },
    ]);
    assert_numbered(&[Job::Rotation(RotationId(1)), Job::Grant(GrantId(1))]);
    assert_numbered(&[
        CertificateSubject::Certificate("ab".parse().unwrap()),
        CertificateSubject::Node(NodeId(1)),
    ]);
    assert_numbered(&[
        prepared_for("u"),
        StepOutcome::Done { note: user() },
        failed(FailureClass::Retryable, Span(1)),
        unknown(),
        probed(Liveness::Live),
        still_live(),
    ]);
    assert_numbered(&[
        RotationCause::Due { schedule: name("s"), at: Time(1) },
        RotationCause::Triggered { schedule: name("s") },
        RotationCause::Revoked,
        RotationCause::Departure,
        RotationCause::Leak,
    ]);
    assert_numbered(&[
        RevocationSubject::Credential(name("c")),
        RevocationSubject::Version(name("c"), 1),
        RevocationSubject::Identity(name("i")),
        RevocationSubject::Grant(GrantId(1)),
    ]);
    assert_numbered(&[
        SecretLocation::Target(name("t")),
        SecretLocation::Store(name("s")),
        SecretLocation::Version(name("c"), 1),
        SecretLocation::Grant(GrantId(1)),
        SecretLocation::Notification(name("n")),
        SecretLocation::Stream(name("c")),
        SecretLocation::SigningKey(1),
        SecretLocation::SignIn(name("s")),
    ]);
}

#[test]
fn enums_of_schedules_feeds_and_grants_keep_their_numbers() {
    let user = || "u".to_owned();
    assert_numbered(&StreamStatus::ALL);
    assert_numbered(&[
        DeferredBy::Window,
        DeferredBy::Stagger,
        DeferredBy::Freeze(name("f")),
        DeferredBy::Abort,
    ]);
    let webhook = Webhook { url: user(), sign_with: Some(name("c")) };
    assert_numbered(&[Channel::Feed, Channel::Webhook(webhook)]);
    assert_numbered(&stream_changes());
    assert_numbered(&finding::Kind::ALL);
    assert_numbered(&[
        EventSubject::Version { credential: name("c"), version: 1 },
        EventSubject::Grant(GrantId(1)),
    ]);
    assert_numbered(&[
        GrantEnd::Expired,
        GrantEnd::Ended { by: user() },
        GrantEnd::Revoked,
        GrantEnd::ActivationFailed,
        GrantEnd::Opened,
    ]);
    assert_numbered(&[
        Receipt::Received,
        Receipt::Enforced,
        Receipt::Failed { detail: user() },
        Receipt::Undelivered { detail: user() },
        Receipt::Gone { detail: user(), reported_by_receiver: true },
    ]);
}

#[test]
fn timings_and_effects_keep_their_numbers() {
    let user = || "u".to_owned();
    assert_numbered(&[
        Timing::Every { period: Span(1), phase: Span(0) },
        Timing::Cron { expression: user(), zone: user() },
    ]);
    assert_numbered(&[
        CommandEffect::Changed,
        CommandEffect::Unchanged,
        CommandEffect::Started(RotationId(1)),
        CommandEffect::Begun { fence: 1 },
        CommandEffect::Revoked { id: RevocationId(1), revisions: vec![1] },
        CommandEffect::Requested(GrantId(1)),
        CommandEffect::Acknowledged { refused: vec![(0, Refusal::new(Code::TextRequired, "x"))] },
        CommandEffect::Admitted(NodeId(1)),
        CommandEffect::Reported(crate::name::LeakId(1)),
        CommandEffect::BegunEach { fences: vec![Some(1), None] },
    ]);
}
