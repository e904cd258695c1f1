//! A break-glass grant expires on time, whatever happens to the leader and even while the whole cluster is down.

use client::v1;
use harness::stage::break_glass::{People, SHORT_GRANT_MS, grant, wait_for_grant_end};
use harness::stage::{GROUP, ROLES, Setup, Stage, WITHIN, alternating_users, is_session_alive};
use harness::{eventually, refusal_code};

#[tokio::test]
async fn grant_expires_although_the_leader_is_killed() {
    let mut stage = start_fixture().await;
    let people = People::create(&stage).await;
    let (id, login) = people.activate_grant(SHORT_GRANT_MS).await;
    assert!(login.works(&stage.postgres).await);
    let session = login.session(&stage.postgres).await;
    let member: bool = session
        .query_one(&format!("SELECT pg_has_role(current_user, '{GROUP}', 'MEMBER')"), &[])
        .await
        .unwrap()
        .get(0);
    assert!(member, "the temporary role is a member of `{GROUP}`");
    assert_eq!(
        refusal_code(people.alice.reveal_grant(v1::RevealGrantRequest { id: id.clone() }).await),
        "already_revealed"
    );

    let leader = stage.cluster.leader().await;
    stage.cluster.kill_node(leader);
    let expired = wait_for_grant_end(&stage, &people.bob, &id).await;
    assert_eq!(expired.end_reason, "expired");
    assert!(expired.refused_ms >= expired.expires_ms, "the refusal was proven after the expiry");
    assert!(!is_session_alive(&session).await, "the grant's session was terminated");
    assert!(!login.works(&stage.postgres).await);
    assert_eq!(stage.postgres.roles().await, ROLES, "the temporary role is gone");

    let events = stage.events().await;
    let grant_events: Vec<_> = events.iter().filter(|event| event.grant == id).collect();
    assert_eq!(grant_events.len(), 1, "the expiry was published once");
    assert_eq!(
        (grant_events[0].kind(), grant_events[0].reason_code.as_str()),
        (v1::EventKind::GrantEnded, "break-glass-ended")
    );

    let review = |note: &str| v1::ReviewGrantRequest { id: id.clone(), note: note.into() };
    assert_eq!(refusal_code(people.alice_approving.review_grant(review("fine")).await), "own_grant");
    people.bob.review_grant(review("statements match the ticket")).await.unwrap();
    let reviewed = stage.call_with_retry("the grant", async || grant(&people.bob, &id).await).await;
    assert_eq!(reviewed.stage, "reviewed");
}

#[tokio::test]
async fn grant_expires_during_a_cluster_outage_and_is_removed_afterwards() {
    let mut stage = start_fixture().await;
    let people = People::create(&stage).await;
    let (id, login) = people.activate_grant(SHORT_GRANT_MS).await;
    let session = login.session(&stage.postgres).await;
    for node in stage.cluster.running() {
        stage.cluster.kill_node(node);
    }

    eventually("the target itself to refuse the login", WITHIN, async || !login.works(&stage.postgres).await)
        .await;
    assert!(stage.postgres.roles().await.contains(&login.username), "no node was running to remove the role");
    assert!(is_session_alive(&session).await, "VALID UNTIL refuses logins but terminates no session");

    for node in 1..=3 {
        stage.cluster.start_node(node);
    }
    stage.cluster.leader().await;
    let expired = wait_for_grant_end(&stage, &people.bob, &id).await;
    assert_eq!(expired.end_reason, "expired");
    assert!(!is_session_alive(&session).await);
    assert_eq!(stage.postgres.roles().await, ROLES);
}

async fn start_fixture() -> Stage {
    Stage::start(Setup::default(), &alternating_users(), v1::RotationPolicy::default()).await
}
