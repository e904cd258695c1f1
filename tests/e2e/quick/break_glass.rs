//! A break-glass grant needs a second person's approval, creates a dedicated login, and leaves nothing behind.

use harness::stage::break_glass::{People, grant_request, wait_for_grant_end};
use harness::stage::demo::DemoStage;
use harness::{Setup, refusal_code};
use revolve_client::v1;

const HOUR_MS: u64 = 3_600_000;

#[tokio::test]
async fn grant_can_be_denied_or_ended_but_not_self_approved() {
    let stage = DemoStage::with_credential(Setup::default()).await;
    let people = People::create(&stage).await;
    let approve = |id: &str| v1::ApproveGrantRequest { id: id.into() };

    let denied = people.request(HOUR_MS).await;
    assert_eq!(
        refusal_code(people.alice.approve_grant(approve(&denied)).await),
        "permission_denied",
        "an operator cannot approve"
    );
    assert_eq!(
        refusal_code(people.alice_approving.approve_grant(approve(&denied)).await),
        "own_grant",
        "the requester cannot approve"
    );
    people
        .bob
        .deny_grant(v1::DenyGrantRequest { id: denied.clone(), reason: "not needed".into() })
        .await
        .unwrap();
    assert_eq!(refusal_code(people.bob.approve_grant(approve(&denied)).await), "wrong_stage");

    let (id, login) = people.activate_grant(HOUR_MS).await;
    let mut session = stage.log_in(&login).await.expect("the granted login works");
    assert_eq!(
        refusal_code(people.bob.reveal_grant(v1::RevealGrantRequest { id: id.clone() }).await),
        "not_the_requester"
    );
    people.alice.end_grant(v1::EndGrantRequest { id: id.clone(), reason: "done".into() }).await.unwrap();
    let ended_grant = wait_for_grant_end(&stage, &people.bob, &id).await;
    assert_eq!(ended_grant.end_reason, "ended by alice");
    assert!(ended_grant.ended_ms < ended_grant.expires_ms && ended_grant.refused_ms > 0, "{ended_grant:?}");
    assert!(!session.is_alive().await, "its session was closed");
    assert!(stage.log_in(&login).await.is_none(), "its login is refused");

    let too_long = grant_request(4 * HOUR_MS + 1);
    assert_eq!(refusal_code(people.alice.request_grant(too_long).await), "duration_out_of_bounds");
    let superuser = v1::RequestGrantRequest { role: "superuser".into(), ..grant_request(HOUR_MS) };
    assert_eq!(refusal_code(people.alice.request_grant(superuser).await), "role_not_allowed");
}
