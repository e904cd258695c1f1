//! A revoked value is refused and replaced at once, and the revocation stays open until every consumer acknowledges it.

use harness::stage::demo::DemoStage;
use harness::stage::revocation::{receipt, revoke, wait_for_revocation_state};
use harness::stage::{CREDENTIAL, Consumer, WITHIN};
use harness::{Setup, eventually, refusal_code};
use revolve_client::{Client, ReceiptStage, v1};

const HOUR_MS: u64 = 3_600_000;

#[tokio::test]
async fn revocation_replaces_the_value_and_waits_for_the_last_consumer() {
    let stage = DemoStage::with_credential(Setup::default()).await;
    let _api = Consumer::follow(&stage.consumer("api").await);
    let batch = stage.consumer("batch").await;
    let leaked = stage.secret().await;
    let mut session = stage.log_in(&leaked).await.expect("the current version works");

    let id = revoke(&stage, "key-compromise", HOUR_MS).await;
    let status = wait_for_revocation_state(&stage, &id, "proven refused and enforced by `api`", |status| {
        status.evidence.iter().any(|row| row.refused_ms > 0)
            && receipt(status, "api").is_some_and(|row| row.enforced)
    })
    .await;
    assert!(stage.log_in(&leaked).await.is_none(), "the target does not wait for consumers");
    assert!(!session.is_alive().await);
    assert!(!receipt(&status, "batch").unwrap().delivered);
    assert!(!status.revocation.unwrap().acked);

    let _batch = Consumer::follow(&batch);
    wait_for_revocation_state(&stage, &id, "acknowledged by all", |status| {
        status.revocation.as_ref().is_some_and(|row| row.acked)
    })
    .await;
    stage.wait_until_settled(&stage.rotations().await[0].id).await;
    let replacement = stage.secret().await;
    assert_eq!(replacement.version, leaked.version + 1);
    assert!(stage.log_in(&replacement).await.is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn status_and_revoke_name_a_hold_until_it_is_lifted() {
    let stage = DemoStage::with_credential(Setup::default()).await;
    let hold = revoke(&stage, "hold", HOUR_MS).await;
    let notes = |line: &str| String::from_utf8(stage.cluster.cli(line.split(' ')).stderr).unwrap();
    let lift = format!("revocation lift {hold} --reason REASON");
    for line in ["status", &format!("revoke {CREDENTIAL} --yes")] {
        let notes = notes(line);
        assert!(notes.contains(&lift), "{line}: {notes}");
    }
    assert!(notes(&lift).contains("is lifted"));
    assert!(!notes("status").contains(&lift));
}

#[tokio::test]
async fn a_forged_acknowledgement_is_refused_and_audited() {
    let stage = DemoStage::with_credential(Setup::default()).await;
    let api = stage.consumer("api").await;
    let silent = stage.consumer("silent").await;
    let following = Consumer::follow(&api);
    let id = revoke(&stage, "key-compromise", HOUR_MS).await;
    let status = wait_for_revocation_state(&stage, &id, "enforced by `api`", |status| {
        receipt(status, "api").is_some_and(|row| row.enforced)
    })
    .await;
    let revision = status.revocation.unwrap().revisions[0];
    drop(following);

    assert_eq!(
        acknowledgement_refusal(&silent, revision).await,
        "never_delivered",
        "an event that was never sent to it"
    );
    assert_eq!(
        acknowledgement_refusal(&api, revision + 1_000).await,
        "unknown_revision",
        "an event that does not exist"
    );
    assert_eq!(
        acknowledgement_refusal(&stage.client, revision).await,
        "permission_denied",
        "a caller that is not a consumer"
    );
    let unauthenticated =
        stage.cluster.client("rvlt_api-token.AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA".to_owned().into());
    assert_eq!(
        acknowledgement_refusal(&unauthenticated, revision).await,
        "unauthenticated",
        "a caller with an invalid token"
    );

    let status = wait_for_revocation_state(&stage, &id, "any", |_| true).await;
    assert!(!receipt(&status, "silent").unwrap().enforced && !status.revocation.unwrap().acked);
    eventually("four audited refusals", WITHIN, async || {
        let audit = stage.audit("").await;
        let refused: Vec<String> = audit
            .into_iter()
            .filter(|record| record.action == "feed.acknowledge")
            .map(|record| record.refused)
            .collect();
        let codes = ["never_delivered", "unknown_revision", "permission_denied", "unauthenticated"];
        codes.iter().all(|code| refused.iter().any(|refused| refused == code)).then_some(()).ok_or(refused)
    })
    .await;
    let verdict = stage.client.verify_audit(v1::VerifyAuditRequest {}).await.unwrap();
    assert!(verdict.intact, "{}", verdict.problem);
}

#[tokio::test]
async fn hold_is_published_and_lifted_without_changing_the_target() {
    let stage = DemoStage::with_credential(Setup::default()).await;
    let held = stage.secret().await;
    let id = revoke(&stage, "hold", HOUR_MS).await;
    let read = || v1::GetSecretRequest { credential: CREDENTIAL.into() };
    let refused = await_response(async || stage.client.get_secret(read()).await).await;
    assert_eq!(refusal_code(refused), "no_secret", "a held secret cannot be read");
    assert!(stage.log_in(&held).await.is_some());
    let lift = v1::LiftRevocationRequest { id, reason: "false alarm".into() };
    stage.client.lift_revocation(lift.clone()).await.unwrap();
    assert_eq!(stage.secret().await, held);
    let again = stage.client.lift_revocation(lift).await;
    assert_eq!(refusal_code(again), "already_lifted");
    let kinds: Vec<v1::EventKind> =
        stage.event_kinds_and_versions().await.into_iter().map(|(kind, _)| kind).collect();
    assert_eq!(kinds[kinds.len() - 2..], [v1::EventKind::CredentialRevoked, v1::EventKind::HoldLifted]);
}

/// Returns the code with which an acknowledgement of `revision` is refused.
async fn acknowledgement_refusal(client: &Client, revision: u64) -> String {
    let acknowledge = async || client.acknowledge(ReceiptStage::Enforced, [revision..=revision], "").await;
    refusal_code(await_response(acknowledge).await)
}

/// Retries a request until the cluster responds, with either a success or a refusal.
async fn await_response<T>(
    request: impl AsyncFn() -> Result<T, revolve_client::Error>,
) -> Result<T, revolve_client::Error> {
    harness::retry_until_response("a response", WITHIN, request).await
}
