//! Changes that lose a key, imports of ended or weak values, and the access of people.

use model::finding::Kind as FindingKind;

use super::{estate::*, *};

fn adopted(credential: v1::Credential, value: &str) -> Vec<v1::Resource> {
    vec![v1::Credential { adopt_password: value.into(), ..credential }.into()]
}

async fn revoke(estate: &Estate, credential: &str, code: &str) {
    let subject = Some(v1::revocation_subject::Subject::Credential(credential.into()));
    let request = v1::CreateRevocationRequest {
        subject: Some(v1::RevocationSubject { subject }),
        reason_code: code.into(),
        reason: "test".into(),
        ack_within_ms: 0,
    };
    estate.node.admin().create_revocation(estate.node.request("admin", request)).await.unwrap();
    estate.work(12).await;
}

#[tokio::test]
async fn only_an_admins_confirmation_ends_the_protection_of_a_data_key() {
    let estate = Estate::start().await;
    let data_key = |token_lifetime_ms| {
        let key_ring = Some(v1::KeyRing { encrypts_data: true, token_lifetime_ms, ..Default::default() });
        v1::Resource::from(v1::Credential { key_ring, ..ring("sessions", "keys") })
    };
    estate.apply("operator", vec![data_key(60_000)]).await.unwrap();
    let listener = v1::Consumer { listen_only: true, ..subscriber("app", &["billing", "sessions"]) };
    estate.apply("admin", vec![subscriber("spare", &["sessions"]).into()]).await.unwrap();
    assert_refused(estate.remove("operator", Kind::Consumer, "spare").await, "`sessions@1`");
    estate.start_rotation("operator", "sessions").await.unwrap();
    assert_refused(estate.remove("admin", Kind::Consumer, "spare").await, "let it report first");
    for change in [
        subscriber("spare", &["billing"]).into(),
        listener.into(),
        data_key(1_000),
        ring("sessions", "keys").into(),
    ] {
        let request = |dry_run, accept_loss| v1::ApplyRequest {
            resources: vec![v1::Resource::clone(&change)],
            dry_run,
            accept_loss,
            ..Default::default()
        };
        assert_refused(
            estate.send("operator", request(false, true)).await,
            "an admin has to make and confirm",
        );
        assert_refused(estate.send("admin", request(false, false)).await, "--accept-loss");
        for request in [request(true, false), request(false, true)] {
            let notes = estate.send("admin", request).await.unwrap().changes.remove(0).notes;
            assert!(notes[0].contains("`sessions@1`") && notes[0].contains("lost permanently"), "{notes:?}");
        }
    }
}

#[tokio::test]
async fn only_an_admins_confirmation_shortens_the_lifetime_of_issued_tokens() {
    let estate = Estate::start().await;
    let key = |lifetime: Option<u64>| {
        let key_ring =
            lifetime.map(|token_lifetime_ms| v1::KeyRing { token_lifetime_ms, ..Default::default() });
        v1::Resource::from(v1::Credential { key_ring, ..ring("sessions", "keys") })
    };
    for shorter in [Some(1_000), None] {
        estate.apply("operator", vec![key(Some(60_000))]).await.unwrap();
        let request = |accept_loss| v1::ApplyRequest {
            resources: vec![key(shorter)],
            accept_loss,
            ..Default::default()
        };
        assert_refused(estate.send("operator", request(true)).await, "an admin has to make and confirm");
        assert_refused(estate.send("admin", request(false)).await, "--accept-loss");
        let notes = estate.send("admin", request(true)).await.unwrap().changes.remove(0).notes;
        assert!(notes[0].contains("`keyRing.tokenLifetime`"), "{notes:?}");
    }
}

#[tokio::test]
async fn a_revoked_value_cannot_be_adopted_under_any_name_but_a_released_one_can() {
    for (code, expected) in [
        ("cessation-of-operation", "`tokens@1`, which was revoked"),
        (
            "hold",
            "`tokens@1`, which is on hold: if it is safe to use, first run `revolve revocation lift rev-",
        ),
    ] {
        let estate = Estate::start().await;
        estate.release("admin", "sessions").await.unwrap();
        estate.apply("admin", adopted(ring("tokens", "keys"), SESSION_KEY)).await.unwrap();
        revoke(&estate, "tokens", code).await;
        let value = format!("{SESSION_KEY}\r\n");
        assert_refused(estate.apply("admin", adopted(ring("other", "keys"), &value)).await, expected);
    }
}

#[tokio::test]
async fn a_retired_password_can_be_adopted_only_where_it_is_in_use() {
    let estate = Estate::start().await;
    estate.start_rotation("admin", "billing").await.unwrap();
    for _ in 0..2 {
        estate.work(12).await;
        estate.node.cluster.advance(Span::days(2));
    }
    let refused = estate.apply("admin", adopted(ring("other", "keys"), BILLING_PASSWORD)).await;
    assert_refused(refused, "`billing@1`, which has ended");
    estate
        .servers
        .lock()
        .unwrap()
        .passwords
        .insert(("erp".into(), "reports".into()), BILLING_PASSWORD.into());
    estate.apply("admin", adopted(login("reports", "erp", &[]), BILLING_PASSWORD)).await.unwrap();
}

#[tokio::test]
async fn a_weak_import_is_flagged_and_an_oversized_one_is_refused() {
    let estate = Estate::start().await;
    let notes =
        estate.apply("admin", adopted(ring("short", "keys"), "x")).await.unwrap().changes.remove(0).notes;
    assert!(notes.iter().any(|note| note.contains("weak, because it has fewer than 32 bytes")), "{notes:?}");
    assert_refused(estate.apply("admin", adopted(ring("long", "keys"), &"x".repeat(20_000))).await, "16 KiB");
}

#[tokio::test]
async fn a_persons_token_ends_at_its_ttl_and_a_machines_is_renewed() {
    let estate = Estate::start().await;
    let (node, now) = (&estate.node, estate.node.context.consensus.now());
    for (name, principal) in [("visit", "kim@example.com"), ("host", "host")] {
        node.issue_token_with(name, Role::Consumer, |token| {
            (token.consumer, token.principal) = (Some("app".parse().unwrap()), principal.into());
            token.expires = Some(now.plus(Span::hours(1)));
        });
    }
    node.cluster.advance(Span::minutes(50));
    for name in ["visit", "host"] {
        node.admin().renew_token(node.request(name, v1::RenewTokenRequest {})).await.unwrap();
    }
    node.cluster.advance(Span::minutes(20));
    assert_eq!(reason(&estate.read("visit", "billing").await.unwrap_err()), "token_dead");
    estate.read("host", "billing").await.unwrap();
}

#[tokio::test]
async fn every_key_that_a_leaver_has_read_is_exposed() {
    for (role, dropped) in [(Role::Admin, 1), (Role::Admin, 2), (Role::Consumer, 1)] {
        let estate = Estate::start().await;
        let node = &estate.node;
        let verifier =
            v1::Consumer { required: true, key_role: "both".into(), ..subscriber("app", &["sessions"]) };
        estate.apply("admin", vec![verifier.into()]).await.unwrap();
        node.issue_token_with("ada", role, |token| {
            token.principal = "ada@example.com".into();
            token.consumer = (role == Role::Consumer).then(|| "app".parse().unwrap());
        });
        estate.start_rotation("admin", "sessions").await.unwrap();
        estate.work(12).await;
        assert_eq!(estate.read("ada", "sessions").await.unwrap().connection["ring"], "1,2");
        let revocation = model::command::CreateRevocation {
            subject: model::feed::event::RevocationSubject::Version("sessions".parse().unwrap(), dropped),
            code: model::feed::event::ReasonCode::Superseded,
            reason: "test".into(),
            ack_within: Span::hours(1),
        };
        node.cluster.apply("admin", revocation.into()).unwrap();
        let owner = "ada@example.com".into();
        let departure = model::command::RecordDeparture { owner, has_left: true, reason: "left".into() };
        node.cluster.apply("admin", departure.into()).unwrap();
        assert_eq!(
            findings(&estate, FindingKind::SecretExposed),
            ["credential/sessions"],
            "{role:?} {dropped}"
        );
    }
}

#[tokio::test]
async fn a_departure_revokes_an_admin_token_with_a_ttl_unless_it_is_a_spare() {
    let node = TestNode::start_upgraded();
    for (name, reason, is_kept) in [("ada", "", false), ("safe", "kept in the safe", true)] {
        let expires = Some(node.context.consensus.now().plus(Span::days(365)));
        node.issue_token_with(name, Role::Admin, |token| {
            (token.expires, token.reason) = (expires, reason.into())
        });
        let departure =
            model::command::RecordDeparture { owner: name.into(), has_left: true, reason: "left".into() };
        node.cluster.apply("admin", departure.into()).unwrap();
        let state = node.context.consensus.local();
        assert_eq!(state.tokens().get(&name.parse().unwrap()).unwrap().revoked.is_none(), is_kept);
    }
}

#[tokio::test]
async fn a_read_still_counts_after_the_value_is_released_and_adopted_again() {
    let estate = Estate::start().await;
    estate.node.issue_token_with("ada", Role::Admin, |token| token.principal = "ada@example.com".into());
    estate.read("ada", "billing").await.unwrap();
    estate.release("admin", "billing").await.unwrap();
    estate.apply("admin", adopted(login("billing", "erp", &[]), BILLING_PASSWORD)).await.unwrap();
    let owner = "ada@example.com".into();
    let departure = model::command::RecordDeparture { owner, has_left: true, reason: "left".into() };
    estate.node.cluster.apply("admin", departure.into()).unwrap();
    assert_eq!(findings(&estate, FindingKind::SecretExposed), ["credential/billing"]);
}
